//! Installs the user's Debian packages on a node, and loads the user's kernel modules.

use crate::apply::step_error::StepError;
use ktcw_adapters::ssh::{Cmd, Guest, Output, quote, run_ok};
use ktcw_image::{cache_dir, packages};
use ktcw_model::plan::Plan;
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::NodeName;
use ktcw_model::spec::settings::Debian;
use std::time::Duration;

/// File on a node with the [`summary`] of what it has.
const DONE: &str = "/etc/ktcw/debian";

const TIMEOUT: Duration = Duration::from_secs(20 * 60);

/// Lists the packages and modules in one line, quoted for the shell.
fn summary(wanted: &Debian) -> String {
    quote(&format!("packages: {}; modules: {}", wanted.packages.join(" "), wanted.modules.join(" ")))
}

/// Whether the node has recorded that it has the wanted packages and modules. Returns `false` if it does not answer.
pub(super) async fn is_installed(wanted: &Debian, guest: &dyn Guest, node: &NodeName, timeout: Duration) -> bool {
    run_ok(guest, node, Cmd::new(format!("grep -qxF {} {DONE}", summary(wanted)), timeout)).await.is_ok()
}

/// Installs the packages and loads the modules. Returns `false` if there was nothing to do.
pub(super) async fn install(plan: &Plan, guest: &dyn Guest, node: &NodeName) -> Result<bool, StepError> {
    let wanted = &plan.spec.settings.debian;
    if is_installed(wanted, guest, node, plan.timers.probe_deadline()).await {
        return Ok(false);
    }
    if !wanted.packages.is_empty() {
        let key = plan.resolved.image.key.clone();
        let wanted = wanted.clone();
        let download = tokio::task::spawn_blocking(move || packages::download(&cache_dir(), &key, &wanted)).await;
        let archive = download.map_err(|error| failed(node, error))?.map_err(|error| failed(node, error))?;
        ensure_success(node, &guest.send_file(node, &install_command(), &archive, TIMEOUT).await?)?;
    }
    let modules: String = wanted.modules.iter().map(|module| format!("modprobe {} && ", quote(module))).collect();
    let script = format!("{modules}sync && echo {} >{DONE}", summary(wanted));
    ensure_success(node, &guest.run(node, Cmd::new(script, TIMEOUT)).await?)?;
    Ok(true)
}

/// The command that installs the packages in the tar archive on its standard input. It has no comments, because errors quote it.
fn install_command() -> String {
    let lines: Vec<&str> = include_str!("install_packages.sh").lines().filter(|line| !line.starts_with('#')).collect();
    lines.join("\n")
}

fn ensure_success(node: &NodeName, output: &Output) -> Result<(), StepError> {
    if output.ok() { Ok(()) } else { Err(failed(node, output.stdout_text() + &output.stderr_text())) }
}

fn failed(node: &NodeName, reason: impl ToString) -> StepError {
    StepError::Debian { node: node.clone(), reason: one_line(&reason.to_string()) }
}
