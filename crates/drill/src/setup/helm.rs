//! What drills know about Helm: the command that installs a chart, and whether this computer can run it.

use crate::file::application::Setup;
use ktcw_adapters::ssh::quote;
use ktcw_engine::error::OpError;

/// The shell command that installs a chart with these files of values.
pub(crate) fn install_command(release: &str, chart: &str, values: &[String]) -> String {
    let values: String = values.iter().map(|file| format!(" --values {}", quote(file))).collect();
    // Helm waits for a chart's hooks in real time, which passes faster than the cluster's.
    format!("helm install {} {}{values} --timeout 1h", quote(release), quote(chart))
}

/// Fails if the setup's command begins with `helm`, and this computer does not have that program.
pub(super) fn check_installed(setup: &Setup) -> Result<(), OpError> {
    let needs_helm = setup.command.as_ref().is_some_and(|command| command.starts_with("helm "));
    if needs_helm && !ktcw_image::installed("helm") {
        return Err(OpError::host("the setup needs Helm, which is not on your PATH")
            .hint("install it: https://helm.sh/docs/intro/install"));
    }
    Ok(())
}
