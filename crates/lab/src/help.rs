//! The help that a learner can get: hints, `verify`, and the solution. Each is recorded before it is shown.

use crate::debrief;
use crate::format::Lab;
use crate::lookup::{found, refused};
use crate::records;
use crate::templates::Placeholders;
use jiff::Timestamp;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::records::lab::{LabRecords, Open, Phase, Refused};
use ktcw_engine::{Env, OpError};
use ktcw_model::spec::NodeName;
use ktcw_state::ClusterDir;
use std::path::{Path, PathBuf};

/// The answer to `lab hint`.
pub enum Hint {
    /// The faults of `lab start --in` have not come yet.
    NothingYet,
    /// The next hint.
    Next {
        /// Its number, from 1.
        number: usize,
        /// How many the lab has.
        of: usize,
        /// The hint, with the names of this cluster.
        text: String,
    },
    /// All hints were shown.
    NoMore {
        /// How many the lab has.
        of: usize,
    },
}

/// Locks the cluster, changes its lab records, and saves them unless `change` refuses.
fn update_records<T>(
    env: &Env,
    verb: &str,
    change: impl FnOnce(&mut LabRecords<Lab>) -> Result<T, Refused>,
) -> Result<T, OpError> {
    let (session, lock) = Session::open(env)?.lock(verb, |_| Ok(()))?;
    let mut lab_records = records::load(&session.dir)?;
    let answer = change(&mut lab_records).map_err(refused(&session.dir))?;
    session.dir.save_labs(&lock, &lab_records)?;
    Ok(answer)
}

/// Changes the record of the open lab. Returns the new record with what `change` has returned.
fn record<T>(env: &Env, verb: &str, change: impl FnOnce(&mut Open<Lab>) -> T) -> Result<(Open<Lab>, T), OpError> {
    update_records(env, verb, |lab_records| {
        let open = lab_records.open.as_mut().ok_or(Refused::None)?;
        let answer = change(open);
        Ok((open.clone(), answer))
    })
}

/// Returns the next hint, and records that it was shown.
///
/// # Errors
/// `Reason::NotFound` if no lab is open, `Reason::Unfinished` if its start or reset was interrupted. See also the
/// [common errors](crate#errors).
pub fn hint(env: &Env) -> Result<Hint, OpError> {
    let session = Session::open(env)?;
    if records::load(&session.dir)?.running().map_err(refused(&session.dir))?.phase == Phase::Waiting {
        return Ok(Hint::NothingYet);
    }
    let (open, next) = record(env, "lab hint", |open| records::next_hint(open).map(|(number, hint)| (number, hint.to_owned())))?;
    let of = open.lab.hints.len();
    let placeholders = Placeholders { plan: &session.plan, hit: &open.hit };
    Ok(next.map_or(Hint::NoMore { of }, |(number, hint)| Hint::Next { number, of, text: placeholders.fill_in(&hint) }))
}

/// Counts a command that diagnoses or repairs the cluster as a hint, if a blind incident is open. It does nothing if the cluster is
/// busy or its lab records cannot be used, because those commands must work then too.
pub fn count_as_hint(env: &Env) {
    let open = ClusterDir::open(&env.state_dir, &env.cluster).ok().and_then(|dir| records::load(&dir).ok()?.open);
    if open.is_some_and(|open| open.is_blind() && open.phase == Phase::Open)
        && let Ok((open, ())) = record(env, "lab hint", |open| open.verifications = open.verifications.saturating_add(1))
    {
        env.status(&format!("note: this counts as a hint in {}", open.title()));
    }
}

/// The answer to `lab solution`.
pub struct Solution {
    /// The cluster, whose names and addresses the commands get.
    pub session: Session,
    /// The lab whose solution it is.
    pub lab: Lab,
    /// Its nodes with faults, if it is open.
    pub hit: Vec<NodeName>,
    /// The page with the debrief, if the learner has just given up.
    pub debrief: Option<PathBuf>,
}

/// Returns the solution of the named lab, or else of the open one. A look at that of the open lab becomes a part of its result.
///
/// # Errors
/// `Reason::NotFound` if there is no such lab, or none is named and none is open. See also the [common errors](crate#errors).
pub fn solution(env: &Env, labs: Option<&Path>, name: Option<&str>) -> Result<Solution, OpError> {
    let session = Session::open(env)?;
    let open = records::load(&session.dir)?.open;
    if let Some(name) = name.filter(|name| open.as_ref().is_none_or(|open| open.is_blind() || open.lab.name != *name)) {
        let lab = found(labs, name)?.lab;
        // The answer is the same for every name, so it does not show whether a guess was right.
        update_records(env, "lab solution", |lab_records| {
            lab_records.note_look_at_solution(lab.clone(), Timestamp::now());
            Ok(())
        })?;
        return Ok(Solution { session, lab, hit: Vec::new(), debrief: None });
    }
    let (open, ()) = record(env, "lab solution", |open| {
        open.saw_solution |= open.solved.is_none();
        open.is_revealed = true;
    })?;
    let gives_up = open.solved.is_none() && open.phase == Phase::Open;
    let debrief = gives_up.then(|| debrief::write(&session, &open, &open.result(Timestamp::now()))).transpose()?;
    Ok(Solution { session, lab: open.lab, hit: open.hit, debrief })
}
