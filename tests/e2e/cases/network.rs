//! Probes and clients in the cluster's network: the Services of operators, sticky Services, logins, forks, and a user without root.

use crate::support::application::{Application, reasons, report_of};
use crate::support::rig::{Finished, PROGRAM, Rig, command_with, eventually, step, timeout_flag};
use ktcw_judge::report::html;
use ktcw_judge::verdict::DrillOutcome::{Fail, Pass};
use serde_json::{Value, json};
use std::time::Duration;

/// db-0 redirects `cgi-bin/leader` to db-1. `private/` needs a login. After `/data/doomed` has been
/// created, a replica restarts without its data, and answers errors.
const SERVER: &str = r#"
cat >cgi-bin/leader <<"END"
#!/bin/sh
if [ -s /tmp/leader ]; then printf 'Status: 302 Found\r\nLocation: %s\r\n\r\n' $(cat /tmp/leader); else printf 'Content-Type: text/plain\r\n\r\n'; fi
END
busybox chmod +x cgi-bin/leader
[ $(hostname) = db-1 ] || echo http://db-1/cgi-bin/leader >/tmp/leader
mkdir private; echo ok >private/index.html; echo /private:admin:sesame >/tmp/httpd.conf
if [ -e /data/doomed ]; then echo >/data/values; rm index.html; fi
exec httpd -f -p 8080 -h /tmp/www -c /tmp/httpd.conf"#;

/// Writes to both replicas, and reads through the sticky Service.
const CLIENT: &str = r#"
import http.client, json, os, sys
def get(host, query=""):
    connection = http.client.HTTPConnection(host, timeout=2 * int(os.environ["KTCW_TIME_DILATION"]))
    connection.request("GET", f"/cgi-bin/values?{query}")
    words = connection.getresponse().read().split()
    return [int(word) for word in words[:words.index(b"end")]]
for line in sys.stdin:
    request = json.loads(line)
    try:
        values = get("db-1", request["value"]) + get("db-0", request["value"]) if request["op"] == "add" else get("sticky")
        reply = {"result": "ok", "values": values}
    except (OSError, ValueError, http.client.HTTPException) as error:
        reply = {"result": "unknown", "error": str(error)}
    print(json.dumps({"id": request["id"], **reply}), flush=True)
"#;

const KILL: &str = "fault = { type = 'kill-pod' }\ntarget = { pod = 'db-1' }\nhold = '1 s'\nload.interval_ms = 200";
const WITH_CLIENT: &str = "client = { command = 'python3 client.py', settle = '4 s', recover = '60 s' }";
const OF_OPERATORS: &str = "{ tcp = 'manual:8080' }, { tcp = 'alias:8080' }, { tcp = 'nearby:80' }";
const WITH_LOGIN: &str = "{ http = 'http://admin:${WORD}@db-0/private/' }";

fn service(name: &str, mut spec: Value) -> Value {
    spec["ports"] = json!([{ "name": "http", "port": 80, "targetPort": 8080 }]);
    json!({ "apiVersion": "v1", "kind": "Service", "metadata": { "name": name }, "spec": spec })
}

/// The Services that an operator points at its primary.
fn services_of(primary: &str) -> Vec<Value> {
    let selector = json!({ "statefulset.kubernetes.io/pod-name": primary });
    vec![
        service("primary", json!({ "clusterIP": "None", "selector": selector })),
        service("front", json!({ "selector": selector })),
    ]
}

impl Application<'_> {
    /// Returns its path.
    fn write(&self, name: &str, content: impl ToString) -> String {
        let path = self.directory.path().join(name);
        std::fs::write(&path, content.to_string()).expect("written");
        path.display().to_string()
    }

    /// Runs `drill VERB` as user 1000, who has no privileges but owns our files. `password` becomes the variable `WORD`.
    fn without_root(&self, verb: &str, drill: &str, password: &str) -> Finished {
        let program = PROGRAM;
        let file = self.file(&format!("{KILL}\n{drill}"));
        let words =
            ["--map-user=1000", "--map-group=1000", program, "-c", self.rig.cluster, "--format=json", "drill", verb, &file];
        command_with("unshare", &words, &[("WORD", password.to_owned())])
    }
}

fn install(rig: &Rig) -> Application<'_> {
    let application = Application::placed(rig, "network", 2, SERVER, Value::Null);
    let slice = json!({
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": { "name": "manual", "labels": { "kubernetes.io/service-name": "manual" } },
        "addressType": "IPv4",
        "endpoints": [{ "addresses": [application.kubectl("get pod db-0 -o jsonpath={.status.podIP}")] }],
    });
    let mut items = services_of("db-1");
    items.extend([
        slice,
        service("manual", json!({ "clusterIP": "None" })),
        service(
            "alias",
            json!({ "type": "ExternalName", "externalName": format!("manual.{}.svc.cluster.local", application.namespace) }),
        ),
        service("nearby", json!({ "selector": { "app": "db" }, "internalTrafficPolicy": "Local" })),
        service("sticky", json!({ "selector": { "app": "db" }, "sessionAffinity": "ClientIP" })),
    ]);
    let list = |items| json!({ "apiVersion": "v1", "kind": "List", "items": items });
    application.kubectl(&format!("apply -f {}", application.write("before.json", list(items))));
    application.write("after.json", list(services_of("db-0")));
    application.write("client.py", CLIENT);
    application
}

pub(crate) fn without_root_a_correct_failover_passes_and_a_hidden_broken_replica_fails(rig: &Rig) {
    let application = install(rig);
    let try_all =
        |password| application.without_root("try", &format!("{WITH_CLIENT}\nprobe = [{OF_OPERATORS}, {WITH_LOGIN}]"), password);
    eventually("everything answers", Duration::from_secs(60), || try_all("sesame").code == 0);
    try_all("wrong").exits(1).mentions("HTTP 401").mentions("1 of 7 failed");
    application.without_root("try", "client.command = 'python3 -c typo'", "").exits(1).mentions("NameError");
    application.without_root("try", "client.command = 'echo hello'", "").exits(1).mentions("no answer");

    step("the operator moves everything to db-0, while CoreDNS is down");
    let replicas = rig.kubectl("-n kube-system get deployment/coredns -o jsonpath={.spec.replicas}");
    let failover = format!(
        "{WITH_CLIENT}
        probe = [{OF_OPERATORS}, {WITH_LOGIN}, {{ http = 'http://sticky/' }}, {{ http = 'http://front/' }},
            {{ http = 'http://db-0/cgi-bin/leader' }}, {{ command = 'test $(id -u) = 1000; curl -fs primary:8080' }}]
        check.command = 'kubectl exec db-0 -- cat /tmp/leader || test $(getent hosts primary db-0.{}.pod | cut -d\" \" -f1 | uniq -d)'
        then = [{{ at = '0 s', command = '''kubectl -n kube-system scale deployment/coredns --replicas 0
            kubectl exec db-0 -- rm /tmp/leader; kubectl delete service front; kubectl apply -f after.json''' }}]",
        application.namespace
    );
    let run = application.without_root("run", &failover, "sesame");
    rig.kubectl(&format!("-n kube-system scale deployment/coredns --replicas {replicas}"));
    assert!(![html(&report_of(&run, Pass)).expect("a page"), run.out, run.err].concat().contains("sesame"));
    rig.kubectl(&format!("-n kube-system rollout status deployment/coredns {}", timeout_flag(120)));

    step("db-1 returns broken behind the sticky Service, db-0 leads to another page, and the operator loses its endpoints");
    application.kubectl("exec db-1 -- busybox touch /data/doomed");
    let probes =
        ["http = 'http://sticky/'", "command = 'curl -fs nearby'", "http = 'http://db-0/cgi-bin/leader'", "tcp = 'alias:8080'"];
    let broken = format!(
        "{WITH_CLIENT}
        probe = [{}]
        then = [{{ at = '0 s', command = '''kubectl exec db-0 -- sh -c 'echo / >/tmp/leader'; kubectl delete endpointslice manual''' }}]",
        probes.map(|probe| format!("{{ {probe}, recover = '30 s' }}")).join(", ")
    );
    let report = report_of(&application.without_root("run", &broken, ""), Fail);
    let unrecovered =
        report.judgement.checks.iter().filter(|check| check.id.as_str() == "recovery" && check.seen.contains("not recovered"));
    assert!(reasons(&report).contains(&"lost") && unrecovered.count() == probes.len());
}

pub(crate) fn a_fork_and_its_original_are_drilled_at_once() {
    let rig = &Rig::native("apps");
    let fork = &Rig::native("apps-fork");
    rig.up_with_room(2, &["--etcd", "1", "--workers", "2", "--no-golden"]).exits(0);
    let application = Application::new(rig, "forked", 1, "serve");
    rig.run(&["snapshot", "save", "network"]).exits(0);
    rig.run(&["fork", "network", "--as", fork.cluster]).exits(0);
    let file = &application.file(
        "fault = { type = 'pause-pod' }\ntarget = { pod = 'db-0' }\nhold = '1 s'\nload.interval_ms = 200
        client.command = 'python3 client.py'\ncheck.command = 'test $(curl -fs db) = $KTCW_CLUSTER'",
    );
    for rig in [rig, fork] {
        let sign = "kubectl exec db-0 -- sh -c \"echo $KTCW_CLUSTER >/tmp/www/index.html\" && exit 7";
        rig.run(&["drill", "exec", "-n", &application.namespace, "--", "sh", "-c", sign]).exits(7);
    }
    std::thread::scope(|threads| {
        for rig in [rig, fork] {
            threads.spawn(move || report_of(&rig.run_json(&["drill", "run", file]), Pass));
        }
    });
}
