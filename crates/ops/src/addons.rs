//! Builds the add-ons that are not in the node image, reports and undoes changes to add-ons,
//! and finds objects that need an add-on which the cluster does not have.

use crate::container_images::LoadedArchive;
use crate::context::{LockedCluster, or_interrupted};
use crate::env::Env;
use crate::error::OpError;
use crate::preconditions::{self, Command};
use crate::reason::Reason;
use futures::future::join_all;
use ktcw_clients::kube::{Api, retry_read};
use ktcw_image::addons::{self, ON_DEMAND, Program};
use ktcw_image::archive::ArchivedImage;
use ktcw_image::{BuildOptions, ImageEvent, cache_dir};
use ktcw_model::plan::{AddonPlan, Plan};
use ktcw_model::sanitize::one_line;
use ktcw_model::wait::{Readiness, until};
use serde_json::Value;
use std::time::Duration;

/// The programs that workers must load. Older node images contain them, and an older plan may name other versions.
fn programs_to_load(plan: &Plan) -> impl Iterator<Item = &'static Program> {
    let is_planned = |program: &&Program| plan.addons.iter().any(|addon| addon.manifest.contains(&program.image_name()));
    let is_missing = |program: &&Program| plan.resolved.image.versions.addons.get(program.binary) != Some(&program.version());
    ON_DEMAND.into_iter().flat_map(addons::programs).filter(is_planned).filter(is_missing)
}

/// Builds what is missing of the plan's add-ons, which can take minutes.
pub fn build_missing(plan: &Plan, on_progress: &dyn Fn(&str)) -> Result<(), OpError> {
    let mut on_event = |event: ImageEvent| on_progress(&crate::image::line(&event));
    for program in programs_to_load(plan) {
        ktcw_image::build_addon(&BuildOptions::new(cache_dir()), program.module, &mut on_event)?;
    }
    Ok(())
}

/// An add-on of the plan that is not in the cache. That matters only to a worker which does not have it yet.
pub fn unbuilt(plan: &Plan) -> Option<&'static str> {
    programs_to_load(plan).map(|program| program.module).find(|addon| addons::find(&cache_dir(), addon).is_none())
}

/// The container images of the plan's add-ons, which workers load like those of the user. They stay in the cache.
pub fn archives(plan: &Plan) -> Vec<LoadedArchive> {
    let cache = std::path::absolute(cache_dir()).unwrap_or_else(|_| cache_dir());
    let archive = |program: &Program| LoadedArchive {
        file: program.archive(&addons::directory(&cache, program.module)).to_string_lossy().into_owned(),
        images: vec![ArchivedImage { reference: Some(program.image_name()), name: program.image_name(), digests: Vec::new() }],
        ..LoadedArchive::default()
    };
    programs_to_load(plan).map(archive).collect()
}

/// The manifest of the standard APIs that an add-on needs. Empty if it needs none.
pub(crate) fn definitions(addon: &AddonPlan) -> String {
    let directory = ON_DEMAND.into_iter().find(|name| *name == addon.name).and_then(|name| addons::find(&cache_dir(), name));
    directory.and_then(|directory| std::fs::read_to_string(directory.join(addons::DEFINITIONS)).ok()).unwrap_or_default()
}

/// A warning for each add-on that the user has changed.
pub async fn changed(api: &Api, plan: &Plan) -> Vec<Warning> {
    let warnings = plan.addons.iter().map(|addon| async move {
        let changes = api.addon_changes(plan.network.vip, addon, plan.timers.probe_deadline()).await.ok()?;
        (!changes.is_empty()).then(|| Warning {
            summary: format!("add-on {}: {}", addon.name, changes.join(", ")),
            hint: format!("to undo that: ktcw-vm addon reset {} -c {}", addon.name, plan.cluster),
        })
    });
    join_all(warnings).await.into_iter().flatten().collect()
}

/// Undoes the user's changes to an add-on, and returns them.
pub async fn reset(env: &Env, name: &str) -> Result<Vec<String>, OpError> {
    let command = Command::ResetAddon;
    let cluster = LockedCluster::new(env, command.words(), |session| preconditions::check(command, &session.dir))?;
    let (plan, api) = (&cluster.session.plan, cluster.session.api()?);
    let Some(addon) = plan.addons.iter().find(|addon| addon.name == name) else {
        let names: Vec<&str> = plan.addons.iter().map(|addon| addon.name.as_str()).collect();
        let names = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
        return Err(
            OpError::usage(format!("cluster {} has no add-on {name:?}; it has {names}", plan.cluster)).reason(Reason::NotFound)
        );
    };
    cluster.check_machines(command, &cluster.machines.power().await?)?;
    let (vip, timeout, definitions) = (plan.network.vip, plan.timers.probe_deadline(), definitions(addon));
    let changes = retry_read(|| api.addon_changes(vip, addon, timeout)).await?;
    // Controllers may update the same objects.
    let attempt = || async {
        api.reset_addon(vip, addon, &definitions, timeout)
            .await
            .map_or_else(|error| Readiness::NotYet(error.to_string()), Readiness::Ready)
    };
    let left = "Some of its objects may have been reset.";
    let resetting = until("the API to accept the add-on", timeout * 2, Duration::from_secs(1), |_| (), attempt);
    or_interrupted(&cluster.stop, left, resetting)
        .await?
        .map_err(|error| OpError::failed(error).left(left).hint(format!("ktcw-vm verify -c {}", plan.cluster)))?;
    Ok(changes)
}

/// A kind of object that does not work without an add-on.
struct Need {
    addon: &'static str,
    kind: &'static str,
    list: &'static str,
    /// False if the object shows that the user's own software serves it.
    is_unmet: fn(&Value) -> bool,
}

const NEEDS: [Need; 4] = [
    Need {
        addon: "load-balancer",
        kind: "Service",
        list: "/api/v1/services?fieldSelector=spec.type%3DLoadBalancer",
        is_unmet: |service| {
            service["status"]["loadBalancer"]["ingress"].is_null() && service["spec"]["loadBalancerClass"].is_null()
        },
    },
    Need {
        addon: "network-policies",
        kind: "NetworkPolicy",
        list: "/apis/networking.k8s.io/v1/networkpolicies?limit=1",
        is_unmet: |_| true,
    },
    Need {
        addon: "metrics",
        kind: "HorizontalPodAutoscaler",
        list: "/apis/autoscaling/v2/horizontalpodautoscalers",
        is_unmet: |autoscaler| {
            elements(&autoscaler["spec"]["metrics"])
                .any(|metric| metric["type"] == "Resource" || metric["type"] == "ContainerResource")
                && !elements(&autoscaler["status"]["conditions"]).any(|condition| condition["reason"] == "ValidMetricFound")
        },
    },
    Need {
        addon: "ingress",
        kind: "Ingress",
        list: "/apis/networking.k8s.io/v1/ingresses",
        is_unmet: |ingress| {
            ingress["status"]["loadBalancer"]["ingress"].is_null() && ingress["spec"]["ingressClassName"].is_null()
        },
    },
];

pub(crate) fn elements(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// Something that the user should know, and the command that changes it.
pub struct Warning {
    pub summary: String,
    pub hint: String,
}

impl Need {
    fn warning(&self, list: &Value, cluster: &str) -> Option<Warning> {
        let Need { addon, kind, is_unmet, .. } = self;
        let object = elements(&list["items"]).find(|object| is_unmet(object))?;
        let [namespace, name] =
            ["namespace", "name"].map(|field| one_line(object["metadata"][field].as_str().unwrap_or_default()));
        Some(Warning {
            summary: format!("{kind} {namespace}/{name} needs the add-on {addon}"),
            hint: format!("ktcw-vm up -c {cluster} --addons {addon}"),
        })
    }
}

/// A warning for each missing add-on that an object needs. None if the API does not answer, which the callers report anyway.
pub async fn missing(api: &Api, plan: &Plan, timeout: Duration) -> Vec<Warning> {
    let absent = NEEDS.iter().filter(|need| !plan.spec.settings.has_addon(need.addon));
    // Most network plugins enforce policies themselves.
    let absent = absent.filter(|need| need.addon != "network-policies" || plan.spec.network.cni.is_built_in());
    let warnings = absent.map(|need| async move {
        need.warning(&api.get_json(plan.network.vip, need.list, timeout).await.ok()?, plan.cluster.as_str())
    });
    join_all(warnings).await.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_model::plan::{plan, samples};
    use serde_json::json;

    /// Fails if a manifest and its go.mod name different versions.
    #[test]
    fn workers_load_the_chosen_programs_that_their_node_image_lacks() {
        let mut all = samples::plan_with_all_addons();
        let mut only_storage = all.spec.clone();
        only_storage.settings.addons.retain(|addon| addon == "storage");
        assert_eq!(archives(&plan(&only_storage, &all.resolved)), []);
        assert_eq!(archives(&all).len(), ON_DEMAND.into_iter().flat_map(addons::programs).count());
        all.resolved.image.versions.addons =
            addons::PROGRAMS.map(|program| (program.binary.to_owned(), program.version())).into();
        assert_eq!(archives(&all), []);
    }

    #[test]
    fn an_object_that_other_software_serves_causes_no_warning() {
        let [service, policy, autoscaler, ingress] = &NEEDS;
        let cpu = json!({ "metrics": [{ "type": "Resource" }] });
        for (need, items, warns) in [
            (service, json!([{ "status": { "loadBalancer": {} } }]), true),
            (service, json!([{ "status": { "loadBalancer": { "ingress": [{}] } } }]), false),
            (ingress, json!([{}]), true),
            (ingress, json!([{ "spec": { "ingressClassName": "own" } }]), false),
            (policy, json!([{}]), true),
            (policy, json!([]), false),
            (autoscaler, json!([{ "spec": cpu }]), true),
            (autoscaler, json!([{ "spec": cpu, "status": { "conditions": [{ "reason": "ValidMetricFound" }] } }]), false),
            (autoscaler, json!([{ "spec": { "metrics": [{ "type": "External" }] } }]), false),
        ] {
            assert_eq!(need.warning(&json!({ "items": items }), "lab").is_some(), warns, "{items}");
        }
    }
}
