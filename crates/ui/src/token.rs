//! The token that a page must present. It outlives the server, so that an open page carries on after a restart.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ktcw_engine::OpError;
use ktcw_model::secret::Secret;
use ktcw_model::spec::ClusterName;
use ktcw_state::files;
use sha2::{Digest as _, Sha256};
use std::path::Path;
use subtle::ConstantTimeEq as _;

/// The file in the state directory from which the tokens of all clusters are derived.
const SEED_FILE: &str = "ui-secret";
/// A token is a part of a digest, so that one cannot be extended into another.
const TOKEN_BYTES: usize = 24;

pub(crate) struct Token(pub Secret);

impl Token {
    /// Each cluster has its own, so a student's token opens no other fork.
    pub(crate) fn of_cluster(state_dir: &Path, cluster: &ClusterName) -> Result<Token, OpError> {
        ktcw_state::ensure_state_dir(state_dir)?;
        let path = state_dir.join(SEED_FILE);
        let stored = files::if_exists(files::read_secret(&path)).map_err(OpError::failed)?;
        // An emptied file would give a token that anyone can compute.
        let seed = match stored.filter(|seed| seed.len() >= TOKEN_BYTES) {
            Some(seed) => seed,
            None => {
                let seed = URL_SAFE_NO_PAD.encode(rand::random::<[u8; TOKEN_BYTES]>());
                files::write_atomic(&path, seed.as_bytes(), files::SECRET).map_err(OpError::failed)?;
                Secret::new(seed)
            }
        };
        Ok(Token(seed).derive(cluster.as_str()))
    }

    /// A token that opens only the thing with this name.
    pub(crate) fn derive(&self, name: &str) -> Token {
        let digest = Sha256::new().chain_update(self.0.expose()).chain_update([0]).chain_update(name).finalize();
        Token(Secret::new(URL_SAFE_NO_PAD.encode(&digest[..TOKEN_BYTES])))
    }

    pub(crate) fn matches(&self, presented: &str) -> bool {
        self.0.expose().as_bytes().ct_eq(presented.as_bytes()).into()
    }

    /// A browser sends no fragment to a server or a proxy.
    pub(crate) fn address(&self, port: u16) -> String {
        format!("http://127.0.0.1:{port}/#{}", self.0.expose())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    #[test]
    fn a_token_is_private_belongs_to_one_cluster_and_lasts_until_its_file_is_emptied() {
        let parent = tempfile::tempdir().unwrap();
        let state = parent.path().join("state");
        let token = |name| Token::of_cluster(&state, &ClusterName::parse(name).unwrap()).unwrap();
        let first = token("a");
        assert_eq!(state.join(SEED_FILE).metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert!(token("a").matches(first.0.expose()));
        assert!(!token("b").matches(first.0.expose()) && !first.matches(""));
        std::fs::write(state.join(SEED_FILE), "").unwrap();
        assert!(!token("a").matches(first.0.expose()));
        assert!(!token("a").matches(Token(Secret::new("")).derive("a").0.expose()));
    }
}
