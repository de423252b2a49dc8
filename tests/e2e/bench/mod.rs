//! The main benchmark. One run on one host measures `up`, the program's own CPU and memory usage, `plan`, `verify`, and the host
//! memory that the VMs use after ten minutes. The results are saved as JSON in `target/bench`. A missed target fails the
//! benchmark, but only after everything has been measured.

mod bare_qemu;
pub(crate) mod baseline;
pub(crate) mod crashes;
pub(crate) mod emulation;
pub(crate) mod from_memory;
pub(crate) mod hosts;
pub(crate) mod page;
pub(crate) mod soak;
pub(crate) mod upgrade;
pub(crate) mod workloads;

use crate::support::rig::{PROGRAM, Rig, mode, program, step, target};
use serde_json::{Value, json};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// How often `up` is measured.
const ROUNDS: usize = 3;
/// The timeout for `up`, twenty times its target.
const UP_TIMEOUT: Duration = Duration::from_secs(1200);
pub(crate) const SIZE: [&str; 4] = ["--etcd", "3", "--workers", "2"];

pub(crate) fn up_plan_and_verify_meet_their_targets() {
    let rig = Rig::native("bench");
    let mut plan = Vec::new();
    let mut rounds = Vec::new();
    for round in 1..=ROUNDS {
        // Time `plan` while no VMs compete for the CPUs. Spreading the samples over the rounds evens out the host's load.
        plan.extend((0..9).map(|_| big_plan_ms()));
        let up = measured_up(&rig, UP_TIMEOUT);
        step(&format!(
            "round {round}: up {:.1} s with {:.2} s of processor time (Ready {:.1} s, DNS answers {:.1} s)",
            up.whole_s, up.cpu_s, up.ready_s, up.served_s
        ));
        rounds.push(json!({
            "up_s": up.whole_s, "ready_s": up.ready_s, "served_s": up.served_s,
            "cpu_share_of_wall": up.cpu_s / up.whole_s, "peak_rss_mb": up.peak_mb, "timings": up.timings, "stages": up.stages,
        }));
        rig.run(&["down", "--yes"]).exits(0);
    }
    let up = measured_up(&rig, UP_TIMEOUT);
    let began = Instant::now();
    step("waiting ten minutes to measure the VMs' memory, then verify and a restore …");
    // The measurement is defined at ten minutes, so there is no condition to wait for.
    std::thread::sleep(Duration::from_secs(600).saturating_sub(began.elapsed()));
    let resident = resident_gib();
    let verify: Vec<f64> = (0..5).map(|_| rig.run(&["verify", "--no-workload"]).exits(0).took.as_secs_f64()).collect();
    let with_workload = rig.run(&["verify"]).exits(0).took.as_secs_f64();

    let back = back_from_memory(&rig, &SIZE);
    let of = |key: &str| median(&rounds.iter().filter_map(|round| round[key].as_f64()).collect::<Vec<_>>());
    let figures = [
        ("3 + 2 Ready", of("ready_s"), 60.0, " s"),
        ("own CPU time of wall time", of("cpu_share_of_wall") * 100.0, 3.0, " %"),
        ("own peak resident", of("peak_rss_mb"), 100.0, " MB"),
        ("plan of 7 + 50 nodes", median(&plan), 50.0, " ms"),
        ("verify --no-workload of a healthy 3 + 2", median(&verify), 3.0, " s"),
        ("five VMs resident after ten minutes", resident, 5.0, " GiB"),
        ("up from the golden snapshot / cold up", back / of("up_s"), 0.2, ""),
    ];
    rig.run(&["down", "--yes"]).exits(0);
    let measured = json!({
        "rounds": rounds, "last_up_s": up.whole_s, "verify_s": verify, "verify_with_workload_s": with_workload,
        "plan_ms": plan, "resident_gib": resident,
        "golden_up_s": back,
    });
    judged("main-job", measured, &figures);
}

/// Seconds that `up` takes after `down --keep-golden`, including `verify`.
pub(crate) fn back_from_memory(rig: &Rig, size: &[&str]) -> f64 {
    rig.run(&["snapshot", "save", "golden"]).exits(0);
    rig.run(&["down", "--yes", "--keep-golden"]).exits(0);
    rig.up_from_golden(size).took.as_secs_f64()
}

/// Saves the report as JSON and prints which targets were met. A missed target fails the test.
pub(crate) fn judged(name: &str, mut report: Value, figures: &[(&str, f64, f64, &str)]) {
    let rows = figures
        .iter()
        .map(|(what, value, target, unit)| json!({"what": what, "value": value, "target": target, "unit": unit.trim()}));
    report["figures"] = rows.collect();
    report["mode"] = mode().name().into();
    let kept = target().join("bench");
    std::fs::create_dir_all(&kept).expect("a directory");
    let file = kept.join(format!("{name}-{}.json", std::process::id()));
    std::fs::write(&file, serde_json::to_string_pretty(&report).expect("JSON")).expect("kept");
    step(&format!("kept in {}", file.display()));
    let mut missed = Vec::new();
    for (what, value, target, unit) in figures {
        // A figure without any measurement is NaN, which misses its target.
        let is_met = value <= target;
        let word = if is_met { "met" } else { "MISSED" };
        step(&format!("{what:<44} {value:>8.2}{unit:<4}  target {target:.2}{unit}: {word}"));
        if !is_met {
            missed.push(what);
        }
    }
    assert!(missed.is_empty(), "targets missed: {missed:?}");
}

pub(crate) struct Up {
    pub whole_s: f64,
    /// Until both workers are Ready, which is how the prototype was timed.
    pub ready_s: f64,
    /// Until pods run on both and DNS answers.
    served_s: f64,
    /// From the first VM's start until SSH answers on the last.
    ssh_s: f64,
    cpu_s: f64,
    peak_mb: f64,
    pub timings: Value,
    pub stages: Value,
}

/// `up --format json --timings`, with the program's own CPU time and memory as the kernel counts them.
pub(crate) fn measured_up(rig: &Rig, timeout: Duration) -> Up {
    let mut words = ["up", "-c", rig.cluster, "--format", "json", "--timings", "--no-golden"].map(str::to_owned).to_vec();
    words.extend(SIZE.iter().map(|&word| word.to_owned()));
    words.extend(rig.accel().iter().cloned());
    let out = tempfile::NamedTempFile::new().expect("a file");
    let begin = Instant::now();
    let mut child = Command::new(PROGRAM)
        .args(&words)
        .stdin(Stdio::null())
        .stdout(out.reopen().expect("the file"))
        .spawn()
        .expect("the program starts");
    let mut cpu_s = 0.0;
    let mut peak_mb = 0.0;
    let status = loop {
        if let Some(status) = child.try_wait().expect("a child") {
            break status;
        }
        (cpu_s, peak_mb) = usage(child.id()).unwrap_or((cpu_s, peak_mb));
        assert!(begin.elapsed() < timeout, "up has not ended after {} s", timeout.as_secs());
        std::thread::sleep(Duration::from_millis(50));
    };
    let whole_s = begin.elapsed().as_secs_f64();
    let text = std::fs::read_to_string(out.path()).expect("its output");
    assert!(status.success(), "up ended with {status}:\n{text}");
    let summary: Value = serde_json::from_str(text.lines().last().expect("a summary")).expect("JSON");
    let timings = summary["timings"].clone();
    let rows = timings.as_array().expect("timings");
    let named = |verb: &str| -> Vec<(f64, f64)> {
        let of = rows.iter().filter(|row| row["step"].as_str().is_some_and(|step| step.starts_with(verb)));
        of.map(|row| (seconds(&row["began"]), seconds(&row["began"]) + seconds(&row["took"]))).collect()
    };
    let started = [named("load memory image "), named("start ")].concat().iter().map(|row| row.0).fold(f64::INFINITY, f64::min);
    let last = |verb: &str| named(verb).iter().map(|row| row.1).fold(0.0, f64::max);
    // The last step waits for pods and DNS.
    let answered = last("ssh ");
    let ready_s = last("ready ");
    let served_s = last("");
    assert!(named("ssh ").len() == 5 && answered > started && named("ready ").len() == 2, "{timings}");
    let stages = summary["stages"].clone();
    Up { whole_s, ready_s, served_s, ssh_s: answered - started, cpu_s, peak_mb, timings, stages }
}

/// Converts a duration from `--timings` to seconds.
pub(crate) fn seconds(value: &Value) -> f64 {
    value["secs"].as_f64().expect("secs") + value["nanos"].as_f64().expect("nanos") / 1e9
}

/// CPU seconds and peak resident megabytes of a process; `None` when it has ended.
fn usage(pid: u32) -> Option<(f64, f64)> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let after = stat.rsplit_once(") ")?.1;
    let ticks: f64 = after.split(' ').skip(11).take(2).filter_map(|field| field.parse::<f64>().ok()).sum();
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?.split_whitespace().next()?.parse::<f64>().ok()?;
    // USER_HZ is 100 on every Linux that runs this.
    Some((ticks / 100.0, peak / 1000.0))
}

fn big_plan_ms() -> f64 {
    let nowhere = std::env::temp_dir().join("ktcw-no-state").display().to_string();
    let words =
        ["plan", "-c", "big", "--state-dir", &nowhere, "--etcd", "7", "--workers", "50", "--accel", "kvm", "--format", "json"];
    program(&words).exits(0).took.as_secs_f64() * 1000.0
}

/// Resident memory of the five QEMU processes.
fn resident_gib() -> f64 {
    qemu_memory_gib("bench-", &["Rss:"], 5)
}

/// The process IDs of the `count` VMs whose names start with `prefix`.
fn qemu_processes(prefix: &str, count: usize) -> Vec<u32> {
    let all = std::fs::read_dir("/proc").expect("/proc").flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let vms: Vec<u32> = all
        .filter(|pid| read_proc(*pid, "comm").starts_with("qemu-system"))
        .filter(|pid| read_proc(*pid, "cmdline").contains(&format!("guest={prefix}")))
        .collect();
    assert_eq!(vms.len(), count, "VMs named {prefix}…");
    vms
}

fn read_proc(pid: u32, file: &str) -> String {
    std::fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default()
}

/// The sum of these fields of `smaps_rollup` for the `count` VMs whose names start with `prefix`.
fn qemu_memory_gib(prefix: &str, fields: &[&str], count: usize) -> f64 {
    let vms: Vec<String> = qemu_processes(prefix, count).into_iter().map(|pid| read_proc(pid, "smaps_rollup")).collect();
    let kib = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [field, kib, "kB"] if fields.contains(&field) => kib.parse().expect("a number"),
        _ => 0.0,
    };
    vms.concat().lines().map(kib).sum::<f64>() / f64::from(1 << 20)
}

pub(crate) fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted.get(sorted.len() / 2).copied().unwrap_or(f64::NAN)
}
