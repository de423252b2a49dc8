//! Nodes with invalid answers: truncated, corrupted, random, empty or endless. They must not lead to a wrong pass, a panic, or a leak of
//! memory or files.

use super::*;
use crate::vms::explain_unreachable;
use ktcw_adapters::ssh::client::{SshGuests, SshTarget};
use ktcw_adapters::ssh::keys;
use ktcw_model::host::DomainState;
use ktcw_model::secret::Secret;
use ktcw_state::crash;
use proptest::prelude::*;
use std::path::{Path, PathBuf};

#[path = "../../../adapters/src/ssh/client/tests/server.rs"]
#[expect(dead_code, reason = "the tests of the client use more of it")]
mod server;

/// Sources of answers, see `Cluster`.
const SOURCES: [&str; 9] = [
    "controller-0 probe",
    "controller-0 web",
    "controller-0 clock",
    "controller-1 web",
    "worker-0 probe",
    "worker-0 clock",
    "worker-0 pod",
    "worker-1 web",
    "worker-1 pod",
];

/// Number of checks that pass if SSH connections work, but nothing else does: one on each of five nodes.
const SSH_ONLY: usize = 5;

fn report(cluster: &Cluster) -> HealthReport {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().start_paused(true).build().expect("a runtime");
    let now = cluster.now;
    // `pki::check` has its own tests with invalid certificates.
    let judge = |_: &CertPlan, _: &str, _: &str| Vec::new();
    let trust = Trust { judge: &judge, ca: &|ca| Some(super::pem(ca.common_name())) };
    runtime.block_on(verify(&cluster.plan, cluster, cluster, &move || now, Since::default(), trust, &Events::discard()))
}

/// A valid answer of a source. Over HTTPS, the first reply.
fn valid_answer(cluster: &Cluster, source: &str) -> Vec<u8> {
    match source.split_once(' ') {
        Some((_, "clock")) => b"1795000000.000000000\n".to_vec(),
        Some((_, "probe")) => cluster.framed(source).into_bytes(),
        _ => cluster.answers[source].values().next().expect("a section").0.clone().into_bytes(),
    }
}

/// Only probe output is truncated here, because HTTP has its own length check.
#[test]
fn truncated_probe_output_never_passes() {
    let cluster = Cluster::healthy();
    let mut cuts = 0;
    for probe in ["controller-0 probe", "controller-1 probe", "worker-0 probe", "worker-1 probe"] {
        let complete = valid_answer(&cluster, probe);
        // Without the last line, the data is still complete.
        let last = complete.len() - format!("@@{} done\n", cluster.token).len();
        let stride = last / 40 + 1;
        for length in (0..last).filter(|at| at % stride == 0 || at + 3 > last) {
            let mut cut = Cluster::healthy();
            cut.instead(probe, &complete[..length]);
            assert_ne!(report(&cut).verdict(), Verdict::Pass, "{probe} cut at {length} of {}", complete.len());
            cuts += 1;
        }
    }
    println!("{cuts} truncated answers, none passed");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn random_bytes_from_a_node_never_cause_a_panic(
        source in proptest::sample::select(&SOURCES[..]),
        flips in proptest::collection::vec((any::<usize>(), any::<u8>()), 1..40),
        garbage in proptest::option::of(proptest::collection::vec(any::<u8>(), 0..3000)),
    ) {
        let mut cluster = Cluster::healthy();
        let mut bytes = valid_answer(&cluster, source);
        match garbage {
            Some(garbage) => bytes = garbage,
            None => {
                for (at, byte) in flips {
                    let at = at % bytes.len();
                    bytes[at] = byte;
                }
            }
        }
        cluster.instead(source, bytes);
        for check in report(&cluster).checks {
            prop_assert!(!check.summary.chars().any(char::is_control), "{:?}", check);
            prop_assert!(check.verdict == Verdict::Pass || check.hint.is_some(), "{:?}", check);
        }
    }
}

/// QEMU pauses a VM if the host's disk is full, and SSH only times out.
#[test]
fn an_unreachable_vm_is_explained_by_its_libvirt_state() {
    let mut cluster = Cluster::healthy();
    cluster.dead("controller-0");
    cluster.dead("worker-1");
    let mut report = report(&cluster);
    let states =
        [("controller-0", DomainState::PausedIoError), ("worker-1", DomainState::ShutOff), ("worker-0", DomainState::Running)];
    explain_unreachable(&mut report, &cluster.plan, &states.map(|(name, state)| (node(name), state)).into());
    let ssh_check = |name: &str| {
        report.checks.iter().find(|check| check.id == "ssh.reachable" && check.node == Some(node(name))).expect("a check")
    };
    let full = ssh_check("controller-0");
    assert_eq!(full.verdict, Verdict::Fail);
    assert!(full.evidence.contains("no route to host"), "{full:?}");
    assert!(full.hint.as_ref().is_some_and(|hint| hint.contains("ktcw-vm up")), "{full:?}");
    insta::assert_snapshot!(format!("{}\n{}", full.summary, ssh_check("worker-1").summary));
    assert_eq!(ssh_check("worker-0").verdict, Verdict::Pass);
    let failed = report.checks.iter().filter(|check| check.verdict == Verdict::Fail).map(|check| check.id.as_str());
    assert_eq!(failed.collect::<Vec<_>>(), ["ssh.reachable"; 2], "checks that could not run must not fail");
    let text = render::text(&report, Show::default());
    assert!(text.contains(&full.summary), "{text}");
}

#[test]
fn oversized_answers_are_rejected() {
    let mut cluster = Cluster::healthy();
    let flood = vec![b'x'; 8 << 20];
    let nodes: Vec<String> = cluster.plan.nodes.iter().map(|node| node.name.to_string()).collect();
    for script in nodes.iter().flat_map(|node| ["clock", "probe", "web", "pod"].map(|kind| format!("{node} {kind}"))) {
        cluster.instead(&script, flood.clone());
    }
    cluster.units.values_mut().for_each(|units| *units = Err(no_systemd("worker-0")));
    let report = report(&cluster);
    assert_eq!(report.count(Verdict::Pass), SSH_ONLY, "{:?}", report.checks.iter().find(|check| check.verdict == Verdict::Pass));
    let longest = report.checks.iter().map(|check| check.summary.len() + check.evidence.len()).max().expect("checks");
    assert!(longest < 10_000, "{longest} bytes of one check");
}

fn resident_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").expect("proc");
    let line = status.lines().find(|line| line.starts_with("VmRSS:")).expect("resident");
    line.split_whitespace().nth(1).and_then(|kib| kib.parse().ok()).expect("a number")
}

fn open_files() -> usize {
    std::fs::read_dir("/proc/self/fd").expect("proc").count()
}

/// The fake cluster behind a real SSH server (from the tests of `ssh::client`), with one connection per node.
struct OverSsh {
    cluster: Cluster,
    ssh: SshGuests,
}

impl Guest for OverSsh {
    fn run<'a>(&'a self, node: &'a NodeName, cmd: Cmd) -> BoxFuture<'a, Result<Output, GuestError>> {
        self.ssh.run(node, cmd)
    }
    /// The server's shell echoes its input, so the fake's answers are sent through it.
    fn shell<'a>(&'a self, node: &'a NodeName, deadline: Duration) -> BoxFuture<'a, Result<Tunnel, GuestError>> {
        Box::pin(async move {
            let echo = self.ssh.shell(node, deadline).await?;
            let (near, serve) = Cluster::shell(&self.cluster, node)?;
            let (mut answers, mut requests) = tokio::io::split(near);
            let (ours, far) = tokio::io::duplex(64 << 10);
            let (mut from_echo, mut to_echo) = tokio::io::split(echo);
            let (mut from_client, mut to_client) = tokio::io::split(far);
            tokio::spawn(async move {
                let send_requests = async {
                    let _ = tokio::io::copy(&mut from_client, &mut requests).await;
                    requests.shutdown().await
                };
                let send_answers = async {
                    let _ = tokio::io::copy(&mut answers, &mut to_echo).await;
                    to_echo.shutdown().await
                };
                let return_answers = async {
                    let _ = tokio::io::copy(&mut from_echo, &mut to_client).await;
                    to_client.shutdown().await
                };
                futures::join!(serve, send_requests, send_answers, return_answers)
            });
            Ok(Tunnel::of(ours))
        })
    }
    fn tunnel<'a>(&'a self, node: &'a NodeName, to: SocketAddr, within: Duration) -> BoxFuture<'a, Result<Tunnel, GuestError>> {
        self.ssh.tunnel(node, to, within)
    }
    fn units<'a>(
        &'a self,
        node: &'a NodeName,
        wanted: &'a [String],
        within: Duration,
    ) -> BoxFuture<'a, Result<Units, GuestError>> {
        Guest::units(&self.cluster, node, wanted, within)
    }
    fn forget<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, ()> {
        self.ssh.forget(node)
    }
}

impl OverSsh {
    /// Connects to the server described in a file (`server.json`).
    fn connect(file: &Path) -> OverSsh {
        let text = std::fs::read_to_string(file).expect("read");
        let server: serde_json::Value = serde_json::from_str(&text).expect("JSON");
        let field = |key: &str| server[key].as_str().expect("text").to_owned();
        let cluster = Cluster::healthy();
        let addr = field("addr").parse().expect("an address");
        let targets =
            cluster.plan.nodes.iter().map(|node| SshTarget { node: node.name.clone(), addr, host_key: field("host_key") });
        let ssh = SshGuests::new(targets.collect(), "root", &Secret::new(field("client_key"))).expect("keys");
        OverSsh { cluster, ssh }
    }

    async fn run_verify(&self) {
        let now = self.cluster.now;
        let judge = |_: &CertPlan, _: &str, _: &str| Vec::new();
        let trust = Trust { judge: &judge, ca: &|ca| Some(super::pem(ca.common_name())) };
        let report =
            verify(&self.cluster.plan, self, &self.cluster, &move || now, Since::default(), trust, &Events::discard()).await;
        assert_eq!(report.verdict(), Verdict::Pass, "{:?}", report.problems().next());
        self.cluster.requests.lock().expect("lock").clear();
    }
}

/// A server process that is killed when the test ends.
struct ServerProcess(std::process::Child);

impl Drop for ServerProcess {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test]
#[ignore = "only as a child of the test below"]
async fn child_runs_the_ssh_server() {
    let server = server::Server::start().await;
    let addr = server.addr;
    let host_key = &server.host_key;
    let client_key = server.client_key.expose();
    let text = serde_json::json!({ "addr": addr, "host_key": host_key, "client_key": client_key }).to_string();
    let dir = PathBuf::from(std::env::var_os("KTCW_TEST_DIR").expect("set by the parent"));
    ktcw_state::files::write_atomic(&dir.join("server.json"), text.as_bytes(), 0o600).expect("written");
    tokio::time::sleep(std::time::Duration::from_secs(600)).await;
}

/// Server and client have their own processes, so that only the client's memory and files are measured.
#[test]
fn two_hundred_runs_leak_neither_memory_nor_files() {
    let dir = tempfile::tempdir().expect("a directory");
    let path: &Path = dir.path();
    let _server = ServerProcess(crash::child("tests::hostile::child_runs_the_ssh_server", &[("KTCW_TEST_DIR", &path)]));
    let begin = std::time::Instant::now();
    while !path.join("server.json").exists() {
        assert!(begin.elapsed().as_secs() < 60, "the SSH server did not start");
        std::thread::sleep(std::time::Duration::from_millis(20));
    }
    print!("{}", crash::passes("tests::hostile::child_verifies_two_hundred_times", &[("KTCW_TEST_DIR", &path)]));
}

#[test]
#[ignore = "only as a child of the test above"]
fn child_verifies_two_hundred_times() {
    let dir = PathBuf::from(std::env::var_os("KTCW_TEST_DIR").expect("set by the parent"));
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let without_nodes = open_files();
        let cluster = OverSsh::connect(&dir.join("server.json"));
        let measure = || (resident_kib(), open_files(), tokio::runtime::Handle::current().metrics().num_alive_tasks());
        // Warm up, until the allocator has reached its steady state.
        for _ in 0..40 {
            cluster.run_verify().await;
        }
        // Let the tasks of the last run finish. Any that remain are far fewer than a leak in each run would add.
        tokio::time::sleep(std::time::Duration::from_millis(200)).await;
        let before = measure();
        for _ in 0..200 {
            cluster.run_verify().await;
        }
        let begin = std::time::Instant::now();
        let mut after = measure();
        while (after.1 > before.1 || after.2 > before.2) && begin.elapsed().as_secs() < 60 {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
            after = measure();
        }
        println!(
            "200 runs of verify over SSH: {} → {} KiB resident, {} → {} open files ({without_nodes} without nodes), {} → {} tasks",
            before.0, after.0, before.1, after.1, before.2, after.2
        );
        let nodes = cluster.cluster.plan.nodes.len();
        assert!(before.1 >= without_nodes + nodes, "expected an open connection to each of {nodes} nodes");
        assert_eq!(after.1, before.1, "open files");
        assert!(after.2 <= before.2, "{} tasks, then {}", before.2, after.2);
        assert!(after.0 < before.0 + 2048, "{} KiB more", after.0.saturating_sub(before.0));
    });
}
