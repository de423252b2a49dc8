//! `up` after `down --keep-golden`, on the simulated cluster.

use super::block_on;
use super::killed::{TestHost, planned};
use crate::power::Vms;
use crate::records::golden_record::NAME;
use crate::records::snapshot::{Compatibility, Name, SnapshotRecord};
use crate::records::unfinished::certificates_pending;
use crate::snapshot::golden::{RestoreRequest, restore_golden};
use crate::snapshot::{self, SnapshotContext};
use ktcw_model::event::Events;
use ktcw_model::step::ClusterStep;
use std::collections::BTreeMap;

#[test]
fn a_golden_restore_reopens_only_a_renewal_that_came_after_the_snapshot() {
    let place = tempfile::tempdir().expect("a directory");
    let test_host = TestHost::fresh(place.path());
    test_host.up().expect("created");
    let lab = test_host.lab();
    let dir = test_host.dir();
    let plan = planned();
    let vms = Vms { plan: plan.clone(), host: lab.host.clone(), owner: dir.owner() };
    let lock = dir.lock("up").expect("free");
    let journal = || dir.journal(&lock, ktcw_state::random_id(), "test").expect("opens").0;
    let renew = || {
        let journal = journal();
        journal.begin(ClusterStep::RenewCertificates, None).expect("written");
        journal.done(ClusterStep::RenewCertificates, None).expect("written");
    };

    renew();
    let fits = Compatibility::of(&plan, &vms.host.facts().expect("facts"));
    let record = SnapshotRecord::begun(Name::parse(NAME).expect("a name"), fits, BTreeMap::new(), jiff::Timestamp::now());
    let saved = block_on(snapshot::save(
        &SnapshotContext { vms: &vms, dir: &dir, lock: &lock, journal: &journal(), on_progress: &|_| () },
        record,
    ));
    let record = saved.expect("saved");
    let is_pending_after_a_restore = || {
        let request = RestoreRequest { dir: &dir, lock: &lock, plan: plan.clone(), host: vms.host.clone(), verify: false };
        block_on(restore_golden(&test_host.env(&lab), request, &record, &Events::discard())).expect("restored");
        certificates_pending(&dir.history().expect("readable"))
    };
    assert!(!is_pending_after_a_restore());
    renew();
    assert!(is_pending_after_a_restore());
}
