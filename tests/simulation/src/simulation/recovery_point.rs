//! How far back a loss reaches, and which losses an RPO accepts.
//!
//! The client writes every 100 ms. A crash follows a stall of 2 s, and the server is back about 3 s after it.

use super::servers::Quirk::{self, HasStandby, ReplaysItsLog, ReturnsAlone, StandbyForgetsNothing};
use super::servers::Topology::{Brokers, Proxy};
use super::servers::{Forgets, Servers, drill};
use super::{options_for, run_on};
use ktcw_drill::control::needs_control;
use ktcw_drill::run::options::Options;
use ktcw_explore::choose::adjusted;
use ktcw_explore::search::result::{RunResult, limits};
use ktcw_explore::search::{Search, Shard};
use ktcw_explore::sweep::score::Score;
use ktcw_explore::sweep::{Entry, cells};
use ktcw_fault::model::view::ClusterView;
use ktcw_judge::check::recovery_point::Loss;
use ktcw_judge::file::drill::Drill;
use ktcw_judge::report::{Report, headline, html, text};
use ktcw_judge::verdict::DrillOutcome::{Fail, Pass};
use std::ops::Range;

const CRASH: &str = "fault.type = 'crash'\ntarget.node = 'worker-1'\nhold = '1 s'";
/// The simulated server keeps answering during this fault, like a primary that is cut off from its replicas.
const CUT_OFF: &str = "fault.type = 'pause-pod'\ntarget.pod = 'db-1'\nhold = '10 s'";
const ROUNDS: &str = "fault.type = 'crash'\ntarget.node = 'worker-1'\nhold = '1 s'\nrounds = 3";

const TOO_FAR_BACK: &str = " s (rpo))";
const NO_FAULT: &str = "no loss without a fault or after the recovery";
const EARLIER: &str = "no loss of data from before the run";

/// Each crash takes the writes of its stall, and of the second before it.
const LAST_SECOND: Forgets = |write| write.is_within(-3.0..0.0);
const EVERYTHING: Forgets = |write| write.is_within(f64::MIN..0.0);

fn with_rpo(schedule: &str, seconds: f64) -> Drill {
    drill(&format!("{schedule}\nclient.rpo = '{seconds} s'"))
}

async fn run(forgets: Forgets, drill: &Drill) -> Report {
    Servers::new(Proxy, &[]).forgetting(forgets).run(drill).await
}

#[track_caller]
fn loss(report: &Report) -> Loss {
    report.judgement.loss.unwrap_or_else(|| panic!("nothing was lost: {}", text(report)))
}

#[track_caller]
fn assert_reach(report: &Report, seconds: Range<f64>) {
    assert!(seconds.contains(&loss(report).reach().as_secs_f64()), "{}", text(report));
}

#[track_caller]
fn assert_accepted(report: &Report) {
    assert!(report.judgement.result == Pass && loss(report).is_accepted, "{}", text(report));
}

#[track_caller]
fn assert_refused(report: &Report, why: &str) {
    let has_reason = report.judgement.reasons.iter().any(|reason| reason.contains(why) && reason.ends_with("[check: lost]"));
    assert!(report.judgement.result == Fail && has_reason && !loss(report).is_accepted, "{}", text(report));
}

#[tokio::test(start_paused = true)]
async fn a_loss_passes_only_with_an_rpo_that_covers_it() {
    let by_default = run(LAST_SECOND, &drill(CRASH)).await;
    assert_refused(&by_default, "reaching back");
    assert_reach(&by_default, 0.85..1.05);
    assert_refused(&run(LAST_SECOND, &with_rpo(CRASH, 0.8)).await, TOO_FAR_BACK);
    assert_accepted(&run(LAST_SECOND, &with_rpo(CRASH, 1.1)).await);
}

#[tokio::test(start_paused = true)]
async fn every_form_of_a_report_says_how_far_back_a_loss_reaches() {
    let reports = [run(LAST_SECOND, &drill(CRASH)).await, run(LAST_SECOND, &with_rpo(CRASH, 5.0)).await];
    for report in &reports {
        assert!(html(report).expect("a page").contains(&loss(report).to_string()));
        let json = report.to_json().expect("JSON");
        assert_eq!(Report::from_json("a file", &json).expect("readable").judgement.loss, Some(loss(report)));
    }
    insta::assert_snapshot!(reports.each_ref().map(text).join("\n"));
}

#[tokio::test(start_paused = true)]
async fn a_pass_without_a_loss_names_none() {
    let report = run(|_| false, &with_rpo(CRASH, 5.0)).await;
    assert!(report.judgement.loss.is_none() && headline(&report).starts_with("PASS · "), "{}", text(&report));
}

#[tokio::test(start_paused = true)]
async fn our_stall_neither_counts_nor_hides_a_loss() {
    let long_stall = with_rpo(&format!("{CRASH}\nfault.stall_ms = 20000"), 5.0);
    assert_accepted(&run(|write| write.is_within(-24.5..0.0), &long_stall).await);
    assert_refused(&run(|write| write.is_within(-25.5..0.0), &long_stall).await, TOO_FAR_BACK);
    assert_refused(&run(EVERYTHING, &long_stall).await, TOO_FAR_BACK);
}

#[tokio::test(start_paused = true)]
async fn one_write_that_is_lost_alone_counts_by_its_age() {
    let old = run(|write| write.is_within(-7.6..-7.5), &with_rpo(CRASH, 5.0)).await;
    assert_refused(&old, TOO_FAR_BACK);
    let young = run(|write| write.is_within(-6.6..-6.5), &with_rpo(CRASH, 5.0)).await;
    assert_accepted(&young);
    assert_eq!([loss(&old).writes, loss(&young).writes], [1, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_total_loss_fails_with_any_rpo_and_any_schedule() {
    let crash_at = |at: &str| format!("{{ at = '{at}', fault.type = 'crash', target.node = 'worker-1', hold = '1 s' }}");
    let schedules = [
        format!("{CRASH}\nload.baseline = '100 ms'"),
        ROUNDS.to_owned(),
        format!("then = [{}]", crash_at("2 s")),
        format!("{CUT_OFF}\nthen = [{}]", crash_at("12 s")),
    ];
    for schedule in schedules {
        for seconds in [5.0, 60.0] {
            assert_refused(&run(EVERYTHING, &with_rpo(&schedule, seconds)).await, TOO_FAR_BACK);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_outage_between_two_faults_does_not_hide_a_loss() {
    let second_crash = "then = [{ at = '25 s', fault.type = 'crash', target.node = 'worker-1', hold = '1 s' }]";
    let drill = with_rpo(&format!("{}\n{second_crash}", CRASH.replace("1 s", "20 s")), 5.0);
    // Nothing is acknowledged between the two losses, except what is lost too.
    let report = run(LAST_SECOND, &drill).await;
    assert_refused(&report, TOO_FAR_BACK);
    assert_reach(&report, 23.0..25.0);
    assert_accepted(&run(LAST_SECOND, &with_rpo(&format!("{CRASH}\n{second_crash}"), 5.0)).await);
}

#[tokio::test(start_paused = true)]
async fn several_faults_count_as_the_worst_loss() {
    let worse_in_round_2: Forgets = |write| write.is_within(-3.0..0.0) || write.is_near(1, -6.0..0.0);
    let report = run(worse_in_round_2, &with_rpo(ROUNDS, 5.0)).await;
    assert_accepted(&report);
    assert_reach(&report, 3.85..4.05);
    assert_refused(&run(worse_in_round_2, &with_rpo(ROUNDS, 3.5)).await, TOO_FAR_BACK);
}

#[tokio::test(start_paused = true)]
async fn a_round_that_loses_everything_since_the_last_one_fails() {
    let since_the_restart: Forgets = |write| write.is_near(1, 0.0..f64::MAX) && write.is_near(2, f64::MIN..0.0);
    assert_refused(&run(since_the_restart, &with_rpo(ROUNDS, 20.0)).await, TOO_FAR_BACK);
}

#[tokio::test(start_paused = true)]
async fn an_unbroken_series_is_one_loss_across_rounds() {
    let report = run(EVERYTHING, &drill(ROUNDS)).await;
    let steps = &report.record.steps;
    let first_to_last_crash = steps[2].injection().from.since(steps[0].injection().from);
    let Loss { reach_us, stall_us, .. } = loss(&report);
    assert!(u128::from(reach_us + stall_us) > first_to_last_crash.as_micros(), "{}", text(&report));
}

#[tokio::test(start_paused = true)]
async fn writes_that_are_lost_during_a_fault_count_up_to_the_newest_even_if_others_are_kept() {
    let one_shard: Forgets = |write| write.value.is_multiple_of(8) && write.is_within(1.0..9.0);
    for schedule in [CUT_OFF.to_owned(), format!("{CUT_OFF}\nrounds = 2")] {
        assert_refused(&run(one_shard, &with_rpo(&schedule, 5.0)).await, TOO_FAR_BACK);
        assert_accepted(&run(one_shard, &with_rpo(&schedule, 8.0)).await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_tells_which_fault_has_lost_a_write_from_during_the_first() {
    const DOUBT: &str = "a later one may have lost them";
    let crash = "then = [{ at = '40 s', fault.type = 'crash', target.node = 'worker-1', hold = '1 s' }]";
    let by_the_first: Forgets = |write| write.is_near(0, 2.0..3.0);
    let by_the_second: Forgets = |write| write.is_near(0, 2.0..3.0) && write.is_near(1, f64::MIN..0.0);
    let with_reads = with_rpo(&format!("{CUT_OFF}\n{crash}\nclient.reads = 'eventual'"), 5.0);
    assert_refused(&run(by_the_second, &with_reads).await, TOO_FAR_BACK);
    let certain = run(by_the_first, &with_reads).await;
    assert_accepted(&certain);
    assert!(!text(&certain).contains(DOUBT));

    let without_reads = with_rpo(&format!("{CUT_OFF}\n{crash}"), 5.0);
    assert!(text(&run(by_the_second, &without_reads).await).contains(DOUBT));
}

#[tokio::test(start_paused = true)]
async fn a_stall_during_another_fault_does_not_shorten_its_loss() {
    let crash = "then = [{ at = '6 s', fault.type = 'crash', target.node = 'worker-1', hold = '1 s' }]";
    let forgets: Forgets = |write| write.is_near(0, 0.5..7.0);
    assert_refused(&run(forgets, &with_rpo(&format!("{CUT_OFF}\n{crash}"), 5.0)).await, TOO_FAR_BACK);
    assert_accepted(&run(forgets, &with_rpo(&format!("{CUT_OFF}\n{crash}"), 7.0)).await);
}

#[tokio::test(start_paused = true)]
async fn a_pass_says_so_if_a_fault_has_lost_everything_since_the_one_before() {
    const WARNING: &str = "all writes between two faults were lost";
    let drill = with_rpo(
        &format!("{CRASH}\nthen = [{{ at = '16 s', fault.type = 'crash', target.node = 'worker-1', hold = '1 s' }}]"),
        60.0,
    );
    let since_the_restart: Forgets = |write| write.is_near(0, 0.0..f64::MAX) && write.is_near(1, f64::MIN..0.0);
    assert!(text(&run(since_the_restart, &drill).await).contains(WARNING));
    assert!(!text(&run(LAST_SECOND, &drill).await).contains(WARNING));
}

#[tokio::test(start_paused = true)]
async fn a_write_that_is_lost_after_the_recovery_fails() {
    assert_refused(&run(|write| write.is_within(4.5..4.6), &with_rpo(CRASH, 60.0)).await, NO_FAULT);
    assert_refused(&run(|write| write.is_within(-1.0..f64::MAX), &with_rpo(CRASH, 60.0)).await, NO_FAULT);
    // The first writes after the restart are still a part of the recovery.
    assert_accepted(&run(|write| write.is_within(-1.0..3.6), &with_rpo(CRASH, 60.0)).await);
}

#[tokio::test(start_paused = true)]
async fn a_write_that_has_survived_the_fault_must_not_vanish_later() {
    let drill = with_rpo(&format!("{CRASH}\nclient.reads = 'eventual'"), 5.0);
    assert_refused(&run(|write| write.is_within(-3.0..0.0) && write.age > 15.0, &drill).await, NO_FAULT);
    assert_accepted(&run(LAST_SECOND, &drill).await);
}

#[tokio::test(start_paused = true)]
async fn a_loss_without_a_fault_fails() {
    let forgets: Forgets = |write| write.value == 30;
    assert_refused(&run(forgets, &with_rpo("then = [{ at = '1 s', command = 'true' }]", 60.0)).await, NO_FAULT);
    let servers = Servers::new(Proxy, &[]).forgetting(forgets);
    let control = run_on(&servers, &with_rpo(CRASH, 60.0), &Options { is_control: true, ..options_for(&servers) }).await;
    assert_refused(&control, NO_FAULT);
}

#[tokio::test(start_paused = true)]
async fn an_accepted_loss_needs_a_control_run_unless_it_is_next_to_the_fault() {
    let drill = with_rpo(CRASH, 60.0);
    let long_before_the_fault = run(|write| write.value == 300, &drill).await;
    assert_accepted(&long_before_the_fault);
    assert!(needs_control(&long_before_the_fault));
    assert!(!needs_control(&run(LAST_SECOND, &drill).await));
}

/// Does a control run and then the run with the fault, without a restore in between.
async fn run_after_control(forgets: Forgets) -> Report {
    let servers = Servers::new(Proxy, &[]).forgetting(forgets);
    let drill = with_rpo(CRASH, 5.0);
    let control = run_on(&servers, &drill, &Options { is_control: true, ..options_for(&servers) }).await;
    run_on(&servers, &drill, &Options { earlier_writes: control.new_values(), ..options_for(&servers) }).await
}

#[tokio::test(start_paused = true)]
async fn the_data_of_the_control_run_may_never_be_lost() {
    let report = run_after_control(|write| write.value == 1 && write.is_within(f64::MIN..0.0)).await;
    assert_refused(&report, EARLIER);
    assert_eq!(loss(&report).earlier_writes, 1);
    assert_accepted(&run_after_control(LAST_SECOND).await);
}

#[tokio::test(start_paused = true)]
async fn a_repeated_run_may_lose_its_own_last_writes_but_none_of_the_run_before() {
    let drill = with_rpo(CRASH, 5.0);
    // The third crash also takes one of the last writes of the second run.
    let forgets: Forgets =
        |write| write.is_within(-3.0..0.0) || (write.is_near(1, 15.0..15.1) && write.is_near(2, f64::MIN..0.0));
    let servers = Servers::new(Proxy, &[]).forgetting(forgets);
    assert_accepted(&servers.run(&drill).await);
    assert_accepted(&servers.run(&drill).await);
    assert_refused(&servers.run(&drill).await, EARLIER);
}

async fn run_with(quirks: &[Quirk]) -> Report {
    Servers::new(Proxy, quirks).forgetting(LAST_SECOND).run(&with_rpo(CRASH, 5.0)).await
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_keeps_what_the_primary_has_lost_fails() {
    assert_eq!(run_with(&[HasStandby, StandbyForgetsNothing]).await.judgement.deciding_ids(), ["replicas"]);
    assert_accepted(&run_with(&[HasStandby]).await);
}

#[tokio::test(start_paused = true)]
async fn a_duplicate_fails_beside_an_accepted_loss() {
    assert_eq!(run_with(&[ReplaysItsLog]).await.judgement.deciding_ids(), ["duplicated"]);
}

#[tokio::test(start_paused = true)]
async fn writes_that_only_some_reads_lack_fail() {
    let drill = with_rpo("fault.type = 'kill-pod'\ntarget.pod = 'db-2'\nhold = '0 s'", 60.0);
    assert_refused(&Servers::new(Brokers, &[ReturnsAlone]).run(&drill).await, "only some reads lack");
}

#[tokio::test(start_paused = true)]
async fn the_users_check_does_not_get_the_values_that_are_lost() {
    let servers = Servers::new(Proxy, &[]).forgetting(LAST_SECOND);
    let report = servers.run(&with_rpo(&format!("{CRASH}\ncheck.command = 'true'"), 5.0)).await;
    assert_eq!(servers.input_of_check().lines().count(), report.new_values().len() - loss(&report).writes);
}

#[tokio::test(start_paused = true)]
async fn a_sweep_keeps_the_rpo_and_names_the_loss_that_it_has_accepted() {
    let file = with_rpo(CRASH, 5.0);
    let cells = cells(&file, &Servers::new(Proxy, &[]).all_pods(), &ClusterView::default(), None);
    let cell = cells.iter().find(|cell| cell.fault == "kill-pod" && cell.role.starts_with("db")).expect("a cell");
    let mut outcomes = Vec::new();
    for forgets in [LAST_SECOND, EVERYTHING] {
        let mut search = Search::new(Vec::new(), 1, Shard::ALL);
        let report = run(forgets, &search.drill(&file, &cell.schedule).expect("a drill")).await;
        search.record(cell.schedule.clone(), RunResult::of(&report)).expect("it goes on");
        outcomes.extend(Score::of(Entry { drill: &file, cell, search: &search }).map(|score| score.to_string()));
        outcomes.extend(limits([RunResult::of(&report)].iter()));
    }
    insta::assert_snapshot!(outcomes.join("\n"));
}

#[test]
fn a_gate_sets_or_removes_the_rpo() {
    let gated = |drill: Drill, gate: &str| adjusted(drill, &[gate.to_owned()], None).expect("valid");
    assert_eq!(gated(drill(CRASH), "rpo=5 s"), with_rpo(CRASH, 5.0));
    assert_eq!(gated(with_rpo(CRASH, 5.0), "rpo=none"), drill(CRASH));
}

#[test]
fn an_rpo_that_cannot_be_judged_is_refused() {
    let refusal = |drill: Drill, gate: &str| adjusted(drill, &[gate.to_owned()], None).expect_err(gate).message;
    let without_client = Drill { client: None, ..drill(&format!("{CRASH}\nprobe = [{{ tcp = 'db:1' }}]")) };
    let refusals = [
        refusal(drill(CRASH), "rpo=0 s"),
        refusal(drill(CRASH), "rpo=10 latency"),
        refusal(drill(&format!("{CRASH}\nclient.reads = 'linearizable'")), "rpo=5 s"),
        refusal(without_client, "rpo=5 s"),
    ];
    insta::assert_snapshot!(refusals.join("\n"));
}
