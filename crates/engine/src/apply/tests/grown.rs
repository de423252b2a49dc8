//! `node add`, `node remove` and `certs renew`, killed before and after every journal record, file write and change.
//! `up` must then complete a cluster of the old or the new size, and repeating the command must complete the change. A removed
//! node must leave no VM, disk, key or certificate.

use super::killed::{TestHost, planned};
use crate::cluster::preconditions::Command;
use crate::records::unfinished;
use ktcw_model::spec::{ClusterSpec, NodeName, Role};
use ktcw_state::crash::{for_each_point, summary, temp_dir};
use ktcw_state::journal::History;

pub(crate) const VERBS: [&str; 5] = ["add worker", "remove worker", "add member", "remove member", "renew"];

/// The specification for `ktcw-vm node add --role …`. An unfinished addition counts.
fn one_more(role: Role, kept: &ClusterSpec, history: &History) -> ClusterSpec {
    let there = kept.nodes_of(role);
    if unfinished::nodes_being_added(history).iter().any(|node| there.contains(node)) {
        return kept.clone();
    }
    kept.with_one_more(role).expect("room")
}

/// The specification for `ktcw-vm node remove NODE`.
fn without(node: &NodeName, kept: &ClusterSpec) -> ClusterSpec {
    if kept.membership.leaving.as_ref().is_some_and(|leaving| leaving.node == *node) || !kept.nodes_of(node.role()).contains(node)
    {
        return kept.clone();
    }
    kept.settled().without(node, false).expect("it can go")
}

/// Runs a command.
pub(crate) fn go(test_host: &TestHost, verb: &str) {
    let walked = match verb {
        "add worker" => test_host.walk(Command::AddNode, |kept, history| one_more(Role::Worker, kept, history)),
        "remove worker" => test_host.walk(Command::RemoveNode, |kept, _| without(&NodeName::worker(0), kept)),
        "add member" => test_host.walk(Command::AddNode, |kept, history| one_more(Role::Controller, kept, history)),
        "remove member" => test_host.walk(Command::RemoveNode, |kept, _| without(&NodeName::controller(1), kept)),
        "renew" => test_host.renew(),
        other => panic!("no verb {other}"),
    };
    walked.unwrap_or_else(|error| panic!("{verb}: {}", error.text()));
}

/// Remaining files, VMs and volumes of a node.
fn traces(test_host: &TestHost, node: &NodeName) -> Vec<String> {
    let name = node.to_string();
    let mut found = Vec::new();
    for dir in ["pki", "ssh"] {
        let entries = std::fs::read_dir(test_host.dir().path().join(dir)).expect("a directory");
        found.extend(entries.map(|entry| entry.expect("an entry").file_name().to_string_lossy().into_owned()));
    }
    let seen = test_host.lab().host_seen();
    found.extend(seen.domains.into_iter().map(|domain| domain.name));
    found.extend(seen.pools.into_iter().flat_map(|pool| pool.volumes).map(|volume| volume.name));
    found.retain(|text| text.contains(&name) && !text.starts_with("other"));
    found
}

/// A complete cluster of the default size.
pub(super) fn whole(at: &std::path::Path) -> TestHost {
    let test_host = TestHost::fresh(at);
    test_host.comes_up("undisturbed");
    test_host
}

fn size(test_host: &TestHost) -> (u8, u8) {
    let dir = test_host.dir();
    let spec = dir.spec();
    assert!(!spec.membership.is_changing(), "no node is joining or leaving");
    let plan = dir.load_plan().expect("readable").expect("a plan");
    assert_eq!(&plan.spec, spec, "the plan matches the specification");
    (spec.etcd, spec.workers)
}

#[test]
fn a_crash_while_adding_a_worker_leaves_a_complete_worker_or_none() {
    let place = temp_dir();
    let before = TestHost::fresh(&place.path().join("fresh")).lab().host_seen();
    let old = whole(&place.path().join("whole"));
    let points = old.copied(&place.path().join("counted")).points("add worker");
    assert!(points.len() > 40, "{}", points.len());
    for_each_point(&points, |point, at| {
        let about = format!("add killed at {point}");
        let cut = old.copied(&at.join("cut"));
        assert!(cut.killed("add worker", point), "{about}");
        let again = cut.copied(&at.join("again"));
        // If it was killed after the last journal record, the addition was complete, and repeating it adds another worker.
        let done =
            cut.dir().spec().workers == 2 && unfinished::nodes_being_added(&cut.dir().history().expect("readable")).is_empty();
        go(&again, "add worker");
        assert_eq!(size(&again), (1, if done { 3 } else { 2 }), "{about}, and again");
        again.comes_up(&format!("{about}, again, up"));
        cut.comes_up(&format!("{about}, up"));
        let (_, workers) = size(&cut);
        assert!(workers == 1 && traces(&cut, &NodeName::worker(1)).is_empty() || workers == 2, "{about}: {workers}");
        cut.goes_down(&before, &format!("{about}, up, down"));
    });
    println!("{}", summary("node add", &points));
}

#[test]
fn a_crash_while_removing_a_worker_leaves_no_remains() {
    let place = temp_dir();
    let before = TestHost::fresh(&place.path().join("fresh")).lab().host_seen();
    let old = whole(&place.path().join("whole"));
    go(&old, "add worker");
    assert_eq!(size(&old), (1, 2));
    let points = old.copied(&place.path().join("counted")).points("remove worker");
    assert!(points.len() > 25, "{}", points.len());
    let gone = NodeName::worker(0);
    for_each_point(&points, |point, at| {
        let about = format!("remove killed at {point}");
        let cut = old.copied(&at.join("cut"));
        assert!(cut.killed("remove worker", point), "{about}");
        let again = cut.copied(&at.join("again"));
        go(&again, "remove worker");
        for (test_host, about) in [(&again, format!("{about}, again")), (&cut, format!("{about}, up"))] {
            test_host.comes_up(&about);
            let nodes = test_host.dir().spec().nodes_of(Role::Worker);
            match nodes.as_slice() {
                [only] if *only == NodeName::worker(1) => {
                    assert_eq!(traces(test_host, &gone), Vec::<String>::new(), "{about}");
                    assert!(!test_host.lab().registered().contains_key(&gone), "{about}");
                }
                // Killed before the first write: the removal had not begun.
                [_, _] => assert!(about.ends_with("up"), "{about}"),
                other => panic!("{about}: {other:?}"),
            }
            assert_eq!(size(test_host).0, 1, "{about}");
        }
        cut.goes_down(&before, &format!("{about}, up, down"));
    });
    println!("{}", summary("node remove", &points));
    // A new worker takes the free name.
    go(&old, "remove worker");
    go(&old, "add worker");
    assert_eq!((size(&old), old.dir().spec().membership.is_empty()), ((1, 2), true));
    assert_eq!(planned().cluster, *old.dir().name());
}

/// Nothing of the node is deleted before its pods are gone. `force` stops waiting after a timeout.
#[test]
fn pods_that_cannot_be_evicted_block_the_removal_of_their_node() {
    let place = temp_dir();
    let test_host = whole(&place.path().join("held"));
    test_host.lab().set_pods(&NodeName::worker(0), 3);
    let held = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| go(&test_host, "remove worker")));
    assert!(held.is_err());
    assert!(traces(&test_host, &NodeName::worker(0)).len() > 5);
    assert_eq!(size(&test_host), (1, 1), "the removal was cancelled");
    assert!(!test_host.lab().registered()[&NodeName::worker(0)].cordoned);
    test_host.comes_up("after the cancelled removal");
    let force = |kept: &ClusterSpec, _: &History| kept.without(&NodeName::worker(0), true).expect("it can go");
    let went = test_host.walk(Command::RemoveNode, force).expect("went");
    assert!(went >= 3, "{went}");
    assert_eq!((size(&test_host), traces(&test_host, &NodeName::worker(0))), ((1, 0), Vec::new()));
}

#[test]
fn a_crash_while_adding_an_etcd_member_leaves_a_complete_member_or_none() {
    let place = temp_dir();
    let before = TestHost::fresh(&place.path().join("fresh")).lab().host_seen();
    let old = whole(&place.path().join("whole"));
    let points = old.copied(&place.path().join("counted")).points("add member");
    assert!(points.len() > 60, "{}", points.len());
    for_each_point(&points, |point, at| {
        let about = format!("add member killed at {point}");
        let cut = old.copied(&at.join("cut"));
        assert!(cut.killed("add member", point), "{about}");
        cut.comes_up(&format!("{about}, up"));
        let (members, _) = size(&cut);
        let newcomer = NodeName::controller(1);
        assert!(members == 1 && traces(&cut, &newcomer).is_empty() || members == 2, "{about}: {members}");
        cut.goes_down(&before, &format!("{about}, up, down"));
    });
    println!("{}", summary("node add --role etcd", &points));
}

/// The removed member is the leader.
#[test]
fn a_crash_while_removing_an_etcd_member_leaves_no_remains() {
    let place = temp_dir();
    let before = TestHost::fresh(&place.path().join("fresh")).lab().host_seen();
    let old = whole(&place.path().join("whole"));
    go(&old, "add member");
    old.lab().lead(&NodeName::controller(1));
    let points = old.copied(&place.path().join("counted")).points("remove member");
    assert!(points.len() > 60, "{}", points.len());
    let gone = NodeName::controller(1);
    for_each_point(&points, |point, at| {
        let about = format!("remove member killed at {point}");
        let cut = old.copied(&at.join("cut"));
        assert!(cut.killed("remove member", point), "{about}");
        cut.comes_up(&format!("{about}, up"));
        let (members, _) = size(&cut);
        assert!(members == 2 || members == 1 && traces(&cut, &gone).is_empty(), "{about}: {members}");
        cut.goes_down(&before, &format!("{about}, up, down"));
    });
    println!("{}", summary("node remove controller-1", &points));
}

/// Also if members had joined later: they must not wait to be added again.
#[test]
fn etcd_is_bootstrapped_again_if_all_its_disks_are_missing() {
    let place = temp_dir();
    let test_host = whole(&place.path().join("whole"));
    go(&test_host, "add member");
    assert!(test_host.killed("down", "journal:done remove"), "its directory is what is left");
    test_host.comes_up("all removed, then up");
    assert_eq!((size(&test_host).0, test_host.dir().spec().membership.is_empty()), (2, true));
}

#[test]
fn after_a_crash_during_renewal_all_nodes_use_the_new_certificates() {
    let place = temp_dir();
    let old = whole(&place.path().join("whole"));
    let serials = |test_host: &TestHost| -> Vec<Vec<u8>> {
        let dir = test_host.dir();
        let certs = dir.load_plan().expect("readable").expect("a plan").certs;
        certs.iter().map(|cert| std::fs::read(dir.pki().join(format!("{}.pem", cert.id))).expect("a certificate")).collect()
    };
    let first = serials(&old);
    let points = old.copied(&place.path().join("counted")).points("renew");
    assert!(points.len() > 60, "{}", points.len());
    for_each_point(&points, |point, at| {
        let about = format!("renew killed at {point}");
        let cut = old.copied(&at.join("cut"));
        assert!(cut.killed("renew", point), "{about}");
        cut.comes_up(&format!("{about}, up"));
        go(&cut, "renew");
        cut.comes_up(&format!("{about}, up, renew"));
        assert!(serials(&cut).iter().all(|now| !first.contains(now)), "{about}: all are new");
    });
    println!("{}", summary("certs renew", &points));
}

#[test]
fn a_leader_that_does_not_answer_clients_is_removed() {
    let place = temp_dir();
    let test_host = whole(&place.path().join("whole"));
    go(&test_host, "add member");
    test_host.lab().lead(&NodeName::controller(1));
    test_host.lab().break_step(Some("clients controller-1"));
    go(&test_host, "remove member");
    assert_eq!(size(&test_host).0, 1);
}

/// `up` continues a removal without the checks of `node remove`.
#[test]
fn a_healthy_member_is_not_removed_while_another_one_is_a_cluster_of_its_own() {
    let place = temp_dir();
    let test_host = whole(&place.path().join("whole"));
    go(&test_host, "add member");
    go(&test_host, "add member");
    let healthy = NodeName::controller(1);
    test_host.lab().break_step(Some("restored controller-0"));
    test_host.walk(Command::RemoveNode, |kept, _| without(&healthy, kept)).expect_err("one of two would work");
    assert!(test_host.lab().members().0.contains(&healthy));
    assert!(traces(&test_host, &healthy).iter().any(|trace| trace.contains("etcd")), "its disk is still there");
    test_host.lab().break_step(None);
    go(&test_host, "remove member");
    assert_eq!(size(&test_host).0, 2);
}

#[test]
fn a_rollout_stops_if_a_lease_has_a_holder_but_is_not_renewed() {
    let place = temp_dir();
    let test_host = whole(&place.path().join("whole"));
    test_host.lab().break_step(Some("renewals"));
    assert!(test_host.renew().expect_err("no leader").message.contains("not been renewed"));
}
