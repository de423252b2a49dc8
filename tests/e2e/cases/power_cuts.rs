//! The examples of the tutorial, in `make e2e`: the same power cut must pass one setting of Redis, and fail the other.
//! The disk stall makes the first cut of a search lose writes, no matter when Redis has last flushed.

use crate::support::examples::{example, run_expecting, search_until_it_fails};
use crate::support::rig::Rig;
use ktcw_judge::verdict::DrillOutcome;

pub(crate) fn redis_loses_data_only_if_it_flushes_once_a_second(rig: &Rig) {
    let directory = tempfile::tempdir().expect("a directory");
    run_expecting(DrillOutcome::Pass, rig, &example("redis/always"), &[]);
    rig.run(&["drill", "try", &example("redis/always")]).exits(0).mentions("acknowledged");

    // The snapshot of the setup is now older than the user's work.
    rig.kubectl("create configmap later-work");
    let out = directory.path().join("sweep").display().to_string();
    rig.run(&["drill", "sweep", &example("redis/always"), "--faults", "kill-pod", "--out", &out]).exits(2).mentions("--yes");
    rig.kubectl("get configmap later-work");

    let (summary, _) = search_until_it_fails(rig, &example("redis/everysec"), directory.path(), &["--faults", "power-off"], 1);
    let failure = &summary["failures"][0];
    let report = rig.run(&["drill", "report", failure["smallest"]["run"].as_str().expect("a run")]).exits(0).out;
    assert_eq!(failure["check"]["id"], "lost", "{report}");
    rig.run(&["drill", "list", failure["smallest"]["file"].as_str().expect("a file")]).exits(0);
}
