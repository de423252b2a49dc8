//! `fill-quota`: etcd gets a small quota, and its database is filled until it raises the alarm NOSPACE.

use super::only;
use crate::etcd::{EtcdCluster, FILL_KEYS, await_healthy, has_alarm, link, list_alarms, recovery_timeout, statuses, until};
use crate::kinds::{FaultKind, Scene};
use crate::model::act::Act;
use crate::model::claim::Claim;
use crate::model::error::FaultError;
use crate::model::fault::{Fault, MAX_ROOM_MIB};
use crate::model::profile::Profile;
use crate::model::script::Script;
use crate::model::target::{FaultTarget, NoTarget};
use crate::vms::{OVERRIDE, override_unit};
use etcd_client::{AlarmAction, AlarmType, CompactionOptions, DeleteOptions};
use ktcw_model::wait::Readiness;

/// The size of each value that fills the database. etcd refuses requests above 1.5 MiB.
const FILL_BYTES: usize = 1 << 20;

/// A number of such values that exceeds every quota (8 GiB).
const MAX_FILLS: usize = 8192;
/// The maximum size of etcd's old write-ahead log: five files of 64 MiB.
const OLD_LOG_MIB: u32 = 320;

pub(super) struct FillQuota {
    pub room_mib: u32,
}

impl FaultKind for FillQuota {
    fn problems(&self) -> Vec<String> {
        let why = match self.room_mib {
            0 => "leaves no space to fill",
            1..=MAX_ROOM_MIB => return Vec::new(),
            _ => "may fill a member's disk completely, and etcd cannot recover from that",
        };
        vec![format!("fault.room_mib: {} {why}; accepted: 1 to {MAX_ROOM_MIB}", self.room_mib)]
    }

    fn accepts(&self, target: &FaultTarget) -> Result<(), FaultError> {
        only(target, "the quota is set on all members", &[FaultTarget::AllMembers])
    }

    fn needs_etcd(&self) -> bool {
        true
    }

    fn profile(&self) -> Option<Profile> {
        None
    }

    fn script(&self, scene: &Scene) -> Script {
        Script {
            prepare: set_quota_in_turn(scene, Some(self.room_mib)),
            tidy: set_quota_in_turn(scene, None),
            ..Script::new(vec![Act::Fill], vec![Claim::Alarm { name: "NOSPACE".to_owned() }], vec![Act::FreeSpace])
        }
    }
}

/// The acts that restart one member after another with this quota, or with the normal one.
fn set_quota_in_turn(scene: &Scene, mib: Option<u32>) -> Vec<Act> {
    scene.each_node(|node| [Act::Quota { node, mib }, Act::AwaitHealthy]).concat()
}

/// Checks that `fill-quota` cannot fill the members' disks completely, because etcd could not be repaired after that. `bytes` is
/// the current database size, `quota_mib` the normal quota, which depends on the size of the disk.
///
/// # Errors
/// [`NoTarget::InsufficientSpace`], with the largest `room_mib` that would fit. Other faults always pass.
pub fn ensure_fill_fits(name: &str, fault: &Fault, bytes: i64, quota_mib: u32) -> Result<(), NoTarget> {
    let Fault::FillQuota { room_mib: room } = *fault else { return Ok(()) };
    let Fault::FillQuota { room_mib: raised } = fault.for_database_size(bytes) else { return Ok(()) };
    // Everything written is also in the write-ahead log, and there are too few writes for etcd to clean it up. Free space inside
    // the database is filled too, so its whole size counts.
    let available = quota_mib.saturating_sub(OLD_LOG_MIB) / 2;
    if raised <= available {
        return Ok(());
    }
    let held = raised.saturating_sub(room);
    Err(NoTarget::InsufficientSpace { drill: name.to_owned(), room, held, max_addable: available.saturating_sub(held) })
}

/// The script that restarts etcd with a quota of `mib`. With `None`, it restores the normal quota if a fault has changed it.
pub(crate) fn quota(mib: Option<u32>) -> String {
    let definition = match mib {
        Some(mib) => override_unit(&format!("s/--quota-backend-bytes=[0-9]+/--quota-backend-bytes={}/", u64::from(mib) << 20)),
        None => format!("[ -e {OVERRIDE} ] || exit 0\nrm -f {OVERRIDE}\nsystemctl daemon-reload\n"),
    };
    format!("{definition}systemctl stop etcd.service\nsystemctl start --no-block etcd.service\n")
}

/// Writes until etcd refuses, and waits until all members report the alarm.
pub(crate) async fn fill(etcd_cluster: &EtcdCluster) -> Result<(), FaultError> {
    write_until_refused(etcd_cluster).await?;
    until("every etcd member to report the NOSPACE alarm", recovery_timeout(etcd_cluster), || async {
        let statuses = statuses(etcd_cluster).await;
        let alarmed = statuses.iter().flatten().filter(|status| has_alarm(&status.errors, "NOSPACE")).count();
        if alarmed == etcd_cluster.members.len() {
            Readiness::Ready(())
        } else {
            Readiness::NotYet(format!("{alarmed} members report it"))
        }
    })
    .await
}

/// Writes values of 1 MiB until etcd says that its quota is reached.
async fn write_until_refused(etcd_cluster: &EtcdCluster) -> Result<(), FaultError> {
    let link = link(etcd_cluster, 0)?;
    for written in 0..MAX_FILLS {
        let key = format!("{FILL_KEYS}{written}");
        let value = vec![b'x'; FILL_BYTES];
        match link.ask(etcd_cluster.ask_timeout() * 5, |mut client| async move { client.put(key, value, None).await }).await {
            Ok(_) => (),
            Err(error) if error.is_quota_reached() => return Ok(()),
            Err(error) => return Err(FaultError::unhealthy(format!("after {written} MiB: {error}"))),
        }
    }
    Err(FaultError::ours(format!("etcd accepted {MAX_FILLS} MiB without reaching its quota")))
}

/// Repairs a full quota as etcd's documentation prescribes: deletes the filler keys, compacts the history, defragments each member to
/// shrink its file, and clears the NOSPACE alarms. It is safe to repeat. The compaction drops Kubernetes' history too.
pub(crate) async fn free_space(etcd_cluster: &EtcdCluster) -> Result<(), FaultError> {
    // After an interrupted run a member may still be starting.
    await_healthy(etcd_cluster, recovery_timeout(etcd_cluster)).await?;
    let first = link(etcd_cluster, 0)?;
    let deadline = etcd_cluster.ask_timeout() * 5;
    let deleted = first
        .ask(deadline, |mut client| async move { client.delete(FILL_KEYS, Some(DeleteOptions::new().with_prefix())).await })
        .await
        .map_err(FaultError::unhealthy)?;
    let revision = deleted.header().map_or(0, |header| header.revision());
    // A physical compaction returns only when it has finished. An earlier defragmentation would copy the old data.
    let physical = Some(CompactionOptions::new().with_physical());
    let compacted = first.ask(deadline, |mut client| async move { client.compact(revision, physical).await }).await;
    match compacted {
        Ok(_) => (),
        // An earlier repair has already compacted.
        Err(error) if error.is_compacted() => (),
        Err(error) => return Err(FaultError::unhealthy(error)),
    }
    for i in 0..etcd_cluster.members.len() {
        let link = link(etcd_cluster, i)?;
        link.ask(deadline * 2, |mut client| async move { client.defragment().await }).await.map_err(FaultError::unhealthy)?;
    }
    for (member, _) in list_alarms(etcd_cluster).await? {
        first
            .ask(deadline, |mut client| async move {
                let mut options = etcd_client::AlarmOptions::new();
                options.with_member(member.0);
                client.alarm(AlarmAction::Deactivate, AlarmType::Nospace, Some(options)).await
            })
            .await
            .map_err(FaultError::unhealthy)?;
    }
    Ok(())
}
