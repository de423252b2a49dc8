//! The `Host` implementation of `FakeHost`.

use super::{Echo, FakeDomain, FakeHost, FakeNetwork, FakePool, FakeVolume, RESIDENT_BYTES, ensure_disk, libvirt_error, missing};
use crate::libvirt::{Console, Host, HostFacts, MARK_VOLUME, OnUploadProgress, check_owner, is_cluster_volume};
use crate::libvirt::{Domains, Networks, Snapshots, Volumes};
use ktcw_model::host::HostError;
use ktcw_model::host::{
    DomainState, Done, ObservedDomain, ObservedHost, ObservedNetwork, ObservedPool, ObservedVolume, Owner, SnapshotSize,
    VolumeFormat,
};
use ktcw_model::plan::{DomainPlan, NetworkPlan, StoragePlan};
use ktcw_model::spec::NodeName;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use uuid::Uuid;

impl Host for FakeHost {
    fn uri(&self) -> &str {
        &self.facts.uri
    }

    fn facts(&self) -> Result<HostFacts, HostError> {
        self.read(|_| Ok(self.facts.clone()))
    }

    fn observe(&self) -> Result<ObservedHost, HostError> {
        self.read(|world| {
            let domain = |(name, domain): (&String, &FakeDomain)| ObservedDomain {
                name: name.clone(),
                uuid: domain.uuid,
                state: domain.state,
                memory_mib: domain.plan.as_ref().map_or(0, |(plan, _)| plan.memory_mib.into()),
                cpus: domain.plan.as_ref().map_or(0, |(plan, _)| plan.cpus.into()),
                owner: domain.owner.clone(),
                node: domain.node.clone(),
            };
            let volume = |(name, volume): (&String, &FakeVolume)| ObservedVolume {
                name: name.clone(),
                capacity: volume.capacity(),
                allocation: volume.capacity(),
                path: format!("/fake/{name}"),
            };
            let pool = |(name, pool): (&String, &FakePool)| ObservedPool {
                name: name.clone(),
                uuid: pool.uuid,
                active: pool.active,
                volumes: if pool.active { pool.volumes.iter().map(volume).collect() } else { Vec::new() },
                available: pool.active.then_some(100 << 30),
                owner: pool.owner.clone(),
            };
            Ok(ObservedHost {
                domains: world.domains.iter().map(domain).collect(),
                networks: world.networks.values().map(|network| network.seen.clone()).collect(),
                pools: world.pools.iter().map(pool).collect(),
                ..ObservedHost::default()
            })
        })
    }

    fn definitions(&self, owner: &Owner) -> Result<Vec<(String, String)>, HostError> {
        self.read(|world| {
            let ours = |found: &Option<Owner>| found.as_ref().is_some_and(|found| owner.owns(found));
            let domains = world.domains.iter().filter(|(_, domain)| ours(&domain.owner));
            Ok(domains
                .map(|(name, domain)| (format!("domain {name}"), format!("<domain><uuid>{}</uuid></domain>", domain.uuid)))
                .collect())
        })
    }
}

impl Networks for FakeHost {
    fn networks(&self) -> Result<Vec<ObservedNetwork>, HostError> {
        Ok(self.observe()?.networks)
    }

    fn ensure_network(&self, plan: &NetworkPlan, owner: &Owner) -> Result<Done, HostError> {
        self.change("ensure_network", &plan.name, |world| {
            if let Some(other) =
                world.networks.values().find(|other| other.seen.uuid == plan.uuid && other.seen.name != plan.name)
            {
                check_owner("network", &other.seen.name, other.seen.owner.as_ref(), owner)?;
            }
            if let Some(found) = world.networks.get_mut(&plan.name) {
                check_owner("network", &plan.name, found.seen.owner.as_ref(), owner)?;
                if found.plan.as_ref() == Some(plan) {
                    return Ok(if std::mem::replace(&mut found.seen.active, true) { Done::Unchanged } else { Done::Changed });
                }
                if found.seen.active && found.seen.subnets != [plan.subnet] {
                    let what = format!("it is active with {:?}", found.seen.subnets);
                    return Err(HostError::Differs { kind: "network", name: plan.name.clone(), what });
                }
            }
            let seen = ObservedNetwork {
                name: plan.name.clone(),
                uuid: plan.uuid,
                active: true,
                bridge: Some(plan.bridge.clone()),
                subnets: vec![plan.subnet],
                owner: Some(owner.clone()),
            };
            world.networks.insert(plan.name.clone(), FakeNetwork { seen, plan: Some(plan.clone()) });
            Ok(Done::Changed)
        })
    }

    fn remove_network(&self, name: &str, owner: &Owner) -> Result<Done, HostError> {
        self.change("remove_network", name, |world| {
            let Some(found) = world.networks.get(name) else { return Ok(Done::Unchanged) };
            check_owner("network", name, found.seen.owner.as_ref(), owner)?;
            world.networks.remove(name);
            Ok(Done::Changed)
        })
    }
}

impl Volumes for FakeHost {
    fn free_disk_mib(&self) -> Option<u64> {
        None
    }

    fn ensure_pools(&self, plan: &StoragePlan, owner: &Owner) -> Result<Done, HostError> {
        self.change("ensure_pools", &plan.pool, |world| {
            let images = world.ensure_pool(&plan.image_pool, plan.image_pool_uuid, None)?;
            let own = world.ensure_pool(&plan.pool, plan.pool_uuid, Some(owner))?;
            Ok(if [images, own].contains(&Done::Changed) { Done::Changed } else { Done::Unchanged })
        })
    }

    fn remove_pool(&self, name: &str, owner: &Owner) -> Result<Done, HostError> {
        self.change("remove_pool", name, |world| {
            let Some(found) = world.pools.get_mut(name) else { return Ok(Done::Unchanged) };
            check_owner("storage pool", name, found.owner.as_ref(), owner)?;
            if found.volumes.keys().all(|volume| is_cluster_volume(volume, owner)) {
                world.pools.remove(name);
                return Ok(Done::Changed);
            }
            let before = found.volumes.len();
            found.volumes.retain(|volume, _| volume == MARK_VOLUME || !is_cluster_volume(volume, owner));
            Ok(if found.volumes.len() == before { Done::Unchanged } else { Done::Changed })
        })
    }

    fn ensure_image_volume(
        &self,
        plan: &StoragePlan,
        volume: &str,
        _format: VolumeFormat,
        file: &Path,
        progress: &mut OnUploadProgress<'_>,
    ) -> Result<Done, HostError> {
        let unread = |source| HostError::File { path: file.display().to_string(), source };
        let bytes = std::fs::metadata(file).map_err(unread)?.len();
        self.change("ensure_image_volume", volume, |world| {
            let pool = world.image_pool(plan)?;
            if pool.volumes.contains_key(volume) {
                return Ok(Done::Unchanged);
            }
            progress(0, bytes);
            pool.volumes.insert(volume.to_owned(), FakeVolume::Image { bytes });
            progress(bytes, bytes);
            Ok(Done::Changed)
        })
    }

    fn remove_image_volume(&self, plan: &StoragePlan, volume: &str) -> Result<Done, HostError> {
        self.change("remove_image_volume", volume, |world| match world.image_pool(plan) {
            Err(HostError::Missing { .. }) => Ok(Done::Unchanged),
            pool => Ok(if pool?.volumes.remove(volume).is_some() { Done::Changed } else { Done::Unchanged }),
        })
    }

    fn remove_empty_image_pool(&self, plan: &StoragePlan) -> Result<Done, HostError> {
        self.change("remove_empty_image_pool", &plan.image_pool, |world| {
            let empty = match world.image_pool(plan) {
                Err(HostError::Missing { .. }) => false,
                pool => pool?.volumes.is_empty(),
            };
            if empty {
                world.pools.remove(&plan.image_pool);
            }
            Ok(if empty { Done::Changed } else { Done::Unchanged })
        })
    }

    fn ensure_overlay(
        &self,
        plan: &StoragePlan,
        volume: &str,
        base: &str,
        size_bytes: u64,
        owner: &Owner,
    ) -> Result<Done, HostError> {
        self.change("ensure_overlay", volume, |world| {
            if !world.image_pool(plan)?.volumes.contains_key(base) {
                return Err(missing("volume", base));
            }
            ensure_disk(world.own_pool(plan, owner)?, volume, FakeVolume::Overlay { base: base.to_owned(), bytes: size_bytes })
        })
    }

    fn ensure_blank(&self, plan: &StoragePlan, volume: &str, size_bytes: u64, owner: &Owner) -> Result<Done, HostError> {
        self.change("ensure_blank", volume, |world| {
            ensure_disk(world.own_pool(plan, owner)?, volume, FakeVolume::Blank { bytes: size_bytes })
        })
    }

    fn grow_disk(&self, plan: &StoragePlan, volume: &str, size_bytes: u64, owner: &Owner) -> Result<Done, HostError> {
        self.change("grow_disk", volume, |world| match world.own_pool(plan, owner)?.volumes.get_mut(volume) {
            Some(FakeVolume::Overlay { bytes, .. } | FakeVolume::Blank { bytes }) if *bytes < size_bytes => {
                *bytes = size_bytes;
                Ok(Done::Changed)
            }
            Some(_) => Ok(Done::Unchanged),
            None => Err(missing("volume", volume)),
        })
    }

    fn ensure_content(&self, plan: &StoragePlan, volume: &str, bytes: &[u8], owner: &Owner) -> Result<Done, HostError> {
        self.change("ensure_content", volume, |world| {
            let wanted = FakeVolume::with_content(bytes);
            let before = world.own_pool(plan, owner)?.volumes.insert(volume.to_owned(), wanted.clone());
            Ok(if before == Some(wanted) { Done::Unchanged } else { Done::Changed })
        })
    }

    fn upload_disk(&self, plan: &StoragePlan, volume: &str, file: &Path, owner: &Owner) -> Result<Done, HostError> {
        self.change("upload_disk", volume, |world| {
            let disk = std::fs::read(file).ok().and_then(|json| serde_json::from_slice(&json).ok());
            let disk = disk.ok_or_else(|| libvirt_error("upload", "volume", volume, "the file is not a disk"))?;
            world.own_pool(plan, owner)?.volumes.insert(volume.to_owned(), disk);
            Ok(Done::Changed)
        })
    }

    fn download_disk(&self, plan: &StoragePlan, volume: &str, to: &mut dyn Write, owner: &Owner) -> Result<(), HostError> {
        let disk = self.lock().own_pool(plan, owner)?.volumes.get(volume).cloned().ok_or_else(|| missing("volume", volume))?;
        serde_json::to_writer(to, &disk).map_err(|error| libvirt_error("download", "volume", volume, &error.to_string()))
    }

    fn remove_volume(&self, plan: &StoragePlan, volume: &str, owner: &Owner) -> Result<Done, HostError> {
        self.change("remove_volume", volume, |world| match world.own_pool(plan, owner)?.volumes.remove(volume) {
            Some(_) => Ok(Done::Changed),
            None => Ok(Done::Unchanged),
        })
    }
}

impl Domains for FakeHost {
    fn ensure_domain(&self, plan: &DomainPlan, storage: &StoragePlan, node: &NodeName, owner: &Owner) -> Result<Done, HostError> {
        self.change("ensure_domain", &plan.name, |world| {
            world.own_pool(storage, owner)?;
            world.image_pool(storage)?;
            if let Some((name, other)) = world.domains.iter().find(|(name, other)| other.uuid == plan.uuid && **name != plan.name)
            {
                check_owner("domain", name, other.owner.as_ref(), owner)?;
            }
            let defined = Some((plan.clone(), storage.clone()));
            let mut content = 0;
            let mut snapshots = std::collections::BTreeMap::new();
            let state = match world.domains.get(&plan.name) {
                Some(found) => {
                    (content, snapshots) = (found.content, found.snapshots.clone());
                    check_owner("domain", &plan.name, found.owner.as_ref(), owner)?;
                    if found.plan == defined {
                        return Ok(Done::Unchanged);
                    }
                    found.state
                }
                None => DomainState::ShutOff,
            };
            let uuid = plan.uuid;
            let owner = Some(owner.clone());
            let node = Some(node.clone());
            let domain = FakeDomain { uuid, state, owner, node, plan: defined, content, snapshots };
            world.domains.insert(plan.name.clone(), domain);
            Ok(Done::Changed)
        })
    }

    fn ensure_running(&self, domain: &DomainPlan, owner: &Owner) -> Result<Done, HostError> {
        self.change("ensure_running", &domain.name, |world| {
            let (state, defined) = {
                let found = world.domain(domain, owner)?;
                (found.state, found.plan.clone())
            };
            if state == DomainState::Running {
                return Ok(Done::Unchanged);
            }
            if let (DomainState::ShutOff | DomainState::Crashed | DomainState::ShuttingDown, Some((plan, storage))) =
                (state, &defined)
            {
                world.check_startable(plan, storage)?;
            }
            world.domain(domain, owner)?.state = DomainState::Running;
            Ok(Done::Changed)
        })
    }

    fn power_off(&self, domain: &DomainPlan, owner: &Owner) -> Result<Done, HostError> {
        self.change("power_off", &domain.name, |world| {
            let found = world.domain(domain, owner)?;
            let before = std::mem::replace(&mut found.state, DomainState::ShutOff);
            Ok(if matches!(before, DomainState::ShutOff | DomainState::Crashed) { Done::Unchanged } else { Done::Changed })
        })
    }

    /// A running fake VM shuts down immediately.
    fn shutdown(&self, domain: &DomainPlan, owner: &Owner) -> Result<Done, HostError> {
        self.change("shutdown", &domain.name, |world| {
            let found = world.domain(domain, owner)?;
            match found.state {
                DomainState::ShutOff | DomainState::Crashed => Ok(Done::Unchanged),
                // A paused VM does not react.
                DomainState::Paused | DomainState::PausedIoError | DomainState::Unknown => Ok(Done::Changed),
                DomainState::Running | DomainState::ShuttingDown => {
                    found.state = DomainState::ShutOff;
                    Ok(Done::Changed)
                }
            }
        })
    }

    fn suspend(&self, domain: &DomainPlan, owner: &Owner) -> Result<Done, HostError> {
        self.change("suspend", &domain.name, |world| {
            let found = world.domain(domain, owner)?;
            match found.state {
                DomainState::Running => {
                    found.state = DomainState::Paused;
                    Ok(Done::Changed)
                }
                DomainState::Paused | DomainState::PausedIoError => Ok(Done::Unchanged),
                _ => Err(libvirt_error(
                    "suspend",
                    "domain",
                    &domain.name,
                    "Requested operation is not valid: domain is not running",
                )),
            }
        })
    }

    fn resume(&self, domain: &DomainPlan, owner: &Owner) -> Result<Done, HostError> {
        self.change("resume", &domain.name, |world| {
            let found = world.domain(domain, owner)?;
            match found.state {
                DomainState::Running => Ok(Done::Unchanged),
                DomainState::Paused | DomainState::PausedIoError => {
                    found.state = DomainState::Running;
                    Ok(Done::Changed)
                }
                _ => Err(libvirt_error(
                    "resume",
                    "domain",
                    &domain.name,
                    "Requested operation is not valid: domain is not running",
                )),
            }
        })
    }

    fn remove_domain(&self, name: &str, uuid: Uuid, owner: &Owner) -> Result<Done, HostError> {
        self.change("remove_domain", name, |world| {
            let Some(found) = world.domains.get(name) else { return Ok(Done::Unchanged) };
            check_owner("domain", name, found.owner.as_ref(), owner)?;
            if found.uuid != uuid {
                let what = format!("its UUID is {}, not {uuid}", found.uuid);
                return Err(HostError::Differs { kind: "domain", name: name.to_owned(), what });
            }
            world.domains.remove(name);
            Ok(Done::Changed)
        })
    }

    fn resident_bytes(&self, domain: &DomainPlan) -> Result<u64, HostError> {
        self.read(|world| {
            let found = world.domains.get(&domain.name).ok_or_else(|| missing("domain", &domain.name))?;
            Ok(if matches!(found.state, DomainState::ShutOff | DomainState::Crashed) { 0 } else { RESIDENT_BYTES })
        })
    }

    fn console_tail(&self, storage: &StoragePlan, domain: &DomainPlan, lines: usize) -> Result<String, HostError> {
        self.read(|world| {
            world.pools.get(&storage.pool).ok_or_else(|| missing("storage pool", &storage.pool))?;
            let defined = world.domains.get(&domain.name).and_then(|found| found.plan.as_ref());
            let is_captured = defined.is_some_and(|(plan, _)| plan.cmdline.contains("ktcw-memory-image"));
            let last_line = if is_captured { "ktcw: ready for the memory image" } else { "login:" };
            let text = format!("fake console of {}\n{last_line}", domain.name);
            Ok(text.lines().rev().take(lines).collect::<Vec<_>>().into_iter().rev().collect::<Vec<_>>().join("\n"))
        })
    }

    fn open_console(&self, domain: &DomainPlan, owner: &Owner) -> Result<Arc<dyn Console>, HostError> {
        let mut world = self.lock();
        world.check_reachable()?;
        match world.domain(domain, owner)?.state {
            DomainState::Running => Ok(Arc::new(Echo::default())),
            _ => Err(libvirt_error("open the console of", "domain", &domain.name, "it is not running")),
        }
    }
}

impl Snapshots for FakeHost {
    fn copy_snapshot(
        &self,
        from: &StoragePlan,
        to: &StoragePlan,
        volume: &str,
        _: &str,
        owner: &Owner,
    ) -> Result<Done, HostError> {
        self.change("copy_snapshot", volume, |world| {
            let source = world.pools.get(&from.pool).and_then(|pool| pool.volumes.get(volume)).cloned();
            ensure_disk(world.own_pool(to, owner)?, volume, source.ok_or_else(|| missing("volume", volume))?)
        })
    }

    fn snapshot_size(&self, _: &StoragePlan, _: &str, _: &str) -> Result<SnapshotSize, HostError> {
        self.read(|_| Ok(SnapshotSize { disk: 0, memory: RESIDENT_BYTES }))
    }

    fn discard_saved_memory(&self, plan: &StoragePlan, volume: &str, _: &str, owner: &Owner) -> Result<Done, HostError> {
        self.change("discard_saved_memory", volume, |world| world.own_pool(plan, owner).map(|_| Done::Changed))
    }

    fn snapshots(&self, domain: &DomainPlan, owner: &Owner) -> Result<Vec<String>, HostError> {
        let mut world = self.lock();
        world.check_reachable()?;
        Ok(world.domain(domain, owner)?.snapshots.keys().cloned().collect())
    }

    fn ensure_snapshot(&self, domain: &DomainPlan, name: &str, owner: &Owner) -> Result<Done, HostError> {
        self.change("ensure_snapshot", &domain.name, |world| {
            let found = world.domain(domain, owner)?;
            if found.snapshots.contains_key(name) {
                return Ok(Done::Unchanged);
            }
            if found.state != DomainState::Paused {
                return Err(libvirt_error("snapshot", "domain", &domain.name, "the VM must be paused"));
            }
            found.snapshots.insert(name.to_owned(), found.content);
            Ok(Done::Changed)
        })
    }

    fn adopt_snapshot(&self, domain: &DomainPlan, name: &str, owner: &Owner) -> Result<Done, HostError> {
        self.change("adopt_snapshot", &domain.name, |world| {
            world.domain(domain, owner)?.snapshots.insert(name.to_owned(), 0);
            Ok(Done::Changed)
        })
    }

    fn revert(&self, domain: &DomainPlan, name: &str, owner: &Owner) -> Result<Done, HostError> {
        self.change("revert", &domain.name, |world| {
            let found = world.domain(domain, owner)?;
            let off = matches!(found.state, DomainState::ShutOff | DomainState::Crashed);
            let defined = found.plan.clone();
            let content = found.snapshots.get(name).copied();
            let content = content.ok_or_else(|| missing("snapshot", &format!("{name} of {}", domain.name)))?;
            if let (true, Some((plan, storage))) = (off, &defined) {
                world.check_startable(plan, storage)?;
            }
            let found = world.domain(domain, owner)?;
            (found.content, found.state) = (content, DomainState::Paused);
            Ok(Done::Changed)
        })
    }

    fn remove_snapshot(&self, domain: &DomainPlan, name: &str, owner: &Owner) -> Result<Done, HostError> {
        self.change("remove_snapshot", &domain.name, |world| match world.domain(domain, owner) {
            Err(HostError::Missing { .. }) => Ok(Done::Unchanged),
            found => Ok(if found?.snapshots.remove(name).is_some() { Done::Changed } else { Done::Unchanged }),
        })
    }
}
