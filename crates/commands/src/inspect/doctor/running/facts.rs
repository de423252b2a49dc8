//! What `doctor --running` collects, and the findings it returns.

use ktcw_adapters::etcd::state::EtcdState;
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
    /// The checked node, or `None` if the check is about the whole cluster or the host.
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

/// The answers of one node.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct NodeFacts {
    /// Why the node has not answered, if that is so.
    pub silent: Option<String>,
    pub system: System,
    /// What the node's etcd member reports, or its error. This is `None` on a worker.
    pub etcd: Option<Result<EtcdFacts, String>>,
    /// The paths of the certificates that differ from those in the cluster directory, or `None` if they were not compared.
    pub differing_certificates: Option<BTreeSet<String>>,
}

/// What an etcd member reports.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct EtcdFacts {
    pub database_bytes: u64,
    /// The alarms of all members on one line. It is empty if there are none.
    pub alarms: String,
}

/// Everything that is read from the nodes, the host and the cluster's directory before any of it is judged.
pub struct Facts {
    pub(crate) nodes: BTreeMap<NodeName, NodeFacts>,
    pub(crate) etcd: EtcdState,
    pub(crate) certs: Vec<CertificateRow>,
    pub(crate) history: History,
    pub(crate) labs: LabRecords,
    pub(crate) host: HostFacts,
    /// The free disk space for the storage pools in MiB. It is unknown on a remote host.
    pub(crate) free_disk_mib: Option<u64>,
    pub(crate) pool: Option<ObservedPool>,
    pub(crate) snapshots: Vec<SnapshotRecord>,
    /// Test connections that did not get through.
    pub(crate) blocked: Vec<Blocked>,
    /// Routes that send the host's packets for the VMs elsewhere.
    pub(crate) route_conflict: Option<RouteConflict>,
}
