//! The runner of the VM tests in `tests/e2e`. `docs/testing.md` explains how to use it.
//!
//! ```text
//! suite ──► schedule ──► queue ──► session ──► executor ──► clusters ──► sandbox
//!              ▲                                  │
//!              └──────────── record ◄─────────────┘
//! ```
//!
//! `schedule`, `session` and `record` only decide. Each test runs in a process of its own, so that one that hangs can be stopped.

#![expect(clippy::disallowed_methods, reason = "the runner waits for processes in real time")]

mod caller;
mod checkout;
mod cli;
mod clusters;
mod executor;
mod mode;
mod process;
mod record;
mod sandbox;
mod schedule;
mod session;
mod suite;

pub use cli::main;
pub use mode::Mode;
pub use record::{EXIT_CRASHED, EXIT_INVALID};
pub use sandbox::{CLUSTER, LOGS_VARIABLE, SANDBOX_VARIABLE};
pub use suite::{Part, Place, Shape, Suite, Test, Tier};

/// The runner only shows its errors, so they are text.
type Result<T, E = Box<dyn std::error::Error>> = std::result::Result<T, E>;
