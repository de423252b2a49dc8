//! Whether the application still has what it has acknowledged to the user's client.

use crate::check::excuse::Excuse;
use crate::check::fault::confirmed;
use crate::check::host::starved;
use crate::check::id::CheckId;
use crate::check::recovery_point::{Loss, Ruling};
use crate::check::result::{Check, Question, Weight};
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
use ktcw_model::plural::counted;
use ktcw_model::sanitize::one_line;
use std::collections::BTreeSet;
use std::time::Duration;

/// A command that fails sooner has not run into a timeout of its own, so a slow host does not explain it.
const SHORTEST_TIMEOUT: Duration = Duration::from_secs(1);
/// A message names at most this many ranges of values.
const MAX_RANGES: usize = 3;

/// Checks that the client has done its work, and what its reads have shown. The findings are `None` if no read has shown anything.
pub(crate) fn check(record: &Record, writes: &Writes) -> (Vec<Check>, Option<Findings>) {
    let starvation = writes.failed_read.and_then(|period| starved(record, period));
    let mut checks = vec![client(writes).unless_explained(starvation)];
    let findings = writes.findings();
    if let Some(findings) = &findings {
        checks.push(lost(record, writes, findings));
        checks.push(no_such_values(CheckId::Duplicated, "values duplicated", &findings.duplicated));
        checks.push(no_such_values(CheckId::Unexpected, "values that were never written", &findings.unexpected));
        checks.extend(replicas_agree(record, writes, findings));
    }
    (checks, findings)
}

/// An application that refuses every read has failed. A client that crashes or stays silent only leaves the question open.
fn client(writes: &Writes) -> Check {
    let question = Question::new(CheckId::Client, "the client's writes and reads");
    let counts = format!(
        "{} writes acknowledged, {} failed, {} unknown ({} of them stored)",
        writes.count(Outcome::Ok),
        writes.count(Outcome::Failed),
        writes.count(Outcome::Unknown),
        writes.unknown_but_stored()
    );
    match &writes.failure {
        Some(failure) if failure.blame == Blame::Application => question.fail(failure),
        Some(failure) => question.unknown(failure).blaming(failure.blame),
        None if writes.is_finished => question.pass(format!("{counts}; {}", counted(writes.reads.len(), "final read"))),
        None => question.unknown(format!("{counts}; the run ended before the final reads")),
    }
}

/// Checks that every settled read has every acknowledged write, except those whose loss the drill's RPO accepts.
fn lost(record: &Record, writes: &Writes, findings: &Findings) -> Check {
    let mut of_all = format!(" of {}", writes.count_with_earlier_runs());
    if !writes.existing.is_empty() {
        of_all += " in this and earlier runs";
    }
    let mut title = "acknowledged writes lost";
    let mut missing = findings.lost.clone();
    if !findings.intermittent.is_empty() {
        title = "acknowledged writes missing";
        missing = findings.missing().collect::<BTreeSet<u64>>().into_iter().collect();
        let incomplete = writes.settled_reads().filter(|read| writes.is_incomplete(read)).count();
        of_all += &format!(", in {incomplete} of the last {} reads", writes.settled_reads().count());
    }
    let reach = Loss::of(record, writes, findings).map(|loss| format!(", {loss}")).unwrap_or_default();
    let seen = format!("{}{of_all}{}{reach}", missing.len(), ranges(&missing));
    let Ruling { is_accepted, refused, expected } = Ruling::of(record, writes, findings);
    // If each value is in some read, the other reads may only have reached a replica that is behind.
    let weight = if refused.is_empty() { weight_of_lag(record) } else { Weight::Guarantee };
    let excuse = starved_while_catching_up(record, writes).filter(|_| lacks_only_newest(record, writes, &refused));
    let check = Question::new(CheckId::Lost, title).pass_if(is_accepted, seen);
    Check { expected, ..check }.weighing(weight).unless_explained(excuse)
}

/// A guarantee that holds if there are no such values.
fn no_such_values(id: CheckId, title: &str, values: &[u64]) -> Check {
    let seen = format!("{}{}", values.len(), ranges(values));
    Question::new(id, title).pass_if(values.is_empty(), seen).weighing(Weight::Guarantee)
}

/// Checks that all replicas have the same values. Returns `None` if no read has named several replicas.
fn replicas_agree(record: &Record, writes: &Writes, findings: &Findings) -> Option<Check> {
    let replicas = writes.reads.iter().map(|read| read.replicas.len()).max().filter(|most| *most > 1)?;
    let mut behind = Vec::new();
    for (replica, values) in &findings.behind {
        let acknowledged = values.iter().filter(|value| writes.is_acknowledged(**value)).count();
        let name = one_line(replica);
        behind.push(format!("{name} lacks {}{}, {acknowledged} of them acknowledged", values.len(), ranges(values)));
    }
    let question = Question::new(CheckId::Replicas, "differences between replicas");
    let check =
        if behind.is_empty() { question.pass(format!("none among {replicas}")) } else { question.fail(behind.join("; ")) };
    Some(check.weighing(weight_of_lag(record)).unless_explained(starved_while_catching_up(record, writes)))
}

/// A replica that is behind violates a guarantee only after a complete repair. One that a fault still cuts off cannot catch up.
fn weight_of_lag(record: &Record) -> Weight {
    if record.after.is_repaired() { Weight::Guarantee } else { Weight::Expectation }
}

/// The time that the replicas had to catch up, from the last write to the last read.
fn time_to_catch_up(writes: &Writes) -> Option<Gap> {
    Some(Gap { from: writes.adds.last()?.sent, to: writes.reads.last()?.answered })
}

fn starved_while_catching_up(record: &Record, writes: &Writes) -> Option<Excuse> {
    starved(record, time_to_catch_up(writes)?)
}

/// Blames our connection, if it was down at any time in `period`.
pub(super) fn disconnected(application: &ApplicationHistory, period: Gap) -> Option<Excuse> {
    (!overlap(period, &application.disconnected).is_zero()).then(Excuse::disconnected)
}

/// Whether the lost values are just the newest ones, from after the faults. Every read may then have reached a replica that lags.
fn lacks_only_newest(record: &Record, writes: &Writes, lost: &[u64]) -> bool {
    let Some(first) = lost.first() else { return true };
    let is_after_faults = writes.add_of(*first).is_some_and(|add| add.sent > record.faults_ended());
    is_after_faults && writes.acknowledged().filter(|value| value >= first).count() == lost.len()
}

/// Checks the reads during the run. At least one must have begun after `since`, or they say nothing about the faults.
pub(crate) fn interim_reads(writes: &Writes, consistency: Consistency, since: At) -> Check {
    let stale = if consistency == Consistency::Linearizable { writes.stale_reads() } else { Vec::new() };
    if let Some(first) = stale.first() {
        let answers: usize = writes.interim_reads.iter().map(|read| read.replicas.len()).sum();
        let seen = format!("{} of {answers}; {}", stale.len(), describe_stale_read(first));
        return Question::new(CheckId::Stale, "stale reads").fail(seen).weighing(Weight::Guarantee);
    }
    let question = Question::new(CheckId::Reads, "reads during the run");
    if writes.interim_reads.iter().any(|read| read.sent >= since) {
        question.pass(format!("{} succeeded", writes.interim_reads.len()))
    } else {
        question.unknown("none succeeded").blaming(Blame::User)
    }
}

fn describe_stale_read(StaleRead { read, replica, value, known }: &StaleRead) -> String {
    let source = if replica.is_empty() { String::new() } else { format!(" from {}", one_line(replica)) };
    let write = match known {
        Known::BeforeTheRun => "existed before the run".to_owned(),
        Known::Acknowledged(at) => format!("was acknowledged at {:.3} s", at.seconds()),
        Known::Read(at) => format!("another read returned at {:.3} s", at.seconds()),
    };
    format!("the read{source} at {:.3} s lacks {value}, which {write}", read.sent.seconds())
}

/// Judges the user's own check. It is no guarantee, because a command that cannot reach the application may exit with 1 too.
pub(crate) fn final_check(record: &Record, application: &ApplicationHistory) -> Check {
    let question = Question::new(CheckId::Check, "the application's own rules");
    let Some(attempt) = &application.final_check else { return question.unknown("the run ended before the check") };
    let Some(failure) = &attempt.failure else { return question.pass("they hold") };
    if failure.blame != Blame::Application {
        return question.unknown(&failure.message).blaming(failure.blame);
    }
    question.fail(&failure.message).unless_explained(excuse_for_command(record, application, attempt.time()))
}

/// Blames our connection or the host for the failure of a command that ran at this time.
pub(super) fn excuse_for_command(record: &Record, application: &ApplicationHistory, time: Gap) -> Option<Excuse> {
    let starvation = starved(record, time).filter(|_| time.length() >= SHORTEST_TIMEOUT);
    disconnected(application, time).or(starvation)
}

/// Writes that are acknowledged while no pod can answer have gone to another server, so the run says nothing.
/// Returns `None` if there are no such writes.
pub(crate) fn other_server(record: &Record, application: &ApplicationHistory) -> Option<Check> {
    let outages: Vec<Gap> = record.steps.iter().filter_map(|step| total_outage(record, application, step)).collect();
    let acknowledged = application.writes.adds.iter().filter(|add| add.outcome == Outcome::Ok);
    let count = acknowledged.filter(|add| outages.iter().any(|outage| is_answered_within(add, *outage))).count();
    if count == 0 {
        return None;
    }
    let seen = format!("{} sent and acknowledged while all pods of the application were down", counted(count, "write"));
    Some(Question::new(CheckId::OtherServer, "the client's server").unknown(seen).weighing(Weight::Premise).blaming(Blame::User))
}

/// The period in which a step has provably kept all pods of the application down. Returns `None` if it has not.
fn total_outage(record: &Record, application: &ApplicationHistory, step: &StepRecord) -> Option<Gap> {
    // Kubernetes may end the other faults of pods at any time.
    let keeps_pods_down = step.is_cut() && step.failure.is_none();
    let is_proven = step.script.claims.iter().all(|claim| claim.observed() || confirmed(step, claim).held);
    if !keeps_pods_down || !is_proven {
        return None;
    }
    let period = Gap { from: step.proven?, to: step.repair? };
    let only_this_step = std::slice::from_ref(step);
    let pods = PodHistory::new(&application.frames, record.first_fault(), &injected_acts(only_this_step), Vec::new())
        .with_dead(crashed_containers(only_this_step));
    pods.are_all_down(period).then_some(period)
}

/// Whether the write was both sent and answered in `period`.
fn is_answered_within(add: &Add, period: Gap) -> bool {
    period.from <= add.sent && add.answered.is_some_and(|answered| answered <= period.to)
}

/// Checks that the final reads name every replica. A client may leave out one that does not answer, which would hide what that
/// replica has lost. Returns `None` if the client names no replicas, or has not finished.
pub(crate) fn all_replicas(record: &Record, application: &ApplicationHistory, may_leave: &[String]) -> Option<Check> {
    let writes = &application.writes;
    if !writes.is_finished || writes.first_replicas.is_empty() {
        return None;
    }
    let time = time_to_catch_up(writes)?;
    let question = Question::new(CheckId::Absent, "missing replicas");
    let absent = application.absent_replicas(may_leave);
    if absent.is_empty() {
        return Some(question.pass("none"));
    }
    let seen = format!("no final read names {}; if that is right, list it in client.may_leave", one_line(&absent.join(", ")));
    Some(question.fail(seen).unless_explained(starved(record, time).or_else(|| disconnected(application, time))))
}

/// Formats ascending values as ` (values 3–7, 12, …)`. Returns an empty string if there are none.
fn ranges(values: &[u64]) -> String {
    if values.is_empty() {
        return String::new();
    }
    let mut shown = Vec::new();
    for consecutive in values.chunk_by(|a, b| b - a == 1) {
        if shown.len() == MAX_RANGES {
            shown.push("…".to_owned());
            break;
        }
        shown.push(match consecutive {
            [first, .., last] => format!("{first}–{last}"),
            _ => consecutive[0].to_string(),
        });
    }
    let noun = if values.len() == 1 { "value" } else { "values" };
    format!(" ({noun} {})", shown.join(", "))
}
