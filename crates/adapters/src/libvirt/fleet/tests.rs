//! A fleet of fake hosts: where calls go, and what an unreachable host looks like.

use super::*;
use crate::libvirt::fake::{FakeHost, fleet};
use crate::libvirt::{Domains, Volumes, ensure_disks};
use ktcw_model::host::{DomainState, Owner, VolumeFormat};
use ktcw_model::plan::samples::{self, host};
use ktcw_model::plan::{Plan, plan};

/// A running 3 + 3 cluster on the hosts a, b and c.
fn cluster() -> (Plan, Owner, Fleet, Vec<Arc<FakeHost>>) {
    let plan = plan(&samples::spread(3, 3, &["a", "b", "c"]), &samples::resolved(samples::kvm()));
    let owner = Owner { cluster: plan.cluster.clone(), instance: uuid::Uuid::nil(), state_dir: String::new() };
    let (fleet, fakes) = fleet(&["a", "b", "c"]);
    let storage = &plan.storage;
    let image = tempfile::NamedTempFile::new().expect("a file");
    fleet.ensure_pools(storage, &owner).expect("pools");
    for volume in [&storage.base_volume, &storage.kernel_volume].into_iter().chain(&storage.initrd_volume) {
        fleet.ensure_image_volume(storage, volume, VolumeFormat::Raw, image.path(), &mut |_, _| ()).expect("uploaded");
    }
    fleet
        .on_all(|member| member.call(|host| host.ensure_network(&plan.network.on_host(member.name()), &owner)))
        .expect("bridges");
    for node in &plan.nodes {
        ensure_disks(&fleet, storage, &node.domain, b"seed", &owner).expect("disks");
        fleet.ensure_domain(&node.domain, storage, &node.name, &owner).expect("defined");
        fleet.ensure_running(&node.domain, &owner).expect("started");
    }
    (plan, owner, fleet, fakes)
}

#[test]
fn each_host_gets_the_images_and_only_its_own_vms() {
    let (plan, _, fleet, _) = cluster();
    let seen = fleet.observe().expect("observed");
    let on_b: Vec<&str> = seen.members[&host("b")].domains.iter().map(|domain| domain.name.as_str()).collect();
    assert_eq!(on_b, ["lab-controller-1", "lab-worker-1"]);
    assert!(plan.nodes.iter().all(|node| seen.state_of(&node.domain) == Some(DomainState::Running)));
    let volumes =
        |seen: &ObservedHost, name: &str| seen.pools.iter().find(|pool| pool.name == name).expect("a pool").volumes.len();
    assert_eq!((volumes(&seen, IMAGE_POOL), volumes(&seen, &plan.storage.pool)), (3, 21));

    fleet.members()[2].call(|host| host.remove_image_volume(&plan.storage, &plan.storage.kernel_volume)).expect("removed");
    assert_eq!(volumes(&fleet.observe().expect("observed"), IMAGE_POOL), 2, "one host lacks the kernel");
}

#[test]
fn the_vms_of_an_unreachable_host_are_unknown_and_not_gone() {
    let (plan, owner, fleet, fakes) = cluster();
    fakes[1].set_unreachable(true);
    let is_b = |error: HostError| matches!(error, HostError::HostUnreachable { host, .. } if host.as_str() == "b");
    assert!(is_b(fleet.observe().expect_err("strict")));
    let seen = fleet.reachable().observe().expect("tolerant");
    let states: Vec<_> = plan.controllers().map(|node| seen.state_of(&node.domain)).collect();
    assert_eq!(states, [DomainState::Running, DomainState::Unknown, DomainState::Running].map(Some));
    assert!(is_b(fleet.reachable().power_off(&plan.nodes[1].domain, &owner).expect_err("its host is down")));
    fleet.reachable().power_off(&plan.nodes[0].domain, &owner).expect("its host answers");
}

#[test]
fn errors_name_the_host() {
    let (plan, owner, fleet, fakes) = cluster();
    fakes[2].fail_at(1, crate::libvirt::fake::FailurePoint::Before);
    let error = fleet.suspend(&plan.nodes[2].domain, &owner).expect_err("injected");
    assert!(
        matches!(&error, HostError::OnHost { host, .. } | HostError::HostUnreachable { host, .. } if host.as_str() == "c"),
        "{error}"
    );
}

#[test]
fn the_facts_of_a_fleet_have_the_oldest_versions() {
    let member = |version: &str| {
        let libvirt = HostFacts { qemu_version: version.to_owned(), ..FakeHost::new().facts().expect("facts") };
        MemberFacts { libvirt, ..fleet(&["a"]).0.members()[0].facts().expect("facts") }
    };
    let facts = merge_facts("hosts", BTreeMap::from([(host("a"), member("10.0.2")), (host("b"), member("9.2.0"))]));
    assert_eq!((facts.qemu_version.as_str(), facts.memory_mib), ("9.2.0", 32 << 10));
}
