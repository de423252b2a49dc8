//! Finds what faults have left behind on the VMs.
//!
//! Waits for VMs that are booting, because stopped services may still start by themselves.

use crate::kinds::kill::{IS_JOINING, PROCESSES};
use crate::kinds::reboot::SHUTDOWN_MARKER;
use crate::kinds::skew_clock::{TIME_STOPPED, clock_limit_s};
use crate::kinds::{back_off, fill_disk, writeback};
use crate::model::act::Act;
use crate::model::disk::{DataDisk, FilledDisk};
use crate::model::error::FaultError;
use crate::model::fault::Process;
use crate::model::injector::{Leftover, RepairScope};
use crate::vms::TargetVms;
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

/// The limit for the growth of the response timeout, as a multiple of the first one.
const MAX_TIMEOUT_FACTOR: u32 = 4;

const UNITS: &str = include_str!("leftover_units.sh");
const EFFECTS: &str = include_str!("leftover_effects.sh");

/// The processes on a node that drills may stop.
fn processes(node: &NodePlan) -> Vec<Process> {
    match node.role {
        Role::Worker => vec![Process::Kubelet],
        Role::Controller if node.control_plane => {
            vec![Process::Etcd, Process::KubeApiserver, Process::KubeControllerManager, Process::KubeScheduler]
        }
        Role::Controller => vec![Process::Etcd],
    }
}

/// The script that reports everything that a fault may have left in a guest, one item per line, as `word value…`. It starts few
/// processes, because each is slow on a guest that is short of CPU. It prints nothing while the guest shuts down.
fn script(node: &NodePlan) -> String {
    let processes = processes(node);
    let units: String = processes.iter().map(|process| format!("{process}.service ")).collect();
    let report_states: String =
        processes.iter().map(|process| format!("echo \"states {process} $(states {process})\"\n")).collect();
    let properties = "Id,ActiveState,Job,ActiveEnterTimestampMonotonic";
    format!(
        "[ ! -e {SHUTDOWN_MARKER} ] || exit\n\
         {PROCESSES}{TIME_STOPPED}{IS_JOINING}\
         shown=$(systemctl show --property={properties} {units}systemd-timesyncd.service) || exit\n\
         {UNITS}{report_states}{EFFECTS}"
    )
}

/// Parses the output of [`script`], and fails if it is incomplete. `cert_sum` is the checksum that etcd's certificate should have.
fn parse_leftovers(node: &NodeName, text: &str, cert_sum: Option<&str>) -> Result<Vec<Leftover>, FaultError> {
    if !text.lines().any(|line| line.trim() == "end") {
        let last_line = one_line(text.lines().last().unwrap_or_default());
        return Err(FaultError::ours(format!("{node}: incomplete response, ending in {last_line:?}")));
    }
    let all: Vec<Leftover> = text.lines().filter_map(|line| parse_line(node, line, cert_sum)).collect();
    // The repair of a crash releases the disk and starts the kubelet. Doing either separately would get in its way.
    if let Some(crash) = all.iter().find(|leftover| matches!(leftover.undo, Act::RemountVolumes { .. })) {
        return Ok(vec![crash.clone()]);
    }
    Ok(all)
}

/// The leftover that one line of the script's output shows, with the act that undoes it. Returns `None` if the line is harmless, or
/// names a unit or a disk that no fault touches. `cert_sum` is the checksum that etcd's certificate should have.
fn parse_line(on: &NodeName, line: &str, cert_sum: Option<&str>) -> Option<Leftover> {
    let node = on.clone();
    let words: Vec<&str> = line.split_whitespace().collect();
    let (what, undo) = match words[..] {
        // The fourth word is the unit's job, if it has one. A unit with a job is about to start.
        ["unit", name, "inactive" | "failed", "-" | "0"] | ["unit", name, "inactive" | "failed", "0", "-"] => {
            (format!("a stopped {name}"), Act::Start { node, process: parse_process(name)? })
        }
        // The kernel's state T means that a signal has stopped a process.
        ["states", name, states] if states.contains('T') => {
            (format!("a paused {name}"), Act::Continue { node, process: parse_process(name)? })
        }
        ["rules"] => ("packet rules".to_owned(), Act::Uncut { node }),
        ["netem"] => ("a packet delay".to_owned(), Act::Unslow { node }),
        // `dmsetup table` prints `NAME: 0 SECTORS TARGET OPTIONS…` for each disk.
        ["suspended", name, "1"] | [name, "0", _, "delay", ..] => {
            let disk = parse_disk(name)?;
            (format!("a stalled or slow {disk}"), Act::ReleaseDisk { node, disk })
        }
        [name, "0", _, "flakey", ..] => {
            let disk = parse_disk(name)?;
            (format!("a failing {disk}"), Act::RecoverDisk { node, disk })
        }
        ["crashed"] => ("crashed volumes".to_owned(), Act::RemountVolumes { node }),
        ["lost_volume"] => ("pods that have lost their volumes".to_owned(), Act::RestartPods { node }),
        ["filler"] => ("a full system disk".to_owned(), Act::FreeDisk { node, disk: FilledDisk::System }),
        ["setting", fill_disk::SETTING] => ("a full volume disk".to_owned(), Act::FreeDisk { node, disk: FilledDisk::Volumes }),
        ["setting", writeback::SETTING] => ("delayed writeback".to_owned(), Act::ResetWriteback { node }),
        ["setting", back_off::SETTING] => ("a short back-off".to_owned(), Act::RestoreBackOff { node }),
        ["quota"] => ("a reduced etcd quota".to_owned(), Act::Quota { node, mib: None }),
        ["joining"] => ("an etcd unit configured to join a cluster".to_owned(), Act::Start { node, process: Process::Etcd }),
        ["cert", sum, ..] if cert_sum.is_some_and(|expected| expected != sum) => {
            ("a wrong etcd certificate (an edited one is kept beside it)".to_owned(), Act::RenewCert { node })
        }
        ["skew"] => ("a changed clock".to_owned(), Act::SetClock { node }),
        ["timesync_stopped"] => ("a stopped systemd-timesyncd".to_owned(), Act::SetClock { node }),
        _ => return None,
    };
    Some(Leftover { node: on.clone(), what, undo })
}

fn parse_process(unit: &str) -> Option<Process> {
    serde_json::from_value(unit.into()).ok()
}

fn parse_disk(device: &str) -> Option<DataDisk> {
    serde_json::from_value(device.trim_end_matches(':').into()).ok()
}

/// The leftover for a VM that is not running, or `None` if it runs. `state` is `None` for a VM that is missing in libvirt.
fn vm_leftover(node: &NodeName, state: Option<DomainState>) -> Option<Leftover> {
    let (what, undo) = match state {
        Some(DomainState::Running) => return None,
        // No drill causes this, but nothing else can be repaired on this node before it runs again.
        None => ("a VM missing in libvirt", Act::PowerOn { node: node.clone() }),
        Some(DomainState::Paused) => ("a suspended VM", Act::Resume { node: node.clone() }),
        // No drill causes this either. Resuming fails as long as the host's disk is full.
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

/// What is known about a clock, which decides how strictly it is judged.
#[derive(Debug, Clone, Copy, PartialEq)]
enum ClockHistory {
    /// We have powered the VM on, so its clock comes from a hardware clock with whole seconds.
    JustBooted,
    /// The clock has been set or proven right since the last power-on.
    Settled,
}

/// Why a clock counts as a leftover, if it does. After a power-on the limit is stricter, and a measurement too imprecise to prove
/// the clock right also counts. The clock is then set once, and after that judged like all others.
fn clock_problem(ClockOffset { ahead_s, uncertain_s }: ClockOffset, history: ClockHistory) -> Option<ClockProblem> {
    let limit_s = match history {
        ClockHistory::JustBooted => clock::tolerance_s(),
        ClockHistory::Settled => clock_limit_s(),
    };
    if ahead_s.abs() - uncertain_s > limit_s {
        return Some(ClockProblem::Off { ahead_s });
    }
    let is_proven_right = ahead_s.abs() <= clock::tolerance_s() && uncertain_s < clock::SHORT_ROUND_TRIP_S;
    (history == ClockHistory::JustBooted && !is_proven_right).then_some(ClockProblem::NotSet)
}

/// The result of looking into a guest.
enum Inspection {
    /// The guest has answered, and has these leftovers.
    Answered(Vec<Leftover>),
    /// The VM has stopped running since its state was checked.
    Stopped(Leftover),
}

impl TargetVms {
    /// Finds the VMs that do not run, and then the leftovers inside those that run and are in `scope`.
    pub(super) async fn leftovers_in(&self, scope: &RepairScope) -> Result<Vec<Leftover>, FaultError> {
        let states = self.states().await?;
        let mut all = Vec::new();
        let mut running = Vec::new();
        for node in &self.plan.nodes {
            match vm_leftover(&node.name, states.get(&node.name).copied()) {
                // A VM that we have started needs its clock set.
                None if scope.includes(&node.name) || self.switched_on().contains(&node.name) => running.push(node),
                None => (),
                Some(leftover) => all.push(leftover),
            }
        }
        for answer in join_all(running.into_iter().map(|node| self.leftovers_of(node))).await {
            all.extend(answer?);
        }
        Ok(all)
    }

    /// The leftovers inside one guest, including a wrong clock. Waits for the guest for as long as a boot may take.
    async fn leftovers_of(&self, node: &NodePlan) -> Result<Vec<Leftover>, FaultError> {
        let cert_sum = self.server_cert_sum(&node.name);
        let failures = AtomicU32::new(0);
        let inspection = wait::until(
            format!("{} to be reachable", node.name),
            self.plan.timers.boot_deadline(),
            Duration::from_millis(500),
            |_| (),
            || self.try_to_inspect(node, cert_sum.as_deref(), &failures),
        );
        let mut all = match inspection.await.map_err(FaultError::ours)? {
            Inspection::Answered(all) => all,
            Inspection::Stopped(leftover) => return Ok(vec![leftover]),
        };
        if let Some(clock) = self.clock_leftover(&node.name).await?
            && !all.iter().any(|leftover| leftover.undo == clock.undo)
        {
            all.push(clock);
        }
        Ok(all)
    }

    /// Runs [`script`] in a guest once. `failures` counts the attempts that have not reached the guest.
    async fn try_to_inspect(&self, node: &NodePlan, cert_sum: Option<&str>, failures: &AtomicU32) -> Readiness<Inspection> {
        // The first timeout is short, because connections from before a reboot never respond. Later ones are longer, because
        // responses are slow under load.
        let timeout = self.deadline() / 2 * (1 + failures.load(Ordering::Relaxed)).min(MAX_TIMEOUT_FACTOR);
        let error = match self.guest.run(&node.name, Cmd::script(script(node), timeout)).await {
            Ok(output) => {
                return match parse_leftovers(&node.name, &output.stdout_text(), cert_sum) {
                    Ok(all) => Readiness::Ready(Inspection::Answered(all)),
                    // The script was interrupted, for example by a shutdown.
                    Err(incomplete) => {
                        Readiness::NotYet(format!("{incomplete} ({:?}) {}", output.exit, one_line(&output.stderr_text())))
                    }
                };
            }
            Err(error) => error,
        };
        self.guest.forget(&node.name).await;
        let is_state_check_due = failures.fetch_add(1, Ordering::Relaxed).is_multiple_of(STATE_CHECK_INTERVAL);
        if is_state_check_due && let Some(leftover) = self.stopped_vm(&node.name).await {
            return Readiness::Ready(Inspection::Stopped(leftover));
        }
        Readiness::NotYet(error.to_string())
    }

    /// Measures the clock of a guest, and returns a leftover if it must be set.
    async fn clock_leftover(&self, node: &NodeName) -> Result<Option<Leftover>, FaultError> {
        let offset = self.clock_of(node).await?;
        let history = if self.switched_on().contains(node) { ClockHistory::JustBooted } else { ClockHistory::Settled };
        let Some(problem) = clock_problem(offset, history) else {
            // The clock is right. A later, less precise measurement must not turn it into a leftover.
            self.switched_on().remove(node);
            return Ok(None);
        };
        Ok(Some(Leftover { node: node.clone(), what: problem.to_string(), undo: Act::SetClock { node: node.clone() } }))
    }

    /// The leftover for a VM that has stopped running. Returns `None` if it runs or its state is unknown.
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
            ("lost_volume", Act::RestartPods { node: node() }),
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
        use ClockHistory::{JustBooted, Settled};
        let problem = |ahead_s, uncertain_s, history| clock_problem(ClockOffset { ahead_s, uncertain_s }, history);
        assert_eq!(problem(0.04, 0.01, JustBooted), None);
        assert_eq!(problem(-0.2, 0.01, JustBooted), Some(ClockProblem::Off { ahead_s: -0.2 }));
        for (ahead_s, uncertain_s) in [(-0.2, 0.3), (0.02, 0.3), (0.06, 0.02)] {
            assert_eq!(problem(ahead_s, uncertain_s, JustBooted), Some(ClockProblem::NotSet), "{ahead_s} {uncertain_s}");
            assert_eq!(problem(ahead_s, uncertain_s, Settled), None, "{ahead_s} {uncertain_s}");
        }
        assert_eq!((problem(-0.7, 0.0, Settled), problem(-1.5, 1.0, Settled)), (None, None));
        assert_eq!(problem(-0.9, 0.1, Settled), Some(ClockProblem::Off { ahead_s: -0.9 }));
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
    fn the_script_looks_where_the_faults_leave_their_traces() {
        let traces = [
            crate::model::packets::TABLE,
            crate::vms::OVERRIDE,
            kinds::boot_settings::SETTINGS_DIR,
            kinds::crash::STATE,
            kinds::expire_cert::SERVER_CERT,
            kinds::fill_disk::SYSTEM_FILLER,
            kinds::skew_clock::UNSKEW_SCRIPT,
            kinds::slow::IS_SLOWED,
        ];
        for trace in traces {
            assert!(EFFECTS.contains(trace), "{trace}");
        }
    }

    #[test]
    fn a_unit_about_to_start_is_no_leftover() {
        assert_eq!(leftovers("unit etcd inactive 57 -"), []);
    }

    #[test]
    fn incomplete_output_is_an_error() {
        let error = parse_leftovers(&NodeName::controller(1), "unit etcd active 0 -\n", None).expect_err("incomplete");
        assert!(error.message.contains("controller-1"), "{error}");
    }
}
