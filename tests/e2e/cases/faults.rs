//! The presets of sweeps and searches, `fault inject`, and faults that must respect a pod's own specification.

use super::lost_volumes::delete_saved_installation;
use crate::support::application::Application;
use crate::support::deployments::{Deployed, busybox, workload};
use crate::support::kernel_crashes::healthy;
use crate::support::rig::{PROGRAM, Rig, command, command_with, eventually, host_time, timeout_flag};
use crate::support::running_drill::residue;
use ktcw_engine::error::reason::Reason;
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::target::FaultTarget;
use ktcw_judge::verdict::DrillOutcome::{Fail, Invalid, Pass};
use serde_json::json;
use std::time::{Duration, Instant};

#[track_caller]
fn inject(rig: &Rig, line: &str) -> String {
    rig.run(&[vec!["fault", "inject"], line.split(' ').collect()].concat()).exits(0).out.trim().to_owned()
}

fn active(rig: &Rig) -> Vec<String> {
    let faults = rig.run_json(&["fault", "list"]).exits(0).json();
    faults.as_array().expect("a list").iter().map(|fault| fault["id"].as_str().expect("an ID").to_owned()).collect()
}

/// Keeps each value in a file of its own, and waits for the disk before it answers.
const CAREFUL_SERVER: &str = r#"
cat >cgi-bin/values <<"END"
#!/bin/sh
echo "Content-Type: text/plain"; echo; n=$QUERY_STRING
if [ -n "$n" ]; then echo $n | busybox dd of=/data/values-$n conv=fsync; else cat /data/values*; fi && echo end
END
serve"#;

/// A drill must inject, prove and repair a preset on three replicas with volumes, which lose nothing. It lasts as long as in a sweep.
/// A real sweep would end with a restore, and so hide what the repair has left.
pub(crate) fn preset_is_proven_and_repaired(rig: &Rig, fault: &Fault) {
    let application = Application::with_claims(rig, "preset", 3, CAREFUL_SERVER);
    // The replicas share nothing, so all reads must go to the one that gets the writes.
    let first = "statefulset.kubernetes.io/pod-name=db-0";
    application.kubectl(&format!("set selector service db {first}"));
    let target = match fault {
        Fault::Partition { together: true, .. } => "replicas = { of = 'app=db', numbers = [0, 1] }".to_owned(),
        _ if fault.kind().accepts(&FaultTarget::Worker).is_ok() => format!("node-of = '{first}'"),
        // Nothing would refill the replica that has the data.
        Fault::LoseVolume { .. } => "pod = 'db-1'".to_owned(),
        _ => "pod = 'db-0'".to_owned(),
    };
    let hold = fault.kind().profile().expect("a preset has a profile").min_hold_s.max(1);
    let drill = format!(
        "fault = {}\ntarget.{target}\nhold = '{hold} s'\nload.interval_ms = 500\nrecovery = {{ observe = '4 s' }}
        probe = [{{ http = 'http://db-1/' }}]\nclient = {{ command = 'python3 client.py', settle = '4 s' }}",
        toml::Value::try_from(fault).expect("a table")
    );
    application.gets(Pass, &drill);
    assert_eq!(residue(rig), Vec::<String>::new());
    assert_eq!(rig.repair(), Vec::<String>::new());
    healthy(rig);
    if fault.loses_volumes() {
        delete_saved_installation(rig);
    }
}

pub(crate) fn a_rollout_replaces_all_pods_unless_its_workload_leaves_that_to_the_user(rig: &Rig) {
    let application = Application::with_claims(rig, "rollout", 1, CAREFUL_SERVER);
    let drill = "fault.type = 'rollout-restart'\ntarget.pods = 'app=db'\nhold = '0 s'
        load.interval_ms = 500\nclient = { command = 'python3 client.py', settle = '4 s' }";
    let uid = || application.kubectl("get pod db-0 -o jsonpath={.metadata.uid}");
    let first = uid();
    application.gets(Pass, drill);
    let second = uid();
    assert_ne!(second, first);

    application.kubectl(r#"patch statefulset db -p {"spec":{"updateStrategy":{"type":"OnDelete","rollingUpdate":null}}}"#);
    assert!(application.gets(Invalid, drill).judgement.reasons[0].contains("OnDelete"));
    assert_eq!(uid(), second);

    // The pods of a Deployment belong to it only through a ReplicaSet.
    let web = Deployed::new(rig, "web", 2, json!({ "containers": [busybox("exec sleep 9999")] }));
    let old = web.pods();
    inject(rig, "rollout-restart --target pods=app=web");
    assert!(web.pods().iter().all(|pod| old.iter().all(|old| old["metadata"]["uid"] != pod["metadata"]["uid"])));
}

pub(crate) fn a_full_system_disk_is_freed_again(rig: &Rig) {
    let free_mib = || rig.on("worker-0", "df --output=avail --block-size=1M / | tail -n 1").parse::<u64>().expect("a number");
    assert!(free_mib() > 1000);
    let id = inject(rig, "fill-disk disk=system --target node=worker-0");
    // The kubelet may already have freed a little.
    assert!(free_mib() < 100);
    rig.run(&["fault", "repair", &id]).exits(0);
    assert!(free_mib() > 1000);
    healthy(rig);
    assert_eq!(residue(rig), Vec::<String>::new());
}

pub(crate) fn an_injected_fault_is_listed_until_it_is_repaired(rig: &Rig) {
    let id = inject(rig, "slow delay_ms=5 --target node=worker-0");
    assert_eq!(active(rig), std::slice::from_ref(&id));
    assert!(residue(rig).concat().contains("netem"));
    rig.run(&["fault", "repair", &id]).exits(0);
    assert_eq!((active(rig), residue(rig)), (Vec::new(), Vec::new()));
}

pub(crate) fn several_faults_are_active_and_each_ends_by_itself_or_on_request(rig: &Rig) {
    let is_slow = |node| rig.on(node, "tc qdisc show").contains("netem");
    let is_cut_off = || rig.on("worker-0", "nft list ruleset").contains("dport 6443 counter");
    let isolated = inject(rig, "partition from=peers-and-api --target node=worker-0");
    let slow = inject(rig, "slow delay_ms=5 --target node=worker-0");
    // The caller's process group is killed, and a pipe that it has passed on must close.
    let program = PROGRAM;
    let caller =
        format!("{program} -c {} fault inject slow delay_ms=5 --target node=worker-1 --for 20s 3>&1; kill -KILL 0", rig.cluster);
    let brief = command("setsid", &["--wait", "sh", "-c", &caller]).out.trim().to_owned();
    assert_eq!(active(rig), [&isolated, &slow, &brief].map(String::clone));
    assert!(is_slow("worker-1"));
    rig.run(&["status"]).exits(0).mentions(&isolated);
    for refused in [
        &["up"][..],
        &["stop"],
        &["drill", "run", "kubelet-stop"],
        &["fault", "inject", "partition", "from=api", "--target", "node=worker-0"],
    ] {
        rig.refuses(refused, Reason::ActiveFault).mentions(&isolated);
    }
    eventually("the brief fault to end", Duration::from_secs(30), || active(rig).len() == 2);
    assert!(!is_slow("worker-1") && is_slow("worker-0") && is_cut_off());
    rig.run(&["fault", "repair", &isolated, &brief]).exits(0);
    assert!(is_slow("worker-0") && !is_cut_off());
    rig.run(&["fault", "repair"]).exits(0).mentions(&slow);
    assert!(!is_slow("worker-0") && active(rig).is_empty());
}

pub(crate) fn a_drain_evicts_a_pod_once_even_if_its_successor_returns(rig: &Rig) {
    let only = json!({ "kubernetes.io/hostname": "worker-0" });
    let everything = json!([{ "operator": "Exists" }]);
    let stubborn = Deployed::new(
        rig,
        "stubborn",
        1,
        json!({ "containers": [busybox("exec sleep 9999")], "nodeSelector": only, "tolerations": everything }),
    );
    let first = stubborn.pods()[0]["metadata"]["name"].clone();
    let id = inject(rig, "drain --target node-of=app=stubborn");
    assert!(matches!(&stubborn.pods()[..], [successor] if successor["metadata"]["name"] != first));
    let scheduled = rig.kubectl("get events --field-selector reason=Scheduled -o name");
    assert_eq!(scheduled.lines().filter(|event| event.contains("stubborn")).count(), 2, "{scheduled}");
    rig.run(&["fault", "repair", &id]).exits(0);
}

pub(crate) fn a_deleted_pod_gets_its_whole_grace_period(rig: &Rig) {
    let spec = json!({ "containers": [busybox("trap '' TERM; exec sleep 9999")], "terminationGracePeriodSeconds": 130 });
    let _pod = Deployed::new(rig, "lingering", 1, spec);
    let began = Instant::now();
    inject(rig, "delete-pod --target pods=app=lingering");
    // The pod ignores SIGTERM, and `fault inject` waits until it is gone. The margin is for the clocks of the VMs.
    assert!(began.elapsed() >= host_time(Duration::from_secs(125)), "the pod was gone after {:?}", began.elapsed());
}

pub(crate) fn a_paused_pod_fails_a_liveness_probe_that_is_a_command(rig: &Rig) {
    let mut server = busybox("echo ok >/tmp/index.html; exec httpd -f -p 8080 -h /tmp");
    let command = json!({ "command": ["wget", "-q", "-O", "/dev/null", "http://127.0.0.1:8080/"] });
    server["livenessProbe"] = json!({ "exec": command, "periodSeconds": 3, "timeoutSeconds": 3, "failureThreshold": 2 });
    let hung = Deployed::new(rig, "hung", 1, json!({ "containers": [server] }));
    let restarts = || hung.pods()[0]["status"]["containerStatuses"][0]["restartCount"].clone();
    assert_eq!(restarts(), 0);
    let id = inject(rig, "pause-pod --target pods=app=hung");
    eventually("the kubelet restarts it", Duration::from_secs(60), || restarts() == 1);
    rig.run(&["fault", "repair", &id]).exits(0);
}

pub(crate) fn a_one_way_partition_blocks_the_connections_of_one_side(rig: &Rig) {
    let application = Application::new(rig, "one-way", 2, "serve");
    let namespace = &application.namespace;
    let reaches = |(from, to)| {
        rig.run(&[
            "kubectl",
            "-n",
            namespace,
            "exec",
            from,
            "--",
            "sh",
            "-c",
            &format!("busybox timeout 3 wget -qO- ${to}_SERVICE_HOST"),
        ])
        .code
            == 0
    };
    for (direction, expected) in [("in", [true, false]), ("out", [false, true])] {
        let target = "node-of=statefulset.kubernetes.io/pod-name=db-0";
        let id = inject(rig, &format!("partition from=peers direction={direction} -n {namespace} --target {target}"));
        assert_eq!([("db-0", "DB_1"), ("db-1", "DB_0")].map(reaches), expected, "{direction}");
        rig.run(&["fault", "repair", &id]).exits(0);
    }
}

pub(crate) fn a_pod_that_is_deleted_by_force_runs_beside_its_successor(rig: &Rig) {
    let spec = json!({ "containers": [busybox("exec sleep 7777")], "nodeName": "worker-0", "terminationGracePeriodSeconds": 20 });
    rig.apply(&workload("StatefulSet", "twin", 1, spec).to_string());
    rig.kubectl(&format!("rollout status statefulset/twin {}", timeout_flag(120)));
    let processes = || rig.on("worker-0", "pgrep -cfx 'sleep 7777' || true");
    std::thread::scope(|scope| {
        scope.spawn(|| inject(rig, "delete-pod force=true --target pod=twin-0"));
        eventually("both run", Duration::from_secs(40), || processes() == "2");
    });
    assert_eq!(processes(), "1", "the injection lasts until the old pod has ended");
    rig.kubectl("delete statefulset twin --wait=false");
}

pub(crate) fn a_reboot_ends_pods_gracefully_and_spares_a_pod_without_a_controller(rig: &Rig) {
    let mut server = busybox("trap 'sleep 3; echo clean >/host/ended; exit' TERM; httpd -f -p 8080 & wait");
    rig.apply(&json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "bare" }, "spec": { "nodeName": "worker-0", "containers": [server] } }).to_string());
    rig.kubectl(&format!("wait --for=condition=Ready pod/bare {}", timeout_flag(120)));
    for (fault, target) in [("reboot", "node=worker-0"), ("delete-pod", "pod=bare")] {
        rig.run(&["fault", "inject", fault, "--target", target]).exits(2).mentions("default/bare");
    }
    rig.kubectl("delete pod bare");

    server["volumeMounts"] = json!([{ "name": "host", "mountPath": "/host" }]);
    let volumes = json!([{ "name": "host", "hostPath": { "path": "/var/tmp" } }]);
    let only = json!({ "kubernetes.io/hostname": "worker-0" });
    let spec = json!({ "containers": [server], "volumes": volumes, "nodeSelector": only, "terminationGracePeriodSeconds": 30 });
    let _graceful = Deployed::new(rig, "graceful", 1, spec);
    let application = Application::new(rig, "reboot", 2, "serve");
    let drill = "fault.type = 'reboot'\ntarget.node = 'worker-0'\nhold = '1 s'\nprobe = [{ http = 'http://db/' }]
        other_namespaces = ['default']\nrecovery = { observe = '4 s', max_restarts = 0 }";
    application.gets(Pass, drill);
    assert_eq!(rig.on("worker-0", "cat /var/tmp/ended && rm /var/tmp/ended"), "clean");
}

pub(crate) fn a_budget_that_always_blocks_fails_a_drain_but_a_lack_of_room_does_not(rig: &Rig) {
    let terms = json!([{ "matchExpressions": [{ "key": "kubernetes.io/hostname", "operator": "In", "values": ["worker-0"] }] }]);
    let pinned = json!({ "nodeAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": { "nodeSelectorTerms": terms } } });
    let application = Application::placed(rig, "budget", 2, "serve", pinned);
    let drill = "fault.type = 'drain'\ntarget.node-of = 'app=db'\nhold = '1 s'\nprobe = [{ http = 'http://db/' }]";
    let reason = |verdict| application.gets(verdict, drill).judgement.reasons.concat();
    application.kubectl("create poddisruptionbudget strict --selector app=db --min-available 2");
    assert!(reason(Fail).contains("(PodDisruptionBudget strict), although all replicas are ready"));
    application.kubectl("create poddisruptionbudget one --selector app=db --min-available 1");
    let refused = &application.gets(Fail, drill).record.steps[0];
    let took = refused.injected.expect("refused").since(refused.inject.expect("begun"));
    assert!(took < Duration::from_secs(60), "two budgets are a permanent refusal");
    application.kubectl("delete poddisruptionbudget strict");
    assert!(reason(Invalid).contains("not applicable"));
    application.kubectl("delete poddisruptionbudget one");
    application.gets(Pass, drill);
}

pub(crate) fn the_example_runs_in_pytest(rig: &Rig) {
    let programs = std::path::Path::new(PROGRAM).with_file_name("");
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").expect("a PATH"));
    let example = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/pytest");
    let has_pytest = |python: &&str| command(python, &["-c", "import pytest"]).code == 0;
    let python = ["/usr/bin/python3", "python3"].into_iter().find(has_pytest).expect("pytest is installed");
    command_with(python, &["-m", "pytest", example], &[("PATH", path), ("KTCW_CLUSTER", rig.cluster.to_owned())])
        .exits(0)
        .mentions("1 passed");
    assert!(active(rig).is_empty());
}
