//! Finds the image's `kubectl` and `etcdctl`, and gives programs on the host this cluster's addresses and keys.

use crate::cluster::session::Session;
use crate::error::OpError;
use ktcw_model::plan::{Ca, PkiItem, Plan};
use ktcw_model::version::Product;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// The variable with which `trace` makes `ktcw-vm kubectl` use its kubeconfig. The file is named after the traced cluster.
pub const TRACE_KUBECONFIG: &str = "KTCW_TRACE_KUBECONFIG";

/// Excludes the cluster's network from proxies in the environment, which cannot reach it. Sets both spellings of the variable, because
/// programs differ in which one they read.
pub fn no_proxy_variables(plan: &Plan, read_variable: impl Fn(&str) -> Option<String>) -> [(OsString, OsString); 2] {
    let ours = format!("{},127.0.0.1", plan.network.subnet);
    ["NO_PROXY", "no_proxy"].map(|name| {
        let existing =
            [name, "NO_PROXY", "no_proxy"].into_iter().find_map(|name| read_variable(name).filter(|value| !value.is_empty()));
        (name.into(), existing.map_or_else(|| ours.clone(), |existing| format!("{existing},{ours}")).into())
    })
}

/// A variable of this process's environment. `None` if it is not set or not valid Unicode.
pub fn var(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

/// Environment for scripts on the host, so that `kubectl`, `etcdctl` and `ktcw-vm` work with this cluster. Pass it to
/// [`Isolate::isolate`](super::isolation::Isolate::isolate).
///
/// # Errors
/// The errors of [`program`] and [`pki_path`]. `Kind::Failed` if a directory for `PATH` contains a colon.
pub fn environment(session: &Session) -> Result<Vec<(OsString, OsString)>, OpError> {
    let tools = [program(session, "kubectl")?, program(session, "etcdctl")?];
    let mut path: Vec<PathBuf> = tools.iter().filter_map(|tool| tool.parent()).map(Path::to_owned).collect();
    // The image's directory has both programs, and must not hide that of another version.
    path.sort_by_key(|dir| dir.ends_with("bin"));
    path.extend(std::env::current_exe().ok().and_then(|own| own.parent().map(Path::to_owned)));
    path.extend(std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()));
    let mut all: Vec<(OsString, OsString)> = vec![
        ("PATH".into(), std::env::join_paths(path).map_err(OpError::failed)?),
        ("KUBECONFIG".into(), pki_path(session, &PkiItem::Kubeconfig { id: "admin".to_owned() })?.into()),
        ("ETCDCTL_ENDPOINTS".into(), session.plan.etcd_endpoints().join(",").into()),
        ("ETCDCTL_CACERT".into(), pki_path(session, &PkiItem::CaCert { ca: Ca::Etcd })?.into()),
        ("ETCDCTL_CERT".into(), pki_path(session, &PkiItem::Cert { id: "etcd-admin".to_owned() })?.into()),
        ("ETCDCTL_KEY".into(), pki_path(session, &PkiItem::Key { id: "etcd-admin".to_owned() })?.into()),
        ("KTCW_CLUSTER".into(), session.plan.cluster.as_str().into()),
        ("KTCW_TIME_DILATION".into(), session.plan.resolved.dilation.to_string().into()),
        ("KTCW_STATE_DIR".into(), session.env.state_dir.clone().into()),
    ];
    all.extend(no_proxy_variables(&session.plan, var));
    all.extend(session.env.libvirt.as_ref().map(|uri| ("KTCW_CONNECT".into(), uri.into())));
    Ok(all)
}

/// Path of a key or certificate in the key store.
///
/// # Errors
/// `Kind::Failed` if the key store does not have it. `up` creates missing keys and certificates.
pub fn pki_path(session: &Session, item: &PkiItem) -> Result<PathBuf, OpError> {
    session.keyring.path(item).ok_or_else(|| {
        OpError::failed(format!("{item} is not in the key store")).hint("ktcw-vm up creates missing keys and certificates")
    })
}

/// The user's own kubeconfig, which need not exist: the first file in `$KUBECONFIG`, or else `~/.kube/config`.
///
/// # Errors
/// `Kind::Failed` if neither `KUBECONFIG` nor `HOME` is set.
pub fn users_kubeconfig() -> Result<PathBuf, OpError> {
    if let Some(list) = std::env::var_os("KUBECONFIG").filter(|list| !list.is_empty())
        && let Some(first) = std::env::split_paths(&list).next()
    {
        return Ok(first);
    }
    let home = std::env::var_os("HOME").ok_or_else(|| OpError::failed("neither KUBECONFIG nor HOME is set"))?;
    Ok(Path::new(&home).join(".kube/config"))
}

/// Path of `kubectl` or one of etcd's programs in the cluster's version, or else in that of the current image.
///
/// # Errors
/// `Kind::Failed` if no cached image has the program. `Reason::Damaged` if the image that should provide it is damaged.
pub fn program(session: &Session, name: &str) -> Result<PathBuf, OpError> {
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

/// Path of a hyperkube that has the command `decode`. The image of a cluster from an earlier release lacks it, so this never takes that.
///
/// # Errors
/// `Kind::Failed` if the current image is not built, and `Reason::Damaged` if it is damaged.
pub fn decoder(session: &Session) -> Result<PathBuf, OpError> {
    let cache = ktcw_image::cache_dir();
    let directory = match ktcw_image::release::find(&cache, Product::Kubernetes, session.plan.releases().kubernetes) {
        Some(release) => Some(release),
        None => ktcw_image::find(&cache)?.map(|image| image.bin),
    };
    directory.map(|directory| directory.join(Product::Kubernetes.program())).ok_or_else(|| {
        OpError::failed("the decoder for etcd's values is a part of the current VM image, which is not on this host")
            .hint("ktcw-vm image build, or ktcw-vm image import FILE; the cluster keeps its own image")
    })
}

/// The kubeconfig for `kubectl`: the administrator's, or that of the `trace` which has started this process.
///
/// # Errors
/// The errors of [`pki_path`].
pub fn kubeconfig(session: &Session) -> Result<PathBuf, OpError> {
    let traced =
        std::env::var_os(TRACE_KUBECONFIG).map(PathBuf::from).filter(|path| path.ends_with(session.plan.cluster.as_str()));
    traced.map_or_else(|| pki_path(session, &PkiItem::Kubeconfig { id: "admin".to_owned() }), Ok)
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
