//! What drills and upgrades share when they run under load: options, Ctrl-C, and saving the report.

use crate::env::{Env, Stop};
use crate::error::OpError;
use crate::faults::context::DrillContext;
use jiff::Timestamp;
use ktcw_drill::model::drill::Drill;
use ktcw_drill::report::{MAX_REPORT_BYTES, Report, RunSummary, Shortened, hint, shortened};
use ktcw_drill::run::options::Options;
use ktcw_state::ClusterDir;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// Receives each result as soon as it is known.
pub trait RunObserver {
    fn judged(&mut self, report: &Report);
    /// The report as it is about to be saved.
    fn json(&mut self, json: &str);
    fn saved(&mut self, run: &str, hint: Option<String>);
    fn save_failed(&mut self, why: &OpError);
}

pub fn options(context: &DrillContext, drill: &Drill, seed: u64, cancel: &CancellationToken) -> Options {
    let started = Timestamp::now();
    Options {
        run: format!("{}-{}", drill.name, started.strftime("%Y%m%d-%H%M%S")),
        seed,
        started,
        directory: context.dir.path().to_owned(),
        cancel: cancel.clone(),
        kube: Some(context.kube.clone()),
        progress: {
            let env = context.env.clone();
            Arc::new(move |_, text| env.status(&format!("  · {text}")))
        },
    }
}

pub fn cancel_on_interrupt(mut interrupted: Stop) -> CancellationToken {
    let cancel = CancellationToken::new();
    let token = cancel.clone();
    tokio::spawn(async move {
        if interrupted.wait_for(|yes| *yes).await.is_ok() {
            token.cancel();
        }
        // Keep the receiver: without one, the next Ctrl-C would end the process.
        std::future::pending::<()>().await;
    });
    cancel
}

/// Shows the result of a run, then saves its report. A failure to save does not change the verdict.
pub fn judged(env: &Env, observer: &mut dyn RunObserver, dir: &ClusterDir, report: Report) -> RunSummary {
    observer.judged(&report);
    let Report { judgement, record, .. } = &report;
    let (drill, run, seed) = (record.drill.name.clone(), record.run.clone(), record.seed);
    let (result, reasons, figures) = (judgement.result, judgement.reasons.clone(), Box::new(judgement.figures.clone()));
    let report = match save_report(env, dir, report, |json| observer.json(json)) {
        Ok((path, hint)) => {
            observer.saved(&run, hint);
            Some(path)
        }
        Err(why) => {
            observer.save_failed(&why);
            None
        }
    };
    RunSummary::Judged { drill, run, seed, result, reasons, figures, report }
}

/// Saves a report. Calls `on_json` with the JSON before writing it. Returns the path and a hint for the user.
///
/// # Errors
/// The report could not be saved. The message names the run.
fn save_report(
    env: &Env,
    dir: &ClusterDir,
    report: Report,
    on_json: impl FnOnce(&str),
) -> Result<(String, Option<String>), OpError> {
    let run = report.record.run.clone();
    let not_saved =
        |error: OpError| OpError { message: format!("could not save the report of {run}: {}", error.message), ..error };
    let Shortened { report, json, left_out } =
        shortened(report, MAX_REPORT_BYTES).map_err(|error| not_saved(OpError::failed(error)))?;
    if let Some(left_out) = left_out {
        env.status(&left_out);
    }
    on_json(&json);
    let path = dir.save_report(&format!("{run}.json"), json.as_bytes()).map_err(|error| not_saved(error.into()))?;
    let path = path.display().to_string();
    let hint = hint(&report, &path);
    Ok((path, hint))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_drill::judge::DrillOutcome;
    use ktcw_drill::model::sample_record::leader_kill;
    use ktcw_model::spec::{RawSpec, validate};

    /// Records what it receives.
    #[derive(Default)]
    struct Notes {
        json: String,
        unsaved: Vec<String>,
    }

    impl RunObserver for Notes {
        fn judged(&mut self, _: &Report) {}
        fn json(&mut self, json: &str) {
            json.clone_into(&mut self.json);
        }
        fn saved(&mut self, _: &str, _: Option<String>) {}
        fn save_failed(&mut self, why: &OpError) {
            self.unsaved.push(why.message.clone());
        }
    }

    #[test]
    fn a_report_that_cannot_be_saved_does_not_change_the_verdict() {
        let parent = tempfile::tempdir().expect("a directory");
        let spec = validate(&RawSpec::default()).expect("valid");
        let (dir, _lock) = ClusterDir::create(parent.path(), &spec, "up", Timestamp::UNIX_EPOCH).expect("made");
        let env = crate::samples::env(parent.path(), &spec.name);
        let mut notes = Notes::default();
        let mut judge = |record| match judged(&env, &mut notes, &dir, Report::new(record)) {
            RunSummary::Judged { result, report, .. } => (result, report.is_some()),
            RunSummary::Skipped { .. } => panic!("it was run"),
        };
        let failed = || {
            let mut record = leader_kill();
            record.drill.expect.full_membership = "100ms".parse().ok();
            record
        };
        std::fs::remove_dir(dir.reports()).expect("empty");
        std::fs::write(dir.reports(), "").expect("in the way");
        assert_eq!((judge(leader_kill()), judge(failed())), ((DrillOutcome::Pass, false), (DrillOutcome::Fail, false)));
        std::fs::remove_file(dir.reports()).expect("out of the way");
        assert_eq!((judge(failed()), judge(leader_kill())), ((DrillOutcome::Fail, true), (DrillOutcome::Pass, true)));
        assert_eq!(notes.unsaved.len(), 2);
        let why = &notes.unsaved[0];
        assert!(why.contains("sample") && why.contains("reports"), "{why}");
        assert_eq!(Report::from_json("json", &notes.json).expect("whole"), Report::new(leader_kill()));
        assert!(dir.reports().join("sample.json").is_file());
    }
}
