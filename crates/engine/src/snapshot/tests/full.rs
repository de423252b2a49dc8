//! The disk of the state directory becomes full at any write of a save, restore or deletion. The error says so, a save leaves no VM
//! paused, and once there is space again the next commands recover.

use super::*;
use crate::error::OpError;
use crate::power::error::PowerError;
use crate::records::restore::open_restore;

/// Number of writes of `work` without failures.
fn writes(lab: impl Fn() -> Lab, work: impl Fn(&Lab) -> Result<(), SnapshotError>) -> u64 {
    let lab = lab();
    failpoint::full_from(0);
    work(&lab).expect("undisturbed");
    failpoint::full_from(0)
}

fn is_full(error: &SnapshotError) -> bool {
    match error {
        SnapshotError::Store(error) => error.is_full(),
        SnapshotError::Journal(error) | SnapshotError::Power(PowerError::Journal(error)) => error.is_full(),
        _ => false,
    }
}

/// Runs `work` once for each write at which the disk becomes full, then calls `after` with space available again.
fn each(verb: &str, lab: impl Fn() -> Lab, work: impl Fn(&Lab) -> Result<(), SnapshotError>, after: impl Fn(&Lab, &str)) {
    let writes = writes(&lab, &work);
    assert!(writes >= 5, "{verb}: {writes}");
    for number in 1..=writes {
        let about = format!("{verb}, full from write {number} of {writes}");
        let lab = lab();
        failpoint::full_from(number);
        let error = work(&lab).expect_err(&about);
        failpoint::full_from(0);
        let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |error| error.source());
        let message = causes.map(ToString::to_string).collect::<Vec<_>>().join(": ");
        assert!(message.contains("No space left on device"), "{about}: {message}");
        assert!(is_full(&error), "{about}: {error:?}");
        assert!(OpError::from(error).hint.is_some(), "{about}");
        after(&lab, &about);
    }
    println!("{verb}: tested a full disk at each of {writes} writes");
}

#[test]
fn a_save_on_a_full_disk_leaves_no_vm_paused() {
    let save = |lab: &Lab| lab.save("one", None).map(drop);
    each("save", Lab::new, save, |lab, about| {
        assert_eq!((lab.states(), lab.content()), (BTreeSet::from(["running"]), BTreeSet::from([1])), "{about}");
        lab.recovers(about);
        if lab.kept().0.is_empty() {
            lab.save("one", None).expect("saved");
        }
        lab.write(2);
        lab.restore("one").expect("restored");
        assert_eq!(lab.content(), BTreeSet::from([1]), "{about}");
    });
}

#[test]
fn a_restore_on_a_full_disk_is_finished_by_the_next() {
    let saved = || {
        let lab = Lab::new();
        lab.save("one", None).expect("saved");
        lab.write(2);
        lab
    };
    each(
        "restore",
        saved,
        |lab| lab.restore("one"),
        |lab, about| {
            let running = lab.states().contains("running");
            assert!(lab.content().len() == 1 || !running, "{about}: VMs at different snapshot states run together");
            lab.restore("one").unwrap_or_else(|error| panic!("{about}: {error}"));
            assert_eq!((lab.content(), lab.states()), (BTreeSet::from([1]), BTreeSet::from(["running"])), "{about}");
            assert_eq!(open_restore(&lab.history()), None, "{about}");
        },
    );
}

#[test]
fn a_deletion_on_a_full_disk_is_finished_by_the_next() {
    let saved = || {
        let lab = Lab::new();
        lab.save("one", None).expect("saved");
        lab.save("two", Some("one")).expect("saved");
        lab
    };
    each(
        "remove",
        saved,
        |lab| lab.remove("one"),
        |lab, about| {
            lab.recovers(about);
            lab.remove("one").unwrap_or_else(|error| panic!("{about}: {error}"));
            lab.keeps(&["two"]);
        },
    );
}
