//! Determines from a fault's script which members have no quorum, for invariant I9.
//! It assumes that the script took effect, which V1 checks. If in doubt, a member counts as connected.

use crate::history::ops::Member;
use ktcw_fault::model::act::Act;
use ktcw_fault::model::claim::Claim;
use ktcw_fault::model::fault::{Direction, Ports, Process};
use ktcw_fault::model::script::Script;
use ktcw_model::spec::{NodeName, quorum};
use std::collections::BTreeSet;

/// Members that cannot acknowledge anything while the fault is active. If no member reaches a quorum, these are all members.
/// Otherwise these are the running members that reach neither a quorum nor a member that does.
///
/// Only members that are down for the whole fault count as down, not those that are restarted one after the other. If the others
/// have a quorum, a member that is down is not in the result: V1 checks that it does not respond.
pub(crate) fn without_quorum(script: &Script, members: &[NodeName]) -> BTreeSet<Member> {
    let network = PeerNetwork::during(script, members);
    let running = network.running.iter().copied();
    let possible_leaders: Vec<Member> =
        running.clone().filter(|member| network.reach(*member) >= quorum(members.len())).collect();
    if possible_leaders.is_empty() {
        return (0..members.len()).collect();
    }
    // Followers forward requests to the leader.
    running.filter(|member| !possible_leaders.iter().any(|leader| network.are_linked(*member, *leader))).collect()
}

/// Which members run during a fault, and which of them can talk to each other.
struct PeerNetwork {
    running: Vec<Member>,
    /// The sender and the receiver of each direction that is cut.
    blocked: BTreeSet<(Member, Member)>,
}

impl PeerNetwork {
    fn during(script: &Script, members: &[NodeName]) -> PeerNetwork {
        let index = |node: &NodeName| members.iter().position(|member| member == node);
        let down: BTreeSet<Member> = script.claims.iter().flat_map(down_for_whole_fault).filter_map(index).collect();
        let blocked = script.inject.iter().flat_map(blocked_links).filter_map(|(from, to)| Some((index(from)?, index(to)?)));
        PeerNetwork { running: (0..members.len()).filter(|member| !down.contains(member)).collect(), blocked: blocked.collect() }
    }

    /// A link that is cut in only one direction may still carry responses, so it counts as working.
    fn are_linked(&self, a: Member, b: Member) -> bool {
        !(self.blocked.contains(&(a, b)) && self.blocked.contains(&(b, a)))
    }

    /// How many running members this one reaches, including itself.
    fn reach(&self, member: Member) -> usize {
        self.running.iter().filter(|other| self.are_linked(member, **other)).count()
    }
}

/// The nodes that are stopped or paused for the whole fault, according to a claim.
fn down_for_whole_fault(claim: &Claim) -> Vec<&NodeName> {
    match claim {
        Claim::Down { node, process: Process::Etcd } | Claim::Paused { node, process: Process::Etcd } => vec![node],
        Claim::Suspended { node } | Claim::PoweredOff { node } => vec![node],
        Claim::HostDown { nodes, .. } => nodes.iter().collect(),
        _ => vec![],
    }
}

/// Sender and receiver of the peer traffic that an act blocks.
fn blocked_links(act: &Act) -> Vec<(&NodeName, &NodeName)> {
    let Act::Cut { node, rules } = act else { return vec![] };
    let of_peers = rules.iter().filter(|rule| rule.ports != Ports::Client);
    of_peers
        .filter_map(|rule| {
            let peer = rule.peer.as_ref()?;
            Some(match rule.direction {
                Direction::In => (peer, node),
                Direction::Out => (node, peer),
            })
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::etcd::no_acks::i9_no_acks;
    use crate::file::catalogue::built_in;
    use crate::file::catalogue::find;
    use crate::file::drill::Drill;
    use crate::file::drill::NoAcks;
    use crate::history::ops::Op;
    use crate::history::ops::OpKind;
    use crate::history::ops::Outcome;
    use crate::history::ops::Session;
    use crate::history::record::Record;
    use crate::history::samples::leader_kill;
    use ktcw_fault::kinds::Scene;
    use ktcw_fault::kinds::script;
    use ktcw_fault::model::clock::At;
    use ktcw_fault::model::clock::Gap;
    use ktcw_fault::model::fault::Fault;
    use ktcw_fault::model::fault::Shape;
    use ktcw_fault::model::target::FaultTarget;
    use ktcw_fault::model::time_bounds::Timing;
    use ktcw_fault::model::view::HostView;
    use ktcw_model::event::Verdict;
    use ktcw_model::spec::failure_tolerance;
    use std::time::Duration;

    const NONE: [Member; 0] = [];

    fn nodes(count: usize) -> Vec<NodeName> {
        (0..).take(count).map(NodeName::controller).collect()
    }

    fn compiled(fault: &Fault, failed: &[usize], members: usize) -> Script {
        let all = nodes(members);
        let targets: Vec<NodeName> = failed.iter().map(|member| all[*member].clone()).collect();
        script(fault, &targets, &all, &Timing::native(), "")
    }

    /// Members without a quorum when a fault hits some of `members` members.
    fn without(fault: &Fault, failed: &[usize], members: usize) -> Vec<Member> {
        without_quorum(&compiled(fault, failed, members), &nodes(members)).into_iter().collect()
    }

    #[test]
    fn without_a_running_quorum_no_member_can_acknowledge() {
        let process = Process::Etcd;
        for fault in [
            Fault::Kill { process },
            Fault::Stop { process },
            Fault::Pause { process },
            Fault::Freeze {},
            Fault::PowerOff { stall_ms: None },
        ] {
            let without = |failed: &[usize], members| without(&fault, failed, members);
            assert_eq!(without(&[0, 2], 3), [0, 1, 2], "{fault:?}");
            assert_eq!(without(&[1, 2], 4), [0, 1, 2, 3], "{fault:?}: losing half of an even number costs the quorum");
            assert_eq!(without(&[0, 1, 2], 5), [0, 1, 2, 3, 4], "{fault:?}");
            assert_eq!((without(&[0], 1), without(&[1], 2)), (vec![0], vec![0, 1]), "{fault:?}");
            for (failed, members) in [(&[1][..], 3), (&[3][..], 4), (&[0, 4][..], 5)] {
                assert_eq!(without(failed, members), NONE, "{fault:?} on {failed:?} of {members}");
            }
        }
        let servers = Fault::Kill { process: Process::KubeApiserver };
        assert_eq!(without(&servers, &[0, 1, 2], 3), NONE, "etcd keeps running");
        let worker = script(&Fault::PowerOff { stall_ms: None }, &[NodeName::worker(0)], &nodes(1), &Timing::native(), "");
        assert!(without_quorum(&worker, &nodes(1)).is_empty());
    }

    #[test]
    fn isolated_members_have_no_quorum() {
        let cut = |shape| Fault::Cut { shape, ports: Ports::Peer };
        assert_eq!(without(&cut(Shape::Isolate), &[1], 3), [1], "the others have a quorum");
        assert_eq!(without(&cut(Shape::Isolate), &[1, 3], 5), [1, 3]);
        assert_eq!(without(&cut(Shape::Isolate), &[0, 1], 3), [0, 1, 2], "each member is isolated");
        assert_eq!(without(&cut(Shape::SplitAll), &[0, 1, 2], 3), [0, 1, 2]);
        for shape in [Shape::Deaf, Shape::Mute, Shape::Bridge] {
            assert_eq!(without(&cut(shape), &[0, 1], 3), NONE, "{shape:?}");
        }
        assert_eq!(without(&cut(Shape::Bridge), &[0, 1], 2), [0, 1], "there is no third member");
        let clients = Fault::Cut { shape: Shape::Isolate, ports: Ports::Client };
        assert_eq!(without(&clients, &[0, 1, 2], 3), NONE, "the members still reach each other");
    }

    #[test]
    fn faults_that_do_not_keep_members_down_leave_a_quorum() {
        let all = [0, 1, 2];
        for (fault, failed) in [
            (Fault::RollingRestart {}, &all[..]),
            (Fault::Flap { times: 20 }, &all[..1]),
            (Fault::MoveLeader {}, &all[..1]),
            (Fault::StallDisk { disk: None }, &all[..]),
            (Fault::FillQuota { room_mib: 16 }, &all[..]),
            (Fault::ReplaceMember {}, &all[..1]),
            (Fault::SkewClock { seconds: 600 }, &all[..]),
            (Fault::ExpireCert { seconds: 5 }, &all[..]),
            (Fault::Slow { delay_ms: 200, jitter_ms: 0, loss_percent: 0 }, &all[..]),
        ] {
            assert_eq!(without(&fault, failed, 3), NONE, "{fault:?}");
        }
        assert_eq!(without(&Fault::Restore {}, &all, 3), all);
    }

    /// For built-in drills, `expect.no_acks` already names every member that has no quorum.
    #[test]
    fn built_in_drills_expect_no_acks_from_members_without_quorum() {
        for drill in built_in().expect("parses") {
            for members in 3..=5 {
                let failed = match drill.target.clone().expect("a target") {
                    FaultTarget::Majority => failure_tolerance(members) + 1,
                    FaultTarget::AllMembers | FaultTarget::Everything => members,
                    FaultTarget::LeaderAndFollower | FaultTarget::TwoFollowers => 2,
                    _ => 1,
                };
                let failed: Vec<Member> = (0..failed).collect();
                let expected: Vec<Member> = match drill.expect.no_acks {
                    Some(NoAcks::Anywhere) => (0..members).collect(),
                    Some(NoAcks::Targets) => failed.clone(),
                    None => vec![],
                };
                let without = without(drill.fault.as_ref().expect("a fault"), &failed, members);
                assert!(without.iter().all(|member| expected.contains(member)), "{} of {members}: {without:?}", drill.name);
                if ["quorum-loss", "blackout", "split-all", "disaster-restore"].contains(&drill.name.as_str()) {
                    assert_eq!(without.len(), members, "{}", drill.name);
                }
            }
        }
    }

    /// Judges I9 on the sample with another fault. Members 1 and 2 acknowledge writes from 3.2 s on, the repair is at 5.0 s, and
    /// the drill does not set `no_acks`.
    fn i9(fault: &Fault, failed: &[usize], change: impl FnOnce(&mut Record)) -> Option<(Verdict, String)> {
        let mut record = leader_kill();
        assert_eq!(record.drill.expect.no_acks, None);
        record.steps[0].script = compiled(fault, failed, 3);
        record.steps[0].chosen.nodes = failed.iter().map(|member| record.members[*member].node.clone()).collect();
        change(&mut record);
        i9_no_acks(&record, record.first_step()).map(|check| (check.verdict, check.title))
    }

    fn verdict(judged: &Option<(Verdict, String)>) -> Option<Verdict> {
        judged.as_ref().map(|(verdict, _)| *verdict)
    }

    #[test]
    fn acks_without_a_quorum_fail_even_if_the_drill_does_not_set_no_acks() {
        let kill = Fault::Kill { process: Process::Etcd };
        let found = i9(&kill, &[0, 1], |_| ());
        let (found, title) = found.expect("judged");
        assert_eq!(found, Verdict::Fail);
        insta::assert_snapshot!(title);
        // `no_acks` can only add members.
        let with_targets = i9(&kill, &[0, 1], |r| r.drill.expect.no_acks = Some(NoAcks::Targets));
        assert_eq!(with_targets, Some((Verdict::Fail, title)));
        let quiet = |r: &mut Record| {
            let from = r.marks.injected.expect("a fault");
            let to = r.marks.repair.expect("a repair");
            r.ops.iter_mut().filter(|op| op.inv > from && op.inv < to).for_each(|op| op.outcome = Outcome::Unknown);
        };
        assert_eq!(verdict(&i9(&kill, &[0, 1], quiet)), Some(Verdict::Pass));
        assert_eq!(verdict(&i9(&kill, &[0, 1], |r| r.ops.clear())), Some(Verdict::Unknown), "no write was sent");
        assert_eq!(i9(&kill, &[0], |_| ()), None, "two of three members are a quorum");
        let whole = Fault::Cut { shape: Shape::SplitAll, ports: Ports::Peer };
        assert_eq!(verdict(&i9(&whole, &[0, 1, 2], |_| ())), Some(Verdict::Fail));
    }

    #[test]
    fn only_the_isolated_member_must_not_acknowledge_writes() {
        let cut = Fault::Cut { shape: Shape::Isolate, ports: Ports::Peer };
        let fine = i9(&cut, &[0], |_| ()).expect("judged");
        assert_eq!(fine.0, Verdict::Pass);
        insta::assert_snapshot!(fine.1);
        let acked = i9(&cut, &[0], |r| {
            let tried = r.ops.iter_mut().find(|op| op.member == 0 && op.inv > At(3_000_000)).expect("there is one");
            tried.outcome = Outcome::Ok;
        });
        assert_eq!(verdict(&acked), Some(Verdict::Fail));
    }

    /// An isolated member cannot know whether its data is current.
    #[test]
    fn an_isolated_member_must_not_answer_linearizable_reads() {
        let cut = Fault::Cut { shape: Shape::Isolate, ports: Ports::Peer };
        let read = |kind: OpKind, by: Member, at: At| {
            verdict(&i9(&cut, &[0], |r| {
                let model = r.ops.iter().find(|op| op.acked()).expect("there is one").clone();
                let ret = at.plus(Duration::from_millis(2));
                r.ops.push(Op { session: Session::Reader(by), kind, member: by, inv: at, ret, ..model });
            }))
        };
        let during = At(4_000_000);
        let repaired = At(5_500_000);
        assert_eq!(read(OpKind::Read, 0, during), Some(Verdict::Fail));
        assert_eq!(read(OpKind::SerialRead, 0, during), Some(Verdict::Pass), "serializable reads may return old data");
        assert_eq!(read(OpKind::Read, 1, during), Some(Verdict::Pass), "it reaches the leader");
        assert_eq!(read(OpKind::Read, 0, repaired), Some(Verdict::Pass));
    }

    /// A response that was in flight when the fault began may be late because the host was paused.
    #[test]
    fn acks_delayed_by_a_stall_of_the_host_are_not_late() {
        let quorum = Fault::Pause { process: Process::Etcd };
        let late = |stalled_ms: u64| {
            let judged = i9(&quorum, &[0, 1], |r| {
                let injected = r.marks.injected.expect("a fault");
                let repair = r.marks.repair.expect("a repair");
                r.ops.retain(|op| op.inv < injected || op.inv > repair || !op.acked());
                let in_flight = r.ops.iter_mut().rfind(|op| op.acked() && op.inv < injected).expect("there is one");
                in_flight.ret = injected.plus(Duration::from_millis(600));
                let from = injected.plus(Duration::from_millis(50));
                r.host.stalls.push(Gap { from, to: from.plus(Duration::from_millis(stalled_ms)) });
            });
            verdict(&judged)
        };
        assert_eq!(late(0), Some(Verdict::Fail));
        assert_eq!(late(300), Some(Verdict::Fail), "the stall explains only half of the delay");
        assert_eq!(late(450), Some(Verdict::Pass));
    }

    #[test]
    fn an_isolated_host_has_no_quorum_but_both_ends_of_a_cut_link_do() {
        let members: Vec<NodeName> = (0..3).map(NodeName::controller).collect();
        let host = |(name, node): (&str, &NodeName)| HostView {
            name: ktcw_model::spec::HostName::parse(name).expect("a name"),
            nodes: vec![node.clone()],
            real_power: false,
        };
        let hosts: Vec<HostView> = ["a", "b", "c"].into_iter().zip(&members).map(host).collect();
        let without = |name, nodes| {
            let drill: Drill = find(name).expect("built in");
            let (fault, target, _) = drill.first_fault().expect("a fault");
            let scene =
                Scene { target, nodes, pods: &[], members: &members, hosts: &hosts, timing: &Timing::native(), snapshot: "" };
            without_quorum(&fault.kind().script(&scene), &members)
        };
        assert_eq!((without("host-isolated", &members[1..2]), without("host-partition", &members[1..])), ([1].into(), [].into()));
    }
}
