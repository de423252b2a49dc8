//! Finds out whether the cluster has work that no snapshot has, so that a drill can save it before it goes back.
//!
//! A drill ends by recording the *known state*: a digest of each object that a user could have made. The next drill compares the cluster
//! with it. Files in volumes and on nodes change by themselves and cannot be compared, so a command that can reach them deletes the record.

mod contents;
mod objects;
#[cfg(test)]
mod tests;

pub use contents::read_stored;

use crate::cluster::locked::LockedCluster;
use crate::cluster::session::Session;
use crate::env::Env;
use crate::error::OpError;
use crate::records::snapshot::{Name, SnapshotRecord};
use crate::snapshot::lookup::named;
use contents::Contents;
use jiff::Timestamp;
use ktcw_model::plural::examples;
use ktcw_model::sanitize::one_line;
use ktcw_state::ClusterDir;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;

/// The snapshot of the cluster before the first setup of a drill. Every setup starts from it, so that nothing of an earlier one remains.
pub const BEFORE_DRILLS: &str = "before-drills";

/// A state of the cluster that is a snapshot plus, at most, what our own runs have done since.
#[derive(Serialize, Deserialize)]
struct KnownState {
    snapshot: Name,
    /// Tells the snapshot from a later one of the same name.
    taken: Timestamp,
    contents: Contents,
}

/// Why a restore could lose work of the user.
#[derive(Debug, PartialEq, Eq)]
pub enum UnsavedWork {
    /// These objects were created, changed or deleted. There is at least one.
    Changed(Vec<String>),
    /// No state is known to compare with, as after `ssh`, or the snapshot of that state is gone.
    Possible,
    /// The cluster could not be read, for this reason.
    Unreadable(String),
}

impl fmt::Display for UnsavedWork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            UnsavedWork::Changed(objects) => write!(f, "the cluster has changed since the last run ({})", examples(objects)),
            UnsavedWork::Possible => f.write_str("the cluster or its data may have changed since the last run"),
            UnsavedWork::Unreadable(why) => {
                write!(f, "the cluster may have changed since the last run, and cannot be read ({why})")
            }
        }
    }
}

/// Says why a restore could lose work of the user. Returns `None` only if the cluster is still in its known state.
pub async fn find(session: &Session) -> Option<UnsavedWork> {
    compare(&session.dir, contents::read(session)).await
}

async fn compare(dir: &ClusterDir, now: impl Future<Output = Result<Contents, OpError>>) -> Option<UnsavedWork> {
    let Some(known) = known_contents(dir) else { return Some(UnsavedWork::Possible) };
    match now.await {
        Ok(now) if now == known => None,
        Ok(now) => Some(UnsavedWork::Changed(differences(&known, &now))),
        Err(error) => Some(UnsavedWork::Unreadable(error.message)),
    }
}

/// The contents of the known state, as long as its snapshot exists. Without that, the cluster has the only copy of the work in it.
fn known_contents(dir: &ClusterDir) -> Option<Contents> {
    let known: KnownState = dir.load_known_state().ok()??;
    (named(dir, &known.snapshot).ok()?.taken == known.taken).then_some(known.contents)
}

fn differences(then: &Contents, now: &Contents) -> Vec<String> {
    let names: BTreeSet<&String> = then.keys().chain(now.keys()).collect();
    names.into_iter().filter(|name| then.get(*name) != now.get(*name)).map(|name| one_line(name)).collect()
}

/// Records that `snapshot` has all of the user's work that the cluster has now. Only drills with a setup need to know, so it does nothing
/// in a cluster that has had none. A failure is only reported, because it costs no more than a needless snapshot.
pub async fn record_none(cluster: &LockedCluster, snapshot: &SnapshotRecord) {
    let Session { env, dir, .. } = &cluster.session;
    if !Name::parse(BEFORE_DRILLS).is_ok_and(|base| named(dir, &base).is_ok()) {
        return;
    }
    let recording = async {
        dir.forget_known_state()?;
        let contents = contents::read(&cluster.session).await?;
        let known = KnownState { snapshot: snapshot.name.clone(), taken: snapshot.taken, contents };
        Ok::<(), OpError>(dir.save_known_state(&cluster.lock, &known)?)
    };
    if let Err(error) = recording.await {
        env.status(&format!("warning: could not record the cluster's state, so the next drill may save it: {}", error.message));
    }
}

/// Notes that the user may change files in a node or a pod. It does nothing if the cluster cannot be opened.
///
/// # Errors
/// `Kind::Failed` if the record of the known state cannot be deleted.
pub fn assume_some(env: &Env) -> Result<(), OpError> {
    let Ok(dir) = ClusterDir::open(&env.state_dir, &env.cluster) else { return Ok(()) };
    Ok(dir.forget_known_state()?)
}
