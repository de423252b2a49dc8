//! Keeps `Names` current in the same way as CoreDNS: it lists and then watches. While the API is down, the last state stays.

use super::names::{Key, Names, key};
use ktcw_adapters::kube::{Api, ApiError, Change, Watchable, retry_read};
use ktcw_model::cluster_time::sleep;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// A dead API server looks like a cluster without changes, so a watch starts again after this much silence.
const MAX_SILENCE: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The part of `Names` that has the objects of one kind.
type Table<K> = fn(&mut Names) -> &mut BTreeMap<Key, K>;

/// Lists the Services, endpoints and pods, and returns when the names are complete. They follow the cluster while `tasks` run.
/// `home` is the namespace of short names.
pub(crate) async fn start(api: &Api, home: &str, tasks: &mut JoinSet<()>) -> Result<watch::Receiver<Names>, ApiError> {
    let (names, receiver) = watch::channel(Names { home: home.to_owned(), ..Names::default() });
    let watcher = Watcher { api: api.clone(), names };
    watcher.start(|names| &mut names.services, tasks).await?;
    watcher.start(|names| &mut names.slices, tasks).await?;
    watcher.start(|names| &mut names.pods, tasks).await?;
    Ok(receiver)
}

#[derive(Clone)]
struct Watcher {
    api: Api,
    names: watch::Sender<Names>,
}

impl Watcher {
    async fn start<K: Watchable>(&self, table: Table<K>, tasks: &mut JoinSet<()>) -> Result<(), ApiError> {
        let position = retry_read(|| self.list(table)).await?;
        tasks.spawn(self.clone().follow(table, position));
        Ok(())
    }

    /// Replaces the table with a new list. Returns the position from which a watch continues.
    async fn list<K: Watchable>(&self, table: Table<K>) -> Result<String, ApiError> {
        let (objects, position) = self.api.list_with_position().await?;
        self.names.send_modify(|names| {
            table(names).clear();
            objects.into_iter().for_each(|object| apply(names, table, Change::Written(object)));
        });
        Ok(position)
    }

    /// Applies changes to the table forever. It lists again whenever the server no longer accepts the position.
    async fn follow<K: Watchable>(self, table: Table<K>, mut position: String) {
        let api = self.api.within(MAX_SILENCE);
        loop {
            if position.is_empty() {
                position = self.list(table).await.unwrap_or_default();
            } else {
                let ended =
                    api.watch_all(&mut position, |change| self.names.send_modify(|names| apply(names, table, change))).await;
                if matches!(ended, Err(ApiError::Status { .. } | ApiError::Invalid { .. })) {
                    position.clear();
                }
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}

fn apply<K: Watchable>(names: &mut Names, table: Table<K>, change: Change<K>) {
    match change {
        Change::Written(object) => {
            names.seen.insert(key(object.meta()));
            table(names).insert(key(object.meta()), object)
        }
        Change::Deleted(object) => table(names).remove(&key(object.meta())),
    };
}
