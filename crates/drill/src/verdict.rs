//! The one rule that turns the checks of any run into its verdict. The first line that applies decides:
//!
//! 1. A guarantee is violated: FAIL. Missing evidence cannot undo a proof.
//! 2. The run ended early, or a premise does not hold: INVALID.
//! 3. Something did not come back, or exceeded a limit: FAIL. In a control run that is INVALID, because no fault caused it.
//! 4. A step could not be done, a check has no data, or the host or our connection can explain its failure: INVALID.
//! 5. PASS.

use crate::check;
use crate::check::availability::Availability;
use crate::check::coverage::{Coverage, MissedClaims};
use crate::check::etcd::EtcdResults;
use crate::check::etcd::upgrade::v1_versions_changed;
use crate::check::fault;
use crate::check::id::CheckId;
use crate::check::restarts::Restart;
use crate::check::result::{Check, Weight};
use crate::history::failure::Blame;
use crate::history::record::Record;
use crate::history::writes::Findings;
use ktcw_fault::model::clock::At;
use ktcw_model::event::Verdict;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Result of a drill.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum DrillOutcome {
    /// The run was complete, and every check that counts has passed.
    Pass,
    /// A guarantee was violated, or something did not recover from a proven fault or exceeded a limit.
    Fail,
    /// The run says nothing about the cluster: there is no proof that the fault or the load happened, or a check has no data.
    Invalid,
}

impl DrillOutcome {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            DrillOutcome::Pass => "PASS",
            DrillOutcome::Fail => "FAIL",
            DrillOutcome::Invalid => "INVALID",
        }
    }
}

/// The verdict and everything it is based on.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Judgement {
    /// The verdict of the whole run.
    pub result: DrillOutcome,
    /// What failed, or what makes the run invalid; one line each, ending with the ID of its check.
    pub reasons: Vec<String>,
    /// Whose fault the first reason is.
    pub blame: Option<Blame>,
    /// All checks, including those that have passed or are waived. Empty if the run never started.
    pub checks: Vec<Check>,
    /// For each probe, and for the client's writes.
    pub availability: Vec<Availability>,
    /// What the client's final reads have shown.
    pub data: Option<Findings>,
    /// Which pods the faults have hit. `None`: the run had no application, or no fault.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub coverage: Option<Coverage>,
    /// The restarts that no fault has caused.
    pub restarts: Vec<Restart>,
    /// `None`: the run did not watch etcd.
    #[serde(flatten)]
    pub etcd: Option<EtcdResults>,
}

impl Judgement {
    /// The checks behind [`reasons`](Self::reasons), in the same order. A run that ended early has one more reason, without a check.
    pub fn deciding_checks(&self) -> impl Iterator<Item = &Check> {
        self.checks.iter().filter(|check| check.decides)
    }

    /// The IDs of the [`deciding_checks`](Self::deciding_checks).
    pub fn deciding_ids(&self) -> Vec<&str> {
        self.deciding_checks().map(|check| check.id.as_str()).collect()
    }

    /// Why a PASS says nothing about lost writes. `None`: it does, or the run has not passed.
    pub fn caveat(&self) -> Option<MissedClaims> {
        self.coverage.as_ref()?.missed_claims.filter(|_| self.result == DrillOutcome::Pass)
    }

    /// The probe, or the client, that was down for the longest time.
    pub fn longest_outage(&self) -> Option<&Availability> {
        self.availability.iter().max_by_key(|series| series.outage.length())
    }
}

/// The same record always gives the same judgement.
pub fn judge(record: &Record) -> Judgement {
    let repaired = fault::repaired(record);
    let (mut checks, mut availability, mut data, mut etcd) = (Vec::new(), Vec::new(), None, None);
    if !record.is_control {
        checks.extend(
            record
                .upgrade
                .as_ref()
                .map_or_else(|| fault::proven(record), |upgrade| Some(v1_versions_changed(upgrade).weighing(Weight::Premise))),
        );
    }
    checks.extend(record.steps.iter().filter_map(|step| fault::failed_step(record, step)));
    let restarts = record.application.as_ref().map(|application| check::restarts::find(record, application)).unwrap_or_default();
    if record.watches_etcd() {
        let (own, results) = check::etcd::check(record, checks.iter().all(|proof| proof.verdict == Verdict::Pass));
        checks.extend(own);
        etcd = Some(results);
    }
    if let Some(application) = &record.application {
        if let Some(client) = &record.drill.client {
            let (own, findings) = check::data::check(record, &application.writes, repaired.verdict == Verdict::Pass);
            checks.extend(own);
            let since = if record.is_control { At::ZERO } else { record.marks.fault().from };
            checks.extend(client.reads.map(|consistency| check::data::interim_reads(&application.writes, consistency, since)));
            checks.extend(check::data::all_replicas(record, application, &client.may_leave));
            checks.extend(check::data::other_server(record, application));
            data = findings;
        }
        checks.extend(record.drill.check.as_ref().map(|_| check::data::final_check(record, application)));
        let (own, figures) = check::availability::check(record, application);
        checks.extend(own.into_iter().chain(check::pods::check(record, application)));
        checks.extend(fault::missed_the_application(record, application).filter(|_| record.marks.inject.is_some()));
        checks.extend(check::restarts::check(record, &restarts));
        checks.extend(fault::rounds(record, application, &checks));
        availability = figures;
    }
    checks.extend((!record.is_control).then_some(repaired));
    checks.push(check::host::check(record));
    // A run that never started has nothing to show but the reason.
    if record.aborted.is_some() && record.marks.end.is_none() {
        checks.clear();
    }
    // A failed command may have been what should end the outage, such as a promotion. And a drain may have had no room for its pods.
    let excuse = record
        .steps
        .iter()
        .find(|step| step.fault.is_none() && step.failure.is_some() || step.not_applicable().is_some() && step.has_begun());
    for check in &mut checks {
        if check.too_slow || check.id == CheckId::Failures {
            *check = check.clone().unless_explained(excuse.map(|step| format!("{} has failed", step.title)));
        }
        check.waived |= record.drill.expect.waive.iter().any(|id| id == check.id.as_str());
        check.blame = match check.verdict {
            Verdict::Pass => None,
            Verdict::Fail => check.blame.or(Some(Blame::Application)),
            _ => check.blame.or(Some(Blame::KtcwVm)),
        };
    }
    let (result, causes) = decide(record, &mut checks);
    let (blame, reasons) = (causes.first().and_then(|(blame, _)| *blame), causes.into_iter().map(|(_, reason)| reason).collect());
    let coverage = record.application.as_ref().and_then(|application| Coverage::of(record, application));
    Judgement { result, reasons, blame, checks, availability, data, coverage, restarts, etcd }
}

/// Returns the verdict, and its reasons with their blames. Marks the checks behind them.
fn decide(record: &Record, checks: &mut [Check]) -> (DrillOutcome, Vec<(Option<Blame>, String)>) {
    let prefix = if record.is_control { "without any fault: " } else { "" };
    let mut those = |applies: fn(&Check) -> bool| {
        checks.iter_mut().for_each(|check| check.decides = !check.waived && check.verdict != Verdict::Pass && applies(check));
        let deciding = checks.iter().filter(|check| check.decides);
        deciding.map(|check| (check.blame, format!("{prefix}{}", check.reason()))).collect::<Vec<_>>()
    };
    let violated = those(|check| check.weight == Weight::Guarantee && check.verdict == Verdict::Fail);
    if !violated.is_empty() {
        return (DrillOutcome::Fail, violated);
    }
    let aborted = record.aborted.iter().map(|why| (Some(why.blame), format!("the run ended early: {why}")));
    let unfounded: Vec<_> = aborted.chain(those(|check| check.weight == Weight::Premise)).collect();
    if !unfounded.is_empty() {
        return (DrillOutcome::Invalid, unfounded);
    }
    let failed = those(|check| check.verdict == Verdict::Fail);
    if !failed.is_empty() {
        return (if record.is_control { DrillOutcome::Invalid } else { DrillOutcome::Fail }, failed);
    }
    let unknown = those(|_| true);
    (if unknown.is_empty() { DrillOutcome::Pass } else { DrillOutcome::Invalid }, unknown)
}
