//! Checks the warnings about host firewalls and routes that block a cluster's network, with real packets.
//!
//! One network namespace with a bridge is the host, two are VMs, and one is the Internet. Each test checks the warning, runs
//! the suggested command, and checks that packets pass.

use crate::cluster::run_checked;
use ktcw_adapters::hosts::route::route_conflict;
use ktcw_engine::cluster::firewall::accept_commands;
use ktcw_engine::samples::cluster_dir;
use ktcw_model::plan::{Accel, Plan};
use nix::sched::{CloneFlags, setns};
use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// Prefix of the namespaces of these tests, followed by the process ID.
const NAMESPACE_PREFIX: &str = "tnet-";
static NEXT: AtomicU32 = AtomicU32::new(0);
/// An address on the Internet (RFC 5737, TEST-NET-2).
const INTERNET_ADDRESS: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 1);
/// Timeout for a packet within the host. If the packet is dropped, the test waits this long.
const PACKET_TIMEOUT: Duration = Duration::from_millis(1500);
/// Exit code: the host does not meet a requirement, and nothing was changed.
const HOST_UNFIT: i32 = 69;

/// A host with a cluster's bridge, two VMs and Internet access. Removed when dropped.
struct TestHost {
    name: String,
    plan: Plan,
}

impl TestHost {
    fn new() -> TestHost {
        assert!(nix::unistd::geteuid().is_root(), "this suite creates network namespaces: run it as root");
        remove_stale();
        let name = format!("{NAMESPACE_PREFIX}{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let test_host = TestHost { name, plan: ktcw_model::plan::samples::plan("ktcw", 3, 0, Accel::Tcg) };
        let hub = test_host.namespace("hub");
        let network = &test_host.plan.network;
        run_checked("ip", &["netns", "add", &hub]);
        run_checked("ip", &["-n", &hub, "link", "set", "lo", "up"]);
        run_checked("ip", &["-n", &hub, "link", "add", &network.bridge, "type", "bridge"]);
        run_checked("ip", &["-n", &hub, "addr", "add", &format!("{}/24", network.gateway), "dev", &network.bridge]);
        run_checked("ip", &["-n", &hub, "link", "set", &network.bridge, "up"]);
        for (i, node) in test_host.plan.nodes.iter().take(2).enumerate() {
            let port = format!("port{i}");
            test_host.join(&format!("vm{i}"), &port, &format!("{}/24", node.ip), network.gateway);
            run_checked("ip", &["-n", &hub, "link", "set", &port, "master", &network.bridge]);
        }
        let uplink = Ipv4Addr::new(198, 51, 100, 2);
        test_host.join("internet", "uplink", &format!("{INTERNET_ADDRESS}/24"), uplink);
        run_checked("ip", &["-n", &hub, "addr", "add", &format!("{uplink}/24"), "dev", "uplink"]);
        run_checked("ip", &["-n", &hub, "route", "add", "default", "via", &INTERNET_ADDRESS.to_string()]);
        // Fails if the module is built in, which is fine.
        let _ = Command::new("modprobe").arg("br_netfilter").output();
        test_host.inside("hub", || {
            fs::write("/proc/sys/net/ipv4/ip_forward", "1").expect("forwarding");
            fs::write("/proc/sys/net/bridge/bridge-nf-call-iptables", "1").expect("the kernel module br_netfilter");
        });
        test_host
    }

    /// Creates a namespace and connects its `eth0` to the host's interface `port`.
    fn join(&self, part: &str, port: &str, address: &str, gateway: Ipv4Addr) {
        let hub = self.namespace("hub");
        let namespace = self.namespace(part);
        run_checked("ip", &["netns", "add", &namespace]);
        run_checked("ip", &["-n", &hub, "link", "add", port, "type", "veth", "peer", "name", "eth0", "netns", &namespace]);
        run_checked("ip", &["-n", &hub, "link", "set", port, "up"]);
        run_checked("ip", &["-n", &namespace, "addr", "add", address, "dev", "eth0"]);
        run_checked("ip", &["-n", &namespace, "link", "set", "eth0", "up"]);
        run_checked("ip", &["-n", &namespace, "route", "add", "default", "via", &gateway.to_string()]);
    }

    fn namespace(&self, part: &str) -> String {
        format!("{}-{part}", self.name)
    }

    /// Runs `work` in a namespace. Its sockets and child processes belong to that namespace.
    fn inside<T: Send>(&self, part: &str, work: impl FnOnce() -> T + Send) -> T {
        let namespace = File::open(Path::new("/run/netns").join(self.namespace(part))).expect("a namespace");
        std::thread::scope(|scope| {
            let inside = scope.spawn(|| {
                setns(&namespace, CloneFlags::CLONE_NEWNET).expect("setns");
                work()
            });
            inside.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    /// Runs commands from a hint on the host, separated by "; ". Removes `sudo`, which may not be installed.
    fn run_commands(&self, commands: &str) {
        for command in commands.split("; ") {
            let command = command.trim_start_matches("sudo ");
            let output = self.inside("hub", || Command::new("sh").args(["-c", command]).output()).expect("sh");
            assert!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
        }
    }

    /// Adds an interface `vpn0` with routes to both halves of the cluster's network, as a VPN client does.
    fn connect_vpn(&self) {
        self.run_commands("ip link add vpn0 type veth peer name vpn1; ip link set vpn0 up; ip link set vpn1 up");
        for half in self.halves() {
            self.run_commands(&format!("ip route add {half} dev vpn0"));
        }
    }

    fn halves(&self) -> Vec<String> {
        self.plan.network.subnet.subnets(25).expect("two subnets").map(|half| half.to_string()).collect()
    }

    /// Whether a TCP connection between two namespaces succeeds.
    fn connects(&self, from: &str, to: &str, address: Ipv4Addr, port: u16) -> bool {
        let address = SocketAddr::from((address, port));
        let _listener = self.inside(to, || TcpListener::bind(address)).expect("a free port");
        self.inside(from, || TcpStream::connect_timeout(&address, PACKET_TIMEOUT)).is_ok()
    }

    fn vms_connect(&self) -> bool {
        self.connects("vm1", "vm0", self.plan.nodes[0].ip, 2380)
    }

    fn vms_reach_the_internet(&self) -> bool {
        self.connects("vm0", "internet", INTERNET_ADDRESS, 443)
    }

    /// Whether UDP packets from a VM reach the port of libvirt's DNS server.
    fn dns_queries_arrive(&self) -> bool {
        let server = SocketAddr::from((self.plan.network.gateway, 53));
        let socket = self.inside("hub", || UdpSocket::bind(server)).expect("a free port");
        socket.set_read_timeout(Some(PACKET_TIMEOUT)).expect("a timeout");
        let sent = self.inside("vm0", || UdpSocket::bind("0.0.0.0:0").and_then(|client| client.send_to(b"?", server)));
        assert_eq!(sent.expect("sent"), 1);
        socket.recv(&mut [0; 8]).is_ok()
    }
}

impl Drop for TestHost {
    fn drop(&mut self) {
        for part in ["vm0", "vm1", "internet", "hub"] {
            let _ = Command::new("ip").args(["netns", "delete", &self.namespace(part)]).output();
        }
    }
}

/// Removes the namespaces of killed test runs. Their names contain the ID of a process that no longer exists.
fn remove_stale() {
    for entry in fs::read_dir("/run/netns").into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let pid =
            name.strip_prefix(NAMESPACE_PREFIX).and_then(|rest| rest.split('-').next()).and_then(|pid| pid.parse::<u32>().ok());
        if pid.is_some_and(|pid| !Path::new("/proc").join(pid.to_string()).exists()) {
            let _ = Command::new("ip").args(["netns", "delete", &name]).output();
        }
    }
}

#[test]
fn the_hint_lets_packets_pass_the_drop_policies_of_docker_and_ufw() {
    let test_host = TestHost::new();
    // libvirt's own table accepts the packets, which does not help.
    test_host.run_commands(
        "nft add table ip libvirt_network; nft 'add chain ip libvirt_network forward { type filter hook forward priority 0;}'; \
         nft add rule ip libvirt_network forward accept; \
         iptables -A FORWARD -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT; iptables -P FORWARD DROP; iptables -P INPUT DROP");
    assert!(!test_host.vms_connect() && !test_host.dns_queries_arrive() && !test_host.vms_reach_the_internet());
    test_host.run_commands(&accept_commands(&test_host.plan.network.bridge));
    assert!(test_host.vms_connect() && test_host.dns_queries_arrive() && test_host.vms_reach_the_internet());
}

#[test]
fn a_conflicting_route_is_named_and_the_hint_fixes_it() {
    let test_host = TestHost::new();
    let network = &test_host.plan.network;
    let address = test_host.plan.nodes[0].ip;
    let addresses: Vec<Ipv4Addr> = test_host.plan.nodes.iter().map(|node| node.ip).collect();
    let found = || test_host.inside("hub", || route_conflict(network, &addresses));
    let reached = || test_host.connects("hub", "vm0", address, 22);
    assert!(reached());
    assert_eq!(found(), None);

    test_host.connect_vpn();
    assert!(!reached());
    let conflict = found().expect("a conflicting route");
    assert!(conflict.interfaces == ["vpn0"] && conflict.routes.contains(&test_host.halves()[0]), "{conflict}");
    test_host.run_commands(&conflict.hint[conflict.hint.find("sudo ").expect("a command")..]);
    assert!(reached());
    assert_eq!(found(), None);

    // The kill switch of a VPN blocks all traffic outside the VPN.
    test_host.run_commands(&format!("ip route add unreachable {} table 77; ip rule add priority 7 lookup 77", network.subnet));
    assert!(!reached());
    assert!(found().is_some_and(|blocked| blocked.routes.is_empty() && blocked.interfaces.is_empty()));
}

/// The cluster exists only as a directory. libvirt's test driver has none of its VMs.
#[test]
fn commands_that_cannot_reach_vms_name_the_conflicting_route() {
    let test_host = TestHost::new();
    let home = tempfile::tempdir().expect("a directory");
    cluster_dir(&home.path().join("clusters"), &test_host.plan);
    let printed = |arguments: &[&str]| {
        let mut command = Command::new("timeout");
        command
            .args(["60", env!("CARGO_BIN_EXE_ktcw-vm"), "--connect", "test:///default"])
            .args(arguments)
            .env("HOME", home.path());
        command.env("KTCW_STATE_DIR", home.path().join("clusters")).env("KTCW_CACHE_DIR", home.path().join("cache"));
        let output = test_host.inside("hub", || command.output()).expect("the program");
        let text = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).concat();
        (output.status.code(), text)
    };
    let names_the_route = |text: &str| text.contains("vpn0") && text.contains(&test_host.halves()[0]);
    let verbs: [&[&str]; 6] = [
        &["status"],
        &["status", "-o", "json"],
        &["verify"],
        &["doctor"],
        &["doctor", "--format", "json"],
        &["doctor", "--running"],
    ];
    for verb in verbs {
        let (_, text) = printed(verb);
        assert!(!text.contains("vpn0"), "{verb:?}: {text}");
    }
    test_host.connect_vpn();
    for verb in verbs {
        let (_, text) = printed(verb);
        assert!(names_the_route(&text), "{verb:?}: {text}");
    }
    // `up` must stop because of the route before it builds an image.
    let (code, refused) = printed(&["up"]);
    assert_eq!(code, Some(HOST_UNFIT), "{refused}");
    assert!(names_the_route(&refused), "{refused}");
}
