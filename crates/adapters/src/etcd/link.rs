//! gRPC connections from the host to single etcd members.
//!
//! Never fails over or retries: measurements must know which member was asked, and how often.

use super::state::Answer;
use super::{Hash, Id, Member, Status};
use crate::tls::Tls;
use etcd_client::{Certificate, Client, ConnectOptions, GetOptions, Identity, ResponseHeader, TlsOptions};
use ktcw_model::cluster_time::{self, Instant};
use std::time::Duration;
use tokio::sync::Mutex;

/// A failed request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EtcdError {
    /// A gRPC status, with its message and code. A failed connection can also appear as one.
    #[error("{0}")]
    Status(String, i32),
    /// An error of the client library without a gRPC status, such as an invalid URL.
    #[error("{0}")]
    Other(String),
    /// The deadline, in cluster time, passed without a response. A write may still take effect.
    #[error("no response within {} ms", .0.as_millis())]
    Silent(Duration),
}

impl EtcdError {
    /// The gRPC status code.
    pub fn code(&self) -> Option<i32> {
        match self {
            EtcdError::Status(_, code) => Some(*code),
            _ => None,
        }
    }

    /// Whether etcd's quota is reached. Only etcd's message tells, because other errors have the same code.
    pub fn is_quota_reached(&self) -> bool {
        self.to_string().contains("database space exceeded")
    }

    /// Whether the revision is already compacted. Only etcd's message tells, because other errors have the same code.
    pub fn is_compacted(&self) -> bool {
        self.to_string().contains("has been compacted")
    }
}

impl From<etcd_client::Error> for EtcdError {
    fn from(error: etcd_client::Error) -> EtcdError {
        match error {
            etcd_client::Error::GRpcStatus(status) => EtcdError::Status(status.message().to_owned(), status.code().into()),
            other => EtcdError::Other(other.to_string()),
        }
    }
}

/// A connection to one member. Reconnects when the member has been silent for an election timeout: after packet loss TCP waits
/// ever longer before it retransmits, and the member's recovery would be noticed seconds too late. All durations are in cluster time.
pub struct Link {
    url: String,
    tls: Option<Tls>,
    connect_timeout: Duration,
    max_silence: Duration,
    /// The current client, and when it was created.
    state: Mutex<Option<(Client, Instant)>>,
    last_response: std::sync::Mutex<Instant>,
}

impl Link {
    /// Creates a link to the member with this client URL. It connects with the first request.
    pub fn new(url: &str, tls: Option<&Tls>, connect_timeout: Duration, max_silence: Duration) -> Link {
        Link {
            url: url.to_owned(),
            tls: tls.cloned(),
            connect_timeout,
            max_silence,
            state: Mutex::new(None),
            last_response: std::sync::Mutex::new(Instant::now()),
        }
    }

    /// The current client, or a new one if the member has been silent for too long. A caller that uses it directly must also call
    /// [`Link::record_response`].
    ///
    /// # Errors
    /// [`EtcdError::Other`] if the URL or the TLS settings are invalid. An unreachable member is noticed only by the first request.
    pub async fn client(&self) -> Result<Client, EtcdError> {
        let last_response = *self.last_response.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        let mut state = self.state.lock().await;
        if let Some((client, connected)) = &*state
            && last_response.max(*connected).elapsed() < self.max_silence
        {
            return Ok(client.clone());
        }
        let client = self.connect().await?;
        *state = Some((client.clone(), Instant::now()));
        Ok(client)
    }

    /// Notes that the member has responded, even if with an error.
    pub fn record_response(&self) {
        *self.last_response.lock().unwrap_or_else(|poisoned| poisoned.into_inner()) = Instant::now();
    }

    /// Prepares a connection, which opens with the first request.
    async fn connect(&self) -> Result<Client, EtcdError> {
        let mut options = ConnectOptions::new().with_connect_timeout(cluster_time::to_host(self.connect_timeout));
        if let Some(tls) = &self.tls {
            // The whole program uses rustls with ring. Installing it twice is harmless.
            let _ = crate::tls::provider().install_default();
            let identity = Identity::from_pem(&tls.cert, tls.key.expose());
            options = options.with_tls(TlsOptions::new().ca_certificate(Certificate::from_pem(&tls.ca)).identity(identity));
        }
        Ok(Client::connect([&self.url], Some(options)).await?)
    }

    /// Sends a request with a timeout, and notes a successful response.
    ///
    /// # Errors
    /// [`EtcdError::Silent`] after `deadline`, [`EtcdError::Status`] if the member rejects the request or the connection fails, and those
    /// of [`Link::client`]. An error does not prove that a write had no effect.
    pub async fn ask<T, F, Fut>(&self, deadline: Duration, request: F) -> Result<T, EtcdError>
    where
        F: FnOnce(Client) -> Fut,
        Fut: Future<Output = Result<T, etcd_client::Error>>,
    {
        let asked = async {
            let client = self.client().await?;
            let answer = request(client).await;
            if answer.is_ok() {
                self.record_response();
            }
            Ok(answer?)
        };
        cluster_time::timeout(deadline, asked).await.unwrap_or(Err(EtcdError::Silent(deadline)))
    }

    /// The member's view of itself and of the leader. It needs no quorum.
    ///
    /// # Errors
    /// The errors of [`Link::ask`]. Alarms are not errors here; they are in [`Status::errors`].
    pub async fn status(&self, deadline: Duration) -> Result<Status, EtcdError> {
        let answer = self.ask(deadline, |mut client| async move { client.status().await }).await?;
        let header = answer.header();
        Ok(Status {
            id: Id(header.map_or(0, ResponseHeader::member_id)),
            cluster: Id(header.map_or(0, ResponseHeader::cluster_id)),
            leader: Id(answer.leader()),
            term: answer.raft_term(),
            index: answer.raft_index(),
            revision: header.map_or(0, ResponseHeader::revision),
            learner: answer.is_learner(),
            db_bytes: answer.db_size(),
            version: answer.version().to_owned(),
            errors: answer.errors().to_vec(),
        })
    }

    /// The member's status and member list.
    ///
    /// # Errors
    /// The errors of [`Link::ask`].
    pub async fn answer(&self, deadline: Duration) -> Result<Answer, EtcdError> {
        let status = self.status(deadline).await?;
        let members = if status.learner { Vec::new() } else { self.members(deadline).await? };
        Ok(Answer { status, members })
    }

    /// Calls `visit` with every key and value below `directory`, which has no final slash. `deadline` applies to each page.
    ///
    /// # Errors
    /// The errors of [`Link::ask`], also if the member has no quorum. `visit` has then already seen the earlier pages.
    pub async fn scan(&self, directory: &str, deadline: Duration, mut visit: impl FnMut(&[u8], &[u8])) -> Result<(), EtcdError> {
        const PAGE: i64 = 200;
        let mut next = format!("{directory}/").into_bytes();
        loop {
            // '0' follows '/' in ASCII.
            let options = GetOptions::new().with_range(format!("{directory}0")).with_limit(PAGE);
            let read = |client: Client| async move {
                client.kv_client().max_decoding_message_size(usize::MAX).get(next, Some(options)).await
            };
            let page = self.ask(deadline, read).await?;
            page.kvs().iter().for_each(|entry| visit(entry.key(), entry.value()));
            let Some(last) = page.kvs().last().filter(|_| page.more()) else { return Ok(()) };
            next = [last.key(), b"\0"].concat();
        }
    }

    /// Returns the hash of the member's key history up to `revision`. Revision 0 means the latest.
    ///
    /// # Errors
    /// [`EtcdError::Status`] if the member has compacted `revision` or has not reached it yet, and the errors of [`Link::ask`].
    pub async fn hash(&self, revision: i64, deadline: Duration) -> Result<Hash, EtcdError> {
        let answer = self.ask(deadline, |mut client| async move { client.hash_kv(revision).await }).await?;
        Ok(Hash { hash: answer.hash(), compact_revision: answer.compact_version() })
    }

    /// The member list as one member has it, sorted by ID.
    ///
    /// # Errors
    /// The errors of [`Link::ask`]; no other member is tried.
    pub async fn members(&self, deadline: Duration) -> Result<Vec<Member>, EtcdError> {
        let answer = self.ask(deadline, |mut client| async move { client.member_list().await }).await?;
        let members = answer.members().iter().map(|member| Member {
            id: Id(member.id()),
            name: member.name().to_owned(),
            peer_urls: member.peer_urls().to_vec(),
            client_urls: member.client_urls().to_vec(),
            learner: member.is_learner(),
        });
        let mut all: Vec<Member> = members.collect();
        all.sort();
        Ok(all)
    }
}
