//! Explains pods that stay Pending until the user changes them or the cluster.

use super::addon_warnings::{Warning, elements};
use ktcw_adapters::kube::{Api, ApiError};
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::{CONTROL_PLANE_ROLE, ClusterSpec};
use serde_json::Value;

/// A pod that the scheduler cannot place.
pub struct PendingPod {
    /// The pod's namespace.
    pub namespace: String,
    /// Names the pod, the cause and the remedy.
    pub warning: Warning,
    /// False if an operator that is still starting could create what is missing.
    pub is_final: bool,
}

/// What decides whether a pod can get a node.
#[derive(Default)]
struct Objects {
    nodes: Vec<Value>,
    claims: Vec<Value>,
    volumes: Vec<Value>,
    classes: Vec<Value>,
}

/// The reason, the remedy, and whether the reason is final.
type Cause = (String, String, bool);

/// The pods without a node whose cause is known. Needs one request if there are none.
///
/// # Errors
/// The API does not answer.
pub async fn find(api: &Api, spec: &ClusterSpec) -> Result<Vec<PendingPod>, ApiError> {
    let pods = api.get_json("/api/v1/pods?fieldSelector=spec.nodeName%3D&limit=200").await?;
    if elements(&pods["items"]).next().is_none() {
        return Ok(Vec::new());
    }
    let (nodes, claims, volumes, classes) = tokio::try_join!(
        api.list("/api/v1/nodes"),
        api.list("/api/v1/persistentvolumeclaims"),
        api.list("/api/v1/persistentvolumes"),
        api.list("/apis/storage.k8s.io/v1/storageclasses")
    )?;
    let objects = Objects { nodes, claims, volumes, classes };
    Ok(elements(&pods["items"]).filter_map(|pod| explain(spec, &objects, pod)).collect())
}

fn explain(spec: &ClusterSpec, objects: &Objects, pod: &Value) -> Option<PendingPod> {
    let of_claims = || claims_of(pod, objects).find_map(|claim| unusable_claim(claim, objects));
    let (reason, hint, is_final) = lacks_controller(spec, pod).or_else(of_claims).or_else(|| too_large(spec, objects, pod))?;
    let [namespace, name] = ["namespace", "name"].map(|field| text(&pod["metadata"][field]));
    Some(PendingPod {
        warning: Warning { summary: format!("pod {namespace}/{name} is Pending: {reason}"), hint },
        namespace,
        is_final,
    })
}

fn text(value: &Value) -> String {
    one_line(value.as_str().unwrap_or_default())
}

fn lacks_controller(spec: &ClusterSpec, pod: &Value) -> Option<Cause> {
    let (cluster, needs_controller) = (&spec.name, spec.workers == 0 || selects_control_plane(&pod["spec"]));
    let (reason, hint) = match spec.settings.controller_kubelet {
        false if needs_controller => ("controllers run no kubelet", format!("ktcw-vm up -c {cluster} --controller-kubelet")),
        true if needs_controller && is_blocked_by_the_taint(pod) => (
            "it does not tolerate their taints",
            format!(
                "to remove the usual one: ktcw-vm -c {cluster} kubectl taint nodes -l {CONTROL_PLANE_ROLE} {CONTROL_PLANE_ROLE}-"
            ),
        ),
        _ => return None,
    };
    Some((format!("it can run only on control plane nodes, and {reason}"), hint, false))
}

fn selects_control_plane(pod: &Value) -> bool {
    let terms = &pod["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]["nodeSelectorTerms"];
    let requires = |rule: &Value| rule["key"] == CONTROL_PLANE_ROLE && (rule["operator"] == "Exists" || rule["operator"] == "In");
    pod["nodeSelector"][CONTROL_PLANE_ROLE].is_string()
        || elements(terms).flat_map(|term| elements(&term["matchExpressions"])).any(requires)
}

fn is_blocked_by_the_taint(pod: &Value) -> bool {
    let mut messages = elements(&pod["status"]["conditions"]).filter_map(|condition| condition["message"].as_str());
    messages.any(|message| message.contains("untolerated taint"))
        && elements(&pod["spec"]["tolerations"]).all(|toleration| toleration["key"] != CONTROL_PLANE_ROLE)
}

fn claims_of<'a>(pod: &'a Value, objects: &'a Objects) -> impl Iterator<Item = &'a Value> {
    let is_used = |claim: &&Value| {
        let (name, mut volumes) = (&claim["metadata"]["name"], elements(&pod["spec"]["volumes"]));
        let ephemeral = |volume: &Value| format!("{}-{}", text(&pod["metadata"]["name"]), text(&volume["name"]));
        volumes
            .any(|it| it["persistentVolumeClaim"]["claimName"] == *name || it["ephemeral"].is_object() && *name == ephemeral(it))
    };
    objects.claims.iter().filter(|claim| claim["metadata"]["namespace"] == pod["metadata"]["namespace"]).filter(is_used)
}

fn unusable_claim(claim: &Value, objects: &Objects) -> Option<Cause> {
    let (name, spec) = (text(&claim["metadata"]["name"]), &claim["spec"]);
    let class = text(&spec["storageClassName"]);
    // A volume that was made by hand needs no StorageClass, only the same name for it.
    let fits = |volume: &Value| {
        volume["status"]["phase"] != "Bound"
            && text(&volume["spec"]["storageClassName"]) == class
            && volume["spec"]["volumeMode"] == spec["volumeMode"]
    };
    if claim["status"]["phase"] != "Pending" || spec["volumeName"].is_string() || objects.volumes.iter().any(fits) {
        return None;
    }
    match objects.classes.iter().find(|it| it["metadata"]["name"] == class) {
        None => {
            let known: Vec<String> = objects.classes.iter().map(|it| text(&it["metadata"]["name"])).collect();
            let hint = match known.is_empty() {
                true => "install one: ktcw-vm up --addons storage".to_owned(),
                false => format!(
                    "remove storageClassName from the claim or from the chart's values, or set it to {}",
                    known.join(" or ")
                ),
            };
            Some((format!("its claim {name} needs the StorageClass {class:?}, which does not exist"), hint, false))
        }
        Some(found) if found["provisioner"] == "rancher.io/local-path" && spec["volumeMode"] == "Block" => Some((
            format!("its claim {name} needs a block volume, and the class {class} has only directories"),
            "use volumeMode: Filesystem, or create a PersistentVolume for a device on a worker".to_owned(),
            true,
        )),
        Some(_) => None,
    }
}

/// A pod that only lacks free room may get it later, so this compares with whole nodes.
fn too_large(spec: &ClusterSpec, objects: &Objects, pod: &Value) -> Option<Cause> {
    const MIB: f64 = (1 << 20) as f64;
    [("memory", MIB, "MiB of memory", "--worker-mem MIB"), ("cpu", 1.0, "CPUs", "--cpus N")].into_iter().find_map(
        |(resource, unit, what, option)| {
            let requests = |list: &str| {
                Vec::from_iter(
                    elements(&pod["spec"][list]).filter_map(|container| quantity(&container["resources"]["requests"][resource])),
                )
            };
            let request = requests("initContainers").into_iter().fold(requests("containers").iter().sum(), f64::max);
            let largest =
                objects.nodes.iter().filter_map(|node| quantity(&node["status"]["allocatable"][resource])).reduce(f64::max)?;
            let [shown, offered] = [request, largest].map(|amount| (amount / unit * 10.0).round() / 10.0);
            let hint = format!(
                "lower the request in the manifest or in the chart's values, or enlarge the workers: ktcw-vm up -c {} {option}",
                spec.name
            );
            (request > largest)
                .then(|| (format!("it requests {shown} {what}, and the largest node offers {offered}"), hint, true))
        },
    )
}

/// A Kubernetes quantity, such as `1500m` or `2Gi`, in its base unit.
fn quantity(value: &Value) -> Option<f64> {
    let text = value.as_str()?;
    let binary = ["Ki", "Mi", "Gi", "Ti", "Pi", "Ei"].into_iter().zip(1..).map(|(suffix, power)| (suffix, 1024_f64.powi(power)));
    let decimal =
        ["m", "", "k", "M", "G", "T", "P", "E"].into_iter().zip(-1..).map(|(suffix, power)| (suffix, 1000_f64.powi(power)));
    binary.chain(decimal).find_map(|(suffix, factor)| Some(text.strip_suffix(suffix)?.parse::<f64>().ok()? * factor))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_model::plan::samples;
    use serde_json::json;

    fn reason(objects: &Objects, pod: Value) -> Option<String> {
        let spec = samples::plan("lab", 1, 1, samples::kvm()).spec;
        explain(&spec, objects, &json!({ "spec": pod })).map(|pod| pod.warning.summary)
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
                claims: vec![json!({ "metadata": { "name": "data" }, "spec": spec, "status": { "phase": "Pending" } })],
                volumes: Vec::from_iter(has_volume.then(|| json!({ "spec": spec }))),
                classes: vec![json!({ "metadata": { "name": "standard" }, "provisioner": "rancher.io/local-path" })],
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
        let node = |memory: &str| json!({ "status": { "allocatable": { "memory": memory, "cpu": "1" } } });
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
