//! The table `[backup]` of a drill file. The doc comments are part of the published JSON schema.

use super::application::{seconds, yes};
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::target::FaultTarget;
use ktcw_fault::model::time_bounds::DurationExpr;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The variable with the path of a private directory for the backup, which is deleted at the end of the run.
pub const DIRECTORY_VARIABLE: &str = "KTCW_BACKUP_DIR";

/// Takes a backup while the client writes, loses the volumes of all pods with claims, and restores the backup. These steps run
/// one after another, and replace `fault` and `then`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Backup {
    /// A shell command on this computer, which ends when the backup is complete. It may keep its files in `$KTCW_BACKUP_DIR`.
    pub take: String,
    /// A shell command on this computer, which ends when the data is back. If it runs and fails, the run is a FAIL.
    pub restore: String,
    /// For each of the two commands. Default: 2 m.
    #[serde(default = "seconds::<120>")]
    pub timeout: DurationExpr,
    /// The longest accepted time from the loss until the application works again. Default: no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rto: Option<DurationExpr>,
    /// Whether the loss deletes the pods and their claims. With `false`, they stay, and only the claims are emptied.
    #[serde(default = "yes", skip_serializing_if = "Clone::clone")]
    pub(crate) delete_claim: bool,
    /// Whether the restore waits until the empty pods are ready. Turn it off if they become ready only through the restore.
    #[serde(default = "yes", skip_serializing_if = "Clone::clone")]
    pub wait_for_pods: bool,
    /// The restore also brings back writes from after the backup, as from an archive of logs. The client must then find the
    /// servers empty before the restore. Otherwise such writes show that the data has survived the loss, which makes the run INVALID.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub continuous: bool,
}

impl Backup {
    /// The fault between the two commands, with its target.
    pub fn loss(&self) -> (&Fault, &FaultTarget) {
        static DELETE: Fault = Fault::LoseVolume { delete_claim: true, kill_after_ms: None };
        static EMPTY: Fault = Fault::LoseVolume { delete_claim: false, kill_after_ms: None };
        static TARGET: FaultTarget = FaultTarget::AllDataPods;
        (if self.delete_claim { &DELETE } else { &EMPTY }, &TARGET)
    }
}
