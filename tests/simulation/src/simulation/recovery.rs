//! Failures that no probe shows: of rollouts, operators and single replicas, and steps that the application makes impossible.

use super::world::Trait::*;
use super::{
    ANY, CLIENT, COMMAND, DELETE, KILL, PARTITION, PAUSE, POWER, REPLICA, RESTARTS, SERVICE, Scenario, assert_right_verdicts,
    simulate,
};
use super::{Simulation, Start, assert_right_verdicts_in};
use ktcw_explore::search::draw::Schedule;
use ktcw_explore::search::result::RunResult;
use ktcw_explore::search::summary::Summary;
use ktcw_explore::search::{Search, Shard};
use ktcw_judge::report::{RunSummary, Series, compare, headline, html, text};
use ktcw_judge::verdict::DrillOutcome::{Fail, Invalid, Pass};
use std::path::Path;

/// These verdicts do not depend on statistics, so one seed for each fault is enough.
const SEEDS: u64 = ANY.len() as u64;

const NO_FAULT: &[&str] = &[""];
const DRAIN: &str = "fault.type = 'drain'\ntarget.node-of = 'name=db-1'";
pub(super) const REBOOT: &str = "fault.type = 'reboot'\ntarget.node-of = 'name=db-1'";
const FORCED: &str = "fault = { type = 'delete-pod', force = true }\ntarget.pod = 'db-1'";
const ONE_WAY: &str = "fault = { type = 'partition', from = 'peers', direction = 'in' }\ntarget.node-of = 'name=db-1'";

const NO_RESTARTS: &str = "hold = '2 s'\nrecovery.max_restarts = 0\nprobe = [{ http = 'http://db/' }]";
const MAY_LEAVE: &str = "hold = '2 s'\nclient = { command = 'client', may_leave = ['db-1'] }";
const ROLLOUT: &str = "probe = [{ http = 'http://db/', max_failures = 0 }]\nthen = [{ at = '0 s', command = 'roll' }]";
/// The timeout ends after the observation.
const ROLLOUT_WITH_LONG_TIMEOUT: &str =
    "probe = [{ http = 'http://db/', max_failures = 0, timeout = '60 s' }]\nthen = [{ at = '0 s', command = 'roll' }]";
const ROLLOUT_WITH_WRITES: &str = "client = { command = 'client', max_failures = 0 }\nthen = [{ at = '0 s', command = 'roll' }]";
const PATIENT_ROLLOUT: &str =
    "probe = [{ http = 'http://db/', max_failures = 1 }]\nthen = [{ at = '0 s', command = 'roll', timeout = '3m30s' }]";
/// The first fault is still active when the second one looks for its target.
const THEN_A_KILL: &str = "hold = '9 s'\nprobe = [{ http = 'http://db/' }]
then = [{ at = '5 s', fault.type = 'kill-pod', target.pod = 'db-1', hold = '1 s' }]";
const A_KILL_BETWEEN_COMMANDS: &str = "hold = '1 s'\nprobe = [{ http = 'http://db/' }]
then = [{ at = '1 s', command = 'stop' }, { at = '5 s', fault.type = 'kill-pod', target.pod = 'db-1', hold = '1 s' }, { at = '6 s', command = 'start' }]";
const TWO_COMMANDS: &str = "hold = '1 s'\nprobe = [{ http = 'http://db/' }]
then = [{ at = '1 s', command = 'wait' }, { at = '6 s', command = 'undo' }]";
const THEN_A_DRAIN: &str = "hold = '9 s'\nprobe = [{ http = 'http://db/' }]
then = [{ at = '1 s', fault.type = 'drain', target.node = 'worker-1', hold = '1 s' }]";

pub(super) const OWNERS: &[Scenario] = &[
    Scenario(&[HasOperator, RolloutIsStuck], ANY, SERVICE, Fail, "Deployment/operator has not finished its rollout"),
    Scenario(&[HasOperator, RolloutIsSlow], ANY, SERVICE, Pass, ""),
    Scenario(&[HasOperator, ResourceStaysUnready], ANY, SERVICE, Fail, "Database/db is not ready"),
    Scenario(&[HasOperator, ResourceIsSlow], ANY, SERVICE, Pass, ""),
    Scenario(&[HasOperator, UserScalesDown], &[KILL, PAUSE], COMMAND, Pass, ""),
    Scenario(&[HasOperator, UserShrinksResource], &[KILL, PAUSE], COMMAND, Pass, ""),
    Scenario(&[HasOperator, OperatorScalesDown, NeverReplaced], &[DELETE], COMMAND, Fail, "has 1 of 2"),
    Scenario(&[HasOperator, AutoscalerRemoves], ANY, SERVICE, Pass, ""),
    Scenario(&[HasOperator, AutoscalerAdds], ANY, SERVICE, Pass, ""),
    Scenario(&[HasOperator, OperatorAdds], ANY, SERVICE, Fail, "has 2 of 3"),
    Scenario(&[AutoscalerAdds], ANY, SERVICE, Pass, ""),
    Scenario(&[AutoscalerAdds, NeverStarts], RESTARTS, SERVICE, Fail, "has 1 of 2"),
    Scenario(&[HasOperator, OperatorDiesDuringFinalReads], ANY, CLIENT, Fail, "Deployment/operator has 0 of 1"),
    Scenario(&[HasOperator, OperatorFlickers], ANY, CLIENT, Fail, "Deployment/operator has 0 of 1"),
    Scenario(&[HasOperator], ANY, CLIENT, Pass, ""),
];

pub(super) const EVIDENCE: &[Scenario] = &[
    Scenario(&[PeerCrashes], ANY, NO_RESTARTS, Fail, "container db of db-0 exited with code 2"),
    Scenario(&[InBackOff], ANY, NO_RESTARTS, Pass, ""),
    Scenario(&[NamesReplicas, ReplicaRefusesReads], ANY, CLIENT, Fail, "no final read names db-1"),
    Scenario(&[NamesReplicas, ReplicaRefusesReads], ANY, MAY_LEAVE, Pass, ""),
    Scenario(&[NamesReplicas, UserScalesDown], &[KILL, PAUSE], COMMAND, Pass, ""),
    Scenario(&[NamesReplicas, ReplicaLags], ANY, CLIENT, Pass, ""),
    Scenario(&[FallsBehind], ANY, CLIENT, Fail, "acknowledged writes missing"),
    Scenario(&[FallsBehind, HostIsStarved], ANY, CLIENT, Invalid, "the host was overloaded"),
    Scenario(&[FallsBehind, NamesReplicas, HostIsStarved], ANY, CLIENT, Invalid, "the host was overloaded"),
    Scenario(&[LosesWrites, HostIsStarved], RESTARTS, CLIENT, Fail, "acknowledged writes lost"),
    Scenario(&[Livelock, WorkersAreBusy], ANY, SERVICE, Fail, "it has not recovered"),
    Scenario(&[Livelock, HostIsStarved], ANY, SERVICE, Invalid, "the host was overloaded"),
    Scenario(&[SlowStart, WorkersAreBusy], ANY, SERVICE, Pass, ""),
];

pub(super) const STEPS: &[Scenario] = &[
    Scenario(&[NeverStarts], &[KILL, DELETE], THEN_A_KILL, Fail, "has 1 of 2"),
    Scenario(&[SlowStart], &[KILL, DELETE], THEN_A_KILL, Invalid, "no running pod has the name db-1"),
    Scenario(&[], &[KILL, DELETE], THEN_A_KILL, Pass, ""),
    Scenario(&[NeverStarts], &[KILL], A_KILL_BETWEEN_COMMANDS, Invalid, "the command at 6 s was left out"),
    Scenario(&[NeverStarts, CommandFails], RESTARTS, COMMAND, Fail, "has 1 of 2"),
    Scenario(&[NeverStarts, CommandHasTypo], RESTARTS, COMMAND, Invalid, "exit status: 127"),
    Scenario(&[BudgetBlocks], &[DRAIN], SERVICE, Fail, "budget strict keeps db-1"),
    Scenario(&[BudgetBlocks], &[PARTITION], THEN_A_DRAIN, Invalid, "another fault was active"),
    Scenario(&[NoRoom], &[DRAIN], SERVICE, Invalid, "not applicable"),
    Scenario(&[NoRoom, NeverStarts], &[KILL], THEN_A_DRAIN, Fail, "has 1 of 2"),
    Scenario(&[NeverStarts, CommandFails], &[KILL], TWO_COMMANDS, Fail, "has 1 of 2"),
    Scenario(&[NeverStarts, CommandFails], &[KILL], A_KILL_BETWEEN_COMMANDS, Invalid, "the command at 6 s was left out"),
    Scenario(&[IsBarePod], &[DELETE, FORCED], SERVICE, Invalid, "it has no controller"),
    Scenario(&[IsBarePod], &[KILL], SERVICE, Pass, ""),
    Scenario(&[], &[DRAIN, REBOOT, FORCED, ONE_WAY], NO_RESTARTS, Pass, ""),
    Scenario(&[LosesWrites], &[REBOOT, FORCED], CLIENT, Fail, "acknowledged writes lost"),
    Scenario(&[], NO_FAULT, ROLLOUT, Pass, ""),
    Scenario(&[], NO_FAULT, ROLLOUT_WITH_WRITES, Pass, ""),
    Scenario(&[DropsARequest], NO_FAULT, ROLLOUT, Fail, "failed attempts of http://db/: 1 of"),
    Scenario(&[DropsAKeptRequest], NO_FAULT, ROLLOUT, Fail, "on a kept connection: connection closed"),
    Scenario(&[DropsAKeptRequest], NO_FAULT, PATIENT_ROLLOUT, Pass, ""),
    Scenario(&[KeptConnectionHangs], NO_FAULT, ROLLOUT_WITH_LONG_TIMEOUT, Fail, "on a kept connection: no answer"),
    Scenario(&[], NO_FAULT, ROLLOUT_WITH_LONG_TIMEOUT, Pass, ""),
    Scenario(&[DropsARequest], NO_FAULT, ROLLOUT_WITH_WRITES, Fail, "failed attempts of the client's writes"),
    Scenario(&[DropsARequest, TimesOut, HostIsStarved], NO_FAULT, ROLLOUT, Invalid, "the host was overloaded"),
    Scenario(&[InterimPodDropsARequest], NO_FAULT, ROLLOUT, Fail, "failed attempts of http://db/: 1 of"),
    Scenario(&[KubectlFails], NO_FAULT, ROLLOUT, Invalid, "own connection"),
    Scenario(&[DropsARequest, CommandIsSlow], NO_FAULT, PATIENT_ROLLOUT, Pass, ""),
    Scenario(&[CommandIsSlow], NO_FAULT, ROLLOUT, Invalid, "it did not end"),
    Scenario(&[HasOperator, RolloutIsStuck, CommandIsSlow], NO_FAULT, ROLLOUT, Fail, "has not finished its rollout"),
];

#[test]
fn a_recovery_includes_rollouts_and_operators_but_not_scaling() {
    assert_right_verdicts(OWNERS, SEEDS);
}

#[test]
fn a_resource_that_was_never_ready_is_not_judged_but_stops_a_drill_with_a_setup() {
    let scenarios = [Scenario(&[HasOperator, ResourceWasUnready], ANY, SERVICE, Pass, "")];
    assert_right_verdicts_in(Start::Installed, &scenarios, SEEDS);
    assert_right_verdicts_in(Start::Snapshot, &scenarios, SEEDS);
    let error = Simulation::new(&scenarios[0], 0).outcome(Start::Setup).ended.expect_err("refused");
    assert!(error.message.contains("does not work before the fault: Database/db is not ready"), "{error:?}");
}

#[test]
fn no_replica_hides_its_failure_and_the_host_excuses_only_slowness() {
    assert_right_verdicts(EVIDENCE, SEEDS);
}

#[test]
fn a_step_that_cannot_be_done_fails_only_a_broken_application() {
    assert_right_verdicts(STEPS, SEEDS);
}

#[test]
fn a_restart_that_no_fault_caused_is_listed_even_in_a_run_that_passes() {
    let report = simulate(&Scenario(&[PeerCrashes], &[KILL], SERVICE, Pass, ""), 0);
    let mut search = Search::new(Vec::new(), 0, Shard::ALL);
    assert_eq!((report.judgement.result, report.judgement.restarts.len()), (Pass, 1));
    let schedule = Schedule { number: 1, suffix: String::new(), origin: String::new(), steps: Vec::new() };
    search.record(schedule, RunResult::of(&report)).expect("valid");
    let summary = Summary::of(&search, &report.record.drill, Path::new(""));
    for output in [text(&report), html(&report).expect("a page"), summary.text(""), summary.html().expect("a page")] {
        assert!(output.contains("db-0 exited with code 2") && output.contains("panic: the peer is gone"), "{output}");
    }
}

#[test]
fn a_dead_kept_connection_is_reported_but_changes_neither_the_outage_nor_the_recovery() {
    const STRICT: &str = "hold = '2 s'\nprobe = [{ http = 'http://db/', timeout = '20 s', max_gap = '1 s', recover = '1 s' }]";
    for seed in 0..2 {
        let [twin, report] = [&[][..], &[KeptConnectionHangs]]
            .map(|traits| simulate(&Scenario(traits, &[POWER, PARTITION], STRICT, Pass, ""), seed));
        assert_eq!((twin.judgement.result, report.judgement.result), (Pass, Pass), "{}", text(&report));
        let [of_twin, figures] = [&twin, &report].map(|report| &report.judgement.availability[0]);
        assert_eq!((figures.outage, figures.recovery), (of_twin.outage, of_twin.recovery));
        assert_eq!(figures.during.failures, of_twin.during.failures + 1);
        assert!(text(&report).contains("http://db/ has lost 1 request") && !text(&twin).contains("kept connection"));
        assert!(html(&report).expect("a page").contains("its kept connections"));
    }
}

#[test]
fn every_form_of_a_report_marks_an_outage_that_the_host_can_explain() {
    for (traits, is_marked) in [(&[HostIsStarved][..], true), (&[], false), (&[WorkersAreBusy], false)] {
        let report = simulate(&Scenario(traits, &[POWER], REPLICA, Pass, ""), 0);
        assert_eq!(report.judgement.result, Pass, "{}", text(&report));
        let runs = [RunSummary::of(&report.record, &report.judgement, None)];
        let series = Series::of("db", &runs);
        let outage = RunResult::of(&report).damage.and_then(|damage| damage.outage).expect("an outage");
        for (form, mark) in [
            (headline(&report), "on a busy host"),
            (text(&report), "which explains up to"),
            (html(&report).expect("a page"), "on a busy host"),
            (compare(&report, &report), "on a busy host"),
            (report.to_json().expect("JSON"), "host_delay_us"),
            (serde_json::json!(runs).to_string(), "host_delay_us"),
            (series.to_string(), "in 1 of 1 runs, the host was overloaded"),
            (outage.to_string(), "on a busy host"),
        ] {
            assert_eq!(form.contains(mark), is_marked, "{traits:?}: {form}");
        }
    }
}
