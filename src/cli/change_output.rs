//! The output that all commands share which change a cluster step by step.

use crate::cli::args::{Format, Global};
use crate::cli::{exit, render};
use crate::progress;
use ktcw_engine::OpError;
use ktcw_engine::apply::Removed;
use ktcw_engine::apply::outcome::{ApplyOutcome, Golden};
use ktcw_model::event::{Events, Verdict};
use ktcw_model::host_time;
use ktcw_model::plural::counted;
use ktcw_model::spec::ClusterName;
use serde_json::{Value, json};
use std::time::Duration;

/// Shows the progress and the result of a command that changes a cluster step by step.
pub(crate) struct ChangeOutput<'a> {
    pub global: &'a Global,
    pub cluster: &'a ClusterName,
    /// Whether to print how long each step took.
    pub timings: bool,
}

impl ChangeOutput<'_> {
    /// Shows progress while `work` runs, then prints the result as text or JSON. Returns the exit code.
    pub(crate) async fn show<F>(self, work: impl FnOnce(Events) -> F) -> Result<u8, OpError>
    where
        F: Future<Output = Result<ApplyOutcome, OpError>>,
    {
        let format = self.global.format;
        let begin = host_time::now();
        let (events, receiver) = Events::channel();
        let mode = if format == Format::Json { progress::Mode::Json } else { progress::Mode::for_text() };
        let showing = progress::show(mode, receiver);
        let result = work(events).await;
        let timings = showing.await.unwrap_or_default();
        if self.timings && format == Format::Text {
            render::print(&timings.table());
        }
        let outcome = result?;
        if let Some(removed) = &outcome.replaced {
            print_removed(self.global, self.cluster, removed);
        }
        if format == Format::Json {
            let mut summary = json_summary(self.cluster, &outcome, begin.elapsed());
            if self.timings {
                summary["timings"] = serde_json::to_value(timings.steps()).unwrap_or_default();
                summary["stages"] = serde_json::to_value(timings.stages()).unwrap_or_default();
            }
            render::print_line(&summary.to_string());
        } else {
            if let Some(report) = &outcome.report {
                render::print(&ktcw_health::render::table(report));
            }
            render::print(&text_summary(&outcome, begin.elapsed()));
        }
        // `as_recorded` is false only if a restore of the golden snapshot left other members or clocks than recorded.
        let is_healthy = outcome.report.as_ref().is_none_or(|report| report.verdict() == Verdict::Pass);
        Ok(exit::of_checks(is_healthy && outcome.as_recorded))
    }
}

/// The last line of the JSON output, without the timings.
fn json_summary(cluster: &ClusterName, outcome: &ApplyOutcome, elapsed: Duration) -> Value {
    let mut summary =
        json!({ "event": "summary", "cluster": cluster, "changed": outcome.changed, "elapsed_ms": elapsed.as_millis() as u64 });
    if let Some(report) = &outcome.report {
        summary["verify"] = serde_json::to_value(report).unwrap_or_default();
    }
    match &outcome.golden {
        Some(Golden::Used) => {
            summary["golden"] = "used".into();
            summary["as_recorded"] = outcome.as_recorded.into();
        }
        Some(Golden::Kept { took, bytes }) => summary["golden"] = json!({ "kept_ms": took.as_millis() as u64, "bytes": bytes }),
        None => {}
    }
    summary
}

/// The end of the text output: the size of the cluster, what was done, its API, and commands to try next.
fn text_summary(outcome: &ApplyOutcome, elapsed: Duration) -> String {
    let plan = &outcome.plan;
    let name = &plan.cluster;
    let flag = if name.as_str() == ClusterName::DEFAULT { String::new() } else { format!(" -c {name}") };
    let result = match (&outcome.golden, outcome.changed) {
        (Some(Golden::Used), _) => "restored from the golden snapshot".to_owned(),
        (_, 0) => "nothing to do".to_owned(),
        (_, steps) => format!("{steps} steps"),
    };
    let golden = match &outcome.golden {
        Some(Golden::Kept { took, bytes }) => format!(
            "golden snapshot saved in {:.1} s ({} MiB): `down --keep-golden` keeps it for the next `up`\n",
            took.as_secs_f64(),
            bytes >> 20
        ),
        _ => String::new(),
    };
    format!(
        "\ncluster {name}: {}, {}; {result}, {:.1} s\n\
         {golden}API https://{}:6443\n\n  \
         ktcw-vm{flag} status\n  \
         ktcw-vm{flag} kubectl get nodes -o wide\n  \
         ktcw-vm{flag} etcdctl member list\n  \
         ktcw-vm{flag} ssh {}\n",
        counted(plan.spec.etcd.into(), "controller"),
        counted(plan.spec.workers.into(), "worker"),
        elapsed.as_secs_f64(),
        plan.network.vip,
        plan.controllers().next().map_or_else(String::new, |node| node.name.to_string()),
    )
}

/// Prints what was deleted of a cluster, and which storage pools had to be kept.
pub(crate) fn print_removed(global: &Global, name: &ClusterName, removed: &Removed) {
    if global.format == Format::Json {
        let mut line = serde_json::json!({ "event": "removed", "cluster": name });
        if let (Some(line), Ok(serde_json::Value::Object(what))) = (line.as_object_mut(), serde_json::to_value(removed)) {
            line.extend(what);
        }
        render::print_line(&line.to_string());
        return;
    }
    render::print_line(&format!(
        "cluster {name} deleted: {}, {}, {}",
        counted(removed.domains.len(), "VM"),
        counted(removed.volumes, "volume"),
        counted(removed.networks.len(), "network")
    ));
    for kept in &removed.kept {
        render::print_line(&format!(
            "storage pool {} was kept because it contains other files: {}
To delete it, move them away, then run: ktcw-vm down -c {name}",
            kept.pool,
            kept.paths.join(", ")
        ));
    }
}
