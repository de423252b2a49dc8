//! `ktcw-vm kubeconfig`: prints the admin kubeconfig, or merges it into the user's.

use ktcw_adapters::netns;
use ktcw_engine::certs::stored::item;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::cluster::tools::users_kubeconfig;
use ktcw_engine::error::OpError;
use ktcw_engine::error::reason::Reason;
use ktcw_model::plan::{Ca, PkiItem, Plan};
use ktcw_model::secret::Secret;
use ktcw_pki::kubeconfig;
use ktcw_pki::kubeconfig::Credentials;
use ktcw_state::shared;
use std::path::PathBuf;

/// The admin kubeconfig.
///
/// # Errors
/// `Kind::Failed` if it is missing from the key store. `up` creates it again.
pub fn kubeconfig(session: &Session) -> Result<Secret, OpError> {
    item(&session.keyring, &PkiItem::Kubeconfig { id: "admin".to_owned() })
}

/// Merges the admin kubeconfig into the user's file, as the current context. Returns its path.
///
/// # Errors
/// `Kind::Failed` if the API is in another network namespace (with `Reason::IsFork` for a fork), the admin's credentials are missing, or
/// the user's file cannot be parsed or written. That file is unchanged.
pub fn merge_kubeconfig(session: &Session) -> Result<PathBuf, OpError> {
    ensure_api_is_reachable(&session.plan)?;
    let path = users_kubeconfig()?;
    let plan = session.plan.kubeconfigs.iter().find(|kubeconfig| kubeconfig.id == "admin");
    let Some((plan, ca)) = plan.zip(session.keyring.ca_pem(Ca::Kubernetes)) else {
        return Err(OpError::failed("the plan has no admin kubeconfig"));
    };
    let cert = item(&session.keyring, &PkiItem::Cert { id: plan.cert.clone() })?;
    let key = item(&session.keyring, &PkiItem::Key { id: plan.cert.clone() })?;
    let credentials = Credentials { ca, cert: cert.expose(), key: &key };
    let merged = |existing: &str| {
        kubeconfig::merge(existing, plan, credentials, kubeconfig::CurrentContext::Switch)
            .map(Some)
            .map_err(|error| error.to_string())
    };
    shared::edit(&path, merged).map_err(|error| {
        let message = format!("{}: {error}; it was not changed", path.display());
        OpError { message, ..OpError::failed(error) }.hint("KUBECONFIG=… ktcw-vm kubeconfig --merge")
    })?;
    Ok(path)
}

/// Refuses a cluster whose API is in another network namespace than the user, whose `kubectl` could not reach it.
fn ensure_api_is_reachable(plan: &Plan) -> Result<(), OpError> {
    const UNCHANGED: &str = "Your kubeconfig was not changed.";
    let cluster = &plan.cluster;
    let from_here = format!("ktcw-vm kubectl -c {cluster} …, or ktcw-vm proxy -c {cluster}");
    if plan.network.namespace {
        let message = format!("cluster {cluster} is a fork: its API can be reached only from its network namespace");
        return Err(OpError::failed(message).reason(Reason::IsFork).left(UNCHANGED).hint(from_here));
    }
    if !netns::runs_in_caller_network() {
        let message = format!("cluster {cluster} is in libvirt's network namespace: its API cannot be reached from here");
        let hint = format!("run this command in the shell of `ktcw-vm libvirt exec`, or from here: {from_here}");
        return Err(OpError::failed(message).left(UNCHANGED).hint(hint));
    }
    Ok(())
}
