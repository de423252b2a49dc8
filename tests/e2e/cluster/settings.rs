//! An invalid setting changes nothing on a running cluster. `full::settings` applies valid ones.

use super::{Cluster, ready};
use crate::rig::Finished;
use ktcw_engine::Reason;
use std::path::Path;

/// Runs `up` with a config file in the directory `place`.
pub(crate) fn up(cluster: &Cluster, place: &Path, config: &str) -> Finished {
    let file = place.join("cluster.toml");
    std::fs::write(&file, config).expect("written");
    cluster.run_json(&["up", "--no-golden", "--config", &file.display().to_string()])
}

#[test]
fn invalid_settings_change_nothing() {
    let cluster = ready();
    let directory = tempfile::tempdir().expect("a directory");
    let plan = cluster.plan();
    for (config, reason, data) in [
        ("[apiserver.args]\naudit-logpath = \"-\"", Reason::InvalidSettings, "unknown flag: --audit-logpath"),
        ("[kubelet.args]\nmax-pods = \"many\"", Reason::InvalidSettings, "max-pods"),
        ("[registries.\"docker.io\"]\nmirrors = [\"http://127.0.0.1:9\"]", Reason::Unreachable, "http://127.0.0.1:9"),
        ("[registries.\"127.0.0.1:9\"]", Reason::Unreachable, "https://127.0.0.1:9"),
    ] {
        up(&cluster, directory.path(), config).exits(2).fails_with(reason).mentions(data);
        assert!(cluster.plan() == plan, "{config} has changed the plan");
    }
    cluster.unchanged();
}
