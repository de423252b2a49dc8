//! Reads the user's workloads: pods, their logs, Services and events.

use super::{Api, ApiError};
use futures::StreamExt as _;
use k8s_openapi::api::core::v1::{Event, Pod};
use kube::api::{ListParams, LogParams, WatchEvent, WatchParams};
use serde::de::DeserializeOwned;
use std::fmt::Debug;

/// A built-in kind of object, such as `Pod`.
pub trait Watchable: kube::Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + 'static {}
impl<K: kube::Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + 'static> Watchable for K {}

/// What a watch reports.
pub enum Change<K> {
    /// Created or modified.
    Written(K),
    /// Removed from the API. Holds the object's last state.
    Deleted(K),
}

impl Api {
    /// The pods of a namespace that match a label selector, which may be empty.
    ///
    /// # Errors
    /// Status 400 if the selector is invalid. Also the [request errors](Api#errors).
    pub async fn pods_in(&self, namespace: &str, labels: &str) -> Result<Vec<Pod>, ApiError> {
        Ok(self.send(self.namespaced(namespace).list(&ListParams::default().labels(labels))).await?.items)
    }

    /// The objects of one kind in all namespaces, and the position from which `watch_all` continues.
    ///
    /// # Errors
    /// The [request errors](Api#errors). The list is read in one response, so it must fit into the size limit.
    pub async fn list_all<K: Watchable>(&self) -> Result<(Vec<K>, String), ApiError> {
        let list = self.send(self.all().list(&ListParams::default())).await?;
        Ok((list.items, list.metadata.resource_version.unwrap_or_default()))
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
            let version = |object: &K| object.meta().resource_version.clone().unwrap_or_default();
            match event {
                WatchEvent::Added(object) | WatchEvent::Modified(object) => {
                    *position = version(&object);
                    on_change(Change::Written(object));
                }
                WatchEvent::Deleted(object) => {
                    *position = version(&object);
                    on_change(Change::Deleted(object));
                }
                WatchEvent::Bookmark(bookmark) => *position = bookmark.metadata.resource_version,
                WatchEvent::Error(_) => position.clear(),
            }
        }
        Ok(())
    }

    /// The last lines of a container's log. `previous`: of its run before the last restart.
    ///
    /// # Errors
    /// Status 404 if the pod does not exist, and 400 if it has no such container or run. Also the [request errors](Api#errors).
    pub async fn log_tail(
        &self,
        namespace: &str,
        pod: &str,
        container: &str,
        lines: i64,
        previous: bool,
    ) -> Result<String, ApiError> {
        let options =
            LogParams { container: Some(container.to_owned()), tail_lines: Some(lines), previous, ..LogParams::default() };
        self.send(self.namespaced::<Pod>(namespace).logs(pod, &options)).await
    }

    /// Calls `on_event` for new and repeated events of all namespaces, until the watch ends or is silent for the client's timeout.
    /// `position` is empty at first. Pass it again to continue without a gap.
    ///
    /// # Errors
    /// Those of [`Api::watch_all`].
    pub async fn watch_events(&self, position: &mut String, mut on_event: impl FnMut(Event)) -> Result<(), ApiError> {
        let events = self.all::<Event>();
        if position.is_empty() {
            *position =
                self.send(events.list(&ListParams::default().limit(1))).await?.metadata.resource_version.unwrap_or_default();
        }
        let on_change = |change| {
            if let Change::Written(event) = change {
                on_event(event);
            }
        };
        self.watch_all(position, on_change).await
    }
}
