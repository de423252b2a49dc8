//! Which pod takes the client's writes. It is unknown unless the evidence leaves exactly one.

use crate::history::pods::PodState;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;

/// How many writes in a row a server must take part in. A driver also talks to other servers, but not during each write.
const TRACED_WRITES: usize = 10;

/// The pod that takes the client's writes, by its name in a frame.
pub type WritePod = Result<String, UnknownWritePod>;

/// Why no single pod is known to take the client's writes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "doc comments would change the published schema")]
pub enum UnknownWritePod {
    #[error("the client's last write has failed")]
    NoWrites,
    #[error("the writes have no connection to a pod in common")]
    NotTraced,
    #[error("the client has connections to {}", .0.join(", "))]
    SeveralConnections(Vec<String>),
    #[error("both {} accept writes, so they may forward them", .0.join(" and "))]
    SeveralAccept(Vec<String>),
    #[error("the client's Service has several endpoints, which may forward writes")]
    OthersMayAccept,
    #[error("the client writes to {0}, which has no claim of the application and so counts as a proxy")]
    Proxy(String),
}

impl UnknownWritePod {
    /// Whether the next few writes may settle the question.
    pub fn is_temporary(&self) -> bool {
        matches!(self, UnknownWritePod::NoWrites | UnknownWritePod::SeveralConnections(_))
    }
}

/// The servers to which the client has sent data during each of its latest writes, back to the last one that failed.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct WriteTrace(VecDeque<BTreeSet<SocketAddr>>);

impl WriteTrace {
    /// Adds a successful write, during which the client has sent data to these `servers`.
    pub fn acknowledged(&mut self, servers: BTreeSet<SocketAddr>) {
        self.0.push_front(servers);
        self.0.truncate(TRACED_WRITES);
    }

    /// Forgets the earlier writes, because the client may use other servers after a failure.
    pub fn failed(&mut self) {
        self.0.clear();
    }

    /// The servers that took part in all of these writes. Returns `None` if there is no such write.
    pub fn common_servers(&self) -> Option<BTreeSet<SocketAddr>> {
        self.0.iter().cloned().reduce(|common, servers| &common & &servers)
    }
}

/// What is known about the other endpoints that the client could have reached.
#[derive(Debug, Clone, Default, PartialEq)]
pub enum Alternatives {
    /// The client had no choice.
    #[default]
    None,
    /// Trial writes through each endpoint were accepted by these pods.
    Accepting(BTreeSet<String>),
    /// There are several endpoints, and nothing has shown which of them accept writes.
    Untested,
}

impl Alternatives {
    /// Fails if several pods may accept writes, because the one that the client reaches may then only pass them on.
    pub fn rule_out_forwarding(&self) -> Result<(), UnknownWritePod> {
        match self {
            Alternatives::None => Ok(()),
            Alternatives::Accepting(pods) if pods.len() == 1 => Ok(()),
            Alternatives::Accepting(pods) if pods.len() > 1 => {
                Err(UnknownWritePod::SeveralAccept(pods.iter().cloned().collect()))
            }
            Alternatives::Accepting(_) | Alternatives::Untested => Err(UnknownWritePod::OthersMayAccept),
        }
    }
}

/// Decides which pod takes the writes. `reached` has the pods at the other end of the connections that carry them. That must be a
/// single one of the application's `pods`, and it must have a claim if any of them does.
pub fn identify(reached: BTreeSet<String>, pods: &[PodState]) -> WritePod {
    if reached.len() > 1 {
        return Err(UnknownWritePod::SeveralConnections(reached.into_iter().collect()));
    }
    let name = reached.into_iter().next().ok_or(UnknownWritePod::NotTraced)?;
    let has_claims = pods.iter().any(PodState::keeps_data);
    let can_store = pods.iter().any(|pod| pod.name == name && (pod.keeps_data() || !has_claims));
    if can_store { Ok(name) } else { Err(UnknownWritePod::Proxy(name)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn servers(ports: &[u16]) -> BTreeSet<SocketAddr> {
        ports.iter().map(|port| SocketAddr::from(([10, 0, 0, 1], *port))).collect()
    }

    fn pod(name: &str, claims: &[&str]) -> PodState {
        let claims = claims.iter().map(ToString::to_string).collect();
        PodState { name: name.to_owned(), owner: Some("StatefulSet/db".to_owned()), active: true, claims, ..PodState::default() }
    }

    fn identify_among(reached: &[&str], pods: &[PodState]) -> WritePod {
        identify(reached.iter().map(ToString::to_string).collect(), pods)
    }

    #[test]
    fn a_heartbeat_to_another_server_is_not_taken_for_a_write() {
        let mut trace = WriteTrace::default();
        trace.acknowledged(servers(&[1, 2]));
        trace.acknowledged(servers(&[1, 3]));
        assert_eq!(trace.common_servers(), Some(servers(&[1])));
    }

    #[test]
    fn a_failed_write_ends_the_trace() {
        let mut trace = WriteTrace::default();
        trace.acknowledged(servers(&[1]));
        trace.failed();
        assert_eq!(trace.common_servers(), None);
        trace.acknowledged(servers(&[2]));
        assert_eq!(trace.common_servers(), Some(servers(&[2])));
    }

    #[test]
    fn a_pod_without_a_claim_is_a_proxy_only_if_another_has_one() {
        assert_eq!(identify_among(&["front"], &[pod("front", &[])]), Ok("front".to_owned()));
        let pods = [pod("front", &[]), pod("db-0", &["data"])];
        assert_eq!(identify_among(&["front"], &pods), Err(UnknownWritePod::Proxy("front".to_owned())));
    }

    #[test]
    fn a_pod_outside_the_application_is_a_proxy() {
        assert_eq!(identify_among(&["ingress"], &[pod("db-0", &[])]), Err(UnknownWritePod::Proxy("ingress".to_owned())));
    }

    #[test]
    fn connections_to_two_pods_leave_the_question_open() {
        let pods = [pod("db-0", &["a"]), pod("db-1", &["b"])];
        assert!(matches!(identify_among(&["db-0", "db-1"], &pods), Err(UnknownWritePod::SeveralConnections(_))));
    }
}
