//! The output of the commands in `ktcw_commands::access`.

pub mod image;
pub mod open;
pub mod proxy;
pub mod ssh;
pub mod tools;
