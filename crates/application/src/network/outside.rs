//! Which servers outside the cluster a program may reach.
//!
//! Drivers follow the addresses that a server advertises. A broker that advertises `localhost` would lead the client to the user's own
//! broker, and the drill would write into that.

use super::host;
use std::net::SocketAddr;

/// The servers outside the cluster that a router lets through.
pub(crate) enum Outside {
    /// Everything that the user's shell reaches.
    Open,
    /// Only these addresses, each written as `HOST:PORT`.
    Only(Vec<String>),
}

impl Outside {
    /// Whether a program may connect to this server. It looks up names for each connection, because their addresses may change during a run.
    pub(super) async fn allows(&self, server: SocketAddr) -> bool {
        if self.allows_without_lookup(server) {
            return true;
        }
        let Outside::Only(allowed) = self else { return true };
        for address in allowed {
            if host::resolve_all(address.clone()).await.is_ok_and(|found| found.contains(&server)) {
                return true;
            }
        }
        false
    }

    /// Like `allows`, but ignores the entries that have a name instead of an address.
    pub(super) fn allows_without_lookup(&self, server: SocketAddr) -> bool {
        match self {
            Outside::Open => true,
            Outside::Only(allowed) => allowed.iter().any(|address| address.parse() == Ok(server)),
        }
    }
}
