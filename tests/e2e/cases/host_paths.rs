//! Data that a pod keeps in a directory of its node.

use crate::support::deployments::{Deployed, busybox};
use crate::support::rig::{Finished, Rig, step};
use ktcw_engine::Reason;
use serde_json::json;

fn mounting<'a>(rig: &'a Rig, name: &'a str, path: &str) -> Deployed<'a> {
    let mut container = busybox("exec sleep 9999");
    container["volumeMounts"] = json!([{ "name": "host", "mountPath": "/host" }]);
    let volume = json!({ "name": "host", "hostPath": { "path": path, "type": "DirectoryOrCreate" } });
    Deployed::new(rig, name, 1, json!({ "containers": [container], "volumes": [volume] }))
}

fn export(rig: &Rig) -> Finished {
    let directory = tempfile::tempdir().expect("a directory");
    let [backup, passphrase] = ["backup", "passphrase"].map(|name| directory.path().join(name).display().to_string());
    std::fs::write(&passphrase, "a long passphrase").expect("written");
    rig.run(&["snapshot", "export", &backup, "--passphrase-file", &passphrase]).exits(0)
}

fn is_named(rig: &Rig) {
    let refused = rig.refuses(&["node", "remove", "worker-0", "--yes"], Reason::WouldLoseData).exits(1);
    for named in [refused, export(rig)] {
        assert!(!named.err.contains("/var/log"), "{}", named.err);
        named.mentions("/srv/database");
    }
}

pub(crate) fn data_is_named_before_it_is_lost_and_logs_are_not(rig: &Rig) {
    let _collector = mounting(rig, "collector", "/var/log");
    let _database = mounting(rig, "database", "/srv/database");
    rig.on("worker-0", "echo mine >/srv/database/rows");
    is_named(rig);

    step("the data stays when its pod goes");
    rig.kubectl("scale deployment database --replicas=0");
    rig.kubectl("delete pods -l app=database");
    is_named(rig);

    rig.on("worker-0", "rm /srv/database/rows");
    let exported = export(rig);
    assert!(!exported.err.contains("warning"), "{}", exported.err);
}
