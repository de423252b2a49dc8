//! Shows and saves the report of a run.

use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_judge::report::{MAX_REPORT_BYTES, Report, RunSummary, Shortened, hint, html, shortened};
use ktcw_state::ClusterDir;
use std::path::PathBuf;

/// Receives each result as soon as it is known.
pub trait RunObserver {
    /// Receives the whole report first, before it is shortened and saved.
    fn judged(&mut self, report: &Report);
    /// Receives the report as it is about to be saved.
    fn json(&mut self, json: &str);
    /// Is called after the report has been saved. Only a run with an application has an HTML `page` and a file with its `logs`.
    fn saved(&mut self, run: &str, page: Option<PathBuf>, logs: Option<PathBuf>, hint: Option<String>);
    /// Is called instead of `saved` if the report could not be saved. The verdict stays valid.
    fn save_failed(&mut self, why: &OpError);
}

/// An observer that shows nothing.
pub struct Unobserved;

impl RunObserver for Unobserved {
    fn judged(&mut self, _: &Report) {}
    fn json(&mut self, _: &str) {}
    fn saved(&mut self, _: &str, _: Option<PathBuf>, _: Option<PathBuf>, _: Option<String>) {}
    fn save_failed(&mut self, _: &OpError) {}
}

/// Shows the result of a run, then saves its report. A failure to save does not change the verdict.
pub fn judged(env: &Env, observer: &mut dyn RunObserver, dir: &ClusterDir, report: &Report) -> RunSummary {
    observer.judged(report);
    let run = &report.record.run;
    let path = match save_report(env, observer, dir, report.clone()) {
        Ok(path) => Some(path),
        Err(error) => {
            observer.save_failed(&error.context(format!("could not save the report of {run}")));
            None
        }
    };
    RunSummary::of(&report.record, &report.judgement, path)
}

/// Saves the report as JSON, with a page and the logs if the run had an application. Returns the path of the JSON file.
fn save_report(env: &Env, observer: &mut dyn RunObserver, dir: &ClusterDir, report: Report) -> Result<String, OpError> {
    let Shortened { report, json, left_out } = shortened(report, MAX_REPORT_BYTES).map_err(OpError::failed)?;
    if let Some(left_out) = &left_out {
        env.status(left_out);
    }
    observer.json(&json);
    let run = &report.record.run;
    let path = dir.save_report(&format!("{run}.json"), json.as_bytes())?.display().to_string();
    let page = match report.record.application {
        Some(_) => Some(dir.save_report(&format!("{run}.html"), html(&report).map_err(OpError::failed)?.as_bytes())?),
        None => None,
    };
    let log_text = report.logs();
    let logs = if log_text.is_empty() { None } else { Some(dir.save_report(&format!("{run}.log"), log_text.as_bytes())?) };
    observer.saved(run, page, logs, hint(&report, &path));
    Ok(path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::Timestamp;
    use ktcw_judge::history::samples::leader_kill;
    use ktcw_judge::verdict::DrillOutcome;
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
        fn saved(&mut self, _: &str, _: Option<PathBuf>, _: Option<PathBuf>, _: Option<String>) {}
        fn save_failed(&mut self, why: &OpError) {
            self.unsaved.push(why.message.clone());
        }
    }

    #[test]
    fn a_report_that_cannot_be_saved_does_not_change_the_verdict() {
        let parent = tempfile::tempdir().expect("a directory");
        let spec = validate(&RawSpec::default()).expect("valid");
        let (dir, _lock) = ClusterDir::create(parent.path(), &spec, "up", Timestamp::UNIX_EPOCH).expect("made");
        let env = ktcw_engine::samples::env(parent.path(), &spec.name);
        let mut notes = Notes::default();
        let mut judge = |record| match judged(&env, &mut notes, &dir, &Report::new(record)) {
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
