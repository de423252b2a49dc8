//! `ktcw-setup PURPOSE…` is `ktcw-vm setup` for a checkout in which ktcw-vm is not compiled yet.

#![expect(clippy::print_stderr, reason = "this is a command line")]

use ktcw_host::error::Unmet;
use ktcw_host::setup::{Purpose, Setup};
use ktcw_host::sudo;
use std::process::ExitCode;

/// The exit code of ktcw-vm for a host that does not meet the requirements.
const UNMET: u8 = 69;

fn main() -> ExitCode {
    ExitCode::from(run().unwrap_or_else(|unmet| {
        eprintln!("error: {}\nhint: {}", unmet.message, unmet.hint);
        UNMET
    }))
}

fn run() -> Result<u8, Unmet> {
    sudo::take_over()?;
    let purposes: Vec<Purpose> = std::env::args().skip(1).map(|word| word.parse()).collect::<Result<_, _>>()?;
    let program = sudo::own_program()?.with_file_name("ktcw-vm");
    Setup { purposes: &purposes, program: &program, say: &|line| eprintln!("{line}") }.run()
}
