//! The customers' way to the shop. Like a load balancer, it sends requests to one node until that accepts no connection.

use super::PORT;
use super::sample::{Fate, Sample, no_answer};
use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::select_ok;
use futures::stream::FuturesUnordered;
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::Request;
use hyper_util::rt::TokioIo;
use ktcw_judge::history::failure::Failure;
use ktcw_model::cluster_time::{Instant, sleep, timeout, timeout_at};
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
/// A sample waits longer than a customer, to tell a slow order from one that fails.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(5);
const CHANCES_TO_RECOVER: u32 = 3;
const RECOVERY_PAUSE: Duration = Duration::from_secs(2);

pub(crate) struct Storefront {
    /// The shop's port on each node that has Services. There is at least one.
    entrances: Vec<SocketAddr>,
    current: Cell<usize>,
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
        self.get(&order_path(text), ORDER_TIMEOUT).await.map(drop)
    }

    /// All orders that the shop has, one per line.
    pub(crate) async fn list(&self) -> Result<String, Failure> {
        self.get("/cgi-bin/list", LIST_TIMEOUT).await
    }

    /// Sends enough samples for a grade.
    pub(crate) async fn sample(&self) -> Sample {
        self.sample_until(SAMPLES, |_| false).await
    }

    /// Whether a shop that has failed its sample works now. More tries need more samples, or a broken replica would slip through.
    pub(crate) async fn recovers(&self) -> bool {
        for _ in 0..CHANCES_TO_RECOVER {
            sleep(RECOVERY_PAUSE).await;
            if self.sample_until(2 * SAMPLES, Sample::has_loss).await.alert().is_none() {
                return true;
            }
        }
        false
    }

    /// What the first alert of a lab says, if its fault breaks orders. A restore or a rollout may stall the shop on a busy computer, so
    /// a second sample must fail too.
    pub(crate) async fn page(&self) -> Option<String> {
        let first = self.sample_until(SAMPLES, Sample::looks_well).await;
        let is_lasting = first.has_failure() && self.sample_until(SAMPLES, Sample::has_failure).await.has_failure();
        first.alert().filter(|_| is_lasting)
    }

    /// Sends up to `count` samples through a node that accepts connections.
    async fn sample_until(&self, count: u32, is_enough: fn(&Sample) -> bool) -> Sample {
        let knocks =
            (0..self.entrances.len()).map(|entrance| Box::pin(async move { self.connect(entrance).await.map(|_| entrance) }));
        match select_ok(knocks).await {
            Ok((entrance, _)) => self.current.set(entrance),
            Err(failure) => return Sample(vec![Fate::Failed(failure)]),
        }
        let mut on_their_way = FuturesUnordered::new();
        let mut sample = Sample::default();
        for _ in 0..count {
            on_their_way.push(self.send_sample());
            sample.0.extend(timeout(SAMPLE_INTERVAL, on_their_way.next()).await.ok().flatten());
            if is_enough(&sample) {
                break;
            }
        }
        sample.0.extend(on_their_way.collect::<Vec<_>>().await);
        sample
    }

    async fn send_sample(&self) -> Fate {
        let sent = Instant::now();
        let answer = self.get(&order_path(SAMPLE), SAMPLE_TIMEOUT).await;
        match answer {
            Ok(_) if sent.elapsed() > ORDER_TIMEOUT => Fate::Late,
            Ok(_) => Fate::Confirmed,
            Err(failure) => Fate::Failed(failure),
        }
    }

    async fn connect(&self, entrance: usize) -> Result<TcpStream, Failure> {
        match timeout(ORDER_TIMEOUT, TcpStream::connect(self.entrances[entrance])).await {
            Ok(Ok(stream)) => Ok(stream),
            Ok(Err(_)) | Err(_) => Err(Failure::application("no connection")),
        }
    }

    async fn get(&self, path: &str, patience: Duration) -> Result<String, Failure> {
        let deadline = Instant::now() + patience;
        let entrance = self.current.get();
        let stream = self.connect(entrance).await.inspect_err(|_| {
            // Other requests may have moved on from this node already.
            if self.current.get() == entrance {
                self.current.set((entrance + 1) % self.entrances.len());
            }
        })?;
        timeout_at(deadline, request(stream, path)).await.map_err(|_| no_answer())?
    }
}

fn order_path(text: &str) -> String {
    format!("/cgi-bin/order?{text}")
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
        shop_with_a_slow_start(statuses, 0).await
    }

    /// Its first `slow` connections get their answer just after the customer's timeout.
    async fn shop_with_a_slow_start(statuses: &'static [u16], slow: usize) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        tokio::spawn(async move {
            for (index, status) in statuses.iter().cycle().take(1000).enumerate() {
                let (mut stream, _) = listener.accept().await.expect("a connection");
                tokio::spawn(async move {
                    let _ = stream.read(&mut [0; 512]).await;
                    if index < slow {
                        tokio::time::sleep(ORDER_TIMEOUT + Duration::from_millis(100)).await;
                    }
                    let _ = stream.write_all(format!("HTTP/1.0 {status} X\r\n\r\nconfirmed\n").as_bytes()).await;
                });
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
    async fn only_failures_that_last_send_a_page() {
        let page = async |statuses, slow| Storefront::at(vec![shop_with_a_slow_start(statuses, slow).await]).page().await;
        const STALL: [u16; 40] = {
            let mut statuses = [200; 40];
            (statuses[1], statuses[2]) = (503, 503);
            statuses
        };
        let (slow, stalled, broken) = tokio::join!(page(&[200], 3), page(&STALL, 0), page(&[503], 3));
        assert_eq!((slow, stalled), (None, None));
        assert_eq!(broken.as_deref(), Some("100 % of the shop's orders fail (HTTP 503)"));
    }

    #[tokio::test]
    async fn a_shop_recovers_from_a_slow_moment_but_not_with_a_broken_replica() {
        let recovers = async |statuses, slow| Storefront::at(vec![shop_with_a_slow_start(statuses, slow).await]).recovers().await;
        assert_eq!(tokio::join!(recovers(&[200], 2), recovers(&[200, 200, 200, 200, 200, 503], 0)), (true, false));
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
