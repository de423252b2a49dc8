//! `ktcw-vm kubectl` and `etcdctl`: run the image's programs on the host. Keys are passed as files, never on a command line.

use ktcw_engine::cluster::isolation::{Isolate as _, KUBERC};
use ktcw_engine::cluster::routes;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::cluster::tools::{kubeconfig, no_proxy_variables, pki_path, program, var};
use ktcw_engine::error::OpError;
use ktcw_engine::power::Vms;
use ktcw_engine::power::state::ClusterPower;
use ktcw_model::plan::{Ca, PkiItem};
use ktcw_model::{cluster_time, host_time};
use std::process::Command;
use std::time::Duration;

/// How long to wait for libvirt. Its answer only serves a warning.
const LIBVIRT_TIMEOUT: Duration = Duration::from_secs(1);

/// `kubectl` of the image, with the admin kubeconfig.
///
/// # Errors
/// `Kind::Failed` if the program is not in the image cache, or the kubeconfig is not in the key store.
pub async fn kubectl(session: &Session, args: &[String]) -> Result<Command, OpError> {
    note_if_stopped(session).await;
    let kubeconfig = kubeconfig(session)?;
    let mut command = Command::new(program(session, "kubectl")?);
    command.isolate(&no_proxy_variables(&session.plan, var)).env("KUBECONFIG", kubeconfig).args(args);
    // kubectl refuses the option while the variable turns the file off.
    if has_argument(args, "--kuberc") {
        command.env(KUBERC, "");
    }
    Ok(command)
}

/// `etcdctl` of the image, with every member's endpoint and the host's own client certificate.
/// The caller runs the command. VMs that are paused or off only cause a warning.
///
/// # Errors
/// `Kind::Failed` if the program is not in the image cache, or a certificate or key is not in the key store.
pub async fn etcdctl(session: &Session, args: &[String]) -> Result<Command, OpError> {
    note_if_stopped(session).await;
    let mut command = Command::new(program(session, "etcdctl")?);
    command.isolate(&no_proxy_variables(&session.plan, var)).args(args);
    // etcdctl refuses a flag and its variable together, so a variable is set only if the user has not passed the flag.
    if !has_argument(args, "--endpoints") {
        command.env("ETCDCTL_ENDPOINTS", session.plan.etcd_endpoints().join(","));
    }
    // These are etcdctl's default timeouts, which must pass in cluster time.
    for (flag, variable, seconds) in
        [("--dial-timeout", "ETCDCTL_DIAL_TIMEOUT", 2), ("--command-timeout", "ETCDCTL_COMMAND_TIMEOUT", 5)]
    {
        // `snapshot save` has no timeout unless one is set.
        if !has_argument(args, flag) && !has_argument(args, "snapshot") {
            command.env(variable, format!("{}s", cluster_time::to_host(Duration::from_secs(seconds)).as_secs()));
        }
    }
    for (flag, variable, item) in [
        ("--cacert", "ETCDCTL_CACERT", PkiItem::CaCert { ca: Ca::Etcd }),
        ("--cert", "ETCDCTL_CERT", PkiItem::Cert { id: "etcd-admin".to_owned() }),
        ("--key", "ETCDCTL_KEY", PkiItem::Key { id: "etcd-admin".to_owned() }),
    ] {
        if !has_argument(args, flag) {
            command.env(variable, pki_path(session, &item)?);
        }
    }
    Ok(command)
}

/// Whether `args` contain `flag`, alone or as `flag=value`.
fn has_argument(args: &[String], flag: &str) -> bool {
    let with_value = format!("{flag}=");
    args.iter().any(|arg| arg == flag || arg.starts_with(&with_value))
}

/// Warns if the VMs are paused or off, because both programs would wait long without saying why. They run anyway: for example
/// `kubectl version --client` needs no cluster.
async fn note_if_stopped(session: &Session) {
    let env = &session.env;
    // Asking other hosts would delay every call, by seconds if one is down.
    if session.plan.spec.placement.is_some() {
        if let Some(message) = routes::disconnected(&session.plan) {
            env.status(&message);
        }
        return;
    }
    let Ok(host) = env.connect_to(&session.dir) else { return };
    let vms = Vms { plan: session.plan.clone(), host, owner: session.owner() };
    let Ok(Ok(power)) = host_time::timeout(LIBVIRT_TIMEOUT, vms.power()).await else { return };
    let state = power.summary();
    if matches!(state, ClusterPower::Paused | ClusterPower::Off)
        && let Some(verb) = state.command_to_run()
    {
        let name = &session.plan.cluster;
        env.status(&format!("the VMs of cluster {name} are {state}\nhint: ktcw-vm {verb} -c {name}"));
    }
}
