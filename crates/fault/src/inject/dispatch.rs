//! Sends each act and each claim to the file of its fault. No arm is a wildcard, so the compiler finds a forgotten one.

use crate::etcd::{EtcdCluster, await_healthy, recovery_timeout};
use crate::kinds::lose_volume::LoseVolume;
use crate::kinds::slow::Slow;
use crate::kinds::{
    back_off, crash, delete_pod, disk, drain, expire_cert, fail_disk, fill_disk, fill_quota, flap, freeze, kill, kill_pod,
    lose_volume, move_leader, partition, partition_etcd, pause, pause_pod, power_off, reboot, replace_member, restore,
    rollout_restart, skew_clock, slow, slow_disk, stall_disk, writeback,
};
use crate::model::act::Act;
use crate::model::claim::Claim;
use crate::model::error::FaultError;
use crate::model::injector::{Injector, Proof};
use crate::model::packets::networks_of;
use crate::model::target::TargetPod;
use crate::vms::TargetVms;
use ktcw_model::cluster_time::sleep;
use ktcw_model::host::DomainState;
use ktcw_model::spec::NodeName;
use std::time::Duration;

/// Performs one act: a request to etcd, or else through the injector.
///
/// # Errors
/// The act may be partly done, so its repair must still run. The cause is `Defect` if etcd does not recover in time during
/// [`Act::AwaitHealthy`] or [`Act::Flap`], or if a pod can never be evicted. Most other failures are `Unhealthy` (etcd or a pod is not
/// in the state that the act needs) or `Ours` (SSH, libvirt or the API has failed).
pub async fn perform(etcd_cluster: &EtcdCluster, injector: &dyn Injector, act: &Act) -> Result<(), FaultError> {
    let result = match act {
        Act::MoveLeader { from, to } => move_leader::move_leader(etcd_cluster, from, to).await,
        Act::RemoveMember { node } => replace_member::remove_member(etcd_cluster, node).await,
        Act::Rejoin { node } => replace_member::rejoin(etcd_cluster, injector, node).await,
        Act::Fill => fill_quota::fill(etcd_cluster).await,
        Act::FreeSpace => fill_quota::free_space(etcd_cluster).await,
        Act::SaveSnapshot { snapshot } => restore::save_snapshot(etcd_cluster, snapshot).await,
        Act::Rest { ms } => {
            sleep(Duration::from_millis(u64::from(*ms))).await;
            Ok(())
        }
        // The errors of the remaining acts already name the act.
        Act::Flap { times } => return flap::flap(etcd_cluster, injector, *times).await,
        Act::AwaitHealthy => {
            let recovered = await_healthy(etcd_cluster, recovery_timeout(etcd_cluster)).await;
            return recovered.map_err(|why| FaultError::defect(format!("{act}: {why}")));
        }
        on_vms => return injector.perform(on_vms).await,
    };
    result.map_err(|error| error.performing(act))
}

/// Performs an act on a VM, on its host, or through the Kubernetes API. Refuses requests to etcd, which [`perform`] sends itself.
///
/// `TargetVms::change` runs a script on a node and stops at its first error. `TargetVms::within` runs one with a timeout of its own.
pub(super) async fn perform_on_vms(vms: &TargetVms, act: &Act) -> Result<(), FaultError> {
    match act {
        Act::Down { node, process, graceful } => {
            vms.change(node, if *graceful { kill::stop(*process) } else { kill::kill(*process) }).await
        }
        Act::Pause { node, process } => vms.change(node, pause::pause(*process)).await,
        Act::Cut { node, rules } => partition_etcd::inject(vms, node, rules).await,
        &Act::Slow { ref node, delay_ms, jitter_ms, loss_percent } => {
            vms.change(node, slow::slow(Slow { delay_ms, jitter_ms, loss_percent })).await
        }
        &Act::SlowLink { ref node, ref peers, delay_ms, jitter_ms, loss_percent } => {
            let networks: Vec<String> = vms.plans_of(peers.iter())?.into_iter().flat_map(networks_of).collect();
            vms.change(node, slow::slow_link(&networks, Slow { delay_ms, jitter_ms, loss_percent })).await
        }
        Act::StallDisk { node, disk } => vms.change(node, stall_disk::stall(*disk)).await,
        Act::SlowDisk { node, disk, delay_ms } => vms.change(node, slow_disk::slow_down(*disk, *delay_ms)).await,
        Act::FailDisk { node, disk } => vms.change(node, fail_disk::fail(*disk)).await,
        Act::RecoverDisk { node, disk } => fail_disk::recover(vms, node, *disk).await,
        Act::FillDisk { node, disk } => vms.change(node, fill_disk::fill(*disk)).await,
        Act::DelayWriteback { node } => {
            vms.within(writeback::TIMEOUT, node, format!("set -e\n{}", writeback::delay())).await.map(drop)
        }
        Act::ResetWriteback { node } => vms.change(node, writeback::reset()).await,
        Act::Suspend { node } => freeze::suspend(vms, node).await,
        Act::Resume { node } => freeze::resume(vms, node).await,
        Act::CutPower { nodes } => power_off::cut_power(vms, nodes).await,
        Act::CrashVolumes { nodes } => crash::crash(vms, nodes).await,
        Act::RemountVolumes { node } => crash::remount(vms, node).await,
        Act::ShutDown { node } => reboot::shut_down(vms, node).await,
        Act::PowerOn { node } => power_off::power_on(vms, node).await,
        Act::PowerOffHost { host, nodes } => vms.power_off_host(host, nodes).await,
        Act::PowerOnHost { host, .. } => vms.power_on_host(host).await,
        Act::SkewClock { node, seconds } => skew_clock::set_clock(vms, node, *seconds).await,
        Act::SetClock { node } => skew_clock::set_clock(vms, node, 0).await,
        Act::Quota { node, mib } => vms.change(node, fill_quota::quota(*mib)).await,
        Act::ExpireCert { node, seconds } => vms.expire_cert(node, *seconds).await,
        Act::RenewCert { node } => vms.renew_cert(node).await,
        Act::Wipe { node } => vms.change(node, replace_member::WIPE.to_owned()).await,
        Act::StartJoining { node } => vms.change(node, replace_member::start_joining()).await,
        Act::RestoreData { nodes, snapshot } => vms.restore(nodes, snapshot).await,
        Act::DeletePod { pod } => vms.delete_pod(pod).await,
        Act::RestartWorkloads { pods } => rollout_restart::inject(vms, pods).await,
        Act::ForceDeletePod { pod } => vms.force_delete_pod(pod).await,
        Act::KillPod { pod, .. } => vms.change_containers(pod, kill_pod::KILL).await,
        &Act::LoseVolumes { ref pods, delete_claim, kill_after_ms } => {
            lose_volume::inject(vms, pods, LoseVolume { delete_claim, kill_after_ms }).await
        }
        Act::RestartPods { node } => lose_volume::restart_pods(vms, node).await,
        Act::RecreateClaims { pod } => lose_volume::claims::recreate(vms.api()?, pod).await,
        Act::ResetBackOff { node } => vms.within(back_off::TIMEOUT, node, back_off::reset()).await.map(drop),
        Act::ShortenBackOff { node } => vms.within(back_off::TIMEOUT, node, back_off::shorten()).await.map(drop),
        Act::RestoreBackOff { node } => vms.within(back_off::TIMEOUT, node, back_off::restore()).await.map(drop),
        Act::PausePod { pod } => vms.change_containers(pod, &pause_pod::pause()).await,
        Act::Drain { node } => vms.drain(node).await,
        Act::Uncordon { node } => vms.uncordon(node).await,
        Act::Partition(barrier) => vms.change(&barrier.node, partition::disconnect(&vms.plan, barrier)).await,
        // These repairs run the same scripts as the timers in the guest.
        Act::Start { node, .. }
        | Act::Continue { node, .. }
        | Act::Uncut { node }
        | Act::Unslow { node }
        | Act::ReleaseDisk { node, .. }
        | Act::FreeDisk { node, .. }
        | Act::Reconnect { node, .. }
        | Act::ContinuePod { pod: TargetPod { node, .. } } => {
            vms.change(node, undo_in_guest(act, node).ok_or_else(|| FaultError::ours("it has no script"))?).await
        }
        Act::MoveLeader { .. }
        | Act::RemoveMember { .. }
        | Act::Rejoin { .. }
        | Act::Fill
        | Act::FreeSpace
        | Act::SaveSnapshot { .. }
        | Act::Flap { .. }
        | Act::AwaitHealthy
        | Act::Rest { .. } => Err(FaultError::ours("it is a request to etcd")),
    }
}

/// The script with which `node` can perform a repair by itself, without the host. Returns `None` for all other acts, and for the
/// acts of another node.
pub(super) fn undo_in_guest(act: &Act, node: &NodeName) -> Option<String> {
    let script = match act {
        Act::Start { process, .. } => kill::start(*process),
        Act::Continue { process, .. } => pause::resume(*process),
        Act::Uncut { .. } => partition_etcd::remove_partition(),
        Act::Unslow { .. } => slow::remove_netem(),
        Act::ReleaseDisk { disk, .. } => disk::release(*disk),
        Act::FreeDisk { disk, .. } => fill_disk::free(*disk),
        Act::RemountVolumes { .. } => crash::remount_in_guest(),
        Act::RestartPods { .. } => lose_volume::restart_pods_script(),
        Act::SetClock { .. } => skew_clock::unskew(),
        Act::RenewCert { .. } => expire_cert::restore_cert(),
        Act::Reconnect { from, .. } => partition::reconnect(*from),
        Act::ContinuePod { pod } => pause_pod::resume(pod),
        _not_a_repair_in_the_guest => return None,
    };
    (act.nodes() == [node]).then_some(script)
}

/// Checks once whether a claim is true now. Refuses the claims that the judge checks after the run, in the samples of etcd.
/// A false claim is `Ok`, with `held` set to `false`. An error means that the claim could not be checked.
pub(super) async fn prove(vms: &TargetVms, claim: &Claim) -> Result<Proof, FaultError> {
    match claim {
        Claim::Down { node, process } => kill::prove_down(vms, node, *process).await,
        Claim::Running { node, process } => kill::prove_running(vms, node, *process).await,
        Claim::Paused { node, process } => pause::prove(vms, node, *process).await,
        Claim::Dropping { node } => partition_etcd::prove(vms, node).await,
        &Claim::Slowed { ref node, delay_ms, jitter_ms, loss_percent } => {
            slow::prove(vms, node, Slow { delay_ms, jitter_ms, loss_percent }).await
        }
        Claim::DiskStalled { node, disk } => stall_disk::prove(vms, node, *disk).await,
        Claim::DiskSlowed { node, disk, delay_ms } => slow_disk::prove(vms, node, *disk, *delay_ms).await,
        Claim::DiskFailing { node, disk } => fail_disk::prove(vms, node, *disk).await,
        Claim::DiskFull { node, disk } => fill_disk::prove(vms, node, *disk).await,
        Claim::VolumesDiscarded { node } => crash::prove(vms, node).await,
        Claim::Suspended { node } => vms.prove_state(node, DomainState::Paused).await,
        Claim::PoweredOff { node } => vms.prove_state(node, DomainState::ShutOff).await,
        Claim::HostDown { host, .. } => vms.prove_host_down(host).await,
        Claim::ClockOff { node, seconds } => skew_clock::prove(vms, node, *seconds).await,
        Claim::CertExpired { node } => expire_cert::prove(vms, node).await,
        Claim::Wiped { node } => replace_member::prove_wiped(vms, node).await,
        Claim::PodDeleted { pod } => delete_pod::prove(vms, pod).await,
        Claim::PodKilled { pod, .. } => kill_pod::prove(vms, pod).await,
        Claim::VolumesEmptied { pod } => lose_volume::prove_emptied(vms, pod).await,
        Claim::StartInterrupted { pod } => lose_volume::prove_interrupted(vms, pod).await,
        Claim::ClaimsDeleted { pod } => lose_volume::claims::prove(vms.api()?, pod).await,
        Claim::PodPaused { pod } => pause_pod::prove(vms, pod).await,
        Claim::Drained { node } => drain::prove(vms, node).await,
        Claim::Partitioned(barrier) => partition::prove(vms, barrier).await,
        Claim::Silent { .. }
        | Claim::LeaderMoved { .. }
        | Claim::Alarm { .. }
        | Claim::NewIdentity { .. }
        | Claim::Booted { .. }
        | Claim::Restarted { .. }
        | Claim::Elections { .. } => Err(FaultError::ours("only the samples of etcd can show that")),
    }
}
