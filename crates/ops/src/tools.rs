//! Runs `kubectl` and `etcdctl` of the image on the host, with this cluster's addresses and keys, and merges its kubeconfig.
//! Keys are passed as files, never on a command line.

use crate::certs::stored::item;
use crate::error::OpError;
use crate::network;
use crate::power::Machines;
use crate::power::state::ClusterPower;
use crate::reason::Reason;
use crate::session::Session;
use ktcw_clients::netns;
use ktcw_model::cluster_time;
use ktcw_model::host_time;
use ktcw_model::plan::{Ca, PkiItem, Plan};
use ktcw_model::secret::Secret;
use ktcw_model::version::Product;
use ktcw_pki::kubeconfig::{self, Credentials};
use ktcw_state::shared;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// Timeout for libvirt, which these programs do not need.
const LIBVIRT: Duration = Duration::from_secs(1);

/// `kubectl` of the image, with the admin kubeconfig.
pub async fn kubectl(session: &Session, args: &[String]) -> Result<Command, OpError> {
    note_if_stopped(session).await;
    let kubeconfig = pki_path(session, &PkiItem::Kubeconfig { id: "admin".to_owned() })?;
    let mut command = Command::new(program(session, "kubectl")?);
    command.env("KUBECONFIG", kubeconfig).envs(no_proxy_variables(&session.plan, var)).args(args);
    Ok(command)
}

/// `etcdctl` of the image, with every member's endpoint and the host's own client certificate.
pub async fn etcdctl(session: &Session, args: &[String]) -> Result<Command, OpError> {
    note_if_stopped(session).await;
    let mut command = Command::new(program(session, "etcdctl")?);
    // etcdctl refuses a flag and its variable together.
    let given = |flag: &str| {
        let value_follows = format!("{flag}=");
        args.iter().any(|arg| arg == flag || arg.starts_with(&value_follows))
    };
    if !given("--endpoints") {
        command.env("ETCDCTL_ENDPOINTS", session.plan.etcd_endpoints().join(","));
    }
    // etcdctl's default timeouts, in cluster time.
    for (flag, variable, seconds) in
        [("--dial-timeout", "ETCDCTL_DIAL_TIMEOUT", 2), ("--command-timeout", "ETCDCTL_COMMAND_TIMEOUT", 5)]
    {
        // `snapshot save` has no timeout unless one is set.
        if !given(flag) && !given("snapshot") && var(variable).is_none() {
            command.env(variable, format!("{}s", cluster_time::to_host(Duration::from_secs(seconds)).as_secs()));
        }
    }
    let admin = || "etcd-admin".to_owned();
    for (flag, variable, item) in [
        ("--cacert", "ETCDCTL_CACERT", PkiItem::CaCert { ca: Ca::Etcd }),
        ("--cert", "ETCDCTL_CERT", PkiItem::Cert { id: admin() }),
        ("--key", "ETCDCTL_KEY", PkiItem::Key { id: admin() }),
    ] {
        if !given(flag) {
            command.env(variable, pki_path(session, &item)?);
        }
    }
    command.envs(no_proxy_variables(&session.plan, var)).args(args);
    Ok(command)
}

/// Warns if the machines are paused or off, because both programs would wait long without saying why. They run anyway: for example
/// `kubectl version --client` needs no cluster.
async fn note_if_stopped(session: &Session) {
    let env = &session.env;
    // Asking other hosts would delay every call, by seconds if one is down.
    if session.plan.spec.placement.is_some() {
        return network::disconnected(&session.plan).iter().for_each(|message| env.status(message));
    }
    let Ok(host) = env.connect_to(&session.dir) else { return };
    let machines = Machines { plan: session.plan.clone(), host, mark: session.mark() };
    let Ok(Ok(power)) = host_time::timeout(LIBVIRT, machines.power()).await else { return };
    if let (whole @ (ClusterPower::Paused | ClusterPower::Off), Some(verb)) = (power.summary(), power.summary().command_to_run())
    {
        let name = &session.plan.cluster;
        env.status(&format!("the VMs of cluster {name} are {whole}\nhint: ktcw-vm {verb} -c {name}"));
    }
}

/// Excludes the cluster's network from proxies in the environment, which cannot reach it. Sets both spellings of the variable, because
/// programs differ in which one they read.
fn no_proxy_variables(plan: &Plan, message: impl Fn(&str) -> Option<String>) -> [(OsString, OsString); 2] {
    let ours = format!("{},127.0.0.1", plan.network.subnet);
    ["NO_PROXY", "no_proxy"].map(|name| {
        let theirs =
            [name, "NO_PROXY", "no_proxy"].into_iter().find_map(|name| message(name).filter(|message| !message.is_empty()));
        (name.into(), theirs.map_or_else(|| ours.clone(), |theirs| format!("{theirs},{ours}")).into())
    })
}

fn var(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

/// Environment for scripts on the host, so that `kubectl`, `etcdctl` and `ktcw-vm` work with this cluster.
pub fn environment(session: &Session) -> Result<Vec<(OsString, OsString)>, OpError> {
    let tools = [program(session, "kubectl")?, program(session, "etcdctl")?];
    let mut path: Vec<PathBuf> = tools.iter().filter_map(|tool| tool.parent()).map(Path::to_owned).collect();
    // The image's directory has both programs, and must not hide that of another version.
    path.sort_by_key(|dir| dir.ends_with("bin"));
    path.extend(std::env::current_exe().ok().and_then(|own| own.parent().map(Path::to_owned)));
    path.extend(std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()));
    let admin = || "etcd-admin".to_owned();
    let mut all: Vec<(OsString, OsString)> = vec![
        ("PATH".into(), std::env::join_paths(path).map_err(OpError::failed)?),
        ("KUBECONFIG".into(), pki_path(session, &PkiItem::Kubeconfig { id: "admin".to_owned() })?.into()),
        ("ETCDCTL_ENDPOINTS".into(), session.plan.etcd_endpoints().join(",").into()),
        ("ETCDCTL_CACERT".into(), pki_path(session, &PkiItem::CaCert { ca: Ca::Etcd })?.into()),
        ("ETCDCTL_CERT".into(), pki_path(session, &PkiItem::Cert { id: admin() })?.into()),
        ("ETCDCTL_KEY".into(), pki_path(session, &PkiItem::Key { id: admin() })?.into()),
        ("KTCW_CLUSTER".into(), session.plan.cluster.as_str().into()),
        ("KTCW_TIME_DILATION".into(), session.plan.resolved.dilation.to_string().into()),
        ("KTCW_STATE_DIR".into(), session.env.state_dir.clone().into()),
    ];
    all.extend(no_proxy_variables(&session.plan, var));
    all.extend(session.env.libvirt.as_ref().map(|uri| ("KTCW_CONNECT".into(), uri.into())));
    Ok(all)
}

/// The admin kubeconfig.
pub fn kubeconfig(session: &Session) -> Result<Secret, OpError> {
    item(&session.keyring, &PkiItem::Kubeconfig { id: "admin".to_owned() })
}

/// Merges the admin kubeconfig into the user's file, as the current context. Returns its path.
pub fn merge_kubeconfig(session: &Session) -> Result<PathBuf, OpError> {
    let cluster = &session.plan.cluster;
    let from_here = format!("ktcw-vm kubectl -c {cluster} …, or ktcw-vm proxy -c {cluster}");
    let apart = match (session.plan.network.namespace, netns::runs_in_caller_network()) {
        (true, _) => Some(("is a fork: its API can be reached only from its network namespace", from_here)),
        (false, false) => {
            let why = "is in libvirt's network namespace: its API cannot be reached from here";
            Some((why, format!("run this command in the shell of `ktcw-vm libvirt exec`, or from here: {from_here}")))
        }
        (false, true) => None,
    };
    if let Some((why, solution)) = apart {
        let error = OpError::failed(format!("cluster {cluster} {why}")).left("Your kubeconfig was not changed.").hint(solution);
        return Err(OpError { reason: session.plan.network.namespace.then_some(Reason::IsFork), ..error });
    }
    let path = users_kubeconfig()?;
    let plan = session.plan.kubeconfigs.iter().find(|kubeconfig| kubeconfig.id == "admin");
    let (Some(plan), Some(ca)) = (plan, session.keyring.ca_pem(Ca::Kubernetes)) else {
        return Err(OpError::failed("the plan has no admin kubeconfig"));
    };
    let cert = item(&session.keyring, &PkiItem::Cert { id: plan.cert.clone() })?;
    let key = item(&session.keyring, &PkiItem::Key { id: plan.cert.clone() })?;
    let credentials = Credentials { ca, cert: cert.expose(), key: &key };
    let merged = |there: &str| kubeconfig::merge(there, plan, credentials, true).map(Some).map_err(|error| error.to_string());
    shared::edit(&path, merged).map_err(|error| {
        OpError::failed(format!("{}: {error}; it was not changed", path.display()))
            .hint("KUBECONFIG=… ktcw-vm kubeconfig --merge")
    })?;
    Ok(path)
}

/// Path of a key or certificate in the key store.
fn pki_path(session: &Session, item: &PkiItem) -> Result<PathBuf, OpError> {
    let missing =
        || OpError::failed(format!("{item} is not in the key store")).hint("ktcw-vm up creates missing keys and certificates");
    session.keyring.path(item).ok_or_else(missing)
}

/// The first file of $KUBECONFIG, as kubectl writes, else ~/.kube/config.
pub fn users_kubeconfig() -> Result<PathBuf, OpError> {
    if let Some(list) = std::env::var_os("KUBECONFIG").filter(|list| !list.is_empty())
        && let Some(first) = std::env::split_paths(&list).next()
    {
        return Ok(first);
    }
    let home = std::env::var_os("HOME").ok_or_else(|| OpError::failed("neither KUBECONFIG nor HOME is set"))?;
    Ok(Path::new(&home).join(".kube/config"))
}

/// Path of a program in the cluster's version.
fn program(session: &Session, name: &str) -> Result<PathBuf, OpError> {
    let product = if name == "kubectl" { Product::Kubernetes } else { Product::Etcd };
    if let Some(dir) = ktcw_image::release::find(&ktcw_image::cache_dir(), product, session.plan.releases().get(product)) {
        return Ok(dir.join(name));
    }
    let cache = ktcw_image::cache_dir();
    // If that image is missing or damaged, use the current one: its programs work with the same API.
    let found = match ktcw_image::find_key(&cache, &session.plan.resolved.image.key) {
        Ok(Some(image)) => Some(image),
        Ok(None) => ktcw_image::find(&cache)?,
        Err(broken) => Some(ktcw_image::find(&cache).ok().flatten().ok_or(broken)?),
    };
    found.map(|image| image.bin.join(name)).filter(|path| path.exists()).ok_or_else(|| {
        OpError::failed(format!("{name} is missing, because the guest image has not been built on this host"))
            .hint("ktcw-vm image build, or ktcw-vm image import FILE")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_model::plan::{Accel, samples};

    #[test]
    fn the_cluster_is_added_to_the_existing_proxy_exceptions() {
        let plan = samples::plan("ktcw", 1, 0, Accel::Tcg);
        let ours = format!("{},127.0.0.1", plan.network.subnet);
        let set = |there: &[(&str, &str)]| {
            let message = |name: &str| there.iter().find(|(known, _)| *known == name).map(|(_, message)| (*message).to_owned());
            no_proxy_variables(&plan, message).map(|(name, value)| format!("{}={}", name.display(), value.display()))
        };
        assert_eq!(set(&[]), [format!("NO_PROXY={ours}"), format!("no_proxy={ours}")]);
        // Both variables get the existing exceptions.
        assert_eq!(set(&[("no_proxy", ".corp")]), [format!("NO_PROXY=.corp,{ours}"), format!("no_proxy=.corp,{ours}")]);
        assert_eq!(set(&[("no_proxy", "a"), ("NO_PROXY", "b")]), [format!("NO_PROXY=b,{ours}"), format!("no_proxy=a,{ours}")]);
    }
}
