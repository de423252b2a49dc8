//! `make` and `doctor` on other distributions. Stand-ins have the names and print the versions that the programs have there.

#![expect(clippy::disallowed_methods, reason = "tests create executable stand-ins, and start processes")]

use std::collections::BTreeSet;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::Command;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// What the scripts themselves run.
const SHELL_TOOLS: [&str; 19] = [
    "bash", "sh", "make", "env", "dirname", "sed", "tr", "grep", "cut", "sort", "head", "tail", "find", "realpath", "readlink",
    "mktemp", "tee", "rm", "mkdir",
];

/// The files of some packages of Fedora and RHEL. A program prints the text after its name.
const PACKAGES: &[(&str, &[&str])] = &[
    ("pkgconf-pkg-config", &["usr/bin/pkg-config"]),
    ("libvirt-devel", &["usr/lib64/pkgconfig/libvirt.pc"]),
    ("protobuf-compiler", &["usr/bin/protoc"]),
    ("protobuf-devel", &["usr/include/google/protobuf/empty.proto"]),
    ("glibc-devel", &["usr/include/stdio.h"]),
    // Modular daemons, without libvirtd.
    (
        "libvirt-daemon-kvm",
        &[
            "usr/sbin/virtqemud",
            "usr/sbin/virtlogd",
            "usr/lib64/libvirt/connection-driver/libvirt_driver_qemu.so",
            "usr/lib64/libvirt/connection-driver/libvirt_driver_network.so",
            "usr/lib64/libvirt/connection-driver/libvirt_driver_storage.so",
        ],
    ),
    ("libvirt-client", &["usr/bin/virsh"]),
    ("qemu-kvm", &["usr/libexec/qemu-kvm QEMU emulator version 9.1.0 (qemu-kvm-9.1.0-15.el9_6.9)"]),
    ("qemu-img", &["usr/bin/qemu-img"]),
    ("dnsmasq", &["usr/sbin/dnsmasq"]),
    ("iproute", &["usr/sbin/ip"]),
    ("nftables", &["usr/sbin/nft"]),
    ("util-linux", &["usr/bin/unshare", "usr/bin/setpriv"]),
    ("shadow-utils", &["usr/bin/newuidmap"]),
    ("libfaketime", &["usr/lib64/faketime/libfaketimeMT.so.1"]),
    ("apt", &["usr/bin/apt-get"]),
    ("mmdebstrap", &["usr/bin/mmdebstrap"]),
    ("debian-keyring", &["usr/share/keyrings/debian-archive-keyring.gpg"]),
    ("gnupg2", &["usr/bin/gpg"]),
    ("e2fsprogs", &["usr/sbin/mke2fs"]),
    ("tar", &["usr/bin/tar"]),
    ("zstd", &["usr/bin/zstd"]),
];

/// Stands in for ktcw-vm, and logs its imports. It cannot build an image, and leaves the setup to the real one.
const PROGRAM: &str = r#"
image=$HOME/.cache/ktcw-vm/images/imported
case "$1 $2" in
  setup*) exec "$REAL" "$@" ;;
  'image import') echo "$*" >>"$HOME/imports" && mkdir -p "$image" && : >"$image/image.json" ;;
  'image build') [ -e "$image/image.json" ] ;;
esac"#;

/// A new installation with Rust, its linker, and Go.
struct Host {
    distribution: &'static str,
    root: tempfile::TempDir,
}

impl Host {
    fn new(distribution: &'static str) -> Host {
        let host = Host { distribution, root: tempfile::tempdir().expect("a directory") };
        host.add("usr/bin/go go1.99.1-X:nodwarf5");
        host.add("usr/bin/cc /");
        host.write("usr/bin/cargo", "if [ $1 = run ]; then shift 6; exec \"$REAL\" setup \"$@\"; fi; echo compiling");
        for tool in SHELL_TOOLS {
            symlink(Path::new("/usr/bin").join(tool), host.root.path().join("usr/bin").join(tool)).expect("linked");
        }
        host
    }

    fn write(&self, file: &str, script: &str) {
        let path = self.root.path().join(file);
        std::fs::create_dir_all(path.parent().expect("a directory")).expect("created");
        std::fs::write(&path, format!("#!/bin/sh\n{script}\n")).expect("written");
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755)).expect("chmod");
    }

    fn add(&self, file: &str) {
        match file.split_once(' ').unwrap_or((file, "")) {
            ("usr/bin/pkg-config", _) => self.write(file, "[ -e \"$KTCW_SYSTEM_ROOT/usr/lib64/pkgconfig/$2.pc\" ]"),
            (path, output) => self.write(path, &format!("echo '{output}'")),
        }
    }

    fn install(&self, packages: &BTreeSet<String>) {
        for package in packages {
            let (_, files) = PACKAGES.iter().find(|(name, _)| name == package).unwrap_or_else(|| panic!("no package {package}"));
            files.iter().for_each(|file| self.add(file));
        }
    }

    /// Whether the command has succeeded, and all of its output.
    fn run(&self, words: &[&str]) -> (bool, String) {
        let root = self.root.path();
        let mut command = Command::new("/usr/bin/env");
        command.args(words).current_dir(ROOT).env_clear().env("PATH", root.join("usr/bin")).env("HOME", root);
        command.env("KTCW_SYSTEM_ROOT", root).env("KTCW_SYSTEMD_DIR", root).env("MIRROR", "http://mirror.example/debian");
        command.env("REAL", env!("CARGO_BIN_EXE_ktcw-vm"));
        command.env("KTCW_OS_RELEASE", Path::new(ROOT).join("tests/fixtures/os-release").join(self.distribution));
        command.env("KTCW_CONNECT", "qemu+unix:///system?socket=/nonexistent").env("KTCW_LIBVIRT_DIR", "/nonexistent");
        let output =
            command.env("KTCW_KEYRING", root.join("usr/share/keyrings/debian-archive-keyring.gpg")).output().expect("it starts");
        (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    }

    /// Debian with everything that runs VMs, but without Go and the tools for the VM image. Its `apt-get` fails.
    fn debian_without_image_tools() -> Host {
        let host = Host::new("debian");
        let for_images = ["apt", "mmdebstrap", "debian-keyring", "gnupg2", "e2fsprogs", "zstd", "shadow-utils"];
        host.install(
            &PACKAGES.iter().map(|(name, _)| name.to_string()).filter(|name| !for_images.contains(&name.as_str())).collect(),
        );
        for program in ["nsenter", "setfacl", "iptables", "ping", "curl", "python3"] {
            host.add(&format!("usr/bin/{program}"));
        }
        host.add("etc/ssl/certs/ca-certificates.crt");
        host.add("run/libvirt/libvirt-sock");
        host.write("usr/bin/apt-get", "exit 1");
        host.write("program", PROGRAM);
        std::fs::remove_file(host.root.path().join("usr/bin/go")).expect("removed");
        host
    }

    /// Like `run`, for a command that starts `make` with the stand-in for ktcw-vm.
    fn run_with_stand_in(&self, words: &[&str]) -> (bool, String) {
        let paths = [("KTCW_PROGRAM", "program"), ("CARGO_TARGET_DIR", "target")];
        let variables = paths.map(|(name, path)| format!("{name}={}", self.root.path().join(path).display()));
        self.run(&[&variables.each_ref().map(String::as_str), words].concat())
    }

    /// The arguments of each import so far, one import on a line.
    fn imports(&self) -> String {
        std::fs::read_to_string(self.root.path().join("imports")).unwrap_or_default()
    }

    fn doctor(&self) -> BTreeSet<String> {
        packages_in(&self.run(&[env!("CARGO_BIN_EXE_ktcw-vm"), "doctor"]).1)
    }
}

/// The packages of all install commands in an output.
fn packages_in(output: &str) -> BTreeSet<String> {
    let commands = output.split("sudo dnf install ").skip(1).filter_map(|rest| rest.split([';', '(', '\n']).next());
    commands.flat_map(str::split_whitespace).map(str::to_owned).collect()
}

#[test]
fn on_fedora_one_install_command_comes_before_the_build_and_satisfies_doctor_too() {
    let host = Host::new("fedora");
    for target in ["build", "up"] {
        let (succeeded, output) = host.run(&["make", target]);
        assert!(!succeeded && !output.contains("compiling") && packages_in(&output).contains("libvirt-devel"), "{output}");
    }
    let packages = packages_in(&host.run(&["make", "up"]).1);
    let for_the_build = packages_in(&host.run(&["make", "build"]).1);
    // `doctor` finds out about libfaketime when it can ask libvirt about KVM.
    let rest = packages.difference(&for_the_build).filter(|package| *package != "libfaketime");
    assert_eq!(host.doctor(), rest.cloned().collect());

    host.install(&packages);
    assert_eq!(host.run(&["setup/install.sh", "build", "run"]), (true, String::new()));
    assert_eq!(host.doctor(), BTreeSet::new());
    assert!(host.run(&["make", "build"]).1.contains("compiling"));
}

#[test]
fn rhel_needs_no_tools_for_an_imported_image_and_its_old_qemu_only_matters_without_kvm() {
    let host = Host::new("rocky");
    host.add("dev/kvm");
    let check = || host.run(&["setup/install.sh", "build", "run"]);
    host.install(&packages_in(&check().1));
    let (succeeded, output) = check();
    assert!(!succeeded && output.contains("mmdebstrap") && packages_in(&output).is_empty(), "{output}");
    assert_eq!(host.doctor(), BTreeSet::new());

    host.add(".cache/ktcw-vm/images/imported/image.json");
    host.add("usr/libexec/qemu-kvm QEMU emulator version 6.2.0 (qemu-kvm-6.2.0-53.module+el8.10.0)");
    std::fs::remove_file(host.root.path().join("usr/bin/go")).expect("removed");
    assert_eq!(check(), (true, String::new()));
    std::fs::remove_file(host.root.path().join("dev/kvm")).expect("removed");
    let (succeeded, output) = check();
    assert!(!succeeded && output.contains("libfaketime") && output.contains("QEMU 8.2"), "{output}");
}

#[test]
fn the_first_make_up_announces_the_documented_build_time() {
    let output = Host::new("fedora").run(&["make", "up"]).1;
    let (_, rest) = output.split_once(" take ").expect("a time");
    let range = rest.split_inclusive("minutes").next().expect("a range");
    assert!(range.contains(" to ") && include_str!("../docs/build-times.md").contains(range), "{output}");
}

#[test]
fn make_up_imports_an_image_once_and_needs_no_go_then_or_later() {
    let host = Host::debian_without_image_tools();
    let with_image = ["make", "up", "IMAGE=https://files.example/image.tar.gz?a=1&b=$2", "IMAGE_SHA256=abc"];
    for words in [&with_image[..], &with_image, &["make", "up"]] {
        let (succeeded, output) = host.run_with_stand_in(words);
        assert!(succeeded && output.contains("Step 4"), "{output}");
        assert_eq!(output.contains("import the VM image"), words == with_image, "{output}");
        assert_eq!(host.imports(), "image import --sha256 abc -- https://files.example/image.tar.gz?a=1&b=$2\n");
    }
}

#[test]
fn make_up_demands_the_image_tools_once_the_image_no_longer_fits() {
    let host = Host::debian_without_image_tools();
    host.add(".cache/ktcw-vm/images/outdated/image.json");
    let (succeeded, output) = host.run_with_stand_in(&["make", "up"]);
    assert!(!succeeded && output.contains("go is missing"), "{output}");
    host.add(".cache/ktcw-vm/images/imported/image.json");
    let (succeeded, output) = host.run_with_stand_in(&["make", "up"]);
    assert!(succeeded, "{output}");
}

#[test]
fn a_missing_mirror_is_noticed_before_the_build_even_if_another_source_ends_in_debian() {
    for (origin, is_mirror) in [("Docker", false), ("$(ORIGIN)", false), ("Debian", true)] {
        let host = Host::new("fedora");
        host.install(&packages_in(&host.run(&["make", "up"]).1));
        host.add("run/libvirt/libvirt-sock");
        host.add(&format!("usr/bin/apt-get http://packages.example/linux/debian/ trixie {origin}"));
        let output = host.run(&["MIRROR=", "make", "up"]).1;
        assert_eq!((output.contains("no Debian mirror"), output.contains("compiling")), (!is_mirror, is_mirror), "{output}");
    }
}

#[test]
fn the_examples_need_go_only_if_they_compile_a_program() {
    let host = Host::debian_without_image_tools();
    host.install(&["mmdebstrap", "debian-keyring"].map(str::to_owned).into());
    host.add("usr/bin/jq");
    let examples = host.run(&["make", "--dry-run", "examples"]).1;
    let purposes: Vec<&str> = examples.lines().next().expect("the setup").split(' ').collect();
    assert_eq!(host.run(&purposes), (true, String::new()));
    let (succeeded, output) = host.run(&["bash", "-c", ". setup/env.sh; use_image_go_settings"]);
    assert!(!succeeded && output.contains("needs Go"), "{output}");
}

#[test]
fn make_up_takes_a_relative_path_and_refuses_a_missing_file_before_the_build() {
    let host = Host::debian_without_image_tools();
    let (succeeded, output) = host.run_with_stand_in(&["make", "up", "IMAGE=docs/no such file"]);
    assert!(!succeeded && output.contains("/docs/no such file") && !output.contains("Step 2"), "{output}");
    let (succeeded, output) = host.run_with_stand_in(&["make", "up", "IMAGE=docs/installing.md"]);
    assert!(succeeded, "{output}");
    assert_eq!(host.imports(), "image import -- docs/installing.md\n");
}

#[test]
fn make_up_ignores_a_variable_image_of_the_environment() {
    let host = Host::debian_without_image_tools();
    let (succeeded, output) = host.run_with_stand_in(&["IMAGE=README.md", "make", "up"]);
    assert!(!succeeded && output.contains("go is missing"), "{output}");
    assert_eq!(host.imports(), "");
}

#[test]
fn a_go_that_is_too_old_is_accepted_only_if_it_downloads_a_newer_one() {
    let host = Host::new("fedora");
    host.install(&packages_in(&host.run(&["setup/install.sh", "run"]).1));
    for version in ["go1.19.8", "go1.26.2-X:nodwarf5", "go1.26.2 (Red Hat 1.26.2-1.el9)", "go1.26rc1", "devel go1.25-5f3a Mon"] {
        host.add(&format!("usr/bin/go {version}"));
        let (succeeded, output) = host.run(&["setup/install.sh", "run"]);
        assert!(!succeeded && output.contains("too old"), "{version}: {output}");

        host.write("usr/bin/go", &format!("[ \"$GOTOOLCHAIN\" = local ] && echo '{version}' || echo \"$GOTOOLCHAIN\""));
        assert_eq!(host.run(&["setup/install.sh", "run"]), (true, String::new()), "{version}");
    }
}

/// `make setup` installs the programs that docs/look-inside.md uses, because its reader has not run `make test`.
#[test]
fn programs_that_look_inside_uses_are_installed() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let read = |name: &str| std::fs::read_to_string(root.join(name)).expect("read");
    let page = read("docs/look-inside.md");
    let installer = read("setup/requirements.txt");
    let words = page.lines().filter_map(|line| line.strip_prefix("$ ")?.split(' ').next());
    let mut programs: Vec<&str> = words.filter(|word| !word.contains('=') && !["ktcw-vm", "kill"].contains(word)).collect();
    programs.sort_unstable();
    programs.dedup();
    assert_eq!(programs, ["curl"], "the page uses a new command: is it a shell builtin, or must it be installed?");
    for program in programs {
        let needed = installer.lines().any(|line| line.starts_with("extra ") && line.ends_with(&format!(" cmd:{program}")));
        assert!(needed, "{program} is not a runtime dependency in setup/requirements.txt");
    }
}

#[test]
fn doctor_notes_a_missing_apparmor_profile_only_where_user_namespaces_are_restricted() {
    let host = Host::new("debian");
    let setting = host.root.path().join("proc/sys/kernel/apparmor_restrict_unprivileged_userns");
    std::fs::create_dir_all(setting.with_file_name("")).expect("created");
    for (value, is_noted) in [("0\n", false), ("1\n", true)] {
        std::fs::write(&setting, value).expect("written");
        // In a user namespace, even root is an ordinary user.
        let output = host.run(&["/usr/bin/unshare", "--map-user=65534", env!("CARGO_BIN_EXE_ktcw-vm"), "doctor"]).1;
        assert!(output.contains("libvirt") && output.contains("has no profile") == is_noted, "{output}");
    }
}
