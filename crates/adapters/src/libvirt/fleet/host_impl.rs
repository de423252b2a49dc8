//! Sends each call of `Host` to one host of the fleet, or to all of them.

use super::{Fleet, merge_facts, merge_observations};
use crate::hosts::Shell;
use crate::hosts::overlay::{self, Peer};
use crate::libvirt::call_timeouts::{CALL_TIMEOUT, LONG_CALL_TIMEOUT, tracked_call};
use crate::libvirt::client::lock_for_upload;
use crate::libvirt::{Console, Domains, Host, HostFacts, Networks, OnUploadProgress, Snapshots, Volumes};
use ktcw_model::host::{Done, HostError, ObservedHost, ObservedNetwork, Owner, SnapshotSize, VolumeFormat};
use ktcw_model::plan::{DomainPlan, NetworkPlan, StoragePlan};
use ktcw_model::spec::{HostName, NodeName};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::sync::{Arc, mpsc};
use uuid::Uuid;

fn any_changed(results: impl IntoIterator<Item = Done>) -> Done {
    if results.into_iter().any(|done| done == Done::Changed) { Done::Changed } else { Done::Unchanged }
}

impl Fleet {
    /// Runs `work` on the host that the plan names for a resource. `what` names that resource if the plan has no host for it.
    fn on<T>(
        &self,
        host: Option<&HostName>,
        what: &str,
        work: impl FnOnce(&dyn Host) -> Result<T, HostError>,
    ) -> Result<T, HostError> {
        let host = host.ok_or_else(|| HostError::Missing { kind: "the host of", name: what.to_owned() })?;
        self.member(host)?.call(work)
    }

    fn on_domain<T>(&self, domain: &DomainPlan, work: impl FnOnce(&dyn Host) -> Result<T, HostError>) -> Result<T, HostError> {
        self.on(domain.host.as_ref(), &domain.name, work)
    }

    fn on_volume<T>(
        &self,
        plan: &StoragePlan,
        volume: &str,
        work: impl FnOnce(&dyn Host) -> Result<T, HostError>,
    ) -> Result<T, HostError> {
        self.on(plan.host_of(volume), volume, work)
    }

    /// Makes a change on all hosts at once.
    /// `blocking` cannot see the timeouts of calls on other threads, so the whole change has one.
    fn change_all(
        &self,
        what: &'static str,
        work: impl Fn(&dyn Host) -> Result<Done, HostError> + Sync,
    ) -> Result<Done, HostError> {
        let (done, _) = tracked_call(what, &self.label, LONG_CALL_TIMEOUT, || self.on_all(|member| member.call(&work)))?;
        Ok(any_changed(done.into_values()))
    }
}

impl Host for Fleet {
    fn uri(&self) -> &str {
        &self.label
    }

    fn is_local(&self) -> bool {
        false
    }

    fn fleet(&self) -> Option<&Fleet> {
        Some(self)
    }

    fn facts(&self) -> Result<HostFacts, HostError> {
        let (members, _) = tracked_call("facts", &self.label, CALL_TIMEOUT, || self.on_all(|member| member.facts()))?;
        Ok(merge_facts(&self.label, members))
    }

    fn observe(&self) -> Result<ObservedHost, HostError> {
        let observe = || self.on_all(|member| member.call(|host| host.observe()));
        tracked_call("observe", &self.label, CALL_TIMEOUT, observe).map(merge_observations)
    }

    fn definitions(&self, owner: &Owner) -> Result<Vec<(String, String)>, HostError> {
        let (found, _) = self.on_all(|member| member.call(|host| host.definitions(owner)))?;
        let mut all = Vec::new();
        for (host, definitions) in found {
            all.extend(definitions.into_iter().map(|(name, xml)| (format!("{host} {name}"), xml)));
        }
        Ok(all)
    }
}

impl Networks for Fleet {
    fn networks(&self) -> Result<Vec<ObservedNetwork>, HostError> {
        Ok(self.observe()?.networks)
    }

    /// Creates a bridge on each host, and then connects the bridges and this computer with the overlay.
    fn ensure_network(&self, plan: &NetworkPlan, owner: &Owner) -> Result<Done, HostError> {
        let overlay =
            plan.overlay.as_ref().ok_or_else(|| HostError::Missing { kind: "the hosts of", name: plan.name.clone() })?;
        let own_endpoint = self.own_endpoint()?;
        // If this computer has become one of the hosts, its VXLAN device has the name that the bridge needs.
        if own_endpoint.is_none() {
            overlay::remove(&Shell::Local, owner)?;
        }
        let ensure = || self.on_all(|member| member.call(|host| host.ensure_network(&plan.on_host(member.name()), owner)));
        let (bridges, _) = tracked_call("ensure network", &self.label, CALL_TIMEOUT, ensure)?;
        let hosts = self.members.iter().map(|member| Peer {
            endpoint: member.endpoint(),
            inner_address: plan.on_host(member.name()).gateway,
            reachable: bridges.contains_key(member.name()),
        });
        let this_computer = own_endpoint.map(|endpoint| Peer { endpoint, inner_address: plan.gateway, reachable: true });
        let peers: Vec<Peer> = hosts.chain(this_computer).collect();
        let connected = overlay::ensure(plan, overlay, &peers, owner)?;
        Ok(any_changed(bridges.into_values().chain([connected])))
    }

    fn remove_network(&self, name: &str, owner: &Owner) -> Result<Done, HostError> {
        let done = self.change_all("remove network", |host| host.remove_network(name, owner))?;
        self.on_all(|member| overlay::remove(&member.shell, owner))?;
        overlay::remove(&Shell::Local, owner).map(|()| done)
    }
}

impl Volumes for Fleet {
    fn free_disk_mib(&self) -> Option<u64> {
        None
    }

    fn ensure_pools(&self, plan: &StoragePlan, owner: &Owner) -> Result<Done, HostError> {
        self.change_all("ensure pools", |host| host.ensure_pools(plan, owner))
    }

    fn remove_pool(&self, name: &str, owner: &Owner) -> Result<Done, HostError> {
        self.change_all("remove pool", |host| host.remove_pool(name, owner))
    }

    /// Uploads to all hosts at once, and reports the progress of the slowest.
    fn ensure_image_volume(
        &self,
        plan: &StoragePlan,
        volume: &str,
        format: VolumeFormat,
        file: &Path,
        progress: &mut OnUploadProgress<'_>,
    ) -> Result<Done, HostError> {
        // Other commands may want the same image on the same hosts. If the file is unreadable, the upload reports that.
        let locked = File::open(file).ok();
        if let Some(locked) = &locked {
            lock_for_upload(locked, volume)?;
        }
        // `progress` must be called on this thread, so the uploads run on others and send their reports here.
        let (sender, reports) = mpsc::channel();
        let upload = move || {
            self.on_all(|member| {
                let mut report = |sent, total| drop(sender.send((member.name().clone(), sent, total)));
                member.call(|host| host.ensure_image_volume(plan, volume, format, file, &mut report))
            })
        };
        let (done, _) = tracked_call("ensure image volume", &self.label, LONG_CALL_TIMEOUT, || {
            std::thread::scope(|scope| {
                let uploading = scope.spawn(upload);
                let mut sent_to = BTreeMap::new();
                for (host, sent, total) in reports {
                    sent_to.insert(host, sent);
                    progress(sent_to.values().copied().min().unwrap_or(sent), total);
                }
                uploading.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            })
        })?;
        Ok(any_changed(done.into_values()))
    }

    fn remove_image_volume(&self, plan: &StoragePlan, volume: &str) -> Result<Done, HostError> {
        self.change_all("remove image volume", |host| host.remove_image_volume(plan, volume))
    }

    fn remove_empty_image_pool(&self, plan: &StoragePlan) -> Result<Done, HostError> {
        self.change_all("remove empty image pool", |host| host.remove_empty_image_pool(plan))
    }

    fn ensure_overlay(
        &self,
        plan: &StoragePlan,
        volume: &str,
        base: &str,
        size_bytes: u64,
        owner: &Owner,
    ) -> Result<Done, HostError> {
        self.on_volume(plan, volume, |host| host.ensure_overlay(plan, volume, base, size_bytes, owner))
    }

    fn ensure_blank(&self, plan: &StoragePlan, volume: &str, size_bytes: u64, owner: &Owner) -> Result<Done, HostError> {
        self.on_volume(plan, volume, |host| host.ensure_blank(plan, volume, size_bytes, owner))
    }

    fn grow_disk(&self, plan: &StoragePlan, volume: &str, size_bytes: u64, owner: &Owner) -> Result<Done, HostError> {
        self.on_volume(plan, volume, |host| host.grow_disk(plan, volume, size_bytes, owner))
    }

    fn ensure_content(&self, plan: &StoragePlan, volume: &str, bytes: &[u8], owner: &Owner) -> Result<Done, HostError> {
        self.on_volume(plan, volume, |host| host.ensure_content(plan, volume, bytes, owner))
    }

    fn upload_disk(&self, plan: &StoragePlan, volume: &str, file: &Path, owner: &Owner) -> Result<Done, HostError> {
        self.on_volume(plan, volume, |host| host.upload_disk(plan, volume, file, owner))
    }

    fn download_disk(&self, plan: &StoragePlan, volume: &str, to: &mut dyn Write, owner: &Owner) -> Result<(), HostError> {
        self.on_volume(plan, volume, |host| host.download_disk(plan, volume, to, owner))
    }

    fn remove_volume(&self, plan: &StoragePlan, volume: &str, owner: &Owner) -> Result<Done, HostError> {
        self.on_volume(plan, volume, |host| host.remove_volume(plan, volume, owner))
    }
}

impl Domains for Fleet {
    fn ensure_domain(&self, plan: &DomainPlan, storage: &StoragePlan, node: &NodeName, owner: &Owner) -> Result<Done, HostError> {
        self.on_domain(plan, |host| host.ensure_domain(plan, storage, node, owner))
    }

    fn ensure_running(&self, domain: &DomainPlan, owner: &Owner) -> Result<Done, HostError> {
        self.on_domain(domain, |host| host.ensure_running(domain, owner))
    }

    fn power_off(&self, domain: &DomainPlan, owner: &Owner) -> Result<Done, HostError> {
        self.on_domain(domain, |host| host.power_off(domain, owner))
    }

    fn shutdown(&self, domain: &DomainPlan, owner: &Owner) -> Result<Done, HostError> {
        self.on_domain(domain, |host| host.shutdown(domain, owner))
    }

    fn suspend(&self, domain: &DomainPlan, owner: &Owner) -> Result<Done, HostError> {
        self.on_domain(domain, |host| host.suspend(domain, owner))
    }

    fn resume(&self, domain: &DomainPlan, owner: &Owner) -> Result<Done, HostError> {
        self.on_domain(domain, |host| host.resume(domain, owner))
    }

    fn remove_domain(&self, name: &str, uuid: Uuid, owner: &Owner) -> Result<Done, HostError> {
        self.change_all("remove domain", |host| host.remove_domain(name, uuid, owner))
    }

    fn resident_bytes(&self, domain: &DomainPlan) -> Result<u64, HostError> {
        self.on_domain(domain, |host| host.resident_bytes(domain))
    }

    fn console_tail(&self, storage: &StoragePlan, domain: &DomainPlan, lines: usize) -> Result<String, HostError> {
        self.on_domain(domain, |host| host.console_tail(storage, domain, lines))
    }

    fn open_console(&self, domain: &DomainPlan, owner: &Owner) -> Result<Arc<dyn Console>, HostError> {
        self.on_domain(domain, |host| host.open_console(domain, owner))
    }
}

impl Snapshots for Fleet {
    fn copy_snapshot(&self, _: &StoragePlan, _: &StoragePlan, volume: &str, _: &str, _: &Owner) -> Result<Done, HostError> {
        Err(needs_local_file(volume))
    }

    fn snapshot_size(&self, _: &StoragePlan, volume: &str, _: &str) -> Result<SnapshotSize, HostError> {
        Err(needs_local_file(volume))
    }

    fn discard_saved_memory(&self, _: &StoragePlan, volume: &str, _: &str, _: &Owner) -> Result<Done, HostError> {
        Err(needs_local_file(volume))
    }

    fn snapshots(&self, domain: &DomainPlan, owner: &Owner) -> Result<Vec<String>, HostError> {
        self.on_domain(domain, |host| host.snapshots(domain, owner))
    }

    fn ensure_snapshot(&self, domain: &DomainPlan, name: &str, owner: &Owner) -> Result<Done, HostError> {
        self.on_domain(domain, |host| host.ensure_snapshot(domain, name, owner))
    }

    fn adopt_snapshot(&self, domain: &DomainPlan, name: &str, owner: &Owner) -> Result<Done, HostError> {
        self.on_domain(domain, |host| host.adopt_snapshot(domain, name, owner))
    }

    fn revert(&self, domain: &DomainPlan, name: &str, owner: &Owner) -> Result<Done, HostError> {
        self.on_domain(domain, |host| host.revert(domain, name, owner))
    }

    fn remove_snapshot(&self, domain: &DomainPlan, name: &str, owner: &Owner) -> Result<Done, HostError> {
        self.on_domain(domain, |host| host.remove_snapshot(domain, name, owner))
    }
}

fn needs_local_file(volume: &str) -> HostError {
    HostError::Libvirt { action: "open", kind: "volume", name: volume.to_owned(), reason: "it is on another host".to_owned() }
}
