//! Checks the workers with a smoke-test pod (`witness`) on each: node and pod are Ready, logs and exec work, API servers reach
//! pods, and pods reach each other, a Service and its DNS name.

use super::hint;
use super::https::{BatchReply, Replies, Reply, body, read};
use super::report::{Finding, Group, HealthCheck, count, list};
use super::requests::{API, LOG, NAMESPACE, PAGE, WITNESS, WITNESS_NAME, apiservers_reach_pods, request_name};
use crate::https::exec::ExecResult;
use crate::observed::Observed;
use ktcw_adapters::kube::objects::{Condition, find_ready, is_workload_ready};
use ktcw_model::plan::{AddonPlan, NodePlan, Plan, Workload};
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::NodeName;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt;
use std::net::Ipv4Addr;

// These types have only the fields that the checks need. Unlike those of `k8s_openapi`, they refuse an answer that lacks one, so
// that a damaged reply cannot pass.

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
    state: ContainerState,
}

#[derive(Debug, Clone, Default, Deserialize)]
struct ContainerState {
    waiting: Option<StateDetails>,
    terminated: Option<StateDetails>,
}

#[derive(Debug, Clone, Deserialize)]
struct StateDetails {
    reason: Option<String>,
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
    /// The running smoke-test pods, by their worker.
    pub pods: BTreeMap<NodeName, Witness>,
    /// The cluster IP of their Service, if it could be read.
    pub service: Option<Ipv4Addr>,
}

/// What a smoke-test pod sends a request to. Each target answers with the name of a node.
enum Target<'a> {
    /// The smoke-test pod on another worker.
    PodOn(&'a NodeName),
    ServiceIp,
    ServiceName,
}

impl Target<'_> {
    /// The word that identifies the target in the output of the tests.
    fn key(&self) -> String {
        match self {
            Target::PodOn(worker) => worker.to_string(),
            Target::ServiceIp => "service".to_owned(),
            Target::ServiceName => "name".to_owned(),
        }
    }

    /// A pod must answer with the name of its own node. The Service may select the pod of any node.
    fn accepts(&self, answer: &str) -> bool {
        match self {
            Target::PodOn(worker) => worker.to_string() == answer,
            Target::ServiceIp | Target::ServiceName => NodeName::parse(answer).is_ok(),
        }
    }
}

impl fmt::Display for Target<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Target::PodOn(worker) => write!(f, "the pod on {worker}"),
            Target::ServiceIp => f.write_str("the Service IP"),
            Target::ServiceName => f.write_str(WITNESS_NAME),
        }
    }
}

impl Targets {
    /// The name and the URL of each target that the pod on `worker` must reach.
    pub(crate) fn urls_for(&self, worker: &NodeName) -> Vec<(String, String)> {
        let others = self.pods.iter().filter(|(other, _)| *other != worker);
        let mut all: Vec<_> =
            others.map(|(other, pod)| (Target::PodOn(other).key(), format!("http://{}:8080/", pod.ip))).collect();
        if let Some(ip) = self.service {
            all.push((Target::ServiceIp.key(), format!("http://{ip}/")));
        }
        all.push((Target::ServiceName.key(), format!("http://{WITNESS_NAME}/")));
        all
    }
}

/// Whether the API server answered all requests, so that more can be sent through it.
pub(super) fn is_usable(answer: &BatchReply) -> bool {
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

/// Reads the pods and the address of their Service from the first valid answer. Returns `None` without workers or without an answer.
pub(super) fn targets(plan: &Plan, api: &BTreeMap<NodeName, BatchReply>) -> Option<Targets> {
    plan.kubelets().next()?;
    plan.control_planes().find_map(|node| {
        let answer = api.get(&node.name)?.as_ref().ok()?;
        let pods: Items<Pod> = read(answer, "pods").ok()?;
        let service: Option<Service> = read(answer, "service").ok();
        let witnesses =
            plan.kubelets().filter_map(|worker| Some((worker.name.clone(), running_witness(&pods.items, &worker.name)?)));
        Some(Targets { pods: witnesses.collect(), service: service.map(|service| service.spec.cluster_ip) })
    })
}

fn running_witness(pods: &[Pod], worker: &NodeName) -> Option<Witness> {
    let pod = witness_on(pods, worker).filter(|pod| is_running(pod))?;
    Some(Witness { name: pod.metadata.name.clone(), ip: pod.status.pod_ip? })
}

/// The smoke-test pod on a node. Prefers one that is not being deleted.
fn witness_on<'a>(pods: &'a [Pod], worker: &NodeName) -> Option<&'a Pod> {
    let name = worker.to_string();
    let mut on_worker = pods.iter().filter(|pod| pod.spec.node_name.as_ref() == Some(&name));
    on_worker.clone().find(|pod| pod.metadata.deletion_timestamp.is_none()).or_else(|| on_worker.next())
}

fn is_running(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_none()
        && pod.status.phase == "Running"
        && find_ready(&pod.status.conditions).is_some_and(Condition::is_true)
}

/// Checks the Node and the smoke-test pod of each worker, then that there are no other Nodes, and finally the optional add-ons.
/// While all Nodes wait for a pod network of the user's own, a single passing check says so instead. Here, a worker is any node
/// with a kubelet, which can be a controller.
pub(crate) fn judge(plan: &Plan, seen: &Observed) -> Vec<HealthCheck> {
    let mut checks = Vec::new();
    let workers: Vec<&NodePlan> = plan.kubelets().collect();
    if workers.is_empty() {
        return checks;
    }
    let nodes = first_answer::<Items<Node>>(plan, seen, "nodes");
    if !plan.spec.network.cni.is_built_in()
        && nodes.as_ref().is_ok_and(|(_, nodes)| all_await_pod_network(&workers, &nodes.items))
    {
        let finding = Finding::pass("all Nodes wait for a pod network (--cni none), so pods and add-ons were not checked");
        let hint = Some(format!("install a CNI plugin for {}", plan.network.pod_cidr));
        return vec![HealthCheck { hint, ..finding.into_check(Group::Workers, "workers.cni", None) }];
    }
    let pods = first_answer::<Items<Pod>>(plan, seen, "pods");
    for worker in &workers {
        let name = Some(&worker.name);
        let finding = match &nodes {
            Ok((via, nodes)) => judge_node(worker, &nodes.items).evidence([format!("according to the API server on {via}")]),
            Err(why) => Finding::unknown(format!("could not list the nodes: {why}")),
        };
        let look = hint(plan, &format!("logs {} kubelet", worker.name));
        checks.push(finding.hint(look).into_check(Group::Workers, "workers.ready", name));
        let finding = match &pods {
            Ok((via, pods)) => {
                judge_witness(plan, worker, &pods.items).evidence([format!("according to the API server on {via}")])
            }
            Err(why) => Finding::unknown(format!("could not list the pods: {why}")),
        };
        let look = hint(plan, &format!("kubectl -n {NAMESPACE} describe pods -l app={WITNESS}"));
        checks.push(finding.hint(look).into_check(Group::Workers, "pods.witness", name));
        checks.extend(pod_checks(plan, worker, &workers, seen));
    }
    let finding = match &nodes {
        Ok((_, nodes)) => judge_node_list(&workers, &nodes.items),
        Err(why) => Finding::unknown(format!("could not list the nodes: {why}")),
    };
    checks.push(finding.hint(hint(plan, "kubectl get nodes -o wide")).into_check(Group::Workers, "workers.expected", None));
    for addon in plan.addons.iter().filter(|addon| ktcw_model::addons::optional().any(|optional| optional.name == addon.name)) {
        checks.push(judge_addon(plan, seen, addon).into_check(Group::Workers, format!("addon.{}", addon.name), None));
    }
    checks
}

fn is_planned(node: &Node, workers: &[&NodePlan]) -> bool {
    workers.iter().any(|worker| worker.name.to_string() == node.metadata.name)
}

fn lacks_network_plugin(node: &Node) -> bool {
    find_ready(&node.status.conditions).is_some_and(|ready| ready.message.contains("NetworkPluginNotReady"))
}

/// Whether exactly the planned Nodes exist, and each kubelet reports that it has no network plugin.
fn all_await_pod_network(workers: &[&NodePlan], nodes: &[Node]) -> bool {
    nodes.len() == workers.len() && nodes.iter().all(|node| is_planned(node, workers) && lacks_network_plugin(node))
}

/// Whether any API server has answered that the workload does not exist.
fn is_deleted(plan: &Plan, seen: &Observed, workload: &Workload) -> bool {
    let mut replies = plan.control_planes().filter_map(|node| seen.answers(&node.name, API).ok()?.get(&request_name(workload)));
    replies.any(Reply::is_not_found)
}

/// The workloads of an optional add-on must be ready. The user may delete them, unless the built-in pod network depends on them.
/// One deleted workload makes the check pass, whatever the state of the others.
fn judge_addon(plan: &Plan, seen: &Observed, addon: &AddonPlan) -> Finding {
    let mut ready = Vec::new();
    let mut waiting = Vec::new();
    let mut unknown = None;
    for workload in &addon.workloads {
        if is_deleted(plan, seen, workload) {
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

/// A worker must be registered and Ready, with its planned address.
fn judge_node(worker: &NodePlan, nodes: &[Node]) -> Finding {
    let name = worker.name.to_string();
    let Some(node) = nodes.iter().find(|node| node.metadata.name == name) else {
        return Finding::fail(format!("{name} is not registered in Kubernetes"));
    };
    let facts = node
        .status
        .conditions
        .iter()
        .map(|Condition { kind, status, reason, message }| format!("{kind}={status} {reason}: {}", one_line(message)));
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

/// Kubernetes may know no other Nodes than the planned ones.
fn judge_node_list(workers: &[&NodePlan], nodes: &[Node]) -> Finding {
    let unexpected: Vec<_> = nodes.iter().filter(|node| !is_planned(node, workers)).map(|node| &node.metadata.name).collect();
    let facts = nodes.iter().map(|node| node.metadata.name.clone());
    if unexpected.is_empty() {
        Finding::pass("no unexpected nodes").evidence(facts)
    } else {
        Finding::fail(format!("nodes that are not in the plan: {}", list(&unexpected))).evidence(facts)
    }
}

/// The smoke-test pod on a worker must be running, with an address in the worker's subnet if the pod network is the built-in one.
fn judge_witness(plan: &Plan, worker: &NodePlan, pods: &[Pod]) -> Finding {
    let Some(pod) = witness_on(pods, &worker.name) else {
        return Finding::fail(format!("no smoke-test pod ({WITNESS}) on {}", worker.name));
    };
    let name = &pod.metadata.name;
    let waiting = pod.status.container_statuses.iter().find_map(|status| {
        let reason = status.state.waiting.as_ref().or(status.state.terminated.as_ref())?.reason.as_ref()?;
        Some(format!(" ({reason}, {})", count(status.restart_count, "restart")))
    });
    if !is_running(pod) {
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

/// The result of one request from a smoke-test pod.
struct TestResult {
    /// The exit status of wget.
    exit: u32,
    output: String,
}

/// Parses a line of the form `@ TARGET EXIT OUTPUT`.
fn parse_test_result(line: &str) -> Option<(&str, TestResult)> {
    let mut words = line.strip_prefix("@ ")?.splitn(3, ' ');
    let target = words.next()?;
    let exit = words.next()?.parse().ok()?;
    Some((target, TestResult { exit, output: one_line(words.next().unwrap_or_default()) }))
}

/// The results of the network tests, by the key of their target. Other lines of the output are ignored.
fn test_results(ran: &ExecResult) -> BTreeMap<&str, TestResult> {
    ran.output.lines().filter_map(parse_test_result).collect()
}

/// The node on which the tests have run, as they report it under the key `self`.
fn node_of_tests(ran: &ExecResult) -> Option<String> {
    test_results(ran).remove("self").map(|result| result.output)
}

/// Checks a worker's smoke-test pod: its log, `exec`, the route from the API server, and what the pod reaches itself.
/// All of these are unknown if the worker has no such pod. `workers` are all nodes with a kubelet, including `worker`.
fn pod_checks(plan: &Plan, worker: &NodePlan, workers: &[&NodePlan], seen: &Observed) -> Vec<HealthCheck> {
    let pod = seen.pods.get(&worker.name).ok_or_else(|| "no running smoke-test pod: see pods.witness".to_owned());
    let pod_name = pod.as_ref().map_or(WITNESS, |pod| &pod.pod);
    let replies = pod.clone().and_then(|pod| pod.log.as_ref().map_err(Clone::clone));
    let ran = pod.clone().and_then(|pod| pod.exec.as_ref().map_err(Clone::clone));
    let kubectl = |arguments: &str| hint(plan, &format!("kubectl -n {NAMESPACE} {arguments}"));
    let reaches = |targets: &[Target]| ran.clone().map_or_else(Finding::unknown, |ran| check_targets(worker, ran, targets));

    let mut findings = Vec::new();
    let log = replies.clone().map_or_else(Finding::unknown, |replies| check_log(worker, replies));
    findings.push(("pods.logs", log.hint(kubectl(&format!("logs {pod_name}")))));
    let exec = ran.clone().map_or_else(Finding::unknown, |ran| check_exec(worker, ran));
    findings.push(("pods.exec", exec.hint(kubectl(&format!("exec {pod_name} -- hostname")))));
    if apiservers_reach_pods(plan) {
        let page = replies.map_or_else(Finding::unknown, |replies| check_page(worker, replies));
        let fetch = kubectl(&format!("get --raw /api/v1/namespaces/{NAMESPACE}/pods/{pod_name}:8080/proxy/"));
        findings.push(("pods.from-apiserver", page.hint(fetch)));
    }
    let other_pods: Vec<_> =
        workers.iter().filter(|other| other.name != worker.name).map(|other| Target::PodOn(&other.name)).collect();
    if !other_pods.is_empty() {
        findings.push(("pods.network", reaches(&other_pods).hint(kubectl("get pods -o wide"))));
    }
    findings.push(("pods.service", reaches(&[Target::ServiceIp]).hint(kubectl("get service,endpointslices"))));
    let list_dns_pods = hint(plan, "kubectl -n kube-system get pods -l k8s-app=kube-dns -o wide");
    findings.push(("pods.dns", reaches(&[Target::ServiceName]).hint(list_dns_pods)));

    let via = pod.ok().map(|pod| format!("via the API server on {}", pod.via));
    findings
        .into_iter()
        .map(|(id, finding)| finding.evidence(via.clone()).into_check(Group::Workers, id, Some(&worker.name)))
        .collect()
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

/// The tests must have run, and on the right node.
fn check_exec(worker: &NodePlan, ran: &ExecResult) -> Finding {
    let finding = match (node_of_tests(ran), &ran.exit) {
        (Some(node), _) if node == worker.name.to_string() => {
            return Finding::pass(format!("ran a command in the pod on {node}"));
        }
        (Some(node), _) => Finding::fail(format!("the command ran on {node:?}, expected {}", worker.name)),
        (None, Ok(0)) => Finding::unknown("the command succeeded without output"),
        (None, Ok(exit)) => Finding::fail(format!("the command exited with status {exit}")),
        (None, Err(why)) => Finding::fail(format!("could not run a command in the pod: {}", one_line(why))),
    };
    let output = one_line(&ran.output);
    finding.evidence((!output.is_empty()).then(|| format!("output: {output:?}")))
}

/// Each target must have given the right answer to the pod on `worker`. The results count only if the tests have run in that pod.
fn check_targets(worker: &NodePlan, ran: &ExecResult, targets: &[Target]) -> Finding {
    if node_of_tests(ran) != Some(worker.name.to_string()) {
        return Finding::unknown("exec into the pod failed: see pods.exec");
    }
    let results = test_results(ran);
    let mut wrong = Vec::new();
    let mut untested = Vec::new();
    let mut facts = Vec::new();
    for target in targets {
        match (results.get(target.key().as_str()), &ran.exit) {
            (None, Err(why)) => wrong.push(format!("{target} did not answer: {}", one_line(why))),
            (None, Ok(_)) => untested.push(format!("{target} was not tested")),
            (Some(TestResult { exit: 0, output }), _) if target.accepts(output) => facts.push(match target {
                Target::PodOn(_) => format!("{target} answered"),
                Target::ServiceIp | Target::ServiceName => format!("{target} answered (pod on {output})"),
            }),
            (Some(TestResult { exit: 0, output }), _) => wrong.push(format!("{target} gave a wrong answer: {output:?}")),
            (Some(TestResult { exit, output }), _) => {
                wrong.push(format!("{target} is unreachable: wget exited with status {exit}: {output}"))
            }
        }
    }

    let finding = match (wrong.split_first(), untested.first()) {
        (Some((first, others)), _) => Finding::fail_with_first(first, others),
        (None, Some(first)) => Finding::unknown(first.clone()),
        (None, None) => Finding::pass(list(&facts)),
    };
    finding.evidence(facts).evidence(wrong).evidence(untested)
}
