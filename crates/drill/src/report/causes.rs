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

/// Who has acknowledged a write that was later lost, between a sample and the cut.
#[derive(Clone, Copy)]
enum Answered {
    Nobody,
    /// Only one pod was sampled, so it has answered itself.
    TheSampledPod,
    /// Several pods were sampled, and we cannot tell which of them has answered.
    SomePod,
}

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

/// Returns a sentence for each file that the samples before a loss have shown. There are none without a loss, or without a stall.
pub(super) fn files(report: &Report) -> Vec<String> {
    let lost_acks: Vec<At> = lost_writes(report).into_iter().filter_map(|write| write.answered).collect();
    let suspects = suspects(report).into_iter().map(|index| &report.record.steps[index]);
    let mut sentences: Vec<String> = suspects.flat_map(|step| describe_stall(step, &lost_acks)).collect();
    let mut seen = BTreeSet::new();
    sentences.retain(|sentence| seen.insert(sentence.clone()));
    if sentences.len() > MAX_FILES {
        let others = sentences.split_off(MAX_FILES - 1).len();
        sentences.push(format!("and {others} more, which the JSON report has"));
    }
    sentences
}

/// Describes the samples from the stall before one cut. `lost_acks` has the times at which the lost writes were acknowledged.
fn describe_stall(step: &StepRecord, lost_acks: &[At]) -> Vec<String> {
    let Some(stall) = step.stall.as_ref().filter(|_| step.stalled().is_some()) else { return Vec::new() };
    let sampled_pods: usize = stall.samples.iter().map(|sample| sample.pods.len()).sum();
    let cut = step.injection().to;
    let mut sentences = Vec::new();
    for sample in &stall.samples {
        let has_answered = sample.at.is_some_and(|sampled| lost_acks.iter().any(|ack| (sampled..=cut).contains(ack)));
        let answered = if !has_answered {
            Answered::Nobody
        } else if sampled_pods == 1 {
            Answered::TheSampledPod
        } else {
            Answered::SomePod
        };
        sentences.extend(describe_sample(sample, answered));
    }
    sentences
}

/// Returns a sentence for each flush that hung on one node, and for each other file with unflushed data.
fn describe_sample(StallSample { node, seen, .. }: &StallSample, answered: Answered) -> Vec<String> {
    let DiskSample { unflushed, flushing, is_complete } = seen;
    let mut sentences: Vec<String> = flushing.iter().map(|flush| describe_flush(flush, answered)).collect();
    sentences.extend(unflushed.iter().filter(|file| !flushing.contains(file)).map(|file| describe_unflushed(file, flushing)));
    if !is_complete {
        sentences.push(format!("the sample of {node} is incomplete, so it may have missed files with unflushed data"));
    } else if sentences.is_empty() {
        sentences.push(format!("on {node}, we saw no unflushed data: look at its own buffers, or at replication"));
    }
    sentences
}

fn describe_flush(PodFile { pod, path }: &PodFile, answered: Answered) -> String {
    let flush = if path.is_empty() { "flush".to_owned() } else { format!("flush of {path}") };
    match answered {
        Answered::TheSampledPod => format!("{pod} answered while its {flush} hung"),
        Answered::SomePod => format!("the application answered while a {flush} hung in {pod}"),
        Answered::Nobody => format!("{pod} was waiting for its {flush}"),
    }
}

fn describe_unflushed(PodFile { pod, path }: &PodFile, flushing: &[PodFile]) -> String {
    let waiting: Vec<&PodFile> = flushing.iter().filter(|flush| flush.pod == *pod).collect();
    let flush = if waiting.is_empty() {
        ", and no flush was waiting"
    } else if waiting.iter().any(|flush| flush.path.is_empty()) {
        // A flush without a path may have been for this file.
        ""
    } else {
        ", and no flush was waiting for it"
    };
    format!("{path} of {pod} had unflushed data{flush}")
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
