//! Opens what a released version has stored: see `fixtures/stored/README.md`.

use ktcw_engine::images::containers::LoadedArchive;
use ktcw_engine::output_file::OutputKind;
use ktcw_engine::records::etcd_snapshot;
use ktcw_engine::records::snapshot::SnapshotRecord;
use ktcw_engine::samples::cluster_dir;
use ktcw_explore::loops::progress::Saved;
use ktcw_judge::report::{Report, Runs, SERIES_FORMAT, full_text, html};
use ktcw_lab::tour::TourProgress;
use ktcw_state::{ClusterDir, files, parse_plan};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use tempfile::TempDir;
use whole::assert_whole;

#[path = "fixtures/whole.rs"]
mod whole;

fn stored(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/stored").join(name)
}

fn text(name: &str) -> String {
    std::fs::read_to_string(stored(name)).expect("a stored file")
}

fn json(name: &str) -> Value {
    serde_json::from_str(&text(name)).expect("JSON")
}

/// Copies a directory, with the private modes that Git does not keep.
fn copy_privately(from: &Path, to: &Path) {
    files::ensure_dir(to).expect("created");
    for entry in from.read_dir().expect("a directory").map(|entry| entry.expect("an entry")) {
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_privately(&entry.path(), &target);
        } else {
            files::write_atomic(&target, &std::fs::read(entry.path()).expect("read"), files::SECRET).expect("written");
        }
    }
}

/// A state directory with the stored cluster, and new keys for it.
fn state() -> (TempDir, ClusterDir) {
    let parent = tempfile::tempdir().expect("a directory");
    let plan = parse_plan(&text("cluster/plan.json")).expect("a plan");
    copy_privately(&stored("cluster"), cluster_dir(parent.path(), &plan).path());
    let dir = ClusterDir::open(parent.path(), &plan.cluster).expect("it opens");
    (parent, dir)
}

/// Runs the program with a libvirt that does not exist. Returns all that it has printed.
fn run(parent: &Path, words: &[&str]) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ktcw-vm"));
    command.args(words).stdin(Stdio::null()).env_remove("KTCW_CLUSTER").env("KTCW_STATE_DIR", parent);
    command.envs(["KTCW_CACHE_DIR", "KTCW_LIBVIRT_DIR"].map(|name| (name, parent.join(name))));
    command.env("KTCW_CONNECT", format!("qemu+unix:///system?socket={}/no-libvirt", parent.display()));
    let output = command.output().expect("it runs");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

fn snapshots(dir: &ClusterDir) -> Vec<SnapshotRecord> {
    dir.load_snapshots().expect("listed").into_iter().map(|(_, record)| record.expect("readable")).collect()
}

#[test]
fn a_cluster_opens_with_its_plan_and_journal() {
    let (_parent, dir) = state();
    let cluster = json("cluster/cluster.json");
    assert_whole(&cluster["spec"], dir.spec());
    assert_whole(&cluster["instance"], &dir.instance());
    assert_whole(&cluster["created"], &dir.created());
    assert_whole(&cluster["libvirt"], &dir.libvirt());
    assert_whole(&json("cluster/plan.json")["plan"], &dir.load_plan().expect("readable"));
    assert_whole(&json("cluster/images.json")["images"], &dir.load_images::<Vec<LoadedArchive>>().expect("readable"));

    let mut lines = Vec::new();
    for line in text("cluster/journal.jsonl").lines() {
        let mut record: serde_json::Map<String, Value> = serde_json::from_str(line).expect("JSON");
        record.remove("sum").expect("a checksum");
        lines.push(Value::Object(record));
    }
    assert_whole(&lines.into(), &dir.history().expect("readable").records);
}

#[test]
fn snapshots_open_and_only_ours_may_be_replaced() {
    let (_parent, dir) = state();
    let records = snapshots(&dir);
    for record in &records {
        assert_whole(&json(&format!("cluster/snapshots/{}.json", record.name))["snapshot"], record);
    }
    let of_the_user: Vec<&str> = records.iter().filter(|record| !record.is_ours()).map(|record| record.name.as_str()).collect();
    assert_eq!((records.len(), of_the_user), (6, vec!["failed-run", "mine"]));
    assert_eq!(dir.current_snapshot().expect("readable").as_deref(), Some("lab-full-disk"));
    assert_whole(&json("cluster/etcd-snapshots/store.json")["etcd_snapshot"], &etcd_snapshot::all(&dir).expect("listed")[0]);
}

/// A snapshot can be restored only while the stored plan is serialized to the same bytes.
#[test]
fn snapshots_still_fit_their_plan() {
    let (_parent, dir) = state();
    let plan = serde_json::to_vec(&dir.load_plan().expect("readable")).expect("JSON");
    for record in snapshots(&dir) {
        assert_eq!(record.fits.plan_sha256, ktcw_model::digest::sha256_hex(&plan), "{}", record.name);
    }
}

#[test]
fn an_open_lab_and_the_progress_open() {
    let (parent, dir) = state();
    assert_whole(&json("cluster/labs.json")["kept"], &ktcw_lab::records::load(&dir).expect("readable"));
    assert_whole(&json("cluster/tour.json")["kept"], &dir.load_tour::<TourProgress>().expect("readable"));
    let status = run(parent.path(), &["lab", "status"]);
    assert!(status.contains("lab full-disk") && status.contains("hint 1: ") && status.contains("best score: 1 of"), "{status}");
}

#[test]
fn only_its_passphrase_opens_a_backup() {
    let parent = tempfile::tempdir().expect("a directory");
    let import = |passphrase: &str| {
        let file = parent.path().join("passphrase");
        std::fs::write(&file, passphrase).expect("written");
        let backup = stored("lab.backup");
        run(parent.path(), &["snapshot", "import", &backup.to_string_lossy(), "--passphrase-file", &file.to_string_lossy()])
    };
    // The program reads the whole backup, and checks its settings, before it connects to libvirt.
    let opened = import("sesame\n");
    assert!(opened.contains("no-libvirt"), "{opened}");
    assert!(import("other\n").contains("the passphrase is wrong"));
}

#[test]
fn a_report_opens_and_its_page_can_be_replaced() {
    let report = Report::from_json("report.json", &text("report.json")).expect("a report");
    assert_whole(&json("report.json"), &report);
    assert!(full_text(&report).contains("acknowledged writes missing"));
    assert!(html(&report).expect("a page").contains("FAIL"));
    OutputKind::Page.check(&stored("report.html")).expect("it is ours");
}

#[test]
fn a_series_and_the_progress_of_a_sweep_open() {
    let runs: Runs = serde_json::from_str(&text("series.json")).expect("a series");
    assert_eq!(runs.format, SERIES_FORMAT);
    assert_whole(&json("series.json"), &runs);
    assert_whole(&json("db.sweep.json"), &serde_json::from_str::<Saved>(&text("db.sweep.json")).expect("progress"));
}
