//! Who has made a write.
//!
//! etcd stores no writer. The API server records one in the object's `managedFields`, but only the program and not which of its
//! controllers, and nobody for a binding or a deletion. Whatever goes beyond that record is marked as inferred.

use crate::diff::{FieldChange, Segment};
use crate::object::{Object, Typed};
use crate::write::{Operation, Write};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ManagedFieldsEntry;
use ktcw_model::sanitize::one_line;
use serde::Serialize;
use serde_json::Value;
use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::time::Duration;

const CONTROLLER_MANAGER: &str = "kube-controller-manager";
const COMPONENTS: [&str; 4] = [CONTROLLER_MANAGER, "kube-apiserver", "kube-scheduler", "kubelet"];

/// The built-in kinds whose controllers are named after them.
const CONTROLLED_KINDS: [&str; 7] = ["Deployment", "ReplicaSet", "StatefulSet", "DaemonSet", "Job", "CronJob", "Namespace"];

/// For how long a write can explain a later deletion.
const MEMORY: Duration = Duration::from_secs(120);

/// How a writer is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Basis {
    /// The object names the writer.
    Recorded,
    /// The traced command has sent the request.
    Observed,
    /// This component usually makes such writes.
    Inferred,
    /// Nothing says who it was.
    Unknown,
}

/// The author of a write. As text, an inferred one has a star.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Writer {
    /// A name for people, such as `scheduler` or `kubelet on worker-1`.
    pub name: String,
    /// How that is known.
    pub basis: Basis,
    /// The name that the API server has recorded for this write, if any.
    pub manager: Option<String>,
}

impl Writer {
    fn new(name: impl AsRef<str>, basis: Basis) -> Writer {
        Writer { name: one_line(name.as_ref()), basis, manager: None }
    }

    fn inferred(name: impl AsRef<str>) -> Writer {
        Writer::new(name, Basis::Inferred)
    }

    pub(crate) fn unknown() -> Writer {
        Writer::new("not recorded", Basis::Unknown)
    }
}

impl fmt::Display for Writer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{}{}", self.name, if self.basis == Basis::Inferred { "*" } else { "" }))
    }
}

/// Something that has happened to an object, and explains later deletions.
#[derive(Debug, Clone)]
enum Precedent {
    /// Its specification has changed, so its controller may delete what it owns.
    Respecified,
    /// It is deleted, so the garbage collector deletes what it owns.
    Deleted,
    /// This writer has ended its grace period, and the same request removes it.
    Released(Writer),
}

/// Names the writers of a sequence of writes.
#[derive(Debug, Default)]
pub(crate) struct Writers {
    /// The latest precedent of each object by its UID, and when it was seen.
    precedents: HashMap<String, (Precedent, Duration)>,
    /// The namespaces that are being deleted.
    ending_namespaces: BTreeSet<String>,
    last_pruned: Duration,
}

impl Writers {
    /// `is_requested` says that the traced command has asked for this write.
    pub(crate) fn of(&mut self, write: &Write, is_requested: bool) -> Writer {
        let manager = recorded_manager(write);
        // A request that changes nothing gets the revision of an earlier write.
        let is_of_component = manager.is_some_and(|manager| COMPONENTS.contains(&manager));
        let writer = match write.object() {
            _ if is_requested && !is_of_component => Writer::new("you", Basis::Observed),
            None => Writer::unknown(),
            Some(object) if write.is_deletion() => self.of_deletion(write, object).unwrap_or_else(Writer::unknown),
            Some(_) if write.is_binding() => Writer::inferred("scheduler"),
            Some(object) => match manager {
                Some(manager) => of_manager(manager, write, object),
                None => of_unrecorded_change(write, object).unwrap_or_else(Writer::unknown),
            },
        };
        self.remember(write, &writer);
        Writer { manager: manager.map(one_line), ..writer }
    }

    fn precedent(&self, uid: &str, now: Duration) -> Option<&Precedent> {
        self.precedents.get(uid).filter(|(_, at)| *at + MEMORY >= now).map(|(precedent, _)| precedent)
    }

    fn of_deletion(&self, write: &Write, object: &Object) -> Option<Writer> {
        let was_terminating = write.old().is_some_and(Object::is_terminating);
        if let Some(Precedent::Released(writer)) = self.precedent(object.uid(), write.at) {
            return Some(writer.clone());
        }
        if was_terminating {
            return finisher(object);
        }
        if matches!(object.typed, Typed::Address(_)) {
            return Some(Writer::inferred("API server"));
        }
        if object.metadata.namespace.as_ref().is_some_and(|namespace| self.ending_namespaces.contains(namespace)) {
            return Some(Writer::inferred("namespace controller"));
        }
        object.owners().find_map(|owner| match self.precedent(&owner.uid, write.at)? {
            Precedent::Deleted => Some(Writer::inferred("garbage collector")),
            Precedent::Respecified => controller_of(&owner.kind),
            Precedent::Released(_) => None,
        })
    }

    fn remember(&mut self, write: &Write, writer: &Writer) {
        let Some(object) = write.object() else { return };
        if let (Typed::Namespace(_), Some(name)) = (&object.typed, &object.metadata.name) {
            if write.current().is_some_and(Object::is_terminating) {
                self.ending_namespaces.insert(name.clone());
            } else {
                self.ending_namespaces.remove(name);
            }
        }
        let is_released = object.metadata.deletion_grace_period_seconds == Some(0) && object.finalizers().is_empty();
        let precedent = match &object.typed {
            Typed::Pod(_) if write.is_deletion() && is_released => Precedent::Released(writer.clone()),
            _ if write.is_deletion() => Precedent::Deleted,
            _ if write.changes(&["spec"]) => Precedent::Respecified,
            _ => return,
        };
        self.precedents.insert(object.uid().to_owned(), (precedent, write.at));
        if write.at > self.last_pruned + MEMORY {
            self.precedents.retain(|_, (_, at)| *at + MEMORY >= write.at);
            self.last_pruned = write.at;
        }
    }
}

/// Who usually ends the deletion of an object that was marked for it.
fn finisher(object: &Object) -> Option<Writer> {
    match (&object.typed, object.finalizers()) {
        (Typed::Namespace(_), _) => controller_of("Namespace"),
        (_, []) => Some(Writer::inferred(format!("kubelet on {}", object.node()?))),
        (_, [only]) => owner_of_finalizer(only).map(Writer::inferred),
        _ => None,
    }
}

/// The built-in controller that removes a finalizer.
pub(crate) fn owner_of_finalizer(finalizer: &str) -> Option<&'static str> {
    match finalizer {
        "foregroundDeletion" | "orphan" => Some("garbage collector"),
        "kubernetes.io/pvc-protection" | "kubernetes.io/pv-protection" => Some("protection controller"),
        "batch.kubernetes.io/job-tracking" => Some("job controller"),
        _ => None,
    }
}

fn controller_of(kind: &str) -> Option<Writer> {
    CONTROLLED_KINDS.contains(&kind).then(|| Writer::inferred(format!("{} controller", kind.to_lowercase())))
}

/// Gives a recorded manager the name by which people know it.
fn of_manager(manager: &str, write: &Write, object: &Object) -> Writer {
    let recorded = |name: &str| Writer::new(name, Basis::Recorded);
    match manager {
        CONTROLLER_MANAGER => which_controller(write, object).unwrap_or_else(|| recorded("controller manager")),
        "kube-scheduler" => recorded("scheduler"),
        "kube-apiserver" => recorded("API server"),
        // The API server lets a kubelet write only to the pods of its own node.
        "kubelet" => recorded(&object.node().map_or_else(|| "kubelet".to_owned(), |node| format!("kubelet on {node}"))),
        // The programs of all our add-ons have this file name.
        "program" if is_of_storage(object) => Writer::inferred("storage add-on"),
        "program" => Writer::inferred("an add-on"),
        other => recorded(other),
    }
}

fn is_of_storage(object: &Object) -> bool {
    matches!(object.typed, Typed::Claim(_) | Typed::Volume(_))
        || object.metadata.namespace.as_deref() == Some("local-path-storage")
}

/// The controller in the controller manager that makes such writes.
fn which_controller(write: &Write, object: &Object) -> Option<Writer> {
    if write.changes(&["metadata", "finalizers"]) {
        let removed = write.old()?.finalizers().iter().find(|finalizer| !object.finalizers().contains(finalizer))?;
        return owner_of_finalizer(removed).map(Writer::inferred);
    }
    if write.changes(&["metadata", "ownerReferences"]) {
        return None;
    }
    match &object.typed {
        Typed::Event(event) => Some(Writer::new(event.source.as_ref()?.component.as_ref()?.replace('-', " "), Basis::Recorded)),
        Typed::EndpointSlice(_) => Some(Writer::inferred("endpointslice controller")),
        Typed::Endpoints(_) => Some(Writer::inferred("endpoints controller")),
        Typed::Claim(_) | Typed::Volume(_) if write.operation == Operation::Changed => {
            Some(Writer::inferred("volume controller"))
        }
        // Other claims of the controller manager belong to a pod.
        Typed::Claim(_) if object.controller().is_none() => controller_of("StatefulSet"),
        // An autoscaler changes the specification of a workload that has no owner.
        _ if write.operation == Operation::Created || write.changes(&["spec"]) => controller_of(&object.controller()?.kind),
        _ => controller_of(object.kind()),
    }
}

/// A write that only removes fields leaves no record. It most likely comes from the only one who had them.
fn of_unrecorded_change(write: &Write, object: &Object) -> Option<Writer> {
    let former_owner = only(owners_of(write.fields.iter().collect(), write.old()?))?;
    COMPONENTS.contains(&former_owner).then(|| Writer { basis: Basis::Inferred, ..of_manager(former_owner, write, object) })
}

/// The manager that the API server has recorded for this write.
fn recorded_manager(write: &Write) -> Option<&str> {
    if write.is_deletion() || write.is_binding() || (write.operation == Operation::Changed && write.old().is_none()) {
        return None;
    }
    let object = write.current()?;
    let is_new = |entry: &&ManagedFieldsEntry| !write.old().into_iter().flat_map(entries).any(|old| is_same_visit(old, entry));
    let newcomers = entries(object).filter(is_new).filter_map(|entry| entry.manager.as_deref());
    // Times have whole seconds, so a second write within one may not show. But a writer always comes to own what it changes.
    let written = write.fields.iter().filter(|field| !field.new.is_null() && !field.path.has_position()).collect();
    only(newcomers).or_else(|| only(owners_of(written, object)))
}

fn entries(object: &Object) -> impl Iterator<Item = &ManagedFieldsEntry> {
    object.metadata.managed_fields.iter().flatten()
}

fn is_same_visit(a: &ManagedFieldsEntry, b: &ManagedFieldsEntry) -> bool {
    a.manager == b.manager && a.operation == b.operation && a.subresource == b.subresource && a.time == b.time
}

/// The managers that own one of these fields in a version of the object.
fn owners_of<'a>(fields: Vec<&FieldChange>, version: &'a Object) -> impl Iterator<Item = &'a str> {
    let owns_a_change = move |entry: &&ManagedFieldsEntry| {
        entry.fields_v1.as_ref().is_some_and(|owned| fields.iter().any(|field| owns(&owned.0, &field.path.0)))
    };
    entries(version).filter(owns_a_change).filter_map(|entry| entry.manager.as_deref())
}

/// Whether a set of fields in the format `FieldsV1` has this path. A part without children is owned as a whole.
fn owns(owned: &Value, path: &[Segment]) -> bool {
    let Some(children) = owned.as_object() else { return false };
    match path.split_first() {
        None => true,
        Some(_) if children.is_empty() => true,
        Some((Segment::Field(name), rest)) => children.get(&format!("f:{name}")).is_some_and(|child| owns(child, rest)),
        Some((Segment::Item(name), rest)) => {
            children.iter().any(|(key, child)| key.contains(&format!("{name:?}")) && owns(child, rest))
        }
        Some((Segment::Position(_), rest)) => children.iter().any(|(key, child)| key != "." && owns(child, rest)),
    }
}

/// The one name that occurs, however often.
fn only<'a>(names: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let names: BTreeSet<&str> = names.collect();
    names.first().copied().filter(|_| names.len() == 1)
}
