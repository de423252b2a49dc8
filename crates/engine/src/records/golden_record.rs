//! Reads whether there is a golden snapshot, and whether the cluster is shut down to it.

use crate::error::OpError;
use crate::records::snapshot::{SnapshotRecord, State};
use ktcw_model::step::ClusterStep;
use ktcw_state::ClusterDir;
use ktcw_state::journal::{Entry, History, Phase};

/// Name of the golden snapshot.
pub const NAME: &str = "golden";

/// Whether `down --keep-golden` was started and the cluster has not been restored since.
pub fn is_down(history: &History) -> bool {
    let mut down = false;
    for record in &history.records {
        match &record.entry {
            Entry::Step { step, phase: Phase::Begin, .. } if *step == ClusterStep::DownToGolden => down = true,
            Entry::Step { step, phase: Phase::Done, .. } if *step == ClusterStep::Restore => down = false,
            _ => {}
        }
    }
    down
}

/// The golden snapshot, if it is complete.
///
/// # Errors
/// Its record cannot be read.
pub fn record(dir: &ClusterDir) -> Result<Option<SnapshotRecord>, OpError> {
    let golden = dir.load_snapshots::<SnapshotRecord>()?.into_iter().find(|(name, _)| name == NAME).map(|(_, record)| record);
    let golden = golden.transpose().map_err(|error| {
        let cluster = dir.name();
        OpError::from(error)
            .left("No changes were made.")
            .hint(format!("ktcw-vm snapshot list -c {cluster} shows the readable snapshots"))
    })?;
    Ok(golden.filter(|record| record.state == State::Complete))
}

/// Whether there is a complete golden snapshot. Adding and removing nodes renews it, but does not create the first one.
pub(crate) fn is_kept(dir: &ClusterDir) -> bool {
    record(dir).is_ok_and(|record| record.is_some())
}
