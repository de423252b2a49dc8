//! Tells the user's programs which Services and pods the application has. No I/O.

use super::pods::{container_specs, owner};
use super::scope::Scope;
use crate::network::names::{DOMAIN, Key, Names, alias, cluster_ip, pod_ip, tcp_ports};
use k8s_openapi::api::core::v1::{Pod, Service, ServicePort};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use ktcw_adapters::kube::objects::{has_ended, is_serving};
use serde_json::{Value, json};

/// A TCP port, and its name if it has one.
type Port<'a> = (i32, Option<&'a str>);

fn services<'a>(names: &'a Names, scope: &Scope) -> impl Iterator<Item = (&'a Key, &'a Service)> {
    // With KUBERNETES_SERVICE_HOST, client libraries would look for a pod's token.
    names.services.iter().filter(|((namespace, name), _)| scope.namespaces.contains(namespace) && name != "kubernetes")
}

fn pods<'a>(names: &'a Names, scope: &Scope) -> impl Iterator<Item = (&'a Key, &'a Pod)> {
    names
        .pods
        .iter()
        .filter(|((namespace, _), pod)| scope.namespaces.contains(namespace) && owner(pod).is_some() && !has_ended(pod))
}

/// The port on the pods that a Service's port leads to. Returns `None` if the Service gives only its name.
fn target_number(port: &ServicePort) -> Option<i32> {
    match port.target_port {
        Some(IntOrString::Int(number)) => Some(number),
        Some(IntOrString::String(_)) => None,
        None => Some(port.port),
    }
}

/// The ports that clients of a Service must use. Nothing translates the ports of a headless Service, so its clients need those of
/// the pods.
fn service_ports<'a>(names: &Names, service: &'a Service) -> Vec<Port<'a>> {
    let is_headless = cluster_ip(service).is_none() && alias(service).is_none();
    let mut ports = Vec::new();
    for port in tcp_ports(service) {
        let number = if is_headless { port_of_pods(names, service, port).unwrap_or(port.port) } else { port.port };
        ports.push((number, port.name.as_deref()));
    }
    ports
}

/// The port on the pods according to the Service's endpoints, or else according to its specification.
fn port_of_pods(names: &Names, service: &Service, port: &ServicePort) -> Option<i32> {
    let listed = names.ready_endpoints(service, 0).iter().find_map(|endpoint| endpoint.address(port));
    listed.map(|address| address.port().into()).or(target_number(port))
}

fn selects(service: &Service, pod: &Pod) -> bool {
    let has_label =
        |(key, value): (&String, &String)| pod.metadata.labels.as_ref().and_then(|labels| labels.get(key)) == Some(value);
    let selector = service.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    service.metadata.namespace == pod.metadata.namespace
        && selector.is_some_and(|terms| !terms.is_empty() && terms.iter().all(has_label))
}

/// The ports that the pod declares, and then those that only its Services name.
fn pod_ports<'a>(names: &'a Names, pod: &'a Pod) -> Vec<Port<'a>> {
    let declared = container_specs(pod).flat_map(|container| container.ports.iter().flatten());
    let declared = declared.filter(|port| port.protocol.as_deref().is_none_or(|protocol| protocol == "TCP"));
    let mut ports: Vec<Port> = declared.map(|port| (port.container_port, port.name.as_deref())).collect();
    for port in names.services.values().filter(|service| selects(service, pod)).flat_map(tcp_ports) {
        let number = target_number(port).filter(|number| ports.iter().all(|(known, _)| known != number));
        ports.extend(number.map(|number| (number, port.name.as_deref())));
    }
    ports
}

/// Variables like those that Kubernetes gives a pod, such as `WEB_SERVICE_HOST`, and the same for pods, such as `DB_0_POD_HOST`.
pub(super) fn variables(names: &Names, scope: &Scope) -> Vec<(String, String)> {
    let mut variables = Vec::new();
    for ((namespace, name), service) in services(names, scope) {
        let host = scope.qualify(name, Some(namespace));
        variables.extend(address_variables(&format!("{host}_SERVICE"), host, &service_ports(names, service)));
    }
    for ((namespace, name), pod) in pods(names, scope) {
        let prefix = format!("{}_POD", scope.qualify(name, Some(namespace)));
        // The plain name may also be that of a Service, with other ports.
        variables.extend(address_variables(&prefix, format!("{name}.{namespace}.pod"), &pod_ports(names, pod)));
    }
    variables
}

/// Returns `PREFIX_HOST`, `PREFIX_PORT` for the first port, and `PREFIX_PORT_NAME` for each port that has a name.
fn address_variables(prefix: &str, host: String, ports: &[Port]) -> Vec<(String, String)> {
    let variable = |suffix: &str| format!("{prefix}_{suffix}").to_uppercase().replace(['-', '.'], "_");
    let mut variables = vec![(variable("HOST"), host)];
    if let Some((number, _)) = ports.first() {
        variables.push((variable("PORT"), number.to_string()));
    }
    for (number, name) in ports {
        if let Some(name) = name {
            variables.push((variable(&format!("PORT_{name}")), number.to_string()));
        }
    }
    variables
}

/// The content of the file `KTCW_REPLICAS`. The address of a pod that has none yet is null.
pub(super) fn replicas(names: &Names, scope: &Scope) -> Value {
    let mut replicas = serde_json::Map::new();
    for ((namespace, name), pod) in pods(names, scope) {
        let ports: Vec<i32> = pod_ports(names, pod).iter().map(|(number, _)| *number).collect();
        let labels = pod.metadata.labels.clone().unwrap_or_default();
        let replica = json!({ "address": pod_ip(pod), "ports": ports, "ready": is_serving(pod), "labels": labels });
        replicas.insert(scope.qualify(name, Some(namespace)), replica);
    }
    replicas.into()
}

/// Entries for `no_proxy`. Each also covers the names that end with it.
pub(super) fn proxy_exceptions(names: &Names, scope: &Scope) -> Vec<String> {
    let objects = services(names, scope).map(|(key, _)| key).chain(pods(names, scope).map(|(key, _)| key));
    let objects = objects.flat_map(|(namespace, name)| [name.clone(), format!("{name}.{namespace}")]);
    // Python ignores ranges of addresses.
    let addresses = pods(names, scope).filter_map(|(_, pod)| Some(pod_ip(pod)?.to_string()));
    objects.chain(addresses).chain([DOMAIN, "svc", "pod"].map(|domain| format!(".{domain}"))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::samples::names;
    use std::collections::BTreeMap;

    #[test]
    fn a_pod_that_declares_no_port_gets_those_of_its_services() {
        let mut names = names();
        names.add_service("web", json!({ "selector": { "app": "web" } }), &[]);
        let ports = |app| {
            let pod =
                serde_json::from_value(json!({ "metadata": { "namespace": "shop", "labels": { "app": app } } })).expect("a pod");
            pod_ports(&names, &pod).iter().map(|(number, _)| *number).collect::<Vec<_>>()
        };
        assert_eq!([ports("web"), ports("other")], [vec![8080], vec![]]);
    }

    #[test]
    fn variables_have_names_and_the_ports_that_work_with_them() {
        let mut names = names();
        let scope = Scope { namespaces: vec!["shop".to_owned()], unready: None };
        names.add_service("db-0", json!({ "clusterIP": "10.96.0.9" }), &["db-0"]);
        let variables = BTreeMap::from_iter(variables(&names, &scope));
        let address = |prefix| format!("{}:{}", variables[&format!("{prefix}_HOST")], variables[&format!("{prefix}_PORT")]);
        assert_eq!(["DB_SERVICE", "DB_0_SERVICE", "DB_0_POD"].map(address), ["db:8080", "db-0:80", "db-0.shop.pod:5432"]);
        assert_eq!([&variables["PLAIN_SERVICE_PORT_HTTP"], &variables["DB_2_POD_PORT_SQL"]], ["80", "5432"]);
        assert_eq!(
            replicas(&names, &scope)["db-2"],
            json!({ "address": "10.0.2.1", "ports": [5432], "ready": false, "labels": {} })
        );
    }
}
