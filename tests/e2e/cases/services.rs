//! Services reach their pods: from API servers, and after a restart of kube-proxy.

use crate::support::rig::{Rig, eventually};
use serde_json::{Value, json};
use std::time::Duration;

/// API servers call webhooks and aggregated APIs through their Services, although controllers run no kube-proxy. The witness pods
/// do not serve TLS, so the error that rejects the ConfigMap proves that the request reached one of them.
pub(crate) fn an_api_server_reaches_a_webhook_by_its_service(cluster: &Rig) {
    let labels = json!({ "ktcw-webhook": "asked" });
    let webhook = json!({
        "apiVersion": "admissionregistration.k8s.io/v1",
        "kind": "ValidatingWebhookConfiguration",
        "metadata": { "name": "witness" },
        "webhooks": [{
            "name": "witness.ktcw.test",
            "clientConfig": { "service": { "namespace": "ktcw-system", "name": "witness", "port": 80 } },
            "objectSelector": { "matchLabels": labels },
            "rules": [{ "apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"] }],
            "admissionReviewVersions": ["v1"],
            "sideEffects": "None",
            "timeoutSeconds": 20,
        }],
    });
    let map = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": "asked", "labels": labels } });
    let directory = tempfile::tempdir().expect("a directory");
    let file = |name: &str, object: &Value| {
        let path = directory.path().join(name).display().to_string();
        std::fs::write(&path, object.to_string()).expect("written");
        path
    };
    let webhook = file("webhook.json", &webhook);
    let map = file("map.json", &map);
    cluster.run(&["kubectl", "create", "-f", &webhook]).exits(0);
    let mut error = String::new();
    // An API server sees the new webhook a moment later, and accepts the ConfigMap until then.
    eventually("the webhook is called", Duration::from_secs(60), || {
        let ran = cluster.run(&["kubectl", "create", "--dry-run=server", "-f", &map]);
        error = ran.err;
        ran.code != 0
    });
    cluster.run(&["kubectl", "delete", "-f", &webhook]).exits(0);
    assert!(error.contains("witness.ktcw.test") && error.contains("gave HTTP response to HTTPS client"), "{error}");
}

/// A restarted kube-proxy finds the nftables rules of the previous process and must recognise their elements. The second restart
/// covers rules that a restarted kube-proxy wrote.
pub(crate) fn services_survive_restarts_of_kube_proxy(cluster: &Rig) {
    for _ in 0..2 {
        cluster.on("worker-0", "systemctl restart kube-proxy");
        let written = "curl -s http://127.0.0.1:10249/metrics | grep -c '^kubeproxy_sync_proxy_rules_last_timestamp_seconds.* [1-9]' || true";
        eventually("rules are written", Duration::from_secs(60), || cluster.on("worker-0", written) != "0");
        let rules = cluster.on("worker-0", "nft list map ip kube-proxy service-ips");
        assert!(rules.matches("goto").count() >= 4, "{rules}");
        cluster.verifies();
    }
}
