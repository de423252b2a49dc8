//! Finds what faults have left behind on the VMs.
//!
//! Waits for VMs that are booting, because stopped services may still start by themselves.

use crate::kinds::boot_settings::SETTINGS_DIR;
use crate::kinds::fill_disk::{self, SYSTEM_FILLER};
use crate::kinds::reboot::SHUTDOWN_MARKER;
use crate::kinds::skew_clock::{TIME_STOPPED, UNSKEW_SCRIPT, clock_limit_s};
use crate::kinds::slow::IS_SLOWED;
use crate::kinds::{back_off, crash, writeback};
use crate::model::act::Act;
use crate::model::disk::{DataDisk, FilledDisk};
use crate::model::error::FaultError;
use crate::model::fault::Process;
use crate::model::injector::{Leftover, Scope};
use crate::model::packets::TABLE;
use crate::vms::{JOINING, OVERRIDE, PROCESSES, Vms};
use futures::future::join_all;
use ktcw_adapters::ssh::clock::ClockOffset;
use ktcw_adapters::ssh::{Cmd, clock};
use ktcw_model::host::DomainState;
use ktcw_model::plan::NodePlan;
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::{NodeName, Role};
use ktcw_model::wait;
use ktcw_model::wait::Readiness;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// How many failed attempts to reach a VM there are between two checks of its libvirt state.
const STATE_CHECK_INTERVAL: u32 = 6;

/// Limit for the growth of the response timeout, as a multiple of the first one.
const MAX_TIMEOUT_FACTOR: u32 = 4;

/// Processes on a node that drills may stop.
fn processes(node: &NodePlan) -> Vec<Process> {
    match node.role {
        Role::Worker => vec![Process::Kubelet],
        Role::Controller if node.control_plane => {
            vec![Process::Etcd, Process::KubeApiserver, Process::KubeControllerManager, Process::KubeScheduler]
        }
        Role::Controller => vec![Process::Etcd],
    }
}

/// Reports the units in `shown`, the output of one `systemctl show`. For the time service, only whether it was stopped.
const UNITS: &str = r#"report_unit() {
  case $unit in
    '') ;;
    systemd-timesyncd) if time_stopped "$state" "$entered"; then timesync_stopped=1; fi ;;
    *) echo "unit $unit $state $job -" ;;
  esac
  unit='' state='' job='' entered=''
}
timesync_stopped='' unit=''
while IFS='=' read -r key value; do
  case $key in
    Id) unit=${value%.service} ;;
    ActiveState) state=$value ;;
    Job) job=$value ;;
    ActiveEnterTimestampMonotonic) entered=$value ;;
    '') report_unit ;;
  esac
done <<<"$shown"
report_unit
states() { processes "$1" | while read -r _ state _; do printf %s "$state"; done; }
"#;

/// Script that reports everything a fault may have left in a guest, one item per line, as `word value…`. Starts few processes,
/// because each is slow on a guest that is short of CPU.
fn script(node: &NodePlan) -> String {
    let processes = processes(node);
    let units: Vec<String> = processes.iter().map(|process| format!("{process}.service")).collect();
    let mut text = format!(
        "[ ! -e {SHUTDOWN_MARKER} ] || exit\n{}{}shown=$(systemctl show --property=Id,ActiveState,Job,ActiveEnterTimestampMonotonic {} systemd-timesyncd.service) \
         || exit\n{UNITS}",
        PROCESSES,
        TIME_STOPPED,
        units.join(" ")
    );
    for process in processes {
        text.push_str(&format!("echo \"states {process} $(states {process})\"\n"));
    }
    text.push_str(&format!(
        "if nft list table {TABLE} >/dev/null 2>&1; then echo rules; fi\n\
         if {is_slowed}; then echo netem; fi\n\
         dmsetup table\n\
         for dm in /sys/block/dm-*/dm; do echo \"suspended $(<$dm/name) $(<$dm/suspended)\"; done\n\
         if [ -e {override_file} ]; then if {joining}; then echo joining; else echo quota; fi; fi\n\
         if [ -e /etc/etcd/pki/server.pem ]; then echo \"cert $(sha256sum </etc/etcd/pki/server.pem)\"; fi\n\
         if [ -e {skew} ]; then echo skew; elif [ -n \"$timesync_stopped\" ]; then echo timesync_stopped; fi\n\
         if [ -e {SYSTEM_FILLER} ]; then echo filler; fi\n\
         if [ -e {crash_state} ]; then echo crashed; fi\n\
         for file in {SETTINGS_DIR}/*; do echo \"setting ${{file##*/}}\"; done\n\
         echo end\n",
        override_file = OVERRIDE,
        crash_state = crash::STATE,
        is_slowed = IS_SLOWED,
        joining = JOINING,
        skew = UNSKEW_SCRIPT,
    ));
    text
}

/// Parses the output of `script`. The error says that it is incomplete.
fn parse_leftovers(node: &NodeName, text: &str, cert: Option<&str>) -> Result<Vec<Leftover>, FaultError> {
    let mut all = Vec::new();
    let mut push = |what: String, undo| all.push(Leftover { node: node.clone(), what, undo });
    let process = |word: &str| -> Option<Process> { serde_json::from_value(word.into()).ok() };
    let disk = |word: &str| -> Option<DataDisk> { serde_json::from_value(word.trim_end_matches(':').into()).ok() };
    let mut complete = false;
    for line in text.lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words.as_slice() {
            // A unit with a job is about to start.
            ["unit", name, "inactive" | "failed", "-" | "0"] | ["unit", name, "inactive" | "failed", "0", "-"] => {
                let Some(process) = process(name) else { continue };
                push(format!("a stopped {name}"), Act::Start { node: node.clone(), process });
            }
            ["states", name, states] if states.contains('T') => {
                let Some(process) = process(name) else { continue };
                push(format!("a paused {name}"), Act::Continue { node: node.clone(), process });
            }
            ["rules"] => push("packet rules".to_owned(), Act::Uncut { node: node.clone() }),
            ["netem"] => push("a packet delay".to_owned(), Act::Unslow { node: node.clone() }),
            ["suspended", name, "1"] | [name, "0", _, "delay", ..] => {
                let Some(disk) = disk(name) else { continue };
                push(format!("a stalled or slow {disk}"), Act::ReleaseDisk { node: node.clone(), disk });
            }
            [name, "0", _, "flakey", ..] => {
                let Some(disk) = disk(name) else { continue };
                push(format!("a failing {disk}"), Act::RecoverDisk { node: node.clone(), disk });
            }
            ["crashed"] => push("crashed volumes".to_owned(), Act::RemountVolumes { node: node.clone() }),
            ["filler"] => push("a full system disk".to_owned(), Act::FreeDisk { node: node.clone(), disk: FilledDisk::System }),
            ["setting", fill_disk::SETTING] => {
                push("a full volume disk".to_owned(), Act::FreeDisk { node: node.clone(), disk: FilledDisk::Volumes })
            }
            ["setting", writeback::SETTING] => push("delayed writeback".to_owned(), Act::ResetWriteback { node: node.clone() }),
            ["setting", back_off::SETTING] => push("a short back-off".to_owned(), Act::RestoreBackOff { node: node.clone() }),
            ["quota"] => push("a reduced etcd quota".to_owned(), Act::Quota { node: node.clone(), mib: None }),
            ["joining"] => {
                push(
                    "an etcd unit configured to join a cluster".to_owned(),
                    Act::Start { node: node.clone(), process: Process::Etcd },
                );
            }
            ["cert", sum, ..] if cert.is_some_and(|cert| cert != *sum) => {
                push(
                    "a wrong etcd certificate (an edited one is kept beside it)".to_owned(),
                    Act::RenewCert { node: node.clone() },
                );
            }
            ["skew"] => push("a changed clock".to_owned(), Act::SetClock { node: node.clone() }),
            ["timesync_stopped"] => push("a stopped systemd-timesyncd".to_owned(), Act::SetClock { node: node.clone() }),
            ["end"] => complete = true,
            _ => (),
        }
    }
    // Releasing the disk or starting the kubelet would get in the way of that repair, which does both.
    if let Some(crash) = all.iter().find(|left| matches!(left.undo, Act::RemountVolumes { .. })) {
        all = vec![crash.clone()];
    }
    if complete {
        Ok(all)
    } else {
        Err(FaultError::ours(format!(
            "{node}: incomplete response, ending in {:?}",
            one_line(text.lines().last().unwrap_or_default())
        )))
    }
}

/// The leftover for a VM that is not running, or `None` if it runs. `state` is `None` for a VM missing in libvirt.
fn vm_leftover(node: &NodeName, state: Option<DomainState>) -> Option<Leftover> {
    let (what, undo) = match state {
        Some(DomainState::Running) => return None,
        // Not caused by a drill, but nothing else can be repaired on this node before it runs again.
        None => ("a VM missing in libvirt", Act::PowerOn { node: node.clone() }),
        Some(DomainState::Paused) => ("a suspended VM", Act::Resume { node: node.clone() }),
        // Not caused by a drill. Resuming fails as long as the host's disk is full.
        Some(DomainState::PausedIoError) => ("a VM paused by a host disk error", Act::Resume { node: node.clone() }),
        Some(DomainState::Unknown) => ("an unreachable host", Act::PowerOn { node: node.clone() }),
        _ => ("a powered-off VM", Act::PowerOn { node: node.clone() }),
    };
    Some(Leftover { node: node.clone(), what: what.to_owned(), undo })
}

/// Why a clock counts as a leftover.
#[derive(Debug, PartialEq, thiserror::Error)]
enum ClockProblem {
    #[error("a clock that is off by {ahead_s:+.1} s")]
    Off { ahead_s: f64 },
    #[error("a clock not set since the VM was powered on")]
    NotSet,
}

/// Why a clock counts as a leftover, if it does. After a power-on (`booted`) the limit is stricter, and a measurement too
/// imprecise to prove the clock right also counts. The clock is then set once, and after that judged like all others.
fn clock_problem(seen: ClockOffset, booted: bool) -> Option<ClockProblem> {
    let ClockOffset { ahead_s, uncertain_s } = seen;
    let off = |limit: f64| ahead_s.abs() - uncertain_s > limit;
    if off(if booted { clock::tolerance_s() } else { clock_limit_s() }) {
        return Some(ClockProblem::Off { ahead_s });
    }
    let right = ahead_s.abs() <= clock::tolerance_s() && uncertain_s < clock::SHORT_ROUND_TRIP_S;
    (booted && !right).then_some(ClockProblem::NotSet)
}

impl Vms {
    /// Checks the VM states first, because guests that are not running cannot respond.
    pub(super) async fn leftovers_in(&self, scope: &Scope) -> Result<Vec<Leftover>, FaultError> {
        let states = self.states().await?;
        let mut all = Vec::new();
        let mut running = Vec::new();
        for node in &self.plan.nodes {
            match vm_leftover(&node.name, states.get(&node.name).copied()) {
                // A VM that we have started needs its clock set.
                None if scope.includes(&node.name) || self.switched_on().contains(&node.name) => running.push(node),
                None => (),
                Some(left) => all.push(left),
            }
        }
        for answer in join_all(running.into_iter().map(|node| self.leftovers_of(node))).await {
            all.extend(answer?);
        }
        Ok(all)
    }

    async fn leftovers_of(&self, node: &NodePlan) -> Result<Vec<Leftover>, FaultError> {
        let boot = self.plan.timers.boot_deadline();
        let sum = self.server_cert_sum(&node.name);
        let failures = AtomicU32::new(0);
        let ask = || async {
            // Start with a short timeout, because connections from before a reboot never respond. Then wait longer, because
            // responses are slow under load.
            let timeout = self.deadline() / 2 * (1 + failures.load(Ordering::Relaxed)).min(MAX_TIMEOUT_FACTOR);
            match self.guest.run(&node.name, Cmd::script(script(node), timeout)).await {
                // A script that was interrupted, as by a shutdown, has incomplete output.
                Ok(output) => match parse_leftovers(&node.name, &output.stdout_text(), sum.as_deref()) {
                    Ok(all) => Readiness::Ready(Ok(all)),
                    Err(cut) => Readiness::NotYet(format!("{cut} ({:?}) {}", output.exit, one_line(&output.stderr_text()))),
                },
                Err(error) => {
                    self.guest.forget(&node.name).await;
                    // The VM may have stopped since its state was checked.
                    let due = failures.fetch_add(1, Ordering::Relaxed).is_multiple_of(STATE_CHECK_INTERVAL);
                    let left = if due { self.stopped_vm(&node.name).await } else { None };
                    left.map_or_else(|| Readiness::NotYet(error.to_string()), |left| Readiness::Ready(Err(left)))
                }
            }
        };
        let asked = wait::until(format!("{} to be reachable", node.name), boot, Duration::from_millis(500), |_| (), ask).await;
        let mut all = match asked.map_err(FaultError::ours)? {
            Ok(all) => all,
            Err(left) => return Ok(vec![left]),
        };
        let seen = self.clock_of(&node.name).await?;
        let undo = Act::SetClock { node: node.name.clone() };
        let booted = self.switched_on().contains(&node.name);
        match clock_problem(seen, booted) {
            // The clock is right. A later, less precise measurement must not turn it into a leftover.
            None => _ = self.switched_on().remove(&node.name),
            Some(_) if all.iter().any(|left| left.undo == undo) => (),
            Some(problem) => all.push(Leftover { node: node.name.clone(), what: problem.to_string(), undo }),
        }
        Ok(all)
    }

    /// The leftover for a VM that has stopped running. `None` if it runs or its state is unknown.
    async fn stopped_vm(&self, node: &NodeName) -> Option<Leftover> {
        vm_leftover(node, self.states().await.ok()?.get(node).copied())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::{self, PRESETS};
    use crate::model::time_bounds::Timing;
    use std::mem::discriminant;

    fn leftovers(text: &str) -> Vec<Leftover> {
        parse_leftovers(&NodeName::controller(1), &format!("{text}\nend\n"), Some("abc")).expect("complete")
    }

    fn undos(text: &str) -> Vec<Act> {
        leftovers(text).into_iter().map(|left| left.undo).collect()
    }

    /// A line of the script's output for each kind of leftover, and the act that undoes it.
    fn samples() -> Vec<(&'static str, Act)> {
        let node = || NodeName::controller(1);
        vec![
            ("unit etcd inactive 0 -", Act::Start { node: node(), process: Process::Etcd }),
            ("unit kube-scheduler failed -", Act::Start { node: node(), process: Process::KubeScheduler }),
            ("states etcd T", Act::Continue { node: node(), process: Process::Etcd }),
            ("rules", Act::Uncut { node: node() }),
            ("netem", Act::Unslow { node: node() }),
            ("suspended etcd 1", Act::ReleaseDisk { node: node(), disk: DataDisk::Etcd }),
            ("volumes: 0 8 delay 254:32 0 0 254:32 0 200", Act::ReleaseDisk { node: node(), disk: DataDisk::Volumes }),
            ("etcd: 0 8 flakey 254:32 0 0 1 1 error_writes", Act::RecoverDisk { node: node(), disk: DataDisk::Etcd }),
            ("unit kubelet failed -\ncrashed", Act::RemountVolumes { node: node() }),
            ("filler", Act::FreeDisk { node: node(), disk: FilledDisk::System }),
            ("setting full-volume-disk", Act::FreeDisk { node: node(), disk: FilledDisk::Volumes }),
            ("setting writeback", Act::ResetWriteback { node: node() }),
            ("setting short-back-off", Act::RestoreBackOff { node: node() }),
            ("quota", Act::Quota { node: node(), mib: None }),
            ("joining", Act::Start { node: node(), process: Process::Etcd }),
            ("cert def -", Act::RenewCert { node: node() }),
            ("skew", Act::SetClock { node: node() }),
            ("timesync_stopped", Act::SetClock { node: node() }),
        ]
    }

    /// Otherwise nothing would notice a new kind of fault that a killed drill has left on a node.
    #[test]
    fn what_a_preset_repairs_is_found_as_a_leftover() {
        let nodes = [NodeName::worker(0)];
        let of_vms = [None, Some(DomainState::Paused)].map(|state| vm_leftover(&nodes[0], state).expect("it does not run").undo);
        let found: Vec<_> = samples().into_iter().map(|(_, undo)| undo).chain(of_vms).map(|undo| discriminant(&undo)).collect();
        for (name, fault) in PRESETS {
            for repair in kinds::script(&fault, &nodes, &[], &Timing::native(), "").repair {
                // A user may have cordoned a node too, and `Uncut` also ends a partition.
                let is_exempt = matches!(repair, Act::Uncordon { .. } | Act::Reconnect { .. });
                assert!(is_exempt || found.contains(&discriminant(&repair)), "{name}: no leftover leads to `{repair}`");
            }
        }
    }

    /// On a busy host an imprecise measurement could hide a wrong clock, which would then be found after the repair.
    #[test]
    fn after_power_on_a_clock_counts_as_wrong_until_proven_right() {
        let problem = |ahead_s, uncertain_s, booted| clock_problem(ClockOffset { ahead_s, uncertain_s }, booted);
        assert_eq!(problem(0.04, 0.01, true), None);
        assert_eq!(problem(-0.2, 0.01, true), Some(ClockProblem::Off { ahead_s: -0.2 }));
        for (ahead_s, uncertain_s) in [(-0.2, 0.3), (0.02, 0.3), (0.06, 0.02)] {
            assert_eq!(problem(ahead_s, uncertain_s, true), Some(ClockProblem::NotSet), "{ahead_s} {uncertain_s}");
            assert_eq!(problem(ahead_s, uncertain_s, false), None, "{ahead_s} {uncertain_s}");
        }
        assert_eq!((problem(-0.7, 0.0, false), problem(-1.5, 1.0, false)), (None, None));
        assert_eq!(problem(-0.9, 0.1, false), Some(ClockProblem::Off { ahead_s: -0.9 }));
    }

    #[test]
    fn each_leftover_has_a_description_and_an_undo() {
        let quiet = "unit etcd active 0 -\nstates etcd S\nunit kube-apiserver activating 0 -\nstates kube-apiserver \ncert abc -";
        assert_eq!(leftovers(quiet), []);
        assert_eq!(leftovers("etcd: 0 8 linear 254:32 0\nsuspended etcd 0\nsuspended of-the-user 1\nsetting *"), []);
        let mut descriptions = Vec::new();
        for (line, undo) in samples() {
            assert_eq!(undos(line), [undo], "{line}");
            descriptions.extend(leftovers(line).iter().map(|left| format!("{line}: {} → {}", left.what, left.undo)));
        }
        insta::assert_snapshot!(descriptions.join("\n"));
    }

    /// Runs the `UNITS` script on output of `systemctl show`: blocks separated by empty lines.
    fn run_units_script(shown: &str) -> String {
        let text = format!(
            "{}shown={}\n{UNITS}echo \"timesync_stopped=$timesync_stopped\"\n",
            TIME_STOPPED,
            ktcw_adapters::ssh::quote(shown)
        );
        let output = std::process::Command::new("bash").args(["-c", &text]).output().expect("bash");
        assert_eq!(String::from_utf8_lossy(&output.stderr), "");
        String::from_utf8(output.stdout).expect("text")
    }

    #[test]
    fn one_systemctl_call_reports_all_units() {
        let unit = |id: &str, state: &str, job: &str, entered: u64| {
            format!("Id={id}.service\nActiveState={state}\n{job}ActiveEnterTimestampMonotonic={entered}")
        };
        let all = [
            unit("etcd", "active", "", 12),
            unit("kube-apiserver", "inactive", "Job=57\n", 12),
            unit("kube-scheduler", "failed", "Job=0\n", 12),
            unit("systemd-timesyncd", "inactive", "", 7),
        ];
        let output = run_units_script(&all.join("\n\n"));
        assert_eq!(
            output.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect::<Vec<_>>(),
            ["unit etcd active -", "unit kube-apiserver inactive 57 -", "unit kube-scheduler failed 0 -", "timesync_stopped=1"]
        );
        assert_eq!(undos(&output), [Act::Start { node: NodeName::controller(1), process: Process::KubeScheduler }]);
        for (state, entered) in [("active", 7), ("inactive", 0)] {
            let fine = run_units_script(&unit("systemd-timesyncd", state, "", entered));
            assert_eq!(fine, "timesync_stopped=\n", "{state} {entered}: running, or never started since boot");
        }
    }

    #[test]
    fn a_unit_about_to_start_is_no_leftover_and_incomplete_output_is_an_error() {
        assert_eq!(leftovers("unit etcd inactive 57 -"), []);
        let error = parse_leftovers(&NodeName::controller(1), "unit etcd active 0 -\n", None).expect_err("incomplete");
        assert!(error.message.contains("controller-1"), "{error}");
    }
}
