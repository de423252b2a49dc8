//! Says what may have caused a failure: what the application had not flushed before a loss, and the log lines that matter.
//! These are observations. The verdict never depends on them.

use super::data::Report;
use super::notes::{lost_writes, next_step};
use crate::history::log::{LogLine, shape};
use crate::history::step::{StallSample, StepRecord};
use ktcw_fault::model::clock::At;
use ktcw_fault::model::disk::{DiskSample, PodFile};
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
    let has_lost = report.judgement.data.as_ref().is_some_and(|data| !data.lost.is_empty() || !data.intermittent.is_empty());
    let record = &report.record;
    match record.has_rounds() && !lost_writes(report).is_empty() {
        true => lost_writes(report).into_iter().filter_map(|write| next_step(record, write)).collect(),
        false => (0..record.steps.len()).filter(|_| has_lost).collect(),
    }
}

/// A sentence for each file that the samples before a loss have shown. Empty without a loss, or without a stall.
pub(super) fn files(report: &Report) -> Vec<String> {
    let answers: Vec<At> = lost_writes(report).into_iter().filter_map(|write| write.answered).collect();
    let of_step = |step: &StepRecord| {
        let samples = step.stall.iter().filter(|_| step.stalled().is_some()).flat_map(|stall| &stall.samples);
        let has_answered_since = |at: At| answers.iter().any(|answer| (at..=step.injection().to).contains(answer));
        let has_one_pod = samples.clone().flat_map(|sample| &sample.pods).count() == 1;
        samples.flat_map(|sample| describe(sample, sample.at.is_some_and(has_answered_since), has_one_pod)).collect::<Vec<_>>()
    };
    let mut seen = BTreeSet::new();
    let mut sentences: Vec<String> = suspects(report)
        .into_iter()
        .flat_map(|index| of_step(&report.record.steps[index]))
        .filter(|it| seen.insert(it.clone()))
        .collect();
    if sentences.len() > MAX_FILES {
        let others = sentences.split_off(MAX_FILES - 1).len();
        sentences.push(format!("and {others} more, which the JSON report has"));
    }
    sentences
}

/// `has_answered`: a write that was lost has been acknowledged between the sample and the cut. `has_one_pod`: only one pod was
/// sampled. Among several, we cannot tell which has answered.
fn describe(StallSample { node, seen, .. }: &StallSample, has_answered: bool, has_one_pod: bool) -> Vec<String> {
    let DiskSample { unflushed, flushing, is_complete } = seen;
    let of_flush = |PodFile { pod, path }: &PodFile| {
        let flush = if path.is_empty() { "flush".to_owned() } else { format!("flush of {path}") };
        match (has_answered, has_one_pod) {
            (true, true) => format!("{pod} answered while its {flush} hung"),
            (true, false) => format!("the application answered while a {flush} hung in {pod}"),
            (false, _) => format!("{pod} was waiting for its {flush}"),
        }
    };
    let of_file = |PodFile { pod, path }: &PodFile| {
        let waiting: Vec<&PodFile> = flushing.iter().filter(|flush| flush.pod == *pod).collect();
        let flush = match waiting[..] {
            [] => ", and no flush was waiting",
            _ if waiting.iter().any(|flush| flush.path.is_empty()) => "",
            _ => ", and no flush was waiting for it",
        };
        format!("{path} of {pod} had unflushed data{flush}")
    };
    let files = unflushed.iter().filter(|file| !flushing.contains(file));
    let mut sentences: Vec<String> = flushing.iter().map(of_flush).chain(files.map(of_file)).collect();
    if !is_complete {
        sentences.push(format!("the sample of {node} is incomplete, so it may have missed files with unflushed data"));
    } else if sentences.is_empty() {
        sentences.push(format!("on {node}, we saw no unflushed data: look at its own buffers, or at replication"));
    }
    sentences
}

/// The log lines around the first step that has lost writes: those that the application had not printed before, and of these the ones
/// that sound like trouble, or else the last ones.
pub(super) fn log_lines(report: &Report) -> Vec<String> {
    let Report { record, .. } = report;
    let (Some(application), Some(first)) = (&record.application, suspects(report).pop_first()) else { return Vec::new() };
    let Some(began) = record.steps[first].began() else { return Vec::new() };
    let end = record.round_periods().into_iter().map(|round| round.to).find(|end| *end > began).unwrap_or(At(u64::MAX));
    let (lines, mut known) = (&application.followed_logs, BTreeSet::new());
    known.extend(lines.iter().take_while(|line| line.at < record.first_fault()).map(|line| shape(&line.text)));
    let new: Vec<&LogLine> =
        lines.iter().filter(|line| (began..end).contains(&line.at) && known.insert(shape(&line.text))).collect();
    let is_trouble = |line: &&LogLine| TROUBLE.iter().any(|word| line.text.to_lowercase().contains(word));
    let mut shown: Vec<&LogLine> = new.iter().copied().filter(is_trouble).take(MAX_LINES).collect();
    if shown.is_empty() {
        shown = new[new.len().saturating_sub(MAX_LINES / 2)..].to_vec();
    }
    shown.into_iter().map(|line| one_line(&line.to_string())).collect()
}
