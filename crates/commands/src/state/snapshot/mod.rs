//! `ktcw-vm snapshot` and its subcommands.

pub mod backup;
pub mod delete;
pub mod etcd_only;
pub mod list;
pub mod restore;
pub mod save;
