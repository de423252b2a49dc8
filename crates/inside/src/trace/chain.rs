//! The chain of writes that a command has caused, and what it still waits for. This is pure: it only sees writes and the time.

use super::links::{self, Link};
use super::request::Requested;
use crate::awaited::{Actor, Awaited, Urgency, VOLUME_CONTROLLER, awaited, is_ready};
use crate::key;
use crate::object::{Object, Typed};
use crate::write::{Operation, Write};
use crate::writer::{Basis, Writer, Writers};
use k8s_openapi::api::core::v1::Event;
use ktcw_model::sanitize::one_line;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::time::Duration;

/// A chain that waits for nothing has settled after so long without a write. Controllers react within milliseconds, but
/// ReplicaSets and endpoints sometimes take a second.
const SETTLING: Duration = Duration::from_millis(1500);

/// A container counts as ready as soon as it runs, and the kubelet notices only a few seconds later if it ends at once.
const PROBATION: Duration = Duration::from_secs(4);

/// A kubelet renews its lease every 10 s, and the other components more often.
const MAX_LEASE_AGE: Duration = Duration::from_secs(15);

/// Objects at which the chain waits for the same thing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Standstill {
    /// Their kinds and names.
    pub objects: Vec<String>,
    /// Who should act next, such as `the scheduler`.
    pub actor: String,
    /// What the actor should do, such as `bind the pod to a node`.
    pub task: &'static str,
    /// The obstacle that the cluster reports, if any.
    pub cause: Option<String>,
    /// Whether the actor has stopped renewing its lease, so that it probably does not run.
    pub has_stale_lease: bool,
    /// Whether nothing is wrong, as with a claim that gets its volume only when a pod needs it.
    pub is_normal: bool,
}

/// One thing that must still happen.
#[derive(Debug, Clone)]
struct Wait {
    label: String,
    /// The object whose events can explain the wait.
    uid: String,
    awaited: Awaited,
}

/// The last thing that an Event has said about an object.
#[derive(Debug, Clone)]
struct Remark {
    reason: String,
    message: String,
}

#[derive(Debug, Default)]
pub(super) struct Chain {
    /// The requests whose writes have not arrived yet.
    requests: Vec<Requested>,
    /// What the writes so far may affect.
    affected: HashSet<Link>,
    /// The UIDs of the objects in the chain.
    members: HashSet<String>,
    /// The UIDs of their owners, which react to what happens to them.
    owners: HashSet<String>,
    /// The namespaces and UIDs of the deleted objects whose dependents nobody has looked for yet.
    deleted: BTreeSet<(String, String)>,
    /// What each object waits for, by its key.
    waits: BTreeMap<String, Wait>,
    /// The reactions that no object shows to be missing, by the UID of the owner whose controller must react.
    reactions: BTreeMap<String, Wait>,
    remarks: HashMap<String, Remark>,
    /// When each lease was last renewed, by its key.
    renewals: HashMap<String, Duration>,
    writers: Writers,
    last_progress: Duration,
    /// Until this time, a pod that has become ready may still turn out to crash.
    probation_ends: Duration,
}

impl Chain {
    pub(super) fn add_requests(&mut self, requests: Vec<Requested>) {
        // The API server reserves a Service's address before it stores the Service.
        let services = requests.iter().map(|request| request.object.clone()).filter(|object| object.resource == "services");
        self.affected.extend(services.map(Link::Name));
        self.requests.extend(requests);
    }

    /// Takes the next write. Returns its writer, and whether the command has caused it.
    pub(super) fn add(&mut self, write: &Write) -> (Writer, bool) {
        let is_requested = self.requests.iter().any(|request| request.is_answered_by(write));
        self.requests.retain(|request| !request.is_over_at(write));
        let writer = self.writers.of(write, is_requested);
        if key::is_heartbeat(&write.key) && !is_requested {
            self.renewals.insert(write.key.clone(), write.at);
            return (writer, false);
        }
        let is_caused = is_requested || self.follows(write, &writer);
        match write.object().map(|object| &object.typed) {
            _ if !is_caused => {}
            Some(Typed::Event(event)) => self.note_event(event),
            _ => self.extend(write, &writer),
        }
        (writer, is_caused)
    }

    /// Whether a write that the command has not requested follows from those before.
    fn follows(&self, write: &Write, writer: &Writer) -> bool {
        if writer.manager.as_deref().is_some_and(is_run_by_hand) {
            return false;
        }
        let object = write.object();
        if object.is_some_and(|object| self.members.contains(object.uid()) || self.owners.contains(object.uid())) {
            return true;
        }
        // A pod that was there before may well report something that has nothing to do with the command.
        if write.changes_only_status() && object.is_some_and(|object| matches!(object.typed, Typed::Pod(_))) {
            return false;
        }
        let is_replacement = write.operation == Operation::Created
            && object.is_some_and(|object| object.owners().any(|owner| self.owners.contains(&owner.uid)));
        is_replacement || links::references(write).iter().any(|link| self.affected.contains(link))
    }

    fn note_event(&mut self, event: &Event) {
        let reason = event.reason.clone().unwrap_or_default();
        let is_of_claim = event.involved_object.kind.as_deref() == Some("PersistentVolumeClaim");
        if let Some(uid) = event.involved_object.uid.clone()
            && (event.type_.as_deref() == Some("Warning") || is_of_claim)
        {
            self.remarks.insert(uid, Remark { reason, message: one_line(event.message.as_deref().unwrap_or_default()) });
        }
    }

    fn extend(&mut self, write: &Write, writer: &Writer) {
        self.last_progress = self.last_progress.max(write.at);
        self.affected.extend(links::affected_by(write));
        self.waits.remove(&write.key);
        let Some(object) = write.object() else { return };
        let uid = object.uid().to_owned();
        if is_ready_pod(write.current()) && !is_ready_pod(write.old()) {
            self.probation_ends = write.at + PROBATION;
        }
        // A mirror pod belongs to its Node, whose status has nothing to do with it.
        self.owners.extend(object.owners().filter(|owner| owner.kind != "Node").map(|owner| owner.uid.clone()));
        self.reactions.remove(&uid);
        for owner in object.owners().filter(|_| write.operation == Operation::Created) {
            self.reactions.remove(&owner.uid);
        }
        if let Some((owner, awaited)) = reaction_to(write, object).filter(|_| writer.basis == Basis::Observed)
            && !self.deleted.iter().any(|(_, deleted)| *deleted == owner)
        {
            self.reactions.insert(owner.clone(), Wait { label: write.label(), uid: owner, awaited });
        }
        if let Some(awaited) = write.current().and_then(awaited) {
            self.waits.insert(write.key.clone(), Wait { label: write.label(), uid: uid.clone(), awaited });
        }
        if write.operation == Operation::Deleted {
            self.remarks.remove(&uid);
            let may_own = !matches!(object.typed, Typed::Pod(_) | Typed::EndpointSlice(_) | Typed::Endpoints(_));
            self.deleted.extend(object.metadata.namespace.clone().filter(|_| may_own).map(|namespace| (namespace, uid.clone())));
        }
        self.members.insert(uid);
    }

    /// Returns the namespaces and UIDs of the objects that were deleted since the last call.
    pub(super) fn take_deleted(&mut self) -> BTreeSet<(String, String)> {
        std::mem::take(&mut self.deleted)
    }

    /// Notes an object whose owner is gone. No write would show it if the garbage collector does not run.
    pub(super) fn add_orphan(&mut self, orphan: &Write) {
        let awaited = Awaited::new(Actor::Controller("garbage collector"), "delete what has lost its owner");
        self.waits.entry(orphan.key.clone()).or_insert(Wait { label: orphan.label(), uid: String::new(), awaited });
    }

    /// Starts the patience anew, because the time until now says nothing about the cluster.
    pub(super) fn restart_patience(&mut self, now: Duration) {
        self.last_progress = now;
    }

    pub(super) fn quiet_for(&self, now: Duration) -> Duration {
        now.saturating_sub(self.last_progress)
    }

    /// The waits that explain all others, each with what Events have said about it.
    fn foremost_waits(&self) -> Vec<Wait> {
        let mut waits: Vec<Wait> =
            self.waits.values().chain(self.reactions.values()).map(|wait| self.with_remark(wait)).collect();
        let foremost = waits.iter().map(|wait| wait.awaited.urgency).min();
        waits.retain(|wait| Some(wait.awaited.urgency) == foremost);
        waits
    }

    fn with_remark(&self, wait: &Wait) -> Wait {
        let mut wait = wait.clone();
        let Some(remark) = self.remarks.get(&wait.uid) else { return wait };
        wait.awaited.cause.get_or_insert_with(|| remark.message.clone());
        if wait.awaited.actor == VOLUME_CONTROLLER && remark.reason == "WaitForFirstConsumer" {
            wait.awaited = Awaited { urgency: Urgency::Open, patience: SETTLING, ..wait.awaited };
        }
        wait
    }

    /// How long the chain may be quiet before it counts as ended. The user's limit replaces that of each wait.
    pub(super) fn patience(&self, limit: Option<Duration>) -> Duration {
        let waits = self.foremost_waits().into_iter().map(|wait| limit.unwrap_or(wait.awaited.patience));
        waits.max().unwrap_or(SETTLING.max(self.probation_ends.saturating_sub(self.last_progress)))
    }

    /// Where the chain stands. The list is empty if it waits for nothing.
    pub(super) fn standstills(&self, now: Duration) -> Vec<Standstill> {
        let mut standstills: Vec<Standstill> = Vec::new();
        for Wait { label, awaited, .. } in self.foremost_waits() {
            let renewed = awaited.actor.lease().map(|lease| self.renewals.get(&lease).copied().unwrap_or_default());
            let next = Standstill {
                objects: Vec::new(),
                actor: awaited.actor.to_string(),
                task: awaited.task,
                cause: awaited.cause,
                has_stale_lease: renewed.is_some_and(|renewed| renewed + MAX_LEASE_AGE < now),
                is_normal: awaited.urgency == Urgency::Open,
            };
            // The causes of replicas often differ only in a name, so the first one speaks for all.
            match standstills.iter_mut().find(|known| known.actor == next.actor && known.task == next.task) {
                Some(known) => known.objects.push(label),
                None => standstills.push(Standstill { objects: vec![label], ..next }),
            }
        }
        standstills
    }
}

fn is_ready_pod(object: Option<&Object>) -> bool {
    object.is_some_and(|object| matches!(&object.typed, Typed::Pod(pod) if is_ready(pod)))
}

/// Whether a manager is a person's tool. Its writes do not follow from anything in the cluster.
fn is_run_by_hand(manager: &str) -> bool {
    manager.starts_with("kubectl") || manager == "helm"
}

/// The owner whose controller must react to a write of the user, although the written object waits for nothing.
fn reaction_to(write: &Write, object: &Object) -> Option<(String, Awaited)> {
    match &object.typed {
        Typed::Service(service) if write.operation == Operation::Created && service.spec.as_ref()?.selector.is_some() => {
            let awaited = Awaited::new(Actor::Controller("endpointslice controller"), "list the pods of the Service");
            let needs_endpoints = service.spec.as_ref()?.type_.as_deref() != Some("ExternalName");
            needs_endpoints.then(|| (object.uid().to_owned(), awaited))
        }
        Typed::Pod(pod) if write.is_deletion() && !write.old()?.is_terminating() => {
            let owner = object.controller()?;
            let controller = match owner.kind.as_str() {
                "ReplicaSet" => "replicaset controller",
                "StatefulSet" => "statefulset controller",
                "DaemonSet" => "daemonset controller",
                _ => return None,
            };
            let was_counted = matches!(pod.status.as_ref()?.phase.as_deref(), Some("Pending" | "Running"));
            was_counted.then(|| (owner.uid.clone(), Awaited::new(Actor::Controller(controller), "replace the pod")))
        }
        _ => None,
    }
}
