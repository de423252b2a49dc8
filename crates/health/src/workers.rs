//! Checks the workers with a smoke-test pod (`witness`) on each: node and pod are Ready, logs and exec work, API servers reach
//! pods, and pods reach each other, a Service and its DNS name.

use super::hint;
use super::https::{BatchReply, Replies, body, read};
use super::report::{Check, Finding, Group, count, list};
use super::requests::{API, LOG, NAMESPACE, PAGE, WITNESS, WITNESS_NAME, apiservers_reach_pods, request_name};
use crate::https::exec::ExecResult;
use crate::observed::Observed;
use ktcw_adapters::kube::objects::{Condition, find_ready, is_workload_ready};
use ktcw_model::plan::{AddonPlan, NodePlan, Plan};
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::NodeName;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;

#[derive(Deserialize)]
struct Items<T> {
    items: Vec<T>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Metadata {
    name: String,
    deletion_timestamp: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
struct Node {
    metadata: Metadata,
    #[serde(default)]
    status: NodeStatus,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct NodeStatus {
    conditions: Vec<Condition>,
    addresses: Vec<Address>,
}

#[derive(Debug, Clone, Deserialize)]
struct Address {
    #[serde(rename = "type")]
    kind: String,
    address: String,
}

#[derive(Debug, Clone, Deserialize)]
struct Pod {
    metadata: Metadata,
    spec: PodSpec,
    #[serde(default)]
    status: PodStatus,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct PodSpec {
    node_name: Option<String>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct PodStatus {
    phase: String,
    #[serde(rename = "podIP")]
    pod_ip: Option<Ipv4Addr>,
    conditions: Vec<Condition>,
    container_statuses: Vec<ContainerStatus>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ContainerStatus {
    restart_count: u32,
    state: BTreeMap<String, serde_json::Value>,
}

#[derive(Deserialize)]
struct Service {
    spec: ServiceSpec,
}

#[derive(Deserialize)]
struct ServiceSpec {
    #[serde(rename = "clusterIP")]
    cluster_ip: Ipv4Addr,
}

/// A running smoke-test pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Witness {
    pub name: String,
    pub ip: Ipv4Addr,
}

/// The pods that run the network tests, and what they must reach.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Targets {
    /// By worker.
    pub pods: BTreeMap<NodeName, Witness>,
    pub service: Option<Ipv4Addr>,
}

impl Targets {
    /// What the pod on `worker` must reach: (name, URL).
    pub(crate) fn urls_for(&self, worker: &NodeName) -> Vec<(String, String)> {
        let others = self.pods.iter().filter(|(other, _)| *other != worker);
        let mut all: Vec<_> = others.map(|(other, pod)| (other.to_string(), format!("http://{}:8080/", pod.ip))).collect();
        if let Some(ip) = self.service {
            all.push(("service".to_owned(), format!("http://{ip}/")));
        }
        all.push(("name".to_owned(), format!("http://{WITNESS_NAME}/")));
        all
    }
}

/// Whether the API server answered all requests, so that more can be sent through it.
pub(super) fn usable(answer: &BatchReply) -> bool {
    answer.as_ref().is_ok_and(|replies| replies.values().all(|reply| reply.answer.is_ok()))
}

/// The first valid answer of any control plane node, or the first error if there is none.
fn first_answer<T: DeserializeOwned>(plan: &Plan, seen: &Observed, name: &str) -> Result<(NodeName, T), String> {
    let mut reason = None;
    for node in plan.control_planes() {
        match seen.answers(&node.name, API).and_then(|replies| read(replies, name)) {
            Ok(value) => return Ok((node.name.clone(), value)),
            Err(why) => {
                reason.get_or_insert(format!("{}: {why}", node.name));
            }
        }
    }
    Err(reason.unwrap_or_else(|| "no control plane node was queried".to_owned()))
}

/// Pods and Service address from the first valid answer. `None`: there are no workers, or no API server answered.
pub(super) fn targets(plan: &Plan, api: &BTreeMap<NodeName, BatchReply>) -> Option<Targets> {
    plan.kubelets().next()?;
    plan.control_planes().find_map(|node| {
        let answer = api.get(&node.name)?.as_ref().ok()?;
        let pods: Items<Pod> = read(answer, "pods").ok()?;
        let service: Option<Service> = read(answer, "service").ok();
        let on = |worker: &NodePlan| {
            let pod = witness_on(&pods.items, &worker.name).filter(|pod| running(pod))?;
            Some((worker.name.clone(), Witness { name: pod.metadata.name.clone(), ip: pod.status.pod_ip? }))
        };
        let pods: BTreeMap<_, _> = plan.kubelets().filter_map(on).collect();
        Some(Targets { pods, service: service.map(|service| service.spec.cluster_ip) })
    })
}

/// The smoke-test pod on a node. Prefers one that is not being deleted.
fn witness_on<'a>(pods: &'a [Pod], worker: &NodeName) -> Option<&'a Pod> {
    let name = worker.to_string();
    let here = || pods.iter().filter(|pod| pod.spec.node_name.as_ref() == Some(&name));
    here().find(|pod| pod.metadata.deletion_timestamp.is_none()).or_else(|| here().next())
}

fn running(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_none()
        && pod.status.phase == "Running"
        && find_ready(&pod.status.conditions).is_some_and(Condition::is_true)
}

pub(crate) fn judge(plan: &Plan, seen: &Observed) -> Vec<Check> {
    let mut checks = Vec::new();
    let workers: Vec<&NodePlan> = plan.kubelets().collect();
    if workers.is_empty() {
        return checks;
    }
    let nodes = first_answer::<Items<Node>>(plan, seen, "nodes");
    if !plan.spec.network.cni.is_built_in() && nodes.as_ref().is_ok_and(|(_, nodes)| await_pod_network(&workers, &nodes.items)) {
        let finding = Finding::pass("all Nodes wait for a pod network (--cni none), so pods and add-ons were not checked");
        let hint = Some(format!("install a CNI plugin for {}", plan.network.pod_cidr));
        return vec![Check { hint, ..finding.into_check(Group::Workers, "workers.cni", None) }];
    }
    let pods = first_answer::<Items<Pod>>(plan, seen, "pods");
    for worker in &workers {
        let name = Some(&worker.name);
        let finding = match &nodes {
            Ok((via, nodes)) => ready(worker, &nodes.items).evidence([format!("according to the API server on {via}")]),
            Err(why) => Finding::unknown(format!("could not list the nodes: {why}")),
        };
        let look = hint(plan, &format!("logs {} kubelet", worker.name));
        checks.push(finding.hint(look).into_check(Group::Workers, "workers.ready", name));
        let finding = match &pods {
            Ok((via, pods)) => witness(plan, worker, &pods.items).evidence([format!("according to the API server on {via}")]),
            Err(why) => Finding::unknown(format!("could not list the pods: {why}")),
        };
        let look = hint(plan, &format!("kubectl -n {NAMESPACE} describe pods -l app={WITNESS}"));
        checks.push(finding.hint(look).into_check(Group::Workers, "pods.witness", name));
        checks.extend(pod_checks(plan, worker, &workers, seen));
    }
    let finding = match &nodes {
        Ok((_, nodes)) => unexpected_nodes(&workers, &nodes.items),
        Err(why) => Finding::unknown(format!("could not list the nodes: {why}")),
    };
    checks.push(finding.hint(hint(plan, "kubectl get nodes -o wide")).into_check(Group::Workers, "workers.expected", None));
    for own in plan.addons.iter().filter(|own| ktcw_model::addons::optional().any(|optional| optional.name == own.name)) {
        checks.push(addon(plan, seen, own).into_check(Group::Workers, format!("addon.{}", own.name), None));
    }
    checks
}

/// Whether exactly the planned Nodes exist, and each kubelet reports that it has no network plugin.
fn await_pod_network(planned: &[&NodePlan], nodes: &[Node]) -> bool {
    let is_planned = |node: &Node| planned.iter().any(|planned| planned.name.to_string() == node.metadata.name);
    let waits =
        |node: &Node| find_ready(&node.status.conditions).is_some_and(|ready| ready.message.contains("NetworkPluginNotReady"));
    nodes.len() == planned.len() && nodes.iter().all(|node| is_planned(node) && waits(node))
}

/// Whether the workloads of an optional add-on are ready.
fn addon(plan: &Plan, seen: &Observed, addon: &AddonPlan) -> Finding {
    let (mut ready, mut waiting, mut unknown) = (Vec::new(), Vec::new(), None);
    for workload in &addon.workloads {
        let mut replies =
            plan.control_planes().filter_map(|node| seen.answers(&node.name, API).ok()?.get(&request_name(workload)));
        if replies.any(|reply| matches!(reply.answer, Ok((404, _)))) {
            if addon.name == "network-policies" && plan.spec.network.cni.is_built_in() {
                let finding = Finding::fail("its DaemonSet was deleted; after a boot, pods get no connections without it");
                return finding.hint(hint(plan, "addon reset network-policies"));
            }
            return Finding::pass(format!("{} was deleted", workload.name));
        }
        match first_answer::<Value>(plan, seen, &request_name(workload)) {
            Ok((_, object)) if is_workload_ready(workload, &object, plan.kubelets().count() as u64) => ready.push(&workload.name),
            Ok(_) => waiting.push(&workload.name),
            Err(why) => unknown = Some(format!("could not read the state of {}: {why}", workload.name)),
        }
    }
    let finding = match (waiting.as_slice(), unknown) {
        ([], None) => Finding::pass(format!("ready: {}", list(&ready))),
        ([], Some(why)) => Finding::unknown(why),
        (names, _) => Finding::fail(format!("not ready: {}", list(names))),
    };
    let namespace = addon.workloads.first().map_or("default", |workload| &workload.namespace);
    finding.hint(hint(plan, &format!("kubectl -n {namespace} describe pods")))
}

fn ready(worker: &NodePlan, nodes: &[Node]) -> Finding {
    let name = worker.name.to_string();
    let Some(node) = nodes.iter().find(|node| node.metadata.name == name) else {
        return Finding::fail(format!("{name} is not registered in Kubernetes"));
    };
    let facts = node.status.conditions.iter().map(|c| format!("{}={} {}: {}", c.kind, c.status, c.reason, one_line(&c.message)));
    let internal =
        node.status.addresses.iter().find(|address| address.kind == "InternalIP").map(|address| address.address.as_str());
    let finding = match find_ready(&node.status.conditions) {
        None => Finding::unknown("the node has no Ready condition"),
        Some(ready) if !ready.is_true() => {
            Finding::fail(format!("not Ready ({}): {} {}", ready.status, ready.reason, ready.message))
        }
        Some(_) if internal != Some(worker.ip.to_string().as_str()) => {
            Finding::fail(format!("Ready, but its address is {}, expected {}", internal.unwrap_or("unknown"), worker.ip))
        }
        Some(_) => Finding::pass(format!("Ready at {}", worker.ip)),
    };
    finding.evidence(facts)
}

fn unexpected_nodes(workers: &[&NodePlan], nodes: &[Node]) -> Finding {
    let known = |name: &str| workers.iter().any(|worker| worker.name.to_string() == name);
    let unexpected: Vec<_> = nodes.iter().map(|node| &node.metadata.name).filter(|name| !known(name)).collect();
    let facts = nodes.iter().map(|node| node.metadata.name.clone());
    if unexpected.is_empty() {
        Finding::pass("no unexpected nodes").evidence(facts)
    } else {
        Finding::fail(format!("nodes that are not in the plan: {}", list(&unexpected))).evidence(facts)
    }
}

fn witness(plan: &Plan, worker: &NodePlan, pods: &[Pod]) -> Finding {
    let Some(pod) = witness_on(pods, &worker.name) else {
        return Finding::fail(format!("no smoke-test pod ({WITNESS}) on {}", worker.name));
    };
    let name = &pod.metadata.name;
    let waiting = pod.status.container_statuses.iter().find_map(|status| {
        let reason = status.state.get("waiting").or_else(|| status.state.get("terminated"))?.get("reason")?.as_str()?;
        Some(format!(" ({reason}, {})", count(status.restart_count, "restart")))
    });
    if !running(pod) {
        let phase = if pod.metadata.deletion_timestamp.is_some() { "Terminating" } else { &pod.status.phase };
        return Finding::fail(format!("pod {name} is not ready: {phase}{}", waiting.unwrap_or_default()));
    }
    match (pod.status.pod_ip, worker.pod_subnet.filter(|_| plan.spec.network.cni.is_built_in())) {
        (None, _) => Finding::fail(format!("pod {name} has no IP address")),
        (Some(ip), Some(subnet)) if !subnet.contains(&ip) => {
            Finding::fail(format!("pod {name} has IP address {ip}, which is not in {subnet}"))
        }
        (Some(ip), _) => Finding::pass(format!("pod {name} is running at {ip}")),
    }
}

/// Results of the network tests in a pod, by target: wget's exit status and output.
type TestResults = BTreeMap<String, (u32, String)>;

/// Parses the result lines, which start with `@`, and ignores all others.
fn test_results(ran: &ExecResult) -> TestResults {
    let line = |line: &str| {
        let mut words = line.strip_prefix("@ ")?.splitn(3, ' ');
        let (name, exit) = (words.next()?.to_owned(), words.next()?.parse().ok()?);
        Some((name, (exit, one_line(words.next().unwrap_or_default()))))
    };
    ran.output.lines().filter_map(line).collect()
}

/// The checks that run in a worker's smoke-test pod.
fn pod_checks(plan: &Plan, worker: &NodePlan, workers: &[&NodePlan], seen: &Observed) -> Vec<Check> {
    let name = Some(&worker.name);
    let pod = seen.pods.get(&worker.name);
    let no_pod = || "no running smoke-test pod: see pods.witness".to_owned();
    let pod_name = pod.map_or(WITNESS, |pod| &pod.pod);
    let via = pod.map_or_else(String::new, |pod| format!("via the API server on {}", pod.via));
    let look = |verb: &str| hint(plan, &format!("kubectl -n {NAMESPACE} {verb}"));
    let log = pod.ok_or_else(no_pod).and_then(|pod| pod.log.as_ref().map_err(Clone::clone));
    let page = log.clone().map_or_else(Finding::unknown, |replies| check_page(worker, replies));
    let log = log.map_or_else(Finding::unknown, |replies| check_log(worker, replies));
    let ran = pod.ok_or_else(no_pod).and_then(|pod| pod.exec.as_ref().map_err(Clone::clone));
    let exec = ran.clone().map_or_else(Finding::unknown, |ran| check_exec(worker, ran));
    // The results count only if the command ran, and in the right pod.
    let results = ran.and_then(|ran| match test_results(ran) {
        results if results.get("self").is_some_and(|(_, node)| *node == worker.name.to_string()) => Ok((ran, results)),
        _ => Err("exec into the pod failed: see pods.exec".to_owned()),
    });
    let reached = |wanted: Vec<(String, Option<String>)>| match &results {
        Ok((ran, results)) => check_targets(ran, results, wanted),
        Err(why) => Finding::unknown(why.clone()),
    };
    let mut checks = Vec::new();
    let mut file = |finding: Finding, look: String, id: &str| {
        let via = Some(via.clone()).filter(|via| !via.is_empty());
        checks.push(finding.evidence(via).hint(look).into_check(Group::Workers, id, name));
    };
    file(log, look(&format!("logs {pod_name}")), "pods.logs");
    file(exec, look(&format!("exec {pod_name} -- hostname")), "pods.exec");
    if apiservers_reach_pods(plan) {
        file(page, look(&format!("get --raw /api/v1/namespaces/{NAMESPACE}/pods/{pod_name}:8080/proxy/")), "pods.from-apiserver");
    }
    let others: Vec<_> = workers.iter().filter(|other| other.name != worker.name).map(|other| other.name.to_string()).collect();
    if !others.is_empty() {
        let wanted = others.into_iter().map(|other| (other.clone(), Some(other))).collect();
        file(reached(wanted), look("get pods -o wide"), "pods.network");
    }
    file(reached(vec![("service".to_owned(), None)]), look("get service,endpointslices"), "pods.service");
    let look = hint(plan, "kubectl -n kube-system get pods -l k8s-app=kube-dns -o wide");
    file(reached(vec![("name".to_owned(), None)]), look, "pods.dns");
    checks
}

fn check_log(worker: &NodePlan, replies: &Replies) -> Finding {
    let wanted = format!("witness on {} ready", worker.name);
    match body(replies, LOG) {
        Err(why) => Finding::fail(format!("could not read the pod log: {why}")),
        Ok(body) if body.lines().any(|line| line == wanted) => Finding::pass(format!("the pod log contains {wanted:?}")),
        Ok(body) => Finding::fail(format!("the pod log does not contain {wanted:?}"))
            .evidence([format!("the log starts with {:?}", one_line(body))]),
    }
}

fn check_page(worker: &NodePlan, replies: &Replies) -> Finding {
    match body(replies, PAGE) {
        Ok(page) if page.trim() == worker.name.to_string() => Finding::pass("the API server reaches the pod"),
        Ok(page) => Finding::fail(format!("the API server got a wrong answer from the pod: {:?}", one_line(page))),
        Err(why) => Finding::fail(format!("the API server does not reach the pod, so webhooks cannot work: {why}")),
    }
}

fn check_exec(worker: &NodePlan, ran: &ExecResult) -> Finding {
    let output = Some(one_line(&ran.output)).filter(|output| !output.is_empty()).map(|output| format!("output: {output:?}"));
    match (test_results(ran).get("self"), &ran.exit) {
        (Some((_, node)), _) if *node == worker.name.to_string() => {
            return Finding::pass(format!("ran a command in the pod on {node}"));
        }
        (Some((_, node)), _) => Finding::fail(format!("the command ran on {node:?}, expected {}", worker.name)),
        (None, Ok(0)) => Finding::unknown("the command succeeded without output"),
        (None, Ok(exit)) => Finding::fail(format!("the command exited with status {exit}")),
        (None, Err(why)) => Finding::fail(format!("could not run a command in the pod: {}", one_line(why))),
    }
    .evidence(output)
}

/// A target of `Targets::urls_for`, as shown to the user.
fn target_name(target: &str) -> String {
    match target {
        "service" => "the Service IP".to_owned(),
        "name" => WITNESS_NAME.to_owned(),
        worker => format!("the pod on {worker}"),
    }
}

/// Checks that each target answered with the expected node name, or with any node name if none is given (a Service selects one).
fn check_targets(ran: &ExecResult, results: &TestResults, wanted: Vec<(String, Option<String>)>) -> Finding {
    let mut wrong = Vec::new();
    let mut untested = Vec::new();
    let mut facts = Vec::new();
    for (target, expected) in &wanted {
        let name = target_name(target);
        match (results.get(target), &ran.exit) {
            (None, Err(why)) => wrong.push(format!("{name} did not answer: {}", one_line(why))),
            (None, Ok(_)) => untested.push(format!("{name} was not tested")),
            (Some((0, node)), _) if expected.as_ref().map_or(NodeName::parse(node).is_ok(), |expected| expected == node) => {
                facts.push(match expected {
                    Some(_) => format!("{name} answered"),
                    None => format!("{name} answered (pod on {node})"),
                });
            }
            (Some((0, answer)), _) => wrong.push(format!("{name} gave a wrong answer: {answer:?}")),
            (Some((exit, output)), _) => wrong.push(format!("{name} is unreachable: wget exited with status {exit}: {output}")),
        }
    }
    match (wrong.as_slice(), untested.as_slice()) {
        ([], []) => Finding::pass(list(&facts)),
        ([], [first, ..]) => Finding::unknown(first.clone()),
        ([only], _) => Finding::fail(only.clone()),
        ([first, rest @ ..], _) => Finding::fail(format!("{first} (and {} more)", rest.len())),
    }
    .evidence(facts)
    .evidence(wrong)
    .evidence(untested)
}
