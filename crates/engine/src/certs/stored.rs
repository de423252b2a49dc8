//! Reads one key or certificate that the cluster directory holds.

use crate::error::OpError;
use ktcw_model::plan::PkiItem;
use ktcw_model::secret::Secret;
use ktcw_pki::Keyring;

pub fn item(keyring: &Keyring, what: &PkiItem) -> Result<Secret, OpError> {
    keyring.item(what).cloned().ok_or_else(|| {
        OpError::failed(format!("{what} is not in the key store")).hint("ktcw-vm up creates missing keys and certificates")
    })
}
