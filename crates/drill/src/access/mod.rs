//! The user's application on real VMs, as probes, clients and commands on this computer reach it.

mod gateway;
pub mod pods;
mod probes;
pub mod shell;

use crate::access::shell::Shell;
use crate::file::application::{Address, Probe};
use crate::file::drill::Drill;
use crate::history::failure::Failure;
use crate::history::pods::Frame;
use crate::workload::world::{Application, ClientPipes};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::Pod;
use ktcw_clients::kube::{Api, ApiError, retry_read};
use ktcw_fault::model::view::PodView;
use ktcw_fault::vms::Vms;
use ktcw_model::cluster_time;
use ktcw_model::spec::NodeName;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

/// How old the list of workloads and nodes in a frame may be. They rarely change, and each request costs an emulated API server.
const WORKLOADS_MAX_AGE: Duration = Duration::from_secs(2);

/// Reaches the Services that existed when it was opened.
pub struct Access {
    /// Has Kubernetes' usual variables for each Service of the namespace, such as `WEB_SERVICE_HOST`. They name local ports.
    pub shell: Shell,
    gateway: Arc<gateway::Gateway>,
    api: Api,
    namespace: String,
    has_setup: bool,
    /// (`NAME` or `NAME.NAMESPACE`, port) → cluster IP.
    services: BTreeMap<(String, u16), Ipv4Addr>,
    /// A frame without pods, and when it was read.
    workloads: tokio::sync::Mutex<Option<(cluster_time::Instant, Frame)>>,
    destinations: probes::Destinations,
    _forwarding: JoinSet<()>,
}

impl Access {
    pub async fn open(drill: &Drill, vms: &Vms, api: &Api, mut shell: Shell) -> Result<Access, Failure> {
        let with_proxy = vms.plan.control_planes().chain(vms.plan.workers()).map(|node| node.name.clone());
        let gateway = Arc::new(gateway::Gateway::new(vms.guest.clone(), with_proxy.collect()));
        let (mut services, mut forwarding) = (BTreeMap::new(), JoinSet::new());
        for service in retry_read(|| api.services()).await.map_err(Failure::ours)? {
            let (Some(name), Some(namespace), Some(spec)) = (service.metadata.name, service.metadata.namespace, service.spec)
            else {
                continue;
            };
            let Some(ip) = spec.cluster_ip.and_then(|ip| ip.parse().ok()) else { continue };
            let tcp = spec.ports.into_iter().flatten().filter(|port| port.protocol.as_deref() == Some("TCP"));
            for (nth, (port, port_name)) in tcp.filter_map(|port| Some((u16::try_from(port.port).ok()?, port.name))).enumerate() {
                services.insert((format!("{name}.{namespace}"), port), ip);
                // With KUBERNETES_SERVICE_HOST, client libraries would believe that they run in a pod.
                if namespace != drill.namespace() || name == "kubernetes" {
                    continue;
                }
                services.insert((name.clone(), port), ip);
                let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.map_err(Failure::ours)?;
                let local = listener.local_addr().map_err(Failure::ours)?.port().to_string();
                let mut set = |suffix: &str, value: &str| {
                    shell
                        .environment
                        .push((format!("{name}_SERVICE_{suffix}").to_uppercase().replace('-', "_").into(), value.into()))
                };
                if nth == 0 {
                    set("HOST", "127.0.0.1");
                    set("PORT", &local);
                }
                if let Some(port_name) = port_name {
                    set(&format!("PORT_{port_name}"), &local);
                }
                forwarding.spawn(gateway.clone().forward(listener, (ip, port).into()));
            }
        }
        Ok(Access {
            shell,
            gateway,
            api: api.within(Duration::from_secs(5)),
            namespace: drill.namespace().to_owned(),
            has_setup: drill.setup.is_some(),
            services,
            workloads: tokio::sync::Mutex::default(),
            destinations: probes::Destinations::default(),
            _forwarding: forwarding,
        })
    }

    /// The error lists the Services of the application's namespace.
    fn find(&self, address: &Address) -> Result<SocketAddr, Failure> {
        let name = address.service.trim_end_matches(".cluster.local").trim_end_matches(".svc");
        self.services.get(&(name.to_owned(), address.port)).map(|ip| (*ip, address.port).into()).ok_or_else(|| {
            let own = self.services.keys().filter(|(name, _)| !name.contains('.')).map(|(name, port)| format!("{name}:{port}"));
            let (port, existing) = (address.port, own.collect::<Vec<_>>().join(", "));
            Failure::user(format!("there is no Service {name} with a cluster IP and port {port}; existing: [{existing}]"))
        })
    }

    async fn read_frame(&self) -> Result<Frame, ApiError> {
        let mut cached = self.workloads.lock().await;
        let workloads = match cached.take().filter(|(read, _)| read.elapsed() < WORKLOADS_MAX_AGE) {
            Some(fresh) => fresh,
            None => (cluster_time::Instant::now(), pods::workloads_and_nodes(&self.api, &self.namespace).await?),
        };
        let frame = cached.insert(workloads).1.clone();
        Ok(Frame { pods: self.api.pods_in(&self.namespace, "").await?.iter().map(pods::state).collect(), ..frame })
    }
}

impl Application for Access {
    fn probe<'a>(&'a self, probe: &'a Probe, timeout: Duration) -> BoxFuture<'a, Result<(), Failure>> {
        self.attempt(probe, timeout).boxed()
    }

    fn start_client(&self, command: &str) -> Result<ClientPipes, Failure> {
        self.shell.start(command)
    }

    fn run_command<'a>(&'a self, command: &'a str, timeout: Duration) -> BoxFuture<'a, Result<(), Failure>> {
        self.shell.run(command, timeout).map(|result| result.map(drop)).boxed()
    }

    fn frame(&self) -> BoxFuture<'_, Result<Frame, Failure>> {
        self.read_frame().map(|frame| frame.map_err(Failure::ours)).boxed()
    }

    fn pods<'a>(&'a self, selector: &'a str) -> BoxFuture<'a, Result<Vec<PodView>, Failure>> {
        let list = move |selector| retry_read(move || self.api.pods_in(&self.namespace, selector));
        let views = async move {
            let matching = list(selector).await.map_err(|error| match error {
                ApiError::Status { status: 400, .. } => Failure::user(format!("selector {selector:?}: {error}")),
                _ => Failure::ours(error),
            })?;
            let is_match = |pod: &Pod| matching.iter().any(|other| other.metadata.uid == pod.metadata.uid);
            Ok(list("").await.map_err(Failure::ours)?.iter().filter_map(|pod| pods::view(pod, is_match(pod))).collect())
        };
        views.boxed()
    }

    fn check_drain<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<(), Failure>> {
        let obstacle = ktcw_fault::kinds::drain::obstacle(&self.api, node, self.has_setup);
        async { obstacle.await.map_err(Failure::ours)?.map_or(Ok(()), |why| Err(Failure::user(why))) }.boxed()
    }

    fn watch_events<'a>(&'a self, on_event: &'a (dyn Fn(String) + Sync)) -> BoxFuture<'a, ()> {
        pods::watch_events(&self.api, &self.namespace, on_event).boxed()
    }

    fn logs(&self) -> BoxFuture<'_, BTreeMap<String, Vec<String>>> {
        pods::last_logs(&self.api, &self.namespace).boxed()
    }

    fn is_connected(&self) -> BoxFuture<'_, bool> {
        self.gateway.answers().boxed()
    }

    fn fail_over(&self) {
        self.gateway.fail_over();
    }

    fn avoid(&self, nodes: &BTreeSet<NodeName>) -> bool {
        self.gateway.avoid(nodes)
    }
}
