//! Forks: what differs from the original cluster, and recovery from a crash at any point.

use super::*;
use crate::preconditions::is_interrupted_fork;
use ktcw_model::plan::{Accel, samples};
use ktcw_state::crash::{self, copy_dir, for_each_point, summary, temp_dir};
use std::ffi::OsStr;
use std::path::PathBuf;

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
fn a_fork_is_refused_without_enough_memory_or_disk_space() {
    use ktcw_clients::libvirt::ObservedPool;
    let old = lab();
    let fork = forked(&old, &second());
    let memory: u64 = fork.nodes.iter().map(preflight::resident_mib).sum();
    let volume =
        ktcw_clients::libvirt::ObservedVolume { name: "v".into(), capacity: 20 << 30, allocation: 3 << 30, path: String::new() };
    let judged_with = |memory_mib: u64, room_mib: u64, in_snapshots: u64| {
        let facts = HostFacts {
            uri: String::new(),
            libvirt_version: String::new(),
            qemu_version: String::new(),
            emulator: String::new(),
            kvm_listed: false,
            bridges: true,
            memory_mib: 64_000,
            free_memory_mib: memory_mib,
            cpus: 2,
        };
        let pool = ObservedPool {
            name: old.storage.pool.clone(),
            uuid: old.storage.pool_uuid,
            active: true,
            volumes: vec![volume.clone()],
            available: Some(room_mib << 20),
            mark: None,
        };
        let seen = ObservedHost { pools: vec![pool], ..ObservedHost::default() };
        check_capacity(&fork, &old, &facts, (&seen, in_snapshots), None).map_err(|error| error.text())
    };
    let judged = |memory_mib, room_mib| judged_with(memory_mib, room_mib, 0);
    assert_eq!(judged(memory, 3072 + 512), Ok(()));
    let message = judged(memory - 1, 3072 + 512).expect_err("no memory");
    assert!(
        message.contains(&format!("memory: 2 VMs need {memory} MiB")) && message.contains("No changes were made."),
        "{message}"
    );
    let message = judged(memory, 3072 + 511).expect_err("no room");
    assert!(message.contains("the fork's disks may take 3584 MiB; 3583 MiB are free"), "{message}");
    assert!(message.contains("No changes were made."), "{message}");
    assert_eq!(judged_with(memory, 1024 + 512, 2 << 30), Ok(()), "the memory in snapshots is not copied");
}

/// A host with cluster `lab`, stored in a directory.
struct TestHost(PathBuf);

const CHILD: &str = "snapshot::fork::tests::child_forks";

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
    /// The machines need not run for a fork.
    fn new(at: &Path) -> TestHost {
        std::fs::create_dir_all(at).expect("a directory");
        let test_host = TestHost(at.to_owned());
        let (plan, host) = (lab(), test_host.host());
        let dir = crate::samples::cluster_dir(&test_host.clusters(), &plan);
        let (mark, storage) = (session::mark(&dir), &plan.storage);
        host.ensure_network(&plan.network, &mark).expect("made");
        host.ensure_pools(storage, &mark).expect("made");
        let file = Path::new("Cargo.toml");
        let format = ktcw_clients::libvirt::VolumeFormat::Raw;
        host.ensure_image_volume(storage, &storage.base_volume, format, file, &mut |_, _| ()).expect("made");
        for node in &plan.nodes {
            for disk in &node.domain.disks {
                let made = match disk.kind {
                    DiskKind::Seed => host.ensure_content(storage, &disk.volume, b"seed", &mark),
                    DiskKind::Root { .. } => host.ensure_overlay(storage, &disk.volume, &storage.base_volume, 10 << 30, &mark),
                    DiskKind::Etcd { .. } => host.ensure_blank(storage, &disk.volume, 4 << 30, &mark),
                };
                made.expect("made");
            }
            host.ensure_domain(&node.domain, storage, &node.name, &mark).expect("made");
        }
        test_host
    }

    fn clusters(&self) -> PathBuf {
        self.0.join("clusters")
    }

    fn host(&self) -> ktcw_clients::libvirt::fake::FakeHost {
        crash::persistent_host(&self.0.join("host.json"))
    }

    fn copied(&self, to: &Path) -> TestHost {
        copy_dir(&self.0, to);
        TestHost(to.to_owned())
    }

    fn dir(&self, name: &ClusterName) -> ClusterDir {
        ClusterDir::open(&self.clusters(), name).expect("there")
    }

    /// What `snapshot fork one --as lab2` does after its checks, without the start.
    fn fork(&self) -> Result<(), OpError> {
        let (first, plan) = (lab(), forked(&lab(), &second()));
        let host = Arc::new(self.host());
        let fits = Compatibility::of(&first, &host.facts().expect("facts"));
        let record = Record::begun(Name::parse("one").expect("a name"), fits, Default::default(), Timestamp::now());
        let origin = Origin { host, uri: "fake:///system", dir: &self.dir(&first.cluster), plan: &first };
        block_on(make(&origin, &record, &plan, &self.clusters(), &|_| ()))
    }

    /// Asserts that all disks with data exist and that the keys are those of the original cluster.
    fn assert_complete(&self, about: &str) {
        let (plan, dir) = (forked(&lab(), &second()), self.dir(&second()));
        preconditions::check(Command::Start, &dir).unwrap_or_else(|error| panic!("{about}: {}", error.text()));
        assert_eq!(dir.load_plan().expect("readable").as_ref(), Some(&plan), "{about}");
        let seen = self.host().observe().expect("observed");
        let pool = seen.pools.iter().find(|pool| pool.name == plan.storage.pool).expect("its pool");
        let disks = plan.nodes.iter().flat_map(|node| &node.domain.disks).filter(|disk| disk.kind != DiskKind::Seed);
        for disk in disks {
            assert!(pool.volumes.iter().any(|volume| volume.name == disk.volume), "{about}: {}", disk.volume);
        }
        let keys = |name: &ClusterName| {
            let dir = self.dir(name);
            let all = ["pki", "ssh"].map(|part| content(&dir.path().join(part)));
            let inside = |path: &Path| path.strip_prefix(dir.path()).expect("inside").to_owned();
            all.concat().into_iter().map(|(path, bytes)| (inside(&path), bytes)).collect::<Vec<_>>()
        };
        assert_eq!(keys(&second()), keys(&lab().cluster), "{about}");
    }

    fn down(&self, name: &ClusterName) -> Result<(), OpError> {
        ktcw_state::finish_removals(&self.clusters())?;
        if !ClusterDir::exists(&self.clusters(), name) {
            return Ok(());
        }
        let dir = self.dir(name);
        let lock = dir.lock("down")?;
        block_on(crate::down::remove(&crate::samples::env(&self.clusters(), name), dir, lock, Arc::new(self.host()), None))
            .map(drop)
    }
}

/// An incomplete fork is refused by other commands and deleted by `down`.
#[test]
fn a_killed_fork_is_complete_or_marked_as_incomplete_and_the_original_is_unchanged() {
    let place = temp_dir();
    let test_host = TestHost::new(&place.path().join("computer"));
    let before = test_host.host().observe().expect("observed");
    let counted = test_host.copied(&place.path().join("counted"));
    let points = crash::points(CHILD, &[("KTCW_TEST_DIR", &counted.0)], &place.path().join("count"));
    assert!(points.len() > 60, "{}", points.len());
    counted.assert_complete("undisturbed");
    for_each_point(&points, |point, at| {
        let about = format!("fork killed at {point}");
        let cut = test_host.copied(&at.join("cut"));
        let first = content(cut.dir(&lab().cluster).path());
        let env: [(&str, &dyn AsRef<OsStr>); 2] = [("KTCW_TEST_DIR", &cut.0), ("KTCW_FAIL_AT", &point)];
        assert!(crash::aborts(CHILD, &env), "the fork does not reach {point}");
        let seen = cut.host().observe().expect("observed");
        let begun = ClusterDir::exists(&cut.clusters(), &second()).then(|| cut.dir(&second()).history().expect("readable"));
        match begun {
            // Killed before the first journal record: nothing was created in libvirt.
            None => assert_eq!(seen, before, "{about}"),
            Some(history) if history.records.is_empty() => {
                assert_eq!(seen, before, "{about}");
                assert_eq!(cut.dir(&second()).load_plan().expect("readable"), None, "{about}");
            }
            Some(history) if is_interrupted_fork(&history) => {
                let error = preconditions::check(Command::Start, &cut.dir(&second())).expect_err(&about);
                assert!(error.hint.is_some_and(|hint| hint.starts_with("ktcw-vm down -c ")), "{about}");
            }
            Some(_) => cut.assert_complete(&about),
        }
        cut.down(&second()).unwrap_or_else(|error| panic!("{about}, down: {}", error.text()));
        assert_eq!(cut.host().observe().expect("observed"), before, "{about}, down");
        assert_eq!(content(cut.dir(&lab().cluster).path()), first, "{about}: the original cluster's directory");
        cut.fork().unwrap_or_else(|error| panic!("{about}, down, again: {}", error.text()));
        cut.assert_complete(&format!("{about}, down, again"));
    });
    println!("{}", summary("snapshot fork", &points));
}

#[test]
#[ignore = "runs only as a child process of the test above"]
fn child_forks() {
    let test_host = TestHost(PathBuf::from(std::env::var_os("KTCW_TEST_DIR").expect("set by the parent")));
    test_host.fork().unwrap_or_else(|error| panic!("{}", error.text()));
}
