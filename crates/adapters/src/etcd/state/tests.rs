use super::samples::Answers;
use super::*;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

const OTHER_ID: Id = Id(8);

fn node(index: u8) -> NodeName {
    NodeName::controller(index)
}

fn too_few(left: usize, needed: usize) -> Result<(), Refusal> {
    Err(Refusal::TooFew { left, needed })
}

#[test]
fn a_healthy_cluster_can_do_without_any_one_member() {
    let state = Answers::healthy(3).state();
    assert_eq!(state.problems(), []);
    assert_eq!(state.ours().map(Cluster::tolerated_failures), Ok(Some(1)));
    for node in [0, 1, 2].map(node) {
        assert_eq!([state.check_stop(&node), state.check_restart(&node), state.check_removal(&node)], [Ok(()), Ok(()), Ok(())]);
        assert!(!state.is_foreign(&node));
    }
}

#[test]
fn a_member_that_is_silent_or_cut_off_has_no_vote() {
    for state in [Answers::healthy(3).silent(&[2]).state(), Answers::healthy(3).leaderless(&[2]).state()] {
        assert_eq!(state.problems(), []);
        assert_eq!(state.check_quorum(), Ok(()));
        assert_eq!([state.check_stop(&node(1)), state.check_removal(&node(1))], [too_few(1, 2), too_few(1, 2)]);
        assert_eq!(state.check_restart(&node(1)), Err(Refusal::VotersDown { working: 2, voters: 3 }));
        assert_eq!(
            [state.check_stop(&node(2)), state.check_restart(&node(2)), state.check_removal(&node(2))],
            [Ok(()), Ok(()), Ok(())]
        );
    }
}

#[test]
fn a_voter_that_never_started_raises_the_quorum() {
    let state = Answers::healthy(3).with_unstarted_voter().state();
    assert_eq!(state.ours().map(Cluster::tolerated_failures), Ok(Some(0)));
    assert_eq!(state.check_stop(&node(2)), too_few(2, 3));
    assert_eq!(state.check_restart(&node(2)), Err(Refusal::VotersDown { working: 3, voters: 4 }));
    assert_eq!(state.check_removal(&node(2)), Ok(()), "two of the remaining three work");
    assert!(matches!(state.problems()[..], [Problem::UnplannedVoter(_)]));
}

#[test]
fn a_learner_that_never_started_changes_nothing() {
    let state = Answers::healthy(3).with_unstarted_voter().with_lists(|members| members[3].learner = true).state();
    assert_eq!(state.problems(), []);
    assert_eq!(state.check_stop(&node(2)), Ok(()));
}

/// A restore gives the member a new cluster ID, and `--force-new-cluster` keeps the old one.
#[test]
fn a_member_that_is_a_cluster_of_its_own_has_no_vote_in_ours() {
    for (id, lone, healthy) in [(OTHER_ID, 2, 1), (OTHER_ID, 0, 1), (Answers::OUR_ID, 0, 2)] {
        let state = Answers::healthy(3).apart(&[lone], id).state();
        assert!(matches!(state.problems()[..], [Problem::SeveralClusters(_)]));
        assert!(state.is_foreign(&node(lone)) && !state.is_foreign(&node(healthy)));
        assert_eq!([state.check_stop(&node(healthy)), state.check_removal(&node(healthy))], [too_few(1, 2), too_few(1, 2)]);
        assert!(state.check_restart(&node(healthy)).is_err());
        assert_eq!([state.check_stop(&node(lone)), state.check_removal(&node(lone))], [Ok(()), Ok(())]);
    }
}

#[test]
fn a_follower_that_has_not_heard_of_a_new_voter_yet_is_no_second_cluster() {
    let mut answers = Answers::healthy(3).with_unstarted_voter();
    let late = answers.0[2].1.as_mut().expect("an answer");
    late.members.pop();
    late.status.index -= 1;
    let state = answers.state();
    assert_eq!((state.split(), state.check_stop(&node(2))), (None, too_few(2, 3)));
}

#[test]
fn a_restore_of_all_members_is_our_cluster_under_a_new_id() {
    let state = Answers::healthy(3).apart(&[0, 1, 2], OTHER_ID).state();
    assert_eq!(state.problems(), []);
    assert_eq!(state.check_stop(&node(0)), Ok(()));
}

#[test]
fn guards_refuse_if_they_cannot_tell() {
    let three = || Answers::healthy(3);
    for (answers, refusal) in [
        (three().silent(&[0, 1, 2]), Refusal::NoAnswer),
        (three().apart(&[2], OTHER_ID).silent(&[0, 1]), Refusal::Unidentified),
        (three().apart(&[1, 2], OTHER_ID).leaderless(&[0]), Refusal::Unidentified),
        (three().apart(&[0], Id(8)).apart(&[1], Id(9)).apart(&[2], Id(10)), Refusal::Unidentified),
    ] {
        let state = answers.state();
        for check in [state.check_stop(&node(2)), state.check_removal(&node(2)), state.check_quorum()] {
            assert_eq!(check, Err(refusal.clone()));
        }
    }
}

#[test]
fn a_stop_is_allowed_if_there_is_no_quorum_to_lose_but_not_during_an_election() {
    let lost = Answers::healthy(3).silent(&[0, 1]).leaderless(&[2]).state();
    assert_eq!(lost.check_stop(&node(2)), Ok(()));
    assert_eq!(lost.check_removal(&node(0)), Err(Refusal::NoLeader));
    assert_eq!(Answers::healthy(3).silent(&[0]).leaderless(&[1, 2]).state().check_stop(&node(2)), too_few(0, 2));
    assert_eq!(Answers::healthy(1).silent(&[0]).state().check_stop(&node(0)), Ok(()), "the only controller");
}

#[test]
fn a_controller_that_was_removed_by_hand_is_a_problem_unless_it_is_joining_or_leaving() {
    let mut answers = Answers::healthy(3).silent(&[2]).with_lists(|members| members.truncate(2));
    let state = answers.clone().state();
    assert_eq!(state.problems(), [Problem::NoVote(node(2))]);
    assert_eq!([state.check_stop(&node(1)), state.check_removal(&node(2))], [too_few(1, 2), Ok(())]);
    answers.0[2].0.is_permanent = false;
    assert_eq!(answers.state().problems(), []);
}

#[test]
fn a_refusal_names_its_causes() {
    let states = [
        Answers::healthy(3).silent(&[2]),
        Answers::healthy(3).with_unstarted_voter(),
        Answers::healthy(3).apart(&[2], OTHER_ID),
        Answers::healthy(3).apart(&[1], OTHER_ID).silent(&[0, 2]),
    ];
    let texts = states.map(Answers::state).map(|state| state.explain(&state.check_stop(&node(1)).expect_err("refused")));
    insta::assert_snapshot!(texts.join("\n"));
}

/// What has happened to one of five members.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Fate {
    Works,
    Silent,
    CutOff,
    RestoredAlone,
}

fn fate() -> impl Strategy<Value = Fate> {
    prop_oneof![5 => Just(Fate::Works), 1 => Just(Fate::Silent), 1 => Just(Fate::CutOff), 1 => Just(Fate::RestoredAlone)]
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn while_there_is_a_quorum_exactly_what_keeps_it_is_allowed(fates in prop::array::uniform5(fate()), unstarted in any::<bool>(), target in 0..5_u8) {
        let mut answers = if unstarted { Answers::healthy(5).with_unstarted_voter() } else { Answers::healthy(5) };
        for (index, fate) in (0..).zip(fates) {
            answers = match fate {
                Fate::Works => answers,
                Fate::Silent => answers.silent(&[index]),
                Fate::CutOff => answers.leaderless(&[index]),
                Fate::RestoredAlone => answers.apart(&[index], Id(100 + u64::from(index))),
            };
        }
        let state = answers.state();
        let voters = 5 + usize::from(unstarted);
        let working = fates.iter().filter(|fate| **fate == Fate::Works).count();
        let left = working - usize::from(fates[usize::from(target)] == Fate::Works);
        prop_assert_eq!(state.check_quorum().is_ok(), working >= quorum(voters));
        if working >= quorum(voters) {
            prop_assert_eq!(state.check_stop(&node(target)).is_ok(), left >= quorum(voters));
            prop_assert_eq!(state.check_removal(&node(target)).is_ok(), left >= quorum(voters - 1));
        }
    }
}
