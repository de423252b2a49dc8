//! Puts the user's programs into the cluster's network, with the variables and files that describe the application.

use super::masking::public_words;
use super::scope::Scope;
use super::shell::Shell;
use super::variables::{proxy_exceptions, replicas, variables};
use crate::network::gateway::Gateway;
use crate::network::names::Names;
use crate::network::router::Router;
use crate::network::sandbox::{Sandbox, write_resolver_files};
use crate::network::watches;
use ktcw_adapters::kube::Api;
use ktcw_adapters::netns::original_namespace_variable;
use ktcw_adapters::ssh::Guest;
use ktcw_engine::cluster::fork_namespace::SANDBOX_VARIABLE;
use ktcw_engine::user_files::UserFiles;
use ktcw_judge::history::failure::Failure;
use ktcw_model::cluster_time::sleep;
use ktcw_model::plan::Plan;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;

const REPLICAS: &str = "replicas.json";

/// Follows the cluster's Services and pods until it is dropped. Valid until the next restore.
pub struct ClusterNetwork {
    pub(super) gateway: Arc<Gateway>,
    /// The router of all programs except the probes and the client.
    router: Arc<Router>,
    scope: Scope,
    resolver_files: Vec<PathBuf>,
    replicas_file: PathBuf,
    _tasks: JoinSet<()>,
    /// The private files of the programs in this network.
    pub(super) files: Arc<UserFiles>,
}

/// The file that `KTCW_REPLICAS` names, which lists the application's pods.
struct ReplicasFile {
    names: watch::Receiver<Names>,
    scope: Scope,
    /// A task must not keep the credentials on disk, because this process may exit before an aborted task is dropped.
    files: Weak<UserFiles>,
}

impl ReplicasFile {
    /// Writes the file, and returns its path.
    fn write(&self) -> std::io::Result<PathBuf> {
        let content = replicas(&self.names.borrow(), &self.scope).to_string();
        self.files.upgrade().ok_or(std::io::ErrorKind::NotFound)?.write(REPLICAS, content.as_bytes())
    }

    async fn keep_current(mut self) {
        while self.names.changed().await.is_ok() {
            // The next change tries again.
            let _ = self.write();
        }
    }
}

impl ClusterNetwork {
    /// Starts to follow the cluster's Services and pods, and writes the files that sandboxes need. It needs neither root nor namespaces.
    /// If a controller has just started, it waits for that controller, and tells `status` so.
    ///
    /// # Errors
    /// The API does not answer, or `files` cannot be written.
    pub async fn open(
        plan: &Plan,
        guest: Arc<dyn Guest>,
        api: &Api,
        scope: Scope,
        files: Arc<UserFiles>,
        status: impl FnMut(&str),
    ) -> Result<ClusterNetwork, Failure> {
        let gateway = Arc::new(Gateway::new(guest, plan));
        let mut tasks = JoinSet::new();
        let names = watches::start(api, &scope.namespaces[0], &mut tasks).await.map_err(Failure::ours)?;
        gateway.await_proxy(status).await;
        let router = Arc::new(Router::new(gateway.clone(), names.clone(), plan.network.clone()));
        let resolver_files = write_resolver_files(&router, &files).map_err(Failure::ours)?;
        let replicas = ReplicasFile { names, scope: scope.clone(), files: Arc::downgrade(&files) };
        let replicas_file = replicas.write().map_err(Failure::ours)?;
        tasks.spawn(replicas.keep_current());
        Ok(ClusterNetwork { gateway, router, scope, resolver_files, replicas_file, _tasks: tasks, files })
    }

    /// The names and ports of all Services and pods, which are no secrets.
    pub(super) fn public_words(&self) -> BTreeSet<String> {
        let names = self.router.names.borrow();
        public_words(names.services.values(), names.pods.values())
    }

    /// Creates a router that is steered independently of all others.
    pub(super) fn new_router(&self) -> Router {
        Router::new(self.gateway.clone(), self.router.names.clone(), self.router.plan.clone())
    }

    /// Returns the same shell in a new sandbox, with variables for the Services and pods that exist now.
    ///
    /// # Errors
    /// The host does not allow a sandbox. [`check_host`](crate::network::sandbox::check_host) finds that out beforehand.
    pub async fn attach(&self, shell: &Shell) -> Result<Shell, Failure> {
        self.attach_to(&self.router, shell).await
    }

    /// Like `attach`, but the sandbox's connections go through the given router.
    pub(super) async fn attach_to(&self, router: &Arc<Router>, shell: &Shell) -> Result<Shell, Failure> {
        let sandbox = Sandbox::create(router, &self.resolver_files).await;
        let sandbox = sandbox.map_err(|error| Failure::ours(error).during("could not create a network namespace"))?;
        let mut shell = Shell { sandbox: Some(Arc::new(sandbox)), ..shell.clone() };
        self.set_variables(&mut shell);
        Ok(shell)
    }

    /// Adds the variables that describe the application, and keeps the user's HTTP proxy away from the cluster.
    fn set_variables(&self, shell: &mut Shell) {
        let names = self.router.names.borrow();
        let plan = &self.router.plan;
        for (_, exceptions) in shell.environment.iter_mut().filter(|(name, _)| name.eq_ignore_ascii_case("no_proxy")) {
            exceptions.push(format!(
                ",{},{},{}",
                plan.pod_cidr,
                plan.service_cidr,
                proxy_exceptions(&names, &self.scope).join(",")
            ));
        }
        shell.environment.extend(variables(&names, &self.scope).into_iter().map(|(name, value)| (name.into(), value.into())));
        shell.environment.push(("KTCW_REPLICAS".into(), self.replicas_file.clone().into()));
        // The commands may run ktcw-vm.
        if nix::unistd::geteuid().is_root() {
            let (name, path) = original_namespace_variable();
            shell.environment.push((name.into(), path.into()));
        } else {
            shell.environment.push((SANDBOX_VARIABLE.into(), plan.name.as_str().into()));
        }
    }

    /// Replaces the node that carries the connections whenever it fails. A run does that itself, and records the gaps.
    pub async fn stay_connected(&self) -> std::convert::Infallible {
        loop {
            if !self.gateway.is_settled().await {
                self.gateway.fail_over().await;
            }
            sleep(Duration::from_secs(1)).await;
        }
    }
}
