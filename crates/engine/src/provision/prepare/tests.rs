//! A cluster is deleted only if its successor fits, and the user agrees.

use super::*;
use crate::error::Kind;
use crate::preflight::Subject;
use crate::preflight::settings::SettingsFiles;
use crate::samples::{self, Silent};
use ktcw_adapters::libvirt::fake::FakeHost;
use ktcw_adapters::libvirt::{Domains, Volumes};
use ktcw_model::plan::Accel;
use ktcw_model::plan::samples::plan as sample;

/// The error of the preflight for a one-node cluster that is to be recreated. Nobody answers questions.
async fn refusal(change: impl FnOnce(&mut Preparation<'_>)) -> OpError {
    let place = tempfile::tempdir().expect("a directory");
    let old = sample("ktcw", 1, 0, Accel::Tcg);
    let host = FakeHost::new();
    let dir = samples::cluster_dir(&place.path().join("clusters"), &old);
    let owner = dir.owner();
    let node = &old.nodes[0];
    host.ensure_pools(&old.storage, &owner).expect("pools");
    for disk in &node.domain.disks {
        host.ensure_blank(&old.storage, &disk.volume, 3 << 30, &owner).expect("a disk");
    }
    host.ensure_domain(&node.domain, &old.storage, &node.name, &owner).expect("a VM");
    let files = SettingsFiles::default();
    let events = &Events::discard();
    let request = &crate::provision::request(&dir, &old.spec, &files, crate::snapshot::restore::Verification::Run);
    let lock = dir.lock("up").expect("the lock");
    let mut preparation = Preparation {
        env: &samples::env(place.path(), &old.cluster),
        request,
        events,
        existing: Some((dir, lock)),
        facts: host.facts().expect("facts"),
        seen: without_cluster(host.observe().expect("observed"), &owner),
        host: Arc::new(host),
        old: None,
        golden: None,
        bootstrap_etcd: true,
        refusals: Vec::new(),
        timer: StageTimer::begin(events, Stage::Preflight),
        decision: Decision::Recreate { why: "another cluster is asked for".to_owned() },
        draft: Arc::new(old.clone()),
    };
    change(&mut preparation);
    let error = preparation.preflight().await.expect_err("refused");
    assert_eq!(error.left, Some(unchanged(&old.cluster)));
    error
}

#[tokio::test]
async fn an_impossible_cluster_is_refused_before_the_old_one_is_deleted() {
    let error = refusal(|new| new.facts.free_memory_mib = 100).await;
    assert!(error.reason == Some(Reason::HostUnfit) && error.message.contains(Subject::Memory.as_str()), "{error:?}");
}

#[tokio::test]
async fn a_possible_cluster_is_not_recreated_without_the_users_consent() {
    let error = refusal(|_| ()).await;
    assert_eq!(error.kind, Kind::Usage);
    insta::assert_snapshot!(error.text());
}

#[tokio::test]
async fn a_fork_cannot_be_recreated() {
    let error = refusal(|new| new.decision = Decision::RefuseFork { why: "worker-2 was added since".to_owned() }).await;
    assert!(error.reason == Some(Reason::IsFork) && error.message.contains("worker-2 was added since"), "{error:?}");
}

/// The old VMs will be deleted, so they do not prove that the new disks exist.
#[tokio::test]
async fn the_old_disks_count_as_free_space_and_the_new_ones_as_missing() {
    let error = refusal(|new| {
        let own = new.seen.pools.iter().find(|pool| pool.owner.is_some()).expect("its pool");
        assert!(own.volumes.is_empty() && new.seen.domains.is_empty());
        assert_eq!(own.available, Some((100 << 30) + 4 * (3 << 30)), "a root disk, a seed, and disks for etcd and volumes");
        new.seen.pools.iter_mut().for_each(|pool| pool.available = Some(1));
    });
    assert!(error.await.message.contains("the disks need"));
}

#[test]
fn only_a_user_at_a_terminal_is_asked_before_a_cluster_outgrows_its_time_dilation() {
    let asked = |frontend: Silent| confirm_growth(&frontend, "warning").map_err(|error| error.message);
    assert_eq!(asked(Silent::answering(false)), Ok(false));
    assert_eq!(asked(Silent::answering(true).on_a_terminal()), Ok(false));
    assert_eq!(asked(Silent::answering(false).on_a_terminal()), Err("no nodes were added".to_owned()));
}
