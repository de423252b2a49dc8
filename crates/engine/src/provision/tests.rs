use super::prepare::create_dir;
use super::*;
use crate::preflight::settings::SettingsFiles;
use ktcw_model::plan::{Accel, samples};
use ktcw_model::spec::{RawSpec, validate};
use ktcw_state::crash;
use std::path::PathBuf;
use std::time::Instant;

/// Number of competing processes and of rounds.
const RACERS: usize = 8;
const ROUNDS: usize = 12;

fn eventually(what: &str, done: impl Fn() -> bool) {
    let begin = Instant::now();
    while !done() {
        assert!(begin.elapsed().as_secs() < 100, "timed out: {what}");
        std::thread::sleep(std::time::Duration::from_millis(1));
    }
}

/// In each of several rounds, eight processes try to create the same cluster at once.
#[test]
fn one_of_several_processes_creates_a_cluster_and_the_others_name_it_in_their_error() {
    // On disk, not in memory: flushing the parent directory takes as long as in real use.
    let place = tempfile::tempdir().expect("a directory");
    let child = "provision::tests::child_creates_clusters";
    let children: Vec<_> = (0..RACERS).map(|_| crash::child(child, &[("KTCW_TEST_DIR", &place.path())])).collect();
    let pids: Vec<String> = children.iter().map(|child| child.id().to_string()).collect();
    for round in 0..ROUNDS {
        let result = |pid: &String| std::fs::read_to_string(place.path().join(format!("{round}-{pid}"))).unwrap_or_default();
        let at = |what: &str| place.path().join(format!("{round}-{what}"));
        eventually("every process is ready", || pids.iter().all(|pid| at(&format!("ready-{pid}")).exists()));
        std::fs::write(at("go"), "").expect("written");
        eventually("every process has tried", || pids.iter().all(|pid| result(pid).ends_with('\n')));
        let all: Vec<String> = pids.iter().map(result).collect();
        let created: Vec<&String> =
            pids.iter().zip(&all).filter(|(_, result)| *result == "created\n").map(|(pid, _)| pid).collect();
        let [creator] = created.as_slice() else { panic!("round {round}: created by {}: {all:?}", created.len()) };
        let names_it =
            |result: &&String| result.starts_with("Busy ") && result.split_whitespace().any(|word| word == creator.as_str());
        assert_eq!(all.iter().filter(names_it).count(), RACERS - 1, "round {round}: {all:?}");
        std::fs::write(at("over"), "").expect("written");
    }
    for mut child in children {
        assert!(child.wait().expect("ended").success());
    }
}

#[test]
#[ignore = "only as a child of the test above"]
fn child_creates_clusters() {
    let place = PathBuf::from(std::env::var_os("KTCW_TEST_DIR").expect("set by the parent"));
    let pid = std::process::id();
    for round in 0..ROUNDS {
        let at = |what: &str| place.join(format!("{round}-{what}"));
        let spec = validate(&RawSpec { cluster: Some(format!("c{round}")), ..RawSpec::default() }).expect("valid");
        std::fs::write(at(&format!("ready-{pid}")), "").expect("written");
        // No sleep: all processes have to start within microseconds.
        while !at("go").exists() {
            std::hint::spin_loop();
        }
        let created = create_dir(&place.join("clusters"), &spec);
        let result = match &created {
            Ok(_) => "created\n".to_owned(),
            Err(error) => format!("{:?} {}\n", error.kind, error.message),
        };
        std::fs::write(at(&pid.to_string()), result).expect("written");
        eventually("the round is over", || at("over").exists());
        drop(created);
    }
}

#[test]
fn node_add_does_not_create_a_golden_snapshot_if_there_was_none() {
    let parent = tempfile::tempdir().expect("a directory");
    let spec = samples::plan("ktcw", 1, 1, Accel::Tcg).spec;
    let (dir, _lock) = ClusterDir::create(parent.path(), &spec, "up --no-golden", jiff::Timestamp::now()).expect("made");
    let files = SettingsFiles::default();
    let request = request(&dir, &spec, &files, crate::snapshot::restore::Verification::Run);
    assert!(request.verify && !request.golden);
}
