//! Compiles a fault and its targets into a script: the acts that prepare, inject and undo the fault, and the effects that must be
//! observed. The journal stores the acts that undo it, so that another process can repair the cluster if ktcw-vm dies.

use crate::model::application::TargetPod;
use crate::model::drill::{Fault, Ports, Process, Shape};
use crate::model::script_actions::{Act, Claim, Direction, Rule};
use crate::model::time_bounds::Timing;
use ktcw_model::spec::{NodeName, Role};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

/// All acts of a drill, and how to confirm its fault.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Script {
    /// Prepares the cluster for the fault, before the baseline.
    pub prepare: Vec<Act>,
    pub inject: Vec<Act>,
    /// Must be true after the injection and still before the repair.
    pub claims: Vec<Claim>,
    /// Undoes the fault, even if its injection was interrupted.
    pub repair: Vec<Act>,
    /// Undoes `prepare`, after the checks.
    pub tidy: Vec<Act>,
}

impl Script {
    /// Nodes that any of the acts affects.
    pub fn touches(&self) -> BTreeSet<NodeName> {
        let acts = self.prepare.iter().chain(&self.inject).chain(&self.repair).chain(&self.tidy);
        acts.flat_map(Act::nodes).cloned().collect()
    }

    /// Maximum duration of the injection.
    pub fn allowance(&self, timing: &Timing) -> Duration {
        self.inject.iter().map(|act| act.allowance(timing)).sum()
    }

    /// Whether timers on the nodes cannot undo everything.
    pub fn needs_the_host(&self) -> bool {
        self.repair.iter().chain(&self.tidy).any(Act::needs_the_host)
    }
}

/// Compiles a fault into a script. `members` are all etcd members, `timing` determines the waiting times, and `snapshot` is the
/// path for a snapshot if the fault needs one.
pub fn script(fault: &Fault, targets: &[NodeName], members: &[NodeName], timing: &Timing, snapshot: &str) -> Script {
    let each = |act: &dyn Fn(NodeName) -> Act| targets.iter().cloned().map(act).collect::<Vec<Act>>();
    let claim = |claim: &dyn Fn(NodeName) -> Claim| targets.iter().cloned().map(claim).collect::<Vec<Claim>>();
    let is_member = |node: &NodeName| node.role() == Role::Controller;
    // Only etcd members are asked for their status.
    let silent = || targets.iter().filter(|n| is_member(n)).map(|n| Claim::Silent { node: n.clone() }).collect::<Vec<Claim>>();
    match fault {
        Fault::Kill { process } | Fault::Stop { process } => {
            let (process, graceful) = (*process, matches!(fault, Fault::Stop { .. }));
            let mut claims = claim(&|node| Claim::Down { node, process });
            if process == Process::Etcd {
                claims.extend(silent());
            }
            Script {
                inject: each(&|node| Act::Down { node, process, graceful }),
                claims,
                repair: each(&|node| Act::Start { node, process }),
                ..Script::default()
            }
        }
        Fault::Pause { process } => {
            let process = *process;
            let mut claims = claim(&|node| Claim::Paused { node, process });
            if process == Process::Etcd {
                claims.extend(silent());
            }
            Script {
                inject: each(&|node| Act::Pause { node, process }),
                claims,
                repair: each(&|node| Act::Continue { node, process }),
                ..Script::default()
            }
        }
        Fault::Freeze {} => Script {
            inject: each(&|node| Act::Suspend { node }),
            claims: [claim(&|node| Claim::Suspended { node }), silent()].concat(),
            repair: [each(&|node| Act::Resume { node }), each(&|node| Act::SetClock { node })].concat(),
            ..Script::default()
        },
        Fault::PowerOff {} => Script {
            inject: each(&|node| Act::PowerOff { node }),
            claims: [claim(&|node| Claim::PoweredOff { node }), silent(), claim(&|node| Claim::Booted { node })].concat(),
            repair: each(&|node| Act::PowerOn { node }),
            ..Script::default()
        },
        Fault::MoveLeader {} => {
            let from = targets.first().cloned().unwrap_or(NodeName::controller(0));
            let to = members.iter().find(|m| **m != from).cloned().unwrap_or(from.clone());
            Script {
                inject: vec![Act::MoveLeader { from: from.clone(), to }],
                claims: vec![Claim::LeaderMoved { from }],
                ..Script::default()
            }
        }
        Fault::RollingRestart {} => Script {
            inject: targets.iter().flat_map(|node| restart(node, timing)).collect(),
            claims: vec![Claim::Restarted { nodes: targets.to_vec() }],
            repair: each(&|node| Act::Start { node, process: Process::Etcd }),
            ..Script::default()
        },
        // The caller performs it, see `run::upgrade`.
        Fault::Upgrade {} => Script::default(),
        Fault::DeletePod {}
        | Fault::KillPod {}
        | Fault::PausePod {}
        | Fault::Drain {}
        | Fault::Partition { .. }
        | Fault::FillDisk {} => for_application(fault, targets, &[], timing),
        Fault::Flap { times } => Script {
            inject: vec![Act::Flap { times: *times }],
            claims: vec![Claim::Elections { times: *times }],
            repair: members.iter().cloned().map(|node| Act::Start { node, process: Process::Etcd }).collect(),
            ..Script::default()
        },
        Fault::Cut { shape, ports } => cut(*shape, *ports, targets, members),
        Fault::Slow { delay_ms, jitter_ms, loss_percent } => {
            let (delay_ms, jitter_ms, loss_percent) = (*delay_ms, *jitter_ms, *loss_percent);
            Script {
                inject: each(&|node| Act::Slow { node, delay_ms, jitter_ms, loss_percent }),
                claims: claim(&|node| Claim::Slowed { node, delay_ms, jitter_ms, loss_percent }),
                repair: each(&|node| Act::Unslow { node }),
                ..Script::default()
            }
        }
        Fault::StallDisk {} => Script {
            inject: each(&|node| Act::StallDisk { node }),
            claims: claim(&|node| Claim::DiskStalled { node }),
            repair: each(&|node| Act::UnstallDisk { node }),
            ..Script::default()
        },
        Fault::FillQuota { room_mib } => {
            let quota = |mib| move |node: NodeName| vec![Act::Quota { node, mib }, Act::AwaitHealthy];
            Script {
                prepare: targets.iter().cloned().flat_map(quota(Some(*room_mib))).collect(),
                inject: vec![Act::Fill],
                claims: vec![Claim::Alarm { name: "NOSPACE".to_owned() }],
                repair: vec![Act::FreeSpace],
                tidy: targets.iter().cloned().flat_map(quota(None)).collect(),
            }
        }
        Fault::ReplaceMember {} => Script {
            inject: targets
                .iter()
                .flat_map(|node| {
                    let node = node.clone();
                    let process = Process::Etcd;
                    let down = Act::Down { node: node.clone(), process, graceful: false };
                    [down, Act::RemoveMember { node: node.clone() }, Act::Wipe { node }]
                })
                .collect(),
            claims: [
                claim(&|node| Claim::Down { node, process: Process::Etcd }),
                claim(&|node| Claim::Wiped { node }),
                claim(&|node| Claim::NewIdentity { node }),
            ]
            .concat(),
            repair: each(&|node| Act::Rejoin { node }),
            ..Script::default()
        },
        Fault::Restore {} => Script {
            inject: [
                vec![Act::SaveSnapshot { snapshot: snapshot.to_owned() }, Act::Rest { ms: 500 }],
                each(&|node| Act::Down { node, process: Process::Etcd, graceful: false }),
                each(&|node| Act::Wipe { node }),
            ]
            .concat(),
            claims: [claim(&|node| Claim::Down { node, process: Process::Etcd }), claim(&|node| Claim::Wiped { node })].concat(),
            repair: [
                vec![Act::RestoreData { nodes: targets.to_vec(), snapshot: snapshot.to_owned() }],
                each(&|node| Act::Start { node, process: Process::Etcd }),
            ]
            .concat(),
            ..Script::default()
        },
        Fault::SkewClock { seconds } => {
            let seconds = *seconds;
            Script {
                inject: each(&|node| Act::SkewClock { node, seconds }),
                claims: claim(&|node| Claim::ClockOff { node, seconds }),
                repair: each(&|node| Act::SetClock { node }),
                ..Script::default()
            }
        }
        Fault::ExpireCert { seconds } => {
            let seconds = *seconds;
            Script {
                inject: each(&|node| Act::ExpireCert { node, seconds }),
                claims: [
                    claim(&|node| Claim::CertExpired { node }),
                    claim(&|node| Claim::Running { node, process: Process::Etcd }),
                    claim(&|node| Claim::Silent { node }),
                ]
                .concat(),
                repair: each(&|node| Act::RenewCert { node }),
                ..Script::default()
            }
        }
    }
}

fn restart(node: &NodeName, timing: &Timing) -> [Act; 4] {
    let (node, process) = (node.clone(), Process::Etcd);
    let rest = u32::try_from(timing.election_ms).unwrap_or(u32::MAX);
    [
        Act::Down { node: node.clone(), process, graceful: true },
        Act::Start { node, process },
        Act::AwaitHealthy,
        Act::Rest { ms: rest },
    ]
}

fn cut(shape: Shape, ports: Ports, targets: &[NodeName], members: &[NodeName]) -> Script {
    let rules = |node: &NodeName, directions: &[Direction]| -> Vec<Rule> {
        // Clients can have any address.
        let peers: Vec<Option<NodeName>> = match (shape, ports) {
            (Shape::Bridge, _) => targets.iter().filter(|t| *t != node).cloned().map(Some).collect(),
            (_, Ports::Client) => vec![None],
            (_, Ports::Peer | Ports::All) => members.iter().filter(|m| *m != node).cloned().map(Some).collect(),
        };
        peers.iter().flat_map(|peer| directions.iter().map(|&direction| Rule { peer: peer.clone(), direction, ports })).collect()
    };
    let both = [Direction::In, Direction::Out];
    let at: Vec<(NodeName, Vec<Rule>)> = match shape {
        Shape::Isolate => targets.iter().map(|t| (t.clone(), rules(t, &both))).collect(),
        Shape::Deaf => targets.iter().map(|t| (t.clone(), rules(t, &[Direction::In]))).collect(),
        Shape::Mute => targets.iter().map(|t| (t.clone(), rules(t, &[Direction::Out]))).collect(),
        // Rules on one of the two nodes are enough, because they drop packets in both directions.
        Shape::Bridge => targets.first().map(|t| (t.clone(), rules(t, &both))).into_iter().collect(),
        Shape::SplitAll => members.iter().map(|m| (m.clone(), rules(m, &both))).collect(),
    };
    Script {
        inject: at.iter().map(|(node, rules)| Act::Cut { node: node.clone(), rules: rules.clone() }).collect(),
        claims: at.iter().map(|(node, _)| Claim::Dropping { node: node.clone() }).collect(),
        repair: at.iter().map(|(node, _)| Act::Uncut { node: node.clone() }).collect(),
        ..Script::default()
    }
}

/// Like [`script`], for a drill with probes. That records no samples of etcd, so only the injector's claims count.
pub fn for_application(fault: &Fault, nodes: &[NodeName], pods: &[TargetPod], timing: &Timing) -> Script {
    /// The injection, its claim and its repair for each target.
    fn each<T: Clone>(
        targets: &[T],
        inject: impl Fn(T) -> Act,
        claim: impl Fn(T) -> Claim,
        repair: impl Fn(T) -> Option<Act>,
    ) -> Script {
        let all = || targets.iter().cloned();
        Script {
            inject: all().map(inject).collect(),
            claims: all().map(claim).collect(),
            repair: all().filter_map(repair).collect(),
            ..Script::default()
        }
    }
    let mut compiled = match *fault {
        Fault::DeletePod {} => each(pods, |pod| Act::DeletePod { pod }, |pod| Claim::PodDeleted { pod }, |_| None),
        Fault::KillPod {} => each(pods, |pod| Act::KillPod { pod }, |pod| Claim::PodKilled { pod }, |_| None),
        Fault::PausePod {} => {
            each(pods, |pod| Act::PausePod { pod }, |pod| Claim::PodPaused { pod }, |pod| Some(Act::ContinuePod { pod }))
        }
        Fault::Drain {} => {
            each(nodes, |node| Act::Drain { node }, |node| Claim::Drained { node }, |node| Some(Act::Uncordon { node }))
        }
        Fault::Partition { from } => each(
            nodes,
            |node| Act::Partition { node, from },
            |node| Claim::Partitioned { node, from },
            |node| Some(Act::Reconnect { node, from }),
        ),
        Fault::StallDisk {} => each(
            nodes,
            |node| Act::StallVolumes { node },
            |node| Claim::VolumesStalled { node },
            |node| Some(Act::UnstallVolumes { node }),
        ),
        Fault::FillDisk {} => each(
            nodes,
            |node| Act::FillVolumes { node },
            |node| Claim::VolumesFull { node },
            |node| Some(Act::FreeVolumes { node }),
        ),
        Fault::PowerOff {} => {
            Script { inject: vec![Act::CutPower { nodes: nodes.to_vec() }], ..script(fault, nodes, &[], timing, "") }
        }
        _ => script(fault, nodes, &[], timing, ""),
    };
    compiled.claims.retain(|claim| !claim.observed());
    compiled
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::catalogue::built_in;

    fn three() -> Vec<NodeName> {
        (0..3).map(NodeName::controller).collect()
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
        let off = script(&Fault::PowerOff {}, &nodes, &three(), &Timing::native(), "");
        let booted: Vec<&Claim> = off.claims.iter().filter(|claim| matches!(claim, Claim::Booted { .. })).collect();
        assert_eq!(booted, [&Claim::Booted { node: nodes[0].clone() }, &Claim::Booted { node: nodes[1].clone() }]);
        // A suspended VM continues without a reboot.
        let frozen = script(&Fault::Freeze {}, &nodes[..1], &three(), &Timing::native(), "");
        assert!(!frozen.claims.iter().any(|claim| matches!(claim, Claim::Booted { .. })));
    }

    #[test]
    fn some_faults_can_only_be_undone_from_the_host() {
        let needs = |name: &str| {
            let drill = crate::model::catalogue::find(name).expect("there");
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
            let script = cut(shape, Ports::Peer, targets, &all);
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
}
