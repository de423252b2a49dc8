//! The cluster's network, for probes and for the user's programs on this computer.
//!
//! ```text
//! program in a `sandbox` ─► `relay` ─► `router` ─┬─ DNS ──────────────► `dns` ─► `names` ◄─ `watches` ◄─ API
//!                                         ▲      ├─ Services and pods ─► `gateway` ─► SSH ─► a controller
//!                     HTTP and TCP probes ┘      └─ everything else ───► `host`
//! ```

mod dns;
pub(crate) mod gateway;
pub(crate) mod host;
pub(crate) mod names;
pub(crate) mod outside;
mod relay;
mod resolver_files;
pub(crate) mod router;
#[cfg(test)]
pub(crate) mod samples;
pub mod sandbox;
#[cfg(test)]
mod tests;
pub(crate) mod watches;
