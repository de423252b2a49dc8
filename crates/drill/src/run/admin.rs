//! Performs acts on etcd itself, such as moving the leader or replacing a member. Passes acts on VMs and processes to the
//! injector.

use crate::model::drill::Process;
use crate::model::injector::{InjectError, Injector};
use crate::model::record::has_alarm;
use crate::model::script_actions::Act;
use crate::model::target::leader_among;
use crate::run::etcd::{EtcdCluster, disagreement, statuses};
use etcd_client::{AlarmAction, AlarmType, CompactionOptions, DeleteOptions, MemberAddOptions};
use ktcw_clients::etcd::link::{EtcdError, Link};
use ktcw_clients::etcd::{Id, Member};
use ktcw_model::cluster_time::{self, sleep};
use ktcw_model::spec::NodeName;
use ktcw_model::wait::{self, Readiness};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::fs::File;
use tokio::io::AsyncWriteExt;

/// Prefix of the keys written to exhaust the quota.
pub const FILL_KEYS: &str = "/ktcw/fill/";
/// Size of each of those values. etcd refuses requests above 1.5 MiB.
const FILL_BYTES: usize = 1 << 20;
/// Number of values that exceeds every quota (8 GiB).
const MAX_FILLS: usize = 8192;

/// Performs one act.
pub async fn perform(etcd_cluster: &EtcdCluster, injector: &dyn Injector, act: &Act) -> Result<(), InjectError> {
    let failed = |reason: String| InjectError::Act { act: act.to_string(), reason };
    let cluster = |reason: String| InjectError::Cluster { act: act.to_string(), reason };
    match act {
        Act::MoveLeader { from, to } => move_leader(etcd_cluster, from, to).await.map_err(failed),
        Act::RemoveMember { node } => remove_member(etcd_cluster, node).await.map_err(failed),
        Act::Rejoin { node } => rejoin(etcd_cluster, injector, node).await.map_err(failed),
        Act::Fill => fill(etcd_cluster).await.map_err(failed),
        Act::FreeSpace => free_space(etcd_cluster).await.map_err(failed),
        Act::SaveSnapshot { snapshot } => save_snapshot(etcd_cluster, snapshot).await.map_err(failed),
        Act::Flap { times } => flap(etcd_cluster, injector, *times, cluster).await,
        Act::AwaitHealthy => await_healthy(etcd_cluster, recovery_timeout(etcd_cluster)).await.map_err(cluster),
        Act::Rest { ms } => {
            sleep(Duration::from_millis(u64::from(*ms))).await;
            Ok(())
        }
        _ => injector.perform(act).await,
    }
}

/// How long a member may take to recover: a boot, or 20 election timeouts if that is longer.
pub fn recovery_timeout(etcd_cluster: &EtcdCluster) -> Duration {
    let timing = &etcd_cluster.environment.timing;
    Duration::from_millis(timing.boot_ms).max(timing.election() * 20)
}

/// Waits until every member follows one leader.
pub async fn await_healthy(etcd_cluster: &EtcdCluster, deadline: Duration) -> Result<(), String> {
    let probe = || async {
        match disagreement(etcd_cluster, &statuses(etcd_cluster).await) {
            None => Readiness::Ready(()),
            Some(why) => Readiness::NotYet(why),
        }
    };
    wait::until("all etcd members to follow one leader", deadline, Duration::from_millis(100), |_| (), probe)
        .await
        .map_err(|error| error.to_string())
}

fn index(etcd_cluster: &EtcdCluster, node: &NodeName) -> Result<usize, String> {
    etcd_cluster.members.iter().position(|member| member.node == *node).ok_or_else(|| format!("{node} is not an etcd member"))
}

fn link(etcd_cluster: &EtcdCluster, member: usize) -> Result<Arc<Link>, String> {
    etcd_cluster.link(member).ok_or_else(|| format!("there is no member {member}"))
}

async fn move_leader(etcd_cluster: &EtcdCluster, from: &NodeName, to: &NodeName) -> Result<(), String> {
    let (from, to) = (link(etcd_cluster, index(etcd_cluster, from)?)?, link(etcd_cluster, index(etcd_cluster, to)?)?);
    let to = to.status(etcd_cluster.ask_timeout()).await.map_err(|error| error.to_string())?.id;
    let asked = from.ask(etcd_cluster.ask_timeout(), |mut client| async move { client.move_leader(to.0).await }).await;
    asked.map(|_| ()).map_err(|error| error.to_string())
}

/// Connects to a member other than `node` that has a leader.
async fn healthy_peer(etcd_cluster: &EtcdCluster, node: &NodeName) -> Result<Arc<Link>, String> {
    let mut last = "there is no other member".to_owned();
    for (i, member) in etcd_cluster.members.iter().enumerate().filter(|(_, member)| member.node != *node) {
        let link = link(etcd_cluster, i)?;
        match link.status(etcd_cluster.ask_timeout()).await {
            Ok(status) if status.leader != Id(0) => return Ok(link),
            Ok(_) => last = format!("{} has no leader", member.node),
            Err(error) => last = format!("{}: {error}", member.node),
        }
    }
    Err(last)
}

/// The entry of a node in the member list. Matches the peer URL, because the name is empty before a member's first start.
async fn find_member(etcd_cluster: &EtcdCluster, link: &Link, node: &NodeName) -> Result<Option<Member>, String> {
    let url = &etcd_cluster.members.get(index(etcd_cluster, node)?).ok_or("no such member")?.peer_url;
    let list = link.members(etcd_cluster.ask_timeout()).await.map_err(|error| error.to_string())?;
    Ok(list.into_iter().find(|member| member.peer_urls.contains(url)))
}

async fn remove_member(etcd_cluster: &EtcdCluster, node: &NodeName) -> Result<(), String> {
    // With one of three members down, etcd refuses the removal until the others have been connected for 5 s.
    let probe = || async {
        let removed = async {
            let healthy_peer = healthy_peer(etcd_cluster, node).await?;
            let Some(member) = find_member(etcd_cluster, &healthy_peer, node).await? else { return Ok(()) };
            let asked = healthy_peer
                .ask(etcd_cluster.ask_timeout(), |mut client| async move { client.member_remove(member.id.0).await })
                .await;
            asked.map(|_| ()).map_err(|error| error.to_string())
        };
        match removed.await {
            Ok(()) => Readiness::Ready(()),
            Err::<(), String>(why) => Readiness::NotYet(why),
        }
    };
    until("the etcd member to be removed", recovery_timeout(etcd_cluster), probe).await
}

async fn until<F, Fut>(what: &str, deadline: Duration, probe: F) -> Result<(), String>
where
    F: FnMut() -> Fut,
    Fut: Future<Output = Readiness<()>>,
{
    wait::until(what, deadline, Duration::from_millis(200), |_| (), probe).await.map_err(|error| error.to_string())
}

/// Brings a node back as a voting member, whether it is absent, added, started or a learner.
async fn rejoin(etcd_cluster: &EtcdCluster, injector: &dyn Injector, node: &NodeName) -> Result<(), String> {
    let url = etcd_cluster.members.get(index(etcd_cluster, node)?).ok_or("no such member")?.peer_url.clone();
    let probe = || async {
        match rejoin_once(etcd_cluster, injector, node, &url).await {
            Ok(None) => Readiness::Ready(()),
            Ok(Some(now)) | Err(now) => Readiness::NotYet(now),
        }
    };
    until("the etcd member to become a voting member", recovery_timeout(etcd_cluster), probe).await
}

/// Performs the next step and returns its name, or `None` when finished.
async fn rejoin_once(
    etcd_cluster: &EtcdCluster,
    injector: &dyn Injector,
    node: &NodeName,
    url: &str,
) -> Result<Option<String>, String> {
    let inject = |error: InjectError| error.to_string();
    let ask = |error: EtcdError| error.to_string();
    let healthy_peer = healthy_peer(etcd_cluster, node).await?;
    match find_member(etcd_cluster, &healthy_peer, node).await? {
        None => {
            let options = MemberAddOptions::new().with_is_learner();
            let deadline = etcd_cluster.ask_timeout();
            healthy_peer
                .ask(deadline, |mut client| async move { client.member_add([url], Some(options)).await })
                .await
                .map_err(ask)?;
            // The data on its disk belongs to the removed member.
            injector.perform(&Act::Down { node: node.clone(), process: Process::Etcd, graceful: false }).await.map_err(inject)?;
            injector.perform(&Act::Wipe { node: node.clone() }).await.map_err(inject)?;
            injector.perform(&Act::StartJoining { node: node.clone() }).await.map_err(inject)?;
            let started = until("the new etcd member to start", recovery_timeout(etcd_cluster) / 2, || async {
                match find_member(etcd_cluster, &healthy_peer, node).await {
                    Ok(Some(member)) if !member.name.is_empty() => Readiness::Ready(()),
                    Ok(_) => Readiness::NotYet("it has not published its name".to_owned()),
                    Err(error) => Readiness::NotYet(error),
                }
            });
            started.await?;
            Ok(Some("started".to_owned()))
        }
        // An earlier attempt was interrupted. The disk may hold the removed member's data, or entries that the new member has already
        // acknowledged. Raft does not allow a member to forget those, so start again with a new member ID.
        Some(member) if member.name.is_empty() => remove_member(etcd_cluster, node).await.map(|()| Some("removed".to_owned())),
        Some(member) if member.learner => {
            let deadline = etcd_cluster.ask_timeout();
            healthy_peer
                .ask(deadline, |mut client| async move { client.member_promote(member.id.0).await })
                .await
                .map_err(ask)?;
            Ok(Some("promoted".to_owned()))
        }
        Some(_) => {
            injector.perform(&Act::Start { node: node.clone(), process: Process::Etcd }).await.map_err(inject)?;
            Ok(None)
        }
    }
}

/// Writes until etcd refuses, and waits until all members report the alarm.
async fn fill(etcd_cluster: &EtcdCluster) -> Result<(), String> {
    let link = link(etcd_cluster, 0)?;
    let value = vec![b'x'; FILL_BYTES];
    let mut refused = None;
    for i in 0..MAX_FILLS {
        let (key, value) = (format!("{FILL_KEYS}{i}"), value.clone());
        match link.ask(etcd_cluster.ask_timeout() * 5, |mut client| async move { client.put(key, value, None).await }).await {
            Ok(_) => (),
            Err(error) if error.to_string().contains("database space exceeded") => {
                refused = Some(i);
                break;
            }
            Err(error) => return Err(format!("after {i} MiB: {error}")),
        }
    }
    if refused.is_none() {
        return Err(format!("etcd accepted {MAX_FILLS} MiB without reaching its quota"));
    }
    let probe = || async {
        let alarmed =
            statuses(etcd_cluster).await.iter().filter(|s| s.as_ref().is_ok_and(|s| has_alarm(&s.errors, "NOSPACE"))).count();
        if alarmed == etcd_cluster.members.len() {
            Readiness::Ready(())
        } else {
            Readiness::NotYet(format!("{alarmed} members report it"))
        }
    };
    until("every etcd member to report the NOSPACE alarm", recovery_timeout(etcd_cluster), probe).await
}

async fn free_space(etcd_cluster: &EtcdCluster) -> Result<(), String> {
    let ask = |error: EtcdError| error.to_string();
    // After an interrupted run a member may still be starting.
    await_healthy(etcd_cluster, recovery_timeout(etcd_cluster)).await?;
    let first = link(etcd_cluster, 0)?;
    let deadline = etcd_cluster.ask_timeout() * 5;
    let deleted = first
        .ask(deadline, |mut client| async move { client.delete(FILL_KEYS, Some(DeleteOptions::new().with_prefix())).await })
        .await
        .map_err(ask)?;
    let revision = deleted.header().map_or(0, |header| header.revision());
    // Waits until the compaction has finished. An earlier defragmentation would copy the old data.
    let physical = Some(CompactionOptions::new().with_physical());
    let compacted = first.ask(deadline, |mut client| async move { client.compact(revision, physical).await }).await;
    match compacted {
        Ok(_) => (),
        // An earlier repair has already compacted.
        Err(error) if error.to_string().contains("has been compacted") => (),
        Err(error) => return Err(error.to_string()),
    }
    for i in 0..etcd_cluster.members.len() {
        let link = link(etcd_cluster, i)?;
        link.ask(deadline * 2, |mut client| async move { client.defragment().await }).await.map_err(ask)?;
    }
    for alarm in list_alarms(etcd_cluster).await? {
        first
            .ask(deadline, |mut client| async move {
                let mut options = etcd_client::AlarmOptions::new();
                options.with_member(alarm.0.0);
                client.alarm(AlarmAction::Deactivate, AlarmType::Nospace, Some(options)).await
            })
            .await
            .map_err(ask)?;
    }
    Ok(())
}

/// All active alarms: member ID and kind.
pub async fn list_alarms(etcd_cluster: &EtcdCluster) -> Result<Vec<(Id, String)>, String> {
    let mut last = "no member".to_owned();
    for i in 0..etcd_cluster.members.len() {
        let link = link(etcd_cluster, i)?;
        let asked =
            link.ask(etcd_cluster.ask_timeout(), |mut client| async move {
                client.alarm(AlarmAction::Get, AlarmType::None, None).await
            })
            .await;
        match asked {
            Ok(answer) => {
                let name = |alarm: AlarmType| match alarm {
                    AlarmType::None => "NONE",
                    AlarmType::Nospace => "NOSPACE",
                    AlarmType::Corrupt => "CORRUPT",
                };
                return Ok(answer.alarms().iter().map(|a| (Id(a.member_id()), name(a.alarm()).to_owned())).collect());
            }
            Err(error) => last = error.to_string(),
        }
    }
    Err(last)
}

/// Name of a file while it is being written.
pub fn partial(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".partial");
    name.into()
}

/// Saves a snapshot of the leader to a file. Leaves no partial file on failure.
pub async fn save_snapshot(etcd_cluster: &EtcdCluster, path: &str) -> Result<(), String> {
    let views = crate::run::etcd::views(etcd_cluster, &statuses(etcd_cluster).await);
    let (leader, _) = leader_among(&views).ok_or("etcd has no leader")?;
    let link = link(etcd_cluster, leader)?;
    write_atomically(Path::new(path), recovery_timeout(etcd_cluster), |mut out| async move {
        let mut client = link.client().await.map_err(|error| error.to_string())?;
        let mut stream = client.snapshot().await.map_err(|error| error.to_string())?;
        while let Some(part) = stream.message().await.map_err(|error| error.to_string())? {
            out.write_all(part.blob()).await.map_err(|error| format!("{path}: {error}"))?;
        }
        Ok(out)
    })
    .await
}

/// Writes a file with mode 0600 through `fill`, and renames it when it is complete. Deletes the partial file after a failure or
/// timeout, because it may contain all secrets of the cluster.
async fn write_atomically<Filled>(path: &Path, deadline: Duration, fill: impl FnOnce(File) -> Filled) -> Result<(), String>
where
    Filled: Future<Output = Result<File, String>>,
{
    let partial = partial(path);
    let io_error = |error: std::io::Error| format!("{}: {error}", partial.display());
    let mut options = tokio::fs::OpenOptions::new();
    // Outside the timeout: a cancelled open may still create the file.
    let out = options.create(true).write(true).truncate(true).mode(0o600).open(&partial).await.map_err(io_error)?;
    let work = async {
        let mut out = fill(out).await?;
        // Only `flush` reports a failure of the last write.
        out.flush().await.map_err(io_error)?;
        out.sync_all().await.map_err(io_error)
    };
    let filled = cluster_time::timeout(deadline, work).await;
    let filled = filled.unwrap_or_else(|_| Err(format!("timed out after {} s", deadline.as_secs())));
    let made = match filled {
        Ok(()) => tokio::fs::rename(&partial, path).await.map_err(io_error),
        Err(why) => Err(why),
    };
    let Err(why) = made else { return Ok(()) };
    match tokio::fs::remove_file(&partial).await {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(format!("{why}; could not delete the partial snapshot, which contains secrets: {}", io_error(error)))
        }
        _ => Err(why),
    }
}

/// Kills the current leader `times` times. `cluster` builds the error for a cluster that does not recover.
async fn flap(
    etcd_cluster: &EtcdCluster,
    injector: &dyn Injector,
    times: u8,
    cluster: impl Fn(String) -> InjectError,
) -> Result<(), InjectError> {
    for i in 0..times {
        let views = crate::run::etcd::views(etcd_cluster, &statuses(etcd_cluster).await);
        let no_leader = || cluster(format!("no leader before kill {}", i + 1));
        let (leader, view) = leader_among(&views).ok_or_else(no_leader)?;
        let node = view.node.clone();
        injector.perform(&Act::Down { node: node.clone(), process: Process::Etcd, graceful: false }).await?;
        let probe = || async {
            let views = crate::run::etcd::views(etcd_cluster, &statuses(etcd_cluster).await);
            match leader_among(&views) {
                Some((next, _)) if next != leader => Readiness::Ready(()),
                _ => Readiness::NotYet("no leader".to_owned()),
            }
        };
        until("another etcd member to become the leader", recovery_timeout(etcd_cluster), probe).await.map_err(&cluster)?;
        injector.perform(&Act::Start { node, process: Process::Etcd }).await?;
        await_healthy(etcd_cluster, recovery_timeout(etcd_cluster)).await.map_err(&cluster)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt;

    /// Saves a snapshot with `fill` and a timeout of `ms`. Returns the files left in the directory, and the result.
    async fn saved<Filled>(ms: u64, fill: impl FnOnce(File) -> Filled) -> (Vec<String>, Result<(), String>)
    where
        Filled: Future<Output = Result<File, String>>,
    {
        let place = tempfile::tempdir().expect("a directory");
        let made = write_atomically(&place.path().join("store.db"), Duration::from_millis(ms), fill).await;
        let entries = std::fs::read_dir(place.path()).expect("a directory").map(|entry| entry.expect("an entry"));
        let describe = |entry: std::fs::DirEntry| {
            let (name, seen) = (entry.file_name(), entry.metadata().expect("there"));
            format!("{} {:o} {}", name.to_string_lossy(), seen.mode() & 0o777, seen.len())
        };
        (entries.map(describe).collect(), made)
    }

    #[tokio::test]
    async fn a_snapshot_is_complete_and_only_readable_by_its_owner() {
        let (files, result) = saved(60_000, |mut out| async move {
            out.write_all(b"store").await.expect("written");
            Ok(out)
        })
        .await;
        assert_eq!((files, result), (vec!["store.db 600 5".to_owned()], Ok(())));
    }

    /// A partial snapshot may contain all secrets of the cluster.
    #[tokio::test]
    async fn a_failed_save_leaves_no_partial_file() {
        let (files, result) = saved(60_000, |mut out| async move {
            out.write_all(b"sto").await.expect("written");
            Err("no space left on device".to_owned())
        })
        .await;
        assert_eq!((files, result), (vec![], Err("no space left on device".to_owned())));
        let (files, result) = saved(50, |mut out| async move {
            out.write_all(b"sto").await.expect("written");
            std::future::pending().await
        })
        .await;
        assert_eq!(files, Vec::<String>::new());
        insta::assert_snapshot!(result.expect_err("too slow"));
    }
}
