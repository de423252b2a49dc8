//! Tests the libvirt host against libvirt's test driver (`test:///default`), in process, without a daemon or root. All
//! definitions pass libvirt's schema, ownership is respected, and operations are idempotent. `libvirt_real.rs` covers what the
//! driver cannot do (streams, running VMs).

#![expect(clippy::disallowed_methods, reason = "tests sleep while they wait")]

#[path = "fixtures/host_plan.rs"]
mod host_plan;

use host_plan::{network, storage};
use ktcw_adapters::libvirt::client::LibvirtHost;
use ktcw_adapters::libvirt::fake::FakeHost;
use ktcw_adapters::libvirt::{Domains, Host, Networks, Volumes, describe_owner, ensure_disks};
use ktcw_engine::apply;
use ktcw_model::host::{DomainState, Done, HostError, Owner, VolumeFormat};
use ktcw_model::plan::{Accel, CpuModel, DiskKind, DiskPlan, DomainPlan, NetworkPlan, StoragePlan, identity};
use ktcw_model::spec::{ClusterName, NodeName};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use uuid::Uuid;
use virt::connect::Connect;
use virt::storage_vol::StorageVol;

/// Named by digest, as `up` names its uploads.
const VOLUMES: [&str; 3] = ["base-0123456789abcdef.qcow2", "kernel-0123456789abcdef", "initrd-0123456789abcdef"];

/// The driver's state is shared by the whole process, so each test uses a different cluster name.
struct Lab {
    owner: Owner,
    node: NodeName,
    network: NetworkPlan,
    storage: StoragePlan,
    domain: DomainPlan,
}

fn lab(name: &str, accel: Accel) -> Lab {
    let cluster = ClusterName::parse(name).expect("name");
    let node = NodeName::controller(0);
    let disk = |target: &str, kind: DiskKind, volume: &str| DiskPlan { target: target.into(), volume: volume.into(), kind };
    let third = identity::uuid(&cluster, "subnet").as_bytes()[0];
    Lab {
        owner: Owner {
            cluster: cluster.clone(),
            instance: identity::uuid(&cluster, "instance"),
            state_dir: format!("/state/{name}"),
        },
        network: network(&cluster, [10, 77, third]),
        storage: storage(&cluster, VOLUMES),
        domain: DomainPlan {
            host: None,
            name: format!("{name}-controller-0"),
            uuid: identity::uuid(&cluster, "controller-0"),
            memory_mib: 1024,
            cpus: 1,
            dilation: Default::default(),
            translations_mib: (accel == Accel::Tcg).then_some(320),
            accel,
            cmdline: "root=/dev/vda rw console=ttyS0 net.ifnames=0 quiet".into(),
            disks: vec![
                disk("vda", DiskKind::Root { size_gib: 10 }, "controller-0-root.qcow2"),
                disk("vdb", DiskKind::Seed, "controller-0-seed.iso"),
                disk("vdc", DiskKind::Etcd { size_gib: 2 }, "controller-0-etcd.qcow2"),
            ],
            mac: identity::mac(&cluster, &node),
            network: format!("ktcw-{name}"),
        },
        node,
    }
}

fn test_host() -> LibvirtHost {
    LibvirtHost::connect(Some("test:///default"))
        .expect("libvirt's test driver")
        .with_pool_root(Some(PathBuf::from("/pools/ktcw")))
}

/// A direct libvirt connection that bypasses our code. The driver's state lives as long as a connection is open.
fn libvirt() -> Connect {
    Connect::open(Some("test:///default")).expect("libvirt's test driver")
}

/// The contract for both the real and the fake host: observe, ensure twice, refuse foreign objects, remove twice.
fn contract(host: &dyn Host, name: &str) {
    let lab = lab(name, Accel::Tcg);
    let owner = &lab.owner;
    let storage = &lab.storage;
    let network = &lab.network;
    let domain = &lab.domain;
    let early = host.ensure_domain(domain, storage, &lab.node, owner).expect_err("no pool yet");
    assert!(matches!(early, HostError::Missing { kind: "storage pool", .. }), "{early}");

    assert_eq!(host.ensure_network(network, owner).expect("network"), Done::Changed);
    assert_eq!(host.ensure_network(network, owner).expect("network"), Done::Unchanged);
    assert_eq!(host.ensure_pools(storage, owner).expect("pools"), Done::Changed);
    assert_eq!(host.ensure_pools(storage, owner).expect("pools"), Done::Unchanged);
    assert_eq!(host.ensure_blank(storage, "controller-0-etcd.qcow2", 2 << 30, owner).expect("blank"), Done::Changed);
    assert_eq!(host.ensure_blank(storage, "controller-0-etcd.qcow2", 2 << 30, owner).expect("blank"), Done::Unchanged);
    let error = host.ensure_blank(storage, "controller-0-etcd.qcow2", 3 << 30, owner).expect_err("another size");
    assert!(matches!(error, HostError::Differs { .. }), "{error}");
    let error = host.ensure_overlay(storage, "controller-0-root.qcow2", "no-such-base", 2 << 30, owner).expect_err("no base");
    assert!(matches!(error, HostError::Missing { kind: "volume", .. }), "{error}");
    assert_eq!(host.ensure_domain(domain, storage, &lab.node, owner).expect("domain"), Done::Changed);
    assert_eq!(host.ensure_domain(domain, storage, &lab.node, owner).expect("domain"), Done::Unchanged);
    let bigger = DomainPlan { memory_mib: 2048, ..domain.clone() };
    assert_eq!(host.ensure_domain(&bigger, storage, &lab.node, owner).expect("domain"), Done::Changed);

    let seen = host.observe().expect("observe");
    let found = seen.domains.iter().find(|found| found.name == domain.name).expect("listed");
    assert_eq!(
        (found.uuid, found.state, found.owner.as_ref(), found.node.as_ref()),
        (domain.uuid, DomainState::ShutOff, Some(owner), Some(&lab.node))
    );
    let found = seen.networks.iter().find(|found| found.name == network.name).expect("listed");
    assert_eq!((found.uuid, found.active, found.owner.as_ref()), (network.uuid, true, Some(owner)));
    assert_eq!((found.bridge.as_deref(), &found.subnets[..]), (Some(network.bridge.as_str()), &[network.subnet][..]));
    let found = seen.pools.iter().find(|found| found.name == storage.pool).expect("listed");
    assert!(
        found.active && found.available.is_some() && found.owner.as_ref().is_some_and(|found| found.owns(owner)),
        "{found:?}"
    );
    assert!(
        found.volumes.iter().any(|volume| volume.name == "controller-0-etcd.qcow2" && volume.capacity == 2 << 30),
        "{found:?}"
    );
    assert_eq!(host.resident_bytes(domain).expect("off"), 0);

    // A cluster with the same name from another state directory must not modify any of these objects.
    let other_owner = Owner { instance: Uuid::from_u128(99), state_dir: "/elsewhere".into(), ..owner.clone() };
    let refusals = [
        ("ensure_network", host.ensure_network(network, &other_owner)),
        ("remove_network", host.remove_network(&network.name, &other_owner)),
        ("ensure_pools", host.ensure_pools(storage, &other_owner)),
        ("remove_pool", host.remove_pool(&storage.pool, &other_owner)),
        ("ensure_blank", host.ensure_blank(storage, "x", 1 << 20, &other_owner)),
        ("ensure_content", host.ensure_content(storage, "x", b"x", &other_owner)),
        ("remove_volume", host.remove_volume(storage, "controller-0-etcd.qcow2", &other_owner)),
        ("ensure_domain", host.ensure_domain(domain, storage, &lab.node, &other_owner)),
        ("ensure_running", host.ensure_running(domain, &other_owner)),
        ("power_off", host.power_off(domain, &other_owner)),
        ("shutdown", host.shutdown(domain, &other_owner)),
        ("suspend", host.suspend(domain, &other_owner)),
        ("resume", host.resume(domain, &other_owner)),
        ("ensure_snapshot", host.ensure_snapshot(domain, "one", &other_owner)),
        ("revert", host.revert(domain, "one", &other_owner)),
        ("remove_snapshot", host.remove_snapshot(domain, "one", &other_owner)),
        ("remove_domain", host.remove_domain(&domain.name, domain.uuid, &other_owner)),
    ];
    for (call, refusal) in refusals {
        let error = refusal.expect_err(call);
        assert!(matches!(error, HostError::NotOurs { .. }), "{call}: {error}");
    }
    let after = host.observe().expect("observe");
    assert_eq!(
        after.domains.iter().find(|found| found.name == domain.name),
        seen.domains.iter().find(|found| found.name == domain.name)
    );

    assert_eq!(host.remove_volume(storage, "controller-0-etcd.qcow2", owner).expect("volume"), Done::Changed);
    assert_eq!(host.remove_volume(storage, "controller-0-etcd.qcow2", owner).expect("volume"), Done::Unchanged);
    for expected in [Done::Changed, Done::Unchanged] {
        assert_eq!(host.remove_domain(&domain.name, domain.uuid, owner).expect("domain"), expected);
        assert_eq!(host.remove_network(&network.name, owner).expect("network"), expected);
        assert_eq!(host.remove_pool(&storage.pool, owner).expect("pool"), expected);
    }
    let seen = host.observe().expect("observe");
    assert!(!seen.domains.iter().any(|left| left.name == domain.name));
    assert!(!seen.networks.iter().any(|left| left.name == network.name));
    assert!(!seen.pools.iter().any(|left| left.name == storage.pool));
    let gone = host.power_off(domain, owner).expect_err("gone");
    assert!(matches!(gone, HostError::Missing { kind: "domain", .. }), "{gone}");
}

#[test]
fn libvirt_keeps_the_contract() {
    contract(&test_host(), "contract");
}

#[test]
fn the_fake_keeps_the_same_contract() {
    contract(&FakeHost::new(), "contract");
}

#[test]
fn every_kind_of_vm_and_network_passes_libvirts_schema() {
    let host = test_host();
    let accels = [
        Accel::Tcg,
        Accel::Kvm { cpu: CpuModel::HostPassthrough },
        Accel::Kvm { cpu: CpuModel::HostPassthroughNoArchCapabilities },
        Accel::Kvm { cpu: CpuModel::Nehalem },
    ];
    for (i, accel) in accels.into_iter().enumerate() {
        let mut lab = lab(&format!("kinds-{i}"), accel.clone());
        lab.network.isolated = i % 2 == 1;
        if i == 2 {
            lab.storage.initrd_volume = None;
            lab.domain.disks.truncate(2);
        }
        // User input ends up in the XML: the state directory and the kernel arguments.
        lab.owner.state_dir = "/home/o'hara & sons/\"lab\" <1>/%41".into();
        lab.domain.cmdline.push_str(" dyndbg=\"file drivers/* +p\" a<b>&c'd");
        host.ensure_pools(&lab.storage, &lab.owner).expect("pools");
        assert_eq!(host.ensure_network(&lab.network, &lab.owner).expect("network"), Done::Changed);
        let done = host.ensure_domain(&lab.domain, &lab.storage, &lab.node, &lab.owner);
        assert_eq!(done.unwrap_or_else(|error| panic!("{accel:?}: {error}")), Done::Changed);
        let seen = host.observe().expect("observe");
        let found = seen.domains.iter().find(|domain| domain.name == lab.domain.name).expect("defined");
        assert_eq!(found.owner.as_ref(), Some(&lab.owner));
        host.remove_domain(&lab.domain.name, lab.domain.uuid, &lab.owner).expect("removed");
        host.remove_network(&lab.network.name, &lab.owner).expect("removed");
        host.remove_pool(&lab.storage.pool, &lab.owner).expect("removed");
    }
}

#[test]
fn a_foreign_domain_of_our_name_is_refused_and_stays_as_it_was() {
    let host = test_host();
    let conn = libvirt();
    let lab = lab("foreign-name", Accel::Tcg);
    host.ensure_pools(&lab.storage, &lab.owner).expect("pools");
    let theirs = format!(
        "<domain type='test'><name>{}</name><memory unit='MiB'>64</memory><os><type>hvm</type></os></domain>",
        lab.domain.name
    );
    let domain = conn.define_domain_xml(&theirs).expect("defined");
    let before = domain.xml_desc(0).expect("xml");
    for refusal in [
        host.ensure_domain(&lab.domain, &lab.storage, &lab.node, &lab.owner),
        host.ensure_running(&lab.domain, &lab.owner),
        host.remove_domain(&lab.domain.name, lab.domain.uuid, &lab.owner),
        host.remove_domain(&lab.domain.name, domain.uuid().expect("uuid"), &lab.owner),
    ] {
        let error = refusal.expect_err("foreign");
        assert!(matches!(&error, HostError::NotOurs { whose, .. } if *whose == describe_owner(None)), "{error}");
    }
    assert_eq!(domain.xml_desc(0).expect("still there"), before);
    domain.undefine().expect("undefined");
}

#[test]
fn a_foreign_domain_of_our_uuid_is_refused_and_stays_as_it_was() {
    let host = test_host();
    let conn = libvirt();
    let lab = lab("foreign-uuid", Accel::Tcg);
    host.ensure_pools(&lab.storage, &lab.owner).expect("pools");
    let theirs = format!(
        "<domain type='test'><name>somebody-elses</name><uuid>{}</uuid><memory unit='MiB'>64</memory><os><type>hvm</type></os></domain>",
        lab.domain.uuid
    );
    let domain = conn.define_domain_xml(&theirs).expect("defined");
    let before = domain.xml_desc(0).expect("xml");
    let error = host.ensure_domain(&lab.domain, &lab.storage, &lab.node, &lab.owner).expect_err("foreign");
    assert!(matches!(&error, HostError::NotOurs { name, .. } if name == "somebody-elses"), "{error}");
    assert_eq!(host.remove_domain(&lab.domain.name, lab.domain.uuid, &lab.owner).expect("nothing to remove"), Done::Unchanged);
    assert_eq!(domain.xml_desc(0).expect("still there"), before);
    domain.undefine().expect("undefined");
}

#[test]
fn foreign_networks_and_pools_are_refused_and_stay_as_they_were() {
    let host = test_host();
    let conn = libvirt();
    let lab = lab("foreign-net", Accel::Tcg);
    let network = conn
        .define_network_xml(&format!(
            "<network><name>{}</name><bridge name='virbr77'/><ip address='10.99.0.1' prefix='24'/></network>",
            lab.network.name
        ))
        .expect("defined");
    let pool_xml = format!("<pool type='dir'><name>{}</name><target><path>/theirs</path></target></pool>", lab.storage.pool);
    let pool = conn.define_storage_pool_xml(&pool_xml, 0).expect("defined");
    let before = (network.xml_desc(0).expect("xml"), pool.xml_desc(0).expect("xml"));
    for refusal in [
        host.ensure_network(&lab.network, &lab.owner),
        host.remove_network(&lab.network.name, &lab.owner),
        host.ensure_pools(&lab.storage, &lab.owner),
        host.remove_pool(&lab.storage.pool, &lab.owner),
        host.ensure_blank(&lab.storage, "x", 1 << 20, &lab.owner),
    ] {
        let error = refusal.expect_err("foreign");
        assert!(matches!(error, HostError::NotOurs { .. }), "{error}");
    }
    assert_eq!((network.xml_desc(0).expect("xml"), pool.xml_desc(0).expect("xml")), before);
    assert!(!network.is_active().expect("state") && !pool.is_active().expect("state"));
    network.undefine().expect("undefined");
    pool.undefine().expect("undefined");
}

/// libvirt silently replaces an object that is redefined with the same name and UUID; only the ownership mark prevents that. No
/// operation may touch an object that merely shares our prefix, or has our UUID under another name, either.
#[test]
fn foreign_objects_with_our_name_and_uuid_or_our_prefix_are_untouched() {
    let host = std::sync::Arc::new(test_host());
    let conn = libvirt();
    let lab = lab("twins", Accel::Tcg);
    let domain_xml = |name: &str, uuid: Uuid| {
        format!(
            "<domain type='test'><name>{name}</name><uuid>{uuid}</uuid><memory unit='MiB'>64</memory><os><type>hvm</type></os></domain>"
        )
    };
    let network_xml = |name: &str, uuid: Uuid, third: u8| {
        format!(
            "<network><name>{name}</name><uuid>{uuid}</uuid><bridge name='virbr1{third}'/><ip address='10.98.{third}.1' prefix='24'/></network>"
        )
    };
    let pool_xml = |name: &str, uuid: Uuid| {
        format!("<pool type='dir'><name>{name}</name><uuid>{uuid}</uuid><target><path>/theirs/{name}</path></target></pool>")
    };
    let prefix = Uuid::from_u128(0x7717);
    let domains = [(lab.domain.name.clone(), lab.domain.uuid), ("twins-controller-9".to_owned(), prefix)]
        .map(|(name, uuid)| conn.define_domain_xml(&domain_xml(&name, uuid)).expect("defined"));
    let networks = [(lab.network.name.clone(), lab.network.uuid), ("ktcw-twins-2".to_owned(), prefix)];
    let networks: Vec<_> = (0..)
        .zip(networks)
        .map(|(third, (name, uuid))| conn.define_network_xml(&network_xml(&name, uuid, third)).expect("defined"))
        .collect();
    let pools = [(lab.storage.pool.clone(), lab.storage.pool_uuid), ("ktcw-twins-2".to_owned(), prefix)]
        .map(|(name, uuid)| conn.define_storage_pool_xml(&pool_xml(&name, uuid), 0).expect("defined"));
    let all = || {
        let mut texts: Vec<String> = domains.iter().map(|domain| domain.xml_desc(0).expect("still there")).collect();
        texts.extend(networks.iter().map(|network| network.xml_desc(0).expect("still there")));
        texts.extend(pools.iter().map(|pool| pool.xml_desc(0).expect("still there")));
        texts
    };
    let before = all();
    let storage = &lab.storage;
    let domain = &lab.domain;
    let owner = &lab.owner;
    for (call, refusal) in [
        ("ensure_network", host.ensure_network(&lab.network, owner)),
        ("remove_network", host.remove_network(&lab.network.name, owner)),
        ("ensure_pools", host.ensure_pools(storage, owner)),
        ("remove_pool", host.remove_pool(&storage.pool, owner)),
        ("ensure_blank", host.ensure_blank(storage, "x", 1 << 20, owner)),
        ("ensure_content", host.ensure_content(storage, "x", b"x", owner)),
        ("ensure_domain", host.ensure_domain(domain, storage, &lab.node, owner)),
        ("ensure_running", host.ensure_running(domain, owner)),
        ("suspend", host.suspend(domain, owner)),
        ("resume", host.resume(domain, owner)),
        ("shutdown", host.shutdown(domain, owner)),
        ("power_off", host.power_off(domain, owner)),
        ("remove_domain", host.remove_domain(&domain.name, domain.uuid, owner)),
    ] {
        let error = refusal.expect_err(call);
        assert!(matches!(error, HostError::NotOurs { .. }), "{call}: {error}");
        assert!(error.hint().is_some_and(|hint| hint.contains("--cluster")), "{call}: {error}");
        assert_eq!(all(), before, "{call}");
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
    let removed = runtime.block_on(apply::remove(host.clone(), owner, |_| ())).expect("nothing to remove");
    assert!(removed.is_empty(), "{removed:?}");
    assert_eq!(all(), before, "down");
    assert_eq!(host.definitions(owner).expect("read").iter().filter(|(name, _)| !name.contains("images")).count(), 0);
    domains.iter().for_each(|domain| domain.undefine().expect("undefined"));
    networks.iter().for_each(|network| network.undefine().expect("undefined"));
    pools.iter().for_each(|pool| pool.undefine().expect("undefined"));
}

/// Clusters are created and removed while others are observed. An object that vanishes meanwhile is skipped and does not fail
/// `up`.
#[test]
fn observing_never_fails_while_other_clusters_are_created_and_removed() {
    let begin = std::time::Instant::now();
    std::thread::scope(|scope| {
        let threads: Vec<_> = ["comes-a", "comes-b"]
            .map(|name| {
                scope.spawn(move || {
                    let host = test_host();
                    let lab = lab(name, Accel::Tcg);
                    let mut rounds = 0;
                    while begin.elapsed() < std::time::Duration::from_secs(3) {
                        host.ensure_network(&lab.network, &lab.owner).expect("network");
                        host.ensure_pools(&lab.storage, &lab.owner).expect("pools");
                        host.ensure_blank(&lab.storage, "x", 1 << 20, &lab.owner).expect("blank");
                        host.ensure_domain(&lab.domain, &lab.storage, &lab.node, &lab.owner).expect("domain");
                        host.remove_domain(&lab.domain.name, lab.domain.uuid, &lab.owner).expect("removed");
                        host.remove_network(&lab.network.name, &lab.owner).expect("removed");
                        host.remove_pool(&lab.storage.pool, &lab.owner).expect("removed");
                        rounds += 1;
                    }
                    rounds
                })
            })
            .into_iter()
            .collect();
        let host = test_host();
        let mut observations = 0;
        while threads.iter().any(|thread| !thread.is_finished()) {
            host.observe().expect("observed");
            observations += 1;
        }
        let rounds: Vec<i32> = threads.into_iter().map(|thread| thread.join().expect("no panic")).collect();
        println!("{observations} observations during {rounds:?} rounds of creation and removal");
    });
}

#[test]
fn a_vm_runs_pauses_stops_and_is_removed_with_its_snapshots() {
    let host = test_host();
    let conn = libvirt();
    let lab = lab("states", Accel::Tcg);
    let domain = &lab.domain;
    let owner = &lab.owner;
    host.ensure_network(&lab.network, owner).expect("network");
    host.ensure_pools(&lab.storage, owner).expect("pools");
    host.ensure_domain(domain, &lab.storage, &lab.node, owner).expect("domain");
    let state =
        || host.observe().expect("observe").domains.into_iter().find(|found| found.name == domain.name).map(|found| found.state);
    for (expected, call) in [(Done::Changed, "first"), (Done::Unchanged, "second")] {
        assert_eq!(host.ensure_running(domain, owner).expect(call), expected);
    }
    assert_eq!(host.suspend(domain, owner).expect("suspend"), Done::Changed);
    assert_eq!((host.suspend(domain, owner).expect("again"), state()), (Done::Unchanged, Some(DomainState::Paused)));
    assert_eq!(host.ensure_running(domain, owner).expect("resumed"), Done::Changed);
    assert_eq!((host.resume(domain, owner).expect("runs"), state()), (Done::Unchanged, Some(DomainState::Running)));
    assert_eq!(host.power_off(domain, owner).expect("off"), Done::Changed);
    assert_eq!((host.power_off(domain, owner).expect("again"), state()), (Done::Unchanged, Some(DomainState::ShutOff)));
    assert_eq!(host.shutdown(domain, owner).expect("off already"), Done::Unchanged);

    // libvirt refuses to undefine a domain with snapshots or a saved state, unless the call also removes them.
    host.ensure_running(domain, owner).expect("on");
    let theirs = conn.lookup_domain_by_name(&domain.name).expect("it exists");
    theirs.create_snapshot_xml("<domainsnapshot><name>before</name></domainsnapshot>", 0).expect("snapshot");
    theirs.managed_save(0).expect("saved");
    assert!(theirs.undefine().is_err(), "this test assumes that a plain undefine fails");
    assert_eq!(host.remove_domain(&domain.name, domain.uuid, owner).expect("removed"), Done::Changed);
    assert_eq!(state(), None);
}

/// Snapshots are taken while paused, reverted to from running, paused and shut off, and deleted in any order. Foreign snapshots
/// do not count as ours.
#[test]
fn a_vm_reverts_to_a_snapshot_and_stays_paused() {
    let mut messages = Vec::new();
    for (host, real) in [(&test_host() as &dyn Host, true), (&FakeHost::new(), false)] {
        let conn = libvirt();
        let lab = lab(if real { "snapped" } else { "snapped-fake" }, Accel::Tcg);
        let domain = &lab.domain;
        let owner = &lab.owner;
        host.ensure_network(&lab.network, owner).expect("network");
        host.ensure_pools(&lab.storage, owner).expect("pools");
        host.ensure_domain(domain, &lab.storage, &lab.node, owner).expect("domain");
        let state = || {
            host.observe().expect("observe").domains.into_iter().find(|found| found.name == domain.name).map(|found| found.state)
        };
        let error = host.ensure_snapshot(domain, "early", owner).expect_err("it is off");
        assert!(matches!(error, HostError::Libvirt { .. }), "{error}");
        messages.push(error.to_string());
        if !real {
            // Unlike the test driver, the fake starts only VMs whose files exist.
            for volume in VOLUMES {
                host.ensure_image_volume(&lab.storage, volume, VolumeFormat::Raw, Path::new(file!()), &mut |_, _| ())
                    .expect("an image");
            }
            ensure_disks(host, &lab.storage, domain, b"seed", owner).expect("disks");
        }
        host.ensure_running(domain, owner).expect("running");
        if real {
            let theirs = conn.lookup_domain_by_name(&domain.name).expect("it exists");
            theirs.create_snapshot_xml("<domainsnapshot><name>theirs</name></domainsnapshot>", 0).expect("snapshot");
        }
        host.suspend(domain, owner).expect("paused");
        assert_eq!(host.snapshots(domain, owner).expect("listed"), Vec::<String>::new());
        for name in ["one", "two"] {
            assert_eq!(host.ensure_snapshot(domain, name, owner).expect(name), Done::Changed);
            assert_eq!(host.ensure_snapshot(domain, name, owner).expect(name), Done::Unchanged);
        }
        assert_eq!(
            (host.snapshots(domain, owner).expect("listed"), state()),
            (vec!["one".into(), "two".into()], Some(DomainState::Paused))
        );
        host.resume(domain, owner).expect("running");
        host.revert(domain, "one", owner).expect("from running");
        assert_eq!(state(), Some(DomainState::Paused));
        host.power_off(domain, owner).expect("off");
        host.revert(domain, "two", owner).expect("from off");
        if real {
            // Simulate a managed save, which libvirt-guests performs when the host shuts down.
            host.resume(domain, owner).expect("resumed");
            let theirs = conn.lookup_domain_by_name(&domain.name).expect("it exists");
            theirs.managed_save(0).expect("saved");
            host.revert(domain, "two", owner).expect("from saved");
            assert!(!theirs.has_managed_save(0).expect("managed save state"), "the next start would load a stale managed save");
        }
        assert_eq!(state(), Some(DomainState::Paused));
        for expected in [Done::Changed, Done::Unchanged] {
            assert_eq!(host.remove_snapshot(domain, "one", owner).expect("removed"), expected);
        }
        assert_eq!(host.snapshots(domain, owner).expect("listed"), ["two"]);
        host.resume(domain, owner).expect("running");
        let error = host.revert(domain, "nowhere", owner).expect_err("unknown");
        assert!(matches!(&error, HostError::Missing { name, .. } if name.contains("nowhere")), "{error}");
        assert_eq!(host.remove_domain(&domain.name, domain.uuid, owner).expect("removed"), Done::Changed);
        assert_eq!(host.remove_snapshot(domain, "two", owner).expect("deleted with the domain"), Done::Unchanged);
    }
    insta::assert_snapshot!(messages.join("\n"));
}

#[test]
fn overlays_need_a_finished_base_and_keep_it() {
    let host = test_host();
    let conn = libvirt();
    let lab = lab("overlays", Accel::Tcg);
    host.ensure_pools(&lab.storage, &lab.owner).expect("pools");
    let images = conn.lookup_storage_pool_by_name(&lab.storage.image_pool).expect("image pool");
    let make = |name: &str, capacity: u64| {
        let xml =
            format!("<volume><name>{name}</name><capacity>{capacity}</capacity><target><format type='qcow2'/></target></volume>");
        StorageVol::create_xml(&images, &xml, 0).expect("created");
    };
    let base = "base-of-overlays.qcow2";
    let root = "controller-0-root.qcow2";
    let ensure = |base: &str, size: u64| host.ensure_overlay(&lab.storage, root, base, size, &lab.owner);
    make(base, 3 << 30);
    let error = ensure(base, 10 << 30).expect_err("an unfinished upload cannot be a base");
    assert!(matches!(error, HostError::Missing { kind: "volume", .. }), "{error}");
    make(&format!("{base}.complete"), 0);
    let error = ensure(base, 1 << 30).expect_err("smaller than its base");
    let HostError::Libvirt { action: "create", reason, .. } = &error else { panic!("{error}") };
    assert!(
        [1_u64 << 30, 3 << 30].iter().all(|bytes| reason.contains(&bytes.to_string())),
        "the error must name both sizes: {error}"
    );
    assert_eq!(ensure(base, 10 << 30).expect("created"), Done::Changed);
    assert_eq!(ensure(base, 10 << 30).expect("it exists"), Done::Unchanged);
    make("another-base.qcow2", 3 << 30);
    make("another-base.qcow2.complete", 0);
    let error = ensure("another-base.qcow2", 10 << 30).expect_err("another base");
    assert!(matches!(&error, HostError::Differs { what, .. } if what.contains(base)), "{error}");
    host.remove_pool(&lab.storage.pool, &lab.owner).expect("removed");
}

/// The driver rejects all data, like a full pool. The volume created for the upload is deleted. This also holds after another
/// process's unfinished upload, which counts as abandoned once it has stalled for long enough.
#[test]
fn an_upload_that_fails_leaves_nothing_on_the_disk() {
    let host = test_host().with_abandoned_after(Duration::from_millis(300));
    let conn = libvirt();
    let lab = lab("uploads", Accel::Tcg);
    host.ensure_pools(&lab.storage, &lab.owner).expect("pools");
    let images = conn.lookup_storage_pool_by_name(&lab.storage.image_pool).expect("image pool");
    let mut file = tempfile::NamedTempFile::new().expect("a file");
    file.write_all(&[7; 4096]).expect("written");
    let image = "kernel-of-uploads";
    let failing_upload = || {
        let begin = Instant::now();
        let done = host.ensure_image_volume(&lab.storage, image, VolumeFormat::Raw, file.path(), &mut |_, _| ());
        let error = done.expect_err("the test driver has no streams");
        assert!(matches!(&error, HostError::Libvirt { action: "upload", name, .. } if name == image), "{error}");
        let left = images.lookup_storage_vol_by_name(image).and_then(|volume| volume.path());
        assert!(left.is_err(), "{left:?} was left behind");
        begin.elapsed()
    };
    failing_upload();
    let partial_volume = format!("<volume><name>{image}</name><capacity>4096</capacity></volume>");
    StorageVol::create_xml(&images, &partial_volume, 0).expect("another process's volume");
    let took = failing_upload();
    assert!(took > Duration::from_millis(300) && took < Duration::from_secs(30), "{took:?}");
    // An upload that finishes while we wait for it is not recreated, because it may be the backing image of VMs.
    StorageVol::create_xml(&images, &partial_volume, 0).expect("another process's volume");
    let host = test_host();
    let done = std::thread::scope(|scope| {
        let file = file.path();
        let upload = scope.spawn(|| host.ensure_image_volume(&lab.storage, image, VolumeFormat::Raw, file, &mut |_, _| ()));
        let owner = format!("<volume><name>{image}.complete</name><capacity>0</capacity></volume>");
        while !upload.is_finished() {
            // The call deletes any existing completion mark before it waits, so our first mark may come too early.
            std::thread::sleep(Duration::from_millis(500));
            let _ = StorageVol::create_xml(&images, &owner, 0);
        }
        upload.join().expect("no panic")
    });
    assert_eq!(done.expect("it is there"), Done::Unchanged);
    assert_eq!(host.remove_image_volume(&lab.storage, image).expect("removed"), Done::Changed);
    host.remove_pool(&lab.storage.pool, &lab.owner).expect("removed");
}

#[test]
fn host_facts_are_read_from_the_test_driver() {
    let host = test_host();
    let facts = host.facts().expect("facts");
    assert!(facts.uri.starts_with("test:"), "{facts:?}");
    assert!(facts.memory_mib > 0 && facts.cpus > 0 && facts.emulator.is_empty() && !facts.kvm_listed, "{facts:?}");
    assert!(host.is_local() && host.free_disk_mib().is_some_and(|mib| mib > 0));
}
