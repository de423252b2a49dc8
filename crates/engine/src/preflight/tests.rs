//! All refusals, checked against a fake host.

use super::disk_space::{DiskDemand, disk_demand};
use super::*;
use ktcw_adapters::libvirt::fake::FakeHost;
use ktcw_adapters::libvirt::{Domains, Host, Networks, Volumes};
use ktcw_model::host::{DomainState, VolumeFormat};
use ktcw_model::plan::samples;
use ktcw_model::spec::ClusterName;
use uuid::Uuid;

const PLENTY: Option<u64> = Some(1 << 20);

/// Runs the checks for a cluster whose memory use was never measured.
fn judge(
    plan: &Plan,
    facts: &HostFacts,
    seen: &ObservedHost,
    owner: Option<&Owner>,
    base: u64,
    disk: Option<u64>,
) -> Vec<Refusal> {
    super::judge(plan, facts, seen, owner, &Measured::default(), base, disk)
}

/// Defines network, pools and VMs, without disks.
fn define(host: &FakeHost, plan: &Plan, owner: &Owner) {
    host.ensure_network(&plan.network, owner).expect("made");
    host.ensure_pools(&plan.storage, owner).expect("made");
    for node in &plan.nodes {
        host.ensure_domain(&node.domain, &plan.storage, &node.name, owner).expect("made");
    }
}

fn sample(etcd: u64, workers: u64) -> Plan {
    samples::plan("ktcw", etcd, workers, samples::kvm())
}

fn owner(instance: u128, state_dir: &str) -> Owner {
    let cluster = ClusterName::parse("ktcw").expect("a name");
    Owner { cluster, instance: Uuid::from_u128(instance), state_dir: state_dir.to_owned() }
}

fn facts(host: &FakeHost, free_memory_mib: u64) -> HostFacts {
    HostFacts { free_memory_mib, memory_mib: 8192, ..host.facts().expect("facts") }
}

fn about(refusals: &[Refusal]) -> Vec<Subject> {
    refusals.iter().map(|refusal| refusal.about).collect()
}

fn transcript(refusals: &[Refusal]) -> String {
    refusals.iter().map(|refusal| format!("{refusal}\n")).collect()
}

/// The space that the base image and the VMs still need, in MiB, with an image of 700 MiB.
fn to_create(plan: &Plan, seen: &ObservedHost, owner: &Owner) -> (u64, u64) {
    let DiskDemand { base, vms, .. } = disk_demand(plan, seen, Some(owner), 700, PLENTY).expect("the free space is known");
    (base, vms)
}

#[test]
fn an_empty_host_with_enough_resources_is_accepted() {
    let host = FakeHost::new();
    let seen = host.observe().expect("observed");
    assert_eq!(judge(&sample(3, 2), &facts(&host, 6368), &seen, None, 700, PLENTY), []);
}

#[test]
fn libvirt_on_another_host_is_refused() {
    let host = FakeHost::new();
    let seen = host.observe().expect("observed");
    let refusals_for = |uri: &str| {
        let facts = HostFacts { uri: uri.to_owned(), ..facts(&host, 6368) };
        judge(&sample(3, 2), &facts, &seen, None, 700, PLENTY)
    };
    let refusals = refusals_for("qemu+ssh://lab/system");
    assert_eq!(about(&refusals), [Subject::Libvirt]);
    insta::assert_snapshot!(transcript(&refusals));
    assert_eq!(refusals_for("qemu+unix:///system?socket=/x"), []);
}

#[test]
fn a_user_session_of_libvirt_is_refused_because_it_cannot_create_bridges() {
    let host = FakeHost::new();
    let facts = HostFacts { uri: "qemu:///session".to_owned(), bridges: false, ..facts(&host, 6368) };
    let refusals = judge(&sample(3, 2), &facts, &host.observe().expect("observed"), None, 700, PLENTY);
    assert_eq!(about(&refusals), [Subject::Libvirt]);
    assert!(refusals[0].to_string().contains("--connect qemu:///system"), "{refusals:?}");
}

#[test]
fn one_mebibyte_too_little_memory_is_refused_with_the_numbers() {
    let host = FakeHost::new();
    let plan = sample(3, 2);
    let refusals = judge(&plan, &facts(&host, 6367), &host.observe().expect("observed"), None, 0, PLENTY);
    assert_eq!(about(&refusals), [Subject::Memory]);
    insta::assert_snapshot!(transcript(&refusals));
}

#[test]
fn only_vms_that_are_not_running_need_memory() {
    let host = FakeHost::new();
    let plan = sample(3, 2);
    let owner = owner(1, "/state/ktcw");
    define(&host, &plan, &owner);
    for node in &plan.nodes {
        host.set_state(&node.domain.name, DomainState::Running).expect("there");
    }
    let judged = |free| judge(&plan, &facts(&host, free), &host.observe().expect("observed"), Some(&owner), 0, PLENTY);
    assert_eq!(judged(0), []);
    host.set_state("ktcw-worker-1", DomainState::ShutOff).expect("there");
    assert_eq!(about(&judged(1119)), [Subject::Memory]);
    let with_foreign_vms = judge(&plan, &facts(&host, 6367), &host.observe().expect("observed"), None, 0, PLENTY);
    assert_eq!(about(&with_foreign_vms)[0], Subject::Memory, "foreign VMs with our names do not count");
    assert_eq!(judged(1120), []);
}

#[test]
fn the_memory_at_the_last_stop_replaces_the_estimate_until_the_next_start() {
    use ktcw_model::step::NodeStep;
    use ktcw_state::journal::{self, Journal};
    let host = FakeHost::new();
    let plan = sample(1, 1);
    let place = tempfile::tempdir().expect("a directory");
    let path = place.path().join("journal.jsonl");
    let worker = plan.workers().next().expect("a worker");
    let (journal, _) = Journal::open(&path, Uuid::from_u128(1), "stop").expect("opens");
    let seen = host.observe().expect("observed");
    let needs = |mib| {
        let measured = Measured::at_stop(&journal::read(&path).expect("reads"));
        let judged = |free| about(&judge_start(&plan, &facts(&host, free), &seen, None, &measured, Some(worker)));
        assert_eq!((judged(mib), judged(mib - 1)), (vec![], vec![Subject::Memory]), "{measured:?}");
    };
    for (measured, need) in [(900, 900), (0, 1120), (700, 700)] {
        let detail = serde_json::json!({ "resident_mib": measured });
        journal.begin_with(NodeStep::Stop.of(&worker.name), Some(&worker.name), detail).expect("written");
        needs(need);
    }
    journal.begin(NodeStep::Start.of(&worker.name), Some(&worker.name)).expect("written");
    needs(1120);
}

/// `start --node worker-0` while two workers are off and there is memory for one.
#[test]
fn starting_one_node_needs_only_its_own_memory() {
    let host = FakeHost::new();
    let plan = sample(3, 2);
    let owner = owner(1, "/state/ktcw");
    define(&host, &plan, &owner);
    for node in plan.controllers() {
        host.set_state(&node.domain.name, DomainState::Running).expect("there");
    }
    let seen = host.observe().expect("observed");
    let judged = |free, only| judge_start(&plan, &facts(&host, free), &seen, Some(&owner), &Measured::default(), only);
    let worker = plan.workers().next();
    assert_eq!(judged(1120, worker), []);
    assert_eq!(about(&judged(1119, worker)), [Subject::Memory]);
    assert_eq!(judged(2240, None), []);
    assert_eq!(about(&judged(2239, None)), [Subject::Memory]);
    assert_eq!(judged(0, plan.controllers().next()), [], "it is running");
}

#[test]
fn too_little_disk_space_is_refused_with_the_sizes() {
    let host = FakeHost::new();
    let plan = sample(3, 2);
    // Each root overlay needs 1024 MiB, each etcd disk its full size, and each seed 1 MiB. The reserve is 1024 MiB.
    let vms = 5 * 1024 + 3 * 2048 + 5;
    let judged = |free| judge(&plan, &facts(&host, 8192), &host.observe().expect("observed"), None, 700, free);
    let refusals = judged(Some(700 + vms + 1024 - 1));
    assert_eq!(about(&refusals), [Subject::Disk]);
    insta::assert_snapshot!(transcript(&refusals));
    assert_eq!(judged(Some(700 + vms + 1024)), []);
    assert_eq!(judged(None), [], "unknown: libvirt will report it");
}

#[test]
fn too_little_space_for_a_golden_snapshot_is_a_warning_and_no_refusal() {
    let host = FakeHost::new();
    let plan = sample(3, 2);
    let seen = host.observe().expect("observed");
    let disks = 700 + 5 * 1024 + 3 * 2048 + 5 + 1024;
    let memory = 3 * 2048 + 2 * 1024;
    let growth = 5 * 192;
    let warning = |free| golden(&plan, &seen, None, 700, Some(free));
    assert_eq!(warning(disks + memory + growth), None);
    let text = warning(disks + memory + growth - 1).expect("too little");
    insta::assert_snapshot!(text);
    assert!(warning(disks).is_some());
    assert_eq!(warning(disks - 1), None, "too small even for the cluster, which is refused");
    assert_eq!(golden(&plan, &seen, None, 700, None), None, "unknown");
}

#[test]
fn existing_volumes_need_no_further_space() {
    let host = FakeHost::new();
    let plan = sample(1, 0);
    let owner = owner(1, "/state/ktcw");
    host.ensure_pools(&plan.storage, &owner).expect("made");
    let storage = &plan.storage;
    let file = std::path::Path::new("Cargo.toml");
    host.ensure_image_volume(storage, &storage.base_volume, VolumeFormat::Qcow2, file, &mut |_, _| ()).expect("made");
    for disk in &plan.nodes[0].domain.disks {
        host.ensure_blank(storage, &disk.volume, 1, &owner).expect("made");
    }
    let mut seen = host.observe().expect("observed");
    let judged = |seen: &ObservedHost| judge(&plan, &facts(&host, 8192), seen, Some(&owner), 700, None);
    seen.pools.iter_mut().for_each(|pool| pool.available = Some(0));
    assert_eq!(judged(&seen), [], "nothing to create, so no free space is needed");
    // A missing volume needs its size and the reserve. The pool's own free space has precedence.
    seen.pools.iter_mut().for_each(|pool| pool.volumes.retain(|volume| volume.name != plan.nodes[0].domain.disks[0].volume));
    seen.pools.iter_mut().for_each(|pool| pool.available = Some(2048 << 20));
    assert_eq!(judged(&seen), []);
    seen.pools.iter_mut().for_each(|pool| pool.available = Some((2048 << 20) - 1));
    assert_eq!(about(&judged(&seen)), [Subject::Disk]);
    assert_eq!(to_create(&plan, &seen, &owner), (0, 1024));
}

/// Pools are inactive after a host reboot, and libvirt does not list the volumes of an inactive pool.
#[test]
fn existing_disks_are_not_counted_as_new_after_a_host_reboot() {
    let host = FakeHost::new();
    let plan = sample(3, 1);
    let owner = owner(1, "/state/ktcw");
    define(&host, &plan, &owner);
    host.reboot();
    let seen = host.observe().expect("observed");
    let judged =
        |plan: &Plan, owner: Option<&Owner>, seen: &ObservedHost| judge(plan, &facts(&host, 16384), seen, owner, 700, Some(1));
    assert_eq!(judged(&plan, Some(&owner), &seen), []);
    assert_eq!(about(&judged(&sample(3, 2), Some(&owner), &seen)), [Subject::Disk]);
    assert_eq!(to_create(&sample(3, 2), &seen, &owner), (0, 1025), "a new node needs new disks");
    assert_eq!(about(&judged(&plan, None, &seen))[0], Subject::Disk, "foreign VMs do not count");
    // An active pool lists its volumes, so defined VMs prove nothing.
    let mut empty = seen.clone();
    empty.pools.iter_mut().for_each(|pool| pool.active = true);
    assert_eq!(about(&judged(&plan, Some(&owner), &empty)), [Subject::Disk]);
    assert_eq!(to_create(&plan, &empty, &owner), (700, 10244));
    // Without defined VMs there is no proof of disks.
    let begun = ObservedHost { domains: Vec::new(), ..seen };
    assert_eq!(about(&judged(&plan, Some(&owner), &begun)), [Subject::Disk]);
}

#[test]
fn a_cluster_of_the_same_name_in_another_state_directory_is_refused() {
    let host = FakeHost::new();
    let plan = sample(1, 0);
    let theirs = owner(1, "/home/ann/clusters/ktcw");
    host.ensure_network(&plan.network, &theirs).expect("made");
    host.ensure_pools(&plan.storage, &theirs).expect("made");
    host.ensure_domain(&plan.nodes[0].domain, &plan.storage, &plan.nodes[0].name, &theirs).expect("made");
    let seen = host.observe().expect("observed");
    let judged = |owner: Option<&Owner>| judge(&plan, &facts(&host, 8192), &seen, owner, 0, PLENTY);
    // A new cluster has no ownership mark yet; a recreated one has a new mark.
    let refusals = judged(None);
    assert_eq!(about(&refusals), [Subject::Name; 3]);
    assert_eq!(judged(Some(&owner(2, "/home/bob/clusters/ktcw"))), refusals);
    insta::assert_snapshot!(transcript(&refusals));
    assert_eq!(judged(Some(&owner(1, "/moved"))), [], "a moved directory still owns its cluster");
}

#[test]
fn foreign_objects_with_our_names_or_uuids_are_refused() {
    let host = FakeHost::new();
    let plan = sample(1, 0);
    host.add_foreign_domain("ktcw-controller-0", Uuid::from_u128(99));
    host.add_foreign_domain("renamed", plan.nodes[0].uuid);
    host.add_foreign_domain("ktcw-controller-9", Uuid::from_u128(98));
    host.add_foreign_network("ktcw-ktcw", Uuid::from_u128(97), "10.9.9.0/24".parse().expect("net"));
    host.add_foreign_pool("ktcw-ktcw", Uuid::from_u128(96));
    host.add_foreign_pool("ktcw.images", Uuid::from_u128(95));
    let refusals = judge(&plan, &facts(&host, 8192), &host.observe().expect("observed"), None, 0, PLENTY);
    assert_eq!(about(&refusals), [Subject::Name; 5]);
    insta::assert_snapshot!(transcript(&refusals));
}

#[test]
fn a_subnet_that_overlaps_another_libvirt_network_is_refused() {
    let host = FakeHost::new();
    let plan = sample(1, 0);
    host.add_foreign_network("beside", Uuid::from_u128(1), "192.168.78.0/24".parse().expect("net"));
    host.add_foreign_network("around", Uuid::from_u128(2), "192.168.64.0/18".parse().expect("net"));
    host.add_foreign_network("within", Uuid::from_u128(3), "192.168.77.128/25".parse().expect("net"));
    let refusals = judge(&plan, &facts(&host, 8192), &host.observe().expect("observed"), None, 0, PLENTY);
    assert_eq!(about(&refusals), [Subject::Subnet; 2]);
    insta::assert_snapshot!(transcript(&refusals));
}

#[test]
fn all_problems_are_reported_at_once() {
    let host = FakeHost::new();
    let plan = sample(7, 50);
    host.add_foreign_domain("ktcw-worker-49", Uuid::from_u128(99));
    host.add_foreign_network("around", Uuid::from_u128(2), "192.168.64.0/18".parse().expect("net"));
    let refusals = judge(&plan, &facts(&host, 1), &host.observe().expect("observed"), None, 700, Some(1));
    assert_eq!(about(&refusals), [Subject::Memory, Subject::Disk, Subject::Name, Subject::Subnet]);
}

#[test]
fn an_old_qemu_is_refused_for_tcg_but_not_for_kvm() {
    let problem = || Some("QEMU 7.2.0 emulates x86 wrongly".to_owned());
    let refusal = judge_accel(&Accel::Tcg, problem()).expect("refused");
    assert!(refusal.message.contains("7.2.0") && refusal.hint.contains("8.2"), "{refusal}");
    assert_eq!(judge_accel(&samples::kvm(), problem()), None);
    assert_eq!(judge_accel(&Accel::Tcg, None), None);
}

#[test]
fn only_dilated_vms_need_libfaketime() {
    let facts = HostFacts { faketime: false, ..facts(&FakeHost::new(), 8192) };
    let refused = |plan: &Plan| about(&judge_start(plan, &facts, &ObservedHost::default(), None, &Measured::default(), None));
    let mut plan = sample(1, 0);
    assert_eq!(refused(&plan), []);
    plan.nodes[0].domain.dilation = 4.try_into().expect("a factor");
    assert_eq!(refused(&plan), [Subject::Programs]);
}
