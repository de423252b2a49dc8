//! Judges etcd and the control plane: that the load ran, the invariants of every drill, and the drill's own expectations.

pub(crate) mod api_windows;
mod bystanders;
pub mod checker;
#[cfg(test)]
mod checker_tests;
mod expectations;
pub mod figures;
pub mod gaps;
mod invariants;
mod kube_expectations;
#[cfg(test)]
mod kube_tests;
#[cfg(test)]
mod linearizability;
mod load;
pub(crate) mod members;
mod no_acks;
pub(crate) mod observed;
#[cfg(test)]
mod proof_tests;
mod quorum;
mod recovery;
pub mod targets;
#[cfg(test)]
mod tests;
pub(crate) mod upgrade;
#[cfg(test)]
mod validity_tests;
mod watches;

use crate::check::etcd::checker::{Checked, Restarts, Violation};
use crate::check::etcd::figures::{Figures, silence};
use crate::check::etcd::members::{Lane, lanes, possible_restarts};
use crate::check::host::{long_stall, starved};
use crate::check::id::CheckId;
use crate::check::result::{Check, Weight};
use crate::history::record::Record;
use ktcw_fault::model::clock::Gap;
use ktcw_model::event::Verdict;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

/// Invariants whose violation fails a run even without proof of the fault or the load.
const SAFETY: [CheckId; 8] =
    [CheckId::I1, CheckId::I2, CheckId::I3, CheckId::I4, CheckId::I5, CheckId::I6, CheckId::I7, CheckId::I10];

/// Longest time that a write may take before the fault, in election timeouts. A slower cluster is not healthy.
pub const SLOWEST_WRITE: f64 = 0.5;

/// What a judgement has about etcd, besides its checks.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct EtcdResults {
    /// The measured times and counts, to which the drill's limits apply.
    pub figures: Figures,
    /// The result of comparing the clients' responses with etcd's log of changes.
    pub checked: Checked,
    /// What each member was over time, for the timeline.
    pub(crate) lanes: Vec<Vec<Lane>>,
    pub(crate) etcd_version: String,
}

/// Runs all checks of etcd and the control plane, gives each its weight, and lets the host excuse what it can.
/// `fault_checks` say whether the faults are proven and all steps were done.
pub(crate) fn check(record: &Record, fault_checks: &[Check]) -> (Vec<Check>, EtcdResults) {
    let silence = silence(record);
    let restarts = restarts(record, silence);
    let mut checked = checker::check(&record.ops, &record.after.log, record.restored, &restarts);
    if !record.after.has_log() {
        // Without the final log, only contradictions between responses count.
        checked.violations.retain(Violation::needs_no_log);
    }
    let figures = Figures::of(record, &checked);
    let mut checks: Vec<Check> = vec![
        load::v2_load_ran(record).weighing(Weight::Premise),
        invariants::i1_nothing_lost(record, &checked),
        invariants::i2_one_leader_per_term(record, silence),
        invariants::i3_nothing_goes_back(record, &checked, &restarts),
        invariants::i4_in_order(record, &checked),
        invariants::i5_equal_hashes(record),
        invariants::i6_same_members(record),
        invariants::i7_no_alarm(record),
        invariants::i8_alive(record),
    ];
    checks.extend(record.steps.iter().filter_map(|step| no_acks::i9_no_acks(record, step)));
    checks.push(watches::i10_watches(record));
    checks.extend(bystanders::i11_bystanders(record));
    checks.extend(recovery::recovered_from_each_step(record));
    checks.extend(recovery::kube_recovered(record));
    checks.extend(recovery::restored(record));
    checks.extend(expectations::check(record, &figures, silence));

    let is_fault_proven = fault_checks.iter().all(|check| check.verdict == Verdict::Pass);
    for check in &mut checks {
        // No acknowledgement without a majority (I9) counts only with proof that the majority was down.
        if SAFETY.contains(&check.id) || (check.id == CheckId::I9 && is_fault_proven) {
            check.weight = Weight::Guarantee;
        }
    }
    let checks = checks.into_iter().map(|check| excused(record, check)).collect();
    let Gap { from, to } = record.marks.measured();
    let lanes = (0..record.members.len()).map(|member| lanes(&record.samples, member, from, to, silence)).collect();
    (checks, EtcdResults { figures, checked, lanes, etcd_version: version(record) })
}

/// When each member may have restarted. A member that still has the same process was only paused or unreachable.
fn restarts(record: &Record, silence: Duration) -> Restarts {
    let mut restarts = possible_restarts(&record.samples, record.members.len(), silence);
    for (member, starts) in &mut restarts.0 {
        if record.has_restarted(*member) == Some(false) {
            starts.clear();
        }
    }
    restarts
}

/// Lets the host excuse those failures that have no time limit of their own, if it can have caused them.
fn excused(record: &Record, check: Check) -> Check {
    let fault = record.marks.fault();
    let excuse = match check.id {
        // The runner gave up waiting.
        CheckId::I8 | CheckId::Kubernetes => starved(record, Gap { from: fault.to, ..record.marks.measured() }),
        CheckId::StepRecovery => starved(record, fault),
        // Timers in the cluster expire while the whole host stands still. Mere overload does not delay a heartbeat that long.
        CheckId::Leader | CheckId::FailedWrites | CheckId::SerialReads | CheckId::NotReady | CheckId::I11 => long_stall(record),
        _ => None,
    };
    check.unless_explained(excuse)
}

/// Lists the versions that the members have reported. An upgrade has two.
fn version(record: &Record) -> String {
    let statuses = record.samples.iter().filter_map(|sample| sample.status.as_ref());
    let versions: BTreeSet<&str> = statuses.map(|status| status.version.as_str()).collect();
    if versions.is_empty() { "unknown".to_owned() } else { Vec::from_iter(versions).join(", ") }
}
