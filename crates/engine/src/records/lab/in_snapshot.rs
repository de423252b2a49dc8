//! The lab that is open while a snapshot is saved. The snapshot has its faults, so a fork of it gets the lab too.

use super::{LabRecords, Open, Phase, load_lab_records, sealed};
use crate::error::OpError;
use crate::records::snapshot::Name;
use jiff::Timestamp;
use ktcw_state::{ClusterDir, Lock};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// An unsolved lab, as it was just before a snapshot.
#[derive(Debug, Serialize, Deserialize)]
pub struct SavedLab {
    #[serde(with = "sealed")]
    open: Option<Open>,
    /// The part of its log that says which orders the shop has confirmed. The snapshot has them all.
    log: Option<Value>,
}

impl SavedLab {
    /// Records the open lab for a snapshot that is about to be saved. The VMs must still run, or the log could be ahead of them.
    pub(crate) fn record(dir: &ClusterDir, lock: &Lock, snapshot: &Name) -> Result<(), OpError> {
        let saved = match load_lab_records(dir)?.open.filter(can_be_handed_on) {
            Some(open) => Some(SavedLab { open: Some(open), log: dir.load_lab_log()?.map(only_confirmed_orders) }),
            None => None,
        };
        Ok(dir.save_snapshot_lab(lock, snapshot.as_str(), saved.as_ref())?)
    }

    /// The lab of a snapshot, if it has one.
    ///
    /// # Errors
    /// `Kind::Failed` if its file cannot be read.
    pub fn of(dir: &ClusterDir, snapshot: &Name) -> Result<Option<SavedLab>, OpError> {
        Ok(dir.load_snapshot_lab(snapshot.as_str())?)
    }

    /// Makes it the open lab of a new fork.
    ///
    /// # Errors
    /// `Kind::Failed` if the fork's records cannot be written.
    pub fn open_in(self, fork: &ClusterDir, lock: &Lock, now: Timestamp) -> Result<(), OpError> {
        let mut lab_records: LabRecords = LabRecords::default();
        if let Some(open) = self.open {
            lab_records.begin(for_another_learner(open, now));
        }
        if let (Some(log), Some(post)) = (&self.log, fork.take_lab_post()?) {
            fork.save_lab_log(&post, log)?;
        }
        Ok(fork.save_labs(lock, &lab_records)?)
    }
}

/// The rest of a log, such as the outage and the changes to the cluster, belongs to the learner who has saved the snapshot.
fn only_confirmed_orders(log: Value) -> Value {
    let mut orders = log["orders"].as_object().cloned().unwrap_or_default();
    orders.remove("attempts");
    json!({ "orders": orders })
}

fn can_be_handed_on(open: &Open) -> bool {
    matches!(open.phase, Phase::Open | Phase::Waiting) && open.solved.is_none() && !open.is_test
}

/// The same fault, without the time, the help and the points of the learner who has saved it.
fn for_another_learner(open: Open, now: Timestamp) -> Open {
    Open {
        hit: open.hit,
        steps_done: open.steps_done,
        incident: open.incident,
        baseline: open.baseline,
        file: open.file,
        variant: open.variant,
        delay: open.delay,
        remembered: open.remembered,
        is_attended: true,
        ..Open::new(open.lab, open.phase, open.seed, now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{cluster_dir, with_open_lab};
    use ktcw_model::plan::{Accel, samples};

    #[test]
    fn a_fork_gets_the_lab_and_the_orders_of_its_snapshot_but_not_the_help() {
        let place = tempfile::tempdir().expect("a directory");
        let (dir, lock) = with_open_lab(place.path());
        let name = Name::parse("broken").expect("a name");
        let change = |change: fn(&mut Open)| {
            let mut lab_records = load_lab_records(&dir).expect("readable");
            change(lab_records.open.as_mut().expect("open"));
            dir.save_labs(&lock, &lab_records).expect("saved");
        };
        change(|open| (open.phase, open.incident, open.hints, open.saw_solution) = (Phase::Open, Some(3), 2, true));
        let post = dir.take_lab_post().expect("a lock").expect("free");
        dir.save_lab_log(&post, &json!({ "orders": { "next": 10, "attempts": "outage" }, "changes": ["mine"] })).expect("saved");
        SavedLab::record(&dir, &lock, &name).expect("recorded");
        dir.save_lab_log(&post, &json!({ "orders": { "next": 99 } })).expect("saved");

        let fork = cluster_dir(place.path(), &samples::plan("student-1", 1, 1, Accel::Tcg));
        let saved = SavedLab::of(&dir, &name).expect("readable").expect("a lab");
        saved.open_in(&fork, &fork.lock("fork").expect("free"), Timestamp::UNIX_EPOCH).expect("opened");
        let lab_records = load_lab_records(&fork).expect("readable");
        let open = lab_records.running().expect("open");
        assert!(open.is_blind() && open.hints == 0 && !open.saw_solution && lab_records.done.is_empty(), "{open:?}");
        assert_eq!(fork.load_lab_log().expect("readable"), Some(json!({ "orders": { "next": 10 } })));

        dir.remove_snapshot(&lock, name.as_str()).expect("removed");
        assert!(SavedLab::of(&dir, &name).expect("readable").is_none());
        change(|open| open.solved = Some(Timestamp::UNIX_EPOCH));
        SavedLab::record(&dir, &lock, &name).expect("recorded");
        assert!(SavedLab::of(&dir, &name).expect("readable").is_none(), "a fork would get the points for nothing");
    }
}
