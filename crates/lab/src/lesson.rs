//! The rules for lessons. A lesson shows its solution one step at a time, and `lab check` grades only that step. A step stays done,
//! because the next one often undoes it.

use crate::format::{Lab, LabCheck, Solved};
use ktcw_engine::records::lab::Open;
use std::cmp::Ordering;

/// Where a check stands in the open lab.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Turn {
    /// Its step is done.
    Over,
    /// It runs now. So do all checks of an incident.
    Now,
    /// Its step has not begun.
    Later,
}

/// The step that the learner works on. An incident has none.
pub fn current_step(open: &Open<Lab>) -> Option<u8> {
    open.lab.is_lesson().then(|| open.steps_done.saturating_add(1))
}

/// What the learner is asked to do now.
pub fn tasks(open: &Open<Lab>) -> impl Iterator<Item = &Solved> {
    open.lab.solution.iter().filter(|part| part.step.is_some() && part.step == current_step(open))
}

pub(crate) fn turn_of(check: &LabCheck, open: &Open<Lab>) -> Turn {
    match check.step.cmp(&current_step(open)) {
        Ordering::Less => Turn::Over,
        Ordering::Equal => Turn::Now,
        Ordering::Greater => Turn::Later,
    }
}

/// Before its last step, a lesson expects a broken cluster, so only the step's own checks count.
pub(crate) fn has_steps_ahead(open: &Open<Lab>) -> bool {
    current_step(open).is_some_and(|step| step < open.lab.steps())
}
