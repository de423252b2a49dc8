//! Reads one key or certificate that the cluster directory holds.

use crate::error::OpError;
use ktcw_adapters::tls::Tls;
use ktcw_model::plan::{Ca, PkiItem};
use ktcw_model::secret::Secret;
use ktcw_pki::Keyring;

/// A copy of the text of a key, certificate or kubeconfig.
///
/// # Errors
/// `Kind::Failed` if the key store does not have it. `up` creates missing keys and certificates.
pub fn item(keyring: &Keyring, what: &PkiItem) -> Result<Secret, OpError> {
    keyring.item(what).cloned().ok_or_else(|| {
        OpError::failed(format!("{what} is not in the key store")).hint("ktcw-vm up creates missing keys and certificates")
    })
}

/// This computer's client certificate for the servers of a CA.
///
/// # Errors
/// The errors of [`item`].
pub fn admin(keyring: &Keyring, ca: Ca) -> Result<Tls, OpError> {
    let id = if ca == Ca::Etcd { "etcd-admin" } else { "admin" }.to_owned();
    Ok(Tls {
        ca: item(keyring, &PkiItem::CaCert { ca })?.expose().to_owned(),
        cert: item(keyring, &PkiItem::Cert { id: id.clone() })?.expose().to_owned(),
        key: item(keyring, &PkiItem::Key { id })?,
    })
}
