//! Reads the user's workloads: pods, their logs, Services and events.

use super::{Api, ApiError};
use futures::StreamExt as _;
use k8s_openapi::api::core::v1::{Event, Pod, Service};
use kube::api::{ListParams, LogParams, WatchEvent, WatchParams};

impl Api {
    /// The pods of a namespace that match a label selector, which may be empty.
    pub async fn pods_in(&self, namespace: &str, labels: &str) -> Result<Vec<Pod>, ApiError> {
        Ok(self.send(self.namespaced(namespace).list(&ListParams::default().labels(labels))).await?.items)
    }

    /// The Services of all namespaces.
    pub async fn services(&self) -> Result<Vec<Service>, ApiError> {
        Ok(self.send(self.all().list(&ListParams::default())).await?.items)
    }

    /// The last lines of a container's log. `previous`: of its run before the last restart.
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
    pub async fn watch_events(&self, position: &mut String, mut on_event: impl FnMut(Event)) -> Result<(), ApiError> {
        let events = self.all::<Event>();
        if position.is_empty() {
            *position =
                self.send(events.list(&ListParams::default().limit(1))).await?.metadata.resource_version.unwrap_or_default();
        }
        let mut changes = self.send(events.watch(&WatchParams::default(), position)).await?.boxed();
        while let Some(change) = self.send(async { changes.next().await.transpose() }).await? {
            match change {
                WatchEvent::Added(event) | WatchEvent::Modified(event) => {
                    *position = event.metadata.resource_version.clone().unwrap_or_default();
                    on_event(event);
                }
                // The position is too old.
                WatchEvent::Error(_) => position.clear(),
                _ => {}
            }
        }
        Ok(())
    }
}
