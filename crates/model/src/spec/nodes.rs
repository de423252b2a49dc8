//! Which nodes are Nodes in Kubernetes, and their labels and taints.

use super::{ClusterSpec, Component, NodeName, Problem, Role};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The key of the label and the taint that kubeadm gives to control plane nodes.
pub const CONTROL_PLANE_ROLE: &str = "node-role.kubernetes.io/control-plane";

const ZONE: &str = "topology.kubernetes.io/zone";

/// Labels and taints of one node, or of a group of nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct NodeSettings {
    /// Added to the labels of the node's group.
    pub(crate) labels: BTreeMap<String, String>,
    /// Each is `KEY[=VALUE]:EFFECT`. They replace the taints of the node's group.
    #[schemars(with = "Vec<String>")]
    pub(crate) taints: Option<Vec<String>>,
}

/// A taint in the form that the API uses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Taint {
    /// The taint's key. It has the syntax of a label's key, such as `example.org/gpu`.
    pub key: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) value: String,
    /// `NoSchedule`, `PreferNoSchedule` or `NoExecute`.
    pub effect: String,
}

impl Taint {
    /// Whether it keeps away every pod that does not tolerate it.
    pub fn repels(&self) -> bool {
        self.effect != "PreferNoSchedule"
    }

    /// Whether one of `others` has the same key and effect. The API refuses two such taints on a Node.
    fn conflicts_with(&self, others: &[Taint]) -> bool {
        others.iter().any(|other| other.key == self.key && other.effect == self.effect)
    }

    /// Parses `KEY[=VALUE]:EFFECT`, as `kubectl taint` does.
    pub(crate) fn parse(text: &str) -> Option<Taint> {
        let (label, effect) = text.split_once(':')?;
        let (key, value) = label.split_once('=').unwrap_or((label, ""));
        let is_valid = is_label(key, value) && ["NoSchedule", "PreferNoSchedule", "NoExecute"].contains(&effect);
        is_valid.then(|| Taint { key: key.to_owned(), value: value.to_owned(), effect: effect.to_owned() })
    }
}

/// Whether a key and a value form a valid label. Source: "Syntax and character set" in Kubernetes' documentation of labels.
fn is_label(key: &str, value: &str) -> bool {
    let is_valid_key = match key.split_once('/') {
        Some((domain, name)) => is_domain(domain) && is_label_name(name),
        None => is_label_name(key),
    };
    is_valid_key && (value.is_empty() || is_label_name(value))
}

fn is_label_name(name: &str) -> bool {
    is_word(name, &['-', '_', '.'])
}

fn is_domain(domain: &str) -> bool {
    domain.len() <= 253 && domain == domain.to_lowercase() && domain.split('.').all(|part| is_word(part, &['-']))
}

/// Whether `word` has 1 to 63 letters, digits and characters of `punctuation`, and no punctuation at either end.
fn is_word(word: &str, punctuation: &[char]) -> bool {
    let has_only_allowed = word.chars().all(|c| c.is_ascii_alphanumeric() || punctuation.contains(&c));
    (1..=63).contains(&word.len()) && has_only_allowed && word.trim_matches(punctuation) == word
}

impl NodeSettings {
    /// A message for each invalid label, and for each taint that is invalid or repeated.
    fn problems(&self) -> Vec<String> {
        let mut messages = Vec::new();
        for (key, value) in self.labels.iter().filter(|(key, value)| !is_label(key, value)) {
            messages
                .push(format!("{key:?} = {value:?} is not a valid label; accepted: for example \"example.org/disk\" = \"ssd\""));
        }
        let mut taints: Vec<Taint> = Vec::new();
        for text in self.taints.iter().flatten() {
            match Taint::parse(text) {
                None => messages.push(format!(
                    "{text:?} is not a taint; accepted: KEY[=VALUE]:EFFECT, with NoSchedule, PreferNoSchedule or NoExecute"
                )),
                Some(taint) if taint.conflicts_with(&taints) => {
                    messages.push(format!("{text:?} has the same key and effect as another taint"))
                }
                Some(taint) => taints.push(taint),
            }
        }
        messages
    }
}

impl ClusterSpec {
    /// The nodes that run a kubelet, controllers first.
    pub fn kubelet_nodes(&self) -> Vec<NodeName> {
        let controllers = self.controllers().into_iter().filter(|node| self.runs(node, Component::Kubelet));
        controllers.chain(self.nodes_of(Role::Worker)).collect()
    }

    /// Whether a node runs a component. API servers need kube-proxy to reach a ClusterIP.
    pub fn runs(&self, node: &NodeName, component: Component) -> bool {
        let is_leaving_control_plane =
            self.membership.leaving.iter().any(|leaving| leaving.node == *node && leaving.control_plane);
        let worker = node.role() == Role::Worker;
        let control_plane = is_leaving_control_plane || self.control_plane_nodes().contains(node);
        match component {
            Component::Etcd => !worker,
            Component::Apiserver | Component::ControllerManager | Component::Scheduler => control_plane,
            Component::Kubelet => worker || (control_plane && self.settings.controller_kubelet),
            Component::KubeProxy => worker || control_plane,
        }
    }

    /// The settings that apply to a node, the most specific last.
    fn node_settings(&self, node: &NodeName) -> impl Iterator<Item = &NodeSettings> {
        [format!("{}s", node.role().as_str()), node.to_string()].into_iter().filter_map(|name| self.settings.nodes.get(&name))
    }

    /// The items of a kubelet's argument that is a list.
    /// A kubelet reads its labels and taints only when it registers, so `up` sets them too.
    fn kubelet_list(&self, name: &str) -> impl Iterator<Item = &str> {
        self.settings.arg(Component::Kubelet, name).into_iter().flat_map(|list| list.split(',')).map(str::trim)
    }

    /// The labels of a node: our defaults, overridden by the kubelet's `--node-labels`, the node's group and the node's own
    /// settings.
    ///
    /// On a single computer, each node is a zone of its own: it can fail alone, and pods that must spread over zones can be
    /// scheduled.
    pub fn labels_of(&self, node: &NodeName) -> BTreeMap<String, String> {
        let mut labels = BTreeMap::new();
        if node.role() == Role::Controller {
            labels.insert(CONTROL_PLANE_ROLE.to_owned(), String::new());
        }
        // An empty zone without room for pods would stop a hard spread over zones.
        let runs_pods = node.role() == Role::Worker || self.taints_of(node).is_empty();
        if self.placement.is_none() && runs_pods {
            labels.insert(ZONE.to_owned(), node.to_string());
        }
        for (key, value) in self.kubelet_list("node-labels").filter_map(|label| label.split_once('=')) {
            labels.insert(key.to_owned(), value.to_owned());
        }
        for settings in self.node_settings(node) {
            labels.extend(settings.labels.clone());
        }
        labels
    }

    /// The taints configured for the node, or else for its group, or else kubeadm's taint for a controller.
    /// The taints in the kubelet's `--register-with-taints` are added.
    pub fn taints_of(&self, node: &NodeName) -> Vec<Taint> {
        let default = Vec::from_iter((node.role() == Role::Controller).then(|| format!("{CONTROL_PLANE_ROLE}:NoSchedule")));
        let chosen = self.node_settings(node).filter_map(|settings| settings.taints.as_ref()).last();
        let all = chosen.unwrap_or(&default).iter().map(String::as_str).chain(self.kubelet_list("register-with-taints"));
        let mut taints: Vec<Taint> = Vec::new();
        for taint in all.filter_map(Taint::parse) {
            if !taint.conflicts_with(&taints) {
                taints.push(taint);
            }
        }
        taints
    }

    /// Whether the pods of `node` can move to `other`, as far as the configured taints show.
    pub fn can_take_over(&self, other: &NodeName, node: &NodeName) -> bool {
        let tolerated = self.taints_of(node);
        other != node && self.taints_of(other).iter().all(|taint| taint.effect == "PreferNoSchedule" || tolerated.contains(taint))
    }

    /// What is wrong in the table `nodes`.
    pub(super) fn node_problems(&self) -> Vec<Problem> {
        let mut known: Vec<String> = self.kubelet_nodes().iter().map(ToString::to_string).collect();
        known.extend(self.settings.controller_kubelet.then(|| "controllers".to_owned()));
        known.push("workers".to_owned());
        let mut messages = Vec::new();
        for (name, settings) in &self.settings.nodes {
            if name.starts_with("controller") && !self.settings.controller_kubelet {
                messages.push(format!("{name:?} needs controller-kubelet = true; without a kubelet, a controller is not a Node"));
            } else if !known.contains(name) {
                messages.push(format!("there is no Node {name:?}; accepted: {}", known.join(", ")));
            }
            messages.extend(settings.problems());
        }
        messages.into_iter().map(|message| Problem { field: "nodes", message }).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{parse_config, validate};

    #[test]
    fn a_node_adds_to_the_labels_of_its_group_and_replaces_its_taints() {
        let config = "controller-kubelet = true
            nodes.workers = { labels = { a = '1', b = '1' }, taints = ['a=1:NoExecute'] }
            nodes.worker-0.labels.b = '2'
            nodes.controller-0.taints = []";
        let spec = validate(&parse_config(config).0).unwrap();
        assert!(spec.labels_of(&NodeName::worker(0)).values().eq(["1", "2", "worker-0"]));
        assert!(spec.labels_of(&NodeName::controller(0)).keys().eq([CONTROL_PLANE_ROLE, ZONE]));
        let keys = |node: &NodeName| spec.taints_of(node).into_iter().map(|taint| taint.key).collect::<String>();
        assert!(spec.kubelet_nodes().iter().map(keys).eq(["", CONTROL_PLANE_ROLE, CONTROL_PLANE_ROLE, "a", "a"]));
        let takes_over = |other: &NodeName| spec.can_take_over(other, &NodeName::controller(1));
        assert!(spec.kubelet_nodes().iter().map(takes_over).eq([true, false, true, false, false]));
    }

    #[test]
    fn what_a_kubelet_reads_only_when_it_registers_reaches_existing_nodes() {
        let config = "nodes.workers = { labels = { b = 'own' }, taints = ['t=own:NoSchedule'] }
            kubelet.args = { node-labels = 'a=1,b=1,topology.kubernetes.io/zone=z', register-with-taints = 't=1:NoSchedule,u:NoExecute' }";
        let spec = validate(&parse_config(config).0).unwrap();
        let worker = NodeName::worker(0);
        assert!(spec.labels_of(&worker).values().eq(["1", "own", "z"]));
        assert!(spec.taints_of(&worker).iter().map(|taint| format!("{}={}", taint.key, taint.value)).eq(["t=own", "u="]));
    }

    #[test]
    fn what_the_api_would_refuse_is_refused_first() {
        for setting in [
            "controllers = {}",
            "worker-2 = {}",
            "workers.labels.a = 'b c'",
            "workers.labels.'A/b' = ''",
            "workers.labels.a- = ''",
            "workers.taints = ['a']",
            "workers.taints = ['a:Never']",
            "workers.taints = ['a:NoSchedule', 'a=b:NoSchedule']",
        ] {
            let problems = validate(&parse_config(&format!("nodes.{setting}")).0).expect_err(setting);
            assert!(matches!(problems[..], [Problem { field: "nodes", .. }]), "{setting}");
        }
    }
}
