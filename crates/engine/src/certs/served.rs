//! Waits until every server presents the certificate that the cluster directory holds.

use crate::certs::stored::{admin, item};
use crate::error::OpError;
use ktcw_model::cluster_time;
use ktcw_model::plan::{Ca, PkiItem, Plan};
use ktcw_model::wait::{self, Readiness};
use ktcw_pki::Keyring;

/// The servers whose certificates are checked, each with the name of its certificate, its port and its CA.
pub(crate) const SERVERS: [(&str, u16, Ca); 3] =
    [("etcd-server", 2379, Ca::Etcd), ("kube-apiserver", 6443, Ca::Kubernetes), ("kubelet-server", 10250, Ca::Kubernetes)];

/// Waits until every server presents its certificate from the cluster directory in a TLS handshake. Checking the files on the nodes would
/// not show that they are in use.
pub(crate) async fn in_use(plan: &Plan, keyring: &Keyring) -> Result<(), OpError> {
    let deadline = plan.timers.probe_deadline() * 4;
    let result = wait::retry("every renewed certificate to be in use", deadline, || async {
        match not_served(plan, keyring).await {
            Ok(wrong) if wrong.is_empty() => Readiness::Ready(Ok(())),
            Ok(wrong) => Readiness::NotYet(wrong.join("; ")),
            Err(error) => Readiness::Ready(Err(error)),
        }
    });
    match result.await {
        Ok(answer) => answer,
        Err(late) => Err(OpError::failed(late)
            .left("All certificates are renewed, also on the nodes, but some servers may still use the old ones.")
            .hint(format!("retry: ktcw-vm up -c {0}; for details: ktcw-vm certs check -c {0}", plan.cluster))),
    }
}

/// Returns a message for each server that presents another certificate than the stored one, or does not answer.
pub(crate) async fn not_served(plan: &Plan, keyring: &Keyring) -> Result<Vec<String>, OpError> {
    let timeout = plan.timers.probe_deadline();
    let mut wrong = Vec::new();
    for cert in &plan.certs {
        let name = cert.id.split('@').next().unwrap_or_default();
        let Some((_, port, ca)) = SERVERS.iter().find(|(server, ..)| *server == name) else { continue };
        let Some(ip) = cert.node.as_ref().and_then(|node| plan.node(node)).map(|node| node.ip) else { continue };
        let stored = item(keyring, &PkiItem::Cert { id: cert.id.clone() })?;
        let served = cluster_time::timeout(timeout, admin(keyring, *ca)?.is_served((ip, *port).into(), stored.expose())).await;
        match served.unwrap_or_else(|late| Err(late.into())) {
            Ok(true) => {}
            Ok(false) => wrong.push(format!("{}: the server uses another certificate", cert.id)),
            Err(error) => wrong.push(format!("{}: {error}", cert.id)),
        }
    }
    Ok(wrong)
}
