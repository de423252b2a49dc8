//! What later commands repair or refuse: an unfinished save or deletion, and a recreated VM.

use super::*;
use crate::error::OpError;
use crate::records::restore::open_restore;
use ktcw_adapters::libvirt::{Domains, Volumes};

/// The size is filled in, and the snapshot becomes the current one unless a later one exists.
#[test]
fn the_cleanup_finishes_a_save_that_was_killed_after_its_record_was_complete() {
    for later in [false, true] {
        let lab = Lab::new();
        // After the first journal record of the resume: the snapshot is complete.
        failpoint::unwind_at(12);
        let killed = catch_unwind(AssertUnwindSafe(|| lab.save("one", None)));
        failpoint::unwind_at(0);
        assert!(killed.is_err() && lab.kept().0 == ["one"], "{:?}", lab.kept());
        assert_eq!((lab.records()[0].bytes, lab.dir.current_snapshot().expect("read")), (0, None));
        lab.run(async |context| Ok(context.vms.resume(context.vms.nodes(None)).await.map(drop)?)).expect("resumed");
        if later {
            lab.save("two", None).expect("saved");
        } else {
            // The snapshot's size, in one volume.
            let storage = &lab.vms.plan.storage;
            let owner = &lab.vms.owner;
            lab.host.ensure_content(storage, "memory", &[7; 4096], owner).expect("written");
        }
        lab.remove_incomplete().expect("tidied");
        let current = lab.dir.current_snapshot().expect("read");
        assert_eq!(current.as_deref(), Some(if later { "two" } else { "one" }));
        let one = lab.records().into_iter().find(|record| record.name.as_str() == "one").expect("kept");
        assert_eq!(one.bytes, if later { 0 } else { 4096 });
        assert_eq!(unfinished_save(&lab), None);
    }
}

/// The journal shows whether nothing or everything was deleted.
#[test]
fn an_interrupted_deletion_is_pending_until_the_cleanup() {
    for (number, kept) in [(2, true), (3, false)] {
        let lab = Lab::new();
        lab.save("one", None).expect("saved");
        failpoint::unwind_at(number);
        let killed = catch_unwind(AssertUnwindSafe(|| lab.remove("one")));
        failpoint::unwind_at(0);
        assert!(killed.is_err() && unfinished(&lab.history()), "point {number}");
        lab.remove_incomplete().expect("tidied");
        lab.keeps(if kept { &["one"] } else { &[] });
        let history = lab.history();
        assert_eq!((history.pending().len(), history.failed().len()), (0, usize::from(kept)), "point {number}");
    }
}

/// A node that was removed and added again has the same name, UUID and plan, so the record still fits. Its VM has no snapshot.
#[test]
fn a_restore_is_refused_if_a_vm_was_recreated() {
    let lab = Lab::new();
    lab.save("one", None).expect("saved");
    lab.write(2);
    let worker = lab.vms.plan.workers().next().expect("planned").clone();
    let storage = &lab.vms.plan.storage;
    let owner = &lab.vms.owner;
    lab.host.remove_domain(&worker.domain.name, worker.domain.uuid, owner).expect("removed");
    let missing = |lab: &Lab| block_on(parts(&lab.vms)).expect("asked").missing(&name("one"));
    assert_eq!(missing(&lab), std::slice::from_ref(&worker.name), "a missing VM has no snapshot");
    lab.host.ensure_domain(&worker.domain, storage, &worker.name, owner).expect("defined");
    lab.host.set_state(&worker.domain.name, DomainState::Running).expect("running");
    lab.host.set_content_of(&worker.domain.name, 2).expect("there");
    assert_eq!(missing(&lab), std::slice::from_ref(&worker.name));
    let error = lab.restore("one").expect_err("a VM is missing");
    assert!(matches!(&error, SnapshotError::MissingParts { nodes, .. } if *nodes == [worker.name.clone()]), "{error}");
    assert!(
        error.to_string().contains("worker-0")
            && OpError::from(error).hint.is_some_and(|hint| hint.contains("snapshot delete one -c lab"))
    );
    assert_eq!((open_restore(&lab.history()), lab.states()), (None, BTreeSet::from(["running"])));
    assert_eq!(lab.content(), BTreeSet::from([2]));
    // The next snapshot is complete, and the partial one can be deleted.
    lab.save("two", Some("one")).expect("saved");
    lab.restore("two").expect("restored");
    lab.remove("one").expect("removed");
    lab.keeps(&["two"]);
}
