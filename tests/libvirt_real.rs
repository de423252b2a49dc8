//! Tests the libvirt host and the acceleration probe against a real daemon and a real guest. A private libvirtd
//! (`crates/commands/src/hosts/private_libvirt/daemons.sh`) runs in its own namespace, so the system's libvirt is not touched.
//!
//! Needs root, libvirtd, QEMU and qemu-img, and reports clearly if any is missing. Run with
//! `cargo test --test libvirt_real -- --ignored`. The guest runs `KTCW_TEST_KERNEL` under KVM if that boots, and otherwise
//! `KTCW_TEST_KERNEL_TCG` under TCG.

#![expect(clippy::disallowed_methods, reason = "tests sleep while they wait")]

#[path = "fixtures/echo_guest.rs"]
mod echo_guest;
#[path = "fixtures/host_plan.rs"]
mod host_plan;

use echo_guest::initrd;
use host_plan::{network, storage};
use ktcw_adapters::libvirt::client::LibvirtHost;
use ktcw_adapters::libvirt::{Console, Domains, Host, Networks, Volumes};
use ktcw_image::accel::{self, KvmVerdict};
use ktcw_model::host::{DomainState, Done, HostError, Owner, VolumeFormat};
use ktcw_model::plan::{Accel, DiskKind, DiskPlan, DomainPlan, identity};
use ktcw_model::spec::{ClusterName, NodeName};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Barrier};
use std::time::{Duration, Instant};

/// The volume names of the uploaded image: base disk, kernel and initrd.
const VOLUMES: [&str; 3] = ["base.qcow2", "kernel", "initrd"];

/// The private libvirtd. It is stopped and removed when the test ends, even if the test fails.
struct Private {
    dir: tempfile::TempDir,
    namespace: String,
}

impl Private {
    fn start() -> Private {
        let dir = tempfile::Builder::new().prefix("ktcw-real-").tempdir().expect("dir");
        static STARTED: AtomicU32 = AtomicU32::new(0);
        let number = STARTED.fetch_add(1, Ordering::Relaxed);
        let private = Private { dir, namespace: format!("ktcw-real-{}-{number}", std::process::id()) };
        private.run("start");
        private
    }
    fn state(&self) -> PathBuf {
        self.dir.path().join("libvirt")
    }
    fn run(&self, verb: &str) {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("crates/commands/src/hosts/private_libvirt/daemons.sh");
        let status = Command::new(script).arg(&self.namespace).arg(self.state()).arg(verb).status().expect("bash");
        assert!(status.success(), "daemons.sh {verb}: {status} (this test needs root, libvirtd and QEMU)");
    }
    fn uri(&self) -> String {
        format!("qemu+unix:///system?socket={}", self.state().join("run/libvirt-sock").display())
    }
    fn in_namespace(&self, command: &[&str]) -> String {
        let output = Command::new("ip").args(["netns", "exec", &self.namespace]).args(command).output().expect("ip");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }
    /// Kills libvirtd and starts a new one; the guests keep running.
    fn restart_daemon(&self) {
        let pid = std::fs::read_to_string(self.state().join("pids/libvirtd.pid")).expect("pid");
        let status = Command::new("kill").args(["-9", pid.trim()]).status().expect("kill");
        assert!(status.success());
        self.run("start");
    }
}

impl Drop for Private {
    fn drop(&mut self) {
        self.run("stop");
    }
}

/// The kernel and the acceleration to use, according to the probe.
fn kernel(private: &Private, host: &LibvirtHost) -> (PathBuf, Accel) {
    let facts = host.facts().expect("facts");
    if let Some(source_file) = std::env::var_os("KTCW_TEST_KERNEL").filter(|path| !path.is_empty()).map(PathBuf::from) {
        let kernel = private.dir.path().join("vmlinux");
        if source_file.extension().is_some_and(|extension| extension == "zst") {
            let status = Command::new("zstd").args(["-qdf"]).arg(&source_file).arg("-o").arg(&kernel).status().expect("zstd");
            assert!(status.success());
        } else {
            std::fs::copy(&source_file, &kernel).expect("copy");
        }
        let start = Instant::now();
        let boot = accel::Boot { kernel: &kernel, initrd: None, args: "" };
        let verdict = accel::probe(&facts, &boot, private.dir.path(), &|text| println!("probe: {text}")).expect("probe");
        println!("probe: {verdict:?} after {:.1} s", start.elapsed().as_secs_f32());
        if let KvmVerdict::Boots(cpu) = verdict {
            assert_eq!(accel::cached_verdict(&facts, &boot, private.dir.path()), Some(KvmVerdict::Boots(cpu)));
            return (kernel, Accel::Kvm { cpu });
        }
    }
    accel::check_qemu(&facts.qemu_version, &Accel::Tcg).expect("a QEMU version that is suitable for TCG");
    let tcg_kernel = std::env::var_os("KTCW_TEST_KERNEL_TCG")
        .expect("no kernel boots under KVM: set KTCW_TEST_KERNEL_TCG to a kernel for TCG");
    (PathBuf::from(tcg_kernel), Accel::Tcg)
}

fn wait_until(what: &str, deadline: Duration, condition: impl Fn() -> bool) -> Duration {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < deadline, "not {what} after {} s", deadline.as_secs());
        std::thread::sleep(Duration::from_millis(50));
    }
    start.elapsed()
}

fn read_until(console: &Arc<dyn Console>, text: &'static str, times: usize) -> String {
    let reader = console.clone();
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let mut seen = String::new();
        let mut buffer = [0; 256];
        while seen.matches(text).count() < times {
            match reader.read(&mut buffer) {
                Ok(0) | Err(_) => break,
                Ok(got) => seen.push_str(&String::from_utf8_lossy(&buffer[..got])),
            }
        }
        let _ = sender.send(seen);
    });
    receiver.recv_timeout(Duration::from_secs(30)).expect("the console ends or answers")
}

fn owner(cluster: &ClusterName) -> Owner {
    Owner { cluster: cluster.clone(), instance: identity::uuid(cluster, "drawn"), state_dir: format!("/state/{cluster}") }
}

#[test]
#[ignore = "needs root, libvirtd, QEMU and a kernel; part of `make e2e`"]
fn full_vm_lifecycle_on_a_real_libvirt() {
    let private = Private::start();
    let pools = private.dir.path().join("pools");
    let host = LibvirtHost::connect(Some(&private.uri())).expect("connect").with_pool_root(Some(pools.clone()));
    let host = host.with_abandoned_after(Duration::from_secs(3));
    let facts = host.facts().expect("facts");
    println!("{facts:?}");
    assert!(facts.emulator.contains("qemu-system-x86_64") && host.is_local(), "{facts:?}");
    let (kernel, accel) = kernel(&private, &host);

    let cluster = ClusterName::parse("real").expect("name");
    let node = NodeName::controller(0);
    let owner = owner(&cluster);
    let network = network(&cluster, [192, 168, 77]);
    let storage = storage(&cluster, VOLUMES);
    let disk = |target: &str, kind: DiskKind, volume: &str| DiskPlan { target: target.into(), volume: volume.into(), kind };
    let domain = DomainPlan {
        name: "real-controller-0".into(),
        uuid: identity::uuid(&cluster, "controller-0"),
        memory_mib: 512,
        cpus: 1,
        dilation: Default::default(),
        translations_mib: (accel == Accel::Tcg).then_some(320),
        accel,
        cmdline: "console=ttyS0 quiet".into(),
        disks: vec![
            disk("vda", DiskKind::Root { size_gib: 20 }, "controller-0-root.qcow2"),
            disk("vdb", DiskKind::Seed, "controller-0-seed.iso"),
            disk("vdc", DiskKind::Etcd { size_gib: 1 }, "controller-0-etcd.qcow2"),
        ],
        mac: identity::mac(&cluster, &node),
        network: network.name.clone(),
        host: None,
    };

    // Network: the bridge has its address, inside the namespace and nowhere else.
    for expected in [Done::Changed, Done::Unchanged] {
        assert_eq!(host.ensure_network(&network, &owner).expect("network"), expected);
    }
    assert!(private.in_namespace(&["ip", "-o", "addr", "show", &network.bridge]).contains("192.168.77.1/24"));
    for expected in [Done::Changed, Done::Unchanged] {
        assert_eq!(host.ensure_pools(&storage, &owner).expect("pools"), expected);
    }
    let own_dir = pools.join(format!("real.{}", owner.instance));
    let written: Owner = serde_json::from_slice(&std::fs::read(own_dir.join("ktcw-mark.json")).expect("mark")).expect("json");
    assert_eq!(written, owner);

    // Images: two concurrent calls upload only once; a partial upload is repaired; a complete one is left alone.
    let base = base_image(&private);
    let upload = |name: &str, format, file: &Path| {
        let mut progress = (0, 0);
        let start = Instant::now();
        let done =
            host.ensure_image_volume(&storage, name, format, file, &mut |done, all| progress = (done, all)).expect("upload");
        (done, progress, start.elapsed())
    };
    let (one, two) = std::thread::scope(|scope| {
        let other = scope.spawn(|| upload(&storage.base_volume, VolumeFormat::Qcow2, &base).0);
        (upload(&storage.base_volume, VolumeFormat::Qcow2, &base).0, other.join().expect("thread"))
    });
    assert!(one != two, "exactly one of the two calls must upload: {one:?} {two:?}");
    let volume = pools.join("images").join(&storage.base_volume);
    std::fs::remove_file(pools.join("images/base.qcow2.complete")).expect("the completion mark");
    std::fs::File::options().write(true).open(&volume).and_then(|file| file.set_len(1000)).expect("truncated");
    let (done, progress, took) = upload(&storage.base_volume, VolumeFormat::Qcow2, &base);
    let length = std::fs::metadata(&base).expect("base").len();
    assert_eq!((done, progress), (Done::Changed, (length, length)));
    println!("upload of {} MiB: {:.1} s (3 s of it to see that nobody else is at it)", length >> 20, took.as_secs_f32());
    assert!(
        std::fs::read(&volume).expect("volume") == std::fs::read(&base).expect("base"),
        "the volume differs from the uploaded file"
    );
    assert_eq!(upload(&storage.base_volume, VolumeFormat::Qcow2, &base).0, Done::Unchanged);
    let broken = private.dir.path().join("broken");
    std::fs::write(&broken, vec![7; 4096]).expect("write");
    let error =
        host.ensure_image_volume(&storage, "broken.qcow2", VolumeFormat::Qcow2, &broken, &mut |_, _| ()).expect_err("no qcow2");
    let HostError::Libvirt { action: "upload", reason, .. } = &error else { panic!("{error}") };
    assert!(reason.contains(&broken.display().to_string()), "{error}");
    assert!(!pools.join("images/broken.qcow2").exists(), "a rejected upload must be deleted");

    // A file that is truncated during the upload leaves no hidden volume behind.
    let cut = private.dir.path().join("cut");
    std::fs::write(&cut, vec![7; 8 << 20]).expect("write");
    let mut shorten = |done: u64, _: u64| {
        if done == 0 {
            std::fs::File::options().write(true).open(&cut).and_then(|file| file.set_len(4096)).expect("cut");
        }
    };
    let error = host.ensure_image_volume(&storage, "cut", VolumeFormat::Raw, &cut, &mut shorten).expect_err("too short");
    assert!(matches!(&error, HostError::File { source, .. } if source.kind() == std::io::ErrorKind::UnexpectedEof), "{error}");
    assert!(!pools.join("images/cut").exists());

    // Another process considered the upload abandoned and restarted it: we neither mark its volume complete nor delete it.
    let taken = pools.join("images/taken");
    let completion_mark = pools.join("images/taken.complete");
    let mut take_over = |done: u64, all: u64| {
        if done == all {
            std::fs::remove_file(&taken).expect("deleted during the upload");
            std::fs::File::create(&taken).and_then(|file| file.set_len(all)).expect("recreated");
        }
    };
    let error = host.ensure_image_volume(&storage, "taken", VolumeFormat::Raw, &base, &mut take_over).expect_err("not ours");
    assert!(matches!(&error, HostError::UploadTakenOver { .. }), "{error}");
    assert!(error.hint().is_some(), "{error}");
    assert!(taken.exists() && !completion_mark.exists());
    assert_eq!(upload("taken", VolumeFormat::Raw, &base).0, Done::Changed);
    assert!(completion_mark.exists());
    assert_eq!(host.remove_image_volume(&storage, "taken").expect("image"), Done::Changed);
    upload(&storage.kernel_volume, VolumeFormat::Raw, &kernel);
    let archive = private.dir.path().join("initrd");
    std::fs::write(&archive, initrd()).expect("write");
    upload("initrd", VolumeFormat::Raw, &archive);

    // Disks and content; a seed that a crash left half-written is recreated.
    for expected in [Done::Changed, Done::Unchanged] {
        assert_eq!(
            host.ensure_overlay(&storage, "controller-0-root.qcow2", "base.qcow2", 20 << 30, &owner).expect("overlay"),
            expected
        );
        assert_eq!(host.ensure_blank(&storage, "controller-0-etcd.qcow2", 1 << 30, &owner).expect("blank"), expected);
        assert_eq!(host.ensure_content(&storage, "controller-0-seed.iso", &vec![1; 300_000], &owner).expect("seed"), expected);
    }
    let mode = std::os::unix::fs::PermissionsExt::mode(
        &std::fs::metadata(own_dir.join("controller-0-seed.iso")).expect("seed").permissions(),
    );
    assert_eq!(mode & 0o777, 0o600, "the seed contains private keys");
    std::fs::write(own_dir.join("controller-0-seed.iso"), vec![0; 300_000]).expect("write");
    assert_eq!(host.ensure_content(&storage, "controller-0-seed.iso", &vec![1; 300_000], &owner).expect("seed"), Done::Changed);
    assert!(std::fs::read(own_dir.join("controller-0-seed.iso")).expect("seed") == vec![1; 300_000]);

    let etcd = "controller-0-etcd.qcow2";
    assert_eq!(host.grow_disk(&storage, etcd, 2 << 30, &owner).expect("grown"), Done::Changed);
    assert_eq!(host.grow_disk(&storage, etcd, 1 << 30, &owner).expect("larger already"), Done::Unchanged);
    assert_eq!(host.ensure_blank(&storage, etcd, 2 << 30, &owner).expect("this size"), Done::Unchanged);
    let error = host.grow_disk(&storage, "nothing", 2 << 30, &owner).expect_err("no disk");
    assert!(matches!(error, HostError::Missing { .. }), "{error}");

    // Create all nodes' disks concurrently, as `up` does: the calls must not interfere with each other.
    let start = Instant::now();
    let errors: Vec<HostError> = std::thread::scope(|scope| {
        let host = &host;
        let storage = &storage;
        let owner = &owner;
        let node = |i: u8| {
            host.ensure_overlay(storage, &format!("worker-{i}-root.qcow2"), "base.qcow2", 20 << 30, owner)?;
            host.ensure_content(storage, &format!("worker-{i}-seed.iso"), &vec![i; 400_000], owner)?;
            host.ensure_blank(storage, &format!("worker-{i}-etcd.qcow2"), 2 << 30, owner)?;
            host.observe()?;
            host.remove_volume(storage, &format!("worker-{i}-root.qcow2"), owner)
        };
        let all: Vec<_> = (0..12).map(|i| scope.spawn(move || node(i))).collect();
        all.into_iter().filter_map(|thread| thread.join().expect("thread").err()).collect()
    });
    assert!(errors.is_empty(), "{errors:?}");
    println!("disks of 12 nodes at once: {:.2} s", start.elapsed().as_secs_f32());
    for i in 0..12 {
        assert!(std::fs::read(own_dir.join(format!("worker-{i}-seed.iso"))).expect("seed") == vec![i; 400_000], "node {i}");
    }

    // The VM.
    assert_eq!(host.console_tail(&storage, &domain, 10).expect("never ran"), "");
    for expected in [Done::Changed, Done::Unchanged] {
        assert_eq!(host.ensure_domain(&domain, &storage, &node, &owner).expect("define"), expected);
    }
    let start = Instant::now();
    for expected in [Done::Changed, Done::Unchanged] {
        assert_eq!(host.ensure_running(&domain, &owner).expect("start"), expected);
    }
    println!("start call: {:.2} s", start.elapsed().as_secs_f32());
    let tail = || host.console_tail(&storage, &domain, 50).expect("console");
    let up = wait_until("up", Duration::from_secs(120), || tail().contains("guest-up"));
    println!("guest-up after {:.1} s; {} MiB resident", up.as_secs_f32(), host.resident_bytes(&domain).expect("resident") >> 20);
    assert!(host.resident_bytes(&domain).expect("resident") > 20 << 20);
    assert_eq!(host.ensure_domain(&domain, &storage, &node, &owner).expect("define"), Done::Unchanged, "while it runs");

    let console = host.open_console(&domain, &owner).expect("console");
    assert!(host.open_console(&domain, &owner).is_err(), "a second reader would take part of the output");
    console.write(b"hello there\r").expect("written");
    let seen = read_until(&console, "hello there", 2);
    assert!(seen.matches("hello there").count() >= 2, "both the terminal and the guest must echo: {seen:?}");
    let waiting = console.clone();
    let reader = std::thread::spawn(move || waiting.read(&mut [0; 16]));
    std::thread::sleep(Duration::from_millis(200));
    console.close();
    wait_until("ended", Duration::from_secs(10), || reader.is_finished());
    assert!(tail().contains("hello there"), "the console log must contain the input too");

    let state =
        || host.observe().expect("observe").domains.into_iter().find(|found| found.name == domain.name).map(|found| found.state);
    assert_eq!(host.suspend(&domain, &owner).expect("suspend"), Done::Changed);
    assert_eq!(state(), Some(DomainState::Paused));
    assert_eq!(host.resume(&domain, &owner).expect("resume"), Done::Changed);

    // libvirtd is killed and restarted: the same host object still works, and the VM keeps running.
    private.restart_daemon();
    assert_eq!(state(), Some(DomainState::Running));
    assert_eq!(host.ensure_pools(&storage, &owner).expect("pools"), Done::Unchanged);
    assert_eq!(host.ensure_network(&network, &owner).expect("network"), Done::Unchanged);

    // A cluster with the same name from another state directory.
    let other_owner = Owner { instance: identity::uuid(&cluster, "another"), state_dir: "/elsewhere".into(), ..owner.clone() };
    let error = host.remove_pool(&storage.pool, &other_owner).expect_err("not theirs");
    assert!(matches!(&error, HostError::NotOurs { .. }), "{error}");
    let seen = host.observe().expect("observe");
    let pool = seen.pools.iter().find(|pool| pool.name == storage.pool).expect("pool");
    assert_eq!(pool.owner.as_ref(), Some(&owner), "the mark must include the state directory, which messages show");

    assert_eq!(host.power_off(&domain, &owner).expect("off"), Done::Changed);
    assert_eq!((state(), host.resident_bytes(&domain).expect("resident")), (Some(DomainState::ShutOff), 0));
    assert_eq!(host.ensure_running(&domain, &owner).expect("on again"), Done::Changed);
    wait_until("up again", Duration::from_secs(120), || tail().matches("guest-up").count() == 2);

    // A foreign file among the disks is kept, and so is the pool.
    std::fs::write(own_dir.join("holiday.qcow2"), "theirs").expect("written");
    assert_eq!(host.remove_domain(&domain.name, domain.uuid, &owner).expect("domain"), Done::Changed);
    for expected in [Done::Changed, Done::Unchanged] {
        assert_eq!(host.remove_pool(&storage.pool, &owner).expect("kept"), expected);
    }
    assert_eq!(std::fs::read_to_string(own_dir.join("holiday.qcow2")).expect("kept"), "theirs");
    std::fs::remove_file(own_dir.join("holiday.qcow2")).expect("removed");
    assert_eq!(host.ensure_pools(&storage, &owner).expect("it exists"), Done::Unchanged);

    // Nothing is left but the shared images.
    for expected in [Done::Changed, Done::Unchanged] {
        assert_eq!(host.remove_domain(&domain.name, domain.uuid, &owner).expect("domain"), Done::Unchanged);
        assert_eq!(host.remove_network(&network.name, &owner).expect("network"), expected);
        assert_eq!(host.remove_pool(&storage.pool, &owner).expect("pool"), expected);
    }
    let seen = host.observe().expect("observe");
    assert!(seen.domains.is_empty() && seen.networks.is_empty() && seen.pools.len() == 1, "{seen:?}");
    assert!(!own_dir.exists() && pools.join("images").exists());
    assert!(!private.in_namespace(&["ip", "-o", "link"]).contains(&network.bridge));
    assert_eq!(host.remove_empty_image_pool(&storage).expect("in use"), Done::Unchanged);
    for image in ["base.qcow2", "kernel", "initrd"] {
        assert_eq!(host.remove_image_volume(&storage, image).expect("image"), Done::Changed);
        assert_eq!(host.remove_image_volume(&storage, image).expect("image"), Done::Unchanged);
    }
    for expected in [Done::Changed, Done::Unchanged] {
        assert_eq!(host.remove_empty_image_pool(&storage).expect("empty"), expected);
    }
    assert!(host.observe().expect("observe").pools.is_empty() && !pools.join("images").exists());
}

/// `KTCW_TEST_BASE`, or a qcow2 image with 64 MiB of incompressible data.
fn base_image(private: &Private) -> PathBuf {
    if let Some(base) = std::env::var_os("KTCW_TEST_BASE") {
        return PathBuf::from(base);
    }
    let raw = private.dir.path().join("base.raw");
    let base = private.dir.path().join("base.qcow2");
    let mut noise = vec![0; 64 << 20];
    let mut word = 0x9e37_79b9_7f4a_7c15_u64;
    for chunk in noise.as_chunks_mut::<8>().0 {
        word ^= word << 13;
        word ^= word >> 7;
        word ^= word << 17;
        chunk.copy_from_slice(&word.to_le_bytes());
    }
    std::fs::write(&raw, noise).expect("write");
    let status = Command::new("qemu-img").args(["convert", "-O", "qcow2"]).arg(&raw).arg(&base).status().expect("qemu-img");
    assert!(status.success());
    base
}

/// When the daemon stops responding, a pending call ends and a new one is refused. Calls work again once the daemon resumes.
#[test]
#[ignore = "needs root and libvirtd; run with `cargo test --test libvirt_real -- --ignored`"]
fn an_unresponsive_daemon_times_out_and_is_used_again_when_it_resumes() {
    let private = Private::start();
    let host = LibvirtHost::connect(Some(&private.uri())).expect("connected");
    host.observe().expect("observed");
    let pid = std::fs::read_to_string(private.state().join("pids/libvirtd.pid")).expect("pid");
    let send = |signal: &str| assert!(Command::new("kill").args([signal, pid.trim()]).status().expect("kill").success());
    send("-STOP");
    let begin = Instant::now();
    let error = host.observe().expect_err("the daemon is stopped");
    let elapsed = begin.elapsed();
    send("-CONT");
    println!("timed out after {:.0} s: {error}", elapsed.as_secs_f64());
    assert!(elapsed < Duration::from_secs(90), "{elapsed:?}");
    assert!(error.hint().is_some(), "{error}");
    host.observe().expect("the daemon responds again");
}

/// A daemon's first XML validation initializes libxml2's tables, and concurrent callers get the error that libvirt's own schema
/// is broken. `up` creates the network and the pools concurrently, so it would hit this on every freshly booted host.
#[test]
#[ignore = "needs root and libvirtd; run with `cargo test --test libvirt_real -- --ignored`"]
fn clusters_are_created_concurrently_on_a_freshly_started_daemon() {
    const AT_ONCE: u8 = 6;
    let private = Private::start();
    let pools = private.dir.path().join("pools");
    for round in 0..10 {
        private.restart_daemon();
        let barrier = Barrier::new(usize::from(AT_ONCE));
        std::thread::scope(|scope| {
            for number in 0..AT_ONCE {
                let barrier = &barrier;
                let uri = private.uri();
                let pools = pools.clone();
                scope.spawn(move || {
                    let cluster = ClusterName::parse(&format!("at-once-{number}")).expect("name");
                    let host = LibvirtHost::connect(Some(&uri)).expect("connected").with_pool_root(Some(pools));
                    let network = network(&cluster, [192, 168, 100 + number]);
                    let storage = storage(&cluster, VOLUMES);
                    let owner = owner(&cluster);
                    barrier.wait();
                    if number % 2 == 0 {
                        host.ensure_network(&network, &owner).unwrap_or_else(|error| panic!("round {round}: {error}"));
                        host.remove_network(&network.name, &owner).expect("removed");
                    } else {
                        host.ensure_pools(&storage, &owner).unwrap_or_else(|error| panic!("round {round}: {error}"));
                        host.remove_pool(&storage.pool, &owner).expect("removed");
                    }
                });
            }
        });
    }
}

/// A new network namespace appears as a shared mount in the daemon's mount namespace, also while that is being set up.
#[test]
#[ignore = "needs root and libvirtd; run with `cargo test --test libvirt_real -- --ignored`"]
fn the_daemon_starts_while_other_network_namespaces_are_created() {
    let netns = |verb, name: &str| Command::new("ip").args(["netns", verb, name]).status().expect("ip").success();
    let starting = std::thread::spawn(Private::start);
    let created: Vec<_> = (0..100)
        .take_while(|_| !starting.is_finished())
        .map(|number| format!("ktcw-other-{}-{number}", std::process::id()))
        .filter(|name| netns("add", name))
        .collect();
    let started = starting.join();
    let deleted = created.iter().filter(|name| netns("delete", name)).count();
    assert!(started.is_ok(), "the daemon did not start");
    assert!(deleted > 0 && deleted == created.len(), "deleted {deleted} of {} namespaces", created.len());
}
