//! The keys that encrypt Secrets in etcd. Users rotate them on the nodes, as Kubernetes' documentation describes, and a snapshot takes
//! them back in time together with etcd's data. So the nodes decide, and the cluster's directory follows them.

use crate::error::OpError;
use crate::error::reason::Reason;
use futures::future::join_all;
use ktcw_clients::ssh::{Cmd, Guest, run_ok};
use ktcw_model::digest::sha256_hex;
use ktcw_model::plan::{ENCRYPTION_CONFIG, PkiItem, Plan};
use ktcw_model::secret::Secret;
use ktcw_model::spec::NodeName;
use ktcw_pki::{Keyring, encryption};
use std::collections::BTreeMap;

/// The encryption configuration of each control plane node that has answered.
pub struct NodeKeys(BTreeMap<NodeName, Secret>);

impl NodeKeys {
    /// Reads the file of those control plane nodes for which `asks` holds. Leaves out a node that does not answer or has no such file.
    pub async fn read(plan: &Plan, guest: &dyn Guest, asks: impl Fn(&NodeName) -> bool) -> NodeKeys {
        let read = async |node: &NodeName| {
            let output =
                run_ok(guest, node, Cmd::new(format!("cat {ENCRYPTION_CONFIG}"), plan.timers.probe_deadline())).await.ok()?;
            (!output.stdout.is_empty()).then(|| (node.clone(), Secret::new(output.stdout_text())))
        };
        let nodes: Vec<&NodeName> = plan.control_planes().map(|node| &node.name).filter(|node| asks(node)).collect();
        NodeKeys(join_all(nodes.into_iter().map(read)).await.into_iter().flatten().collect())
    }

    /// Whether no node has answered.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The configuration that all nodes have. `None`: no node has answered.
    ///
    /// # Errors
    /// `Reason::Unfinished` if the nodes differ, as in the middle of a rotation. `Reason::Damaged` if the file is invalid.
    pub fn common(&self, plan: &Plan) -> Result<Option<&Secret>, OpError> {
        let Some((first, config)) = self.0.first_key_value() else { return Ok(None) };
        let again = format!("then run: ktcw-vm up -c {}", plan.cluster);
        for (node, own) in &self.0 {
            encryption::check(own.expose()).map_err(|what| {
                OpError::failed(format!("{node}: {ENCRYPTION_CONFIG} is invalid: {what}"))
                    .reason(Reason::Damaged)
                    .hint(format!("correct it, {again}"))
            })?;
        }
        match self.0.iter().find(|(_, other)| *other != config) {
            None => Ok(Some(config)),
            Some((other, _)) => Err(OpError::failed(format!("{ENCRYPTION_CONFIG} differs between {first} and {other}"))
                .reason(Reason::Unfinished)
                .hint(format!("put the same file, with all keys that are in use, on every control plane node, {again}"))),
        }
    }

    /// The common configuration, if new nodes and backups would get another one.
    ///
    /// # Errors
    /// Those of [`NodeKeys::common`].
    pub fn changed(&self, plan: &Plan, keyring: &Keyring) -> Result<Option<&Secret>, OpError> {
        Ok(self.common(plan)?.filter(|config| keyring.item(&PkiItem::EncryptionConfig) != Some(config)))
    }

    /// Stores the common configuration in the cluster's directory, and tells the user if that is a change. The caller must hold the
    /// cluster's lock.
    ///
    /// # Errors
    /// Those of [`NodeKeys::common`]. `Kind::Failed` if the file cannot be written.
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
    /// If it has none, and those of [`NodeKeys::common`].
    pub fn ensure_stored(&self, plan: &Plan, keyring: &Keyring) -> Result<(), OpError> {
        match self.common(plan)? {
            Some(config) if keyring.encryption_version(&sha256_hex(config.expose()))?.is_none() => {
                Err(OpError::failed(format!("{ENCRYPTION_CONFIG} was edited, and only the nodes have its keys"))
                    .hint(format!("to adopt them: ktcw-vm up -c {}", plan.cluster)))
            }
            _ => Ok(()),
        }
    }

    /// Checks that every node could decrypt a snapshot of etcd. `sha256`: of the configuration at the time of the snapshot.
    ///
    /// # Errors
    /// `Reason::Incompatible` names the missing keys and the file that has them. `Kind::Failed` if a node has not answered.
    pub fn ensure_can_decrypt(&self, plan: &Plan, keyring: &Keyring, snapshot: &str, sha256: &str) -> Result<(), OpError> {
        let refuse = |message: String| OpError::failed(message).left("No changes were made.");
        let Some((then, path)) = keyring.encryption_version(sha256)? else {
            let message = format!("the cluster's directory no longer has the encryption keys of snapshot {snapshot}");
            return Err(refuse(message).reason(Reason::Incompatible));
        };
        for node in plan.control_planes().map(|node| &node.name) {
            let Some(now) = self.0.get(node) else {
                return Err(refuse(format!("{node}: could not read {ENCRYPTION_CONFIG}"))
                    .hint(format!("ktcw-vm verify -c {}", plan.cluster)));
            };
            let lacking = encryption::unreadable(then.expose(), now.expose());
            if !lacking.is_empty() {
                let message = format!("snapshot {snapshot} has {}, which {node} can no longer decrypt", lacking.join(" and "));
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
        let (plan, dir) = (samples::plan("lab", 3, 0, Accel::Tcg), tempfile::tempdir().expect("a directory"));
        let pki = dir.path().join("pki");
        let (mut keyring, _) = Keyring::ensure(&pki, &[], &[], jiff::Timestamp::now(), Lifetimes::default()).expect("keys");
        let current = |keyring: &Keyring| keyring.item(&PkiItem::EncryptionConfig).expect("made").expose().to_owned();
        let old = current(&keyring);
        let new = old.replace("key1", "key2");
        let on_nodes = |files: [&str; 3]| NodeKeys((0..).map(NodeName::controller).zip(files.map(Secret::new)).collect());
        let (before, after) = (on_nodes([&old; 3].map(String::as_str)), on_nodes([&new; 3].map(String::as_str)));

        let mut errors = vec![after.ensure_stored(&plan, &keyring).expect_err("only on the nodes")];
        for files in [[&new, &old, old.as_str()], [&new, &new, "a: ["]] {
            errors.push(on_nodes(files).adopt(&plan, &mut keyring, |_| panic!("adopted")).expect_err("refused"));
        }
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
