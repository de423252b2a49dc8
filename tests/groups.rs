//! Tests a user who lacks the groups for libvirt and KVM: `setup/libvirt.sh` adds the user to them and runs the command with
//! both. `sg`, `sudo` and `id` are stubs; an inaccessible file and socket stand in for /dev/kvm and libvirt's socket.

#![expect(clippy::disallowed_methods, reason = "tests make their stubs executable")]

use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::{Command, Output};

/// A world-readable directory with the script, an inaccessible file and socket, and stubs that log their calls.
struct Place {
    dir: tempfile::TempDir,
    _socket: UnixListener,
}

impl Place {
    /// `id` reports that Ann belongs to `member_of`, and `stat` reports `opens_kvm` for the group access to /dev/kvm.
    fn new(member_of: &str, opens_kvm: &str) -> Place {
        let dir = tempfile::tempdir().expect("a directory");
        let at = |name: &str| dir.path().join(name);
        let chmod = |path: &Path, mode| std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).expect("chmod");
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        for sub in ["setup", "bin"] {
            std::fs::create_dir(at(sub)).expect("created");
            chmod(&at(sub), 0o755);
        }
        for name in ["setup/env.sh", "setup/libvirt.sh"] {
            std::fs::copy(root.join(name), at(name)).expect("copied");
            chmod(&at(name), 0o755);
        }
        let log_file = at("said").display().to_string();
        for (name, body) in [
            ("id", format!("[ \"$1\" = -un ] && echo ann || echo 'ann {member_of}'")),
            ("stat", format!("echo '{opens_kvm}'")),
            ("sg", format!("echo \"sg $1\" >>{log_file}; [ \"$2\" = -c ] && exec sh -c \"$3\"")),
            ("sudo", format!("echo \"$*\" | sed 's/.* usermod/usermod/' >>{log_file}")),
            ("virsh", "exit 0".to_owned()),
        ] {
            let path = at("bin").join(name);
            std::fs::write(&path, format!("#!/bin/sh\n{body}\n")).expect("written");
            chmod(&path, 0o755);
        }
        for name in ["said", "kvm"] {
            std::fs::write(at(name), "").expect("written");
        }
        let socket = UnixListener::bind(at("socket")).expect("a socket");
        for (name, mode) in [("said", 0o666), ("kvm", 0), ("socket", 0), (".", 0o755)] {
            chmod(&at(name), mode);
        }
        Place { dir, _socket: socket }
    }

    /// Root can open any file, so the script runs as `nobody` when root runs the suite.
    fn run_script(&self, args: &[&str]) -> Output {
        let at = |name: &str| self.dir.path().join(name);
        let mut command = if nix::unistd::geteuid().is_root() {
            let mut command = Command::new("setpriv");
            command.args(["--reuid", "65534", "--regid", "65534", "--clear-groups", "--"]).arg(at("setup/libvirt.sh"));
            command
        } else {
            Command::new(at("setup/libvirt.sh"))
        };
        let path = std::env::var("PATH").unwrap_or_default();
        command.args(args).current_dir(self.dir.path());
        command.env("PATH", format!("{}:{path}", at("bin").display()));
        command.env("KTCW_LIBVIRT_DIR", at("no-such")).env("KTCW_LIBVIRT_SOCKET", at("socket")).env("KTCW_KVM", at("kvm"));
        command.output().expect("the script starts")
    }

    fn logged_calls(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("said")).expect("read")
    }
}

const DEBIAN: &str = "kvm crw-rw----";

#[test]
fn a_command_runs_with_all_newly_added_groups_and_unchanged_arguments() {
    let place = Place::new("sudo libvirt kvm", DEBIAN);
    let output = place.run_script(&["exec", "printf", "%s|", "a  b", "it's", "\"$HOME\"", ""]);
    assert_eq!(String::from_utf8_lossy(&output.stdout), "a  b|it's|\"$HOME\"||", "{output:?}");
    assert_eq!(place.logged_calls(), "sg kvm\nsg libvirt\n");
    for (member_of, expected_calls) in [("libvirt", "sg libvirt\n"), ("kvm", "sg kvm\n"), ("sudo kvm-users", "")] {
        let place = Place::new(member_of, DEBIAN);
        let output = place.run_script(&["exec", "echo", "ran"]);
        assert_eq!(
            (&*String::from_utf8_lossy(&output.stdout), &*place.logged_calls()),
            ("ran\n", expected_calls),
            "{member_of}: {output:?}"
        );
    }
}

#[test]
fn setup_grants_kvm_access_when_only_a_group_is_missing() {
    for (member_of, opens_kvm, expected_calls) in [
        ("libvirt", DEBIAN, "usermod --append --groups kvm ann\n"),
        ("libvirt kvm", DEBIAN, ""),
        // The user is never added to root's group, or to a group that cannot open /dev/kvm either.
        ("libvirt", "root crw-rw----", ""),
        ("libvirt", "kvm crw-------", ""),
    ] {
        let place = Place::new(member_of, opens_kvm);
        let output = place.run_script(&["ensure"]);
        assert!(output.status.success(), "{output:?}");
        assert_eq!(place.logged_calls(), expected_calls, "{member_of}, {opens_kvm}: {output:?}");
    }
}
