//! The user's application on real VMs, as probes, clients and commands on this computer reach it.

mod gateway;
pub mod installation;
mod names;
pub mod pods;
mod ports;
mod probes;
pub mod scope;
pub mod shell;

use crate::access::scope::Scope;
use crate::access::shell::Shell;
use crate::file::application::Probe;
use crate::file::drill::Drill;
use crate::history::failure::Failure;
use crate::history::pods::Frame;
use crate::workload::world::{Application, ClientPipes};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use ktcw_clients::kube::{Api, retry_read};
use ktcw_engine::user_files::UserFiles;
use ktcw_fault::model::view::PodView;
use ktcw_fault::vms::Vms;
use ktcw_model::cluster_time;
use ktcw_model::spec::NodeName;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How old the list of workloads and nodes in a frame may be. They rarely change, and each request costs an emulated API server.
const WORKLOADS_MAX_AGE: Duration = Duration::from_secs(2);
/// The file with the current replicas and their local ports. The variable `KTCW_REPLICAS` has its path.
const REPLICAS: &str = "replicas.json";

/// Reaches the Services that existed when it was opened, and the pods of the latest frame.
pub struct Access {
    /// Has variables for each Service and pod of the application, such as `WEB_SERVICE_HOST`. They name local ports.
    pub shell: Shell,
    gateway: Arc<gateway::Gateway>,
    ports: ports::Ports,
    api: Api,
    scope: Scope,
    has_setup: bool,
    files: Arc<UserFiles>,
    /// One frame is read at a time, so that an old answer never replaces a newer one.
    cache: tokio::sync::Mutex<Cache>,
    destinations: probes::Destinations,
}

struct Cache {
    /// A frame without pods, and when it was read.
    workloads: Option<(cluster_time::Instant, Frame)>,
    /// What the file `REPLICAS` has.
    replicas: Value,
}

impl Access {
    pub async fn open(drill: &Drill, vms: &Vms, api: &Api, mut shell: Shell, files: Arc<UserFiles>) -> Result<Access, Failure> {
        let with_proxy = vms.plan.control_planes().chain(vms.plan.workers()).map(|node| node.name.clone());
        let (gateway, scope) = (Arc::new(gateway::Gateway::new(vms.guest.clone(), with_proxy.collect())), Scope::of(drill));
        let (services, pods) =
            tokio::try_join!(retry_read(|| api.services()), retry_read(|| scope.pods(api, ""))).map_err(Failure::ours)?;
        let ports = ports::Ports::new(gateway.clone(), names::Names::new(drill.namespace(), services.clone()));
        let replicas = ports.follow(&scope, &pods).map_err(Failure::ours)?;
        let path = files.write(REPLICAS, replicas.to_string().as_bytes()).map_err(Failure::ours)?;
        shell.environment.extend(ports.variables(&scope, &services, &pods).map_err(Failure::ours)?);
        shell.environment.push(("KTCW_REPLICAS".into(), path.into()));
        Ok(Access {
            shell,
            gateway,
            ports,
            api: api.within(Duration::from_secs(5)),
            scope,
            has_setup: drill.setup.is_some(),
            files,
            cache: tokio::sync::Mutex::new(Cache { workloads: None, replicas }),
            destinations: probes::Destinations::default(),
        })
    }

    async fn read_frame(&self) -> Result<Frame, Failure> {
        let (Access { api, scope, .. }, mut cache) = (self, self.cache.lock().await);
        let workloads = match cache.workloads.take().filter(|(read, _)| read.elapsed() < WORKLOADS_MAX_AGE) {
            Some(fresh) => fresh,
            None => (cluster_time::Instant::now(), scope.workloads_and_nodes(api).await.map_err(Failure::ours)?),
        };
        let frame = cache.workloads.insert(workloads).1.clone();
        let (pods, unready) = (scope.pods(api, "").await.map_err(Failure::ours)?, scope.unready_pods(api).await?);
        let replicas = self.ports.follow(scope, &pods).map_err(Failure::ours)?;
        if replicas != cache.replicas {
            self.files.write(REPLICAS, replicas.to_string().as_bytes()).map_err(Failure::ours)?;
            cache.replicas = replicas;
        }
        Ok(Frame { pods: pods.iter().map(|pod| scope.state(pod, &unready)).collect(), ..frame })
    }
}

impl Application for Access {
    fn probe<'a>(&'a self, probe: &'a Probe, timeout: Duration) -> BoxFuture<'a, Result<(), Failure>> {
        self.attempt(probe, timeout).boxed()
    }

    fn start_client(&self, command: &str, number: u8) -> Result<ClientPipes, Failure> {
        let mut shell = self.shell.clone();
        shell.environment.push(("KTCW_CLIENT".into(), number.to_string().into()));
        shell.start(command)
    }

    fn run_check<'a>(&'a self, command: &'a str, input: String, timeout: Duration) -> BoxFuture<'a, Result<(), Failure>> {
        self.shell.check(command, input, timeout).boxed()
    }

    fn run_command<'a>(&'a self, command: &'a str, timeout: Duration) -> BoxFuture<'a, Result<(), Failure>> {
        self.shell.run(command, timeout).map(|result| result.map(drop)).boxed()
    }

    fn frame(&self) -> BoxFuture<'_, Result<Frame, Failure>> {
        self.read_frame().boxed()
    }

    fn pods<'a>(&'a self, selector: &'a str) -> BoxFuture<'a, Result<Vec<PodView>, Failure>> {
        self.scope.views(&self.api, selector).boxed()
    }

    fn check_drain<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<(), Failure>> {
        let obstacle = ktcw_fault::kinds::drain::obstacle(&self.api, node, self.has_setup);
        async { obstacle.await.map_err(Failure::ours)?.map_or(Ok(()), |why| Err(Failure::user(why))) }.boxed()
    }

    fn watch_events<'a>(&'a self, on_event: &'a (dyn Fn(String) + Sync)) -> BoxFuture<'a, ()> {
        pods::watch_events(&self.api, &self.scope.namespaces, on_event).boxed()
    }

    fn logs(&self) -> BoxFuture<'_, BTreeMap<String, Vec<String>>> {
        async { pods::last_logs(&self.api, self.scope.pods(&self.api, "").await.unwrap_or_default()).await }.boxed()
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
