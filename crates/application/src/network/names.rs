//! What the names and addresses of Services and pods lead to. No I/O.
//!
//! The rules are those of the specification "Kubernetes DNS-Based Service Discovery", with one addition: a pod that has an address is
//! always found, ready or not, as `POD`, `POD.SERVICE` and `POD.NAMESPACE.pod`.

use k8s_openapi::api::core::v1::{Pod, Service, ServicePort, ServiceSpec};
use k8s_openapi::api::discovery::v1::{self as discovery, EndpointPort, EndpointSlice};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use ktcw_adapters::kube::objects::has_ended;
use ktcw_judge::history::failure::Failure;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};

pub(crate) const DOMAIN: &str = "cluster.local";
/// How many aliases are followed, because `ExternalName` Services can form a loop.
pub(crate) const MAX_ALIASES: usize = 8;

/// A namespace and a name.
pub(crate) type Key = (String, String);

pub(crate) fn key(object: &ObjectMeta) -> Key {
    (object.namespace.clone().unwrap_or_default(), object.name.clone().unwrap_or_default())
}

/// The Services, endpoints and pods of all namespaces.
#[derive(Default)]
pub(crate) struct Names {
    /// The namespace of names that have none.
    pub(crate) home: String,
    pub(crate) services: BTreeMap<Key, Service>,
    pub(crate) slices: BTreeMap<Key, EndpointSlice>,
    pub(crate) pods: BTreeMap<Key, Pod>,
    /// Every object that has existed so far. One that is missing now is an outage, not a mistake in the drill file.
    pub(crate) seen: BTreeSet<Key>,
}

/// What a name means.
pub(crate) enum Meaning<'a> {
    Service(&'a Service),
    Address(Ipv4Addr),
    /// A Service or a pod that was deleted, or has no address yet.
    Absent,
}

/// Where a probe connects.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Destination {
    Address(SocketAddrV4),
    /// An `ExternalName` Service leads to this name outside the cluster.
    External(String),
}

/// One address behind a Service.
pub(crate) struct Endpoint<'a> {
    pub ip: Ipv4Addr,
    /// The first label of its DNS name.
    pub hostname: String,
    pub ports: &'a [EndpointPort],
    /// With `publishNotReadyAddresses`, this is true even for a pod that does not serve.
    is_ready: bool,
    /// Whether its pod passes its readiness probe, and is not terminating.
    pub is_serving: bool,
    /// Whether kube-proxy prefers it for some nodes or zones.
    has_hints: bool,
}

impl<'a> Endpoint<'a> {
    /// Returns `None` if the entry of the slice has no IPv4 address.
    fn of(entry: &discovery::Endpoint, slice: &'a EndpointSlice) -> Option<Endpoint<'a>> {
        let ip: Ipv4Addr = entry.addresses.first()?.parse().ok()?;
        let conditions = entry.conditions.clone().unwrap_or_default();
        Some(Endpoint {
            ip,
            hostname: entry.hostname.clone().unwrap_or_else(|| ip.to_string().replace('.', "-")),
            ports: slice.ports.as_deref().unwrap_or_default(),
            is_ready: conditions.ready != Some(false),
            is_serving: conditions.serving != Some(false) && conditions.terminating != Some(true),
            has_hints: entry.hints.is_some(),
        })
    }

    /// Its own address for a port of its Service.
    pub(crate) fn address(&self, port: &ServicePort) -> Option<SocketAddrV4> {
        let name = port.name.as_deref().unwrap_or_default();
        let own = self.ports.iter().find(|own| own.name.as_deref().unwrap_or_default() == name)?;
        Some(SocketAddrV4::new(self.ip, own.port?.try_into().ok()?))
    }
}

fn belongs_to(slice: &EndpointSlice, service: &Service) -> bool {
    let owner = slice.metadata.labels.as_ref().and_then(|labels| labels.get("kubernetes.io/service-name"));
    slice.metadata.namespace == service.metadata.namespace && owner == service.metadata.name.as_ref()
}

pub(crate) fn tcp_ports(service: &Service) -> impl Iterator<Item = &ServicePort> {
    let all = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    all.filter(|port| port.protocol.as_deref().is_none_or(|protocol| protocol == "TCP"))
}

fn tcp_port(service: &Service, number: u16) -> Option<&ServicePort> {
    tcp_ports(service).find(|port| port.port == i32::from(number))
}

fn setting(service: &Service, field: fn(&ServiceSpec) -> &Option<String>) -> Option<&str> {
    field(service.spec.as_ref()?).as_deref()
}

/// Returns `None` if the Service is headless, or an alias.
pub(crate) fn cluster_ip(service: &Service) -> Option<Ipv4Addr> {
    setting(service, |spec| &spec.cluster_ip)?.parse().ok()
}

/// The full name for which an `ExternalName` Service stands.
pub(crate) fn alias(service: &Service) -> Option<&str> {
    let name = setting(service, |spec| &spec.external_name)?.trim_end_matches('.');
    (setting(service, |spec| &spec.type_) == Some("ExternalName")).then_some(name)
}

/// Whether kube-proxy drops connections to the Service on a node without one of its pods, such as our gateway.
fn is_node_local(service: &Service) -> bool {
    setting(service, |spec| &spec.internal_traffic_policy) == Some("Local")
}

fn is_sticky(service: &Service) -> bool {
    setting(service, |spec| &spec.session_affinity) == Some("ClientIP")
}

/// The pod's address. A pod that has ended has none, because its address may already belong to another.
pub(crate) fn pod_ip(pod: &Pod) -> Option<Ipv4Addr> {
    pod.status.as_ref()?.pod_ip.as_ref()?.parse().ok().filter(|_| !has_ended(pod))
}

impl Names {
    /// The domains that a pod appends to a short name.
    pub(crate) fn search_path(&self) -> [String; 3] {
        [format!("{}.svc.{DOMAIN}", self.home), format!("svc.{DOMAIN}"), DOMAIN.to_owned()]
    }

    /// Returns what a full name means. It must be in lower case, without the last dot. A Service comes before a pod of the same
    /// name.
    pub(crate) fn find(&self, name: &str) -> Option<Meaning<'_>> {
        let labels: Vec<&str> = name.strip_suffix(DOMAIN)?.strip_suffix('.')?.split('.').collect();
        match labels[..] {
            [name, namespace, "svc"] => {
                self.service(namespace, name).map(Meaning::Service).or_else(|| self.find_pod(namespace, name))
            }
            [host, service, namespace, "svc"] => self.find_endpoint(namespace, service, host),
            [name, namespace, "pod"] => {
                // The name may be an address with hyphens, as in `10-0-2-1`.
                name.replace('-', ".").parse().ok().map(Meaning::Address).or_else(|| self.find_pod(namespace, name))
            }
            _ => None,
        }
    }

    fn service(&self, namespace: &str, name: &str) -> Option<&Service> {
        self.services.get(&(namespace.to_owned(), name.to_owned()))
    }

    /// Returns what `HOST.SERVICE` means. A pod with that name comes first, because the endpoints lag behind a pod that has moved.
    fn find_endpoint(&self, namespace: &str, service: &str, host: &str) -> Option<Meaning<'_>> {
        if !self.seen.contains(&(namespace.to_owned(), service.to_owned())) {
            return None;
        }
        let pod = self.find_pod(namespace, host);
        if matches!(pod, Some(Meaning::Address(_))) {
            return pod;
        }
        let endpoints = self.service(namespace, service).map(|service| self.endpoints(service)).unwrap_or_default();
        let endpoint = endpoints.iter().filter(|endpoint| endpoint.hostname == host).max_by_key(|endpoint| endpoint.is_ready);
        endpoint.map(|endpoint| Meaning::Address(endpoint.ip)).or(pod)
    }

    fn find_pod(&self, namespace: &str, name: &str) -> Option<Meaning<'_>> {
        let key = (namespace.to_owned(), name.to_owned());
        self.pods.get(&key).and_then(pod_ip).map(Meaning::Address).or(self.seen.contains(&key).then_some(Meaning::Absent))
    }

    /// Like `find`, for any name that a pod can use. It goes through the search path, and prefers a meaning that has an address.
    pub(crate) fn search(&self, name: &str) -> Option<Meaning<'_>> {
        let name = name.trim_end_matches('.').to_lowercase();
        let candidates = self.search_path().map(|domain| format!("{name}.{domain}"));
        candidates
            .iter()
            .chain([&name])
            .filter_map(|full| self.find(full))
            .min_by_key(|meaning| matches!(meaning, Meaning::Absent))
    }

    /// The endpoints of a Service, ready or not, in the order of their addresses.
    fn endpoints(&self, service: &Service) -> Vec<Endpoint<'_>> {
        let mut all = Vec::new();
        for slice in self.slices.values().filter(|slice| belongs_to(slice, service)) {
            all.extend(slice.endpoints.iter().flatten().filter_map(|endpoint| Endpoint::of(endpoint, slice)));
        }
        all.sort_by_key(|endpoint| endpoint.ip);
        all
    }

    /// The ready endpoints of a Service. Those that serve come first, and each consecutive `turn` begins with the next of them.
    pub(crate) fn ready_endpoints(&self, service: &Service, turn: usize) -> Vec<Endpoint<'_>> {
        let mut ready = self.endpoints(service);
        ready.retain(|endpoint| endpoint.is_ready);
        ready.sort_by_key(|endpoint| !endpoint.is_serving);
        let serving = ready.partition_point(|endpoint| endpoint.is_serving);
        ready[..serving].rotate_left(turn.checked_rem(serving).unwrap_or(0));
        ready
    }

    /// Whether all connections of one client may reach the same endpoint, so that it never notices a broken one.
    pub(crate) fn hides_endpoints(&self, service: &Service) -> bool {
        cluster_ip(service).is_none()
            || is_sticky(service)
            || is_node_local(service)
            || self.endpoints(service).iter().any(|endpoint| endpoint.has_hints)
    }

    /// What a name or an address means, without following aliases.
    fn meaning_of(&self, host: &str) -> Option<Meaning<'_>> {
        match host.parse() {
            Ok(ip) => Some(self.service_at(ip).map_or(Meaning::Address(ip), Meaning::Service)),
            Err(_) => self.search(host),
        }
    }

    /// What the host of a URL means in the end, after any aliases. Returns `None` if it is not in the cluster.
    pub(crate) fn follow(&self, host: &str) -> Option<Meaning<'_>> {
        let mut meaning = self.meaning_of(host)?;
        for _ in 0..MAX_ALIASES {
            let Meaning::Service(service) = meaning else { break };
            let Some(name) = alias(service) else { break };
            meaning = self.find(name)?;
        }
        Some(meaning)
    }

    /// The addresses of a Service's endpoints that serve, in the order of their turns.
    pub(crate) fn serving_addresses(&self, service: &Service) -> Vec<Ipv4Addr> {
        self.ready_endpoints(service, 0).iter().filter(|endpoint| endpoint.is_serving).map(|endpoint| endpoint.ip).collect()
    }

    /// The pod with this address. Returns `None` if there is none, or if several share it, as those in the network of their node
    /// do.
    pub(crate) fn pod_at(&self, ip: Ipv4Addr) -> Option<&Key> {
        let mut pods = self.pods.iter().filter(|(_, pod)| pod_ip(pod) == Some(ip));
        let (key, _) = pods.next()?;
        pods.next().is_none().then_some(key)
    }

    pub(crate) fn service_at(&self, ip: Ipv4Addr) -> Option<&Service> {
        self.services.values().find(|service| cluster_ip(service) == Some(ip))
    }

    /// Where the gateway must connect for a port of a Service. `turn` chooses among hidden endpoints; without it, the client is
    /// treated like a pod that stays on one node.
    ///
    /// # Errors
    /// `Blame::Application` if we must choose and no endpoint is ready.
    pub(crate) fn route(&self, service: &Service, port: u16, turn: Option<usize>) -> Result<SocketAddrV4, Failure> {
        let must_choose = is_node_local(service) || turn.is_some() && self.hides_endpoints(service);
        match cluster_ip(service) {
            Some(ip) if !must_choose => Ok(SocketAddrV4::new(ip, port)),
            _ => self.route_to_endpoint(service, port, turn.unwrap_or(0)),
        }
    }

    /// Like `route`, but always chooses the endpoint itself, instead of leaving that to kube-proxy.
    pub(crate) fn route_to_endpoint(&self, service: &Service, port: u16, turn: usize) -> Result<SocketAddrV4, Failure> {
        let ip = cluster_ip(service);
        let declared = tcp_port(service, port);
        if let Some(ip) = ip.filter(|_| declared.is_none()) {
            return Ok(SocketAddrV4::new(ip, port));
        }
        let chosen = self.ready_endpoints(service, turn).iter().find_map(|endpoint| {
            let translated = declared.and_then(|declared| endpoint.address(declared));
            // A headless Service stands for the addresses of its pods, on any port.
            translated.or(ip.is_none().then_some(SocketAddrV4::new(endpoint.ip, port)))
        });
        chosen.ok_or_else(|| Failure::application(format!("Service {} has no ready endpoint", key(&service.metadata).1)))
    }

    /// Where a probe's attempt number `turn` must connect.
    ///
    /// # Errors
    /// `Blame::Application` if nothing is behind the name now. `Blame::User` if it means nothing; that error lists what exists.
    pub(crate) fn resolve(&self, host: &str, port: u16, turn: usize) -> Result<Destination, Failure> {
        let mut meaning = self.meaning_of(host);
        for _ in 0..MAX_ALIASES {
            meaning = match meaning.ok_or_else(|| self.unknown(host, Some(port)))? {
                Meaning::Absent => break,
                Meaning::Address(ip) => return Ok(Destination::Address(SocketAddrV4::new(ip, port))),
                Meaning::Service(service) => match alias(service) {
                    Some(name) if name.ends_with(DOMAIN) => self.find(name).or(Some(Meaning::Absent)),
                    Some(name) => return Ok(Destination::External(name.to_owned())),
                    // The Service lacks this port, but a pod with the same name may have it.
                    None if cluster_ip(service).is_some() && tcp_port(service, port).is_none() => {
                        self.pods.get(&key(&service.metadata)).map(|pod| pod_ip(pod).map_or(Meaning::Absent, Meaning::Address))
                    }
                    None => return self.route(service, port, Some(turn)).map(Destination::Address),
                },
            };
        }
        Err(Failure::application(format!("{host} has no address")))
    }

    /// The error for a name that means nothing. It lists the Services and pods of the home namespace.
    pub(super) fn unknown(&self, host: &str, port: Option<u16>) -> Failure {
        let at_home = self.services.iter().filter(|((namespace, _), _)| *namespace == self.home);
        let services =
            at_home.flat_map(|((_, name), service)| tcp_ports(service).map(move |port| format!("{name}:{}", port.port)));
        let pods = self.pods.keys().filter(|(namespace, _)| *namespace == self.home).map(|(_, name)| name.as_str());
        let services = services.collect::<Vec<_>>().join(", ");
        let pods = pods.collect::<Vec<_>>().join(", ");
        let port = port.map(|port| format!(" with port {port}")).unwrap_or_default();
        Failure::user(format!("there is no Service {host}{port}, and no such pod; Services: [{services}]; pods: [{pods}]"))
    }

    /// The endpoints behind a Service's address, ready or not. Any other address stands for itself.
    pub(crate) fn servers(&self, address: SocketAddrV4) -> Vec<SocketAddrV4> {
        let Some(service) = self.service_at(*address.ip()) else { return vec![address] };
        self.endpoints(service).iter().filter_map(|endpoint| endpoint.address(tcp_port(service, address.port())?)).collect()
    }

    /// The Services that have this endpoint, ready or not, each with the endpoint's hostname.
    pub(crate) fn services_of(&self, ip: Ipv4Addr) -> impl Iterator<Item = (&Key, String)> {
        let hostname = move |service| Some(self.endpoints(service).into_iter().find(|endpoint| endpoint.ip == ip)?.hostname);
        self.services.iter().filter_map(move |(key, service)| Some((key, hostname(service)?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::samples::names;
    use ktcw_judge::history::failure::Blame;
    use serde_json::json;

    /// Where the first two attempts of a probe connect.
    fn resolve(names: &Names, host: &str, port: u16) -> Result<String, Blame> {
        let attempt = |turn| match names.resolve(host, port, turn).map_err(|failure| failure.blame)? {
            Destination::Address(address) => Ok(address.to_string()),
            Destination::External(name) => Ok(name),
        };
        Ok(Vec::from_iter(BTreeSet::from([attempt(0)?, attempt(1)?])).join(" "))
    }

    #[test]
    fn an_unready_replica_is_found_by_each_of_its_names_and_after_it_has_moved() {
        let names = &mut names();
        for host in
            ["db-2", "DB-2.shop", "db-2.db", "db-2.db.shop", "db-2.db.shop.svc.cluster.local.", "db-2.shop.pod", "10-0-2-1.x.pod"]
        {
            assert_eq!(resolve(names, host, 5432).as_deref(), Ok("10.0.2.1:5432"), "{host}");
        }
        names.pods.clear();
        assert_eq!(resolve(names, "db-2", 5432), Err(Blame::Application));
        names.add_pod("db-2", "10.0.0.7");
        assert_eq!(resolve(names, "db-2.db", 5432).as_deref(), Ok("10.0.0.7:5432"));
        for (host, port) in [("db-9", 5432), ("db-2.elsewhere", 5432), ("plain", 81), ("db-2.example.com", 80)] {
            assert_eq!(resolve(names, host, port), Err(Blame::User), "{host}");
        }
    }

    #[test]
    fn probes_take_hidden_endpoints_in_turn_and_leave_the_others_to_kube_proxy() {
        let names = &mut names();
        for host in ["db", "sticky", "10.96.0.3", "nearby", "alias"] {
            assert_eq!(resolve(names, host, 80).as_deref(), Ok("10.0.0.1:8080 10.0.1.1:8080"), "{host}");
        }
        assert_eq!(resolve(names, "plain.shop.svc", 80).as_deref(), Ok("10.96.0.2:80"));
        assert_eq!(resolve(names, "outside", 80).as_deref(), Ok("www.example.org"));
        names.slices.clear();
        for host in ["db", "sticky", "nearby", "alias"] {
            assert_eq!(resolve(names, host, 80), Err(Blame::Application), "{host}");
        }
    }

    #[test]
    fn a_published_endpoint_gets_no_turn_while_it_does_not_serve() {
        let names = &mut names();
        for endpoint in names.slices.values_mut().filter_map(|slice| slice.endpoints.as_mut()?.first_mut()) {
            endpoint.conditions.get_or_insert_default().serving = Some(false);
        }
        assert_eq!(resolve(names, "db", 80).as_deref(), Ok("10.0.1.1:8080"));
    }

    #[test]
    fn names_follow_an_operator_that_changes_its_services() {
        let names = &mut names();
        names.services.clear();
        assert_eq!(resolve(names, "plain", 80), Err(Blame::Application));
        names.add_service("db", json!({ "clusterIP": "None" }), &["db-1"]);
        names.add_service("plain", json!({ "clusterIP": "10.96.0.99" }), &["db-1"]);
        assert_eq!(resolve(names, "db", 8080).as_deref(), Ok("10.0.1.1:8080"));
        assert_eq!(resolve(names, "plain", 80).as_deref(), Ok("10.96.0.99:80"));
        names.add_service("loop", json!({ "type": "ExternalName", "externalName": "loop.shop.svc.cluster.local" }), &[]);
        assert_eq!(resolve(names, "loop", 80), Err(Blame::Application));
    }
}
