//! Runs the real program with outputs that name the user's files. No cluster is needed, because the refusal comes before the work.

use std::process::{Command, Stdio};

const DRILL: &str = "name = 'trial'\nthen = [{ at = '0 s', command = 'true' }]\nprobe = [{ command = 'true' }]\n";
const WITH_JUNIT: [&str; 4] = ["drill run b.toml", "drill sweep b.toml", "drill search b.toml", "verify"];

/// A directory with the drills `a.toml` and `b.toml`.
struct Project(tempfile::TempDir);

impl Project {
    fn new() -> Project {
        let project = Project(tempfile::tempdir().expect("a directory"));
        project.write("a.toml", DRILL);
        project.write("b.toml", DRILL);
        project
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.0.path().join(name), text).expect("written");
    }

    fn read(&self, name: &str) -> Option<String> {
        std::fs::read_to_string(self.0.path().join(name)).ok()
    }

    /// Runs the program, and returns its standard error.
    fn run(&self, words: &str) -> String {
        let place = self.0.path();
        let mut command = Command::new(env!("CARGO_BIN_EXE_ktcw-vm"));
        command.args(words.split(' ')).current_dir(place).stdin(Stdio::null()).env_remove("KTCW_CLUSTER");
        command.env("KTCW_CONNECT", "test:///default");
        command.envs(["KTCW_STATE_DIR", "KTCW_CACHE_DIR", "KTCW_LIBVIRT_DIR"].map(|name| (name, place.join(name))));
        String::from_utf8_lossy(&command.output().expect("it runs").stderr).into_owned()
    }
}

#[test]
fn no_output_replaces_a_drill() {
    let project = Project::new();
    let others = ["drill new a.toml", "drill shrink b.toml --out a.toml", "image export a.toml"].map(str::to_owned);
    for words in WITH_JUNIT.map(|command| format!("{command} --junit a.toml")).into_iter().chain(others) {
        let errors = project.run(&words);
        assert!(errors.contains("a.toml already exists"), "{words}: {errors}");
        assert_eq!(project.read("a.toml").as_deref(), Some(DRILL), "{words}");
    }
}

#[test]
fn junit_replaces_the_results_of_an_earlier_command() {
    let project = Project::new();
    for (command, suite) in WITH_JUNIT.into_iter().zip(["drill", "sweep", "search", "verify"]) {
        project.run(&format!("{command} --junit results.xml"));
        let results = project.read("results.xml").expect("results");
        assert!(results.contains(&format!("<testsuite name=\"{suite}\"")) && results.contains("no cluster"), "{results}");
    }
}

#[test]
fn nothing_is_written_before_the_arguments_are_checked() {
    let project = Project::new();
    for command in [
        "drill run missing.toml",
        "drill run b.toml --gate nonsense=1",
        "drill sweep a.toml b.toml",
        "drill search b.toml --shard 1/2",
        "verify -c NOT_A_NAME",
    ] {
        let errors = project.run(&format!("{command} --junit results.xml"));
        assert!(errors.starts_with("error: "), "{command}: {errors}");
        assert_eq!(project.read("results.xml"), None, "{command}");
    }
}

#[test]
fn a_page_replaces_an_earlier_page_but_not_that_of_the_user() {
    let project = Project::new();
    project.write("search.json", include_str!("fixtures/stored/report.json"));
    for _ in 0..2 {
        assert!(!project.run("drill report search.json --html").contains("error"));
    }
    assert!(project.read("search.html").is_some_and(|page| page.contains("<svg")));
    project.write("search.html", "<!doctype html>mine");
    assert!(project.run("drill report search.json --html").contains("search.html already exists"));
    std::fs::remove_file(project.0.path().join("search.json")).expect("removed");
    assert!(project.run("drill search b.toml --out .").contains("search.html already exists"));
    assert_eq!(project.read("search.html").as_deref(), Some("<!doctype html>mine"));
}
