//! Saves, restores and deletes snapshots of the VMs.

use super::VmTestbed;
use crate::explain::explain;
use crate::run::options::RunError;
use crate::testbed::{AfterRestore, Restorable, Snapshot, SnapshotStore};
use futures::future::try_join_all;
use ktcw_adapters::ssh::{Cmd, run_ok};
use ktcw_engine::cluster::locked::or_interrupted;
use ktcw_engine::error::OpError;
use ktcw_engine::error::reason::Reason;
use ktcw_engine::records::snapshot::{Keeper, Name, SnapshotRecord};
use ktcw_engine::snapshot::restore::{Verification, may_restore, restore_record};
use ktcw_engine::snapshot::save::{SaveRequest, save_opened};
use ktcw_engine::snapshot::{self, lookup, unsaved_work};
use ktcw_fault::model::injector::{Injector as _, RepairScope};
use std::time::Duration;

/// How long a node may take to write its cache to its disks.
const SYNC_TIMEOUT: Duration = Duration::from_secs(120);

impl From<SnapshotRecord> for Snapshot {
    fn from(record: SnapshotRecord) -> Snapshot {
        let keeper = if record.is_ours() { Keeper::Program } else { Keeper::User };
        Snapshot { name: record.name, note: record.note, taken: record.taken, keeper }
    }
}

impl SnapshotStore for VmTestbed<'_> {
    fn find(&self, name: &Name) -> Result<Option<Snapshot>, OpError> {
        match lookup::named(&self.cluster.session.dir, name) {
            Err(error) if error.reason == Some(Reason::NotFound) => Ok(None),
            found => Ok(Some(found?.into())),
        }
    }

    fn list(&self) -> Result<Vec<Snapshot>, OpError> {
        let records = self.cluster.session.dir.load_snapshots::<SnapshotRecord>()?;
        Ok(records.into_iter().filter_map(|(_, record)| record.ok()).map(Snapshot::from).collect())
    }

    fn free_name(&self, wanted: &str) -> Result<Name, OpError> {
        lookup::free_name(&self.cluster.session.dir, wanted)
    }

    fn is_latest(&self, name: &Name) -> Result<bool, OpError> {
        Ok(self.cluster.session.dir.current_snapshot()?.is_some_and(|current| current == name.as_str()))
    }

    async fn prepare_start(&self) -> Result<(), OpError> {
        let session = &self.cluster.session;
        let context = self.context()?;
        let leftovers =
            context.vms.leftovers(&RepairScope::AllNodes).await.map_err(|error| explain(&context.plan, error.into()))?;
        if let Some(leftover) = leftovers.first() {
            return Err(explain(&context.plan, RunError::Leftovers(leftover.to_string())));
        }
        // Each run begins with a flush, which would otherwise write the whole installation again.
        let guests = session.guests()?;
        try_join_all(session.plan.kubelets().map(|node| run_ok(&*guests, &node.name, Cmd::new("sync", SYNC_TIMEOUT)))).await?;
        Ok(())
    }

    async fn save(&self, request: &SaveRequest) -> Result<(), OpError> {
        Box::pin(save_opened(&self.cluster, request)).await.map(drop)
    }

    async fn check_restore(&self, name: &Name) -> Result<Restorable, OpError> {
        let record = may_restore(&self.cluster, name).await?;
        let plan = &self.cluster.session.plan;
        Ok(Restorable { taken: record.taken, undoes_upgrade: record.restored_plan(plan) != **plan })
    }

    async fn restore(&self, name: &Name) -> Result<AfterRestore, OpError> {
        let record = lookup::named(&self.cluster.session.dir, name)?;
        let restored = Box::pin(restore_record(&self.cluster, record, Verification::Skip)).await?;
        Ok(if restored.is_healthy() { AfterRestore::Healthy } else { AfterRestore::Unhealthy(restored.lines()) })
    }

    async fn delete(&self, name: &Name) -> Result<(), OpError> {
        let (journal, _) = self.cluster.journal("snapshot")?;
        Ok(snapshot::remove_if_ours(&lookup::context(&self.cluster, &journal, &|_| ()), name).await?)
    }

    async fn unsaved_work(&self) -> Result<Option<String>, OpError> {
        let finding = unsaved_work::find(&self.cluster.session);
        Ok(or_interrupted(&self.cluster.stop, "No changes were made.", finding).await?.map(|work| work.to_string()))
    }

    async fn record_no_unsaved_work(&self, origin: &Name) {
        if let Ok(record) = lookup::named(&self.cluster.session.dir, origin) {
            Box::pin(unsaved_work::record_none(&self.cluster, &record)).await;
        }
    }
}
