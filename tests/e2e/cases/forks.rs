//! Forks beside their original and without it, many at once, and killed.

use crate::support::clocks::clocks_are_right;
use crate::support::identities::{all_differ, lease_holders, of_vms};
use crate::support::kernel_crashes::healthy;
use crate::support::random::{drawn_since_restore, have_nothing_in_common, start_drawing};
use crate::support::rig::{Rig, command, eventually, libvirt_names, program, step, virsh};
use crate::support::running_drill::CONTROLLERS;
use crate::support::writer::{get, put};
use ktcw_engine::Reason;
use serde_json::Value;
use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::time::Duration;

/// A second cluster from the snapshot: the same addresses, no packet between the two, and both healthy.
pub(crate) fn a_fork_runs_beside_the_first_cluster(rig: &Rig) {
    put(rig, "lab", "before");
    rig.run(&["snapshot", "save", "one"]).exits(0);
    let fork = Rig::native("lab2");
    let made = rig.run(&["snapshot", "fork", "one", "--as", "lab2"]).exits(0);
    step(&format!("forked, started and verified in {:.1} s", made.took.as_secs_f64()));
    assert_eq!(get(&fork, "lab"), "before", "as the snapshot has it");
    put(&fork, "lab", "of the fork");
    put(rig, "lab", "of the first");
    assert_eq!((get(rig, "lab"), get(&fork, "lab")), ("of the first".into(), "of the fork".into()));
    all_differ([of_vms(rig, &CONTROLLERS), of_vms(&fork, &CONTROLLERS)].concat());
    let timeout = Duration::from_secs(120);
    let both = std::thread::scope(|scope| {
        let await_healthy = |rig| scope.spawn(move || eventually("verify is green", timeout, || Rig::not_passing(rig).0 == 0));
        [await_healthy(rig), await_healthy(&fork)].map(|thread| thread.join().expect("it becomes healthy"))
    });
    step(&format!("both verify green, after {:.1} and {:.1} s", both[0].as_secs_f64(), both[1].as_secs_f64()));
    let xml = virsh(&["net-dumpxml", "ktcw-lab2"]).exits(0).out;
    assert!(!xml.contains("<ip ") && !xml.contains("<forward"), "the host has no address on it: {xml}");
    rig.refuses(&["snapshot", "fork", "one", "--as", "lab2"], Reason::AlreadyExists).exits(2).mentions("lab2");
    rig.refuses(&["snapshot", "fork", "two", "--as", "lab3"], Reason::NotFound).exits(2).mentions("two");
    fork.refuses(&["kubeconfig", "--merge"], Reason::IsFork).exits(1);
    doctor_examines_the_right_cluster(rig, &fork);
    fork.run(&["stop"]).exits(0);
    fork.run(&["start"]).exits(0);
    assert_eq!(get(&fork, "lab"), "of the fork");
    fork.run(&["down", "--yes"]).exits(0);
    assert!(!command("ip", &["netns", "list"]).exits(0).out.contains("ktcw-lab2"));
    assert_eq!(get(rig, "lab"), "of the first", "the original is unchanged");
}

/// The original has the same addresses, so `doctor` could examine the wrong cluster.
fn doctor_examines_the_right_cluster(rig: &Rig, fork: &Rig) {
    fork.on("controller-1", "systemctl stop etcd");
    let diagnose = |rig: &Rig| {
        let ran = rig.run(&["doctor", "--running", "--format", "json"]);
        let lines = ran.json();
        let of_etcd = |line: &&Value| line["node"] == "controller-1" && line["state"] == "fail";
        (ran.code, lines.as_array().expect("lines").iter().filter(of_etcd).count())
    };
    let (code, failed) = diagnose(fork);
    assert!(code == 3 && failed > 0, "a member of the fork is down: {code}, {failed} lines");
    assert_eq!(diagnose(rig).1, 0, "no member of the original is down");
    fork.on("controller-1", "systemctl start etcd");
}

pub(crate) fn two_forks_draw_different_random_numbers() {
    let clusters = ["dice", "dice-1", "dice-2"].map(Rig::native);
    let [original, forks @ ..] = &clusters;
    original.up(&["--etcd", "1", "--workers", "0"]).exits(0);
    start_drawing(original, &["controller-0"]);
    original.run(&["snapshot", "save", "one"]).exits(0);
    let [first, second] = forks.each_ref().map(|fork| {
        original.run(&["fork", "one", "--as", fork.cluster]).exits(0);
        drawn_since_restore(fork, &["controller-0"])
    });
    have_nothing_in_common(&first, &second);
}

pub(crate) fn up_installs_certificates_that_were_renewed_after_the_snapshot() {
    let clusters = ["renewed", "behind"].map(Rig::native);
    let [original, fork] = &clusters;
    let served =
        |rig: &Rig| rig.on("controller-0", "openssl s_client -connect 127.0.0.1:6443 </dev/null | openssl x509 -noout -serial");
    original.up_with_golden(&["--etcd", "1", "--workers", "0"]).exits(0);
    let old = served(original);
    original.run(&["certs", "renew"]).exits(0);
    let new = served(original);
    assert_ne!(new, old);
    for (words, rig) in [(&["fork", "golden", "--as", "behind"][..], fork), (&["snapshot", "restore", "golden"], original)] {
        original.run(words).exits(0).mentions(&format!("ktcw-vm up -c {}", rig.cluster));
        assert_eq!(served(rig), old);
        rig.up(&[]).exits(0);
        assert_eq!(served(rig), new);
    }
}

pub(crate) fn many_forks_are_independent_and_leave_nothing() {
    let clusters = ["class", "student-1", "student-2", "booted"].map(Rig::native);
    let [class, first, second, booted] = &clusters;
    class.up_with_room(2, &["--etcd", "1", "--workers", "0"]).exits(0);
    let before = libvirt_names();

    step("two runs at once, and one that is killed");
    std::thread::scope(|scope| {
        for code in [0, 7] {
            let script = format!("kubectl create configmap only-once && ktcw-vm verify && exit {code}");
            scope.spawn(move || class.run(&["run", "--", "sh", "-c", &script]).exits(code));
        }
    });
    assert_eq!(libvirt_names(), before);
    class.refuses(&["run", "--", "no-such-program"], Reason::NotFound).exits(2).mentions("no-such-program");
    class.interrupted_at(&["run", "--", "sh", "-c", "echo started >&2; exec sleep 600"], "started");
    assert_eq!(libvirt_names(), before, "an interrupted run waits for the cleanup");
    for moment in ["copying snapshot", "resuming"] {
        class.killed_at(&["run", "--", "true"], moment);
        eventually("the fork of a killed run is deleted", Duration::from_secs(60), || {
            let listed = program(&["list"]);
            listed.code == 0 && !listed.out.contains("run-") && libvirt_names() == before
        });
    }

    step("a killed series is continued");
    let series = ["fork", "golden", "--count", "2", "--prefix", "student-"];
    class.killed_at(&series, "student-2: resuming");
    let rows = program(&["list", "--format", "json"]).exits(0).json();
    let incomplete: Vec<_> = rows.as_array().expect("rows").iter().filter(|row| row["incomplete"] == true).collect();
    assert!(matches!(incomplete[..], [row] if row["name"] == "student-2"), "{rows}");
    second.refuses(&["start"], Reason::Unfinished).exits(1).mentions("ktcw-vm down -c student-2");
    // Each new fork prints a line, so `json` would fail if the first one were created again.
    assert_eq!(class.run_json(&series).exits(0).mentions("student-1").json()["cluster"], "student-2");
    class.run(&["fork", "golden", "--as", "booted", "--boot"]).exits(0);
    all_differ(clusters.iter().flat_map(|rig| of_vms(rig, &["controller-0"])).collect());
    all_differ([lease_holders(class), lease_holders(booted)].concat());

    let config = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&config, "cluster = 'student-1'").expect("written");
    program(&["up", "--format", "json", "--config", &config.path().to_string_lossy()]).fails_with(Reason::IsFork).exits(2);

    step("the forks outlive the original");
    put(first, "owner", "first");
    class.run(&["down", "--yes"]).exits(0);
    for verb in ["stop", "start"] {
        first.run(&[verb]).exits(0);
    }
    assert_eq!((get(first, "owner"), get(second, "owner")), ("first".into(), String::new()));
    program(&["down", "--yes", "--prefix", "student-"]).exits(0);
    assert!(!libvirt_names().concat().contains("student-"));
    booted.verifies();
}

pub(crate) fn a_fork_continues_from_memory_with_its_own_identities(cluster: &Rig) {
    let fork = Rig::native("e2e-fork");
    let before = libvirt_names();
    let nodes = cluster.nodes();
    let forked = cluster.run(&["snapshot", "fork", "golden", "--as", fork.cluster, "--format", "json"]).exits(0);
    step(&format!("forked and verified in {:.1} s", forked.took.as_secs_f64()));
    assert_eq!(forked.json()["from_memory"], true);
    let started = |rig: &Rig| rig.on("controller-0", "systemctl show --value --property InvocationID ktcw-memory");
    let invocation = started(cluster);
    assert_ne!(invocation, "", "the unit has not run");
    assert_eq!(started(&fork), invocation, "the fork did not boot");

    all_differ([of_vms(cluster, &nodes), of_vms(&fork, &nodes)].concat());
    clocks_are_right(&fork, &nodes);
    step("podman accepts the new boot ID");
    fork.on("worker-0", "systemctl restart kube-proxy && podman exec kube-proxy true");
    step("the fork's addresses would lead to the original, so `open` forwards a port");
    fork.run(&["kubectl", "create", "service", "nodeport", "front", "--tcp", "80"]).exits(0);
    let mut open = fork.command(&["open", "front", "--format", "json"]).stdout(Stdio::piped()).spawn().expect("it starts");
    let first_event = BufReader::new(open.stdout.take().expect("piped")).lines().next().expect("a line").expect("text");
    open.kill().and_then(|()| open.wait()).expect("it ends");
    assert_eq!(serde_json::from_str::<Value>(&first_event).expect("JSON")["forwarded"], true);
    put(&fork, "owner", "fork");
    assert_eq!((get(&fork, "owner"), get(cluster, "owner")), ("fork".into(), String::new()));
    fork.run(&["down", "--yes"]).exits(0);
    assert_eq!(libvirt_names(), before);
    healthy(cluster);
}

pub(crate) fn run_gives_a_command_its_own_cluster_and_deletes_it(cluster: &Rig) {
    let before = libvirt_names();
    let script = "kubectl create configmap only-in-the-fork && kubectl get configmaps -o name";
    cluster.run(&["run", "--", "sh", "-c", script]).exits(0).mentions("configmap/only-in-the-fork");
    assert_eq!(libvirt_names(), before);
    assert!(!cluster.kubectl("get configmaps -o name").contains("only-in-the-fork"));
}

pub(crate) fn a_paused_fork_has_the_data_of_its_snapshot(cluster: &Rig) {
    let fork = Rig::native("e2e-fork");
    put(cluster, "later", "only in the original");
    cluster.run(&["fork", "golden", "--as", fork.cluster, "--paused"]).exits(0);
    assert_eq!(fork.status()["vms"], "paused");
    cluster.run(&["pause"]).exits(0);
    fork.run(&["resume"]).exits(0);
    assert_eq!(get(&fork, "later"), "");
    fork.run(&["down", "--yes"]).exits(0);
}
