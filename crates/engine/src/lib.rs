//! What commands share. Start reading at `provision`, which lists the phases that create or update a cluster.

#![cfg_attr(test, expect(clippy::disallowed_methods, reason = "tests start processes, sleep and read the clock"))]

pub mod apply;
pub mod certs;
pub mod cluster;
pub mod converge;
pub mod env;
pub mod error;
pub mod faults;
pub mod images;
pub mod observe;
pub mod output_file;
pub mod port_forward;
pub mod power;
pub mod preflight;
pub mod provision;
pub mod records;
#[cfg(any(test, feature = "testing"))]
pub mod samples;
pub mod snapshot;
mod stage_timer;
pub mod user_files;

pub use env::{Env, Frontend};
pub use error::reason::Reason;
pub use error::{Kind, OpError};
