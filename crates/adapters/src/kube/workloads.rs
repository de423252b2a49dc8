//! Reads the user's workloads: pods, their logs, Services and events.

use super::lists::Query;
use super::{Api, ApiError};
use futures::{AsyncBufReadExt as _, StreamExt as _};
use k8s_openapi::api::core::v1::{Event, Pod, Secret};
use kube::ResourceExt as _;
use kube::api::{LogParams, WatchEvent, WatchParams};
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::fmt::Debug;

/// A built-in kind of object, such as `Pod`.
pub trait Watchable: kube::Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + 'static {}
impl<K: kube::Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + 'static> Watchable for K {}

/// What a watch reports.
pub enum Change<K> {
    /// The object was created or modified.
    Written(K),
    /// The object was removed from the API. This is its last state.
    Deleted(K),
}

/// Which run of a container a log is from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContainerRun {
    /// The run since the last restart.
    Current,
    /// The run before the last restart.
    Previous,
}

impl Api {
    /// The pods of a namespace that match a label selector, which may be empty.
    ///
    /// # Errors
    /// Status 400 if the selector is invalid. Also the [request errors](Api#errors).
    pub async fn pods_in(&self, namespace: &str, labels: &str) -> Result<Vec<Pod>, ApiError> {
        self.labelled_in(namespace, labels).await
    }

    /// Like [`Api::pods_in`], for any kind.
    pub async fn labelled_in<K: Watchable>(&self, namespace: &str, labels: &str) -> Result<Vec<K>, ApiError> {
        Ok(self.read_list(Query::of::<K>(Some(namespace)).labels(labels)).await?.items)
    }

    /// The objects of one kind in all namespaces, and the position from which `watch_all` continues.
    pub async fn list_with_position<K: Watchable>(&self) -> Result<(Vec<K>, String), ApiError> {
        let list = self.read_list(Query::of::<K>(None)).await?;
        Ok((list.items, list.position))
    }

    /// Reports the changes after `position`, and advances it, until the watch ends or is silent for the client's timeout.
    /// Clears `position` if the server has forgotten it.
    ///
    /// # Errors
    /// [`ApiError::NoAnswer`] if the watch is silent or its connection breaks; another call continues from `position`. Also the
    /// [request errors](Api#errors).
    pub async fn watch_all<K: Watchable>(
        &self,
        position: &mut String,
        mut on_change: impl FnMut(Change<K>),
    ) -> Result<(), ApiError> {
        let mut events = self.send(self.all::<K>().watch(&WatchParams::default(), position)).await?.boxed();
        while let Some(event) = self.send(async { events.next().await.transpose() }).await? {
            match event {
                WatchEvent::Added(object) | WatchEvent::Modified(object) => {
                    *position = object.resource_version().unwrap_or_default();
                    on_change(Change::Written(object));
                }
                WatchEvent::Deleted(object) => {
                    *position = object.resource_version().unwrap_or_default();
                    on_change(Change::Deleted(object));
                }
                WatchEvent::Bookmark(bookmark) => *position = bookmark.metadata.resource_version,
                WatchEvent::Error(_) => position.clear(),
            }
        }
        Ok(())
    }

    /// Returns the last lines of a container's log.
    ///
    /// # Errors
    /// Status 404 if the pod does not exist, and 400 if it has no such container or run. Also the [request errors](Api#errors).
    pub async fn log_tail(
        &self,
        namespace: &str,
        pod: &str,
        container: &str,
        lines: i64,
        run: ContainerRun,
    ) -> Result<String, ApiError> {
        let previous = run == ContainerRun::Previous;
        let options =
            LogParams { container: Some(container.to_owned()), tail_lines: Some(lines), previous, ..LogParams::default() };
        self.send(self.namespaced::<Pod>(namespace).logs(pod, &options)).await
    }

    /// Calls `on_line` for the last `lines` of a container's log, and then for new ones, until the container ends, `max_bytes` have
    /// arrived, or the connection breaks. Each line begins with its time and a space. One that is cut short is dropped.
    ///
    /// # Errors
    /// The errors of [`Api::log_tail`]. Once the log has begun, there is no timeout.
    pub async fn follow_log(
        &self,
        pod: &Pod,
        container: &str,
        lines: i64,
        max_bytes: i64,
        mut on_line: impl FnMut(&str),
    ) -> Result<(), ApiError> {
        let options = LogParams {
            container: Some(container.to_owned()),
            tail_lines: Some(lines),
            limit_bytes: Some(max_bytes),
            follow: true,
            timestamps: true,
            ..LogParams::default()
        };
        let pods = self.namespaced::<Pod>(&pod.namespace().unwrap_or_default());
        let name = pod.name_any();
        let mut log = Box::pin(self.send(pods.log_stream(&name, &options)).await?);
        let mut line = Vec::new();
        while log.read_until(b'\n', &mut line).await.is_ok() && line.pop() == Some(b'\n') {
            on_line(&String::from_utf8_lossy(&std::mem::take(&mut line)));
        }
        Ok(())
    }

    /// The value of one key of a Secret, or `None` if the Secret or the key does not exist.
    pub async fn secret_value(&self, namespace: &str, name: &str, key: &str) -> Result<Option<Vec<u8>>, ApiError> {
        let secret = self.send(self.namespaced::<Secret>(namespace).get_opt(name)).await?;
        Ok(secret.and_then(|secret| secret.data?.remove(key)).map(|value| value.0))
    }

    /// Returns the keys and values of all Secrets in a namespace, by the name of the Secret.
    pub async fn secrets_in(&self, namespace: &str) -> Result<BTreeMap<String, BTreeMap<String, Vec<u8>>>, ApiError> {
        let mut values = BTreeMap::new();
        for secret in self.list_in::<Secret>(namespace).await? {
            values.insert(secret.name_any(), secret.data.into_iter().flatten().map(|(key, value)| (key, value.0)).collect());
        }
        Ok(values)
    }

    /// Calls `on_event` for new and repeated events of all namespaces, until the watch ends or is silent for the client's timeout.
    /// `position` is empty at first. Pass it again to continue without a gap.
    pub async fn watch_events(&self, position: &mut String, mut on_event: impl FnMut(Event)) -> Result<(), ApiError> {
        if position.is_empty() {
            *position = self.read_list::<Event>(Query::of::<Event>(None).at_most(1)).await?.position;
        }
        self.watch_all(position, |change| {
            if let Change::Written(event) = change {
                on_event(event);
            }
        })
        .await
    }
}
