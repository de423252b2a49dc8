//! Whether the application still has what it has acknowledged to the user's client.

use crate::check::fault::confirmed;
use crate::check::host::starved;
use crate::check::id::CheckId;
use crate::check::limit::DISCONNECTED;
use crate::check::result::{Check, Weight};
use crate::file::application::Consistency;
use crate::history::application::ApplicationHistory;
use crate::history::failure::Blame;
use crate::history::host::overlap;
use crate::history::ops::Outcome;
use crate::history::pods::PodHistory;
use crate::history::record::Record;
use crate::history::step::{StepRecord, crashed_containers, injected_acts};
use crate::history::writes::{Add, Findings, Known, StaleRead, Writes};
use ktcw_fault::model::clock::{At, Gap};
use ktcw_fault::model::fault::Fault;
use ktcw_model::event::Verdict;
use ktcw_model::plural::counted;
use ktcw_model::sanitize::one_line;
use std::collections::BTreeSet;
use std::time::Duration;

/// A check that fails sooner has not run into a timeout of its own, so a slow host does not explain it.
const SHORTEST_TIMEOUT: Duration = Duration::from_secs(1);

/// The findings are `None` if no read has shown anything. `is_repaired`: no fault was active during the final reads.
pub(crate) fn check(record: &Record, writes: &Writes, is_repaired: bool) -> (Vec<Check>, Option<Findings>) {
    let findings = writes.findings();
    let mut checks = vec![client(writes).unless_explained(writes.failed_read.and_then(|period| starved(record, period)))];
    checks.extend(findings.iter().flat_map(|findings| guarantees(record, writes, findings, is_repaired)));
    (checks, findings)
}

/// The reads during the run. `since`: at least one must have begun after this time, or they say nothing about the faults.
pub(crate) fn interim_reads(writes: &Writes, consistency: Consistency, since: At) -> Check {
    let stale = if consistency == Consistency::Linearizable { writes.stale_reads() } else { Vec::new() };
    let Some(StaleRead { read, replica, value, known }) = stale.first() else {
        let check = |verdict, seen: String| Check::new(CheckId::Reads, "reads during the run", verdict, seen);
        return match writes.interim_reads.iter().any(|read| read.sent >= since) {
            true => check(Verdict::Pass, format!("{} succeeded", writes.interim_reads.len())),
            false => check(Verdict::Unknown, "none succeeded".to_owned()).blaming(Blame::User),
        };
    };
    let source = if replica.is_empty() { String::new() } else { format!(" from {}", one_line(replica)) };
    let write = match known {
        Known::BeforeTheRun => "existed before the run".to_owned(),
        Known::Acknowledged(at) => format!("was acknowledged at {:.3} s", at.seconds()),
        Known::Read(at) => format!("another read returned at {:.3} s", at.seconds()),
    };
    let answers: usize = writes.interim_reads.iter().map(|read| read.replicas.len()).sum();
    let seen =
        format!("{} of {answers}; the read{source} at {:.3} s lacks {value}, which {write}", stale.len(), read.sent.seconds());
    Check::new(CheckId::Stale, "stale reads", Verdict::Fail, seen).weighing(Weight::Guarantee)
}

/// The user's own check. It is no guarantee, because a command that cannot reach the application may exit with 1 too.
pub(crate) fn final_check(record: &Record, application: &ApplicationHistory) -> Check {
    let check = |verdict, seen: &str| Check::new(CheckId::Check, "the application's own rules", verdict, seen);
    let Some(attempt) = &application.final_check else { return check(Verdict::Unknown, "the run ended before the check") };
    match &attempt.failure {
        None => check(Verdict::Pass, "they hold"),
        Some(failure) if failure.blame == Blame::Application => check(Verdict::Fail, &failure.message)
            .unless_explained((!overlap(attempt.time(), &application.disconnected).is_zero()).then_some(DISCONNECTED))
            .unless_explained(starved(record, attempt.time()).filter(|_| attempt.time().length() >= SHORTEST_TIMEOUT)),
        Some(failure) => check(Verdict::Unknown, &failure.message).blaming(failure.blame),
    }
}

/// An application that refuses every read has failed. A client that crashes or stays silent only leaves the question open.
fn client(writes: &Writes) -> Check {
    let [ok, failed, unknown] = [Outcome::Ok, Outcome::Failed, Outcome::Unknown].map(|outcome| writes.count(outcome));
    let counts =
        format!("{ok} writes acknowledged, {failed} failed, {unknown} unknown ({} of them stored)", writes.unknown_but_stored());
    let check = |verdict, seen: String| Check::new(CheckId::Client, "the client's writes and reads", verdict, seen);
    match &writes.failure {
        Some(failure) if failure.blame == Blame::Application => check(Verdict::Fail, failure.to_string()),
        Some(failure) => check(Verdict::Unknown, failure.to_string()).blaming(failure.blame),
        None if writes.is_finished => check(Verdict::Pass, format!("{counts}; {}", counted(writes.reads.len(), "final read"))),
        None => check(Verdict::Unknown, format!("{counts}; the run ended before the final reads")),
    }
}

/// Writes that are acknowledged while no pod can answer have gone elsewhere, so the run says nothing. `None`: there are none.
pub(crate) fn other_server(record: &Record, application: &ApplicationHistory) -> Option<Check> {
    // Kubernetes may end the other faults of pods at any time.
    let keeps_pods_down = |step: &&StepRecord| step.fault.as_ref().is_some_and(Fault::is_cut) && step.failure.is_none();
    let is_proven = |step: &&StepRecord| step.script.claims.iter().all(|claim| claim.observed() || confirmed(step, claim).0);
    let outage = |step: &StepRecord| {
        let (period, own) = (Gap { from: step.proven?, to: step.repair? }, std::slice::from_ref(step));
        let pods = PodHistory::new(&application.frames, record.first_fault(), &injected_acts(own), Vec::new());
        pods.with_dead(crashed_containers(own)).are_all_down(period).then_some(period)
    };
    let outages: Vec<Gap> = record.steps.iter().filter(keeps_pods_down).filter(is_proven).filter_map(outage).collect();
    let is_impossible = |add: &&Add| {
        let is_within = |outage: &Gap| outage.from <= add.sent && add.answered.is_some_and(|at| at <= outage.to);
        add.outcome == Outcome::Ok && outages.iter().any(is_within)
    };
    let count = application.writes.adds.iter().filter(is_impossible).count();
    let seen = format!("{} sent and acknowledged while all pods of the application were down", counted(count, "write"));
    let check = Check::new(CheckId::OtherServer, "the client's server", Verdict::Unknown, seen);
    (count > 0).then(|| check.weighing(Weight::Premise).blaming(Blame::User))
}

/// From the last write to the last read.
fn time_to_catch_up(writes: &Writes) -> Option<Gap> {
    Some(Gap { from: writes.adds.last()?.sent, to: writes.reads.last()?.answered })
}

/// Whether the lost values are just the newest ones, from after the faults. Every read may then have reached a replica that lags.
fn lacks_only_newest(record: &Record, writes: &Writes, lost: &[u64]) -> bool {
    lost.first().is_none_or(|first| {
        writes.add_of(*first).is_some_and(|add| add.sent > record.faults_ended())
            && writes.acknowledged().filter(|value| value >= first).count() == lost.len()
    })
}

/// A client may leave out a replica that does not answer, which would hide what that one has lost. `None`: it names no replicas.
pub(crate) fn all_replicas(record: &Record, application: &ApplicationHistory, may_leave: &[String]) -> Option<Check> {
    let writes = Some(&application.writes).filter(|writes| writes.is_finished && !writes.first_replicas.is_empty())?;
    let (absent, time) = (application.absent_replicas(may_leave), time_to_catch_up(writes)?);
    let (verdict, seen) = match absent.is_empty() {
        true => (Verdict::Pass, "none".to_owned()),
        false => (
            Verdict::Fail,
            format!("no final read names {}; if that is right, list it in client.may_leave", one_line(&absent.join(", "))),
        ),
    };
    let check = Check::new(CheckId::Absent, "missing replicas", verdict, seen).unless_explained(starved(record, time));
    Some(check.unless_explained((!overlap(time, &application.disconnected).is_zero()).then_some(DISCONNECTED)))
}

fn guarantees(record: &Record, writes: &Writes, findings: &Findings, is_repaired: bool) -> Vec<Check> {
    let starvation = time_to_catch_up(writes).and_then(|time| starved(record, time));
    let check = |id, title, is_right: bool, seen: String| {
        // A replica that a fault still cuts off cannot catch up.
        let is_only_behind = id == CheckId::Replicas || id == CheckId::Lost && findings.lost.is_empty();
        let weight = if is_only_behind && !is_repaired { Weight::Expectation } else { Weight::Guarantee };
        let may_lag = id == CheckId::Replicas || id == CheckId::Lost && lacks_only_newest(record, writes, &findings.lost);
        Check::new(id, title, if is_right { Verdict::Pass } else { Verdict::Fail }, seen)
            .weighing(weight)
            .unless_explained(starvation.as_ref().filter(|_| may_lag))
    };
    let none_of = |id, title, values: &[u64], of: &str| {
        check(id, title, values.is_empty(), format!("{}{of}{}", values.len(), ranges(values)))
    };
    let of_all = format!(" of {}", writes.count(Outcome::Ok) + writes.existing.len());
    let of_all = if writes.existing.is_empty() { of_all } else { format!("{of_all} in this and earlier runs") };
    let mut checks = vec![none_of(CheckId::Lost, "acknowledged writes lost", &findings.lost, &of_all)];
    if !findings.intermittent.is_empty() {
        let settled = || writes.reads.iter().filter(|read| read.is_settled);
        let (incomplete, all) = (settled().filter(|read| writes.is_incomplete(read)).count(), settled().count());
        let of = format!("{of_all}, in {incomplete} of the last {all} reads");
        checks =
            vec![none_of(CheckId::Lost, "acknowledged writes missing", &sorted(&findings.lost, &findings.intermittent), &of)];
    }
    checks.push(none_of(CheckId::Duplicated, "values duplicated", &findings.duplicated, ""));
    checks.push(none_of(CheckId::Unexpected, "values that were never written", &findings.unexpected, ""));
    if let Some(most) = writes.reads.iter().map(|read| read.replicas.len()).max().filter(|most| *most > 1) {
        let lacks = |(replica, values): (&String, &Vec<u64>)| {
            let acknowledged = values.iter().filter(|value| writes.is_acknowledged(**value)).count();
            format!("{} lacks {}{}, {acknowledged} of them acknowledged", one_line(replica), values.len(), ranges(values))
        };
        let behind: Vec<String> = findings.behind.iter().map(lacks).collect();
        let seen = if behind.is_empty() { format!("none among {most}") } else { behind.join("; ") };
        checks.push(check(CheckId::Replicas, "differences between replicas", behind.is_empty(), seen));
    }
    checks
}

fn sorted(some: &[u64], others: &[u64]) -> Vec<u64> {
    some.iter().chain(others).copied().collect::<BTreeSet<u64>>().into_iter().collect()
}

/// ` (values 3–7, 12, …)`, or nothing without values.
fn ranges(values: &[u64]) -> String {
    let shown = values.chunk_by(|a, b| b - a == 1).take(4).enumerate().map(|(nth, run)| match run {
        _ if nth == 3 => "…".to_owned(),
        [first, .., last] => format!("{first}–{last}"),
        _ => run[0].to_string(),
    });
    let noun = if values.len() == 1 { "value" } else { "values" };
    if values.is_empty() { String::new() } else { format!(" ({noun} {})", shown.collect::<Vec<_>>().join(", ")) }
}
