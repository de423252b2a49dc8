//! Test helpers: the inputs of a run, and an API server that always answers the same.

use crate::run::options::{Options, Stage};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use ktcw_fault::etcd::{EtcdCluster, MemberUrls};
use ktcw_fault::kube::{ApiEndpoint, ApiProbeRequest, Kube, KubeSample, KubeView, ObservedPod, ProbeConnection};
use ktcw_fault::model::environment::Environment;
use ktcw_fault::model::error::FaultError;
use ktcw_fault::model::time_bounds::Timing;
use ktcw_model::cluster_time;
use ktcw_model::mutex::lock;
use ktcw_model::spec::NodeName;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// A cluster whose members listen on these addresses, without TLS.
pub fn etcd_cluster(members: &[SocketAddr]) -> EtcdCluster {
    let endpoint = |(node, address): (NodeName, &SocketAddr)| MemberUrls {
        node,
        client_url: format!("http://{address}"),
        peer_url: format!("http://{address}"),
    };
    EtcdCluster {
        members: (0..).map(NodeName::controller).zip(members).map(endpoint).collect(),
        tls: None,
        quota_mib: 1638,
        environment: Environment {
            cluster: "lab".to_owned(),
            acceleration: "processes".to_owned(),
            time_dilation: Default::default(),
            kubernetes: String::new(),
            timing: Timing::native(),
            host_load: 0.0,
            host_cpus: 1,
        },
    }
}

/// The options of a run without Kubernetes and without an application.
pub fn options(progress: impl Fn(Stage) + Send + Sync + 'static) -> Options {
    Options {
        run: "a-run".to_owned(),
        seed: 1,
        started: jiff::Timestamp::UNIX_EPOCH,
        directory: "/nonexistent".into(),
        cancel: CancellationToken::new(),
        kube: None,
        application: None,
        is_control: false,
        is_shared: false,
        healthy: Default::default(),
        earlier_writes: Vec::new(),
        warnings: Vec::new(),
        may_have_leftovers: true,
        control: Vec::new(),
        contention: Arc::new(|| (0, 0)),
        progress: Arc::new(move |stage, _| progress(stage)),
    }
}

/// An API server that returns `view` after a delay and has no pods.
#[derive(Default)]
pub struct Kubernetes {
    /// How long each answer takes.
    pub late: Duration,
    /// What it says about the cluster.
    pub view: KubeView,
    /// How many requests for pods fail before one succeeds.
    pub refusals: Mutex<u32>,
}

impl Kube for Kubernetes {
    fn view(&self) -> BoxFuture<'_, Result<KubeView, FaultError>> {
        cluster_time::sleep(self.late).map(|()| Ok(self.view.clone())).boxed()
    }
    fn unready(&self) -> BoxFuture<'_, Result<Vec<String>, FaultError>> {
        self.view().map(|view| Ok(view?.unready)).boxed()
    }
    fn endpoints(&self) -> Vec<ApiEndpoint> {
        vec![]
    }
    fn probe<'a>(&'a self, _: &'a ApiEndpoint, _: ProbeConnection, _: ApiProbeRequest) -> BoxFuture<'a, Result<(), FaultError>> {
        async { Ok(()) }.boxed()
    }
    fn sample(&self) -> BoxFuture<'_, Result<KubeSample, FaultError>> {
        async { Err(FaultError::unhealthy("not asked")) }.boxed()
    }
    fn pods(&self) -> BoxFuture<'_, Result<Vec<ObservedPod>, FaultError>> {
        let mut refusals = lock(&self.refusals);
        let answer = if *refusals == 0 { Ok(vec![]) } else { Err(FaultError::unhealthy("connection timed out")) };
        *refusals = refusals.saturating_sub(1);
        async { answer }.boxed()
    }
    fn forget(&self) -> BoxFuture<'_, Result<(), FaultError>> {
        async { Ok(()) }.boxed()
    }
}
