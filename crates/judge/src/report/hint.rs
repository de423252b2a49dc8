//! Explains the verdict of a run that did not pass, and what to do next. `drill run` prints it below the report.

use super::data::Report;
use crate::check::excuse::ExcuseKind;
use crate::check::result::{Check, Weight};
use crate::file::catalogue::find;
use crate::history::application::ApplicationHistory;
use crate::history::failure::Blame;
use crate::history::record::Record;
use crate::verdict::DrillOutcome;
use ktcw_model::dilation::Dilation;
use ktcw_model::event::Verdict;

/// Returns the hint for a report that has just been judged, and saved at the path `saved`. A run that has passed needs none.
pub fn hint(report: &Report, saved: &str) -> Option<String> {
    match report.judgement.result {
        DrillOutcome::Pass => None,
        DrillOutcome::Invalid => Some(invalid(report) + &larger_factor(report).unwrap_or_default()),
        DrillOutcome::Fail => Some(failed(report, saved)),
    }
}

/// Returns a further sentence if the emulated VMs may have lacked CPU time. A single busy VM can starve on a host with idle cores.
fn larger_factor(Report { record, judgement, .. }: &Report) -> Option<String> {
    let was_slow =
        judgement.deciding_checks().any(|check| matches!(check.excuse.0, Some(ExcuseKind::SlowHost | ExcuseKind::Disconnected)));
    let current = record.environment.time_dilation;
    let larger = Dilation::at_least(f64::from(current.factor() * 2));
    let may_help = was_slow || (record.application.is_some() && judgement.blame == Some(Blame::Application));
    (may_help && !current.is_none() && larger > current).then(|| {
        format!(". If the drill itself overloads the emulated VMs, use a new cluster with --time-dilation {larger} instead of {current}")
    })
}

/// Says where to look after the application has failed.
fn application_failed(record: &Record, history: &ApplicationHistory) -> String {
    if record.is_control {
        "the data was wrong without any fault. Check the application, and that the client follows the protocol".to_owned()
    } else if history.state_was_replaced {
        format!(
            "the control run has replaced the state of this run. To inspect the failure, repeat it with --seed {}",
            record.seed
        )
    } else if record.drill.setup.is_some() {
        format!(
            "the cluster stays as the run left it: ktcw-vm -c {} kubectl get pods --all-namespaces",
            record.environment.cluster
        )
    } else {
        "the drill has no setup, so any damage to the application stays".to_owned()
    }
}

/// The hint for a FAIL tells four cases apart: the application has failed, etcd has violated a guarantee, the cluster was only too
/// slow, or it has not done what the drill expects.
fn failed(report: &Report, saved: &str) -> String {
    let cluster = &report.record.environment.cluster;
    let failures: Vec<&Check> =
        report.judgement.checks.iter().filter(|check| check.verdict == Verdict::Fail && !check.waived).collect();
    if let Some(history) = &report.record.application
        && !failures.iter().any(|check| check.id.is_invariant())
    {
        return application_failed(&report.record, history);
    }
    if failures.iter().any(|check| check.weight == Weight::Guarantee) {
        return format!(
            "etcd violated a guarantee, and a slow host cannot cause that. The whole run is saved in {saved}; \
             ktcw-vm support bundle -c {cluster} collects the logs for a bug report"
        );
    }
    let page = format!("ktcw-vm drill report {} -c {cluster} --html", report.record.run);
    let ids: Vec<&str> = failures.iter().map(|check| check.id.as_str()).collect();
    let ids = ids.join(", ");
    match (nothing_lost(report), failures.as_slice()) {
        (Some(kept), [first, ..]) if failures.iter().all(|check| check.too_slow) => format!(
            "{kept}, but the cluster was slower than the drill allows ({ids}). {}Repeat {} when this host is idle, or allow more time with \
             --gate {}=TIME. To see where the time went: {page}",
            busy(report),
            run_again(report),
            first.id
        ),
        (kept, _) => format!(
            "{}the cluster did not handle the failure as expected ({ids}). ktcw-vm verify -c {cluster} checks its state now, \
             {page} shows what happened",
            kept.map(|kept| format!("{kept}, but ")).unwrap_or_default()
        ),
    }
}

/// The hint for an invalid run depends on who is to blame.
fn invalid(report: &Report) -> String {
    let cluster = &report.record.environment.cluster;
    match report.judgement.blame {
        Some(Blame::User) if report.record.steps.iter().any(|step| step.not_applicable().is_some()) => {
            return "the fault does not apply to the application on this cluster. Choose another fault or target, or add a worker".to_owned();
        }
        Some(Blame::User) => {
            return "the cause is in the drill file, its commands or its client. Correct that, and repeat the run".to_owned();
        }
        Some(Blame::Application) if report.record.application.is_some() => {
            return "the application does not work well without a fault. Check it and the probes, and whether an earlier run has damaged it".to_owned();
        }
        _ => {}
    }
    format!(
        "this run says nothing about the cluster, good or bad. {}Check the cluster with ktcw-vm verify -c {cluster} and repeat \
         {} when this host is idle",
        busy(report),
        run_again(report)
    )
}

/// Says that etcd has kept its data. Returns `None` if data was lost, or if that is unknown.
fn nothing_lost(report: &Report) -> Option<&'static str> {
    let figures = &report.judgement.etcd.as_ref()?.figures;
    match (figures.lost_acknowledged_writes, figures.lost_after_snapshot) {
        (Some(0), 0) => Some("no data was lost"),
        (Some(0), _) => Some("no data from the snapshot was lost"),
        _ => None,
    }
}

/// Returns a sentence about the host's load if it was higher than the number of CPUs, which is the most likely reason for slowness.
/// Otherwise it returns an empty string.
fn busy(report: &Report) -> String {
    let environment = &report.record.environment;
    if environment.host_cpus == 0 || environment.host_load <= environment.host_cpus as f64 {
        return String::new();
    }
    format!("This host was busy (load {:.1} on {} CPUs). ", environment.host_load, environment.host_cpus)
}

/// What to repeat: the command for a built-in drill, or "the run", because the record does not contain the path of a drill file.
fn run_again(report: &Report) -> String {
    let drill = &report.record.drill;
    let cluster = &report.record.environment.cluster;
    let built_in = find(&drill.name).is_ok_and(|known| known.id == drill.id && known.fault == drill.fault);
    if built_in { format!("ktcw-vm drill run {} -c {cluster}", drill.name) } else { "the run".to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::samples::leader_kill;

    fn hinted(change: impl FnOnce(&mut Record)) -> (DrillOutcome, Option<String>) {
        let mut record = leader_kill();
        change(&mut record);
        let report = Report::new(record);
        (report.judgement.result, hint(&report, "/state/lab/reports/sample.json"))
    }

    #[test]
    fn a_run_that_passed_has_no_hint() {
        assert_eq!(hinted(|_| ()), (DrillOutcome::Pass, None));
    }

    #[test]
    fn the_hint_for_a_slow_run_says_that_no_data_was_lost() {
        let (result, hint) = hinted(|record| {
            record.drill.expect.full_membership = "100ms".parse().ok();
            record.environment.host_load = 9.3;
        });
        assert_eq!(result, DrillOutcome::Fail);
        let busy = hint.expect("a hint");
        // The host was idle, and the drill comes from a file whose path is unknown.
        let (_, hint) = hinted(|record| {
            record.drill.expect.full_membership = "100ms".parse().ok();
            record.drill.id = String::new();
        });
        insta::assert_snapshot!(format!("{busy}\n{}", hint.expect("a hint")));
    }

    #[test]
    fn the_hint_for_lost_data_does_not_blame_the_host() {
        let (result, hint) = hinted(|record| {
            record.after.log.remove(20);
            record.environment.host_load = 99.0;
            record.drill.expect.full_membership = "100ms".parse().ok();
        });
        let hint = hint.expect("a hint");
        assert_eq!(result, DrillOutcome::Fail);
        assert!(hint.contains("/state/lab/reports/sample.json") && hint.contains("ktcw-vm support bundle -c lab"), "{hint}");
        insta::assert_snapshot!(hint);
    }

    #[test]
    fn a_member_that_never_came_back_was_not_merely_slow() {
        let (result, hint) = hinted(|record| {
            let repair = record.marks.repair.expect("a repair");
            let own = record.samples.iter_mut().filter(|sample| sample.member == 0 && sample.sent >= repair);
            own.for_each(|sample| sample.status = None);
        });
        let hint = hint.expect("a hint");
        assert_eq!(result, DrillOutcome::Fail, "{hint}");
        assert!(hint.contains("ktcw-vm verify -c lab"), "{hint}");
        insta::assert_snapshot!(hint);
    }

    #[test]
    fn the_hint_for_an_invalid_run_says_how_to_get_a_valid_one() {
        let (result, hint) = hinted(|record| {
            record.steps[0].proofs.clear();
            record.environment.host_load = 4.0;
        });
        assert_eq!(result, DrillOutcome::Invalid);
        insta::assert_snapshot!(hint.expect("a hint"));
    }
}
