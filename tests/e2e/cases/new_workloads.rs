//! What keeps new pods from running fails `verify`, unless the user has asked for it. A drill quotes the reason.

use crate::support::application::{Application, reasons};
use crate::support::kernel_crashes::healthy;
use crate::support::rig::{Rig, eventually, step};
use ktcw_judge::verdict::DrillOutcome::{Fail, Pass};
use serde_json::Value;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(60);

/// A webhook for the pods of one namespace, whose Service does not exist.
fn dead_webhook(namespace: &str) -> String {
    format!(
        "apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {{name: gate}}
webhooks:
  - name: pods.gate.example
    clientConfig: {{service: {{namespace: default, name: gate}}}}
    rules: [{{operations: [CREATE], apiGroups: [''], apiVersions: [v1], resources: [pods]}}]
    namespaceSelector: {{matchLabels: {{kubernetes.io/metadata.name: {namespace}}}}}
    sideEffects: None
    admissionReviewVersions: [v1]
"
    )
}

const DEAD_API: &str = "\
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {name: v1.gone.example}
spec: {group: gone.example, version: v1, groupPriorityMinimum: 9, versionPriority: 9, service: {namespace: default, name: gone}}
";

/// A policy for the pods of the namespace `default`.
fn policy(expression: &str) -> String {
    format!(
        "apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {{name: team}}
spec:
  matchConstraints:
    namespaceSelector: {{matchLabels: {{kubernetes.io/metadata.name: default}}}}
    resourceRules: [{{operations: [CREATE], apiGroups: [''], apiVersions: [v1], resources: [pods]}}]
  validations: [{{expression: \"{expression}\"}}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {{name: team}}
spec: {{policyName: team, validationActions: [Deny]}}
"
    )
}

fn await_refusal(rig: &Rig, reason: &str) {
    let attempt = ["kubectl", "run", "attempt", "--image", "a", "--dry-run=server"];
    eventually("new pods are refused", SOON, || rig.run(&attempt).err.contains(reason));
}

/// Runs `verify`, and asserts the verdict and a part of the summary of one check, and that nothing is left.
#[track_caller]
fn finds(rig: &Rig, id: &str, verdict: &str, said: &str) {
    let ran = rig.run_json(&["verify"]).exits(if verdict == "pass" { 0 } else { 3 });
    let report = ran.json();
    let check: &Value = report["checks"].as_array().expect("checks").iter().find(|check| check["id"] == id).expect(&ran.out);
    assert!(check["verdict"] == verdict && check["summary"].as_str().is_some_and(|summary| summary.contains(said)), "{check}");
    step(&format!("{:.1} s: {verdict} {id}: {}", ran.took.as_secs_f64(), check["summary"]));
    let left = rig.kubectl("get deployments,replicasets,pods,events --all-namespaces -o name");
    assert!(!left.contains("ktcw-verify"), "{left}");
}

pub(crate) fn dead_extensions_and_broken_policies_fail_and_working_policies_do_not(rig: &Rig) {
    finds(rig, "workload.deletion", "pass", "deleted");
    rig.kubectl("label namespace default pod-security.kubernetes.io/enforce=restricted");
    finds(rig, "workload.kubelet", "pass", "started");
    rig.kubectl("label namespace default pod-security.kubernetes.io/enforce-");

    rig.apply(&dead_webhook("elsewhere"));
    finds(rig, "apiserver.webhooks", "pass", "pods.gate.example");
    rig.apply(&dead_webhook("default"));
    await_refusal(rig, "failed calling webhook");
    finds(rig, "workload.admission", "fail", "pods.gate.example");
    rig.run(&["status"]).exits(0).mentions("validatingwebhookconfiguration/gate");
    rig.kubectl("delete validatingwebhookconfiguration gate");

    rig.apply(DEAD_API);
    eventually("the API is known to be dead", SOON, || rig.run(&["status"]).out.contains("v1.gone.example"));
    finds(rig, "apiserver.apis", "fail", "v1.gone.example");
    rig.kubectl("delete apiservice v1.gone.example");

    rig.apply(&policy("'team' in object.metadata.labels"));
    await_refusal(rig, "failed expression");
    finds(rig, "workload.admission", "pass", "not proven (admission, scheduler, kubelet)");
    rig.apply(&policy("object.metadata.labels.team == 'a'"));
    await_refusal(rig, "no such key");
    finds(rig, "workload.admission", "fail", "no such key");
    rig.kubectl("delete validatingadmissionpolicy,validatingadmissionpolicybinding team");

    for (limit, id) in [("pods", "workload.admission"), ("count/deployments.apps", "workload.api")] {
        rig.kubectl(&format!("create quota none --hard {limit}=0"));
        eventually("the quota is counted", SOON, || !rig.kubectl("get quota none -o jsonpath={.status.used}").is_empty());
        finds(rig, id, "pass", "exceeded quota");
        rig.kubectl("delete quota none");
    }
    finds(rig, "workload.deletion", "pass", "deleted");
}

pub(crate) fn each_missing_step_is_named_and_nothing_is_left(rig: &Rig) {
    for (breaks, repairs, said) in [
        ("cordon worker-0", "uncordon worker-0", "unschedulable"),
        ("taint node worker-0 a:NoSchedule", "taint node worker-0 a-", "taint"),
    ] {
        rig.kubectl(breaks);
        finds(rig, "workload.scheduler", "fail", said);
        rig.kubectl(repairs);
    }
    step("the worker has no place left, and reports no other number while its kubelet is frozen");
    rig.on("worker-0", "systemctl kill --signal STOP kubelet");
    let places =
        |count: u8| format!(r#"patch node worker-0 --subresource status -p {{"status":{{"allocatable":{{"pods":"{count}"}}}}}}"#);
    rig.kubectl(&places(1));
    rig.run_json(&["verify"]).mentions("not proven (scheduler, kubelet): the cluster is full");
    rig.kubectl(&places(110));
    rig.on("worker-0", "systemctl kill --signal CONT kubelet");
    healthy(rig);

    let network = "/etc/cni/net.d/*.conflist";
    rig.on("worker-0", &format!("sed -i.kept s/host-local/missing/ {network}"));
    finds(rig, "workload.kubelet", "fail", "sandbox");
    rig.on("worker-0", &format!("for file in {network}; do mv $file.kept $file; done"));

    let controller = "clusterrolebinding system:controller:replicaset-controller";
    rig.kubectl(&format!(r#"patch {controller} -p {{"subjects":[]}}"#));
    finds(rig, "workload.controllers", "fail", "replicaset controller");
    rig.on("controller-0", "systemctl stop kube-controller-manager");
    finds(rig, "workload.controllers", "fail", "deployment controller");
}

pub(crate) fn a_silent_scheduler_fails_and_ctrl_c_leaves_nothing(rig: &Rig) {
    rig.on("controller-0", "systemctl stop kube-scheduler");
    finds(rig, "workload.scheduler", "fail", "the scheduler has not looked");
    let pods = || rig.kubectl("get deployments,replicasets,pods -o name");
    rig.interrupted_when(&["verify"], "the pod exists", |_| pods().contains("pod/ktcw-verify"));
    assert_eq!(pods(), "");
}

pub(crate) fn without_a_worker_the_last_steps_are_not_proven(rig: &Rig) {
    finds(rig, "workload.scheduler", "pass", "not proven (scheduler, kubelet): the cluster has no worker");
}

pub(crate) fn a_drill_quotes_the_webhook_that_refuses_the_new_pod(rig: &Rig) {
    let drill =
        "fault = { type = 'delete-pod' }\ntarget.pod = 'db-1'\nhold = '0 s'\nprobe = [{ http = 'http://db/', recover = '20 s' }]";
    let application = Application::placed(rig, "gated", 2, "serve", Value::Null);
    application.gets(Pass, drill);
    rig.apply(&dead_webhook(&application.namespace));
    let report = application.gets(Fail, &format!("recovery = {{ pods = '10 s', observe = '2 s' }}\n{drill}"));
    let said = serde_json::json!(report.judgement).to_string();
    assert!(
        said.contains("1 of 2 replicas ready; Kubernetes says: FailedCreate") && said.contains("pods.gate.example"),
        "{:?}",
        reasons(&report)
    );
}
