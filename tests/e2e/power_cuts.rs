//! The README's first examples, in `make e2e`: the same power cut must pass one setting of Redis, and a search must fail the other.
//! Most of its time is waiting in cluster time. So each of its two VMs has a core to itself, and the time dilation is small.

use crate::evidence::Remove;
use crate::examples::{example, search_until_it_fails, valid_run};
use crate::rig::Rig;
use ktcw_drill::verdict::DrillOutcome;

#[test]
fn redis_loses_data_only_if_it_flushes_once_a_second() {
    let (rig, directory) = (Rig::emulated("redis"), tempfile::tempdir().expect("a directory"));
    let _guard = Remove(&rig);
    rig.up(&["--etcd", "1", "--workers", "1", "--time-dilation", "4"]).exits(0);
    assert_eq!(valid_run(&rig, &example("redis/always"), &[]).judgement.result, DrillOutcome::Pass);

    // The snapshot of the setup is now older than the user's work.
    rig.kubectl("create configmap later-work");
    let out = directory.path().join("sweep").display().to_string();
    rig.run(&["drill", "sweep", &example("redis/always"), "--faults", "kill-pod", "--out", &out]).exits(2).mentions("--yes");
    rig.kubectl("get configmap later-work");

    // A cut right after a flush loses nothing.
    let (summary, _) = search_until_it_fails(&rig, &example("redis/everysec"), directory.path(), &["--faults", "power-off"], 3);
    let failure = &summary["failures"][0];
    let report = rig.run(&["drill", "report", failure["smallest"]["run"].as_str().expect("a run")]).out;
    // If its file ends in zeros, Redis does not start again.
    assert!(failure["check"]["id"] == "lost" || report.contains("Bad file format"), "{report}");
    rig.run(&["drill", "list", failure["smallest"]["file"].as_str().expect("a file")]).exits(0);
}
