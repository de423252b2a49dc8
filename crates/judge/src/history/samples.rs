//! Handmade records, for tests of the judge and the reports.

#![expect(clippy::expect_used, reason = "only tests use it")]

use crate::file::TEMPLATE;
use crate::file::catalogue::{find, parse};
use crate::history::application::ApplicationHistory;
use crate::history::attempts::Attempt;
use crate::history::etcd::{Baseline, FinalState, Hashed, LogSource, Sample, WatchLog};
use crate::history::failure::Failure;
use crate::history::host::HostHistory;
use crate::history::marks::Marks;
use crate::history::note::Note;
use crate::history::ops::{Answer, Change, Member, Op, OpKind, Outcome, Session};
use crate::history::pods::{Frame, PodState};
use crate::history::record::Record;
use crate::history::step::{ClaimCheck, StepRecord};
use crate::history::writes::{Add, Read, Writes};
use ktcw_adapters::etcd;
use ktcw_adapters::etcd::{Id, Status};
use ktcw_fault::etcd::MemberUrls;
use ktcw_fault::kinds::script;
use ktcw_fault::model::claim::Claim;
use ktcw_fault::model::clock::At;
use ktcw_fault::model::environment::Environment;
use ktcw_fault::model::fault::Process;
use ktcw_fault::model::injector::{ObservedProcess, Proof};
use ktcw_fault::model::target::Chosen;
use ktcw_fault::model::time_bounds::Timing;
use ktcw_fault::model::view::{ClusterView, MemberView};
use ktcw_model::spec::NodeName;
use std::time::Duration;

fn at(second: u64) -> At {
    ms(second * 1000)
}

fn ms(n: u64) -> At {
    At(n * 1000)
}

/// Member 0 leads in term 2 and is killed at 2.0 s. Member 1 leads in term 3 from 3.2 s on. The repair is at 5.0 s, and member 0
/// follows from 5.3 s on. The run ends at 7 s.
pub fn leader_kill() -> Record {
    let drill = find("leader-kill").expect("in the catalogue");
    let members: Vec<MemberUrls> = (0..3).map(endpoint).collect();
    let nodes: Vec<NodeName> = members.iter().map(|m| m.node.clone()).collect();
    let timing = Timing::native();
    let script = script(drill.fault.as_ref().expect("a fault"), &nodes[..1], &nodes, &timing, "");
    let (ops, log) = load();
    let log_revision = log.last().map_or(0, |change| change.revision);
    let claim = Claim::Down { node: nodes[0].clone(), process: Process::Etcd };
    let proof_at = |at, before_repair| ClaimCheck {
        at: ms(at),
        claim: claim.clone(),
        before_repair,
        proof: Proof { held: true, evidence: "no process".to_owned() },
    };
    let list: Vec<etcd::Member> = members
        .iter()
        .enumerate()
        .map(|(i, m)| etcd::Member {
            id: Id(i as u64 + 1),
            name: m.node.to_string(),
            peer_urls: vec![m.peer_url.clone()],
            client_urls: vec![m.client_url.clone()],
            learner: false,
        })
        .collect();
    let view = |i: usize| MemberView {
        node: nodes[i].clone(),
        id: Id(i as u64 + 1),
        leader: i == 0,
        term: 2,
        reachable: true,
        db_bytes: 4096,
    };
    Record {
        data_turns: 0,
        run: "sample".to_owned(),
        ktcw_vm: "1.2.3".to_owned(),
        started: "2026-01-02T03:04:05Z".to_owned(),
        seed: 7,
        is_control: false,
        nodes: nodes.clone(),
        steps: vec![StepRecord {
            title: "kill etcd on controller-0".to_owned(),
            fault: drill.fault.clone(),
            chosen: Chosen { nodes: nodes[..1].to_vec(), pods: Vec::new(), why: "the leader".to_owned() },
            script,
            proofs: vec![proof_at(2015, false), proof_at(4990, true)],
            inject: Some(ms(2000)),
            injected: Some(ms(2010)),
            proven: Some(ms(2020)),
            repair: Some(ms(5000)),
            repaired: Some(ms(5010)),
            ..StepRecord::default()
        }],
        environment: Environment {
            cluster: "lab".to_owned(),
            acceleration: "kvm".to_owned(),
            time_dilation: Default::default(),
            kubernetes: "v1.36.3".to_owned(),
            timing,
            host_load: 0.5,
            host_cpus: 2,
        },
        before: ClusterView { members: (0..3).map(view).collect(), ..ClusterView::default() },
        incarnations: vec![Some("a".to_owned()), Some("b".to_owned()), Some("c".to_owned())],
        processes: Ok(servers()),
        baseline: Baseline {
            writes: 60,
            acked: 60,
            p50: Duration::from_millis(5),
            p99: Duration::from_millis(10),
            interval: Duration::from_millis(50),
            sampling: Duration::from_millis(100),
        },
        marks: Marks {
            baseline: Some(ms(100)),
            inject: Some(ms(2000)),
            injected: Some(ms(2010)),
            proven: Some(ms(2020)),
            repair: Some(ms(5000)),
            repaired: Some(ms(5010)),
            settled: Some(ms(5400)),
            end: Some(ms(7000)),
        },
        notes: vec![Note { at: ms(2000), text: "kill etcd on controller-0".to_owned() }],
        application: None,
        samples: samples(),
        watches: (0..3).map(|member| WatchLog { member, from: 11, changes: log.clone(), connections: 1, broken: None }).collect(),
        host: HostHistory::default(),
        restored: None,
        kube: None,
        kube_back: None,
        upgrade: None,
        after: FinalState {
            hash_revision: 99,
            hashes: (0..3).map(|member| Hashed { member, hash: Ok((0xfeed, 1)) }).collect(),
            lists: vec![Ok(list.clone()), Ok(list.clone()), Ok(list)],
            alarms: Ok(vec![]),
            alarming_logs: Ok(vec![]),
            leftovers: Ok(vec![]),
            log,
            log_source: LogSource::Replay,
            log_revision,
            ids: vec![Some(Id(1)), Some(Id(2)), Some(Id(3))],
            incarnations: vec![Some("d".to_owned()), Some("b".to_owned()), Some("c".to_owned())],
            processes: Ok(servers()),
        },
        missed_recovery: None,
        aborted: None,
        ops,
        members,
        drill,
    }
}

fn servers() -> Vec<ObservedProcess> {
    let server = |i| ObservedProcess {
        node: NodeName::controller(i),
        name: "kube-apiserver".to_owned(),
        incarnation: format!("boot start-{i}"),
    };
    (0..3).map(server).collect()
}

fn endpoint(i: u8) -> MemberUrls {
    let url = |port| format!("https://10.0.0.1{i}:{port}");
    MemberUrls { node: NodeName::controller(i), client_url: url(2379), peer_url: url(2380) }
}

/// Each client writes every 50 ms. No member responds between 2.0 and 3.2 s, and member 0 only from 5.3 s on.
fn load() -> (Vec<Op>, Vec<Change>) {
    let mut ops = Vec::new();
    let mut log = Vec::new();
    let mut revision = 10;
    for beat in 0..138u64 {
        let inv = 100 + beat * 50;
        for (n, session) in
            [Session::Failover, Session::Pinned(0), Session::Pinned(1), Session::Pinned(2)].into_iter().enumerate()
        {
            let member: Member = match session {
                Session::Pinned(member) => member,
                _ => usize::from(inv >= 2000),
            };
            let away = (2000..3200).contains(&inv) || (member == 0 && (2000..5300).contains(&inv));
            let value = beat * 4 + n as u64 + 1;
            let key = if session == Session::Failover { "failover" } else { "shared" };
            let answer = (!away).then(|| {
                revision += 1;
                log.push(Change { revision, key: key.to_owned(), value });
                Answer { revision, mod_revision: revision, term: if inv < 2000 { 2 } else { 3 } }
            });
            ops.push(Op {
                session,
                kind: OpKind::Write,
                key: key.to_owned(),
                value: Some(value),
                member,
                inv: At(inv * 1000 + n as u64 * 10),
                ret: At((inv + if away { 900 } else { 5 }) * 1000 + n as u64 * 10),
                outcome: if away { Outcome::Unknown } else { Outcome::Ok },
                answer,
                error: away.then(|| "etcdserver: request timed out".to_owned()),
            });
        }
    }
    (ops, log)
}

/// Polls each member every 100 ms. Member 0 is silent from 2.0 to 5.3 s, and there is no leader from 2.0 to 3.2 s.
fn samples() -> Vec<Sample> {
    let mut samples = Vec::new();
    for at in (100..7000).step_by(100) {
        for member in 0..3 {
            let away = member == 0 && (2000..5300).contains(&at);
            // The leader is given by its ID, which is its index plus one. 0 means that there is none.
            let (leader, term) = match at {
                0..2000 => (1, 2),
                2000..3200 => (0, 2),
                _ => (2, 3),
            };
            let status = Status {
                id: Id(member as u64 + 1),
                cluster: Id(9),
                leader: Id(leader),
                term,
                index: at,
                revision: at as i64,
                learner: false,
                db_bytes: 4096,
                version: "3.6.16".to_owned(),
                errors: vec![],
            };
            samples.push(Sample {
                member,
                sent: ms(at),
                at: At(at * 1000 + 500),
                status: (!away).then_some(status),
                error: away.then(|| "tcp connect error".to_owned()),
            });
        }
    }
    samples
}

/// A run of 20 seconds. worker-0 is off from second 5 to 8, and the application is down from 6 until 12. It loses the write of second 4.
pub fn power_cut() -> Record {
    let drill = parse(&format!("{TEMPLATE}[client]\ncommand = 'client'")).expect("a valid template");
    let nodes = [NodeName::worker(0)];
    let failure = |second| (6..12).contains(&second).then(|| Failure::application("refused"));
    let attempts: Vec<Attempt> =
        (0..20).map(|second| Attempt { sent: at(second), ended: at(second), failure: failure(second) }).collect();
    let add = |attempt: &Attempt| Add {
        sent: attempt.sent,
        answered: Some(attempt.ended),
        outcome: if attempt.is_ok() { Outcome::Ok } else { Outcome::Unknown },
    };
    let values = (1..=20).filter(|value| *value != 5).collect();
    let frame = |second, restarts| {
        let [name, node, status] = ["web-0", "worker-0", "Running"].map(str::to_owned);
        Frame {
            at: at(second),
            pods: vec![PodState { name, node, status, restarts, ready: true, ..PodState::default() }],
            ..Frame::default()
        }
    };
    let application = ApplicationHistory {
        writes: Writes {
            adds: attempts.iter().map(add).collect(),
            reads: vec![Read { answered: at(20), is_settled: true, replicas: [(String::new(), values)].into() }],
            ..Writes::default()
        },
        attempts: vec![attempts.clone(), attempts],
        frames: vec![frame(0, 0), frame(12, 1)],
        events: vec![Note { at: at(11), text: "worker-0: Rebooted".to_owned() }],
        ..ApplicationHistory::default()
    };
    let script = script(drill.fault.as_ref().expect("a fault"), &nodes, &[], &Timing::native(), "");
    let title = script.inject[0].to_string();
    let fault = drill.fault.clone();
    Record {
        nodes: vec![NodeName::controller(0), NodeName::worker(0), NodeName::worker(1)],
        steps: vec![StepRecord { title, fault, script, inject: Some(at(5)), repaired: Some(at(8)), ..StepRecord::default() }],
        marks: Marks { inject: Some(at(5)), repair: Some(at(8)), end: Some(at(20)), ..Marks::default() },
        application: Some(application),
        ..Record::new(&drill, leader_kill().environment)
    }
}
