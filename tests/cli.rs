//! Runs the real program against exact transcripts of commands and their output: `tests/cli/**/*.trycmd`. No VM, network or
//! libvirt daemon is needed: the tests use nonexistent directories, a cache with a tiny image, and libvirt's test driver. After
//! an intended change, run `TRYCMD=overwrite cargo test --test cli` and read the diff.

use kept::kept_cluster;
use ktcw_engine::records::lab::{LabRecords, Open, Phase};
use ktcw_engine::records::snapshot::{Compatibility, Name, SnapshotRecord, State};
use ktcw_image::{FileRecord, Image, Inputs, Versions};
use ktcw_lab::catalogue;
use ktcw_lab::format::Lab;
use ktcw_model::spec::NodeName;
use ktcw_model::step::StepId;
use ktcw_state::ClusterDir;
use ktcw_state::journal::Journal;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use tempfile::TempDir;
use trycmd::TestCases;

#[path = "fixtures/kept_cluster.rs"]
mod kept;

/// Transcripts that are isolated from the host's tools, images, clusters, libvirt and current user.
fn cases(glob: &str, connect: &str, cache: &Path) -> TestCases {
    // trycmd would pass if the glob matched no files.
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join(glob).with_file_name("");
    let mut entries = dir.read_dir().expect("a directory of transcripts").map(|entry| entry.expect("an entry").path());
    assert!(entries.any(|path| path.extension().is_some_and(|ext| ext == "trycmd")), "no transcript in {}", dir.display());
    let cases = TestCases::new();
    cases.case(glob);
    for (name, value) in [
        ("HOME", "/nonexistent"),
        ("XDG_STATE_HOME", "/nonexistent/state"),
        ("XDG_CACHE_HOME", "/nonexistent/cache"),
        ("KTCW_STATE_DIR", "/nonexistent/clusters"),
        ("KTCW_CLUSTER", "ktcw"),
        ("KTCW_LOG", "warn"),
        ("KTCW_CACHE_DIR", &cache.display().to_string()),
        ("KTCW_CONNECT", connect),
        ("PATH", "/nonexistent/bin"),
        ("KTCW_OS_RELEASE", concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/os-release/debian")),
        // Any existing directory makes systemd appear to be running.
        ("KTCW_SYSTEMD_DIR", env!("CARGO_MANIFEST_DIR")),
        ("KTCW_AS_ROOT", "1"),
        ("KTCW_SYSTEM_ROOT", "/nonexistent"),
        // Any existing file will do.
        ("KTCW_KEYRING", concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml")),
        ("COLUMNS", "100"),
        ("NO_COLOR", "1"),
    ] {
        cases.env(name, value);
    }
    cases.insert_var("[CACHE]", cache.display().to_string()).expect("a variable");
    cases
}

/// A cache with an image that appears to match this program's sources, unless the program reads the image's contents.
fn cache_with_image(disk: &str) -> TempDir {
    let cache = tempfile::tempdir().expect("a directory");
    // Without a toolchain on PATH, its version is not part of the key.
    let keys = Inputs::embedded("").keys();
    let dir = cache.path().join("images").join(&keys.image);
    std::fs::create_dir_all(&dir).expect("a directory");
    let mut files = BTreeMap::new();
    for name in ["base.qcow2", "vmlinuz", "initrd.img"] {
        std::fs::write(dir.join(name), name).expect("written");
        let sha256 = ktcw_model::digest::sha256(name.as_bytes()).expect("read");
        files.insert(name.to_owned(), FileRecord { bytes: name.len() as u64, sha256 });
    }
    let text = |text: &str| text.to_owned();
    let image = Image {
        key: keys.image,
        sources_key: keys.sources,
        dir: PathBuf::new(),
        disk: "base.qcow2".into(),
        disk_sha256: "0".repeat(64),
        kernel: "vmlinuz".into(),
        initrd: "initrd.img".into(),
        bin: "bin".into(),
        virtual_size: 10 << 30,
        size_bytes: 700 << 20,
        versions: Versions { kubernetes: text("v1.36.0"), etcd: text("v3.6.0"), debian: text("13.1"), ..Versions::default() },
        containers: Vec::new(),
        files,
        built_at: "2026-01-02T03:04:05Z".parse().expect("a time"),
    };
    std::fs::write(dir.join("image.json"), serde_json::to_string(&image).expect("JSON")).expect("written");
    std::fs::write(dir.join("base.qcow2"), disk).expect("written");
    cache
}

/// The path of the only image in a cache.
fn image_in(cache: &TempDir) -> PathBuf {
    let images = cache.path().join("images").read_dir().expect("a directory");
    images.map(|entry| entry.expect("an entry").path()).next().expect("an image")
}

/// Without libvirt or an image, commands that need neither work, and the others report what is missing.
#[test]
fn on_a_host_with_nothing_installed() {
    cases("tests/cli/*.trycmd", "qemu+unix:///system?socket=/nonexistent/libvirt-sock", Path::new("/nonexistent/cache"));
}

/// In a container without systemd, no hint tells the user to start a daemon with it.
#[test]
fn on_a_host_without_systemd() {
    let missing_socket = "qemu+unix:///system?socket=/nonexistent/libvirt-sock";
    let cache = Path::new("/nonexistent/cache");
    let cases = cases("tests/cli/no-systemd/*.trycmd", missing_socket, cache);
    cases.env("KTCW_SYSTEMD_DIR", "/nonexistent/systemd");
    cases.run();
}

/// A non-root user needs one more program, and a missing keyring is reported like a missing program.
#[test]
fn as_an_ordinary_user_without_a_keyring() {
    let missing_socket = "qemu+unix:///system?socket=/nonexistent/libvirt-sock";
    let cache = Path::new("/nonexistent/cache");
    let cases = cases("tests/cli/ordinary-user/*.trycmd", missing_socket, cache);
    cases.env("KTCW_AS_ROOT", "0");
    cases.env("KTCW_KEYRING", "/nonexistent/keyring.gpg");
    cases.run();
}

/// Missing packages are reported in each distribution's terms. Each os-release file has a transcript with the same name.
#[test]
fn on_other_distributions_with_nothing_installed() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    for name in ["fedora", "rocky", "arch", "opensuse", "unknown"] {
        let missing_socket = "qemu+unix:///system?socket=/nonexistent/libvirt-sock";
        let cache = Path::new("/nonexistent/cache");
        let cases = cases(&format!("tests/cli/distributions/{name}.trycmd"), missing_socket, cache);
        cases.env("KTCW_OS_RELEASE", root.join("tests/fixtures/os-release").join(name).display().to_string());
        cases.run();
    }
}

/// Every command that needs the image reports that its disk is truncated, and names the command that fixes it.
#[test]
fn with_a_broken_image() {
    let cache = cache_with_image("base");
    cases("tests/cli/broken-image/*.trycmd", "test:///default", cache.path()).run();
}

/// Nothing is created from an image whose disk was altered, not even a directory.
#[test]
fn with_an_altered_image() {
    let cache = cache_with_image("base.qcow2");
    let disk = image_in(&cache).join("base.qcow2");
    let bytes = vec![7; std::fs::read(&disk).expect("it exists").len()];
    std::fs::write(&disk, bytes).expect("written");
    cases("tests/cli/altered-image/*.trycmd", "test:///default", cache.path()).run();
}

/// An image's contents are reported as its build recorded them.
#[test]
fn with_an_intact_image() {
    let cache = cache_with_image("base.qcow2");
    let image = image_in(&cache);
    let sbom = r#"{"suite":"trixie","guest_packages":{"libc6":"2.41-12"},"go_modules":{"etcd":{"go.etcd.io/bbolt":"v1.4.0"}}}"#;
    std::fs::write(image.join("sbom.json"), sbom).expect("written");
    cases("tests/cli/whole-image/*.trycmd", "test:///default", cache.path()).run();
}

/// A foreign domain has our name, another state directory owns the network, and an address range is in use.
#[test]
fn on_a_host_with_conflicting_resources() {
    let cache = cache_with_image("base.qcow2");
    let host = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cli/taken-host/host.xml");
    cases("tests/cli/taken-host/*.trycmd", &format!("test://{}", host.display()), cache.path()).run();
}

fn cases_with_cluster(glob: &str, parent: &Path) -> TestCases {
    let cases = cases(glob, "qemu+unix:///system?socket=/nonexistent/libvirt-sock", Path::new("/nonexistent/cache"));
    cases.env("KTCW_STATE_DIR", parent.display().to_string());
    cases.insert_var("[STATE]", parent.display().to_string()).expect("a variable");
    cases
}

/// Commands that can be answered or refused without the VMs. A command that fails leaves the cluster's directory unchanged.
#[test]
fn with_a_cluster_whose_libvirt_is_unreachable() {
    let parent = tempfile::tempdir().expect("a directory");
    let dir = kept_cluster(parent.path());
    let plan = dir.load_plan().expect("readable");
    cases_with_cluster("tests/cli/cluster/*.trycmd", parent.path()).run();
    assert_eq!(dir.load_plan().expect("readable"), plan);
    assert_eq!(ClusterDir::open(parent.path(), dir.name()).expect("it exists"), dir);
}

/// Another process is working on the cluster: commands that modify it name that process, and read-only commands are not blocked.
#[test]
fn with_a_cluster_that_is_busy() {
    let parent = tempfile::tempdir().expect("a directory");
    let dir = kept_cluster(parent.path());
    let lock = dir.lock("up --workers 2").expect("the lock is free");
    cases_with_cluster("tests/cli/busy/*.trycmd", parent.path()).run();
    drop(lock);
}

/// A restore was interrupted. Commands that would run VMs from different points in time together are refused, and the error names
/// the command that finishes the restore.
#[test]
fn with_a_cluster_that_is_half_restored() {
    let parent = tempfile::tempdir().expect("a directory");
    let dir = kept_cluster(parent.path());
    append_to_journal(&dir, "snapshot", |journal| {
        journal.begin_with(StepId::parse("restore"), None, serde_json::json!({ "snapshot": "one" }))
    });
    let records = dir.path().join("snapshots");
    ktcw_state::files::ensure_dir(&records).expect("created");
    add_snapshots(&dir);
    let etcd_snapshots = dir.path().join("etcd-snapshots");
    ktcw_state::files::ensure_dir(&etcd_snapshots).expect("created");
    for path in [records.join("broken.json"), etcd_snapshots.join("odd.json")] {
        ktcw_state::files::write_atomic(&path, b"{", ktcw_state::files::SECRET).expect("written");
    }
    cases_with_cluster("tests/cli/half-restored/*.trycmd", parent.path()).run();
}

/// Only the golden snapshot is left: `start` would bypass it, and VMs that are shut off cannot be saved.
#[test]
fn with_a_cluster_that_is_down_to_its_golden_snapshot() {
    let parent = tempfile::tempdir().expect("a directory");
    let dir = kept_cluster(parent.path());
    add_snapshots(&dir);
    record_unfinished_step(&dir, "down", "down to golden");
    cases_with_cluster("tests/cli/golden-only/*.trycmd", parent.path()).run();
}

/// A full snapshot, `one`, and an etcd-only snapshot, `store`.
fn add_snapshots(dir: &ClusterDir) {
    let lock = dir.lock("snapshot save").expect("the lock is free");
    let text = |text: &str| text.to_owned();
    let image_key = text("2");
    let qemu_version = text("10.0.0");
    let compatibility = Compatibility {
        plan_sha256: text("1"),
        image_key,
        kernel_sha256: text("3"),
        qemu_version,
        time_dilation: Default::default(),
        qemu_of_hosts: Default::default(),
        nodes: BTreeSet::from([NodeName::controller(0), NodeName::worker(0)]),
        versions: Default::default(),
    };
    let name = Name::parse("one").expect("a name");
    let begun = SnapshotRecord::begun(name, compatibility, BTreeMap::new(), jiff::Timestamp::now());
    dir.save_snapshot(&lock, "one", &SnapshotRecord { state: State::Complete, ..begun }).expect("saved");
    let file = dir.etcd_snapshot_file(&lock, "store").expect("a path");
    ktcw_state::files::write_atomic(&file, b"store", ktcw_state::files::SECRET).expect("written");
    let store = serde_json::json!({
        "name": "store", "note": null, "taken": "2026-01-02T03:04:05Z", "revision": 7, "bytes": 5, "sha256": "0",
    });
    dir.save_etcd_snapshot(&lock, "store", &store).expect("saved");
}

/// An operation that only the other kind of snapshot supports is refused with a specific message.
#[test]
fn with_a_snapshot_of_each_kind() {
    let parent = tempfile::tempdir().expect("a directory");
    add_snapshots(&kept_cluster(parent.path()));
    cases_with_cluster("tests/cli/snapshots/*.trycmd", parent.path()).run();
}

/// An etcd-only restore was interrupted: it is reported as such, its snapshot is kept, and no other kind of restore may start.
#[test]
fn with_an_etcd_that_is_half_restored() {
    let parent = tempfile::tempdir().expect("a directory");
    let dir = kept_cluster(parent.path());
    add_snapshots(&dir);
    let details = serde_json::json!({ "snapshot": "store", "etcd_only": true });
    append_to_journal(&dir, "snapshot", |journal| journal.begin_with(StepId::parse("restore"), None, details));
    cases_with_cluster("tests/cli/half-restored-etcd/*.trycmd", parent.path()).run();
}

/// A drill's fault is active: neither kind of restore starts, because it would preserve the fault or be blocked by it.
#[test]
fn with_an_active_fault() {
    let parent = tempfile::tempdir().expect("a directory");
    let dir = kept_cluster(parent.path());
    add_snapshots(&dir);
    let fault = serde_json::json!({ "run": "isolate-leader-1", "drill": "isolate-leader", "repair": [], "tidy": [] });
    append_to_journal(&dir, "drill", |journal| journal.undo("drill isolate-leader-1", None, fault));
    let before = dir.history().expect("readable").records.len();
    cases_with_cluster("tests/cli/fault-in-force/*.trycmd", parent.path()).run();
    assert_eq!(dir.history().expect("readable").records.len(), before, "no run may have started");
}

/// A user stopped or paused these VMs. Neither a drill nor a repair may start them.
#[test]
fn with_vms_that_the_user_stopped_or_paused() {
    for name in ["off", "paused", "one-off"] {
        let parent = tempfile::tempdir().expect("a directory");
        let dir = kept_cluster(parent.path());
        let worker = NodeName::worker(0);
        append_to_journal(&dir, "stop", |journal| journal.begin(StepId::parse("stop worker-0"), Some(&worker)));
        let host = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/cli/at-rest/{name}.xml"));
        let glob = format!("tests/cli/at-rest/{name}.trycmd");
        let cases = cases(&glob, &format!("test://{}", host.display()), Path::new("/nonexistent/cache"));
        cases.env("KTCW_STATE_DIR", parent.path().display().to_string());
        cases.run();
    }
}

#[test]
fn with_an_interrupted_fork() {
    let parent = tempfile::tempdir().expect("a directory");
    record_unfinished_step(&kept_cluster(parent.path()), "fork", "fork");
    cases_with_cluster("tests/cli/half-forked/*.trycmd", parent.path()).run();
}

/// A lab is open. Commands that would inject another fault, repair the fault or delete the lab's snapshot are refused, and the
/// error names the command that undoes everything.
#[test]
fn with_a_lab_that_is_open() {
    let parent = tempfile::tempdir().expect("a directory");
    let dir = kept_cluster(parent.path());
    let lock = dir.lock("lab start").expect("the lock is free");
    let text = |text: &str| text.to_owned();
    let compatibility = Compatibility {
        time_dilation: Default::default(),
        qemu_of_hosts: Default::default(),
        versions: Default::default(),
        plan_sha256: text("1"),
        image_key: text("2"),
        kernel_sha256: text("3"),
        qemu_version: text("10.0.0"),
        nodes: BTreeSet::from([NodeName::controller(0), NodeName::worker(0)]),
    };
    for name in ["lab-full-disk", "other"] {
        let name = Name::parse(name).expect("a name");
        let begun = SnapshotRecord::begun(name.clone(), compatibility.clone(), BTreeMap::new(), jiff::Timestamp::now());
        dir.save_snapshot(&lock, name.as_str(), &SnapshotRecord { state: State::Complete, ..begun }).expect("saved");
    }
    let lab = catalogue::labs(None).expect("labs").into_iter().find(|lab| lab.name == "full-disk").expect("it exists");
    let phase = Phase::Open;
    let begun = jiff::Timestamp::now();
    let open = Open::new(lab, phase, 1, begun);
    let records = LabRecords { open: Some(open), ..LabRecords::default() };
    dir.save_labs(&lock, &records).expect("saved");
    drop(lock);
    cases_with_cluster("tests/cli/lab-open/*.trycmd", parent.path()).run();
    assert_eq!(dir.load_labs().expect("readable"), Some(records));
}

/// Nothing that a command prints or the directory has names a blind incident, until the learner gives up.
#[test]
fn with_a_blind_incident() {
    let parent = tempfile::tempdir().expect("a directory");
    let dir = kept_cluster(parent.path());
    let lock = dir.lock("lab start").expect("the lock is free");
    let lab = catalogue::labs(None).expect("labs").into_iter().find(|lab| lab.name == "full-disk").expect("it exists");
    let mut open = Open::new(lab, Phase::Open, 1, jiff::Timestamp::UNIX_EPOCH);
    open.incident = Some(4);
    open.hit = vec![NodeName::controller(0)];
    open.baseline.snapshot = Some("lab-session".to_owned());
    dir.save_labs(&lock, &LabRecords { open: Some(open), ..LabRecords::default() }).expect("saved");
    drop(lock);
    cases_with_cluster("tests/cli/lab-blind/hidden.trycmd", parent.path()).run();
    let stored = || std::fs::read_to_string(dir.path().join("labs.json")).expect("readable");
    assert!(!stored().contains("disk"), "{}", stored());
    cases_with_cluster("tests/cli/lab-blind/given-up.trycmd", parent.path()).run();
    assert!(stored().contains("full-disk") && stored().contains("\"saw_solution\": true"), "{}", stored());
}

/// Three students and their teacher, each with a result or an open lab.
#[test]
fn with_a_class() {
    let parent = tempfile::tempdir().expect("a directory");
    let original = kept_cluster(parent.path());
    let plan = original.load_plan().expect("readable").expect("a plan");
    let fork = |name: &str| {
        let spec = ktcw_model::spec::ClusterSpec {
            name: ktcw_model::spec::ClusterName::parse(name).expect("a name"),
            ..plan.spec.clone()
        };
        let resolved = ktcw_model::plan::Resolved { fork_of: Some(plan.cluster.clone()), ..plan.resolved.clone() };
        ktcw_engine::samples::cluster_dir(parent.path(), &ktcw_model::plan::plan(&spec, &resolved))
    };
    let begun = jiff::Timestamp::UNIX_EPOCH;
    let attempt = |name: &str| {
        let lab = catalogue::labs(None).expect("labs").into_iter().find(|lab| lab.name == name).expect("it exists");
        Open::new(lab, Phase::Open, 1, begun)
    };
    let solved = |name: &str, hints: usize| {
        let mut result = Open { hints, solved: Some(begun + std::time::Duration::from_secs(400)), ..attempt(name) }
            .result(begun - std::time::Duration::from_secs(1));
        result.outage_ms = Some(95_000);
        (name.to_owned(), result)
    };
    let save =
        |dir: &ClusterDir, records: LabRecords<Lab>| dir.save_labs(&dir.lock("lab").expect("free"), &records).expect("saved");
    let lesson = Open { steps_done: 1, hit: vec![NodeName::worker(0)], ..attempt("lesson-scheduler") };
    save(&original, LabRecords { open: Some(lesson), done: [solved("lesson-etcd", 0)].into(), incidents: 0 });
    let done = [solved("full-disk", 2), solved("nospace", 0)].into();
    save(&fork("student-10"), LabRecords { open: None, done, incidents: 2 });
    save(
        &fork("student-9"),
        LabRecords {
            open: Some(Open { incident: Some(1), phase: Phase::Waiting, ..attempt("full-disk") }),
            ..LabRecords::default()
        },
    );
    fork("student-2");
    cases_with_cluster("tests/cli/lab-class/*.trycmd", parent.path()).run();
}

/// The start of a custom lab was interrupted: it restarts without its file, and hints name only the command that finishes it.
#[test]
fn with_a_custom_lab_whose_start_was_interrupted() {
    let parent = tempfile::tempdir().expect("a directory");
    let dir = kept_cluster(parent.path());
    let lock = dir.lock("lab start").expect("the lock is free");
    let labs = catalogue::labs(None).expect("labs");
    let lab = labs.into_iter().find(|lab| lab.name == "full-disk").expect("it exists");
    let lab = Lab { name: "mine".to_owned(), ..lab };
    let phase = Phase::Breaking;
    let begun = jiff::Timestamp::now();
    let open = Open::new(lab, phase, 1, begun);
    dir.save_labs(&lock, &LabRecords { open: Some(open), ..LabRecords::default() }).expect("saved");
    drop(lock);
    cases_with_cluster("tests/cli/lab-cut-off/*.trycmd", parent.path()).run();
}

/// A lab reset was interrupted while restoring the VMs: every command points to the only one that is allowed.
#[test]
fn with_a_lab_whose_reset_was_interrupted() {
    let parent = tempfile::tempdir().expect("a directory");
    let dir = kept_cluster(parent.path());
    add_snapshots(&dir);
    let lock = dir.lock("lab reset").expect("the lock is free");
    let labs = catalogue::labs(None).expect("labs");
    let lab = labs.into_iter().find(|lab| lab.name == "nospace").expect("it exists");
    let snapshot = "lab-nospace";
    let phase = Phase::Rewinding;
    let begun = jiff::Timestamp::now();
    let open = Open::new(lab, phase, 1, begun);
    dir.save_labs(&lock, &LabRecords { open: Some(open), ..LabRecords::default() }).expect("saved");
    drop(lock);
    append_to_journal(&dir, "snapshot", |journal| {
        journal.begin_with(StepId::parse("restore"), None, serde_json::json!({ "snapshot": snapshot }))
    });
    cases_with_cluster("tests/cli/lab-reset-cut-off/*.trycmd", parent.path()).run();
}

/// Records a run that began `step` and never finished.
fn record_unfinished_step(dir: &ClusterDir, verb: &str, step: &str) {
    append_to_journal(dir, verb, |journal| journal.begin(StepId::parse(step), None));
}

/// Starts a run of `verb` in the journal and lets `write` append the run's last record.
fn append_to_journal<E: std::fmt::Debug>(dir: &ClusterDir, verb: &str, write: impl FnOnce(&Journal) -> Result<(), E>) {
    let lock = dir.lock(verb).expect("the lock is free");
    let (journal, _) = dir.journal(&lock, ktcw_state::random_id(), verb).expect("the journal opens");
    write(&journal).expect("written");
}
