//! `ktcw-vm verify`. It also exits with code 3 if a check got no answer.

use crate::cli::args::{Format, Global};
use crate::cli::junit::{self, Case, Problem};
use crate::cli::{exit, render};
use ktcw_commands::inspect::verify::{self, Workload};
use ktcw_engine::{Env, OpError};
use ktcw_model::event::Verdict;
use std::path::Path;

pub(crate) async fn run(global: &Global, junit: Option<&Path>, no_workload: bool) -> Result<u8, OpError> {
    let env = global.env()?;
    ktcw_lab::help::count_as_hint(&env);
    let workload = if no_workload { Workload::Skip } else { Workload::Run };
    junit::record(junit, "verify", async |cases| check(global, &env, workload, cases).await).await
}

async fn check(global: &Global, env: &Env, workload: Workload, cases: &mut Vec<Case>) -> Result<u8, OpError> {
    let report = Box::pin(verify::verify(env, workload)).await?;
    cases.extend(report.checks.iter().map(|check| Case {
        name: check.node.as_ref().map_or_else(|| check.id.clone(), |node| format!("{} {node}", check.id)),
        problem: match check.verdict {
            Verdict::Pass => None,
            Verdict::Fail => Some(Problem::Failure),
            Verdict::Unknown => Some(Problem::Error),
        },
        details: format!("{}\n{}", check.summary, check.evidence),
    }));
    match global.format {
        Format::Text => render::print(&ktcw_health::render::table(&report)),
        Format::Json => render::print(&ktcw_health::render::json(&report)),
    }
    Ok(exit::of_checks(report.verdict() == Verdict::Pass))
}
