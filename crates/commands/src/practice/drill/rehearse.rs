//! `drill try`: installs a drill's application, and tries its probes, client and check once, without a fault.

use jiff::Timestamp;
use ktcw_application::interface::Application as _;
use ktcw_application::setup::connection::Connection;
use ktcw_drill::reports::Unobserved;
use ktcw_drill::runner::Runner;
use ktcw_drill::workload::rehearsal::{self, Installed, OnAnswer};
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_explore::choose::check_watches_application;
use ktcw_judge::file::drill::Drill;
use ktcw_judge::history::failure::Failure;
use ktcw_model::sanitize::one_line;
use std::sync::Arc;

/// Runs the setup unless it is installed, or in any case with `fresh_setup`. Then calls `on_answer` for each attempt, also after one has
/// failed.
///
/// # Errors
/// Nothing could be tried: the cluster is locked or does not answer, this computer lacks something that the drill needs, the user
/// declines a restore, or the setup fails.
pub async fn rehearse(env: &Env, drill: &Drill, fresh_setup: bool, on_answer: OnAnswer<'_>) -> Result<(), OpError> {
    check_watches_application("try", drill)?;
    // The runner has the lock: a drill that ran meanwhile would find a value that it has never written.
    let mut observer = Unobserved;
    let mut runner = Runner::open(env, "drill try", [drill], &mut observer).await?;
    runner.snapshots.accepts_used_setup = true;
    runner.snapshots.wants_fresh_setup = fresh_setup;
    runner.drive(async |runner| set_up_and_try(runner, drill, on_answer).await).await
}

async fn set_up_and_try(runner: &mut Runner<'_>, drill: &Drill, on_answer: OnAnswer<'_>) -> Result<(), OpError> {
    let is_new = runner.set_up(drill).await?.is_some_and(|snapshot| runner.snapshots.is_new(&snapshot));
    let installed = if is_new { Installed::JustNow } else { Installed::Earlier };
    let context = runner.testbed.context()?;
    let connection = Connection::open(&runner.testbed.cluster.session, &context, drill)?;
    runner.testbed.interruptible(try_each(&connection, installed, on_answer)).await
}

/// Tries each probe, then the client with one value, and then the check. All answers are masked before `on_answer` gets them.
async fn try_each(connection: &Connection<'_>, installed: Installed, on_answer: OnAnswer<'_>) -> Result<(), OpError> {
    let Connection { context, drill, .. } = connection;
    let env = &context.env;
    let timing = &context.etcd_cluster.environment.timing;
    if drill.client.is_some() && drill.setup.is_none() {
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
    let secrets = access.secrets();
    let masked = |answer: Result<String, Failure>| answer.map(|text| one_line(&secrets.mask(&text)));
    for (index, probe) in drill.probes.iter().enumerate() {
        on_answer(&probe.label(index), masked(access.attempt(probe, probe.timeout.of(timing)).await));
    }
    // No run counts this far.
    let unused_value = Timestamp::now().as_second().unsigned_abs();
    // `unused_value` is only a fallback, for when the client cannot read the application's values.
    let values =
        rehearsal::rehearse(access.clone(), drill, timing, installed, unused_value, &|text| env.status(text), on_answer).await;
    if let Some(check) = &drill.check {
        let input = values.iter().map(|value| format!("{value}\n")).collect();
        on_answer("check", masked(access.shell.check(&check.command, input, check.timeout.of(timing)).await));
    }
    Ok(())
}
