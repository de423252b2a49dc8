//! The files of a node as the plan has them: text, or references to secrets.

use super::certs::Ca;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A file on a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FilePlan {
    /// Absolute path on the node.
    pub path: String,
    /// Permission bits, for example `0o600`.
    pub mode: u32,
    /// Its text, or the item of the key store that provides it.
    pub content: Content,
}

/// Content of a file: text, or a reference to an item in the key store, so that the plan contains no secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "kebab-case")]
pub enum Content {
    /// Content that is known at planning time and is not secret.
    Text {
        /// The whole file.
        text: String,
    },
    /// Content from the key store, which is filled in when the node is created.
    Pki {
        /// What to read from the key store.
        item: PkiItem,
    },
}

/// An item in the key store.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "kebab-case")]
pub enum PkiItem {
    /// Certificate of a CA. Its key never leaves the host.
    CaCert {
        /// The authority that the certificate identifies.
        ca: Ca,
    },
    /// Certificate of the `CertPlan` with this id.
    Cert {
        /// See [`CertPlan::id`](super::CertPlan::id).
        id: String,
    },
    /// Private key of the `CertPlan` with this id.
    Key {
        /// See [`CertPlan::id`](super::CertPlan::id).
        id: String,
    },
    /// Kubeconfig of the `KubeconfigPlan` with this id.
    Kubeconfig {
        /// See [`KubeconfigPlan::id`](super::KubeconfigPlan::id).
        id: String,
    },
    /// The private key that signs the tokens of service accounts.
    ServiceAccountKey,
    /// The public key with which the API server verifies the tokens of service accounts.
    ServiceAccountPublicKey,
    /// The API server's `EncryptionConfiguration`, which encrypts Secrets in etcd.
    EncryptionConfig,
    /// A file from the user's settings, which may contain secrets.
    UserFile {
        /// SHA-256 of its content, hex.
        sha256: String,
    },
}

impl PkiItem {
    /// Whether only the owner may read the file.
    pub fn is_secret(&self) -> bool {
        !matches!(self, PkiItem::CaCert { .. } | PkiItem::Cert { .. } | PkiItem::ServiceAccountPublicKey)
    }
}

impl fmt::Display for PkiItem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PkiItem::CaCert { ca } => write!(f, "{ca} certificate"),
            PkiItem::Cert { id } => write!(f, "certificate {id}"),
            PkiItem::Key { id } => write!(f, "private key {id}"),
            PkiItem::Kubeconfig { id } => write!(f, "kubeconfig {id}"),
            PkiItem::ServiceAccountKey => f.write_str("service-account signing key"),
            PkiItem::ServiceAccountPublicKey => f.write_str("service-account public key"),
            PkiItem::EncryptionConfig => f.write_str("encryption configuration"),
            PkiItem::UserFile { sha256 } => write!(f, "file {} of the settings", sha256.get(..12).unwrap_or(sha256)),
        }
    }
}
