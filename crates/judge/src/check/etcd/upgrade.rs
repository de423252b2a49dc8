//! What clients experienced during an upgrade, in addition to the figures of every drill.

use crate::check::etcd::bystanders::changed_pods;
use crate::check::etcd::gaps::longest_gap;
use crate::check::id::CheckId;
use crate::check::result::{Check, Question};
use crate::history::ops::Session;
use crate::history::record::Record;
use crate::history::upgrade::UpgradeRecord;
use ktcw_fault::kube::ApiEndpoint;
use ktcw_fault::model::clock::Gap;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct UpgradeFigures {
    /// Longest time without an event on a watch through the virtual address.
    pub watch_gap: Gap,
    /// Failed requests by kind of error. Counts the clients that are not tied to one node.
    pub errors: BTreeMap<String, usize>,
    /// One line for each pod that was restarted or replaced. `None`: the pods could not be listed.
    pub restarted_pods: Option<Vec<String>>,
}

/// Computes the figures of an upgrade. Returns `None` for any other run.
pub(super) fn figures(record: &Record) -> Option<UpgradeFigures> {
    let upgrade = record.upgrade.as_ref()?;
    let Gap { from, to } = record.marks.since_fault();
    let etcd = record.ops.iter().filter(|op| op.session == Session::Failover).map(|op| ("etcd", op.inv, &op.error));
    let probes = record.kube.iter().flat_map(|kube| &kube.probes).filter(|probe| probe.endpoint == ApiEndpoint::Vip);
    let mut errors = BTreeMap::new();
    for (server, sent, error) in etcd.chain(probes.map(|probe| ("API", probe.sent, &probe.error))) {
        if let Some(error) = error.as_ref().filter(|_| (from..to).contains(&sent)) {
            *errors.entry(format!("{server}: {}", kind_of(error))).or_default() += 1;
        }
    }
    let pod_lists = record.kube.as_ref().and_then(|kube| kube.pod_lists().ok());
    let restarted_pods = pod_lists.map(|lists| changed_pods(lists.before, lists.after));
    Some(UpgradeFigures { watch_gap: longest_gap(&upgrade.watch_events, from, to), errors, restarted_pods })
}

/// Returns an error message without addresses and other details, so that the report can count similar errors together.
/// It goes by the words, because the record stores errors only as text.
fn kind_of(error: &str) -> &str {
    if let Some(status) = error.find("HTTP ").and_then(|at| error.get(at..at + "HTTP 500".len())) {
        return status;
    }
    if ["timed out", "no response", "deadline"].iter().any(|words| error.contains(words)) {
        return "timeout";
    }
    let cause = error.rsplit(": ").next().unwrap_or(error);
    cause.split(" (os error").next().unwrap_or(cause)
}

/// V1 for an upgrade. A step is recorded only after its server has reported the new version.
pub(crate) fn v1_versions_changed(upgrade: &UpgradeRecord) -> Check {
    let question = Question::new(CheckId::V1, "after each finished step, the node must report the requested version");
    let evidence: Vec<&str> = upgrade.steps.iter().map(|step| step.evidence.as_str()).collect();
    if evidence.is_empty() { question.unknown("no step was finished") } else { question.pass(evidence.join("; ")) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::samples::leader_kill;
    use crate::verdict::DrillOutcome;
    use crate::verdict::judge;

    #[test]
    fn errors_are_grouped_without_their_details() {
        for (error, kind) in [
            ("the API server at 10.0.0.2 answered with HTTP 500: failed checks: etcd", "HTTP 500"),
            ("the API server at 10.0.0.2 did not answer: Connection refused (os error 111)", "Connection refused"),
            ("no response within 8000 ms", "timeout"),
            ("etcdserver: leader changed", "leader changed"),
        ] {
            assert_eq!(kind_of(error), kind);
        }
    }

    #[test]
    fn missing_measurements_do_not_look_like_good_ones() {
        let record = Record { upgrade: Some(UpgradeRecord::default()), ..leader_kill() };
        let judgement = judge(&record);
        let figures = judgement.etcd.clone().expect("watched").figures.upgrade.unwrap();
        assert_eq!(figures.watch_gap, record.marks.since_fault());
        assert_eq!((judgement.result, figures.restarted_pods), (DrillOutcome::Invalid, None));
    }
}
