//! A record for tests.

#![allow(clippy::expect_used, reason = "only tests use it")]

use super::lost_writes::{Add, History, Outcome};
use super::record::{Attempt, Frame, PodState, Record, StepRecord};
use crate::model::catalogue::parse;
use crate::model::clock::At;
use crate::model::injector::Proof;
use crate::model::record::{ClaimCheck, Note};
use crate::model::sample_record::leader_kill;
use crate::model::script::for_application;
use ktcw_model::spec::NodeName;

pub fn at(seconds: u64) -> At {
    At(seconds * 1_000_000)
}

/// Writes 1, 2, 3 … once a second, with these outcomes. Each replica has the values of its list.
pub fn history(outcomes: &[Outcome], replicas: &[&[u64]]) -> History {
    let adds = outcomes.iter().zip(0..).map(|(&outcome, second)| Add { sent: at(second), answered: Some(at(second)), outcome });
    let read = replicas.iter().enumerate().map(|(nth, values)| (format!("web-{nth}"), values.to_vec()));
    History { adds: adds.collect(), read: Some(read.collect()), ..History::default() }
}

/// A run of 20 seconds that passes. worker-0 is off from second 5 to 8, and the application is down from 6 until 12.
pub fn power_cut() -> Record {
    let drill = parse(&format!("{}[client]\ncommand = 'client'", super::TEMPLATE)).expect("a valid template");
    let environment = leader_kill().environment;
    let script = for_application(&drill.fault, &[NodeName::worker(0)], &[], &environment.timing);
    let proof =
        |claim| ClaimCheck { at: at(6), claim, still: false, proof: Proof { held: true, evidence: "it is off".to_owned() } };
    let is_down = |second| (6..12).contains(&second);
    let attempt = |second| Attempt { sent: at(second), ended: at(second), error: is_down(second).then(|| "refused".to_owned()) };
    let outcomes: Vec<Outcome> = (0..20).map(|second| if is_down(second) { Outcome::Unknown } else { Outcome::Ok }).collect();
    let frame = |second, restarts| {
        let [name, uid, node, status] = ["web-0", "1", "worker-0", "Running"].map(str::to_owned);
        Frame {
            at: at(second),
            not_ready_nodes: Vec::new(),
            pods: vec![PodState { name, uid, node, ready: true, active: true, status, restarts }],
        }
    };
    Record {
        nodes: vec![NodeName::controller(0), NodeName::worker(0), NodeName::worker(1)],
        began: at(5),
        repaired: at(8),
        ended: at(20),
        steps: vec![StepRecord {
            title: "power cut".to_owned(),
            from: at(5),
            to: Some(at(8)),
            acts: script.inject,
            proofs: script.claims.into_iter().map(proof).collect(),
        }],
        probes: vec![(0..20).map(attempt).collect()],
        history: history(&outcomes, &[&(1..=7).chain(13..=20).collect::<Vec<_>>()]),
        frames: vec![frame(0, 0), frame(12, 1)],
        events: vec![Note { at: at(11), text: "worker-0: Rebooted".to_owned() }],
        logs: [("web-0/web".to_owned(), vec!["unexpected </script> in the data file".to_owned()])].into(),
        ..Record::new("my-application-1", &drill, environment)
    }
}
