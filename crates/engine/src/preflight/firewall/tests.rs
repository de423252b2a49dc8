//! Rules of Docker, ufw and libvirt, with libvirt's different firewall backends.

use super::*;
use ktcw_model::plan::{Accel, samples};

const DROP: &str = "*filter\n:INPUT DROP [0:0]\n:FORWARD DROP [0:0]\n:OUTPUT ACCEPT [0:0]\nCOMMIT\n";

fn setting(backend: Backend, active: bool) -> Setting<'static> {
    Setting { backend, active, uplink: Some("eth0") }
}

fn judged(plan: &Plan, bridged: bool, rules: Option<&str>, setting: Setting<'_>) -> Vec<Obstacle> {
    judge(plan, &Rules::of(bridged, None, rules), setting)
}

#[test]
fn a_rule_that_drops_packets_between_vms_prevents_the_cluster() {
    let plan = samples::plan("ktcw", 3, 2, Accel::Tcg);
    let bridge = &plan.network.bridge;
    let obstacles = judged(&plan, true, Some(DROP), setting(Backend::Nftables, false));
    let [Obstacle { prevents: true, refusal, .. }, dns, outside] = obstacles.as_slice() else { panic!("{obstacles:?}") };
    insta::assert_snapshot!(refusal.message.replace(bridge.as_str(), "BRIDGE"));
    assert_eq!(refusal.hint, format!("sudo iptables -I FORWARD -i {bridge} -o {bridge} -j ACCEPT"));
    assert!(!dns.prevents && !outside.prevents);
    assert_eq!(dns.refusal.hint, format!("sudo iptables -I INPUT -i {bridge} -p udp --dport 53 -j ACCEPT"));
    let commands = format!(
        "sudo iptables -I FORWARD -i {bridge} -j ACCEPT; sudo iptables -I FORWARD -o {bridge} -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT"
    );
    assert_eq!(outside.refusal.hint, commands);
}

#[test]
fn rules_that_libvirt_will_add_are_taken_into_account() {
    let plan = samples::plan("ktcw", 3, 2, Accel::Tcg);
    assert_eq!(judged(&plan, true, Some(DROP), setting(Backend::Iptables, false)), []);
    let running = judged(&plan, true, Some(DROP), setting(Backend::Iptables, true));
    assert!(running.first().is_some_and(|first| first.prevents), "another program has flushed them: {running:?}");
    let unknown = judged(&plan, true, Some(DROP), setting(Backend::Unknown, false));
    let [Obstacle { traffic: Traffic::BetweenVms, prevents: false, refusal }] = unknown.as_slice() else { panic!("{unknown:?}") };
    insta::assert_snapshot!(refusal.message.replace(plan.network.bridge.as_str(), "BRIDGE"));
}

#[test]
fn dropped_packets_that_the_cluster_does_not_need_are_ignored() {
    let nftables = setting(Backend::Nftables, false);
    let plan = samples::plan("ktcw", 3, 2, Accel::Tcg);
    let prevents = |plan: &Plan, bridged| judged(plan, bridged, Some(DROP), nftables).iter().any(|obstacle| obstacle.prevents);
    assert!(prevents(&plan, true));
    assert!(!prevents(&plan, false), "bridged packets do not pass the filter");
    assert!(!prevents(&samples::plan("ktcw", 1, 0, Accel::Tcg), true), "a single VM sends nothing over its bridge");
    let mut isolated = plan.clone();
    isolated.network.isolated = true;
    assert_eq!(judged(&isolated, true, Some(DROP), nftables).len(), 1, "it has neither DNS nor outside access");
    assert_eq!(judged(&isolated, false, Some(DROP), nftables), []);
    let offline = Setting { uplink: None, ..nftables };
    assert_eq!(judged(&plan, false, Some(DROP), offline).len(), 1, "there is no other network to reach");
}

/// A rule that accepts only the VMs' addresses drops packets between pods.
#[test]
fn packets_between_pods_must_pass_too() {
    let plan = samples::plan("ktcw", 3, 2, Accel::Tcg);
    let rules = DROP.replace("COMMIT", &format!("-A FORWARD -s {} -j ACCEPT\nCOMMIT", plan.network.subnet));
    let nftables = Setting { uplink: None, ..setting(Backend::Nftables, false) };
    let prevents = |plan: &Plan| judged(plan, true, Some(&rules), nftables).iter().any(|obstacle| obstacle.prevents);
    assert!(prevents(&plan));
    assert!(!prevents(&samples::plan("ktcw", 3, 0, Accel::Tcg)), "there are no pods");
}

#[test]
fn unreadable_rules_are_a_note_only_if_they_matter() {
    let plan = samples::plan("ktcw", 3, 2, Accel::Tcg);
    let unread = |bridged, backend| judged(&plan, bridged, None, setting(backend, false));
    let notes = unread(true, Backend::Nftables);
    let [Obstacle { traffic: Traffic::BetweenVms, prevents: false, refusal }] = notes.as_slice() else { panic!("{notes:?}") };
    insta::assert_snapshot!(refusal.message);
    assert_eq!(unread(true, Backend::Iptables), [], "libvirt's own rules let the packets pass");
    assert_eq!(unread(false, Backend::Nftables), []);
}

/// The rules of libvirt 9.0 for an active network, on a host with DROP policies.
#[test]
fn an_active_network_with_libvirts_own_rules_has_no_obstacle() {
    let plan = samples::plan("ktcw", 3, 2, Accel::Tcg);
    let rules = "\
*filter
:INPUT DROP [0:0]
:FORWARD DROP [0:0]
:OUTPUT ACCEPT [0:0]
:LIBVIRT_FWI - [0:0]
:LIBVIRT_FWO - [0:0]
:LIBVIRT_FWX - [0:0]
:LIBVIRT_INP - [0:0]
-A INPUT -j LIBVIRT_INP
-A FORWARD -j LIBVIRT_FWX
-A FORWARD -j LIBVIRT_FWI
-A FORWARD -j LIBVIRT_FWO
-A LIBVIRT_FWI -d SUBNET -o BRIDGE -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A LIBVIRT_FWI -o BRIDGE -j REJECT --reject-with icmp-port-unreachable
-A LIBVIRT_FWO -s SUBNET -i BRIDGE -j ACCEPT
-A LIBVIRT_FWO -i BRIDGE -j REJECT --reject-with icmp-port-unreachable
-A LIBVIRT_FWX -i BRIDGE -o BRIDGE -j ACCEPT
-A LIBVIRT_INP -i BRIDGE -p udp -m udp --dport 53 -j ACCEPT
COMMIT
";
    let rules = rules.replace("SUBNET", &plan.network.subnet.to_string()).replace("BRIDGE", &plan.network.bridge);
    let active = setting(Backend::Iptables, true);
    assert_eq!(judged(&plan, true, Some(&rules), active), []);
    // Another program has removed the jumps to these chains.
    let flushed = rules.replace("-A FORWARD -j LIBVIRT_FWX\n", "").replace("-A INPUT -j LIBVIRT_INP\n", "");
    assert_eq!(judged(&plan, true, Some(&flushed), active).len(), 2);
}

/// With libvirt's nftables backend, the user has to allow the bridge in ufw.
#[test]
fn ufw_rules_for_the_bridge_remove_the_obstacles() {
    let plan = samples::plan("ktcw", 3, 2, Accel::Tcg);
    let ufw = include_str!("../../../../clients/src/hosts/firewall/ufw.rules");
    let allow_in = "-A ufw-user-input -i BRIDGE -j ACCEPT\n";
    let route_allow = "-A ufw-user-forward -i BRIDGE -o BRIDGE -j ACCEPT\n";
    let nftables = Setting { uplink: None, ..setting(Backend::Nftables, true) };
    let (vms, queries) = (Traffic::BetweenVms, Traffic::Dns);
    for (rules, expected) in [
        (String::new(), vec![(true, vms), (false, queries)]),
        (allow_in.to_owned(), vec![(true, vms)]),
        (route_allow.to_owned(), vec![(false, queries)]),
        (format!("{allow_in}{route_allow}"), vec![]),
    ] {
        let text = ufw.replace("COMMIT", &format!("{}COMMIT", rules.replace("BRIDGE", &plan.network.bridge)));
        let obstacles = judged(&plan, true, Some(&text), nftables);
        let found: Vec<_> = obstacles.iter().map(|obstacle| (obstacle.prevents, obstacle.traffic)).collect();
        assert_eq!(found, expected, "{rules}: {obstacles:?}");
    }
}

#[test]
fn a_drop_that_an_earlier_rule_may_prevent_is_a_note() {
    let plan = samples::plan("ktcw", 3, 2, Accel::Tcg);
    let rules = "\
*filter
:FORWARD ACCEPT [0:0]
:DOCKER-USER - [0:0]
-A FORWARD -j DOCKER-USER
-A DOCKER-USER -m physdev --physdev-in vnet+ -j RETURN
-A DOCKER-USER -j DROP
COMMIT
";
    let nftables = setting(Backend::Nftables, true);
    let notes = judged(&plan, true, Some(rules), nftables);
    let [Obstacle { traffic: Traffic::BetweenVms, prevents: false, refusal }] = notes.as_slice() else { panic!("{notes:?}") };
    insta::assert_snapshot!(refusal.message.replace(plan.network.bridge.as_str(), "BRIDGE"));
    // Packets between pods and answers from other networks do not have the VMs' addresses, so they are certainly dropped.
    let narrow = rules.replace("-m physdev", &format!("-s {} -m physdev", plan.network.subnet));
    let obstacles = judged(&plan, true, Some(&narrow), nftables);
    let [Obstacle { prevents: true, .. }, outside] = obstacles.as_slice() else { panic!("{obstacles:?}") };
    assert_eq!(outside.traffic, Traffic::Outside);
}
