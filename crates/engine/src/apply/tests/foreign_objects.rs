//! Foreign VMs, networks, pools and volumes that resemble ours: same name, same UUID, both, or same prefix.
//! `up` and `down` must never change them, and preflight must report conflicts.

use super::lab::{Lab, sample};
use super::{Runs, block_on};
use crate::apply::remove;
use crate::preflight;
use ktcw_adapters::libvirt::{Host, Volumes};
use ktcw_model::host::{Done, HostError, ObservedHost, Owner};
use ktcw_model::plan::{IMAGE_POOL, Plan};
use proptest::prelude::*;
use std::sync::Arc;
use uuid::Uuid;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Domain,
    Network,
    Pool,
    Images,
    Volume,
}

/// How the foreign object resembles ours.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Collision {
    Name,
    Uuid,
    Both,
    Prefix,
}

const KINDS: [Kind; 5] = [Kind::Domain, Kind::Network, Kind::Pool, Kind::Images, Kind::Volume];
const COLLISIONS: [Collision; 4] = [Collision::Name, Collision::Uuid, Collision::Both, Collision::Prefix];

/// Adds a foreign object. Returns `false` for an impossible combination: a pool with the name and UUID of the image pool is the
/// image pool.
fn add(lab: &Lab, kind: Kind, collision: Collision) -> bool {
    let plan = &lab.plan;
    let (name, uuid) = match kind {
        Kind::Domain => (plan.nodes[0].domain.name.clone(), plan.nodes[0].domain.uuid),
        Kind::Network => (plan.network.name.clone(), plan.network.uuid),
        Kind::Pool => (plan.storage.pool.clone(), plan.storage.pool_uuid),
        Kind::Images => (IMAGE_POOL.to_owned(), plan.storage.image_pool_uuid),
        Kind::Volume => (String::new(), Uuid::nil()),
    };
    let other = Uuid::from_u128(0xbad + collision as u128);
    let (name, uuid) = match collision {
        Collision::Name => (name, other),
        Collision::Uuid => ("theirs".to_owned(), uuid),
        Collision::Both => (name, uuid),
        Collision::Prefix => (format!("{name}-2"), other),
    };
    match kind {
        Kind::Domain => lab.host.add_foreign_domain(&name, uuid),
        Kind::Network => lab.host.add_foreign_network(&name, uuid, "10.9.8.0/24".parse().expect("net")),
        Kind::Pool => lab.host.add_foreign_pool(&name, uuid),
        Kind::Images if collision == Collision::Both => return false,
        Kind::Images => {
            lab.host.add_foreign_pool(&name, uuid);
            lab.host.add_foreign_volume(&name, "holiday.qcow2");
        }
        Kind::Volume => lab.host.add_foreign_volume(IMAGE_POOL, "holiday.qcow2"),
    }
    true
}

/// Everything without an ownership mark, and files in the image pool that are no images.
fn foreign_objects(lab: &Lab) -> ObservedHost {
    let mut seen = lab.host.observe().expect("observed");
    seen.domains.retain(|domain| domain.owner.is_none());
    seen.networks.retain(|network| network.owner.is_none());
    seen.pools.retain(|pool| pool.owner.is_none());
    for pool in &mut seen.pools {
        let ours = pool.name == IMAGE_POOL && pool.uuid == lab.plan.storage.image_pool_uuid;
        pool.volumes.retain(|volume| !ours || volume.name.starts_with("holiday"));
    }
    // The image pool may be created and deleted, unless it contains foreign files.
    let images = (IMAGE_POOL, lab.plan.storage.image_pool_uuid);
    seen.pools.retain(|pool| (pool.name.as_str(), pool.uuid) != images || !pool.volumes.is_empty());
    seen
}

fn in_the_way(lab: &Lab) -> Vec<preflight::Refusal> {
    let seen = lab.host.observe().expect("observed");
    let facts = lab.host.facts().expect("facts");
    let judged = preflight::judge(&lab.plan, &facts, &seen, None, &Default::default(), 0, None);
    judged.into_iter().filter(|refusal| refusal.about == preflight::Subject::Name).collect()
}

/// Every call that changes something, for objects with our names and UUIDs, before this cluster has created any.
fn every_call(host: &dyn Host, plan: &Plan, owner: &Owner) -> Vec<(&'static str, Result<Done, HostError>)> {
    let node = &plan.nodes[0];
    let storage = &plan.storage;
    vec![
        ("remove_domain", host.remove_domain(&node.domain.name, node.domain.uuid, owner)),
        ("ensure_domain", host.ensure_domain(&node.domain, storage, &node.name, owner)),
        ("ensure_running", host.ensure_running(&node.domain, owner)),
        ("suspend", host.suspend(&node.domain, owner)),
        ("resume", host.resume(&node.domain, owner)),
        ("shutdown", host.shutdown(&node.domain, owner)),
        ("power_off", host.power_off(&node.domain, owner)),
        ("remove_network", host.remove_network(&plan.network.name, owner)),
        ("grow_disk", host.grow_disk(storage, "holiday.qcow2", 1 << 20, owner)),
        ("ensure_blank", host.ensure_blank(storage, "holiday.qcow2", 1 << 20, owner)),
        ("ensure_content", host.ensure_content(storage, "holiday.qcow2", b"x", owner)),
        ("remove_volume", host.remove_volume(storage, "holiday.qcow2", owner)),
        ("remove_pool", host.remove_pool(&storage.pool, owner)),
        ("remove_empty_image_pool", host.remove_empty_image_pool(storage)),
    ]
}

/// Checks that no operation changes the given foreign objects.
fn stay(things: &[(Kind, Collision)], plan: &Arc<Plan>) {
    let runs = Runs::new(plan);
    let there = things.iter().filter(|(kind, collision)| add(&runs.lab, *kind, *collision)).count();
    let before = foreign_objects(&runs.lab);
    for (call, outcome) in every_call(&*runs.lab.host, plan, &runs.lab.owner) {
        assert_eq!(foreign_objects(&runs.lab), before, "{things:?}: {call}: {outcome:?}");
        if let Err(error @ HostError::NotOurs { .. }) = outcome {
            assert!(error.hint().is_some_and(|hint| hint.contains("--cluster")), "{error}");
        }
    }
    // `up` without preflight, as if the objects appeared after it.
    let went = runs.up().result.map_err(|error| error.to_string());
    assert_eq!(foreign_objects(&runs.lab), before, "{things:?}: up: {went:?}");
    block_on(remove(runs.lab.host.clone(), &runs.lab.owner, |_| ()))
        .unwrap_or_else(|error| panic!("{things:?}: foreign objects must not block down: {error}"));
    assert_eq!(foreign_objects(&runs.lab), before, "{things:?}: down");
    let ours = runs.lab.host.observe().expect("observed");
    assert!(!ours.domains.iter().any(|domain| domain.owner.as_ref() == Some(&runs.lab.owner)), "{things:?}: {there}");
}

#[test]
fn a_similar_foreign_object_is_never_changed_and_conflicts_are_reported() {
    let plan = sample("lab", 1, 0);
    for kind in KINDS {
        for collision in COLLISIONS {
            stay(&[(kind, collision)], &plan);
            let lab = Lab::new(&plan);
            if !add(&lab, kind, collision) {
                continue;
            }
            let refused = in_the_way(&lab);
            // An object with only the same prefix, or a file in the image pool, is no conflict.
            let expected = usize::from(collision != Collision::Prefix && kind != Kind::Volume);
            assert_eq!(refused.len(), expected, "{kind:?} {collision:?}: {refused:?}");
            // No state directory has these objects, so the hint must not suggest one.
            assert!(refused.iter().all(|refusal| !refusal.hint.contains("--state-dir")), "{refused:?}");
        }
    }
}

#[test]
fn the_last_down_deletes_the_images_but_no_foreign_files_in_their_pool() {
    let plan = sample("lab", 1, 0);
    let runs = Runs::new(&plan);
    let other = runs.lab.host.observe().expect("observed");
    let theirs = other.domains.iter().find_map(|domain| domain.owner.clone()).expect("the other cluster");
    block_on(remove(runs.lab.host.clone(), &theirs, |_| ())).expect("removed");
    runs.up().result.expect("up");
    runs.lab.host.add_foreign_volume(IMAGE_POOL, "holiday.qcow2");
    block_on(remove(runs.lab.host.clone(), &runs.lab.owner, |_| ())).expect("removed");
    let seen = runs.lab.host.observe().expect("observed");
    let left = seen.pools.iter().find(|pool| pool.name == IMAGE_POOL).expect("the pool contains a foreign file");
    assert_eq!(left.volumes.iter().map(|volume| volume.name.as_str()).collect::<Vec<_>>(), ["holiday.qcow2"]);
}

/// `down` reports the files, and deletes the pool once they are gone.
#[test]
fn down_keeps_foreign_files_in_the_clusters_pool_and_reports_them() {
    let plan = sample("lab", 1, 0);
    let runs = Runs::new(&plan);
    runs.up().result.expect("up");
    let host = &runs.lab.host;
    let pool = &plan.storage.pool;
    let theirs = ["controller-0-root.qcow2.bak", "holiday.qcow2"];
    theirs.iter().for_each(|name| host.add_foreign_volume(pool, name));
    for again in [false, true] {
        let removed = block_on(remove(host.clone(), &runs.lab.owner, |_| ())).expect("removed");
        assert_eq!((removed.domains.is_empty(), removed.volumes == 0), (again, again), "{removed:?}");
        let [kept] = removed.kept.as_slice() else { panic!("{removed:?}") };
        assert_eq!((&kept.pool, kept.paths.len(), removed.pools.len()), (pool, 2, 0), "{kept:?}");
        let seen = host.observe().expect("observed");
        let left = seen.pools.iter().find(|found| found.name == *pool).expect("the pool is kept");
        assert_eq!(left.volumes.iter().map(|volume| volume.name.as_str()).collect::<Vec<_>>(), theirs);
    }
    for name in theirs {
        host.remove_volume(&plan.storage, name, &runs.lab.owner).expect("taken away");
    }
    let removed = block_on(remove(host.clone(), &runs.lab.owner, |_| ())).expect("removed");
    assert!(removed.kept.is_empty() && removed.pools == [pool.clone()], "{removed:?}");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn combinations_of_foreign_objects_are_never_changed(
        crowd in proptest::collection::vec((proptest::sample::select(&KINDS[..]), proptest::sample::select(&COLLISIONS[..])), 1..8)
    ) {
        stay(&crowd, &sample("lab", 1, 0));
    }
}
