//! Tests what the scripts do through sudo for a non-root user, and what `make setup` installs for that user. A stub replaces sudo
//! and clears the environment as the real one does. Our scripts run from a copy, as a UID without an account if root runs the
//! tests. Nothing is installed, built or started.

#![expect(clippy::disallowed_methods, reason = "tests make their stubs executable")]

use ktcw_image::ImageError;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::Command;

/// A UID without an account, used when root runs the tests.
const TEST_UID: u32 = 12345;

/// A sudo stub that logs the call and clears the environment.
const SUDO: &str = r#"#!/bin/sh
case $1 in --preserve-env=PIP_*) shift ;; esac
[ "$1" = -- ] || exit 9
shift
echo sudo >>"$HOME/asked"
exec env -i PATH=/usr/bin:/bin HOME=/root SUDO_UID=1 "$@"
"#;

const GO: &str = r#"#!/bin/sh
[ "$1" = env ] || exit 9
shift
for name; do [ "$name" = GOTELEMETRYDIR ] && echo || echo "$HOME/go/$name"; done
"#;

/// A copy of the scripts, stub programs, and a home directory.
struct Place {
    dir: tempfile::TempDir,
}

impl Place {
    fn new() -> Place {
        let place = Place { dir: tempfile::tempdir().expect("a directory") };
        make_accessible(place.dir.path());
        for name in ["tree", "tree/setup", "tree/bin", "programs", "a home"] {
            std::fs::create_dir(place.at(name)).expect("created");
            make_accessible(&place.at(name));
        }
        place.chown_to_user("a home");
        for script in ["setup/env.sh", "setup/libvirt.sh", "setup/images.sh", "setup/for-user.sh", "bin/ktcw-vm"] {
            let text = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(script)).expect("read");
            place.write_file(&format!("tree/{script}"), &text);
        }
        place.program("sudo", SUDO);
        place.program("go", GO);
        place
    }

    fn at(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn home(&self) -> PathBuf {
        self.at("a home")
    }

    fn write_file(&self, name: &str, text: &str) -> PathBuf {
        let path = self.at(name);
        std::fs::write(&path, text).expect("written");
        make_accessible(&path);
        path
    }

    fn program(&self, name: &str, text: &str) -> PathBuf {
        self.write_file(&format!("programs/{name}"), text)
    }

    fn chown_to_user(&self, name: &str) {
        if is_root() {
            chown(self.at(name), Some(TEST_UID), Some(TEST_UID)).expect("chown");
        }
    }

    /// A command for a copied script, with only HOME and PATH in its environment.
    fn script(&self, name: &str, by_root: bool) -> Command {
        let mut command = Command::new("setpriv");
        if is_root() && !by_root {
            let id = TEST_UID.to_string();
            command.args(["--reuid", &id, "--regid", &id, "--clear-groups"]);
        }
        command.arg("--").arg(self.at("tree").join(name));
        let programs = self.at("programs");
        command.env_clear().env("PATH", format!("{}:/usr/bin:/bin", programs.display())).env("HOME", self.home());
        command.current_dir(self.home());
        command
    }

    /// The calls that the stubs logged, in order.
    fn logged_calls(&self) -> Vec<String> {
        let log = std::fs::read_to_string(self.home().join("asked")).unwrap_or_default();
        log.lines().map(str::to_owned).collect()
    }
}

/// Gives `TEST_UID` access, regardless of the umask of the user who runs the tests.
fn make_accessible(path: &Path) {
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755)).expect("chmod");
}

fn is_root() -> bool {
    nix::unistd::geteuid().is_root()
}

/// Returns the exit code, stdout and stderr.
fn run(command: &mut Command) -> (Option<i32>, String, String) {
    let output = command.output().expect("it starts");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (output.status.code(), text(&output.stdout), text(&output.stderr))
}

/// When libvirt runs in its own namespace, the program still uses the caller's files.
#[test]
fn through_sudo_the_program_has_the_users_files() {
    let place = Place::new();
    let program = place.program("ktcw-vm", "#!/bin/sh\necho \"words $*\"\nenv\n");
    std::fs::create_dir(place.home().join("pids")).expect("created");
    let variables = [
        ("KTCW_LIBVIRT_DIR", &*place.home().display().to_string()),
        ("XDG_STATE_HOME", "/elsewhere/with a space"),
        ("XDG_CACHE_HOME", "/elsewhere/it's a cache"),
        ("KUBECONFIG", "here"),
        ("KTCW_CLUSTER", "lab"),
        ("https_proxy", "a-proxy:3128"),
        ("KTCW_PROGRAM", &program.display().to_string()),
    ];
    let mut script = place.script("bin/ktcw-vm", false);
    let (code, out, message) = run(script.args(["proxy", "two words"]).envs(variables));
    assert_eq!((code, place.logged_calls()), (Some(0), vec!["sudo".to_owned()]), "{out}{message}");
    let line = |line: String| assert!(out.lines().any(|actual| actual == line), "{line:?} is not in\n{out}{message}");
    line("words proxy two words".to_owned());
    for (name, value) in variables {
        line(format!("{name}={value}"));
    }
    line(format!("HOME={}", place.home().display()));
}

/// The program's message to an ordinary user who lacks permission.
fn permission_error() -> String {
    let reason = "unshare failed: Operation not permitted".to_owned();
    let sudo_command = "sudo env …".to_owned();
    let error = ImageError::Namespaces { root: false, reason, sudo_command };
    format!("error: {error}\nhint: {}\n", error.hint().expect("a hint"))
}

/// A stub program that can build an image only through sudo.
fn root_only_builder(place: &Place, error_text: &str) -> PathBuf {
    let error_text = place.write_file("says", error_text).display().to_string();
    place.program(
        "builder",
        &format!(
            "#!/bin/sh\necho \"$* for ${{KTCW_CALLER:-nobody}}\" >>\"$HOME/asked\"\n\
             [ -n \"$SUDO_UID\" ] && {{ echo built; exit 7; }}\necho first >&2; cat '{error_text}' >&2; exit 69\n"
        ),
    )
}

#[test]
fn root_builds_the_image_where_an_ordinary_user_may_not() {
    let place = Place::new();
    let program = root_only_builder(&place, &permission_error());
    let (code, out, message) = run(place.script("setup/images.sh", false).arg(program).args(["--mirror", "M N"]));
    assert_eq!((code, out.as_str()), (Some(7), "built\n"), "{message}");
    let home = std::fs::metadata(place.home()).expect("it exists");
    let owner = format!("{}:{}", home.uid(), home.gid());
    let expected = ["image build --mirror M N for nobody", "sudo", &format!("image build --mirror M N for {owner}")];
    assert_eq!(place.logged_calls(), expected, "{message}");
    // The script retries with sudo, so it shows neither the first attempt's error nor its hint.
    assert!(message.starts_with("first\n") && !message.contains("error:"), "{message}");
    assert!(!message.contains("hint:"), "{message}");
    insta::assert_snapshot!(message.lines().find(|line| line.starts_with("images.sh: ")).expect("it announces sudo"));
    // The user creates these first; otherwise root would own them and their parents.
    for made in [".cache", ".cache/ktcw-vm", "go", "go/GOCACHE", "go/GOMODCACHE"] {
        assert_eq!(std::fs::metadata(place.home().join(made)).expect(made).uid(), home.uid(), "{made}");
    }
}

#[test]
fn other_build_failures_are_not_retried_as_root() {
    let place = Place::new();
    let program = root_only_builder(&place, "error: a tool needed to build the image is missing: tar\nhint: install it\n");
    let (code, _, message) = run(place.script("setup/images.sh", false).arg(program));
    assert_eq!((code, place.logged_calls().len()), (Some(69), 1), "{message}");
    assert!(message.ends_with("is missing: tar\nhint: install it\n"), "{message}");
}

/// Only root can change file owners; for any other user there is nothing to hand back.
#[test]
fn the_user_owns_the_files_root_built_even_after_a_failure() {
    if !is_root() {
        // libtest would hide the output of `eprintln!`.
        std::io::Write::write_all(&mut std::io::stderr(), b"skipped: changing the owner of files needs root\n").expect("written");
        return;
    }
    let place = Place::new();
    for dir in ["a home/.cache", "a home/.cache/ktcw-vm", "a home/go"] {
        std::fs::create_dir_all(place.at(dir)).expect("created");
        place.chown_to_user(dir);
    }
    // Here Go's cache does not belong to this user.
    std::fs::create_dir_all(place.at("a home/go/GOCACHE")).expect("created");
    let program = place.program(
        "builder",
        "#!/bin/sh\nmkdir -p \"$HOME/.cache/ktcw-vm/images/one\"\necho x >\"$HOME/.cache/ktcw-vm/images/one/disk\"\n\
         ln -s /etc/hostname \"$HOME/.cache/ktcw-vm/link\"\necho x >\"$HOME/go/GOCACHE/one\"\nexit 3\n",
    );
    let owner = |path: PathBuf| std::fs::symlink_metadata(path).expect("it exists").uid();
    let owned =
        || ["images", "images/one", "images/one/disk", "link"].map(|name| owner(place.at("a home/.cache/ktcw-vm").join(name)));
    let (code, _, message) =
        run(place.script("setup/for-user.sh", true).arg(&program).env("KTCW_CALLER", format!("{TEST_UID}:1")));
    assert_eq!((code, owned()), (Some(3), [TEST_UID; 4]), "{message}");
    assert_eq!((owner(place.at("a home/go/GOCACHE/one")), owner("/etc".into())), (0, 0));
    // When root builds for itself, it keeps the files.
    std::fs::remove_dir_all(place.at("a home/.cache/ktcw-vm/images")).expect("removed");
    std::fs::remove_file(place.at("a home/.cache/ktcw-vm/link")).expect("removed");
    let (code, _, message) = run(place.script("setup/for-user.sh", true).arg(&program));
    assert_eq!((code, owned()), (Some(3), [0; 4]), "{message}");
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
