//! Every lab command in every phase of a lab.

use super::*;
use crate::samples::with_open_lab;

const RESTORABLE: ResetFacts = ResetFacts { has_snapshot: true, keep: false, mixed: false };

fn at() -> Timestamp {
    Timestamp::from_second(1_795_000_000).expect("a time")
}

fn sample_records(phase: Phase) -> LabRecords {
    let lab = crate::samples::lab("lost-quorum");
    let open = Open::new(lab, phase, 1, at());
    LabRecords { open: Some(open), ..LabRecords::default() }
}

fn no_lab() -> LabRecords {
    LabRecords::default()
}

fn name() -> String {
    sample_records(Phase::Open).open.expect("open").lab.name
}

#[test]
fn a_start_continues_where_it_was_interrupted() {
    assert_eq!(no_lab().may_start(Some("nospace")), Ok(StartFrom::Fresh));
    assert_eq!(sample_records(Phase::Saving).may_start(Some(&name())), Ok(StartFrom::Saving));
    assert_eq!(sample_records(Phase::Breaking).may_start(Some(&name())), Ok(StartFrom::Breaking));
}

#[test]
fn only_one_lab_can_be_open() {
    assert_eq!(sample_records(Phase::Open).may_start(Some(&name())), Err(Refused::Open(Title::Lab(name()))));
    for phase in [Phase::Saving, Phase::Breaking, Phase::Open] {
        assert_eq!(sample_records(phase).may_start(Some("another")), Err(Refused::Open(Title::Lab(name()))), "{phase:?}");
    }
}

#[test]
fn no_lab_starts_during_a_reset() {
    for phase in [Phase::Rewinding, Phase::Closing] {
        assert_eq!(sample_records(phase).may_start(Some(&name())), Err(Refused::Closing(Title::Lab(name()))), "{phase:?}");
        assert_eq!(sample_records(phase).may_start(Some("another")), Err(Refused::Closing(Title::Lab(name()))), "{phase:?}");
    }
}

#[test]
fn a_reset_depends_on_the_phase_and_never_restores_a_missing_snapshot() {
    let nothing = |may_be_paused| Ok(ResetAction::Nothing { may_be_paused });
    for (phase, whole, keep, wanted) in [
        (Phase::Saving, false, false, nothing(true)),
        (Phase::Saving, true, false, nothing(true)),
        (Phase::Saving, true, true, nothing(true)),
        (Phase::Breaking, true, false, Ok(ResetAction::Restore)),
        (Phase::Breaking, false, false, Err(Refused::SnapshotMissing(Title::Lab(name())))),
        (Phase::Breaking, true, true, Ok(ResetAction::Keep)),
        (Phase::Open, true, false, Ok(ResetAction::Restore)),
        (Phase::Open, false, false, Err(Refused::SnapshotMissing(Title::Lab(name())))),
        (Phase::Open, false, true, Ok(ResetAction::Keep)),
        (Phase::Rewinding, true, true, Ok(ResetAction::Keep)),
        (Phase::Rewinding, false, true, Ok(ResetAction::Keep)),
        (Phase::Rewinding, true, false, Ok(ResetAction::Restore)),
        (Phase::Rewinding, false, false, Err(Refused::SnapshotMissing(Title::Lab(name())))),
        (Phase::Closing, false, false, nothing(false)),
        (Phase::Closing, true, true, nothing(false)),
    ] {
        assert_eq!(
            sample_records(phase).may_reset(ResetFacts { has_snapshot: whole, keep, mixed: false }),
            wanted,
            "{phase:?} {whole} {keep}"
        );
    }
    assert_eq!(no_lab().may_reset(RESTORABLE), Err(Refused::None));
}

#[test]
fn vms_at_different_snapshot_states_are_restored_unless_the_snapshot_is_missing() {
    for phase in [Phase::Breaking, Phase::Open, Phase::Rewinding] {
        for keep in [false, true] {
            assert_eq!(
                sample_records(phase).may_reset(ResetFacts { keep, mixed: true, ..RESTORABLE }),
                Ok(ResetAction::Restore),
                "{phase:?} {keep}"
            );
        }
        assert_eq!(
            sample_records(phase).may_reset(ResetFacts { has_snapshot: false, keep: true, mixed: true }),
            Ok(ResetAction::Keep),
            "{phase:?}"
        );
    }
}

/// If the cluster is unhealthy after a rewind, the snapshot remains, so a reset can restore it again or keep the current state.
#[test]
fn an_unhealthy_rewind_can_be_repeated_or_abandoned() {
    for (healthy, next) in [(true, Ok(ResetAction::Nothing { may_be_paused: false })), (false, Ok(ResetAction::Restore))] {
        let mut lab_records = sample_records(Phase::Rewinding);
        lab_records.open.as_mut().expect("open").rewound(healthy);
        assert_eq!(lab_records.may_reset(RESTORABLE), next, "{healthy}");
    }
    assert_eq!(sample_records(Phase::Rewinding).may_reset(ResetFacts { keep: true, ..RESTORABLE }), Ok(ResetAction::Keep));
}

#[test]
fn checks_and_hints_need_an_open_lab() {
    assert!(sample_records(Phase::Open).running().is_ok());
    assert_eq!(sample_records(Phase::Breaking).running(), Err(Refused::StartInterrupted(Title::Lab(name()))));
    assert_eq!(sample_records(Phase::Closing).running(), Err(Refused::Closing(Title::Lab(name()))));
    assert_eq!(no_lab().running(), Err(Refused::None));
}

/// The refusal that other commands get depends on the phase. Only the open lab's own snapshot counts as its reset snapshot.
#[test]
fn a_blocking_lab_is_reported_according_to_its_phase() {
    assert_eq!(no_lab().blocking_lab(), None);
    assert_eq!(sample_records(Phase::Open).blocking_lab(), Some(Refused::Open(Title::Lab(name()))));
    for phase in [Phase::Saving, Phase::Breaking] {
        assert_eq!(sample_records(phase).blocking_lab(), Some(Refused::StartInterrupted(Title::Lab(name()))));
    }
    for phase in [Phase::Rewinding, Phase::Closing] {
        assert_eq!(sample_records(phase).blocking_lab(), Some(Refused::Closing(Title::Lab(name()))));
        assert!(
            sample_records(phase).is_reset_snapshot(&format!("lab-{}", name()))
                && !sample_records(phase).is_reset_snapshot("one")
        );
    }
    assert!(!no_lab().is_reset_snapshot(&format!("lab-{}", name())));
}

/// A lab that is started and reset right away has no result worth recording.
#[test]
fn a_lab_that_was_never_checked_leaves_no_record() {
    let mut lab_records = sample_records(Phase::Saving);
    lab_records.close(at());
    assert_eq!(lab_records, LabRecords::default());
}

#[test]
fn errors_name_the_open_lab_as_a_possible_cause() {
    let place = tempfile::tempdir().expect("a directory");
    let (dir, lock) = with_open_lab(place.path());
    let masked = || OpError::failed("Unit etcd.service is masked").hint("ktcw-vm up -c ktcw");
    insta::assert_snapshot!(blame_open_lab(&dir, masked()).hint.expect("a hint"));
    assert_eq!(blame_open_lab(&dir, OpError::new(Kind::Interrupted, "interrupted")).hint, None);
    close_with_its_cluster(&dir, &lock).expect("closed");
    assert_eq!(blame_open_lab(&dir, masked()).hint, masked().hint);
}

#[test]
fn a_reset_closes_the_journal_step_of_a_killed_start() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("journal.jsonl");
    let lab = sample_records(Phase::Breaking).open.expect("open");
    let (journal, history) = Journal::open(&path, ktcw_state::random_id(), "lab").expect("opens");
    close_fault_step(&journal, &history, &lab).expect("nothing to say");
    assert_eq!(ktcw_state::journal::read(&path).expect("reads").records, []);
    journal.begin(lab.step(), None).expect("written");
    journal.begin(ktcw_model::step::NamedStep::Lab.of("another"), None).expect("written");
    close_fault_step(&journal, &ktcw_state::journal::read(&path).expect("reads"), &lab).expect("written");
    assert_eq!(ktcw_state::journal::read(&path).expect("reads").pending().len(), 1, "the step of another lab stays open");
}

fn blind(phase: Phase) -> LabRecords {
    let mut lab_records = sample_records(phase);
    lab_records.open.as_mut().expect("open").incident = Some(4);
    lab_records
}

#[test]
fn no_answer_shows_which_lab_a_blind_incident_is() {
    use Phase::{Breaking, Closing, Rewinding, Saving, Trial, Waiting};
    for phase in [Saving, Breaking, Waiting, Phase::Open, Trial, Rewinding, Closing] {
        let lab_records = blind(phase);
        assert_eq!(lab_records.may_start(Some(&name())), lab_records.may_start(Some("another")), "{phase:?}");
        let refusal = lab_records.blocking_lab().expect("it is open");
        let step = lab_records.open.as_ref().expect("open").step();
        let stored = serde_json::to_string(&lab_records).expect("JSON");
        assert!(!format!("{refusal} {} {step} {stored}", refusal.hint("ktcw")).contains("quorum"), "{phase:?}");
        assert_eq!(serde_json::from_str::<LabRecords>(&stored).expect("readable"), lab_records);
    }
    assert_eq!(blind(Breaking).may_start(None), Ok(StartFrom::Breaking));
    assert!(sample_records(Breaking).may_start(None).is_err());
}

#[test]
fn a_later_attempt_does_not_take_a_solved_lab_away() {
    let close = |lab_records: &mut LabRecords, change: fn(&mut Open)| {
        lab_records.open = sample_records(Phase::Open).open;
        change(lab_records.open.as_mut().expect("open"));
        lab_records.close(at());
        lab_records.done.get(&name()).map(|done| (done.solved, done.saw_solution))
    };
    let mut lab_records = no_lab();
    assert_eq!(close(&mut lab_records, |open| *open = Open { is_test: true, looks: 1, ..open.clone() }), None);
    assert_eq!(close(&mut lab_records, |open| open.saw_solution = true), Some((false, true)));
    assert_eq!(
        close(&mut lab_records, |open| *open = Open { solved: Some(at()), looks: 1, ..open.clone() }),
        Some((true, false))
    );
    assert_eq!(close(&mut lab_records, |open| open.hints = 1), Some((true, false)));
}

#[test]
fn a_look_at_a_solution_is_recorded_alike_whether_or_not_it_is_that_of_the_incident() {
    let after_look_at = |lab: &str| {
        let mut lab_records = blind(Phase::Open);
        lab_records.note_look_at_solution(crate::samples::lab(lab), at());
        (lab_records.done[lab].clone(), lab_records.open.expect("open").saw_solution)
    };
    let (right, counts) = after_look_at(&name());
    assert!(right.saw_solution && !right.solved && counts);
    assert_eq!(after_look_at("another"), (right, false));
}

#[test]
fn a_forgotten_result_does_not_come_back_when_its_lab_is_closed() {
    let results_after_closing = |solved: Option<Timestamp>| {
        let open = Open { looks: 1, solved, ..Open::new(crate::samples::lab("a"), Phase::Open, 0, Timestamp::UNIX_EPOCH) };
        let mut lab_records = LabRecords { open: Some(open), ..LabRecords::default() };
        lab_records.forget_results();
        lab_records.close(Timestamp::UNIX_EPOCH);
        lab_records.done.len()
    };
    assert_eq!((results_after_closing(Some(Timestamp::UNIX_EPOCH)), results_after_closing(None)), (0, 1));
}
