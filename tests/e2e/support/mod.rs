//! What the tests share.

pub(crate) mod application;
pub(crate) mod body;
pub(crate) mod chart_servers;
pub(crate) mod clocks;
pub(crate) mod deployments;
pub(crate) mod desktop;
pub(crate) mod drill_runs;
pub(crate) mod examples;
pub(crate) mod identities;
pub(crate) mod image_archives;
pub(crate) mod kernel_crashes;
pub(crate) mod lan;
pub(crate) mod random;
pub(crate) mod registry;
pub(crate) mod rig;
pub(crate) mod running_drill;
pub(crate) mod shop;
pub(crate) mod writer;
