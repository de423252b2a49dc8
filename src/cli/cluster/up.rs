//! `ktcw-vm up` and `ktcw-vm start`.

use crate::cli::args::{Global, Start, Up};
use crate::cli::change_output::ChangeOutput;
use crate::cli::spec::{RequestedSpec, spec_of};
use crate::cli::{exit, render};
use ktcw_commands::cluster::start;
use ktcw_engine::OpError;
use ktcw_engine::cluster::fork_namespace::check_entered;
use ktcw_engine::cluster::preconditions::Command;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::cluster::{firewall, state_copy};
use ktcw_engine::env::Env;
use ktcw_engine::provision::{UpRequest, create_or_update};
use ktcw_engine::snapshot::restore::Verification;
use ktcw_model::event::Events;
use ktcw_model::spec::ClusterSpec;

/// Creates or updates the cluster that the settings describe. With `--preflight`, only checks whether this host could create it.
/// A cluster that is shut down to its golden snapshot is restored, or deleted and recreated if the snapshot does not fit.
pub(crate) async fn run(global: &Global, up: &Up) -> Result<u8, OpError> {
    let RequestedSpec { spec, existing, files } = spec_of(global, &up.spec)?;
    let env = global.env_of(spec.name.clone())?;
    check_entered(&global.env()?, &env)?;
    let request = UpRequest {
        spec: &spec,
        command: Command::Up,
        verify: !up.no_verify,
        golden: !up.no_golden,
        has_kernel_flag: up.spec.host.kernel.is_some(),
        preflight_only: up.preflight,
        files: &files,
    };
    if up.preflight {
        // Preflight exists to fail before a long image build. An existing cluster has its image.
        if existing.is_none() {
            create_or_update(&env, &request, None, &Events::discard()).await?;
        }
        return Ok(exit::OK);
    }
    // Lock now: the settings above were read from this cluster, and connecting to libvirt can take a while.
    let existing = existing.map(|dir| dir.lock(Command::Up.words()).map(|lock| (dir, lock))).transpose()?;
    if taints_keep_pods_off_all_nodes(&spec) {
        env.status(
            "note: the settings give every Node a taint, which ordinary pods do not tolerate; see [nodes] in the config file",
        );
    }
    let env = &env;
    let output = ChangeOutput { global, cluster: &spec.name, timings: up.timings };
    let result = output.show(|events| async move { create_or_update(env, &request, existing, &events).await }).await;
    if result.is_ok() {
        warn_of_firewall(env).await;
    }
    if spec.placement.is_some() {
        state_copy::store_after_command(env);
        if let Some(key) = state_copy::recovery_key(env).filter(|_| result.is_ok()) {
            render::status(&format!(
                "\nIf this computer fails, `ktcw-vm adopt` needs a copy of {}. Keep one elsewhere.",
                key.display()
            ));
        }
    }
    result
}

/// Comes last, so that the user sees it. A rule that they have added by hand is gone after a reboot.
async fn warn_of_firewall(env: &Env) {
    let Ok(session) = Session::open(env) else { return };
    if let Some(blocked) = firewall::outside::test(&session).await {
        env.status(&format!("\nwarning: {blocked}\nhint: {}", blocked.hint));
    }
}

fn taints_keep_pods_off_all_nodes(spec: &ClusterSpec) -> bool {
    let nodes = spec.kubelet_nodes();
    !nodes.is_empty() && nodes.iter().all(|node| spec.taints_of(node).iter().any(|taint| taint.effect != "PreferNoSchedule"))
}

pub(crate) async fn start(global: &Global, args: &Start) -> Result<u8, OpError> {
    let env = global.env()?;
    let env = &env;
    let output = ChangeOutput { global, cluster: &env.cluster, timings: args.timings };
    let verification = Verification::if_requested(!args.no_verify);
    let code = output.show(|events| async move { start::start(env, args.node.as_ref(), verification, &events).await }).await?;
    warn_of_firewall(env).await;
    Ok(code)
}
