//! Tests `image build` when the module proxy or the Debian archive is unreachable (a closed local port). The build exits, reports
//! which step failed and why, and leaves nothing that another build or `up` would consider finished. Needs the image build tools,
//! which `make setup` installs. If the user may not create namespaces, these tests print a notice and pass, except under CI.

#![expect(clippy::disallowed_methods, reason = "a test makes its stub executable")]

use ktcw_image::ImageError;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant, SystemTime};

/// Loopback port 1 is reserved and refuses connections.
const NOWHERE: &str = "http://127.0.0.1:1";

struct Build {
    place: tempfile::TempDir,
}

impl Build {
    fn new() -> Build {
        Build { place: tempfile::tempdir().expect("a directory") }
    }

    fn cache(&self) -> PathBuf {
        self.place.path().join("cache")
    }

    /// `stub_dir` is prepended to PATH.
    fn run(&self, args: &[&str], stub_dir: Option<&Path>) -> Output {
        let path = std::env::var_os("PATH").expect("a path");
        // An ordinary user's PATH lacks mke2fs.
        let others = std::env::split_paths(&path).chain(["/usr/sbin".into(), "/sbin".into()]);
        let path = std::env::join_paths(stub_dir.map(Path::to_owned).into_iter().chain(others)).expect("a path");
        Command::new(env!("CARGO_BIN_EXE_ktcw-vm"))
            .args(args)
            .env("PATH", path)
            .env("KTCW_CACHE_DIR", self.cache())
            .env("KTCW_STATE_DIR", self.place.path().join("clusters"))
            .env("GOPROXY", NOWHERE)
            .env("GOSUMDB", "off")
            .env("GOTOOLCHAIN", "local")
            .env("GOMODCACHE", self.place.path().join("modules"))
            .env("NO_COLOR", "1")
            .stdin(Stdio::null())
            .output()
            .expect("the program starts")
    }

    /// Runs a build and returns its error message. Returns `None` if the user may not start a build, except under CI.
    fn fails(&self, stub_dir: Option<&Path>) -> Option<String> {
        let begin = Instant::now();
        let output = self.run(&["image", "build", "--mirror", &format!("{NOWHERE}/debian")], stub_dir);
        let message = String::from_utf8_lossy(&output.stderr).into_owned();
        if output.status.code() == Some(69) && lacks_namespaces(&message) {
            assert!(std::env::var_os("CI").is_none(), "CI needs root, or unprivileged user namespaces: {message}");
            eprintln!("not run: {message}");
            return None;
        }
        assert_eq!(output.status.code(), Some(1), "{message}");
        assert!(begin.elapsed() < Duration::from_secs(120), "{} s", begin.elapsed().as_secs());
        Some(message)
    }

    /// Finished stages and images.
    fn finished(&self) -> Vec<String> {
        let entries = |name: &str| std::fs::read_dir(self.cache().join(name)).into_iter().flatten();
        let names = entries("stages").chain(entries("images")).map(|entry| entry.expect("an entry").file_name());
        let mut names: Vec<String> = names.map(|name| name.to_string_lossy().into_owned()).collect();
        names.sort();
        names
    }

    /// The time at which each finished stage was built.
    fn stage_times(&self) -> Vec<SystemTime> {
        let built_at = |stage: &String| std::fs::metadata(self.cache().join("stages").join(stage).join("stage.json"))?.modified();
        self.finished().iter().map(|stage| built_at(stage).expect("a finished stage")).collect()
    }

    fn logs(&self) -> String {
        self.cache().join("logs").display().to_string()
    }

    fn assert_no_images(&self) {
        let listed = self.run(&["image", "list", "--format", "json"], None);
        assert_eq!(String::from_utf8_lossy(&listed.stdout), "[]\n");
    }
}

/// Whether the message is that of `ImageError::Namespaces`, with any reason.
fn lacks_namespaces(message: &str) -> bool {
    [true, false].into_iter().any(|root| {
        let error = ImageError::Namespaces { root, reason: "\0".to_owned() };
        error.to_string().split('\0').all(|part| message.contains(part))
    })
}

fn assert_contains(message: &str, parts: &[&str]) {
    for part in parts {
        assert!(message.contains(part), "{part:?} is not in\n{message}");
    }
}

#[test]
fn a_module_proxy_that_does_not_answer_is_named_and_nothing_is_left() {
    let build = Build::new();
    let Some(message) = build.fails(None) else { return };
    // The message has the module's step, Go's own error, and a hint.
    assert_contains(&message, &["hyperkube", "go build", "127.0.0.1:1", "connection refused", &build.logs(), "GOPROXY"]);
    assert_eq!(build.finished(), Vec::<String>::new());
    build.assert_no_images();
    // Build again: leftovers from the first attempt must not interfere.
    assert_contains(&build.fails(None).expect("the second build starts too"), &["hyperkube", "connection refused"]);
}

/// A stub for Go succeeds immediately, so that the build gets as far as the archive.
#[test]
fn a_debian_archive_that_does_not_answer_is_named_and_what_was_finished_is_kept() {
    let build = Build::new();
    let stub_dir = build.place.path().join("quick");
    std::fs::create_dir(&stub_dir).expect("created");
    let go = "#!/bin/sh\n[ \"$1\" = env ] && { echo go1.99.9; exit; }\n[ \"$1\" = build ] || exit 0\n\
              while [ $# -gt 1 ]; do [ \"$1\" = -o ] && echo program >\"$2\"; shift; done\n";
    std::fs::write(stub_dir.join("go"), go).expect("written");
    std::fs::set_permissions(stub_dir.join("go"), std::fs::Permissions::from_mode(0o755)).expect("made executable");
    let Some(message) = build.fails(Some(&stub_dir)) else { return };
    assert_contains(&message, &["container-packages.log", "127.0.0.1:1", &build.logs(), "--mirror"]);
    let finished = build.finished();
    assert!(finished.iter().any(|stage| stage.starts_with("etcd-")), "{finished:?}");
    assert!(!finished.iter().any(|stage| stage.starts_with("container-os") || stage.starts_with("guest-os")), "{finished:?}");
    assert!(std::fs::read_dir(build.cache().join("images")).is_ok_and(|mut all| all.next().is_none()), "no image");
    build.assert_no_images();
    // The next build resumes where this one stopped.
    let before = build.stage_times();
    let again = build.fails(Some(&stub_dir)).expect("the second build starts too");
    assert_contains(&again, &["container-packages.log"]);
    assert_eq!(build.stage_times(), before, "finished stages must not be rebuilt");
}
