//! `drill try`: tries a drill's probes, client and check once against what is installed, without a setup, a fault or a restore.

use super::connection::{Connection, prepare_host};
use super::series::check_watches_application;
use jiff::Timestamp;
use ktcw_drill::file::drill::Drill;
use ktcw_drill::history::failure::Failure;
use ktcw_drill::workload::rehearsal::{self, OnAnswer};
use ktcw_drill::workload::world::Application as _;
use ktcw_engine::cluster::locked::{LockedCluster, or_interrupted};
use ktcw_engine::cluster::preconditions::{self, Command};
use ktcw_engine::cluster::session::Session;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::faults::DrillContext;
use ktcw_model::sanitize::one_line;
use std::sync::Arc;

/// Calls `on_answer` for each attempt, also after one has failed.
///
/// # Errors
/// Nothing could be tried: the cluster is locked or does not answer, or this computer lacks something that the drill needs.
pub async fn rehearse(env: &Env, drill: &Drill, on_answer: OnAnswer<'_>) -> Result<(), OpError> {
    check_watches_application("try", drill)?;
    // A drill that ran meanwhile would find a value that it has never written.
    let cluster =
        LockedCluster::on_reachable_hosts(env, "drill try", |session| preconditions::check(Command::RunDrill, &session.dir))?;
    prepare_host(env, drill).await?;
    let context = DrillContext::new(Session::open(env)?, &cluster.lock, cluster.host.clone(), "drill try")?;
    context.ensure_not_stopped().await?;
    let connection = Connection::open(&cluster.session, &context, drill)?;
    or_interrupted(&cluster.stop, "No fault was injected.", Box::pin(try_each(&connection, on_answer))).await?
}

async fn try_each(connection: &Connection<'_>, on_answer: OnAnswer<'_>) -> Result<(), OpError> {
    let Connection { context, drill, .. } = connection;
    let (env, timing) = (&context.env, &context.etcd_cluster.environment.timing);
    if drill.client.is_some() {
        env.status("the client will write one value to your application, and that value stays there");
    }
    if drill.after_restore.is_some() {
        env.status("after_restore is not run; if the client needs it, run it with: ktcw-vm drill exec");
    }
    let access = Arc::new(connection.access().await?);
    if access.frame().await.map_err(OpError::failed)?.pods.is_empty() {
        env.status(&format!(
            "nothing is installed in namespace {}, so the application's names and variables are missing; crashes and malformed answers still show",
            drill.namespace()
        ));
    }
    let secrets = access.all_secrets();
    let shown = |answer: Result<String, Failure>| answer.map(|text| one_line(&secrets.mask(&text)));
    for (index, probe) in drill.probes.iter().enumerate() {
        on_answer(&probe.label(index), shown(access.attempt(probe, probe.timeout.of(timing)).await));
    }
    // No run counts this far.
    let unused_value = Timestamp::now().as_second().unsigned_abs();
    let values = rehearsal::rehearse(access.clone(), drill, timing, unused_value, &|text| env.status(text), on_answer).await;
    if let Some(check) = &drill.check {
        let input = values.iter().map(|value| format!("{value}\n")).collect();
        on_answer("check", shown(access.shell.check(&check.command, input, check.timeout.of(timing)).await));
    }
    Ok(())
}
