//! What a learner has achieved. Each cluster records its own results, and hands them to the state directory when it is deleted.
//! The user's progress is the sum of all these. A fork belongs to another learner, so it has only its own results.

use super::{Done, load_lab_records};
use crate::error::OpError;
use jiff::Timestamp;
use ktcw_model::spec::ClusterName;
use ktcw_state::{ClusterDir, StoreError};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::Path;

/// The result of each lab that a learner has worked on, by its name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress(pub BTreeMap<String, Done>);

impl Progress {
    /// The progress of whoever works on this cluster, which need not exist.
    ///
    /// # Errors
    /// `Kind::Failed` if the records of this cluster or of the state directory cannot be read. Other clusters are then left out.
    pub fn of(state_dir: &Path, cluster: &ClusterName) -> Result<Progress, OpError> {
        let mut progress = Progress::default();
        if ClusterDir::exists(state_dir, cluster) {
            let dir = ClusterDir::open(state_dir, cluster)?;
            progress.add(load_lab_records(&dir)?.done);
            if is_fork(&dir) {
                return Ok(progress);
            }
        }
        progress.add(ktcw_state::load_lab_results::<Progress>(state_dir)?.0);
        for other in clusters_of_the_user(state_dir)?.iter().filter(|dir| dir.name() != cluster) {
            progress.add(load_lab_records(other).map(|lab_records| lab_records.done).unwrap_or_default());
        }
        Ok(progress)
    }

    /// Keeps the results of a cluster that is about to be deleted. Those that cannot be read must not block the deletion.
    pub(crate) fn outlive(state_dir: &Path, dir: &ClusterDir) -> Result<(), StoreError> {
        let mut lab_records = load_lab_records(dir).unwrap_or_default();
        lab_records.close(Timestamp::now());
        if lab_records.done.is_empty() || is_fork(dir) {
            return Ok(());
        }
        ktcw_state::edit_lab_results(state_dir, |progress: &mut Progress| progress.add(lab_records.done))
    }

    /// Adds the results from another place.
    pub fn add(&mut self, results: BTreeMap<String, Done>) {
        for (lab, result) in results {
            let result = match self.0.remove(&lab) {
                Some(known) => the_one_that_counts(known, result),
                None => result,
            };
            self.0.insert(lab, result);
        }
    }

    /// Whether the lab with this name is solved.
    pub fn has_solved(&self, lab: &str) -> bool {
        self.0.get(lab).is_some_and(|done| done.solved)
    }

    /// Whether the learner has seen the solution of a lab that is still unsolved.
    pub fn knows_solution(&self, lab: &str) -> bool {
        self.0.get(lab).is_some_and(|done| done.saw_solution && !done.solved)
    }
}

/// The last attempt that has solved a lab, or else the last one. A look at the solution counts until the lab is solved.
fn the_one_that_counts(one: Done, other: Done) -> Done {
    let saw_solution = one.saw_solution || other.saw_solution;
    let best = std::cmp::max_by_key(one, other, |done| (done.solved, done.closed));
    if best.solved { best } else { Done { saw_solution, ..best } }
}

/// Whether a cluster is known to be a fork.
pub fn is_fork(dir: &ClusterDir) -> bool {
    dir.load_plan().ok().flatten().is_some_and(|plan| plan.resolved.fork_of.is_some())
}

/// The clusters that share the user's progress.
///
/// # Errors
/// `Kind::Failed` if the state directory cannot be listed.
pub fn clusters_of_the_user(state_dir: &Path) -> Result<Vec<ClusterDir>, OpError> {
    let readable = ktcw_state::list(state_dir)?.into_iter().filter_map(|listed| listed.opened.ok());
    Ok(readable.filter(|dir| !is_fork(dir)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::lab::LabRecords;
    use crate::samples::cluster_dir;
    use ktcw_model::plan::{Accel, samples};

    fn result(solved: bool, second: i64) -> Done {
        let saw_solution = false;
        let closed = Timestamp::from_second(second).expect("a time");
        Done {
            best: 1,
            of: 1,
            hints: 0,
            looks: 1,
            solved,
            closed,
            saw_solution,
            retries: 0,
            solved_after_s: None,
            outage_ms: None,
        }
    }

    fn cluster_that_has_solved(parent: &Path, name: &str, is_fork: bool, lab: &str) -> ClusterDir {
        let mut plan = samples::plan(name, 1, 0, Accel::Tcg);
        plan.resolved.fork_of = is_fork.then(|| ClusterName::parse("ktcw").expect("a name"));
        let dir = cluster_dir(parent, &plan);
        let lab_records: LabRecords = LabRecords { done: [(lab.to_owned(), result(true, 1))].into(), ..Default::default() };
        dir.save_labs(&dir.lock("lab").expect("free"), &lab_records).expect("saved");
        dir
    }

    #[test]
    fn the_user_keeps_the_results_of_deleted_clusters_and_a_fork_has_its_own() {
        let parent = tempfile::tempdir().expect("a directory");
        let clusters = [("ktcw", false, "a"), ("small", false, "b"), ("student-1", true, "c")]
            .map(|(name, is_fork, lab)| cluster_that_has_solved(parent.path(), name, is_fork, lab));
        let solved = |cluster: &str| -> String {
            let progress = Progress::of(parent.path(), &ClusterName::parse(cluster).expect("a name")).expect("readable");
            progress.0.into_keys().collect()
        };
        assert_eq!(["ktcw", "small", "new", "student-1"].map(solved), ["ab", "ab", "ab", "c"]);
        for dir in clusters {
            Progress::outlive(parent.path(), &dir).expect("kept");
            let lock = dir.lock("down").expect("free");
            dir.remove(lock).expect("deleted");
        }
        assert_eq!(solved("ktcw"), "ab");
        cluster_that_has_solved(parent.path(), "student-1", true, "d");
        assert_eq!(solved("student-1"), "d");
    }

    #[test]
    fn a_solved_lab_stays_solved_and_a_look_at_the_solution_is_not_forgotten() {
        let with_a_look = |done| Done { saw_solution: true, ..done };
        for (one, other, counts) in [
            (result(true, 1), with_a_look(result(false, 2)), result(true, 1)),
            (with_a_look(result(true, 1)), result(true, 2), result(true, 2)),
            (with_a_look(result(false, 1)), result(false, 2), with_a_look(result(false, 2))),
        ] {
            assert_eq!(the_one_that_counts(one.clone(), other.clone()), counts);
            assert_eq!(the_one_that_counts(other, one), counts);
        }
    }
}
