//! Follows the logs of the application's containers through the API, and keeps their newest lines in memory.

use super::pods::{containers, is_running};
use crate::secrets::Secrets;
use k8s_openapi::api::core::v1::{ContainerStatus, Pod};
use ktcw_adapters::kube::Api;
use ktcw_fault::model::clock::{At, Clock};
use ktcw_judge::history::log::LogLine;
use ktcw_model::cluster_time::{Instant, sleep_until};
use ktcw_model::mutex::lock;
use ktcw_model::sanitize::{bounded, visible};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::{AbortHandle, JoinSet};

/// The most bytes that are kept, for all containers together.
const MAX_BYTES: usize = 4 << 20;
/// The most containers that are followed at once. Each costs the API server a connection to a kubelet.
const MAX_CONTAINERS: usize = 32;
/// A request for a log begins with this many old lines, to bridge the time since the last one.
const OVERLAP: usize = 100;
/// One request reads at most this many bytes, and the next begins after `PAUSE` at the earliest. So a container that prints without end
/// cannot keep an emulated API server busy; it only has gaps in its log.
const REQUEST_BYTES: i64 = 256 << 10;
const PAUSE: Duration = Duration::from_secs(1);

/// The lines as the API has sent them, so they still have their secrets.
#[derive(Default)]
pub(super) struct LogBuffer {
    /// The lines of each container, by `POD/CONTAINER`.
    sources: BTreeMap<String, Source>,
}

#[derive(Default)]
struct Source {
    /// Each line, and when it arrived. A line begins with the node's time in nanoseconds, so no two are equal.
    lines: VecDeque<(At, String)>,
    bytes: usize,
}

impl LogBuffer {
    /// Adds a line, unless an earlier request has brought it. If the buffer is full, the container with the most bytes loses its
    /// oldest lines.
    fn add(&mut self, source: &str, at: At, line: &str) {
        let own = self.sources.entry(source.to_owned()).or_default();
        if own.lines.iter().rev().take(OVERLAP * 2).any(|(_, known)| known == line) {
            return;
        }
        own.lines.push_back((at, line.to_owned()));
        own.bytes += line.len();
        while self.sources.values().map(|source| source.bytes).sum::<usize>() > MAX_BYTES
            && let Some(largest) = self.sources.values_mut().max_by_key(|source| source.bytes)
        {
            largest.bytes -= largest.lines.pop_front().map_or(0, |(_, line)| line.len());
        }
    }

    /// Masks each line before it shortens it, because a part of a secret would not be recognised.
    pub(super) fn masked(&self, secrets: &Secrets) -> Vec<LogLine> {
        let mut all = Vec::new();
        for (source, Source { lines, .. }) in &self.sources {
            for (at, line) in lines {
                let text = secrets.mask(line.split_once(' ').map_or("", |(_time, text)| text).trim_end());
                all.push(LogLine {
                    at: *at,
                    source: source.clone(),
                    text: bounded(&visible(&text).replace('\t', " ")).replace('\n', " "),
                });
            }
        }
        all.sort_by_key(|line| line.at);
        all
    }
}

/// Runs one task for each container, which reads its log. The tasks end when this is dropped.
pub(super) struct Followers {
    api: Api,
    clock: Clock,
    buffer: Arc<Mutex<LogBuffer>>,
    tasks: JoinSet<()>,
    known: BTreeMap<Instance, AbortHandle>,
}

/// A container in one state. One that has ended counts as a new instance, so that it gets one more request.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Instance {
    container_id: String,
    is_running: bool,
}

impl Followers {
    pub(super) fn new(api: Api, clock: Clock, buffer: Arc<Mutex<LogBuffer>>) -> Followers {
        Followers { api, clock, buffer, tasks: JoinSet::new(), known: BTreeMap::new() }
    }

    /// Follows the current containers of these pods, each with its name in reports. Returns whether any of them is new.
    pub(super) fn update(&mut self, pods: &[(String, Pod)]) -> bool {
        let mut old = std::mem::take(&mut self.known);
        let mut has_new = false;
        let all = pods.iter().flat_map(|(name, pod)| containers(pod).map(move |container| (name, pod, container)));
        for (name, pod, container) in all {
            let Some(id) = &container.container_id else { continue };
            let instance = Instance { container_id: id.clone(), is_running: is_running(container) };
            if let Some(task) = old.remove(&instance) {
                self.known.insert(instance, task);
            } else if self.tasks.len() < MAX_CONTAINERS {
                let follower = self.follower(name, pod, container);
                self.known.insert(instance, self.tasks.spawn(follower));
                has_new = true;
            }
        }
        // The other containers are gone. After a power cut, nothing would close the connections of their tasks.
        old.values().for_each(AbortHandle::abort);
        while self.tasks.try_join_next().is_some() {}
        has_new
    }

    /// Returns the task that copies a container's log into the buffer. It asks only once if the container does not run.
    fn follower(&self, pod_name: &str, pod: &Pod, container: &ContainerStatus) -> impl Future<Output = ()> + use<> {
        let api = self.api.clone();
        let clock = self.clock;
        let buffer = self.buffer.clone();
        let source = format!("{pod_name}/{}", container.name);
        let pod = pod.clone();
        let container = container.clone();
        async move {
            loop {
                let next = Instant::now() + PAUSE;
                let on_line = |line: &str| lock(&buffer).add(&source, clock.now(), line);
                // The kubelet may be down, or the container gone.
                let _ = api.follow_log(&pod, &container.name, OVERLAP as i64, REQUEST_BYTES, on_line).await;
                if !is_running(&container) {
                    return;
                }
                sleep_until(next).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_kept_once_and_without_its_secrets() {
        let mut buffer = LogBuffer::default();
        let long = format!("T3 {}", "sesame".repeat(2000));
        for (at, line) in [(1, "T1 ready"), (3, "T1 ready"), (3, "T2 ready\u{1b}\r"), (4, &long)] {
            buffer.add("db-0/db", At(at), line);
        }
        buffer.add("a/a", At(2), "T1 login sesame");
        let lines = buffer.masked(&Secrets::default().and_values(&[b"sesame".to_vec()]));
        assert_eq!(lines[..3].iter().map(|line| line.text.as_str()).collect::<Vec<_>>(), ["ready", "login ***", "ready\u{fffd}"]);
        assert!(lines.len() == 4 && lines[3].text.len() <= 2048 && !lines[3].text.contains(char::is_alphabetic));
    }

    #[test]
    fn a_container_that_prints_without_end_loses_only_its_own_oldest_lines() {
        let mut buffer = LogBuffer::default();
        buffer.add("quiet/app", At(0), "T hello");
        (0..600).for_each(|nth| buffer.add("noisy/app", At(nth), &format!("{nth} {}", "x".repeat(10_000))));
        let quiet = &buffer.sources["quiet/app"];
        let noisy = &buffer.sources["noisy/app"];
        assert!(quiet.lines.len() == 1 && noisy.bytes <= MAX_BYTES && noisy.lines.back().is_some_and(|(at, _)| *at == At(599)));
    }
}
