//! Create and change a cluster.

pub mod addon;
pub mod certs;
pub mod down;
pub mod node;
pub mod pause;
pub mod plan;
pub mod start;
pub mod stop;
pub mod upgrade;
pub mod versions;
