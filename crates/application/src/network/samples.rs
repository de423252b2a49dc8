//! A small cluster without VMs, for tests.

use super::gateway::Gateway;
use super::names::{Key, Names, pod_ip};
use super::router::Router;
use futures::FutureExt as _;
use futures::future::{BoxFuture, pending};
use ktcw_adapters::ssh::systemd::Units;
use ktcw_adapters::ssh::{Cmd, Guest, GuestError, Output, Tunnel};
use ktcw_model::mutex::lock;
use ktcw_model::plan::{Accel, Plan, samples};
use ktcw_model::spec::NodeName;
use serde_json::{Value, from_value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};

/// Connections to this port get no answer.
const SILENT_PORT: u16 = 9;

pub(crate) fn plan() -> Plan {
    let mut plan = samples::plan("lab", 1, 2, Accel::Tcg);
    plan.network.pod_cidr = "10.0.0.0/16".parse().expect("a network");
    plan.network.service_cidr = "10.96.0.0/16".parse().expect("a network");
    plan
}

pub(crate) fn router(nodes: &Arc<Nodes>, names: Names) -> Router {
    let plan = plan();
    Router::new(Arc::new(Gateway::new(nodes.clone(), &plan)), tokio::sync::watch::channel(names).1, plan.network)
}

/// The namespace `shop`, with three replicas behind each kind of Service. db-2 is not ready. No Service has a selector.
pub(crate) fn names() -> Names {
    let mut names = Names { home: "shop".to_owned(), ..Names::default() };
    let replicas = ["db-0", "db-1", "db-2"];
    replicas.iter().enumerate().for_each(|(nth, name)| names.add_pod(name, &format!("10.0.{nth}.1")));
    names.add_pod("maintenance-0", "10.0.3.1");
    names.add_service("db", json!({ "clusterIP": "None" }), &replicas);
    names.add_service("plain", json!({ "clusterIP": "10.96.0.2" }), &replicas);
    names.add_service("sticky", json!({ "clusterIP": "10.96.0.3", "sessionAffinity": "ClientIP" }), &replicas);
    names.add_service("nearby", json!({ "clusterIP": "10.96.0.4", "internalTrafficPolicy": "Local" }), &replicas);
    names.add_service("alias", json!({ "type": "ExternalName", "externalName": "db.shop.svc.cluster.local." }), &[]);
    names.add_service("outside", json!({ "type": "ExternalName", "externalName": "www.example.org" }), &[]);
    names
}

fn key(name: &str) -> Key {
    ("shop".to_owned(), name.to_owned())
}

impl Names {
    /// Adds a pod. Its name begins with the name of its StatefulSet.
    pub(crate) fn add_pod(&mut self, name: &str, ip: &str) {
        let owners = json!([{ "kind": "StatefulSet", "name": name.split('-').next() }]);
        let metadata = json!({ "name": name, "namespace": "shop", "ownerReferences": owners });
        let spec = json!({ "containers": [{ "name": "db", "ports": [{ "name": "sql", "containerPort": 5432 }] }] });
        self.pods.insert(
            key(name),
            from_value(json!({ "metadata": metadata, "spec": spec, "status": { "podIP": ip } })).expect("a pod"),
        );
        self.seen.insert(key(name));
    }

    /// Adds a Service that leads from port 80 to 8080.
    pub(crate) fn add_service(&mut self, name: &str, mut spec: Value, pods: &[&str]) {
        spec["ports"] = json!([{ "name": "http", "port": 80, "targetPort": 8080 }]);
        let metadata = json!({ "name": name, "namespace": "shop", "labels": { "kubernetes.io/service-name": name } });
        let endpoint = |pod: &&str| json!({ "addresses": [pod_ip(&self.pods[&key(pod)])], "hostname": pod, "conditions": { "ready": *pod != "db-2" } });
        let endpoints: Value = pods.iter().map(endpoint).collect();
        let slice = json!({ "metadata": metadata, "endpoints": endpoints, "ports": [{ "name": "http", "port": 8080 }] });
        self.slices.insert(key(name), from_value(slice).expect("a slice"));
        self.services.insert(key(name), from_value(json!({ "metadata": metadata, "spec": spec })).expect("a Service"));
        self.seen.insert(key(name));
    }
}

type Server = Arc<dyn Fn(DuplexStream) + Send + Sync>;

/// Nodes that only open tunnels.
#[derive(Default)]
pub(crate) struct Nodes {
    pub silent: Mutex<BTreeSet<NodeName>>,
    /// Addresses that one node refuses, although the others reach them.
    pub closed: Mutex<BTreeSet<(NodeName, SocketAddr)>>,
    servers: Mutex<BTreeMap<String, Server>>,
}

impl Nodes {
    /// Answers one request on each connection to `IP:PORT`.
    pub(crate) fn serve(&self, address: &str, answer: impl Fn(&str) -> String + Send + Sync + 'static) {
        let answer = Arc::new(answer);
        self.accept(address, move |mut stream| {
            let answer = answer.clone();
            tokio::spawn(async move {
                let mut request = Vec::with_capacity(4096);
                stream.read_buf(&mut request).await?;
                stream.write_all(answer(&String::from_utf8_lossy(&request)).as_bytes()).await
            });
        });
    }

    /// Gives each connection to `IP:PORT` to a function.
    pub(crate) fn accept(&self, address: &str, server: impl Fn(DuplexStream) + Send + Sync + 'static) {
        lock(&self.servers).insert(address.to_owned(), Arc::new(server));
    }
}

impl Guest for Nodes {
    fn tunnel<'a>(&'a self, node: &'a NodeName, to: SocketAddr, _: Duration) -> BoxFuture<'a, Result<Tunnel, GuestError>> {
        if lock(&self.silent).contains(node) || to.port() == SILENT_PORT {
            return pending().boxed();
        }
        let refused = GuestError::TunnelFailed { node: node.clone(), to: to.to_string(), reason: "refused".to_owned() };
        let is_open = !lock(&self.closed).contains(&(node.clone(), to));
        let tunnel = lock(&self.servers).get(&to.to_string()).filter(|_| is_open).cloned().map(|server| {
            let (ours, theirs) = tokio::io::duplex(4096);
            server(theirs);
            Tunnel::of(ours)
        });
        async { tunnel.ok_or(refused) }.boxed()
    }
    fn forget<'a>(&'a self, _: &'a NodeName) -> BoxFuture<'a, ()> {
        async {}.boxed()
    }
    fn run<'a>(&'a self, _: &'a NodeName, _: Cmd) -> BoxFuture<'a, Result<Output, GuestError>> {
        panic!("not a tunnel")
    }
    fn shell<'a>(&'a self, _: &'a NodeName, _: Duration) -> BoxFuture<'a, Result<Tunnel, GuestError>> {
        panic!("not a tunnel")
    }
    fn units<'a>(&'a self, _: &'a NodeName, _: &'a [String], _: Duration) -> BoxFuture<'a, Result<Units, GuestError>> {
        panic!("not a tunnel")
    }
}
