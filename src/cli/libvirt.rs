//! `ktcw-vm libvirt`, and the decision which other commands run inside the private libvirt.

use super::args::{Cli, ImageCommand, LibvirtCommand, SnapshotCommand, Verb};
use super::{exit, render};
use ktcw_ops::OpError;
use ktcw_ops::private_libvirt::PrivateLibvirt;

pub fn run(command: &LibvirtCommand) -> Result<u8, OpError> {
    let libvirt = PrivateLibvirt::from_environment();
    match command {
        LibvirtCommand::Start => {
            libvirt.start()?;
            render::status(&format!("started {}", describe(&libvirt)));
        }
        LibvirtCommand::Stop if !libvirt.exists() => {}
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
pub fn enter_if_needed(cli: &Cli) -> Result<(), OpError> {
    let may_create = match &cli.verb {
        Verb::Libvirt(_) | Verb::Completions { .. } | Verb::Versions => return Ok(()),
        Verb::Image(args) => match args.command {
            ImageCommand::Load { .. } | ImageCommand::Unload { .. } | ImageCommand::Prune => false,
            _ => return Ok(()),
        },
        Verb::Up(_) => true,
        Verb::Snapshot(args) => matches!(args.command, SnapshotCommand::Import(_)),
        _ => false,
    };
    let libvirt = PrivateLibvirt::from_environment();
    if cli.global.connect.as_deref().is_none_or(|uri| uri == "qemu:///system") && libvirt.must_enter(may_create) {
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
