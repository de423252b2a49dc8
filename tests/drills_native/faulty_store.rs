//! A faulty store: a proxy for etcd members that drops writes or returns stale reads.

use bytes::Bytes;
use h2::{RecvStream, SendStream, client, server};
use http::{HeaderMap, Request, Response};
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use tokio::net::{TcpListener, TcpStream};

/// What the store does wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StoreFault {
    /// Acknowledges every n-th write, but stores it under another key.
    Drops { every: u32 },
    /// The same, but only for the n-th write.
    DropsOne { nth: u32 },
    /// Answers every n-th read with the first response to the same request.
    Stale { every: u32 },
}

/// Shared by the proxies of all members, so that the fault does not depend on the connection.
pub(crate) struct FaultyStore {
    fault: StoreFault,
    count: AtomicU32,
    first: Mutex<HashMap<Bytes, Bytes>>,
}

impl FaultyStore {
    pub(crate) fn new(fault: StoreFault) -> Arc<FaultyStore> {
        Arc::new(FaultyStore { fault, count: AtomicU32::new(0), first: Mutex::default() })
    }

    /// Starts a proxy for `upstream` and returns its address.
    pub(crate) async fn serve(self: &Arc<FaultyStore>, upstream: SocketAddr) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let store = self.clone();
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                tokio::spawn(connection(socket, upstream, store.clone()));
            }
        });
        address
    }

    fn drops_now(&self) -> bool {
        match self.fault {
            StoreFault::Drops { every } => self.due(every),
            StoreFault::DropsOne { nth } => self.count.fetch_add(1, Ordering::Relaxed) + 1 == nth,
            StoreFault::Stale { .. } => false,
        }
    }

    fn due(&self, every: u32) -> bool {
        self.count.fetch_add(1, Ordering::Relaxed) % every == every - 1
    }
}

async fn connection(socket: TcpStream, upstream: SocketAddr, store: Arc<FaultyStore>) -> Option<()> {
    let mut server = server::handshake(socket).await.ok()?;
    let (client, driver) = client::handshake(TcpStream::connect(upstream).await.ok()?).await.ok()?;
    // When the member closes its connection, the proxy does so as well.
    let mut driver = tokio::spawn(driver);
    loop {
        let accepted = tokio::select! {
            accepted = server.accept() => accepted,
            _ = &mut driver => return None,
        };
        let Some(Ok((request, respond))) = accepted else { return Some(()) };
        tokio::spawn(exchange(client.clone(), request, respond, store.clone()));
    }
}

async fn exchange(
    client: client::SendRequest<Bytes>,
    request: Request<RecvStream>,
    mut respond: server::SendResponse<Bytes>,
    store: Arc<FaultyStore>,
) -> Option<()> {
    let (parts, body) = request.into_parts();
    let path = parts.uri.path().to_owned();
    let drop_write = path == "/etcdserverpb.KV/Put" && store.drops_now();
    let mut outgoing = Request::new(());
    *outgoing.method_mut() = parts.method;
    *outgoing.uri_mut() = parts.uri;
    *outgoing.headers_mut() = parts.headers;
    let (response, mut up) = client.ready().await.ok()?.send_request(outgoing, false).ok()?;
    if let (StoreFault::Stale { every }, "/etcdserverpb.KV/Range") = (store.fault, path.as_str()) {
        return forward_read(body, up, response, respond, &store, every).await;
    }
    // Watches are bidirectional streams, so forward both directions at the same time.
    tokio::spawn(async move { pump(body, &mut up, drop_write).await });
    let (parts, body) = response.await.ok()?.into_parts();
    let mut answer = Response::new(());
    *answer.status_mut() = parts.status;
    *answer.headers_mut() = parts.headers;
    let ended = body.is_end_stream();
    let mut down = respond.send_response(answer, ended).ok()?;
    if ended { Some(()) } else { pump(body, &mut down, false).await }
}

async fn pump(mut from: RecvStream, to: &mut SendStream<Bytes>, drop_write: bool) -> Option<()> {
    while let Some(data) = from.data().await {
        let data = data.ok()?;
        let _ = from.flow_control().release_capacity(data.len());
        to.send_data(if drop_write { redirect_write(&data) } else { data }, false).ok()?;
    }
    end(to, from.trailers().await.ok()?)
}

fn end(to: &mut SendStream<Bytes>, trailers: Option<HeaderMap>) -> Option<()> {
    match trailers {
        Some(trailers) => to.send_trailers(trailers).ok(),
        None => to.send_data(Bytes::new(), true).ok(),
    }
}

/// Changes the key of a write to one that nobody reads.
fn redirect_write(data: &Bytes) -> Bytes {
    let from = b"/probe/";
    let to = b"/drops/";
    let mut data = data.to_vec();
    if let Some(at) = data.windows(from.len()).position(|window| window == from) {
        data[at..at + to.len()].copy_from_slice(to);
    }
    data.into()
}

async fn read_all(mut from: RecvStream) -> Option<(Bytes, Option<HeaderMap>)> {
    let mut all = Vec::new();
    while let Some(data) = from.data().await {
        let data = data.ok()?;
        let _ = from.flow_control().release_capacity(data.len());
        all.extend_from_slice(&data);
    }
    Some((all.into(), from.trailers().await.ok()?))
}

/// Forwards a read, and sometimes replaces the response with the first one to the same request.
async fn forward_read(
    body: RecvStream,
    mut up: SendStream<Bytes>,
    response: client::ResponseFuture,
    mut respond: server::SendResponse<Bytes>,
    store: &FaultyStore,
    every: u32,
) -> Option<()> {
    let (request_body, trailers) = read_all(body).await?;
    up.send_data(request_body.clone(), trailers.is_none()).ok()?;
    if let Some(trailers) = trailers {
        up.send_trailers(trailers).ok()?;
    }
    let (parts, body) = response.await.ok()?.into_parts();
    let (mut data, trailers) = read_all(body).await?;
    // Only for reads of one key: the final read of all keys is the evidence and must be correct. Ignore empty responses.
    let single = request_body.windows(7).filter(|window| *window == b"/probe/").count() == 1;
    if single && !data.is_empty() {
        let first = store.first.lock().expect("first").entry(request_body).or_insert_with(|| data.clone()).clone();
        if store.due(every) {
            data = first;
        }
    }
    let mut answer = Response::new(());
    *answer.status_mut() = parts.status;
    *answer.headers_mut() = parts.headers;
    let mut down = respond.send_response(answer, false).ok()?;
    down.send_data(data, false).ok()?;
    end(&mut down, trailers)
}
