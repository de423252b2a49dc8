//! The commands that inspect or connect to a running cluster, the program's guided tour, and docs/look-inside.md.

use crate::support::kernel_crashes::healthy;
use crate::support::rig::{PROGRAM, Rig, artefacts, command, command_with, eventually, step};
use ktcw_adapters::ssh::quote;
use ktcw_engine::Reason;
use ktcw_engine::observe::node_memory::Memory;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::time::Duration;

pub(crate) fn kubectl_and_etcdctl_reach_the_cluster(cluster: &Rig) {
    let nodes = cluster.run(&["kubectl", "get", "nodes", "-o", "json"]).exits(0).json();
    let names: Vec<&str> =
        nodes["items"].as_array().expect("items").iter().filter_map(|n| n["metadata"]["name"].as_str()).collect();
    assert_eq!(names, cluster.workers());
    let members = cluster.run(&["etcdctl", "member", "list", "-w", "json"]).exits(0).json();
    assert_eq!(members["members"].as_array().map(Vec::len), Some(cluster.controllers().len()));
    cluster.run(&["etcdctl", "endpoint", "health"]).exits(0);
}

pub(crate) fn status_names_leaders_and_lease_holders(cluster: &Rig) {
    let status = cluster.run(&["status", "-o", "json"]).exits(0).json();
    let is_controller = |holder: &Value| holder.as_str().is_some_and(|holder| holder.starts_with("controller-"));
    assert!(is_controller(&status["vip_holder"]), "{status}");
    for lease in ["kube-controller-manager", "kube-scheduler"] {
        assert!(is_controller(&status["leases"][lease]), "{status}");
    }
    assert!(status["nodes"].as_array().expect("nodes").iter().any(|node| node["etcd"]["leader"] == true), "{status}");
    cluster.run(&["status"]).exits(0).mentions("controller-0");
    cluster.run(&["list"]).exits(0).mentions(cluster.cluster);
}

pub(crate) fn logs_are_merged_by_time_and_can_be_followed(cluster: &Rig) {
    let logs = cluster.run(&["logs", "etcd", "-n", "20"]).exits(0).out;
    for node in cluster.controllers() {
        assert!(logs.contains(node), "{node} is missing in\n{logs}");
    }
    let times: Vec<&str> = logs.lines().map(|line| &line[..12]).collect();
    assert!(times.is_sorted(), "{logs}");
    cluster.run(&["logs", "worker-0", "kubelet", "-n", "5"]).exits(0).mentions("worker-0");
    cluster.run(&["logs", "nothing"]).exits(2).mentions("kube-scheduler");
    cluster
        .run(&["logs", "etcd", "-f", "--since", "nonsense"])
        .exits(1)
        .mentions(last_controller(cluster))
        .mentions("journalctl");

    let mut follow =
        cluster.command(&["logs", "controller-0", "-f", "-n", "1"]).stdout(Stdio::piped()).spawn().expect("logs starts");
    let mut lines = BufReader::new(follow.stdout.take().expect("piped")).lines();
    lines.next().expect("the newest line").expect("text");
    cluster.on("controller-0", "logger ktcw-is-followed");
    assert!(lines.take(500).any(|line| line.expect("text").contains("ktcw-is-followed")), "logs -f missed a new line");
    follow.kill().expect("kill logs");
    follow.wait().expect("it ends");
}

pub(crate) fn certificates_are_listed_and_a_kubeconfig_is_merged(cluster: &Rig) {
    cluster.run(&["certs", "check"]).exits(0).mentions(&format!("etcd-peer@{}", last_controller(cluster))).mentions("etcd-admin");
    cluster.run(&["certs"]).exits(0).mentions("kube-apiserver@controller-0");
    cluster.run(&["certs", "list"]).exits(0).mentions("kube-apiserver@controller-0");
    cluster.run(&["kubeconfig"]).exits(0).mentions("current-context");
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("config");
    let environment = [("KUBECONFIG", file.display().to_string())];
    let merged = command_with("ktcw-vm", &["kubeconfig", "-c", cluster.cluster, "--merge"], &environment).exits(0);
    assert!(merged.out.contains(&format!("ktcw-{}", cluster.cluster)), "{}", merged.out);
    assert_eq!(std::fs::metadata(&file).expect("written").permissions().mode() & 0o777, 0o600);
}

pub(crate) fn ssh_returns_the_exit_code_and_plan_shows_the_files_of_nodes(cluster: &Rig) {
    assert_eq!(cluster.on("worker-0", "hostname"), "worker-0");
    cluster.run(&["ssh", "controller-0", "--", "exit 7"]).exits(7);
    cluster.run(&["ssh", "controller-9", "--", "true"]).exits(2).mentions("controller-0");
    cluster
        .run(&["plan", "--show", "controller-0:/etc/containers/systemd/etcd.container"])
        .exits(0)
        .mentions("--initial-cluster=");
    let planned = cluster.run(&["plan", "--show", "worker-0:/etc/kubernetes/kubelet.yaml"]).exits(0).out;
    assert_eq!(cluster.on("worker-0", "cat /etc/kubernetes/kubelet.yaml").trim(), planned.trim());
}

pub(crate) fn the_proxy_forwards_to_the_api(cluster: &Rig) {
    let mut proxy = cluster.command(&["proxy"]).stdout(Stdio::piped()).spawn().expect("proxy starts");
    let mut ready_line = String::new();
    BufReader::new(proxy.stdout.take().expect("piped")).read_line(&mut ready_line).expect("a line");
    let ca = cluster.dir().join("ca.pem").display().to_string();
    let answer = command("curl", &["--silent", "--show-error", "--cacert", &ca, "https://127.0.0.1:6443/"]);
    proxy.kill().expect("kill the proxy");
    proxy.wait().expect("it ends");
    let answer = answer.exits(0).json();
    assert_eq!((&answer["code"], &answer["reason"]), (&403.into(), &"Forbidden".into()), "{ready_line}");
}

/// The serial console needs no network: Enter shows root's prompt, commands run, Ctrl-] ends it.
pub(crate) fn the_console_opens_a_root_shell(cluster: &Rig) {
    let mut console = cluster
        .command(&["console", "worker-0"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .expect("console starts");
    let mut input = console.stdin.take().expect("piped");
    let mut output = console.stdout.take().expect("piped");
    let text = Arc::new(Mutex::new(String::new()));
    let received = text.clone();
    let reader = std::thread::spawn(move || {
        let mut buffer = [0; 4096];
        while let Ok(n @ 1..) = output.read(&mut buffer) {
            received.lock().expect("not poisoned").push_str(&String::from_utf8_lossy(&buffer[..n]));
        }
    });
    let shows = |part: &str| text.lock().expect("not poisoned").contains(part);
    eventually("a prompt", Duration::from_secs(60), || {
        input.write_all(b"\r").and_then(|()| input.flush()).expect("written");
        shows("root@worker-0")
    });
    // The console echoes the command, so look for a result that the command's text does not contain.
    input.write_all(b"echo $((6 * 7))-ktcw\r").and_then(|()| input.flush()).expect("written");
    eventually("a result", Duration::from_secs(30), || shows("42-ktcw"));
    input.write_all(&[0x1d]).and_then(|()| input.flush()).expect("written");
    assert!(console.wait().expect("it ends").success());
    reader.join().expect("it reads to the end");
}

/// `ktcw-vm tour` without waiting for Enter. With several members, one of its steps moves etcd's leadership.
pub(crate) fn the_guided_tour_succeeds(cluster: &Rig) {
    cluster.refuses(&["tour"], Reason::NeedsTerminal).exits(2).mentions("--yes");
    let tour = cluster.run(&["tour", "--yes"]).exits(0);
    assert_eq!(format!("{}{}", tour.out, tour.err).contains("Leadership transferred"), cluster.controllers().len() > 1);
    let state_dir = cluster.dir().display().to_string();
    let lines = tour.out.lines().chain(tour.err.lines()).filter(|line| !line.contains(&state_dir));
    assert_eq!(lines.filter(|line| line.chars().count() > 100).collect::<Vec<_>>(), [""; 0], "too wide for a projector");
    step(&format!("the tour took {:.1} s", tour.took.as_secs_f64()));
    healthy(cluster);
}

/// The programs in the hyperkube image, as docs/look-inside.md lists them.
const PROGRAMS: &str = "kube-apiserver\nkube-controller-manager\nkube-proxy\nkube-scheduler\nkubectl\nkubelet\n";

/// Runs the commands of docs/look-inside.md in one shell. All of them succeed, and the request without a certificate is refused.
pub(crate) fn the_commands_of_look_inside_work(cluster: &Rig) {
    let page = include_str!("../../../docs/look-inside.md");
    let commands: Vec<&str> = page.lines().filter_map(|line| line.strip_prefix("$ ")).collect();
    assert!(commands.len() >= 15, "{commands:?}");
    let bin = std::path::Path::new(PROGRAM).parent().expect("a directory").display().to_string();
    let directory = tempfile::tempdir().expect("a directory");
    let mut script =
        format!("set -em\nexport KTCW_CLUSTER={} PATH={bin}:$PATH\ncd {}\n", cluster.cluster, directory.path().display());
    for line in &commands {
        script.push_str(&format!("echo {}\n{line}\n", quote(&format!("### {line}"))));
    }
    let limit = (300 * cluster.dilation()).to_string();
    let ran = command("timeout", &[&limit, "bash", "-c", &script]).exits(0);
    step(&format!("{} commands in {:.1} s", commands.len(), ran.took.as_secs_f64()));
    for part in [
        " started ",
        "/registry/",
        "kind: Namespace",
        "+ data.color",
        "the key key1",
        "Settled after",
        "is elected leader",
        "\"code\": 403",
        "\"APIVersions\"",
        "--leader-elect",
        PROGRAMS,
    ] {
        assert!(ran.out.contains(part), "{part} is not in\n{}", ran.out);
    }
    // In the table of `endpoint status` one member is the leader: IS LEADER is the first boolean column.
    let leads = |line: &&str| line.split_whitespace().find(|word| ["true", "false"].contains(word)) == Some("true");
    assert_eq!(ran.out.lines().filter(|line| line.contains(":2379")).filter(leads).count(), 1, "{}", ran.out);
    std::fs::write(artefacts().join("tour.txt"), &ran.out).expect("kept");
}

pub(crate) fn a_node_that_is_low_on_memory_is_reported(cluster: &Rig) {
    assert_eq!(cluster.status()["warnings"], json!([]));
    // Leaves 16 % available. ramfs is never swapped out, but other memory is, so the first ballast may not be enough.
    let excess =
        "awk '/^MemTotal/ { floor = $2 * 0.16 } /^MemAvailable/ { print ($2 > floor ? int($2 - floor) : 0) }' /proc/meminfo";
    cluster.on("worker-0", "mount -t ramfs ballast /mnt");
    eventually("at most 17 % stay available", Duration::from_secs(60), || {
        let added =
            cluster.on("worker-0", &format!("kib=$({excess}) && head -c ${{kib}}K /dev/zero >>/mnt/ballast && echo $kib"));
        step(&format!("added {added} KiB"));
        added.parse::<u64>().expect("a number") < 10_000
    });
    let warnings = cluster.status()["warnings"].to_string();
    assert!(warnings.contains("worker-0") && warnings.contains("--worker-mem 2048"), "{warnings}");
    let top = cluster.run_json(&["top"]).exits(0).json();
    let worker = top["nodes"].as_array().expect("nodes").iter().find(|node| node["name"] == "worker-0").expect("worker-0");
    let mib = |key: &str| worker["memory"][key].as_u64().expect("MiB");
    assert!(Memory { total_mib: mib("total_mib"), available_mib: mib("available_mib"), swap_mib: 0 }.is_low(), "{worker}");
    cluster.run(&["doctor", "--running"]).exits(0).mentions("--worker-mem 2048");
    cluster.on("worker-0", "umount /mnt");
    healthy(cluster);
}

fn last_controller(cluster: &Rig) -> &'static str {
    cluster.controllers().last().expect("a controller")
}
