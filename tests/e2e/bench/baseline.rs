//! Compares the program with that of another commit: `make compare COMMIT=…`. Each gets a cluster with its own defaults.

use crate::support::rig::{PROGRAM, ROOT, Rig, built_by, command, keep, step};
use std::path::Path;

/// Seconds for `up`, and for the first verdict on Redis. `redis`: the directory with the program's own version of that example.
fn measure(program: &str, redis: &Path) -> [f64; 2] {
    let rig = Rig::native("bench");
    let run = |words: &[&str]| command(program, &[&["-c", rig.cluster, "--yes"], words].concat());
    let accel = rig.accel().iter().map(String::as_str).collect();
    // The aftermath of earlier work would raise the time dilation.
    command("sync", &[]).exits(0);
    let up = run(&[vec!["up", "--no-golden", "--etcd", "1", "--workers", "1"], accel].concat()).exits(0);
    let drill = run(&["drill", "run", &redis.join("always.toml").to_string_lossy()]).exits(0);
    step(&format!("{program} chose a time dilation of {}", rig.dilation()));
    run(&["down"]).exits(0);
    [up.took, drill.took].map(|time| time.as_secs_f64())
}

pub(crate) fn up_and_the_first_verdict_beside_another_commit() {
    let commit = std::env::var("KTCW_BASELINE").expect("the need of this test has checked it");
    let directory = tempfile::tempdir().expect("a directory");
    let extract = r#"cd "$1"; git -C "$0" archive "$2" | tar --extract; ln -s "$0/examples/redis/image.tar" examples/redis"#;
    command("sh", &["-ec", extract, ROOT, &directory.path().to_string_lossy(), &commit]).exits(0);
    let other = measure(&built_by("setup/baseline.sh", &commit), &directory.path().join("examples/redis"));
    let own = measure(PROGRAM, &Path::new(ROOT).join("examples/redis"));
    let row = |(index, what): (usize, &str)| {
        format!(
            "{what}: {:.0} s against {:.0} s at {commit}, a ratio of {:.2}\n",
            own[index],
            other[index],
            own[index] / other[index]
        )
    };
    let table: String = ["up", "first verdict"].into_iter().enumerate().map(row).collect();
    step(&table);
    keep("compare.txt", &table);
}
