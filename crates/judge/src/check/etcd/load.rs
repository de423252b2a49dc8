//! V2: the premise that the test clients have written before, during and after the fault.

use super::SLOWEST_WRITE;
use crate::check::excuse::Excuse;
use crate::check::id::CheckId;
use crate::check::result::{Check, Question};
use crate::history::etcd::MIN_BASELINE_WRITES;
use crate::history::record::Record;
use ktcw_fault::model::clock::{Gap, human};

/// Share of the scheduled writes that must be sent. With fewer, gaps may be caused by the host instead of the cluster, and limits
/// would be based on too few measurements.
const MIN_PACE: f64 = 0.5;
/// At least this many writes must be acknowledged before the fault.
const MIN_ACKED: usize = 10;
/// At least this share of the writes before the fault must be acknowledged.
const MIN_ACKED_PERCENT: usize = 90;

/// Checks that there was load before, during and after the fault, and that the cluster was fast enough to be measured.
pub(super) fn v2_load_ran(record: &Record) -> Check {
    let question = Question::new(CheckId::V2, "test clients must write before, during and after the fault");
    let baseline = record.baseline;
    let slowest = record.environment.timing.election().mul_f64(SLOWEST_WRITE);
    if baseline.p99 > slowest {
        return question.unknown(format!(
            "writes were slow even before the fault: 99 % took up to {}. Above {}, etcd may elect a new leader without any fault",
            human(baseline.p99),
            human(slowest)
        ));
    }
    let fault = record.marks.fault();
    let during = writes_sent(record, fault);
    // Whether these were acknowledged is checked by I8: if not, the cluster has failed, and the run is valid.
    let after = writes_sent(record, Gap::since(fault.to));
    let seen = format!(
        "{} of {} writes acknowledged before the fault, {during} sent during it, {after} sent after the repair",
        baseline.acked, baseline.writes
    );
    if baseline.acked < MIN_ACKED || baseline.acked * 100 < baseline.writes * MIN_ACKED_PERCENT {
        return question.unknown(format!("too few writes succeeded before the fault: {seen}"));
    }
    if let Some(excuse) = fell_behind(record, baseline_period(record), "before").or_else(|| fell_behind(record, fault, "during"))
    {
        return question.unknown(&excuse).because_of(&excuse);
    }
    if after == 0 {
        return question.unknown(format!("no write was sent after the repair: {seen}"));
    }
    question.pass(seen)
}

/// The baseline itself, without the preparations between it and the fault.
fn baseline_period(record: &Record) -> Gap {
    let start = record.marks.measured().from;
    let planned = record.drill.load.baseline.of(&record.environment.timing).max(record.baseline.interval * MIN_BASELINE_WRITES);
    Gap { from: start, to: start.plus(planned).min(record.marks.fault().from) }
}

fn writes_sent(record: &Record, period: Gap) -> usize {
    record.ops.iter().filter(|op| op.is_write() && (period.from..period.to).contains(&op.inv)).count()
}

/// Blames the host if the writers have sent too few requests in `period`. They do not wait for responses, so only a lack of CPU time
/// slows them down. `when` is "before" or "during".
fn fell_behind(record: &Record, period: Gap, when: &str) -> Option<Excuse> {
    // There is a writer for each member, and one that fails over.
    let writers = record.members.len() + 1;
    let beats = period.length().as_secs_f64() / record.baseline.interval.as_secs_f64().max(0.001);
    let due = beats * writers as f64;
    let sent = writes_sent(record, period);
    ((sent as f64) < due * MIN_PACE)
        .then(|| Excuse::slow_host(format!("only {sent} of about {due:.0} scheduled writes were sent {when} the fault")))
}
