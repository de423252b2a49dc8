//! What only a new client finds out: a Secret that has changed, a node that is alone, a long read, and a standby that was promoted.

use super::servers::Quirk::{self, HasStandby, ReadsHang, ReadsTrickle, ReturnsAlone};
use super::servers::{NEW_PASSWORD, OLD_PASSWORD, Servers, Topology, drill};
use ktcw_judge::report::{Report, full_text, html, text};
use ktcw_judge::verdict::DrillOutcome::{self, Fail, Invalid, Pass};

const KILL: &str = "fault.type = 'kill-pod'\ntarget.pod = 'db-2'\nhold = '1 s'";

async fn run(quirks: &[Quirk], keys: &str) -> Report {
    Servers::new(Topology::Brokers, quirks).run(&drill(keys)).await
}

async fn run_command(quirks: &[Quirk], command: &str) -> Report {
    run(quirks, &format!("then = [{{ at = '0 s', command = '{command}' }}]")).await
}

#[track_caller]
fn assert_verdict(report: &Report, verdict: DrillOutcome, words: &str) {
    let text = text(report);
    assert!(report.judgement.result == verdict && text.contains(words), "{text}");
}

#[tokio::test(start_paused = true)]
async fn a_new_password_that_the_server_lacks_fails() {
    let report = run_command(&[], "upgrade").await;
    assert_verdict(&report, Fail, "the key password of Secret db changed");
    assert_verdict(&report, Fail, "wrong password ***");
}

#[tokio::test(start_paused = true)]
async fn a_correct_rotation_passes() {
    assert_verdict(&run_command(&[], "rotate").await, Pass, "the client restarted with the new value");
}

#[tokio::test(start_paused = true)]
async fn a_correct_rotation_needs_no_failed_write() {
    let report = run(&[], "then = [{ at = '0 s', command = 'rotate' }]\nclient.max_failures = 0").await;
    assert_verdict(&report, Pass, "the client restarted");
}

#[tokio::test(start_paused = true)]
async fn no_report_has_either_password() {
    let report = run_command(&[], "upgrade").await;
    let all = [full_text(&report), report.to_json().expect("JSON"), html(&report).expect("a page")].concat();
    assert!(!all.contains(OLD_PASSWORD) && !all.contains(NEW_PASSWORD));
}

#[tokio::test(start_paused = true)]
async fn a_node_fails_only_if_it_returns_as_a_cluster_of_its_own() {
    assert_verdict(&run(&[ReturnsAlone], KILL).await, Fail, "acknowledged writes missing");
    assert_verdict(&run(&[], KILL).await, Pass, "");
}

#[tokio::test(start_paused = true)]
async fn the_reads_from_each_endpoint_can_be_turned_off() {
    assert_verdict(&run(&[ReturnsAlone], &format!("{KILL}\nclient.read_each_endpoint = false")).await, Pass, "");
}

#[tokio::test(start_paused = true)]
async fn values_that_still_arrive_make_the_run_invalid_until_settle_is_raised() {
    assert_verdict(&run(&[ReadsTrickle], KILL).await, Invalid, "raise client.settle");
    assert_verdict(&run(&[ReadsTrickle], &format!("{KILL}\nclient.settle = '40 s'")).await, Pass, "");
}

#[tokio::test(start_paused = true)]
async fn a_server_that_does_not_answer_a_read_fails() {
    assert_verdict(&run(&[ReadsHang], KILL).await, Fail, "the final read kept failing");
}

#[tokio::test(start_paused = true)]
async fn a_standby_may_be_promoted_but_not_vanish() {
    assert_verdict(&run_command(&[HasStandby], "promote").await, Pass, "");
    assert_verdict(&run_command(&[HasStandby], "vanish").await, Fail, "no final read names db-2");
}
