//! `ktcw-vm snapshot delete`.

use crate::state::snapshot::etcd_only;
use ktcw_engine::cluster::locked::LockedCluster;
use ktcw_engine::cluster::preconditions::{self, Command};
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::error::reason::Reason;
use ktcw_engine::records::lab;
use ktcw_engine::records::snapshot::{Name, SnapshotRecord};
use ktcw_engine::records::upgrade::Upgrade;
use ktcw_engine::records::{etcd_snapshot, golden_record};
use ktcw_engine::snapshot::lookup::{context, named};
use ktcw_engine::snapshot::vms::{self, remove_incomplete};
use ktcw_state::ClusterDir;

/// Deletes a snapshot of all VMs, or of etcd alone. Returns a message for the user.
///
/// # Errors
/// `Reason::NotFound` for an unknown snapshot, `Reason::Unfinished` or `Reason::LabOpen` if an upgrade, a restore or a lab needs it. If
/// libvirt fails, the snapshot may be partly deleted, and another call deletes the rest. See also the [common errors](crate#errors).
pub async fn delete(env: &Env, name: &Name) -> Result<String, OpError> {
    let dir = ClusterDir::open(&env.state_dir, &env.cluster)?;
    let is_unreadable_etcd_snapshot = etcd_snapshot::unreadable(&dir)?.iter().any(|(known, _)| known == name.as_str());
    if is_unreadable_etcd_snapshot || etcd_snapshot::named(&dir, name)?.is_some() {
        return etcd_only::delete(env, name);
    }
    let opened =
        LockedCluster::new(env, &format!("snapshot delete {name}"), |session| ensure_deletable(env, &session.dir, name))?;
    let cluster = &opened.session.plan.cluster;
    let (journal, _) = opened.journal("snapshot")?;
    let on_progress = |text: &str| env.status(text);
    let context = context(&opened, &journal, &on_progress);
    remove_incomplete(&context).await?;
    vms::remove(&context, name).await.map_err(|error| {
        OpError::from(error)
            .left(format!("Snapshot {name} is partly deleted and cannot be restored."))
            .hint(format!("ktcw-vm snapshot delete {name} -c {cluster} deletes the rest"))
    })?;
    Ok(deleted_message(name, cluster.as_str()))
}

/// Refuses a snapshot of all VMs that does not exist, or that an upgrade or a lab needs. An unreadable or incomplete one can be deleted.
fn ensure_deletable(env: &Env, dir: &ClusterDir, name: &Name) -> Result<(), OpError> {
    preconditions::check(Command::DeleteSnapshot, dir)?;
    if Upgrade::unfinished(&dir.history()?).is_some_and(|upgrade| upgrade.snapshot().as_ref() == Ok(name)) {
        return Err(OpError::failed(format!("the unfinished upgrade needs snapshot {name} to go back"))
            .reason(Reason::Unfinished)
            .hint(preconditions::unfinished_upgrade_hint(env.cluster.as_str())));
    }
    let exists = dir.load_snapshots::<SnapshotRecord>()?.iter().any(|(known, _)| known == name.as_str());
    if !exists {
        // The lookup has the usual error for an unknown name.
        return named(dir, name).map(drop);
    }
    if lab::needs(dir, name)? {
        // An open lab forbids a restore, and that refusal explains how to close the lab.
        preconditions::check(Command::RestoreSnapshot, dir)?;
    }
    Ok(())
}

/// The message after a deletion, with the consequence of deleting the golden snapshot.
fn deleted_message(name: &Name, cluster: &str) -> String {
    let deleted = format!("snapshot {name} of cluster {cluster} deleted");
    if name.as_str() != golden_record::NAME {
        return deleted;
    }
    format!("{deleted}; ktcw-vm down --keep-golden -c {cluster} needs a new one, which the next ktcw-vm up -c {cluster} saves")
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
