//! The speed of drills and searches, compared with two older commits: the last one that had only sweeps, and one that gave a single
//! controller no smaller time dilation.

use super::{judged, median, portable_redis_client, two_vms};
use crate::evidence::Remove;
use crate::examples::{copy_example, example, search};
use crate::image_archives::save_image_of;
use crate::rig::{Finished, Rig, command, step};
use ktcw_fault::model::time_bounds::{DurationExpr, Timing};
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

/// What a user without KVM waits for, in real time.
#[derive(Debug, Serialize)]
struct Waits {
    time_dilation: u64,
    first_verdict_s: f64,
    schedules_s: f64,
    power_cut_s: f64,
    image_load_s: f64,
}

impl Contestant<'_> {
    #[track_caller]
    fn run(&self, words: &[&str]) -> Finished {
        self.try_run(words).exits(0)
    }

    fn try_run(&self, words: &[&str]) -> Finished {
        let (verb, rest) = words.split_first().expect("a verb");
        command(self.program, &[&[*verb, "-c", self.rig.cluster, "--yes"], rest].concat())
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

    /// On a cluster with the program's own defaults. `redis`: the directory of its own example. `image`: an archive.
    fn measure_waits(&self, redis: &Path, image: &str) -> Waits {
        let file = |name| redis.join(name).display().to_string();
        self.run(&["up", "--no-golden", "--accel", "tcg", "--etcd", "1", "--workers", "2"]);
        // Without a disk stall, the old program may miss the loss.
        let first = self.try_run(&["drill", "run", &file("everysec.toml")]);
        assert!([0, 3].contains(&first.code), "{}{}", first.out, first.err);
        // The two programs draw different schedules for a search, but the same ones for a sweep. The partition lasts for 60 s.
        let (faults, out) = ("kill-pod,power-off,partition-api", self.path("sweep"));
        self.run(&["drill", "sweep", &file("always.toml"), "--faults", faults, "--runs", "1", "--out", &out, "--budget", "24h"]);
        std::fs::remove_dir_all(out).expect("removed");
        let (series, time_dilation) = (self.last_series(), self.rig.dilation());
        let waits = Waits {
            time_dilation,
            first_verdict_s: first.took.as_secs_f64(),
            schedules_s: series.seconds,
            power_cut_s: series.outages_s.into_iter().fold(f64::NAN, f64::max) * time_dilation as f64,
            image_load_s: self.run(&["image", "load", image]).took.as_secs_f64(),
        };
        step(&format!("{}: {waits:.0?}", self.program));
        self.run(&["down"]);
        waits
    }
}

/// The longest gap of the first probe. The formats of the two programs have only its text in common, such as `1 min 02 s`.
fn outage_s(report: &Value) -> f64 {
    let checks = report["judgement"]["checks"].as_array().expect("checks");
    let text = checks.iter().find(|check| check["id"] == "gap").and_then(|check| check["seen"].as_str()).expect("a gap");
    let gap: DurationExpr = text.parse().expect("a duration");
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

#[test]
fn an_emulated_cluster_with_one_controller_waits_less() {
    let old_program = std::env::var("KTCW_ONE_FACTOR_PROGRAM").expect("started by setup/e2e.sh");
    let (rig, directory) = (&Rig::emulated("bench"), tempfile::tempdir().expect("a directory"));
    let (_guard, directory) = (Remove(rig), directory.path());
    let prepare = r#"cd "$1"; git -C "$0" archive 10ca78c5:examples/redis | tar --extract
        ln -s "$0/examples/redis/image.tar" .; head -c 300M /dev/urandom >data"#;
    command("sh", &["-ec", prepare, env!("CARGO_MANIFEST_DIR"), &directory.to_string_lossy()]).exits(0);
    let image = &save_image_of(&directory.join("data"), directory, "large:1", "amd64").display().to_string();
    let redis = Path::new(&example("redis/always")).with_file_name("");
    let old = Contestant { program: &old_program, rig, directory }.measure_waits(directory, image);
    let new = Contestant { program: "ktcw-vm", rig, directory }.measure_waits(&redis, image);
    judged(
        "waits",
        json!({ "old": old, "new": new }),
        &[
            ("time to the first verdict / the old one", new.first_verdict_s / old.first_verdict_s, 0.6, ""),
            ("time for the same schedules / the old one", new.schedules_s / old.schedules_s, 1.0 / 1.6, ""),
            ("outage after a power cut / the old one", new.power_cut_s / old.power_cut_s, 0.85, ""),
            ("image load / the old one", new.image_load_s / old.image_load_s, 0.8, ""),
        ],
    );
}
