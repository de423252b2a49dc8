//! The fault `lose-volume`.

use super::world::Trait::*;
use super::{CLIENT, SEEDS, SERVICE, Scenario, assert_right_verdicts, simulate};
use ktcw_explore::search::damage::LostWrites;
use ktcw_explore::search::result::RunResult;
use ktcw_judge::file::catalogue::parse;
use ktcw_judge::report::text;
use ktcw_judge::verdict::DrillOutcome::{Fail, Invalid, Pass};

pub(super) const VOLUME: &str = "fault = { type = 'lose-volume' }\ntarget = { pod = 'db-1' }";
const CLAIM: &str = "fault = { type = 'lose-volume', delete_claim = true }\ntarget = { pod = 'db-1' }";
const THEN_KILL: &str = "fault = { type = 'lose-volume', kill_after_ms = 100 }\ntarget = { pod = 'db-1' }";
const ALL_FORMS: &[&str] = &[VOLUME, CLAIM, THEN_KILL];

const NO_RESTARTS: &str = "recovery.max_restarts = 0\nhold = '0 s'\nclient = { command = 'client' }";

#[test]
fn a_replica_must_refill_its_lost_volume() {
    let scenarios = [
        Scenario(&[], ALL_FORMS, NO_RESTARTS, Pass, ""),
        Scenario(&[ReturnsEmpty], ALL_FORMS, CLIENT, Fail, "acknowledged writes missing"),
        Scenario(&[NeverStarts, KubeletIsSilent], &[VOLUME], SERVICE, Fail, "db-1 is not restarted yet"),
        Scenario(&[NeedsANewClaim], &[VOLUME], CLIENT, Fail, "StatefulSet/db has 1 of 2"),
        Scenario(&[NeedsANewClaim], &[CLAIM], CLIENT, Pass, ""),
        Scenario(&[UsesEmptyDir], ALL_FORMS, CLIENT, Invalid, "db-1 has no volume claim to lose"),
        Scenario(&[FaultHasNoEffect], ALL_FORMS, CLIENT, Invalid, "no proof"),
    ];
    assert_right_verdicts(&scenarios, SEEDS / 3);
}

#[test]
fn only_a_pod_that_stays_down_without_a_loss_needs_an_administrator() {
    let report = |traits| text(&simulate(&Scenario(traits, &[VOLUME], CLIENT, Fail, ""), 0));
    let stays_down = report(&[NeedsANewClaim]);
    assert!(stays_down.contains("administrator") && stays_down.contains("delete_claim"), "{stays_down}");
    let interrupted = text(&simulate(&Scenario(&[NeedsANewClaim], &[THEN_KILL], CLIENT, Fail, ""), 0));
    assert!(interrupted.contains("administrator") && !interrupted.contains("delete_claim"), "{interrupted}");
    for other in [report(&[]), report(&[NeedsANewClaim, LosesWrites]), report(&[FailsOneInFive])] {
        assert!(!other.contains("administrator"), "{other}");
    }
}

#[test]
fn one_run_does_not_empty_each_replica_in_turn() {
    let drill = |fault: &str| parse(&format!("name = 'db'\nfault.type = '{fault}'\ntarget = 'each-data-node'\n{NO_RESTARTS}"));
    assert!(drill("lose-volume").expect_err("refused").contains("pod-taking-writes"));
    assert!(drill("kill-pod").is_ok());
}

#[test]
fn a_scorecard_claims_no_figure_that_the_run_has_not_shown() {
    let damage = |traits| RunResult::of(&simulate(&Scenario(traits, &[VOLUME], CLIENT, Fail, ""), 0)).damage;
    let healthy = damage(&[]).expect("a valid run");
    assert!(healthy.lost == LostWrites::Nothing && healthy.outage.is_some_and(|outage| !outage.is_unfinished), "{healthy:?}");
    assert_eq!(damage(&[FaultHasNoEffect]), None);
}
