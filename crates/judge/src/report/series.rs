//! Statistics over several runs of one drill.

use crate::check::coverage::Coverage;
use crate::check::etcd::figures::Figures;
use crate::check::etcd::gaps::percentile;
use crate::check::excuse::OVERLOADED;
use crate::check::recovery_point::Loss;
use crate::history::record::Record;
use crate::verdict::{DrillOutcome, Judgement};
use ktcw_fault::model::clock::{human, micros};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// Format version of the JSON output. Changes with every incompatible change.
pub const SERIES_FORMAT: &str = "ktcw-vm/drill-series/2";

/// The JSON output of `drill run all` and `drill run --repeat`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Runs {
    /// The name and version of this format. It changes with every incompatible change.
    pub format: String,
    /// One entry for each run, and for each drill that was skipped.
    pub runs: Vec<RunSummary>,
    /// The statistics of these runs, by drill.
    pub series: Vec<Series>,
    /// Why there are fewer runs than requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended: Option<String>,
}

/// The result of one run, or the reason why the drill cannot run on this cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum RunSummary {
    /// The drill has run, and has a verdict.
    Judged {
        /// The name of the drill, such as `leader-kill`.
        drill: String,
        /// The name of the run, as `drill report` takes it.
        run: String,
        /// Random seed for choosing the targets. The same seed chooses the same targets.
        seed: u64,
        /// The verdict, as in the full report.
        result: DrillOutcome,
        /// What failed, or what makes the run invalid; one line each. Empty for a PASS.
        reasons: Vec<String>,
        /// The longest outage of a probe or of the client, in microseconds of cluster time.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        outage_us: Option<u64>,
        /// How much of that outage an overloaded host can explain, in microseconds of cluster time. Only if that is a large part.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        host_delay_us: Option<u64>,
        /// The client's writes that are missing. Only if there are any.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        loss: Option<Box<Loss>>,
        /// Which pods the faults have hit. Only if the run watched an application.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        coverage: Option<Coverage>,
        /// Only if the run watched etcd.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        figures: Option<Box<Figures>>,
        /// Path of the full report. `None`: it could not be saved.
        report: Option<String>,
    },
    /// The drill cannot run on this cluster, so no fault was injected.
    Skipped {
        /// The name of the drill, such as `leader-kill`.
        drill: String,
        /// What the cluster lacks for this drill.
        #[serde(rename = "skipped")]
        reason: String,
    },
}

impl RunSummary {
    /// Summarizes a run. `report` is the path at which its report is saved.
    pub fn of(record: &Record, judgement: &Judgement, report: Option<String>) -> RunSummary {
        RunSummary::Judged {
            drill: record.drill.name.clone(),
            run: record.run.clone(),
            seed: record.seed,
            result: judgement.result,
            reasons: judgement.reasons.clone(),
            outage_us: judgement.longest_outage().map(|series| micros(series.outage.length())),
            host_delay_us: judgement.longest_outage().and_then(|series| series.host_delay_us),
            loss: judgement.loss.map(Box::new),
            coverage: judgement.coverage.clone(),
            figures: judgement.etcd.as_ref().map(|etcd| Box::new(etcd.figures.clone())),
            report,
        }
    }
}

/// Distribution of a time over several runs, in microseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Spread {
    pub runs: usize,
    pub min_us: u64,
    pub median_us: u64,
    pub p90_us: u64,
    pub p99_us: u64,
    pub max_us: u64,
}

impl Spread {
    fn of_micros(values: impl IntoIterator<Item = u64>) -> Option<Spread> {
        Spread::of(values.into_iter().map(Duration::from_micros).collect())
    }

    /// Returns `None` if there are no values.
    pub(crate) fn of(mut values: Vec<Duration>) -> Option<Spread> {
        let min = *values.iter().min()?;
        let max = *values.iter().max()?;
        Some(Spread {
            runs: values.len(),
            min_us: micros(min),
            median_us: micros(percentile(&mut values, 50.0)),
            p90_us: micros(percentile(&mut values, 90.0)),
            p99_us: micros(percentile(&mut values, 99.0)),
            max_us: micros(max),
        })
    }
}

impl fmt::Display for Spread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [min, median, p90, p99, max] =
            [self.min_us, self.median_us, self.p90_us, self.p99_us, self.max_us].map(|us| human(Duration::from_micros(us)));
        write!(f, "min {min}, median {median}, 90 % within {p90}, 99 % within {p99}, max {max}")
    }
}

/// All runs of one drill.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "doc comments would change the published schema")]
pub struct Series {
    /// The name of the drill, such as `leader-kill`.
    pub drill: String,
    pub(crate) passed: usize,
    pub failed: usize,
    pub(crate) invalid: usize,
    /// The valid runs whose longest outage or write gap an overloaded host can explain. Only if there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) on_a_busy_host: Option<usize>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outage: Option<Spread>,
    pub write_gap: Option<Spread>,
    pub new_leader: Option<Spread>,
    pub full_membership: Option<Spread>,
}

impl Series {
    /// Computes the statistics of those runs that belong to the drill with this name. Ignores the measurements of invalid runs.
    pub fn of(name: &str, runs: &[RunSummary]) -> Series {
        let mut results = Vec::new();
        let mut outages_us = Vec::new();
        let mut on_a_busy_host = 0;
        let mut all_figures: Vec<&Figures> = Vec::new();
        for run in runs {
            if let RunSummary::Judged { drill, result, outage_us, host_delay_us, figures, .. } = run
                && drill == name
            {
                results.push(*result);
                if *result != DrillOutcome::Invalid {
                    outages_us.extend(*outage_us);
                    all_figures.extend(figures.as_deref());
                    let delay_of_etcd = figures.as_ref().and_then(|figures| figures.host_delay_us);
                    on_a_busy_host += usize::from(host_delay_us.or(delay_of_etcd).is_some());
                }
            }
        }
        let count = |wanted| results.iter().filter(|result| **result == wanted).count();
        Series {
            drill: name.to_owned(),
            passed: count(DrillOutcome::Pass),
            failed: count(DrillOutcome::Fail),
            invalid: count(DrillOutcome::Invalid),
            on_a_busy_host: (on_a_busy_host > 0).then_some(on_a_busy_host),
            outage: Spread::of_micros(outages_us),
            write_gap: Spread::of(all_figures.iter().map(|figures| figures.longest_write_gap.length()).collect()),
            new_leader: Spread::of_micros(all_figures.iter().filter_map(|figures| figures.time_to_new_leader_us)),
            full_membership: Spread::of_micros(all_figures.iter().filter_map(|figures| figures.time_to_full_membership_us)),
        }
    }
}

impl fmt::Display for Series {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}: {} passed, {} failed, {} invalid", self.drill, self.passed, self.failed, self.invalid)?;
        let rows = [
            ("longest outage", self.outage),
            ("longest write gap", self.write_gap),
            ("time to new leader", self.new_leader),
            ("time to full membership", self.full_membership),
        ];
        let valid = self.passed + self.failed;
        for (name, spread) in rows {
            let Some(spread) = spread else { continue };
            // Runs in which it never happened have no value. Say so, because they would be the worst ones.
            let coverage = if spread.runs < valid { format!(" ({} of {valid} runs)", spread.runs) } else { String::new() };
            writeln!(f, "  {name:24} {spread}{coverage}")?;
        }
        if let Some(busy) = self.on_a_busy_host {
            writeln!(f, "  in {busy} of {valid} runs, {OVERLOADED}, which can explain these times")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spread(of: impl IntoIterator<Item = u64>) -> Option<Spread> {
        Spread::of(of.into_iter().map(Duration::from_millis).collect())
    }

    #[test]
    fn percentiles_are_measured_values_without_interpolation() {
        let ms = |ms: u64| ms * 1000;
        let known = |runs, [min, median, p90, p99, max]: [u64; 5]| {
            Some(Spread { runs, min_us: ms(min), median_us: ms(median), p90_us: ms(p90), p99_us: ms(p99), max_us: ms(max) })
        };
        // Unsorted.
        assert_eq!(spread((1..=100).map(|n| n * 37 % 101)), known(100, [1, 50, 90, 99, 100]));
        assert_eq!(spread((1..=200).rev()), known(200, [1, 100, 180, 198, 200]));
        assert_eq!(spread([900, 1200, 1000, 8000, 1100, 1300, 950, 1050, 1150, 1250]), known(10, [900, 1100, 1300, 8000, 8000]));
        assert_eq!(spread([1800, 1200]), known(2, [1200, 1200, 1800, 1800, 1800]));
        assert_eq!(spread([1200]), known(1, [1200; 5]));
        assert_eq!(spread([]), None);
    }

    #[test]
    fn the_text_says_how_many_runs_have_no_value() {
        let series = |new_leaders: u64| Series {
            outage: None,
            drill: "leader-kill".to_owned(),
            passed: 2,
            failed: 1,
            invalid: 4,
            on_a_busy_host: None,
            write_gap: spread([1200, 1300, 9000]),
            new_leader: spread((0..new_leaders).map(|_| 1000)),
            full_membership: None,
        };
        let lines = |new_leaders| series(new_leaders).to_string().lines().map(str::to_owned).collect::<Vec<_>>();
        insta::assert_snapshot!([lines(2), lines(3)].concat().join("\n"));
        assert_eq!(lines(0).len(), 2, "no line for a time that no run has");
    }

    #[test]
    fn a_spread_is_printed_from_min_to_max() {
        let text = spread([1200, 1800, 40]).expect("three values").to_string();
        insta::assert_snapshot!(text);
    }
}
