//! Compares the program with that of another commit: `make compare COMMIT=…`. Each measurement gets a new cluster of 1 + 1.

use super::judged;
use crate::support::rig::{Finished, PROGRAM, ROOT, Rig, built_by, command, eventually, keep, step};
use serde_json::{Value, json};
use std::path::Path;
use std::time::Duration;
use tempfile::TempDir;

/// The targets are relative to this commit, which did a control run before each drill. Against another one, nothing may get slower.
const REFERENCE_COMMIT: &str = "d5b9d676";
/// The ratio that still counts as equally fast, because the boot of a node varies by this much.
const NO_SLOWER: f64 = 1.2;

/// The faults that sweeps have had since [`REFERENCE_COMMIT`], so that both programs run the same rows.
const COMMON_FAULTS: &str = "crash,kill-pod,power-off,partition-peers,pause-pod,force-delete-pod,fail-disk,fill-disk,isolate,\
    delete-pod,drain,reboot,partition-in,partition-out,partition-groups,partition-api,delay,loss,stall-disk,slow-disk,skew-clock,\
    clock-back";

fn other_commit() -> String {
    std::env::var("KTCW_BASELINE").expect("the need of this test has checked it")
}

/// One of the two programs, with a new cluster and an empty directory.
struct Candidate<'a> {
    program: &'a str,
    rig: Rig,
    directory: TempDir,
    up_s: f64,
}

impl<'a> Candidate<'a> {
    fn create(program: &'a str) -> Candidate<'a> {
        let directory = tempfile::tempdir().expect("a directory");
        let mut candidate = Candidate { program, rig: Rig::native("bench"), directory, up_s: 0.0 };
        // The aftermath of earlier work would raise the time dilation.
        command("sync", &[]).exits(0);
        let accel = candidate.rig.accel().iter().map(String::as_str).collect();
        let up = candidate.run(&[vec!["up", "--no-golden", "--etcd", "1", "--workers", "1"], accel].concat()).exits(0);
        step(&format!("{program} chose a time dilation of {}", candidate.rig.dilation()));
        candidate.up_s = up.took.as_secs_f64();
        candidate
    }

    fn run(&self, words: &[&str]) -> Finished {
        command(self.program, &[&["-c", self.rig.cluster, "--yes"], words].concat())
    }

    fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    /// Runs the first two commands of the README with this manifest of the Redis example. Returns their seconds.
    fn generate_and_try(&self, flushing: &str) -> f64 {
        let file = self.path("db.toml");
        let inputs = [("--manifest", flushing), ("--manifest", "redis.yaml"), ("--image", "image.tar")]
            .map(|(option, name)| format!("{option}={ROOT}/examples/redis/{name}"));
        let generated = self.run(&["drill", "new", &file, "--url", "redis://redis", &inputs[0], &inputs[1], &inputs[2]]).exits(0);
        let tried = self.run(&["drill", "try", &file]).exits(0);
        (generated.took + tried.took).as_secs_f64()
    }

    fn delete(self) {
        self.run(&["down"]).exits(0);
    }
}

/// One measurement of both programs, in seconds.
struct Pair {
    what: String,
    other: f64,
    own: f64,
    /// The highest acceptable ratio against [`REFERENCE_COMMIT`].
    target: f64,
}

/// Prints and saves the measurements. Fails if one has missed its target.
fn judge(name: &str, pairs: &[Pair]) {
    let commit = other_commit();
    let mut table = String::new();
    let mut figures = Vec::new();
    for Pair { what, other, own, target } in pairs {
        table += &format!("{what}: {own:.0} s against {other:.0} s at {commit}\n");
        let target = if commit.starts_with(REFERENCE_COMMIT) { *target } else { NO_SLOWER };
        figures.push((what.as_str(), own / other, target, ""));
    }
    step(&table);
    keep(&format!("{name}.txt"), &table);
    judged(name, json!({ "commit": commit, "table": table }), &figures);
}

/// The seconds of `up`, and those of the README's three commands.
struct FirstVerdict {
    up_s: f64,
    commands_s: f64,
}

fn first_verdict(program: &str, flushing: &str, exit_code: i32) -> FirstVerdict {
    let candidate = Candidate::create(program);
    let preparation_s = candidate.generate_and_try(flushing);
    let run = candidate.run(&["drill", "run", &candidate.path("db.toml")]).exits(exit_code);
    step(&format!("{preparation_s:.0} s until the run, and {:.0} s for it:\n{}", run.took.as_secs_f64(), run.out));
    let measured = FirstVerdict { up_s: candidate.up_s, commands_s: preparation_s + run.took.as_secs_f64() };
    candidate.delete();
    measured
}

pub(crate) fn up_and_the_first_verdict_beside_another_commit() {
    let other_program = built_by("setup/baseline.sh", &other_commit());
    let mut pairs = Vec::new();
    let mut up = Pair { what: "up, twice".to_owned(), other: 0.0, own: 0.0, target: NO_SLOWER };
    for (flushing, exit_code, target) in [("always.yaml", 0, 0.7), ("everysec.yaml", 3, 0.8)] {
        let other = first_verdict(&other_program, flushing, exit_code);
        let own = first_verdict(PROGRAM, flushing, exit_code);
        up.other += other.up_s;
        up.own += own.up_s;
        pairs.push(Pair {
            what: format!("three commands with {flushing}"),
            other: other.commands_s,
            own: own.commands_s,
            target,
        });
    }
    pairs.push(up);
    judge("first-verdict", &pairs);
}

/// For each run with a fault, the cluster seconds from the start of that fault to the end of the observation.
fn seconds_under_test(reports: &Path) -> Vec<f64> {
    let mut all = Vec::new();
    for entry in std::fs::read_dir(reports).expect("reports").flatten() {
        if entry.path().extension().is_none_or(|extension| extension != "json") {
            continue;
        }
        // The other program may have another format of reports, so this reads only two numbers.
        let report: Value = serde_json::from_slice(&std::fs::read(entry.path()).expect("readable")).expect("JSON");
        let marks = &report["record"]["marks"];
        if let (Some(inject_us), Some(end_us)) = (marks["inject"].as_f64(), marks["end"].as_f64()) {
            all.push((end_us - inject_us) / 1e6);
        }
    }
    all
}

/// How many runs a sweep has done, and the real seconds that it has spent outside their faults, recoveries and observations.
struct SweepOverhead {
    runs: usize,
    seconds: f64,
}

fn sweep_overhead(program: &str) -> SweepOverhead {
    let candidate = Candidate::create(program);
    candidate.generate_and_try("always.yaml");
    let file = candidate.path("db.toml");
    let sweep =
        candidate.run(&["drill", "sweep", &file, "--faults", COMMON_FAULTS, "--budget=24h", "--out", &candidate.path("out")]);
    step(&sweep.out);
    let under_test = seconds_under_test(&candidate.rig.dir().join("reports"));
    let under_test_s = under_test.iter().sum::<f64>() * candidate.rig.dilation() as f64;
    let whole_s = sweep.took.as_secs_f64();
    step(&format!("{} runs in {whole_s:.0} s, of which {under_test_s:.0} s were under test", under_test.len()));
    sweep.exits(0);
    candidate.delete();
    SweepOverhead { runs: under_test.len(), seconds: whole_s - under_test_s }
}

pub(crate) fn the_overhead_of_a_sweep_beside_another_commit() {
    let own = sweep_overhead(PROGRAM);
    let other = sweep_overhead(&built_by("setup/baseline.sh", &other_commit()));
    assert_eq!(own.runs, other.runs, "the sweeps must have the same rows");
    judge(
        "sweep-overhead",
        &[Pair { what: "overhead of a sweep".to_owned(), other: other.seconds, own: own.seconds, target: 0.6 }],
    );
}

/// The seconds from a solved lab to the alert of the same lab, with these commands.
fn time_to_the_next_alert(program: &str, commands: &[&[&str]]) -> f64 {
    let candidate = Candidate::create(program);
    candidate.run(&["lab", "start", NEXT_LAB]).exits(0);
    let solution = candidate.run(&["lab", "solution", "--commands"]).exits(0).out;
    command("bash", &["-ec", &format!("ktcw-vm() {{ {program} \"$@\"; }}\n{solution}")]).exits(0);
    eventually("the lab is solved", Duration::from_secs(300), || candidate.run(&["lab", "check"]).code == 0);
    let seconds = commands.iter().map(|words| candidate.run(words).exits(0).took.as_secs_f64()).sum();
    candidate.delete();
    seconds
}

const NEXT_LAB: &str = "scheduler-kubeconfig";

/// The other commit runs the two commands that `lab next` replaces, so the target holds against any commit.
pub(crate) fn the_next_alert_beside_another_commit() {
    let other_program = built_by("setup/baseline.sh", &other_commit());
    let other = time_to_the_next_alert(&other_program, &[&["lab", "reset"], &["lab", "start", NEXT_LAB]]);
    let own = time_to_the_next_alert(PROGRAM, &[&["lab", "next", NEXT_LAB]]);
    let measured = json!({ "commit": other_commit(), "own_s": own, "other_s": other });
    judged("next-alert", measured, &[("lab next / lab reset and lab start", own / other, 0.5, "")]);
}
