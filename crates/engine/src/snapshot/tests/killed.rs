//! Kills a real process before and after every journal record, file write and effect of a save, restore, deletion and cleanup. Afterwards
//! every complete snapshot can be restored, VMs at different snapshot states never run together, and `down` leaves nothing behind.
//! For snapshots of etcd alone only the order of files and journal records is tested.

use super::*;
use crate::records::restore::{OpenRestore, open_restore};
use crate::records::snapshot::Name;
use ktcw_adapters::libvirt::Volumes;
use ktcw_model::plan::DiskKind;
use ktcw_state::Class;
use ktcw_state::crash::{self, copy_dir, for_each_point, summary, temp_dir};
use serde_json::json;
use std::path::PathBuf;

/// A host with two VMs, stored in a directory.
struct TestHost(PathBuf);

const CHILD: &str = "snapshot::tests::killed::child_works";

impl TestHost {
    /// Creates the host and runs `prepare` without failures.
    fn new(at: &Path, prepare: impl FnOnce(&Lab)) -> TestHost {
        std::fs::create_dir_all(at).expect("a directory");
        let test_host = TestHost(at.to_owned());
        let lab = Lab::made(at, crash::persistent_host(&test_host.host()));
        prepare(&lab);
        test_host.keep(&lab);
        test_host
    }

    fn host(&self) -> PathBuf {
        self.0.join("host.json")
    }

    fn lab(&self) -> Lab {
        let dir = ClusterDir::open(&self.0.join("clusters"), &sample(1).cluster).expect("there");
        Lab::of(dir, crash::persistent_host(&self.host()))
    }

    /// Stores changes that a test made to the VMs itself.
    fn keep(&self, lab: &Lab) {
        std::fs::write(self.host(), lab.host.to_json()).expect("written");
    }

    fn copied(&self, to: &Path) -> TestHost {
        copy_dir(&self.0, to);
        TestHost(to.to_owned())
    }

    /// Runs `verb` in a child process, which must be killed at point `at`.
    fn killed(&self, verb: &str, at: &str) {
        let env: [(&str, &dyn AsRef<std::ffi::OsStr>); 3] =
            [("KTCW_TEST_DIR", &self.0), ("KTCW_TEST_VERB", &verb), ("KTCW_FAIL_AT", &at)];
        assert!(crash::aborts(CHILD, &env), "{verb} does not reach {at}");
    }

    /// Kills `verb` at each of its points, checks that `down` leaves nothing, and calls `after`.
    fn each(&self, verb: &str, at_least: usize, after: impl Fn(&TestHost, &Lab, &str) + Sync) {
        let place = temp_dir();
        let counted = self.copied(&place.path().join("counted"));
        let points =
            crash::points(CHILD, &[("KTCW_TEST_DIR", &counted.0), ("KTCW_TEST_VERB", &verb)], &place.path().join("count"));
        assert!(points.len() >= at_least, "{verb}: {points:?}");
        for_each_point(&points, |point, at| {
            let about = format!("{verb} killed at {point}");
            let cut = self.copied(&at.join("cut"));
            cut.killed(verb, point);
            cut.copied(&at.join("down")).lab().goes_away(&about);
            let lab = cut.lab();
            lab.runs_in_one_moment(&about);
            after(&cut, &lab, &about);
        });
        println!("{}", summary(verb, &points));
    }
}

impl Lab {
    /// What `down` does in libvirt.
    fn goes_away(&self, about: &str) {
        let removed = block_on(crate::apply::remove(self.host.clone(), &self.vms.owner, |_| ()));
        removed.unwrap_or_else(|error| panic!("{about}, down: {error}"));
        let seen = self.host.observe().expect("observed");
        assert_eq!((seen.domains, seen.networks, seen.pools), (vec![], vec![], vec![]), "{about}, down");
    }

    /// Asserts that all running VMs are at the same snapshot state.
    fn runs_in_one_moment(&self, about: &str) {
        let seen = self.host.observe().expect("observed");
        let runs = |node: &&ktcw_model::plan::NodePlan| {
            seen.domains.iter().any(|domain| domain.name == node.domain.name && domain.state == DomainState::Running)
        };
        let running = self.vms.plan.nodes.iter().filter(runs);
        let moments: BTreeSet<Option<u64>> = running.map(|node| self.host.content_of(&node.domain.name)).collect();
        assert!(moments.len() <= 1, "{about}: {moments:?} run together");
    }

    /// Restores a snapshot and checks its content.
    fn goes_back(&self, name: &str, content: u64, about: &str) {
        self.restore(name).unwrap_or_else(|error| panic!("{about}: {error}"));
        assert_eq!((self.content(), self.states()), (BTreeSet::from([content]), BTreeSet::from(["running"])), "{about}");
        assert_eq!((open_name(&self.history()), self.current().as_deref()), (None, Some(name)), "{about}");
        self.assert_nothing_pending(about);
    }

    fn current(&self) -> Option<String> {
        self.dir.current_snapshot().expect("readable")
    }

    /// Volume with etcd's data.
    fn etcd_disk(&self) -> &str {
        let mut disks = self.vms.plan.controllers().flat_map(|node| &node.domain.disks);
        &disks.find(|disk| matches!(disk.kind, DiskKind::Etcd { .. })).expect("a disk").volume
    }

    fn write_data(&self, data: &[u8]) {
        let storage = &self.vms.plan.storage;
        let owner = &self.vms.owner;
        self.host.ensure_content(storage, self.etcd_disk(), data, owner).expect("given");
    }

    fn data(&self) -> Vec<u8> {
        self.host.content(&self.vms.plan.storage.pool, self.etcd_disk()).expect("there")
    }

    /// Deletes incomplete saves, writes the snapshot file, and then writes its record.
    fn save_etcd(&self, name: &str) {
        let lock = self.dir.lock("snapshot save").expect("free");
        self.dir.remove_incomplete_etcd_snapshots(&lock).expect("tidied");
        let file = self.dir.etcd_snapshot_file(&lock, name).expect("a path");
        let partial = file.with_extension("db.partial");
        std::fs::write(&partial, STORE).expect("written");
        failpoint(Class::Effect, "received");
        std::fs::rename(&partial, &file).expect("renamed");
        failpoint(Class::Effect, "whole");
        self.dir.save_etcd_snapshot(&lock, name, &STORE.len()).expect("recorded");
    }

    /// The journal shows an unfinished restore while the member has no data.
    fn restore_etcd(&self, name: &str) -> Result<(), SnapshotError> {
        self.run(async |context| {
            context.journal.begin_with(
                ktcw_model::step::ClusterStep::Restore,
                None,
                json!({ "snapshot": name, "etcd_only": true }),
            )?;
            self.write_data(b"");
            self.write_data(STORE);
            Ok(context.journal.done(ktcw_model::step::ClusterStep::Restore, None)?)
        })
    }
}

/// Content of etcd's snapshot.
const STORE: &[u8] = b"the store";

#[test]
fn a_killed_save_is_complete_or_cleaned_up() {
    let place = temp_dir();
    let test_host = TestHost::new(&place.path().join("computer"), |lab| {
        lab.save("one", None).expect("saved");
        lab.write(2);
    });
    test_host.each("save two", 18, |cut, lab, about| {
        lab.recovers(about);
        assert_eq!(lab.content(), BTreeSet::from([2]), "{about}: the VMs are unchanged");
        match lab.kept().0.as_slice() {
            [_] => drop(lab.save("two", Some("one")).unwrap_or_else(|error| panic!("{about}: {error}"))),
            [_, two] => assert_eq!(two, "two", "{about}"),
            other => panic!("{about}: {other:?}"),
        }
        lab.keeps(&["one", "two"]);
        lab.write(3);
        cut.keep(lab);
        lab.goes_back("two", 2, about);
        lab.goes_back("one", 1, about);
        lab.goes_away(&format!("{about}, after the restores"));
    });
}

#[test]
fn a_killed_restore_is_finished_by_the_next() {
    let place = temp_dir();
    let test_host = TestHost::new(&place.path().join("computer"), |lab| {
        lab.save("one", None).expect("saved");
        lab.write(2);
        lab.save("two", Some("one")).expect("saved");
        lab.write(3);
    });
    test_host.each("restore one", 16, |_, lab, about| {
        match open_name(&lab.history()) {
            // Killed before the first journal record or after the last.
            None => assert!([3, 1].map(|content| BTreeSet::from([content])).contains(&lab.content()), "{about}"),
            Some(name) => assert_eq!(name, "one", "{about}"),
        }
        // Restoring another snapshot also finishes it.
        lab.goes_back("two", 2, about);
        lab.goes_back("one", 1, about);
        lab.keeps(&["one", "two"]);
    });
}

#[test]
fn a_killed_deletion_is_finished_by_the_next_and_keeps_all_other_snapshots() {
    let place = temp_dir();
    let test_host = TestHost::new(&place.path().join("computer"), |lab| {
        for (content, name, parent) in [(1, "one", None), (2, "two", Some("one")), (3, "three", Some("two"))] {
            lab.write(content);
            lab.save(name, parent).expect("saved");
        }
        lab.restore("two").expect("restored");
    });
    test_host.each("remove two", 10, |_, lab, about| {
        lab.recovers(about);
        lab.remove("two").unwrap_or_else(|error| panic!("{about}: {error}"));
        lab.keeps(&["one", "three"]);
        let records = lab.records();
        let three = records.iter().find(|record| record.name.as_str() == "three").expect("kept");
        assert_eq!(
            three.parent.as_ref().map(Name::as_str),
            Some("one"),
            "{about}: children get the parent of the deleted snapshot"
        );
        assert_eq!(lab.current().as_deref(), Some("one"), "{about}: the current snapshot");
        lab.goes_back("three", 3, about);
        lab.goes_back("one", 1, about);
    });
}

#[test]
fn a_killed_cleanup_is_finished_by_the_next() {
    let place = temp_dir();
    let test_host = TestHost::new(&place.path().join("computer"), |lab| {
        lab.save("one", None).expect("saved");
        lab.write(2);
    });
    // At least one VM has the snapshot. None was resumed, and the record is not complete.
    test_host.killed("save two", "effect:after ensure_snapshot lab-worker-0");
    test_host.each("tidy", 8, |_, lab, about| {
        lab.recovers(about);
        lab.keeps(&["one"]);
        lab.goes_back("one", 1, about);
    });
}

#[test]
fn a_killed_etcd_save_is_complete_or_leaves_no_copy_of_the_secrets() {
    let place = temp_dir();
    let test_host = TestHost::new(&place.path().join("computer"), |_| ());
    test_host.each("etcd-save store", 4, |_, lab, about| {
        let lock = lab.dir.lock("snapshot").expect("free");
        lab.dir.remove_incomplete_etcd_snapshots(&lock).expect("tidied");
        drop(lock);
        let file = lab.dir.path().join("etcd-snapshots/store.db");
        let recorded = lab.dir.load_etcd_snapshots::<usize>().expect("listed");
        assert_eq!(file.exists(), !recorded.is_empty(), "{about}");
        assert!(!file.with_extension("db.partial").exists(), "{about}");
        lab.save_etcd("store");
        assert_eq!(std::fs::read(&file).expect("there"), STORE, "{about}");
        lab.assert_nothing_pending(about);
    });
}

#[test]
fn a_killed_etcd_restore_is_finished_by_the_next_or_by_a_restore_of_all_vms() {
    let place = temp_dir();
    let test_host = TestHost::new(&place.path().join("computer"), |lab| {
        lab.save("one", None).expect("saved");
        lab.save_etcd("store");
        lab.write_data(b"before");
    });
    test_host.each("etcd-restore store", 4, |cut, lab, about| {
        match open_restore(&lab.history()) {
            None => assert!([b"before".as_slice(), STORE].contains(&lab.data().as_slice()), "{about}"),
            Some(open) => {
                assert_eq!(open, OpenRestore { snapshot: "store".to_owned(), etcd_only: true }, "{about}");
                // The cleanup of incomplete saves must not mark the restore as finished.
                lab.remove_incomplete().unwrap_or_else(|error| panic!("{about}: {error}"));
                assert_eq!(open_name(&lab.history()).as_deref(), Some("store"), "{about}");
            }
        }
        cut.copied(&cut.0.with_file_name("whole")).lab().goes_back("one", 1, about);
        lab.restore_etcd("store").unwrap_or_else(|error| panic!("{about}: {error}"));
        assert_eq!((lab.data().as_slice(), open_restore(&lab.history())), (STORE, None), "{about}");
        lab.assert_nothing_pending(about);
    });
}

#[test]
#[ignore = "runs only as a child process of the tests above"]
fn child_works() {
    let lab = TestHost(PathBuf::from(std::env::var_os("KTCW_TEST_DIR").expect("set by the parent"))).lab();
    let verb = std::env::var("KTCW_TEST_VERB").expect("set by the parent");
    match verb.split_once(' ').unwrap_or((&verb, "")) {
        ("save", name) => drop(lab.save(name, Some("one")).expect("saved")),
        ("restore", name) => lab.restore(name).expect("restored"),
        ("remove", name) => lab.remove(name).expect("removed"),
        ("tidy", _) => drop(lab.remove_incomplete().expect("tidied")),
        ("etcd-save", name) => lab.save_etcd(name),
        ("etcd-restore", name) => lab.restore_etcd(name).expect("restored"),
        other => panic!("no verb {other:?}"),
    }
}
