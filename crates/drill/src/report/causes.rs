//! Says what may have caused a failure: what the application had not flushed before a loss, and the log lines that matter.
//! These are observations. The verdict never depends on them.

use super::data::Report;
use super::notes::{lost_writes, next_step};
use crate::history::record::{StallSample, StepRecord};
use ktcw_fault::model::clock::At;
use ktcw_fault::model::disk::{DiskSample, PodFile};
use std::collections::BTreeSet;

const MAX_FILES: usize = 6;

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
        samples.flat_map(|sample| describe(sample, sample.at.is_some_and(has_answered_since))).collect::<Vec<_>>()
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

/// `has_answered`: a write that was lost has been acknowledged between the sample and the cut.
fn describe(StallSample { node, seen, .. }: &StallSample, has_answered: bool) -> Vec<String> {
    let DiskSample { unflushed, flushing, is_complete } = seen;
    let of_flush = |PodFile { pod, path }: &PodFile| {
        let flush = if path.is_empty() { "its flush".to_owned() } else { format!("its flush of {path}") };
        if has_answered { format!("{pod} answered while {flush} hung") } else { format!("{pod} was waiting for {flush}") }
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
