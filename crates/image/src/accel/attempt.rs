//! Boots the test VM once with a given CPU model, and reads its console until the outcome is clear. Always stops QEMU.

use super::init::READY_LINE;
use ktcw_adapters::hosts::Shell;
use ktcw_adapters::ssh::quote;
use ktcw_model::host_time;
use ktcw_model::plan::CpuModel;
use std::io::{BufRead, BufReader, Read};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

/// The test VM's memory, which is enough for any kernel and initrd. The host only allocates the pages that the VM uses.
const MEMORY_MIB: u32 = 1024;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum BootOutcome {
    /// The VM reached user space.
    Reached { after: Duration },
    /// The VM does not boot with this CPU model. Another one may work.
    Failed { why: String },
    /// KVM or QEMU does not work, with any CPU model.
    NoKvm { why: String },
    /// The current user may not open `/dev/kvm`.
    Forbidden { why: String },
}

pub(crate) struct BootAttempt<'a> {
    pub emulator: &'a Path,
    pub kernel: &'a Path,
    pub initrd: &'a Path,
    /// Additional kernel command line arguments.
    pub args: &'a str,
    pub deadline: Duration,
    /// The host that has the emulator and the files, or `None` for this computer.
    pub remote: Option<&'a Shell>,
}

/// The QEMU process, killed on drop.
struct Emulator(Child);

impl Drop for Emulator {
    fn drop(&mut self) {
        // Ignore errors: the process may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

enum Line {
    Console(String),
    Emulator(String),
}

impl BootAttempt<'_> {
    pub(crate) fn run(&self, cpu: CpuModel) -> BootOutcome {
        let start = host_time::now();
        let mut emulator = match self.command(cpu).spawn() {
            Ok(child) => Emulator(child),
            Err(error) => return BootOutcome::NoKvm { why: format!("failed to run {}: {error}", self.emulator.display()) },
        };
        let (sender, lines) = channel();
        if let Some(stdout) = emulator.0.stdout.take() {
            read_lines(stdout, sender.clone(), Line::Console);
        }
        if let Some(stderr) = emulator.0.stderr.take() {
            read_lines(stderr, sender, Line::Emulator);
        }
        watch(&lines, start, self.deadline)
    }

    /// Uses the options with which libvirt starts the cluster's VMs, if they affect booting.
    fn command(&self, cpu: CpuModel) -> Command {
        let model = match cpu {
            CpuModel::HostPassthrough => "host,migratable=on",
            CpuModel::HostPassthroughNoArchCapabilities => "host,migratable=on,arch-capabilities=off",
            CpuModel::Nehalem => "Nehalem",
        };
        let mut command = Command::new(self.emulator);
        command.args(["-nodefaults", "-no-user-config", "-display", "none", "-no-reboot", "-serial", "stdio"]);
        command.args(["-machine", "q35,accel=kvm,hpet=off", "-cpu", model, "-m", &MEMORY_MIB.to_string()]);
        // The cluster's VMs have this device too, and the kernel must boot with it.
        command.args(["-device", "vmgenid,guid=auto"]);
        command.arg("-kernel").arg(self.kernel).arg("-initrd").arg(self.initrd);
        command.arg("-append").arg(format!("console=ttyS0 panic=-1 quiet {}", self.args).trim_end());
        if let Some(shell) = self.remote {
            let words =
                std::iter::once(command.get_program()).chain(command.get_args()).map(|word| quote(&word.to_string_lossy()));
            // QEMU outlives a killed `ssh`, so it needs a timeout of its own.
            let timeout = self.deadline.as_secs() + 1;
            command = shell.command(&format!("exec timeout --signal=KILL {timeout} {}", words.collect::<Vec<_>>().join(" ")));
        }
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        kill_with_parent(&mut command);
        command
    }
}

/// Makes the kernel kill QEMU if this process is killed. The signal is sent when the parent thread ends; that cannot happen too
/// early, because the thread that starts QEMU also waits for it.
#[expect(unsafe_code, reason = "prctl must run between fork and exec")]
fn kill_with_parent(command: &mut Command) {
    // SAFETY: prctl is async-signal-safe and the closure allocates nothing.
    unsafe {
        command.pre_exec(|| nix::sys::prctl::set_pdeathsig(nix::sys::signal::Signal::SIGKILL).map_err(std::io::Error::from));
    }
}

/// Starts a thread that sends each line of output as it arrives. It ends when QEMU exits.
fn read_lines(from: impl Read + Send + 'static, to: Sender<Line>, wrap: fn(String) -> Line) {
    std::thread::spawn(move || {
        let mut reader = BufReader::new(from);
        let mut bytes = Vec::new();
        while matches!(reader.read_until(b'\n', &mut bytes), Ok(1..)) {
            let line = String::from_utf8_lossy(&bytes).trim_end().to_owned();
            bytes.clear();
            if to.send(wrap(line)).is_err() {
                return;
            }
        }
    });
}

/// Reads the output of the VM and of QEMU until a line decides the outcome, QEMU exits, or `deadline` has passed since `start`.
/// In the last two cases, the last informative line becomes part of the reason.
fn watch(lines: &Receiver<Line>, start: Instant, deadline: Duration) -> BootOutcome {
    let mut last_console = None;
    let mut last_emulator = None;
    loop {
        let left = deadline.saturating_sub(start.elapsed());
        match lines.recv_timeout(left) {
            Ok(Line::Console(line)) if line.contains(READY_LINE) => return BootOutcome::Reached { after: start.elapsed() },
            Ok(Line::Console(line)) if line.contains("Kernel panic") => return BootOutcome::Failed { why: shortened(&line) },
            Ok(Line::Console(line)) if line.is_empty() => {}
            Ok(Line::Console(line)) => last_console = Some(line),
            Ok(Line::Emulator(line)) => {
                if let Some(outcome) = parse_kvm_error(&line) {
                    return outcome;
                }
                if !line.contains("warning:") && !line.is_empty() {
                    last_emulator = Some(line);
                }
            }
            Err(RecvTimeoutError::Disconnected) => {
                let output = last_emulator.or(last_console).unwrap_or_else(|| "no output".to_owned());
                return BootOutcome::Failed { why: format!("QEMU exited: {}", shortened(&output)) };
            }
            Err(RecvTimeoutError::Timeout) => {
                let console =
                    last_console.map_or("no console output".to_owned(), |line| format!("last line: {}", shortened(&line)));
                return BootOutcome::Failed { why: format!("no boot within {} s; {console}", deadline.as_secs()) };
            }
        }
    }
}

/// The outcome, if this line of QEMU's error output decides it.
fn parse_kvm_error(line: &str) -> Option<BootOutcome> {
    if line.contains("Could not access KVM kernel module") || line.contains("failed to initialize kvm") {
        let why = shortened(line);
        if line.contains("Permission denied") {
            return Some(BootOutcome::Forbidden {
                why: format!("no permission to open /dev/kvm ({why}); add your user to the group kvm"),
            });
        }
        return Some(BootOutcome::NoKvm { why });
    }
    // After this error QEMU does not exit, but pauses the VM for a debugger.
    line.contains("KVM internal error").then(|| BootOutcome::Failed { why: shortened(line) })
}

fn shortened(line: &str) -> String {
    line.chars().filter(|c| !c.is_control()).take(160).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(lines: Vec<Line>, keep_open: bool) -> BootOutcome {
        let (sender, receiver) = channel();
        for line in lines {
            sender.send(line).expect("open");
        }
        let open = keep_open.then_some(sender);
        let outcome = watch(&receiver, Instant::now(), Duration::from_millis(50));
        drop(open);
        outcome
    }
    fn console(text: &str) -> Line {
        Line::Console(text.to_owned())
    }
    fn emulator(text: &str) -> Line {
        Line::Emulator(text.to_owned())
    }

    #[test]
    fn a_boot_succeeds_only_if_init_prints_its_line() {
        let reached = outcome(vec![console("[    0.1] fail to initialize ptp_kvm"), console("\u{1b}[?7lktcw-init-ok")], true);
        assert!(matches!(reached, BootOutcome::Reached { .. }), "{reached:?}");
        let hung = outcome(vec![console("[    3.2] Loading modules")], true);
        let silent = outcome(vec![emulator("qemu: warning: host doesn't support")], true);
        let (BootOutcome::Failed { why: hung }, BootOutcome::Failed { why: silent }) = (&hung, &silent) else {
            panic!("{hung:?} {silent:?}")
        };
        assert!(hung.contains("Loading modules"), "{hung}");
        insta::assert_snapshot!(format!("{hung}\n{silent}"));
    }

    #[test]
    fn qemu_errors_and_kernel_panics_are_recognized() {
        let crashed = outcome(vec![emulator("KVM internal error. Suberror: 1")], true);
        assert!(matches!(&crashed, BootOutcome::Failed { why } if why.contains("KVM internal error")), "{crashed:?}");
        let aborted = outcome(
            vec![emulator("error: failed to set MSR 0x10a to 0x0"), emulator("kvm_buf_set_msrs: Assertion failed.")],
            false,
        );
        assert!(matches!(&aborted, BootOutcome::Failed { why } if why.contains("Assertion failed")), "{aborted:?}");
        let denied = outcome(vec![emulator("Could not access KVM kernel module: Permission denied")], false);
        let BootOutcome::Forbidden { why } = &denied else { panic!("{denied:?}") };
        insta::assert_snapshot!(why);
        let none = outcome(vec![emulator("Could not access KVM kernel module: No such file or directory")], false);
        assert!(matches!(none, BootOutcome::NoKvm { .. }), "{none:?}");
        let panicked = outcome(vec![console("[ 1.0] Kernel panic - not syncing: VFS: Unable to mount root fs")], true);
        assert!(matches!(&panicked, BootOutcome::Failed { why } if why.contains("Unable to mount root")), "{panicked:?}");
    }

    #[test]
    fn a_missing_emulator_is_reported_and_a_hanging_one_is_killed() {
        let here = Path::new("/dev/null");
        let attempt = |emulator, deadline| BootAttempt { emulator, kernel: here, initrd: here, args: "", deadline, remote: None };
        let gone = attempt(Path::new("/nonexistent/qemu"), Duration::from_secs(1)).run(CpuModel::Nehalem);
        assert!(matches!(gone, BootOutcome::NoKvm { .. }), "{gone:?}");
        // A program that accepts any argument and hangs without output. It must be killed after the deadline.
        let dir = tempfile::tempdir().expect("dir");
        let script = format!("#!/bin/sh\necho $$ > {}/pid\nexec sleep 300\n", dir.path().display());
        let script = crate::accel::tests::executable(dir.path(), script.as_bytes());
        // On a busy host it may be killed before it has written its pid. It then gets more time.
        let pid = [200, 2000, 20_000, 60_000].into_iter().find_map(|ms| {
            let stuck = attempt(&script, Duration::from_millis(ms)).run(CpuModel::HostPassthrough);
            assert!(matches!(&stuck, BootOutcome::Failed { why } if why.contains("no boot within")), "{stuck:?}");
            std::fs::read_to_string(dir.path().join("pid")).ok().filter(|pid| pid.ends_with('\n'))
        });
        let pid = pid.expect("it ran");
        assert!(!Path::new("/proc").join(pid.trim()).exists(), "process {pid} is still running");
    }
}
