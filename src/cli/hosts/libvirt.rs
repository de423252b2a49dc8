//! `ktcw-vm libvirt`, and the decision which other commands run inside the private libvirt.

use crate::cli::args::{Cli, DoctorArgs, ImageCommand, LibvirtCommand, PlanArgs, SnapshotCommand, Up, Verb};
use crate::cli::{exit, render};
use ktcw_commands::hosts::private_libvirt::{PrivateLibvirt, hand_over_clusters, is_inside, is_local, system_libvirt_is_usable};
use ktcw_engine::OpError;

/// Starts or deletes the private libvirt, or runs a program inside it.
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
        LibvirtCommand::Stop => {
            // This first starts the libvirt if it is down, because only a running one can list its VMs.
            let vms = libvirt.remove_if_empty()?;
            if vms.is_empty() {
                render::status(&format!("deleted {}", describe(&libvirt)));
            } else {
                let names = vms.join(", ");
                render::status(&format!(
                    "the private libvirt keeps running because it has VMs: {names}; to delete them: ktcw-vm down -c CLUSTER"
                ));
            }
        }
        LibvirtCommand::Exec { command } => {
            let shell = std::env::var_os("SHELL").unwrap_or_else(|| "bash".into());
            let (program, args) = command.split_first().unwrap_or((&shell, &[]));
            // This replaces the process. Without a private libvirt, the program simply runs on the host.
            libvirt.exec(program, args)?;
        }
    }
    Ok(exit::OK)
}

/// Whether a command must be root to start, enter or leave the private libvirt.
pub(crate) fn needs_root(cli: &Cli) -> bool {
    let libvirt = PrivateLibvirt::from_environment();
    match &cli.verb {
        Verb::Libvirt(args) => match args.command {
            LibvirtCommand::Start => libvirt.exists() || !system_libvirt_is_usable(),
            LibvirtCommand::Stop | LibvirtCommand::Exec { .. } => libvirt.exists() && !is_inside(),
        },
        verb => (needs_outer_network(verb) && libvirt.is_typed_inside()) || must_enter(cli, &libvirt),
    }
}

/// Whether a command may fetch sources, packages, charts or drivers, or serves the user's browser.
fn needs_outer_network(verb: &Verb) -> bool {
    matches!(verb, Verb::Ui(_) | Verb::Up(_) | Verb::Upgrade(_) | Verb::Node(_) | Verb::Image(_) | Verb::Drill(_))
        || matches!(verb, Verb::Snapshot(args) if matches!(args.command, SnapshotCommand::Import(_)))
}

fn must_enter(cli: &Cli, libvirt: &PrivateLibvirt) -> bool {
    let need = need_of(&cli.verb);
    need != Need::Never && libvirt.must_enter(need == Need::Always) && cli.global.env().is_ok_and(|env| is_local(&env))
}

/// Continues the command inside the private libvirt if this host uses one.
pub(crate) fn enter_if_needed(cli: &Cli) -> Result<(), OpError> {
    let libvirt = PrivateLibvirt::from_environment();
    if !ktcw_host::root::is_available() {
        return Ok(());
    }
    if must_enter(cli, &libvirt) {
        if !libvirt.exists() {
            render::status(&format!("this host has no systemd; starting {}", describe(&libvirt)));
        }
        libvirt.enter()?;
    }
    cli.global.env().ok().filter(|_| libvirt.is_entered()).map_or(Ok(()), |env| hand_over_clusters(&env.state_dir))
}

/// Whether a command creates a cluster in this computer's own libvirt.
pub(crate) fn creates_local_cluster(cli: &Cli) -> bool {
    let is_default = std::env::var_os("LIBVIRT_DEFAULT_URI").is_none_or(|uri| uri.is_empty() || uri == "qemu:///system");
    need_of(&cli.verb) == Need::Always && is_default && cli.global.env().is_ok_and(|env| is_local(&env))
}

/// When a command needs this computer's libvirt.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Need {
    /// The command uses no libvirt, or only those of other hosts.
    Never,
    /// The command works on existing clusters, so it starts no new private libvirt.
    IfItExists,
    /// The command creates a cluster, and a private libvirt for it if necessary.
    Always,
}

fn need_of(verb: &Verb) -> Need {
    match verb {
        Verb::Libvirt(_) | Verb::Completions { .. } | Verb::Versions | Verb::Host(_) | Verb::Adopt(_) => Need::Never,
        Verb::Setup(_) => Need::Never,
        Verb::Image(args) => match args.command {
            ImageCommand::Load { .. } | ImageCommand::Unload { .. } | ImageCommand::Prune => Need::IfItExists,
            _ => Need::Never,
        },
        Verb::Up(Up { spec, .. }) | Verb::Plan(PlanArgs { spec, .. }) | Verb::Doctor(DoctorArgs { spec, .. })
            if spec.host.placement.hosts.is_some() || spec.host.placement.place.is_some() =>
        {
            Need::Never
        }
        Verb::Up(_) => Need::Always,
        Verb::Snapshot(args) if matches!(args.command, SnapshotCommand::Import(_)) => Need::Always,
        _ => Need::IfItExists,
    }
}

fn describe(libvirt: &PrivateLibvirt) -> String {
    format!("the private libvirt in network namespace {} ({})", libvirt.namespace, libvirt.directory.display())
}
