//! Operations on a cluster, one file for each command. They print nothing: progress and questions go to a `Frontend`, results are
//! returned.
//!
//! `apply`, `power`, `snapshot::work`, `preflight` and `lab::work` are the parts that several operations share.

#![cfg_attr(test, expect(clippy::disallowed_methods, reason = "tests start processes, sleep and read the clock"))]

pub mod addons;
pub mod apply;
pub mod backup;
pub mod certs;
pub mod container_images;
pub mod context;
pub mod converge;
pub mod doctor;
pub mod down;
pub mod drill;
pub mod env;
pub mod error;
pub mod fork;
pub mod hosts;
pub mod image;
pub mod lab;
pub mod list;
pub mod logs;
pub mod network;
pub mod node;
pub mod node_memory;
pub mod open;
pub mod outcome;
pub mod pause;
pub mod plan;
pub mod power;
pub mod preconditions;
pub mod preflight;
pub mod private_libvirt;
pub mod proxy;
pub mod reason;
pub mod resolve;
pub mod samples;
pub mod session;
pub mod settings;
pub mod shell;
pub mod snapshot;
pub mod start;
pub mod status;
pub mod stop;
pub mod support;
pub mod tools;
pub mod top;
pub mod tour;
pub mod unfinished;
pub mod up;
pub mod upgrade;
pub mod verify;
pub mod versions;

pub use env::{Env, Frontend};
pub use error::{Kind, OpError};
pub use reason::Reason;
