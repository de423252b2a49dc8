//! Deletes snapshots, and warns which ones a node change makes useless.

use crate::context::LockedCluster;
use crate::env::Env;
use crate::error::OpError;
use crate::lab::open as lab;
use crate::preconditions::{self, Command};
use crate::reason::Reason;
use crate::session::Session;
use crate::snapshot::lookup::{context, named};
use crate::snapshot::record::{Name, Record, invalidation_warning};
use crate::snapshot::{etcd, golden_record};
use crate::upgrade::record::Upgrade;
use ktcw_state::ClusterDir;

/// The snapshot of that name, if it has only etcd's data.
pub fn of_etcd(env: &Env, name: &Name) -> Result<Option<etcd::EtcdSnapshot>, OpError> {
    let dir = ClusterDir::open(&env.state_dir, &env.cluster)?;
    let found = etcd::named(&dir, name)?;
    // Refused here already, before waiting for the lock.
    if found.is_some() {
        preconditions::check(Command::RestoreEtcd, &dir)?;
    }
    Ok(found)
}

/// Deletes a snapshot of all machines, or of etcd alone. Returns a message for the user.
pub async fn delete(env: &Env, name: &Name) -> Result<String, OpError> {
    // Unreadable and incomplete snapshots can be deleted too.
    let exists = |dir: &ClusterDir| -> Result<bool, OpError> {
        Ok(dir.load_snapshots::<Record>()?.iter().any(|(known, _)| known == name.as_str()))
    };
    let dir = ClusterDir::open(&env.state_dir, &env.cluster)?;
    let broken = etcd::unreadable(&dir)?.iter().any(|(known, _)| known == name.as_str());
    if broken || etcd::named(&dir, name)?.is_some() {
        return etcd::delete(env, name);
    }
    let wrong = |session: &Session| {
        preconditions::check(Command::DeleteSnapshot, &session.dir)?;
        if Upgrade::unfinished(&session.dir.history()?).is_some_and(|upgrade| upgrade.snapshot().as_ref() == Ok(name)) {
            return Err(OpError::failed(format!("the unfinished upgrade needs snapshot {name} to go back"))
                .reason(Reason::Unfinished)
                .hint(preconditions::unfinished_upgrade_hint(env.cluster.as_str())));
        }
        match exists(&session.dir)? {
            true if lab::needs(&session.dir, name)? => preconditions::check(Command::RestoreSnapshot, &session.dir),
            true => Ok(()),
            false => named(&session.dir, name).map(|_| ()),
        }
    };
    let opened = LockedCluster::new(env, &format!("snapshot delete {name}"), wrong)?;
    let cluster = &opened.session.plan.cluster;
    let (journal, _) = opened.journal("snapshot")?;
    let on_progress = |text: &str| env.status(text);
    let context = context(&opened, &journal, &on_progress);
    crate::snapshot::work::remove_incomplete(&context).await?;
    crate::snapshot::work::remove(&context, name).await.map_err(|error| {
        OpError::from(error)
            .left(format!("Snapshot {name} is partly deleted and cannot be restored."))
            .hint(format!("ktcw-vm snapshot delete {name} -c {cluster} deletes the rest"))
    })?;
    Ok(deleted_message(name, cluster.as_str()))
}

/// Message after a deletion, with the consequence of deleting the golden snapshot.
fn deleted_message(name: &Name, cluster: &str) -> String {
    let deleted = format!("snapshot {name} of cluster {cluster} deleted");
    if name.as_str() != golden_record::NAME {
        return deleted;
    }
    format!("{deleted}; ktcw-vm down --keep-golden -c {cluster} needs a new one, which the next ktcw-vm up -c {cluster} saves")
}

/// Warning about snapshots that adding or removing a node makes useless. `renewed`: the golden snapshot is saved again afterwards.
pub fn node_change_warning(dir: &ClusterDir, renewed: bool) -> Result<Option<String>, OpError> {
    let records: Vec<Record> = dir.load_snapshots()?.into_iter().filter_map(|(_, record)| record.ok()).collect();
    Ok(invalidation_warning(&records, renewed.then_some(golden_record::NAME)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deleting_the_golden_snapshot_says_what_needs_a_new_one() {
        let message = |name| deleted_message(&Name::parse(name).expect("a name"), "lab");
        insta::assert_snapshot!(["one", "golden"].map(message).join("\n"));
    }
}
