//! Judges each probe, and the client's writes like one more probe: how long they were down, and whether they have recovered.

use crate::check::etcd::gaps::gaps;
use crate::check::excuse::Excuse;
use crate::check::id::CheckId;
use crate::check::limit::Limit;
use crate::check::result::{Check, Question, Weight};
use crate::file::application::SeriesLimits;
use crate::history::application::{ApplicationHistory, Wait};
use crate::history::attempts::{Attempt, Tally, is_unreliable, is_worse, recovered_at, within};
use crate::history::failure::Blame;
use crate::history::host::{HostHistory, merged, overlap};
use crate::history::record::Record;
use crate::history::step::StepRecord;
use ktcw_fault::model::act::Act;
use ktcw_fault::model::clock::{At, Gap, human, micros};
use ktcw_fault::model::time_bounds::DurationExpr;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The figures of one probe, or of the client's writes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Availability {
    /// The label of the probe, or a phrase such as "the client's writes".
    pub name: String,
    /// The longest time between two successes, shortened by the time in which our own connection was down.
    pub outage: Gap,
    /// How much of `outage` an overloaded host can explain, in microseconds of cluster time. Only if that is a large part.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_delay_us: Option<u64>,
    /// From the end of a fault until it kept working. `None`: it never did.
    pub recovery: Option<Gap>,
    /// Without a fault: in the control run, and before the first fault.
    pub(crate) usual: Tally,
    /// From the first fault until it had recovered from the last one, which includes the boot of a node.
    pub during: Tally,
    /// From then until the end of the run.
    pub after: Tally,
}

/// Judges each probe, and the client's writes. Each copy of the client is judged by itself, but only their worst results are returned.
pub(crate) fn check(record: &Record, application: &ApplicationHistory) -> (Vec<Check>, Vec<Availability>) {
    let all_limits = record.drill.series().into_iter().enumerate();
    let mut results: Vec<SeriesResult> =
        all_limits.map(|(index, limits)| Series::new(record, application, index, limits).judge()).collect();
    let clients = results.split_off(record.drill.probes.len());
    results.extend(clients.into_iter().reduce(SeriesResult::worst));

    let mut checks = Vec::new();
    let mut figures = Vec::new();
    for result in results {
        checks.extend(result.checks);
        figures.extend(result.figures);
    }
    (checks, figures)
}

/// The checks and figures of one series.
struct SeriesResult {
    checks: Vec<Check>,
    /// The figures are `None` if the run ended before its observation.
    figures: Option<Availability>,
}

impl SeriesResult {
    /// Takes the worse result of each check from two clients, which have the same checks in the same order.
    fn worst(earlier: SeriesResult, later: SeriesResult) -> SeriesResult {
        // Of two equal results, both `max_by_key` return the second, which is that of the earlier client.
        let pairs = later.checks.into_iter().zip(earlier.checks);
        let both_figures = later.figures.into_iter().chain(earlier.figures);
        SeriesResult {
            checks: pairs.map(|(later, earlier)| std::cmp::max_by_key(later, earlier, Check::severity)).collect(),
            figures: both_figures.max_by_key(|figures| (figures.recovery.is_none(), figures.outage.length())),
        }
    }
}

/// Whether a fault has cut the power of all nodes. The application is then down as surely as our connection.
fn had_blackout(record: &Record) -> bool {
    let mut power_cuts = record.steps.iter().flat_map(|step| &step.script.inject).map(Act::powers_off);
    power_cuts.any(|off| record.nodes.iter().all(|node| off.contains(node)))
}

/// The period from the loss of all volumes until a series first succeeds after the restore. Returns `None` without such a loss.
fn planned_outage(application: &ApplicationHistory, series: usize) -> Option<Gap> {
    let without_data = application.without_data()?;
    let first_success = application.usable(series, Gap::since(without_data.to)).into_iter().find(|attempt| attempt.is_ok());
    Some(Gap { to: first_success.map_or(At::NEVER, |attempt| attempt.ended), ..without_data })
}

/// The attempts of one probe, or the writes of one client, with their limits.
struct Series<'a> {
    record: &'a Record,
    application: &'a ApplicationHistory,
    /// The position of the series in the drill and in the history.
    index: usize,
    limits: SeriesLimits,
    /// All attempts, except those for which we are to blame.
    attempts: Vec<&'a Attempt>,
    /// How often the series fails without a fault.
    usual: Tally,
    /// The periods in which a failure of ours kept the series from seeing the application.
    blind_spots: Vec<Gap>,
    /// In a drill of a backup, the period from the loss to the first success after the restore.
    planned_outage: Option<Gap>,
}

impl<'a> Series<'a> {
    fn new(record: &'a Record, application: &'a ApplicationHistory, index: usize, limits: SeriesLimits) -> Series<'a> {
        Series {
            record,
            application,
            index,
            limits,
            attempts: application.usable(index, Gap::since(At::ZERO)),
            usual: application.usual(index, record.first_fault()),
            blind_spots: if had_blackout(record) { Vec::new() } else { application.blind_spots(index) },
            planned_outage: planned_outage(application, index),
        }
    }

    fn judge(&self) -> SeriesResult {
        let mut checks = vec![self.without_a_fault()];
        let Some(observation) = self.application.observation else { return SeriesResult { checks, figures: None } };
        if !self.record.is_control {
            checks.push(self.recovery(observation));
        }
        checks.push(self.longest_outage(observation));
        if let Some(max_failures) = self.limits.max_failures {
            let rounds = self.record.round_periods().into_iter();
            checks.extend(rounds.map(|round| self.failures(max_failures, round)).max_by_key(Check::severity));
        }
        SeriesResult { checks, figures: Some(self.figures(observation)) }
    }

    fn question(&self, id: CheckId, what: &str) -> Question {
        Question::new(id, format!("{what} of {}", self.limits.name))
    }

    fn limit(&self, bound: &DurationExpr) -> Limit<'_> {
        Limit::of(bound, self.record).disconnected_during(&self.blind_spots)
    }

    /// When the limits begin to apply: with the first fault, or with the load in a control run.
    fn judged_from(&self) -> At {
        if self.record.is_control { self.record.marks.measured().from } else { self.record.first_fault() }
    }

    /// Whether the host's delay of an attempt is too short to explain a timeout. A slow host explains no other failure.
    fn is_harmless(&self, delay: Duration) -> bool {
        delay * 2 < self.limits.timeout.of(&self.record.environment.timing)
    }

    /// Checks the premise that the series worked in the control run, or before the first fault.
    fn without_a_fault(&self) -> Check {
        let first_fault = self.record.first_fault();
        let attempts = self.application.baseline(self.index, first_fault);
        let is_broken = match self.application.control.get(self.index) {
            Some(control) => is_down(&attempts, *control),
            None => is_unreliable(&attempts),
        };
        let question = self.question(CheckId::Baseline, "failures without a fault");
        let check = if is_broken { question.unknown(describe(&attempts)) } else { question.pass(describe(&attempts)) };
        let was_blind = attempts.is_empty() && !self.blind_spots.is_empty();
        let period = Gap { from: At::ZERO, to: first_fault.min(self.record.marks.measured().to) };
        let blame = if was_blind || self.record.host.was_starved(period) { Blame::KtcwVm } else { Blame::Application };
        check.weighing(Weight::Premise).blaming(blame)
    }

    /// For each pause of the schedule, how long the series needed to recover, at most until the next fault. The last pause lasts
    /// until `end`. Returns `None` if the series was still down then.
    fn recoveries(&self, end: At) -> Option<Vec<Gap>> {
        let mut recoveries = Vec::new();
        // Nothing can recover between the loss of all volumes and their restore.
        let awaits_restore =
            |pause: &Gap| self.application.without_data().is_some_and(|it| (it.from..it.to).contains(&pause.from));
        let mut pauses = self.record.pauses(end).into_iter().filter(|pause| !awaits_restore(pause)).peekable();
        while let Some(mut pause) = pauses.next() {
            // A command does not restart the clock of an outage that is already going on.
            while recovered_at(&self.attempts, pause, self.usual).is_none()
                && let Some(next) = pauses.next_if(|next| !self.has_fault_begun(pause.to, next.from))
            {
                pause.to = next.to;
            }
            let recovered = match recovered_at(&self.attempts, pause, self.usual) {
                Some(moment) => moment,
                None if pauses.peek().is_some() => pause.to,
                None => return None,
            };
            recoveries.push(Gap { from: pause.from, to: recovered });
        }
        Some(recoveries)
    }

    fn has_fault_begun(&self, from: At, to: At) -> bool {
        self.record.fault_starts().any(|began| (from..=to).contains(&began))
    }

    /// Checks that the series works during the observation, and that each of its recoveries was quick enough.
    fn recovery(&self, observation: Gap) -> Check {
        let question = self.question(CheckId::Recovery, "recovery");
        let limit = self.limit(&self.limits.recover);
        let observed = within(&self.attempts, observation);
        if observed.is_empty() || self.has_connection_spoiled(observation) {
            let excuse = Excuse::disconnected();
            return question.unknown(format!("it was not observed: {excuse}")).because_of(&excuse);
        }
        if !is_down(observed, self.usual) {
            // Failures in the observation have just been found to be chance, so the search ends with its first success.
            let first_success = observed.iter().find(|attempt| attempt.is_ok()).map_or(observation.to, |first| first.ended);
            let recoveries = self.recoveries(first_success.plus(Duration::from_micros(1)));
            return limit.check(&question, &recoveries.unwrap_or_default());
        }
        let waited = Gap { from: self.record.faults_ended(), to: observation.from };
        let seen = format!(
            "it has not recovered {} after the fault: {}; without a fault, {} failed",
            human(waited.length()),
            describe(observed),
            self.usual
        );
        question.fail(seen).expecting(limit.expected()).unless_explained(self.excuse_for_no_recovery(waited, observed))
    }

    /// Whether our connection was down at the end of the observation, or for most of it.
    fn has_connection_spoiled(&self, observation: Gap) -> bool {
        let disconnected = &self.application.disconnected;
        let is_cut_short = disconnected.iter().any(|gap| gap.from < observation.to && gap.to >= observation.to);
        is_cut_short || overlap(observation, disconnected) * 2 > observation.length()
    }

    /// Blames the host or our connection, if they have taken most of the wait, or if the `observed` attempts fail only on a busy host.
    fn excuse_for_no_recovery(&self, waited: Gap, observed: &[&Attempt]) -> Option<Excuse> {
        let host = &self.record.host;
        let wait = self.application.probes_wait;
        if wait == Wait::Starved {
            return Some(if overlap(waited, &self.application.disconnected) > host.delay(waited) {
                Excuse::disconnected_for("most of that time")
            } else {
                Excuse::overloaded("for most of that time")
            });
        }
        // An application that is still down after the whole wait may keep its workers busy by itself.
        let delay = if wait == Wait::TimedOut { HostHistory::foreign_delay } else { HostHistory::delay };
        let on_a_quiet_host: Vec<&Attempt> =
            observed.iter().copied().filter(|attempt| self.is_harmless(delay(host, attempt.time()))).collect();
        (on_a_quiet_host.is_empty() || !is_down(&on_a_quiet_host, self.usual))
            .then(|| Excuse::overloaded("during these attempts"))
    }

    /// The times between two successes. The stall before a power cut does not count: a correct program must wait for its disk.
    fn gaps(&self, observation: Gap) -> Vec<Gap> {
        let all = self.application.attempts.get(self.index).into_iter().flatten();
        let successes: Vec<At> = all.filter(|attempt| attempt.is_ok()).map(|attempt| attempt.ended).collect();
        let stalls = merged(self.record.steps.iter().filter_map(StepRecord::stalled).collect());
        let with_stalls = gaps(&successes, self.judged_from(), observation.to);
        with_stalls.into_iter().map(|gap| Gap { from: gap.from.plus(overlap(gap, &stalls)), ..gap }).collect()
    }

    /// The longest gap, after each has been shortened by the time in which we could not see the application.
    fn outage(&self, observation: Gap) -> Gap {
        let seen = self.gaps(observation).into_iter().map(|gap| Gap { to: gap.to.minus(overlap(gap, &self.blind_spots)), ..gap });
        seen.max_by_key(|gap| gap.length()).unwrap_or(observation)
    }

    /// The time from which a gap is due to a fault that lets a correct program stop. Only the recovery limit applies then.
    fn excused_from(&self, gap: Gap) -> Option<At> {
        let faults = self.record.steps.iter().filter(|step| step.may_stop_programs()).filter_map(StepRecord::span);
        let loss = self.planned_outage.filter(|outage| outage.from < gap.to && gap.from < outage.to);
        faults.filter(|fault| self.may_have_caused(*fault, gap)).chain(loss).map(|fault| fault.from.max(gap.from)).min()
    }

    /// Whether a gap overlaps a fault, or lies between it and the next one. The repair of these faults is a power cut, whose effects
    /// last until the recovery.
    fn may_have_caused(&self, fault: Gap, gap: Gap) -> bool {
        let next_fault = self.record.fault_starts().filter(|began| *began > fault.to).min();
        fault.from < gap.to && (gap.from < fault.to || next_fault.is_none_or(|next| gap.to <= next))
    }

    /// Checks the gaps against `max_gap`. Without that limit, it only reports the longest one.
    fn longest_outage(&self, observation: Gap) -> Check {
        let question = self.question(CheckId::Gap, "longest outage");
        let Some(bound) = &self.limits.max_gap else { return question.pass(human(self.outage(observation).length())) };
        let counted: Vec<Gap> =
            self.gaps(observation).into_iter().map(|gap| Gap { to: self.excused_from(gap).unwrap_or(gap.to), ..gap }).collect();
        self.limit(bound).check(&question, &counted)
    }

    /// Whether a correct program may fail this attempt, because its disk was stalled or a fault has let it stop.
    fn may_fail(&self, attempt: &Attempt) -> bool {
        let mut stalls = self.record.steps.iter().filter_map(StepRecord::stalled);
        stalls.any(|stall| (stall.from..stall.to).contains(&attempt.ended)) || self.excused_from(attempt.time()).is_some()
    }

    /// The attempts and the requests that were lost on kept connections, in the order of time.
    fn with_lost_requests(&self) -> Vec<&'a Attempt> {
        let mut all: Vec<&Attempt> = self.attempts.iter().copied().chain(self.application.lost_by(self.index)).collect();
        all.sort_by_key(|attempt| attempt.sent);
        all
    }

    /// Checks `max_failures` for one round. Every failure from the first step on counts, even a single hiccup, unless a correct
    /// program may fail at that time.
    fn failures(&self, max_failures: usize, round: Gap) -> Check {
        let period = Gap { from: self.judged_from().max(round.from), to: self.record.marks.measured().to.min(round.to) };
        let attempts: Vec<&Attempt> =
            self.with_lost_requests().into_iter().filter(|attempt| (period.from..round.to).contains(&attempt.ended)).collect();
        let failed: Vec<&Attempt> =
            attempts.iter().copied().filter(|attempt| !attempt.is_ok() && !self.may_fail(attempt)).collect();

        let mut seen = format!("{} of {}{}", failed.len(), attempts.len(), self.record.in_round(round.to));
        if let Some(Attempt { sent, failure: Some(why), .. }) = failed.first() {
            seen += &format!(", first at {:.1} s: {why}", sent.seconds());
        }
        let question = self.question(CheckId::Failures, "failed attempts");
        let expected = format!("≤ {max_failures}");
        if failed.len() > max_failures {
            let on_a_quiet_host =
                failed.iter().filter(|attempt| self.is_harmless(self.record.host.delay(attempt.time()))).count();
            let excuse = (on_a_quiet_host <= max_failures).then(|| Excuse::overloaded("during these attempts"));
            question.fail(seen).expecting(expected).unless_explained(excuse)
        } else if overlap(period, &self.blind_spots).is_zero() {
            question.pass(seen).expecting(expected)
        } else {
            let excuse = Excuse::disconnected_for("a part of the run");
            question.unknown(format!("{seen}, but {excuse}")).expecting(expected).because_of(&excuse)
        }
    }

    fn figures(&self, observation: Gap) -> Availability {
        let is_back = !is_worse(within(&self.attempts, observation), self.usual);
        let recoveries = self.recoveries(observation.to).filter(|_| is_back).unwrap_or_default();
        let first_fault = self.record.first_fault();
        let recovered = recoveries.last().map_or(observation.to, |last| last.to).max(first_fault);
        let outage = self.outage(observation);
        let requests = self.with_lost_requests();
        Availability {
            name: self.limits.name.clone(),
            outage,
            host_delay_us: self.record.host.explained_part(outage).map(micros),
            recovery: recoveries.into_iter().max_by_key(|recovery| recovery.length()),
            usual: self.usual,
            during: Tally::of(within(&requests, Gap { from: first_fault, to: recovered })),
            after: Tally::of(within(&requests, Gap { from: recovered, to: observation.to })),
        }
    }
}

/// Whether the attempts fail more often than `usual`, or none of them succeeds.
fn is_down(attempts: &[&Attempt], usual: Tally) -> bool {
    is_worse(attempts, usual) || !attempts.iter().any(|attempt| attempt.is_ok())
}

/// Returns a phrase such as `40 of 200 attempts failed (HTTP 500)`, with the message of the last failure.
fn describe(attempts: &[&Attempt]) -> String {
    if attempts.is_empty() {
        return "there was no attempt".to_owned();
    }
    match attempts.iter().rev().find_map(|attempt| attempt.failure.as_ref()) {
        Some(failure) => format!("{} attempts failed ({failure})", Tally::of(attempts)),
        None => format!("none of {} attempts failed", attempts.len()),
    }
}
