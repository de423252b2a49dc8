//! Setups from a project's own files, and how probes and commands reach what they install.

use crate::support::application::report_of;
use crate::support::deployments::{busybox, workload};
use crate::support::examples::{example, has_lost_writes, run_expecting};
use crate::support::rig::Rig;
use ktcw_engine::Reason;
use ktcw_judge::verdict::DrillOutcome::{Fail, Pass};
use serde_json::{Value, json};
use std::path::Path;

fn write(directory: &Path, name: &str, content: impl ToString) -> String {
    let path = directory.join(name);
    std::fs::create_dir_all(path.with_file_name("")).and_then(|()| std::fs::write(&path, content.to_string())).expect("written");
    path.display().to_string()
}

fn object(version: &str, kind: &str, name: &str, spec: Value) -> Value {
    json!({ "apiVersion": version, "kind": kind, "metadata": { "name": name }, "spec": spec })
}

/// The resource comes before its CRD, which is too large for an annotation, and the operator before its namespace. The standby is never
/// ready, by design. The deleted replica returns with another address.
pub(crate) fn a_project_is_installed_from_its_own_directories_and_its_replicas_are_reached_by_name(rig: &Rig) {
    const DRILL: &str = r#"
        name = "shipped"
        namespace = "shop"
        other_namespaces = ["tools"]
        unready = "app=standby"
        fault = { type = "delete-pod" }
        target = { pods = "app in (db, operator)" }
        hold = "1 s"
        recovery = { observe = "3 s" }
        setup = { manifests = ["k8s"] }
        probe = [{ http = "http://my-db-0.my-db:8080/" }, { http = "http://my-db/" }, { http = "https://kubernetes.default/readyz" }]
        then = [{ at = "0 s", command = """
            until curl --silent --fail $MY_DB_0_POD_HOST:$MY_DB_0_POD_PORT; do sleep 1; done
            curl --silent --fail $(jq --raw-output '."my-db-0".address' $KTCW_REPLICAS):8080""" }]
    "#;
    let directory = tempfile::tempdir().expect("a directory");
    let file = |name: &str, content: Value| write(directory.path(), name, content);
    let schema = json!({ "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true, "description": "x".repeat(300_000) } });
    let versions = json!([{ "name": "v1", "served": true, "storage": true, "schema": schema }]);
    let definition = json!({ "group": "example.org", "scope": "Namespaced", "names": { "kind": "Shop", "plural": "shops" }, "versions": versions });
    file("k8s/1-shop.json", object("example.org/v1", "Shop", "mine", json!({})));
    file("k8s/crds/shop.json", object("apiextensions.k8s.io/v1", "CustomResourceDefinition", "shops.example.org", definition));
    let mut operator = workload("Deployment", "operator", 1, json!({ "containers": [busybox("exec sleep 9999")] }));
    operator["metadata"]["namespace"] = "tools".into();
    file("k8s/tools/deployment.json", operator);
    file("k8s/tools/namespace.json", object("v1", "Namespace", "tools", json!({})));
    let mut standby = busybox("exec sleep 9999");
    standby["readinessProbe"] = json!({ "tcpSocket": { "port": 1 } });
    file("k8s/standby.json", workload("Deployment", "standby", 1, json!({ "containers": [standby] })));
    let migration = json!({ "template": { "spec": { "restartPolicy": "Never", "containers": [busybox("sleep 20")] } } });
    file("k8s/migration.json", object("batch/v1", "Job", "migration", migration));
    let serve = busybox("echo ok >/tmp/index.html; exec httpd -f -p 8080 -h /tmp");
    file("k8s/db/kustomization.yaml", json!({ "namePrefix": "my-", "resources": ["set.json", "service.json"] }));
    file("k8s/db/set.json", workload("StatefulSet", "db", 1, json!({ "containers": [serve] })));
    let headless = json!({ "clusterIP": "None", "selector": { "app": "db" }, "ports": [{ "port": 80, "targetPort": 8080 }] });
    file("k8s/db/service.json", object("v1", "Service", "db", headless));

    let run = rig.run_json(&["drill", "run", &write(directory.path(), "drill.toml", DRILL), "--yes"]);
    let report = report_of(&run, Pass);
    assert_eq!(report.record.steps[0].chosen.pods.len(), 2);
    run.mentions("waiting: Job migration is still running");
    rig.kubectl("-n shop get shop/mine");

    // A pod that cannot start has no log.
    let missing = json!({ "name": "main", "image": "localhost/ktcw/pause:1.0", "command": ["/no-such-program"] });
    file("broken.json", workload("Deployment", "broken", 1, json!({ "containers": [missing] })));
    let broken = DRILL.replace(r#"["k8s"]"#, r#"["broken.json"], timeout = "20 s""#).replace("shipped", "broken");
    let failed = rig.run(&["drill", "run", &write(directory.path(), "broken.toml", broken), "--yes"]).exits(1);
    assert!(failed.mentions("did not start: pod broken-").mentions("StartError").err.matches("saving snapshot").count() == 0);
}

pub(crate) fn cloudnative_pg_loses_writes_only_with_its_default_replication(rig: &Rig) {
    assert!(has_lost_writes(&run_expecting(Fail, rig, &example("cloudnative-pg/asynchronous"), &[])));
    run_expecting(Pass, rig, &example("cloudnative-pg/synchronous"), &[]);
}

pub(crate) fn a_base_snapshot_from_before_a_new_worker_is_replaced_without_the_application(rig: &Rig) {
    let directory = tempfile::tempdir().expect("a directory");
    let web = workload("Deployment", "web", 1, json!({ "containers": [busybox("exec sleep 9999")] }));
    let manifest = write(directory.path(), "web.json", web);
    let drill = "name = 'grown'\nfault.type = 'kill-pod'\ntarget.pods = 'app=web'\nhold = '1 s'\nsetup.manifests = ['web.json']
        probe = [{ condition = 'Available deployment/web' }]";
    let file = write(directory.path(), "drill.toml", drill);
    rig.run(&["drill", "try", &file]).exits(0);
    rig.run(&["node", "add"]).exits(0);
    rig.refuses(&["drill", "try", &file, "--yes"], Reason::Incompatible).mentions("uninstall");
    rig.run(&["kubectl", "delete", "--cascade=foreground", "--filename", &manifest]).exits(0);
    rig.run(&["drill", "try", &file]).exits(2).mentions("--yes");
    rig.run(&["drill", "try", &file, "--yes"]).exits(0);
    rig.run(&["snapshot", "restore", "before-drills", "--yes"]).exits(0);
    assert_eq!((rig.workers().len(), rig.kubectl("get deployments -o name").trim()), (2, ""));
}

pub(crate) fn a_failed_setup_masks_the_secrets_of_another_namespace(rig: &Rig) {
    const PASSWORD: &str = "zyxw-open-sesame-zyxw";
    let place = tempfile::tempdir().expect("a directory");
    // The termination message is so long that it is shortened in the middle of a password.
    let script =
        "echo login $PASSWORD; for n in $(busybox seq 40); do echo -n \"$PASSWORD \"; done >/dev/termination-log; exit 1";
    let mut container = busybox(script);
    container["env"] = json!([{ "name": "PASSWORD", "valueFrom": { "secretKeyRef": { "name": "login", "key": "password" } } }]);
    let mut operator = workload("Deployment", "operator", 1, json!({ "containers": [container] }));
    operator["metadata"]["namespace"] = "operators".into();
    let namespace = json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": "operators" } });
    let metadata = json!({ "name": "login", "namespace": "operators" });
    let secret = json!({ "apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": { "password": PASSWORD } });
    write(place.path(), "operator.json", json!({ "apiVersion": "v1", "kind": "List", "items": [namespace, secret, operator] }));
    let drill = "name = 'db'\nsetup = { manifests = ['operator.json'], timeout = '30 s' }\nprobe = [{ tcp = 'db:80' }]";

    let tried = rig.run(&["drill", "try", &write(place.path(), "db.toml", drill), "--yes"]).exits(1);
    let tried = tried.mentions("login ***").mentions("Error: *** ***");
    assert!(!tried.err.contains("zyxw") && !tried.err.contains("sesame"), "{}", tried.err);
}
