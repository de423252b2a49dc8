//! 32 clients in the cluster's network, compared with the last commit that gave them local ports. Both drill the same Redis in turn.

use super::{REDIS_ADDRESS, judged, median, portable_redis_client, two_vms};
use crate::evidence::Remove;
use crate::examples::example;
use crate::rig::{Rig, command, step, timeout_flag};
use ktcw_drill::history::ops::Outcome;
use ktcw_drill::history::writes::Add;
use serde_json::json;
use std::path::Path;

const ROUNDS: usize = 3;
/// Only the control run has a fixed length. The check makes it invalid, so that no other run follows.
const DRILL: &str = "name = 'clients'\nfault.type = 'pause-pod'\ntarget.pod = 'redis-0'\nhold = '10 s'\nrecovery.observe = '3 s'
    client = { command = 'python3 client.py', count = 32 }\nafter_restore = 'python3 clear.py'\ncheck.command = 'exit 2'";

/// Writes per second of cluster time, and the CPU seconds of the program and its clients for each write.
fn measure(program: &str, rig: &Rig, file: &str) -> (f64, f64) {
    // In a PID namespace, `time` also counts the clients that the program has killed without waiting for them.
    let timed = ["--pid", "--fork", "--mount-proc", "bash", "-c", "TIMEFORMAT='%U %S'; time \"$@\"", "bash", program];
    let run = command("unshare", &[&timed[..], &["-c", rig.cluster, "--format=json", "drill", "run", file, "--seed=1"]].concat())
        .exits(4);
    let cpu_s: f64 = run.err.split_whitespace().rev().take(2).map(|seconds| seconds.parse::<f64>().expect("a time")).sum();
    // The reports of the two programs have different formats, so read only the writes.
    let adds: Vec<Add> = serde_json::from_value(run.json()["record"]["application"]["writes"]["adds"].take()).expect("writes");
    let acknowledged = adds.iter().filter(|add| add.outcome == Outcome::Ok).count() as f64;
    let length = adds.last().expect("a write").sent.since(adds[0].sent);
    let rate = acknowledged / length.as_secs_f64();
    step(&format!("{program}: {rate:.0} writes a second, {cpu_s:.1} s of CPU time"));
    (rate, cpu_s / acknowledged)
}

#[test]
fn the_clusters_network_costs_no_more_than_local_ports() {
    let old_program = std::env::var("KTCW_LOCAL_PORTS_PROGRAM").expect("started by setup/e2e.sh");
    let (rig, directory) = (&Rig::native("bench"), tempfile::tempdir().expect("a directory"));
    let _guard = Remove(rig);
    let of_redis = |name| Path::new(&example("redis/everysec")).with_file_name(name).display().to_string();
    rig.up(&two_vms()).exits(0);
    rig.run(&["image", "load", &of_redis("image.tar")]).exits(0);
    rig.kubectl(&format!("apply -f {} -f {}", of_redis("everysec.yaml"), of_redis("redis.yaml")));
    rig.kubectl(&format!("rollout status statefulset/redis {}", timeout_flag(180)));

    let client = portable_redis_client();
    let clear = format!(
        "import os, socket\nredis = socket.create_connection({REDIS_ADDRESS})\nredis.sendall(b'DEL values\\r\\n')\nredis.recv(9)"
    );
    for (name, text) in [("client.py", client.as_str()), ("clear.py", &clear), ("drill.toml", DRILL)] {
        std::fs::write(directory.path().join(name), text).expect("written");
    }
    let file = directory.path().join("drill.toml").display().to_string();
    let rounds = [(); ROUNDS].map(|()| [&old_program, env!("CARGO_BIN_EXE_ktcw-vm")].map(|program| measure(program, rig, &file)));
    judged(
        "clients",
        json!({ "rounds": rounds }),
        &[
            ("the old rate of writes / the new one", median(&rounds.map(|[old, new]| old.0 / new.0)), 1.0, ""),
            ("CPU time for a write / the old one", median(&rounds.map(|[old, new]| new.1 / old.1)), 1.0, ""),
        ],
    );
}
