//! `ktcw-vm libvirt`, and the decision which other commands run inside the private libvirt.

use crate::cli::args::{Cli, DoctorArgs, ImageCommand, LibvirtCommand, PlanArgs, SnapshotCommand, Up, Verb};
use crate::cli::{exit, render};
use ktcw_commands::hosts::private_libvirt::{PrivateLibvirt, is_local, system_libvirt_is_usable};
use ktcw_engine::OpError;

pub(crate) fn run(command: &LibvirtCommand) -> Result<u8, OpError> {
    let libvirt = PrivateLibvirt::from_environment();
    match command {
        LibvirtCommand::Start if !libvirt.exists() && system_libvirt_is_usable() => {
            render::status("this host's libvirt is running, so no private one is needed");
        }
        LibvirtCommand::Start => {
            libvirt.start()?;
            render::status(&format!("{} is running", describe(&libvirt)));
        }
        LibvirtCommand::Stop if !libvirt.exists() => {}
        LibvirtCommand::Stop if libvirt.is_entered() => {
            render::status("the private libvirt keeps running because this shell uses it; type exit, then repeat the command");
        }
        LibvirtCommand::Stop => render::status(&match libvirt.remove_if_empty()?.join(", ").as_str() {
            "" => format!("deleted {}", describe(&libvirt)),
            names => {
                format!("the private libvirt keeps running because it has VMs: {names}; to delete them: ktcw-vm down -c CLUSTER")
            }
        }),
        LibvirtCommand::Exec { command } => {
            let shell = std::env::var_os("SHELL").unwrap_or_else(|| "bash".into());
            let (program, args) = command.split_first().unwrap_or((&shell, &[]));
            libvirt.exec(program, args)?;
        }
    }
    Ok(exit::OK)
}

/// Continues the command inside the private libvirt if this host uses one. Then it returns only with an error.
pub(crate) fn enter_if_needed(cli: &Cli) -> Result<(), OpError> {
    let may_create = match &cli.verb {
        Verb::Libvirt(_) | Verb::Completions { .. } | Verb::Versions | Verb::Host(_) | Verb::Adopt(_) => return Ok(()),
        Verb::Image(args) => match args.command {
            ImageCommand::Load { .. } | ImageCommand::Unload { .. } | ImageCommand::Prune => false,
            _ => return Ok(()),
        },
        Verb::Up(Up { spec, .. }) | Verb::Plan(PlanArgs { spec, .. }) | Verb::Doctor(DoctorArgs { spec, .. })
            if spec.host.placement.hosts.is_some() || spec.host.placement.place.is_some() =>
        {
            return Ok(());
        }
        Verb::Up(_) => true,
        Verb::Snapshot(args) => matches!(args.command, SnapshotCommand::Import(_)),
        _ => false,
    };
    let libvirt = PrivateLibvirt::from_environment();
    if libvirt.must_enter(may_create) && cli.global.env().is_ok_and(|env| is_local(&env)) {
        if !libvirt.exists() {
            render::status(&format!("this host has no systemd; starting {}", describe(&libvirt)));
        }
        libvirt.continue_inside()?;
    }
    Ok(())
}

fn describe(libvirt: &PrivateLibvirt) -> String {
    format!("the private libvirt in network namespace {} ({})", libvirt.namespace, libvirt.directory.display())
}
