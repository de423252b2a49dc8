//! For how long the Kubernetes API did not respond, through each endpoint and for each kind of probe.

use crate::check::etcd::gaps::{longest_gap, percentile};
use crate::history::kube::ApiProbe;
use crate::history::marks::Marks;
use crate::history::record::Record;
use ktcw_fault::kube::ApiEndpoint;
use ktcw_fault::model::clock::{At, Gap, micros};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// Availability of the API through one endpoint, for one kind of probe.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ApiWindow {
    pub endpoint: ApiEndpoint,
    /// A new connection for each probe, or one that is kept open.
    pub fresh: bool,
    /// Probes write a ConfigMap, or only read `/readyz`.
    pub write: bool,
    /// The longest time without a response since the fault.
    pub gap: Gap,
    pub answered: usize,
    pub failed: usize,
    /// Whether a probe sent after the repair was answered. If not, `gap` is still open.
    pub back: bool,
    /// Median response time before the fault, in microseconds.
    pub median_us: u64,
}

/// The probes of one window. Windows are sorted by these fields, so new connections come first, and writes last.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ProbeKind {
    endpoint: ApiEndpoint,
    reuses_connection: bool,
    write: bool,
}

/// Returns one window for each endpoint and kind of probe. There are none if the API was not probed.
pub(super) fn windows(record: &Record) -> Vec<ApiWindow> {
    let mut by_kind: BTreeMap<ProbeKind, Vec<&ApiProbe>> = BTreeMap::new();
    for probe in record.kube.iter().flat_map(|kube| &kube.probes) {
        let kind = ProbeKind { endpoint: probe.endpoint.clone(), reuses_connection: !probe.fresh, write: probe.write };
        by_kind.entry(kind).or_default().push(probe);
    }
    by_kind.into_iter().map(|(kind, probes)| window(kind, &probes, record.marks)).collect()
}

fn window(kind: ProbeKind, probes: &[&ApiProbe], marks: Marks) -> ApiWindow {
    let fault = marks.fault();
    let answered: Vec<&ApiProbe> = probes.iter().copied().filter(|probe| probe.error.is_none()).collect();
    let mut answers: Vec<At> = answered.iter().map(|probe| probe.at).collect();
    answers.sort();
    let mut latencies_before: Vec<Duration> =
        answered.iter().filter(|probe| probe.at < fault.from).map(|probe| probe.at.since(probe.sent)).collect();
    ApiWindow {
        endpoint: kind.endpoint,
        fresh: !kind.reuses_connection,
        write: kind.write,
        gap: longest_gap(&answers, fault.from, marks.measured().to),
        answered: answered.len(),
        failed: probes.len() - answered.len(),
        back: answered.iter().any(|probe| probe.sent >= fault.to),
        median_us: micros(percentile(&mut latencies_before, 50.0)),
    }
}
