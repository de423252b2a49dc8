//! A search and the boot of a worker, compared with the last commit that had only sweeps. Both figures come from the same runs.

use super::{judged, median, portable_redis_client, two_vms};
use crate::evidence::Remove;
use crate::examples::{copy_example, search};
use crate::rig::{Rig, command, step};
use ktcw_fault::model::time_bounds::{Bound, Timing};
use serde::Serialize;
use serde_json::{Value, json};
use std::path::Path;
use std::time::SystemTime;

/// How many runs of each fault are timed. The first three schedules of seed 1 hold a power cut as briefly as the sweep does.
const RUNS: usize = 3;

/// One of the two programs, with Redis on a cluster of its own.
struct Contestant<'a> {
    program: &'a str,
    rig: &'a Rig,
    directory: &'a Path,
}

/// The runs of one fault.
#[derive(Debug, Serialize)]
struct Series {
    /// Real time from the end of the control run to the end of the last run, with all restores.
    seconds: f64,
    /// For each run, how long Redis did not answer through its Service, in cluster time.
    outages_s: Vec<f64>,
}

impl Contestant<'_> {
    #[track_caller]
    fn run(&self, words: &[&str]) {
        let (verb, rest) = words.split_first().expect("a verb");
        command(self.program, &[&[*verb, "-c", self.rig.cluster, "--yes"], rest].concat()).exits(0);
    }

    fn path(&self, name: &str) -> String {
        self.directory.join(name).display().to_string()
    }

    fn up(&self) {
        let accel: Vec<&str> = self.rig.accel().iter().map(String::as_str).collect();
        self.run(&[vec!["up", "--no-golden"], two_vms(), accel].concat());
    }

    fn sweep(&self, fault: &str) {
        let (file, out, runs) = (self.path("sweep.toml"), self.path(fault), RUNS.to_string());
        std::fs::write(self.path("client.py"), portable_redis_client()).expect("written");
        copy_example("redis/always", Path::new(&file), |drill| drill.replace("client.py", &self.path("client.py")));
        self.run(&["drill", "sweep", &file, "--faults", fault, "--out", &out, "--budget", "24h", "--runs", &runs]);
    }

    /// Each schedule has this fault once.
    fn search(&self, fault: &str) {
        let (file, out) = (self.path("single.toml"), self.path(&format!("search-{fault}")));
        copy_example("redis/always", Path::new(&file), |drill| format!("search.at_most.{fault} = 1\n{drill}"));
        let (summary, code) = search(self.rig, &file, Path::new(&out), &["--faults", fault], RUNS);
        assert_eq!(code, 0, "{summary}");
    }

    /// Reads the reports of the last control run and the `RUNS` runs after it. Both programs save a report as soon as its run ends.
    fn last_series(&self) -> Series {
        let paths =
            std::fs::read_dir(self.rig.dir().join("reports")).expect("reports").map(|entry| entry.expect("a file").path());
        let mut reports: Vec<(SystemTime, Value)> = paths
            .filter(|path| path.extension().is_some_and(|extension| extension == "json"))
            .map(|path| {
                let saved = path.metadata().and_then(|metadata| metadata.modified()).expect("a time");
                (saved, serde_json::from_slice(&std::fs::read(&path).expect("a report")).expect("JSON"))
            })
            .collect();
        reports.sort_by_key(|(saved, _)| *saved);
        let control = reports.iter().rposition(|(_, report)| report["record"]["is_control"] == true).expect("a control run");
        let runs = &reports[control + 1..];
        assert_eq!(runs.len(), RUNS);
        Series {
            seconds: runs[RUNS - 1].0.duration_since(reports[control].0).expect("sorted").as_secs_f64(),
            outages_s: runs.iter().map(|(_, report)| outage_s(report)).collect(),
        }
    }

    /// The series of `kill-pod` and of `power-off`.
    fn measure(&self, try_fault: fn(&Self, &str)) -> [Series; 2] {
        self.up();
        let all = ["kill-pod", "power-off"].map(|fault| {
            try_fault(self, fault);
            let series = self.last_series();
            step(&format!("{}, {fault}: {series:.1?}", self.program));
            series
        });
        self.run(&["down"]);
        all
    }
}

/// The longest gap of the first probe. The formats of the two programs have only its text in common, such as `1 min 02 s`.
fn outage_s(report: &Value) -> f64 {
    let checks = report["judgement"]["checks"].as_array().expect("checks");
    let text = checks.iter().find(|check| check["id"] == "gap").and_then(|check| check["seen"].as_str()).expect("a gap");
    let gap: Bound = text.parse().expect("a duration");
    gap.of(&Timing::native()).as_secs_f64()
}

#[test]
fn a_search_judges_more_runs_than_the_old_sweep_and_workers_boot_faster() {
    let old_program = std::env::var("KTCW_SWEEPING_PROGRAM").expect("started by setup/e2e.sh");
    let (rig, directory) = (&Rig::native("bench"), tempfile::tempdir().expect("a directory"));
    let _guard = Remove(rig);
    let directory = directory.path();
    let [old_kills, old_cuts] = Contestant { program: &old_program, rig, directory }.measure(Contestant::sweep);
    let [kills, cuts] = Contestant { program: "ktcw-vm", rig, directory }.measure(Contestant::search);
    let per_run = (kills.seconds + cuts.seconds) / (old_kills.seconds + old_cuts.seconds);
    judged(
        "search",
        json!({ "sweep": { "kill-pod": old_kills, "power-off": old_cuts }, "search": { "kill-pod": kills, "power-off": cuts } }),
        &[
            ("a run of a search / of the old sweep", per_run, 1.0 / 1.5, ""),
            ("outage after a power cut / the old one", median(&cuts.outages_s) / median(&old_cuts.outages_s), 0.7, ""),
        ],
    );
}
