//! An RPO accepts the loss of the last moments, and never the loss of everything.

use crate::support::examples::{copy_example, example, run_expecting};
use crate::support::rig::Rig;
use ktcw_judge::check::recovery_point::Loss;
use ktcw_judge::report::{Report, headline};
use ktcw_judge::verdict::DrillOutcome::{Fail, Pass};
use std::path::Path;
use std::time::Duration;

fn loss(report: &Report) -> Loss {
    report.judgement.loss.expect("a loss")
}

pub(crate) fn redis_passes_with_an_rpo_only_if_it_keeps_a_log(rig: &Rig) {
    let place = tempfile::tempdir().expect("a directory");
    let manifest = place.path().join("redis.yaml");
    let copy = place.path().join("rpo.toml");
    copy_example("redis/everysec", &copy, |drill| {
        let drill = drill.replace(r#""power-off""#, r#""crash""#).replace(r#""redis.yaml""#, &format!("{manifest:?}"));
        drill.replace("[client]", "[client]\nrpo = '5 s'")
    });
    let file = copy.display().to_string();
    let with_log = std::fs::read_to_string(Path::new(&example("redis/everysec")).with_file_name("redis.yaml")).expect("there");

    std::fs::write(&manifest, &with_log).expect("written");
    let report = run_expecting(Pass, rig, &file, &[]);
    assert!(headline(&report).starts_with(&format!("PASS with {} lost writes, reaching back ", loss(&report).writes)));

    std::fs::write(&manifest, with_log.replace(r#"--appendonly, "yes""#, r#"--save, "", --appendonly, "no""#)).expect("written");
    assert!(loss(&run_expecting(Fail, rig, &file, &[])).reach() > Duration::from_secs(5));
    assert!(loss(&run_expecting(Fail, rig, &file, &["--gate", "rpo=60 s"])).reach() > Duration::from_secs(60));
}
