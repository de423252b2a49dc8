//! A separate process that runs or repairs a drill, so that `crashes` can kill it. It is the test binary itself, controlled by
//! environment variables.

use crate::cluster::Cluster;
use crate::injector::Native;
use crate::runs::{drill, options};
use ktcw_drill::run::options::{Options, Stage};
use ktcw_drill::run::run;
use ktcw_fault::inject::repair::repair;
use ktcw_fault::journal::JournalLog;
use ktcw_fault::model::act::Act;
use ktcw_fault::model::fault_log::FaultLog;
use ktcw_judge::verdict::{DrillOutcome, judge};
use ktcw_state::journal::Journal;
use std::io::{BufRead, BufReader, Lines};
use std::process::{Child, ChildStderr, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

/// Environment variable with the command: `repair`, or the name of a drill.
const COMMAND_VAR: &str = "KTCW_NATIVE_DO";
/// Prefix of progress lines.
const PROGRESS_PREFIX: &str = "· ";

/// The cluster's fault log, shared by all processes.
pub(crate) fn journal(cluster: &Cluster) -> JournalLog {
    let path = cluster.path("journal.jsonl");
    let (journal, _) = Journal::open(&path, ktcw_state::random_id(), "drill").expect("the journal opens");
    JournalLog { journal: Arc::new(journal), path }
}

#[test]
#[ignore = "`crashes` starts it in a process of its own"]
fn run_command() {
    let command = std::env::var(COMMAND_VAR).expect("started by `crashes`");
    let report = |text: &str| eprintln!("{PROGRESS_PREFIX}{text}");
    let cluster = Arc::new(Cluster::attached());
    let native = Native::new(cluster.clone());
    let etcd_cluster = cluster.etcd_cluster();
    let log = journal(&cluster);
    cluster.block_on(async || {
        if command == "repair" || !log.pending().expect("pending faults").is_empty() {
            let done = repair(&etcd_cluster, &native, &log).await.expect("repaired");
            done.iter().for_each(|what| report(&format!("repaired: {what}")));
        }
        if command == "repair" {
            return;
        }
        let mut drill = drill(&command);
        drill.load.baseline = "0.4 s".parse().expect("a bound");
        let progress = move |stage: Stage, text: &str| report(&format!("{}: {text}", step_name(&stage)));
        let options = Options { progress: Arc::new(progress), ..options(&cluster) };
        let record =
            run(&drill, &etcd_cluster, &native, &log, &options).await.unwrap_or_else(|error| panic!("{command}: {error}"));
        let judgement = judge(&record);
        // Other tests run at the same time, so only check safety, not times.
        assert!(judgement.result != DrillOutcome::Fail || is_safe(&judgement.reasons), "{command}: {:?}", judgement.reasons);
        report("judged");
    });
}

/// The name by which `crashes` waits for a step. Acts have the same names as in the journal.
fn step_name(stage: &Stage) -> String {
    match stage {
        Stage::BaselineMeasured => "baseline".to_owned(),
        Stage::Hold(_) => "hold".to_owned(),
        Stage::Act(Act::Quota { mib: None, .. }) => "normal-quota".to_owned(),
        Stage::Act(act) => serde_json::to_value(act).expect("json")["act"].as_str().expect("a name").to_owned(),
        _ => "other".to_owned(),
    }
}

fn is_safe(reasons: &[String]) -> bool {
    !reasons.iter().any(|reason| reason.contains("[check: I"))
}

/// A running driver process, as seen by the test.
pub(crate) struct Driver {
    child: Child,
    output: Lines<BufReader<ChildStderr>>,
    lines: Vec<String>,
}

impl Driver {
    pub(crate) fn start(cluster: &Cluster, command: &str) -> Driver {
        let (name, value) = cluster.attach_env();
        let mut child = Command::new(std::env::current_exe().expect("our own binary"))
            .args(["driver::run_command", "--exact", "--ignored", "--nocapture"])
            .env(name, value)
            .env(COMMAND_VAR, command)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .expect("our own binary starts");
        let output = BufReader::new(child.stderr.take().expect("piped")).lines();
        Driver { child, output, lines: Vec::new() }
    }

    /// Waits until the process has reported a step `nth` times. For the names, see `step_name`.
    #[track_caller]
    pub(crate) fn wait_for(&mut self, what: &str, nth: usize) {
        let prefix = format!("{PROGRESS_PREFIX}{what}: ");
        let mut times = 0;
        while let Some(Ok(line)) = self.output.next() {
            times += usize::from(line.starts_with(&prefix));
            self.lines.push(line);
            if times == nth {
                return;
            }
        }
        panic!("no {what:?} ×{nth} in the output:\n{}", self.lines.join("\n"));
    }

    /// Sends SIGKILL after a delay.
    pub(crate) fn kill_after(mut self, delay: Duration) {
        std::thread::sleep(delay);
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Waits for a successful exit. Returns the progress lines.
    #[track_caller]
    pub(crate) fn wait_for_success(mut self) -> Vec<String> {
        self.lines.extend(self.output.by_ref().map_while(Result::ok));
        let status = self.child.wait().expect("the driver exits");
        let output: Vec<&str> =
            self.lines.iter().map(String::as_str).take_while(|line| !line.starts_with("stack backtrace")).collect();
        assert!(status.success(), "{status}:\n{}", output.join("\n"));
        self.lines.iter().filter_map(|line| line.strip_prefix(PROGRESS_PREFIX)).map(str::to_owned).collect()
    }
}
