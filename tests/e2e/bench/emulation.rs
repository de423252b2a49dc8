//! A cluster without KVM, compared with the last commit that had no time dilation.

use super::{SIZE, judged, qemu_processes, usage};
use crate::evidence::Remove;
use crate::rig::{JSON, Rig, command, step};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const MINUTE: Duration = Duration::from_secs(60);

#[test]
fn a_cold_up_and_an_idle_cluster() {
    let old_program = std::env::var("KTCW_UNDILATED_PROGRAM").expect("started by setup/e2e.sh");
    let rig = Rig::emulated("bench");
    let _guard = Remove(&rig);
    remove_memory_images(&old_program);
    let old_ready_s = until_workers_are_ready(&old_program, &rig).as_secs_f64();
    step(&format!("without dilation, the workers were Ready after {old_ready_s:.0} s"));
    command(&old_program, &["down", "--yes", "-c", rig.cluster]).exits(0);

    remove_memory_images("ktcw-vm");
    let up_s = rig.up_with_golden(&SIZE).exits(0).took.as_secs_f64();
    // The load is defined as that of the second and third minute.
    std::thread::sleep(MINUTE);
    let cpu_s = || qemu_processes("bench-", 5).into_iter().map(|pid| usage(pid).expect("it runs").0).sum::<f64>();
    let before = cpu_s();
    std::thread::sleep(MINUTE * 2);
    let idle_cores = (cpu_s() - before) / (MINUTE * 2).as_secs_f64();
    judged(
        "emulation",
        json!({ "old_ready_s": old_ready_s, "up_s": up_s, "time_dilation": rig.dilation() }),
        &[("verified up / undilated until Ready", up_s / old_ready_s, 1.0, ""), ("idle 3 + 2", idle_cores, 0.25, " cores")],
    );
}

/// A cold `up` includes their capture.
fn remove_memory_images(program: &str) {
    for image in command(program, &["image", "list", "--format", "json"]).exits(0).json().as_array().expect("a list") {
        let _ = std::fs::remove_dir_all(format!("{}/{}", image["dir"].as_str().expect("a directory"), ktcw_image::MEMORY_IMAGES));
    }
}

/// Ends that `up` early, because on a small host it would never finish. Its own timeouts limit the wait.
fn until_workers_are_ready(program: &str, rig: &Rig) -> Duration {
    let begin = Instant::now();
    let mut up = Command::new(program);
    up.args(["up", "-c", rig.cluster]).args(SIZE).args(JSON).args(rig.accel()).stdin(Stdio::null()).stdout(Stdio::piped());
    let mut child = up.spawn().expect("the program starts");
    let lines = BufReader::new(child.stdout.take().expect("piped")).lines().map_while(Result::ok);
    let events = lines.filter_map(|line| serde_json::from_str::<Value>(&line).ok());
    let is_ready = |event: &Value| {
        event["event"] == "step-finished" && event["step"].as_str().is_some_and(|step| step.starts_with("ready "))
    };
    let (ready, took) = (events.filter(is_ready).take(2).count(), begin.elapsed());
    child.kill().expect("kill it");
    child.wait().expect("it ends");
    assert_eq!(ready, 2, "the old program gave up after {took:?}");
    took
}
