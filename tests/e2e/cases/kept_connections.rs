//! A rollout, as clients see it that keep their connections open.

use crate::support::application::report_of;
use crate::support::deployments::{Deployed, busybox};
use crate::support::rig::Rig;
use ktcw_judge::verdict::DrillOutcome;
use serde_json::json;

/// Answers each request of a connection after 0.2 s. Once `/tmp/stopping` exists, it says that this answer is the last.
const SERVER: &str = r#"cat >/tmp/serve <<'END'
while read -r line; do
  [ "${#line}" -le 1 ] || continue
  sleep 0.2
  if [ -e /tmp/stopping ]; then printf 'HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 3\r\n\r\nok\n'; exit; fi
  printf 'HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nok\n'
done
END
busybox nc -ll -p 8080 -e sh /tmp/serve & wait"#;

const DRILL: &str = "name = 'rollout'
recovery = { observe = '5 s' }
probe = [{ http = 'http://web/', max_failures = 0 }]
fault = { type = 'rollout-restart' }
target = { pods = 'app=web' }
hold = '0 s'";

/// The pause before SIGTERM protects new connections, so only `on_sigterm` decides about the kept ones.
fn rollout_gets(rig: &Rig, verdict: DrillOutcome, on_sigterm: &str) {
    let mut container = busybox(&format!("trap '{on_sigterm}' TERM\n{SERVER}"));
    container["readinessProbe"] = json!({ "tcpSocket": { "port": 8080 }, "periodSeconds": 1 });
    container["lifecycle"] = json!({ "preStop": { "sleep": { "seconds": 4 } } });
    let _web = Deployed::new(rig, "web", 1, json!({ "containers": [container], "terminationGracePeriodSeconds": 30 }));
    let drill = tempfile::NamedTempFile::with_suffix(".toml").expect("a file");
    std::fs::write(&drill, DRILL).expect("written");
    report_of(&rig.run_json(&["drill", "run", &drill.path().to_string_lossy(), "--yes"]), verdict);
}

pub(crate) fn a_rollout_passes_only_if_the_server_finishes_its_requests(rig: &Rig) {
    let spec = json!({ "selector": { "app": "web" }, "ports": [{ "port": 80, "targetPort": 8080 }] });
    rig.apply(&json!({ "apiVersion": "v1", "kind": "Service", "metadata": { "name": "web" }, "spec": spec }).to_string());
    rollout_gets(rig, DrillOutcome::Fail, "exit");
    rig.kubectl("delete pods -l app=web");
    rollout_gets(rig, DrillOutcome::Pass, ": >/tmp/stopping; sleep 3; exit");
}
