//! Pod specifications from production, loaded images, settings, and the network of a fork.

use crate::support::deployments::{Deployed, busybox};
use crate::support::rig::{BridgeNetfilter, ROOT, Rig, command, mode};
use ktcw_runner::Mode;
use serde_json::{Value, json};

pub(crate) fn a_pod_gets_apparmor_zones_and_a_modern_processor_but_no_shared_claim(rig: &Rig) {
    let zones = json!([{ "maxSkew": 1, "topologyKey": "topology.kubernetes.io/zone", "whenUnsatisfiable": "DoNotSchedule", "labelSelector": { "matchLabels": { "app": "strict" } } }]);
    let mut spec = json!({ "containers": [busybox("exec sleep 9999")], "topologySpreadConstraints": zones });
    // The test kernel has no AppArmor.
    let has_apparmor = mode() != Mode::KvmTestKernel;
    if has_apparmor {
        spec["securityContext"] = json!({ "appArmorProfile": { "type": "RuntimeDefault" } });
    }
    let pods = Deployed::new(rig, "strict", 2, spec);
    assert!(matches!(&pods.pods()[..], [a, b] if a["spec"]["nodeName"] != b["spec"]["nodeName"]));
    assert_eq!(rig.kubectl("exec deployment/strict -- cat /proc/1/attr/current").contains("(enforce)"), has_apparmor);

    let flags = rig.on("worker-0", "grep -m 1 ^flags /proc/cpuinfo");
    let has = |flag: &str| flags.split_whitespace().any(|own| own == flag);
    assert!(["avx", "avx2", "bmi1", "bmi2", "f16c", "fma", "abm", "movbe"].into_iter().all(has), "{flags}");
    assert!(rig.dilation() == 1 || !has("erms"));

    let claim = |mode: &str| {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let spec = json!({ "accessModes": [mode], "resources": { "requests": { "storage": "1Mi" } } });
        let claim =
            json!({ "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": { "name": "shared" }, "spec": spec });
        std::fs::write(&file, claim.to_string()).expect("written");
        rig.run(&["kubectl", "create", "--dry-run=server", "--validate=false", "-f", &file.path().to_string_lossy()])
    };
    claim("ReadWriteMany").exits(1).mentions("Use ReadWriteOnce");
    claim("ReadWriteOnce").exits(0);
}

pub(crate) fn a_loaded_image_is_used_until_a_setting_says_otherwise_and_labels_reach_existing_nodes(rig: &Rig) {
    let archive = |example: &str| format!("{}/examples/{example}/image.tar", ROOT);
    rig.run(&["image", "load", &archive("redis"), &archive("nats")]).exits(0).mentions("imagePullPolicy: Always");
    let always = |name: &str, image: &str| json!({ "name": name, "image": image, "imagePullPolicy": "Always" });
    let mut version = always("version", "docker.io/example/nats:1");
    version["args"] = json!(["--version"]);
    let running = Deployed::new(
        rig,
        "always",
        1,
        json!({ "initContainers": [version], "containers": [always("redis", "example/redis:1")] }),
    );
    let annotations = running.pods()[0]["metadata"]["annotations"].clone();
    assert!(
        ["version", "redis"].iter().all(|name| annotations[format!("loaded-image.ktcw-vm/{name}")].is_string()),
        "{annotations}"
    );
    drop(running);

    let is_changed = |image: &str| {
        let pod = rig.kubectl(&format!("run test --image={image} --image-pull-policy=Always --dry-run=server -o json"));
        let pod: Value = serde_json::from_str(&pod).expect("JSON");
        let has_annotation = pod["metadata"]["annotations"].is_object();
        assert_eq!(pod["spec"]["containers"][0]["imagePullPolicy"] != "Always", has_annotation, "{pod}");
        has_annotation
    };
    assert!(is_changed("example/redis:1") && !is_changed("example/redis:2"));
    rig.run(&["image", "unload", "example/nats:1"]).exits(0);
    rig.configure("keep-pull-policy = true\nkubelet.args.node-labels = 'example.org/rack=a'").exits(0);
    assert!(!is_changed("example/redis:1"));
    assert_eq!(rig.kubectl("get nodes -l example.org/rack=a -o name").lines().count(), 2);
    rig.configure("kubelet.args.cpu-manager-policy = 'static'").exits(2).mentions("cannot change");
    rig.configure("keep-pull-policy = false").exits(0);
    assert!(is_changed("example/redis:1") && !is_changed("example/nats:1"));
    rig.run(&["image", "unload", "example/redis:1"]).exits(0);
}

pub(crate) fn a_fork_reaches_its_pods_behind_bridge_netfilter_and_verify_would_notice_otherwise(rig: &Rig) {
    let fork = Rig::native("apps-fork");
    let filter = BridgeNetfilter::enable();
    rig.run(&["snapshot", "save", "forked"]).exits(0);
    rig.run(&["pause"]).exits(0);
    rig.run(&["fork", "forked", "--as", fork.cluster, "--no-ksm"]).exits(0);
    fork.on("worker-0", "nft add table ip test; nft add chain ip test in '{ type filter hook forward priority 0; }'");
    let controller = fork.plan()["nodes"][0]["ip"].as_str().expect("an address").to_owned();
    fork.on("worker-0", &format!("nft add rule ip test in ip saddr {controller} tcp dport 8080 drop"));
    assert_eq!(fork.not_passing().1, ["pods.from-apiserver worker-0 fail"]);
    fork.run(&["down", "--yes"]).exits(0);
    drop(filter);
    assert!(!command("nft", &["list", "tables"]).exits(0).out.contains("ktcw_fork"));
    rig.run(&["resume"]).exits(0);
    rig.run(&["snapshot", "delete", "forked", "--yes"]).exits(0);
}
