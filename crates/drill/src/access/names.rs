//! Resolves the names of Services and pods to addresses, as the cluster's DNS would. No I/O.

use crate::history::failure::Failure;
use k8s_openapi::api::core::v1::{Pod, Service, ServicePort};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use ktcw_clients::kube::objects::{has_ended, is_serving};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};

/// A TCP port, and its name if it has one.
pub(super) type Port = (u16, Option<String>);

pub(super) struct Names {
    /// The namespace of names that have none.
    home: String,
    /// Of all namespaces.
    services: Vec<Service>,
    /// Of the application's namespaces.
    pods: Vec<Pod>,
    /// The namespace and the name of every pod so far. One that is missing now is an outage, not a mistake in the drill file.
    seen: BTreeSet<(String, String)>,
    /// Counts the connections to each headless Service, which take its pods in turn.
    turns: BTreeMap<String, usize>,
}

fn key(object: &ObjectMeta) -> (String, String) {
    (object.namespace.clone().unwrap_or_default(), object.name.clone().unwrap_or_default())
}

fn tcp_ports(service: &Service) -> impl Iterator<Item = &ServicePort> {
    let all = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    all.filter(|port| port.protocol.as_deref().is_none_or(|protocol| protocol == "TCP"))
}

pub(super) fn service_ports(service: &Service) -> Vec<Port> {
    tcp_ports(service).filter_map(|port| Some((port.port.try_into().ok()?, port.name.clone()))).collect()
}

fn declared_ports(pod: &Pod) -> impl Iterator<Item = Port> {
    let containers = pod.spec.iter().flat_map(|spec| spec.containers.iter().chain(spec.init_containers.iter().flatten()));
    let all = containers.flat_map(|container| container.ports.iter().flatten());
    let tcp = all.filter(|port| port.protocol.as_deref().is_none_or(|protocol| protocol == "TCP"));
    tcp.filter_map(|port| Some((port.container_port.try_into().ok()?, port.name.clone())))
}

/// The pod's own port for a port of a Service.
fn target_port(port: &ServicePort, pod: &Pod) -> Option<u16> {
    match &port.target_port {
        Some(IntOrString::String(name)) => declared_ports(pod).find(|(_, own)| own.as_ref() == Some(name)).map(|(port, _)| port),
        Some(IntOrString::Int(number)) => (*number).try_into().ok(),
        None => port.port.try_into().ok(),
    }
}

fn selects(service: &Service, pod: &Pod) -> bool {
    let has = |(key, value): (&String, &String)| pod.metadata.labels.as_ref().and_then(|labels| labels.get(key)) == Some(value);
    let selector = service.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    service.metadata.namespace == pod.metadata.namespace
        && selector.is_some_and(|terms| !terms.is_empty() && terms.iter().all(has))
}

/// The address of a pod that has ended may already belong to another.
fn address(pod: &Pod) -> Option<Ipv4Addr> {
    pod.status.as_ref()?.pod_ip.as_ref()?.parse().ok().filter(|_| !has_ended(pod))
}

impl Names {
    pub fn new(home: &str, services: Vec<Service>) -> Names {
        Names { home: home.to_owned(), services, pods: Vec::new(), seen: BTreeSet::new(), turns: BTreeMap::new() }
    }

    pub fn set_pods(&mut self, pods: &[Pod]) {
        self.seen.extend(pods.iter().map(|pod| key(&pod.metadata)));
        self.pods = pods.to_vec();
    }

    /// The ports that the pod declares, and then those that only its Services name.
    pub fn pod_ports(&self, pod: &Pod) -> Vec<Port> {
        let of_services = self.services.iter().filter(|service| selects(service, pod)).flat_map(tcp_ports);
        let mut ports: Vec<Port> = Vec::new();
        for port in declared_ports(pod).chain(of_services.filter_map(|port| Some((target_port(port, pod)?, port.name.clone())))) {
            if ports.iter().all(|(number, _)| *number != port.0) {
                ports.push(port);
            }
        }
        ports
    }

    fn service(&self, namespace: &str, name: &str) -> Option<&Service> {
        self.services.iter().find(|service| key(&service.metadata) == (namespace.to_owned(), name.to_owned()))
    }

    /// `host`: `SERVICE`, `POD` or `POD.SERVICE`, each with an optional `.NAMESPACE` and the cluster's domain. A Service comes before a
    /// pod of the same name.
    ///
    /// # Errors
    /// The application's failure if no pod is behind the name now. The user's if it means nothing; that lists what exists.
    pub fn resolve(&mut self, host: &str, port: u16) -> Result<SocketAddr, Failure> {
        let (host, home) =
            (host.trim_end_matches('.').trim_end_matches(".cluster.local").trim_end_matches(".svc"), self.home.clone());
        let (name, rest) = host.split_once('.').unwrap_or((host, &home));
        if let Some(found) = self.resolve_service(rest, name, port) {
            return found;
        }
        let is_known = |namespace: &&str| self.seen.contains(&((*namespace).to_owned(), name.to_owned()));
        let (service, namespace) = rest.split_once('.').unwrap_or((rest, &home));
        let behind_service = self.service(namespace, service).map(|_| namespace);
        if let Some(namespace) = [Some(rest), behind_service].into_iter().flatten().find(is_known) {
            return self.resolve_pod(namespace, name, port);
        }
        let at_home = self.services.iter().filter(|service| service.metadata.namespace.as_ref() == Some(&home));
        let services =
            at_home.flat_map(|it| service_ports(it).into_iter().map(|(port, _)| format!("{}:{port}", key(&it.metadata).1)));
        let pods = self.pods.iter().map(|pod| key(&pod.metadata).1);
        let (services, pods) = (services.collect::<Vec<_>>().join(", "), pods.collect::<Vec<_>>().join(", "));
        Err(Failure::user(format!(
            "there is no Service {host} with port {port}, and no such pod; Services: [{services}]; pods: [{pods}]"
        )))
    }

    pub fn resolve_pod(&self, namespace: &str, name: &str, port: u16) -> Result<SocketAddr, Failure> {
        let pod = self.pods.iter().find(|pod| key(&pod.metadata) == (namespace.to_owned(), name.to_owned()));
        pod.and_then(address)
            .map(|ip| (ip, port).into())
            .ok_or_else(|| Failure::application(format!("pod {name} has no address")))
    }

    /// `None`: there is no such Service with this port.
    pub fn resolve_service(&mut self, namespace: &str, name: &str, port: u16) -> Option<Result<SocketAddr, Failure>> {
        let service = self.service(namespace, name)?;
        let (spec, own_port) = (service.spec.as_ref()?, tcp_ports(service).find(|own| own.port == i32::from(port)));
        if let Ok(ip) = spec.cluster_ip.as_ref()?.parse::<Ipv4Addr>() {
            return own_port.map(|_| Ok((ip, port).into()));
        }
        // A headless Service stands for the addresses of its pods, on any port.
        let is_listed = |pod: &&Pod| selects(service, pod) && (is_serving(pod) || spec.publish_not_ready_addresses == Some(true));
        let endpoint = |pod| Some(SocketAddr::from((address(pod)?, own_port.map_or(Some(port), |own| target_port(own, pod))?)));
        let endpoints: Vec<SocketAddr> = self.pods.iter().filter(is_listed).filter_map(endpoint).collect();
        let turn = self.turns.entry(format!("{namespace}/{name}:{port}")).or_default();
        *turn += 1;
        let chosen = turn.checked_rem(endpoints.len()).map(|nth| endpoints[nth]);
        Some(chosen.ok_or_else(|| {
            Failure::application(format!("the headless Service {name} has no ready pod in the drill's namespaces"))
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::failure::Blame;
    use serde_json::json;

    fn pod(name: &str, ip: &str, ready: &str) -> Pod {
        let metadata = json!({ "name": name, "namespace": "shop", "labels": { "app": "db" } });
        let spec = json!({ "containers": [{ "name": "db", "ports": [{ "name": "sql", "containerPort": 5432 }] }] });
        let status = json!({ "podIP": ip, "conditions": [{ "type": "Ready", "status": ready }] });
        serde_json::from_value(json!({ "metadata": metadata, "spec": spec, "status": status })).expect("a pod")
    }

    fn names() -> Names {
        let service = |name: &str, ip: &str| {
            let ports = json!([{ "port": 80, "targetPort": "sql" }, { "name": "metrics", "port": 90, "targetPort": 9090 }]);
            let spec = json!({ "clusterIP": ip, "selector": { "app": "db" }, "ports": ports });
            serde_json::from_value(json!({ "metadata": { "name": name, "namespace": "shop" }, "spec": spec })).expect("a Service")
        };
        let mut names = Names::new("shop", vec![service("db", "None"), service("any", "10.96.0.9")]);
        names.set_pods(&[pod("db-0", "10.0.0.1", "True"), pod("db-1", "10.0.1.1", "True"), pod("db-2", "10.0.2.1", "False")]);
        names
    }

    fn resolve(names: &mut Names, host: &str, port: u16) -> Result<String, Blame> {
        names.resolve(host, port).map(|address| address.to_string()).map_err(|failure| failure.blame)
    }

    #[test]
    fn a_replica_is_found_by_each_of_its_names_and_after_it_has_moved() {
        let names = &mut names();
        for host in ["db-2", "db-2.shop", "db-2.db", "db-2.db.shop", "db-2.db.shop.svc.cluster.local"] {
            assert_eq!(resolve(names, host, 5432).as_deref(), Ok("10.0.2.1:5432"), "{host}");
        }
        names.set_pods(&[]);
        assert_eq!(resolve(names, "db-2", 5432), Err(Blame::Application));
        names.set_pods(&[pod("db-2", "10.0.0.7", "True")]);
        assert_eq!(resolve(names, "db-2.db", 5432).as_deref(), Ok("10.0.0.7:5432"));
        for (host, port) in [("db-9", 5432), ("db-2.elsewhere", 5432), ("any", 81), ("db-2.example.com", 80)] {
            assert_eq!(resolve(names, host, port), Err(Blame::User), "{host}");
        }
    }

    #[test]
    fn a_headless_service_leads_to_its_ready_pods_in_turn() {
        let names = &mut names();
        let reached: BTreeSet<String> = (0..3).filter_map(|_| resolve(names, "db", 80).ok()).collect();
        assert!(reached.iter().eq(["10.0.0.1:5432", "10.0.1.1:5432"]), "{reached:?}");
        assert_eq!(resolve(names, "any.shop.svc", 80).as_deref(), Ok("10.96.0.9:80"));
        assert_eq!(names.pod_ports(&names.pods[0]), [(5432, Some("sql".to_owned())), (9090, Some("metrics".to_owned()))]);
        names.set_pods(&[pod("db-2", "10.0.2.1", "False")]);
        assert_eq!(resolve(names, "db", 80), Err(Blame::Application));
    }
}
