//! Changes to a single node: clock, files, units, certificates, invalid answers, and no connection.

use super::{Row, down, no_systemd, restarted};
use crate::tests::{Cluster, active, node};
use ktcw_adapters::ssh::GuestError;
use ktcw_adapters::ssh::systemd::{Unit, Units};
use std::time::Duration;

pub(super) const CHANGES: &[Row] = &[
    // VMs
    ("a clock is ahead", |c| c.ahead_ms.extend([(node("worker-1"), 1001)]), &["fail clock.offset worker-1"]),
    ("a clock is behind", |c| c.ahead_ms.extend([(node("controller-0"), -5000)]), &["fail clock.offset controller-0"]),
    ("time synchronization was stopped", |c| time_daemon(c, "inactive", 40_000_000), &["fail clock.offset worker-1"]),
    ("time synchronization is running", |c| time_daemon(c, "active", 40_000_000), &[]),
    ("time synchronization was never started", |c| time_daemon(c, "inactive", 0), &[]),
    ("the clock cannot be read", |c| c.instead("worker-0 clock", "date: not found\n"), &["unknown clock.offset worker-0"]),
    (
        "a key is readable by others",
        |c| {
            c.edit(
                "controller-1 probe",
                "files",
                "8180 0 0 42 /etc/etcd/pki/peer-key.pem",
                "81a4 0 0 42 /etc/etcd/pki/peer-key.pem",
            )
        },
        &["fail files.secret controller-1"],
    ),
    (
        "a kubeconfig belongs to another user",
        |c| {
            c.edit(
                "worker-1 probe",
                "files",
                "8180 0 0 42 /etc/kubernetes/kubelet.kubeconfig",
                "8180 1000 0 42 /etc/kubernetes/kubelet.kubeconfig",
            )
        },
        &["fail files.secret worker-1"],
    ),
    (
        "an unplanned key is readable by others",
        |c| {
            c.edit(
                "controller-1 probe",
                "files",
                "81a4 0 0 42 /etc/hosts",
                "81a4 0 0 42 /etc/hosts\n81a4 0 0 9 /etc/etcd/pki/old-key.pem",
            )
        },
        &["fail files.secret controller-1"],
    ),
    (
        "a file is missing",
        |c| {
            c.edit(
                "worker-0 probe",
                "files",
                "81a4 0 0 42 /etc/hosts\n",
                "stat: cannot statx '/etc/hosts': No such file or directory\n",
            )
        },
        &["fail files.seed worker-0"],
    ),
    (
        "a key is missing",
        |c| c.edit("controller-1 probe", "files", "8180 0 0 42 /etc/etcd/pki/peer-key.pem\n", ""),
        &["fail files.seed controller-1", "unknown files.secret controller-1"],
    ),
    (
        "a file is empty",
        |c| c.edit("worker-0 probe", "files", "81a4 0 0 42 /etc/hosts", "81a4 0 0 0 /etc/hosts"),
        &["fail files.seed worker-0"],
    ),
    (
        "the volume disk is not mounted",
        |c| c.edit("worker-0 probe", "volume-disk", "/dev/mapper/volumes", "tmpfs"),
        &["fail disk.volumes worker-0"],
    ),
    ("a unit was stopped", |c| down(c, "controller-1", "kube-scheduler"), &["fail unit.kube-scheduler controller-1"]),
    ("a unit keeps restarting", |c| restarted(c, 7, 298), &["fail unit.kubelet worker-0"]),
    ("a unit restarted just now", |c| restarted(c, 1, 298), &["unknown unit.kubelet worker-0"]),
    ("a unit restarts every minute and is running now", |c| restarted(c, 7, 263), &[]),
    ("a unit restarted long ago", |c| restarted(c, 7, 40), &[]),
    (
        "a unit is unknown to systemd",
        |c| {
            down(c, "worker-0", "kube-proxy");
            c.unit("worker-0", "kube-proxy.service").load = "not-found".to_owned();
        },
        &["fail unit.kube-proxy worker-0"],
    ),
    (
        "an unplanned unit failed",
        |c| add_unit(c, "worker-0", "x.service", Unit { active: "failed".to_owned(), ..active("failed") }),
        &["fail units.failed worker-0"],
    ),
    (
        "cloud-init had errors",
        |c| c.edit("worker-0 probe", "state", r#""errors":[]"#, r#""errors":["('write_files', ValueError())"]"#),
        &["fail boot.finished worker-0"],
    ),
    (
        "cloud-init has not finished",
        |c| c.edit("worker-0 probe", "state", "/run/cloud-init/result.json:", "grep: /run/cloud-init/result.json: No such file"),
        &["fail boot.finished worker-0"],
    ),
    (
        "the node is still booting",
        |c| c.unit("worker-0", "multi-user.target").active = "inactive".to_owned(),
        &["fail boot.finished worker-0"],
    ),
    (
        "the hostname is wrong",
        |c| c.edit("worker-0 probe", "state", "hostname:worker-0", "hostname:worker-1"),
        &["fail boot.finished worker-0"],
    ),
    // certificates
    (
        "a certificate expired",
        |c| c.edit("controller-2 probe", "certs", ":etcd-peer@controller-2", ":etcd-peer@controller-2 EXPIRED"),
        &["fail certs.node controller-2"],
    ),
    (
        "a certificate is missing",
        |c| c.edit("controller-2 probe", "certs", "/etc/etcd/pki/peer.pem:", "grep: /etc/etcd/pki/peer.pem:"),
        &["fail certs.node controller-2"],
    ),
    (
        "one node has a different CA certificate",
        |c| c.edit("worker-1 probe", "certs", ":kubernetes-ca", ":mallory-ca"),
        &["fail certs.node worker-1", "fail certs.ca"],
    ),
    (
        "one node returns no certificates",
        |c| c.drop_section("worker-1 probe", "certs"),
        &["unknown certs.node worker-1", "unknown certs.ca"],
    ),
    // invalid answers
    (
        "another service answers on the etcd port",
        |c| {
            c.edit("controller-0 web", "etcd", "{\"header\"", "<html>");
            c.edit("controller-0 web", "etcd-write", "{\"header\"", "<html>");
        },
        &[
            "fail etcd.status controller-0",
            "unknown etcd.members",
            "unknown etcd.learners",
            "unknown etcd.leader",
            "fail etcd.write controller-0",
            "fail etcd.read controller-0",
            "unknown etcd.hash",
            "unknown etcd.alarms",
        ],
    ),
    (
        "a node cannot query its own etcd member",
        |c| c.drop_section("controller-0 web", "etcd"),
        &[
            "unknown etcd.status controller-0",
            "unknown etcd.members",
            "unknown etcd.learners",
            "unknown etcd.leader",
            "unknown etcd.hash",
            "unknown etcd.alarms",
        ],
    ),
    ("systemd does not answer", |c| drop(c.units.insert(node("worker-0"), Err(no_systemd("worker-0")))), WORKER_0_UNITS),
    ("systemd returns no units", |c| drop(c.units.insert(node("worker-0"), Ok(Units::new()))), WORKER_0_UNITS),
    ("a section is missing", |c| c.drop_section("worker-0 probe", "files"), WORKER_0_FILES),
    ("the command of a section timed out", |c| c.exit("worker-0 probe", "files", 124, ""), WORKER_0_FILES),
    (
        "a section has invalid content",
        |c| c.exit("worker-0 probe", "files", 0, "\u{fffd}\u{fffd} no files here\n=\n\n\n="),
        WORKER_0_FILES,
    ),
    (
        "a section is too long",
        |c| c.exit("worker-0 probe", "files", 0, &"81a4 0 0 42 /etc/hosts\n".repeat(100_000)),
        WORKER_0_FILES,
    ),
    ("the probe output is empty", |c| c.instead("worker-0 probe", ""), WORKER_0_ALL),
    ("the probe output is invalid", |c| c.instead("worker-0 probe", [0xff; 5000]), WORKER_0_ALL),
    ("the probe output is too long", |c| c.instead("worker-0 probe", vec![b'x'; 6 << 20]), WORKER_0_ALL),
    (
        "the probe hangs",
        |c| {
            let error =
                GuestError::Deadline { node: node("worker-0"), command: "bash -s".to_owned(), after: Duration::from_secs(30) };
            c.instead.insert("worker-0 probe".to_owned(), Err(error));
        },
        WORKER_0_ALL,
    ),
    (
        "one API server does not answer",
        |c| c.drop_section("controller-0 web", "api"),
        // The others return the same data.
        &[],
    ),
    (
        "no API server answers",
        |c| (0..3).for_each(|i| c.drop_section(&format!("controller-{i} web"), "api")),
        &[
            "unknown lease.kube-controller-manager",
            "unknown lease.kube-scheduler",
            "unknown workers.ready worker-0",
            "unknown pods.witness worker-0",
            "unknown pods.logs worker-0",
            "unknown pods.exec worker-0",
            "unknown pods.from-apiserver worker-0",
            "unknown pods.network worker-0",
            "unknown pods.service worker-0",
            "unknown pods.dns worker-0",
            "unknown workers.ready worker-1",
            "unknown pods.witness worker-1",
            "unknown pods.logs worker-1",
            "unknown pods.exec worker-1",
            "unknown pods.from-apiserver worker-1",
            "unknown pods.network worker-1",
            "unknown pods.service worker-1",
            "unknown pods.dns worker-1",
            "unknown addon.storage",
            "unknown addon.metrics",
            "unknown addon.network-policies",
            "unknown addon.load-balancer",
            "unknown workers.expected",
        ],
    ),
    // unreachable nodes
    (
        "a worker's host key is wrong",
        |c| {
            let error = GuestError::HostKey {
                node: node("worker-0"),
                addr: "192.168.77.101:22".to_owned(),
                seen: "SHA256:seen".to_owned(),
                pinned: "SHA256:pinned".to_owned(),
            };
            c.instead.insert("worker-0 clock".to_owned(), Err(error));
        },
        &worker_0_unreachable("fail ssh.host-key worker-0"),
    ),
    ("a worker is unreachable", |c| c.dead("worker-0"), &worker_0_unreachable("fail ssh.reachable worker-0")),
];

/// `first`, and everything that needs SSH access to worker-0. (Its pod is tested through the API servers, and still answers.)
const fn worker_0_unreachable(first: &'static str) -> [&'static str; 14] {
    let mut all = [first; 14];
    all[1] = "unknown clock.offset worker-0";
    all[2] = "unknown apiserver.reach worker-0";
    all[3] = "unknown units.failed worker-0";
    let mut i = 0;
    while i < WORKER_0_ALL.len() {
        all[i + 4] = WORKER_0_ALL[i];
        i += 1;
    }
    all
}

const WORKER_0_UNITS: &[&str] = &[
    "unknown boot.finished worker-0",
    "unknown units.failed worker-0",
    "unknown unit.containerd worker-0",
    "unknown unit.ktcw-pod-egress worker-0",
    "unknown unit.kubelet worker-0",
    "unknown unit.kube-proxy worker-0",
];

const WORKER_0_FILES: &[&str] = &["unknown files.seed worker-0", "unknown files.secret worker-0"];

/// All checks that need the probe. This includes the unit checks, because the probe reports the node's uptime.
const WORKER_0_ALL: &[&str] = &[
    "unknown boot.finished worker-0",
    "unknown unit.containerd worker-0",
    "unknown unit.ktcw-pod-egress worker-0",
    "unknown unit.kubelet worker-0",
    "unknown unit.kube-proxy worker-0",
    "unknown files.seed worker-0",
    "unknown files.secret worker-0",
    "unknown disk.volumes worker-0",
    "unknown certs.node worker-0",
    "unknown certs.ca",
];

/// Sets the state of worker-1's time daemon, which is not a unit of the plan.
fn time_daemon(c: &mut Cluster, state: &str, since_us: u64) {
    add_unit(c, "worker-1", "systemd-timesyncd.service", Unit { active: state.to_owned(), since_us, ..active("") });
}

fn add_unit(c: &mut Cluster, on: &str, name: &str, unit: Unit) {
    c.units.get_mut(&node(on)).expect(on).as_mut().expect("an answer").insert(name.to_owned(), unit);
}
