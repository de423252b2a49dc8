//! The output of the commands in `ktcw_commands::practice`.

pub mod drill;
pub mod fault;
pub mod lab;
pub mod tour;
