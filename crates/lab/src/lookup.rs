//! Finds labs by name, and reads what a cluster has recorded about them.

use crate::catalogue::{self, Entry};
use crate::format::Lab;
use crate::records;
use ktcw_engine::env::Env;
use ktcw_engine::error::reason::Reason;
use ktcw_engine::error::{Kind, OpError};
use ktcw_engine::records::lab::{LabRecords, Refused};
use ktcw_model::plan::Plan;
use ktcw_model::suggest::did_you_mean;
use ktcw_state::ClusterDir;
use std::path::Path;

/// The built-in labs, followed by the `*.toml` files in the directory `labs`.
///
/// # Errors
/// `Kind::Usage` with a list of all problems: unreadable or invalid files, duplicate names, or a directory without labs.
pub fn all(labs: Option<&Path>) -> Result<Vec<Entry>, OpError> {
    catalogue::entries(labs).map_err(invalid)
}

fn invalid(error: catalogue::BadLabs) -> OpError {
    OpError::usage(error).hint("ktcw-vm lab list --schema")
}

/// The lab of that name among [`all`], or the one in that file. No lab's name has a dot or a slash.
///
/// # Errors
/// `Reason::NotFound`, or the errors of [`all`].
pub fn found(labs: Option<&Path>, name: &str) -> Result<Entry, OpError> {
    if name.contains(['.', '/']) {
        return catalogue::entry_of(Path::new(name)).map_err(invalid);
    }
    let all = all(labs)?;
    let known: Vec<&str> = all.iter().map(|entry| entry.lab.name.as_str()).collect();
    all.iter().find(|entry| entry.lab.name == name).cloned().ok_or_else(|| {
        OpError::usage(format!("there is no lab {name:?}{}", did_you_mean(name, known.iter().copied())))
            .reason(Reason::NotFound)
            .hint("ktcw-vm lab list")
    })
}

/// The lab of that name, also if it was started from a file that is not in `labs` now: the cluster's records have a copy.
///
/// # Errors
/// As for [`found`], unless the open lab has that name. `Kind::Failed` if the cluster's records are needed and cannot be read.
pub fn open_or_found(env: &Env, labs: Option<&Path>, name: &str) -> Result<Entry, OpError> {
    found(labs, name).or_else(|error| {
        if !ClusterDir::exists(&env.state_dir, &env.cluster) {
            return Err(error);
        }
        let open = records::load(&ClusterDir::open(&env.state_dir, &env.cluster)?)?.open;
        open.filter(|open| open.lab.name == name && !open.is_blind())
            .map(|open| Entry { lab: open.lab, file: open.file })
            .ok_or(error)
    })
}

/// Returns a function for `map_err` that turns a refusal into an error with a hint. The error is `Kind::Usage` only if no lab is open.
pub fn refused(dir: &ClusterDir) -> impl Fn(Refused) -> OpError {
    let cluster = dir.name().to_string();
    move |refused| {
        let code = if refused == Refused::None { Kind::Usage } else { Kind::Failed };
        let hint = refused.hint(&cluster);
        let reason = refused.reason();
        OpError::new(code, refused).reason(reason).hint(hint)
    }
}

/// The lab records, and the cluster's plan. Without a cluster, the records are empty and there is no plan, so that labs can be listed
/// anyway.
///
/// # Errors
/// `Kind::Failed` if the cluster exists, but its directory or lab records cannot be read.
pub fn known(env: &Env) -> Result<(LabRecords<Lab>, Option<Plan>), OpError> {
    if !ClusterDir::exists(&env.state_dir, &env.cluster) {
        return Ok((LabRecords::default(), None));
    }
    let dir = ClusterDir::open(&env.state_dir, &env.cluster)?;
    Ok((records::load(&dir)?, dir.load_plan()?))
}
