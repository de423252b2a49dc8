//! The keys that encrypt Secrets in etcd. Users rotate them on the nodes, as Kubernetes' documentation describes, and a snapshot takes
//! them back in time together with etcd's data. So the nodes decide, and the cluster's directory follows them.

use crate::error::OpError;
use crate::error::reason::Reason;
use futures::future::join_all;
use ktcw_adapters::ssh::{Cmd, Guest, run_ok};
use ktcw_model::digest::sha256_hex;
use ktcw_model::plan::{ENCRYPTION_CONFIG, PkiItem, Plan, QUADLETS};
use ktcw_model::sanitize::one_line;
use ktcw_model::secret::Secret;
use ktcw_model::spec::NodeName;
use ktcw_pki::{Keyring, encryption};
use std::collections::BTreeMap;

/// The encryption configuration of each control plane node that has answered.
pub struct NodeKeys {
    configs: BTreeMap<NodeName, Secret>,
    /// A node whose API server was told to read another file, as the official task does, and the path of that file.
    redirected: Option<(NodeName, String)>,
}

/// Prints one line with the path that the API server's unit names, and then our file.
pub(crate) fn read_command() -> String {
    let option = r"s/^[^#]*--encryption-provider-config[= ]\([^ ]*\).*/\1/p";
    format!("echo \"$(sed -n '{option}' {QUADLETS}/kube-apiserver.container | tail -n 1)\"; cat {ENCRYPTION_CONFIG} || true")
}

impl NodeKeys {
    /// Reads the file of those control plane nodes for which `asks` holds. Leaves out a node that does not answer, or has no API server yet.
    pub async fn read(plan: &Plan, guest: &dyn Guest, asks: impl Fn(&NodeName) -> bool) -> NodeKeys {
        let read = async |node: &NodeName| {
            let output = run_ok(guest, node, Cmd::new(read_command(), plan.timers.probe_deadline())).await.ok()?;
            Some((node.clone(), output.stdout_text()))
        };
        let nodes: Vec<&NodeName> = plan.control_planes().map(|node| &node.name).filter(|node| asks(node)).collect();
        NodeKeys::parse(join_all(nodes.into_iter().map(read)).await.into_iter().flatten())
    }

    /// Parses each node's output of [`read_command`].
    fn parse(answers: impl Iterator<Item = (NodeName, String)>) -> NodeKeys {
        let mut keys = NodeKeys { configs: BTreeMap::new(), redirected: None };
        for (node, answer) in answers {
            let (path, config) = answer.split_once('\n').unwrap_or_default();
            if !["", ENCRYPTION_CONFIG].contains(&path) {
                keys.redirected = Some((node.clone(), one_line(path)));
            }
            // An API server that needs the file cannot start without it, so an empty one counts, as invalid.
            if !config.is_empty() || path == ENCRYPTION_CONFIG {
                keys.configs.insert(node, Secret::new(config));
            }
        }
        keys
    }

    /// Refuses an API server that reads its keys from another file. We would undo such an edit of its unit, and it could then not
    /// read what it has written meanwhile.
    fn ensure_our_file_is_used(&self) -> Result<(), OpError> {
        let Some((node, path)) = &self.redirected else { return Ok(()) };
        Err(OpError::failed(format!(
            "{node}: the API server takes its encryption keys from {path}, but only {ENCRYPTION_CONFIG} is kept"
        ))
        .reason(Reason::Incompatible)
        .hint(format!(
            "on every control plane node, add its providers to {ENCRYPTION_CONFIG}, and name that file in \
                 {QUADLETS}/kube-apiserver.container again"
        )))
    }

    /// Whether no node has answered.
    pub fn is_empty(&self) -> bool {
        self.configs.is_empty() && self.redirected.is_none()
    }

    /// The configuration that all nodes have. Returns `None` if no node has answered.
    ///
    /// # Errors
    /// `Reason::Unfinished` if the nodes differ, as in the middle of a rotation. `Reason::Damaged` if the file is invalid.
    /// `Reason::Incompatible` if an API server uses another file.
    pub fn common(&self, plan: &Plan) -> Result<Option<&Secret>, OpError> {
        self.ensure_our_file_is_used()?;
        let Some((first, config)) = self.configs.first_key_value() else { return Ok(None) };
        let again = format!("then run: ktcw-vm up -c {}", plan.cluster);
        for (node, own) in &self.configs {
            encryption::check(own.expose()).map_err(|what| {
                OpError::failed(format!("{node}: {ENCRYPTION_CONFIG} is invalid: {what}"))
                    .reason(Reason::Damaged)
                    .hint(format!("correct it, or copy pki/encryption-config.yaml from the cluster's directory, {again}"))
            })?;
        }
        match self.configs.iter().find(|(_, other)| *other != config) {
            None => Ok(Some(config)),
            Some((other, _)) => Err(OpError::failed(format!("{ENCRYPTION_CONFIG} differs between {first} and {other}"))
                .reason(Reason::Unfinished)
                .hint(format!("put the same file, with all keys that are in use, on every control plane node, {again}"))),
        }
    }

    /// The common configuration, if new nodes and backups would get another one.
    pub fn changed(&self, plan: &Plan, keyring: &Keyring) -> Result<Option<&Secret>, OpError> {
        Ok(self.common(plan)?.filter(|config| keyring.item(&PkiItem::EncryptionConfig) != Some(config)))
    }

    /// Stores the common configuration in the cluster's directory, and tells the user if that is a change. The caller must hold the
    /// cluster's lock.
    ///
    /// # Errors
    /// The errors of [`NodeKeys::common`]. `Kind::Failed` if the file cannot be written.
    pub fn adopt(&self, plan: &Plan, keyring: &mut Keyring, note: impl Fn(&str)) -> Result<(), OpError> {
        if let Some(config) = self.changed(plan, keyring).map_err(|error| error.left("No changes were made."))? {
            keyring.adopt_encryption(config.clone())?;
            note(&format!("adopted the encryption keys in {ENCRYPTION_CONFIG}: new nodes and backups will get them too"));
        }
        Ok(())
    }

    /// Checks that the cluster's directory has a copy of the nodes' keys, so that a lost disk or a restore cannot take the only one.
    ///
    /// # Errors
    /// `Kind::Failed` if it has no such copy. Also the errors of [`NodeKeys::common`].
    pub fn ensure_stored(&self, plan: &Plan, keyring: &Keyring) -> Result<(), OpError> {
        match self.common(plan)? {
            Some(config) if keyring.encryption_version(&sha256_hex(config.expose()))?.is_none() => {
                Err(OpError::failed(format!("{ENCRYPTION_CONFIG} was edited, and only the nodes have its keys"))
                    .hint(format!("to adopt them: ktcw-vm up -c {}", plan.cluster)))
            }
            _ => Ok(()),
        }
    }

    /// Checks that every node could decrypt a snapshot of etcd. `sha256` is the digest of the configuration at that time.
    ///
    /// # Errors
    /// `Reason::Incompatible` names the missing keys and the file that has them. `Kind::Failed` if a node has not answered.
    pub fn ensure_can_decrypt(&self, plan: &Plan, keyring: &Keyring, snapshot: &str, sha256: &str) -> Result<(), OpError> {
        let refuse = |message: String| OpError::failed(message).left("No changes were made.");
        self.ensure_our_file_is_used().map_err(|error| error.left("No changes were made."))?;
        let Some((then, path)) = keyring.encryption_version(sha256)? else {
            let message = format!("the cluster's directory no longer has the encryption keys of snapshot {snapshot}");
            return Err(refuse(message).reason(Reason::Incompatible).hint(format!("put pki/earlier-encryption/{sha256} back")));
        };
        for node in plan.control_planes().map(|node| &node.name) {
            let Some(now) = self.configs.get(node) else {
                return Err(refuse(format!("{node}: could not read {ENCRYPTION_CONFIG}"))
                    .hint(format!("ktcw-vm verify -c {}", plan.cluster)));
            };
            let lacking = encryption::unreadable(then.expose(), now.expose());
            if !lacking.is_empty() {
                let message =
                    format!("snapshot {snapshot} may have {}, which {node} can no longer decrypt", lacking.join(" and "));
                return Err(refuse(message).reason(Reason::Incompatible).hint(format!(
                    "add the providers of {} to {ENCRYPTION_CONFIG} on every control plane node, then repeat this command",
                    path.display()
                )));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_model::plan::{Accel, samples};
    use ktcw_pki::Lifetimes;

    #[test]
    fn keys_are_adopted_only_if_all_nodes_have_them_and_an_old_snapshot_then_needs_the_old_ones() {
        let plan = samples::plan("lab", 3, 0, Accel::Tcg);
        let dir = tempfile::tempdir().expect("a directory");
        let pki = dir.path().join("pki");
        let (mut keyring, _) = Keyring::ensure(&pki, &[], &[], jiff::Timestamp::now(), Lifetimes::default()).expect("keys");
        let current = |keyring: &Keyring| keyring.item(&PkiItem::EncryptionConfig).expect("made").expose().to_owned();
        let old = current(&keyring);
        let new = old.replace("key1", "key2");
        let on_nodes = |files: [&str; 3]| {
            NodeKeys::parse((0..).map(NodeName::controller).zip(files.map(|file| format!("{ENCRYPTION_CONFIG}\n{file}"))))
        };
        let before = on_nodes([&old; 3].map(String::as_str));
        let after = on_nodes([&new; 3].map(String::as_str));

        let mut errors = vec![after.ensure_stored(&plan, &keyring).expect_err("only on the nodes")];
        for files in [[&new, &old, old.as_str()], [&new, &new, "a: ["], [&new, "", &new]] {
            errors.push(on_nodes(files).adopt(&plan, &mut keyring, |_| panic!("adopted")).expect_err("refused"));
        }
        let redirected = NodeKeys::parse([(NodeName::controller(0), format!("/etc/kubernetes/enc/enc.yaml\n{old}"))].into_iter());
        errors.push(redirected.ensure_stored(&plan, &keyring).expect_err("another file"));
        before.adopt(&plan, &mut keyring, |_| panic!("nothing has changed")).expect("nothing to do");
        assert_eq!(current(&keyring), old);

        after.adopt(&plan, &mut keyring, |_| ()).expect("adopted");
        assert_eq!(current(&keyring), new);
        after.ensure_stored(&plan, &keyring).expect("stored");
        before.ensure_stored(&plan, &keyring).expect("a restored snapshot has an earlier version");

        before.ensure_can_decrypt(&plan, &keyring, "early", &sha256_hex(&old)).expect("the same keys");
        errors.push(after.ensure_can_decrypt(&plan, &keyring, "early", &sha256_hex(&old)).expect_err("other keys"));
        let texts: Vec<String> = errors.iter().map(OpError::text).collect();
        insta::assert_snapshot!(
            texts.join("\n").replace(&pki.display().to_string(), "[PKI]").replace(&sha256_hex(&old), "[OLD]")
        );
    }
}
