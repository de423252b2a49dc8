//! A small replicated application that a test scripts, to see which verdict a drill gives it.

use super::drill_runs::expect_verdict;
use super::rig::{Finished, Rig, step, timeout_flag};
use ktcw_judge::report::{Report, text};
use ktcw_judge::verdict::DrillOutcome;
use serde_json::{Value, json};
use tempfile::TempDir;

/// `again` is true after a restart of the container. `serve` serves the current directory, whose `cgi-bin/values` keeps numbers.
const PRELUDE: &str = r#"AGAIN=; if [ -e /data/started ]; then AGAIN=1; fi; echo >/data/started
again() { [ -n "$AGAIN" ]; }
serve() { exec httpd -f -p 8080 -h /tmp/www; }
mkdir -p /tmp/www/cgi-bin; cd /tmp/www; echo ok >index.html; echo >>/data/values
cat >cgi-bin/values <<"END"
#!/bin/sh
echo "Content-Type: text/plain"; echo
if [ -n "$QUERY_STRING" ]; then echo "$QUERY_STRING" >>/data/values; else cat /data/values; fi && echo end
END
busybox chmod +x cgi-bin/values
"#;

/// Writes to db-0, and reads through the Service of all replicas.
const CLIENT: &str = r#"
import http.client, json, os, sys
for line in sys.stdin:
    request = json.loads(line)
    service = "db-0" if request["op"] == "add" else "db"
    try:
        connection = http.client.HTTPConnection(service, timeout=2 * int(os.environ["KTCW_TIME_DILATION"]))
        connection.request("GET", f"/cgi-bin/values?{request.get('value', '')}")
        *values, last = connection.getresponse().read().replace(b"\0", b"").split()
        reply = {"result": "ok", "values": [int(value) for value in values]} if last == b"end" else {"result": "unknown"}
    except (OSError, ValueError, http.client.HTTPException) as error:
        reply = {"result": "unknown", "error": str(error)}
    print(json.dumps({"id": request["id"], **reply}), flush=True)
"#;

/// The StatefulSet `db` in a namespace of its own, with the Services `db`, `db-0` and `db-1`.
pub(crate) struct Application<'a> {
    pub rig: &'a Rig,
    pub namespace: String,
    pub directory: TempDir,
}

impl<'a> Application<'a> {
    /// Each replica has a worker of its own, and runs `script`.
    pub(crate) fn new(rig: &'a Rig, name: &str, replicas: u8, script: &str) -> Application<'a> {
        Application::placed(rig, name, replicas, script, apart())
    }

    /// Like `new`, but `/data` is on the volume disk.
    pub(crate) fn with_claims(rig: &'a Rig, name: &str, replicas: u8, script: &str) -> Application<'a> {
        Application::install(rig, name, replicas, script, apart(), true)
    }

    pub(crate) fn placed(rig: &'a Rig, name: &str, replicas: u8, script: &str, affinity: Value) -> Application<'a> {
        Application::install(rig, name, replicas, script, affinity, false)
    }

    fn install(rig: &'a Rig, name: &str, replicas: u8, script: &str, affinity: Value, has_claims: bool) -> Application<'a> {
        let namespace = format!("{name}-{}", std::process::id());
        let object = |version: &str, kind: &str, name: &str, spec: Value| json!({ "apiVersion": version, "kind": kind, "metadata": { "name": name, "namespace": namespace }, "spec": spec });
        let ports = json!([{ "name": "http", "port": 80, "targetPort": 8080 }, { "name": "other", "port": 6443 }]);
        let service =
            |name: &str, label: &str| object("v1", "Service", name, json!({ "selector": { label: name }, "ports": ports }));
        let container = json!({
            "name": "db",
            "image": "localhost/ktcw/pause:1.0",
            "command": ["sh", "-c", format!("{PRELUDE}{script}")],
            "volumeMounts": [{ "name": "data", "mountPath": "/data" }],
        });
        let claim = json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Gi" } } });
        let (volumes, claims) = if has_claims {
            (json!([]), json!([{ "metadata": { "name": "data" }, "spec": claim }]))
        } else {
            (json!([{ "name": "data", "emptyDir": {} }]), json!([]))
        };
        let pod =
            json!({ "terminationGracePeriodSeconds": 1, "affinity": affinity, "containers": [container], "volumes": volumes });
        let set = json!({
            "replicas": replicas,
            "podManagementPolicy": "Parallel",
            "selector": { "matchLabels": { "app": "db" } },
            "template": { "metadata": { "labels": { "app": "db" } }, "spec": pod },
            "volumeClaimTemplates": claims,
        });
        let by_name = "statefulset.kubernetes.io/pod-name";
        let items = [
            service("db", "app"),
            service("db-0", by_name),
            service("db-1", by_name),
            object("apps/v1", "StatefulSet", "db", set),
        ];
        rig.kubectl(&format!("create namespace {namespace}"));
        rig.apply(&json!({ "apiVersion": "v1", "kind": "List", "items": items }).to_string());
        let application = Application { rig, namespace, directory: tempfile::tempdir().expect("a directory") };
        application.kubectl(&format!("rollout status statefulset/db {}", timeout_flag(120)));
        std::fs::write(application.directory.path().join("client.py"), CLIENT).expect("written");
        application
    }

    pub(crate) fn kubectl(&self, line: &str) -> String {
        self.rig.kubectl(&format!("-n {} {line}", self.namespace))
    }

    /// Writes a drill file. Its observation is short, unless it has its own.
    pub(crate) fn file(&self, drill: &str) -> String {
        let recovery = if drill.contains("recovery =") { "" } else { "recovery = { observe = '4 s', pods = '30 s' }" };
        let path = self.directory.path().join("drill.toml");
        std::fs::write(&path, format!("name = 'verdict'\nnamespace = '{}'\n{recovery}\n{drill}", self.namespace))
            .expect("written");
        path.display().to_string()
    }

    #[track_caller]
    pub(crate) fn gets(&self, verdict: DrillOutcome, drill: &str) -> Report {
        report_of(&self.rig.run_json(&["drill", "run", &self.file(drill), "--seed", "1"]), verdict)
    }
}

fn apart() -> Value {
    let terms = json!([{ "labelSelector": { "matchLabels": { "app": "db" } }, "topologyKey": "kubernetes.io/hostname" }]);
    json!({ "podAntiAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": terms } })
}

impl Drop for Application<'_> {
    fn drop(&mut self) {
        self.rig.run(&["kubectl", "delete", "namespace", &self.namespace, "--wait=false"]);
    }
}

/// The report of a run with a fault, which must have this verdict and its exit code.
#[track_caller]
pub(crate) fn report_of(run: &Finished, verdict: DrillOutcome) -> Report {
    let report = Report::from_json("the output", &run.out).unwrap_or_else(|error| panic!("{error}\n{}{}", run.out, run.err));
    step(&text(&report));
    expect_verdict(run, verdict);
    assert_eq!((report.judgement.result, report.record.is_control), (verdict, false), "{}", run.err);
    report
}

/// The IDs of the checks that decided the verdict.
pub(crate) fn reasons(report: &Report) -> Vec<&str> {
    report.judgement.deciding_ids()
}
