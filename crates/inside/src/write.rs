//! One change of one key in etcd.

use crate::diff::{self, FieldChange};
use crate::key::ObjectName;
use crate::object::{Object, Typed};
use crate::value::Content;
use ktcw_model::sanitize::one_line;
use serde::Serialize;
use std::time::Duration;

/// What a write has done to its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Operation {
    /// The key is new.
    Created,
    /// The key has a new value.
    Changed,
    /// The key is gone.
    Deleted,
}

#[derive(Debug, Clone)]
pub(crate) struct Write {
    pub revision: i64,
    /// The cluster time from the start of the watch until the write arrived. etcd itself stores no time.
    pub at: Duration,
    pub key: String,
    pub operation: Operation,
    /// The value before the write. etcd may have compacted it.
    pub before: Option<Content>,
    pub after: Option<Content>,
    /// The fields that differ, if both values are objects.
    pub fields: Vec<FieldChange>,
}

impl Write {
    pub(crate) fn new(
        revision: i64,
        key: String,
        operation: Operation,
        before: Option<Content>,
        after: Option<Content>,
    ) -> Write {
        let objects = before.as_ref().and_then(Content::object).zip(after.as_ref().and_then(Content::object));
        let fields = objects.map(|(old, new)| diff::changes(&old.json, &new.json)).unwrap_or_default();
        Write { revision, at: Duration::ZERO, key, operation, before, after, fields }
    }

    pub(crate) fn old(&self) -> Option<&Object> {
        self.before.as_ref()?.object()
    }

    /// The object after the write, unless it was deleted or cannot be read.
    pub(crate) fn current(&self) -> Option<&Object> {
        self.after.as_ref()?.object()
    }

    /// The latest version of the object, also after its deletion.
    pub(crate) fn object(&self) -> Option<&Object> {
        self.current().or(self.old())
    }

    pub(crate) fn name(&self) -> Option<ObjectName> {
        ObjectName::of_key(&self.key)
    }

    /// Whether a field at or below this path has changed.
    pub(crate) fn changes(&self, path: &[&str]) -> bool {
        self.fields.iter().any(|field| field.path.starts_with(path))
    }

    pub(crate) fn changes_only_status(&self) -> bool {
        !self.fields.is_empty() && self.fields.iter().all(|field| field.path.starts_with(&["status"]))
    }

    /// Whether the write binds a pod to a node.
    pub(crate) fn is_binding(&self) -> bool {
        self.changes(&["spec", "nodeName"]) && self.current().is_some_and(|object| object.node().is_some())
    }

    /// Whether the write comes from a request to delete. The API server first only marks an object that needs time to end.
    pub(crate) fn is_deletion(&self) -> bool {
        let marks = ["deletionTimestamp", "deletionGracePeriodSeconds"];
        self.operation == Operation::Deleted || marks.iter().any(|mark| self.changes(&["metadata", mark]))
    }

    /// The type of the Event that is written, such as `Warning`. Returns `None` for any other object.
    pub(crate) fn event_type(&self) -> Option<&str> {
        let Typed::Event(event) = &self.object()?.typed else { return None };
        Some(event.type_.as_deref().unwrap_or_default())
    }

    /// A normal Event only repeats what the writes show, and a changed one repeats itself.
    pub(crate) fn is_news(&self) -> bool {
        self.event_type().is_none_or(|kind| kind == "Warning" && self.operation == Operation::Created)
    }

    /// Names the object for people, as in `Pod web-0` or `Pod kube-system/coredns-1`. Any other key stands for itself.
    pub(crate) fn label(&self) -> String {
        let Some(ObjectName { resource, namespace, name }) = self.name() else { return one_line(&self.key) };
        // The name of an Event is that of its object, and a number.
        let name = name.rsplit_once('.').filter(|_| resource == "events").map_or(name.as_str(), |(object, _)| object);
        let kind = match self.object() {
            Some(object) => object.kind(),
            None if resource == "secrets" => "Secret",
            None => &resource,
        };
        one_line(&match namespace.filter(|namespace| namespace != "default") {
            Some(namespace) => format!("{kind} {namespace}/{name}"),
            None => format!("{kind} {name}"),
        })
    }
}
