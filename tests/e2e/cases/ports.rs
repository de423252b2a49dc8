//! Checks how each node's ports answer requests without a certificate, with a certificate from another CA, or in plain text.
//! Requests come from the host and from other nodes. Nodes must listen on exactly the planned ports.

use crate::support::rig::{Rig, command, step};
use Answer::{Closed, NoHandshake, Status};
use std::collections::BTreeSet;

/// Where a request comes from.
#[derive(Clone, Copy, PartialEq)]
enum From<'a> {
    Here,
    Node(&'a str),
}

/// The expected response.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Answer {
    /// The port is open, but the server aborts the TLS handshake without a valid client certificate.
    NoHandshake,
    /// The request is rejected with one of these HTTP status codes (`000`: no response).
    Status(&'static [&'static str]),
    /// The port is closed.
    Closed,
}

/// curl's exit codes for a failed connection and a timeout.
const NO_CONNECTION: [&str; 2] = ["7", "28"];

/// The ports that a controller may expose to the network.
const CONTROLLER_PORTS: [u16; 4] = [22, 2379, 2380, 6443];
/// The same for a worker.
pub(crate) const WORKER_PORTS: [u16; 2] = [22, 10250];
/// Ports that other Kubernetes setups often serve in plain text or without authentication. They must be closed here.
const CLOSED_PORTS: [u16; 7] = [2381, 8080, 10248, 10249, 10255, 10256, 10257];

pub(crate) fn nodes_listen_on_the_planned_ports_and_demand_a_certificate(rig: &Rig) {
    let nodes = nodes(rig);
    for (name, _) in &nodes {
        let planned: &[u16] = if controller(name) { &CONTROLLER_PORTS } else { &WORKER_PORTS };
        assert_eq!(listening(rig, name), planned.iter().copied().collect(), "the open ports of {name}");
    }
    for from in [From::Here, From::Node("worker-0"), From::Node("controller-0")] {
        let mut wanted = Vec::new();
        for (name, ip) in nodes.iter().filter(|(name, _)| from != From::Node(name)) {
            wanted.extend(CLOSED_PORTS.map(|port| (format!("http://{ip}:{port}/metrics"), Closed)));
            if controller(name) {
                for port in [2379, 2380] {
                    wanted.push((format!("https://{ip}:{port}/version"), NoHandshake));
                    wanted.push((format!("http://{ip}:{port}/version"), Status(&["000", "400"])));
                }
                wanted.push((format!("https://{ip}:6443/api/v1/secrets"), Status(&["401", "403"])));
                wanted.push((format!("http://{ip}:6443/api/v1/secrets"), Status(&["000", "400"])));
            } else {
                for path in ["pods", "metrics", "configz", "containerLogs/kube-system/coredns/coredns"] {
                    wanted.push((format!("https://{ip}:10250/{path}"), Status(&["401"])));
                }
                wanted.push((format!("http://{ip}:10250/pods"), Status(&["000", "400"])));
            }
        }
        let urls: Vec<&str> = wanted.iter().map(|(url, _)| url.as_str()).collect();
        let answers = ask(rig, from, &urls, "");
        for ((url, answer), (status, exit)) in wanted.iter().zip(&answers) {
            let about = format!("{url}: HTTP {status}, curl's exit {exit}, wanted {answer:?}");
            let connected = !NO_CONNECTION.contains(&exit.as_str());
            match answer {
                Closed => assert!(!connected, "{about}"),
                NoHandshake => assert!(connected && status == "000" && exit != "0", "{about}"),
                Status(accepted) => assert!(connected && accepted.contains(&status.as_str()), "{about}"),
            }
        }
        step(&format!("{} requests refused", answers.len()));
    }
}

/// etcd refuses a certificate from the Kubernetes CA, and accepts one from its own CA on the same port. Kubelets do the reverse.
pub(crate) fn certificates_of_another_authority_are_refused(rig: &Rig) {
    let nodes = nodes(rig);
    let identity = |id: &str| {
        let file = |end: &str| rig.dir().join("pki").join(format!("{id}{end}")).display().to_string();
        let cert = file(".pem");
        let key = file("-key.pem");
        assert!(std::path::Path::new(&key).exists(), "{key}");
        format!("--cert '{cert}' --key '{key}'")
    };
    let ip = &nodes[0].1;
    let etcd = format!("https://{ip}:2379/version");
    let kubelet = format!("https://{}:10250/healthz", nodes[nodes.len() - 1].1);
    let status = |url: &str, id: &str| ask(rig, From::Here, &[url], &identity(id)).remove(0);
    let (other, exit) = status(&etcd, "admin");
    assert!(other == "000" && exit != "0" && !NO_CONNECTION.contains(&exit.as_str()), "etcd must refuse admin: {other} {exit}");
    assert_eq!(status(&etcd, "etcd-admin"), ("200".to_owned(), "0".to_owned()), "etcd must accept etcd-admin");
    let (other, _) = status(&kubelet, "etcd-admin");
    assert_eq!(other, "401", "a kubelet must refuse etcd-admin");
    assert_eq!(status(&kubelet, "admin").0, "200", "a kubelet must accept admin");
}

/// sshd offers only public key authentication.
pub(crate) fn ssh_accepts_no_passwords(cluster: &Rig) {
    for (name, ip) in &nodes(cluster) {
        let root = format!("root@{ip}");
        let options = ["BatchMode=no", "NumberOfPasswordPrompts=0", "PubkeyAuthentication=no", "StrictHostKeyChecking=no"];
        let mut words: Vec<&str> = options.iter().flat_map(|option| ["-o", option]).collect();
        words.extend(["-o", "UserKnownHostsFile=/dev/null", "-o", "ConnectTimeout=10", "-F", "/dev/null", &root, "true"]);
        let ran = command("ssh", &words);
        assert!(ran.code == 255 && ran.err.contains("Permission denied (publickey)."), "{name}: {} {}", ran.code, ran.err);
    }
}

fn controller(name: &str) -> bool {
    name.starts_with("controller")
}

/// Names and addresses, in the plan's order: controllers first.
fn nodes(rig: &Rig) -> Vec<(String, String)> {
    let plan = rig.plan();
    let nodes = plan["nodes"].as_array().expect("nodes");
    let text = |node: &serde_json::Value, key: &str| node[key].as_str().expect("text").to_owned();
    nodes.iter().map(|node| (text(node, "name"), text(node, "ip"))).collect()
}

/// The TCP ports on which a node listens, except on loopback. Pods listen in their own network namespaces.
pub(crate) fn listening(rig: &Rig, node: &str) -> BTreeSet<u16> {
    let output = rig.on(node, "ss -Hltn | awk '{ print $4 }'");
    let sockets = output.lines().filter(|socket| !socket.starts_with("127.") && !socket.starts_with("[::1]"));
    sockets.map(|socket| socket.rsplit(':').next().and_then(|port| port.parse().ok()).expect("a port")).collect()
}

/// Requests each URL in order, and returns its HTTP status (`000`: none) and curl's exit code.
fn ask(rig: &Rig, from: From<'_>, urls: &[&str], identity: &str) -> Vec<(String, String)> {
    let one = |url: &&str| {
        format!("curl -sk --http1.1 --max-time 10 {identity} -o /dev/null -w '%{{http_code}}' '{url}'; echo \" $?\"")
    };
    let script = urls.iter().map(one).collect::<Vec<_>>().join("\n");
    let output = match from {
        From::Here => command("bash", &["-c", &script]).exits(0).out,
        From::Node(node) => rig.on(node, &script),
    };
    let answers: Vec<(String, String)> = output
        .lines()
        .map(|line| line.split_once(' ').expect("two words"))
        .map(|(status, exit)| (status.to_owned(), exit.to_owned()))
        .collect();
    assert_eq!(answers.len(), urls.len(), "{output}");
    answers
}
