//! Scripts that all faults share: the timers that undo a fault if the host does not, and what shows restarts and crashes.

use super::dispatch::undo_in_guest;
use crate::model::act::Act;
use crate::vms::STATE_DIR;
use ktcw_adapters::ssh::quote;
use ktcw_model::spec::NodeName;
use std::fmt::Write as _;
use std::time::Duration;

/// The script that starts a timer for each act that this guest can undo without the host, after removing older timers. Returns `None`
/// if there is no such act. systemd would replace `${NAME}` in the scripts of the timers, so they must not use braces for variables.
pub(crate) fn arm(undo: &[Act], node: &NodeName, after: Duration) -> Option<String> {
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

/// The script that stops all timers of [`arm`].
pub(crate) fn disarm() -> String {
    "systemctl stop 'ktcw-drill-repair-*.timer'\n".to_owned()
}

/// Prints a cursor for the end of etcd's journal, which stays valid when the clock changes. Fails if the journal has no line of
/// etcd.
pub(crate) fn log_cursor() -> String {
    "journalctl --quiet --no-pager --output=cat --unit=etcd.service --lines=1 --show-cursor | sed -n 's/^-- cursor: //p' | grep .\n"
        .to_owned()
}

/// Prints up to 20 lines after the cursor that report panics or fatal errors, then the number of lines read. Fails if the journal
/// cannot be read.
pub(crate) fn alarming_logs(cursor: &str) -> String {
    // The count proves that the whole journal was read.
    let awk_filter = r#"/"level":"(panic|fatal)"|^panic: |^fatal error: / { if (n++ < 20) print substr($0, 1, 400) } END { print "read " NR }"#;
    format!(
        "set -o pipefail\njournalctl --quiet --no-pager --output=cat --unit=etcd.service --after-cursor={} | awk {}\n",
        quote(cursor),
        quote(awk_filter)
    )
}

/// Identifies the current boot, and the current start of a unit.
pub(crate) fn incarnation_of(unit: &str) -> String {
    format!("cat /proc/sys/kernel/random/boot_id\nsystemctl show -P InvocationID {unit}.service\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalogue::built_in;
    use crate::kinds::expire_cert::restore_cert;
    use crate::kinds::fill_quota::quota;
    use crate::kinds::kill::{PROCESSES, kill, start, stop};
    use crate::kinds::partition_etcd::remove_partition;
    use crate::kinds::replace_member::WIPE;
    use crate::kinds::replace_member::start_joining;
    use crate::kinds::restore::RESTORE_SPACE;
    use crate::kinds::script;
    use crate::kinds::skew_clock::after_skew;
    use crate::kinds::skew_clock::before_skew;
    use crate::kinds::skew_clock::unskew;
    use crate::kinds::slow::remove_netem;
    use crate::kinds::slow::{Slow, slow};
    use crate::kinds::{back_off, crash, disk, fail_disk, fill_disk, lose_volume, slow_disk, writeback};
    use crate::model::disk::{DataDisk, FilledDisk};
    use crate::model::fault::Process;
    use crate::model::time_bounds::Timing;
    use crate::vms::DEFINITION;
    use crate::vms::ETCD_DIR;
    use crate::vms::HAS_DATA;
    use crate::vms::load_rules;

    fn assert_valid_bash(script: &str) {
        let output = std::process::Command::new("bash").args(["-n", "-c", script]).output().expect("bash");
        assert!(output.status.success(), "{script}\n{}", String::from_utf8_lossy(&output.stderr));
    }

    #[test]
    fn every_script_is_valid_bash() {
        let texts = [
            stop(Process::Etcd),
            kill(Process::Kubelet),
            start(Process::Etcd),
            start_joining(),
            quota(Some(16)),
            quota(None),
            WIPE.to_owned(),
            RESTORE_SPACE.to_owned(),
            load_rules("table inet x {\n}\n"),
            remove_partition(),
            slow(Slow { delay_ms: 200, jitter_ms: 20, loss_percent: 0 }),
            remove_netem(),
            slow_disk::slow_down(DataDisk::Etcd, 5),
            fail_disk::fail(DataDisk::Etcd),
            disk::release(DataDisk::Etcd),
            fill_disk::fill(FilledDisk::Volumes),
            fill_disk::free(FilledDisk::Volumes),
            crash::remount_in_guest(),
            lose_volume::restart_pods_script(),
            back_off::shorten(),
            back_off::restore(),
            writeback::delay(),
            writeback::reset(),
            restore_cert(),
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

    /// The files cannot use the constants of the Rust code, so they repeat their values.
    #[test]
    fn script_files_agree_with_the_constants() {
        use crate::kinds::{expire_cert, restore, skew_clock};
        use crate::vms::{DATA_DIR, OVERRIDE, WIPED_MARKER};
        let cases: [(&str, &[&str]); 7] = [
            (&start(Process::Etcd), &[HAS_DATA, OVERRIDE, DEFINITION]),
            (WIPE, &[WIPED_MARKER, DATA_DIR]),
            (restore::LOCK_DATA, &[restore::RESTORER, ETCD_DIR]),
            (&restore_cert(), &[expire_cert::SERVER_CERT, expire_cert::CERT_BACKUP]),
            (&before_skew(), &[skew_clock::UNSKEW_SCRIPT]),
            (&after_skew(), &[skew_clock::UNSKEW_SCRIPT]),
            (&writeback::reset(), &[ktcw_model::plan::VOLUMES_DIR]),
        ];
        for (script, values) in cases {
            assert!(values.iter().all(|value| script.contains(value)), "{values:?} in {script}");
        }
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
            assert!(!armed.contains("${"), "systemd would replace the variable: {armed}");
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
        let clock = path("clock");
        let daemon = path("daemon");
        let bin = path("bin");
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
            let out = std::process::Command::new("bash").env("PATH", path).args(["-c", RESTORE_SPACE]).output().expect("bash");
            out.status.success().then(|| String::from_utf8_lossy(&out.stdout).into_owned())
        };
        let df = "printf '     Avail\\n1000000\\n'";
        let du = "printf '4096\\t/var/lib/etcd/data\\n'";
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
        let guard = timer.find("/var/lib/etcd/data/member").expect("guard");
        let begin = timer.find("systemctl start --no-block").expect("start");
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
        assert!(run(WIPE) && !disk.join("data").exists());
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
