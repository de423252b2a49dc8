//! Says what may have caused a failure: what the application had not flushed before a loss, and the log lines that matter.
//! These are observations. The verdict never depends on them.

use super::data::Report;
use super::notes::{lost_writes, next_step};
use crate::history::log::{LogLine, shape};
use crate::report::unflushed;
use ktcw_fault::model::clock::At;
use ktcw_model::sanitize::one_line;
use std::collections::BTreeSet;

const MAX_FILES: usize = 6;
const MAX_LINES: usize = 6;
/// Parts of the words with which programs report trouble, or what they do about it.
const TROUBLE: [&str; 14] = [
    "abort", "corrupt", "crash", "discard", "error", "fail", "fatal", "invalid", "lost", "panic", "recover", "rollback",
    "truncat", "unclean",
];

/// The indices of the steps that have followed lost writes. After a loss of older data, that may be any step.
fn suspects(report: &Report) -> BTreeSet<usize> {
    let record = &report.record;
    let lost = lost_writes(report);
    if record.has_rounds() && !lost.is_empty() {
        return lost.into_iter().filter_map(|write| next_step(record, write)).collect();
    }
    let has_lost = report.judgement.data.as_ref().is_some_and(|findings| findings.missing().next().is_some());
    if has_lost { (0..record.steps.len()).collect() } else { BTreeSet::new() }
}

/// Returns what the samples before a loss have shown, the most telling sentence first. There is none without a loss, or
/// without a stall.
pub(super) fn files(report: &Report) -> Vec<String> {
    let lost_acks: Vec<At> = lost_writes(report).into_iter().filter_map(|write| write.answered).collect();
    let suspects = suspects(report).into_iter().map(|index| &report.record.steps[index]);
    let mut sentences: Vec<String> = unflushed::describe(suspects, &lost_acks);
    let mut seen = BTreeSet::new();
    sentences.retain(|sentence| seen.insert(sentence.clone()));
    if sentences.len() > MAX_FILES {
        let others = sentences.split_off(MAX_FILES - 1).len();
        sentences.push(format!("and {others} more, which the JSON report has"));
    }
    sentences
}

/// The log lines from the first step that has lost writes until the end of its round. Of the lines that the application had not
/// printed before, it returns those that sound like trouble, or else the last ones.
pub(super) fn log_lines(report: &Report) -> Vec<String> {
    let record = &report.record;
    let Some(application) = &record.application else { return Vec::new() };
    let Some(began) = suspects(report).first().and_then(|index| record.steps[*index].began()) else { return Vec::new() };
    let end = record.round_periods().into_iter().map(|round| round.to).find(|end| *end > began).unwrap_or(At::NEVER);
    let lines = &application.followed_logs;
    let mut known: BTreeSet<String> =
        lines.iter().take_while(|line| line.at < record.first_fault()).map(|line| shape(&line.text)).collect();
    let new: Vec<&LogLine> =
        lines.iter().filter(|line| (began..end).contains(&line.at) && known.insert(shape(&line.text))).collect();
    let mut shown: Vec<&LogLine> = new.iter().copied().filter(|line| sounds_like_trouble(line)).take(MAX_LINES).collect();
    if shown.is_empty() {
        shown = new[new.len().saturating_sub(MAX_LINES / 2)..].to_vec();
    }
    shown.into_iter().map(|line| one_line(&line.to_string())).collect()
}

fn sounds_like_trouble(line: &LogLine) -> bool {
    let text = line.text.to_lowercase();
    TROUBLE.iter().any(|word| text.contains(word))
}
