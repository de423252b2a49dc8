//! Explains pods that stay Pending until the user changes them or the cluster.

use super::addon_warnings::Warning;
use k8s_openapi::api::core::v1::{Container, Node, PersistentVolume, PersistentVolumeClaim, Pod, PodSpec};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use ktcw_adapters::kube::{Api, ApiError};
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::{CONTROL_PLANE_ROLE, ClusterSpec};

/// At most this many pods without a node are examined.
const MAX_PODS: u32 = 200;

/// The provisioner of the add-on `storage`. Its volumes are directories on a node.
const LOCAL_PATH_PROVISIONER: &str = "rancher.io/local-path";

/// A pod that the scheduler cannot place.
pub struct PendingPod {
    /// The pod's namespace.
    pub namespace: String,
    /// The warning names the pod, the cause and the remedy.
    pub warning: Warning,
    /// Whether waiting cannot help. It is false if an operator that is still starting could create what is missing.
    pub is_final: bool,
}

/// The objects of a cluster that decide whether a pod can get a node.
#[derive(Default)]
struct Objects {
    nodes: Vec<Node>,
    claims: Vec<PersistentVolumeClaim>,
    volumes: Vec<PersistentVolume>,
    classes: Vec<StorageClass>,
}

/// Why a pod gets no node.
struct Cause {
    /// The reason completes the sentence "pod … is Pending: ".
    reason: String,
    /// What the user can do about it.
    remedy: String,
    /// See [`PendingPod::is_final`].
    is_final: bool,
}

/// Returns the pods without a node whose cause is known. This takes only one request if all pods have a node.
pub async fn find(api: &Api, spec: &ClusterSpec) -> Result<Vec<PendingPod>, ApiError> {
    let pods: Vec<Pod> = api.list_at_most(MAX_PODS, "spec.nodeName=").await?;
    if pods.is_empty() {
        return Ok(Vec::new());
    }
    let (nodes, claims, volumes, classes) =
        tokio::try_join!(api.list_all(""), api.list_all(""), api.list_all(""), api.list_all(""))?;
    let objects = Objects { nodes, claims, volumes, classes };
    Ok(pods.iter().filter_map(|pod| explain(spec, &objects, pod)).collect())
}

/// Explains a pod by the first known cause that applies to it.
fn explain(spec: &ClusterSpec, objects: &Objects, pod: &Pod) -> Option<PendingPod> {
    let cause = lacks_controller(spec, pod)
        .or_else(|| objects.claims.iter().filter(|claim| uses_claim(pod, claim)).find_map(|claim| unusable_claim(claim, objects)))
        .or_else(|| RESOURCES.iter().find_map(|resource| resource.exceeds_every_node(spec, &objects.nodes, pod)))?;
    let namespace = printable(&pod.metadata.namespace);
    let summary = format!("pod {namespace}/{} is Pending: {}", printable(&pod.metadata.name), cause.reason);
    Some(PendingPod { namespace, warning: Warning { summary, hint: cause.remedy }, is_final: cause.is_final })
}

/// Returns a field of an object on one line, without control characters. A missing field is empty.
fn printable(field: &Option<String>) -> String {
    one_line(field.as_deref().unwrap_or_default())
}

/// Detects a pod that can run only on the controllers, which either have no kubelet or repel it with their taints.
fn lacks_controller(spec: &ClusterSpec, pod: &Pod) -> Option<Cause> {
    let needs_controller = spec.workers == 0 || pod.spec.as_ref().is_some_and(selects_control_plane);
    if !needs_controller {
        return None;
    }
    let cluster = &spec.name;
    let (reason, remedy) = if !spec.settings.controller_kubelet {
        ("controllers run no kubelet", format!("ktcw-vm up -c {cluster} --controller-kubelet"))
    } else if is_blocked_by_a_taint(pod) {
        let command = format!("ktcw-vm -c {cluster} kubectl taint nodes -l {CONTROL_PLANE_ROLE} {CONTROL_PLANE_ROLE}-");
        ("it does not tolerate their taints", format!("to remove the usual one: {command}"))
    } else {
        return None;
    };
    Some(Cause { reason: format!("it can run only on control plane nodes, and {reason}"), remedy, is_final: false })
}

/// Whether the pod's node selector or its required node affinity asks for the label of the control plane.
fn selects_control_plane(pod: &PodSpec) -> bool {
    if pod.node_selector.as_ref().is_some_and(|labels| labels.contains_key(CONTROL_PLANE_ROLE)) {
        return true;
    }
    let node_affinity = pod.affinity.as_ref().and_then(|affinity| affinity.node_affinity.as_ref());
    let required = node_affinity.and_then(|affinity| affinity.required_during_scheduling_ignored_during_execution.as_ref());
    let terms = required.iter().flat_map(|selector| &selector.node_selector_terms);
    let mut rules = terms.flat_map(|term| term.match_expressions.iter().flatten());
    rules.any(|rule| rule.key == CONTROL_PLANE_ROLE && matches!(rule.operator.as_str(), "Exists" | "In"))
}

/// Whether the scheduler complains about a taint, and the pod has no toleration for that of the control plane.
fn is_blocked_by_a_taint(pod: &Pod) -> bool {
    let conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let mut messages = conditions.filter_map(|condition| condition.message.as_deref());
    let mut tolerations = pod.spec.iter().flat_map(|spec| spec.tolerations.iter().flatten());
    messages.any(|message| message.contains("untolerated taint"))
        && tolerations.all(|toleration| toleration.key.as_deref() != Some(CONTROL_PLANE_ROLE))
}

/// Whether one of the pod's volumes names the claim, or is an ephemeral volume, whose claim is called `POD-VOLUME`.
fn uses_claim(pod: &Pod, claim: &PersistentVolumeClaim) -> bool {
    let Some(claim_name) = &claim.metadata.name else { return false };
    if claim.metadata.namespace != pod.metadata.namespace {
        return false;
    }
    let pod_name = printable(&pod.metadata.name);
    pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()).any(|volume| {
        let names_it = volume.persistent_volume_claim.as_ref().is_some_and(|source| source.claim_name == *claim_name);
        names_it || (volume.ephemeral.is_some() && *claim_name == format!("{pod_name}-{}", one_line(&volume.name)))
    })
}

/// Detects an unbound claim that neither an existing volume nor its StorageClass can serve.
fn unusable_claim(claim: &PersistentVolumeClaim, objects: &Objects) -> Option<Cause> {
    let spec = claim.spec.clone().unwrap_or_default();
    let class_name = printable(&spec.storage_class_name);
    let is_pending = claim.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Pending"));
    let has_free_volume = objects.volumes.iter().any(|volume| can_serve(volume, &class_name, spec.volume_mode.as_deref()));
    if !is_pending || spec.volume_name.is_some() || has_free_volume {
        return None;
    }
    let name = printable(&claim.metadata.name);
    let Some(class) = objects.classes.iter().find(|class| class.metadata.name.as_ref() == Some(&class_name)) else {
        return Some(Cause {
            reason: format!("its claim {name} needs the StorageClass {class_name:?}, which does not exist"),
            remedy: remedy_for_missing_class(&objects.classes),
            is_final: false,
        });
    };
    let needs_block_volume = spec.volume_mode.as_deref() == Some("Block");
    (needs_block_volume && class.provisioner == LOCAL_PATH_PROVISIONER).then(|| Cause {
        reason: format!("its claim {name} needs a block volume, and the class {class_name} has only directories"),
        remedy: "use volumeMode: Filesystem, or create a PersistentVolume for a device on a worker".to_owned(),
        is_final: true,
    })
}

/// Whether a claim with this class and volume mode could bind to the volume.
/// A volume that was made by hand needs no StorageClass, only the same name for it.
fn can_serve(volume: &PersistentVolume, class_name: &str, volume_mode: Option<&str>) -> bool {
    let spec = volume.spec.clone().unwrap_or_default();
    let is_bound = volume.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Bound"));
    !is_bound && printable(&spec.storage_class_name) == class_name && spec.volume_mode.as_deref() == volume_mode
}

fn remedy_for_missing_class(classes: &[StorageClass]) -> String {
    if classes.is_empty() {
        return "install one: ktcw-vm up --addons storage".to_owned();
    }
    let names: Vec<String> = classes.iter().map(|class| printable(&class.metadata.name)).collect();
    format!("remove storageClassName from the claim or from the chart's values, or set it to {}", names.join(" or "))
}

/// A resource that pods request and nodes offer.
struct Resource {
    /// The resource's key in the API.
    name: &'static str,
    /// Messages show amounts in this multiple of the base unit.
    unit: f64,
    /// The words that follow an amount in messages.
    unit_name: &'static str,
    /// The option of `up` that gives the workers more of it.
    option: &'static str,
}

const RESOURCES: [Resource; 2] = [
    Resource { name: "memory", unit: 1024.0 * 1024.0, unit_name: "MiB of memory", option: "--worker-mem MIB" },
    Resource { name: "cpu", unit: 1.0, unit_name: "CPUs", option: "--cpus N" },
];

impl Resource {
    /// Detects a pod that requests more than any node has. A pod that only lacks free room may get it later, so this compares with
    /// whole nodes.
    fn exceeds_every_node(&self, spec: &ClusterSpec, nodes: &[Node], pod: &Pod) -> Option<Cause> {
        let request = self.requested_by(pod.spec.as_ref()?);
        let largest = nodes.iter().filter_map(|node| self.offered_by(node)).reduce(f64::max)?;
        (request > largest).then(|| Cause {
            reason: format!(
                "it requests {} {}, and the largest node offers {}",
                self.rounded(request),
                self.unit_name,
                self.rounded(largest)
            ),
            remedy: format!(
                "lower the request in the manifest or in the chart's values, or enlarge the workers: ktcw-vm up -c {} {}",
                spec.name, self.option
            ),
            is_final: true,
        })
    }

    /// Returns the sum of the containers' requests, or the largest request of an init container if that is more.
    fn requested_by(&self, pod: &PodSpec) -> f64 {
        let request = |container: &Container| parse_quantity(container.resources.as_ref()?.requests.as_ref()?.get(self.name)?);
        let sum = pod.containers.iter().filter_map(request).sum();
        pod.init_containers.iter().flatten().filter_map(request).fold(sum, f64::max)
    }

    fn offered_by(&self, node: &Node) -> Option<f64> {
        parse_quantity(node.status.as_ref()?.allocatable.as_ref()?.get(self.name)?)
    }

    /// Converts an amount to the unit of messages, with one decimal.
    fn rounded(&self, amount: f64) -> f64 {
        (amount / self.unit * 10.0).round() / 10.0
    }
}

/// Converts a Kubernetes quantity, such as `1500m` or `2Gi`, to its base unit.
fn parse_quantity(Quantity(text): &Quantity) -> Option<f64> {
    let binary = ["Ki", "Mi", "Gi", "Ti", "Pi", "Ei"].into_iter().zip(1..).map(|(suffix, power)| (suffix, 1024_f64.powi(power)));
    let decimal =
        ["m", "", "k", "M", "G", "T", "P", "E"].into_iter().zip(-1..).map(|(suffix, power)| (suffix, 1000_f64.powi(power)));
    binary.chain(decimal).find_map(|(suffix, factor)| Some(text.strip_suffix(suffix)?.parse::<f64>().ok()? * factor))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_model::plan::samples;
    use serde_json::{Value, json};

    fn parse<K: serde::de::DeserializeOwned>(object: Value) -> K {
        serde_json::from_value(object).expect("a valid object")
    }

    fn reason(objects: &Objects, pod: Value) -> Option<String> {
        let spec = samples::plan("lab", 1, 1, samples::kvm()).spec;
        explain(&spec, objects, &parse(json!({ "spec": pod }))).map(|pod| pod.warning.summary)
    }

    #[test]
    fn only_pods_that_ask_for_the_control_plane_are_explained() {
        let is_explained = |pod: Value| reason(&Objects::default(), pod).is_some();
        let affinity = |operator| {
            let terms =
                json!({ "nodeSelectorTerms": [{ "matchExpressions": [{ "key": CONTROL_PLANE_ROLE, "operator": operator }] }] });
            json!({ "affinity": { "nodeAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": terms } } })
        };
        assert!(is_explained(json!({ "nodeSelector": { CONTROL_PLANE_ROLE: "" } })) && is_explained(affinity("Exists")));
        assert!(!is_explained(json!({})) && !is_explained(affinity("DoesNotExist")));
    }

    #[test]
    fn a_claim_is_explained_unless_a_class_or_a_volume_can_serve_it() {
        let with = |class: &str, mode: &str, has_volume: bool| {
            let spec = json!({ "storageClassName": class, "volumeMode": mode });
            let objects = Objects {
                claims: vec![parse(json!({ "metadata": { "name": "data" }, "spec": spec, "status": { "phase": "Pending" } }))],
                volumes: Vec::from_iter(has_volume.then(|| parse(json!({ "spec": spec })))),
                classes: vec![parse(json!({ "metadata": { "name": "standard" }, "provisioner": "rancher.io/local-path" }))],
                nodes: Vec::new(),
            };
            reason(&objects, json!({ "volumes": [{ "persistentVolumeClaim": { "claimName": "data" } }] }))
        };
        assert!(with("gp2", "Filesystem", false).is_some_and(|why| why.contains("gp2")));
        assert!(with("standard", "Block", false).is_some_and(|why| why.contains("block volume")));
        assert_eq!(
            [with("standard", "Filesystem", false), with("gp2", "Filesystem", true), with("standard", "Block", true)],
            [None, None, None]
        );
    }

    #[test]
    fn a_request_is_explained_only_if_no_node_is_large_enough() {
        let node = |memory: &str| parse(json!({ "status": { "allocatable": { "memory": memory, "cpu": "1" } } }));
        let objects = Objects { nodes: vec![node("819200Ki"), node("1G")], ..Objects::default() };
        let with = |resource: &str, amount: &str| {
            let container = json!({ "resources": { "requests": { resource: amount } } });
            reason(&objects, json!({ "containers": [container, container] }))
        };
        assert!(with("memory", "1Gi").is_some_and(|why| why.contains("2048 MiB of memory, and the largest node offers 953.7")));
        assert!(with("cpu", "600m").is_some_and(|why| why.contains("1.2 CPUs")));
        assert_eq!([with("memory", "450Mi"), with("cpu", "500m")], [None, None]);
    }
}
