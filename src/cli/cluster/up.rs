//! `ktcw-vm up` and `ktcw-vm start`, and the output that all commands share which change a cluster step by step.

use super::down;
use crate::cli::args::{Format, Global, Start, Up};
use crate::cli::spec::{RequestedSpec, spec_of};
use crate::cli::{exit, render};
use crate::progress;
use ktcw_commands::cluster::start;
use ktcw_engine::OpError;
use ktcw_engine::apply::outcome::{ApplyOutcome, Golden};
use ktcw_engine::cluster::fork_namespace::check_entered;
use ktcw_engine::cluster::preconditions::Command;
use ktcw_engine::cluster::state_copy;
use ktcw_engine::provision::{UpRequest, create_or_update};
use ktcw_model::event::{Events, Verdict};
use ktcw_model::host_time;
use ktcw_model::plural::counted;
use ktcw_model::spec::ClusterName;

pub(crate) async fn run(global: &Global, up: &Up) -> Result<u8, OpError> {
    let RequestedSpec { spec, existing, files } = spec_of(global, &up.spec)?;
    let env = global.env_of(spec.name.clone())?;
    check_entered(&global.env()?, &env)?;
    let (verify, golden, has_kernel_flag) = (!up.no_verify, !up.no_golden, up.spec.host.kernel.is_some());
    let (command, preflight_only) = (Command::Up, up.preflight);
    let request = UpRequest { spec: &spec, command, verify, golden, has_kernel_flag, preflight_only, files: &files };
    if up.preflight {
        // Preflight exists to fail before a long image build. An existing cluster has its image.
        if existing.is_none() {
            create_or_update(&env, &request, None, &Events::discard()).await?;
        }
        return Ok(exit::OK);
    }
    // Lock now: the settings above were read from this cluster, and connecting to libvirt can take a while.
    let existing = existing.map(|dir| dir.lock(Command::Up.words()).map(|lock| (dir, lock))).transpose()?;
    let nodes = spec.kubelet_nodes();
    if !nodes.is_empty() && nodes.iter().all(|node| spec.taints_of(node).iter().any(|taint| taint.effect != "PreferNoSchedule")) {
        env.status(
            "note: the settings give every Node a taint, which ordinary pods do not tolerate; see [nodes] in the config file",
        );
    }
    let env = &env;
    let work = |events| async move { create_or_update(env, &request, existing, &events).await };
    let result = shown(global, &spec.name, up.timings, work).await;
    if spec.placement.is_some() {
        state_copy::store_after_command(env);
        if let Some(key) = state_copy::recovery_key(env).filter(|_| result.is_ok()) {
            render::status(&format!(
                "\nIf this computer fails, `ktcw-vm adopt` needs a copy of {}. Keep one elsewhere.",
                key.display()
            ));
        }
    }
    result
}

pub(crate) async fn start(global: &Global, args: &Start) -> Result<u8, OpError> {
    let env = global.env()?;
    let name = env.cluster.clone();
    let work = |events| async move { start::start(&env, args.node.as_ref(), !args.no_verify, &events).await };
    shown(global, &name, args.timings, work).await
}

/// Shows progress while `work` changes a cluster, then prints the result as text or JSON.
pub(crate) async fn shown<F: Future<Output = Result<ApplyOutcome, OpError>>>(
    global: &Global,
    name: &ClusterName,
    timings: bool,
    work: impl FnOnce(Events) -> F,
) -> Result<u8, OpError> {
    let begin = host_time::now();
    let (events, receiver) = Events::channel();
    let shown = progress::show(progress::Mode::choose(global.format == Format::Json), receiver);
    let result = work(events).await;
    let measured = shown.await.unwrap_or_default();
    if let (true, Format::Text) = (timings, global.format) {
        render::print(&measured.table());
    }
    let outcome = result?;
    if let Some(removed) = &outcome.replaced {
        down::print_removed(global, name, removed);
    }
    if global.format == Format::Json {
        let mut summary = serde_json::json!({
            "event": "summary", "cluster": name, "changed": outcome.changed, "elapsed_ms": begin.elapsed().as_millis() as u64,
        });
        if let Some(report) = &outcome.report {
            summary["verify"] = serde_json::to_value(report).unwrap_or_default();
        }
        match &outcome.golden {
            Some(Golden::Used) => {
                summary["golden"] = "used".into();
                summary["as_recorded"] = outcome.as_recorded.into();
            }
            Some(Golden::Kept { took, bytes }) => {
                summary["golden"] = serde_json::json!({ "kept_ms": took.as_millis() as u64, "bytes": bytes });
            }
            None => {}
        }
        if timings {
            summary["timings"] = serde_json::to_value(measured.steps()).unwrap_or_default();
            summary["stages"] = serde_json::to_value(measured.stages()).unwrap_or_default();
        }
        render::print_line(&summary.to_string());
    } else {
        if let Some(report) = &outcome.report {
            render::print(&ktcw_health::render::table(report));
        }
        render::print(&summary(&outcome, begin.elapsed()));
    }
    Ok(match &outcome.report {
        Some(report) if report.verdict() != Verdict::Pass => exit::CHECK_FAILED,
        _ if !outcome.as_recorded => exit::CHECK_FAILED,
        _ => exit::OK,
    })
}

fn summary(outcome: &ApplyOutcome, elapsed: std::time::Duration) -> String {
    let plan = &outcome.plan;
    let name = &plan.cluster;
    let flag = if name.as_str() == "ktcw" { String::new() } else { format!(" -c {name}") };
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
