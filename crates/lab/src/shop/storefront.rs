//! The customers' way to the shop. Like a load balancer, it sends requests to one node until that accepts no connection.

use super::PORT;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::select_ok;
use futures::stream::FuturesUnordered;
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::Request;
use hyper_util::rt::TokioIo;
use ktcw_judge::history::failure::Failure;
use ktcw_model::cluster_time::{Instant, timeout_at};
use ktcw_model::plan::Plan;
use std::cell::Cell;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpStream;

/// A customer waits this long.
pub(crate) const ORDER_TIMEOUT: Duration = Duration::from_secs(2);
const LIST_TIMEOUT: Duration = Duration::from_secs(20);
/// More than the longest list that the customers can cause.
const MAX_ANSWER_BYTES: usize = 16 << 20;
/// The order that the shop treats like any other, but does not keep.
pub(crate) const SAMPLE: &str = "sample";
/// If one of two replicas fails, so many samples all miss it once in 1,000 times.
const SAMPLES: u32 = 10;
/// The next sample waits for an answer, or this long. On a busy computer, a burst would itself make the orders time out.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) struct Storefront {
    /// The shop's port on each node that has Services. There is at least one.
    entrances: Vec<SocketAddr>,
    current: Cell<usize>,
}

/// How a few orders have fared just now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Sample {
    pub percent_failed: u32,
    pub failure: Option<Failure>,
}

impl Sample {
    /// What the shop's alert says, if orders fail.
    pub(crate) fn alert(&self) -> Option<String> {
        self.failure.as_ref().map(|failure| format!("{} % of the shop's orders fail ({failure})", self.percent_failed))
    }
}

impl Storefront {
    pub(crate) fn of(plan: &Plan) -> Storefront {
        Storefront::at(plan.control_planes().chain(plan.workers()).map(|node| SocketAddr::from((node.ip, PORT))).collect())
    }

    pub(crate) fn at(entrances: Vec<SocketAddr>) -> Storefront {
        Storefront { entrances, current: Cell::new(0) }
    }

    /// Succeeds if the shop confirms the order in time.
    pub(crate) async fn order(&self, text: &str) -> Result<(), Failure> {
        self.get(self.current.get(), &format!("/cgi-bin/order?{text}"), ORDER_TIMEOUT).await.map(drop)
    }

    /// All orders that the shop has, one per line.
    pub(crate) async fn list(&self) -> Result<String, Failure> {
        self.get(self.current.get(), "/cgi-bin/list", LIST_TIMEOUT).await
    }

    /// Sends a few samples through a node that accepts connections.
    pub(crate) async fn sample(&self) -> Sample {
        let deadline = Instant::now() + ORDER_TIMEOUT;
        let knocks = (0..self.entrances.len())
            .map(|entrance| Box::pin(async move { self.connect(entrance, deadline).await.map(|_| entrance) }));
        match select_ok(knocks).await {
            Ok((entrance, _)) => self.current.set(entrance),
            Err(failure) => return Sample { percent_failed: 100, failure: Some(failure) },
        }
        let mut on_their_way = FuturesUnordered::new();
        let mut answers = Vec::new();
        for _ in 0..SAMPLES {
            on_their_way.push(self.order(SAMPLE));
            answers.extend(timeout_at(Instant::now() + SAMPLE_INTERVAL, on_their_way.next()).await.ok().flatten());
        }
        answers.extend(on_their_way.collect::<Vec<_>>().await);
        let mut failures: Vec<Failure> = answers.into_iter().filter_map(Result::err).collect();
        Sample { percent_failed: u32::try_from(failures.len()).unwrap_or(SAMPLES) * 100 / SAMPLES, failure: failures.pop() }
    }

    async fn connect(&self, entrance: usize, deadline: Instant) -> Result<TcpStream, Failure> {
        match timeout_at(deadline, TcpStream::connect(self.entrances[entrance])).await {
            Ok(Ok(stream)) => Ok(stream),
            Ok(Err(_)) | Err(_) => Err(Failure::application("no connection")),
        }
    }

    async fn get(&self, entrance: usize, path: &str, timeout: Duration) -> Result<String, Failure> {
        let deadline = Instant::now() + timeout;
        let stream = self.connect(entrance, deadline).await.inspect_err(|_| {
            // Other requests may have moved on from this node already.
            if self.current.get() == entrance {
                self.current.set((entrance + 1) % self.entrances.len());
            }
        })?;
        timeout_at(deadline, request(stream, path)).await.map_err(|_| Failure::application("no answer in time"))?
    }
}

async fn request(stream: TcpStream, path: &str) -> Result<String, Failure> {
    fn broken<E>(_: E) -> Failure {
        Failure::application("the connection broke")
    }
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(broken)?;
    let request = Request::get(path).header("host", "shop").body(Empty::<Bytes>::new()).map_err(Failure::ours)?;
    let answer = async move {
        let response = sender.send_request(request).await.map_err(broken)?;
        if !response.status().is_success() {
            return Err(Failure::application(format!("HTTP {}", response.status().as_u16())));
        }
        let body = Limited::new(response.into_body(), MAX_ANSWER_BYTES).collect().await.map_err(broken)?;
        Ok(String::from_utf8_lossy(&body.to_bytes()).into_owned())
    };
    tokio::join!(answer, connection).0
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    /// A server on loopback that answers the requests with these statuses in turn.
    pub(crate) async fn shop(statuses: &'static [u16]) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        tokio::spawn(async move {
            for status in statuses.iter().cycle().take(1000) {
                let (mut stream, _) = listener.accept().await.expect("a connection");
                let _ = stream.read(&mut [0; 512]).await;
                let _ = stream.write_all(format!("HTTP/1.0 {status} X\r\n\r\nconfirmed\n").as_bytes()).await;
            }
        });
        address
    }

    /// An address that refuses connections for as long as the socket lives.
    fn closed() -> (tokio::net::TcpSocket, SocketAddr) {
        let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
        socket.bind(([127, 0, 0, 1], 0).into()).expect("a port");
        let address = socket.local_addr().expect("an address");
        (socket, address)
    }

    #[tokio::test]
    async fn a_sample_finds_the_share_of_failures() {
        let alert = async |entrance| Storefront::at(vec![entrance]).sample().await.alert();
        assert_eq!(alert(shop(&[200]).await).await, None);
        assert_eq!(alert(shop(&[200, 503]).await).await.as_deref(), Some("50 % of the shop's orders fail (HTTP 503)"));
        let (_socket, nowhere) = closed();
        assert_eq!(alert(nowhere).await.as_deref(), Some("100 % of the shop's orders fail (no connection)"));
    }

    #[tokio::test]
    async fn a_node_that_is_off_costs_one_order_and_no_sample() {
        let (_socket, off) = closed();
        let entrances = vec![off, shop(&[200]).await];
        assert_eq!(Storefront::at(entrances.clone()).sample().await.alert(), None);
        let storefront = Storefront::at(entrances);
        assert!(storefront.order("1").await.is_err());
        assert_eq!(storefront.order("1").await, Ok(()));
    }
}
