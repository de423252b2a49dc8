//! The cases that share one cluster of three controllers and two workers.
//!
//! Each case is a separate test and begins with `let cluster = ready();`, which returns the cluster in the state of its golden
//! snapshot. The first case creates the cluster. A case that changed nothing, or has undone its changes, ends with
//! `cluster.unchanged()`, and the next case continues on the running VMs. After any other case, and after a failure, the VMs are
//! first restored from the golden snapshot.
//!
//! `setup/e2e.sh` runs one test at a time, in the order of their names. The cases in `with_one_controller` come last, and replace
//! the cluster with a smaller one.

mod creation;
mod drills;
mod full;
mod killed_drills;
mod labs;
mod ports;
mod power;
mod repairs;
mod secrets;
mod settings;
mod snapshots;
mod tools;
pub(crate) mod with_one_controller;

pub(crate) use repairs::any_controller_may_lose_power;

use crate::evidence::save_evidence;
use crate::kernel_crashes::{Consoles, healthy};
use crate::rig::{Rig, command, libvirt_names, step, virsh};
use secrets::arguments_while;
use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

pub(crate) const NODES: [&str; 5] = ["controller-0", "controller-1", "controller-2", "worker-0", "worker-1"];
pub(crate) const SIZE: [&str; 4] = ["--etcd", "3", "--workers", "2"];
const HA: Shape = Shape { name: "ha3", size: &SIZE };

/// After this many failed attempts to create the cluster, the remaining cases fail immediately.
const ATTEMPTS: usize = 2;

static SHARED: Mutex<Shared> = Mutex::new(Shared { shape: HA, state: State::Absent, attempts: 0, creation: None });

/// A cluster's name, and the options of `up` that set its size and add-ons.
#[derive(Clone, Copy, PartialEq)]
struct Shape {
    name: &'static str,
    size: &'static [&'static str],
}

#[derive(Clone, Copy, PartialEq)]
enum State {
    Absent,
    /// In the state of its golden snapshot.
    Golden,
    Changed,
}

struct Shared {
    shape: Shape,
    state: State,
    attempts: usize,
    creation: Option<Creation>,
}

impl Shared {
    fn remove(&mut self) {
        Rig::native(self.shape.name).run(&["down", "--yes"]).exits(0);
        self.state = State::Absent;
    }
}

/// Facts about the `up` that created the cluster.
#[derive(Clone)]
pub(crate) struct Creation {
    /// Its duration, not counting the time to save the golden snapshot.
    pub took: Duration,
    /// The command lines of all processes that ran on the host during it.
    pub arguments: BTreeSet<String>,
    /// The names of its steps, as `--timings` lists them.
    pub steps: Vec<String>,
    /// The result of `libvirt_names` before it ran.
    pub names_before: Vec<String>,
}

/// The running cluster, for one case.
pub(crate) struct Cluster {
    rig: Rig,
    shared: MutexGuard<'static, Shared>,
    /// Crashes of the test kernel that the consoles showed before the case.
    earlier_crashes: usize,
}

impl Deref for Cluster {
    type Target = Rig;
    fn deref(&self) -> &Rig {
        &self.rig
    }
}

/// Returns the cluster in the state of its golden snapshot, creating or restoring it if necessary.
pub(crate) fn ready() -> Cluster {
    Cluster::ready(HA)
}

/// Deletes the host's copy of loaded images when a case ends. Otherwise every later restore would load them again.
pub(crate) struct LoadedImages<'a>(&'a Rig);

impl Drop for LoadedImages<'_> {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(self.0.dir().join("images.json"));
        let _ = std::fs::remove_dir_all(self.0.dir().join("images"));
    }
}

impl Cluster {
    fn ready(shape: Shape) -> Cluster {
        let mut shared = SHARED.lock().unwrap_or_else(PoisonError::into_inner);
        if shared.shape != shape {
            shared.remove();
            (shared.shape, shared.attempts) = (shape, 0);
        }
        let mut cluster = Cluster { rig: Rig::native(shape.name), shared, earlier_crashes: 0 };
        cluster.earlier_crashes = Consoles::of(&cluster).crashes();
        if cluster.shared.state == State::Changed {
            cluster.restore();
        }
        if cluster.shared.state == State::Absent {
            cluster.create();
        }
        // Assume that the case changes the cluster, unless it calls `unchanged`.
        cluster.shared.state = State::Changed;
        cluster
    }

    pub(crate) fn load_images(&self, archive: &str) -> LoadedImages<'_> {
        self.run(&["image", "load", archive]).exits(0);
        LoadedImages(self)
    }

    /// Declares that the case left the cluster as it found it, so the next case need not restore it.
    pub(crate) fn unchanged(mut self) {
        self.shared.state = State::Golden;
    }

    /// Declares that the case has undone its changes. Waits until `verify` passes; the next case continues from here.
    #[track_caller]
    pub(crate) fn put_back(self) {
        healthy(&self);
        self.unchanged();
    }

    /// Declares that the case has removed the cluster.
    pub(crate) fn removed(mut self) {
        self.shared.state = State::Absent;
    }

    pub(crate) fn creation(&self) -> Creation {
        self.shared.creation.clone().expect("the cluster was created")
    }

    /// The disks of the cluster's VMs.
    pub(crate) fn disks(&self) -> Vec<String> {
        let xml = virsh(&["pool-dumpxml", &format!("ktcw-{}", self.cluster)]).exits(0).out;
        let pool = xml.split("<path>").nth(1).and_then(|rest| rest.split("</path>").next()).expect("a path");
        let found = command("find", &[pool, "-name", "*.qcow2"]).exits(0).out;
        let disks: Vec<String> = found.split_whitespace().map(str::to_owned).collect();
        assert!(disks.len() >= self.plan()["nodes"].as_array().expect("nodes").len(), "{disks:?}");
        disks
    }

    /// Powers the VMs off and restores their memory. This discards open labs, faults and other snapshots.
    fn restore(&mut self) {
        let begin = Instant::now();
        let down = || self.rig.run(&["down", "--yes", "--keep-golden"]);
        let mut down_ran = down();
        if down_ran.code != 0 {
            // `down --keep-golden` is refused while a fault is active, for example after a failed drill.
            self.rig.run(&["fault", "repair"]);
            down_ran = down();
        }
        // If `up` fails, this case fails with it, and the next one creates a new cluster.
        self.shared.state = State::Absent;
        if down_ran.code != 0 {
            return step(&format!("no golden snapshot to restore, a new cluster is needed: {}", down_ran.err));
        }
        self.rig.up_from_golden(self.shared.shape.size);
        self.shared.state = State::Golden;
        step(&format!("the golden snapshot was restored in {:.1} s", begin.elapsed().as_secs_f64()));
    }

    fn create(&mut self) {
        assert!(self.shared.attempts < ATTEMPTS, "the shared cluster could not be created: see the first case that failed");
        self.shared.attempts += 1;
        self.rig.run(&["down", "--yes"]).exits(0);
        let names_before = libvirt_names();
        let size = self.shared.shape.size;
        step(&format!("creating the shared cluster: up {}", size.join(" ")));
        let (up, arguments) = arguments_while(|| self.rig.up_with_golden(&[size, &["--format", "json", "--timings"]].concat()));
        let up = up.exits(0);
        let summary = up.last_event();
        let golden = summary["golden"]["kept_ms"].as_u64().expect("up has saved a golden snapshot");
        let took = up.took.saturating_sub(Duration::from_millis(golden));
        step(&format!("up took {:.1} s, the golden snapshot {:.1} s", took.as_secs_f64(), golden as f64 / 1000.0));
        let timings = summary["timings"].as_array().expect("timings");
        let steps = timings.iter().filter_map(|timing| timing["step"].as_str().map(str::to_owned)).collect();
        self.shared.creation = Some(Creation { took, arguments, steps, names_before });
        self.shared.attempts = 0;
        self.shared.state = State::Golden;
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            save_evidence(&self.rig, self.earlier_crashes);
        }
    }
}
