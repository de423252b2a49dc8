//! The file that tells the API server how to encrypt Secrets in etcd.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ktcw_model::secret::Secret;

/// Renders the API server's `EncryptionConfiguration`. It encrypts Secrets with `secretbox`; `identity` allows reading
/// unencrypted ones.
pub(crate) fn render(key: &[u8; 32]) -> Secret {
    let key = STANDARD.encode(key);
    Secret::from(format!(
        "apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources:
- resources:
  - secrets
  providers:
  - secretbox:
      keys:
      - name: key1
        secret: {key}
  - identity: {{}}
"
    ))
}

/// Checks that the configuration still has a 32-byte key. Without it the API server could not decrypt its Secrets.
pub(crate) fn check(text: &str) -> Result<(), String> {
    // The parser's error may quote the key.
    let config: serde_json::Value = serde_saphyr::from_str(text).unwrap_or_default();
    let secret = config["resources"][0]["providers"][0]["secretbox"]["keys"][0]["secret"].as_str();
    match secret.and_then(|secret| STANDARD.decode(secret).ok()) {
        Some(secret) if secret.len() == 32 => Ok(()),
        _ => Err("no 32-byte secretbox key".to_owned()),
    }
}
