//! The four disk faults, and the stall before a power cut.

use super::world::Trait::*;
use super::{CLIENT, CRASH, PAUSE, POWER, SEEDS, SERVICE, Scenario, assert_right_verdicts, simulate};
use ktcw_judge::report::{Report, full_text, html, text};
use ktcw_judge::verdict::DrillOutcome::{Fail, Invalid, Pass};

const STALL: &str = "fault = { type = 'stall-disk' }\ntarget = { node-of = 'name=db-1' }";
const SLOW: &str = "fault = { type = 'slow-disk', delay_ms = 200 }\ntarget = { node-of = 'name=db-1' }";
const FAIL: &str = "fault = { type = 'fail-disk' }\ntarget = { node-of = 'name=db-1' }";
const FILL: &str = "fault = { type = 'fill-disk' }\ntarget = { node-of = 'name=db-1' }";
const PLAIN_CUT: &str = "fault = { type = 'power-off', stall_ms = 0 }\ntarget = { node-of = 'name=db-1' }";
const DISK_FAULTS: &[&str] = &[STALL, SLOW, FAIL, FILL];

const GAP_OF_1_S: &str = r#"hold = "2 s"
client = { command = "client", max_gap = "1 s" }"#;
/// The first fault's repair is due during the stall of the cut.
const THEN_A_CUT: &str = r#"hold = "4 s"
client = { command = "client", settle = "4 s" }
then = [{ at = "5 s", fault = { type = "power-off" }, target = { node = "worker-1" }, hold = "1 s" }]"#;
const THEN_A_FAILING_DISK: &str = r#"hold = "4 s"
client = { command = "client", settle = "4 s" }
then = [{ at = "1 s", fault = { type = "fail-disk" }, target = { node = "worker-1" }, hold = "1 s" }]"#;

const NO_RESTARTS: &str = r#"recovery.max_restarts = 0
hold = "2 s"
client = { command = "client" }"#;

const LOST: &str = "acknowledged writes lost";

pub(super) const SCENARIOS: &[Scenario] = &[
    Scenario(&[WaitsForItsDisk], DISK_FAULTS, CLIENT, Pass, ""),
    Scenario(&[GivesUpOnItsDisk], DISK_FAULTS, CLIENT, Fail, "recovery of the client's writes"),
    Scenario(&[IgnoresDiskErrors], &[FAIL, FILL], CLIENT, Fail, LOST),
    Scenario(&[AnswersBeforeFlush], &[POWER, CRASH], CLIENT, Fail, LOST),
    Scenario(&[WaitsForItsDisk], &[CRASH], NO_RESTARTS, Pass, ""),
    Scenario(&[WaitsForItsDisk, HoldsItsMounts], &[CRASH], NO_RESTARTS, Pass, ""),
    Scenario(&[AnswersBeforeFlush, HoldsItsMounts], &[CRASH], CLIENT, Fail, LOST),
    Scenario(&[NeverStarts, KubeletIsSilent], &[CRASH], SERVICE, Fail, "db-1 is not restarted yet"),
    Scenario(&[UsesEmptyDir], &[CRASH], CLIENT, Invalid, "only emptyDir data of db-1"),
    Scenario(&[AnswersBeforeFlush], &[PLAIN_CUT, STALL, SLOW], CLIENT, Pass, ""),
    Scenario(&[AnswersBeforeFlush], &[STALL, SLOW], THEN_A_CUT, Fail, LOST),
    Scenario(&[WaitsForItsDisk], DISK_FAULTS, THEN_A_CUT, Pass, ""),
    // Neither the stall before a cut nor a failing disk counts as a gap, but the outage after a cut still does.
    Scenario(&[WaitsForItsDisk], &[POWER, FAIL], GAP_OF_1_S, Pass, ""),
    Scenario(&[WaitsForItsDisk, NoFailover], &[FAIL], GAP_OF_1_S, Pass, ""),
    Scenario(&[WaitsForItsDisk, NoFailover], &[POWER, STALL, FILL], GAP_OF_1_S, Fail, "longest outage"),
    Scenario(&[NeverStarts, KubeletIsSilent], &[FAIL], SERVICE, Fail, "db-1 is not restarted yet"),
    Scenario(&[], &[PAUSE], THEN_A_FAILING_DISK, Pass, ""),
    Scenario(&[], &[STALL, SLOW], THEN_A_FAILING_DISK, Invalid, "share one repair"),
    Scenario(&[UsesEmptyDir], DISK_FAULTS, CLIENT, Invalid, "only emptyDir data of db-1"),
    Scenario(&[FaultHasNoEffect], &[POWER, CRASH, STALL, SLOW, FAIL, FILL], CLIENT, Invalid, "no proof"),
];

#[test]
fn each_disk_fault_tells_a_defect_from_its_healthy_twin() {
    assert_right_verdicts(SCENARIOS, SEEDS);
}

#[test]
fn the_report_says_what_the_stall_has_shown_and_what_it_has_missed() {
    let notes = |scenario: Scenario| {
        let report = simulate(&scenario, 0);
        let page = html(&report).expect("a page");
        let text = text(&report);
        let notes: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix("  note      ")).collect();
        assert!(report.judgement.result == scenario.3 && notes.iter().all(|note| page.contains(note)), "{text}");
        notes.join("\n")
    };
    assert!(!notes(Scenario(&[], &[POWER], SERVICE, Pass, "")).contains("stall"), "without a client, there is no stall");
    let scenarios = [
        Scenario(&[AnswersBeforeFlush], &[POWER], CLIENT, Fail, ""),
        Scenario(&[LosesWrites, WaitsForItsDisk], &[POWER], CLIENT, Fail, ""),
        Scenario(&[UsesEmptyDir], &[POWER], CLIENT, Pass, ""),
        Scenario(&[AnswersBeforeFlush], &[PLAIN_CUT], CLIENT, Pass, ""),
        Scenario(&[HoldsItsMounts], &[CRASH], CLIENT, Pass, ""),
    ];
    insta::assert_snapshot!(scenarios.map(notes).join("\n\n"));
}

#[test]
fn a_volume_with_only_a_socket_is_named_only_if_the_sample_has_failed() {
    let names_it = |traits, fault| text(&simulate(&Scenario(traits, fault, CLIENT, Pass, ""), 0)).contains("emptyDir sockets");
    for fault in [&[POWER], &[CRASH]] {
        assert!(!names_it(&[HasSocketDirectory], fault));
        assert!(names_it(&[HasSocketDirectory, HasManyFiles], fault));
    }
}

#[test]
fn times_count_from_one_cut_to_the_next() {
    let two_cuts = r#"hold = "1 s"
client = { command = "client" }
then = [{ at = "20 s", fault = { type = "power-off", stall_ms = 7000 }, target = { node = "worker-1" }, hold = "1 s" }]"#;
    let steps = simulate(&Scenario(&[], &[POWER], two_cuts, Pass, ""), 0).record.steps;
    assert_eq!([0, 1].map(|nth| steps[nth].stalled().expect("a stall").length().as_secs()), [2, 7]);
    assert_eq!(steps[1].inject.expect("a cut").since(steps[0].inject.expect("a cut")).as_secs(), 20);
}

#[test]
fn a_stall_does_not_overtake_an_earlier_step() {
    let cut_during_the_boot = r#"hold = "10 s"
client = { command = "client" }
then = [{ at = "11 s", fault = { type = "power-off" }, target = { node = "worker-1" }, hold = "1 s" }]"#;
    let report = simulate(&Scenario(&[], &[POWER], cut_during_the_boot, Pass, ""), 0);
    assert_eq!(report.judgement.result, Pass, "{}", text(&report));
    assert!(report.record.steps[1].began().expect("begun") > report.record.steps[0].repaired.expect("repaired"));
}

#[test]
fn after_a_loss_the_report_names_what_was_not_flushed() {
    let observations = |traits| {
        let report = simulate(&Scenario(traits, &[CRASH], CLIENT, Fail, ""), 0);
        assert_eq!(report.record.steps[0].stalled().expect("a stall").length().as_secs(), 2, "a sample never delays the cut");
        let text = text(&report);
        let block =
            text.split_once("just before the cut:\n").and_then(|(_, rest)| rest.lines().next()).unwrap_or("nothing").trim();
        assert!(block == "nothing" || html(&report).expect("a page").contains(block));
        format!("{:?}: {block}", report.judgement.result)
    };
    let worlds: [&[_]; 7] = [
        &[AnswersBeforeFlush],
        &[AnswersBeforeFlush, FlushHangs],
        &[LosesWrites, WaitsForItsDisk, FlushHangs],
        &[LosesWrites, WaitsForItsDisk],
        &[AnswersBeforeFlush, HasManyFiles],
        &[WaitsForItsDisk, FlushHangs],
        &[LosesWrites, WritesBesideItsClaim],
    ];
    insta::assert_snapshot!(worlds.map(observations).join("\n"));
}

#[test]
fn a_loss_shows_the_new_log_lines_and_only_the_page_and_their_own_file_have_the_others() {
    let report = simulate(&Scenario(&[AnswersBeforeFlush], &[CRASH], CLIENT, Fail, ""), 0);
    let json = report.to_json().expect("JSON");
    let page = html(&report).expect("a page");
    let loaded = Report::from_json("a file", &json).expect("readable").with_logs(&report.logs());
    assert_eq!(text(&loaded), text(&report));
    assert_eq!(text(&report).matches("db-1/db: truncated").count(), 1);
    assert_eq!(
        [full_text(&report), json, page.clone(), report.logs()].map(|it| it.contains("overcommit")),
        [false, false, true, true]
    );
    assert!(!page.contains("</script> in"));
}

#[test]
fn a_drill_can_keep_the_logs_out_of_its_report() {
    let without = "logs = false\nhold = '1 s'\nclient.command = 'client'";
    let report = simulate(&Scenario(&[AnswersBeforeFlush, PeerCrashes], &[CRASH], without, Fail, ""), 0);
    let page = html(&report).expect("a page");
    assert!(report.logs().is_empty() && ["overcommit", "the peer is gone", "data file"].iter().all(|line| !page.contains(line)));
}
