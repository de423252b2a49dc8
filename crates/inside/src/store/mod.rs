//! Reads from etcd's members directly, so that nothing here needs an API server.

pub(crate) mod decoder;
pub(crate) mod feed;

use etcd_client::{Client, Event, GetOptions, GetResponse, KeyValue, WatchOptions, WatchResponse, WatchStream};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use ktcw_adapters::etcd::link::{EtcdError, Link};
use ktcw_adapters::etcd::state::Answer;
use ktcw_engine::OpError;
use ktcw_engine::observe::observer::{Observer, TIMEOUT};
use ktcw_model::cluster_time;
use ktcw_model::spec::NodeName;
use std::collections::BTreeMap;
use std::time::Duration;

/// A member, and how it is read.
#[derive(Clone, Copy)]
pub(crate) struct Member<'a> {
    pub node: &'a NodeName,
    link: &'a Link,
    /// Whether it answers from its own copy, without asking the others whether that is current.
    pub may_be_stale: bool,
}

impl<'a> Member<'a> {
    /// Finds a member that has a quorum. Without one, it takes the member that has come furthest.
    ///
    /// # Errors
    /// `Kind::Failed` if no member answers.
    pub(crate) async fn best(observer: &'a Observer) -> Result<Member<'a>, OpError> {
        let mut asked: FuturesUnordered<_> =
            observer.links().iter().map(async |(node, link)| (node, link.answer(TIMEOUT).await)).collect();
        let mut answers: BTreeMap<&NodeName, Answer> = BTreeMap::new();
        let mut silence = String::new();
        while let Some((node, answer)) = asked.next().await {
            match answer {
                Ok(answer) => drop(answers.insert(node, answer)),
                Err(error) => silence = format!("{node}: {error}"),
            }
            // A majority is enough, so a member that is down delays nothing.
            let state = observer.etcd_state(|node| answers.get(node).cloned().map(Ok));
            let ours = state.ours().ok().filter(|ours| ours.tolerated_failures().is_some());
            if let Some((node, _)) = ours.and_then(|ours| ours.working().next()) {
                return Ok(Member { may_be_stale: false, ..Member::on(observer, node)? });
            }
        }
        let cluster = &observer.session.plan.cluster;
        let furthest = answers.iter().max_by_key(|(_, answer)| answer.status.revision);
        let no_answer =
            || OpError::failed(format!("no etcd member answers ({silence})")).hint(format!("ktcw-vm status -c {cluster}"));
        Member::on(observer, furthest.ok_or_else(no_answer)?.0)
    }

    /// The member on a node, read from its own copy.
    ///
    /// # Errors
    /// `Kind::Usage` if the node has no member.
    pub(crate) fn on(observer: &'a Observer, node: &NodeName) -> Result<Member<'a>, OpError> {
        let Some((node, link)) = observer.links().get_key_value(node) else {
            let members: Vec<String> = observer.links().keys().map(ToString::to_string).collect();
            return Err(OpError::usage(format!("{node} has no etcd member; accepted: {}", members.join(", "))));
        };
        Ok(Member { node, link, may_be_stale: true })
    }

    async fn range(&self, key: &str, options: GetOptions) -> Result<GetResponse, EtcdError> {
        let options = if self.may_be_stale { options.with_serializable() } else { options };
        let read = async |client: Client| client.kv_client().max_decoding_message_size(usize::MAX).get(key, Some(options)).await;
        self.link.ask(TIMEOUT, read).await
    }

    /// The revision that the member has reached.
    pub(crate) async fn revision(&self) -> Result<i64, EtcdError> {
        Ok(self.range("/", GetOptions::new().with_count_only()).await?.header().map_or(0, |header| header.revision()))
    }

    /// A key as it was at a revision.
    pub(crate) async fn get(&self, key: &str, revision: i64) -> Result<Option<KeyValue>, EtcdError> {
        Ok(self.range(key, GetOptions::new().with_revision(revision)).await?.take_kvs().pop())
    }

    /// All keys below a directory, which has no final slash.
    pub(crate) async fn list(&self, directory: &str) -> Result<Vec<KeyValue>, EtcdError> {
        Ok(self.range(&format!("{directory}/"), GetOptions::new().with_prefix()).await?.take_kvs())
    }

    /// All keys, without their values.
    pub(crate) async fn keys(&self) -> Result<Vec<KeyValue>, EtcdError> {
        Ok(self.range("", GetOptions::new().with_all_keys().with_keys_only()).await?.take_kvs())
    }

    /// Starts a watch that reports the previous values too.
    async fn watch(&self, key: &str, options: WatchOptions) -> Result<WatchStream, EtcdError> {
        let options = Some(options.with_prev_key());
        let start = async |client: Client| client.watch_client().max_decoding_message_size(usize::MAX).watch(key, options).await;
        self.link.ask(TIMEOUT, start).await
    }

    /// Calls `visit` for each write of a key up to the present. Only a watch can show these, because a read misses deleted keys.
    /// Returns the revision up to which etcd has compacted its history, and then visits nothing, if that is after `first`.
    pub(crate) async fn replay(
        &self,
        key: &str,
        first: i64,
        mut visit: impl AsyncFnMut(&Event) -> Result<(), OpError>,
    ) -> Result<Option<i64>, OpError> {
        const RETRY: Duration = Duration::from_millis(30);
        let mut stream =
            self.watch(key, WatchOptions::new().with_start_revision(first)).await.map_err(|error| self.failed(error))?;
        loop {
            // etcd reports progress only when the watch has caught up, and ignores an earlier request.
            let next = async {
                loop {
                    stream.request_progress().await?;
                    if let Ok(message) = cluster_time::timeout(RETRY, stream.message()).await {
                        return message;
                    }
                }
            };
            let message = cluster_time::timeout(TIMEOUT, next).await.map_err(|_| self.failed(EtcdError::Silent(TIMEOUT)))?;
            let message = message_of(message).map_err(|error| self.failed(error))?;
            if message.compact_revision() > 0 {
                return Ok(Some(message.compact_revision()));
            }
            if message.events().is_empty() && !message.created() {
                return Ok(None);
            }
            for event in message.events() {
                visit(event).await?;
            }
        }
    }

    pub(crate) fn failed(&self, error: EtcdError) -> OpError {
        OpError::failed(error).context(format!("could not read etcd on {}", self.node)).hint("ktcw-vm status")
    }
}

/// Turns the end of a watch into an error, unless a compaction has ended it.
fn message_of(received: Result<Option<WatchResponse>, etcd_client::Error>) -> Result<WatchResponse, EtcdError> {
    let message = received?.filter(|message| !message.canceled() || message.compact_revision() > 0);
    message.ok_or_else(|| EtcdError::Other("the watch has ended".to_owned()))
}
