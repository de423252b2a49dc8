//! What a report says about the place of the data, and about the end of a container.

use crate::support::deployments::busybox;
use crate::support::examples::{Generated, has_lost_writes, run_expecting};
use crate::support::rig::Rig;
use ktcw_judge::report::text;
use ktcw_judge::verdict::DrillOutcome::Fail;
use serde_json::{Value, json};

/// A Redis server that keeps its log in `directory`. `mounts` has the name and the path of each volume.
fn redis(name: &str, port: u16, directory: &str, flush: &str, mounts: &[(&str, &str)]) -> Value {
    let arguments = format!("--port {port} --dir {directory} --protected-mode no --appendonly yes --appendfsync {flush}");
    let container = json!({ "image": "example/redis:1", "args": arguments.split(' ').collect::<Vec<_>>() });
    with_mounts(container, name, mounts)
}

fn with_mounts(mut container: Value, name: &str, mounts: &[(&str, &str)]) -> Value {
    container["name"] = name.into();
    container["volumeMounts"] = mounts.iter().map(|(name, path)| json!({ "name": name, "mountPath": path })).collect();
    container
}

/// Crashes a pod with these containers, which must lose writes, and returns the text of the report. The pod has the claims `data`
/// and `cache`, and the `emptyDir`s `run`, `spool` and `memory`. Its Service leads from the port 6379 to 7000.
fn report_of_a_loss(rig: &Rig, containers: &[Value]) -> String {
    let labels = json!({ "app": "db" });
    let object = |version: &str, kind: &str, spec: Value| json!({ "apiVersion": version, "kind": kind, "metadata": { "name": "db" }, "spec": spec });
    let claim = json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "64Mi" } } });
    let claims = ["data", "cache"].map(|name| json!({ "metadata": { "name": name }, "spec": claim }));
    let volumes = [("run", ""), ("spool", ""), ("memory", "Memory")]
        .map(|(name, medium)| json!({ "name": name, "emptyDir": { "medium": medium } }));
    let pod = json!({ "terminationGracePeriodSeconds": 5, "containers": containers, "volumes": volumes });
    let template = json!({ "metadata": { "labels": labels }, "spec": pod });
    let set = json!({ "selector": { "matchLabels": labels }, "template": template, "volumeClaimTemplates": claims });
    let service = json!({ "selector": labels, "ports": [{ "port": 6379, "targetPort": 7000 }] });
    let place = tempfile::tempdir().expect("a directory");
    let manifest = place.path().join("db.yaml");
    let objects = format!("{}\n---\n{}", object("v1", "Service", service), object("apps/v1", "StatefulSet", set));
    std::fs::write(&manifest, objects).expect("written");

    let drill = Generated::new(rig, "redis://db", &[&manifest.display().to_string(), "redis/image.tar"]);
    drill.edit(|old| old.replace(r#""power-off""#, r#""crash""#));
    let report = run_expecting(Fail, rig, &drill.file, &[]);
    assert!(has_lost_writes(&report));
    text(&report)
}

/// The lines below "just before the cut".
fn observations(report: &str) -> Vec<&str> {
    let lines = report.lines().skip_while(|line| !line.ends_with("just before the cut:")).skip(1);
    lines.map_while(|line| line.strip_prefix("    ")).collect()
}

pub(crate) fn a_claim_at_the_wrong_path_is_named_with_the_files_that_were_written_instead(rig: &Rig) {
    let report = report_of_a_loss(rig, &[redis("redis", 7000, "/", "always", &[("data", "/var/lib/store")])]);
    let said = observations(&report);
    assert_eq!(said[0], "claim data-db-0, at /var/lib/store in db-0, had never been written in this run");
    assert!(
        said.iter().any(|line| line.contains("own file system") && line.contains(" /appendonlydir/appendonly.aof.1.incr.aof"))
    );
    assert!(!report.contains("own buffers"));
}

/// A container whose second run fails its liveness probe, and then leaves a termination message.
fn hanging_once() -> Value {
    let script = "trap 'echo told to stop >/dev/termination-log; exit 3' TERM; echo -n x >>/memory/starts
        [ $(cat /memory/starts) = xx ] || httpd -p 8080; sleep 9999 & wait";
    let mut container = with_mounts(busybox(script), "agent", &[("memory", "/memory")]);
    container["readinessProbe"] = json!({ "tcpSocket": { "port": 8080 }, "periodSeconds": 1 });
    container["livenessProbe"] = json!({ "tcpSocket": { "port": 8080 }, "periodSeconds": 2, "timeoutSeconds": 5 });
    container
}

pub(crate) fn a_report_tells_a_server_from_its_sidecars_and_data_from_sockets(rig: &Rig) {
    // The sidecar is the first container, listens on the Service's own port, and has more unflushed files than a report shows.
    let writes = "httpd -p 6379; while true; do for n in 1 2 3 4 5 6 7; do echo x >>/cache/$n; done
        echo x >>/spool/queue; echo '#!/bin/sh' >/var/run/db/start; busybox chmod +x /var/run/db/start; sleep 1; done";
    let sidecar = with_mounts(busybox(writes), "cache", &[("cache", "/cache"), ("spool", "/spool"), ("run", "/var/run/db")]);
    let mut server = redis("redis", 7000, "/data", "no", &[("data", "/data"), ("run", "/sockets")]);
    server["args"].as_array_mut().expect("arguments").extend(["--unixsocket", "/sockets/redis"].map(Value::from));

    let report = report_of_a_loss(rig, &[sidecar, server, hanging_once()]);
    let said = observations(&report);
    assert!(said[0].contains("appendonly.aof.1.incr.aof") && said[0].contains("container redis of db-0"));
    assert!(said.iter().any(|line| line.contains("container cache of db-0")) && !report.contains("never been written"));
    assert!(report.contains("a crash does not reach emptyDir spool of db-0;") && !report.contains("emptyDir run"));
    let restart = report.lines().find(|line| line.contains("container agent of db-0 exited with code 3")).expect("a restart");
    assert!(restart.contains("its liveness probe failed: dial tcp") && restart.contains("; told to stop"));
}
