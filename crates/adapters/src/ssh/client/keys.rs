//! Generates Ed25519 key pairs in OpenSSH's text formats and computes fingerprints.

use super::{KeyError, link};
use ktcw_model::secret::Secret;
use russh::keys::ssh_key::LineEnding;
use russh::keys::{Algorithm, PrivateKey, PublicKey};

/// Returns a new private key in OpenSSH format and its public key (`ssh-ed25519 AAAA… comment`, without a newline).
///
/// # Errors
/// [`KeyError::Generate`] if the SSH library cannot create or encode the key.
pub fn generate(comment: &str) -> Result<(Secret, String), KeyError> {
    let failed = |error: russh::keys::ssh_key::Error| KeyError::Generate { reason: error.to_string() };
    let mut key = PrivateKey::random(&mut russh::keys::key::safe_rng(), Algorithm::Ed25519).map_err(failed)?;
    key.set_comment(comment);
    let private = Secret::new(key.to_openssh(LineEnding::LF).map_err(failed)?.as_str());
    let public = key.public_key().to_openssh().map_err(failed)?;
    Ok((private, public))
}

/// The fingerprint (`SHA256:…`) of an OpenSSH public key.
///
/// # Errors
/// [`KeyError::Unreadable`] if `public` does not have the form `TYPE BASE64 [COMMENT]` with a valid key.
pub fn fingerprint(public: &str) -> Result<String, KeyError> {
    let key = PublicKey::from_openssh(public).map_err(|error| KeyError::unreadable("the SSH public key", &error))?;
    Ok(link::fingerprint(&key))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write as _;
    use std::os::unix::fs::PermissionsExt as _;
    use std::process::Command;

    #[test]
    fn ssh_keygen_accepts_our_keys_and_computes_the_same_fingerprint() {
        let (private, public) = generate("ktcw test").expect("made");
        assert!(public.starts_with("ssh-ed25519 ") && public.ends_with(" ktcw test"), "{public}");
        let mut file = tempfile::NamedTempFile::new().expect("temp file");
        file.write_all(private.expose().as_bytes()).expect("written");
        std::fs::set_permissions(file.path(), std::fs::Permissions::from_mode(0o600)).expect("mode");
        let keygen = |args: &[&str]| {
            let out = Command::new("ssh-keygen")
                .args(args)
                .arg("-f")
                .arg(file.path())
                .output()
                .expect("ssh-keygen (openssh-client) runs");
            assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
            String::from_utf8(out.stdout).expect("text")
        };
        assert_eq!(keygen(&["-y"]).trim_end(), public);
        assert!(keygen(&["-l"]).contains(&fingerprint(&public).expect("readable")));
    }

    #[test]
    fn keys_are_random() {
        let first = generate("a").expect("made");
        let second = generate("a").expect("made");
        assert!(first.0 != second.0 && first.1 != second.1);
    }

    #[test]
    fn an_invalid_key_has_no_fingerprint() {
        let error = fingerprint("ssh-ed25519 AAAA").expect_err("broken");
        assert!(matches!(error, KeyError::Unreadable { .. }), "{error}");
    }
}
