//! Saves, restores and deletions on fake VMs, with failures and crashes injected at every point.

mod found;
mod full;
mod keepers;
mod killed;
mod records;

use super::*;
use crate::power::{self, Vms};
use crate::records::restore::open_restore;
use crate::records::snapshot::{Compatibility, Keeper, Name, SnapshotRecord, State};
use jiff::Timestamp;
use ktcw_adapters::libvirt::fake::{FailurePoint, FakeHost};
use ktcw_adapters::libvirt::{Domains, Host, Networks, Snapshots, Volumes};
use ktcw_model::host::{DomainState, Owner, VolumeFormat};
use ktcw_model::plan::{Plan, samples};
use ktcw_model::step::{NamedStep, StepId};
use ktcw_state::{ClusterDir, Lock, failpoint, journal};
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use uuid::Uuid;

struct Lab {
    host: Arc<FakeHost>,
    vms: Vms,
    dir: ClusterDir,
    _parent: Option<tempfile::TempDir>,
}

fn sample(workers: u64) -> Arc<Plan> {
    Arc::new(samples::plan("lab", 1, workers, samples::kvm()))
}

fn name(text: &str) -> Name {
    Name::parse(text).expect("a name")
}

/// The snapshot of the unfinished restore.
fn open_name(history: &journal::History) -> Option<String> {
    open_restore(history).map(|open| open.snapshot)
}

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(1_795_000_000 + second).expect("a time")
}

fn record(text: &str, parent: Option<&str>) -> SnapshotRecord {
    let fits = Compatibility::of(&sample(1), &FakeHost::new().facts().expect("facts"));
    SnapshotRecord {
        name: name(text),
        state: State::Making,
        note: None,
        keeper: None,
        taken: at(0),
        parent: parent.map(name),
        fits,
        members: BTreeMap::new(),
        accepted: Vec::new(),
        skew_at_most_us: 0,
        stood_ms: 0,
        bytes: 0,
        resident_mib: Default::default(),
    }
}

fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(work)
}

impl Lab {
    /// Two running VMs with content 1.
    fn new() -> Lab {
        let parent = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect("dir");
        let lab = Lab::made(parent.path(), FakeHost::new());
        Lab { _parent: Some(parent), ..lab }
    }

    fn made(place: &Path, host: FakeHost) -> Lab {
        let (dir, _) = ClusterDir::create(&place.join("clusters"), &sample(1).spec, "up", at(0)).expect("made");
        let lab = Lab::of(dir, host);
        let plan = &lab.vms.plan;
        let host = &lab.host;
        let owner = &lab.vms.owner;
        host.ensure_pools(&plan.storage, owner).expect("pools");
        host.ensure_network(&plan.network, owner).expect("network");
        let file = Path::new("Cargo.toml");
        let storage = &plan.storage;
        for volume in
            [Some(&storage.base_volume), Some(&storage.kernel_volume), storage.initrd_volume.as_ref()].into_iter().flatten()
        {
            let format = VolumeFormat::Raw;
            host.ensure_image_volume(storage, volume, format, file, &mut |_, _| ()).expect("image");
        }
        for node in &plan.nodes {
            for disk in &node.domain.disks {
                host.ensure_content(storage, &disk.volume, b"disk", owner).expect("disk");
            }
            host.ensure_domain(&node.domain, storage, &node.name, owner).expect("defined");
            host.set_state(&node.domain.name, DomainState::Running).expect("running");
        }
        lab.write(1);
        lab
    }

    fn of(dir: ClusterDir, host: FakeHost) -> Lab {
        let plan = sample(1);
        let host = Arc::new(host);
        let owner = Owner { cluster: plan.cluster.clone(), instance: Uuid::from_u128(7), state_dir: "/state/lab".into() };
        Lab { vms: Vms { plan, host: host.clone(), owner }, host, dir, _parent: None }
    }

    fn write(&self, content: u64) {
        self.vms.plan.nodes.iter().for_each(|node| self.host.set_content_of(&node.domain.name, content).expect("there"));
    }

    /// The contents of all VMs: a single value if they are at the same snapshot state.
    fn content(&self) -> BTreeSet<u64> {
        self.vms.plan.nodes.iter().filter_map(|node| self.host.content_of(&node.domain.name)).collect()
    }

    fn states(&self) -> BTreeSet<&'static str> {
        let seen = self.host.observe().expect("observed");
        let power = crate::power::state::Power::of(&self.vms.plan, &seen);
        let word = |state: Option<DomainState>| match state {
            Some(DomainState::Running) => "running",
            Some(DomainState::Paused) => "paused",
            Some(DomainState::ShutOff) => "off",
            _ => "other",
        };
        power.0.iter().map(|(_, state)| word(*state)).collect()
    }

    /// Simulates one run of the program: takes the lock, opens the journal and calls `work`.
    fn run<T>(&self, work: impl AsyncFnOnce(&SnapshotContext<'_>) -> Result<T, SnapshotError>) -> Result<T, SnapshotError> {
        let lock: Lock = self.dir.lock("snapshot").expect("free");
        let (journal, _) = self.dir.journal(&lock, Uuid::from_u128(2), "snapshot").expect("opens");
        let context = SnapshotContext { vms: &self.vms, dir: &self.dir, lock: &lock, journal: &journal, on_progress: &|_| () };
        block_on(work(&context))
    }

    fn save(&self, text: &str, parent: Option<&str>) -> Result<SnapshotRecord, SnapshotError> {
        let record = record(text, parent);
        self.run(async |context| save(context, record).await)
    }

    fn restore(&self, text: &str) -> Result<(), SnapshotError> {
        let record = self.records().into_iter().find(|record| record.name.as_str() == text).expect("known");
        self.run(async |context| restore(context, &record).await.map(drop))
    }

    fn remove(&self, text: &str) -> Result<(), SnapshotError> {
        self.run(async |context| remove(context, &name(text)).await)
    }

    fn remove_incomplete(&self) -> Result<Vec<Name>, SnapshotError> {
        self.run(async |context| remove_incomplete(context).await)
    }

    fn records(&self) -> Vec<SnapshotRecord> {
        self.dir
            .load_snapshots::<SnapshotRecord>()
            .expect("listed")
            .into_iter()
            .map(|(_, record)| record.expect("readable"))
            .collect()
    }

    /// Names of complete records, and of the snapshots of each VM. They must be the same.
    fn kept(&self) -> (Vec<String>, Vec<Vec<String>>) {
        let whole =
            self.records().into_iter().filter(|record| record.state == State::Complete).map(|record| record.name.to_string());
        let vm = |node: &ktcw_model::plan::NodePlan| self.host.snapshots(&node.domain, &self.vms.owner).expect("listed");
        (whole.collect(), self.vms.plan.nodes.iter().map(vm).collect())
    }

    fn keeps(&self, names: &[&str]) {
        let names: Vec<String> = names.iter().map(|&name| name.to_owned()).collect();
        assert_eq!(self.kept(), (names.clone(), vec![names.clone(); self.vms.plan.nodes.len()]));
        assert_eq!(self.records().len(), names.len());
    }

    fn history(&self) -> journal::History {
        self.dir.history().expect("readable")
    }

    /// Asserts that the journal has no unfinished step.
    fn assert_nothing_pending(&self, about: &str) {
        let history = self.history();
        assert!(history.pending().is_empty() && !unfinished(&history), "{about}: {:?}", history.pending());
    }

    /// Runs `resume` and the cleanup after a crash. Then all VMs run, and no incomplete snapshot or journal step is left.
    fn recovers(&self, about: &str) {
        let there = |node: &ktcw_model::plan::NodePlan| self.host.content_of(&node.domain.name).is_some();
        // Like `resume`, but without syncing clocks, which fake VMs do not have.
        let resumed = self.run(async |context| {
            context.vms.resume(context.vms.nodes(None).into_iter().filter(there).collect()).await?;
            Ok(power::mark_clocks_synced(context.journal, &context.dir.history()?)?)
        });
        resumed.unwrap_or_else(|error| panic!("{about}: {error}"));
        self.remove_incomplete().unwrap_or_else(|error| panic!("{about}: {error}"));
        self.assert_nothing_pending(about);
        assert_eq!(self.states(), BTreeSet::from(["running"]), "{about}");
        let (whole, vms) = self.kept();
        assert_eq!(self.records().len(), whole.len(), "{about}");
        assert!(vms.iter().all(|kept| *kept == whole), "{about}: {whole:?} {vms:?}");
    }
}

#[test]
fn a_restore_discards_later_changes() {
    let lab = Lab::new();
    let saved = lab.save("one", None).expect("saved");
    assert_eq!((saved.state, lab.states()), (State::Complete, BTreeSet::from(["running"])));
    lab.write(2);
    lab.save("two", Some("one")).expect("saved");
    lab.keeps(&["one", "two"]);
    assert_eq!(lab.dir.current_snapshot().expect("read").as_deref(), Some("two"));
    lab.write(3);
    lab.restore("one").expect("restored");
    assert_eq!((lab.content(), lab.states()), (BTreeSet::from([1]), BTreeSet::from(["running"])));
    assert_eq!(lab.dir.current_snapshot().expect("read").as_deref(), Some("one"));
    lab.restore("two").expect("restored");
    assert_eq!(lab.content(), BTreeSet::from([2]));
    lab.remove("one").expect("removed");
    lab.keeps(&["two"]);
    assert_eq!(lab.records()[0].parent, None, "its parent is gone");
    lab.remove("two").expect("removed");
    lab.remove("two").expect("deleting is idempotent");
    lab.keeps(&[]);
    assert_eq!(lab.dir.current_snapshot().expect("read"), None);
    assert!(lab.history().pending().is_empty(), "{:?}", lab.history().pending());
}

/// For example after a reboot of the host, which also leaves the network inactive.
#[test]
fn vms_that_are_off_can_be_restored() {
    let lab = Lab::new();
    lab.save("one", None).expect("saved");
    lab.write(2);
    lab.host.reboot();
    assert_eq!(lab.states(), BTreeSet::from(["off"]));
    lab.restore("one").expect("restored");
    assert_eq!((lab.content(), lab.states()), (BTreeSet::from([1]), BTreeSet::from(["running"])));
}

/// Finishing a restore of etcd needs every VM.
#[test]
fn ensure_running_starts_vms_that_are_off_or_paused() {
    let lab = Lab::new();
    assert_eq!(block_on(lab.vms.ensure_running()).expect("asked"), []);
    let controller = lab.vms.plan.controllers().next().expect("planned").clone();
    lab.host.suspend(&controller.domain, &lab.vms.owner).expect("paused");
    assert_eq!(block_on(lab.vms.ensure_running()).expect("woken"), [controller.name]);
    lab.host.reboot();
    assert_eq!(lab.states(), BTreeSet::from(["off"]));
    assert_eq!(block_on(lab.vms.ensure_running()).expect("switched on").len(), lab.vms.plan.nodes.len());
    assert_eq!(lab.states(), BTreeSet::from(["running"]));
}

#[test]
fn a_failed_save_leaves_all_vms_running_and_no_partial_snapshot() {
    for strike in [FailurePoint::Before, FailurePoint::After] {
        // Four calls can fail: two suspends and two saves.
        for k in 1..=4 {
            let lab = Lab::new();
            lab.host.fail_at(k, strike);
            let error = lab.save("one", None).expect_err("injected failure");
            assert!(error.to_string().contains("lab-"), "{error}");
            assert_eq!(lab.states(), BTreeSet::from(["running"]), "{strike:?} {k}");
            lab.keeps(&[]);
            lab.save("one", None).expect("saved");
            lab.keeps(&["one"]);
        }
        for k in 5..=6 {
            let lab = Lab::new();
            lab.host.fail_at(k, strike);
            lab.save("one", None).expect_err("injected failure");
            lab.keeps(&["one"]);
            lab.recovers(&format!("{strike:?} {k}: resuming failed"));
        }
    }
}

#[test]
fn a_failed_restore_stays_unfinished_until_one_succeeds() {
    for strike in [FailurePoint::Before, FailurePoint::After] {
        // The calls that can fail: pools, network, two suspends, two reverts and two resumes.
        for k in 1..=8 {
            let lab = Lab::new();
            lab.save("one", None).expect("saved");
            lab.write(2);
            lab.host.fail_at(k, strike);
            lab.restore("one").expect_err("injected failure");
            assert_eq!(open_name(&lab.history()).as_deref(), Some("one"), "{strike:?} {k}");
            let running =
                lab.host.observe().expect("observed").domains.iter().filter(|d| d.state == DomainState::Running).count();
            assert!(lab.content().len() == 1 || running == 0, "{strike:?} {k}: VMs at different snapshot states run together");
            lab.restore("one").expect("restored");
            assert_eq!((lab.content(), lab.states()), (BTreeSet::from([1]), BTreeSet::from(["running"])), "{strike:?} {k}");
            assert_eq!(open_restore(&lab.history()), None);
        }
    }
}

#[test]
fn a_failed_deletion_is_finished_by_the_next_cleanup() {
    for strike in [FailurePoint::Before, FailurePoint::After] {
        for k in 1..=2 {
            let lab = Lab::new();
            lab.save("one", None).expect("saved");
            lab.save("two", Some("one")).expect("saved");
            lab.host.fail_at(k, strike);
            lab.remove("one").expect_err("injected failure");
            assert_eq!(lab.kept().0, ["two"], "{strike:?} {k}: a partial snapshot does not count");
            lab.remove_incomplete().expect("tidied");
            lab.keeps(&["two"]);
        }
    }
}

#[test]
fn a_save_killed_at_any_journal_record_can_be_recovered() {
    let points = {
        let lab = Lab::new();
        failpoint::unwind_at(0);
        lab.save("one", None).expect("saved");
        failpoint::unwind_at(0)
    };
    assert_eq!(
        points, 16,
        "two journal records for the save and for each of its three steps, each with a point before and after"
    );
    for number in 1..=points {
        let lab = Lab::new();
        failpoint::unwind_at(number);
        let killed = catch_unwind(AssertUnwindSafe(|| lab.save("one", None)));
        failpoint::unwind_at(0);
        assert!(killed.is_err(), "point {number}");
        lab.recovers(&format!("point {number}"));
        assert_eq!(lab.content(), BTreeSet::from([1]));
        let current = lab.dir.current_snapshot().expect("read");
        assert_eq!(current.as_slice(), lab.kept().0, "point {number}: the complete snapshot is the current one");
        assert_eq!(unfinished_save(&lab), None, "point {number}: the save is finished in the journal");
        if lab.kept().0.is_empty() {
            lab.save("one", None).expect("saved");
        }
        lab.write(2);
        lab.restore("one").expect("restored");
        assert_eq!(lab.content(), BTreeSet::from([1]), "point {number}");
    }
}

/// A save that the journal does not show as finished.
fn unfinished_save(lab: &Lab) -> Option<String> {
    let history = lab.history();
    let steps = history.pending().into_iter().chain(history.failed());
    steps.into_iter().find_map(|record| match &record.entry {
        journal::Entry::Step { step: StepId::Named(NamedStep::SaveSnapshot, name), .. } => Some(format!("save {name}")),
        _ => None,
    })
}

#[test]
fn a_restore_killed_at_any_journal_record_is_finished_by_the_next() {
    let saved = || {
        let lab = Lab::new();
        lab.save("one", None).expect("saved");
        lab.write(2);
        lab
    };
    let points = {
        let lab = saved();
        failpoint::unwind_at(0);
        lab.restore("one").expect("restored");
        failpoint::unwind_at(0)
    };
    assert_eq!(points, 20);
    for number in 1..=points {
        let lab = saved();
        failpoint::unwind_at(number);
        let killed = catch_unwind(AssertUnwindSafe(|| lab.restore("one")));
        failpoint::unwind_at(0);
        assert!(killed.is_err(), "point {number}");
        let open = open_name(&lab.history());
        match number {
            // Killed before the first journal record: nothing was changed.
            1 => assert_eq!(
                (open.as_deref(), lab.content(), lab.states()),
                (None, BTreeSet::from([2]), BTreeSet::from(["running"]))
            ),
            // Killed after the last journal record.
            20 => assert_eq!((open.as_deref(), lab.content()), (None, BTreeSet::from([1]))),
            _ => assert_eq!(open.as_deref(), Some("one"), "point {number}"),
        }
        lab.restore("one").expect("restored");
        assert_eq!((lab.content(), lab.states()), (BTreeSet::from([1]), BTreeSet::from(["running"])), "point {number}");
        assert_eq!(open_restore(&lab.history()), None, "point {number}");
    }
}

#[test]
fn a_deletion_killed_at_any_journal_record_is_finished_by_the_next() {
    for number in 1..=4 {
        let lab = Lab::new();
        lab.save("one", None).expect("saved");
        failpoint::unwind_at(number);
        let killed = catch_unwind(AssertUnwindSafe(|| lab.remove("one")));
        failpoint::unwind_at(0);
        assert!(killed.is_err(), "point {number}");
        lab.recovers(&format!("point {number}"));
        lab.remove("one").expect("removed");
        lab.keeps(&[]);
    }
}

#[test]
fn the_cleanup_deletes_snapshots_without_a_record_but_keeps_those_with_an_unreadable_one() {
    let lab = Lab::new();
    lab.save("one", None).expect("saved");
    lab.save("two", None).expect("saved");
    let file = |name: &str| lab.dir.path().join(format!("snapshots/{name}.json"));
    std::fs::remove_file(file("one")).expect("removed");
    std::fs::write(file("two"), "{").expect("damaged");
    assert_eq!(lab.remove_incomplete().expect("tidied"), [name("one")]);
    let kept: BTreeSet<Vec<String>> = lab.kept_by_vms();
    assert_eq!(kept, BTreeSet::from([vec!["two".to_owned()]]));
}

impl Lab {
    fn kept_by_vms(&self) -> BTreeSet<Vec<String>> {
        let vm = |node: &ktcw_model::plan::NodePlan| self.host.snapshots(&node.domain, &self.vms.owner).expect("listed");
        self.vms.plan.nodes.iter().map(vm).collect()
    }
}
