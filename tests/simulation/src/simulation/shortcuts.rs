//! What saves time must not change a verdict: a small time dilation, no restore after the control run, and no control run at all.

use super::recovery::REBOOT;
use super::world::Trait::{self, *};
use super::{ANY, CLIENT, KILL, POWER, REPLICA, SERVICE, WITHIN_4_S};
use super::{Scenario, Simulation, Start, assert_right_verdicts, assert_right_verdicts_in, simulate};
use ktcw_drill::control::Control;
use ktcw_drill::control::ControlState;
use ktcw_drill::control::{may_be_excused, with_control, with_failed_control};
use ktcw_judge::history::attempts::Tally;
use ktcw_judge::history::failure::Failure;
use ktcw_judge::report::{Report, hint, text};
use ktcw_judge::verdict::DrillOutcome::{Fail, Invalid, Pass};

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
    assert_right_verdicts_in(Start::Installed, &scenarios, 2);
}

#[test]
fn a_later_control_run_can_excuse_errors_but_no_loss() {
    let lossy = simulate(&Scenario(&[LosesWrites], &[KILL], CLIENT, Fail, ""), 0);
    assert!(!may_be_excused(&lossy));
    let lossy = with_failed_control(lossy, Failure::application("db-1 has restarted"));
    assert!(lossy.judgement.result == Fail && text(&lossy).contains("the fault may not be the cause"));

    let report = simulate(&Scenario(&[FailsOneInFive], &[KILL], PATIENT, Fail, ""), 0);
    assert!(may_be_excused(&report));
    let verdict =
        |failures| with_control(report.clone(), vec![Tally { attempts: 1000, failures, episodes: failures }]).judgement.result;
    assert_eq!([verdict(0), verdict(200)], [Fail, Pass]);
    assert_eq!(with_failed_control(report, Failure::user("interrupted")).judgement.result, Invalid);
}

fn run_with_a_setup(traits: &'static [Trait], fault: &'static [&'static str], rest: &'static str) -> Report {
    Simulation::new(&Scenario(traits, fault, rest, Pass, ""), 0).run(Start::Setup)
}

fn had_control_run(report: &Report) -> bool {
    let history = report.record.application.as_ref().expect("an application");
    report.record.is_control || !history.control.is_empty() || history.failed_control.is_some()
}

#[test]
fn a_flawless_pass_and_a_loss_just_before_the_fault_need_no_control_run() {
    assert!(!had_control_run(&run_with_a_setup(&[], &[POWER], CLIENT)));
    assert!(!had_control_run(&run_with_a_setup(&[LosesWrites], &[POWER], CLIENT)));
    assert!(!had_control_run(&run_with_a_setup(&[FaultHasNoEffect], &[KILL], CLIENT)));
}

#[test]
fn errors_outside_the_fault_and_all_other_failures_get_a_control_run() {
    assert!(had_control_run(&run_with_a_setup(&[Noisy], &[KILL], CLIENT)));
    assert!(had_control_run(&run_with_a_setup(&[SlowStart], &[KILL], WITHIN_4_S)));
    assert!(had_control_run(&run_with_a_setup(&[CrashesUnseen], &[KILL], SERVICE)));
    assert!(had_control_run(&run_with_a_setup(&[ForgetsByItself], &[KILL], CLIENT)));
    // Old values that expire would look the same.
    assert!(had_control_run(&run_with_a_setup(&[ReturnsEmpty], &[KILL], CLIENT)));
}

#[test]
fn a_failure_rests_only_on_a_control_run_that_is_long_enough_and_new() {
    let failed = run_with_a_setup(&[SlowStart], &[KILL], WITHIN_4_S);
    let passed = run_with_a_setup(&[], &[KILL], WITHIN_4_S);
    let lasting = |seconds| Control { length: std::time::Duration::from_secs(seconds), ..Control::default() };
    assert!(ControlState::after(lasting(14)).is_enough_for(&failed));
    for control in [ControlState::after(lasting(13)), ControlState::reusing(lasting(14))] {
        assert!(control.is_enough_for(&passed) && !control.is_enough_for(&failed));
    }
}
