//! The README's first example, in `make e2e`: the same power cut must fail one setting of Redis, and pass the other.
//! Most of its time is waiting in cluster time. So each of its two VMs has a core to itself, and the time dilation is small.

use crate::evidence::Remove;
use crate::examples::{example, has_lost_writes, valid_run};
use crate::rig::Rig;
use ktcw_drill::report::text;
use ktcw_drill::verdict::DrillOutcome;

#[test]
fn redis_loses_data_only_if_it_flushes_once_a_second() {
    let rig = Rig::emulated("redis");
    let _guard = Remove(&rig);
    rig.up(&["--etcd", "1", "--workers", "1", "--time-dilation", "4"]).exits(0);
    assert_eq!(valid_run(&rig, &example("redis/always"), &[]).judgement.result, DrillOutcome::Pass);
    // A cut right after a flush loses nothing.
    let mut runs = (0..3).map(|_| valid_run(&rig, &example("redis/everysec"), &[]));
    let report = runs.find(|report| report.judgement.result == DrillOutcome::Fail).expect("one of three runs fails");
    // If its file ends in zeros, Redis does not start again.
    assert!(has_lost_writes(&report) || text(&report, false).contains("Bad file format"));
}
