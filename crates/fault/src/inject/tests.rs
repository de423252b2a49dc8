//! Tests of `TargetVms` with a fake host and fake guests.

mod killed;
mod overtaken;
mod restored;

use crate::etcd::EtcdCluster;
use crate::inject::repair::{RepairError, repair};
use crate::model::act::Act;
use crate::model::claim::Claim;
use crate::model::disk::{DataDisk, FilledDisk};
use crate::model::environment::Environment;
use crate::model::fault::Process;
use crate::model::fault_log::{FaultLog, MemoryLog, Pending};
use crate::model::injector::{Injector, Leftover, RepairScope};
use crate::model::script::Script;
use crate::model::time_bounds::Timing;
use crate::vms::TargetVms;
use jiff::Timestamp;
use ktcw_adapters::libvirt::fake::FakeHost;
use ktcw_adapters::libvirt::{Domains, Host, Networks, Volumes};
use ktcw_adapters::ssh::clock::TIME_COMMAND;
use ktcw_adapters::ssh::fake::{FakeGuests, Reply};
use ktcw_model::host::{DomainState, Owner, VolumeFormat};
use ktcw_model::plan::{Plan, samples};
use ktcw_model::spec::NodeName;
use ktcw_pki::{Keyring, Lifetimes};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

fn ha3() -> Plan {
    samples::plan("ktcw", 3, 2, samples::kvm())
}

fn now() -> Timestamp {
    Timestamp::from_second(1_800_000_000).expect("a time")
}

/// The VMs of a cluster, all running, with correct clocks. `guests` defines the other replies.
fn vms(guests: FakeGuests) -> (TargetVms, Arc<FakeHost>) {
    let plan = Arc::new(ha3());
    let owner = Owner { cluster: plan.cluster.clone(), instance: uuid::Uuid::from_u128(7), state_dir: "/state".to_owned() };
    let host = Arc::new(FakeHost::new());
    host.ensure_pools(&plan.storage, &owner).expect("pools");
    host.ensure_network(&plan.network, &owner).expect("network");
    let file = tempfile::NamedTempFile::new().expect("file");
    for image in std::iter::once(&plan.storage.kernel_volume).chain(&plan.storage.initrd_volume) {
        host.ensure_image_volume(&plan.storage, image, VolumeFormat::Raw, file.path(), &mut |_, _| ()).expect("uploaded");
    }
    for node in &plan.nodes {
        for disk in &node.domain.disks {
            host.ensure_blank(&plan.storage, &disk.volume, 1 << 20, &owner).expect("disk");
        }
        host.ensure_domain(&node.domain, &plan.storage, &node.name, &owner).expect("defined");
        host.set_state(&node.domain.name, DomainState::Running).expect("running");
    }
    static KEYS: OnceLock<Arc<Keyring>> = OnceLock::new();
    let keys = KEYS.get_or_init(|| {
        let dir = tempfile::tempdir().expect("dir");
        let made = Keyring::ensure(&dir.path().join("pki"), &plan.certs, &plan.kubeconfigs, now(), Lifetimes::default());
        Arc::new(made.expect("keys").0)
    });
    let guests = guests.on(TIME_COMMAND, "1800000000.000000000\n");
    let vms = TargetVms {
        plan,
        host: host.clone(),
        guest: Arc::new(guests),
        owner,
        keyring: keys.clone(),
        clock: now,
        logs_from: Mutex::default(),
        switched_on: Mutex::default(),
        domain_locks: Mutex::default(),
        api: None,
        for_real: false,
    };
    (vms, host)
}

fn etcd_cluster(plan: &Plan) -> EtcdCluster {
    let environment = Environment {
        cluster: plan.cluster.to_string(),
        acceleration: "kvm".to_owned(),
        time_dilation: Default::default(),
        kubernetes: "v1".to_owned(),
        timing: Timing::native(),
        host_load: 0.0,
        host_cpus: 1,
    };
    EtcdCluster { members: vec![], tls: None, quota_mib: plan.etcd_quota_mib(), environment }
}

fn undos(leftovers: &[Leftover]) -> Vec<Act> {
    leftovers.iter().map(|left| left.undo.clone()).collect()
}

/// Guests where `node` has packet rules and a stopped scheduler until they are undone.
fn broken_guests(node: NodeName) -> (FakeGuests, Arc<Mutex<Vec<String>>>) {
    let left = Arc::new(Mutex::new(vec!["rules".to_owned(), "unit kube-scheduler inactive -".to_owned()]));
    let looked = left.clone();
    let undone = left.clone();
    let guests = FakeGuests::new()
        .with("echo end", move |of, _| {
            let found = if *of == node { looked.lock().expect("left").join("\n") } else { String::new() };
            Reply::ok(format!("{found}\nend\n"))
        })
        .with("", move |_, cmd| {
            let script = String::from_utf8_lossy(cmd.stdin.as_deref().unwrap_or_default()).into_owned();
            let mut left = undone.lock().expect("left");
            left.retain(|what| match what.as_str() {
                "rules" => !script.contains("delete table inet ktcw_drill"),
                _ => !script.contains("systemctl start --no-block kube-scheduler.service"),
            });
            if cmd.line == TIME_COMMAND { Reply::ok("1800000000.000000000\n") } else { Reply::ok("") }
        });
    (guests, left)
}

#[tokio::test]
async fn nodes_outside_the_scope_run_no_script_but_must_be_on() {
    let target = NodeName::controller(1);
    let fault = Script::new(Vec::new(), Vec::new(), vec![Act::Uncut { node: target.clone() }]);
    assert_eq!(RepairScope::of([&fault, &Script::default()]), RepairScope::AllNodes, "a command has an empty script");

    let (vms, host) = vms(FakeGuests::new().with("systemctl", move |node, _| {
        assert_eq!(*node, target);
        Reply::ok("rules\nend\n")
    }));
    let scope = RepairScope::of([&fault]);
    assert_eq!(undos(&vms.leftovers(&scope).await.expect("a look")), fault.repair);
    vms.disarm(&scope).await.expect("disarmed");

    let other = &vms.plan.nodes[0];
    host.set_state(&other.domain.name, DomainState::ShutOff).expect("off");
    assert_eq!(vms.leftovers(&scope).await.expect("a look")[0].undo, Act::PowerOn { node: other.name.clone() });
}

#[tokio::test]
async fn a_repair_undoes_all_leftovers_and_a_second_one_does_nothing() {
    let broken = NodeName::controller(1);
    let (guests, left) = broken_guests(broken.clone());
    let (vms, host) = vms(guests);
    let domain = |name: &NodeName| vms.plan.node(name).expect("planned").domain.name.clone();
    host.set_state(&domain(&NodeName::controller(0)), DomainState::Paused).expect("paused");
    let found = vms.leftovers(&RepairScope::AllNodes).await.expect("a look");
    let expected = [
        Act::Resume { node: NodeName::controller(0) },
        Act::Uncut { node: broken.clone() },
        Act::Start { node: broken, process: Process::KubeScheduler },
    ];
    assert_eq!(undos(&found), expected);

    let done = repair(&etcd_cluster(&vms.plan), &vms, &MemoryLog::default()).await.expect("repaired");
    assert_eq!(done, found.iter().map(ToString::to_string).collect::<Vec<_>>());
    insta::assert_snapshot!(done.join("\n"));
    assert!(left.lock().expect("left").is_empty());
    let seen = host.observe().expect("seen");
    assert!(seen.domains.iter().all(|domain| domain.state == DomainState::Running));
    assert_eq!(
        repair(&etcd_cluster(&vms.plan), &vms, &MemoryLog::default()).await.expect("repaired again"),
        Vec::<String>::new()
    );
}

/// QEMU pauses a VM when the host cannot write its disk. The description must tell this apart from a suspended VM.
#[tokio::test]
async fn a_vm_paused_after_a_disk_error_is_not_called_suspended() {
    let guests = FakeGuests::new().on("echo end", "end\n").on(TIME_COMMAND, "1800000000.000000000\n").on("", "");
    let (vms, host) = vms(guests);
    let full = &vms.plan.node(&NodeName::controller(0)).expect("planned").domain.name;
    host.set_state(full, DomainState::PausedIoError).expect("paused");
    let found = vms.leftovers(&RepairScope::AllNodes).await.expect("a look");
    assert_eq!(undos(&found), [Act::Resume { node: NodeName::controller(0) }]);
    insta::assert_snapshot!(found[0].to_string());
}

/// After a power-on, the clock is only accurate to a second. The repair that starts the VM must also set its clock.
#[tokio::test]
async fn a_powered_off_vm_is_started_and_its_clock_set() {
    let ahead_ms = Arc::new(Mutex::new(400));
    let read = ahead_ms.clone();
    let set = ahead_ms.clone();
    let guests = FakeGuests::new()
        .on("echo end", "end\n")
        .with("date -us ", move |_, _| {
            *set.lock().expect("clock") = 0;
            Reply::ok("moved\n")
        })
        .with(TIME_COMMAND, move |node, _| {
            let ahead = if node.to_string() == "worker-1" { *read.lock().expect("clock") } else { 400 };
            Reply::ok(format!("1800000000.{ahead:03}000000\n"))
        })
        .on("", "");
    let (vms, host) = vms(guests);
    let domain = &vms.plan.node(&NodeName::worker(1)).expect("planned").domain.name;
    host.set_state(domain, DomainState::ShutOff).expect("off");
    let done = repair(&etcd_cluster(&vms.plan), &vms, &MemoryLog::default()).await.expect("repaired");
    // The clocks of the others are also 0.4 s ahead, but within the normal tolerance.
    assert!(done.len() == 2 && done.iter().all(|what| what.contains("worker-1")), "{done:?}");
    insta::assert_snapshot!(done.join("\n"));
    assert_eq!(*ahead_ms.lock().expect("clock"), 0);
}

#[tokio::test]
async fn a_failed_undo_is_an_error_that_names_the_leftover() {
    let stubborn = FakeGuests::new().on("echo end", "rules\nend\n").on("nft", "").on("systemctl", "");
    let (vms, _) = vms(stubborn);
    let error = repair(&etcd_cluster(&vms.plan), &vms, &MemoryLog::default()).await.expect_err("still there");
    assert!(matches!(&error, RepairError::NotRepaired(why) if why.contains("controller-0")), "{error}");
    insta::assert_snapshot!(error.to_string());
}

#[tokio::test(start_paused = true)]
async fn an_unreachable_vm_is_an_error_that_names_it() {
    let silent = NodeName::worker(1);
    let guests = FakeGuests::new().on_node(&silent, "", Reply::unreachable(&silent)).on("echo end", "end\n");
    let (vms, _) = vms(guests);
    let error = vms.leftovers(&RepairScope::AllNodes).await.expect_err("unknown").to_string();
    assert!(error.contains("worker-1") && error.contains("Connection refused"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn incomplete_output_is_retried() {
    let cut = [Reply::ok(""), Reply::exit(143, "unit kubelet act", "Terminated")];
    let (vms, _) = vms(FakeGuests::new().then("echo end", cut).on("echo end", "end\n"));
    assert_eq!(vms.leftovers(&RepairScope::AllNodes).await.expect("a look"), []);
}

#[tokio::test]
async fn arm_starts_timers_on_the_nodes_that_can_undo_the_fault_themselves() {
    let armed = Arc::new(Mutex::new(Vec::new()));
    let noted = armed.clone();
    let guests = FakeGuests::new().with("systemd-run", move |node, _| {
        noted.lock().expect("armed").push(node.clone());
        Reply::ok("")
    });
    let (vms, _) = vms(guests);
    let undo = [
        Act::Uncut { node: NodeName::controller(2) },
        Act::Start { node: NodeName::worker(0), process: Process::Kubelet },
        Act::PowerOn { node: NodeName::controller(1) },
    ];
    vms.arm(&undo, Duration::from_secs(40)).await.expect("armed");
    assert_eq!(*armed.lock().expect("armed"), [NodeName::controller(2), NodeName::worker(0)]);
    // If a timer cannot be started, the fault must not be injected.
    let node = NodeName::controller(2);
    let (vms, _) = self::vms(FakeGuests::new().on("", Reply::unreachable(&node)));
    assert!(vms.arm(&undo, Duration::from_secs(40)).await.is_err());
}

/// Member IDs derive from the cluster token: it must be the same for all members of a restore, and new for each restore.
#[tokio::test]
async fn every_restore_creates_a_new_cluster() {
    let scripts = Arc::new(Mutex::new(Vec::new()));
    let noted = scripts.clone();
    let guests = FakeGuests::new().with("", move |node, cmd| {
        let script = String::from_utf8_lossy(cmd.stdin.as_deref().unwrap_or_default()).into_owned();
        noted.lock().expect("scripts").push((node.clone(), script));
        Reply::ok("")
    });
    let (vms, _) = vms(guests);
    let dir = tempfile::tempdir().expect("dir");
    let snapshot = dir.path().join("snapshot.db");
    std::fs::write(&snapshot, "a store").expect("written");
    let nodes: Vec<NodeName> = vms.plan.controllers().map(|node| node.name.clone()).collect();
    let act = Act::RestoreData { nodes: nodes.clone(), snapshot: snapshot.display().to_string() };
    let mut tokens = Vec::new();
    for _ in 0..2 {
        vms.perform(&act).await.expect("restored");
        let done = std::mem::take(&mut *scripts.lock().expect("scripts"));
        let wiped = done.iter().rposition(|(_, script)| script.contains("rm -rf /var/lib/etcd/data\n")).expect("wiped");
        let restored: Vec<usize> = (0..done.len()).filter(|i| done[*i].1.contains("snapshot restore")).collect();
        assert!(restored.iter().all(|i| *i > wiped), "all members are wiped before the first restore");
        assert_eq!(restored.iter().map(|i| done[*i].0.clone()).collect::<Vec<_>>(), nodes);
        // An earlier restore that is still running on the node must be stopped before the wipe.
        let (_, wipe) = &done[wiped];
        let place = |what: &str| wipe.find(what).unwrap_or_else(|| panic!("{what:?} is not in {wipe}"));
        assert!(place("podman rm --force") < place("flock") && place("flock") < place("rm -rf /var/lib/etcd/data\n"));
        // Until the restored data is complete and in place, the member must count as having none.
        let in_place =
            |i: &usize| done[*i].1.ends_with("mv -T /var/lib/etcd/data.new /var/lib/etcd/data\nrm -f /var/lib/etcd/ktcw-wiped\n");
        assert!(restored.iter().all(in_place), "{done:?}");
        let token = |i: &usize| {
            let (_, rest) = done[*i].1.split_once("--initial-cluster-token=").expect("a token");
            rest.split_whitespace().next().expect("a word").to_owned()
        };
        let mut own: Vec<String> = restored.iter().map(token).collect();
        own.dedup();
        assert_eq!(own.len(), 1, "{own:?}");
        assert!(own[0].starts_with("ktcw-restored-"), "{own:?}");
        tokens.extend(own);
    }
    assert_ne!(tokens[0], tokens[1]);
}

/// Guests that only respond while their VM runs. `rules` has packet rules until they are deleted or the VM is off.
fn guests_of(states: Arc<Mutex<Option<Arc<FakeHost>>>>, plan: Plan, rules: NodeName) -> FakeGuests {
    let cut = Arc::new(Mutex::new(true));
    FakeGuests::new().with("", move |node, cmd| {
        let host = states.lock().expect("host").clone().expect("set");
        let domain = &plan.node(node).expect("planned").domain.name;
        let on = host.observe().expect("seen").domains.iter().any(|d| d.name == *domain && d.state == DomainState::Running);
        let mut cut = cut.lock().expect("cut");
        if !on {
            if *node == rules {
                *cut = false;
            }
            return Reply::unreachable(node);
        }
        let script = String::from_utf8_lossy(cmd.stdin.as_deref().unwrap_or_default()).into_owned();
        if script.contains("echo end") {
            return Reply::ok(if *cut && *node == rules { "rules\nend\n" } else { "end\n" });
        }
        if script.contains("delete table inet ktcw_drill") && *node == rules {
            *cut = false;
        }
        if cmd.line == TIME_COMMAND { Reply::ok("1800000000.000000000\n") } else { Reply::ok("") }
    })
}

fn pending(run: &str, repair: Vec<Act>) -> Pending {
    Pending { run: run.to_owned(), drill: "isolate-leader".to_owned(), repair, ..Pending::default() }
}

/// The drill was killed, and then the VMs went off: the repair script needs SSH, so the VMs must be started first.
#[tokio::test(start_paused = true)]
async fn vms_are_started_before_the_repair_script_needs_ssh() {
    let hit = NodeName::controller(1);
    let states = Arc::new(Mutex::new(None));
    let log = MemoryLog::default();
    let (vms, host) = vms(guests_of(states.clone(), ha3(), hit.clone()));
    *states.lock().expect("host") = Some(host.clone());
    for node in &vms.plan.nodes {
        host.set_state(&node.domain.name, DomainState::ShutOff).expect("off");
    }
    log.record(&pending("r", vec![Act::Uncut { node: hit.clone() }])).expect("recorded");
    let found = vms.leftovers(&RepairScope::AllNodes).await.expect("a look");
    let off = found.iter().find(|left| left.undo == Act::PowerOn { node: hit.clone() }).expect("it is off");
    let done = repair(&etcd_cluster(&vms.plan), &vms, &log).await.expect("repaired");
    assert!(done.contains(&off.to_string()), "{done:?}");
    insta::assert_snapshot!(done.last().expect("the fault itself"));
    assert!(log.pending().expect("a list").is_empty());
    assert_eq!(vms.leftovers(&RepairScope::AllNodes).await.expect("a look"), []);
    // If a suspended VM has since been powered off, the repair must succeed although it cannot resume the VM.
    host.set_state(&vms.plan.node(&hit).expect("planned").domain.name, DomainState::ShutOff).expect("off");
    log.record(&pending("s", vec![Act::Resume { node: hit.clone() }, Act::SetClock { node: hit }])).expect("recorded");
    repair(&etcd_cluster(&vms.plan), &vms, &log).await.expect("repaired");
    assert!(log.pending().expect("a list").is_empty());
}

/// Otherwise one slow answer from that VM would keep the next drill of a series from starting.
#[tokio::test(start_paused = true)]
async fn a_clock_that_is_right_after_a_power_on_need_not_be_set() {
    let hit = NodeName::controller(1);
    let states = Arc::new(Mutex::new(None));
    let (vms, host) = vms(guests_of(states.clone(), ha3(), hit.clone()));
    *states.lock().expect("host") = Some(host);
    vms.switched_on().insert(hit);
    vms.leftovers(&RepairScope::AllNodes).await.expect("a look");
    assert!(vms.switched_on().is_empty());
}

/// After a reboot of the host the network is down, too, and libvirt may have lost a VM. The repair must restore both.
#[tokio::test(start_paused = true)]
async fn an_open_fault_is_repaired_after_a_reboot_of_the_host() {
    let hit = NodeName::controller(1);
    let states = Arc::new(Mutex::new(None));
    let log = MemoryLog::default();
    let (vms, host) = vms(guests_of(states.clone(), ha3(), hit.clone()));
    *states.lock().expect("host") = Some(host.clone());
    log.record(&pending("r", vec![Act::Uncut { node: hit.clone() }])).expect("recorded");
    host.reboot();
    let lost = &vms.plan.node(&NodeName::worker(0)).expect("planned").domain;
    host.remove_domain(&lost.name, lost.uuid, &vms.owner).expect("undefined");
    let done = repair(&etcd_cluster(&vms.plan), &vms, &log).await.expect("repaired");
    insta::assert_snapshot!(done.iter().find(|what| what.contains("worker-0")).expect("the lost VM"));
    assert!(log.pending().expect("a list").is_empty());
    let seen = host.observe().expect("seen");
    let running = seen.domains.iter().filter(|domain| domain.state == DomainState::Running).count();
    assert_eq!(running, vms.plan.nodes.len());
}

/// The fault that cannot be undone stays in the log and is named in the error.
#[tokio::test(start_paused = true)]
async fn a_fault_that_cannot_be_repaired_does_not_block_others() {
    let stubborn = NodeName::controller(0);
    let easy = NodeName::controller(2);
    let present = Arc::new(Mutex::new(true));
    let seen = present.clone();
    let undone = present.clone();
    let bad = stubborn.clone();
    let good = easy.clone();
    let of = easy.clone();
    let guests = FakeGuests::new()
        .with("echo end", move |node, _| {
            let left = *node == bad || (*node == good && *seen.lock().expect("free"));
            Reply::ok(if left { "rules\nend\n" } else { "end\n" })
        })
        .with("delete table inet ktcw_drill", move |node, _| {
            if *node == of {
                *undone.lock().expect("free") = false;
            }
            if *node == NodeName::controller(0) { Reply::exit(1, "", "Operation not permitted") } else { Reply::ok("") }
        })
        .on(TIME_COMMAND, "1800000000.000000000\n")
        .on("", "");
    let (vms, _) = vms(guests);
    let log = MemoryLog::default();
    log.record(&pending("bad", vec![Act::Uncut { node: stubborn }])).expect("recorded");
    log.record(&pending("good", vec![Act::Uncut { node: easy.clone() }])).expect("recorded");
    let error = repair(&etcd_cluster(&vms.plan), &vms, &log).await.expect_err("one is left").to_string();
    assert!(error.contains("controller-0") && error.contains("not permitted"), "{error}");
    assert!(!*present.lock().expect("free"), "the rules on {easy} are gone");
    assert!(log.pending().expect("a list").iter().any(|fault| fault.run == "bad"));
}

/// Tests every claim about VMs with output that confirms it and output that does not.
#[tokio::test(start_paused = true)]
async fn claims_need_evidence() {
    let node = || NodeName::controller(1);
    let process = Process::Etcd;
    let down = Claim::Down { node: node(), process };
    let paused = Claim::Paused { node: node(), process };
    let dropping = Claim::Dropping { node: node() };
    let slowed = Claim::Slowed { node: node(), delay_ms: 200, jitter_ms: 20, loss_percent: 0 };
    let stalled = Claim::DiskStalled { node: node(), disk: DataDisk::Etcd };
    let slow_disk = Claim::DiskSlowed { node: node(), disk: DataDisk::Etcd, delay_ms: 200 };
    let failing = Claim::DiskFailing { node: node(), disk: DataDisk::Etcd };
    let full = Claim::DiskFull { node: node(), disk: FilledDisk::Volumes };
    let wiped = Claim::Wiped { node: node() };
    let rule = |n: u32| format!("tcp dport 2380 counter packets {n} bytes {n} drop\n");
    let netem = |delay: &str, n: u32| format!("qdisc netem 1: root limit 20000 delay {delay}\n Sent 9 bytes {n} pkt\n");
    let cases: Vec<(&Claim, String, bool)> = vec![
        (&down, "inactive\n".into(), true),
        (&down, "failed\n".into(), true),
        (&down, "active\n812 S etcd\n".into(), false),
        // The unit is inactive, but its process still runs.
        (&down, "inactive\n812 S etcd\n".into(), false),
        (&down, "activating\n".into(), false),
        (&paused, "812 T etcd\n".into(), true),
        (&paused, "812 S etcd\n".into(), false),
        (&paused, "812 T etcd\n813 R etcd\n".into(), false),
        (&paused, String::new(), false),
        (&dropping, rule(3), true),
        // The rules have not dropped any packet yet.
        (&dropping, rule(0), false),
        (&dropping, String::new(), false),
        (&slowed, netem("200ms  20ms", 7), true),
        (&slowed, netem("2ms", 7), false),
        (&slowed, netem("200ms", 7), false),
        (&slowed, netem("200ms  20ms", 0), false),
        (&slowed, "qdisc pfifo_fast 0: root\n".into(), false),
        (&slow_disk, "delay 200 410\n".into(), true),
        (&slow_disk, "delay 200 20\n".into(), false),
        (&slow_disk, "linear 0 410\n".into(), false),
        (&failing, "dd: error writing: Input/output error\n".into(), true),
        (&failing, "dd: error writing: No space left on device\n".into(), false),
        (&full, "fallocate failed: No space left on device\n".into(), true),
        (&full, "there is free space\n".into(), false),
        (&stalled, "1\n".into(), true),
        (&stalled, "0\n".into(), false),
        (&stalled, String::new(), false),
        (&wiped, "none\n".into(), true),
        (&wiped, "data\n".into(), false),
    ];
    for (claim, answer, held) in cases {
        let (vms, _) = vms(FakeGuests::new().on("", answer.as_str()));
        let proof = vms.prove(claim).await.expect("a look");
        assert_eq!(proof.held, held, "{claim}: {answer:?} → {}", proof.evidence);
    }
    let (dead, _) = vms(FakeGuests::new().on("", Reply::unreachable(&node())));
    assert!(dead.prove(&down).await.is_err(), "no response, no evidence");
}

#[tokio::test(start_paused = true)]
async fn claims_about_vms_need_the_state_in_libvirt() {
    let node = NodeName::controller(1);
    let (vms, host) = vms(FakeGuests::new().on("", ""));
    let domain = vms.plan.node(&node).expect("planned").domain.name.clone();
    let suspended = Claim::Suspended { node: node.clone() };
    let off = Claim::PoweredOff { node: node.clone() };
    for (state, expected) in
        [(DomainState::Running, (false, false)), (DomainState::Paused, (true, false)), (DomainState::ShutOff, (false, true))]
    {
        host.set_state(&domain, state).expect("set");
        let held = async |claim| vms.prove(claim).await.expect("a look").held;
        assert_eq!((held(&suspended).await, held(&off).await), expected, "{state:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_claim_about_a_clock_needs_the_planned_offset() {
    let node = NodeName::controller(1);
    for (time, seconds, held) in [("1800000600.0", 600, true), ("1800000000.0", 600, false), ("1799999700.0", -300, true)] {
        let (vms, _) = self::vms(FakeGuests::new().on(TIME_COMMAND, format!("{time}00000000\n").as_str()).on("", ""));
        let proof = vms.prove(&Claim::ClockOff { node: node.clone(), seconds }).await.expect("a look");
        assert_eq!(proof.held, held, "{time}: {}", proof.evidence);
    }
}

#[tokio::test(start_paused = true)]
async fn a_certificate_has_expired_only_if_the_clock_of_the_host_says_so() {
    let node = NodeName::controller(1);
    let (vms, _) = vms(FakeGuests::new().on("", ""));
    let plan = vms.server_cert(&node).expect("planned");
    let pem = vms.keyring.identity(&plan.id).expect("made").cert;
    let in_years: fn() -> Timestamp = || Timestamp::from_second(1_800_000_000 + 3 * 366 * 86_400).expect("a time");
    for (clock, held) in [(now as fn() -> Timestamp, false), (in_years, true)] {
        // Use the same keyring, because the certificate must match its CA.
        let (other, _) = self::vms(FakeGuests::new().on("cat ", pem.as_str()));
        let other = TargetVms { keyring: vms.keyring.clone(), clock, ..other };
        let proof = other.prove(&Claim::CertExpired { node: node.clone() }).await.expect("a look");
        assert_eq!(proof.held, held, "{}", proof.evidence);
    }
}

/// The log is read from the start of the run. Incomplete output must not count as a log without errors.
#[tokio::test(start_paused = true)]
async fn unreadable_logs_are_an_error() {
    let logs = |answer: Reply| {
        let (vms, _) = vms(FakeGuests::new().on("--show-cursor", "s=1;i=2\n").on("--after-cursor='s=1;i=2'", answer));
        vms
    };
    let quiet = logs(Reply::ok("read 12\n"));
    assert!(quiet.alarming_logs().await.is_err(), "the run has not begun");
    quiet.begin().await.expect("a cursor");
    assert_eq!(quiet.alarming_logs().await.expect("read"), Vec::<String>::new());

    let loud = logs(Reply::ok("panic: tocommit is out of range\nread 12\n"));
    loud.begin().await.expect("a cursor");
    let lines = loud.alarming_logs().await.expect("read");
    assert_eq!(lines.len(), 3, "{lines:?}");
    assert_eq!(lines[0], "controller-0: panic: tocommit is out of range");

    for broken in [Reply::ok(""), Reply::ok("panic: tocommit\n"), Reply::exit(1, "read 0\n", "no journal files")] {
        let vms = logs(broken);
        vms.begin().await.expect("a cursor");
        assert!(vms.alarming_logs().await.is_err());
    }
    let (empty, _) = vms(FakeGuests::new().on("--show-cursor", Reply::exit(1, "", "")));
    assert!(empty.begin().await.is_err(), "a journal without a line of etcd");
}
