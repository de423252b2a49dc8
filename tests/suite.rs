//! `setup/suite.sh` passes only if each test has passed at this commit. Stubs replace git, cargo and `setup/e2e.sh`.

#![expect(clippy::expect_used, reason = "tests panic on failure")]
#![expect(clippy::disallowed_methods, reason = "tests make their stubs executable")]

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use tempfile::TempDir;

/// The start of each stub for `setup/e2e.sh`. `record RESULT TEST` adds a result.
const PRELUDE: &str = r#"#!/bin/sh
echo "$@" >arguments
record() { echo "$1 60 ${KTCW_E2E_MODE:-tcg} part::$2" >>"$KTCW_E2E_RESULTS"; }
"#;
const BOTH_PASS: &str = "record ok first; record ok second";

/// A checkout whose only part has the tests `first` and `second`.
struct Checkout {
    directory: TempDir,
    /// The value of `KTCW_E2E_MODE`.
    mode: &'static str,
}

impl Checkout {
    fn new() -> Checkout {
        let checkout = Checkout { directory: tempfile::tempdir().expect("a directory"), mode: "" };
        checkout.write("setup/suite.sh", include_str!("../setup/suite.sh"));
        checkout.write("setup/env.sh", include_str!("../setup/env.sh"));
        checkout.write("tests/e2e/parts.txt", "part part::\n");
        checkout.write("tests/e2e/needs.txt", "");
        checkout.write("changes", "");
        checkout.write("bin/git", "#!/bin/sh\ncase $1 in diff) cat changes ;; rev-parse) echo abc ;; esac");
        checkout.write("bin/cargo", "#!/bin/sh\nprintf 'part::%s: test\\n' first second");
        checkout
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.directory.path().join(name);
        fs::create_dir_all(path.with_file_name("")).expect("created");
        fs::write(&path, text).expect("written");
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).expect("made executable");
    }

    fn bash(&self) -> Command {
        let root = self.directory.path();
        let path = format!("{}/bin:{}", root.display(), std::env::var("PATH").expect("a PATH"));
        let mut bash = Command::new("bash");
        bash.current_dir(root).env("PATH", path).env("KTCW_E2E_MODE", self.mode).env_remove("CARGO_TARGET_DIR");
        bash
    }

    /// Runs the part with `stub` as `setup/e2e.sh`. Returns the exit code, and the tests that the stub was asked to run.
    fn run(&self, stub: &str) -> (i32, Vec<&'static str>) {
        let root = self.directory.path();
        self.write("arguments", "");
        self.write("setup/e2e.sh", &format!("{PRELUDE}{stub}"));
        let output = self.bash().args(["setup/suite.sh", "part"]).output().expect("bash starts");
        let arguments = fs::read_to_string(root.join("arguments")).expect("read");
        let tests = ["first", "second"].into_iter().filter(|test| arguments.contains(test)).collect();
        (output.status.code().expect("an exit code"), tests)
    }
}

#[test]
fn a_run_continues_with_the_tests_that_have_not_passed() {
    for (ending, code) in [("record FAILED second; exit 1", 1), ("exit 0", 1), ("kill -TERM $PPID", 143)] {
        let checkout = Checkout::new();
        assert_eq!(checkout.run(&format!("record ok first; {ending}")), (code, vec!["first", "second"]));
        assert_eq!(checkout.run("record ok second"), (0, vec!["second"]));
        assert_eq!(checkout.run("exit 1"), (0, vec![]));
    }
}

#[test]
fn a_part_that_fails_after_its_last_test_is_repeated() {
    let checkout = Checkout::new();
    assert_eq!(checkout.run(&format!("{BOTH_PASS}; exit 1")).0, 1);
    assert_eq!(checkout.run(BOTH_PASS), (0, vec!["first", "second"]));
}

#[test]
fn results_do_not_count_if_the_checkout_changed_during_their_part() {
    for ending in ["exit 0", "kill -TERM $PPID"] {
        let checkout = Checkout::new();
        checkout.run("record ok first; exit 1");
        assert_ne!(checkout.run(&format!("echo edit >changes; record ok second; {ending}")).0, 0);
        checkout.write("changes", "");
        assert_eq!(checkout.run("record ok second"), (0, vec!["second"]));
    }
}

#[test]
fn a_test_that_needs_kvm_is_tried_again() {
    let checkout = Checkout::new();
    assert_eq!(checkout.run("record ok first; record needs-kvm second").0, 0);
    assert_eq!(checkout.run("exit 1"), (1, vec!["second"]));
    assert_eq!(checkout.run("record ok second"), (0, vec!["second"]));
}

#[test]
fn emulated_results_do_not_count_if_kvm_is_requested() {
    let mut checkout = Checkout::new();
    assert_eq!(checkout.run(BOTH_PASS).0, 0);
    checkout.mode = "kvm";
    assert_eq!(checkout.run(BOTH_PASS), (0, vec!["first", "second"]));
    assert_eq!(checkout.run("exit 1"), (0, vec![]));
}

#[test]
fn the_page_of_last_runs_counts_the_newest_result_of_committed_code() {
    let checkout = Checkout::new();
    checkout.write("setup/last-runs.sh", include_str!("../setup/last-runs.sh"));
    checkout.write("docs/last-runs.md", "");
    checkout.write("bin/git", "#!/bin/sh\necho 2026-02-01T00:00:00");
    let earlier = "2026-01-01T00:00:00 older ok 600 tcg part::first\n2026-03-01T00:00:00 newer ok 60 kvm part::second\n";
    checkout.write("tests/e2e/last-runs.txt", earlier);
    checkout.write(
        "target/suite/aaaaaaaaaaaa.txt",
        "ok 1 tcg part::first\nFAILED 120 tcg part::first\nok 5 kvm part::first\nFAILED 9 kvm part::second\n",
    );
    checkout.write("target/suite/aaaaaaaaaaaa-changed-12345678.txt", "ok 1 - package\n");
    assert!(checkout.bash().arg("setup/last-runs.sh").status().expect("bash starts").success());
    let page = fs::read_to_string(checkout.directory.path().join("docs/last-runs.md")).expect("read");
    assert!(
        page.contains("| `part` | 1 | 1 | 0 | 3 | emulated, kvm | `aaaaaaaa` (2026-02-01), `newer` (2026-03-01) |"),
        "{page}"
    );
    assert!(page.contains("| `package` | 0 | 0 | 1 |"), "{page}");
}
