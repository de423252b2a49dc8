//! Runs `verify` on the recorded answers of a healthy cluster, and checks that each single change flips exactly the right verdicts.

mod changes;
mod hostile;
mod resumed;
mod tls;

use super::certs::{Trust, TrustProblem};
use super::render::{self, Show};
use super::{BatchReply, Exec, ExecResult, HealthReport, NodeHttp, Replies, Reply, RequestBatch, Since, verify};
use crate::vms::{self, may_be_crash_looping};
use changes::{MEMBER_2, down, no_systemd, restarted, unreachable};
use futures::future::BoxFuture;
use jiff::Timestamp;
use ktcw_adapters::ssh::systemd::{Service, Unit, Units};
use ktcw_adapters::ssh::{Cmd, Guest, GuestError, Output, Tunnel, clock};
use ktcw_model::event::{Event, Events, Verdict};
use ktcw_model::plan::{CertPlan, Content, NodePlan, PkiItem, Plan, plan, samples};
use ktcw_model::spec::{NodeName, RawSpec, Role, validate};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, DuplexStream};

/// Recorded answers of three etcd members and three API servers. The other answers are generated from the plan (`healthy_probe`).
const HA3: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/fixtures/verify/ha3");

/// A fake cluster. `answers` holds sections by source (`controller-0 probe`, `worker-1 pod`) and name. HTTPS sections contain replies,
/// each followed by `=<marker>= <name> <HTTP status> <0, or an error code> <seconds> <error>`.
struct Cluster {
    plan: Plan,
    now: Timestamp,
    token: String,
    answers: BTreeMap<String, BTreeMap<String, (String, u32)>>,
    /// Replaces all sections of a source with raw bytes (over HTTPS: in every reply) or an error.
    instead: BTreeMap<String, Result<Vec<u8>, GuestError>>,
    /// The state of all units.
    units: BTreeMap<NodeName, Result<Units, GuestError>>,
    /// Clock offsets in milliseconds; positive is ahead.
    ahead_ms: BTreeMap<NodeName, i64>,
    requests: std::sync::Mutex<Vec<String>>,
}

fn node(name: &str) -> NodeName {
    NodeName::parse(name).expect("a node")
}

fn planned(etcd: u64, control_planes: u64, workers: u64) -> Plan {
    let raw = RawSpec { etcd: Some(etcd), control_planes: Some(control_planes), workers: Some(workers), ..RawSpec::default() };
    plan(&samples::with_four_addons(validate(&raw).expect("valid")), &samples::resolved(samples::kvm()))
}

impl Cluster {
    /// The recorded cluster.
    fn healthy() -> Cluster {
        Cluster::of(planned(3, 3, 2))
    }

    /// The recorded answers of the nodes in the plan.
    fn of(plan: Plan) -> Cluster {
        let read = |path: String| std::fs::read_to_string(format!("{HA3}/{path}")).ok();
        let now: Timestamp = read("now".to_owned()).expect("fixture").trim().parse().expect("a time");
        let mut answers: BTreeMap<String, BTreeMap<String, (String, u32)>> = BTreeMap::new();
        for planned in &plan.nodes {
            let name = planned.name.to_string();
            for (script, sections) in [
                ("probe", &["addresses"][..]),
                ("web", &["matrix", "etcd", "etcd-write", "hash", "api"]),
                ("pod", &["exec", "log"]),
            ] {
                for section in sections {
                    if let Some(body) = read(format!("{name}/{section}")) {
                        answers.entry(format!("{name} {script}")).or_default().insert((*section).to_owned(), (body, 0));
                    }
                }
            }
            let probe = answers.entry(format!("{name} probe")).or_default();
            probe.extend(healthy_probe(&plan, planned).map(|(section, body)| (section.to_owned(), (body, 0))));
        }
        let token = format!("{:x}", now.as_nanosecond());
        let units = plan.nodes.iter().map(|node| (node.name.clone(), Ok(units(node)))).collect();
        Cluster {
            plan,
            units,
            now,
            token,
            answers,
            instead: BTreeMap::new(),
            ahead_ms: BTreeMap::new(),
            requests: std::sync::Mutex::default(),
        }
    }

    /// Replaces text in one section; the text must be there.
    fn edit(&mut self, script: &str, section: &str, from: &str, to: &str) {
        let body = &mut self.answers.get_mut(script).expect(script).get_mut(section).expect(section).0;
        assert!(body.contains(from), "{script} {section} has no {from:?}:\n{body}");
        *body = body.replace(from, to);
    }

    /// Replaces text in the API answers of every control plane node.
    fn edit_api(&mut self, from: &str, to: &str) {
        for i in 0..3 {
            self.edit(&format!("controller-{i} web"), "api", from, to);
        }
    }

    fn drop_section(&mut self, script: &str, section: &str) {
        self.answers.get_mut(script).expect(script).remove(section).expect(section);
    }

    fn exit(&mut self, script: &str, section: &str, exit: u32, body: &str) {
        self.answers.get_mut(script).expect(script).insert(section.to_owned(), (body.to_owned(), exit));
    }

    fn instead(&mut self, script: &str, bytes: impl Into<Vec<u8>>) {
        self.instead.insert(script.to_owned(), Ok(bytes.into()));
    }

    /// Makes a node unreachable over SSH.
    fn dead(&mut self, name: &str) {
        let addr = "192.0.2.1:22".to_owned();
        let error = GuestError::Connect { node: node(name), addr, reason: "no route to host".to_owned() };
        self.instead.insert(format!("{name} clock"), Err(error));
    }

    /// The output of a probe script.
    fn framed(&self, script: &str) -> String {
        let mut text = String::new();
        for (name, (body, exit)) in self.answers.get(script).into_iter().flatten() {
            let token = &self.token;
            let _ = write!(text, "@@{token} begin {name}\n{body}\n@@{token} end {name} {exit}\n");
        }
        let _ = writeln!(text, "@@{} done", self.token);
        text
    }

    /// A node's answer to `clock::TIME_COMMAND`.
    fn time(&self, on: &NodeName) -> Vec<u8> {
        self.requests.lock().expect("lock").push(format!("{on} clock on {on}"));
        let ahead = self.ahead_ms.get(on).copied().unwrap_or(3);
        let ns = self.now.as_nanosecond() + i128::from(ahead) * 1_000_000;
        match self.instead.get(&format!("{on} clock")) {
            Some(instead) => instead.clone().unwrap_or_default(),
            None => format!("{}.{:09}\n", ns / 1_000_000_000, ns % 1_000_000_000).into_bytes(),
        }
    }

    /// The client end of a shell, and a future that answers as the node.
    fn shell(&self, on: &NodeName) -> Result<(DuplexStream, impl Future<Output = ()> + Send + 'static), GuestError> {
        if let Some(Err(error)) = self.instead.get(&format!("{on} clock")) {
            return Err(error.clone());
        }
        let (near, far) = tokio::io::duplex(64 << 10);
        let time = self.time(on);
        let probe = format!("{on} probe");
        let probe = self.instead.get(&probe).cloned().unwrap_or_else(|| Ok(self.framed(&probe).into_bytes()));
        Ok((near, serve_shell(far, time, probe.ok())))
    }

    /// The state of one unit.
    fn unit(&mut self, on: &str, name: &str) -> &mut Unit {
        self.units.get_mut(&node(on)).expect(on).as_mut().expect("an answer").get_mut(name).expect(name)
    }

    async fn report(&self) -> HealthReport {
        let now = self.now;
        let good = |_: &CertPlan, pem: &str, ca: &str| {
            if pem.contains("EXPIRED") {
                return vec![TrustProblem { what: "expired".to_owned(), warning: false }];
            }
            assert!(pem.contains("BEGIN CERTIFICATE") && ca.contains("BEGIN CERTIFICATE"), "{pem}{ca}");
            vec![]
        };
        let trust = Trust { judge: &good, ca: &|ca| Some(pem(ca.common_name())) };
        verify(&self.plan, self, self, &move || now, Since::default(), trust, &Events::discard()).await
    }

    /// The checks that did not pass: `fail etcd.members`, `unknown clock.offset worker-0`, …
    async fn problems(&self) -> Vec<String> {
        let report = self.report().await;
        let shown = |check: &super::HealthCheck| {
            let node = check.node.as_ref().map(|node| format!(" {node}")).unwrap_or_default();
            let hint = check.hint.as_deref().unwrap_or_default();
            assert!(hint.starts_with("ktcw-vm "), "no hint: {check:?}");
            let only_looks = ["certs check", "timedatectl"].iter().any(|end| hint.ends_with(end));
            assert!(check.verdict != Verdict::Fail || !only_looks, "the hint of a failure must lead to a fix: {check:?}");
            format!("{} {}{node}", check.verdict, check.id)
        };
        report.problems().map(shown).collect()
    }
}

/// Answers like a shell on a node. `probe: None`: the probe hangs.
async fn serve_shell(far: DuplexStream, time: Vec<u8>, probe: Option<Vec<u8>>) {
    let (read, mut write) = tokio::io::split(far);
    let mut parts = tokio::io::BufReader::new(read).split(0);
    while let Ok(Some(part)) = parts.next_segment().await {
        if part == clock::TIME_COMMAND.as_bytes() {
            let _ = write.write_all(&time).await;
            continue;
        }
        assert!(part.starts_with(b"# ktcw-vm verify: probe of "), "{}", String::from_utf8_lossy(&part));
        match &probe {
            // The write fails if the client has read enough and closed the connection.
            Some(probe) => drop(write.write_all(probe).await),
            None => std::future::pending().await,
        }
    }
}

impl Guest for Cluster {
    fn run<'a>(&'a self, node: &'a NodeName, _: Cmd) -> BoxFuture<'a, Result<Output, GuestError>> {
        Box::pin(async move { panic!("{node}: unexpected command") })
    }
    fn shell<'a>(&'a self, node: &'a NodeName, _: Duration) -> BoxFuture<'a, Result<Tunnel, GuestError>> {
        Box::pin(async move {
            let (near, serve) = Cluster::shell(self, node)?;
            tokio::spawn(serve);
            Ok(Tunnel::of(near))
        })
    }
    fn tunnel<'a>(&'a self, node: &'a NodeName, to: SocketAddr, _: Duration) -> BoxFuture<'a, Result<Tunnel, GuestError>> {
        Box::pin(async move {
            Err(GuestError::TunnelFailed {
                node: node.clone(),
                to: to.to_string(),
                reason: "HTTPS is served by `NodeHttp`".to_owned(),
            })
        })
    }
    fn units<'a>(&'a self, node: &'a NodeName, wanted: &'a [String], _: Duration) -> BoxFuture<'a, Result<Units, GuestError>> {
        let units = self.units[node].clone();
        let failed = |unit: &Unit| unit.active == "failed";
        Box::pin(async move { Ok(units?.into_iter().filter(|(name, unit)| wanted.contains(name) || failed(unit)).collect()) })
    }
    fn forget<'a>(&'a self, _: &'a NodeName) -> BoxFuture<'a, ()> {
        Box::pin(async {})
    }
}

/// Parses recorded replies.
fn parse_replies(text: &str) -> Replies {
    let mut all = Replies::new();
    let mut body = String::new();
    for line in text.lines() {
        let marker: Option<Vec<&str>> = line.strip_prefix("=18ea7ec934afbcae= ").map(|marker| marker.splitn(5, ' ').collect());
        match marker.as_deref() {
            Some([name, status, exit, seconds, error @ ..]) => {
                let status = status.parse().expect("a status");
                let answer = if *exit == "0" { Ok((status, std::mem::take(&mut body))) } else { Err(error.concat()) };
                all.insert((*name).to_owned(), Reply { seconds: seconds.parse().expect("seconds"), answer });
            }
            _ => body.extend([line, "\n"]),
        }
    }
    all
}

impl NodeHttp for Cluster {
    /// Returns the recorded replies to these requests.
    fn ask<'a>(&'a self, node: &'a NodeName, batch: RequestBatch) -> BoxFuture<'a, BatchReply> {
        let pod = batch.about == "log";
        let kind = if pod { format!("{} pod", worker_of(&batch.requests[0].path)) } else { format!("{node} web") };
        self.requests.lock().expect("lock").push(format!("{kind} {} on {node}", batch.about));
        let names = batch.requests.iter().map(|request| request.name.clone());
        let answer = match (self.instead.get(&kind), self.answers.get(&kind).and_then(|all| all.get(batch.about))) {
            (Some(Err(error)), _) => Err(error.without_node_name()),
            (Some(Ok(bytes)), _) => {
                let answer = match bytes.len() {
                    0..=0xf_ffff => Ok((200, String::from_utf8_lossy(bytes).into_owned())),
                    _ => Err("the response is longer than 1024 KiB".to_owned()),
                };
                Ok(names.map(|name| (name, Reply { seconds: 0.1, answer: answer.clone() })).collect())
            }
            (None, Some((text, _))) => {
                let recorded = parse_replies(text);
                Ok(names.filter_map(|name| Some((name.clone(), recorded.get(&name)?.clone()))).collect())
            }
            (None, None) => Err("connection reset".to_owned()),
        };
        Box::pin(async { answer })
    }

    fn exec<'a>(&'a self, node: &'a NodeName, exec: Exec) -> BoxFuture<'a, Result<ExecResult, String>> {
        let kind = format!("{} pod", worker_of(&exec.path));
        self.requests.lock().expect("lock").push(format!("{kind} exec on {node}"));
        let result = match (self.instead.get(&kind), &self.answers[&kind]["exec"]) {
            (Some(Err(error)), _) => Err(error.without_node_name()),
            (Some(Ok(bytes)), _) => Ok(ExecResult { output: String::from_utf8_lossy(bytes).into_owned(), exit: Ok(0) }),
            (None, (output, 124)) => {
                Ok(ExecResult { output: output.clone(), exit: Err("the command did not finish within 20 s".to_owned()) })
            }
            (None, (output, exit)) => Ok(ExecResult { output: output.clone(), exit: Ok(*exit) }),
        };
        Box::pin(async { result })
    }
}

fn worker_of(path: &str) -> &'static str {
    if path.contains("/witness-22c5m/") { "worker-0" } else { "worker-1" }
}

/// Replaces the numbers that change from run to run, or when a file is added to the plan.
fn normalize(report: &HealthReport, text: &str) -> String {
    let files = |line: &str| {
        line.split(' ').map(|word| if word.parse::<u32>().is_ok() { "N" } else { word }).collect::<Vec<_>>().join(" ")
    };
    let line = |line: &str| if line.contains(" files.") || line.contains(" certs.") { files(line) } else { line.to_owned() };
    let text: Vec<String> = text.lines().map(line).collect();
    text.join("\n").replace(&format!("{:.1} s", report.elapsed.as_secs_f64()), "N s")
}

/// All units of the plan, active since 40 s after boot.
fn units(node: &NodePlan) -> Units {
    let service = |name: &String| {
        let (kind, sub) = if name == "ktcw-pod-egress.service" { ("oneshot", "exited") } else { ("notify", "running") };
        let service = Service { kind: kind.to_owned(), result: "success".to_owned(), restarts: 0 };
        (name.clone(), Unit { service: Some(service), ..active(sub) })
    };
    let booted = ("multi-user.target".to_owned(), active("active"));
    node.units.iter().map(service).chain([booted]).collect()
}

fn active(sub: &str) -> Unit {
    let [load, active, sub] = ["loaded", "active", sub].map(str::to_owned);
    Unit { load, active, sub, since_us: 40_000_000, service: None }
}

/// Probe sections of a healthy node. Generated from the plan, so that a new file or unit does not invalidate the recorded answers.
fn healthy_probe(plan: &Plan, node: &NodePlan) -> impl Iterator<Item = (&'static str, String)> {
    let result = r#"{"v1":{"datasource":"DataSourceNoCloud [seed=/dev/vdb]","errors":[]}}"#;
    let state =
        format!("/proc/uptime:300.25 210.00\n/proc/sys/kernel/hostname:{}\n/run/cloud-init/result.json:{result}\n", node.name);
    let files = node.files.iter().map(|file| format!("{:x} 0 0 42 {}\n", 0o100_000 | file.mode, file.path)).collect();
    let mut certs = String::new();
    for file in &node.files {
        let name = match &file.content {
            Content::Pki { item: PkiItem::CaCert { ca } } => ca.to_string(),
            Content::Pki { item: PkiItem::Cert { id } } => id.clone(),
            _ => continue,
        };
        for line in pem(&name).lines() {
            let _ = writeln!(certs, "{}:{line}", file.path);
        }
    }
    let mut kubeconfigs = String::new();
    for kubeconfig in plan.kubeconfigs.iter().filter(|kubeconfig| kubeconfig.node.as_ref() == Some(&node.name)) {
        let at = kubeconfig.at.as_ref().expect("on the node");
        for (key, name) in [("certificate-authority", "kubernetes-ca"), ("client-certificate", kubeconfig.cert.as_str())] {
            let _ = writeln!(kubeconfigs, "{at}:    {key}-data: {}", super::requests::base64(&pem(name)));
        }
    }
    let mounts = "/proc/self/mounts:/dev/mapper/volumes /var/lib/volumes ext4 rw,noatime 0 0\n".to_owned();
    [("state", state), ("files", files), ("certs", certs), ("kubeconfigs", kubeconfigs)]
        .into_iter()
        .chain(node.has_kubelet().then_some(("volume-disk", mounts)))
}

#[tokio::test(start_paused = true)]
async fn a_healthy_cluster_passes_every_check() {
    let cluster = Cluster::healthy();
    let report = cluster.report().await;
    let problems: Vec<_> = report.problems().collect();
    assert!(problems.is_empty(), "{problems:#?}");
    assert_eq!(report.verdict(), Verdict::Pass);
    assert!(report.checks.iter().all(|check| !check.summary.is_empty() && check.hint.is_none()));
    // The pod tests are spread over the control plane nodes.
    let requests = cluster.requests.lock().expect("lock").clone();
    assert!(
        requests.contains(&"worker-0 pod exec on controller-0".to_owned())
            && requests.contains(&"worker-1 pod exec on controller-1".to_owned())
    );
    insta::assert_snapshot!("healthy", normalize(&report, &render::text(&report, Show::default())));
}

#[tokio::test(start_paused = true)]
async fn every_check_sends_an_event() {
    let cluster = Cluster::healthy();
    let (events, mut receiver) = Events::channel();
    let now = cluster.now;
    let trust = Trust { judge: &|_, _, _| vec![], ca: &|ca| Some(pem(ca.common_name())) };
    let report = verify(&cluster.plan, &cluster, &cluster, &move || now, Since::default(), trust, &events).await;
    drop(events);
    let mut seen = 0;
    while let Some(event) = receiver.recv().await {
        assert!(matches!(event, Event::Checked { verdict: Verdict::Pass, .. }), "{event:?}");
        seen += 1;
    }
    assert_eq!(seen, report.checks.len());
}

#[tokio::test(start_paused = true)]
async fn each_change_affects_exactly_the_expected_checks() {
    let mut wrong = String::new();
    for (what, change, expected) in changes::all() {
        let mut cluster = Cluster::healthy();
        change(&mut cluster);
        let mut seen = cluster.problems().await;
        let mut expected: Vec<String> = expected.iter().map(|line| (*line).to_owned()).collect();
        seen.sort();
        expected.sort();
        if seen != expected {
            let _ = writeln!(wrong, "{what}:\n  expected {expected:#?}\n  seen {seen:#?}");
        }
    }
    assert!(wrong.is_empty(), "{wrong}");
}

/// No check disappears or fails, and the result is unknown.
#[tokio::test(start_paused = true)]
async fn truncated_probe_output_makes_checks_unknown() {
    let healthy = Cluster::healthy();
    let ids =
        |report: &HealthReport| report.checks.iter().map(|check| (check.id.clone(), check.node.clone())).collect::<Vec<_>>();
    let all = ids(&healthy.report().await);
    let text = healthy.framed("controller-1 probe");
    for end in (0..text.len()).step_by(401) {
        let mut cluster = Cluster::healthy();
        cluster.instead("controller-1 probe", &text.as_bytes()[..end]);
        let report = cluster.report().await;
        assert_eq!(ids(&report), all, "truncated at {end}");
        assert!(
            report.problems().all(|check| check.verdict == Verdict::Unknown),
            "truncated at {end}: {:?}",
            report.problems().collect::<Vec<_>>()
        );
        assert_eq!(report.verdict(), Verdict::Unknown, "truncated at {end}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_unreachable_control_plane_node_fails_only_its_own_checks() {
    let mut cluster = Cluster::healthy();
    cluster.dead("controller-1");
    for name in ["controller-0", "controller-2", "worker-0", "worker-1"] {
        unreachable(&mut cluster, name, "controller-1", 28);
    }
    let report = cluster.report().await;
    let failed: Vec<_> = report.problems().filter(|check| check.verdict == Verdict::Fail).collect();
    let failed: Vec<_> = failed.iter().map(|check| (check.id.as_str(), check.node.clone())).collect();
    assert_eq!(failed, [("ssh.reachable", Some(node("controller-1"))), ("apiserver.ready", Some(node("controller-1")))]);
    // The other control plane nodes answer for leases and pods.
    for id in ["lease.kube-scheduler", "workers.ready", "pods.exec", "pods.dns", "apiserver.vip"] {
        let verdicts: Vec<_> = report.checks.iter().filter(|check| check.id == id).map(|check| check.verdict).collect();
        assert!(!verdicts.is_empty() && verdicts.iter().all(|verdict| *verdict == Verdict::Pass), "{id}: {verdicts:?}");
    }
    let requests = cluster.requests.lock().expect("lock").clone();
    assert!(requests.contains(&"worker-1 pod exec on controller-2".to_owned()), "{requests:?}");
}

#[tokio::test(start_paused = true)]
async fn without_workers_there_are_no_worker_checks() {
    let cluster = Cluster::of(planned(1, 1, 0));
    let report = cluster.report().await;
    assert!(report.checks.iter().all(|check| check.group != super::Group::Workers));
    assert!(report.checks.iter().all(|check| check.node.as_ref().is_none_or(|node| node.role() == Role::Controller)));
    // The recorded answers are from three controllers, of which the second is the leader.
    let expected = ["fail etcd.members", "fail lease.kube-controller-manager", "fail lease.kube-scheduler"];
    assert_eq!(cluster.problems().await, expected);
    let requests = cluster.requests.lock().expect("lock").clone();
    assert!(requests.iter().all(|line| line.contains("controller-0") && !line.contains("pod")), "{requests:?}");
}

#[tokio::test(start_paused = true)]
async fn a_controller_without_control_plane_is_only_checked_for_etcd() {
    let cluster = Cluster::of(planned(3, 1, 1));
    let report = cluster.report().await;
    assert!(!report.checks.iter().any(|check| check.id == "unit.kube-apiserver" && check.node == Some(node("controller-1"))));
    let requests = cluster.requests.lock().expect("lock").clone();
    assert!(requests.contains(&"controller-1 web hash on controller-1".to_owned()), "{requests:?}");
    assert!(!requests.contains(&"controller-1 web api on controller-1".to_owned()), "{requests:?}");
}

/// Runs the probe in bash on the host.
#[test]
fn the_probe_does_not_read_private_keys_from_kubeconfigs() {
    let plan = planned(1, 1, 1);
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("admin.kubeconfig");
    let lines = "    certificate-authority-data: Q0E=\n    client-certificate-data: Q0VSVA==\n    client-key-data: S0VZ\n";
    std::fs::write(&file, format!("users:\n{lines}")).expect("written");
    for node in &plan.nodes {
        let mut script = super::script::probe(node, "t");
        for kubeconfig in plan.kubeconfigs.iter().filter_map(|kubeconfig| kubeconfig.at.as_ref()) {
            script = script.replace(kubeconfig, &file.display().to_string());
        }
        let output = std::process::Command::new("bash").args(["-c", &script]).output().expect("bash");
        let text = String::from_utf8_lossy(&output.stdout);
        let all = super::sections::Sections::parse(&output.stdout, "t");
        assert!(output.stderr.is_empty() && text.ends_with("@@t done\n"), "{text}\n{}", String::from_utf8_lossy(&output.stderr));
        assert!(
            all.ok("kubeconfigs").is_ok_and(|lines| lines.contains("authority-data: Q0E=") && lines.contains("Q0VSVA==")),
            "{text}"
        );
        assert!(!text.contains("S0VZ"), "a key was read: {text}");
        assert!(all.get("state").is_ok_and(|state| state.body.lines().any(|line| line.starts_with("/proc/uptime:"))), "{text}");
    }
}

#[test]
fn the_probe_follows_a_path_to_a_certificate_but_leaves_the_key_beside_it() {
    use base64::Engine as _;
    let dir = tempfile::tempdir().expect("a directory");
    let certificate = "-----BEGIN CERTIFICATE-----\nQ0VSVA==\n-----END CERTIFICATE-----\n";
    let pem = dir.path().join("both.pem");
    std::fs::write(&pem, format!("{certificate}-----BEGIN PRIVATE KEY-----\nS0VZ\n-----END PRIVATE KEY-----\n"))
        .expect("written");
    let file = dir.path().join("kubeconfig").display().to_string();
    let paths =
        format!("    certificate-authority: both.pem\n    client-certificate: \"{}\"\n    client-key: both.pem\n", pem.display());
    std::fs::write(&file, paths).expect("written");
    let script = format!("{}certificates_of {file}", include_str!("probe_functions.sh"));
    let output = std::process::Command::new("bash").args(["-c", &script]).output().expect("bash");
    let data = base64::engine::general_purpose::STANDARD.encode(certificate);
    let expected = format!("{file}:certificate-authority-data: {data}\n{file}:client-certificate-data: {data}");
    assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), expected);
}

#[tokio::test(start_paused = true)]
async fn failures_are_shown_with_evidence_and_a_hint() {
    let mut cluster = Cluster::healthy();
    down(&mut cluster, "controller-1", "kube-scheduler");
    cluster.edit("controller-0 web", "etcd", MEMBER_2, "");
    cluster.units.insert(node("worker-1"), Err(no_systemd("worker-1")));
    cluster.dead("worker-0");
    let report = cluster.report().await;
    insta::assert_snapshot!("failures", normalize(&report, &render::text(&report, Show::default())));
    assert!(render::text(&report, Show { all: true, colour: true }).contains("\u{1b}[31mfail"));
    let json: HealthReport = serde_json::from_str(&render::json(&report)).expect("parses back");
    assert_eq!(json.checks, report.checks);
    let schema = serde_json::to_string(&schemars::schema_for!(HealthReport)).expect("a schema");
    assert!(schema.contains("elapsed_ms") && schema.contains("unknown"), "{schema}");
}

/// The unit may be in a slow crash loop, or drills may have killed it.
#[tokio::test(start_paused = true)]
async fn a_unit_with_many_restarts_passes_with_a_hint() {
    let mut cluster = Cluster::healthy();
    restarted(&mut cluster, 7, 263);
    let report = cluster.report().await;
    assert_eq!(report.verdict(), Verdict::Pass);
    let text = render::text(&report, Show::default());
    let lines: Vec<Vec<&str>> = text.lines().map(|line| line.split_whitespace().collect()).collect();
    let at = lines.iter().position(|line| line.starts_with(&["pass", "unit.kubelet"])).expect("a line");
    let shown: Vec<String> = lines[at..at + 3].iter().map(|line| line.join(" ")).collect();
    insta::assert_snapshot!(shown.join("\n"));
}

#[test]
fn a_crash_loop_is_detected_from_restarts_and_uptime() {
    use may_be_crash_looping;
    for (restarts, up_s, uptime_s, expected) in [
        (7, 37.0, 300.0, true),
        (600, 59.0, 36_000.0, true),
        // Restarted only while the other nodes booted.
        (7, 260.0, 300.0, false),
        (5, 100.0, 220.0, false),
        // Too few restarts.
        (2, 40.0, 3600.0, false),
        (0, 40.0, 80.0, false),
        // Restarts long after boot count until the unit has been up for ten minutes.
        (5, 500.0, 36_000.0, true),
        (5, 700.0, 36_000.0, false),
    ] {
        assert_eq!(may_be_crash_looping(restarts, up_s, uptime_s), expected, "{restarts} {up_s} {uptime_s}");
    }
}

/// A slow connection makes the measurement too imprecise.
#[tokio::test(start_paused = true)]
async fn a_clock_read_over_a_slow_connection_is_unknown() {
    let cluster = Cluster::healthy();
    let reads = std::sync::atomic::AtomicI64::new(0);
    let clock = || {
        let n = reads.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        cluster.now + jiff::SignedDuration::from_secs(3 * n)
    };
    let mut shell = Guest::shell(&cluster, &cluster.plan.nodes[0].name, Duration::from_secs(60)).await.expect("a shell");
    let seen = super::observe::observe_clock(&cluster.plan, &mut shell, &clock).await;
    assert_eq!(reads.into_inner(), 6, "read three times, twice each");
    let seen = seen.expect("a clock");
    assert!((seen.uncertain_s - 1.5).abs() < 1e-6 && seen.ahead_s < 0.0, "{seen:?}");
    let finding = vms::judge_clock(&cluster.plan, &cluster.plan.nodes[0], &Ok(seen));
    assert_eq!(finding.verdict, Verdict::Unknown, "{finding:?}");
}

/// A fake certificate.
fn pem(name: &str) -> String {
    format!("-----BEGIN CERTIFICATE-----\n{name}\n-----END CERTIFICATE-----\n")
}
