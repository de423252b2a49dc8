//! `trace` shows all that a command has caused, nothing else, and where that has stopped.

use crate::support::deployments::{busybox, workload};
use crate::support::rig::{Finished, PROGRAM, Rig, command, eventually, host_seconds, step};
use base64::Engine as _;
use serde_json::{Value, json};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// A write, by its revision and its key.
type Written = (i64, String);

struct Trace {
    rows: Vec<Value>,
    end: Value,
}

impl Trace {
    fn of(finished: &Finished) -> Trace {
        let mut rows: Vec<Value> = finished.out.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
        Trace { end: rows.pop().expect("the end"), rows }
    }

    /// Asserts that rows with these writers, kinds and changes come in this order.
    #[track_caller]
    fn has(&self, expected: &[[&str; 3]]) -> &Trace {
        let mut rows = self.rows.iter();
        for wanted in expected {
            let is_wanted = |row: &Value| {
                let texts =
                    [&row["writer"]["name"], &row["object"], &row["change"]].map(|text| text.as_str().unwrap_or_default());
                texts.iter().zip(wanted).all(|(text, start)| text.starts_with(start))
            };
            assert!(rows.any(is_wanted), "{wanted:?} is missing or out of order in {:#?}", self.rows);
        }
        self
    }

    fn writes(&self) -> Vec<Written> {
        self.rows
            .iter()
            .map(|row| (row["revision"].as_i64().expect("a revision"), row["key"].as_str().expect("a key").to_owned()))
            .collect()
    }

    /// Asserts that the trace has exactly the writes that `etcdctl watch` shows for the workload in the same revisions.
    #[track_caller]
    fn agrees_with_a_raw_watch(&self, rig: &Rig, name: &str) {
        let is_of_workload = |(_, key): &Written| {
            ["deployments", "replicasets", "pods"].iter().any(|kind| key.starts_with(&format!("/registry/{kind}/default/{name}")))
        };
        let traced: Vec<Written> = self.writes().into_iter().filter(is_of_workload).collect();
        let first = traced.first().expect("a write").0.to_string();
        let seconds = host_seconds(4).to_string();
        let watch =
            [&seconds, PROGRAM, "-c", rig.cluster, "etcdctl", "watch", "/registry/", "--prefix", "--rev", &first, "-w", "json"];
        let mut raw = Vec::new();
        for line in command("timeout", &watch).out.lines() {
            let message: Value = serde_json::from_str(line).expect("JSON");
            for event in message["Events"].as_array().into_iter().flatten() {
                let key = base64::engine::general_purpose::STANDARD
                    .decode(event["kv"]["key"].as_str().expect("a key"))
                    .expect("base64");
                raw.push((event["kv"]["mod_revision"].as_i64().expect("a revision"), String::from_utf8(key).expect("text")));
            }
        }
        raw.retain(is_of_workload);
        assert_eq!(traced, raw);
        step(&format!("{} writes of {name} agree with etcdctl watch", raw.len()));
    }
}

fn trace(rig: &Rig, code: i32, script: &str) -> Trace {
    Trace::of(&rig.run(&["trace", "--format", "json", "--", "sh", "-ec", script]).exits(code))
}

fn apply(object: &Value) -> String {
    format!("kubectl apply --validate=false -f - <<'E'\n{object}\nE\n")
}

fn deployment(name: &str, replicas: u8) -> Value {
    workload("Deployment", name, replicas, json!({ "containers": [busybox("exec sleep 9999")] }))
}

/// Another terminal writes the same kinds of objects meanwhile.
fn beside_other_writes<T: Send>(rig: &Rig, work: impl FnOnce() -> T + Send) -> T {
    const MAX_ROUNDS: usize = 200;
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for _ in (0..MAX_ROUNDS).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                rig.apply(&deployment("noise", 0).to_string());
                rig.kubectl("delete deployment noise");
            }
        });
        let result = scope.spawn(work).join();
        is_over.store(true, Ordering::Relaxed);
        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

pub(crate) fn the_life_of_a_deployment_is_traced(rig: &Rig) {
    let created = beside_other_writes(rig, || trace(rig, 0, &apply(&deployment("web", 2))));
    created.has(&[
        ["you", "Deployment web", "created, 2 replicas"],
        ["deployment controller", "ReplicaSet web-", "created"],
        ["replicaset controller", "Pod web-", "created"],
        ["scheduler", "Pod web-", "bound to worker-0"],
        ["kubelet on worker-0", "Pod web-", "ready at 10."],
        ["deployment controller", "Deployment web", "has 2 pods, 2 ready"],
    ]);
    assert!(created.writes().iter().all(|(_, key)| key.contains("/default/web")), "{:#?}", created.rows);
    created.agrees_with_a_raw_watch(rig, "web");

    trace(rig, 0, "kubectl expose deployment web --port 80")
        .has(&[["you", "Service web", "created"], ["endpointslice controller", "EndpointSlice web-", "created, 2 of 2 ready"]]);
    let scaled = trace(rig, 0, "ktcw-vm kubectl scale deployment web --replicas 1");
    scaled.has(&[
        ["you", "Deployment", "scaled from 2 to 1"],
        ["replicaset controller", "Pod", "told to end"],
        ["kubelet", "Pod", "deleted"],
    ]);
    scaled.agrees_with_a_raw_watch(rig, "web");
    let rolled = trace(rig, 0, "kubectl rollout restart deployment web");
    rolled.has(&[["you", "Deployment", "has a new pod template"], ["kubelet", "Pod", "ready at"], ["kubelet", "Pod", "deleted"]]);
    rolled.agrees_with_a_raw_watch(rig, "web");
    let deleted = trace(rig, 0, "kubectl delete deployment/web service/web");
    deleted.has(&[
        ["you", "Deployment", "deleted"],
        ["garbage collector", "ReplicaSet", "deleted"],
        ["kubelet", "Pod", "deleted"],
    ]);
    deleted.agrees_with_a_raw_watch(rig, "web");
}

pub(crate) fn a_claim_a_namespace_and_a_secret_are_traced(rig: &Rig) {
    let spec = json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "10Mi" } } });
    let claim = json!({ "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": { "name": "data" }, "spec": spec });
    assert_eq!(trace(rig, 0, &apply(&claim)).end["standstills"][0]["is_normal"], true);
    let mut user = deployment("user", 1);
    user["spec"]["template"]["spec"]["volumes"] = json!([{ "name": "data", "persistentVolumeClaim": { "claimName": "data" } }]);
    user["spec"]["template"]["spec"]["containers"][0]["volumeMounts"] = json!([{ "name": "data", "mountPath": "/data" }]);
    trace(rig, 0, &apply(&user)).has(&[
        ["scheduler", "PersistentVolumeClaim data", "is needed on worker-0"],
        ["storage add-on", "PersistentVolume pvc-", "created"],
        ["volume controller", "PersistentVolumeClaim data", "is Bound"],
        ["kubelet", "Pod user-", "ready at"],
    ]);
    trace(rig, 0, "kubectl delete deployment/user pvc/data --wait=false").has(&[
        ["", "PersistentVolumeClaim", "deleted"],
        ["", "PersistentVolume pvc-", "is Released"],
        ["", "PersistentVolume pvc-", "deleted"],
    ]);

    let script = "kubectl create namespace vault; kubectl -n vault create secret generic login --from-literal password=sesame";
    let with_secret =
        rig.run(&["trace", "--all", "--", "sh", "-ec", script]).exits(0).mentions("Secret vault/login").mentions("Lease ");
    assert!(["sesame", "c2VzYW1l"].iter().all(|value| !with_secret.out.contains(value)));
    trace(rig, 0, "kubectl delete namespace vault --wait=false").has(&[
        ["you", "Namespace vault", "marked"],
        ["", "Secret vault/login", "deleted"],
        ["namespace controller", "Namespace", "deleted"],
    ]);
    assert_eq!(trace(rig, 7, "kubectl exec -n ktcw-system daemonset/witness -- sh -c 'exit 7'").end["writes"], 0);
}

pub(crate) fn a_chain_ends_at_whoever_is_missing(rig: &Rig) {
    let stops_at = |script: &str| {
        let end = trace(rig, 3, script).end;
        let first = &end["standstills"][0];
        json!([first["actor"], first["has_stale_lease"], first["objects"].as_array().expect("objects").len()])
    };
    rig.on("controller-0", "systemctl stop kube-scheduler");
    assert_eq!(stops_at(&apply(&deployment("web", 2))), json!(["the scheduler", true, 2]));
    rig.on("controller-0", "systemctl stop kube-controller-manager");
    assert_eq!(stops_at("kubectl delete deployment web"), json!(["the garbage collector", true, 1]));
}

pub(crate) fn two_hundred_replicas_are_traced_in_bounded_memory(rig: &Rig) {
    const MAX_MIB: u64 = 100;
    // The worker has room for ten of them.
    let mut many = deployment("many", 200);
    many["spec"]["template"]["spec"]["containers"][0]["resources"] = json!({ "requests": { "cpu": "70m" } });
    let mut lines = tempfile::NamedTempFile::new().expect("a file");
    let words = ["trace", "--format", "json", "--wait", "30s", "--", "sh", "-ec", &apply(&many)];
    let mut process = rig.command(&words).stdout(lines.reopen().expect("opened")).spawn().expect("started");
    let mut peak_kib = 0;
    eventually("the trace has ended", Duration::from_secs(400), || {
        let status = std::fs::read_to_string(format!("/proc/{}/status", process.id())).unwrap_or_default();
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().trim_end_matches(" kB").parse().ok());
        peak_kib = peak.unwrap_or(peak_kib);
        process.try_wait().expect("asked").is_some()
    });
    let code = process.wait().expect("ended").code().expect("a code");
    let out = std::io::read_to_string(&mut lines).expect("read");
    let traced = Trace::of(&Finished { code, out, err: String::new(), took: Duration::ZERO, what: "trace".to_owned() }.exits(3));
    assert_eq!(
        traced.rows.iter().filter(|row| row["key"].to_string().contains("/pods/") && row["operation"] == "created").count(),
        200
    );
    traced.agrees_with_a_raw_watch(rig, "many");
    step(&format!("at most {} MiB of memory", peak_kib >> 10));
    assert!((1..MAX_MIB << 10).contains(&peak_kib), "{peak_kib} KiB");
}

pub(crate) fn a_trace_survives_the_loss_of_its_member(rig: &Rig) {
    // The command reads from the trace's own output which member is watched, and freezes it between two writes.
    let log = tempfile::NamedTempFile::new().expect("a file");
    let script = format!(
        "kubectl create configmap before
        member=$(grep -om 1 'controller-[0-9]' {0})
        ktcw-vm ssh $member -- systemctl kill --signal STOP etcd
        for attempt in $(seq 20); do kubectl --request-timeout {1}s create configmap after-$attempt && exit; sleep 1; done; exit 1",
        log.path().display(),
        host_seconds(5)
    );
    let ran = rig
        .command(&["trace", "--format", "json", "--all", "--", "sh", "-ec", &script])
        .stderr(log.reopen().expect("opened"))
        .output();
    let ran = ran.expect("started");
    let err = std::fs::read_to_string(&log).expect("read");
    let out = String::from_utf8(ran.stdout).expect("text");
    let finished =
        Finished { code: ran.status.code().expect("a code"), out, err, took: Duration::ZERO, what: "trace".to_owned() };
    let traced = Trace::of(&finished.exits(0).mentions("lost the watch on"));
    traced.has(&[["you", "ConfigMap before", "created"], ["you", "ConfigMap after-", "created"]]);
    let mut revisions: Vec<i64> = traced.writes().into_iter().map(|(revision, _)| revision).collect();
    assert!(traced.writes().is_sorted_by(|a, b| a.0 <= b.0 && a != b));
    revisions.dedup();
    assert!(revisions.is_sorted_by(|earlier, later| earlier + 1 == *later), "a revision is missing: {revisions:?}");
}

pub(crate) fn without_a_command_the_trace_follows_everybody_until_ctrl_c(rig: &Rig) {
    let lines = tempfile::NamedTempFile::new().expect("a file");
    let said = || std::fs::read_to_string(&lines).expect("read");
    let mut process = rig.command(&["trace"]).stdout(lines.reopen().expect("opened")).spawn().expect("started");
    let mut round = 0;
    eventually("three writes of another kubectl are shown", Duration::from_secs(30), || {
        round += 1;
        rig.kubectl(&format!("label namespace default round={round} --overwrite"));
        said().matches("kubectl-label").count() >= 3
    });
    command("kill", &["-INT", &process.id().to_string()]).exits(0);
    assert_eq!(process.wait().expect("ended").code(), Some(130));
    assert!(said().contains("Namespace default") && !said().contains("Lease"), "{}", said());
}
