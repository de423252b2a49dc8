//! `up` replaces an etcd member that has lost its data, but only while the others have a quorum.

use super::grown::{go, whole};
use super::killed::TestHost;
use crate::error::reason::Reason;
use ktcw_model::spec::NodeName;
use ktcw_model::step::NodeStep;
use ktcw_state::crash::{for_each_point, temp_dir};
use ktcw_state::journal::Entry;
use std::path::Path;

fn three_members(at: &Path) -> TestHost {
    let test_host = whole(at);
    go(&test_host, "add member");
    go(&test_host, "add member");
    test_host.lab().lead(&NodeName::controller(0));
    test_host
}

fn was_replaced(test_host: &TestHost, node: &NodeName) -> bool {
    let records = test_host.dir().history().expect("readable").records;
    records.iter().any(|record| matches!(&record.entry, Entry::Step { step, .. } if *step == NodeStep::Replace.of(node)))
}

#[test]
fn a_member_is_replaced_only_if_it_has_lost_its_data_and_even_if_up_is_killed() {
    let place = temp_dir();
    let test_host = three_members(&place.path().join("whole"));
    let [stopped, emptied] = [1, 2].map(NodeName::controller);
    test_host.lab().stop_member(&stopped, false);
    test_host.lab().stop_member(&emptied, true);
    let points = test_host.copied(&place.path().join("counted")).points("up");
    assert!(points.iter().filter(|point| point.starts_with("effect")).count() >= 5, "{points:?}");
    for_each_point(&points, |point, at| {
        let cut = test_host.copied(&at.join("cut"));
        assert!(cut.killed("up", point), "{point}");
        cut.comes_up(&format!("killed at {point}"));
        assert!(was_replaced(&cut, &emptied) && !was_replaced(&cut, &stopped), "{point}");
    });
}

#[test]
fn a_member_that_was_repaired_after_an_interrupted_replacement_stays() {
    let place = temp_dir();
    let test_host = three_members(&place.path().join("whole"));
    let node = NodeName::controller(2);
    let dir = test_host.dir();
    let lock = dir.lock("up").expect("free");
    let (journal, _) = dir.journal(&lock, ktcw_state::random_id(), "up").expect("a journal");
    journal.begin(NodeStep::Replace.of(&node), Some(&node)).expect("written");
    drop((journal, lock));
    assert_eq!(test_host.up().expect("nothing is wrong"), 0);
    test_host.comes_up("the journal is closed");
}

#[test]
fn without_a_quorum_nothing_is_changed_and_the_error_names_the_way_back() {
    let place = temp_dir();
    let test_host = three_members(&place.path().join("whole"));
    let mut errors = Vec::new();
    for lost in [&[1, 2][..], &[0]] {
        lost.iter().for_each(|index| test_host.lab().stop_member(&NodeName::controller(*index), true));
        let before = (test_host.lab().snapshot(), test_host.lab().members());
        let error = test_host.up().expect_err("no quorum");
        assert_eq!((test_host.lab().snapshot(), test_host.lab().members()), before);
        assert_eq!(error.reason, Some(Reason::Damaged));
        errors.push(error.text());
    }
    insta::assert_snapshot!(errors.join("\n"));
}
