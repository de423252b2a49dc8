//! Gives each port of the application's Services and pods a local port, for the user's commands and clients.
//!
//! A local port stands for a name, not for an address. Each new connection goes to where that Service or pod is now.

use super::gateway::Gateway;
use super::names::{Names, Port, service_ports};
use super::scope::Scope;
use crate::history::failure::{Blame, Failure};
use crate::workload::lock;
use k8s_openapi::api::core::v1::{Pod, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use ktcw_clients::kube::objects::has_ended;
use ktcw_clients::ssh::Tunnel;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Service,
    Pod,
}

/// A port of the object with this namespace and name.
type Destination = (Kind, String, String, u16);

pub(super) struct Ports {
    gateway: Arc<Gateway>,
    names: Arc<Mutex<Names>>,
    /// The local port of each destination, and the tasks that serve them.
    listeners: Mutex<(BTreeMap<Destination, u16>, JoinSet<()>)>,
}

impl Ports {
    pub fn new(gateway: Arc<Gateway>, names: Names) -> Ports {
        Ports { gateway, names: Arc::new(Mutex::new(names)), listeners: Mutex::default() }
    }

    /// Whether the name means a Service or a pod, even one that is down.
    pub fn knows(&self, host: &str, port: u16) -> bool {
        lock(&self.names).resolve(host, port).err().is_none_or(|failure| failure.blame != Blame::User)
    }

    pub async fn connect(&self, host: &str, port: u16, timeout: Duration) -> Result<Tunnel, Failure> {
        let to = lock(&self.names).resolve(host, port)?;
        self.gateway.connect(to, timeout).await
    }

    /// Notes where the pods are now. Returns each replica by its name, with its labels and a local port for each of its ports.
    pub fn follow(&self, scope: &Scope, pods: &[Pod]) -> io::Result<Value> {
        lock(&self.names).set_pods(pods);
        let mut replicas = Map::new();
        for pod in pods.iter().filter(|pod| is_replica(pod)) {
            let (ports, metadata) = (lock(&self.names).pod_ports(pod), &pod.metadata);
            let local = |(port, _): &Port| Ok((port.to_string(), self.local_port(Kind::Pod, metadata, *port)?.into()));
            let ports = ports.iter().map(local).collect::<io::Result<Map<String, Value>>>()?;
            replicas.insert(
                name_of(scope, metadata),
                json!({ "labels": metadata.labels.clone().unwrap_or_default(), "ports": ports }),
            );
        }
        Ok(replicas.into())
    }

    /// Variables like those that Kubernetes gives a pod, such as `WEB_SERVICE_HOST`, and the same for pods, such as `DB_0_POD_HOST`.
    pub fn variables(&self, scope: &Scope, services: &[Service], pods: &[Pod]) -> io::Result<Vec<(OsString, OsString)>> {
        // With KUBERNETES_SERVICE_HOST, client libraries would believe that they run in a pod.
        let is_own = |it: &&Service| {
            it.metadata.namespace.as_ref().is_some_and(|namespace| scope.namespaces.contains(namespace))
                && it.metadata.name.as_deref() != Some("kubernetes")
        };
        let services = services.iter().filter(is_own).map(|service| (Kind::Service, &service.metadata, service_ports(service)));
        let pods =
            pods.iter().filter(|pod| is_replica(pod)).map(|pod| (Kind::Pod, &pod.metadata, lock(&self.names).pod_ports(pod)));
        let mut variables = Vec::new();
        for (kind, object, ports) in services.chain(pods) {
            let prefix = format!("{}_{}", name_of(scope, object), if kind == Kind::Pod { "POD" } else { "SERVICE" });
            let mut set = |suffix: &str, value: String| {
                variables.push((format!("{prefix}_{suffix}").to_uppercase().replace(['-', '.'], "_").into(), value.into()));
            };
            for (nth, (port, name)) in ports.into_iter().enumerate() {
                let local = self.local_port(kind, object, port)?;
                if nth == 0 {
                    set("HOST", Ipv4Addr::LOCALHOST.to_string());
                    set("PORT", local.to_string());
                }
                if let Some(name) = name {
                    set(&format!("PORT_{name}"), local.to_string());
                }
            }
        }
        Ok(variables)
    }

    /// Opens it at the first call.
    fn local_port(&self, kind: Kind, object: &ObjectMeta, port: u16) -> io::Result<u16> {
        let destination = (kind, object.namespace.clone().unwrap_or_default(), object.name.clone().unwrap_or_default(), port);
        let (ports, tasks) = &mut *lock(&self.listeners);
        if let Some(local) = ports.get(&destination) {
            return Ok(*local);
        }
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        listener.set_nonblocking(true)?;
        let local = listener.local_addr()?.port();
        tasks.spawn(serve(TcpListener::from_std(listener)?, destination.clone(), self.names.clone(), self.gateway.clone()));
        ports.insert(destination, local);
        Ok(local)
    }
}

fn is_replica(pod: &Pod) -> bool {
    super::pods::owner(pod).is_some() && !has_ended(pod)
}

fn name_of(scope: &Scope, object: &ObjectMeta) -> String {
    scope.qualify(object.name.as_deref().unwrap_or_default(), object.namespace.as_deref())
}

/// Closes a connection at once if nothing is behind the name.
async fn serve(
    listener: TcpListener,
    (kind, namespace, name, port): Destination,
    names: Arc<Mutex<Names>>,
    gateway: Arc<Gateway>,
) {
    let mut connections = JoinSet::new();
    while let Ok((client, _)) = listener.accept().await {
        while connections.try_join_next().is_some() {}
        let to = match kind {
            Kind::Service => lock(&names).resolve_service(&namespace, &name, port).and_then(Result::ok),
            Kind::Pod => lock(&names).resolve_pod(&namespace, &name, port).ok(),
        };
        if let Some(to) = to {
            let gateway = gateway.clone();
            connections.spawn(async move { gateway.forward(client, to).await });
        }
    }
}
