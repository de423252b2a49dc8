//! Plain data: faults, their targets, the acts and claims of their scripts, and the trait that performs them.

pub mod act;
pub mod claim;
pub mod clock;
pub mod disk;
pub mod environment;
pub mod error;
pub mod fault;
pub mod fault_log;
pub mod injector;
pub mod packets;
pub mod profile;
pub mod restore_limits;
pub mod sample;
pub mod script;
pub mod selector;
pub mod target;
pub mod time_bounds;
pub mod view;
