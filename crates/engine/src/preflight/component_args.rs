//! Checks the user's arguments for etcd and the Kubernetes components, by running the components themselves.

use crate::error::OpError;
use crate::error::reason::Reason;
use ktcw_model::spec::{ClusterSpec, Component};
use ktcw_model::version::Product;
use std::path::Path;
use std::process::{Command, Stdio};

/// Lets each component of a product parse its arguments, and returns an error for each one that rejects them. `programs` is the
/// directory of the components' programs.
pub fn rejected_args(spec: &ClusterSpec, product: Product, programs: &Path) -> Vec<OpError> {
    let of_product = spec.settings.args.iter().filter(|(component, _)| component.product() == product);
    of_product.filter_map(|(component, args)| check_args(*component, args, programs).err()).collect()
}

/// Runs a component with `args`. It parses its flags before `--version` takes effect, so it ends right after that.
fn check_args(component: Component, args: &[String], programs: &Path) -> Result<(), OpError> {
    let name = component.program();
    let table = component.table();
    let program = programs.join(name);
    // The kubelet of Kubernetes 1.34.3 and 1.36.3 answers `--version` without checking its feature gates. It does check them before
    // it reads its configuration.
    let last = if component == Component::Kubelet { "--config=/dev/null/missing" } else { "--version" };
    let output = Command::new(&program).args(args).arg(last).stdin(Stdio::null()).output();
    let output = output.map_err(|error| OpError::failed(error).context(program.display()))?;
    let reason = reason(&String::from_utf8_lossy(&output.stderr));
    if output.status.success() || reason.contains("/dev/null/missing") {
        return Ok(());
    }
    Err(OpError::usage(format!("{name} rejects the arguments in [{table}]: {reason}"))
        .reason(Reason::InvalidSettings)
        .left("No changes were made.")
        .hint(format!("{} --help lists them", program.display())))
}

/// The reason in a component's output: after `Error: `, or in the field `err` of a log line.
fn reason(output: &str) -> String {
    // Warnings about deprecated flags may come first.
    let error = output.lines().find(|line| line.starts_with("Error: ") || line.contains("command failed"));
    let line = error.or_else(|| output.lines().find(|line| !line.trim().is_empty())).unwrap_or("it did not say why");
    let logged = line.split_once("err=").and_then(|(_, quoted)| serde_json::from_str(quoted).ok());
    ktcw_model::sanitize::one_line(&logged.unwrap_or_else(|| line.trim_start_matches("Error: ").to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_is_found_in_errors_and_in_log_lines() {
        assert_eq!(reason("Error: unknown flag: --x\nUsage:"), "unknown flag: --x");
        let logged = "E1223 09:31:18.6 14747 run.go:72] \"command failed\" err=\"invalid argument \\\"many\\\"\"\n";
        assert_eq!(reason(logged), "invalid argument \"many\"");
    }
}
