//! The `ktcw-vm` command-line program. The work itself is in the `ktcw_commands` crate.

#![recursion_limit = "256"] // the futures of commands are deeply nested

pub mod cli;
pub mod progress;
pub mod top;
