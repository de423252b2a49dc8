//! `ktcw-vm host` and `ktcw-vm adopt`.

use crate::cli::args::{Adopt, Format, Global, HostAdd, HostCommand, HostDrain, HostRemove};
use crate::cli::change_output::ChangeOutput;
use crate::cli::inspect::doctor;
use crate::cli::{exit, render};
use ktcw_commands::hosts::adopt;
use ktcw_commands::hosts::host::add::{self, AddRequest};
use ktcw_commands::hosts::host::evacuation::{self, Evacuation};
use ktcw_commands::hosts::host::list::{self, HostRow};
use ktcw_commands::hosts::host::remove;
use ktcw_engine::cluster::state_copy;
use ktcw_engine::{Env, OpError};
use ktcw_model::spec::{ClusterName, HostName};
use serde_json::json;

pub(crate) async fn run(global: &Global, command: &HostCommand) -> Result<u8, OpError> {
    let env = global.env()?;
    match command.clone() {
        HostCommand::Add(args) => add(global, &env, args).await,
        HostCommand::List => list(global, &env),
        HostCommand::Drain(HostDrain { name: host, to, force, allow_unsafe_placement: allow_unsafe }) => {
            let request = Evacuation { hosts: vec![host.clone()], lost: false, to, force, allow_unsafe };
            let code = evacuate(global, &env, &request).await?;
            print_done(global, "drained", &host);
            Ok(code)
        }
        HostCommand::Remove(HostRemove { names: hosts, lost, to, allow_unsafe_placement: allow_unsafe }) => {
            let request = Evacuation { hosts, lost, to, force: false, allow_unsafe };
            let code = if lost { evacuate(global, &env, &request).await? } else { exit::OK };
            for host in &request.hosts {
                remove::forget(&env, host)?;
                print_done(global, "removed", host);
            }
            Ok(code)
        }
    }
}

fn print_done(global: &Global, what: &str, host: &HostName) {
    render::print_line(&match global.format {
        Format::Json => json!({ "event": what, "host": host }).to_string(),
        Format::Text => format!("host {host} {what}"),
    });
}

async fn add(global: &Global, env: &Env, args: HostAdd) -> Result<u8, OpError> {
    let HostAdd { name, uri, fingerprint, address, zone, power_off, power_on } = args;
    let findings =
        add::add(env, &AddRequest { name: name.clone(), uri, fingerprint, address, zone, power_off, power_on }).await?;
    let code = doctor::print_findings(global, &findings)?;
    render::status(&match code {
        exit::OK => format!("host {name} is ready"),
        _ => format!("host {name} was not saved; correct what is missing, then repeat the command"),
    });
    Ok(code)
}

fn list(global: &Global, env: &Env) -> Result<u8, OpError> {
    let rows = list::list(env)?;
    render::print_line(&match global.format {
        Format::Json => serde_json::to_string_pretty(&rows).map_err(OpError::failed)?,
        Format::Text if rows.is_empty() => "no hosts; to add one: ktcw-vm host add NAME qemu+ssh://root@NAME/system".to_owned(),
        Format::Text => table(&rows),
    });
    Ok(exit::OK)
}

/// One row for each host, followed by the problems of the unreachable ones.
fn table(rows: &[HostRow]) -> String {
    let mut table = render::table(["host", "address", "zone", "state", "free memory", "free disk", "libvirt, QEMU", "clusters"]);
    for row in rows {
        let state = match &row.capacity {
            None => "unreachable",
            Some(_) if row.drained => "drained",
            Some(capacity) if !capacity.kvm => "ready, no KVM",
            Some(_) => "ready",
        };
        let capacity = row.capacity.as_ref();
        let memory = capacity.map(|capacity| gib(capacity.free_memory_mib)).unwrap_or_default();
        let disk = capacity.and_then(|capacity| capacity.free_disk_mib).map(gib).unwrap_or_default();
        let versions = capacity.map(|capacity| format!("{}, {}", capacity.libvirt, capacity.qemu)).unwrap_or_default();
        let clusters = row.clusters.iter().map(ClusterName::as_str).collect::<Vec<_>>().join(", ");
        table.add_row([
            row.name.to_string(),
            row.address.to_string(),
            row.zone.to_string(),
            state.to_owned(),
            memory,
            disk,
            versions,
            clusters,
        ]);
    }
    let mut text = table.to_string();
    for row in rows {
        if let Some(problem) = &row.problem {
            text += &format!("\n{problem}\n  → {}", row.hint.as_deref().unwrap_or_default());
        }
    }
    text
}

fn gib(mib: u64) -> String {
    format!("{:.1} GiB", mib as f64 / 1024.0)
}

/// Evacuates one cluster after the other. The exit code shows whether all are healthy afterwards.
async fn evacuate(global: &Global, env: &Env, request: &Evacuation) -> Result<u8, OpError> {
    let mut code = exit::OK;
    for name in evacuation::prepare(env, request).await? {
        let env = &env.of(&name);
        if !evacuation::begin(env, request)? {
            render::status(&format!("cluster {name} is partly deleted; to finish that: ktcw-vm down -c {name}"));
            continue;
        }
        let output = ChangeOutput { global, cluster: &name, timings: false };
        let result = output.show(|events| async move { evacuation::finish(env, request, &events).await }).await;
        state_copy::store_after_command(env);
        code = code.max(result?);
    }
    Ok(code)
}

pub(crate) async fn adopt(global: &Global, args: &Adopt) -> Result<u8, OpError> {
    let env = global.env()?;
    let name = &env.cluster;
    let adopted = adopt::adopt(&env, &args.key).await?;
    render::print_line(&match global.format {
        Format::Json => json!({ "cluster": name, "stored": adopted.stored, "added_hosts": adopted.added_hosts }).to_string(),
        Format::Text => format!(
            "cluster {name} adopted, with its state of {} UTC; do not use it from the previous computer any more\n\n  ktcw-vm status -c {name}",
            adopted.stored.strftime("%Y-%m-%d %H:%M:%S")
        ),
    });
    Ok(exit::OK)
}
