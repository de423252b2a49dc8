//! A simulated cluster: `FakeHost` for libvirt, with simulated nodes and API servers whose state outlives a run.
//! It enforces the dependencies between services, so steps in the wrong order fail as on a real cluster.

mod members;
mod servers;

use crate::apply::World;
use crate::env::Systems;
use crate::error::OpError;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use jiff::Timestamp;
use ktcw_adapters::kube::ApiServers;
use ktcw_adapters::libvirt::fake::{FailurePoint, FakeHost};
use ktcw_adapters::libvirt::{Domains, Host, Networks, Volumes};
use ktcw_adapters::ssh::fake::{FakeGuests, Reply};
use ktcw_adapters::ssh::{Cmd, Guest, GuestError, keys};
use ktcw_image::addon_programs::PROGRAMS;
use ktcw_model::host::{DomainState, HostError, ObservedHost, Owner};
use ktcw_model::plan::{NodePlan, Plan, Resolved, plan, samples};
use ktcw_model::spec::NodeName;
use ktcw_pki::{Keyring, Lifetimes};
use ktcw_state::{Class, SshKey, SshKeys, crash, failpoint};
use serde::{Deserialize, Serialize};
use servers::{Registered, Servers};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use uuid::Uuid;

/// Used for all uploaded files.
pub(crate) const FILE: &str = "Cargo.toml";

pub(crate) fn sample(name: &str, etcd: u64, workers: u64) -> Arc<Plan> {
    let Plan { spec, mut resolved, .. } = samples::plan(name, etcd, workers, samples::kvm());
    // The simulated node image contains all add-ons, so that the tests need no image cache.
    resolved.image.versions.addons = PROGRAMS.map(|program| (program.binary.to_owned(), program.version())).into();
    Arc::new(ktcw_model::plan::plan(&spec, &resolved))
}

/// Another cluster on the same host, with its own network.
fn another_cluster() -> Plan {
    let other = samples::plan("other", 1, 0, samples::kvm());
    let subnet = "192.168.78.0/24".parse().expect("net");
    plan(&other.spec, &Resolved { subnet, ..other.resolved })
}

fn owner(plan: &Plan) -> Owner {
    Owner { cluster: plan.cluster.clone(), instance: Uuid::from_u128(7), state_dir: format!("/state/{}", plan.cluster) }
}

pub(crate) fn noon() -> Timestamp {
    Timestamp::from_second(1_795_000_000).expect("a time")
}

/// The state of a VM.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct Vm {
    asked: bool,
    booted: bool,
    /// Whether systemd has loaded the unit files that cloud-init wrote.
    #[serde(default)]
    read: bool,
    ahead_s: f64,
    units: BTreeSet<String>,
    /// Digests of its files, by path. Initially those of the seed.
    #[serde(default)]
    files: BTreeMap<String, String>,
    /// The stored list of required restarts.
    #[serde(default)]
    restarts: BTreeSet<String>,
    /// Restarts that are really required: these units still use old files.
    #[serde(default)]
    behind: BTreeSet<String>,
    /// Its etcd member has had data, and has none now.
    #[serde(default)]
    has_lost_data: bool,
}

/// An entry in etcd's member list.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
struct Member {
    learner: bool,
    started: bool,
}

/// The state of a cluster, for comparisons.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Snapshot {
    host: ObservedHost,
    vms: BTreeMap<NodeName, Vm>,
    manifests: BTreeSet<String>,
    registered: BTreeMap<NodeName, Registered>,
}

impl Snapshot {
    /// Keeps only objects with this ownership mark.
    pub(crate) fn of(mut self, owner: &Owner) -> Snapshot {
        let ours = |other: &Option<Owner>| other.as_ref() == Some(owner);
        self.host.domains.retain(|domain| ours(&domain.owner));
        self.host.networks.retain(|network| ours(&network.owner));
        self.host.pools.retain(|pool| ours(&pool.owner));
        self
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Inside {
    vms: BTreeMap<NodeName, Vm>,
    manifests: BTreeSet<String>,
    /// The node objects of workers in the API.
    #[serde(default)]
    registered: BTreeMap<NodeName, Registered>,
    /// etcd's members; empty before the bootstrap.
    #[serde(default)]
    members: BTreeMap<NodeName, Member>,
    #[serde(default)]
    leader: Option<NodeName>,
    /// All changes in nodes and in the API so far.
    #[serde(skip)]
    effects: Vec<String>,
    #[serde(skip)]
    strike: Option<(usize, FailurePoint)>,
    /// Id of a step that always fails.
    broken: Option<String>,
}

pub(crate) struct Lab {
    pub host: Arc<FakeHost>,
    pub plan: Arc<Plan>,
    pub owner: Owner,
    inside: Mutex<Inside>,
    /// The keys in the seeds of its VMs.
    keyring: Mutex<Option<Keyring>>,
    /// The state is saved here after every change, for the next process.
    kept: Option<PathBuf>,
}

/// Names of the files with the state of libvirt and of the VMs.
const HOST: &str = "host.json";
const INSIDE: &str = "inside.json";

fn write(path: &Path, text: &str) {
    // Failpoints simulate failures of ktcw-vm's own disk, not of the simulation.
    ktcw_state::failpoint::without_failpoints(|| ktcw_state::files::write_atomic(path, text.as_bytes(), 0o600)).expect("written");
}

impl Lab {
    /// A host with foreign objects and a cluster of another state directory.
    pub(crate) fn new(plan: &Arc<Plan>) -> Arc<Lab> {
        Lab::on(plan, FakeHost::new(), None)
    }

    /// A lab whose state is stored in a directory, so that it survives a crash of the process. There is a failpoint before and
    /// after each change.
    pub(crate) fn kept(plan: &Arc<Plan>, dir: &Path) -> Arc<Lab> {
        let file = dir.join(HOST);
        let saved = file.exists();
        let host = crash::persistent_host(&file);
        if !saved {
            return Lab::on(plan, host, Some(dir.to_owned()));
        }
        Lab::read(plan, Arc::new(host), dir)
    }

    /// Loads the state of VMs and API from the directory, for an existing host.
    fn read(plan: &Arc<Plan>, host: Arc<FakeHost>, dir: &Path) -> Arc<Lab> {
        let inside = std::fs::read_to_string(dir.join(INSIDE)).expect("saved beside the host");
        let inside = Mutex::new(serde_json::from_str(&inside).expect("as it was saved"));
        let kept = Some(dir.to_owned());
        let lab = Lab { host, plan: plan.clone(), owner: owner(plan), inside, keyring: Mutex::default(), kept };
        lab.forget_the_removed();
        Arc::new(lab)
    }

    /// Resets the state of deleted VMs.
    fn forget_the_removed(&self) {
        let seen = self.host.observe().expect("observed");
        let gone = |node: &&NodePlan| !seen.domains.iter().any(|domain| domain.name == node.domain.name);
        let mut inside = self.lock();
        let new = || Vm { ahead_s: -0.7, ..Vm::default() };
        for node in self.plan.nodes.iter().filter(gone) {
            inside.vms.insert(node.name.clone(), new());
        }
        // The state of a VM is first saved when something connects to it.
        for node in self.plan.nodes.iter().chain(&self.plan.leaving) {
            inside.vms.entry(node.name.clone()).or_insert_with(new);
        }
        if self.plan.controllers().all(|node| gone(&node)) {
            inside.manifests.clear();
            inside.registered.clear();
            inside.members.clear();
            inside.leader = None;
        }
    }

    fn on(plan: &Arc<Plan>, host: FakeHost, kept: Option<PathBuf>) -> Arc<Lab> {
        host.add_foreign_domain("somebody-elses", Uuid::from_u128(99));
        host.add_foreign_network("default", Uuid::from_u128(98), "192.168.122.0/24".parse().expect("net"));
        host.add_foreign_pool("default", Uuid::from_u128(97));
        let other = another_cluster();
        let theirs = Owner { instance: Uuid::from_u128(8), ..owner(&other) };
        host.ensure_network(&other.network, &theirs).expect("made");
        host.ensure_pools(&other.storage, &theirs).expect("made");
        host.ensure_domain(&other.nodes[0].domain, &other.storage, &other.nodes[0].name, &theirs).expect("made");
        let vms = plan.nodes.iter().map(|node| (node.name.clone(), Vm { ahead_s: -0.7, ..Vm::default() }));
        let inside = Inside { vms: vms.collect(), ..Inside::default() };
        let host = Arc::new(host);
        let keyring = Mutex::default();
        let lab = Lab { host, plan: plan.clone(), owner: owner(plan), inside: Mutex::new(inside), keyring, kept };
        lab.keep(&lab.lock());
        if let Some(dir) = &lab.kept {
            write(&dir.join(HOST), &lab.host.to_json());
        }
        Arc::new(lab)
    }

    fn keep(&self, inside: &Inside) {
        if let Some(dir) = &self.kept {
            write(&dir.join(INSIDE), &serde_json::to_string(inside).expect("JSON"));
        }
    }

    /// The clients for a run. `lost`: index (from 0) of the command that loses its connection.
    pub(crate) fn world(self: &Arc<Self>, lost: Option<usize>) -> (Arc<World>, Arc<FakeGuests>) {
        let (keyring, ssh) = credentials(&self.plan);
        self.world_with(lost, self.owner.clone(), keyring, ssh)
    }

    /// Like `world`, with the mark and keys of a cluster directory.
    pub(crate) fn world_with(
        self: &Arc<Self>,
        lost: Option<usize>,
        owner: Owner,
        keyring: Keyring,
        ssh: SshKeys,
    ) -> (Arc<World>, Arc<FakeGuests>) {
        *self.keyring.lock().expect("free") = Some(keyring.clone());
        let lab = self.clone();
        let mut guests = FakeGuests::new().with("", move |node, cmd| lab.answer(node, cmd));
        if let Some(at) = lost {
            let node = NodeName::controller(0);
            let reason = "Keepalive timeout".to_owned();
            guests = guests.fail_at(at, GuestError::Lost { node, command: "any".to_owned(), reason });
        }
        let guests = Arc::new(guests);
        let world = World {
            host: self.host.clone(),
            guest: guests.clone() as Arc<dyn Guest>,
            api: Arc::new(Servers(self.clone())),
            keyring,
            ssh,
            owner,
            images: Vec::new(),
            image_dir: std::path::PathBuf::new(),
            clock: Arc::new(noon),
            base: FILE.into(),
            kernel: FILE.into(),
            initrd: Some(FILE.into()),
        };
        (Arc::new(world), guests)
    }

    /// The clients for a run with several plans.
    pub(crate) fn systems(self: &Arc<Self>) -> Arc<dyn Systems> {
        Arc::new(Simulated(Mutex::new(self.clone())))
    }

    pub(crate) fn snapshot(&self) -> Snapshot {
        let inside = self.lock();
        Snapshot {
            host: self.host.observe().expect("observed"),
            vms: inside.vms.clone(),
            manifests: inside.manifests.clone(),
            registered: inside.registered.clone(),
        }
    }

    /// The state of libvirt without the shared image pool.
    pub(crate) fn host_seen(&self) -> ObservedHost {
        let mut seen = self.host.observe().expect("observed");
        seen.pools.retain(|pool| pool.name != self.plan.storage.image_pool);
        seen
    }

    /// Makes the step with this id fail. `None`: no step fails.
    pub(crate) fn break_step(&self, id: Option<&str>) {
        let mut inside = self.lock();
        inside.broken = id.map(str::to_owned);
        self.keep(&inside);
    }

    /// The connection is lost during the `k`-th change in a node or in the API from now on.
    pub(crate) fn fail_inside(&self, k: usize, strike: FailurePoint) {
        let mut inside = self.lock();
        inside.strike = Some((inside.effects.len() + k, strike));
    }

    pub(crate) fn effects(&self) -> Vec<String> {
        self.lock().effects.clone()
    }

    fn lock(&self) -> MutexGuard<'_, Inside> {
        self.inside.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    fn broken(&self, id: &str) -> bool {
        self.lock().broken.as_deref() == Some(id)
    }

    fn running(&self, node: &NodePlan) -> bool {
        let seen = self.host.observe().expect("observed");
        seen.domains.iter().any(|domain| domain.name == node.domain.name && domain.state == DomainState::Running)
    }

    /// Whether the VM of a node is running. Also works for a node that is being removed.
    fn runs(&self, name: &NodeName) -> bool {
        let domain = format!("{}-{name}", self.plan.cluster);
        let seen = self.host.observe().expect("observed");
        seen.domains.iter().any(|seen| seen.name == domain && seen.state == DomainState::Running)
    }

    fn active(&self, node: &NodePlan, unit: &str) -> bool {
        self.running(node) && self.lock().vms[&node.name].units.contains(unit)
    }

    fn quorum(&self) -> bool {
        let voters: Vec<NodeName> =
            self.lock().members.iter().filter(|(_, member)| !member.learner).map(|(name, _)| name.clone()).collect();
        !voters.is_empty() && voters.iter().filter(|name| self.serving(name)).count() > voters.len() / 2
    }

    /// Whether etcd is running on a node. Also works for a node that is being removed.
    fn serving(&self, name: &NodeName) -> bool {
        self.runs(name) && self.lock().vms.get(name).is_some_and(|vm| vm.units.contains("etcd.service"))
    }

    fn serves(&self, node: &NodePlan) -> bool {
        self.quorum() && self.active(node, "kube-apiserver.service") && !self.broken(&format!("apiserver ready {}", node.name))
    }

    fn vip_answers(&self) -> bool {
        let mut holders = self.plan.control_planes().filter(|node| self.active(node, "keepalived.service"));
        holders.any(|node| self.serves(node)) && !self.broken("virtual address")
    }

    /// Makes a change in a node or in the API. Returns `false` if the connection is lost, so that the caller gets no answer.
    fn change(&self, what: String, effect: impl FnOnce(&mut Inside)) -> bool {
        if self.kept.is_some() {
            failpoint(Class::Effect, &format!("before {what}"));
        }
        let answered = self.changed(what.clone(), effect);
        if self.kept.is_some() {
            self.keep(&self.lock());
            failpoint(Class::Effect, &format!("after {what}"));
        }
        answered
    }

    fn changed(&self, what: String, effect: impl FnOnce(&mut Inside)) -> bool {
        let mut inside = self.lock();
        inside.effects.push(what);
        let turn = inside.effects.len();
        let strike = inside.strike.filter(|(at, _)| *at == turn).map(|(_, strike)| strike);
        if strike != Some(FailurePoint::Before) {
            effect(&mut inside);
        }
        strike.is_none()
    }

    /// Answers a command that is sent to a node.
    pub(crate) fn answer(&self, name: &NodeName, cmd: &Cmd) -> Reply {
        let leaving = self.plan.leaving.as_ref().filter(|leaving| leaving.name == *name);
        let Some(node) = leaving.or(self.plan.node(name)).filter(|node| self.running(node)) else {
            return Reply::unreachable(name);
        };
        let script = cmd.stdin.as_deref().map(String::from_utf8_lossy).unwrap_or_default();
        if self.broken(&format!("ssh {name}")) || !self.vm(name, |vm| std::mem::replace(&mut vm.asked, true)) {
            return Reply::unreachable(name);
        }
        self.written_by_cloud_init(node);
        match cmd.line.as_str() {
            "true" => Reply::ok(""),
            ktcw_adapters::ssh::clock::TIME_COMMAND => self.date(name),
            "cat /run/cloud-init/result.json" => Reply::ok(self.report(name)),
            ktcw_adapters::ssh::KEEP_EDITS => Reply::ok(""),
            line if line == crate::certs::encryption::read_command() => self.encryption_config(),
            line if line.starts_with("date -us ") => self.shift(name, cmd),
            _ if script.contains("boot_id") => self.inspection(node, &script),
            line if line.starts_with("umask 077; t=$(mktemp") => self.put(name, cmd),
            _ if script.contains("rm -rf /var/lib/etcd/data") => Reply::ok(""),
            _ if script.starts_with("RECENT=") => self.etcd_data_state(name),
            _ if script.contains("/var/lib/etcd/old-data") => self.stop(name, cmd, "etcd.service"),
            _ if script.contains("exec etcdctl ") => self.etcdctl(node, cmd, &script),
            _ if script.contains("sha256sum -- ") => self.files(name),
            _ if script.contains("--property NRestarts") => Reply::ok(""),
            _ if ["/etc/ktcw/owed", "systemctl restart ", "systemctl reload "].iter().any(|part| script.contains(part)) => {
                self.roll(node, cmd, &script)
            }
            _ if script.starts_with("systemctl stop ") => self.stop(name, cmd, &script),
            "bash -s" if script == "true\n" => Reply::ok(""),
            _ if script.contains("systemctl start ") => self.start(node, cmd, &script),
            _ if script.starts_with("FOLLOW_HOST=") => Reply::ok(""),
            line => Reply::exit(127, "", format!("{name}: no rule for {line:?} {script}")),
        }
    }

    fn vm<T>(&self, name: &NodeName, look: impl FnOnce(&mut Vm) -> T) -> T {
        let mut inside = self.lock();
        let before = inside.vms[name].clone();
        let seen = look(inside.vms.get_mut(name).expect("a node"));
        if inside.vms[name] != before {
            self.keep(&inside);
        }
        seen
    }

    fn date(&self, name: &NodeName) -> Reply {
        if self.broken(&format!("clock {name}")) {
            return Reply::ok("no idea\n");
        }
        #[expect(clippy::cast_possible_truncation, reason = "a second")]
        let ahead = (self.vm(name, |vm| vm.ahead_s) * 1e9) as i128;
        let now = noon().as_nanosecond() + ahead;
        Reply::ok(format!("{}.{:09}\n", now / 1_000_000_000, now % 1_000_000_000))
    }

    fn shift(&self, name: &NodeName, cmd: &Cmd) -> Reply {
        let by: f64 = ktcw_adapters::ssh::clock::parse_shift_command(&cmd.line).expect("a shift");
        let answered = self.change(format!("clock {name}"), |inside| {
            let vm = inside.vms.get_mut(name).expect("a node");
            vm.ahead_s = ((vm.ahead_s + by) * 1000.0).round() / 1000.0;
        });
        if answered { Reply::ok("moved\n") } else { Reply::lost(name, cmd) }
    }

    fn report(&self, name: &NodeName) -> &'static str {
        if self.broken(&format!("boot {name}")) {
            r#"{"v1": {"errors": ["write_files failed"]}}"#
        } else {
            r#"{"v1": {"errors": []}}"#
        }
    }

    /// cloud-init is still running at the first inspection.
    fn inspection(&self, node: &NodePlan, script: &str) -> Reply {
        let booted = self.vm(&node.name, |vm| std::mem::replace(&mut vm.booted, true));
        let mut text = format!("boot-of-{}\n{}\n", node.name, if booted { "finished" } else { "running" });
        if let Some(units) = script.split("systemctl is-active ").nth(1).and_then(|rest| rest.split(" |").next()) {
            let active = self.vm(&node.name, |vm| vm.units.clone());
            let state = |unit| if active.contains(unit) { "active" } else { "inactive" };
            text.push_str(&units.split_whitespace().map(state).collect::<Vec<_>>().join(" "));
            text.push_str(&format!("\n{}", if booted { self.report(&node.name) } else { "" }));
        }
        Reply::ok(text)
    }

    /// The error of systemd if a dependency of the unit is missing.
    fn refusal(&self, node: &NodePlan, unit: &str) -> Option<&'static str> {
        match unit {
            _ if !node.units.iter().any(|known| known == unit) => Some("Unit not found"),
            _ if self.vm(&node.name, |vm| vm.ahead_s.abs() > 0.05) => Some("certificate is not yet valid"),
            "etcd.service" => self.no_member(&node.name),
            "keepalived.service" if self.two_would_hold_the_address(node) => Some("its peers do not know it"),
            "kube-apiserver.service" if !self.quorum() => Some("etcd has no leader"),
            "kube-controller-manager.service" | "kube-scheduler.service" if !self.serves(node) => Some("no API server here"),
            "kubelet.service" if !self.active(node, "containerd.service") => Some("no container runtime"),
            "kubelet.service" | "kube-proxy.service" if !self.vip_answers() && !self.serves(node) => Some("no API"),
            _ => None,
        }
    }

    fn start(&self, node: &NodePlan, cmd: &Cmd, script: &str) -> Reply {
        let read = script.contains("systemctl daemon-reload\n") || self.vm(&node.name, |vm| vm.read);
        let words = script.lines().filter(|line| line.starts_with("systemctl start ")).flat_map(str::split_whitespace);
        let units: Vec<String> = words.filter(|word| word.ends_with(".service")).map(str::to_owned).collect();
        let what = format!("units {}: {}", node.name, units.join(" "));
        let verb = self.lock().broken.clone().unwrap_or_default();
        let broken = units.iter().any(|unit| match verb.strip_suffix(&format!(" {}", node.name)).unwrap_or_default() {
            "etcd" => unit.contains("etcd"),
            "apiserver" => unit.contains("apiserver"),
            "control plane" => unit.contains("controller-manager"),
            "runtime" => unit.contains("containerd"),
            "kubelet" => unit.contains("kubelet"),
            _ => false,
        });
        if broken {
            return Reply::exit(1, "", format!("Job for {} failed", units[0]));
        }
        let unknown = (!read).then_some("Unit not found");
        if let Some(why) = unknown.or_else(|| units.iter().find_map(|unit| self.refusal(node, unit))) {
            return Reply::exit(1, "", format!("{what}: {why}"));
        }
        let answered = self.change(what, |inside| {
            if units.iter().any(|unit| unit == "kubelet.service") {
                inside.registered.entry(node.name.clone()).or_insert(Registered { cordoned: false, labelled: false, pods: 2 });
            }
            if units.iter().any(|unit| unit == "etcd.service") {
                if inside.members.is_empty() {
                    let founders = self.plan.controllers().filter(|node| !members::joined(&self.plan, &node.name));
                    inside.members = founders.map(|node| (node.name.clone(), Member { learner: false, started: true })).collect();
                    // The last one leads, so that removing it requires a leadership transfer.
                    inside.leader = inside.members.keys().next_back().cloned();
                }
                inside.members.get_mut(&node.name).expect("one of them").started = true;
                inside.vms.get_mut(&node.name).expect("a node").has_lost_data = false;
            }
            let vm = inside.vms.get_mut(&node.name).expect("a node");
            vm.read = true;
            for unit in units {
                // A newly started unit uses the current files.
                if vm.units.insert(unit.clone()) {
                    vm.behind.retain(|behind| !behind.ends_with(&unit));
                }
            }
        });
        if answered { Reply::ok("") } else { Reply::lost(&node.name, cmd) }
    }
}

/// The lab as `Systems`.
struct Simulated(Mutex<Arc<Lab>>);

impl Simulated {
    fn lab(&self) -> Arc<Lab> {
        self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner).clone()
    }
}

impl Systems for Simulated {
    fn libvirt(&self, _: Option<&str>) -> Result<Arc<dyn Host>, HostError> {
        Ok(self.lab().host.clone())
    }
    fn nodes(&self, plan: &Plan, _: &SshKeys) -> Result<Arc<dyn Guest>, OpError> {
        let old = self.lab();
        let dir = old.kept.as_ref().expect("a lab that is kept");
        let lab = Lab::read(&Arc::new(plan.clone()), old.host.clone(), dir);
        *self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner) = lab.clone();
        Ok(Arc::new(FakeGuests::new().with("", move |node, cmd| lab.answer(node, cmd))))
    }
    fn api(&self, _: &Plan, keyring: &Keyring) -> Result<Arc<dyn ApiServers>, OpError> {
        *self.lab().keyring.lock().expect("free") = Some(keyring.clone());
        Ok(Arc::new(Servers(self.lab())))
    }
    fn await_certificates<'a>(&'a self, _: &'a Plan, _: &'a Keyring) -> BoxFuture<'a, Result<(), OpError>> {
        let behind = self.lab().behind();
        let shown = if behind.is_empty() { Ok(()) } else { Err(OpError::failed(format!("old files in use: {behind:?}"))) };
        std::future::ready(shown).boxed()
    }
    fn now(&self) -> jiff::Timestamp {
        noon()
    }
}

/// Keys are generated once for all tests to save time.
fn credentials(plan: &Plan) -> (Keyring, SshKeys) {
    static MADE: OnceLock<Mutex<BTreeMap<String, (Keyring, SshKeys)>>> = OnceLock::new();
    let mut made = MADE.get_or_init(Mutex::default).lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    let make = || {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("pki");
        let keyring = Keyring::ensure(&path, &plan.certs, &plan.kubeconfigs, noon(), Lifetimes::default()).expect("keys").0;
        let pair = |comment: &str| {
            let (private, public) = keys::generate(comment).expect("a pair");
            SshKey { private, public }
        };
        let hosts = plan.nodes.iter().map(|node| (node.name.clone(), pair(&node.name.to_string()))).collect();
        (keyring, SshKeys { client: pair("client"), hosts })
    };
    made.entry(format!("{:?} + {}", plan.spec.controllers(), plan.spec.workers)).or_insert_with(make).clone()
}
