//! The setup for an ordinary user. Stubs stand in for sudo and the system's programs, and log their calls. The part `desktop` of the
//! tests with VMs has the real ones.

#![cfg(test)]
#![expect(clippy::disallowed_methods, reason = "tests make their stubs executable")]

use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};

const NOBODY: u32 = 65534;
const SOCKET: &str = "run/libvirt/libvirt-sock";
const RESTRICTION: &str = "proc/sys/kernel/apparmor_restrict_unprivileged_userns";

/// A computer with systemd whose libvirt runs, and lets polkit decide. polkit allows it, and sudo refuses.
struct Computer(tempfile::TempDir);

impl Computer {
    fn new() -> Computer {
        let computer = Computer(tempfile::tempdir().expect("a directory"));
        std::fs::set_permissions(computer.at(""), std::fs::Permissions::from_mode(0o755)).expect("chmod");
        // Through a program, because a file that any of our threads has open for writing cannot be started.
        let copied = Command::new("install").arg(env!("CARGO_BIN_EXE_ktcw-setup")).arg(computer.at("ktcw-setup")).status();
        assert!(copied.expect("it starts").success());
        computer.write("log", "", 0o666);
        computer.write(SOCKET, "", 0o666);
        for (name, rest) in [("pkcheck", ""), ("usermod", ""), ("setfacl", ""), ("apparmor_parser", ""), ("sudo", "exit 1")] {
            computer.stub(name, rest);
        }
        computer
    }

    fn at(&self, path: &str) -> PathBuf {
        self.0.path().join(path)
    }

    fn write(&self, path: &str, text: &str, mode: u32) {
        let script = r#"umask 022; mkdir -p "${0%/*}"; printf %s "$1" >"$0"; chmod "$2" "$0""#;
        let written = Command::new("sh").args(["-ec", script]).arg(self.at(path)).args([text, &format!("{mode:o}")]).status();
        assert!(written.expect("it starts").success());
    }

    fn stub(&self, name: &str, rest: &str) {
        let log = format!("echo \"{name} as $(id -u) with $MINE: $*\" >>'{}'", self.at("log").display());
        self.write(&format!("bin/{name}"), &format!("#!/bin/sh\n{log}\n{rest}\n"), 0o755);
    }

    /// `ktcw-setup access`, as an ordinary user.
    fn setup(&self) -> Command {
        let mut command = Command::new(self.at("ktcw-setup"));
        command.arg("access").env_clear().env("PATH", format!("{}:/usr/bin", self.at("bin").display())).env("MINE", "sesame");
        command.env("KTCW_SYSTEM_ROOT", self.at("")).env("KTCW_SYSTEMD_DIR", self.at("")).current_dir("/");
        if nix::unistd::geteuid().is_root() {
            command.uid(NOBODY).gid(NOBODY);
        }
        command
    }

    fn calls(&self, name: &str) -> Vec<String> {
        let log = std::fs::read_to_string(self.at("log")).expect("a log");
        log.lines().filter_map(|line| line.strip_prefix(name)).map(|line| line.trim().to_owned()).collect()
    }

    /// What the setup wants root for, if anything.
    fn request(&self) -> Option<String> {
        let output = self.setup().output().expect("it starts");
        let calls = self.calls("sudo");
        // sudo has refused, which stops the setup only if no cluster could work.
        let is_essential = calls.iter().any(|call| call.contains("libvirt"));
        assert_eq!(output.status.code(), Some(if is_essential { 69 } else { 0 }), "{output:?}");
        assert!(calls.len() <= 1, "{calls:?}");
        calls.into_iter().next()
    }
}

#[test]
fn a_computer_that_is_ready_needs_no_sudo() {
    let computer = Computer::new();
    computer.write(RESTRICTION, "0\n", 0o644);
    assert_eq!(computer.request(), None);
}

#[test]
fn sudo_says_what_it_is_for() {
    type Defect = fn(&Computer);
    let defects: [(Defect, &str); 5] = [
        (|computer| computer.stub("pkcheck", "exit 2"), "to the group libvirt"),
        (|computer| computer.stub("pkcheck", "echo temporary_authorization_id=1"), "to the group libvirt"),
        (|computer| computer.write(SOCKET, "", 0), "to the group libvirt"),
        (|computer| std::fs::remove_file(computer.at(SOCKET)).expect("removed"), "start libvirt"),
        (|computer| computer.write(RESTRICTION, "1\n", 0o644), "AppArmor profile"),
    ];
    for (cause, purpose) in defects {
        let computer = Computer::new();
        cause(&computer);
        let request = computer.request().expect(purpose);
        assert!(request.contains(purpose), "{request}");
    }
}

#[test]
fn root_makes_only_the_changes_and_gets_the_users_variables_without_sudo_seeing_them() {
    if !nix::unistd::geteuid().is_root() {
        // libtest would hide the output of `eprintln!`.
        std::io::Write::write_all(&mut std::io::stderr(), b"skipped: playing the part of sudo needs root\n").expect("written");
        return;
    }
    let computer = Computer::new();
    computer.stub("pkcheck", "exit 2");
    computer.write("run/libvirt/virtqemud-sock", "", 0o600);
    computer.write(RESTRICTION, "1\n", 0o644);
    computer.write("etc/apparmor.d/other", "", 0o644);
    // This test plays sudo's part while the stub waits.
    computer.stub("sudo", "shift 4; echo \"$*\"; cat");
    let mut waiting = computer.setup().stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it starts");
    let mut words = String::new();
    BufReader::new(waiting.stdout.take().expect("a pipe")).read_line(&mut words).expect("a line");
    assert_eq!(words.trim(), format!("--continue-process {}", waiting.id()));
    let as_root = Command::new(computer.at("ktcw-setup")).args(words.split_whitespace()).env_clear().output().expect("it starts");
    assert!(as_root.status.success() && waiting.wait().expect("it ends").success(), "{as_root:?}");

    assert_eq!(computer.calls("usermod"), ["as 0 with sesame: --append --groups libvirt nobody"]);
    let closed = computer.at("run/libvirt/virtqemud-sock");
    assert_eq!(computer.calls("setfacl"), [format!("as 0 with sesame: --modify user:nobody:rw {}", closed.display())]);
    assert_eq!(computer.calls("apparmor_parser").len(), 1);

    // Only the profile was real.
    std::fs::remove_file(closed).expect("removed");
    computer.stub("pkcheck", "");
    computer.write("log", "", 0o666);
    assert_eq!(computer.request(), None);
}
