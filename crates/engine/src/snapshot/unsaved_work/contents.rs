//! Reads what a user may have put into a cluster: the objects of all kinds, the keys that others than Kubernetes keep in etcd,
//! and how often someone has entered a pod or has sent something to an application.

use super::objects::{Object, digest_of_work};
use crate::cluster::session::Session;
use crate::error::OpError;
use etcd_client::GetOptions;
use futures::future::try_join_all;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::APIResourceList;
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::APIService;
use ktcw_adapters::etcd::link::{EtcdError, Link};
use ktcw_adapters::kube::{Api, ApiError, retry_read};
use ktcw_adapters::ssh::{Cmd, run_ok};
use ktcw_fault::etcd::etcd_cluster;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

/// A value that changes with each object, by a name such as `configmaps default/settings`. It reveals nothing of the object's content.
pub(super) type Contents = BTreeMap<String, String>;

/// How many requests are sent at once.
const PARALLEL_REQUESTS: usize = 8;
/// These resources change all the time, and hold no work.
const VOLATILE: [&str; 2] = ["events", "leases"];
/// The ranges of etcd's keys around those of ktcw-vm, those of Kubernetes, and the API server's note of its last compaction. Each ends
/// before its second key, and `\0` is the end of all keys.
const USERS_KEYS: [(&str, &str); 4] =
    [("\0", "/ktcw/"), ("/ktcw0", "/registry/"), ("/registry0", "compact_rev_key"), ("compact_rev_key\0", "\0")];

/// The two requests with which the objects are read.
pub(super) trait Objects {
    async fn get(&self, path: &str) -> Result<Value, ApiError>;
    async fn items(&self, path: &str) -> Result<Vec<Value>, ApiError>;
}

impl Objects for Api {
    async fn get(&self, path: &str) -> Result<Value, ApiError> {
        retry_read(|| self.get_json(path)).await
    }

    async fn items(&self, path: &str) -> Result<Vec<Value>, ApiError> {
        retry_read(|| self.list(path)).await
    }
}

pub(super) async fn read(session: &Session) -> Result<Contents, OpError> {
    let (stored, sessions, packets) = tokio::join!(read_stored(session), read_sessions(session), read_packets(session));
    Ok(stored?.into_iter().chain(sessions?).chain(packets?).collect())
}

/// A digest of each object that a user could have made, and of each of their own keys in etcd, by its name.
///
/// # Errors
/// `Kind::Failed` if the API or etcd does not answer.
pub async fn read_stored(session: &Session) -> Result<BTreeMap<String, String>, OpError> {
    let api = session.api()?;
    let (objects, keys) = tokio::join!(read_objects(&api), read_keys(session));
    Ok(objects.map_err(OpError::failed)?.into_iter().chain(keys?).collect())
}

/// Each node's count of the packets from this computer to applications. They can write data, and any program can send them.
async fn read_packets(session: &Session) -> Result<Contents, OpError> {
    let guests = session.guests()?;
    let script = format!("SENDER={}\n{}", session.plan.network.gateway, include_str!("count_packets.sh"));
    let counts = session.plan.nodes.iter().map(async |node| {
        let counted = run_ok(&*guests, &node.name, Cmd::script(&*script, session.plan.timers.probe_deadline())).await?;
        Ok::<_, OpError>((format!("requests to applications through {}", node.name), counted.stdout_text()))
    });
    Ok(try_join_all(counts).await?.into_iter().collect())
}

/// Each API server's count of the sessions in pods. They can change files, and any kubectl can open one.
async fn read_sessions(session: &Session) -> Result<Contents, OpError> {
    let guests = session.guests()?;
    let mut counts = Contents::new();
    for node in session.plan.control_planes() {
        let script = Cmd::script(include_str!("count_sessions.sh"), session.plan.timers.probe_deadline());
        let counted = run_ok(&*guests, &node.name, script).await?.stdout_text();
        counts.insert(format!("sessions of kubectl exec or verify through {}", node.name), counted);
    }
    Ok(counts)
}

/// Reads the objects of every resource that can be created and listed.
pub(super) async fn read_objects(api: &impl Objects) -> Result<Contents, ApiError> {
    let lists = stream::iter(resources(api).await?).map(async |(resource, path)| {
        let mut contents = Contents::new();
        for object in list::<Object>(api, &path).await? {
            contents.extend(digest_of_work(&object).map(|digest| (format!("{resource} {}", object.name()), digest)));
        }
        Ok::<_, ApiError>(contents)
    });
    lists.buffer_unordered(PARALLEL_REQUESTS).try_concat().await
}

/// The path of each resource, by a name such as `deployments.apps`. It leaves out the APIs of other servers, such as metrics, which may be
/// down and keep nothing in the cluster's etcd.
async fn resources(api: &impl Objects) -> Result<BTreeMap<String, String>, ApiError> {
    let services = list::<APIService>(api, "/apis/apiregistration.k8s.io/v1/apiservices").await?;
    let local = services.into_iter().filter_map(|service| service.spec).filter(|spec| spec.service.is_none());
    let groups = stream::iter(local).map(async |spec| {
        let version = spec.version.unwrap_or_default();
        let (suffix, root) = match spec.group.filter(|group| !group.is_empty()) {
            Some(group) => (format!(".{group}"), format!("/apis/{group}/{version}")),
            None => (String::new(), format!("/api/{version}")),
        };
        let mut found = BTreeMap::new();
        for resource in parse::<APIResourceList>(&root, api.get(&root).await?)?.resources {
            let is_stored = ["create", "list"].iter().all(|needed| resource.verbs.iter().any(|verb| verb == needed));
            if is_stored && !VOLATILE.contains(&resource.name.as_str()) {
                found.insert(format!("{}{suffix}", resource.name), format!("{root}/{}", resource.name));
            }
        }
        Ok::<_, ApiError>(found)
    });
    // In order, so that a resource with several versions is always read in the same one.
    groups.buffered(PARALLEL_REQUESTS).try_concat().await
}

async fn list<T: DeserializeOwned>(api: &impl Objects, path: &str) -> Result<Vec<T>, ApiError> {
    parse(path, api.items(path).await?.into())
}

fn parse<T: DeserializeOwned>(path: &str, answer: Value) -> Result<T, ApiError> {
    serde_json::from_value(answer)
        .map_err(|error| ApiError::Invalid { what: format!("the answer for {path}"), reason: error.to_string() })
}

/// Reads the user's own keys from the first member of etcd that answers.
async fn read_keys(session: &Session) -> Result<Contents, OpError> {
    // The host's load matters only to measurements.
    let etcd = etcd_cluster(&session.plan, &session.keyring, 0.0, 1).ok_or_else(|| OpError::failed("no certificate for etcd"))?;
    let mut failure = String::new();
    for link in (0..etcd.members.len()).filter_map(|member| etcd.link(member)) {
        match keys_of_member(&link, session.plan.timers.probe_deadline()).await {
            Ok(keys) => return Ok(keys),
            Err(error) => failure = error.to_string(),
        }
    }
    Err(OpError::failed(failure).context("etcd does not answer"))
}

/// The revision of the last change of each key.
async fn keys_of_member(link: &Link, deadline: Duration) -> Result<Contents, EtcdError> {
    let mut keys = Contents::new();
    for (from, to) in USERS_KEYS {
        let options = GetOptions::new().with_range(to).with_keys_only();
        let answer = link.ask(deadline, |mut client| async move { client.get(from, Some(options)).await }).await?;
        for entry in answer.kvs() {
            keys.insert(format!("etcd key {}", entry.key().escape_ascii()), entry.mod_revision().to_string());
        }
    }
    Ok(keys)
}
