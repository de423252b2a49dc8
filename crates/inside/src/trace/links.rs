//! How objects refer to each other. A write follows from an earlier one if it refers to something that the earlier one affects.

use crate::key::ObjectName;
use crate::object::{Object, Typed};
use crate::write::{Operation, Write};
use k8s_openapi::api::core::v1::{ObjectReference, Pod};

const CLAIMS: &str = "persistentvolumeclaims";

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Link {
    Uid(String),
    Name(ObjectName),
    /// Everything in this namespace.
    Contents(String),
    /// The numbered claims of a StatefulSet, by their name without the number.
    NumberedClaims(ObjectName),
}

/// What a change of this object may cause other writes to.
pub(super) fn affected_by(write: &Write) -> Vec<Link> {
    // A cordon or a taint concerns the pods of a Node, but a label or a heartbeat does not.
    let is_idle_node = |name: &ObjectName| name.resource == "nodes" && !write.is_deletion() && !write.changes(&["spec"]);
    let mut links = Vec::from_iter(write.name().filter(|name| !is_idle_node(name)).map(Link::Name));
    let Some(object) = write.object() else { return links };
    let namespace = object.metadata.namespace.as_deref();
    let name = object.metadata.name.as_deref().unwrap_or_default();
    links.extend(object.metadata.uid.clone().map(Link::Uid));
    match &object.typed {
        Typed::Namespace(_) if write.operation == Operation::Created || write.is_deletion() => {
            links.push(Link::Contents(name.to_owned()))
        }
        Typed::Pod(pod) => links.extend(claims_of(pod)),
        Typed::StatefulSet(set) => {
            for template in set.spec.iter().flat_map(|spec| spec.volume_claim_templates.iter().flatten()) {
                let stem = format!("{}-{name}", template.metadata.name.as_deref().unwrap_or_default());
                links.push(Link::NumberedClaims(ObjectName::new(CLAIMS, namespace, &stem)));
            }
        }
        _ => {}
    }
    links
}

/// What the written object refers to, before or after the write.
pub(super) fn references(write: &Write) -> Vec<Link> {
    let mut links = Vec::new();
    if let Some(name) = write.name() {
        links.extend(name.namespace.clone().map(Link::Contents));
        // Only the name of a claim is announced by others. Anybody may write to an object that the command has written to.
        links.extend((name.resource == CLAIMS).then_some(Link::Name(name)));
    }
    links.extend(write.old().into_iter().chain(write.current()).flat_map(references_of));
    links
}

fn references_of(object: &Object) -> Vec<Link> {
    let namespace = object.metadata.namespace.as_deref();
    let name = object.metadata.name.as_deref().unwrap_or_default();
    let by_uid = |reference: &Option<ObjectReference>| reference.as_ref()?.uid.clone().map(Link::Uid);
    let mut links: Vec<Link> = object.owners().map(|owner| Link::Uid(owner.uid.clone())).collect();
    match &object.typed {
        Typed::Pod(pod) => {
            links.extend(claims_of(pod));
            links.extend(object.node().map(|node| Link::Name(ObjectName::new("nodes", None, node))));
            // A provisioner's helper pod is named after the volume, and that after the claim's UID.
            links.extend(name.rsplit_once("-pvc-").map(|(_, uid)| Link::Uid(uid.to_owned())));
        }
        Typed::Claim(_) => {
            links.extend(name.rsplit_once('-').map(|(stem, _)| Link::NumberedClaims(ObjectName::new(CLAIMS, namespace, stem))));
        }
        Typed::Volume(volume) => {
            let claim = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
            links.extend(
                claim.and_then(|claim| {
                    Some(Link::Name(ObjectName::new(CLAIMS, claim.namespace.as_deref(), claim.name.as_ref()?)))
                }),
            );
        }
        Typed::EndpointSlice(slice) => links.extend(slice.endpoints.iter().flatten().filter_map(|it| by_uid(&it.target_ref))),
        Typed::Endpoints(endpoints) => {
            links.push(Link::Name(ObjectName::new("services", namespace, name)));
            let lists =
                endpoints.subsets.iter().flatten().flat_map(|subset| subset.addresses.iter().chain(&subset.not_ready_addresses));
            links.extend(lists.flatten().filter_map(|address| by_uid(&address.target_ref)));
        }
        Typed::Address(address) => {
            let parent = &address.spec.parent_ref;
            links.push(Link::Name(ObjectName::new(&parent.resource, parent.namespace.as_deref(), &parent.name)));
        }
        Typed::Event(event) => links.extend(event.involved_object.uid.clone().map(Link::Uid)),
        _ => {}
    }
    links
}

fn claims_of(pod: &Pod) -> impl Iterator<Item = Link> {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let claims = volumes.filter_map(|volume| volume.persistent_volume_claim.as_ref());
    claims.map(|claim| Link::Name(ObjectName::new(CLAIMS, pod.metadata.namespace.as_deref(), &claim.claim_name)))
}
