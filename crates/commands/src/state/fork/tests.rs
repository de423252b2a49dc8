//! Forks: what differs from the original cluster, and recovery from a crash at any point.

use crate::state::fork::check::capacity;
use crate::state::fork::copy::{self, Startup, forked};
use crate::state::fork::create::{check_name, is_fork_of, numbered, remove_leftover};
use futures::future::BoxFuture;
use jiff::Timestamp;
use ktcw_adapters::kube::ApiServers;
use ktcw_adapters::libvirt::fake::FakeHost;
use ktcw_adapters::libvirt::{Domains, Host, Snapshots, Volumes, ensure_disks, ensure_pools_and_network};
use ktcw_adapters::ssh::Guest;
use ktcw_engine::cluster::locked::LockedCluster;
use ktcw_engine::cluster::preconditions::{self, Command};
use ktcw_engine::env::{Env, Systems};
use ktcw_engine::error::OpError;
use ktcw_engine::preflight::Subject;
use ktcw_engine::records::snapshot::{Compatibility, Name, SnapshotRecord, State};
use ktcw_engine::samples::{cluster_dir, env_with};
use ktcw_engine::snapshot::lookup::named;
use ktcw_model::host::{DomainState, HostError, SnapshotSize, VolumeFormat};
use ktcw_model::plan::{Accel, Plan, plan, samples};
use ktcw_model::spec::ClusterName;
use ktcw_model::step::ClusterStep;
use ktcw_pki::Keyring;
use ktcw_state::crash::{self, copy_dir, for_each_point, summary, temp_dir};
use ktcw_state::{ClusterDir, SshKeys};
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

fn lab() -> Plan {
    samples::plan("lab", 1, 1, Accel::Tcg)
}

#[test]
fn a_fork_has_the_same_files_and_addresses_but_its_own_libvirt_objects() {
    let lab = lab();
    let fork = forked(&lab, &ClusterName::parse("lab2").expect("a name"));
    for (was, is) in lab.nodes.iter().zip(&fork.nodes) {
        assert_eq!((&was.files, &was.units, was.ip, &was.mac), (&is.files, &is.units, is.ip, &is.mac));
        assert!(was.uuid != is.uuid && was.domain.name != is.domain.name && was.domain.network != is.domain.network);
    }
    assert_eq!((&lab.certs, &lab.kubeconfigs, &lab.addons), (&fork.certs, &fork.kubeconfigs, &fork.addons));
    assert!(fork.network.namespace && !lab.network.namespace);
    assert!(lab.network.bridge != fork.network.bridge && lab.storage.pool != fork.storage.pool);
    assert_eq!(lab.storage.base_volume, fork.storage.base_volume);
    // A fork of a fork refers to the original cluster, and planning a fork again gives the same plan.
    let third = forked(&fork, &ClusterName::parse("lab3").expect("a name"));
    assert_eq!(third.resolved.fork_of, fork.resolved.fork_of);
    assert_eq!(plan(&fork.spec, &fork.resolved), fork);
}

#[test]
fn a_fork_needs_the_memory_in_its_snapshot_not_the_sizes_of_its_vms() {
    let plan = samples::plan("lab", 1, 1, samples::kvm());
    let sizes = [SnapshotSize { disk: 50 << 20, memory: 300 << 20 }; 2];
    let missing = |memory, disk| capacity(&plan, &sizes, memory, disk).iter().map(|refusal| refusal.about).collect::<Vec<_>>();
    // Both include a reserve of 1024 MiB.
    let memory = 2 * (300 + 96) + 1024;
    let disk = 2 * (300 + 50) + 1024;
    assert!(missing(memory, Some(disk)).is_empty() && missing(memory, None).is_empty());
    assert_eq!(missing(memory - 1, Some(disk)), [Subject::Memory]);
    assert_eq!(missing(memory, Some(disk - 1)), [Subject::Disk]);
}

#[test]
fn a_prefix_must_give_valid_names() {
    let names = numbered("student-", 10).expect("valid");
    assert_eq!((names.len(), names[0].as_str(), names[9].as_str()), (10, "student-1", "student-10"));
    assert!(numbered("Student ", 1).is_err() && numbered(&"s".repeat(99), 1).is_err());
}

/// Copying only needs libvirt.
struct OnlyLibvirt(Arc<FakeHost>);

impl Systems for OnlyLibvirt {
    fn libvirt(&self, _: Option<&str>) -> Result<Arc<dyn Host>, HostError> {
        Ok(self.0.clone())
    }
    fn nodes(&self, _: &Plan, _: &SshKeys) -> Result<Arc<dyn Guest>, OpError> {
        panic!("no SSH in this test")
    }
    fn api(&self, _: &Plan, _: &Keyring) -> Result<Arc<dyn ApiServers>, OpError> {
        panic!("no API in this test")
    }
    fn await_certificates<'a>(&'a self, _: &'a Plan, _: &'a Keyring) -> BoxFuture<'a, Result<(), OpError>> {
        panic!("no servers in this test")
    }
}

fn snapshot() -> Name {
    Name::parse("one").expect("a name")
}

/// A host with cluster `lab`, stored in a directory.
struct TestHost(PathBuf);

const CHILD: &str = "state::fork::tests::child_forks";

fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(work)
}

/// A name that no real fork has, because `down` also deletes the network namespace of that name.
fn second() -> ClusterName {
    ClusterName::parse("fork-of-a-test").expect("a name")
}

/// All files below a directory with their content, except the lock.
fn content(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut all = Vec::new();
    let mut todo = vec![dir.to_owned()];
    while let Some(dir) = todo.pop() {
        for path in crash::entries(&dir) {
            match path.is_dir() {
                true => todo.push(path),
                false if path.ends_with("lock") => {}
                false => all.push((path.clone(), std::fs::read(&path).expect("read"))),
            }
        }
    }
    all.sort();
    all
}

impl TestHost {
    /// The VMs need not run for a fork.
    fn new(at: &Path) -> TestHost {
        std::fs::create_dir_all(at).expect("a directory");
        let test_host = TestHost(at.to_owned());
        let plan = lab();
        let host = test_host.host();
        let dir = cluster_dir(&test_host.clusters(), &plan);
        let owner = dir.owner();
        let storage = &plan.storage;
        let fits = Compatibility::of(&plan, &host.facts().expect("facts"));
        let record = SnapshotRecord {
            state: State::Complete,
            ..SnapshotRecord::begun(snapshot(), fits, Default::default(), Timestamp::now())
        };
        dir.save_snapshot(&dir.lock("save").expect("free"), snapshot().as_str(), &record).expect("saved");
        ensure_pools_and_network(&host, &plan, &owner).expect("created");
        for volume in [&storage.base_volume, &storage.kernel_volume].into_iter().chain(&storage.initrd_volume) {
            host.ensure_image_volume(storage, volume, VolumeFormat::Raw, Path::new("Cargo.toml"), &mut |_, _| ())
                .expect("created");
        }
        for node in &plan.nodes {
            ensure_disks(&host, storage, &node.domain, b"seed", &owner).expect("created");
            host.ensure_domain(&node.domain, storage, &node.name, &owner).expect("created");
        }
        test_host
    }

    fn clusters(&self) -> PathBuf {
        self.0.join("clusters")
    }

    fn host(&self) -> FakeHost {
        crash::persistent_host(&self.0.join("host.json"))
    }

    /// The environment of the original cluster.
    fn env(&self) -> Env {
        env_with(&self.clusters(), &lab().cluster, Arc::new(OnlyLibvirt(Arc::new(self.host()))))
    }

    fn copied(&self, to: &Path) -> TestHost {
        copy_dir(&self.0, to);
        TestHost(to.to_owned())
    }

    fn dir(&self, name: &ClusterName) -> ClusterDir {
        ClusterDir::open(&self.clusters(), name).expect("there")
    }

    /// What `fork` does between its checks and the start of the VMs.
    fn fork(&self) -> Result<(), OpError> {
        let env = self.env();
        let origin = LockedCluster::new(&env, "fork", |_| Ok(()))?;
        let record = named(&origin.session.dir, &snapshot())?;
        let fork = copy::directory(&env.of(&second()), &origin, &forked(&lab(), &second()), &record)?;
        assert_eq!(
            block_on(copy::vms(&lab(), &fork, &snapshot(), Startup::FromMemory))?,
            Startup::FromMemory,
            "the memory is loaded"
        );
        Ok(fork.journal("fork")?.0.done(ClusterStep::Fork, None)?)
    }

    /// Asserts that all VMs are paused and have no snapshots, and that the keys are those of the original cluster.
    fn assert_complete(&self, about: &str) {
        let plan = forked(&lab(), &second());
        let dir = self.dir(&second());
        let host = self.host();
        preconditions::check(Command::Start, &dir).unwrap_or_else(|error| panic!("{about}: {}", error.text()));
        assert_eq!(dir.load_plan().expect("readable").as_ref(), Some(&plan), "{about}");
        let seen = host.observe().expect("observed");
        for node in &plan.nodes {
            let domain = seen.domains.iter().find(|domain| domain.name == node.domain.name).expect(about);
            assert_eq!(domain.state, DomainState::Paused, "{about}");
            assert!(host.snapshots(&node.domain, &dir.owner()).expect(about).is_empty(), "{about}");
        }
        let keys = |name: &ClusterName| {
            let dir = self.dir(name);
            let all = ["pki", "ssh"].map(|part| content(&dir.path().join(part)));
            let inside = |path: &Path| path.strip_prefix(dir.path()).expect("inside").to_owned();
            all.concat().into_iter().map(|(path, bytes)| (inside(&path), bytes)).collect::<Vec<_>>()
        };
        assert_eq!(keys(&second()), keys(&lab().cluster), "{about}");
    }
}

#[test]
fn a_killed_fork_is_complete_or_is_replaced_by_the_next_one_and_the_original_is_unchanged() {
    let place = temp_dir();
    let test_host = TestHost::new(&place.path().join("computer"));
    let before = test_host.host().observe().expect("observed");
    let counted = test_host.copied(&place.path().join("counted"));
    let points = crash::points(CHILD, &[("KTCW_TEST_DIR", &counted.0)], &place.path().join("count"));
    assert!(points.len() > 60, "{}", points.len());
    counted.assert_complete("undisturbed");
    block_on(remove_leftover(&counted.env().of(&second()))).expect("nothing to delete");
    counted.assert_complete("a complete fork is no leftover");
    assert!(check_name(&counted.env(), &second()).is_err() && check_name(&counted.env(), &lab().cluster).is_err());

    for_each_point(&points, |point, at| {
        let about = format!("fork killed at {point}");
        let cut = test_host.copied(&at.join("cut"));
        let original = content(cut.dir(&lab().cluster).path());
        let variables: [(&str, &dyn AsRef<OsStr>); 2] = [("KTCW_TEST_DIR", &cut.0), ("KTCW_FAIL_AT", &point)];
        assert!(crash::aborts(CHILD, &variables), "the fork does not reach {point}");
        if !is_fork_of(&cut.env(), &snapshot(), &second()) {
            let started =
                LockedCluster::new(&cut.env().of(&second()), "start", |own| preconditions::check(Command::Start, &own.dir));
            assert!(started.is_err(), "{about}: an incomplete fork must not start");
            check_name(&cut.env(), &second()).unwrap_or_else(|error| panic!("{about}: {}", error.text()));
            block_on(remove_leftover(&cut.env().of(&second()))).unwrap_or_else(|error| panic!("{about}: {}", error.text()));
            assert_eq!(cut.host().observe().expect("observed"), before, "{about}, deleted");
            cut.fork().unwrap_or_else(|error| panic!("{about}, again: {}", error.text()));
        }
        cut.assert_complete(&about);
        assert_eq!(content(cut.dir(&lab().cluster).path()), original, "{about}: the original cluster's directory");
    });
    println!("{}", summary("fork", &points));
}

#[test]
#[ignore = "runs only as a child process of the test above"]
fn child_forks() {
    let test_host = TestHost(PathBuf::from(std::env::var_os("KTCW_TEST_DIR").expect("set by the parent")));
    test_host.fork().unwrap_or_else(|error| panic!("{}", error.text()));
}
