//! Warns about the application's NetworkPolicies: they may have no effect, or block the connections that come from a node.

use ipnet::Ipv4Net;
use k8s_openapi::api::networking::v1::{NetworkPolicy, NetworkPolicyIngressRule, NetworkPolicyPeer, NetworkPolicyPort};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use ktcw_engine::observe::addon_warnings::Warning;
use ktcw_model::plan::Plan;
use ktcw_model::sanitize::one_line;

/// Whether NetworkPolicies have any effect in this cluster. Most network plugins enforce them themselves.
pub(super) fn enforces_policies(plan: &Plan) -> bool {
    !plan.spec.network.cni.is_built_in() || plan.spec.settings.has_addon("network-policies")
}

/// Names the first policy that has no effect, or that can block the probes and the client.
pub(super) fn policy_warning(plan: &Plan, policies: &[NetworkPolicy]) -> Option<Warning> {
    if !enforces_policies(plan) {
        let name = name_of(policies.first()?);
        return Some(Warning {
            summary: format!("NetworkPolicy {name} has no effect in this cluster, so the drill does not test it"),
            hint: format!("to enforce it: ktcw-vm up -c {} --addons network-policies", plan.cluster),
        });
    }
    let subnet = plan.network.subnet;
    let isolating: Vec<&NetworkPolicy> = policies.iter().filter(|policy| limits_ingress(policy)).collect();
    let name = name_of(isolating.iter().find(|policy| !is_open_to_nodes(policy, &isolating, subnet))?);
    Some(Warning {
        summary: format!("NetworkPolicy {name} can block the probes and the client, because they connect from a node"),
        hint: format!("if they fail, add a policy for its pods with: ingress: [{{from: [{{ipBlock: {{cidr: {subnet}}}}}]}}]"),
    })
}

fn name_of(policy: &NetworkPolicy) -> String {
    one_line(policy.metadata.name.as_deref().unwrap_or_default())
}

fn limits_ingress(policy: &NetworkPolicy) -> bool {
    policy.spec.iter().flat_map(|spec| spec.policy_types.iter().flatten()).any(|direction| direction == "Ingress")
}

/// Whether the nodes reach the policy's pods on every port that anyone may reach. Policies add up, so the rules of all `isolating`
/// policies for the same pods count.
fn is_open_to_nodes(policy: &NetworkPolicy, isolating: &[&NetworkPolicy], subnet: Ipv4Net) -> bool {
    let specs = isolating.iter().filter(|other| covers(other, policy)).flat_map(|other| &other.spec);
    let rules = specs.flat_map(|spec| spec.ingress.iter().flatten());
    let (open, restricted): (Vec<_>, Vec<_>) = rules.partition(|rule| admits_nodes(rule, subnet));
    if open.is_empty() {
        return false;
    }
    if open.iter().any(|rule| ports(rule).is_empty()) {
        return true;
    }
    // Charts often open only the port of their metrics to everyone.
    let open_ports: Vec<&NetworkPolicyPort> = open.iter().flat_map(|rule| ports(rule)).collect();
    restricted.iter().all(|rule| !ports(rule).is_empty() && ports(rule).iter().all(|port| open_ports.contains(&port)))
}

/// Whether `other` selects all pods, or selects them exactly as `policy` does.
fn covers(other: &NetworkPolicy, policy: &NetworkPolicy) -> bool {
    pod_selector(other).is_none_or(|selector| *selector == LabelSelector::default() || Some(selector) == pod_selector(policy))
}

fn pod_selector(policy: &NetworkPolicy) -> Option<&LabelSelector> {
    policy.spec.as_ref()?.pod_selector.as_ref()
}

/// A rule without any peer admits everyone.
fn admits_nodes(rule: &NetworkPolicyIngressRule, subnet: Ipv4Net) -> bool {
    let peers = rule.from.as_deref().unwrap_or_default();
    peers.is_empty() || peers.iter().filter_map(network_of).any(|network| network.contains(&subnet))
}

fn network_of(peer: &NetworkPolicyPeer) -> Option<Ipv4Net> {
    peer.ip_block.as_ref()?.cidr.parse().ok()
}

/// The ports that a rule applies to. An empty list means all ports.
fn ports(rule: &NetworkPolicyIngressRule) -> &[NetworkPolicyPort] {
    rule.ports.as_deref().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_model::plan::samples;
    use serde_json::{Value, json};

    /// The warning about one policy for each of these ingress rules, in a cluster with these add-ons.
    fn warning(addons: &[&str], rules: &[&Value]) -> Option<String> {
        let mut plan = samples::plan("lab", 1, 1, samples::kvm());
        plan.spec.settings.addons = addons.iter().map(ToString::to_string).collect();
        let policies =
            rules.iter().map(|rule| json!({ "spec": { "podSelector": {}, "policyTypes": ["Ingress"], "ingress": [rule] } }));
        let policies: Vec<NetworkPolicy> = serde_json::from_value(policies.collect()).expect("policies");
        policy_warning(&plan, &policies).map(|warning| warning.summary)
    }

    fn for_pods() -> Value {
        json!({ "from": [{ "podSelector": {} }] })
    }

    fn for_nodes() -> Value {
        json!({ "from": [{ "ipBlock": { "cidr": "0.0.0.0/0" } }] })
    }

    const ENFORCED: &[&str] = &["network-policies"];

    #[test]
    fn a_policy_is_named_if_it_has_no_effect() {
        assert_eq!(warning(&[], &[]), None);
        assert!(warning(&[], &[&for_nodes()]).is_some_and(|text| text.contains("no effect")));
    }

    #[test]
    fn a_policy_is_named_if_no_rule_admits_the_nodes() {
        assert!(warning(ENFORCED, &[&for_pods()]).is_some_and(|text| text.contains("block")));
        assert_eq!(warning(ENFORCED, &[&for_pods(), &for_nodes()]), None);
        assert_eq!(warning(ENFORCED, &[&json!({ "from": null })]), None);
    }

    #[test]
    fn an_open_port_for_metrics_does_not_open_the_other_ports() {
        let for_metrics = json!({ "from": null, "ports": [{ "port": 9121 }] });
        assert_eq!(warning(ENFORCED, &[&for_metrics]), None);
        assert!(warning(ENFORCED, &[&for_metrics, &for_pods()]).is_some());
    }
}
