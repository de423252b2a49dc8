//! Golden snapshots: when one is valid, and the shutdown to it, killed at any journal record.

use super::*;
use crate::records::etcd_snapshot;
use crate::records::golden_record::is_down;
use crate::records::golden_record::is_kept;
use crate::records::lab::{Open, Phase};
use crate::records::snapshot::State;
use ktcw_adapters::libvirt::fake::FakeHost;
use ktcw_adapters::libvirt::{Domains, Networks, Volumes};
use ktcw_model::host::VolumeFormat;
use ktcw_model::plan::{Accel, samples};
use ktcw_model::spec::{RawSpec, validate};
use ktcw_model::step::ClusterStep;
use ktcw_state::failpoint;
use ktcw_state::journal::{History, Journal};
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

fn sample() -> Plan {
    samples::plan("ktcw", 1, 1, Accel::Tcg)
}

fn history(steps: &[(ClusterStep, bool)]) -> History {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("journal.jsonl");
    {
        let (journal, _) = Journal::open(&path, ktcw_state::random_id(), "test").expect("opens");
        for (step, done) in steps {
            journal.begin(*step, None).expect("written");
            if *done {
                journal.done(*step, None).expect("written");
            }
        }
    }
    ktcw_state::journal::read(&path).expect("readable")
}

/// A node that was removed and added again has the same plan, but its VM has no snapshot.
#[test]
fn a_golden_snapshot_is_valid_only_if_every_vm_has_it() {
    let plan = sample();
    let facts = FakeHost::new().facts().expect("facts");
    let name = Name::parse(NAME).expect("a name");
    let record = SnapshotRecord::begun(name, Compatibility::of(&plan, &facts), BTreeMap::new(), Timestamp::now());
    let kept = |worker: &str| -> Parts {
        let one = |node, name: &str| (node, BTreeSet::from([name.to_owned()]));
        [one(NodeName::controller(0), NAME), one(NodeName::worker(0), worker)].into_iter().collect()
    };
    let judged = |record: Option<&SnapshotRecord>, facts: &HostFacts, worker: &str| {
        restore_obstacle(record, &plan, &plan, facts, &kept(worker))
    };
    assert_eq!(judged(Some(&record), &facts, NAME), None);
    let incomplete = judged(Some(&record), &facts, "another").expect("a part is missing");
    let newer = HostFacts { qemu_version: "99.0.0".to_owned(), ..facts.clone() };
    let incompatible = judged(Some(&record), &newer, NAME).expect("another QEMU");
    insta::assert_snapshot!([incomplete, incompatible].join("\n"));
    assert!(judged(None, &facts, NAME).is_some());
}

#[test]
fn an_unreadable_golden_record_is_an_error_and_not_a_missing_one() {
    let place = tempfile::tempdir().expect("a directory");
    let spec = validate(&RawSpec::default()).expect("valid");
    let (dir, _lock) = ClusterDir::create(place.path(), &spec, "up", Timestamp::now()).expect("made");
    assert!(record(&dir).expect("there is none").is_none());
    let kept = dir.path().join("snapshots");
    std::fs::create_dir_all(&kept).expect("made");
    std::fs::write(kept.join("golden.json"), "{\"format\":").expect("written");
    assert!(!is_kept(&dir), "it is not renewed");
    let error = record(&dir).expect_err("unreadable");
    assert!(error.message.contains("golden.json"), "{}", error.message);
    assert_eq!(etcd_snapshot::count_suffix(&dir), "");
    let stores = dir.path().join("etcd-snapshots");
    std::fs::create_dir_all(&stores).expect("made");
    std::fs::write(stores.join("one.json"), "{}").expect("written");
    // Unreadable etcd snapshots are also deleted with the directory.
    insta::assert_snapshot!(etcd_snapshot::count_suffix(&dir));
}

/// Otherwise `node add` and `node remove` would create one for a cluster that never had one.
#[test]
fn only_a_complete_golden_snapshot_is_renewed_after_a_node_change() {
    let kept = Kept::new();
    assert!(is_kept(&kept.dir));
    let whole = record(&kept.dir).expect("readable").expect("kept");
    let lock = kept.dir.lock("snapshot save").expect("free");
    kept.dir.save_snapshot(&lock, NAME, &SnapshotRecord { state: State::Making, ..whole }).expect("saved");
    assert!(!is_kept(&kept.dir), "incomplete");
    kept.dir.remove_snapshot(&lock, NAME).expect("removed");
    assert!(!is_kept(&kept.dir), "other snapshots do not count");
}

#[test]
fn the_confirmation_lists_everything_that_is_discarded() {
    let message = |snapshots: &[&str], lab: Option<&str>| {
        let snapshots = snapshots.iter().map(|name| (*name).to_owned()).collect();
        Discarded { snapshots, lab: lab.map(str::to_owned) }.to_string()
    };
    assert_eq!(message(&[], None), "");
    let messages = [
        message(&["one"], None),
        message(&["one", "two"], None),
        message(&["one", "two"], Some("nospace")),
        message(&[], Some("nospace")),
    ];
    insta::assert_snapshot!(messages.join("\n"));
}

/// Including snapshots with an unreadable record.
#[test]
fn the_shutdown_deletes_exactly_what_the_confirmation_lists() {
    let kept = Kept::new();
    std::fs::write(kept.dir.path().join("snapshots/earlier.json"), "{").expect("written");
    let lock = kept.dir.lock("lab start").expect("free");
    let lab = crate::samples::lab("full-disk");
    let phase = Phase::Open;
    let begun = Timestamp::now();
    let open = Open::new(lab, phase, 1, begun);
    kept.dir.save_labs(&lock, &LabRecords { open: Some(open), ..LabRecords::default() }).expect("saved");
    let store = kept.dir.etcd_snapshot_file(&lock, "store").expect("a path");
    std::fs::write(&store, "store").expect("written");
    drop(lock);
    let expected = Discarded { snapshots: vec!["earlier".to_owned(), "later".to_owned()], lab: Some("full-disk".to_owned()) };
    assert_eq!(Discarded::of(&kept.dir).expect("readable"), expected);
    kept.run(async |context| shut_down_to_snapshot(context).await).expect("left");
    assert_eq!(Discarded::of(&kept.dir).expect("readable"), Discarded::default());
    assert!(is_kept(&kept.dir) && store.exists(), "nothing else is deleted");
}

#[test]
fn a_cluster_is_down_from_the_start_of_the_shutdown_to_the_end_of_a_restore() {
    for (steps, down) in [
        (&[][..], false),
        (&[(ClusterStep::DownToGolden, false)], true),
        (&[(ClusterStep::DownToGolden, true)], true),
        (&[(ClusterStep::DownToGolden, true), (ClusterStep::Restore, false)], true),
        (&[(ClusterStep::DownToGolden, true), (ClusterStep::Restore, true)], false),
        (&[(ClusterStep::Restore, true), (ClusterStep::DownToGolden, true)], true),
        (&[(ClusterStep::DownToGolden, true), (ClusterStep::Restore, true), (ClusterStep::DownToGolden, false)], true),
    ] {
        assert_eq!(is_down(&history(steps)), down, "{steps:?}");
    }
}

fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(work)
}

/// Two running VMs on a fake host, with a golden and a later snapshot.
struct Kept {
    host: Arc<FakeHost>,
    vms: Vms,
    dir: ClusterDir,
    _parent: tempfile::TempDir,
}

impl Kept {
    fn new() -> Kept {
        let parent = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect("a directory");
        let plan = Arc::new(sample());
        let (dir, _) = ClusterDir::create(&parent.path().join("clusters"), &plan.spec, "up", Timestamp::now()).expect("made");
        let host = Arc::new(FakeHost::new());
        let owner = dir.owner();
        host.ensure_pools(&plan.storage, &owner).expect("pools");
        host.ensure_network(&plan.network, &owner).expect("network");
        let storage = &plan.storage;
        let file = std::path::Path::new("Cargo.toml");
        let images = [Some(&storage.base_volume), Some(&storage.kernel_volume), storage.initrd_volume.as_ref()];
        for volume in images.into_iter().flatten() {
            let raw = VolumeFormat::Raw;
            host.ensure_image_volume(storage, volume, raw, file, &mut |_, _| ()).expect("image");
        }
        for node in &plan.nodes {
            for disk in &node.domain.disks {
                host.ensure_content(storage, &disk.volume, b"disk", &owner).expect("disk");
            }
            host.ensure_domain(&node.domain, storage, &node.name, &owner).expect("defined");
            host.ensure_running(&node.domain, &owner).expect("running");
        }
        let vms = Vms { plan, host: host.clone(), owner };
        let kept = Kept { host, vms, dir, _parent: parent };
        for name in [NAME, "later"] {
            let facts = kept.host.facts().expect("facts");
            let name = Name::parse(name).expect("a name");
            let record =
                SnapshotRecord::begun(name, Compatibility::of(&kept.vms.plan, &facts), BTreeMap::new(), Timestamp::now());
            kept.run(async |context| snapshot::save(context, record).await).expect("saved");
        }
        kept
    }

    /// Simulates one run of the program: takes the lock, opens the journal and calls `work`.
    fn run<T, E>(&self, work: impl AsyncFnOnce(&SnapshotContext<'_>) -> Result<T, E>) -> Result<T, E> {
        let lock = self.dir.lock("down").expect("free");
        let (journal, _) = self.dir.journal(&lock, ktcw_state::random_id(), "down").expect("opens");
        block_on(work(&SnapshotContext { vms: &self.vms, dir: &self.dir, lock: &lock, journal: &journal, on_progress: &|_| () }))
    }

    fn summary(&self) -> ClusterPower {
        block_on(self.vms.power()).expect("asked").summary()
    }

    fn is_down(&self) -> bool {
        is_down(&self.dir.history().expect("readable"))
    }
}

#[test]
fn a_shutdown_killed_at_any_journal_record_can_be_finished_and_restored() {
    let points = {
        let kept = Kept::new();
        failpoint::unwind_at(0);
        kept.run(async |context| shut_down_to_snapshot(context).await).expect("left");
        failpoint::unwind_at(0)
    };
    assert!(
        points >= 8,
        "two journal records for the shutdown and two for a deletion, each with a point before and after: {points}"
    );
    for number in 1..=points {
        let kept = Kept::new();
        failpoint::unwind_at(number);
        let killed = catch_unwind(AssertUnwindSafe(|| kept.run(async |context| shut_down_to_snapshot(context).await)));
        failpoint::unwind_at(0);
        assert!(killed.is_err(), "point {number}");
        // At point 1 there is no journal record yet, and nothing was changed.
        assert_eq!((kept.is_down(), kept.summary() == ClusterPower::Running), (number != 1, number <= 2), "point {number}");
        kept.run(async |context| shut_down_to_snapshot(context).await)
            .unwrap_or_else(|error| panic!("point {number}: {}", error.text()));
        assert_eq!((kept.is_down(), kept.summary()), (true, ClusterPower::Off), "point {number}");
        let golden = record(&kept.dir).expect("readable").expect("kept");
        assert_eq!(kept.dir.load_snapshots::<SnapshotRecord>().expect("listed").len(), 1, "point {number}");
        kept.run(async |context| snapshot::restore(context, &golden).await)
            .unwrap_or_else(|error| panic!("point {number}: {error}"));
        assert_eq!((kept.is_down(), kept.summary()), (false, ClusterPower::Running), "point {number}");
    }
}

#[test]
fn up_replaces_only_a_golden_snapshot_of_its_own() {
    let kept = Kept::new();
    let is_replaceable = || {
        let existing = record(&kept.dir).unwrap_or_default();
        kept.run(async |context| may_replace(context, existing.as_ref()).await).expect("asked")
    };
    let whole = record(&kept.dir).expect("readable").expect("kept");
    let store = |record| kept.dir.save_snapshot(&kept.dir.lock("test").expect("free"), NAME, &record).expect("saved");
    store(SnapshotRecord { keeper: Some(Keeper::Program), ..whole.clone() });
    assert!(is_replaceable());
    store(SnapshotRecord { keeper: Some(Keeper::User), ..whole.clone() });
    assert!(!is_replaceable());
    std::fs::write(kept.dir.path().join("snapshots/golden.json"), "{").expect("written");
    assert!(!is_replaceable(), "an unreadable record may be the user's");
    store(SnapshotRecord { state: State::Making, ..whole });
    assert!(is_replaceable(), "an interrupted save has left it");
}
