//! The resources of operators: which of them own the application's pods, and whether they are ready. A setup and a recovery share
//! these rules.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{APIResourceList, ObjectMeta, OwnerReference};
use ktcw_adapters::kube::{Api, ApiError};
use ktcw_model::sanitize::one_line;
use serde::Deserialize as _;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// How many resources above each other are followed. Owner references can form a cycle.
const MAX_DEPTH: usize = 4;

/// How the paths of the fields that hold a number of replicas usually end. No standard names these fields.
const SIZE_ENDINGS: [&str; 8] = ["/size", "clustersize", "count", "replicas", "instances", "members", "nodes", "shards"];

/// An object of a kind that an operator defines. Only its kind and its metadata have a known form.
#[derive(Debug)]
pub struct CustomResource {
    /// Such as `Cluster`.
    pub kind: String,
    /// Its name, its namespace and its owners.
    pub metadata: ObjectMeta,
    spec: Value,
    status: Value,
}

impl From<Value> for CustomResource {
    fn from(object: Value) -> CustomResource {
        CustomResource {
            kind: text(&object["kind"]).to_owned(),
            // The API server validates the metadata of every kind in the same way.
            metadata: ObjectMeta::deserialize(&object["metadata"]).unwrap_or_default(),
            spec: object["spec"].clone(),
            status: object["status"].clone(),
        }
    }
}

impl CustomResource {
    /// Returns the reason and the message if the operator has set the condition `Ready` or `Available` to `False`.
    pub(super) fn why_not_ready(&self) -> Option<String> {
        let mut conditions = self.status["conditions"].as_array()?.iter();
        let unmet = conditions
            .find(|condition| matches!(text(&condition["type"]), "Ready" | "Available") && condition["status"] == "False")?;
        Some(one_line(&format!("{}: {}", text(&unmet["reason"]), text(&unmet["message"]))))
    }

    /// The numbers of replicas in the specification, by their lowercase paths.
    pub(super) fn sizes(&self) -> BTreeMap<String, usize> {
        sizes(&self.spec, "")
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The numbers of replicas in the part of a specification that is at `path`.
fn sizes(part: &Value, path: &str) -> BTreeMap<String, usize> {
    match part {
        Value::Object(fields) => {
            fields.iter().flat_map(|(key, value)| sizes(value, &format!("{path}/{}", key.to_lowercase()))).collect()
        }
        Value::Array(items) => {
            items.iter().enumerate().flat_map(|(index, item)| sizes(item, &format!("{path}/{index}"))).collect()
        }
        _ => match part.as_u64().map(u16::try_from) {
            Some(Ok(size)) if names_a_size(path) => BTreeMap::from([(path.to_owned(), size.into())]),
            _ => BTreeMap::new(),
        },
    }
}

fn names_a_size(path: &str) -> bool {
    path.contains("counts/") || SIZE_ENDINGS.iter().any(|ending| path.ends_with(ending))
}

/// The custom resources above some objects. One that has lost its last pod stays known.
#[derive(Debug, Default)]
pub struct Resources {
    /// The API path of each resource, by its UID. It is `None` if the API has no such kind.
    paths: BTreeMap<String, Option<String>>,
    /// The resources that exist, by their UIDs.
    pub objects: BTreeMap<String, CustomResource>,
}

impl Resources {
    /// Reads the known resources again, and those that own these objects, directly or through others.
    pub(crate) async fn refresh(&mut self, api: &Api, mut children: Vec<ObjectMeta>) -> Result<(), ApiError> {
        let mut already_read = BTreeSet::new();
        for _ in 0..MAX_DEPTH {
            for child in &children {
                self.locate_owners(api, child).await?;
            }
            children = self.read_remaining(api, &mut already_read).await?;
        }
        Ok(())
    }

    /// Adds the paths of the custom resources that own `child`.
    async fn locate_owners(&mut self, api: &Api, child: &ObjectMeta) -> Result<(), ApiError> {
        for owner in child.owner_references.iter().flatten() {
            // Only the groups of custom resources have a dot.
            if owner.api_version.contains('.') && !self.paths.contains_key(&owner.uid) {
                let path = locate(api, owner, child.namespace.as_deref().unwrap_or_default()).await?;
                self.paths.insert(owner.uid.clone(), path);
            }
        }
        Ok(())
    }

    /// Reads each resource whose UID is not in `already_read`, and adds the UID there. Returns the metadata of those that exist.
    async fn read_remaining(&mut self, api: &Api, already_read: &mut BTreeSet<String>) -> Result<Vec<ObjectMeta>, ApiError> {
        let mut found = Vec::new();
        for (uid, path) in &self.paths {
            let is_new = already_read.insert(uid.clone());
            let Some(path) = path.as_ref().filter(|_| is_new) else { continue };
            match api.get_json(path).await {
                Ok(object) => {
                    let resource = CustomResource::from(object);
                    found.push(resource.metadata.clone());
                    self.objects.insert(uid.clone(), resource);
                }
                Err(ApiError::Status { status: 404, .. }) => drop(self.objects.remove(uid)),
                // Its conversion webhook may be down with its operator, and the pods must still show that.
                Err(ApiError::Status { body, .. }) if body.contains("conversion webhook") => {}
                Err(error) => return Err(error),
            }
        }
        Ok(found)
    }

    /// The topmost resource above an object.
    pub(super) fn root_of(&self, object: &ObjectMeta) -> Option<&CustomResource> {
        std::iter::successors(self.parent_of(object), |child| self.parent_of(&child.metadata)).take(MAX_DEPTH).last()
    }

    fn parent_of(&self, child: &ObjectMeta) -> Option<&CustomResource> {
        child.owner_references.iter().flatten().find_map(|owner| self.objects.get(&owner.uid))
    }
}

/// Returns the API path of an owner, or `None` if its kind does not exist. Only the API knows the plural of the kind, and whether it
/// has a namespace.
async fn locate(api: &Api, owner: &OwnerReference, namespace: &str) -> Result<Option<String>, ApiError> {
    let group = format!("/apis/{}", owner.api_version);
    let discovery = match api.get_json(&group).await {
        Err(ApiError::Status { status: 404, .. }) => return Ok(None),
        answer => APIResourceList::deserialize(answer?).unwrap_or_default(),
    };
    // A name with a slash is that of a subresource, such as `clusters/status`.
    let Some(kind) = discovery.resources.iter().find(|kind| kind.kind == owner.kind && !kind.name.contains('/')) else {
        return Ok(None);
    };
    let scope = if kind.namespaced { format!("/namespaces/{namespace}") } else { String::new() };
    Ok(Some(format!("{group}{scope}/{}/{}", kind.name, owner.name)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_size_of_a_resource_has_only_its_numbers_of_replicas() {
        let spec =
            json!({ "instances": 3, "nodeSets": [{ "count": 2 }], "storage": { "size": "1Gi" }, "poolSize": 50, "port": 80 });
        assert_eq!(sizes(&spec, ""), [("/instances".to_owned(), 3), ("/nodesets/0/count".to_owned(), 2)].into());
    }
}
