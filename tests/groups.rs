//! Tests a user who lacks the groups for libvirt and KVM: `setup/libvirt.sh` adds the user to them and runs the command with both. `sg`,
//! `sudo` and `id` are stubs; an inaccessible file and socket stand in for /dev/kvm and libvirt's socket.

#![expect(clippy::expect_used, reason = "a test fails where it finds a fault")]
#![expect(clippy::disallowed_methods, reason = "it makes programs of its own")]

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
        let may = |path: &Path, mode| std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).expect("its mode");
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        for sub in ["setup", "bin"] {
            std::fs::create_dir(at(sub)).expect("made");
            may(&at(sub), 0o755);
        }
        for name in ["setup/env.sh", "setup/libvirt.sh"] {
            std::fs::copy(root.join(name), at(name)).expect("copied");
            may(&at(name), 0o755);
        }
        let message = at("said").display().to_string();
        for (name, body) in [
            ("id", format!("[ \"$1\" = -un ] && echo ann || echo 'ann {member_of}'")),
            ("stat", format!("echo '{opens_kvm}'")),
            ("sg", format!("echo \"sg $1\" >>{message}; [ \"$2\" = -c ] && exec sh -c \"$3\"")),
            ("sudo", format!("echo \"$*\" | sed 's/.* usermod/usermod/' >>{message}")),
            ("virsh", "exit 0".to_owned()),
        ] {
            let path = at("bin").join(name);
            std::fs::write(&path, format!("#!/bin/sh\n{body}\n")).expect("written");
            may(&path, 0o755);
        }
        for name in ["said", "kvm"] {
            std::fs::write(at(name), "").expect("written");
        }
        let socket = UnixListener::bind(at("socket")).expect("a socket");
        for (name, mode) in [("said", 0o666), ("kvm", 0), ("socket", 0), (".", 0o755)] {
            may(&at(name), mode);
        }
        Place { dir, _socket: socket }
    }

    /// Root can open any file, so the script runs as `nobody` when root runs the suite.
    fn typed(&self, words: &[&str]) -> Output {
        let at = |name: &str| self.dir.path().join(name);
        let mut command = match nix::unistd::geteuid().is_root() {
            true => {
                let mut command = Command::new("setpriv");
                command.args(["--reuid", "65534", "--regid", "65534", "--clear-groups", "--"]).arg(at("setup/libvirt.sh"));
                command
            }
            false => Command::new(at("setup/libvirt.sh")),
        };
        let path = std::env::var("PATH").unwrap_or_default();
        command.args(words).current_dir(self.dir.path());
        command.env("PATH", format!("{}:{path}", at("bin").display()));
        command.env("KTCW_NETNS", "ktcw-no-such").env("KTCW_LIBVIRT_SOCKET", at("socket")).env("KTCW_KVM", at("kvm"));
        command.output().expect("it runs")
    }

    fn message(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("said")).expect("read")
    }
}

const DEBIAN: &str = "kvm crw-rw----";

#[test]
fn a_command_runs_with_all_newly_added_groups_and_unchanged_arguments() {
    let place = Place::new("sudo libvirt kvm", DEBIAN);
    let ran = place.typed(&["exec", "printf", "%s|", "a  b", "it's", "\"$HOME\"", ""]);
    assert_eq!(String::from_utf8_lossy(&ran.stdout), "a  b|it's|\"$HOME\"||", "{ran:?}");
    assert_eq!(place.message(), "sg kvm\nsg libvirt\n");
    for (member_of, message) in [("libvirt", "sg libvirt\n"), ("kvm", "sg kvm\n"), ("sudo kvm-users", "")] {
        let place = Place::new(member_of, DEBIAN);
        let ran = place.typed(&["exec", "echo", "ran"]);
        assert_eq!((&*String::from_utf8_lossy(&ran.stdout), &*place.message()), ("ran\n", message), "{member_of}: {ran:?}");
    }
}

#[test]
fn setup_grants_kvm_access_when_only_a_group_is_missing() {
    for (member_of, opens_kvm, message) in [
        ("libvirt", DEBIAN, "usermod --append --groups kvm ann\n"),
        ("libvirt kvm", DEBIAN, ""),
        // The user is never added to root's group, or to a group that cannot open /dev/kvm either.
        ("libvirt", "root crw-rw----", ""),
        ("libvirt", "kvm crw-------", ""),
    ] {
        let place = Place::new(member_of, opens_kvm);
        let ran = place.typed(&["ensure"]);
        assert!(ran.status.success(), "{ran:?}");
        assert_eq!(place.message(), message, "{member_of}, {opens_kvm}: {ran:?}");
    }
}
