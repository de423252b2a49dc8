//! The output of the commands in `ktcw_commands::practice`.

pub(crate) mod drill;
pub(crate) mod fault;
pub(crate) mod lab;
pub(crate) mod tour;
