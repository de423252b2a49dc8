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
use std::fmt::Debug;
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

/// The runs that follow one control run.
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
    schedules_s: f64,
    power_cut_s: f64,
    image_load_s: f64,
}

/// A result, with the factor that its program has chosen.
#[derive(Debug, Serialize)]
struct Emulated<T> {
    time_dilation: u64,
    measured: T,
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

    /// Reads the reports of the last control run and the `count` runs after it. Both programs save a report as soon as its run ends.
    fn last_series(&self, count: usize) -> Series {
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
        assert_eq!(runs.len(), count);
        Series {
            seconds: runs[count - 1].0.duration_since(reports[control].0).expect("sorted").as_secs_f64(),
            outages_s: runs.iter().map(|(_, report)| outage_s(report)).collect(),
        }
    }

    /// The series of `kill-pod` and of `power-off`.
    fn measure(&self, try_fault: fn(&Self, &str)) -> [Series; 2] {
        self.up();
        let all = ["kill-pod", "power-off"].map(|fault| {
            try_fault(self, fault);
            let series = self.last_series(RUNS);
            step(&format!("{}, {fault}: {series:.1?}", self.program));
            series
        });
        self.run(&["down"]);
        all
    }

    /// In seconds. `redis`: the directory of the program's own example.
    fn measure_first_verdict(&self, redis: &Path) -> f64 {
        let first = self.try_run(&["drill", "run", &redis.join("everysec.toml").to_string_lossy()]);
        step(&first.out);
        // Without a disk stall, the old program may miss the loss.
        assert!([0, 3].contains(&first.code), "{}", first.err);
        assert!(
            !first.out.contains("Bad file format"),
            "Redis has not started again, so the time means nothing; repeat the benchmark"
        );
        first.took.as_secs_f64()
    }

    /// The two programs draw different schedules for a search, but the same ones for a sweep. `image`: an archive.
    fn measure_waits(&self, redis: &Path, image: &Path) -> Waits {
        let (file, out) = (redis.join("always.toml").display().to_string(), self.path("sweep"));
        // In the order in which both programs run them. The partition lasts for 60 s.
        let faults = ["kill-pod", "power-off", "partition-api"];
        self.run(&["drill", "sweep", &file, "--faults", &faults.join(","), "--runs", "1", "--out", &out, "--budget", "24h"]);
        std::fs::remove_dir_all(out).expect("removed");
        let series = self.last_series(faults.len());
        Waits {
            schedules_s: series.seconds,
            power_cut_s: series.outages_s[1] * self.rig.dilation() as f64,
            image_load_s: self.run(&["image", "load", &image.to_string_lossy()]).took.as_secs_f64(),
        }
    }
}

/// Measures 10ca78c5 and then today's program. Each gets an emulated cluster with its own defaults, and the directory of its own
/// example of Redis.
fn old_and_new<T: Debug>(measure: impl Fn(&Contestant, &Path) -> T) -> [Emulated<T>; 2] {
    let old_program = std::env::var("KTCW_ONE_FACTOR_PROGRAM").expect("started by setup/e2e.sh");
    let (rig, directory) = (&Rig::emulated("bench"), tempfile::tempdir().expect("a directory"));
    let (_guard, directory) = (Remove(rig), directory.path());
    let extract =
        r#"cd "$1"; git -C "$0" archive 10ca78c5:examples/redis | tar --extract; ln -s "$0/examples/redis/image.tar" ."#;
    command("sh", &["-ec", extract, env!("CARGO_MANIFEST_DIR"), &directory.to_string_lossy()]).exits(0);
    let new_redis = Path::new(&example("redis/always")).with_file_name("");
    [(old_program.as_str(), directory), ("ktcw-vm", &new_redis)].map(|(program, redis)| {
        let contestant = Contestant { program, rig, directory };
        // The old program measures the host for only a second. The aftermath of earlier work could double its factor.
        command("sh", &["-c", "sync; sleep 15"]).exits(0);
        contestant.run(&["up", "--no-golden", "--accel", "tcg", "--etcd", "1", "--workers", "2"]);
        let result = Emulated { time_dilation: rig.dilation(), measured: measure(&contestant, redis) };
        step(&format!("{program}: {result:.0?}"));
        contestant.run(&["down"]);
        result
    })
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
fn an_emulated_cluster_gives_its_first_verdict_sooner() {
    let [old, new] = old_and_new(|contestant, redis| contestant.measure_first_verdict(redis));
    let ratio = new.measured / old.measured;
    judged("first-verdict", json!({ "old": old, "new": new }), &[("time to the first verdict / the old one", ratio, 0.6, "")]);
}

#[test]
fn an_emulated_cluster_runs_schedules_and_loads_images_faster() {
    let directory = tempfile::tempdir().expect("a directory");
    let data = directory.path().join("data");
    command("sh", &["-c", r#"head -c 300M /dev/urandom >"$0""#, &data.to_string_lossy()]).exits(0);
    let image = save_image_of(&data, directory.path(), "large:1", "amd64");
    let [old, new] = old_and_new(|contestant, redis| contestant.measure_waits(redis, &image));
    let ratio = |figure: fn(&Waits) -> f64| figure(&new.measured) / figure(&old.measured);
    judged(
        "waits",
        json!({ "old": old, "new": new }),
        &[
            ("time for the same schedules / the old one", ratio(|waits| waits.schedules_s), 1.0 / 1.6, ""),
            ("outage after a power cut / the old one", ratio(|waits| waits.power_cut_s), 0.85, ""),
            ("image load / the old one", ratio(|waits| waits.image_load_s), 0.8, ""),
        ],
    );
}
