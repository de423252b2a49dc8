//! The scripts of the faults.

use super::*;
use crate::catalogue::{built_in, find};
use crate::choose::choose_hosts;
use crate::model::act::Act;
use crate::model::fault::{Direction, Ports, Shape};
use crate::model::target::NoHost;
use ktcw_model::plan::samples::{host, spread};
use ktcw_model::spec::HostName;
use rand::SeedableRng as _;
use std::time::Duration;

fn three() -> Vec<NodeName> {
    (0..3).map(NodeName::controller).collect()
}

#[test]
fn a_link_is_the_target_only_of_faults_of_a_link() {
    let accepts = |fault: &str, target: &str| {
        let words: Vec<String> = fault.split(' ').map(str::to_owned).collect();
        crate::active::parse(&words[0], &words[1..]).unwrap().problems(&target.parse().unwrap()).is_empty()
    };
    let link = "link=controller-0,controller-2";
    assert!(accepts("cut shape=bridge", link) && accepts("slow delay_ms=200", link));
    assert!(!accepts("power-off", link) && !accepts("cut shape=isolate", link) && !accepts("cut shape=bridge ports=all", link));
    assert!(
        !accepts("slow delay_ms=1", "link=controller-0,worker-0")
            && !accepts("slow delay_ms=1", "link=controller-0,controller-0")
    );
    assert!("link=controller-0".parse::<FaultTarget>().is_err());
}

#[test]
fn every_drill_has_acts_claims_and_a_repair() {
    for drill in built_in().expect("parses") {
        let script = script(&drill.fault, &three()[..2], &three(), &Timing::native(), "/snapshot");
        assert!(!script.inject.is_empty(), "{}", drill.name);
        assert!(!script.claims.is_empty(), "{} cannot be proven", drill.name);
        assert!(!script.repair.is_empty() || drill.fault == Fault::MoveLeader {}, "{}", drill.name);
        let text = serde_json::to_string(&script).expect("prints");
        assert_eq!(serde_json::from_str::<Script>(&text).expect("reads"), script, "{}", drill.name);
    }
}

/// The timers on the nodes must not start repairing while the injection is still running.
#[test]
fn the_allowance_covers_the_whole_injection() {
    let timing = Timing::native();
    let takes = |fault: &Fault| script(fault, &three()[..1], &three(), &timing, "").allowance(&timing);
    assert!(takes(&Fault::Flap { times: 20 }) >= Duration::from_secs(200));
    assert!(takes(&Fault::Flap { times: 40 }) >= takes(&Fault::Flap { times: 20 }) * 2);
    assert!(takes(&Fault::ExpireCert { seconds: 60 }) > Duration::from_secs(60));
    let restart = script(&Fault::RollingRestart {}, &three(), &three(), &timing, "");
    assert!(restart.allowance(&timing) >= Duration::from_millis(timing.boot_ms) * 3);
    assert!(takes(&Fault::Kill { process: Process::Etcd }) < Duration::from_secs(10));
}

/// libvirt only shows that a VM is off. A new boot ID proves that it lost its memory.
#[test]
fn power_off_requires_a_reboot_as_proof() {
    let nodes = [NodeName::controller(0), NodeName::worker(1)];
    let off = script(&Fault::PowerOff { stall_ms: None }, &nodes, &three(), &Timing::native(), "");
    let booted: Vec<&Claim> = off.claims.iter().filter(|claim| matches!(claim, Claim::Booted { .. })).collect();
    assert_eq!(booted, [&Claim::Booted { node: nodes[0].clone() }, &Claim::Booted { node: nodes[1].clone() }]);
    // A suspended VM continues without a reboot.
    let frozen = script(&Fault::Freeze {}, &nodes[..1], &three(), &Timing::native(), "");
    assert!(!frozen.claims.iter().any(|claim| matches!(claim, Claim::Booted { .. })));
}

#[test]
fn some_faults_can_only_be_undone_from_the_host() {
    let needs = |name: &str| {
        let drill = find(name).expect("there");
        script(&drill.fault, &three()[..1], &three(), &Timing::native(), "").needs_the_host()
    };
    for name in ["leader-freeze", "leader-power-off", "blackout", "full-quota", "replace-member", "disaster-restore"] {
        assert!(needs(name), "{name}");
    }
    for name in ["leader-kill", "isolate-leader", "stalled-disk", "clock-skew", "cert-expiry", "slow-link", "move-leader"] {
        assert!(!needs(name), "{name}");
    }
}

#[test]
fn the_quota_is_counted_from_the_current_database_size() {
    let fault = Fault::FillQuota { room_mib: 16 };
    let prepared = |fault: &Fault| script(fault, &three()[..1], &three(), &Timing::native(), "").prepare[0].clone();
    let node = NodeName::controller(0);
    assert_eq!(prepared(&fault), Act::Quota { node: node.clone(), mib: Some(16) });
    assert_eq!(prepared(&fault.for_database_size(30 << 20)), Act::Quota { node: node.clone(), mib: Some(46) });
    assert_eq!(prepared(&fault.for_database_size((30 << 20) + 1)), Act::Quota { node, mib: Some(47) });
    assert_eq!(Fault::Freeze {}.for_database_size(1 << 30), Fault::Freeze {});
}

#[test]
fn each_shape_cuts_the_right_links() {
    let all = three();
    let rules = |shape, targets: &[NodeName]| -> Vec<String> {
        let script = partition_etcd::between_members(shape, Ports::Peer, targets, &all);
        let shown = |act: &Act| match act {
            Act::Cut { node, rules } => rules
                .iter()
                .map(|r| {
                    format!(
                        "{}{}{}",
                        node.index(),
                        if r.direction == Direction::In { "<" } else { ">" },
                        r.peer.as_ref().map_or(9, |p| p.index())
                    )
                })
                .collect::<Vec<_>>(),
            other => vec![other.to_string()],
        };
        script.inject.iter().flat_map(shown).collect()
    };
    assert_eq!(rules(Shape::Isolate, &all[..1]), ["0<1", "0>1", "0<2", "0>2"]);
    assert_eq!(rules(Shape::Deaf, &all[..1]), ["0<1", "0<2"]);
    assert_eq!(rules(Shape::Mute, &all[..1]), ["0>1", "0>2"]);
    assert_eq!(rules(Shape::Bridge, &all[..2]), ["0<1", "0>1"]);
    assert_eq!(rules(Shape::SplitAll, &all).len(), 12);
}

#[test]
fn a_replaced_member_is_removed_then_wiped_then_added() {
    let script = script(&Fault::ReplaceMember {}, &three()[1..2], &three(), &Timing::native(), "/snapshot");
    let node = || NodeName::controller(1);
    let expected = [
        Act::Down { node: node(), process: Process::Etcd, graceful: false },
        Act::RemoveMember { node: node() },
        Act::Wipe { node: node() },
        Act::Rejoin { node: node() },
    ];
    assert_eq!([script.inject, script.repair].concat(), expected);
}

fn hosts(names: &[&str]) -> Vec<HostView> {
    let placement = spread(3, 3, names).placement.expect("placed");
    let view =
        |name: &HostName| HostView { name: name.clone(), nodes: placement.nodes_on(name).cloned().collect(), real_power: false };
    placement.hosts.keys().map(view).collect()
}

/// The script if controller-1, on host b, leads.
fn script_of(name: &str, hosts: &[HostView]) -> Result<Script, NoHost> {
    let drill = find(name).expect("built in");
    let leader = NodeName::controller(1);
    let (nodes, _) = choose_hosts(&drill, hosts, Some(&leader), &mut rand::rngs::StdRng::seed_from_u64(1))?;
    assert_eq!(nodes[0], leader);
    let timing = &Timing::native();
    Ok(drill.fault.kind().script(&Scene {
        target: &drill.target,
        nodes: &nodes,
        pods: &[],
        members: &[],
        hosts,
        timing,
        snapshot: "",
    }))
}

#[test]
fn a_power_cut_hits_all_nodes_of_one_host_in_one_act() {
    let mut hosts = hosts(&["a", "b", "c"]);
    let nodes = vec![NodeName::controller(1), NodeName::worker(1)];
    let simulated = script_of("host-power-off", &hosts).expect("a host");
    assert_eq!(simulated.inject, [Act::CutPower { nodes: nodes.clone() }]);
    assert_eq!(simulated.repair.len(), 2);
    hosts[1].real_power = true;
    let real = script_of("host-power-off", &hosts).expect("a host");
    assert_eq!(real.repair[0], Act::PowerOnHost { host: host("b"), nodes: nodes.clone() });
    assert!(real.claims.contains(&Claim::HostDown { host: host("b"), nodes }) && real.needs_the_host());
}

#[test]
fn a_slow_link_delays_both_directions_between_two_hosts_only() {
    let script = script_of("host-slow-link", &hosts(&["a", "b", "c"])).expect("hosts");
    assert_eq!((script.touches().len(), script.repair.len(), script.claims.len()), (4, 4, 2));
    for act in &script.inject {
        let Act::SlowLink { node, peers, .. } = act else { panic!("{act}") };
        assert!(peers.len() == 2 && !peers.contains(node) && peers.iter().all(|peer| script.touches().contains(peer)));
    }
}

#[test]
fn a_host_that_the_quorum_depends_on_is_refused() {
    assert_eq!(script_of("host-isolated", &hosts(&["a"])), Err(NoHost::TooFew));
    let mut two = hosts(&["a", "b"]);
    let moved = two[0].nodes.remove(0);
    two[1].nodes.push(moved);
    assert_eq!(script_of("host-power-off", &two), Err(NoHost::HasQuorum { host: host("b"), held: 2, members: 3 }));
}

/// The schema lists all types, so a new one cannot be left out of sweeps and searches by accident.
#[test]
fn exactly_the_faults_with_a_profile_have_a_preset() {
    let type_of = |fault: &Fault| serde_json::json!(fault)["type"].clone();
    let presets = super::PRESETS.map(|(_, fault)| fault);
    let of_etcd = crate::catalogue::built_in().expect("parses").into_iter().map(|drill| drill.fault);
    let samples: Vec<Fault> =
        presets.iter().cloned().chain(of_etcd).chain([Fault::Upgrade {}, Fault::RolloutRestart {}]).collect();
    for variant in schemars::schema_for!(Fault).as_value()["oneOf"].as_array().expect("variants") {
        let name = &variant["properties"]["type"]["const"];
        let fault =
            samples.iter().find(|fault| type_of(fault) == *name).unwrap_or_else(|| panic!("{name} has no preset and no drill"));
        assert_eq!(fault.kind().profile().is_some(), presets.contains(fault), "{name}");
    }
}
