//! The test kernel crashes now and then. A test or an upgrade during which a console shows such a crash may be repeated, unless it has
//! violated an invariant.

use super::rig::{Rig, command, eventually, mode, step, virsh};
use crate::support::lan;
use jiff::Timestamp;
use ktcw_runner::{Mode, SANDBOX_VARIABLE};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Invariants that hold whatever happens to a host or guest: no lost writes, one leader per term, nothing going backwards, a
/// single order, equal stores, equal lists, no panic, no acknowledgement without quorum, no gaps in watches.
const INVARIANTS: [&str; 9] = ["I1", "I2", "I3", "I4", "I5", "I6", "I7", "I9", "I10"];
/// The longest delay between a crash and its detection.
const LATE: Duration = Duration::from_secs(2);

/// Waits until `verify` passes. A VM that has just come back may need a moment, and one whose test kernel hangs is reset.
#[track_caller]
pub(crate) fn healthy(rig: &Rig) {
    eventually("verify is green", Duration::from_secs(300), || {
        let (code, bad) = rig.not_passing();
        if code != 0 {
            Consoles::of(rig).reset_hung(&bad);
        }
        code == 0
    });
}

/// The reason, if any, to repeat a run that did not pass. `run` is a judgement or its entry in a series; a run that never started
/// has neither.
pub(crate) fn excuse(run: &Value, crashed: bool) -> Option<String> {
    let reasons = reasons(run);
    let lost = run["figures"]["lost_acknowledged_writes"].as_u64().is_some_and(|lost| lost > 0);
    // A check that could not be made, for example because a VM crashed, makes a run invalid; only an observed violation fails it.
    let broken = run["result"] == "fail" && reasons.iter().any(|reason| INVARIANTS.iter().any(|id| about(reason, id)));
    if lost || broken {
        return None;
    }
    crashed.then(|| "a guest's test kernel crashed".to_owned())
}

/// The reasons for a judgement; empty if there is no judgement.
fn reasons(run: &Value) -> Vec<&str> {
    run["reasons"].as_array().into_iter().flatten().filter_map(Value::as_str).collect()
}

fn about(reason: &str, id: &str) -> bool {
    reason.ends_with(&format!("[check: {id}]"))
}

/// The consoles of a cluster's VMs; valid as long as the cluster has these VMs.
#[derive(Default)]
pub(crate) struct Consoles {
    /// By domain.
    local: Vec<(String, PathBuf)>,
    on_hosts: Vec<PathBuf>,
}

impl Consoles {
    pub(crate) fn of(rig: &Rig) -> Consoles {
        // A production kernel is never excused.
        if mode() != Mode::KvmTestKernel {
            return Consoles::default();
        }
        let prefix = format!("{}-", rig.cluster);
        let listed = virsh(&["list", "--all", "--name"]).exits(0).out;
        let consoles = listed.lines().filter(|domain| domain.starts_with(&prefix)).map(|domain| {
            let xml = virsh(&["dumpxml", domain]).exits(0).out;
            let (_, rest) = xml.split_once("<log file='").expect("a console log file");
            (domain.to_owned(), PathBuf::from(rest.split_once('\'').expect("quoted").0))
        });
        Consoles { local: consoles.collect(), on_hosts: lan::console_logs(rig.cluster) }
    }

    /// How often the test kernel has crashed in them.
    pub(crate) fn crashes(&self) -> usize {
        self.local.iter().map(|(_, path)| path).chain(&self.on_hosts).map(|path| count_crashes(&read(path))).sum()
    }

    /// Resets every local VM whose test kernel has hung. A crash sometimes halts the VM before it can reboot, and nothing else would
    /// restart it. The reset does not harm a VM that is rebooting anyway.
    pub(crate) fn reset_hung(&self, failed_checks: &[String]) {
        let silent = |domain: &str| failed_checks.iter().any(|line| line.starts_with("ssh.reachable ") && names(line, domain));
        for (domain, path) in self.local.iter().filter(|(domain, _)| silent(domain)) {
            let text = read(path);
            let Some(crash) = crash_since_boot(&text) else { continue };
            step(&format!("{domain} is silent after a crash of its test kernel ({crash}): reset"));
            virsh(&["reset", domain]).exits(0);
        }
    }
}

/// How often the test kernel has crashed in the VMs that exist, on any host. A production kernel is never excused.
pub(crate) fn crashes_in_sandbox() -> usize {
    if mode() != Mode::KvmTestKernel {
        return 0;
    }
    let sandbox = std::env::var(SANDBOX_VARIABLE).expect("set by the runner");
    command("find", &[&sandbox, "-name", "*.console.log"]).out.lines().map(|path| count_crashes(&read(path.as_ref()))).sum()
}

/// A VM that has never run has no log.
fn read(console: &Path) -> String {
    String::from_utf8_lossy(&std::fs::read(console).unwrap_or_default()).into_owned()
}

/// Whether a line of `verify` output from `Rig::not_passing` refers to this domain.
fn names(line: &str, domain: &str) -> bool {
    line.split(' ').nth(1).is_some_and(|node| domain.ends_with(&format!("-{node}")))
}

/// The test kernel's messages for a crash, or for a bug that may kill a process. It runs on a hypervisor that it was built for,
/// and occasionally dies of a page fault or sleeps in atomic context.
const CRASHES: [&str; 2] = ["Kernel panic - not syncing", "BUG: scheduling while atomic"];

fn count_crashes(console: &str) -> usize {
    CRASHES.iter().map(|what| console.matches(what).count()).sum()
}

fn crash_since_boot(console: &str) -> Option<&str> {
    let since = console.rsplit("[    0.000000] ").next()?;
    let at = CRASHES.iter().filter_map(|what| since.rfind(what)).max()?;
    since[at..].lines().next()
}

/// Runs `work` and returns its result and the times at which VM crashes were detected.
pub(crate) fn crashes_during<T: Send>(rig: &Rig, work: impl FnOnce() -> T + Send) -> (T, Vec<Timestamp>) {
    let consoles = Consoles::of(rig);
    let mut seen = consoles.crashes();
    let mut at = Vec::new();
    let mut look = || {
        let now = consoles.crashes();
        at.extend((seen..now).map(|_| Timestamp::now()));
        seen = seen.max(now);
    };
    let result = std::thread::scope(|scope| {
        let working = scope.spawn(work);
        while !working.is_finished() {
            look();
            std::thread::sleep(LATE / 2);
        }
        look();
        working.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    });
    (result, at)
}

pub(crate) fn a_crash_excuses_no_violated_invariant() {
    use serde_json::json;
    let run = |result: &str, reasons: &[&str], lost: u64| json!({ "result": result, "reasons": reasons, "figures": { "lost_acknowledged_writes": lost } });
    for id in INVARIANTS {
        let reason = format!("some title: broken [check: {id}]");
        assert_eq!(excuse(&run("fail", &["longest: 9 s [check: write-gap]", &reason], 0), true), None, "{id}");
        assert!(excuse(&run("invalid", &[&reason], 0), true).is_some(), "{id} could not be checked");
        assert_eq!(excuse(&run("invalid", &[&reason], 0), false), None, "{id}");
    }
    assert!(excuse(&run("fail", &["others: etcd on controller-1 was restarted [check: I11]"], 0), true).is_some());
    assert_eq!(excuse(&run("fail", &["others: restarted [check: I11]"], 0), false), None);
    assert_eq!(excuse(&run("fail", &["longest: 9 s [check: write-gap]"], 1), true), None, "a lost write");
    assert!(excuse(&run("invalid", &["load: the host is too busy [check: V2]"], 0), false).is_none());
    assert_eq!(excuse(&run("invalid", &["load: busy [check: V2]", "the fault: not shown [check: V1]"], 0), false), None);
    assert!(excuse(&Value::Null, true).is_some(), "the run exited before the drill started");
}

pub(crate) fn a_vm_is_reset_only_for_a_crash_since_its_last_boot() {
    let boot = "[    0.000000] Kernel compiled without mitigations\n[    3.1] fail to initialize ptp_kvm\n";
    let crash = "[  100.1] BUG: scheduling while atomic: etcd/731/0x00000500\n";
    assert_eq!(crash_since_boot(""), None);
    assert_eq!(crash_since_boot(boot), None);
    let crashed = format!("{boot}{crash}");
    assert_eq!(crash_since_boot(&crashed), Some("BUG: scheduling while atomic: etcd/731/0x00000500"));
    assert_eq!(crash_since_boot(&format!("{crashed}{boot}")), None, "the VM has rebooted since the crash");
    assert!(names("ssh.reachable controller-1 fail", "drills-controller-1"));
    assert!(!names("ssh.reachable controller-1 fail", "drills-controller-0"));
}
