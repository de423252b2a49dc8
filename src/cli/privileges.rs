//! Decides which commands of an ordinary user must be repeated through sudo. They still run as that user: see `ktcw_host::root`.

use crate::cli::args::{Cli, Down, ImageCommand, SnapshotCommand, Verb};
use crate::cli::hosts::libvirt;
use ktcw_engine::cluster::fork_namespace::{is_fork, must_change};
use ktcw_engine::env::Env;
use std::path::Path;

/// What a command needs root for, after "ktcw-vm needs root to". Returns `None` if it needs none, or has it.
pub(super) fn purpose(cli: &Cli, connects_to_nodes: bool) -> Option<&'static str> {
    if ktcw_host::root::is_available() {
        return None;
    }
    // Without sudo, the command says best what it lacks, and many work without libvirt.
    if libvirt::needs_root(cli) && ktcw_host::program::installed("sudo") {
        return Some("reach the private libvirt");
    }
    // The command itself reports a wrong name or directory.
    let env = cli.global.env().ok()?;
    match &cli.verb {
        verb if creates_fork(verb) => {
            ktcw_state::ClusterDir::exists(&env.state_dir, &env.cluster).then_some("create the network namespace of a fork")
        }
        Verb::Down(down) => deletes_fork(&env, down).then_some("delete the network namespace of a fork"),
        Verb::Lab(args) if let Some(prefix) = args.command.starts_on_forks() => {
            has_fork_with_prefix(&env, prefix).then_some("enter the network namespaces of the forks")
        }
        verb if lacks_namespaces_for_build(verb) => Some("build the VM image, because you may not create user namespaces"),
        _ => (connects_to_nodes && must_change(&env)).then_some("enter the network namespace of the cluster"),
    }
}

/// A note for a user who has typed `sudo`, and means a cluster of their own. Root has another state directory.
pub(super) fn note_on_needless_sudo(cli: &Cli) -> Option<String> {
    let env = cli.global.env().ok().filter(|_| nix::unistd::geteuid().is_root() && cli.global.state_dir.is_none())?;
    let user = nix::unistd::User::from_name(&std::env::var("SUDO_USER").ok()?).ok()??;
    let exists_in = |state_dir: &Path| ktcw_state::ClusterDir::exists(state_dir, &env.cluster);
    let is_the_users = !exists_in(&env.state_dir) && exists_in(&user.dir.join(".local/state/ktcw-vm"));
    is_the_users.then(|| {
        format!("note: cluster {} belongs to {}. Leave out sudo; ktcw-vm asks for root when it needs it", env.cluster, user.name)
    })
}

fn creates_fork(verb: &Verb) -> bool {
    matches!(verb, Verb::Fork(_) | Verb::Run(_))
        || matches!(verb, Verb::Snapshot(args) if matches!(args.command, SnapshotCommand::Fork(_)))
}

fn deletes_fork(env: &Env, down: &Down) -> bool {
    down.prefix.as_ref().map_or_else(|| is_fork(env), |prefix| has_fork_with_prefix(env, prefix))
}

fn has_fork_with_prefix(env: &Env, prefix: &str) -> bool {
    let clusters = ktcw_state::list(&env.state_dir).unwrap_or_default();
    clusters.iter().any(|listed| listed.name.as_str().starts_with(prefix) && is_fork(&env.of(&listed.name)))
}

fn lacks_namespaces_for_build(verb: &Verb) -> bool {
    let Verb::Image(args) = verb else { return false };
    let ImageCommand::Build { force, mirror, .. } = &args.command else { return false };
    let has_image = ktcw_image::find(&ktcw_image::cache_dir()).is_ok_and(|image| image.is_some());
    (*force || !has_image) && ktcw_host::program::installed("sudo") && ktcw_image::needs_root(mirror.as_deref())
}
