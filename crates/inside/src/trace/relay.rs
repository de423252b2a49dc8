//! Passes the traced command's requests on to the API server, and notes which of them have written something.
//!
//! The cluster records no sender for a deletion, and the same name for every kubectl. Only the requests themselves can tell the
//! command's writes from those of another terminal. The relay listens on loopback, and serves only the holder of its token.

use super::request::{Requested, Target};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Either, Full};
use hyper::body::Incoming;
use hyper::header::{ACCEPT, ACCEPT_ENCODING, AUTHORIZATION, CONTENT_TYPE, HOST, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioIo};
use ktcw_adapters::tls::{Tls, provider};
use ktcw_engine::error::AnyError;
use ktcw_model::cluster_time;
use ktcw_model::sanitize::chain;
use ktcw_model::secret::Secret;
use rustls::ServerConfig;
use rustls::pki_types::PrivatePkcs8KeyDer;
use serde_json::json;
use std::convert::Infallible;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

type Answer = Response<Either<Incoming, Full<Bytes>>>;

/// The command's requests that may write.
#[derive(Default)]
struct Ledger {
    unanswered: usize,
    done: Vec<Requested>,
}

/// A running relay. Dropping it closes its port and its connections.
pub(super) struct Relay {
    /// A kubeconfig that leads to the relay.
    pub kubeconfig: Secret,
    ledger: watch::Sender<Ledger>,
    _server: JoinSet<()>,
}

impl Relay {
    /// Starts a relay that logs in to the API server at `api` with `login`.
    pub(super) async fn start(api: SocketAddr, login: &Tls) -> Result<Relay, AnyError> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        // kubectl sends a token only over TLS.
        let identity = rcgen::generate_simple_self_signed([Ipv4Addr::LOCALHOST.to_string()])?;
        let key = PrivatePkcs8KeyDer::from(identity.signing_key.serialize_der());
        let config = ServerConfig::builder_with_provider(Arc::new(provider())).with_safe_default_protocol_versions()?;
        let config = config.with_no_client_auth().with_single_cert(vec![identity.cert.der().clone()], key.into())?;

        let token = Secret::new(ktcw_state::random_id().simple().to_string());
        let kubeconfig = kubeconfig(listener.local_addr()?, &identity.cert.pem(), &token);
        let ledger = watch::Sender::new(Ledger::default());
        let upstream = Upstream { api, client: client(login)?, token, ledger: ledger.clone() };
        let mut server = JoinSet::new();
        server.spawn(serve(listener, TlsAcceptor::from(Arc::new(config)), Arc::new(upstream)));
        Ok(Relay { kubeconfig, ledger, _server: server })
    }

    /// Returns the requests that have written something since the last call. It first waits for those without an answer, because
    /// etcd reports a write before the API server answers its request.
    pub(super) async fn take_requests(&self) -> Vec<Requested> {
        drop(self.ledger.subscribe().wait_for(|ledger| ledger.unanswered == 0).await);
        let mut done = Vec::new();
        self.ledger.send_modify(|ledger| done = std::mem::take(&mut ledger.done));
        done
    }
}

fn kubeconfig(address: SocketAddr, certificate: &str, token: &Secret) -> Secret {
    let cluster = json!({ "server": format!("https://{address}"), "certificate-authority-data": BASE64.encode(certificate) });
    let config = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": "trace",
        "contexts": [{ "name": "trace", "context": { "cluster": "trace", "user": "trace" } }],
        "clusters": [{ "name": "trace", "cluster": cluster }],
        "users": [{ "name": "trace", "user": { "token": token.expose() } }],
    });
    Secret::new(config.to_string())
}

/// The client speaks HTTP/1.1, which `kubectl exec` needs to upgrade its connection.
fn client(login: &Tls) -> Result<Client<HttpsConnector<HttpConnector>, Incoming>, AnyError> {
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(cluster_time::to_host(CONNECT_TIMEOUT)));
    let https = HttpsConnectorBuilder::new().with_tls_config(login.config()?).https_only().enable_http1().wrap_connector(tcp);
    Ok(Client::builder(TokioExecutor::new()).build(https))
}

async fn serve(listener: TcpListener, tls: TlsAcceptor, upstream: Arc<Upstream>) {
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        while connections.try_join_next().is_some() {}
        let _ = stream.set_nodelay(true);
        let handshake = tls.accept(stream);
        let upstream = upstream.clone();
        connections.spawn(async move {
            let Ok(stream) = handshake.await else { return };
            let service = service_fn(|request| upstream.answer(request));
            // The command itself reports a connection that breaks.
            let _ = http1::Builder::new().serve_connection(TokioIo::new(stream), service).with_upgrades().await;
        });
    }
}

struct Upstream {
    api: SocketAddr,
    client: Client<HttpsConnector<HttpConnector>, Incoming>,
    token: Secret,
    ledger: watch::Sender<Ledger>,
}

impl Upstream {
    async fn answer(&self, mut request: Request<Incoming>) -> Result<Answer, Infallible> {
        let given = request.headers_mut().remove(AUTHORIZATION);
        if given.is_none_or(|given| given != format!("Bearer {}", self.token.expose())) {
            return Ok(refusal(StatusCode::UNAUTHORIZED, "ktcw-vm trace accepts only the login of its own kubeconfig"));
        }
        let answer = match Target::of(request.method(), request.uri()) {
            Some(target) => self.pass_write(request, target).await,
            None => self.pass(request).await.map(|answer| answer.map(Either::Left)),
        };
        let no_answer = |error: AnyError| format!("the API server at {} did not answer: {}", self.api, chain(&*error));
        Ok(answer.unwrap_or_else(|error| refusal(StatusCode::BAD_GATEWAY, &no_answer(error))))
    }

    async fn pass(&self, mut request: Request<Incoming>) -> Result<Response<Incoming>, AnyError> {
        *request.uri_mut() =
            format!("https://{}{}", self.api, request.uri().path_and_query().map_or("/", |it| it.as_str())).parse()?;
        request.headers_mut().remove(HOST);
        let near_end = hyper::upgrade::on(&mut request);
        let mut answer = self.client.request(request).await?;
        if answer.status() == StatusCode::SWITCHING_PROTOCOLS {
            let far_end = hyper::upgrade::on(&mut answer);
            tokio::spawn(async move {
                let Ok((near, far)) = tokio::try_join!(near_end, far_end) else { return };
                let _ = tokio::io::copy_bidirectional(&mut TokioIo::new(near), &mut TokioIo::new(far)).await;
            });
        }
        Ok(answer)
    }

    async fn pass_write(&self, mut request: Request<Incoming>, target: Target) -> Result<Answer, AnyError> {
        let _unanswered = Unanswered::note(&self.ledger);
        // The answer names the revision. Every client of the API can read JSON, so we need not read protobuf.
        request.headers_mut().insert(ACCEPT, HeaderValue::from_static("application/json"));
        request.headers_mut().remove(ACCEPT_ENCODING);
        let (head, body) = self.pass(request).await?.into_parts();
        let body = body.collect().await?.to_bytes();
        if head.status.is_success() {
            self.ledger.send_modify(|ledger| ledger.done.extend(target.answered(&body)));
        }
        Ok(Response::from_parts(head, Either::Right(Full::new(body))))
    }
}

/// Counts a request as unanswered until it is dropped, which also happens if the command gives up.
struct Unanswered<'a>(&'a watch::Sender<Ledger>);

impl<'a> Unanswered<'a> {
    fn note(ledger: &'a watch::Sender<Ledger>) -> Unanswered<'a> {
        ledger.send_modify(|ledger| ledger.unanswered += 1);
        Unanswered(ledger)
    }
}

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|ledger| ledger.unanswered -= 1);
    }
}

/// An error in the API's own format, so that kubectl prints its message.
fn refusal(status: StatusCode, message: &str) -> Answer {
    let body = json!({ "apiVersion": "v1", "kind": "Status", "status": "Failure", "code": status.as_u16(), "message": message });
    let mut answer = Response::new(Either::Right(Full::from(body.to_string())));
    *answer.status_mut() = status;
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    answer
}
