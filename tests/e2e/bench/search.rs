//! A search and the boot of a worker, compared with the last commit that had only sweeps.

use super::{judged, median};
use crate::evidence::Remove;
use crate::examples::example;
use crate::rig::{Finished, JSON, Rig, command, mode, step, virsh};
use serde_json::json;
use std::path::Path;
use std::time::Instant;

const FAULTS: [&str; 2] = ["kill-pod", "power-off"];
/// How many runs of each fault are timed: one whole chain of a search, with its restore.
const RUNS: usize = 5;
const POWER_CUTS: usize = 3;

/// One of the two programs, with Redis on a cluster of its own.
struct Contestant<'a> {
    program: &'a str,
    rig: &'a Rig,
    directory: &'a Path,
}

impl Contestant<'_> {
    fn try_run(&self, words: &[&str]) -> Finished {
        let (verb, rest) = words.split_first().expect("a verb");
        command(self.program, &[&[*verb, "-c", self.rig.cluster, "--yes"], rest].concat())
    }

    #[track_caller]
    fn run(&self, words: &[&str]) -> Finished {
        self.try_run(words).exits(0)
    }

    fn path(&self, name: &str) -> String {
        self.directory.join(name).display().to_string()
    }

    fn up(&self) {
        let dilation: &[&str] = if mode() == "tcg" { &["--time-dilation", "4"] } else { &[] };
        let accel: Vec<&str> = self.rig.accel().iter().map(String::as_str).collect();
        self.run(&[&["up", "--etcd", "1", "--workers", "1", "--no-golden"], dilation, &accel].concat());
    }

    /// The seconds of `RUNS` runs. The first call does the setup, the control run and one more run, which do not count.
    fn sweep(&self, fault: &str) -> f64 {
        let (file, out, runs) = (example("redis/always"), self.path(fault), (RUNS + 1).to_string());
        let words = ["drill", "sweep", &file, "--faults", fault, "--out", &out, "--runs", &runs, JSON[0], JSON[1], "--budget"];
        // An unfinished sweep exits with 4.
        assert_eq!(self.try_run(&[&words[..], &["0s"]].concat()).exits(4).json()["runs_left"], RUNS);
        self.run(&[&words[..], &["24h"]].concat()).took.as_secs_f64()
    }

    /// Like `sweep`. Each schedule has this fault once.
    fn search(&self, fault: &str) -> f64 {
        let (original, file, out) = (example("redis/always"), self.path("single.toml"), self.path(&format!("search-{fault}")));
        let (home, drill) = (Path::new(&original).with_file_name(""), std::fs::read_to_string(&original).expect("the example"));
        std::fs::write(&file, format!("directory = {home:?}\nsearch.at_most.{fault} = 1\n{drill}")).expect("written");
        let words = ["drill", "search", &file, "--faults", fault, "--out", &out, "--seed", "1", "--budget", "24h", "--schedules"];
        self.run(&[&words[..], &["1"]].concat());
        self.run(&[&words[..], &[&(RUNS + 1).to_string()]].concat()).took.as_secs_f64()
    }

    /// Real seconds from power-on until Redis answers through its Service.
    fn recovery(&self) -> f64 {
        let (worker, controller) = (format!("{}-worker-0", self.rig.cluster), ["ssh", "controller-0", "--"]);
        let address = self.run(&["kubectl", "get", "service/redis", "-o", "jsonpath={.spec.clusterIP}"]).out;
        let ping = format!("timeout 1 bash -c 'exec 3<>/dev/tcp/{address}/6379; echo PING >&3; head -n 1 <&3' | grep -q PONG");
        let wait = format!("for _ in $(seq 300); do {ping} && exit; sleep 0.5; done; exit 1");
        let wait_for_redis = || self.run(&[&controller[..], &[&wait]].concat());
        wait_for_redis();
        virsh(&["destroy", &worker]).exits(0);
        let began = Instant::now();
        virsh(&["start", &worker]).exits(0);
        wait_for_redis();
        let seconds = began.elapsed().as_secs_f64();
        self.run(&["start"]);
        seconds
    }

    /// The seconds of the runs of each fault, and of each recovery.
    fn measure(&self, runs: fn(&Self, &str) -> f64) -> ([f64; FAULTS.len()], [f64; POWER_CUTS]) {
        self.up();
        let seconds = (FAULTS.map(|fault| runs(self, fault)), std::array::from_fn(|_| self.recovery()));
        step(&format!("{}: {RUNS} runs of {FAULTS:?} took {:.0?} s, recoveries {:.0?} s", self.program, seconds.0, seconds.1));
        self.run(&["down"]);
        seconds
    }
}

#[test]
fn a_search_judges_more_runs_than_the_old_sweep_and_workers_boot_faster() {
    let old_program = std::env::var("KTCW_SWEEPING_PROGRAM").expect("started by setup/e2e.sh");
    let (rig, directory) = (&Rig::native("bench"), tempfile::tempdir().expect("a directory"));
    let _guard = Remove(rig);
    let directory = directory.path();
    let (sweep_s, old_recovery_s) = Contestant { program: &old_program, rig, directory }.measure(Contestant::sweep);
    let (search_s, recovery_s) = Contestant { program: "ktcw-vm", rig, directory }.measure(Contestant::search);
    let total = |seconds: &[f64]| seconds.iter().sum::<f64>();
    judged(
        "search",
        json!({ "faults": FAULTS, "sweep_s": sweep_s, "search_s": search_s, "old_recovery_s": old_recovery_s, "recovery_s": recovery_s }),
        &[
            ("a run of a search / of the old sweep", total(&search_s) / total(&sweep_s), 1.0 / 1.5, ""),
            ("recovery from a power cut / the old one", median(&recovery_s) / median(&old_recovery_s), 0.7, ""),
        ],
    );
}
