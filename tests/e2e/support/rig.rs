//! Runs the program as a user would, and inspects the host.

use super::body::{self, Cause};
use ktcw_engine::Reason;
use ktcw_model::step::StepId;
use ktcw_runner::{CLUSTER, LOGS_VARIABLE, Mode};
use ktcw_state::journal::{self, Entry, JournalRecord, Phase};
use serde_json::Value;
use std::io::{BufRead, BufReader};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStderr, Command, Stdio};
use std::time::{Duration, Instant};

pub(crate) const JSON: [&str; 2] = ["--format", "json"];
pub(crate) const ROOT: &str = env!("CARGO_MANIFEST_DIR");
pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_ktcw-vm");
pub(crate) const ALL_ADDONS: &str = "--addons=storage,metrics,network-policies,load-balancer";

/// One cluster's name and the flags every `up` of it gets.
pub(crate) struct Rig {
    pub cluster: &'static str,
    accel: Vec<String>,
}

pub(crate) struct Finished {
    pub code: i32,
    pub out: String,
    pub err: String,
    pub took: Duration,
    pub what: String,
}

impl Finished {
    /// The run must have ended with `code`.
    #[track_caller]
    pub(crate) fn exits(self, code: i32) -> Finished {
        if self.code != code {
            body::note_cause(Cause::of_exit(&self.what, code, self.code));
        }
        assert_eq!(self.code, code, "{} took {:?}\nstdout:\n{}\nstderr:\n{}", self.what, self.took, self.out, self.err);
        self
    }
    #[track_caller]
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.out).unwrap_or_else(|error| panic!("{}: {error}\n{}", self.what, self.out))
    }
    /// The first line of a command that prints one line of JSON for each event.
    #[track_caller]
    pub(crate) fn first_event(&self) -> Value {
        self.event(self.out.lines().next())
    }
    /// The last line of such a command: its summary, or its error.
    #[track_caller]
    pub(crate) fn last_event(&self) -> Value {
        self.event(self.out.lines().last())
    }
    #[track_caller]
    fn event(&self, line: Option<&str>) -> Value {
        serde_json::from_str(line.unwrap_or_default())
            .unwrap_or_else(|error| panic!("{}: {error}\n{}\n{}", self.what, self.out, self.err))
    }
    /// The run, with `--format json`, must have failed for this reason.
    #[track_caller]
    pub(crate) fn fails_with(self, reason: Reason) -> Finished {
        assert_eq!(self.last_event()["reason"], serde_json::json!(reason), "{}\n{}\n{}", self.what, self.out, self.err);
        self
    }
    /// Whether an `up` with `--format json` found nothing to do.
    #[track_caller]
    pub(crate) fn changed_nothing(&self) -> bool {
        let summary = self.last_event();
        summary["changed"] == 0 && summary["golden"] != "used"
    }
    /// The output must contain `part`. Only for data: names, options, versions, commands in hints, and the output of other
    /// programs such as kubectl. Our own wording is checked only by the transcripts.
    #[track_caller]
    pub(crate) fn mentions(self, part: &str) -> Finished {
        let all = format!("{}\n{}", self.out, self.err);
        assert!(all.contains(part), "{}: {part:?} is not in\n{all}", self.what);
        self
    }
}

/// The virtualization that the runner has chosen.
pub(crate) fn mode() -> Mode {
    Mode::parse(&std::env::var(Mode::VARIABLE).expect("set by the runner")).expect("a mode")
}

/// A directory for the test's reports and other files. It is kept if the test fails.
pub(crate) fn artefacts() -> PathBuf {
    PathBuf::from(std::env::var_os(LOGS_VARIABLE).expect("set by the runner"))
}

/// Runs a script of the checkout that prints the path of something, which the runner has built as a need of the test.
pub(crate) fn built_by(script: &str, argument: &str) -> String {
    command(&format!("{ROOT}/{script}"), &[argument]).exits(0).out.trim().to_owned()
}

/// Cargo's target directory.
pub(crate) fn target() -> PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("")
}

/// The directory with kubectl and the other programs of the VM image.
pub(crate) fn image_programs() -> String {
    let images = program(&["image", "list", "--format", "json"]).exits(0).json();
    let image = images.as_array().expect("a list").iter().find(|image| image["current"] == true).expect("the current image");
    format!("{}/bin", image["dir"].as_str().expect("a directory"))
}

/// Saves a table or a report in `target/bench`, where it outlives this run.
pub(crate) fn keep(name: &str, text: &str) {
    let kept = target().join("bench");
    std::fs::create_dir_all(&kept).expect("a directory");
    std::fs::write(kept.join(name), text).expect("kept");
}

impl Rig {
    /// The cluster that the runner has restored for the test.
    pub(crate) fn shared() -> Rig {
        Rig::native(CLUSTER)
    }

    /// A cluster that uses the fastest accelerator on this host.
    pub(crate) fn native(cluster: &'static str) -> Rig {
        let kernel = PathBuf::from(std::env::var_os(Mode::KERNEL_VARIABLE).expect("set by the runner"));
        Rig { cluster, accel: mode().up_options(&kernel) }
    }

    pub(crate) fn emulated(cluster: &'static str) -> Rig {
        Rig { cluster, accel: Mode::Tcg.up_options(Path::new("")) }
    }

    /// `ktcw-vm <words> -c <cluster>`, without a terminal.
    pub(crate) fn run(&self, words: &[&str]) -> Finished {
        let (verb, rest) = words.split_first().expect("a verb");
        let mut all = vec![*verb, "-c", self.cluster];
        all.extend(rest);
        program(&all)
    }

    /// Like `run`, with `--format json`.
    pub(crate) fn run_json(&self, words: &[&str]) -> Finished {
        let (verb, rest) = words.split_at(1);
        self.run(&[verb, &JSON[..], rest].concat())
    }

    /// Runs a command that must fail for this reason.
    #[track_caller]
    pub(crate) fn refuses(&self, words: &[&str], reason: Reason) -> Finished {
        self.run_json(words).fails_with(reason)
    }

    #[track_caller]
    pub(crate) fn status(&self) -> Value {
        self.run_json(&["status"]).exits(0).json()
    }

    /// The rows of `snapshot list`.
    #[track_caller]
    pub(crate) fn snapshots(&self) -> Vec<Value> {
        self.run_json(&["snapshot", "list"]).exits(0).json().as_array().expect("rows").clone()
    }

    /// Runs `fault repair`, and returns what it has repaired.
    #[track_caller]
    pub(crate) fn repair(&self) -> Vec<String> {
        serde_json::from_value(self.run_json(&["fault", "repair"]).exits(0).json()["repaired"].clone()).expect("a list")
    }

    /// The journal, which records every side effect before it starts.
    #[track_caller]
    pub(crate) fn journal(&self) -> Vec<JournalRecord> {
        journal::read(&self.dir().join("journal.jsonl")).expect("the journal").records
    }

    /// Runs a kubectl command that must succeed, and returns its output. Its arguments have no spaces.
    #[track_caller]
    pub(crate) fn kubectl(&self, line: &str) -> String {
        self.run(&[vec!["kubectl"], line.split(' ').collect()].concat()).exits(0).out
    }

    #[track_caller]
    pub(crate) fn apply(&self, manifest: &str) {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, manifest).expect("written");
        self.kubectl(&format!("apply --validate=false -f {}", file.path().display()));
    }

    /// Runs `up` with a config file that has this text.
    pub(crate) fn configure(&self, config: &str) -> Finished {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, config).expect("written");
        self.up(&["--config", &file.path().to_string_lossy()])
    }

    pub(crate) fn accel(&self) -> &[String] {
        &self.accel
    }

    /// Runs `up` without saving a golden snapshot, so that tests that do not need one do not wait for it.
    pub(crate) fn up(&self, flags: &[&str]) -> Finished {
        self.up_with_golden(&[&["--no-golden"], flags].concat())
    }

    pub(crate) fn up_with_golden(&self, flags: &[&str]) -> Finished {
        let mut words = vec!["up"];
        words.extend(flags);
        words.extend(self.accel.iter().map(String::as_str));
        self.run(&words)
    }

    /// An `up` with a multiple of the automatic time dilation. Use it only where `fork` or `up` would otherwise warn, and with the
    /// multiple that docs/without-kvm.md advises. `flags` decide about the golden snapshot.
    #[track_caller]
    pub(crate) fn up_with_room(&self, multiple: u64, flags: &[&str]) -> Finished {
        if mode() != Mode::Tcg {
            return self.up_with_golden(flags);
        }
        // Only a real `up` measures the host.
        self.up_with_golden(flags).exits(0);
        let factor = multiple * self.dilation();
        self.run(&["down", "--yes"]).exits(0);
        self.up_with_golden(&[flags, &["--time-dilation", &factor.to_string()]].concat())
    }

    /// An `up` that must find nothing to do.
    #[track_caller]
    pub(crate) fn up_changes_nothing(&self, flags: &[&str]) -> Finished {
        let up = self.up(&[flags, &JSON[..]].concat()).exits(0);
        assert!(up.changed_nothing(), "{}", up.out);
        up
    }

    /// An `up` that must restore the golden snapshot.
    #[track_caller]
    pub(crate) fn up_from_golden(&self, flags: &[&str]) -> Finished {
        let up = self.up_with_golden(&[flags, &JSON[..]].concat()).exits(0);
        assert_eq!(up.last_event()["golden"], "used", "{}", up.out);
        up
    }

    /// Starts a command and kills it as soon as the journal shows that it has begun a step.
    #[track_caller]
    pub(crate) fn killed_in(&self, words: &[&str], wanted: impl Into<StepId>) {
        let (wanted, earlier): (StepId, _) = (wanted.into(), self.journal());
        let begins = |record: &JournalRecord| {
            matches!(&record.entry, Entry::Step { step, phase: Phase::Begin, .. } if *step == wanted) && !earlier.contains(record)
        };
        let path = self.dir().join("journal.jsonl");
        let mut known_length = None;
        // Parsing the journal at every poll would take a CPU from the VMs. A read may see a half-written record.
        let mut has_begun = || {
            let length = std::fs::metadata(&path).ok().map(|file| file.len());
            std::mem::replace(&mut known_length, length) != length
                && journal::read(&path).is_ok_and(|now| now.records.iter().any(begins))
        };
        let mut child = self.spawn(words, Stdio::inherit());
        while !has_begun() {
            assert!(child.try_wait().expect("its state").is_none(), "{words:?} ended before the step {wanted}");
            std::thread::sleep(Duration::from_millis(2));
        }
        child.kill().expect("kill it");
        child.wait().expect("it ends");
    }

    /// Starts a command and kills it with SIGKILL as soon as its standard error contains `moment`.
    #[track_caller]
    pub(crate) fn killed_at(&self, words: &[&str], moment: &str) {
        let (mut child, _stderr) = self.run_until(words, moment, |printed| printed.contains(moment));
        child.kill().expect("kill it");
        child.wait().expect("it ends");
    }

    /// Like `killed_at`, with Ctrl-C. Returns the rest of its standard error.
    #[track_caller]
    pub(crate) fn interrupted_at(&self, words: &[&str], moment: &str) -> String {
        self.interrupted_when(words, moment, |printed| printed.contains(moment))
    }

    /// Like `interrupted_at`, for any condition. After each line, `holds` gets the standard error so far.
    #[track_caller]
    pub(crate) fn interrupted_when(&self, words: &[&str], what: &str, holds: impl Fn(&str) -> bool) -> String {
        let (mut child, stderr) = self.run_until(words, what, holds);
        command("kill", &["-INT", &child.id().to_string()]).exits(0);
        let rest = std::io::read_to_string(stderr).expect("text");
        assert_eq!(child.wait().expect("it ends").code(), Some(130), "{rest}");
        rest
    }

    fn spawn(&self, words: &[&str], stderr: Stdio) -> Child {
        self.command(words).stdout(Stdio::null()).stderr(stderr).spawn().expect("the program starts")
    }

    /// Like `run`, for a test that talks to the command while it runs.
    pub(crate) fn command(&self, words: &[&str]) -> Command {
        body::note_command(words);
        let mut command = Command::new(PROGRAM);
        command.args(["-c", self.cluster]).args(words).stdin(Stdio::null());
        command
    }

    #[track_caller]
    fn run_until(&self, words: &[&str], what: &str, holds: impl Fn(&str) -> bool) -> (Child, BufReader<ChildStderr>) {
        let mut child = self.spawn(words, Stdio::piped());
        let mut stderr = BufReader::new(child.stderr.take().expect("piped"));
        let mut printed = String::new();
        while !holds(&printed) && stderr.read_line(&mut printed).expect("text") > 0 {}
        assert!(holds(&printed), "{words:?} ended with {:?} before {what:?}:\n{printed}", child.wait());
        (child, stderr)
    }

    /// Standard output of a command on a node that must succeed.
    #[track_caller]
    pub(crate) fn on(&self, node: &str, line: &str) -> String {
        self.run(&["ssh", node, "--", line]).exits(0).out.trim().to_owned()
    }

    /// Like `on`, for several nodes in parallel. Returns the outputs in the order of `nodes`.
    #[track_caller]
    pub(crate) fn on_each(&self, nodes: &[&str], line: &str) -> Vec<String> {
        std::thread::scope(|scope| {
            let started: Vec<_> = nodes.iter().map(|node| scope.spawn(move || self.on(node, line))).collect();
            started.into_iter().map(|thread| thread.join().expect("the command succeeds")).collect()
        })
    }

    /// Runs `verify`. Returns its exit code and the checks that did not pass, as `id node verdict`.
    #[track_caller]
    pub(crate) fn not_passing(&self) -> (i32, Vec<String>) {
        let ran = self.run(&["verify", "--format", "json"]);
        let report = ran.json();
        let text = |check: &Value, key: &str| check[key].as_str().unwrap_or("-").to_owned();
        let checks = report["checks"].as_array().expect("checks");
        assert!(checks.len() > 10, "verify reported too few checks: {}", ran.out);
        let bad = checks.iter().filter(|check| check["verdict"] != "pass");
        (ran.code, bad.map(|c| format!("{} {} {}", text(c, "id"), text(c, "node"), text(c, "verdict"))).collect())
    }

    /// Asserts that `verify` passes.
    #[track_caller]
    pub(crate) fn verifies(&self) {
        self.run(&["verify"]).exits(0);
    }

    /// Directory of the cluster.
    pub(crate) fn dir(&self) -> PathBuf {
        state_dir().join(self.cluster)
    }

    pub(crate) fn dilation(&self) -> u64 {
        dilation_of(&self.dir()).unwrap_or(1)
    }

    pub(crate) fn plan(&self) -> Value {
        let text = std::fs::read_to_string(self.dir().join("plan.json")).expect("plan.json");
        let value: Value = serde_json::from_str(&text).expect("plan.json is JSON");
        value["plan"].clone()
    }

    /// The names of its nodes, controllers first.
    pub(crate) fn nodes(&self) -> Vec<&'static str> {
        let name = |node: &Value| &*node["name"].as_str().expect("a name").to_owned().leak();
        self.plan()["nodes"].as_array().expect("nodes").iter().map(name).collect()
    }

    pub(crate) fn controllers(&self) -> Vec<&'static str> {
        self.nodes().into_iter().filter(|node| node.starts_with("controller")).collect()
    }

    pub(crate) fn workers(&self) -> Vec<&'static str> {
        self.nodes().into_iter().filter(|node| node.starts_with("worker")).collect()
    }

    /// The name of a node's VM in libvirt.
    pub(crate) fn domain(&self, node: &str) -> String {
        format!("{}-{node}", self.cluster)
    }

    /// Asserts that no disk of its VMs has a snapshot whose name contains `name`.
    #[track_caller]
    pub(crate) fn disks_lack_snapshot(&self, name: &str) {
        let xml = virsh(&["pool-dumpxml", &format!("ktcw-{}", self.cluster)]).exits(0).out;
        let pool = xml.split("<path>").nth(1).and_then(|rest| rest.split("</path>").next()).expect("a path");
        let disks = command("find", &[pool, "-name", "*.qcow2"]).exits(0).out;
        assert!(disks.lines().count() >= self.nodes().len(), "{disks}");
        for disk in disks.lines() {
            let kept = command("qemu-img", &["snapshot", "-l", "-U", disk]).exits(0).out;
            assert!(!kept.contains(name), "{disk}: {kept}");
        }
    }

    /// Leaves libvirt as a reboot of the host does: the VMs have lost power, and their network and pools are stopped.
    pub(crate) fn lose_the_host(&self) {
        for node in self.nodes() {
            virsh(&["destroy", &self.domain(node)]).exits(0);
        }
        virsh(&["net-destroy", &format!("ktcw-{}", self.cluster)]).exits(0);
        for pool in virsh(&["pool-list", "--name"]).exits(0).out.split_whitespace() {
            virsh(&["pool-destroy", pool]).exits(0);
        }
    }

    pub(crate) fn vip(&self) -> String {
        self.plan()["network"]["vip"].as_str().expect("vip").to_owned()
    }
}

fn state_dir() -> PathBuf {
    PathBuf::from(std::env::var_os("XDG_STATE_HOME").expect("set by the runner")).join("ktcw-vm")
}

fn dilation_of(cluster_dir: &Path) -> Option<u64> {
    let stored: Value = serde_json::from_slice(&std::fs::read(cluster_dir.join("plan.json")).ok()?).ok()?;
    stored["plan"]["resolved"]["dilation"].as_u64()
}

/// Converts cluster time, for the slowest cluster that exists.
pub(crate) fn host_time(cluster_time: Duration) -> Duration {
    let clusters = std::fs::read_dir(state_dir()).into_iter().flatten().flatten();
    cluster_time * clusters.filter_map(|cluster| dilation_of(&cluster.path())).max().unwrap_or(1) as u32
}

/// Like `host_time`, in seconds, for the options of other programs.
pub(crate) fn host_seconds(cluster_seconds: u64) -> u64 {
    host_time(Duration::from_secs(cluster_seconds)).as_secs()
}

/// kubectl's `--timeout`, for seconds of cluster time.
pub(crate) fn timeout_flag(seconds: u64) -> String {
    format!("--timeout={}s", host_seconds(seconds))
}

/// Runs curl on the host, for at most this many seconds of cluster time.
pub(crate) fn curl(seconds: u64, words: &[&str]) -> Finished {
    command("curl", &[&["--silent", "--show-error", "--max-time", &host_seconds(seconds).to_string()], words].concat())
}

pub(crate) fn program(words: &[&str]) -> Finished {
    command(PROGRAM, words)
}

pub(crate) fn command(program: &str, words: &[&str]) -> Finished {
    command_with(program, words, &[])
}

/// Like `command`, with additional environment variables. The name `ktcw-vm` refers to the binary under test.
pub(crate) fn command_with(program: &str, words: &[&str], environment: &[(&str, String)]) -> Finished {
    let begin = Instant::now();
    let path = if program == "ktcw-vm" { PROGRAM } else { program };
    let mut command = Command::new(path);
    command.args(words).envs(environment.iter().map(|(name, value)| (name, value))).stdin(Stdio::null());
    let output = command.output().expect("the program starts");
    // 3 is a verdict, such as FAIL.
    if path == PROGRAM && matches!(output.status.code(), Some(0 | 3)) {
        body::note_command(words);
    }
    Finished {
        // As in a shell: 128 plus the number of the signal that ended the program.
        code: output.status.code().unwrap_or_else(|| 128 + output.status.signal().unwrap_or_default()),
        out: String::from_utf8_lossy(&output.stdout).into_owned(),
        err: String::from_utf8_lossy(&output.stderr).into_owned(),
        took: begin.elapsed(),
        what: format!("{} {}", program.rsplit('/').next().unwrap_or(program), words.join(" ")),
    }
}

pub(crate) fn virsh(words: &[&str]) -> Finished {
    let mut all = vec!["-q", "-c", "qemu:///system"];
    all.extend(words);
    command("virsh", &all)
}

/// Lets the host's packet filter see bridged packets, as on a host with Docker, until this is dropped. The setting belongs to the
/// network namespace of the tests.
pub(crate) struct BridgeNetfilter {
    before: String,
}

impl BridgeNetfilter {
    const SETTING: &str = "/proc/sys/net/bridge/bridge-nf-call-iptables";

    pub(crate) fn enable() -> BridgeNetfilter {
        if !Path::new(Self::SETTING).exists() {
            command("modprobe", &["br_netfilter"]).exits(0);
        }
        let before = std::fs::read_to_string(Self::SETTING).expect("read");
        std::fs::write(Self::SETTING, "1").expect("written");
        BridgeNetfilter { before }
    }
}

impl Drop for BridgeNetfilter {
    fn drop(&mut self) {
        // A second panic would abort all tests.
        let _ = std::fs::write(Self::SETTING, &self.before);
    }
}

/// Lists libvirt's domains, networks and pools, its disk and dnsmasq files, and the host's network interfaces and namespaces.
pub(crate) fn libvirt_names() -> Vec<String> {
    let mut names = Vec::new();
    let files = "find /var/lib/libvirt/images /var/lib/libvirt/dnsmasq -mindepth 1; ip -br link | cut -d' ' -f1; ip netns list | sed 's/ .*//; s/^/namespace /'; true";
    names.extend(command("bash", &["-c", files]).exits(0).out.lines().map(str::to_owned));
    for (kind, words) in [
        ("domain", ["list", "--all", "--name"]),
        ("network", ["net-list", "--all", "--name"]),
        ("pool", ["pool-list", "--all", "--name"]),
    ] {
        names.extend(virsh(&words).exits(0).out.split_whitespace().map(|name| format!("{kind} {name}")));
    }
    names
}

/// Prints a progress message.
pub(crate) fn step(text: &str) {
    eprintln!("   {text}");
}

/// Polls until the condition holds and returns how long that took. Panics after `within`, which is cluster time.
#[track_caller]
pub(crate) fn eventually(what: &str, within: Duration, mut holds: impl FnMut() -> bool) -> Duration {
    let begin = Instant::now();
    loop {
        if holds() {
            return begin.elapsed();
        }
        if begin.elapsed() >= host_time(within) {
            body::note_cause(Cause::Outage);
            panic!("timed out after {within:?} waiting for: {what}");
        }
        std::thread::sleep(host_time(Duration::from_millis(200)));
    }
}
