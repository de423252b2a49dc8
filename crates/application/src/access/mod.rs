//! The user's application on real VMs, as probes, clients and commands on this computer reach it.

pub mod caveats;
mod client_login;
pub mod cluster_network;
mod conditions;
pub mod custom_resources;
mod endings;
mod http_connection;
mod http_probe;
mod kept_connections;
mod logs;
mod managers;
pub mod masking;
pub(crate) mod misplaced;
mod network_policies;
pub mod pods;
mod probes;
pub mod scope;
pub mod shell;
mod variables;
pub mod workloads;

use crate::access::client_login::{ClientLogin, check_in_scope};
use crate::access::cluster_network::ClusterNetwork;
use crate::access::custom_resources::Resources;
use crate::access::endings::Endings;
use crate::access::logs::{Followers, LogBuffer};
use crate::access::probes::Prober;
use crate::access::scope::Scope;
use crate::access::shell::Shell;
use crate::interface::{Application, ClientPipes, OnLostRequest};
use crate::network::outside::Outside;
use crate::network::router::Router;
use crate::secrets::Secrets;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{Event, Pod};
use ktcw_adapters::kube::{Api, ContainerRun};
use ktcw_engine::user_files::UserFiles;
use ktcw_fault::harm::{self, BarePods};
use ktcw_fault::model::clock::Clock;
use ktcw_fault::model::error::FaultError;
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::target::Chosen;
use ktcw_fault::model::view::PodView;
use ktcw_fault::vms::TargetVms;
use ktcw_judge::file::application::Probe;
use ktcw_judge::file::drill::Drill;
use ktcw_judge::file::references::{SecretData, SecretKey};
use ktcw_judge::history::contacts::Contacts;
use ktcw_judge::history::failure::Failure;
use ktcw_judge::history::log::LogLine;
use ktcw_judge::history::pods::{Exit, Frame, PodState};
use ktcw_model::cluster_time;
use ktcw_model::mutex::lock;
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::NodeName;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// How old the list of workloads and nodes in a frame may be. They rarely change, and each request costs an emulated API server.
const WORKLOADS_MAX_AGE: Duration = Duration::from_secs(2);

/// The time limit of each request to the API during a run.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// How often the last frame is searched for new containers, which costs no request.
const LOG_POLL: Duration = Duration::from_millis(200);

/// The implementation of [`Application`] for a cluster of VMs.
pub struct Access {
    network: ClusterNetwork,
    /// The shell for the drill's commands. It is in the cluster's network if the drill has any command.
    pub shell: Shell,
    client_shell: Shell,
    /// The client has a router of its own, so that other commands cannot vouch for it.
    client_router: Arc<Router>,
    /// It is `None` if the client has no URL. The error says why the client must not start.
    client_login: Option<Result<ClientLogin, Failure>>,
    probers: Vec<Prober>,
    /// The keys of Secrets that the client's URL and the probes refer to.
    referenced_keys: BTreeSet<SecretKey>,
    /// The application's Secrets. Only the referenced keys are kept current.
    secret_data: Mutex<SecretData>,
    /// One reload runs at a time, so that an old answer never replaces a newer one.
    reloading: tokio::sync::Mutex<()>,
    /// Everything to mask: the logins of the probes, and the values of the application's Secrets.
    all_secrets: Mutex<Arc<Secrets>>,
    log: Arc<Mutex<LogBuffer>>,
    /// The pods of the last frame, with their names in it.
    last_pods: Mutex<Vec<(String, Pod)>>,
    endings: Mutex<Endings>,
    api: Api,
    scope: Scope,
    has_setup: bool,
    cache: tokio::sync::Mutex<Cache>,
}

#[derive(Default)]
struct Cache {
    /// The last frame whose owners and nodes were read, and when.
    frame: Option<(cluster_time::Instant, Frame)>,
    resources: Resources,
}

impl Access {
    /// Joins the cluster's network, reads the application's Secrets, and prepares the probes and the sandboxes for commands and for the
    /// client. `shell` must be outside the cluster's network. `status` is told while this waits for a controller.
    ///
    /// # Errors
    /// `Blame::KtcwVm` if the API does not answer, or the host allows no sandbox. A missing Secret fails only what uses it, because the
    /// command of a setup may still create it.
    pub async fn open(
        drill: &Drill,
        vms: &TargetVms,
        api: &Api,
        shell: Shell,
        files: Arc<UserFiles>,
        status: impl FnMut(&str),
    ) -> Result<Access, Failure> {
        let network = ClusterNetwork::open(&vms.plan, vms.guest.clone(), api, Scope::of(drill), files, status).await?;
        let secrets = Scope::of(drill).secrets(api).await.map_err(Failure::ours)?;
        let mut probers = Vec::new();
        for probe in &drill.probes {
            probers.push(Prober::new(probe, &network, &shell, &secrets).await?);
        }
        let mut client_router = network.new_router();
        let mut client_login = None;
        if let Some((client, url)) = drill.client.as_ref().zip(drill.client_url()) {
            // A client with a URL needs nothing outside the cluster, unless the drill says so.
            client_router.outside = Outside::Only(client.allow_outside.clone());
            let login = ClientLogin::new(client, url, &secrets, &mut client_router);
            client_login = Some(check_in_scope(url, &client_router, &Scope::of(drill)).and(login));
        }
        let client_router = Arc::new(client_router);
        let all_secrets = Secrets::of(drill).and_data(&secrets).except(network.public_words());
        let client_shell = if drill.client.is_some() { network.attach_to(&client_router, &shell).await? } else { shell.clone() };
        let shell = if drill.commands().is_empty() { shell } else { network.attach(&shell).await? };
        Ok(Access {
            client_shell,
            client_router,
            client_login,
            shell,
            network,
            probers,
            referenced_keys: drill.secret_keys(),
            secret_data: Mutex::new(secrets),
            reloading: tokio::sync::Mutex::default(),
            all_secrets: Mutex::new(Arc::new(all_secrets)),
            log: Arc::default(),
            last_pods: Mutex::default(),
            endings: Mutex::new(Endings::new(drill.logs)),
            api: api.within(REQUEST_TIMEOUT),
            scope: Scope::of(drill),
            has_setup: drill.setup.is_some(),
            cache: tokio::sync::Mutex::default(),
        })
    }

    /// Tries one of the drill's probes once. Returns the response or the output, which only the terminal may show.
    ///
    /// # Errors
    /// `Blame::User` if the probe names a Secret that is missing, or nothing that has ever existed. `Blame::KtcwVm` if the gateway or
    /// the API does not answer.
    pub async fn attempt(&self, probe: &Probe, timeout: Duration) -> Result<String, Failure> {
        let prober = self.prober(probe).ok_or_else(|| Failure::ours("unknown probe"))?;
        prober.attempt(timeout).await.map_err(|failure| self.masked(failure))
    }

    fn prober(&self, probe: &Probe) -> Option<&Prober> {
        self.probers.iter().find(|prober| prober.probe == *probe)
    }

    fn masked(&self, failure: Failure) -> Failure {
        Failure { message: self.mask(&failure.message), output: self.mask(&failure.output), ..failure }
    }

    /// Fails if the client's `url` is a reference whose value leads to a namespace that the drill does not test.
    pub(crate) fn check_url_in_scope(&self, url: &str) -> Result<(), Failure> {
        check_in_scope(url, &self.client_router, &self.scope)
    }

    /// Fails unless the client's URL has a value, and a ready pod serves its host.
    pub(crate) fn check_url_has_server(&self) -> Result<(), Failure> {
        self.client_login.clone().transpose()?;
        match &self.client_router.url_host {
            Some(host) if self.client_router.url_endpoints().is_empty() => {
                Err(Failure::application(format!("client.url: {host} has no ready pod")))
            }
            _ => Ok(()),
        }
    }

    /// The name that frames have for the pod with this address, or else the address itself.
    fn name_of(&self, ip: Ipv4Addr) -> String {
        let names = self.client_router.names.borrow();
        names.pod_at(ip).map_or_else(|| ip.to_string(), |(namespace, name)| self.scope.qualify(name, Some(namespace)))
    }

    /// Adds the Secrets that the run has created, and keeps those that it has deleted. Returns `None` if the API has not
    /// answered, in which case no log line is safe to keep.
    async fn current_secrets(&self) -> Option<Arc<Secrets>> {
        let values = self.scope.secrets(&self.api).await.ok()?;
        let known = &mut *lock(&self.all_secrets);
        *known = Arc::new(Secrets::clone(known).and_data(&values).except(self.network.public_words()));
        Some(known.clone())
    }

    /// Reads one key of a Secret again, and gives a new value to the probes. Returns whether the value has changed.
    async fn reload_secret(&self, referenced: &SecretKey) -> bool {
        let (name, namespace) = self.scope.split(&referenced.secret);
        let Ok(Some(value)) = self.api.secret_value(namespace, name, &referenced.key).await else { return false };
        let data = &mut *lock(&self.secret_data);
        if referenced.value_in(data) == Some(&value) {
            return false;
        }
        data.entry(referenced.secret.clone()).or_default().insert(referenced.key.clone(), value);
        // The new value is masked before anything can use it, and the old one stays masked.
        let known = &mut *lock(&self.all_secrets);
        *known = Arc::new(Secrets::clone(known).and_data(data));
        self.probers.iter().for_each(|prober| prober.log_in_with(data));
        true
    }

    /// Reads the pods, and their owners and the nodes too unless the cache has those. One frame is read at a time, so that an old
    /// answer never replaces a newer one.
    async fn read_frame(&self) -> Result<Frame, Failure> {
        let Access { api, scope, .. } = self;
        let mut cache = self.cache.lock().await;
        let objects = scope.pods(api, "").await.map_err(Failure::ours)?;
        let unready = scope.unready_pods(api).await?;
        let secrets = self.secrets();
        let pods: Vec<PodState> =
            objects.iter().map(|pod| lock(&self.endings).explain(pod, scope.state(pod, &unready), &secrets)).collect();
        *lock(&self.last_pods) = pods.iter().map(|pod| pod.name.clone()).zip(objects.iter().cloned()).collect();
        // A pod that is scaled away must not appear beside the old number of replicas, so the owners are read after any change.
        if let Some((read_at, frame)) = &cache.frame
            && read_at.elapsed() < WORKLOADS_MAX_AGE
            && frame.pods == pods
        {
            return Ok(frame.clone());
        }
        let mut owners = scope.owners_and_nodes(api, &objects, &mut cache.resources).await.map_err(Failure::ours)?;
        // An operator may quote a login in the condition of its resource.
        owners.incomplete.values_mut().for_each(|problem| *problem = self.mask(problem));
        let frame = Frame { pods, ..owners };
        cache.frame = Some((cluster_time::Instant::now(), frame.clone()));
        Ok(frame)
    }
}

impl Application for Access {
    fn probe<'a>(&'a self, probe: &'a Probe, timeout: Duration) -> BoxFuture<'a, Result<(), Failure>> {
        self.attempt(probe, timeout).map(|answer| answer.map(drop)).boxed()
    }

    fn keep_connections<'a>(
        &'a self,
        probe: &'a Probe,
        timeout: Duration,
        stop: &'a CancellationToken,
        on_lost: OnLostRequest<'a>,
    ) -> BoxFuture<'a, ()> {
        async move {
            let Some(prober) = self.prober(probe) else { return };
            prober.kept.keep_busy(timeout, stop, &|took, failure| on_lost(took, self.masked(failure))).await;
        }
        .boxed()
    }

    fn start_client(&self, command: &str, number: u8) -> Result<ClientPipes, Failure> {
        let mut shell = self.client_shell.clone();
        shell.environment.push(("KTCW_CLIENT".into(), number.to_string().into()));
        if let Some(login) = self.client_login.clone() {
            let url = login?.resolve(&lock(&self.secret_data), &self.network.files)?;
            shell.environment.push(("KTCW_URL".into(), url.into()));
        }
        shell.start(command)
    }

    fn login_remark(&self) -> Option<String> {
        self.client_login.as_ref()?.as_ref().ok()?.remark(&lock(&self.secret_data))
    }

    fn reload_secrets(&self) -> BoxFuture<'_, Vec<SecretKey>> {
        async {
            let _alone = self.reloading.lock().await;
            let mut changed = Vec::new();
            for referenced in &self.referenced_keys {
                if self.reload_secret(referenced).await {
                    changed.push(referenced.clone());
                }
            }
            changed
        }
        .boxed()
    }

    fn run_check<'a>(&'a self, command: &'a str, input: String, timeout: Duration) -> BoxFuture<'a, Result<(), Failure>> {
        self.shell.check(command, input, timeout).map(|result| result.map(drop)).boxed()
    }

    fn run_command<'a>(&'a self, command: &'a str, timeout: Duration) -> BoxFuture<'a, Result<(), Failure>> {
        self.shell.run_step(command, timeout).map(|result| result.map(drop)).boxed()
    }

    fn client_contacts(&self) -> Contacts {
        self.client_router.contacts()
    }

    fn hidden_endpoints(&self) -> usize {
        self.client_router.hidden_endpoints()
    }

    fn url_endpoints(&self) -> Vec<String> {
        self.client_router.url_endpoints().into_iter().map(|ip| self.name_of(ip)).collect()
    }

    fn servers_since(&self, time: cluster_time::Instant) -> BTreeSet<SocketAddr> {
        self.client_router.servers_since(time)
    }

    fn pods_at(&self, server: SocketAddr) -> BoxFuture<'_, Vec<String>> {
        async move {
            let SocketAddr::V4(server) = server else { return Vec::new() };
            self.client_router.endpoints_at(server).await.into_iter().map(|ip| self.name_of(ip)).collect()
        }
        .boxed()
    }

    fn pod_port(&self, server: SocketAddr) -> Option<u16> {
        let SocketAddr::V4(server) = server else { return None };
        self.client_router.pod_port(server)
    }

    fn steer(&self, endpoint: Option<usize>) {
        self.client_router.steer(endpoint);
    }

    fn frame(&self) -> BoxFuture<'_, Result<Frame, Failure>> {
        self.read_frame().boxed()
    }

    fn pods<'a>(&'a self, selector: &'a str) -> BoxFuture<'a, Result<Vec<PodView>, Failure>> {
        self.scope.views(&self.api, selector).boxed()
    }

    fn check_harm<'a>(&'a self, fault: &'a Fault, chosen: &'a Chosen, hold: Duration) -> BoxFuture<'a, Result<(), FaultError>> {
        let bare_pods = if self.has_setup { BarePods::Restorable } else { BarePods::Irreplaceable };
        harm::check(&self.api, fault, chosen, hold, bare_pods).boxed()
    }

    fn exit_log<'a>(&'a self, pod: &'a str, exit: &'a Exit) -> BoxFuture<'a, Option<Vec<String>>> {
        let (name, namespace) = self.scope.split(pod);
        let log = self.api.log_tail(namespace, name, &exit.container, pods::LOG_LINES, ContainerRun::Previous);
        async {
            let log = log.await.ok()?;
            Some(self.current_secrets().await?.mask(&log).lines().map(one_line).collect())
        }
        .boxed()
    }

    fn watch_events<'a>(&'a self, on_event: &'a (dyn Fn(String) + Sync)) -> BoxFuture<'a, ()> {
        async move {
            let on_event = |event: Event| {
                lock(&self.endings).note(&event);
                on_event(one_line(&self.mask(&pods::describe_event(event))));
            };
            pods::watch_events(&self.api, &self.scope.namespaces, &on_event).await;
        }
        .boxed()
    }

    fn logs(&self) -> BoxFuture<'_, BTreeMap<String, Vec<String>>> {
        async {
            let Some(secrets) = self.current_secrets().await else { return BTreeMap::new() };
            pods::last_logs(&self.api, self.scope.pods(&self.api, "").await.unwrap_or_default(), &secrets).await
        }
        .boxed()
    }

    fn secrets(&self) -> Arc<Secrets> {
        lock(&self.all_secrets).clone()
    }

    fn follow_logs(&self, clock: Clock) -> BoxFuture<'_, ()> {
        let mut followers = Followers::new(self.api.clone(), clock, self.log.clone());
        async move {
            let mut may_have_new_secrets = false;
            loop {
                may_have_new_secrets |= followers.update(&lock(&self.last_pods));
                // A new container may print a new Secret. If the API does not answer, the next round asks again.
                if may_have_new_secrets && self.current_secrets().await.is_some() {
                    may_have_new_secrets = false;
                }
                cluster_time::sleep(LOG_POLL).await;
            }
        }
        .boxed()
    }

    fn followed_logs(&self) -> BoxFuture<'_, Vec<LogLine>> {
        async { self.current_secrets().await.map_or_else(Vec::new, |secrets| lock(&self.log).masked(&secrets)) }.boxed()
    }

    fn is_connected(&self) -> BoxFuture<'_, bool> {
        self.network.gateway.is_settled().boxed()
    }

    fn fail_over(&self) -> BoxFuture<'_, ()> {
        self.network.gateway.fail_over().boxed()
    }

    fn avoid(&self, nodes: &BTreeSet<NodeName>) -> bool {
        self.network.gateway.avoid(nodes)
    }
}
