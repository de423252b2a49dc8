//! Data types shared by all crates: the specification, the plan, steps and events, plus small helpers.
//! Planning is deterministic: it uses no random numbers, environment variables, libvirt or network.

pub mod addons;
pub mod cluster_time;
pub mod digest;
pub mod dilation;
pub mod event;
pub mod host;
pub mod host_time;
pub mod input_file;
pub mod mutex;
pub mod plan;
pub mod plural;
pub mod sanitize;
pub mod secret;
pub mod spec;
pub mod step;
pub mod suggest;
pub mod timings;
pub mod toml_file;
pub mod version;
pub mod wait;
