//! Clusters on other physical hosts: the commands `host` and `adopt`, and the choice of hosts for new nodes.

pub mod add;
pub mod adopt;
pub mod adoptions;
pub mod evacuate;
pub mod list;
pub mod place;
pub mod registry;
pub mod state_copy;

pub use ktcw_clients::hosts::SshUri;
