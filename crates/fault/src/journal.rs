//! Stores the fault log in the cluster's journal.
//!
//! Reads the file for every query, because an earlier process may have left faults open.

use crate::model::fault_log::{FaultLog, FaultLogError, Pending};
use ktcw_state::journal;
use ktcw_state::journal::{Entry, Journal};
use std::path::PathBuf;
use std::sync::Arc;

/// The prefix of the keys of drills among the journal's undo records.
const KEY: &str = "drill ";

/// A [`FaultLog`] that outlives the process: each fault is an undo record in the journal.
pub struct JournalLog {
    /// The open journal, to which records are appended.
    pub journal: Arc<Journal>,
    /// The file of the same journal, from which open faults are read.
    pub path: PathBuf,
}

impl JournalLog {
    /// Wraps an error of the journal, together with its causes.
    fn error(&self, error: impl std::error::Error + 'static) -> FaultLogError {
        let all = std::iter::successors(Some(&error as &dyn std::error::Error), |error| error.source());
        let reason = all.map(ToString::to_string).collect::<Vec<_>>().join(": ");
        FaultLogError { path: self.path.display().to_string(), reason }
    }
}

impl FaultLog for JournalLog {
    fn record(&self, fault: &Pending) -> Result<(), FaultLogError> {
        let undo = serde_json::to_value(fault).map_err(|error| self.error(error))?;
        self.journal.undo(&format!("{KEY}{}", fault.run), None, undo).map_err(|error| self.error(error))
    }

    fn clear(&self, run: &str) -> Result<(), FaultLogError> {
        self.journal.undone(&format!("{KEY}{run}")).map_err(|error| self.error(error))
    }

    fn pending(&self) -> Result<Vec<Pending>, FaultLogError> {
        let history = journal::read(&self.path).map_err(|error| self.error(error))?;
        open(&history).map_err(|error| self.error(error))
    }
}

/// The open faults in the journal, oldest first.
///
/// # Errors
/// The undo record of an open fault is not a valid [`Pending`], for example because it has an act that this version does not know.
pub fn open(history: &journal::History) -> Result<Vec<Pending>, serde_json::Error> {
    let faults = history.undos().into_iter().filter_map(|record| match &record.entry {
        Entry::Undo { key, undo, .. } if key.starts_with(KEY) => Some(serde_json::from_value(undo.clone())),
        _ => None,
    });
    faults.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::act::Act;
    use ktcw_model::spec::NodeName;

    #[test]
    fn faults_are_visible_to_other_processes_until_cleared() {
        let dir = tempfile::tempdir().expect("dir");
        let path = dir.path().join("journal.jsonl");
        let open_log = || {
            let (journal, _) = Journal::open(&path, ktcw_state::random_id(), "drill").expect("opens");
            JournalLog { journal: Arc::new(journal), path: path.clone() }
        };
        let fault = |run: &str| Pending {
            run: run.to_owned(),
            drill: "isolate-leader".to_owned(),
            repair: vec![
                Act::Uncut { node: NodeName::controller(1) },
                Act::Start { node: NodeName::controller(1), process: crate::model::fault::Process::Etcd },
            ],
            tidy: vec![Act::AwaitHealthy],
            ..Pending::default()
        };
        let first = open_log();
        first.journal.undo("something else", None, serde_json::json!({})).expect("written");
        first.record(&fault("a")).expect("recorded");
        first.record(&fault("b")).expect("recorded");
        drop(first);
        let second = open_log();
        assert_eq!(second.pending().expect("reads"), [fault("a"), fault("b")]);
        second.clear("a").expect("cleared");
        assert_eq!(open_log().pending().expect("reads"), [fault("b")]);
        // The run has chosen another target.
        let replacement = Pending { repair: vec![Act::Uncut { node: NodeName::controller(2) }], ..fault("b") };
        second.record(&replacement).expect("recorded");
        assert_eq!(open_log().pending().expect("reads"), [replacement]);
        second.clear("b").expect("cleared");
        assert_eq!(open_log().pending().expect("reads"), []);
    }
}
