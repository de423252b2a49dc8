//! Starts new VMs from a memory image: the disks of a VM that was captured before systemd started, with its memory as a snapshot.
//! The guest's side is `ktcw-memory-image` in `images/base/overlay`. See docs/decisions/new-vms-start-from-memory.md.
//!
//! This runs before the steps of `up` and leaves the VMs paused. If it fails for a node, those steps create and boot the node as usual.

use crate::apply::{Inventory, World};
use crate::error::OpError;
use futures::future::join_all;
use ktcw_adapters::libvirt::{Host, HostFacts, blocking, xml};
use ktcw_model::digest::hex;
use ktcw_model::event::{Event, Events, Stage};
use ktcw_model::host::HostError;
use ktcw_model::host::{Done, ObservedHost, Owner};
use ktcw_model::host_time;
use ktcw_model::plan::{DiskKind, DiskPlan, DomainPlan, NodePlan, Plan, StoragePlan};
use ktcw_model::step::NodeStep;
use ktcw_model::wait::{Readiness, until};
use ktcw_state::journal::{History, Journal};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The guest's init program during a capture.
const INIT: &str = "/usr/local/sbin/ktcw-memory-image";
/// What `INIT` prints on the console.
const READY: &str = "ktcw: ready for the memory image";
const SNAPSHOT: &str = "memory-image";
/// The seed during a capture has no secrets, but includes the sector that `INIT` polls.
const BLANK_SEED_BYTES: usize = 64 << 10;

/// How many lines of the console are searched for [`READY`].
const CONSOLE_LINES: usize = 100;

/// The files of one memory image, one for each writable disk.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct MemoryImage(PathBuf);

impl MemoryImage {
    /// The name is a digest of everything that the saved memory depends on, and the dilation, to which the guest has calibrated
    /// its clocks. `host` comes from [`describe_host`].
    fn of(dir: &Path, host: &str, storage: &StoragePlan, domain: &DomainPlan) -> MemoryImage {
        let DomainPlan { memory_mib, cpus, accel, dilation, cmdline, .. } = domain;
        let StoragePlan { base_volume, kernel_volume, initrd_volume, .. } = storage;
        let disks: Vec<(&DiskKind, &str)> = domain.disks.iter().map(|disk| (&disk.kind, xml::QCOW2_COMPAT)).collect();
        let cpu = (cpus, accel, xml::TCG_CPU);
        let inputs = serde_json::json!([host, base_volume, kernel_volume, initrd_volume, memory_mib, cpu, cmdline, disks]);
        MemoryImage(dir.join(format!("{}-x{dilation}", hex(&Sha256::digest(inputs.to_string())[..8]))))
    }

    fn file(&self, disk: &DiskPlan) -> PathBuf {
        self.0.with_extension(format!("{}.qcow2", disk.target))
    }

    /// Downloads the disks. A file gets its name only when it is complete.
    fn save(&self, vm: &Vm<'_>) -> Result<(), HostError> {
        let temporary = self.0.with_extension("part");
        let failed = |source| HostError::File { path: temporary.display().to_string(), source };
        let directory = self.0.with_file_name("");
        let directory = fs::create_dir_all(&directory).and_then(|()| File::open(&directory)).map_err(failed)?;
        // Another cluster may capture the same image.
        directory.lock().map_err(failed)?;
        let saved = vm.node.domain.writable_disks().try_for_each(|disk| {
            let mut file = File::create(&temporary).map_err(failed)?;
            vm.host.download_disk(vm.storage, &disk.volume, &mut file, vm.owner)?;
            file.sync_all().and_then(|()| fs::rename(&temporary, self.file(disk))).map_err(failed)
        });
        // The disk may be full, and the VMs need the space to boot.
        saved.inspect_err(|_| drop(fs::remove_file(&temporary)))
    }
}

/// Describes everything about a host on which saved memory depends. The versions decide the machine type, and a captured root
/// disk contains `base_path`.
fn describe_host(facts: &HostFacts, cpuinfo: &str, base_path: &str) -> String {
    let first_cpu = cpuinfo.lines().take_while(|line| !line.is_empty());
    let cpu: String = first_cpu.filter(|line| ["model", "flags", "microcode"].iter().any(|key| line.starts_with(key))).collect();
    format!("{} {} {cpu} {base_path}", facts.qemu_version, facts.libvirt_version)
}

/// Nodes that have neither a VM nor a disk with data.
pub(crate) fn new_nodes<'a>(plan: &'a Plan, seen: &Inventory) -> Vec<&'a NodePlan> {
    let without_vm = plan.nodes.iter().filter(|node| seen.node(&node.name).domain.is_none());
    without_vm.filter(|node| !node.domain.writable_disks().any(|disk| seen.volumes.contains(&disk.volume))).collect()
}

/// Creates the VMs of a plan's new nodes from memory images.
pub(crate) struct MemoryStart<'a> {
    pub plan: &'a Arc<Plan>,
    pub world: &'a Arc<World>,
    pub journal: &'a Journal,
    pub events: &'a Events,
}

impl MemoryStart<'_> {
    /// Deletes the VMs and disks that an interrupted run was creating here. They have never run as nodes.
    pub(crate) async fn discard_unfinished(&self, history: &History) -> Result<(), OpError> {
        for node in self.plan.nodes.iter().filter(|node| history.is_unfinished(&NodeStep::Memory.of(&node.name))) {
            self.on_vm(node, |vm| vm.host.ensure_pools(vm.storage, vm.owner).and_then(|_| vm.discard())).await?;
            self.journal.done(NodeStep::Memory.of(&node.name), Some(&node.name))?;
        }
        Ok(())
    }

    /// Creates `nodes` from the memory images in `dir`, and first captures those that are missing.
    pub(crate) async fn create(&self, nodes: &[&NodePlan], dir: &Path) -> Result<(), OpError> {
        let host = self.world.host.clone();
        let (facts, seen) = blocking(move || Ok((host.facts()?, host.observe()?))).await?;
        let cpuinfo = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
        // Equal hosts share their images.
        let mut groups: BTreeMap<MemoryImage, Vec<&NodePlan>> = BTreeMap::new();
        for node in nodes {
            let host = self.describe_host_of(node, &facts, &seen, &cpuinfo);
            groups.entry(MemoryImage::of(dir, &host, &self.plan.storage, &node.domain)).or_default().push(node);
        }
        join_all(groups.iter().map(|(image, nodes)| self.create_from(image, nodes))).await.into_iter().collect()
    }

    /// Describes the node's host, which is a member of the fleet or this computer. `own_cpuinfo` is this computer's.
    fn describe_host_of(&self, node: &NodePlan, facts: &HostFacts, seen: &ObservedHost, own_cpuinfo: &str) -> String {
        let member = node.domain.host.as_ref().and_then(|host| facts.members.get(host).zip(seen.members.get(host)));
        match member.zip(self.plan.network.overlay.as_ref()) {
            // libvirt tells the network device the MTU, so that is in the memory too.
            Some(((member, seen), overlay)) => {
                format!("{} {}", describe_host(&member.libvirt, &member.system.cpuinfo, self.base_path(seen)), overlay.mtu)
            }
            None => describe_host(facts, own_cpuinfo, self.base_path(seen)),
        }
    }

    /// The path of the base volume on a host, or an empty string if the host does not have it.
    fn base_path<'s>(&self, seen: &'s ObservedHost) -> &'s str {
        let mut volumes = seen.pools.iter().flat_map(|pool| &pool.volumes);
        volumes.find(|volume| volume.name == self.plan.storage.base_volume).map_or("", |base| &base.path)
    }

    /// Creates the VMs of nodes that share an image. If the image is missing, the first node's VM captures it.
    async fn create_from(&self, image: &MemoryImage, nodes: &[&NodePlan]) -> Result<(), OpError> {
        let Some(first) = nodes.first() else { return Ok(()) };
        let files: Vec<PathBuf> = first.domain.writable_disks().map(|disk| image.file(disk)).collect();
        let has_image = files.iter().all(|file| file.exists())
            || self.attempt(first, "capture memory image", self.capture(first, image)).await?;
        if !has_image {
            return Ok(());
        }
        let loads = join_all(nodes.iter().map(|node| self.attempt(node, "load memory image", self.load(node, image)))).await;
        let loaded: Vec<bool> = loads.into_iter().collect::<Result<_, _>>()?;
        if loaded.contains(&false) {
            // The next `up` captures a new image.
            for file in files {
                let _ = fs::remove_file(file);
            }
        }
        Ok(())
    }

    /// Runs `work` as a journaled step. Returns `false` if it failed and was cleaned up.
    async fn attempt(
        &self,
        node: &NodePlan,
        what: &str,
        work: impl Future<Output = Result<(), OpError>>,
    ) -> Result<bool, OpError> {
        let name = &node.name;
        let stage = Stage::Vms;
        let began = host_time::now();
        self.journal.begin(NodeStep::Memory.of(name), Some(name))?;
        let result = work.await;
        let step = match &result {
            Ok(()) => format!("{what} {name}"),
            Err(error) => {
                self.events.note(format!("{name}: could not {what}; booting normally: {}", error.message));
                self.on_vm(node, |vm| vm.discard()).await?;
                format!("no usable memory image, booting {name}")
            }
        };
        self.journal.done(NodeStep::Memory.of(name), Some(name))?;
        self.events.send(Event::StepFinished { stage, step, node: Some(name.clone()), elapsed: began.elapsed(), changed: true });
        Ok(result.is_ok())
    }

    /// Boots a VM until its init program is ready, and saves it as `image`. It borrows the node's own VM, so that `down` finds
    /// whatever an interruption leaves.
    async fn capture(&self, node: &NodePlan, image: &MemoryImage) -> Result<(), OpError> {
        self.events.note(format!("{}: capturing a memory image, from which VMs of this size start", node.name));
        self.on_vm(node, |vm| vm.boot_for_capture()).await?;
        let is_ready = || async {
            match self.on_vm(node, |vm| vm.host.console_tail(vm.storage, &vm.node.domain, CONSOLE_LINES)).await {
                Ok(console) if console.contains("Kernel panic") => {
                    Readiness::Ready(Err(OpError::failed("the guest kernel panicked")))
                }
                Ok(console) if console.contains(READY) => Readiness::Ready(Ok(())),
                Ok(_) => Readiness::NotYet("the VM is booting".to_owned()),
                Err(error) => Readiness::NotYet(error.to_string()),
            }
        };
        let deadline = self.plan.timers.boot_deadline() / 4;
        until("the VM to boot", deadline, Duration::from_millis(200), |_| (), is_ready).await.map_err(OpError::failed)??;
        let image = image.clone();
        Ok(self.on_vm(node, move |vm| vm.capture(&image)).await?)
    }

    async fn load(&self, node: &NodePlan, image: &MemoryImage) -> Result<(), OpError> {
        let seed = self.world.seed(self.plan, node).map_err(OpError::failed)?;
        let image = image.clone();
        Ok(self.on_vm(node, move |vm| vm.load(&image, &seed)).await?)
    }

    /// Makes blocking libvirt calls for a node on another thread.
    async fn on_vm<T: Send + 'static>(
        &self,
        node: &NodePlan,
        call: impl FnOnce(&Vm<'_>) -> Result<T, HostError> + Send + 'static,
    ) -> Result<T, HostError> {
        let world = self.world.clone();
        let plan = self.plan.clone();
        let node = node.clone();
        blocking(move || call(&Vm { host: &*world.host, owner: &world.owner, storage: &plan.storage, node: &node })).await
    }
}

/// The blocking libvirt calls for one node.
struct Vm<'a> {
    host: &'a dyn Host,
    owner: &'a Owner,
    storage: &'a StoragePlan,
    node: &'a NodePlan,
}

impl Vm<'_> {
    fn boot_for_capture(&self) -> Result<Done, HostError> {
        let Vm { host, owner, storage, node } = *self;
        // An earlier VM of this name may have left its console log.
        self.discard()?;
        ktcw_adapters::libvirt::ensure_disks(host, storage, &node.domain, &vec![0; BLANK_SEED_BYTES], owner)?;
        let domain = DomainPlan { cmdline: format!("{} init={INIT}", node.domain.cmdline), ..node.domain.clone() };
        host.ensure_domain(&domain, storage, &node.name, owner)?;
        host.ensure_running(&domain, owner)
    }

    fn capture(&self, image: &MemoryImage) -> Result<(), HostError> {
        let Vm { host, owner, node, .. } = *self;
        host.suspend(&node.domain, owner)?;
        host.ensure_snapshot(&node.domain, SNAPSHOT, owner)?;
        host.power_off(&node.domain, owner)?;
        image.save(self)?;
        self.discard()
    }

    fn load(&self, image: &MemoryImage, seed: &[u8]) -> Result<(), HostError> {
        let Vm { host, owner, storage, node } = *self;
        for disk in &node.domain.disks {
            match disk.kind {
                DiskKind::Seed => host.ensure_content(storage, &disk.volume, seed, owner),
                _ => host.upload_disk(storage, &disk.volume, &image.file(disk), owner),
            }?;
        }
        host.ensure_domain(&node.domain, storage, &node.name, owner)?;
        host.adopt_snapshot(&node.domain, SNAPSHOT, owner)?;
        host.revert(&node.domain, SNAPSHOT, owner)?;
        host.remove_snapshot(&node.domain, SNAPSHOT, owner).map(drop)
    }

    fn discard(&self) -> Result<(), HostError> {
        let Vm { host, owner, storage, node } = *self;
        host.remove_domain(&node.domain.name, node.domain.uuid, owner)?;
        let mut volumes =
            node.domain.disks.iter().map(|disk| disk.volume.clone()).chain([xml::console_volume(&node.domain.name)]);
        volumes.try_for_each(|volume| host.remove_volume(storage, &volume, owner).map(drop))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_adapters::libvirt::fake::FakeHost;
    use ktcw_model::plan::{Accel, samples};

    #[test]
    fn an_image_is_shared_by_clusters_but_not_by_sizes_kernels_or_hosts() {
        let (plan, other) = (samples::plan("one", 1, 1, Accel::Tcg), samples::plan("two", 3, 0, Accel::Tcg));
        let storage = &plan.storage;
        let domain = &plan.nodes[0].domain;
        let facts = FakeHost::new().facts().expect("facts");
        let image = |facts: &HostFacts, cpu: &str, storage: &StoragePlan, domain: &DomainPlan| {
            MemoryImage::of(Path::new("/cache"), &describe_host(facts, cpu, "/base"), storage, domain)
        };
        let cpu = "cpu MHz: 800\nflags: sse";
        let first = image(&facts, cpu, storage, domain);
        assert_eq!(first, image(&facts, "cpu MHz: 3000\nflags: sse", &other.storage, &other.nodes[2].domain));
        let others = [
            image(&HostFacts { qemu_version: "99".into(), ..facts.clone() }, cpu, storage, domain),
            image(&facts, "flags: sse avx", storage, domain),
            image(&facts, cpu, &StoragePlan { kernel_volume: "other".into(), ..storage.clone() }, domain),
            image(&facts, cpu, storage, &DomainPlan { memory_mib: 9999, ..domain.clone() }),
            image(&facts, cpu, storage, &DomainPlan { disks: plan.nodes[1].domain.disks.clone(), ..domain.clone() }),
        ];
        assert!(!others.contains(&first), "{others:?}");
    }

    #[test]
    fn a_node_with_any_data_is_not_new() {
        let plan = samples::plan("one", 1, 1, Accel::Tcg);
        let volumes = ["controller-0-etcd.qcow2", "worker-0-seed.iso"].map(String::from).into();
        assert_eq!(new_nodes(&plan, &Inventory { volumes, ..Inventory::default() }), [&plan.nodes[1]]);
    }
}
