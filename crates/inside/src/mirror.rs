//! A copy of etcd's keys and pods that one watch keeps current. It needs no API server, and without a quorum it has a member's own copy.

use crate::awaited::is_ready;
use crate::key;
use crate::object::{Object, Typed};
use crate::store::Member;
use crate::store::decoder::Decoder;
use crate::store::feed::{self, Item};
use crate::summary::pod_state;
use crate::trace::Row;
use crate::write::{Operation, Write};
use crate::writer::Writers;
use etcd_client::{Event, EventType};
use ktcw_engine::OpError;
use ktcw_engine::cluster::tools;
use ktcw_engine::observe::observer::Observer;
use ktcw_model::cluster_time;
use ktcw_model::sanitize::one_line;
use serde::Serialize;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// How many revisions may wait to be decoded. After that, etcd holds the next ones back.
const BACKLOG: usize = 64;
/// The pause before the next attempt to find a member with a quorum.
const RETRY: Duration = Duration::from_millis(500);

/// What etcd stores. A clone is cheap.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Mirror {
    /// Whether a member with a quorum reports each change. Otherwise, the rest is what was last seen.
    pub is_current: bool,
    /// Why it could not be read at the last attempt.
    pub problem: Option<String>,
    /// All keys.
    pub keys: Arc<BTreeSet<String>>,
    /// The pods, by their keys.
    pub pods: Arc<BTreeMap<String, Arc<PodSummary>>>,
    /// The writes that the reader has not taken yet, without leases and normal Events.
    pub writes: Vec<Row>,
}

/// A pod, as etcd stores it. That may be outdated if its kubelet is gone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PodSummary {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// The node to which it is bound.
    pub node: Option<String>,
    /// Whether it serves.
    pub stage: PodStage,
    /// Its state in a few words.
    pub state: String,
}

/// Whether a pod serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum PodStage {
    /// Its condition Ready is true.
    Ready,
    /// It should be ready, and is not.
    Unready,
    /// It has done its work, or is being deleted.
    Ending,
}

impl PodSummary {
    fn of(object: &Object) -> Option<Arc<PodSummary>> {
        let Typed::Pod(pod) = &object.typed else { return None };
        let has_succeeded = pod.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Succeeded"));
        let stage = if has_succeeded || object.is_terminating() {
            PodStage::Ending
        } else if is_ready(pod) {
            PodStage::Ready
        } else {
            PodStage::Unready
        };
        Some(Arc::new(PodSummary {
            namespace: one_line(object.metadata.namespace.as_deref()?),
            name: object.metadata.name.clone()?,
            node: object.node().map(str::to_owned),
            stage,
            state: if object.is_terminating() { "terminating".to_owned() } else { one_line(&pod_state(pod)) },
        }))
    }
}

impl Mirror {
    fn note_key(&mut self, key: &str, exists: bool) {
        // Most writes change no key, and must not copy the set that a reader shares.
        if exists && !self.keys.contains(key) {
            Arc::make_mut(&mut self.keys).insert(key.to_owned());
        } else if !exists {
            Arc::make_mut(&mut self.keys).remove(key);
        }
    }

    fn add(&mut self, write: &Write, writers: &mut Writers) {
        if let Some(pod) = write.current().and_then(PodSummary::of) {
            Arc::make_mut(&mut self.pods).insert(write.key.clone(), pod);
        } else if write.operation == Operation::Deleted && self.pods.contains_key(&write.key) {
            Arc::make_mut(&mut self.pods).remove(&write.key);
        }
        let writer = writers.of(write, false);
        self.writes.extend(write.is_news().then(|| Row::of(write, writer)));
    }
}

/// Keeps `mirror` current, and never ends. After each break it reads everything again, because a restore may have replaced the data.
pub async fn follow(observer: &Observer, mirror: &RefCell<Mirror>) -> Infallible {
    let mut follower = Follower { observer, mirror, decoder: None, loaded: None };
    loop {
        let problem = follower.follow_one_member().await.err().map(|error| error.message);
        mirror.borrow_mut().is_current = false;
        mirror.borrow_mut().problem = problem;
        cluster_time::sleep(RETRY).await;
    }
}

struct Follower<'a> {
    observer: &'a Observer,
    mirror: &'a RefCell<Mirror>,
    /// It is dropped after an error, because it may be what has failed.
    decoder: Option<Decoder>,
    /// The revision of the stale copy that the mirror has.
    loaded: Option<i64>,
}

impl Follower<'_> {
    /// Reads the best member, and watches it until it is lost. One without a quorum is only read.
    async fn follow_one_member(&mut self) -> Result<(), OpError> {
        let member = Member::best(self.observer).await?;
        let revision = member.revision().await.map_err(|error| member.failed(error))?;
        if member.may_be_stale && self.loaded == Some(revision) {
            return Ok(());
        }
        let mut decoder = match self.decoder.take() {
            Some(decoder) => decoder,
            None => Decoder::start(&tools::decoder(&self.observer.session)?)?,
        };
        self.load(member, &mut decoder).await?;
        self.loaded = member.may_be_stale.then_some(revision);
        if !member.may_be_stale {
            let (sender, items) = mpsc::channel(BACKLOG);
            tokio::select! {
                ended = feed::run(self.observer, member, revision, sender) => ended?,
                ended = self.apply(items, &mut decoder) => ended?,
            }
        }
        self.decoder = Some(decoder);
        Ok(())
    }

    async fn load(&self, member: Member<'_>, decoder: &mut Decoder) -> Result<(), OpError> {
        let keys = member.keys().await.map_err(|error| member.failed(error))?;
        let mut pods = BTreeMap::new();
        for entry in member.list(&key::directory("pods")).await.map_err(|error| member.failed(error))? {
            let (_, content) = decoder.decode(entry.value()).await?;
            pods.extend(content.object().and_then(PodSummary::of).map(|pod| (text(entry.key()), pod)));
        }
        let mut mirror = self.mirror.borrow_mut();
        mirror.keys = Arc::new(keys.iter().map(|entry| text(entry.key())).collect());
        mirror.pods = Arc::new(pods);
        mirror.is_current = !member.may_be_stale;
        mirror.problem = None;
        Ok(())
    }

    /// Applies writes until the feed reports a break.
    async fn apply(&self, mut items: mpsc::Receiver<Item>, decoder: &mut Decoder) -> Result<(), OpError> {
        let mut writers = Writers::default();
        let began = cluster_time::Instant::now();
        while let Some(Item::Writes(events, _)) = items.recv().await {
            for event in &events {
                let key = key_of(event);
                self.mirror.borrow_mut().note_key(&key, event.event_type() == EventType::Put);
                if !key::is_heartbeat(&key) {
                    // `writers` forgets an object some time after its last write.
                    let write = Write { at: began.elapsed(), ..decoder.write(event).await? };
                    self.mirror.borrow_mut().add(&write, &mut writers);
                }
            }
        }
        Ok(())
    }
}

fn key_of(event: &Event) -> String {
    event.kv().map(|entry| text(entry.key())).unwrap_or_default()
}

fn text(key: &[u8]) -> String {
    String::from_utf8_lossy(key).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::value::Content;
    use serde_json::json;

    #[test]
    fn a_pod_is_followed_from_its_creation_to_its_deletion() {
        let pod = |ready: &str, metadata: serde_json::Value| {
            let status = json!({ "phase": "Running", "conditions": [{ "type": "Ready", "status": ready }] });
            let spec = json!({ "nodeName": "worker-0", "containers": [] });
            Some(Content::of_json(
                json!({ "apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec, "status": status }),
            ))
        };
        let named = json!({ "namespace": "default", "name": "web" });
        let deleted = json!({ "namespace": "default", "name": "web", "deletionTimestamp": "2027-01-01T00:00:00Z" });
        let mut mirror = Mirror::default();
        let mut stage_after = |operation, content| {
            mirror
                .add(&Write::new(1, "/registry/pods/default/web".to_owned(), operation, None, content), &mut Writers::default());
            mirror.pods.values().next().map(|pod| pod.stage)
        };
        assert_eq!(stage_after(Operation::Created, pod("True", named.clone())), Some(PodStage::Ready));
        assert_eq!(stage_after(Operation::Changed, pod("False", named)), Some(PodStage::Unready));
        assert_eq!(stage_after(Operation::Changed, pod("True", deleted)), Some(PodStage::Ending));
        assert_eq!(stage_after(Operation::Deleted, None), None);
        assert_eq!(mirror.writes.len(), 4);
    }
}
