//! A real probe against servers that end in different ways, at every moment of their requests.

use super::*;
use crate::access::http_probe::HttpProbe;
use crate::network::samples::{Nodes, names, router};
use ktcw_judge::file::application::Probe;
use ktcw_judge::file::request::ProbeRequest;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};

const TIMEOUT: Duration = Duration::from_secs(2);
/// How long the news of a close is on its way to the probe.
const LATENCY: Duration = Duration::from_millis(30);
const OK: &str = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";

/// What the old pod does with its open connections when it ends.
#[derive(Debug, Clone, Copy)]
enum Ending {
    Exits,
    /// It answers the requests that it has read, and closes each connection as soon as that is idle.
    ShutsDown,
    LosesPower,
    Answers(&'static str),
}

/// A pod that new connections leave a while before it ends, as they do with a `preStop` hook. Its successor never ends.
#[derive(Clone)]
struct Rollout {
    request_time: Duration,
    leaves_service: Instant,
    ends: Instant,
    ending: Ending,
    requests: Arc<AtomicUsize>,
}

impl Rollout {
    fn new(request_ms: u64, ending: Ending, delay_ms: u64) -> Rollout {
        let leaves_service = Instant::now() + Duration::from_secs(2);
        let ends = leaves_service + Duration::from_millis(1000 + delay_ms);
        Rollout { request_time: Duration::from_millis(request_ms), leaves_service, ends, ending, requests: Arc::default() }
    }

    async fn serve(self, mut stream: DuplexStream) {
        let ends = if Instant::now() < self.leaves_service { self.ends } else { self.ends + Duration::from_secs(3600) };
        let mut request = [0; 4096];
        while let Ok(Ok(length @ 1..)) = cluster_time::timeout_at(ends, stream.read(&mut request)).await {
            self.requests.fetch_add(1, Relaxed);
            let is_answered = cluster_time::timeout_at(ends, sleep(self.request_time)).await.is_ok();
            if !is_answered && !matches!(self.ending, Ending::ShutsDown) {
                break;
            }
            let _ = stream.write_all(OK.as_bytes()).await;
            if String::from_utf8_lossy(&request[..length]).contains("connection: close") {
                return;
            }
        }
        match self.ending {
            Ending::Exits | Ending::ShutsDown => sleep(LATENCY).await,
            Ending::LosesPower => sleep(Duration::from_secs(3600)).await,
            Ending::Answers(answer) => {
                // An idle connection first gets its next request.
                let _ = cluster_time::timeout(PACE * 3, stream.read(&mut request)).await;
                let _ = stream.write_all(answer.as_bytes()).await;
            }
        }
    }
}

struct Test {
    probe: HttpProbe,
    kept: Arc<KeptConnections>,
}

fn request(keys: &str) -> ProbeRequest {
    let probe: Probe = toml::from_str(&format!("http = 'http://db-0:8080/'\n{keys}")).expect("a probe");
    probe.request(&|_| Err("unused".to_owned())).expect("valid").expect("a request")
}

impl Test {
    fn new(rollout: &Rollout, keys: &str) -> Test {
        let nodes = Arc::new(Nodes::default());
        let rollout = rollout.clone();
        nodes.accept("10.0.0.1:8080", move |stream| drop(tokio::spawn(rollout.clone().serve(stream))));
        let kept = Arc::new(KeptConnections::new(Some("ok".to_owned())));
        Test { probe: HttpProbe::new(request(keys), Arc::new(router(&nodes, names())), kept.clone()), kept }
    }

    /// Probes for four seconds, in which every attempt must pass. Returns the failures on kept connections.
    async fn lost_requests(&self) -> Vec<String> {
        let stop = CancellationToken::new();
        let attempts = async {
            let began = Instant::now();
            while began.elapsed() < Duration::from_secs(4) {
                assert_eq!(self.probe.fetch(0).await, Ok("ok".to_owned()));
                sleep(Duration::from_millis(100)).await;
            }
            stop.cancel();
        };
        let lost = Mutex::new(Vec::new());
        let on_lost = |_, failure: Failure| lock(&lost).push(failure.message);
        tokio::join!(self.kept.keep_busy(TIMEOUT, &stop, &on_lost), attempts);
        lock(&lost).clone()
    }
}

async fn lost_requests(request_ms: u64, ending: Ending, delay_ms: u64) -> Vec<String> {
    Test::new(&Rollout::new(request_ms, ending, delay_ms), "").lost_requests().await
}

#[tokio::test(start_paused = true)]
async fn a_slow_server_that_exits_loses_a_request_at_whatever_moment() {
    for request_ms in [180, 200, 215, 330] {
        for delay_ms in (0..360).step_by(7) {
            let lost = lost_requests(request_ms, Ending::Exits, delay_ms).await;
            assert!(lost.iter().any(|why| why.starts_with("on a kept connection: ")), "{request_ms} ms, {delay_ms} ms: {lost:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_that_shuts_down_loses_none_even_if_its_close_crosses_a_request() {
    for request_ms in [1, 70, 200, 330] {
        for delay_ms in (0..360).step_by(7) {
            assert_eq!(lost_requests(request_ms, Ending::ShutsDown, delay_ms).await, [""; 0], "{request_ms} ms, {delay_ms} ms");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_dead_connection_loses_one_request_even_if_that_times_out_after_the_last_attempt() {
    assert_eq!(lost_requests(1, Ending::LosesPower, 0).await, ["on a kept connection: no answer within 2.00 s"; CONNECTIONS]);
}

#[tokio::test(start_paused = true)]
async fn a_wrong_or_incomplete_answer_is_a_failure_however_soon_it_comes_and_a_redirect_is_none() {
    for (answer, failures) in [
        ("HTTP/1.1 503 Unavailable\r\n\r\n", CONNECTIONS),
        ("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nok", CONNECTIONS),
        ("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nno", CONNECTIONS),
        ("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 2\r\n\r\nok", 0),
        ("HTTP/1.1 307 Moved\r\nLocation: //db-1:8080/\r\n\r\n", 0),
    ] {
        assert_eq!(lost_requests(1, Ending::Answers(answer), 0).await.len(), failures, "{answer}");
    }
}

#[tokio::test(start_paused = true)]
async fn kept_connections_double_the_requests_unless_the_probe_asks_to_close_them() {
    for (keys, requests, loses_any) in [("", 75..=80, true), ("headers.Connection = 'close'", 39..=40, false)] {
        let rollout = Rollout::new(1, Ending::LosesPower, 900);
        let lost = Test::new(&rollout, keys).lost_requests().await;
        assert!(requests.contains(&rollout.requests.load(Relaxed)), "{keys}: {:?}", rollout.requests);
        assert_eq!(!lost.is_empty(), loses_any, "{keys}: {lost:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_another_login_ends_the_kept_connections() {
    for (login, failures) in [("basic_auth = 'a:new'", 0), ("basic_auth = 'a:old'", CONNECTIONS)] {
        let test = Test::new(&Rollout::new(1, Ending::LosesPower, 0), "basic_auth = 'a:old'");
        let change = async {
            sleep(Duration::from_secs(1)).await;
            test.probe.with_request(request(login))
        };
        assert_eq!(tokio::join!(test.lost_requests(), change).0.len(), failures, "{login}");
    }
}
