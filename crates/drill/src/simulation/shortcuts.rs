//! What saves time must not change a verdict: a small time dilation, no restore after the control run, and a reused control run.

use super::recovery::REBOOT;
use super::world::Trait::*;
use super::{ANY, CLIENT, KILL, POWER, REPLICA, SERVICE, Scenario, assert_right_verdicts, simulate};
use crate::history::attempts::Tally;
use crate::history::failure::Failure;
use crate::report::hint;
use crate::verdict::DrillOutcome::{Fail, Invalid, Pass};

const PATIENT: &str = "hold = '1 s'\nprobe = [{ http = 'http://db-1/' }]";
const FAILOVER: &str = "hold = '1 s'\nclient = { command = 'client', max_gap = '10 s' }";
const SLOW_BOOT: Scenario = Scenario(&[IsEmulated, BootsSlowly], &[POWER], REPLICA, Invalid, "an emulated node booted slowly");

#[test]
fn the_slow_boot_of_an_emulated_node_fails_no_healthy_application_and_hides_no_defect() {
    let scenarios = [
        SLOW_BOOT,
        Scenario(&[IsEmulated, BootsSlowly, WaitsForItsNode], &[REBOOT], REPLICA, Invalid, "an emulated node booted slowly"),
        Scenario(&[IsEmulated, BootsSlowly], &[POWER], PATIENT, Pass, ""),
        Scenario(&[IsEmulated, BootsSlowly], &[POWER], SERVICE, Invalid, "an emulated node booted slowly"),
        Scenario(&[IsEmulated, BootsSlowly, NoFailover], &[POWER], FAILOVER, Fail, "longest outage"),
        Scenario(&[IsEmulated, BootsSlowly, NeverStarts], &[POWER], REPLICA, Fail, "it has not recovered"),
        Scenario(&[IsEmulated, BootsSlowly, Livelock], &[POWER], SERVICE, Fail, "it has not recovered"),
        Scenario(&[BootsSlowly], &[POWER], REPLICA, Fail, "it has not recovered"),
    ];
    assert_right_verdicts(&scenarios, 2);
}

#[test]
fn the_hint_for_a_slow_boot_suggests_more_time_dilation() {
    assert!(hint(&simulate(&SLOW_BOOT, 0), "").is_some_and(|hint| hint.ends_with("--time-dilation 6 instead of 3")));
}

#[test]
fn the_writes_of_the_control_run_belong_to_the_next_history() {
    let scenarios = [
        Scenario(&[ForgetsBetweenRuns], ANY, CLIENT, Fail, "acknowledged writes lost"),
        Scenario(&[ClientClearsItsData], ANY, CLIENT, Invalid, "after_restore"),
    ];
    assert_right_verdicts(&scenarios, 2);
}

#[test]
fn a_repeated_control_run_can_excuse_errors_but_no_loss() {
    assert!(!simulate(&Scenario(&[LosesWrites], &[KILL], CLIENT, Fail, ""), 0).rests_on_control());
    let report = simulate(&Scenario(&[FailsOneInFive], &[KILL], PATIENT, Fail, ""), 0);
    assert!(report.rests_on_control());
    let verdict = |failures| {
        report.clone().with_repeated_control(vec![Tally { attempts: 1000, failures, episodes: failures }]).judgement.result
    };
    assert_eq!([verdict(0), verdict(200)], [Fail, Pass]);
    assert_eq!(report.without_control(Failure::user("interrupted")).judgement.result, Invalid);
}
