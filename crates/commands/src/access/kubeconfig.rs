//! `ktcw-vm kubeconfig`: prints the admin kubeconfig, or merges it into the user's.

use ktcw_adapters::netns;
use ktcw_engine::certs::stored::item;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::cluster::tools::users_kubeconfig;
use ktcw_engine::error::OpError;
use ktcw_engine::error::reason::Reason;
use ktcw_model::plan::{Ca, PkiItem};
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
