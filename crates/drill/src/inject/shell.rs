//! Shell scripts that inject and undo faults in guests, and the timers that undo faults if the host does not. All are idempotent.

use crate::model::drill::Process;
use crate::model::packets::TABLE;
use crate::model::script_actions::Act;
use ktcw_clients::ssh::quote;
use ktcw_model::cluster_time;
use ktcw_model::spec::NodeName;
use std::fmt::Write as _;
use std::time::Duration;

/// Directory for files of drills on a node. Lost at a reboot.
pub const STATE_DIR: &str = "/run/ktcw-drill";
/// Mount point of etcd's disk.
pub const ETCD_DIR: &str = "/var/lib/etcd";
/// etcd's data directory. If it is missing, etcd starts with an empty database.
pub const DATA_DIR: &str = "/var/lib/etcd/data";
/// Marks data that must not be used. Exists from the wipe until the member has restored data, because a VM that boots in
/// between starts etcd, which creates an empty database.
pub const WIPED_MARKER: &str = "/var/lib/etcd/ktcw-wiped";
/// Whether the member has valid data.
pub const HAS_DATA: &str = "[ -e /var/lib/etcd/data/member ] && [ ! -e /var/lib/etcd/ktcw-wiped ]";
/// Quadlet prefers a unit definition at this path. Lost at a reboot.
pub const OVERRIDE: &str = "/run/containers/systemd/etcd.container";
const DEFINITION: &str = "/etc/containers/systemd/etcd.container";
/// Whether the override makes a member join a cluster, rather than change its quota. Members added by `node add` have this flag
/// in their normal definition, too.
pub const JOINING: &str = "grep -qs -e --initial-cluster-state=existing /run/containers/systemd/etcd.container && \
     { ! grep -qs -e --initial-cluster-state=existing /etc/containers/systemd/etcd.container || \
     [ \"$(cat /run/containers/systemd/etcd.container)\" = \"$(cat /etc/containers/systemd/etcd.container)\" ]; }";
/// Backup of the server certificate while a drill replaces it.
pub const CERT_BACKUP: &str = "/run/ktcw-drill/pki";
/// Script that undoes all clock changes since the first one.
pub const UNSKEW_SCRIPT: &str = "/run/ktcw-drill/skew";
/// Whether the time service was stopped after it had run since boot. Takes its state and the time of its last activation. If it
/// has never run, no drill has stopped it.
pub const TIME_STOPPED: &str = r#"time_stopped() { [ "$1" = inactive ] && [ "$2" != 0 ]; }
"#;

/// Whether `slow` or `slow_link` is in effect.
pub const IS_SLOWED: &str = "tc qdisc show dev eth0 root | grep -qE 'netem|htb 6b74:'";

/// Lists the processes of a unit as `pid state`, without podman's own helpers.
pub const PROCESSES: &str = r#"processes() {
  find "/sys/fs/cgroup/system.slice/$1.service" -name cgroup.procs -exec cat {} + 2>/dev/null | while read -r pid; do
    sed -nE 's/^([0-9]+) \((.*)\) (.) .*/\1 \3 \2/p' "/proc/$pid/stat" 2>/dev/null
  done | grep -vE ' (conmon|catatonit|crun|podman)$' || true
}
"#;

/// Whether writes hang on the disk `$1`, by default etcd's. `touch` works even on a full disk, so only a freeze can block it. It ends with the thaw.
pub const FROZEN: &str = r#"frozen() {
  local disk=${1:-/var/lib/etcd}
  mountpoint -q "$disk" || return 1
  touch "$disk"/.ktcw-drill </dev/null >/dev/null 2>&1 &
  local toucher=$!
  for _ in 1 2 3 4 5 6 7 8 9 10 11 12; do
    if ! kill -0 "$toucher" 2>/dev/null; then rm -f "$disk"/.ktcw-drill; return 1; fi
    sleep 0.1
  done
}
"#;

pub fn down(process: Process, graceful: bool) -> String {
    // The `stop` keeps systemd from restarting the service after a second.
    let kill = if graceful { String::new() } else { format!("systemctl kill --signal=KILL {process}.service || true\n") };
    format!("{kill}systemctl stop {process}.service\n")
}

pub fn pause(process: Process) -> String {
    format!("systemctl kill --signal=STOP {process}.service\n")
}

pub fn resume(process: Process) -> String {
    format!("systemctl kill --signal=CONT {process}.service\n")
}

/// Starts a unit without waiting for it, because etcd is only ready once it has a quorum, which may need the next member. Refuses
/// to start etcd without data: it could take part in creating a new, empty cluster.
pub fn start(process: Process) -> String {
    let unit =
        format!("systemctl reset-failed {process}.service 2>/dev/null || true\nsystemctl start --no-block {process}.service\n");
    if process != Process::Etcd {
        return unit;
    }
    format!(
        "if ! mountpoint -q {ETCD_DIR}; then systemctl start var-lib-etcd.mount; fi\n\
         if ! {{ {HAS_DATA}; }}; then echo 'etcd has no data here, and would start as a new, empty member' >&2; exit 1; fi\n\
         if {JOINING}; then rm -f {OVERRIDE}; systemctl daemon-reload; fi\n{unit}"
    )
}

/// Installs a changed copy of etcd's unit definition.
fn override_unit(change: &str) -> String {
    format!(
        "mkdir -p /run/containers/systemd\nsed -E {} {DEFINITION} >{OVERRIDE}.new\nmv {OVERRIDE}.new {OVERRIDE}\n\
         systemctl daemon-reload\n",
        quote(change)
    )
}

pub fn start_joining() -> String {
    let existing = override_unit("s/--initial-cluster-state=new/--initial-cluster-state=existing/");
    format!(
        "{existing}rm -f {WIPED_MARKER}\nsystemctl reset-failed etcd.service 2>/dev/null || true\nsystemctl start --no-block etcd.service\n"
    )
}

pub fn quota(mib: Option<u32>) -> String {
    let definition = match mib {
        Some(mib) => override_unit(&format!("s/--quota-backend-bytes=[0-9]+/--quota-backend-bytes={}/", u64::from(mib) << 20)),
        None => format!("[ -e {OVERRIDE} ] || exit 0\nrm -f {OVERRIDE}\nsystemctl daemon-reload\n"),
    };
    format!("{definition}systemctl stop etcd.service\nsystemctl start --no-block etcd.service\n")
}

/// Name of the container that restores a snapshot on a node.
pub const RESTORER: &str = "ktcw-drill-restore";

/// Takes an exclusive lock on etcd's data until the end of the script. First stops a restore whose caller has gone, because it
/// would overwrite the data of this one. The lock is on the directory, to leave no lock file; child processes must not inherit
/// it. The timeout keeps a script whose caller has gone from acting late.
pub fn lock_data() -> String {
    format!(
        "podman rm --force --ignore --time 0 {RESTORER} >&2\nexec 9<{ETCD_DIR}\n\
         if ! flock --timeout 20 9; then echo 'another restore is still using {ETCD_DIR}' >&2; exit 1; fi\n"
    )
}

pub fn wipe() -> String {
    format!(
        "if systemctl is-active --quiet etcd.service; then echo 'etcd is running' >&2; exit 1; fi\ntouch {WIPED_MARKER}\nrm -rf {DATA_DIR}\n"
    )
}

/// Prints the bytes available for an etcd restore as `room N`: free space plus current data. Ignores files that disappear during
/// the count.
pub fn restore_space() -> String {
    format!(
        "set -eo pipefail\nmountpoint -q {ETCD_DIR}\nfree=$(df --block-size=1 --output=avail {ETCD_DIR} | tail -n 1)\n\
         own=$(du --summarize --block-size=1 {DATA_DIR} 2>/dev/null | cut -f 1) || true\necho \"room $((free + ${{own:-0}}))\"\n"
    )
}

/// The ruleset replaces the whole table.
pub fn cut(ruleset: &str) -> String {
    format!("nft -f - <<'RULES'\n{ruleset}RULES\n")
}

pub fn remove_partition() -> String {
    cut(&format!("table {TABLE}\ndelete table {TABLE}\n"))
}

pub fn slow(delay_ms: u32, jitter_ms: u32, loss_percent: u8) -> String {
    format!("tc qdisc replace dev eth0 root {}\n", netem(delay_ms, jitter_ms, loss_percent))
}

/// Like `slow`, for packets to these networks. HTB only sorts the packets: it sends those that no filter matches at once.
pub fn slow_link(networks: &[String], delay_ms: u32, jitter_ms: u32, loss_percent: u8) -> String {
    let filter =
        |network| format!("filter add dev eth0 parent 6b74: protocol ip prio 1 u32 match ip dst {network} flowid 6b74:1\n");
    format!(
        "{}tc -batch - <<'RULES'\nqdisc add dev eth0 root handle 6b74: htb\n\
         class add dev eth0 parent 6b74: classid 6b74:1 htb rate 10gbit quantum 60000\nqdisc add dev eth0 parent 6b74:1 {}\n{}RULES\n",
        remove_netem(),
        netem(delay_ms, jitter_ms, loss_percent),
        networks.iter().map(filter).collect::<String>()
    )
}

fn netem(delay_ms: u32, jitter_ms: u32, loss_percent: u8) -> String {
    // The queue must hold all delayed packets. The default limit of 1000 is too low for a delay of seconds.
    format!("netem limit 20000 delay {delay_ms}ms {jitter_ms}ms loss {loss_percent}%")
}

pub fn remove_netem() -> String {
    format!("if {IS_SLOWED}; then tc qdisc del dev eth0 root; fi\n")
}

/// Freezing a frozen disk fails, so check on failure whether it is frozen. Not before, because a busy disk looks the same.
pub fn stall_disk(disk: &str) -> String {
    format!("{FROZEN}fsfreeze --freeze {disk} || frozen {disk}\n")
}

/// Thawing fails on a disk that is not frozen, so only check that writes work afterwards.
pub fn unstall_disk(disk: &str) -> String {
    format!(
        "{FROZEN}fsfreeze --unfreeze {disk} 2>/dev/null || true\nif frozen {disk}; then echo 'writes still wait' >&2; exit 1; fi\n"
    )
}

/// Prepares a clock change: first writes the script that undoes it, then stops the time service. Keeps an existing undo script,
/// which restores the time from before the first change.
pub fn before_skew() -> String {
    // Relative to the boot time clock, which never changes. So it is safe to run the script twice, or without a change.
    let uptime = format!("{} * t.clock_gettime(t.CLOCK_BOOTTIME)", cluster_time::dilation());
    let offset = format!("import time as t; print(\"%.6f\" % (t.clock_gettime(t.CLOCK_REALTIME) - {uptime}))");
    let set = format!("import time as t; t.clock_settime(t.CLOCK_REALTIME, {uptime} + ($offset))");
    format!(
        "mkdir -p -m 0700 {STATE_DIR}\nif [ ! -e {UNSKEW_SCRIPT} ]; then\noffset=$(python3 -S -c '{offset}')\n\
         echo \"python3 -S -c '{set}'\" >{UNSKEW_SCRIPT}.new\nmv {UNSKEW_SCRIPT}.new {UNSKEW_SCRIPT}\nfi\n\
         systemctl stop systemd-timesyncd.service\n"
    )
}

/// Cleans up after the host has set the clock: removes the undo script and starts the time service.
pub fn after_skew() -> String {
    let shown = |property: &str| format!("\"$(systemctl show -P {property} systemd-timesyncd.service)\"");
    let (state, entered) = (shown("ActiveState"), shown("ActiveEnterTimestampMonotonic"));
    format!(
        "{TIME_STOPPED}rm -f {UNSKEW_SCRIPT} {UNSKEW_SCRIPT}.new\n\
         if time_stopped {state} {entered}; then systemctl start --no-block systemd-timesyncd.service; fi\n"
    )
}

/// Restores the clock without the host, for the timer in the guest.
fn unskew() -> String {
    format!("if [ -e {UNSKEW_SCRIPT} ]; then . {UNSKEW_SCRIPT}; fi\n{}", after_skew())
}

/// Restores the server certificate from its backup.
fn restore_cert(stem: &str) -> String {
    let stem = quote(stem);
    format!(
        "if [ -e {CERT_BACKUP}/cert.pem ]; then cp {CERT_BACKUP}/key.pem {stem}-key.pem; cp {CERT_BACKUP}/cert.pem {stem}.pem; \
         rm -rf {CERT_BACKUP}; fi\n"
    )
}

/// The script for an act of the repair that the guest can perform without the host. `None` if it cannot, or if the act is for
/// another node.
pub fn undo_in_guest(act: &Act, node: &NodeName) -> Option<String> {
    match act {
        Act::Start { node: of, process } if of == node => Some(start(*process)),
        Act::Continue { node: of, process } if of == node => Some(resume(*process)),
        Act::Uncut { node: of } if of == node => Some(remove_partition()),
        Act::Unslow { node: of } if of == node => Some(remove_netem()),
        Act::UnstallDisk { node: of } if of == node => Some(unstall_disk(ETCD_DIR)),
        Act::SetClock { node: of } if of == node => Some(unskew()),
        Act::RenewCert { node: of } if of == node => Some(restore_cert("/etc/etcd/pki/server")),
        other if other.nodes() == [node] => super::application::script(other),
        _ => None,
    }
}

/// Starts a timer for each act that this guest can undo without the host, after removing older timers. `None` if there are none.
pub fn arm(undo: &[Act], node: &NodeName, after: Duration) -> Option<String> {
    let scripts: Vec<String> = undo.iter().filter_map(|act| undo_in_guest(act, node)).collect();
    if scripts.is_empty() {
        return None;
    }
    let mut script = format!("set -e\n{}mkdir -p -m 0700 {STATE_DIR}\n", disarm());
    for (i, undo) in scripts.iter().enumerate() {
        // The timer uses the monotonic clock, so it also works if the drill changes the time.
        let _ = writeln!(
            script,
            "systemd-run --quiet --collect --unit=ktcw-drill-repair-{i} --on-active={}ms --timer-property=AccuracySec=100ms \
             /bin/bash -c {}",
            after.as_millis(),
            quote(undo)
        );
    }
    Some(script)
}

pub fn disarm() -> String {
    "systemctl stop 'ktcw-drill-repair-*.timer'\n".to_owned()
}

/// Prints a cursor for the end of etcd's journal, which stays valid when the clock changes. Fails if the journal has no line of
/// etcd.
pub fn log_cursor() -> String {
    "journalctl --quiet --no-pager --output=cat --unit=etcd.service --lines=1 --show-cursor | sed -n 's/^-- cursor: //p' | grep .\n"
        .to_owned()
}

/// Prints up to 20 lines after the cursor that report panics or fatal errors, then the number of lines read. Fails if the journal
/// cannot be read.
pub fn alarming_logs(cursor: &str) -> String {
    // The count proves that the whole journal was read.
    let awk_filter = r#"/"level":"(panic|fatal)"|^panic: |^fatal error: / { if (n++ < 20) print substr($0, 1, 400) } END { print "read " NR }"#;
    format!(
        "set -o pipefail\njournalctl --quiet --no-pager --output=cat --unit=etcd.service --after-cursor={} | awk {}\n",
        quote(cursor),
        quote(awk_filter)
    )
}

/// Identifies the current boot, and the current start of a unit.
pub fn incarnation_of(unit: &str) -> String {
    format!("cat /proc/sys/kernel/random/boot_id\nsystemctl show -P InvocationID {unit}.service\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::catalogue::built_in;
    use crate::model::script::script;
    use crate::model::time_bounds::Timing;

    fn assert_valid_bash(script: &str) {
        let output = std::process::Command::new("bash").args(["-n", "-c", script]).output().expect("bash");
        assert!(output.status.success(), "{script}\n{}", String::from_utf8_lossy(&output.stderr));
    }

    #[test]
    fn every_script_is_valid_bash() {
        let texts = [
            down(Process::Etcd, true),
            down(Process::Kubelet, false),
            start(Process::Etcd),
            start_joining(),
            quota(Some(16)),
            quota(None),
            wipe(),
            restore_space(),
            cut("table inet x {\n}\n"),
            remove_partition(),
            slow(200, 20, 0),
            remove_netem(),
            stall_disk(ETCD_DIR),
            unstall_disk(ETCD_DIR),
            restore_cert("/etc/etcd/pki/server"),
            before_skew(),
            after_skew(),
            unskew(),
            incarnation_of("etcd"),
            log_cursor(),
            alarming_logs("s=abc;i=1'2"),
            PROCESSES.to_owned(),
        ];
        texts.iter().for_each(|text| assert_valid_bash(text));
    }

    /// If the host loses its connection, timers in the guests must undo the fault. Acts that need the host are listed in
    /// `needs_the_host`.
    #[test]
    fn every_fault_can_be_undone_by_the_guest_or_is_known_to_need_the_host() {
        let members: Vec<NodeName> = (0..3).map(NodeName::controller).collect();
        for drill in built_in().expect("parses") {
            let hit = &members[..1];
            let script = script(&drill.fault, hit, &members, &Timing::native(), "/snapshot");
            for act in script.repair.iter().chain(&script.tidy) {
                let in_guest = act.nodes().iter().all(|node| undo_in_guest(act, node).is_some()) && !act.nodes().is_empty();
                let waits = matches!(act, Act::AwaitHealthy);
                assert!(in_guest || waits || act.needs_the_host(), "{}: no timer can undo it: {act}", drill.name);
            }
            let Some(armed) = arm(&script.repair, &hit[0], Duration::from_secs(40)) else { continue };
            assert_valid_bash(&armed);
            assert!(armed.contains("--on-active=40000ms"), "{armed}");
            assert!(arm(&script.repair, &NodeName::worker(3), Duration::from_secs(1)).is_none(), "{}", drill.name);
        }
    }

    /// Runs the clock scripts against a clock in a file. The undo script must exist before the time service stops, survive a
    /// second change, and be safe to run twice or without a change.
    #[test]
    fn clock_changes_can_be_undone_at_any_time() {
        let dir = tempfile::tempdir().expect("dir");
        let path = |name: &str| dir.path().join(name).display().to_string();
        let (clock, daemon, bin) = (path("clock"), path("daemon"), path("bin"));
        // Real Python, with the wall clock read from this file and the boot time clock fixed.
        let python = format!(
            "#!/bin/sh\nshift 2\nexec python3 -S -c 'import sys, time as t\nt.clock_gettime = lambda c: float(open(\"{clock}\").read()) \
             if c == t.CLOCK_REALTIME else 100.0\nt.clock_settime = lambda c, to: open(\"{clock}\", \"w\").write(str(to))\n\
             exec(sys.argv[1])' \"$1\"\n"
        );
        let systemctl = format!(
            "#!/bin/sh\ncase $* in\n*ActiveState*) cat {daemon} ;;\n*Monotonic*) echo 7 ;;\n\
             'stop systemd-timesyncd.service') [ -s {skew} ] || exit 9; echo inactive >{daemon} ;;\n\
             'start --no-block systemd-timesyncd.service') echo active >{daemon} ;;\n*) exit 8 ;;\nesac\n",
            skew = path("skew")
        );
        std::fs::create_dir(&bin).expect("bin");
        for (name, text) in [("python3", python.replace("exec python3", "exec /usr/bin/python3")), ("systemctl", systemctl)] {
            let tool = dir.path().join("bin").join(name);
            std::fs::write(&tool, text).expect("written");
            std::fs::set_permissions(&tool, std::os::unix::fs::PermissionsExt::from_mode(0o700)).expect("mode");
        }
        let run = |script: String| {
            let script = script.replace(STATE_DIR, &dir.path().display().to_string());
            let path = format!("{bin}:{}", std::env::var("PATH").expect("a path"));
            let out = std::process::Command::new("bash").env("PATH", path).args(["-c", &format!("set -e\n{script}")]).output();
            let out = out.expect("bash");
            assert!(out.status.success(), "{script}\n{}", String::from_utf8_lossy(&out.stderr));
        };
        let set = |to: f64| std::fs::write(&clock, to.to_string()).expect("set");
        let now = || std::fs::read_to_string(&clock).expect("a clock").parse::<f64>().expect("a number");
        let daemon_is = || std::fs::read_to_string(&daemon).expect("a state").trim().to_owned();

        std::fs::write(&daemon, "active\n").expect("a state");
        set(1_800_000_000.25);
        run(before_skew());
        assert_eq!(daemon_is(), "inactive");
        set(1_800_000_600.25);
        run(before_skew());
        set(1_800_000_900.25);
        for _ in 0..2 {
            run(unskew());
            assert!((now() - 1_800_000_000.25).abs() < 1e-3, "{}", now());
            assert_eq!(daemon_is(), "active");
        }
        run(before_skew());
        run(unskew());
        assert!((now() - 1_800_000_000.25).abs() < 1e-3, "unchanged: {}", now());
        run(before_skew());
        run(after_skew());
        assert_eq!(daemon_is(), "active");
        assert!(!dir.path().join("skew").exists());
    }

    /// Runs the log filter on sample logs.
    #[test]
    fn alarming_log_lines_are_reported_and_an_unreadable_journal_is_an_error() {
        let run = |journal: &str| {
            let dir = tempfile::tempdir().expect("dir");
            let tool = dir.path().join("journalctl");
            std::fs::write(&tool, format!("#!/bin/sh\n{journal}\n")).expect("written");
            std::fs::set_permissions(&tool, std::os::unix::fs::PermissionsExt::from_mode(0o700)).expect("mode");
            let path = format!("{}:{}", dir.path().display(), std::env::var("PATH").expect("a path"));
            let script = format!("set -e\n{}", alarming_logs("s=1;i=2"));
            let out = std::process::Command::new("bash").env("PATH", path).args(["-c", &script]).output().expect("bash");
            (out.status.success(), String::from_utf8_lossy(&out.stdout).into_owned())
        };
        let lines = r#"echo '{"level":"info","msg":"fine"}'; echo '{"level":"fatal","msg":"gone"}'; echo 'panic: tocommit'; echo 'fatal error: concurrent map writes'"#;
        let found = "{\"level\":\"fatal\",\"msg\":\"gone\"}\npanic: tocommit\nfatal error: concurrent map writes\nread 4\n";
        assert_eq!(run(lines), (true, found.to_owned()));
        assert_eq!(run("true"), (true, "read 0\n".to_owned()));
        assert!(!run("exit 1").0, "an unreadable journal");
    }

    #[test]
    fn restore_space_is_free_space_plus_current_data() {
        let run = |df: &str, du: &str| {
            let dir = tempfile::tempdir().expect("dir");
            for (name, text) in [("df", df), ("du", du), ("mountpoint", "true")] {
                let tool = dir.path().join(name);
                std::fs::write(&tool, format!("#!/bin/sh\n{text}\n")).expect("written");
                std::fs::set_permissions(&tool, std::os::unix::fs::PermissionsExt::from_mode(0o700)).expect("mode");
            }
            let path = format!("{}:{}", dir.path().display(), std::env::var("PATH").expect("a path"));
            let out = std::process::Command::new("bash").env("PATH", path).args(["-c", &restore_space()]).output().expect("bash");
            out.status.success().then(|| String::from_utf8_lossy(&out.stdout).into_owned())
        };
        let (df, du) = ("printf '     Avail\\n1000000\\n'", "printf '4096\\t/var/lib/etcd/data\\n'");
        assert_eq!(run(df, du).as_deref(), Some("room 1004096\n"));
        // A file disappears during the count, or there is no data.
        assert_eq!(run(df, &format!("{du}; exit 1")).as_deref(), Some("room 1004096\n"));
        assert_eq!(run(df, "exit 1").as_deref(), Some("room 1000000\n"));
        assert_eq!(run("exit 1", du), None, "unknown free space is an error");
    }

    #[test]
    fn etcd_is_never_started_without_data_not_even_by_a_timer() {
        let node = NodeName::controller(0);
        let timer = undo_in_guest(&Act::Start { node: node.clone(), process: Process::Etcd }, &node).expect("a timer");
        let (guard, begin) =
            (timer.find("/var/lib/etcd/data/member").expect("guard"), timer.find("systemctl start --no-block").expect("start"));
        assert!(guard < begin && timer[guard..begin].contains("exit 1"), "{timer}");
        assert!(!start(Process::Kubelet).contains("/var/lib/etcd"));
    }

    /// If the host loses power after a drill has wiped all members, they boot and create an empty cluster, which must not count
    /// as restored.
    #[test]
    fn data_created_after_a_wipe_is_not_valid() {
        let dir = tempfile::tempdir().expect("dir");
        let disk = dir.path().join("etcd");
        let bin = dir.path().join("bin");
        std::fs::create_dir_all(disk.join("data/member")).expect("data");
        std::fs::create_dir(&bin).expect("bin");
        for (name, text) in [("systemctl", "[ \"$1\" != is-active ]"), ("mountpoint", "true")] {
            std::fs::write(bin.join(name), format!("#!/bin/sh\n{text}\n")).expect("written");
            std::fs::set_permissions(bin.join(name), std::os::unix::fs::PermissionsExt::from_mode(0o700)).expect("mode");
        }
        let run = |script: &str| {
            let script = format!("set -e\n{}", script.replace(ETCD_DIR, &disk.display().to_string()));
            let path = format!("{}:{}", bin.display(), std::env::var("PATH").expect("a path"));
            std::process::Command::new("bash").env("PATH", path).args(["-c", &script]).output().expect("bash").status.success()
        };
        assert!(run(HAS_DATA) && run(&start(Process::Etcd)));
        assert!(run(&wipe()) && !disk.join("data").exists());
        assert!(!run(HAS_DATA));
        std::fs::create_dir_all(disk.join("data/member")).expect("created");
        assert!(!run(HAS_DATA) && !run(&start(Process::Etcd)));
        // A joining member gets its data from the others.
        assert!(run(&start_joining().replace("/run/containers", &bin.display().to_string()).replace(DEFINITION, "/dev/null")));
        assert!(run(HAS_DATA));
    }

    #[test]
    fn overrides_change_a_single_flag() {
        let definition = include_str!("../../../../cloud-init/etcd.container");
        for flag in ["--initial-cluster-state=", "--quota-backend-bytes="] {
            assert_eq!(definition.matches(flag).count(), 1, "{flag}");
        }
        assert!(quota(Some(16)).contains("--quota-backend-bytes=16777216"));
        assert!(quota(None).starts_with("[ -e /run/containers/systemd/etcd.container ] || exit 0"));
    }
}
