//! Checks each node on its own: SSH host key, boot, systemd units, clock, and file permissions.

use super::hint;
use super::report::{Check, Finding, Group, Report, TOO_EARLY, count, list};
use super::sections::Sections;
use crate::observed::{BOOTED, Observed, ObservedNode, SshLink, TIME_DAEMON};
use crate::thresholds::CLOCK_OFFSET_S;
use ktcw_adapters::ssh::clock::ClockOffset;
use ktcw_adapters::ssh::reseed::{self, Reseeded};
use ktcw_adapters::ssh::systemd::{Service, Unit, Units};
use ktcw_model::event::Verdict;
use ktcw_model::host::DomainState;
use ktcw_model::plan::{NodePlan, Plan, VOLUMES_DIR};
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::NodeName;
use std::collections::BTreeMap;
use std::time::Duration;

/// The journal records a restore at most this long after the VMs resumed, in seconds.
const RESTORE_SLACK_S: f64 = 5.0;
/// The kernel reseeds its random number generator at least this often, in seconds: twice `CRNG_RESEED_INTERVAL` in Linux'
/// `drivers/char/random.c`.
const RESEED_INTERVAL_S: f64 = 120.0;

pub(crate) fn judge(plan: &Plan, seen: &Observed) -> Vec<Check> {
    let mut checks = Vec::new();
    for node in &plan.nodes {
        let name = Some(&node.name);
        let Some(node_seen) = seen.nodes.get(&node.name) else { continue };
        let (id, finding) = ssh_link(plan, node, node_seen);
        checks.push(finding.into_check(Group::Vms, id, name));
        let probe = seen.probe(&node.name);
        let ssh = hint(plan, &format!("ssh {}", node.name));
        let unknown = |why: String| Finding::unknown(why).hint(ssh.clone());
        let units = node_seen.units.as_ref().map_err(Clone::clone);
        let boot = probe.clone().and_then(|probe| boot(plan, node, probe, units.clone()?));
        checks.push(boot.unwrap_or_else(unknown).into_check(Group::Vms, "boot.finished", name));
        let failed = units.clone().and_then(|units| failed_units(plan, node, units));
        checks.push(failed.unwrap_or_else(unknown).into_check(Group::Vms, "units.failed", name));
        let stopped = units.clone().is_ok_and(time_daemon_stopped);
        checks.push(clock(plan, node, &node_seen.clock, stopped).into_check(Group::Vms, "clock.offset", name));
        if let Some(restored) = seen.restored {
            let ago_s = plan.resolved.dilation.to_cluster_s(node_seen.asked.duration_since(restored).as_secs_f64());
            let finding = probe.clone().and_then(|probe| reseeded(probe, ago_s));
            let finding = finding.unwrap_or_else(unknown).hint(hint(plan, "resume"));
            checks.push(finding.into_check(Group::Vms, "random.reseeded", name));
        }
        let (present, private) = match probe.clone().and_then(|probe| parse_files(&probe.get("files")?.body)) {
            Ok(files) => (seed_files(plan, node, &files), secret_files(plan, node, &files)),
            Err(why) => (unknown(why.clone()), unknown(why)),
        };
        checks.push(present.into_check(Group::Vms, "files.seed", name));
        checks.push(private.into_check(Group::Vms, "files.secret", name));
        if node.has_kubelet() {
            let finding = probe.clone().and_then(|probe| Ok(volume_disk(plan, node, &probe.get("volume-disk")?.body)));
            checks.push(finding.unwrap_or_else(unknown).into_check(Group::Vms, "disk.volumes", name));
        }
        let units = units.and_then(|units| Ok((units, uptime(probe?)?)));
        for wanted in &node.units {
            let logs = hint(plan, &format!("logs {} {}", node.name, short_name(wanted)));
            let finding = match &units {
                Err(why) => Finding::unknown(why.clone()),
                Ok((units, uptime)) => match units.get(wanted.as_str()) {
                    None => Finding::unknown("systemd did not report this unit"),
                    Some(unit) => judge_unit(unit, *uptime, MinUptime::of(plan)),
                },
            };
            checks.push(finding.hint(logs).into_check(Group::Vms, format!("unit.{}", short_name(wanted)), name));
        }
    }
    checks
}

/// First step after a VM was paused because of a full disk: without free space, a resumed VM is paused again.
pub const FREE_DISK_SPACE: &str = "free disk space for the storage pool (df -h)";

/// Why a VM in this libvirt state does not respond, and what to do next. `None`: it is running.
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
pub fn explain_unreachable(report: &mut Report, plan: &Plan, states: &BTreeMap<NodeName, DomainState>) {
    for check in report.checks.iter_mut().filter(|check| check.id == "ssh.reachable" && check.verdict == Verdict::Fail) {
        let state = check.node.as_ref().and_then(|node| states.get(node));
        let Some((why, next)) = state.and_then(|state| explain_state(plan, *state)) else { continue };
        let ssh_error = std::mem::replace(&mut check.summary, why.to_owned());
        check.evidence = if check.evidence.is_empty() { ssh_error } else { format!("{ssh_error}\n{}", check.evidence) };
        check.hint = Some(next);
    }
}

/// `etcd` for `etcd.service`, as used on the command line.
fn short_name(unit: &str) -> &str {
    unit.strip_suffix(".service").unwrap_or(unit)
}

fn ssh_link(plan: &Plan, node: &NodePlan, seen: &ObservedNode) -> (&'static str, Finding) {
    match &seen.link {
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
/// `ago_s`: seconds of cluster time since the restore.
fn reseeded(probe: &Sections, ago_s: f64) -> Result<Finding, String> {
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
    Ok(match (at_s >= restored_s - RESTORE_SLACK_S, by_kernel) {
        (false, _) => {
            Finding::fail(format!("the kernel's random numbers were last reseeded {:.0} s before the restore", restored_s - at_s))
        }
        (true, true) => Finding::pass("the kernel reseeded its random numbers during the restore"),
        (true, false) => Finding::pass("the kernel's random numbers were reseeded after the restore"),
    })
}

/// cloud-init finished without errors, systemd reached `BOOTED`, and the hostname is correct.
fn boot(plan: &Plan, node: &NodePlan, probe: &Sections, units: &Units) -> Result<Finding, String> {
    let files = by_path(&probe.get("state")?.body);
    let up = uptime(probe)?;
    let state = state(units, BOOTED).ok_or("systemd did not report the state of the boot")?;
    let logs = hint(plan, &format!("ssh {} -- cloud-init status --long", node.name));
    let fail = |what: String| Ok(Finding::fail(what).hint(logs.clone()));
    let hostname = files.get("/proc/sys/kernel/hostname").ok_or("the node did not report its hostname")?.trim();
    if hostname != node.name.to_string() {
        return fail(format!("the hostname is {:?}, expected {}", one_line(hostname), node.name));
    }
    let Some(result) = files.get("/run/cloud-init/result.json") else {
        return fail(format!("cloud-init has not finished {up:.0} s after boot"));
    };
    let result: serde_json::Value =
        serde_json::from_str(result).map_err(|error| format!("invalid cloud-init result.json: {error}"))?;
    let v1 = result.get("v1").ok_or("invalid cloud-init result.json: no v1 field")?;
    let errors =
        v1.get("errors").and_then(|errors| errors.as_array()).ok_or("invalid cloud-init result.json: no errors field")?;
    if !errors.is_empty() {
        let errors: Vec<String> =
            errors.iter().map(|error| one_line(&error.as_str().map_or_else(|| error.to_string(), str::to_owned))).collect();
        return Ok(Finding::fail(format!("cloud-init finished with errors: {}", list(&errors))).evidence(errors).hint(logs));
    }
    if state != "active" {
        return fail(format!("{BOOTED} is {} {up:.0} s after boot", one_line(state)));
    }
    let source = v1.get("datasource").and_then(|source| source.as_str()).unwrap_or("an unknown datasource");
    Ok(Finding::pass(format!("up for {up:.0} s; cloud-init finished without errors"))
        .evidence([format!("{BOOTED} is active; cloud-init used {}", one_line(source))]))
}

/// `mounts`: the lines of `/proc/self/mounts` for the volumes' directory.
fn volume_disk(plan: &Plan, node: &NodePlan, mounts: &str) -> Finding {
    match mounts.contains("/dev/mapper/volumes ") {
        true => Finding::pass(format!("mounted at {VOLUMES_DIR}")),
        false => Finding::fail("the volume disk is not mounted, so pods cannot start here")
            .hint(hint(plan, &format!("ssh {} -- journalctl -b -u ktcw-disk@volumes -u var-lib-volumes.mount", node.name))),
    }
}

fn failed_units(plan: &Plan, node: &NodePlan, units: &Units) -> Result<Finding, String> {
    // This unit always exists: without it, the list is not valid.
    state(units, BOOTED).ok_or("systemd did not report its units")?;
    let failed: Vec<String> =
        units.keys().filter(|unit| state(units, unit) == Some("failed")).map(|unit| one_line(unit)).collect();
    let Some(first) = failed.first() else { return Ok(Finding::pass("no failed units")) };
    let look = hint(plan, &format!("ssh {} -- systemctl status {first}", node.name));
    Ok(Finding::fail(format!("failed units: {}", list(&failed))).hint(look))
}

fn state<'a>(units: &'a Units, unit: &str) -> Option<&'a str> {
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

fn judge_unit(unit: &Unit, uptime_s: f64, steady: MinUptime) -> Finding {
    let Unit { load, active, sub, since_us, service } = unit;
    let Some(Service { kind, result, restarts }) = service else {
        return Finding::unknown(format!("{active} ({sub}), but not a service"));
    };
    let restarts = *restarts;
    let facts = [
        format!("LoadState={load}"),
        format!("ActiveState={active}"),
        format!("SubState={sub}"),
        format!("ActiveEnterTimestampMonotonic={since_us}"),
        format!("Type={kind}"),
        format!("Result={result}"),
        format!("NRestarts={restarts}"),
    ];
    if load != "loaded" {
        return Finding::fail(format!("the unit is not loaded ({load})")).evidence(facts);
    }
    let after = if restarts > 0 { format!(", {}", count(restarts, "restart")) } else { String::new() };
    if active != "active" || !(sub == "running" || kind == "oneshot" && sub == "exited") {
        let result = if result == "success" { String::new() } else { format!(", result {result}") };
        return Finding::fail(format!("{active} ({sub}){result}{after}")).evidence(facts);
    }
    let since_s = Duration::from_micros(*since_us).as_secs_f64();
    let up_s = (uptime_s - since_s).max(0.0);
    let finding = match restarts {
        CRASH_LOOP_RESTARTS.. if up_s < steady.after_many => {
            Finding::fail(format!("keeps restarting: {restarts} restarts, the last {up_s:.0} s ago"))
        }
        1.. if up_s < steady.after_one => Finding::unknown(format!("restarted {up_s:.0} s ago; {TOO_EARLY}")),
        _ => Finding::pass(format!("{active} ({sub}) for {up_s:.0} s{after}")),
    };
    let finding = match may_be_crash_looping(restarts, up_s, uptime_s) {
        true => finding.with_notice("caused by drills or a slow crash loop"),
        false => finding,
    };
    finding.evidence(facts)
}

/// Whether the time daemon was stopped after it had run. An image may do without it, so one that never ran is fine.
fn time_daemon_stopped(units: &Units) -> bool {
    units.get(TIME_DAEMON).is_some_and(|unit| unit.active == "inactive" && unit.since_us > 0)
}

/// Fails as well if time synchronization is stopped: a correct clock would drift.
pub(super) fn clock(plan: &Plan, node: &NodePlan, seen: &Result<ClockOffset, String>, stopped: bool) -> Finding {
    if stopped {
        let offset = seen.as_ref().map_or_else(Clone::clone, |seen| format!("{:+.3} s relative to the host", seen.ahead_s));
        return Finding::fail(format!("time synchronization is stopped ({TIME_DAEMON})"))
            .evidence([offset])
            .hint(hint(plan, "fault repair"));
    }
    let finding = match seen {
        Err(why) => Finding::unknown(why.clone()),
        Ok(ClockOffset { ahead_s, uncertain_s }) => {
            let side = if *ahead_s < 0.0 { "behind" } else { "ahead of" };
            let (off, limit_s) = (ahead_s.abs(), CLOCK_OFFSET_S.fail + plan.resolved.dilation.wall_clock_error_s());
            let what = format!("{off:.3} s {side} the host (± {uncertain_s:.3} s)");
            if off + uncertain_s <= limit_s {
                Finding::pass(what)
            } else if off - uncertain_s > limit_s {
                Finding::fail(format!("{what}; the limit is {limit_s} s"))
            } else {
                Finding::unknown(format!("{what}: too imprecise to compare with the limit of {limit_s} s"))
            }
        }
    };
    let next = match finding.verdict {
        // `up` corrects every clock.
        Verdict::Fail => "up".to_owned(),
        _ => format!("ssh {} -- timedatectl", node.name),
    };
    finding.hint(hint(plan, &next))
}

/// One line of `stat -c '%f %u %g %s %n'`.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ObservedFile {
    /// `st_mode`: file type and permissions.
    mode: u32,
    uid: u32,
    gid: u32,
    size: u64,
}

/// Files by path. Skips lines that are not file entries, such as `stat`'s errors about missing files; without any file, the answer
/// is not valid.
fn parse_files(body: &str) -> Result<BTreeMap<String, ObservedFile>, String> {
    let line = |line: &str| {
        let mut words = line.splitn(5, ' ');
        let mode = u32::from_str_radix(words.next()?, 16).ok()?;
        let mut number = || words.next()?.parse::<u64>().ok();
        let (uid, gid, size) = (number()?, number()?, number()?);
        let path = words.next().filter(|path| path.starts_with('/'))?;
        Some((path.to_owned(), ObservedFile { mode, uid: u32::try_from(uid).ok()?, gid: u32::try_from(gid).ok()?, size }))
    };
    let all: BTreeMap<_, _> = body.lines().filter_map(line).collect();
    if all.is_empty() { Err(format!("stat found no files: {}", one_line(body))) } else { Ok(all) }
}

fn seed_files(plan: &Plan, node: &NodePlan, files: &BTreeMap<String, ObservedFile>) -> Finding {
    let mut wrong = Vec::new();
    for planned in &node.files {
        match files.get(&planned.path) {
            None => wrong.push(format!("{} is missing", planned.path)),
            Some(file) if file.mode & 0o170_000 != 0o100_000 => wrong.push(format!("{} is not a regular file", planned.path)),
            Some(file) if file.size == 0 => wrong.push(format!("{} is empty", planned.path)),
            Some(_) => {}
        }
    }
    let fix = wrong.first().and_then(|what| what.split(' ').next()).map(|path| format!("plan --show {}:{path}", node.name));
    match wrong.as_slice() {
        [] => Finding::pass(format!("all {} files are present", node.files.len())),
        [only] => Finding::fail(only.clone()),
        more => Finding::fail(format!("{} of {} files are missing or empty: {}", more.len(), node.files.len(), more[0])),
    }
    .evidence(wrong)
    .hint(hint(plan, &fix.unwrap_or_default()))
}

/// All private keys and kubeconfigs, including unplanned ones, must be owned by root with mode 0600.
fn secret_files(plan: &Plan, node: &NodePlan, files: &BTreeMap<String, ObservedFile>) -> Finding {
    let planned: Vec<&str> = node.files.iter().filter(|file| file.mode == 0o600).map(|file| file.path.as_str()).collect();
    let looks_secret = |path: &str| path.ends_with("-key.pem") || path.ends_with(".kubeconfig");
    let secret: Vec<_> = files.iter().filter(|(path, _)| planned.contains(&path.as_str()) || looks_secret(path)).collect();
    let shown = |(path, file): (&String, &ObservedFile)| format!("{:04o} {}:{} {path}", file.mode & 0o7777, file.uid, file.gid);
    let wrong: Vec<_> = secret.iter().filter(|(_, file)| file.mode & 0o7777 != 0o600 || file.uid != 0 || file.gid != 0).collect();
    let absent = planned.iter().filter(|path| !files.contains_key(**path)).count();
    let fix = match wrong.first() {
        Some((path, _)) => hint(plan, &format!("ssh {} -- 'chown root:root {path} && chmod 600 {path}'", node.name)),
        None => hint(plan, &format!("ssh {}", node.name)),
    };
    match wrong.as_slice() {
        [] if absent > 0 => Finding::unknown(format!("{absent} of {} secret files are missing", planned.len())),
        [] => Finding::pass(format!("all {} secret files have mode 0600 and owner root", secret.len())),
        [(path, file)] => Finding::fail(format!(
            "{path} has mode {:04o} and owner {}:{}, expected 0600 and 0:0",
            file.mode & 0o7777,
            file.uid,
            file.gid
        )),
        [(path, _), rest @ ..] => Finding::fail(format!("{path} and {} more do not have mode 0600 and owner root", rest.len())),
    }
    .evidence(secret.iter().map(|(path, file)| shown((path, file))))
    .hint(fix)
}
