//! Errors that explain a failed step by the state of the host.

use super::*;
use crate::observe::health::not_running_checks;
use crate::power::state::Power;
use ktcw_adapters::hosts::route::RouteConflict;
use ktcw_adapters::libvirt::fake::FakeHost;
use ktcw_adapters::libvirt::{Domains, Volumes};
use ktcw_adapters::ssh::fake::{FakeGuests, Reply};
use ktcw_model::host::{DomainState, HostError, Owner};
use ktcw_model::plan::{Accel, samples};
use ktcw_model::secret::Secret;
use ktcw_model::step::StepId;
use std::collections::BTreeMap;

fn sample() -> Arc<Plan> {
    Arc::new(samples::plan("lab", 1, 1, Accel::Tcg))
}

/// All VMs defined and running.
fn host(plan: &Plan) -> (Arc<FakeHost>, Owner) {
    let host = Arc::new(FakeHost::new());
    let owner = Owner { cluster: plan.cluster.clone(), instance: uuid::Uuid::from_u128(7), state_dir: "/state/lab".to_owned() };
    host.ensure_pools(&plan.storage, &owner).expect("pools");
    for node in &plan.nodes {
        host.ensure_domain(&node.domain, &plan.storage, &node.name, &owner).expect("defined");
        host.set_state(&node.domain.name, DomainState::Running).expect("running");
    }
    (host, owner)
}

/// The pool runs full while `up` waits for SSH: QEMU pauses the VM, which then does not answer.
#[tokio::test(start_paused = true)]
async fn the_error_starts_with_the_vm_that_a_full_disk_has_paused() {
    let place = tempfile::tempdir().expect("a directory");
    let plan = sample();
    let (host, owner) = host(&plan);
    let name = NodeName::controller(0);
    let paused = host.clone();
    let domain = plan.node(&name).expect("planned").domain.name.clone();
    let guests = FakeGuests::new().with("true", move |node, _| {
        paused.set_state(&domain, DomainState::PausedIoError).expect("there");
        Reply::unreachable(node)
    });
    let now = jiff::Timestamp::from_second(1_795_000_000).expect("a time");
    let made = Keyring::ensure(&place.path().join("pki"), &plan.certs, &plan.kubeconfigs, now, Lifetimes::default());
    let keyring = made.expect("keys").0;
    let client = SshKey { private: Secret::new("none"), public: "none".to_owned() };
    let world = Arc::new(World {
        host: host.clone(),
        guest: Arc::new(guests),
        api: Arc::new(crate::env::api(&plan, &keyring).expect("a client")),
        keyring,
        ssh: SshKeys { client, hosts: BTreeMap::new() },
        owner,
        images: Vec::new(),
        image_dir: std::path::PathBuf::new(),
        clock: Arc::new(jiff::Timestamp::now),
        base: "base".into(),
        kernel: "kernel".into(),
        initrd: None,
    });
    let awaited = apply::ApplyStep {
        id: ktcw_model::step::NodeStep::Ssh.of(&name),
        stage: Stage::Vms,
        node: Some(name.clone()),
        action: apply::Action::AwaitSsh,
        after: Vec::new(),
    };
    let journal = Journal::open(&place.path().join("journal.jsonl"), ktcw_state::random_id(), "up").expect("opened").0;
    let (events, _receiver) = Events::channel();
    let (_stop, stopped) = tokio::sync::watch::channel(false);
    let ran = apply::run(plan.clone(), vec![awaited], world, Arc::new(journal), events, stopped).await;
    let error = explain_with_host(&plan, host.clone(), ran.expect_err("no answer")).await;
    let lines: Vec<&str> = error.message.lines().collect();
    assert!(lines[1].starts_with(&format!("ssh {name}")), "the step comes after its cause: {}", error.text());
    insta::assert_snapshot!([lines[0], error.hint.as_deref().expect("a hint")].join("\n"));
}

/// The state of the host does not explain the error, or libvirt does not answer.
#[tokio::test(start_paused = true)]
async fn the_error_is_unchanged_if_all_vms_run_or_libvirt_does_not_answer() {
    let plan = sample();
    let (host, _) = host(&plan);
    let failed = || {
        let error = HostError::Missing { kind: "volume", name: "base".to_owned() }.into();
        ApplyError::Failed {
            failures: vec![apply::FailedStep { step: StepId::parse("disks"), node: None, error }],
            done: 1,
            left: 2,
        }
    };
    let alone = explain(&plan, failed()).text();
    assert_eq!(explain_with_host(&plan, host.clone(), failed()).await.text(), alone);
    host.set_state(&plan.nodes[0].domain.name, DomainState::PausedIoError).expect("paused");
    assert!(explain_with_host(&plan, host.clone(), failed()).await.text().contains("df -h"));
    host.set_unreachable(true);
    assert_eq!(explain_with_host(&plan, host, failed()).await.text(), alone);
}

/// Routes of a VPN that was connected while `up` waited for VMs.
#[test]
fn a_route_conflict_is_reported_before_the_step_that_it_broke() {
    let failed = || OpError::failed("ssh controller-0: no answer").hint("ktcw-vm up -c lab");
    assert_eq!(prepend_route_conflict(None, failed()).text(), failed().text());
    let conflict = RouteConflict {
        interfaces: vec!["vpn0".to_owned()],
        routes: vec!["192.168.77.0/24".to_owned()],
        subnet: "192.168.77.0/24".parse().expect("a net"),
        message: "vpn0 has the route to 192.168.77.0/24".to_owned(),
        hint: "disconnect it".to_owned(),
    };
    let error = prepend_route_conflict(Some(conflict), failed());
    assert_eq!(error.message, "vpn0 has the route to 192.168.77.0/24\nssh controller-0: no answer");
    assert_eq!((error.left, error.hint.as_deref()), (None, Some("disconnect it; ktcw-vm up -c lab")));
}

/// Without free space, QEMU would pause the resumed VM again.
#[test]
fn verify_says_to_free_disk_space_before_starting_a_vm_that_a_full_disk_has_paused() {
    let plan = sample();
    let (host, _) = host(&plan);
    let states = [DomainState::PausedIoError, DomainState::ShutOff];
    for (node, state) in plan.nodes.iter().zip(states) {
        host.set_state(&node.domain.name, state).expect("there");
    }
    let power = Power::of(&plan, &host.observe().expect("seen"));
    let hints: Vec<_> = not_running_checks(&power, false, &plan.cluster).into_iter().map(|check| check.hint).collect();
    let back = "ktcw-vm start -c lab";
    let [Some(paused), Some(off)] = hints.as_slice() else { panic!("{hints:?}") };
    assert!(paused.split_once("df -h").is_some_and(|(_, after)| after.contains(back)), "{paused}");
    assert_eq!(off, back);
}
