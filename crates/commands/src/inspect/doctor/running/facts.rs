//! What `doctor --running` collects, and the findings it returns.

use ktcw_clients::hosts::route::RouteConflict;
use ktcw_clients::libvirt::HostFacts;
use ktcw_engine::cluster::firewall::Blocked;
use ktcw_engine::observe::observer::System;
use ktcw_engine::records::lab::LabRecords;
use ktcw_engine::records::snapshot::Record;
pub use ktcw_health::thresholds::Severity;
use ktcw_model::host::ObservedPool;
use ktcw_model::spec::NodeName;
use ktcw_pki::check::Row;
use ktcw_state::journal::History;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Line {
    pub what: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeName>,
    pub state: Severity,
    pub message: String,
    /// The next command to type, if it did not pass.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// Answers of one node.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct NodeFacts {
    /// Why there is no answer.
    pub silent: Option<String>,
    pub system: System,
    /// Controllers only: (size of the database in bytes, alarms of all members).
    pub etcd: Option<Result<(u64, String), String>>,

    /// Certificates that differ from those in the cluster directory; `None`: not compared.
    pub others: Option<BTreeSet<String>>,
}

pub struct Facts {
    pub nodes: BTreeMap<NodeName, NodeFacts>,
    pub certs: Vec<Row>,
    pub history: History,
    pub labs: LabRecords,
    pub host: HostFacts,
    /// Free disk space for the storage pools in MiB; `None`: unknown, on a remote host.
    pub free_disk_mib: Option<u64>,
    pub pool: Option<ObservedPool>,
    pub snapshots: Vec<Record>,
    /// Test connections that did not get through.
    pub blocked: Vec<Blocked>,
    /// Routes that send the host's packets for the VMs elsewhere.
    pub route_conflict: Option<RouteConflict>,
}
