//! The `ktcw-vm` command-line program. The work itself is in the `ktcw_commands` crate.

#![recursion_limit = "256"] // the futures of commands are deeply nested

pub mod cli;
mod progress;
mod top;
