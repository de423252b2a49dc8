//! Judges each probe, and the client's writes like one more probe: how long they were down, and whether they have recovered.

use crate::check::etcd::gaps::gaps;
use crate::check::id::CheckId;
use crate::check::limit::{DISCONNECTED, Limit, OVERLOADED, TOO_SLOW};
use crate::check::result::{Check, Weight};
use crate::file::application::SeriesLimits;
use crate::history::application::{ApplicationHistory, Wait};
use crate::history::attempts::{Attempt, Tally, is_unreliable, is_worse, recovered_at, within};
use crate::history::failure::Blame;
use crate::history::host::{HostHistory, merged, overlap};
use crate::history::record::Record;
use crate::history::step::StepRecord;
use ktcw_fault::model::act::Act;
use ktcw_fault::model::clock::{At, Gap, human};
use ktcw_fault::model::time_bounds::DurationExpr;
use ktcw_model::event::Verdict;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

const ALWAYS: Gap = Gap { from: At::ZERO, to: At(u64::MAX) };

/// The figures of one probe, or of the client's writes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Availability {
    /// The label of the probe, or a phrase such as "the client's writes".
    pub name: String,
    /// The longest time between two successes, shortened by the time in which our own connection was down.
    pub outage: Gap,
    /// From the end of a fault until it kept working. `None`: it never did.
    pub(crate) recovery: Option<Gap>,
    /// Without a fault: in the control run, and before the first fault.
    pub(crate) usual: Tally,
    /// From the first fault until it had recovered from the last one, which includes the boot of a node.
    pub during: Tally,
    /// From then until the end of the run.
    pub(crate) after: Tally,
}

/// Each client is judged by itself, but only the worst results of all clients are returned.
pub(crate) fn check(record: &Record, application: &ApplicationHistory) -> (Vec<Check>, Vec<Availability>) {
    let (mut checks, mut figures): (Vec<Check>, Vec<Availability>) = Default::default();
    for (index, limits) in record.drill.series().into_iter().enumerate() {
        let (attempts, usual) = (application.usable(index, ALWAYS), application.usual(index, record.first_fault()));
        let blind_spots = if had_blackout(record) { Vec::new() } else { application.blind_spots(index) };
        let series = Series { record, application, index, limits, attempts, usual, blind_spots };
        let mut own = vec![series.without_a_fault()];
        if let Some(observation) = application.observation {
            own.extend((!record.is_control).then(|| series.recovery(observation)));
            own.push(series.gap(observation));
            let in_each_round =
                |most| record.round_periods().into_iter().map(|round| series.failures(most, round)).collect::<Vec<_>>();
            own.extend(series.limits.max_failures.into_iter().flat_map(in_each_round).max_by_key(Check::severity));
        }
        let mut own_figures = application.observation.map(|observation| series.figures(observation));
        if index > record.drill.probes.len() {
            let so_far = checks.split_off(checks.len() - own.len());
            own = own.into_iter().zip(so_far).map(|(own, other)| std::cmp::max_by_key(own, other, Check::severity)).collect();
            own_figures =
                own_figures.into_iter().chain(figures.pop()).max_by_key(|one| (one.recovery.is_none(), one.outage.length()));
        }
        checks.extend(own);
        figures.extend(own_figures);
    }
    (checks, figures)
}

/// Without power on any node, the application is down as surely as our connection.
fn had_blackout(record: &Record) -> bool {
    let mut off = record.steps.iter().flat_map(|step| &step.script.inject).map(Act::powers_off);
    off.any(|off| record.nodes.iter().all(|node| off.contains(node)))
}

struct Series<'a> {
    record: &'a Record,
    application: &'a ApplicationHistory,
    index: usize,
    limits: SeriesLimits,
    attempts: Vec<&'a Attempt>,
    usual: Tally,
    blind_spots: Vec<Gap>,
}

impl Series<'_> {
    fn title(&self, what: &str) -> String {
        format!("{what} of {}", self.limits.name)
    }

    fn limit(&self, bound: &DurationExpr) -> Limit<'_> {
        Limit::of(bound, self.record).disconnected_during(&self.blind_spots)
    }

    /// The premise that it worked in the control run, or before the first fault.
    fn without_a_fault(&self) -> Check {
        let period = Gap { from: At::ZERO, to: self.record.first_fault() };
        let attempts = &self.application.baseline(self.index, period.to);
        let is_broken = match self.application.control.get(self.index) {
            Some(control) => is_worse(attempts, *control) || !attempts.iter().any(|attempt| attempt.is_ok()),
            None => is_unreliable(attempts),
        };
        let verdict = if is_broken { Verdict::Unknown } else { Verdict::Pass };
        let check = Check::new(CheckId::Baseline, &self.title("failures without a fault"), verdict, describe(attempts));
        let is_ours = attempts.is_empty() && !self.blind_spots.is_empty()
            || self.record.host.was_starved(Gap { to: period.to.min(self.record.marks.measured().to), ..period });
        check.weighing(Weight::Premise).blaming(if is_ours { Blame::KtcwVm } else { Blame::Application })
    }

    /// For each pause of the schedule, how long it needed to recover, at most until the next fault. `None`: it was still down at the
    /// end of the run.
    fn recoveries(&self, observation: Gap) -> Option<Vec<Gap>> {
        let recovered = |pause: Gap| recovered_at(&self.attempts, pause, self.usual);
        let has_fault = |from: At, to: At| self.record.fault_starts().any(|began| (from..=to).contains(&began));
        let (mut recoveries, mut pauses) = (Vec::new(), self.record.pauses(observation.to).into_iter().peekable());
        while let Some(mut pause) = pauses.next() {
            // A command does not restart the clock of an outage that is already going on.
            while recovered(pause).is_none()
                && let Some(next) = pauses.next_if(|next| !has_fault(pause.to, next.from))
            {
                pause.to = next.to;
            }
            recoveries.push(Gap { to: recovered(pause).or(pauses.peek().map(|_| pause.to))?, ..pause });
        }
        Some(recoveries)
    }

    fn recovery(&self, observation: Gap) -> Check {
        let (title, limit) = (self.title("recovery"), self.limit(&self.limits.recover));
        let observed = within(&self.attempts, observation);
        let disconnected = &self.application.disconnected;
        let is_cut_short = disconnected.iter().any(|gap| gap.from < observation.to && gap.to >= observation.to);
        if observed.is_empty() || is_cut_short || overlap(observation, disconnected) * 2 > observation.length() {
            return Check::new(CheckId::Recovery, &title, Verdict::Unknown, format!("it was not observed: {DISCONNECTED}"));
        }
        let has_not_recovered = |attempts: &[&Attempt]| is_worse(attempts, self.usual) || !attempts.iter().any(|one| one.is_ok());
        if !has_not_recovered(observed) {
            // Failures in the observation have just been found to be chance.
            let until_first_success = observed.iter().find(|attempt| attempt.is_ok()).map_or(observation.to, |first| first.ended);
            let recoveries = self.recoveries(Gap { to: until_first_success.plus(Duration::from_micros(1)), ..observation });
            return limit.check(CheckId::Recovery, &title, &recoveries.unwrap_or_default());
        }
        let waited = Gap { from: self.record.faults_ended(), to: observation.from };
        let (after, usual) = (human(waited.length()), self.usual);
        let seen =
            format!("it has not recovered {after} after the fault: {}; without a fault, {usual} failed", describe(observed));
        let timeout = self.limits.timeout.of(&self.record.environment.timing);
        // An application that is still down after the whole wait may keep its workers busy by itself.
        let delay = if self.application.probes_wait == Wait::TimedOut { HostHistory::foreign_delay } else { HostHistory::delay };
        let on_a_quiet_host: Vec<&Attempt> =
            observed.iter().copied().filter(|attempt| delay(&self.record.host, attempt.time()) * 2 < timeout).collect();
        let explanation = match self.application.probes_wait {
            Wait::Starved if overlap(waited, disconnected) > self.record.host.delay(waited) => {
                Some(format!("{DISCONNECTED} for most of that time"))
            }
            Wait::Starved => Some(format!("{OVERLOADED} for most of that time: {TOO_SLOW}")),
            _ if on_a_quiet_host.is_empty() || !has_not_recovered(&on_a_quiet_host) => {
                Some(format!("{OVERLOADED} during these attempts: {TOO_SLOW}"))
            }
            _ => None,
        };
        Check { expected: limit.expected(), ..Check::new(CheckId::Recovery, &title, Verdict::Fail, seen) }
            .unless_explained(explanation)
    }

    /// The times between two successes. The stall before a power cut does not count: a correct program must wait for its disk.
    fn gaps(&self, observation: Gap) -> Vec<Gap> {
        let all = self.application.attempts.get(self.index).into_iter().flatten();
        let successes: Vec<At> = all.filter(|attempt| attempt.is_ok()).map(|attempt| attempt.ended).collect();
        let from = if self.record.is_control { self.record.marks.measured().from } else { self.record.first_fault() };
        let stalls = merged(self.record.steps.iter().filter_map(StepRecord::stalled).collect());
        let without_stalls = |gap: Gap| Gap { from: gap.from.plus(overlap(gap, &stalls)), ..gap };
        gaps(&successes, from, observation.to).into_iter().map(without_stalls).collect()
    }

    fn outage(&self, observation: Gap) -> Gap {
        let seen = |gap: Gap| Gap { to: gap.to.minus(overlap(gap, &self.blind_spots)), ..gap };
        self.gaps(observation).into_iter().map(seen).max_by_key(|gap| gap.length()).unwrap_or(observation)
    }

    /// From when on a gap is the result of a fault that lets a correct program stop. Only the limit for its recovery applies then.
    fn excused_from(&self, gap: Gap) -> Option<At> {
        // The repair is a power cut, whose effects last until the recovery. A later fault is judged as usual.
        let end = |step: Gap| self.record.fault_starts().filter(|began| *began > step.to).min().unwrap_or(At(u64::MAX));
        let steps = self.record.steps.iter().filter(|step| step.may_stop_programs());
        steps
            .filter_map(StepRecord::span)
            .filter(|step| step.from < gap.to && (gap.from < step.to || gap.to <= end(*step)))
            .map(|step| step.from.max(gap.from))
            .min()
    }

    fn gap(&self, observation: Gap) -> Check {
        let title = self.title("longest outage");
        match &self.limits.max_gap {
            Some(bound) => {
                let counted = |gap: Gap| Gap { to: self.excused_from(gap).unwrap_or(gap.to), ..gap };
                self.limit(bound).check(
                    CheckId::Gap,
                    &title,
                    &self.gaps(observation).into_iter().map(counted).collect::<Vec<_>>(),
                )
            }
            None => Check::new(CheckId::Gap, &title, Verdict::Pass, human(self.outage(observation).length())),
        }
    }

    /// Counts every failure of a round from the first step on, even a single hiccup. The exceptions are those of `max_gap`.
    fn failures(&self, most: usize, round: Gap) -> Check {
        let Record { steps, host, environment, is_control, marks, .. } = self.record;
        let period = if *is_control { marks.measured() } else { Gap { from: self.record.first_fault(), ..marks.measured() } };
        let period = Gap { from: period.from.max(round.from), to: period.to.min(round.to) };
        let is_excused = |attempt: &Attempt| {
            steps.iter().filter_map(StepRecord::stalled).any(|stall| (stall.from..stall.to).contains(&attempt.ended))
                || self.excused_from(attempt.time()).is_some()
        };
        let attempts = || self.attempts.iter().filter(|attempt| (period.from..round.to).contains(&attempt.ended));
        let failed: Vec<_> =
            attempts().filter(|attempt| !is_excused(attempt)).filter_map(|it| Some((it.time(), it.failure.as_ref()?))).collect();
        let first =
            failed.first().map(|(time, why)| format!(", first at {:.1} s: {why}", time.from.seconds())).unwrap_or_default();
        let seen = format!("{} of {}{}{first}", failed.len(), attempts().count(), self.record.in_round(round.to));
        let check = |verdict, seen: &str| Check {
            expected: Some(format!("≤ {most}")),
            ..Check::new(CheckId::Failures, &self.title("failed attempts"), verdict, seen)
        };
        if failed.len() > most {
            // A slow host explains only timeouts.
            let timeout = self.limits.timeout.of(&environment.timing);
            let on_a_quiet_host = failed.iter().filter(|(time, _)| host.delay(*time) * 2 < timeout).count();
            check(Verdict::Fail, &seen)
                .unless_explained((on_a_quiet_host <= most).then(|| format!("{OVERLOADED} during these attempts: {TOO_SLOW}")))
        } else if overlap(period, &self.blind_spots).is_zero() {
            check(Verdict::Pass, &seen)
        } else {
            check(Verdict::Unknown, &format!("{seen}, but {DISCONNECTED} for a part of the run"))
        }
    }

    fn figures(&self, observation: Gap) -> Availability {
        let is_back = !is_worse(within(&self.attempts, observation), self.usual);
        let recoveries = self.recoveries(observation).filter(|_| is_back).unwrap_or_default();
        let inject = self.record.first_fault();
        let recovered = recoveries.last().map_or(observation.to, |last| last.to).max(inject);
        Availability {
            name: self.limits.name.clone(),
            outage: self.outage(observation),
            recovery: recoveries.into_iter().max_by_key(|one| one.length()),
            usual: self.usual,
            during: Tally::of(within(&self.attempts, Gap { from: inject, to: recovered })),
            after: Tally::of(within(&self.attempts, Gap { from: recovered, to: observation.to })),
        }
    }
}

/// `40 of 200 attempts failed (HTTP 500)`.
fn describe(attempts: &[&Attempt]) -> String {
    let last_failure = attempts.iter().rev().find_map(|attempt| attempt.failure.as_ref());
    match last_failure {
        _ if attempts.is_empty() => "there was no attempt".to_owned(),
        Some(failure) => format!("{} attempts failed ({failure})", Tally::of(attempts)),
        None => format!("none of {} attempts failed", attempts.len()),
    }
}
