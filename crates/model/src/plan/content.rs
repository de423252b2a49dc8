//! The files of a node as the plan has them: text, or references to secrets.

use super::certs::Ca;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A file on a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FilePlan {
    pub path: String,
    /// Permission bits, for example `0o600`.
    pub mode: u32,
    pub content: Content,
}

/// Content of a file: text, or a reference to an item in the key store, so that the plan contains no secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "kebab-case")]
pub enum Content {
    Text {
        text: String,
    },
    /// Filled in when the node is created.
    Pki {
        item: PkiItem,
    },
}

/// An item in the key store.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "kebab-case")]
pub enum PkiItem {
    /// Certificate of a CA. Its key never leaves the host.
    CaCert {
        ca: Ca,
    },
    /// Certificate of the `CertPlan` with this id.
    Cert {
        id: String,
    },
    Key {
        id: String,
    },
    /// Kubeconfig of the `KubeconfigPlan` with this id.
    Kubeconfig {
        id: String,
    },
    ServiceAccountKey,
    ServiceAccountPublicKey,
    /// The API server's `EncryptionConfiguration`, which encrypts Secrets in etcd.
    EncryptionConfig,
    /// A file from the user's settings, which may contain secrets.
    UserFile {
        /// Of its content, in hex.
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
