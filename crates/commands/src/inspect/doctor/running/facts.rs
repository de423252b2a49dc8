//! What `doctor --running` collects, and the findings it returns.

use ktcw_adapters::hosts::route::RouteConflict;
use ktcw_adapters::libvirt::HostFacts;
use ktcw_engine::cluster::firewall::Blocked;
use ktcw_engine::observe::observer::System;
use ktcw_engine::records::lab::LabRecords;
use ktcw_engine::records::snapshot::SnapshotRecord;
pub use ktcw_health::thresholds::Severity;
use ktcw_model::host::ObservedPool;
use ktcw_model::spec::NodeName;
use ktcw_pki::check::CertificateRow;
use ktcw_state::journal::History;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// The result of one check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Line {
    /// The short name of the check, such as `disk` or `certificates`.
    pub what: &'static str,
    /// `None`: it is about the whole cluster or the host.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeName>,
    /// Whether it passed, and how serious it is if not.
    pub state: Severity,
    /// What was found, in words for the user.
    pub message: String,
    /// The next command to type, if it did not pass.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// Answers of one node.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct NodeFacts {
    /// Why there is no answer.
    pub silent: Option<String>,
    pub system: System,
    /// Controllers only: (size of the database in bytes, alarms of all members).
    pub etcd: Option<Result<(u64, String), String>>,

    /// Certificates that differ from those in the cluster directory; `None`: not compared.
    pub others: Option<BTreeSet<String>>,
}

/// Everything that is read from the nodes, the host and the cluster's directory before any of it is judged.
pub struct Facts {
    pub(crate) nodes: BTreeMap<NodeName, NodeFacts>,
    pub(crate) certs: Vec<CertificateRow>,
    pub(crate) history: History,
    pub(crate) labs: LabRecords,
    pub(crate) host: HostFacts,
    /// Free disk space for the storage pools in MiB; `None`: unknown, on a remote host.
    pub(crate) free_disk_mib: Option<u64>,
    pub(crate) pool: Option<ObservedPool>,
    pub(crate) snapshots: Vec<SnapshotRecord>,
    /// Test connections that did not get through.
    pub(crate) blocked: Vec<Blocked>,
    /// Routes that send the host's packets for the VMs elsewhere.
    pub(crate) route_conflict: Option<RouteConflict>,
}
