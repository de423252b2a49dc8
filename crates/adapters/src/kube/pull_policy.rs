//! Makes new pods use the images that were loaded onto the nodes.
//!
//! With `imagePullPolicy: Always`, which is the default for the tag `latest`, a kubelet asks the registry even for an image that it has.
//! A MutatingAdmissionPolicy changes that to `IfNotPresent`, for containers with a loaded image only.

use super::{Api, ApiError};
use k8s_openapi::api::core::v1::{Container, Pod, PodSpec};
use kube::ResourceExt as _;
use kube::api::{ObjectMeta, PostParams};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// A changed pod has this annotation for each changed container, with the container's name appended.
const ANNOTATION: &str = "loaded-image.ktcw-vm/";

/// A set of images on the nodes. Each set has a policy of its own, because the sets change at different times.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ImageSet {
    /// The images that the user has added with `image load`.
    Loaded,
    /// The images of a drill's setup, which exist only in its snapshot.
    Setup,
}

impl ImageSet {
    /// Returns the policy and its binding. `references` has the images in every spelling that a pod may use.
    fn objects(self, references: &BTreeSet<String>) -> [Value; 2] {
        let name = match self {
            ImageSet::Loaded => "ktcw-loaded-images",
            ImageSet::Setup => "ktcw-setup-images",
        };
        let pods = json!({ "apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"] });
        let policy = json!({
            "matchConstraints": { "resourceRules": [pods] },
            "variables": [{ "name": "images", "expression": json!(references).to_string() }],
            "mutations": mutations(),
            "failurePolicy": "Ignore",
            // A webhook may add a sidecar.
            "reinvocationPolicy": "IfNeeded",
        });
        let binding = json!({ "policyName": name });
        [("MutatingAdmissionPolicy", policy), ("MutatingAdmissionPolicyBinding", binding)].map(|(kind, spec)| {
            json!({ "apiVersion": "admissionregistration.k8s.io/v1", "kind": kind, "metadata": { "name": name }, "spec": spec })
        })
    }
}

/// Returns the policy's two mutations, written in CEL. The first annotates the pod, and the second changes the pull policies.
fn mutations() -> [Value; 2] {
    // An empty map does not survive to the next mutation, so the same one must fill it.
    let create_map = "has(object.metadata.annotations) ? [] : [JSONPatch{op: 'add', path: '/metadata/annotations', value: {}}]";
    let annotate = patch_affected_containers(&format!(
        "path: '/metadata/annotations/' + jsonpatch.escapeKey('{ANNOTATION}' + c.name), value: 'imagePullPolicy was Always'"
    ));
    let change_policy = patch_affected_containers("path: '/spec/LIST/' + string(i) + '/imagePullPolicy', value: 'IfNotPresent'");
    [format!("({create_map}) + {annotate}"), change_policy]
        .map(|expression| json!({ "patchType": "JSONPatch", "jsonPatch": { "expression": expression } }))
}

/// Returns a CEL expression with one JSON patch for each container that would pull a loaded image. In `change`, `c` is the container,
/// `LIST` stands for the name of its list in the pod, and `i` is its index there.
fn patch_affected_containers(change: &str) -> String {
    let is_affected = "c.imagePullPolicy == 'Always' && c.image in variables.images";
    let template = format!("object.spec.?LIST.orValue([]).transformList(i, c, {is_affected}, JSONPatch{{op: 'add', {change}}})");
    ["initContainers", "containers"].map(|list| template.replace("LIST", list)).join(" + ")
}

impl Api {
    /// Creates or replaces the policy of a set. Deletes it if `references` is empty.
    ///
    /// # Errors
    /// The [request errors](Api#errors). The policy may have changed without its binding; another call completes the change.
    pub async fn set_pull_policy(&self, set: ImageSet, references: &BTreeSet<String>) -> Result<(), ApiError> {
        for object in set.objects(references) {
            if references.is_empty() { self.delete(&object).await? } else { self.force_apply(&object).await? }
        }
        Ok(())
    }

    /// Succeeds if this API server would change a pod with these images. A new policy takes about a second to take effect.
    ///
    /// # Errors
    /// [`ApiError::NotYet`] until the policy is in effect. Also the [request errors](Api#errors), except that a status from 400 to 499
    /// counts as success, because the user's own admission rules may refuse the test pod.
    pub async fn check_pull_policy(&self, images: &BTreeSet<String>) -> Result<(), ApiError> {
        let containers: Vec<Container> = images
            .iter()
            .enumerate()
            .map(|(index, image)| Container {
                name: format!("c{index}"),
                image: Some(image.clone()),
                image_pull_policy: Some("Always".to_owned()),
                ..Container::default()
            })
            .collect();
        let pod = Pod {
            metadata: ObjectMeta { name: Some("ktcw-pull-policy".to_owned()), ..ObjectMeta::default() },
            spec: Some(PodSpec { containers, ..PodSpec::default() }),
            status: None,
        };
        let dry_run = PostParams { dry_run: true, ..PostParams::default() };
        match self.send(self.namespaced::<Pod>("kube-system").create(&dry_run, &pod)).await {
            Ok(pod) if pod.annotations().keys().filter(|key| key.starts_with(ANNOTATION)).count() == images.len() => Ok(()),
            Ok(_) => Err(ApiError::NotYet { what: "a test pod has kept imagePullPolicy: Always".to_owned() }),
            // The user's own admission rules may refuse the test pod. That says nothing about our policy.
            Err(ApiError::Status { status: 400..500, .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }
}
