//! `lab check` and `lab hint`: grades the open lab of a cluster, and shows its hints.

use crate::format::Lab;
use crate::grade::{self, Score};
use crate::lookup::refused;
use crate::records;
use crate::scripts::ScriptRunner;
use crate::templates::Placeholders;
use jiff::Timestamp;
use ktcw_engine::cluster::preconditions::{self, Command};
use ktcw_engine::cluster::session::Session;
use ktcw_engine::cluster::tools;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::records::lab::Open;

/// The runner for the scripts of the open lab.
pub(crate) fn script_runner<'a>(
    session: &'a Session,
    open: &'a Open<Lab>,
    guest: &'a dyn ktcw_adapters::ssh::Guest,
) -> Result<ScriptRunner<'a>, OpError> {
    let placeholders = Placeholders { plan: &session.plan, hit: &open.hit };
    Ok(ScriptRunner { placeholders, guest, tools: tools::environment(session)?, clock: Timestamp::now })
}

/// The result of [`check`].
pub struct Scored {
    /// The cluster that was checked.
    pub session: Session,
    /// The open lab, whose record already includes this score.
    pub open: Open<Lab>,
    /// The score of this check.
    pub score: Score,
}

/// Runs the checks of the open lab and records the score.
///
/// # Errors
/// `Reason::NotFound` if no lab is open, `Reason::Unfinished` if its start or reset was interrupted. A check that fails only lowers the
/// score. See also the [common errors](crate#errors).
pub async fn check(env: &Env) -> Result<Scored, OpError> {
    let (session, lock) = Session::open(env)?.lock(Command::CheckLab.words(), |session| {
        records::load(&session.dir)?.running().map_err(refused(&session.dir))?;
        preconditions::check(Command::CheckLab, &session.dir)
    })?;
    let mut lab_records = records::load(&session.dir)?;
    let guests = session.guests()?;
    let open = lab_records.running().map_err(refused(&session.dir))?.clone();
    env.status("checking the VMs; this can take a minute if something does not answer");
    let outcomes = script_runner(&session, &open, &*guests)?.run_checks(&open.lab).await;
    let score = grade::score(&open.lab, outcomes);
    let running = lab_records.running_mut().map_err(refused(&session.dir))?;
    records::record_score(running, &score, Timestamp::now());
    let scored = running.clone();
    session.dir.save_labs(&lock, &lab_records)?;
    Ok(Scored { session, open: scored, score })
}

/// Returns the next hint with its number, or `None` if all were shown, and the number of all hints. Records that the hint was shown.
///
/// # Errors
/// `Reason::NotFound` if no lab is open, `Reason::Unfinished` if its start or reset was interrupted. See also the
/// [common errors](crate#errors).
pub fn hint(env: &Env) -> Result<(Option<(usize, String)>, usize), OpError> {
    let (session, lock) = Session::open(env)?
        .lock("lab hint", |session| records::load(&session.dir)?.running().map(drop).map_err(refused(&session.dir)))?;
    let mut lab_records = records::load(&session.dir)?;
    let open = lab_records.running_mut().map_err(refused(&session.dir))?;
    let total = open.lab.hints.len();
    let hit = open.hit.clone();
    let placeholders = Placeholders { plan: &session.plan, hit: &hit };
    let next = records::next_hint(open).map(|(number, hint)| (number, placeholders.fill_in(hint)));
    if next.is_some() {
        // Save first: a hint that is not recorded must not be shown.
        session.dir.save_labs(&lock, &lab_records)?;
    }
    Ok((next, total))
}
