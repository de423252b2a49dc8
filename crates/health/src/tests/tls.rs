//! HTTPS requests and `exec` through a tunnel to a TLS server with the cluster's certificates, including timeouts, truncated and
//! oversized responses, and wrong certificates.

use crate::https::{HttpsEndpoint, HttpsRequest, Timeouts};
use crate::{BatchReply, Exec, ExecResult, NodeHttp, RequestBatch, Tunnels};
use futures::future::BoxFuture;
use futures::{FutureExt as _, SinkExt as _};
use ktcw_adapters::ssh::systemd::Units;
use ktcw_adapters::ssh::{Cmd, Guest, GuestError, Output, Tunnel};
use ktcw_adapters::tls::Tls;
use ktcw_model::plan::{Ca, Plan};
use ktcw_model::spec::NodeName;
use ktcw_pki::{KeyCert, Keyring, Lifetimes};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_tungstenite::tungstenite::handshake::server::{Request, Response};
use tokio_tungstenite::tungstenite::{Bytes, Message};

/// Serves a connection after the TLS handshake.
type Serve = fn(TlsStream<DuplexStream>) -> BoxFuture<'static, ()>;

/// A node that can reach one server. `server: None`: connections are refused.
struct Node {
    plan: Plan,
    keyring: Keyring,
    server: Option<(TlsAcceptor, Serve)>,
    _dir: tempfile::TempDir,
}

impl Node {
    fn new(server: Option<Serve>) -> Node {
        let plan = super::planned(1, 1, 1);
        let dir = tempfile::tempdir().expect("a directory");
        let made = Keyring::ensure(
            &dir.path().join("pki"),
            &plan.certs,
            &plan.kubeconfigs,
            jiff::Timestamp::now(),
            Lifetimes::default(),
        )
        .expect("keys");
        let keyring = made.0;
        let server = server.map(|serve| (acceptor(&keyring), serve));
        Node { plan, keyring, server, _dir: dir }
    }

    fn web<'a>(&'a self, pair: &'a KeyCert, ca: Ca) -> Tunnels<'a> {
        let ca = self.keyring.ca_pem(ca).expect("made");
        Tunnels::new(self, [(Ca::Kubernetes, Tls { ca: ca.to_owned(), cert: pair.cert.to_owned(), key: pair.key.to_owned() })])
    }

    async fn ask(&self, names: &[&str]) -> BatchReply {
        let pair = self.keyring.identity("admin").expect("made");
        self.web(&pair, Ca::Kubernetes).ask(&self.plan.nodes[0].name, batch(names)).await
    }

    async fn exec(&self) -> ExecResult {
        let pair = self.keyring.identity("admin").expect("made");
        let exec = Exec { endpoint: endpoint(), path: "/exec?command=true".to_owned(), deadline: Duration::from_secs(20) };
        self.web(&pair, Ca::Kubernetes).exec(&self.plan.nodes[0].name, exec).await.expect("a result")
    }
}

fn acceptor(keyring: &Keyring) -> TlsAcceptor {
    let provider = Arc::new(ktcw_adapters::tls::provider());
    let mut roots = RootCertStore::empty();
    let ca = keyring.ca_pem(Ca::Kubernetes).expect("made");
    roots.add(CertificateDer::from_pem_slice(ca.as_bytes()).expect("PEM")).expect("a CA");
    let known = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider)).build().expect("a verifier");
    let pair = keyring.identity("kube-apiserver@controller-0").expect("made");
    let chain = vec![CertificateDer::from_pem_slice(pair.cert.as_bytes()).expect("PEM")];
    let key = PrivateKeyDer::from_pem_slice(pair.key.expose().as_bytes()).expect("PEM");
    let builder = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().expect("TLS 1.2 and 1.3");
    let config = builder.with_client_cert_verifier(known).with_single_cert(chain, key).expect("a pair");
    TlsAcceptor::from(Arc::new(config))
}

fn endpoint() -> HttpsEndpoint {
    let timeouts = Timeouts { connect: Duration::from_secs(10), answer: Duration::from_secs(12) };
    HttpsEndpoint { to: (Ipv4Addr::LOCALHOST, 6443).into(), ca: Ca::Kubernetes, timeouts }
}

fn batch(names: &[&str]) -> RequestBatch {
    let requests = names.iter().map(|name| HttpsRequest::get(*name, format!("/{name}"))).collect();
    RequestBatch { about: "api", endpoint: endpoint(), requests }
}

impl Guest for Node {
    fn run<'a>(&'a self, node: &'a NodeName, _: Cmd) -> BoxFuture<'a, Result<Output, GuestError>> {
        async move { panic!("{node}: unexpected command") }.boxed()
    }
    fn shell<'a>(&'a self, node: &'a NodeName, _: Duration) -> BoxFuture<'a, Result<Tunnel, GuestError>> {
        async move { panic!("{node}: unexpected command") }.boxed()
    }
    fn tunnel<'a>(&'a self, node: &'a NodeName, to: SocketAddr, _: Duration) -> BoxFuture<'a, Result<Tunnel, GuestError>> {
        async move {
            let Some((acceptor, serve)) = self.server.clone() else {
                return Err(GuestError::TunnelFailed { node: node.clone(), to: to.to_string(), reason: "refused".to_owned() });
            };
            let (near, far) = tokio::io::duplex(16 << 10);
            tokio::spawn(async move {
                if let Ok(stream) = acceptor.accept(far).await {
                    serve(stream).await;
                }
            });
            Ok(Tunnel::of(near))
        }
        .boxed()
    }
    fn units<'a>(&'a self, node: &'a NodeName, _: &'a [String], _: Duration) -> BoxFuture<'a, Result<Units, GuestError>> {
        async move { panic!("{node}: unexpected request for units") }.boxed()
    }
    fn forget<'a>(&'a self, _: &'a NodeName) -> BoxFuture<'a, ()> {
        async {}.boxed()
    }
}

/// Answers with the path itself, or, for special paths, with an error, an oversized or truncated response, or not at all.
fn by_path(mut stream: TlsStream<DuplexStream>) -> BoxFuture<'static, ()> {
    async move {
        loop {
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                match stream.read_u8().await {
                    Ok(byte) => head.push(byte),
                    Err(_) => return,
                }
            }
            let path = String::from_utf8_lossy(&head).split(' ').nth(1).unwrap_or_default().to_owned();
            let answer = match path.as_str() {
                "/silent" => std::future::pending().await,
                "/refused" => {
                    let body = r#"{"kind":"Status","message":"not today"}"#;
                    format!("HTTP/1.1 403 Forbidden\r\nContent-Length: {}\r\n\r\n{body}", body.len())
                }
                "/oversized" => format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{}", 3 << 20, "x".repeat(3 << 20)),
                "/truncated" => "HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\nhalf".to_owned(),
                path => format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{path}", path.len()),
            };
            let written = stream.write_all(answer.as_bytes()).await;
            if written.is_err() || path == "/truncated" {
                let _ = stream.shutdown().await;
                return;
            }
        }
    }
    .boxed()
}

#[tokio::test(start_paused = true)]
async fn requests_after_a_failed_one_get_the_same_error() {
    let node = Node::new(Some(by_path));
    let replies = node.ask(&["one", "refused", "two"]).await.expect("replies");
    assert_eq!(replies["one"].ok(), Ok("/one"));
    assert!(matches!(replies["refused"].answer, Ok((403, _))), "{replies:?}");
    let mut messages = vec![replies["refused"].ok().expect_err("refused")];
    assert_eq!(replies["two"].ok(), Ok("/two"));
    for (bad, seconds) in [("silent", 12.0), ("oversized", 0.0), ("truncated", 0.0)] {
        let replies = node.ask(&["one", bad, "two"]).await.expect("replies");
        assert_eq!(replies["one"].ok(), Ok("/one"));
        assert!(replies[bad].answer.is_err() && (replies[bad].seconds - seconds).abs() < 0.05, "{bad}: {replies:?}");
        assert_eq!(replies["two"], replies[bad]);
        // The message for a truncated response is the HTTP library's.
        if bad != "truncated" {
            messages.push(replies[bad].ok().expect_err(bad));
        }
    }
    insta::assert_snapshot!(messages.join("\n"));
}

#[tokio::test(start_paused = true)]
async fn connection_errors_are_distinguished_from_local_errors() {
    let refused = Node::new(None).ask(&["one"]).await.expect("replies");
    assert_eq!(refused["one"].answer, Err("refused".to_owned()));
    let node = Node::new(Some(by_path));
    let name = &node.plan.nodes[0].name;
    let pair = node.keyring.identity("admin").expect("made");
    let untrusted = node.web(&pair, Ca::Etcd).ask(name, batch(&["one"])).await.expect("replies");
    assert!(untrusted["one"].ok().is_err_and(|error| error.contains("UnknownIssuer")), "{untrusted:?}");
    let foreign = node.keyring.identity("etcd-admin").expect("made");
    let unknown = node.web(&foreign, Ca::Kubernetes).ask(name, batch(&["one"])).await.expect("replies");
    assert!(unknown["one"].ok().is_err(), "the server must reject a certificate of another CA: {unknown:?}");
    let broken = KeyCert { cert: "no certificate".to_owned(), ..pair };
    let why = node.web(&broken, Ca::Kubernetes).ask(name, batch(&["one"])).await.expect_err("no valid certificate");
    let without = Tunnels::new(&node, []).ask(name, batch(&["one"])).await.expect_err("no valid certificate");
    insta::assert_snapshot!(format!("{why}\n{without}"));
}

/// Sends the frames of an `exec` session and closes it. Without frames, it hangs.
async fn kubelet(stream: TlsStream<DuplexStream>, frames: &[&'static [u8]]) {
    let agree = |asked: &Request, mut response: Response| {
        let protocol = asked.headers().get("sec-websocket-protocol").expect("a protocol").clone();
        assert_eq!((asked.uri().path(), protocol.as_bytes()), ("/exec", &b"v4.channel.k8s.io"[..]));
        response.headers_mut().insert("sec-websocket-protocol", protocol);
        Ok(response)
    };
    let mut socket = tokio_tungstenite::accept_hdr_async(stream, agree).await.expect("a WebSocket");
    for frame in frames {
        socket.send(Message::Binary(Bytes::from_static(frame))).await.expect("sent");
    }
    if frames.is_empty() {
        std::future::pending::<()>().await;
    }
}

#[tokio::test(start_paused = true)]
async fn exec_returns_the_output_and_exit_status_of_a_command() {
    let result = |output: &str, exit: u32| ExecResult { output: output.to_owned(), exit: Ok(exit) };
    let good: Serve = |stream| {
        async {
            kubelet(stream, &[b"\x01", b"\x01hello ", b"\x02world\n", b"\x03{\"metadata\":{},\"status\":\"Success\"}"]).await
        }
        .boxed()
    };
    assert_eq!(Node::new(Some(good)).exec().await, result("hello world\n", 0));
    let seven: Serve = |stream| {
        const STATUS: &[u8] =
            b"\x03{\"status\":\"Failure\",\"details\":{\"causes\":[{\"reason\":\"ExitCode\",\"message\":\"7\"}]}}";
        async { kubelet(stream, &[b"\x02no\n", STATUS]).await }.boxed()
    };
    assert_eq!(Node::new(Some(seven)).exec().await, result("no\n", 7));
    let lost: Serve = |stream| async { kubelet(stream, &[b"\x01half"]).await }.boxed();
    let half = Node::new(Some(lost)).exec().await;
    assert!(half.output == "half" && half.exit.is_err(), "{half:?}");
    let stuck: Serve = |stream| async { kubelet(stream, &[]).await }.boxed();
    let timed_out = Node::new(Some(stuck)).exec().await;
    assert_eq!(timed_out.output, "");
    insta::assert_snapshot!(timed_out.exit.as_ref().expect_err("a timeout"));
    // An HTTP error instead of a WebSocket: the pod is gone, or access is denied.
    let gone: Serve = |mut stream| {
        async move {
            let mut head = [0; 4096];
            let _ = stream.read(&mut head).await;
            let body = r#"{"message":"pods \"witness-x\" not found"}"#;
            let answer = format!("HTTP/1.1 404 Not Found\r\nContent-Length: {}\r\n\r\n{body}", body.len());
            let _ = stream.write_all(answer.as_bytes()).await;
            let _ = stream.shutdown().await;
        }
        .boxed()
    };
    let refused = Node::new(Some(gone)).exec().await;
    assert!(refused.exit.as_ref().is_err_and(|why| why.contains("404")), "{refused:?}");
}
