//! `ktcw-vm doctor`: checks this host, or with `--running` the cluster, and says how to fix each problem.

use crate::cli::args::{Format, Global, SpecArgs};
use crate::cli::spec::spec_of;
use crate::cli::{exit, render};
use ktcw_commands::inspect::doctor::running::facts::Severity;
use ktcw_commands::inspect::doctor::{self, running};
use ktcw_engine::OpError;
use ktcw_engine::preflight::refusal::Finding;

/// Checks this host. Returns [`exit::HOST`] if `up` would fail on this host.
pub(crate) async fn run(global: &Global, args: &SpecArgs) -> Result<u8, OpError> {
    let spec = spec_of(global, args)?.spec;
    let env = global.env_of(spec.name.clone())?;
    let mut findings = doctor::examine(&env, &spec)?;
    findings.extend(doctor::examine_firewall(&env).await);
    print_findings(global, &findings)
}

/// Prints the findings about a host. Returns [`exit::HOST`] if a requirement is missing.
pub(crate) fn print_findings(global: &Global, findings: &[Finding]) -> Result<u8, OpError> {
    if global.format == Format::Json {
        render::print_pretty_json(&findings)?;
    } else {
        for finding in findings {
            let sign = match (finding.ok, finding.optional) {
                (true, _) => "ok     ",
                (false, true) => "note   ",
                (false, false) => "missing",
            };
            render::print_line(&format!("{sign}  {:<10} {}", finding.what, finding.message));
            if let Some(solution) = &finding.solution {
                render::print_line(&format!("         {:<10} → {solution}", ""));
            }
        }
    }
    let missing = findings.iter().any(|finding| !finding.ok && !finding.optional);
    Ok(if missing { exit::HOST } else { exit::OK })
}

/// Checks the running cluster. Only a failure changes the exit code; a warning does not.
pub(crate) async fn running(global: &Global) -> Result<u8, OpError> {
    let env = global.env()?;
    ktcw_lab::help::count_as_hint(&env);
    let lines = running::examine(&env).await?;
    if global.format == Format::Json {
        render::print_pretty_json(&lines)?;
    } else {
        for line in &lines {
            let sign = match line.state {
                Severity::Pass => "pass",
                Severity::Warn => "warn",
                Severity::Fail => "fail",
            };
            let node = line.node.as_ref().map_or_else(|| "cluster".to_owned(), ToString::to_string);
            render::print_line(&format!("{sign}  {:<12} {node:<13} {}", line.what, line.message));
            if let Some(next) = &line.next {
                render::print_line(&format!("      {:<12} {:<13} → {next}", "", ""));
            }
        }
    }
    Ok(exit::of_checks(lines.iter().all(|line| line.state != Severity::Fail)))
}
