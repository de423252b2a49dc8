//! Runs the body of one test in its own process, and tells the runner whether a failure is worth a second attempt.

use super::kernel_crashes::crashes_in_sandbox;
use ktcw_runner::{EXIT_CRASHED, EXIT_INVALID, Test};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::sync::{Mutex, PoisonError};

/// ktcw-vm's exit code for a drill that proves nothing.
const INVALID: i32 = 4;

/// Why a test is about to fail. If several threads fail, the last in this order counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cause {
    /// A drill that should have had a verdict was INVALID.
    Invalid,
    /// A command failed or a wait timed out, which the crash of a VM would explain.
    Outage,
    /// Anything else, such as a wrong verdict, a lost write or a missing refusal.
    Defect,
}

impl Cause {
    /// For a command line that has ended with an unexpected exit code.
    pub(crate) fn of_exit(line: &str, expected: i32, actual: i32) -> Cause {
        // These also fail for a violated invariant, such as a lost write.
        let judges = line.contains("ktcw-vm") && line.split(' ').any(|word| ["drill", "upgrade"].contains(&word));
        match (judges, expected, actual) {
            (true, _, INVALID) => Cause::Invalid,
            (false, 0, _) => Cause::Outage,
            _ => Cause::Defect,
        }
    }
}

static CAUSE: Mutex<Option<Cause>> = Mutex::new(None);
/// The arguments of the ktcw-vm commands that have worked, without the global options of the tests.
static COMMANDS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Call this right before a panic. A panic without a cause is a defect.
pub(crate) fn note_cause(cause: Cause) {
    let mut noted = CAUSE.lock().unwrap_or_else(PoisonError::into_inner);
    *noted = noted.max(Some(cause));
}

pub(crate) fn note_command(words: &[&str]) {
    let mut line = String::new();
    let mut words = words.iter();
    while let Some(word) = words.next() {
        match *word {
            "-c" | "--format" => drop(words.next()),
            word => line += &format!("{word} "),
        }
    }
    COMMANDS.lock().unwrap_or_else(PoisonError::into_inner).push(line);
}

/// The commands among `claimed` that the test has not run.
fn unproven<'a>(claimed: &[&'a str]) -> Vec<&'a str> {
    let lines = COMMANDS.lock().unwrap_or_else(PoisonError::into_inner);
    claimed.iter().copied().filter(|command| !lines.iter().any(|line| line.starts_with(&format!("{command} ")))).collect()
}

pub(crate) fn run(test: &Test) -> ExitCode {
    let earlier_crashes = crashes_in_sandbox();
    let result = catch_unwind(AssertUnwindSafe(|| {
        (test.body)();
        assert_eq!(unproven(test.commands), Vec::<&str>::new(), "the test has not run these commands, which it claims to prove");
    }));
    match (result, *CAUSE.lock().unwrap_or_else(PoisonError::into_inner)) {
        (Ok(()), _) => ExitCode::SUCCESS,
        (Err(_), Some(Cause::Invalid)) => EXIT_INVALID.into(),
        (Err(_), Some(Cause::Outage)) if crashes_in_sandbox() > earlier_crashes => EXIT_CRASHED.into(),
        (Err(_), _) => ExitCode::FAILURE,
    }
}

pub(crate) fn only_an_invalid_drill_or_an_outage_may_be_repeated() {
    let of_drill = |expected, actual| Cause::of_exit("ktcw-vm drill -c e2e run leader-kill", expected, actual);
    assert_eq!([of_drill(0, 4), of_drill(3, 4)], [Cause::Invalid; 2]);
    assert_eq!([of_drill(0, 3), of_drill(3, 0), of_drill(4, 0), of_drill(0, 1)], [Cause::Defect; 4]);
    assert_eq!(Cause::of_exit("ktcw-vm -c e2e upgrade", 0, 3), Cause::Defect);
    assert_eq!([Cause::of_exit("curl", 0, 4), Cause::of_exit("ktcw-vm start", 2, 0)], [Cause::Outage, Cause::Defect]);
}

pub(crate) fn a_command_counts_only_if_it_has_run() {
    note_command(&["snapshot", "-c", "e2e", "--format", "json", "save", "restore"]);
    note_command(&["image", "loaded"]);
    assert_eq!(unproven(&["snapshot save", "snapshot restore", "image load"]), ["snapshot restore", "image load"]);
}
