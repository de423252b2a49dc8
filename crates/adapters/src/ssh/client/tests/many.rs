//! Runs many commands on the largest cluster and checks that the client uses one connection per node and leaks nothing.
//! Server and client are separate processes, so that only the client's resources are measured.

use super::*;
use futures::future::join_all;
use ktcw_state::crash;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

const ROUNDS: usize = 200;
/// Seven controllers and fifty workers.
const NODES: usize = 57;
const DIR: &str = "KTCW_TEST_DIR";

/// The server's address and keys, passed to the client process.
#[derive(Serialize, Deserialize)]
struct ServerInfo {
    addr: SocketAddr,
    host_key: String,
    client_key: String,
}

/// The server process, killed at the end of the test.
struct ServerProcess(std::process::Child);

impl Drop for ServerProcess {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn info_file(dir: &Path) -> PathBuf {
    dir.join("server.json")
}

#[test]
fn the_largest_cluster_needs_one_connection_per_node_and_leaks_nothing() {
    let dir = tempfile::tempdir().expect("a directory");
    let _server = ServerProcess(crash::child("ssh::client::tests::many::child_serves", &[(DIR, &dir.path())]));
    let begin = std::time::Instant::now();
    while !info_file(dir.path()).exists() {
        assert!(begin.elapsed() < Duration::from_secs(30), "the server did not start");
        std::thread::sleep(Duration::from_millis(20));
    }
    print!("{}", crash::passes("ssh::client::tests::many::child_runs_commands", &[(DIR, &dir.path())]));
}

fn dir() -> PathBuf {
    PathBuf::from(std::env::var_os(DIR).expect("set by the parent"))
}

/// Runs until it is killed.
#[tokio::test]
#[ignore = "only as a child of the test above"]
async fn child_serves() {
    let server = Server::start().await;
    let addr = server.addr;
    let host_key = server.host_key.clone();
    let client_key = server.client_key.expose().to_owned();
    let text = serde_json::to_string(&ServerInfo { addr, host_key, client_key }).expect("JSON");
    ktcw_state::files::write_atomic(&info_file(&dir()), text.as_bytes(), 0o600).expect("written");
    tokio::time::sleep(Duration::from_secs(600)).await;
}

fn open_files() -> usize {
    std::fs::read_dir("/proc/self/fd").expect("proc").count()
}

/// Open files, tasks and resident KiB, after the tasks of the last command have ended.
async fn resources() -> (usize, usize, usize) {
    let tasks = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
    let mut last = tasks();
    for _ in 0..100 {
        tokio::time::sleep(Duration::from_millis(20)).await;
        let now = tasks();
        if std::mem::replace(&mut last, now) == now {
            break;
        }
    }
    (open_files(), last, resident_kib())
}

#[test]
#[ignore = "only as a child of the test above"]
fn child_runs_commands() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let text = std::fs::read_to_string(info_file(&dir())).expect("read");
        let ServerInfo { addr, host_key, client_key } = serde_json::from_str(&text).expect("JSON");
        let nodes: Vec<NodeName> = (0..7).map(NodeName::controller).chain((0..50).map(NodeName::worker)).collect();
        assert_eq!(nodes.len(), NODES);
        let targets = nodes.iter().map(|node| SshTarget { node: node.clone(), addr, host_key: host_key.clone() }).collect();
        let guests = SshGuests::with_timeouts(targets, "root", &Secret::new(client_key), ConnectionTimeouts::default()).expect("keys");
        let empty = resources().await;
        let round = async || {
            let outputs = join_all(nodes.iter().map(|node| guests.run(node, cmd("echo hi")))).await;
            assert!(outputs.into_iter().all(|output| output.expect("ran").stdout_text() == "hi"));
        };
        // Warm up: the allocator's memory use grows at first.
        for _ in 0..40 {
            round().await;
        }
        let before = resources().await;
        for _ in 0..ROUNDS {
            round().await;
        }
        let after = resources().await;
        println!(
            "{ROUNDS} commands on each of {NODES} nodes: {} → {} open files ({} without nodes), {} → {} tasks, {} → {} KiB resident",
            before.0, after.0, empty.0, before.1, after.1, before.2, after.2
        );
        assert!(before.0 <= empty.0 + NODES, "{} files for {NODES} nodes: expected one connection each", before.0 - empty.0);
        assert!(before.1 <= empty.1 + 3 * NODES, "{} tasks for {NODES} nodes", before.1 - empty.1);
        assert_eq!((after.0, after.1), (before.0, before.1), "open files, tasks");
        assert!(after.2 < before.2 + (4 << 10), "{} KiB more", after.2.saturating_sub(before.2));
    });
}
