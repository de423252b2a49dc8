//! Drills that `drill new` has written run unedited. Each that must lose writes has a twin that must not.

use crate::support::examples::{has_lost_writes, run_expecting};
use crate::support::rig::{ROOT, Rig};
use ktcw_drill::report::text;
use ktcw_drill::verdict::DrillOutcome::{Fail, Pass};
use std::path::Path;

/// Writes `NAME.toml` for the image of an example, and returns its path. `inputs`: options, each with a file of that example.
fn generate(rig: &Rig, place: &Path, name: &str, example: &str, url: &str, inputs: &[(&str, &str)]) -> String {
    let file = place.join(format!("{name}.toml")).display().to_string();
    let inputs = inputs
        .iter()
        .chain(&[("--image", "image.tar")])
        .map(|(option, file)| format!("{option}={ROOT}/examples/{example}/{file}"));
    let inputs: Vec<String> = inputs.collect();
    rig.run(&[vec!["drill", "new", &file, "--url", url], inputs.iter().map(String::as_str).collect()].concat()).exits(0);
    file
}

pub(crate) fn mariadb_from_a_chart_loses_writes_only_if_it_flushes_once_a_second(rig: &Rig) {
    let place = tempfile::tempdir().expect("a directory");
    let drill = |name: &str, inputs: &[(&str, &str)]| {
        generate(rig, place.path(), name, "mariadb", &format!("mysql://app:${{secret:{name}/password}}@{name}/app"), inputs)
    };
    let fast = drill("fast", &[("--chart", "chart"), ("--values", "once-a-second.yaml")]);
    rig.run(&["drill", "try", &fast, "--yes"]).exits(0).mentions("the commit has returned");
    // Without --yes, a second setup or a restore would be refused.
    rig.run(&["drill", "try", &fast]).exits(0);
    let report = run_expecting(Fail, rig, &fast, &[]);
    assert!(has_lost_writes(&report) && text(&report, false).contains("the commit has returned"));

    let safe = drill("safe", &[("--chart", "chart")]);
    rig.run(&["drill", "try", &safe]).exits(2).mentions("--yes");
    run_expecting(Pass, rig, &safe, &[]);
}

pub(crate) fn rabbitmq_loses_writes_only_from_a_classic_queue(rig: &Rig) {
    let place = tempfile::tempdir().expect("a directory");
    let drill = |queue: &str| {
        let url = format!("amqp://app:${{secret:rabbitmq/password}}@rabbitmq?queue_type={queue}");
        generate(rig, place.path(), queue, "rabbitmq", &url, &[("--manifest", "rabbitmq.yaml")])
    };
    assert!(has_lost_writes(&run_expecting(Fail, rig, &drill("classic"), &[])));
    run_expecting(Pass, rig, &drill("quorum"), &[]);
}
