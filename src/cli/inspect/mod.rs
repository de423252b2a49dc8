//! The output of the commands in `ktcw_commands::inspect`.

pub(crate) mod doctor;
pub(crate) mod etcd;
pub(crate) mod list;
pub(crate) mod logs;
pub(crate) mod status;
pub(crate) mod support;
pub(crate) mod top;
pub(crate) mod trace;
pub(crate) mod ui;
pub(crate) mod verify;
