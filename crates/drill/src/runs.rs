//! What drills and upgrades share when they run on a real cluster: options, Ctrl-C, errors, and saving the report.

use crate::file::drill::Drill;
use crate::history::failure::{Blame, Failure};
use crate::report::{MAX_REPORT_BYTES, Report, RunSummary, Shortened, hint, html, quote_logs, shortened};
use crate::run::options::{Options, RunError};
use jiff::Timestamp;
use ktcw_engine::env::{Env, Stop};
use ktcw_engine::error::reason::Reason;
use ktcw_engine::error::{Kind, OpError};
use ktcw_engine::faults::{DrillContext, not_repaired};
use ktcw_fault::inject::repair::RepairError;
use ktcw_fault::model::target::{NoHost, NoTarget};
use ktcw_model::plan::Plan;
use ktcw_state::ClusterDir;
use std::path::PathBuf;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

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

/// The options of a run that begins now, named `DRILL-YYYYMMDD-HHMMSS` in UTC. The caller adds the application, if there is one.
pub fn options(context: &DrillContext, drill: &Drill, seed: u64, cancel: &CancellationToken) -> Options {
    let started = Timestamp::now();
    Options {
        run: format!("{}-{}", drill.name, started.strftime("%Y%m%d-%H%M%S")),
        seed,
        started,
        directory: context.dir.path().to_owned(),
        cancel: cancel.clone(),
        kube: Some(context.kube.clone()),
        application: None,
        is_control: false,
        is_shared: false,
        healthy: Default::default(),
        earlier_writes: Vec::new(),
        warnings: Vec::new(),
        may_have_leftovers: true,
        control: Vec::new(),
        contention: crate::workload::host::of_this_computer(
            context.plan.workers().map(|node| node.domain.name.clone()).collect(),
        ),
        progress: {
            let env = context.env.clone();
            Arc::new(move |_, text| env.status(&format!("  · {text}")))
        },
    }
}

/// A token that Ctrl-C cancels. From now on, Ctrl-C no longer ends the process, so that a repair can finish.
pub fn cancel_on_interrupt(mut interrupted: Stop) -> CancellationToken {
    let cancel = CancellationToken::new();
    let token = cancel.clone();
    tokio::spawn(async move {
        if interrupted.wait_for(|is_interrupted| *is_interrupted).await.is_ok() {
            token.cancel();
        }
        // Keep the receiver: without one, the next Ctrl-C would end the process.
        std::future::pending::<()>().await;
    });
    cancel
}

/// Shows the result of a run, then saves its report. A failure to save does not change the verdict.
pub fn judged(env: &Env, observer: &mut dyn RunObserver, dir: &ClusterDir, report: &Report) -> RunSummary {
    observer.judged(report);
    let run = &report.record.run;
    let path = match save_report(env, observer, dir, report.clone()) {
        Ok(path) => Some(path),
        Err(error) => {
            observer.save_failed(&OpError { message: format!("could not save the report of {run}: {}", error.message), ..error });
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

/// Chooses the exit code of an error. Ctrl-C gives the same exit code before and during a fault.
fn kind(error: &RunError) -> Kind {
    match error {
        RunError::NoTarget(_) | RunError::Unusable(Failure { blame: Blame::User, .. }) => Kind::Usage,
        RunError::NotStarted | RunError::Interrupted => Kind::Interrupted,
        _ => Kind::Failed,
    }
}

/// The machine-readable reason of an error, if it has one.
fn reason(error: &RunError) -> Option<Reason> {
    match error {
        RunError::NoTarget(NoTarget::Members { .. } | NoTarget::ControlPlanes { .. }) => Some(Reason::TooFewControllers),
        RunError::NoTarget(NoTarget::Workers { .. }) => Some(Reason::TooFewWorkers),
        RunError::NoTarget(NoTarget::NoHost { why: NoHost::TooFew, .. }) => Some(Reason::TooFewHosts),
        RunError::NoTarget(NoTarget::NoHost { why: NoHost::HasQuorum { .. }, .. }) => Some(Reason::WouldLoseQuorum),
        RunError::Unhealthy(_) | RunError::ApplicationDown { .. } => Some(Reason::Unhealthy),
        RunError::Active { .. } | RunError::Leftovers(_) => Some(Reason::ActiveFault),
        _ => None,
    }
}

/// Converts a failed run to an error with hints for this cluster.
pub fn explain(plan: &Plan, error: RunError) -> OpError {
    let output = OpError { reason: reason(&error), ..OpError::new(kind(&error), error.to_string()) };
    let name = &plan.cluster;
    match &error {
        RunError::NoTarget(NoTarget::NoMatch { wanted: "a pod", .. }) => output
            .reason(Reason::NotFound)
            .hint(format!("ktcw-vm -c {name} kubectl get pods --all-namespaces -o wide --show-labels")),
        RunError::NoTarget(_) => output.hint(format!("ktcw-vm drill list; ktcw-vm status -c {name}")),
        RunError::Unusable(_) => {
            output.hint(format!("ktcw-vm -c {name} kubectl get pods,services --all-namespaces --show-labels"))
        }
        RunError::ApplicationDown { logs, .. } => {
            OpError { message: format!("{error}\n{}", quote_logs(logs)).trim_end().to_owned(), ..output }
                .hint(format!("ktcw-vm -c {name} kubectl get pods --all-namespaces"))
        }
        RunError::NotStarted | RunError::Interrupted => output,
        RunError::Unhealthy(_) | RunError::Injector(_) => output.hint(format!("ktcw-vm verify -c {name}; ktcw-vm up -c {name}")),
        RunError::NotRepaired { why, .. } => not_repaired(plan, &RepairError::NotRepaired(why.clone())),
        RunError::Active { .. } | RunError::Leftovers(_) => output.hint(format!("ktcw-vm fault repair -c {name}")),
        // The most likely reason for an unwritable journal is a full disk.
        RunError::NotCleared { .. } | RunError::Log(_) => {
            output.hint(format!("free disk space (df -h), then: ktcw-vm fault repair -c {name}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::sample::leader_kill;
    use crate::verdict::DrillOutcome;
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

    #[test]
    fn ctrl_c_always_gives_the_same_exit_code() {
        assert_eq!([RunError::NotStarted, RunError::Interrupted].map(|error| kind(&error)), [Kind::Interrupted; 2]);
        assert_eq!(kind(&RunError::Unhealthy("no member leads".to_owned())), Kind::Failed);
        insta::assert_snapshot!(RunError::NotStarted.to_string());
    }

    #[test]
    fn a_fault_of_an_earlier_drill_comes_with_the_command_that_repairs_it() {
        let plan = ktcw_model::plan::samples::plan_with_all_addons();
        let error = explain(&plan, RunError::Active { drill: "bridge".to_owned(), run: "earlier".to_owned() });
        assert!(error.text().contains(&format!("ktcw-vm fault repair -c {}", plan.cluster)), "{}", error.text());
    }
}
