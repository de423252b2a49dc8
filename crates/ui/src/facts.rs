//! All that is known about a cluster at one moment.

use crate::records::Records;
use ktcw_commands::inspect::top::{Node, Reading, State};
use ktcw_fault::model::act::Act;
use ktcw_fault::model::fault_log::Pending;
use ktcw_inside::mirror::Mirror;
use ktcw_model::plan::Plan;
use ktcw_model::spec::NodeName;
use std::sync::Arc;

#[derive(Clone)]
pub(crate) struct Facts {
    pub plan: Arc<Plan>,
    /// What `top` shows. Its nodes are in the order of the plan.
    pub state: State,
    pub mirror: Mirror,
    pub records: Arc<Records>,
    /// The command that has the cluster's lock.
    pub lock_holder: Option<String>,
    /// Whether the last test write has succeeded, while they are switched on.
    pub test_write: Option<bool>,
}

impl Facts {
    /// Whether the page may show only what monitoring would.
    pub(crate) fn is_blind(&self) -> bool {
        self.records.lab.as_ref().is_some_and(|open| open.is_blind())
    }

    /// Removes whatever could name the cause of a blind incident. Monitoring would show that etcd has a problem, so that much stays.
    pub(crate) fn hide_causes(&mut self) {
        self.state.faults.clear();
        self.mirror.writes.clear();
        if !self.state.etcd_problems.is_empty() {
            self.state.etcd_problems = vec!["etcd's membership has a problem".to_owned()];
        }
        for node in &mut self.state.nodes {
            if let Reading::Value(etcd) = &mut node.etcd {
                let has_alarm = etcd.alarms().next().is_some();
                etcd.errors = Vec::from_iter(has_alarm.then(|| "an alarm".to_owned()));
            }
        }
    }

    pub(crate) fn has_open_lab(&self) -> bool {
        self.records.lab.is_some()
    }

    /// The command that works on the cluster, unless it would announce the moment of an incident.
    pub(crate) fn busy_with(&self) -> Option<&str> {
        let is_secret = self.records.lab.as_ref().is_some_and(|open| open.is_blind() || open.delay.is_some());
        self.lock_holder.as_deref().filter(|holder| !is_secret && *holder != ktcw_state::WATCH)
    }

    pub(crate) fn faults(&self) -> &[Pending] {
        &self.state.faults
    }

    /// What those faults have done.
    pub(crate) fn acts(&self) -> impl Iterator<Item = &Act> {
        self.faults().iter().flat_map(|fault| &fault.in_effect)
    }

    pub(crate) fn has_quorum(&self) -> bool {
        self.state.quorum.as_ref().is_some_and(|headline| headline.is_held())
    }

    /// Whether the mirror has the latest writes. Its own watch notices a lost quorum later than the poller does.
    pub(crate) fn is_mirror_current(&self) -> bool {
        self.mirror.is_current && self.has_quorum()
    }

    /// Whether what a kubelet reports would reach the mirror.
    pub(crate) fn can_store_reports(&self) -> bool {
        let has_alarm = self.state.quorum.as_ref().and_then(|headline| headline.quorum).is_some_and(|quorum| quorum.has_alarm);
        self.is_mirror_current() && self.state.api_answers() && !has_alarm
    }

    pub(crate) fn nodes(&self) -> impl Iterator<Item = (&NodeName, &Node)> {
        self.plan.nodes.iter().map(|node| &node.name).zip(&self.state.nodes)
    }

    pub(crate) fn node(&self, name: &NodeName) -> Option<&Node> {
        self.nodes().find(|(known, _)| *known == name).map(|(_, node)| node)
    }
}
