//! `ktcw-vm list`.

use crate::cli::args::{Format, Global, Output};
use crate::cli::{exit, render};
use ktcw_commands::inspect::list::{self, ClusterRow};
use ktcw_engine::OpError;
use std::collections::BTreeSet;

pub(crate) fn run(global: &Global, output: &Output) -> Result<u8, OpError> {
    let env = global.env()?;
    let address = global.check_address();
    let rows = list::list(&env, address.as_ref().copied())?;
    if output.output.unwrap_or(global.format) == Format::Json {
        render::print_pretty_json(&rows)?;
    } else if rows.is_empty() {
        render::print_line(&format!("no clusters in {}", env.state_dir.display()));
    } else {
        let reasons: BTreeSet<String> = rows.iter().filter_map(|row| row.unknown.clone()).collect();
        render::print_line(&table(rows).to_string());
        // An invalid --connect URI is reported as an error below.
        for reason in reasons.iter().filter(|_| address.is_ok()) {
            render::print_line(&format!("state unknown: {reason}"));
        }
    }
    address.map(|()| exit::OK)
}

fn table(rows: Vec<ClusterRow>) -> comfy_table::Table {
    let mut table = render::table(["cluster", "nodes", "state", "API", "created"]);
    for row in rows {
        let state = match (&row.vms, &row.unknown) {
            (Some(vms), _) => vms.to_string(),
            (None, Some(_)) => "unknown".to_owned(),
            // The cluster has no VMs yet, or its directory cannot be read.
            (None, None) => "-".to_owned(),
        };
        let of_fork = if row.incomplete {
            Some("incomplete fork; do not use it".to_owned())
        } else {
            row.namespace.map(|namespace| format!("fork, in namespace {namespace}"))
        };
        let note = row.problem.or(of_fork).or(row.api).unwrap_or_else(|| "not created yet".to_owned());
        table.add_row([row.name, format!("{} + {}", row.etcd, row.workers), state, note, row.created.unwrap_or_default()]);
    }
    table
}
