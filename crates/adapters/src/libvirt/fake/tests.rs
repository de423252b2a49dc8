//! The fake host enforces the same rules as libvirt.

use super::*;
use crate::libvirt::samples::{controller, network, owner_in, storage};
use crate::libvirt::{Domains, Host, Networks, Volumes};
use ktcw_model::host::{ObservedHost, VolumeFormat};
use ktcw_model::plan::Accel;
use std::path::Path;

const IMAGE: &str = "Cargo.toml";

/// The calls that `up` makes for one VM.
fn bring_up(host: &FakeHost) -> Result<(), HostError> {
    let owner = owner_in("/s");
    let storage = storage();
    let domain = controller(Accel::Tcg);
    let network = network(false);
    host.ensure_network(&network, &owner)?;
    host.ensure_pools(&storage, &owner)?;
    let volumes = [&storage.base_volume, &storage.kernel_volume].into_iter().chain(&storage.initrd_volume);
    for volume in volumes {
        host.ensure_image_volume(&storage, volume, VolumeFormat::Qcow2, Path::new(IMAGE), &mut |_, _| ())?;
    }
    host.ensure_overlay(&storage, "controller-0-root.qcow2", &storage.base_volume, 10 << 30, &owner)?;
    host.ensure_content(&storage, "controller-0-seed.iso", b"seed", &owner)?;
    host.ensure_blank(&storage, "controller-0-etcd.qcow2", 2 << 30, &owner)?;
    host.ensure_domain(&domain, &storage, &NodeName::controller(0), &owner)?;
    host.ensure_running(&domain, &owner)?;
    Ok(())
}

/// The calls that `down` makes.
fn take_down(host: &FakeHost) -> Result<(), HostError> {
    let owner = owner_in("/s");
    let seen = host.observe()?;
    for domain in seen.domains.iter().filter(|domain| domain.owner.as_ref() == Some(&owner)) {
        host.remove_domain(&domain.name, domain.uuid, &owner)?;
    }
    for network in seen.networks.iter().filter(|network| network.owner.as_ref() == Some(&owner)) {
        host.remove_network(&network.name, &owner)?;
    }
    for pool in seen.pools.iter().filter(|pool| pool.owner.as_ref() == Some(&owner)) {
        host.remove_pool(&pool.name, &owner)?;
    }
    Ok(())
}

/// Number of resources, without the shared image pool.
fn count_resources(seen: &ObservedHost) -> usize {
    seen.domains.len() + seen.networks.len() + seen.pools.iter().filter(|pool| pool.name != storage().image_pool).count()
}

#[test]
fn up_and_down_are_idempotent_and_down_keeps_only_the_image_pool() {
    let host = FakeHost::new();
    bring_up(&host).expect("up");
    let first = host.observe().expect("observe");
    let owner = owner_in("/elsewhere");
    let domain = controller(Accel::Tcg);
    assert_eq!(
        host.ensure_running(&domain, &owner).expect("running"),
        Done::Unchanged,
        "a moved state directory is still the owner"
    );
    bring_up(&host).expect("again");
    assert_eq!(host.observe().expect("observe"), first);
    assert_eq!(host.content(&storage().pool, "controller-0-seed.iso"), Some(b"seed".to_vec()));
    assert_eq!(host.resident_bytes(&domain).expect("resident"), RESIDENT_BYTES);
    take_down(&host).expect("down");
    take_down(&host).expect("down twice");
    assert_eq!(count_resources(&host.observe().expect("observe")), 0);
}

#[test]
fn up_resumes_and_down_cleans_up_after_a_failure_at_any_call() {
    let count = {
        let host = FakeHost::new();
        bring_up(&host).expect("up");
        host.calls().len()
    };
    assert!(count >= 10, "{count}");
    for point in [FailurePoint::Before, FailurePoint::After] {
        for k in 1..=count {
            let host = FakeHost::new();
            host.fail_at(k, point);
            let error = bring_up(&host).expect_err("injected");
            assert!(error.to_string().contains(&format!("call {k}")), "{error}");
            bring_up(&host).expect("resumes");
            let again = FakeHost::new();
            again.fail_at(k, point);
            bring_up(&again).expect_err("injected");
            take_down(&again).expect("cleans");
            assert_eq!(count_resources(&again.observe().expect("observe")), 0, "{point:?} {k}");
        }
    }
}

#[test]
fn foreign_resources_are_never_changed() {
    let owner = owner_in("/s");
    let storage = storage();
    let domain = controller(Accel::Tcg);
    let network = network(false);
    let host = FakeHost::new();
    host.add_foreign_domain(&domain.name, Uuid::from_u128(99));
    host.add_foreign_network(&network.name, Uuid::from_u128(98), network.subnet);
    host.add_foreign_pool(&storage.pool, Uuid::from_u128(97));
    let before = host.observe().expect("observe");
    let node = NodeName::controller(0);
    let results = [
        host.ensure_network(&network, &owner),
        host.remove_network(&network.name, &owner),
        host.ensure_pools(&storage, &owner),
        host.remove_pool(&storage.pool, &owner),
        host.ensure_blank(&storage, "x", 1, &owner),
        host.ensure_domain(&domain, &storage, &node, &owner),
        host.ensure_running(&domain, &owner),
        host.power_off(&domain, &owner),
        host.remove_domain(&domain.name, Uuid::from_u128(99), &owner),
    ];
    for result in results {
        let error = result.expect_err("foreign");
        assert!(matches!(error, HostError::NotOurs { .. }), "{error}");
    }
    let after = host.observe().expect("observe");
    assert_eq!((after.domains, after.networks), (before.domains, before.networks));
    assert_eq!(after.pools.iter().find(|pool| pool.name == storage.pool), before.pools.first());
}

#[test]
fn a_uuid_used_by_another_domain_is_rejected() {
    let owner = owner_in("/s");
    let domain = controller(Accel::Tcg);
    let host = FakeHost::new();
    host.add_foreign_domain("somebody-elses", domain.uuid);
    host.ensure_pools(&storage(), &owner).expect("pools");
    let error = host.ensure_domain(&domain, &storage(), &NodeName::controller(0), &owner).expect_err("taken");
    assert!(matches!(&error, HostError::NotOurs { name, .. } if name == "somebody-elses"), "{error}");
}

#[test]
fn resources_must_be_created_in_order() {
    let owner = owner_in("/s");
    let storage = storage();
    let domain = controller(Accel::Tcg);
    let host = FakeHost::new();
    let error = host.ensure_blank(&storage, "x", 1, &owner).expect_err("no pool yet");
    assert!(matches!(error, HostError::Missing { kind: "storage pool", .. }), "{error}");
    host.ensure_pools(&storage, &owner).expect("pools");
    let error = host.ensure_overlay(&storage, "x", &storage.base_volume, 1, &owner).expect_err("no base yet");
    assert!(matches!(error, HostError::Missing { kind: "volume", .. }), "{error}");
    host.ensure_domain(&domain, &storage, &NodeName::controller(0), &owner).expect("defined");
    let error = host.ensure_running(&domain, &owner).expect_err("no network");
    assert!(
        matches!(&error, HostError::Libvirt { reason, .. } if reason.contains(&format!("network '{}'", domain.network))),
        "{error}"
    );
    host.ensure_network(&network(false), &owner).expect("network");
    let error = host.ensure_running(&domain, &owner).expect_err("no kernel");
    assert!(error.to_string().contains(&storage.kernel_volume), "{error}");
    bring_up(&host).expect("nothing is missing now");
}

#[test]
fn vm_states_follow_calls_and_external_events() {
    let owner = owner_in("/s");
    let domain = controller(Accel::Tcg);
    let host = FakeHost::new();
    bring_up(&host).expect("up");
    let state = |host: &FakeHost| host.observe().expect("observe").domains[0].state;
    assert_eq!(host.suspend(&domain, &owner).expect("suspend"), Done::Changed);
    assert_eq!((state(&host), host.suspend(&domain, &owner).expect("again")), (DomainState::Paused, Done::Unchanged));
    assert_eq!(host.resume(&domain, &owner).expect("resume"), Done::Changed);
    assert_eq!(host.power_off(&domain, &owner).expect("off"), Done::Changed);
    assert_eq!(host.power_off(&domain, &owner).expect("off"), Done::Unchanged);
    assert!(host.suspend(&domain, &owner).is_err());
    assert_eq!(host.ensure_running(&domain, &owner).expect("on"), Done::Changed);
    host.set_state(&domain.name, DomainState::PausedIoError).expect("state");
    assert_eq!(host.ensure_running(&domain, &owner).expect("resumes"), Done::Changed);
    host.reboot();
    assert_eq!(state(&host), DomainState::ShutOff);
    assert!(host.ensure_running(&domain, &owner).is_err(), "the network is not started automatically");
    bring_up(&host).expect("after a reboot");
    host.set_unreachable(true);
    assert!(matches!(host.observe(), Err(HostError::Unreachable { .. })));
}

#[test]
fn disks_with_data_are_never_recreated() {
    let owner = owner_in("/s");
    let storage = storage();
    let host = FakeHost::new();
    bring_up(&host).expect("up");
    let error = host.ensure_blank(&storage, "controller-0-etcd.qcow2", 4 << 30, &owner).expect_err("another size");
    assert!(matches!(error, HostError::Differs { .. }), "{error}");
    assert_eq!(host.ensure_content(&storage, "controller-0-seed.iso", b"new seed", &owner).expect("replaced"), Done::Changed);
}
