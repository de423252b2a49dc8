//! Failures outside of drills: `verify` reports them, the API stays reachable, and `up` repairs them.

use crate::support::kernel_crashes::healthy;
use crate::support::rig::{Rig, curl, eventually, host_time, keep, step, virsh};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The API must answer again within ten seconds of cluster time after a controller lost power, also on a slow host.
fn longest_outage() -> Duration {
    host_time(Duration::from_secs(10))
}

pub(crate) fn verify_names_stopped_units_and_up_starts_them(cluster: &Rig) {
    // Without ktcw-apiserver-ready, the virtual IP would stay on a controller whose API server is down.
    cluster.on("controller-0", "systemctl stop kube-scheduler ktcw-apiserver-ready");
    let (code, bad) = cluster.not_passing();
    assert_eq!(code, 3);
    for unit in ["kube-scheduler", "ktcw-apiserver-ready"] {
        assert!(bad.contains(&format!("unit.{unit} controller-0 fail")), "{bad:?}");
    }
    assert!(!bad.iter().any(|line| line.contains("etcd")), "{bad:?}");
    cluster.up(&[]).exits(0);
    healthy(cluster);
}

pub(crate) fn verify_names_a_wrong_host_key(cluster: &Rig) {
    let pinned = cluster.dir().join("ssh/host-worker-0.pub");
    let right = std::fs::read(&pinned).expect("the pinned key");
    let other = std::fs::read(cluster.dir().join("ssh/host-controller-0.pub")).expect("another key");
    std::fs::write(&pinned, other).expect("replaced");
    let (code, bad) = cluster.not_passing();
    std::fs::write(&pinned, right).expect("put back");
    assert_eq!(code, 3);
    assert!(bad.iter().any(|line| line == "ssh.host-key worker-0 fail"), "{bad:?}");
    healthy(cluster);
}

pub(crate) fn verify_names_a_removed_etcd_member(cluster: &Rig) {
    let members = cluster.run(&["etcdctl", "member", "list", "-w", "simple"]).exits(0).out;
    let line = members.lines().find(|line| line.contains("controller-2")).expect("controller-2 is a member");
    let id = line.split(',').next().expect("an ID");
    // etcd refuses while a peer has been connected for less than 5 s (HealthInterval), as after a restore.
    eventually("etcd removes the member", Duration::from_secs(30), || {
        let removal = cluster.run(&["etcdctl", "member", "remove", id]);
        assert!(removal.code == 0 || removal.err.contains("unhealthy cluster"), "{}", removal.err);
        removal.code == 0
    });
    let (code, bad) = cluster.not_passing();
    assert_eq!(code, 3);
    assert!(bad.contains(&"etcd.members - fail".to_owned()), "{bad:?}");
}

pub(crate) fn the_virtual_address_leaves_a_stopped_api_server(cluster: &Rig) {
    let holder = holder(cluster);
    let begin = Instant::now();
    // A stopped API server takes a while to shut down, and keepalived checks it twice before it moves the address. The plan's
    // timers alone allow 1.5 times as long as after a power failure.
    let outage = std::thread::scope(|scope| {
        let stop = scope.spawn(|| cluster.on(&holder, "systemctl stop kube-apiserver"));
        answers_again(cluster, begin, longest_outage() * 3 / 2, || stop.is_finished())
    });
    let now = self::holder(cluster);
    step(&format!("the address moved from {holder} to {now}, the API answers after {:.1} s", outage.as_secs_f64()));
    assert_ne!(now, holder);
    cluster.up(&[]).exits(0);
    healthy(cluster);
}

pub(crate) fn the_api_survives_a_power_failure_of_the_controller_with_the_virtual_address(cluster: &Rig) {
    let holder = holder(cluster);
    power_failure(cluster, &holder);
    healthy(cluster);
}

/// The same for each controller in turn.
pub(crate) fn any_controller_may_lose_power(cluster: &Rig) {
    let outages: BTreeMap<&str, u64> =
        cluster.controllers().into_iter().map(|node| (node, power_failure(cluster, node).as_millis() as u64)).collect();
    let json = serde_json::to_string_pretty(&outages).expect("JSON");
    keep("power-off.json", &json);
}

/// Powers a VM off and starts it again with `up`. Returns how long the API was unavailable.
fn power_failure(cluster: &Rig, node: &str) -> Duration {
    let holder = holder(cluster);
    let begin = Instant::now();
    virsh(&["destroy", &format!("{}-{node}", cluster.cluster)]).exits(0);
    let outage = answers_again(cluster, begin, longest_outage(), || true);
    step(&format!("{node} off (the address was on {holder}): the API answers after {:.1} s", outage.as_secs_f64()));
    let back = cluster.up(&["--timings"]).exits(0);
    step(back.out.split("VMs\n  pass").next().unwrap_or_default());
    let cycles = cluster.on(node, "journalctl -b -q --grep 'ordering cycle' || true");
    assert_eq!(cycles, "", "{node}: systemd dropped jobs at boot");
    step(&format!("{node} is back and verified after {:.1} s", back.took.as_secs_f64()));
    outage
}

/// Polls the API through the virtual IP, as a client would, until it answers three times in a row on new connections. A single
/// answer may come from a server that is shutting down. Keeps polling until the action that causes the outage is `done`. Returns
/// the time from `begin` until the API was back.
fn answers_again(cluster: &Rig, begin: Instant, longest: Duration, done: impl Fn() -> bool) -> Duration {
    // systemd's time limit for stopping a unit.
    const STOPPING: Duration = Duration::from_secs(20);
    let ca = cluster.dir().join("pki/ca/kubernetes-ca.pem").display().to_string();
    let url = format!("https://{}:6443/readyz", cluster.vip());
    let mut in_a_row = 0;
    let mut back = Duration::ZERO;
    let mut last = String::new();
    eventually("the API answers through the virtual address", longest + STOPPING, || {
        let done = done();
        let answer = curl(1, &["--cacert", &ca, &url]);
        in_a_row = if answer.out == "ok" { in_a_row + 1 } else { 0 };
        if in_a_row == 3 {
            back = begin.elapsed();
        }
        let text = format!("{}{}", answer.out, answer.err).lines().next().unwrap_or_default().to_owned();
        if text != last {
            step(&format!("{:5.1} s: {text}", begin.elapsed().as_secs_f64()));
            last = text;
        }
        in_a_row >= 3 && done
    });
    assert!(back < longest, "the API answered only after {back:?}");
    back
}

fn holder(cluster: &Rig) -> String {
    let mut holder = None;
    eventually("one controller has the virtual address", Duration::from_secs(30), || {
        // Empty: no controller has it; null: not all of them answered.
        let status = cluster.run(&["status", "-o", "json"]).exits(0).json();
        holder = status["vip_holder"].as_str().filter(|holder| !holder.is_empty()).map(str::to_owned);
        holder.is_some()
    });
    holder.expect("a holder was found")
}
