//! The shop that suffers in a lab.
//!
//! ```text
//! customers ─► storefront ─► web ─(DNS)─► orders ─► claim        in the cluster: `manifest.yaml`, put there by `installation`
//!     └─► ledger ─► series ◄─ team, which deploys `web`
//! ```

pub(crate) mod customers;
pub(crate) mod installation;
pub(crate) mod ledger;
pub(crate) mod sample;
pub(crate) mod series;
pub(crate) mod storefront;
pub(crate) mod team;

/// The namespace of all its objects.
pub const NAMESPACE: &str = "lab-shop";
/// Customers come in at this port of every node. Kubernetes hands out the lowest node ports last, so it is very likely free.
pub const PORT: u16 = 30077;

/// Names an object of the shop for a request to the API.
fn reference(api_version: &str, kind: &str, name: &str) -> serde_json::Value {
    serde_json::json!({ "apiVersion": api_version, "kind": kind, "metadata": { "namespace": NAMESPACE, "name": name } })
}
