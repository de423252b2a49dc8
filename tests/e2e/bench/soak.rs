//! `make soak` breaks, saves, restores, pauses, powers off, stops and starts one cluster for an hour, in a seeded random order. A
//! writer runs whenever the API should stay up or recover by itself. After each action, etcd must have every acknowledged write,
//! `verify` must pass, no trace of a fault may remain, and no resource may exceed its limit. Totals and sizes are saved in
//! `target/bench/soak.json`.

use crate::support::drill_runs::drilled;
use crate::support::kernel_crashes::healthy;
use crate::support::rig::{Rig, command, host_time, keep, libvirt_names, mode, step, virsh};
use crate::support::running_drill::{CONTROLLERS, residue};
use crate::support::writer::{Acknowledged, lost, there, up_to_a_moment, written_every};
use ktcw_runner::Mode;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const DRILLS: [&str; 14] = [
    "leader-kill",
    "leader-stop",
    "leader-pause",
    "leader-freeze",
    "leader-power-off",
    "follower-kill",
    "quorum-loss",
    "isolate-leader",
    "isolate-follower",
    "bridge",
    "stalled-disk",
    "apiserver-kill",
    "kubelet-stop",
    "clock-skew",
];
const PREFIX: &str = "soak-";
/// How long to write to the undisturbed cluster before an action.
const QUIET: Duration = Duration::from_secs(2);
/// The pause between writes. Each put starts the program, so without a pause the drills would measure a busy host.
const WRITE_PAUSE: Duration = Duration::from_millis(200);
/// The maximum number of snapshots, not counting the golden one.
const MAX_SNAPSHOTS: usize = 3;

#[derive(Debug, Clone, Copy)]
enum Act {
    Drill,
    Save,
    Restore,
    StopAndStart,
    PauseAndResume,
    PowerCut,
}

/// Half of the actions are drills; the others are equally likely.
const ACTS: [Act; 10] = [
    Act::Drill,
    Act::Drill,
    Act::Drill,
    Act::Drill,
    Act::Drill,
    Act::Save,
    Act::Restore,
    Act::StopAndStart,
    Act::PauseAndResume,
    Act::PowerCut,
];

/// The writes acknowledged before and during a snapshot save. The snapshot may contain the latter up to some point in time.
struct Saved {
    before: Acknowledged,
    meanwhile: Acknowledged,
}

/// What etcd must have, now and in each snapshot.
#[derive(Default)]
struct Model {
    now: Acknowledged,
    saved: BTreeMap<String, Saved>,
    /// The number of the next write; numbers are never reused.
    next: usize,
    saves: usize,
    /// The overall total, including writes that a restore has since rolled back.
    acknowledged: usize,
    lost: usize,
}

impl Model {
    /// Writes while `work` runs and returns the acknowledged writes, which must be present from now on. Unacknowledged writes may
    /// or may not be present and are not checked; their numbers are not reused.
    fn write(&mut self, rig: &Rig, work: impl FnOnce()) -> Acknowledged {
        let ((), acknowledged) = written_every(rig, PREFIX, self.next, WRITE_PAUSE, work);
        let last = acknowledged.values().filter_map(|value| value.parse::<usize>().ok()).max();
        // Each attempt takes at least one pause, so half an hour of attempts after the last success uses fewer numbers than this.
        self.next = last.unwrap_or(self.next) + 10_000;
        self.acknowledged += acknowledged.len();
        self.now.extend(acknowledged.clone());
        acknowledged
    }
}

pub(crate) fn an_hour_of_everything_loses_and_leaks_nothing() {
    let number = |name: &str| {
        std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap_or_else(|_| panic!("{name}: {text:?} is not a number")))
    };
    let time = Duration::from_secs(number("KTCW_SOAK_SECONDS").unwrap_or(3600));
    let seed = number("KTCW_SOAK_SEED").unwrap_or_else(|| jiff::Timestamp::now().as_second().unsigned_abs() % 1_000_000);
    step(&format!("for {} s, seed {seed} (KTCW_SOAK_SECONDS, KTCW_SOAK_SEED)", time.as_secs()));
    let mut draw = StdRng::seed_from_u64(seed);

    let before = libvirt_names();
    let rig = Rig::native("soak");
    rig.up(&["--etcd", "3", "--workers", "1"]).exits(0);
    healthy(&rig);
    let first = Sizes::now(&rig);

    let mut model = Model::default();
    let mut done = BTreeMap::<String, u32>::new();
    let begun = Instant::now();
    while begun.elapsed() < time {
        // There is nothing to restore before the first save, and a skipped action must not be counted.
        let possible: Vec<Act> = ACTS.into_iter().filter(|act| !matches!(act, Act::Restore) || !model.saved.is_empty()).collect();
        let act = *possible.choose(&mut draw).expect("not empty");
        let what = perform(&rig, act, &mut model, &mut draw);
        *done.entry(what.clone()).or_default() += 1;
        healthy(&rig);
        let gone = lost(&model.now, &there(&rig, PREFIX));
        model.lost += gone.len();
        let last = Sizes::now(&rig);
        let acts = done.values().sum();
        let report = json!({
            "seed": seed, "seconds": begun.elapsed().as_secs(), "done": done, "acknowledged": model.acknowledged,
            "there": model.now.len() - gone.len(), "lost": model.lost, "first": first.json(), "last": last.json(), "mode": mode().name(),
        });
        // Keep the results so far, in case this action or the next fails.
        keep("soak.json", &serde_json::to_string_pretty(&report).expect("JSON"));
        assert_eq!(gone, Vec::<String>::new(), "acknowledged writes were lost after {what}");
        assert_eq!(residue(&rig), Vec::<String>::new(), "left by {what}");
        assert_eq!(last.beyond(&first, acts, &bounds(&rig)), Vec::<String>::new(), "after {what}");
        step(&format!("{:5.0} s  {what}: healthy, {} writes are present", begun.elapsed().as_secs_f64(), model.now.len()));
    }
    rig.run(&["down", "--yes"]).exits(0);
    assert_eq!(libvirt_names(), before, "leaked");
    assert!(!rig.dir().exists());
    step(&format!("{done:?}, {} writes acknowledged, {} lost; initial sizes {}", model.acknowledged, model.lost, first.json()));
}

/// Performs and checks one action; returns its name for the totals.
fn perform(rig: &Rig, act: Act, model: &mut Model, draw: &mut StdRng) -> String {
    model.write(rig, || std::thread::sleep(host_time(QUIET)));
    match act {
        Act::Drill => {
            let name = DRILLS.choose(draw).expect("not empty");
            model.write(rig, || step(&drilled(rig, name)));
            format!("drill {name}")
        }
        Act::Save => {
            if model.saved.len() >= MAX_SNAPSHOTS {
                let oldest = model.saved.keys().next().expect("not empty").clone();
                rig.run(&["snapshot", "delete", &oldest]).exits(0);
                model.saved.remove(&oldest);
            }
            model.saves += 1;
            let name = format!("s{:04}", model.saves);
            let before = model.now.clone();
            let meanwhile = model.write(rig, || {
                rig.run(&["snapshot", "save", &name]).exits(0);
            });
            model.saved.insert(name, Saved { before, meanwhile });
            "snapshot save".to_owned()
        }
        Act::Restore => {
            let names: Vec<&String> = model.saved.keys().collect();
            let name = (*names.choose(draw).expect("a restore is chosen only after a save")).clone();
            // No writer here: reverting the VMs correctly rolls back the writes acknowledged before it.
            rig.run(&["snapshot", "restore", &name]).exits(0);
            let (now, Saved { before, meanwhile }) = (there(rig, PREFIX), &model.saved[&name]);
            let within = up_to_a_moment(meanwhile, &now)
                .unwrap_or_else(|unexpected| panic!("{name} has later writes but lacks an earlier one: {unexpected:?}"));
            let mut then = before.clone();
            then.extend(within);
            let later: Vec<&String> = model.now.keys().filter(|key| !then.contains_key(*key) && now.contains_key(*key)).collect();
            assert_eq!(later, Vec::<&String>::new(), "writes made after {name} was saved survived its restore");
            model.now = then;
            "snapshot restore".to_owned()
        }
        Act::StopAndStart => {
            rig.run(&["stop"]).exits(0);
            rig.run(&["start"]).exits(0);
            "stop and start".to_owned()
        }
        Act::PauseAndResume => {
            let asleep = Duration::from_secs(draw.random_range(1..20));
            // A write that was in flight when everything stopped may or may not be present afterwards.
            model.write(rig, || {
                rig.run(&["pause"]).exits(0);
                std::thread::sleep(asleep);
                rig.run(&["resume"]).exits(0);
            });
            "pause and resume".to_owned()
        }
        Act::PowerCut => {
            model.write(rig, || {
                std::thread::sleep(host_time(QUIET));
                for domain in CONTROLLERS.iter().chain(&["worker-0"]).map(|node| format!("{}-{node}", rig.cluster)) {
                    virsh(&["destroy", &domain]).exits(0);
                }
                rig.run(&["start"]).exits(0);
            });
            "power cut and start".to_owned()
        }
    }
}

/// Resources that might grow: those of QEMU and libvirtd, and the size of the cluster's directory without reports.
struct Sizes {
    vms_mib: u64,
    daemon_mib: u64,
    /// The open files of QEMU and libvirtd.
    files: u64,
    state_kib: u64,
}

/// Limits on the sizes or on their growth.
struct Bounds {
    /// A guest touches its memory gradually and may use all of it. QEMU adds its own overhead, for which 256 MiB per VM is
    /// plenty, and under emulation up to 1 GiB of translated code.
    vms_mib: u64,
    /// libvirtd's heap settles once each of its twenty workers has an arena of a few MiB. An hour-long leak would add either
    /// buffers, which take megabytes, or thousands of definitions of a few KiB each.
    daemon_mib: u64,
    /// Each VM keeps the same number of open files. A leak would add one per action, and an hour has more actions than this
    /// limit. The margin allows for files that are being closed while we count.
    files: u64,
    /// Each action adds a few journal lines of 300 bytes, at most two per step of a `start`. A copy of the store leaked every
    /// time, or a log that is never truncated, would be larger. Drill reports are not counted: they are kept on purpose and
    /// record every write, which takes 1 MiB per half minute.
    state_kib_per_act: u64,
}

fn bounds(rig: &Rig) -> Bounds {
    let nodes = rig.plan()["nodes"].as_array().expect("nodes").clone();
    let memory: u64 = nodes.iter().map(|node| node["domain"]["memory_mib"].as_u64().expect("MiB")).sum();
    let own = if mode() == Mode::Tcg { 256 + 1024 } else { 256 };
    Bounds { vms_mib: memory + own * nodes.len() as u64, daemon_mib: 128, files: 24, state_kib_per_act: 128 }
}

impl Sizes {
    fn now(rig: &Rig) -> Sizes {
        let vms = processes("qemu-system-x86");
        let daemon = processes("libvirtd");
        let mib = |all: &[Process]| all.iter().map(|one| one.rss_kib).sum::<u64>() >> 10;
        let files = vms.iter().chain(&daemon).map(|one| one.files).sum();
        let message = command("du", &["-sk", "--exclude=reports", &rig.dir().display().to_string()]).exits(0).out;
        let state_kib = message.split_whitespace().next().and_then(|kib| kib.parse().ok()).expect("KiB");
        assert!(!vms.is_empty() && !daemon.is_empty(), "found no QEMU or no libvirtd process");
        Sizes { vms_mib: mib(&vms), daemon_mib: mib(&daemon), files, state_kib }
    }

    fn json(&self) -> Value {
        let Sizes { vms_mib, daemon_mib, files, state_kib } = self;
        json!({ "vms_mib": vms_mib, "daemon_mib": daemon_mib, "files": files, "state_kib": state_kib })
    }

    /// Describes each size that exceeds its limit after the given number of actions.
    fn beyond(&self, first: &Sizes, acts: u32, most: &Bounds) -> Vec<String> {
        let state_kib = first.state_kib + most.state_kib_per_act * u64::from(acts);
        let all = [
            ("QEMU's memory, MiB", self.vms_mib, most.vms_mib),
            ("the daemon's memory, MiB", self.daemon_mib, first.daemon_mib + most.daemon_mib),
            ("open files", self.files, first.files + most.files),
            ("the cluster's directory, KiB", self.state_kib, state_kib),
        ];
        let beyond = all.into_iter().filter(|(_, is, most)| is > most);
        beyond.map(|(what, is, most)| format!("{what}: {is}, at most {most} were expected")).collect()
    }
}

struct Process {
    rss_kib: u64,
    files: u64,
}

/// Processes with that name in the suite's network namespace. Other VMs on this host are in a different namespace.
fn processes(name: &str) -> Vec<Process> {
    let namespace = |pid: &str| std::fs::read_link(format!("/proc/{pid}/ns/net")).ok();
    let own = namespace("self");
    let pids = std::fs::read_dir("/proc").expect("/proc").flatten().map(|entry| entry.file_name().to_string_lossy().into_owned());
    let of = |pid: String| {
        let read = |file: &str| std::fs::read_to_string(format!("/proc/{pid}/{file}")).ok();
        if read("comm")?.trim() != name || namespace(&pid) != own {
            return None;
        }
        let rss = read("status")?.lines().find_map(|line| line.strip_prefix("VmRSS:").map(str::to_owned))?;
        let files = std::fs::read_dir(format!("/proc/{pid}/fd")).ok()?.count() as u64;
        Some(Process { rss_kib: rss.split_whitespace().next()?.parse().ok()?, files })
    };
    pids.filter(|name| name.bytes().all(|byte| byte.is_ascii_digit())).filter_map(of).collect()
}

pub(crate) fn only_sizes_above_their_limits_are_reported() {
    let most = Bounds { vms_mib: 5000, daemon_mib: 128, files: 24, state_kib_per_act: 128 };
    let of = |vms_mib, daemon_mib, files, state_kib| Sizes { vms_mib, daemon_mib, files, state_kib };
    let first = of(2000, 40, 200, 500);
    assert_eq!(of(4900, 90, 210, 500 + 100 * 100).beyond(&first, 100, &most), Vec::<String>::new());
    assert_eq!(of(5001, 169, 225, 500 + 100 * 129).beyond(&first, 100, &most).len(), 4);
}
