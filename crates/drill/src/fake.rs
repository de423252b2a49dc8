//! Fakes for tests of complete runs: gRPC servers that answer like etcd members, and VMs that record what is done to them.
//! The members have no Raft and store nothing.

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use h2::server::SendResponse;
use h2::{RecvStream, server};
use http::{HeaderMap, Request, Response};
use ktcw_application::interface::{Application, ClientPipes};
use ktcw_application::secrets::Secrets;
use ktcw_fault::model::act::Act;
use ktcw_fault::model::claim::Claim;
use ktcw_fault::model::error::FaultError;
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::injector::{Injector, Leftover, Proof, RepairScope};
use ktcw_fault::model::target::Chosen;
use ktcw_fault::model::view::PodView;
use ktcw_judge::file::application::Probe;
use ktcw_judge::history::contacts::Contacts;
use ktcw_judge::history::failure::Failure;
use ktcw_judge::history::pods::{Exit, Frame};
use ktcw_model::cluster_time::sleep;
use ktcw_model::spec::NodeName;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::net::TcpListener;

/// Reply of a fake member to a request.
pub(crate) enum Reply {
    Answer(Vec<u8>),
    /// Replies after a delay.
    Late(Duration, Vec<u8>),
    /// Responds that the method is not implemented.
    Refusal,
    /// Never responds.
    Silence,
}

/// Maps the path and message of a request to a reply.
pub(crate) type Handler = Arc<dyn Fn(&str, &[u8]) -> Reply + Send + Sync>;

/// Encodes a number as a protobuf field.
pub(crate) fn number(field: u8, mut value: u64) -> Vec<u8> {
    let mut out = vec![field << 3];
    while value >= 0x80 {
        out.push(0x80 | (value & 0x7f) as u8);
        value >>= 7;
    }
    out.push(value as u8);
    out
}

/// Encodes a protobuf field with an embedded message shorter than 128 bytes.
pub(crate) fn message(field: u8, inner: &[u8]) -> Vec<u8> {
    [vec![(field << 3) | 2, inner.len() as u8], inner.to_vec()].concat()
}

/// Encodes the members of a member list: the first `count` controllers, with the IDs from 1.
pub(crate) fn member_list(count: u8) -> Vec<u8> {
    let entry =
        |index: u8| [number(1, u64::from(index) + 1), message(2, NodeName::controller(index).to_string().as_bytes())].concat();
    (0..count).flat_map(|index| message(2, &entry(index))).collect()
}

/// The first field of a protobuf message as text: the key in requests about keys. Shorter than 128 bytes.
pub(crate) fn first_field(message: &[u8]) -> String {
    match message {
        [10, length, rest @ ..] => String::from_utf8_lossy(&rest[..usize::from(*length)]).into_owned(),
        other => panic!("no key in {other:?}"),
    }
}

/// Starts a fake member and returns its address.
pub(crate) async fn member(handler: Handler) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let handler = handler.clone();
            tokio::spawn(async move {
                let Ok(mut connection) = server::handshake(socket).await else { return };
                while let Some(Ok((request, respond))) = connection.accept().await {
                    tokio::spawn(answer(request, respond, handler.clone()));
                }
            });
        }
    });
    address
}

/// Answers one request. Ignores clients that have disconnected.
async fn answer(request: Request<RecvStream>, mut respond: SendResponse<Bytes>, handler: Handler) {
    let path = request.uri().path().to_owned();
    let mut question = request.into_body();
    let mut asked = Vec::new();
    // A streaming request never ends; its first message is enough.
    while !is_complete(&asked) {
        match question.data().await {
            Some(Ok(data)) => asked.extend_from_slice(&data),
            Some(Err(_)) => return,
            None => break,
        }
    }
    let head = Response::builder().header("content-type", "application/grpc");
    let message = match handler(&path, asked.get(5..).unwrap_or_default()) {
        Reply::Answer(message) => message,
        Reply::Late(after, message) => {
            sleep(after).await;
            message
        }
        Reply::Refusal => {
            let refusal = head.header("grpc-status", "12").body(()).expect("a head");
            let _ = respond.send_response(refusal, true);
            return;
        }
        Reply::Silence => return std::future::pending().await,
    };
    let Ok(mut out) = respond.send_response(head.body(()).expect("a head"), false) else { return };
    let length = u32::try_from(message.len()).expect("short").to_be_bytes();
    if out.send_data(Bytes::from([vec![0], length.to_vec(), message].concat()), false).is_ok() {
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", "0".parse().expect("a value"));
        let _ = out.send_trailers(trailers);
    }
}

/// Whether a gRPC message is complete: one byte, its length in four bytes, and the content.
fn is_complete(asked: &[u8]) -> bool {
    match asked {
        [_, a, b, c, d, message @ ..] => message.len() >= u32::from_be_bytes([*a, *b, *c, *d]) as usize,
        _ => false,
    }
}

/// An address on which nothing listens. A freed port would not do: the kernel may give it to a member of another test.
pub(crate) fn unused_address() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 1))
}

/// VMs without leftovers. Every claim about them is true.
#[derive(Default)]
pub(crate) struct Vms {
    silent: bool,
    /// Disk space for etcd's data on every member, in bytes.
    room: Option<u64>,
    done: Mutex<Vec<String>>,
    /// The delay of the timers, if armed.
    armed: Mutex<Option<Duration>>,
    /// The scope of each search for leftovers.
    pub searched: Mutex<Vec<RepairScope>>,
}

impl Vms {
    /// VMs that do not respond.
    pub(crate) fn silent() -> Vms {
        Vms { silent: true, ..Vms::default() }
    }
    /// VMs with this many bytes for etcd's data.
    pub(crate) fn with_room(bytes: u64) -> Vms {
        Vms { room: Some(bytes), ..Vms::default() }
    }
    fn note(&self, what: String) {
        self.done.lock().expect("what was done").push(what);
    }
    pub(crate) fn done(&self) -> Vec<String> {
        self.done.lock().expect("what was done").clone()
    }
    pub(crate) fn armed(&self) -> Option<Duration> {
        *self.armed.lock().expect("free")
    }
}

impl Injector for Vms {
    fn perform<'a>(&'a self, act: &'a Act) -> BoxFuture<'a, Result<(), FaultError>> {
        self.note(act.to_string());
        async { Ok(()) }.boxed()
    }
    fn prove<'a>(&'a self, _: &'a Claim) -> BoxFuture<'a, Result<Proof, FaultError>> {
        async { Ok(Proof { held: true, evidence: String::new() }) }.boxed()
    }
    fn arm<'a>(&'a self, _: &'a [Act], after: Duration) -> BoxFuture<'a, Result<(), FaultError>> {
        self.note("arm".to_owned());
        *self.armed.lock().expect("free") = Some(after);
        async { Ok(()) }.boxed()
    }
    fn disarm<'a>(&'a self, _: &'a RepairScope) -> BoxFuture<'a, Result<(), FaultError>> {
        self.note("disarm".to_owned());
        async { Ok(()) }.boxed()
    }
    fn leftovers<'a>(&'a self, scope: &'a RepairScope) -> BoxFuture<'a, Result<Vec<Leftover>, FaultError>> {
        self.searched.lock().expect("free").push(scope.clone());
        if self.silent { futures::future::pending().boxed() } else { async { Ok(vec![]) }.boxed() }
    }
    fn restore_space<'a>(&'a self, _: &'a [NodeName]) -> BoxFuture<'a, Result<Option<u64>, FaultError>> {
        async { Ok(self.room) }.boxed()
    }
    fn alarming_logs(&self) -> BoxFuture<'_, Result<Vec<String>, FaultError>> {
        async { Ok(vec![]) }.boxed()
    }
    fn incarnation<'a>(&'a self, _: &'a NodeName) -> BoxFuture<'a, Result<String, FaultError>> {
        async { Ok(String::new()) }.boxed()
    }
}

/// An application without pods, for tests that talk to a scripted client.
pub(crate) struct Absent;

fn absent<'a, T: Send + 'a>() -> BoxFuture<'a, Result<T, Failure>> {
    async { Err(Failure::ours("there is no application")) }.boxed()
}

impl Application for Absent {
    fn probe<'a>(&'a self, _: &'a Probe, _: Duration) -> BoxFuture<'a, Result<(), Failure>> {
        absent()
    }
    fn start_client(&self, _: &str, _: u8) -> Result<ClientPipes, Failure> {
        Err(Failure::ours("there is no application"))
    }
    fn run_check<'a>(&'a self, _: &'a str, _: String, _: Duration) -> BoxFuture<'a, Result<(), Failure>> {
        absent()
    }
    fn run_command<'a>(&'a self, _: &'a str, _: Duration) -> BoxFuture<'a, Result<(), Failure>> {
        absent()
    }
    fn client_contacts(&self) -> Contacts {
        Contacts { application: true, ..Contacts::default() }
    }
    fn hidden_endpoints(&self) -> usize {
        0
    }
    fn steer(&self, _: Option<usize>) {}
    fn frame(&self) -> BoxFuture<'_, Result<Frame, Failure>> {
        absent()
    }
    fn pods<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<Vec<PodView>, Failure>> {
        absent()
    }
    fn check_harm<'a>(&'a self, _: &'a Fault, _: &'a Chosen, _: Duration) -> BoxFuture<'a, Result<(), FaultError>> {
        async { Ok(()) }.boxed()
    }
    fn exit_log<'a>(&'a self, _: &'a str, _: &'a Exit) -> BoxFuture<'a, Option<Vec<String>>> {
        async { None }.boxed()
    }
    fn watch_events<'a>(&'a self, _: &'a (dyn Fn(String) + Sync)) -> BoxFuture<'a, ()> {
        std::future::pending().boxed()
    }
    fn logs(&self) -> BoxFuture<'_, BTreeMap<String, Vec<String>>> {
        async { BTreeMap::new() }.boxed()
    }
    fn secrets(&self) -> Arc<Secrets> {
        Arc::default()
    }
    fn is_connected(&self) -> BoxFuture<'_, bool> {
        async { true }.boxed()
    }
    fn fail_over(&self) -> BoxFuture<'_, ()> {
        async {}.boxed()
    }
    fn avoid(&self, _: &BTreeSet<NodeName>) -> bool {
        false
    }
}
