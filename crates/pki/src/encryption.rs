//! The file that tells the API server how to encrypt Secrets in etcd.

use super::PkiError;
use super::tree::{self, Tree};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ktcw_model::plan::PkiItem;
use ktcw_model::secret::Secret;

/// Renders the API server's `EncryptionConfiguration`. It encrypts Secrets with `secretbox`; `identity` allows reading
/// unencrypted ones.
pub(crate) fn render(key: &[u8; 32]) -> Result<Secret, PkiError> {
    let key = Tree::map([("name", Tree::text("key1")), ("secret", Tree::text(STANDARD.encode(key)))]);
    let secretbox = Tree::map([("secretbox", Tree::map([("keys", Tree::List(vec![key]))]))]);
    let identity = Tree::map([("identity", Tree::Map(Vec::new()))]);
    let resource =
        Tree::map([("resources", Tree::List(vec![Tree::text("secrets")])), ("providers", Tree::List(vec![secretbox, identity]))]);
    let config = Tree::map([
        ("apiVersion", Tree::text("apiserver.config.k8s.io/v1")),
        ("kind", Tree::text("EncryptionConfiguration")),
        ("resources", Tree::List(vec![resource])),
    ]);
    let failed = |reason| PkiError::Make { what: PkiItem::EncryptionConfig.to_string(), reason };
    tree::write(&config).map(Secret::from).map_err(failed)
}

/// Checks that the configuration still has a 32-byte key. Without it the API server could not decrypt its Secrets.
pub(crate) fn check(text: &str) -> Result<(), String> {
    let config = tree::parse(text)?;
    let first = |tree: &Tree| match tree {
        Tree::List(items) => items.first().cloned(),
        _ => None,
    };
    let secret = config
        .get("resources")
        .and_then(first)
        .and_then(|resource| resource.get("providers").and_then(first))
        .and_then(|provider| provider.get("secretbox")?.get("keys").and_then(first))
        .and_then(|key| STANDARD.decode(key.get("secret")?.as_text()?).ok());
    match secret {
        Some(secret) if secret.len() == 32 => Ok(()),
        _ => Err("no 32-byte secretbox key".to_owned()),
    }
}
