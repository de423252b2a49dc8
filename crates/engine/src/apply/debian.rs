//! Installs the user's Debian packages on a node, and loads the user's kernel modules.

use crate::apply::world::StepError;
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

/// Installs the packages in the tar archive on standard input. An interrupted run may have left some unconfigured.
const INSTALL: &str = r#"set -e
export DEBIAN_FRONTEND=noninteractive
cd "$(mktemp --directory --tmpdir=/var/tmp)"
trap 'rm -r "$PWD"' EXIT
tar --extract
dpkg --configure --pending || true
find . -name '*.deb' -exec apt-get -qq --no-remove -o APT::Sandbox::User=root -o Dpkg::Options::=--force-confold install {} +"#;

fn summary(wanted: &Debian) -> String {
    quote(&format!("packages: {}; modules: {}", wanted.packages.join(" "), wanted.modules.join(" ")))
}

/// False if the node does not answer.
pub(super) async fn is_installed(wanted: &Debian, guest: &dyn Guest, node: &NodeName, timeout: Duration) -> bool {
    run_ok(guest, node, Cmd::new(format!("grep -qxF {} {DONE}", summary(wanted)), timeout)).await.is_ok()
}

/// Returns `false` if there was nothing to do.
pub(super) async fn install(plan: &Plan, guest: &dyn Guest, node: &NodeName) -> Result<bool, StepError> {
    let wanted = &plan.spec.settings.debian;
    if is_installed(wanted, guest, node, plan.timers.probe_deadline()).await {
        return Ok(false);
    }
    let failed = |reason: String| StepError::Debian { node: node.clone(), reason: one_line(&reason) };
    let check = |output: Output| if output.ok() { Ok(()) } else { Err(failed(output.stdout_text() + &output.stderr_text())) };
    if !wanted.packages.is_empty() {
        let (key, wanted) = (plan.resolved.image.key.clone(), wanted.clone());
        let download = tokio::task::spawn_blocking(move || packages::download(&cache_dir(), &key, &wanted)).await;
        let archive = download.map_err(|error| failed(error.to_string()))?.map_err(|error| failed(error.to_string()))?;
        check(guest.send_file(node, INSTALL, &archive, TIMEOUT).await?)?;
    }
    let modules: String = wanted.modules.iter().map(|module| format!("modprobe {} && ", quote(module))).collect();
    check(guest.run(node, Cmd::new(format!("{modules}sync && echo {} >{DONE}", summary(wanted)), TIMEOUT)).await?)?;
    Ok(true)
}
