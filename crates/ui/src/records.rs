//! Reads what the page needs from the cluster's directory.

use jiff::Timestamp;
use ktcw_commands::practice::drill::reports;
use ktcw_engine::OpError;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::records::lab::{Open, Progress};
use ktcw_engine::records::snapshot::{SnapshotRecord, State};
use ktcw_engine::snapshot::lookup::free_name;
use ktcw_lab::debrief;
use ktcw_lab::format::Lab;
use std::path::PathBuf;

/// A search leaves thousands of reports, so only this many of the newest are listed.
const MAX_REPORTS: usize = 50;

#[derive(Default)]
pub(crate) struct Records {
    pub lab: Option<Open<Lab>>,
    /// The file with the open lab's debrief, if the learner may see it.
    pub debrief: Option<String>,
    pub progress: Progress,
    /// The names of the snapshots that can be restored, and their times. The newest comes first.
    pub snapshots: Vec<(String, Timestamp)>,
    /// A name that no snapshot has.
    pub free_snapshot_name: String,
    /// The drills' runs that have a report, the newest first.
    pub runs: Vec<String>,
    pub reports_dir: PathBuf,
}

impl Records {
    pub(crate) fn read(Session { env, dir, .. }: &Session) -> Result<Records, OpError> {
        let lab = ktcw_lab::records::load(dir)?.open;
        let reports_dir = dir.reports();
        let debrief = lab.as_ref().filter(|open| !open.is_blind()).map(debrief::file_name);
        let readable = dir.load_snapshots::<SnapshotRecord>()?.into_iter().filter_map(|(_, record)| record.ok());
        let complete = readable.filter(|record| record.state == State::Complete);
        let mut snapshots: Vec<_> = complete.map(|record| (record.name.to_string(), record.taken)).collect();
        snapshots.sort_by_key(|(_, taken)| std::cmp::Reverse(*taken));
        Ok(Records {
            lab,
            debrief: debrief.filter(|file| reports_dir.join(file).exists()),
            progress: Progress::of(&env.state_dir, &env.cluster)?,
            snapshots,
            free_snapshot_name: free_name(dir, "saved")?.to_string(),
            runs: reports::runs(&reports_dir).into_iter().rev().take(MAX_REPORTS).collect(),
            reports_dir,
        })
    }
}
