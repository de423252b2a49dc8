//! Lists all snapshots of a cluster, with the reason if one cannot be restored now.

use ktcw_adapters::libvirt::blocking;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::power::Vms;
use ktcw_engine::records::etcd_snapshot;
use ktcw_engine::records::snapshot::{Compatibility, Name, SnapshotRecord, State, listed};
use ktcw_engine::snapshot::parts::{self, Parts};
use ktcw_state::ClusterDir;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A cluster's snapshots of both kinds.
pub struct Listing {
    /// Snapshots of all VMs, including incomplete ones.
    pub records: Vec<SnapshotRecord>,
    /// Snapshots of etcd's data alone.
    pub etcd_snapshots: Vec<etcd_snapshot::EtcdSnapshot>,
    /// The name of the snapshot that was saved or restored last.
    pub current: Option<String>,
    /// Why a snapshot cannot be restored now. The map is empty if libvirt does not answer.
    pub obstacles: BTreeMap<Name, String>,
    /// Records that cannot be read, with the reason.
    pub unreadable: Vec<(String, String)>,
}

/// Reads the records, and asks libvirt whether the snapshots of VMs can be restored. Needs no lock.
///
/// # Errors
/// `Reason::NotFound` if the cluster does not exist, `Kind::Failed` if its directory cannot be read. A damaged record of a snapshot goes
/// into [`Listing::unreadable`].
pub async fn list(env: &Env) -> Result<Listing, OpError> {
    let dir = ClusterDir::open(&env.state_dir, &env.cluster)?;
    let mut records = Vec::new();
    let mut unreadable = Vec::new();
    for (name, record) in dir.load_snapshots::<SnapshotRecord>()? {
        match record {
            Ok(record) => records.push(record),
            Err(error) => unreadable.push((name, error.to_string())),
        }
    }
    unreadable.extend(etcd_snapshot::unreadable(&dir)?);
    let obstacles = obstacles(env, &dir, &records).await;
    Ok(Listing { records, etcd_snapshots: etcd_snapshot::all(&dir)?, current: dir.current_snapshot()?, obstacles, unreadable })
}

/// Why snapshots cannot be restored now. Empty if libvirt does not answer.
async fn obstacles(env: &Env, dir: &ClusterDir, records: &[SnapshotRecord]) -> BTreeMap<Name, String> {
    let complete: Vec<&SnapshotRecord> = records.iter().filter(|record| record.state == State::Complete).collect();
    if complete.is_empty() {
        return BTreeMap::new();
    }
    let (Ok(Some(plan)), Ok(host)) = (dir.load_plan(), env.connect_to(dir)) else { return BTreeMap::new() };
    let vms = Vms { plan: Arc::new(plan), host: host.clone(), owner: dir.owner() };
    let (Ok(facts), Ok(parts)) = (blocking(move || host.facts()).await, parts::parts(&vms).await) else {
        return BTreeMap::new();
    };
    let mut obstacles = BTreeMap::new();
    for record in complete {
        let now = Compatibility::of(&record.restored_plan(&vms.plan), &facts);
        if let Some(why) = obstacle(record, &now, &parts) {
            obstacles.insert(record.name.clone(), why);
        }
    }
    obstacles
}

/// Why a complete snapshot cannot be restored, or `None` if it can.
fn obstacle(record: &SnapshotRecord, now: &Compatibility, parts: &Parts) -> Option<String> {
    let mut reasons = record.fits.differs(now);
    let missing = parts.missing(&record.name);
    if reasons.is_empty() && !missing.is_empty() {
        reasons.push(format!("it does not include the current VM of {}", listed(&missing)));
    }
    (!reasons.is_empty()).then(|| format!("cannot be restored: {}", reasons.join("; ")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::Timestamp;

    #[test]
    fn the_list_says_why_a_snapshot_cannot_be_restored() {
        let node = |n| ktcw_model::spec::NodeName::worker(n);
        let fits = |nodes: &[u8]| Compatibility {
            versions: Default::default(),
            plan_sha256: format!("{nodes:?}"),
            image_key: "a".to_owned(),
            kernel_sha256: "b".to_owned(),
            qemu_version: "10.0.2".to_owned(),
            nodes: nodes.iter().map(|n| node(*n)).collect(),
            time_dilation: Default::default(),
            qemu_of_hosts: Default::default(),
        };
        let name = Name::parse("one").expect("a name");
        let record = SnapshotRecord::begun(name, fits(&[0, 1]), BTreeMap::new(), Timestamp::now());
        let kept = |one: &[&str]| -> Parts {
            [(node(0), &["one"][..]), (node(1), one)]
                .into_iter()
                .map(|(node, names)| (node, names.iter().map(|&name| name.to_owned()).collect()))
                .collect()
        };
        let message = |now: &[u8], one: &[&str]| obstacle(&record, &fits(now), &kept(one));
        assert_eq!(message(&[0, 1], &["one", "two"]), None);
        insta::assert_snapshot!(
            [message(&[0, 1], &["two"]), message(&[0], &["one"])].map(|obstacle| obstacle.expect("an obstacle")).join("\n")
        );
    }
}
