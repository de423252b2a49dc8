//! Allowances for slow hosts and the test kernel: which drills are repeated because the host was too busy or a guest kernel
//! crashed, what such a drill must still show, and how long a cluster may take to become healthy. A violated invariant is never
//! excused.

use crate::lan;
use crate::rig::{Rig, eventually, mode, step, suite_is, virsh};
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use ktcw_drill::judge::limit::TIMING_CHECKS;
use ktcw_drill::judge::limit::TOO_SLOW;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Invariants that hold whatever happens to a host or guest: no lost writes, one leader per term, nothing going backwards, a
/// single order, equal stores, equal lists, no panic, no acknowledgement without quorum, no gaps in watches.
const INVARIANTS: [&str; 9] = ["I1", "I2", "I3", "I4", "I5", "I6", "I7", "I9", "I10"];
/// Checks that must pass however slow the host is: the fault, the invariants at risk, writes after the repair, no leftovers.
const REQUIRED: [&str; 11] = ["V1", "I1", "I2", "I3", "I4", "I5", "I6", "I7", "I8", "I10", "repaired"];
/// These checks must pass too, if the run includes them.
const REQUIRED_IF_JUDGED: [&str; 2] = ["I9", "I11"];
/// The longest delay between a crash and its detection.
const LATE: Duration = Duration::from_secs(2);

/// Whether VMs run at a fraction of native speed here: emulated, or under a KVM with slow traps, as in nested virtualization.
/// `took` is the duration of `up` on this host. In `make e2e-full` only emulation counts as slow.
pub fn slow(took: Duration, natively: Duration) -> bool {
    let slow = mode() == "tcg" || (!suite_is("full") && took > natively * 3 / 2);
    if slow {
        step(&format!("machines are slow here: up took {:.0} s, natively about {}", took.as_secs_f64(), natively.as_secs()));
    }
    slow
}

/// Waits until `verify` passes. A VM that has just come back may need a moment, and one whose test kernel hangs is reset.
#[track_caller]
pub fn healthy(rig: &Rig) {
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
pub fn excuse(run: &Value, crashed: bool) -> Option<String> {
    let reasons = reasons(run);
    let lost = run["figures"]["lost_acknowledged_writes"].as_u64().is_some_and(|lost| lost > 0);
    // A check that could not be made, for example because a VM crashed, makes a run invalid; only an observed violation fails it.
    let broken = run["result"] == "fail" && reasons.iter().any(|reason| INVARIANTS.iter().any(|id| about(reason, id)));
    if lost || broken {
        return None;
    }
    if caused_by_the_host(&reasons) {
        return Some(reasons.join("; "));
    }
    crashed.then(|| "a guest's test kernel crashed".to_owned())
}

/// The reasons for a judgement; empty if there is no judgement.
pub fn reasons(run: &Value) -> Vec<&str> {
    run["reasons"].as_array().into_iter().flatten().filter_map(Value::as_str).collect()
}

fn about(reason: &str, id: &str) -> bool {
    reason.split(' ').next() == Some(id)
}

/// Whether a run is invalid only because of its load (V2) or a bound that could not be judged, meaning that it reports a stalled
/// or overloaded host. A failed run has other reasons, and the host is never blamed for a fault that was not observed.
pub fn caused_by_the_host(reasons: &[&str]) -> bool {
    !reasons.is_empty() && reasons.iter().all(|reason| about(reason, "V2") || reason.ends_with(TOO_SLOW))
}

/// The required checks, timings aside, that a judgement did not pass, one per line. The host may be to blame for the load rate
/// (V2) and the drill's own gates, and the reasons of a run that V2 invalidates do not mention the other checks.
pub fn failed_required_checks(judgement: &Value) -> Vec<String> {
    let checks: Vec<&Value> = judgement["checks"].as_array().into_iter().flatten().collect();
    let of = |id: &str| checks.iter().find(|check| check["id"] == *id);
    let lacks = |id: &&str| match of(id) {
        None => REQUIRED.contains(id).then(|| format!("{id}: not judged")),
        Some(check) if check["waived"] == true || check["verdict"] == "pass" => None,
        Some(check) => Some(format!("{id} {}: {}", check["verdict"], check["seen"])),
    };
    REQUIRED.iter().chain(&REQUIRED_IF_JUDGED).filter_map(lacks).collect()
}

/// Whether a run failed only on timings. On a host where `up` itself takes 1.5 times its native duration, such a run deserves a
/// retry before we blame the program.
pub fn only_late(run: &Value) -> bool {
    let reasons = reasons(run);
    run["result"] == "fail"
        && !reasons.is_empty()
        && reasons.iter().all(|reason| TIMING_CHECKS.iter().any(|id| about(reason, id)))
}

/// The consoles of a cluster's VMs; valid as long as the cluster has these VMs.
#[derive(Default)]
pub struct Consoles {
    /// By domain.
    local: Vec<(String, PathBuf)>,
    on_hosts: Vec<PathBuf>,
}

impl Consoles {
    pub fn of(rig: &Rig) -> Consoles {
        // A production kernel is never excused.
        if mode() != "kvm-test-kernel" {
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
    pub fn crashes(&self) -> usize {
        self.local.iter().map(|(_, path)| path).chain(&self.on_hosts).map(|path| count_crashes(&read(path))).sum()
    }

    /// Resets every local VM whose test kernel has hung. A crash sometimes halts the VM before it can reboot, and nothing else would
    /// restart it. The reset does not harm a VM that is rebooting anyway.
    pub fn reset_hung(&self, failed_checks: &[String]) {
        let silent = |domain: &str| failed_checks.iter().any(|line| line.starts_with("ssh.reachable ") && names(line, domain));
        for (domain, path) in self.local.iter().filter(|(domain, _)| silent(domain)) {
            let text = read(path);
            let Some(crash) = crash_since_boot(&text) else { continue };
            step(&format!("{domain} is silent after a crash of its test kernel ({crash}): reset"));
            virsh(&["reset", domain]).exits(0);
        }
    }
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

pub fn count_crashes(console: &str) -> usize {
    CRASHES.iter().map(|what| console.matches(what).count()).sum()
}

fn crash_since_boot(console: &str) -> Option<&str> {
    let since = console.rsplit("[    0.000000] ").next()?;
    let at = CRASHES.iter().filter_map(|what| since.rfind(what)).max()?;
    since[at..].lines().next()
}

/// Runs `work` and returns its result and the times at which VM crashes were detected.
pub fn crashes_during<T: Send>(rig: &Rig, work: impl FnOnce() -> T + Send) -> (T, Vec<Timestamp>) {
    let consoles = Consoles::of(rig);
    let (mut seen, mut at) = (consoles.crashes(), Vec::new());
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

/// Whether a crash happened during this run of a series. A run lasts until the next one starts.
pub fn crashed_in(run: &Value, later: &[Value], crashes: &[Timestamp]) -> bool {
    let Some(from) = began(run) else { return false };
    let until = later.iter().find_map(began).map_or(Timestamp::MAX, |next| next + LATE);
    crashes.iter().any(|crash| (from..until).contains(crash))
}

/// A run's start time, parsed from its name; a drill that could not run here has none.
fn began(run: &Value) -> Option<Timestamp> {
    let name = run["run"].as_str()?;
    let moment = name.get(name.len().checked_sub("20260102-030405".len())?..)?;
    let moment = DateTime::strptime("%Y%m%d-%H%M%S", moment).expect("a run's name ends with its start time");
    Some(moment.to_zoned(TimeZone::UTC).expect("a timestamp").timestamp())
}

#[test]
fn a_crash_excuses_only_its_own_run_and_no_violated_invariant() {
    use serde_json::json;
    let run = |result: &str, reasons: &[&str], lost: u64| json!({ "result": result, "reasons": reasons, "figures": { "lost_acknowledged_writes": lost } });
    for id in INVARIANTS {
        let reason = format!("{id} some title: broken");
        assert_eq!(excuse(&run("fail", &["write-gap longest: 9 s", &reason], 0), true), None, "{id}");
        assert!(excuse(&run("invalid", &[&reason], 0), true).is_some(), "{id} could not be checked");
        assert_eq!(excuse(&run("invalid", &[&reason], 0), false), None, "{id}");
    }
    assert!(excuse(&run("fail", &["I11 others: etcd on controller-1 was restarted"], 0), true).is_some());
    assert_eq!(excuse(&run("fail", &["I11 others: restarted"], 0), false), None);
    assert_eq!(excuse(&run("fail", &["write-gap longest: 9 s"], 1), true), None, "a lost write");
    assert!(excuse(&run("invalid", &["V2 load: the host is too busy"], 0), false).is_some());
    assert_eq!(excuse(&run("invalid", &["V2 load: busy", "V1 the fault: not shown"], 0), false), None);
    assert!(excuse(&Value::Null, true).is_some(), "the run exited before the drill started");

    let runs = [
        json!({ "run": "bridge-20260102-030405" }),
        json!({ "drill": "kubelet-stop", "not_here": "no workers" }),
        json!({ "run": "leader-kill-20260102-030505" }),
    ];
    let in_each = |moment: &str| {
        let crash: Timestamp = moment.parse().expect("a timestamp");
        (0..3).map(|i| crashed_in(&runs[i], &runs[i + 1..], &[crash])).collect::<Vec<_>>()
    };
    assert_eq!(in_each("2026-01-02T03:04:04Z"), [false, false, false]);
    assert_eq!(in_each("2026-01-02T03:04:30Z"), [true, false, false]);
    assert_eq!(in_each("2026-01-02T03:05:06Z"), [true, false, true], "detection lags, so either run may have crashed");
    assert_eq!(in_each("2026-01-02T03:09:00Z"), [false, false, true]);
}

#[test]
fn a_vm_is_reset_only_for_a_crash_since_its_last_boot() {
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

#[test]
fn a_slow_host_excuses_times_and_nothing_else() {
    use serde_json::json;
    // The judgement of a run on a slow host, with one check overridden by the test.
    let judged = |id: &str, verdict: Value| {
        let all = ["V1", "V2", "I1", "I2", "I3", "I4", "I5", "I6", "I7", "I8", "I9", "I10", "I11", "repaired", "write-gap"];
        let usual = |own: &str| if ["V2", "write-gap"].contains(&own) { "unknown" } else { "pass" };
        let check = |own: &&str| {
            let verdict = if *own == id { verdict.clone() } else { json!(usual(own)) };
            (!verdict.is_null()).then(|| json!({ "id": own, "verdict": verdict, "seen": "so", "waived": false }))
        };
        json!({ "result": "invalid", "checks": all.iter().filter_map(check).collect::<Vec<Value>>() })
    };
    assert_eq!(failed_required_checks(&judged("", Value::Null)), Vec::<String>::new());
    for times in ["V2", "write-gap"] {
        assert_eq!(failed_required_checks(&judged(times, json!("fail"))), Vec::<String>::new(), "{times}");
    }
    for id in REQUIRED.iter().chain(&REQUIRED_IF_JUDGED) {
        for verdict in ["unknown", "fail"] {
            assert_eq!(failed_required_checks(&judged(id, json!(verdict))), [format!("{id} \"{verdict}\": \"so\"")]);
        }
        let absent = failed_required_checks(&judged(id, Value::Null));
        assert_eq!(absent.len(), usize::from(REQUIRED.contains(id)), "{absent:?}");
    }
    let mut waived = judged("I10", json!("fail"));
    let at = waived["checks"].as_array().expect("checks").iter().position(|check| check["id"] == "I10").expect("check I10");
    waived["checks"][at]["waived"] = json!(true);
    assert_eq!(failed_required_checks(&waived), Vec::<String>::new());
    assert_eq!(failed_required_checks(&Value::Null).len(), REQUIRED.len(), "the run exited before the drill started");
}
