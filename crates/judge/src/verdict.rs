//! The one rule that turns the checks of any run into its verdict. The first line that applies decides:
//!
//! 1. A guarantee is violated: FAIL. Missing evidence cannot undo a proof.
//! 2. The run ended early, the control run after it did not pass, or a premise does not hold: INVALID.
//! 3. Something did not come back, or exceeded a limit: FAIL. In a control run that is INVALID, because no fault caused it.
//! 4. A step could not be done, a check has no data, or the host or our connection can explain its failure: INVALID.
//! 5. PASS.

use crate::check;
use crate::check::availability::Availability;
use crate::check::backup::{BackupFigures, BackupRun};
use crate::check::coverage::{Coverage, MissedClaims};
use crate::check::etcd::EtcdResults;
use crate::check::etcd::upgrade::v1_versions_changed;
use crate::check::excuse::Excuse;
use crate::check::fault;
use crate::check::id::CheckId;
use crate::check::recovery_point::Loss;
use crate::check::restarts::Restart;
use crate::check::result::{Check, Weight};
use crate::history::application::ApplicationHistory;
use crate::history::failure::Blame;
use crate::history::record::Record;
use crate::history::step::StepRecord;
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
    /// The word in reports: `PASS`, `FAIL` or `INVALID`.
    pub fn as_str(self) -> &'static str {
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
    /// How many acknowledged writes are missing, and how far back that reaches. `None`: the final reads have shown no loss.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loss: Option<Loss>,
    /// The times of a backup and its restore, and the writes between them. `None`: the run has taken no backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupFigures>,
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

    /// Why a PASS says nothing about lost writes. Returns `None` if it does say something, or if the run has not passed.
    pub fn caveat(&self) -> Option<MissedClaims> {
        self.coverage.as_ref()?.missed_claims.filter(|_| self.result == DrillOutcome::Pass)
    }

    /// The probe, or the client, that was down for the longest time.
    pub fn longest_outage(&self) -> Option<&Availability> {
        self.availability.iter().max_by_key(|series| series.outage.length())
    }
}

/// Runs all checks that apply to a run, and decides its verdict. The same record always gives the same judgement.
pub fn judge(record: &Record) -> Judgement {
    let mut evidence = Evidence::gather(record);
    // A run that never started has nothing to show but the reason.
    if record.aborted.is_some() && record.marks.end.is_none() {
        evidence.checks.clear();
    }
    let Evidence { checks, availability, data, loss, restarts, etcd } = evidence;
    let mut checks: Vec<Check> = checks.into_iter().map(|check| finalized(record, check)).collect();
    let (result, reasons) = decide(record, &mut checks);
    Judgement {
        result,
        blame: reasons.first().and_then(|reason| reason.blame),
        reasons: reasons.into_iter().map(|reason| reason.text).collect(),
        checks,
        availability,
        data,
        loss,
        backup: record.application.as_ref().and_then(|application| Some(BackupRun::of(record, application)?.figures())),
        coverage: record.application.as_ref().and_then(|application| Coverage::of(record, application)),
        restarts,
        etcd,
    }
}

/// The checks of a run in the order of its report, and the figures that were computed for them.
#[derive(Default)]
struct Evidence {
    checks: Vec<Check>,
    availability: Vec<Availability>,
    data: Option<Findings>,
    loss: Option<Loss>,
    restarts: Vec<Restart>,
    etcd: Option<EtcdResults>,
}

impl Evidence {
    /// Checks the faults, then etcd and the application if the run has watched them, and finally the repair and the host.
    fn gather(record: &Record) -> Evidence {
        let mut evidence = Evidence::default();
        if !record.is_control {
            evidence.checks.extend(match &record.upgrade {
                Some(upgrade) => Some(v1_versions_changed(upgrade).weighing(Weight::Premise)),
                None => fault::proven(record),
            });
        }
        evidence.checks.extend(record.steps.iter().filter_map(|step| fault::failed_step(record, step)));
        if record.watches_etcd() {
            let (checks, results) = check::etcd::check(record, &evidence.checks);
            evidence.checks.extend(checks);
            evidence.etcd = Some(results);
        }
        if let Some(application) = &record.application {
            evidence.add_client(record, application);
            evidence.add_backup(record, application);
            evidence.add_application(record, application);
        }
        if !record.is_control {
            evidence.checks.push(fault::repaired(record));
        }
        evidence.checks.push(check::host::check(record));
        evidence
    }

    /// Adds the checks of what the client has written and read, if the drill has a client.
    fn add_client(&mut self, record: &Record, application: &ApplicationHistory) {
        let Some(client) = &record.drill.client else { return };
        let (checks, findings) = check::data::check(record, &application.writes);
        self.checks.extend(checks);
        self.loss = findings.as_ref().and_then(|findings| Loss::of(record, &application.writes, findings));
        self.data = findings;
        if let Some(consistency) = client.reads {
            let since = if record.is_control { At::ZERO } else { record.marks.fault().from };
            self.checks.push(check::data::interim_reads(&application.writes, consistency, since));
        }
        self.checks.extend(check::data::all_replicas(record, application, &client.may_leave));
        self.checks.extend(check::data::other_server(record, application));
    }

    /// Adds the checks of a backup and its restore, if the run has taken one. The checks of the client must come first.
    fn add_backup(&mut self, record: &Record, application: &ApplicationHistory) {
        let Some(backup) = BackupRun::of(record, application) else { return };
        let earlier = std::mem::take(&mut self.checks).into_iter().map(|check| backup.excuse_duplicates(check));
        self.checks = earlier.chain(backup.checks()).collect();
    }

    /// Adds the user's own check, and the checks of the application's availability and pods.
    fn add_application(&mut self, record: &Record, application: &ApplicationHistory) {
        if record.drill.check.is_some() {
            self.checks.push(check::data::final_check(record, application));
        }
        let (checks, figures) = check::availability::check(record, application);
        self.checks.extend(checks);
        self.availability = figures;
        self.checks.extend(check::pods::check(record, application));
        if record.marks.inject.is_some() {
            self.checks.extend(fault::missed_the_application(record, application));
        }
        self.restarts = check::restarts::find(record, application);
        self.checks.extend(check::restarts::check(record, &self.restarts));
        self.checks.extend(fault::rounds(record, application, &self.checks));
    }
}

/// Applies what all checks have in common: the excuse of a failed step, the drill's waivers, and the default blame.
fn finalized(record: &Record, mut check: Check) -> Check {
    if check.too_slow || check.id == CheckId::Failures {
        let failed_step = record.steps.iter().find(|step| may_have_prolonged_outage(step));
        check = check.unless_explained(failed_step.map(|step| Excuse::other(format!("{} has failed", step.title))));
    }
    check.waived |= record.drill.expect.waive.iter().any(|id| id == check.id.as_str());
    check.blame = match check.verdict {
        Verdict::Pass => None,
        Verdict::Fail => check.blame.or(Some(Blame::Application)),
        Verdict::Unknown => check.blame.or(Some(Blame::KtcwVm)),
    };
    check
}

/// A failed command may have been what should end the outage, such as a promotion. And a drain may have had no room for its pods.
fn may_have_prolonged_outage(step: &StepRecord) -> bool {
    let is_failed_command = step.fault.is_none() && step.failure.is_some();
    let was_abandoned = step.not_applicable().is_some() && step.has_begun();
    is_failed_command || was_abandoned
}

/// One reason why a run has not passed.
struct Reason {
    blame: Option<Blame>,
    text: String,
}

/// Applies the rule at the top of this file. Returns the verdict with its reasons, and marks the checks behind them.
fn decide(record: &Record, checks: &mut [Check]) -> (DrillOutcome, Vec<Reason>) {
    let violated = mark_deciding(record, checks, Check::violates_guarantee);
    if !violated.is_empty() {
        return (DrillOutcome::Fail, violated);
    }

    let mut unfounded = Vec::new();
    if let Some(why) = &record.aborted {
        unfounded.push(Reason { blame: Some(why.blame), text: format!("the run ended early: {why}") });
    }
    if let Some(why) = record.application.as_ref().and_then(|history| history.failed_control.as_ref()) {
        unfounded.push(Reason { blame: Some(why.blame), text: format!("the control run did not pass: {why}") });
    }
    unfounded.extend(mark_deciding(record, checks, |check| check.weight == Weight::Premise));
    if !unfounded.is_empty() {
        return (DrillOutcome::Invalid, unfounded);
    }

    let failed = mark_deciding(record, checks, |check| check.verdict == Verdict::Fail);
    if !failed.is_empty() {
        return (if record.is_control { DrillOutcome::Invalid } else { DrillOutcome::Fail }, failed);
    }

    let unknown = mark_deciding(record, checks, |_| true);
    (if unknown.is_empty() { DrillOutcome::Pass } else { DrillOutcome::Invalid }, unknown)
}

/// Marks exactly those checks as deciding that have not passed, are not waived, and satisfy `applies`. Returns a reason for each.
fn mark_deciding(record: &Record, checks: &mut [Check], applies: fn(&Check) -> bool) -> Vec<Reason> {
    let prefix = if record.is_control { "without any fault: " } else { "" };
    let mut reasons = Vec::new();
    for check in checks {
        check.decides = !check.waived && check.verdict != Verdict::Pass && applies(check);
        if check.decides {
            reasons.push(Reason { blame: check.blame, text: format!("{prefix}{}", check.reason()) });
        }
    }
    reasons
}
