//! Checks each node on its own: SSH host key, boot, systemd units, clock, and file permissions.

use super::hint;
use super::report::{Finding, Group, HealthCheck, HealthReport, count, list};
use super::sections::Sections;
use crate::observed::{BOOTED, NodeAnswers, Observed, SshLink, TIME_DAEMON};
use crate::thresholds::CLOCK_OFFSET_S;
use jiff::Timestamp;
use ktcw_adapters::ssh::clock::ClockOffset;
use ktcw_adapters::ssh::reseed::{self, Reseeded};
use ktcw_adapters::ssh::systemd::{Service, Unit, Units};
use ktcw_model::event::Verdict;
use ktcw_model::host::DomainState;
use ktcw_model::plan::{NodePlan, Plan, VOLUMES_DIR};
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::NodeName;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

/// The journal records a restore at most this long after the VMs resumed, in seconds.
const RESTORE_SLACK_S: f64 = 5.0;
/// The kernel reseeds its random number generator at least this often, in seconds: twice `CRNG_RESEED_INTERVAL` in Linux'
/// `drivers/char/random.c`.
const RESEED_INTERVAL_S: f64 = 120.0;

pub(crate) fn judge(plan: &Plan, seen: &Observed) -> Vec<HealthCheck> {
    let mut checks = Vec::new();
    for node in &plan.nodes {
        let Some(observed) = seen.nodes.get(&node.name) else { continue };
        checks.extend(system_checks(plan, node, observed, seen.restored));
        checks.extend(unit_checks(plan, node, observed));
    }
    checks
}

/// Checks a node's operating system. A check whose data is missing is unknown. `restored` is the time of a recent restore from a memory
/// image, after which the kernel must have reseeded its random numbers.
fn system_checks(plan: &Plan, node: &NodePlan, seen: &NodeAnswers, restored: Option<Timestamp>) -> Vec<HealthCheck> {
    let probe = seen.probe.as_ref().map_err(Clone::clone);
    let units = seen.units.as_ref().map_err(Clone::clone);
    let unknown = |why: String| Finding::unknown(why).hint(hint(plan, &format!("ssh {}", node.name)));

    let mut findings = vec![judge_ssh_link(plan, node, &seen.link)];
    let boot = probe.clone().and_then(|probe| judge_boot(plan, node, probe, units.clone()?));
    findings.push(("boot.finished", boot.unwrap_or_else(unknown)));
    let failed_units = units.clone().and_then(|units| judge_failed_units(plan, node, units));
    findings.push(("units.failed", failed_units.unwrap_or_else(unknown)));
    let clock = if units.is_ok_and(is_time_daemon_stopped) {
        stopped_time_daemon(plan, &seen.clock)
    } else {
        judge_clock(plan, node, &seen.clock)
    };
    findings.push(("clock.offset", clock));
    if let Some(restored) = restored {
        let ago_s = plan.resolved.dilation.to_cluster_s(seen.asked.duration_since(restored).as_secs_f64());
        let reseeding = probe.clone().and_then(|probe| judge_reseeding(probe, ago_s));
        findings.push(("random.reseeded", reseeding.unwrap_or_else(unknown).hint(hint(plan, "resume"))));
    }
    let files = probe.clone().and_then(|probe| parse_files(&probe.get("files")?.body));
    let files = files.as_ref().map_err(Clone::clone);
    findings.push(("files.seed", files.clone().map_or_else(unknown, |files| judge_seed_files(plan, node, files))));
    findings.push(("files.secret", files.map_or_else(unknown, |files| judge_secret_files(plan, node, files))));
    if node.has_kubelet() {
        let mounts = probe.and_then(|probe| probe.get("volume-disk"));
        findings.push(("disk.volumes", mounts.map_or_else(unknown, |mounts| judge_volume_disk(plan, node, &mounts.body))));
    }
    findings.into_iter().map(|(id, finding)| finding.into_check(Group::Vms, id, Some(&node.name))).collect()
}

/// Checks each systemd unit that the plan has for a node.
fn unit_checks(plan: &Plan, node: &NodePlan, seen: &NodeAnswers) -> Vec<HealthCheck> {
    let uptime_s = seen.probe.as_ref().map_err(Clone::clone).and_then(uptime);
    let mut checks = Vec::new();
    for name in &node.units {
        let finding = match (&seen.units, &uptime_s) {
            (Err(why), _) | (_, Err(why)) => Finding::unknown(why.clone()),
            (Ok(units), Ok(uptime_s)) => match units.get(name.as_str()) {
                Some(unit) => judge_unit(unit, *uptime_s, MinUptime::of(plan)),
                None => Finding::unknown("systemd did not report this unit"),
            },
        };
        let logs = hint(plan, &format!("logs {} {}", node.name, short_name(name)));
        checks.push(finding.hint(logs).into_check(Group::Vms, format!("unit.{}", short_name(name)), Some(&node.name)));
    }
    checks
}

/// The first step after a VM was paused because of a full disk. Without free space, a resumed VM is paused again.
pub const FREE_DISK_SPACE: &str = "free disk space for the storage pool (df -h)";

/// Why a VM in this libvirt state does not respond, and what to do next. Returns `None` if it is running.
pub fn explain_state(plan: &Plan, state: DomainState) -> Option<(&'static str, String)> {
    let again = hint(plan, "up");
    Some(match state {
        DomainState::Running => return None,
        DomainState::PausedIoError => {
            ("the VM is paused: the host could not write to its disk (disk full?)", format!("{FREE_DISK_SPACE}, then: {again}"))
        }
        DomainState::Paused => ("the VM is paused", again),
        DomainState::ShuttingDown => ("the VM is shutting down", again),
        DomainState::ShutOff => ("the VM is off", again),
        DomainState::Crashed => ("the VM has crashed", again),
        DomainState::Unknown => ("neither the VM nor its host answers", "ktcw-vm host list".to_owned()),
    })
}

/// Replaces the SSH error of unreachable nodes with the VM state from libvirt, if that explains it: a VM that is off or paused
/// is not a network problem.
pub fn explain_unreachable(report: &mut HealthReport, plan: &Plan, states: &BTreeMap<NodeName, DomainState>) {
    for check in report.checks.iter_mut().filter(|check| check.id == "ssh.reachable" && check.verdict == Verdict::Fail) {
        let state = check.node.as_ref().and_then(|node| states.get(node));
        let Some((why, next)) = state.and_then(|state| explain_state(plan, *state)) else { continue };
        let ssh_error = std::mem::replace(&mut check.summary, why.to_owned());
        check.evidence = if check.evidence.is_empty() { ssh_error } else { format!("{ssh_error}\n{}", check.evidence) };
        check.hint = Some(next);
    }
}

/// Turns `etcd.service` into `etcd`, as it is written on the command line.
fn short_name(unit: &str) -> &str {
    unit.strip_suffix(".service").unwrap_or(unit)
}

/// Returns the ID of the check with its result, because a wrong host key has an ID of its own.
fn judge_ssh_link(plan: &Plan, node: &NodePlan, link: &SshLink) -> (&'static str, Finding) {
    match link {
        SshLink::Up => {
            let finding = Finding::pass(format!("SSH to {} works and the host key matches", node.ip));
            ("ssh.reachable", finding)
        }
        SshLink::HostKey { addr, seen, pinned } => {
            let finding = Finding::fail(format!("the host key at {addr} is {seen}, expected {pinned}"))
                .evidence([
                    format!("received {seen}"),
                    format!("expected {pinned}"),
                    "no further checks were run on this node".to_owned(),
                ])
                .hint(hint(plan, &format!("console {}", node.name)));
            ("ssh.host-key", finding)
        }
        SshLink::Down(why) => {
            let finding = Finding::fail(one_line(why)).hint(hint(plan, &format!("console {}", node.name)));
            ("ssh.reachable", finding)
        }
    }
}

/// Groups the lines of `grep -H ''` output (`path:line`) by path.
pub(super) fn by_path(body: &str) -> BTreeMap<&str, String> {
    let mut all: BTreeMap<&str, String> = BTreeMap::new();
    for line in body.lines() {
        if let Some((path, text)) = line.split_once(':')
            && path.starts_with('/')
        {
            let file = all.entry(path).or_default();
            file.push_str(text);
            file.push('\n');
        }
    }
    all
}

/// Seconds since the node booted.
fn uptime(probe: &Sections) -> Result<f64, String> {
    let files = by_path(&probe.get("state")?.body);
    let text = files.get("/proc/uptime").ok_or("the node did not report its uptime")?;
    text.split_whitespace()
        .next()
        .and_then(|first| first.parse().ok())
        .ok_or_else(|| format!("invalid uptime {:?}", one_line(text)))
}

/// VMs restored from the same memory image produce the same random numbers until their kernels reseed.
/// The restore was `ago_s` seconds of cluster time ago.
fn judge_reseeding(probe: &Sections, ago_s: f64) -> Result<Finding, String> {
    let up_s = uptime(probe)?;
    let restored_s = up_s - ago_s;
    if restored_s < 0.0 {
        return Ok(Finding::pass(format!("booted {up_s:.0} s ago, after the last restore")));
    }
    if ago_s > RESEED_INTERVAL_S {
        return Ok(Finding::pass(format!("restored {ago_s:.0} s ago; the kernel has reseeded its random numbers since")));
    }
    let files = by_path(&probe.get("state")?.body);
    let Some(text) = files.get(reseed::RECORD) else {
        return Ok(Finding::fail("the kernel's random numbers were not reseeded after the restore"));
    };
    let Reseeded { at_s, by_kernel } =
        Reseeded::parse(text).ok_or_else(|| format!("invalid content of {}: {:?}", reseed::RECORD, one_line(text)))?;
    let is_after_restore = at_s >= restored_s - RESTORE_SLACK_S;
    Ok(if !is_after_restore {
        Finding::fail(format!("the kernel's random numbers were last reseeded {:.0} s before the restore", restored_s - at_s))
    } else if by_kernel {
        Finding::pass("the kernel reseeded its random numbers during the restore")
    } else {
        Finding::pass("the kernel's random numbers were reseeded after the restore")
    })
}

/// What cloud-init has written to `result.json` at its end.
struct CloudInitResult {
    errors: Vec<String>,
    datasource: String,
}

impl CloudInitResult {
    fn parse(json: &str) -> Result<CloudInitResult, String> {
        let result: Value = serde_json::from_str(json).map_err(|error| format!("invalid cloud-init result.json: {error}"))?;
        let v1 = result.get("v1").ok_or("invalid cloud-init result.json: no v1 field")?;
        let errors = v1.get("errors").and_then(Value::as_array).ok_or("invalid cloud-init result.json: no errors field")?;
        Ok(CloudInitResult {
            errors: errors.iter().map(|error| error.as_str().map_or_else(|| one_line(&error.to_string()), one_line)).collect(),
            datasource: one_line(v1.get("datasource").and_then(Value::as_str).unwrap_or("an unknown datasource")),
        })
    }
}

/// The hostname must be correct, cloud-init must have finished without errors, and systemd must have reached `BOOTED`.
/// An error means that the node has not reported enough to decide.
fn judge_boot(plan: &Plan, node: &NodePlan, probe: &Sections, units: &Units) -> Result<Finding, String> {
    let files = by_path(&probe.get("state")?.body);
    let up_s = uptime(probe)?;
    let boot_state = active_state(units, BOOTED).ok_or("systemd did not report the state of the boot")?;
    let hostname = files.get("/proc/sys/kernel/hostname").ok_or("the node did not report its hostname")?.trim();

    let finding = if hostname != node.name.to_string() {
        Finding::fail(format!("the hostname is {:?}, expected {}", one_line(hostname), node.name))
    } else if let Some(result) = files.get("/run/cloud-init/result.json") {
        let CloudInitResult { errors, datasource } = CloudInitResult::parse(result)?;
        if !errors.is_empty() {
            Finding::fail(format!("cloud-init finished with errors: {}", list(&errors))).evidence(errors)
        } else if boot_state != "active" {
            Finding::fail(format!("{BOOTED} is {} {up_s:.0} s after boot", one_line(boot_state)))
        } else {
            Finding::pass(format!("up for {up_s:.0} s; cloud-init finished without errors"))
                .evidence([format!("{BOOTED} is active; cloud-init used {datasource}")])
        }
    } else {
        Finding::fail(format!("cloud-init has not finished {up_s:.0} s after boot"))
    };
    Ok(finding.hint(hint(plan, &format!("ssh {} -- cloud-init status --long", node.name))))
}

/// `mounts` has the lines of `/proc/self/mounts` for the directory of the volumes.
fn judge_volume_disk(plan: &Plan, node: &NodePlan, mounts: &str) -> Finding {
    if mounts.contains("/dev/mapper/volumes ") {
        return Finding::pass(format!("mounted at {VOLUMES_DIR}"));
    }
    Finding::fail("the volume disk is not mounted, so pods cannot start here")
        .hint(hint(plan, &format!("ssh {} -- journalctl -b -u ktcw-disk@volumes -u var-lib-volumes.mount", node.name)))
}

fn judge_failed_units(plan: &Plan, node: &NodePlan, units: &Units) -> Result<Finding, String> {
    // This unit always exists: without it, the list is not valid.
    active_state(units, BOOTED).ok_or("systemd did not report its units")?;
    let failed: Vec<String> =
        units.keys().filter(|unit| active_state(units, unit) == Some("failed")).map(|unit| one_line(unit)).collect();
    let Some(first) = failed.first() else { return Ok(Finding::pass("no failed units")) };
    let look = hint(plan, &format!("ssh {} -- systemctl status {first}", node.name));
    Ok(Finding::fail(format!("failed units: {}", list(&failed))).hint(look))
}

fn active_state<'a>(units: &'a Units, unit: &str) -> Option<&'a str> {
    units.get(unit).map(|unit| unit.active.as_str())
}

/// How long a restarted unit must stay up to count as running, in seconds: after one or two restarts, and after more.
#[derive(Clone, Copy)]
struct MinUptime {
    after_one: f64,
    after_many: f64,
}

impl MinUptime {
    fn of(plan: &Plan) -> Self {
        let timers = &plan.timers;
        Self { after_one: timers.lease_duration_s.into(), after_many: timers.probe_deadline_s.into() }
    }
}

/// From this many restarts on, a unit may be in a crash loop.
const CRASH_LOOP_RESTARTS: u32 = 3;
/// After this uptime, earlier restarts of a unit are ignored, in seconds.
const STABLE_S: f64 = 600.0;

/// Whether a running unit may be in a slow crash loop: it restarted often, and has been up for less than twice its average time
/// between restarts. A healthy unit looks the same after drills have killed it a few times.
pub(super) fn may_be_crash_looping(restarts: u32, up_s: f64, uptime_s: f64) -> bool {
    let before_s = (uptime_s - up_s).max(0.0) / f64::from(restarts.max(1));
    restarts >= CRASH_LOOP_RESTARTS && up_s < (2.0 * before_s).min(STABLE_S)
}

/// A unit must be loaded and running. If it has restarted, it must also have stayed up for the time that `min_uptime` demands.
/// A shorter time gives an unknown result, or a failure after many restarts. The node has booted `uptime_s` seconds ago.
fn judge_unit(unit: &Unit, uptime_s: f64, min_uptime: MinUptime) -> Finding {
    let Unit { load, active, sub, since_us, service } = unit;
    let Some(service) = service else {
        return Finding::unknown(format!("{active} ({sub}), but not a service"));
    };
    let Service { kind, result, restarts } = service;
    let restarts = *restarts;
    let restart_note = if restarts > 0 { format!(", {}", count(restarts, "restart")) } else { String::new() };
    let is_running = active == "active" && (sub == "running" || (kind == "oneshot" && sub == "exited"));
    let up_s = (uptime_s - Duration::from_micros(*since_us).as_secs_f64()).max(0.0);

    let finding = if load != "loaded" {
        Finding::fail(format!("the unit is not loaded ({load})"))
    } else if !is_running {
        let result_note = if result == "success" { String::new() } else { format!(", result {result}") };
        Finding::fail(format!("{active} ({sub}){result_note}{restart_note}"))
    } else if restarts >= CRASH_LOOP_RESTARTS && up_s < min_uptime.after_many {
        Finding::fail(format!("keeps restarting: {restarts} restarts, the last {up_s:.0} s ago"))
    } else if restarts > 0 && up_s < min_uptime.after_one {
        Finding::too_early(format!("restarted {up_s:.0} s ago; too early to tell whether it is stable"))
    } else {
        let running = Finding::pass(format!("{active} ({sub}) for {up_s:.0} s{restart_note}"));
        if may_be_crash_looping(restarts, up_s, uptime_s) {
            running.with_notice("caused by drills or a slow crash loop")
        } else {
            running
        }
    };
    finding.evidence(unit_properties(unit, service))
}

/// The state of a unit as `systemctl show` prints it.
fn unit_properties(unit: &Unit, service: &Service) -> [String; 7] {
    [
        format!("LoadState={}", unit.load),
        format!("ActiveState={}", unit.active),
        format!("SubState={}", unit.sub),
        format!("ActiveEnterTimestampMonotonic={}", unit.since_us),
        format!("Type={}", service.kind),
        format!("Result={}", service.result),
        format!("NRestarts={}", service.restarts),
    ]
}

/// Whether the time daemon was stopped after it had run. An image may do without it, so one that never ran is fine.
fn is_time_daemon_stopped(units: &Units) -> bool {
    units.get(TIME_DAEMON).is_some_and(|unit| unit.active == "inactive" && unit.since_us > 0)
}

/// A stopped time daemon is a failure whatever the offset is, because even a correct clock would drift.
fn stopped_time_daemon(plan: &Plan, offset: &Result<ClockOffset, String>) -> Finding {
    let offset = offset.as_ref().map_or_else(Clone::clone, |offset| format!("{:+.3} s relative to the host", offset.ahead_s));
    Finding::fail(format!("time synchronization is stopped ({TIME_DAEMON})")).evidence([offset]).hint(hint(plan, "fault repair"))
}

/// A clock passes or fails only if the error of the measurement leaves no doubt about which side of the limit it is on.
pub(super) fn judge_clock(plan: &Plan, node: &NodePlan, offset: &Result<ClockOffset, String>) -> Finding {
    let inspect = hint(plan, &format!("ssh {} -- timedatectl", node.name));
    let ClockOffset { ahead_s, uncertain_s } = match offset {
        Ok(offset) => offset,
        Err(why) => return Finding::unknown(why.clone()).hint(inspect),
    };
    let side = if *ahead_s < 0.0 { "behind" } else { "ahead of" };
    let offset_s = ahead_s.abs();
    let limit_s = CLOCK_OFFSET_S.fail + plan.resolved.dilation.wall_clock_error_s();
    let measured = format!("{offset_s:.3} s {side} the host (± {uncertain_s:.3} s)");
    if offset_s + uncertain_s <= limit_s {
        Finding::pass(measured)
    } else if offset_s - uncertain_s > limit_s {
        // `up` corrects every clock.
        Finding::fail(format!("{measured}; the limit is {limit_s} s")).hint(hint(plan, "up"))
    } else {
        Finding::unknown(format!("{measured}: too imprecise to compare with the limit of {limit_s} s")).hint(inspect)
    }
}

/// One line of `stat -c '%f %u %g %s %n'`.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ObservedFile {
    /// The file's type and permissions, as in `st_mode`.
    mode: u32,
    uid: u32,
    gid: u32,
    size: u64,
}

impl ObservedFile {
    /// Returns the path and the file, or `None` for any other line, such as an error about a missing file.
    fn parse(line: &str) -> Option<(String, ObservedFile)> {
        let mut words = line.splitn(5, ' ');
        let mode = u32::from_str_radix(words.next()?, 16).ok()?;
        let uid = words.next()?.parse().ok()?;
        let gid = words.next()?.parse().ok()?;
        let size = words.next()?.parse().ok()?;
        let path = words.next().filter(|path| path.starts_with('/'))?;
        Some((path.to_owned(), ObservedFile { mode, uid, gid, size }))
    }

    fn is_regular(&self) -> bool {
        const S_IFMT: u32 = 0o170_000;
        const S_IFREG: u32 = 0o100_000;
        self.mode & S_IFMT == S_IFREG
    }

    fn permissions(&self) -> u32 {
        self.mode & 0o7777
    }

    fn is_private_to_root(&self) -> bool {
        self.permissions() == 0o600 && self.uid == 0 && self.gid == 0
    }
}

/// Parses the output of `stat` into files by path. Without any file, the answer is not valid.
fn parse_files(body: &str) -> Result<BTreeMap<String, ObservedFile>, String> {
    let files: BTreeMap<_, _> = body.lines().filter_map(ObservedFile::parse).collect();
    if files.is_empty() { Err(format!("stat found no files: {}", one_line(body))) } else { Ok(files) }
}

/// Each file of the plan must be a regular file that is not empty.
fn judge_seed_files(plan: &Plan, node: &NodePlan, files: &BTreeMap<String, ObservedFile>) -> Finding {
    let mut problems = Vec::new();
    let mut first_wrong_path = None;
    for path in node.files.iter().map(|planned| &planned.path) {
        let problem = match files.get(path) {
            None => "is missing",
            Some(file) if !file.is_regular() => "is not a regular file",
            Some(file) if file.size == 0 => "is empty",
            Some(_) => continue,
        };
        problems.push(format!("{path} {problem}"));
        first_wrong_path.get_or_insert(path);
    }
    let Some(path) = first_wrong_path else { return Finding::pass(format!("all {} files are present", node.files.len())) };
    let summary = match problems.as_slice() {
        [only] => only.clone(),
        several => format!("{} of {} files are missing or empty: {}", several.len(), node.files.len(), several[0]),
    };
    Finding::fail(summary).evidence(problems).hint(hint(plan, &format!("plan --show {}:{path}", node.name)))
}

fn looks_secret(path: &str) -> bool {
    path.ends_with("-key.pem") || path.ends_with(".kubeconfig")
}

/// All private keys and kubeconfigs, including unplanned ones, must be owned by root with mode 0600.
fn judge_secret_files(plan: &Plan, node: &NodePlan, files: &BTreeMap<String, ObservedFile>) -> Finding {
    let planned: Vec<&str> = node.files.iter().filter(|file| file.mode == 0o600).map(|file| file.path.as_str()).collect();
    let secrets: Vec<_> = files.iter().filter(|(path, _)| planned.contains(&path.as_str()) || looks_secret(path)).collect();
    let exposed: Vec<_> = secrets.iter().filter(|(_, file)| !file.is_private_to_root()).collect();
    let absent = planned.iter().filter(|path| !files.contains_key(**path)).count();

    let finding = match exposed.as_slice() {
        [] if absent > 0 => Finding::unknown(format!("{absent} of {} secret files are missing", planned.len())),
        [] => Finding::pass(format!("all {} secret files have mode 0600 and owner root", secrets.len())),
        [(path, file)] => Finding::fail(format!(
            "{path} has mode {:04o} and owner {}:{}, expected 0600 and 0:0",
            file.permissions(),
            file.uid,
            file.gid
        )),
        [(path, _), rest @ ..] => Finding::fail(format!("{path} and {} more do not have mode 0600 and owner root", rest.len())),
    };
    let remedy = match exposed.first() {
        Some((path, _)) => format!("ssh {} -- 'chown root:root {path} && chmod 600 {path}'", node.name),
        None => format!("ssh {}", node.name),
    };
    let facts = secrets.iter().map(|(path, file)| format!("{:04o} {}:{} {path}", file.permissions(), file.uid, file.gid));
    finding.evidence(facts).hint(hint(plan, &remedy))
}
