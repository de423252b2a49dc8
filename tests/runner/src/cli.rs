//! The command line of the runner, which `setup/e2e.sh` starts.

use crate::caller::{build_command, caller};
use crate::checkout::Checkout;
use crate::clusters::Clusters;
use crate::executor::{Executor, Recorder};
use crate::mode::{Mode, test_kernel};
use crate::process::Ending;
use crate::record::{Record, Run};
use crate::sandbox::{CLUSTER, Sandbox};
use crate::schedule::Selection;
use crate::session::{self, Summary};
use crate::suite::{Entry, Suite};
use crate::{Result, process};
use clap::Parser;
use jiff::{SignedDuration, Timestamp};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

/// The end of a budget is reserved for stopping a test and shutting down its cluster.
const TIME_TO_STOP: Duration = Duration::from_secs(60);
/// The variable in which `setup/e2e.sh` names the cache directory.
const CACHE_VARIABLE: &str = "KTCW_E2E_CACHE";
const EXIT_FAILED: u8 = 1;
const EXIT_USAGE: u8 = 2;
const EXIT_INCOMPLETE: u8 = 4;
const EXIT_INTERRUPTED: u8 = 130;

/// Runs the tests that need VMs. See docs/testing.md.
#[derive(Parser)]
#[command(name = "setup/e2e.sh", bin_name = "setup/e2e.sh")]
enum Verb {
    /// Run tests, and record the results
    #[command(
        after_help = "Exit codes: 0 all have passed, 1 a test has failed, 2 usage error, 4 tests are left, 130 interrupted"
    )]
    Run {
        #[command(flatten)]
        selection: Selection,
        /// Stop within this much real time, such as 2h or 45m
        #[arg(long, value_name = "TIME", value_parser = parse_budget)]
        budget: Option<Duration>,
        /// Stop at the first failure, and leave its cluster running
        #[arg(long)]
        fail_fast: bool,
        /// When the budget began, before the build
        #[arg(long, hide = true, env = "KTCW_E2E_STARTED")]
        started: Option<Timestamp>,
    },
    /// List the tests that `run` would run without a budget, in their order and with their last results
    #[command(after_help = "To see the tests that have passed too, add --since now")]
    List {
        #[command(flatten)]
        selection: Selection,
    },
    /// Run a command, such as `ktcw-vm status` or `bash`, with the cluster that a failed test has left
    Exec {
        #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
        command: Vec<OsString>,
    },
    /// Delete all clusters of the tests
    Clean,
}

fn parse_budget(text: &str) -> Result<Duration, String> {
    let budget = text.parse::<SignedDuration>().ok().and_then(|budget| Duration::try_from(budget).ok());
    budget
        .filter(|budget| (Duration::from_mins(2)..Duration::from_hours(1000)).contains(budget))
        .ok_or_else(|| "use a time of at least two minutes, such as 2h, 45m or 1h30m".into())
}

/// Runs the verb in `arguments`, which begin with the program's name. `root`: the checkout. `program`: ktcw-vm, in cargo's target directory.
///
/// The runner starts each test by calling the current program with `--body NAME`. That must run the test's body, and exit with 0,
/// [`EXIT_INVALID`](crate::EXIT_INVALID), [`EXIT_CRASHED`](crate::EXIT_CRASHED), or any other code for a failure.
pub fn main(suite: &Suite, root: &Path, program: &Path, arguments: impl Iterator<Item = OsString>) -> ExitCode {
    let home = program.ancestors().nth(2).unwrap_or(root).join("e2e");
    let result = dispatch(Verb::parse_from(arguments), suite, root, program, &home);
    ExitCode::from(result.unwrap_or_else(|error| {
        eprintln!("error: {error}");
        EXIT_FAILED
    }))
}

fn dispatch(verb: Verb, suite: &Suite, root: &Path, program: &Path, home: &Path) -> Result<u8> {
    let cache = std::env::var_os(CACHE_VARIABLE).ok_or("start the runner with setup/e2e.sh")?;
    let checkout = Checkout::new(root, Path::new(&cache));
    let mut clusters = Clusters::new(Sandbox::new(root, program, home.join("sandbox")), home.join("kept"));
    if let Verb::Run { selection, .. } | Verb::List { selection } = &verb
        && let Err(error) = selection.matching(suite)
    {
        eprintln!("error: {error}");
        return Ok(EXIT_USAGE);
    }
    match verb {
        Verb::Run { selection, budget, fail_fast, started } => {
            let _lock = lock(home)?;
            let spent = started.and_then(|started| Timestamp::now().duration_since(started).try_into().ok()).unwrap_or_default();
            let deadline = budget.map(|budget| Instant::now() + budget.saturating_sub(TIME_TO_STOP).saturating_sub(spent));
            let is_ci = std::env::var("CI").is_ok_and(|value| !["", "0", "false"].contains(&value.as_str()));
            let record_file = checkout.record_file.clone();
            let recorder = Recorder { checkout, home: home.to_owned(), is_enabled: !is_ci };
            let code = run(suite, &selection, recorder, clusters, deadline, fail_fast);
            return_files_to_caller(home, &record_file);
            return code;
        }
        Verb::List { selection } => {
            let record = checkout.record()?;
            list(&selection.queue(suite, &record, requested_mode()?.unwrap_or(likely_mode()))?, &record);
            eprintln!("the record of this checkout: {}", checkout.record_file.display());
        }
        Verb::Exec { command } => return Err(exec(&clusters.sandbox, &command)),
        Verb::Clean => {
            let _lock = lock(home)?;
            clusters.delete_all()?;
            return_files_to_caller(home, &checkout.record_file);
        }
    }
    Ok(0)
}

fn lock(home: &Path) -> Result<File> {
    fs::create_dir_all(home)?;
    let mut file = File::options().create(true).append(true).open(home.join("lock"))?;
    if file.try_lock().is_err() {
        let holder = fs::read_to_string(home.join("lock"))?;
        return Err(format!("tests are already running, in process {holder}; wait for them, or stop them: kill {holder}").into());
    }
    file.set_len(0)?;
    write!(file, "{}", std::process::id())?;
    Ok(file)
}

fn run(
    suite: &Suite,
    selection: &Selection,
    recorder: Recorder,
    mut clusters: Clusters,
    deadline: Option<Instant>,
    fail_fast: bool,
) -> Result<u8> {
    recorder.recover()?;
    recorder.prune_logs()?;
    clusters.clean_up()?;
    process::catch_signals()?;
    build_image(&recorder, &clusters.sandbox.program, deadline)?;
    let mode = choose_mode(&clusters.sandbox, &recorder)?;
    clusters.accel = mode.up_options(&test_kernel(&recorder.home));
    let record = recorder.checkout.record()?;
    let queue = selection.queue(suite, &record, mode)?;
    println!("tests to run: {}; virtualization: {}", queue.len(), mode.describe());

    let commit = if recorder.is_enabled { recorder.checkout.head()? } else { String::new() };
    let mut executor = Executor { recorder, clusters, record, mode, commit, is_changed: false, deadline, built: [].into() };
    let summary = session::run(suite, &queue, &mut executor, fail_fast);
    let stays = summary.as_ref().is_ok_and(|summary| summary.ends_with_failure) && executor.clusters.sandbox.is_running();
    if !stays {
        executor.clusters.park()?;
    }
    let code = report(suite, &summary?);
    if stays {
        println!("The cluster of the last test is still running, until the next run.");
        println!("To inspect it: setup/e2e.sh exec ktcw-vm status\nTo delete all clusters of the tests: make e2e-clean");
    }
    Ok(code)
}

/// Comes first, because the fingerprint of each kept cluster depends on the image.
fn build_image(recorder: &Recorder, program: &Path, deadline: Option<Instant>) -> Result<()> {
    let mut command = build_command(&recorder.checkout.root, program, r#"setup/images.sh "$KTCW_PROGRAM""#);
    let log = recorder.home.join("image.log");
    fs::write(&log, "")?;
    match process::supervise(&mut command, &log, deadline, true)? {
        Ending::Exited(0) => Ok(()),
        Ending::Interrupted => Err("stopped before the VM image was built; the next call continues with that".into()),
        _ => Err("could not build the VM image".into()),
    }
}

/// Prints the summary, and returns the exit code.
fn report(suite: &Suite, summary: &Summary) -> u8 {
    let Summary { passed, failed, left, without_kvm, .. } = summary;
    let hours = hours(left.iter().filter_map(|name| suite.find(name)).map(|test| test.estimate));
    let left_title = format!("Left for the next call, about {hours:.1} hours without KVM");
    for (title, names) in [("Not tested, because KVM does not work here", without_kvm), (&left_title, left), ("Failed", failed)] {
        if !names.is_empty() {
            println!("\n{title}:\n  {}", names.join("\n  "));
        }
    }
    let (result, code) = match () {
        () if process::is_interrupted() => ("interrupted", EXIT_INTERRUPTED),
        () if !failed.is_empty() => ("FAILED", EXIT_FAILED),
        () if !left.is_empty() || (passed.is_empty() && !without_kvm.is_empty()) => ("incomplete", EXIT_INCOMPLETE),
        () => ("ok", 0),
    };
    // In the format of libtest, which `.ci/run` adds up.
    println!("\ntest result: {result}. {} passed; {} failed; {} left", passed.len(), failed.len(), left.len());
    code
}

/// The header and the total go to standard error, so that scripts get only the tests.
fn list(queue: &[Entry<'_>], record: &Record) {
    eprintln!("{:<18} {:<9} {:>9}  {:<48} TEST", "PART", "CLUSTER", "ESTIMATE", "LAST RUN");
    for Entry { part, test } in queue {
        let result = record.standing_of(&test.name).map_or_else(|| "no record".to_owned(), describe);
        let cluster = test.place.shape().map_or("own", |shape| shape.name);
        let minutes = test.estimate.as_secs_f64() / 60.0;
        // The reader of a pipe may have seen enough.
        let _ = writeln!(std::io::stdout(), "{:<18} {cluster:<9} {minutes:>5.1} min  {result:<48} {}", part.name, test.name);
    }
    let hours = hours(queue.iter().map(|entry| entry.test.estimate));
    eprintln!("{} in all, about {hours:.1} hours without KVM, and the time to create any missing cluster", queue.len());
}

/// The result, date, virtualization and commit of a run. A `+` marks a tree that had other changes.
fn describe(run: &Run) -> String {
    let changes = if run.is_changed { "+" } else { "" };
    format!("{:<9} {} {:<15} {}{changes}", run.outcome.name(), run.started.strftime("%F"), run.mode.name(), run.commit)
}

fn hours(durations: impl Iterator<Item = Duration>) -> f64 {
    durations.sum::<Duration>().as_secs_f64() / 3600.0
}

/// Replaces this process, so it returns only an error.
fn exec(sandbox: &Sandbox, words: &[OsString]) -> Box<dyn std::error::Error> {
    if !sandbox.is_running() {
        return "no cluster of the tests is running; one stays if a call ends with a failure: setup/e2e.sh run --fail-fast NAME"
            .into();
    }
    let [script, arguments @ ..] = sandbox.daemons("exec");
    let mut command = Command::new(script);
    sandbox.isolate(command.args(arguments).args(words));
    let clusters = sandbox.clusters();
    let cluster = if let [only] = &clusters[..] { only } else { CLUSTER };
    let path = format!("{}:{}", sandbox.program.with_file_name("").display(), std::env::var("PATH").unwrap_or_default());
    command.env("KTCW_CLUSTER", cluster).env("PATH", path).exec().into()
}

fn requested_mode() -> Result<Option<Mode>> {
    let Some(name) = std::env::var(Mode::VARIABLE).ok().filter(|name| !name.is_empty()) else { return Ok(None) };
    Ok(Some(Mode::parse(&name).ok_or_else(|| format!("{}={name}: use kvm, kvm-test-kernel or tcg", Mode::VARIABLE))?))
}

fn likely_mode() -> Mode {
    if File::options().read(true).write(true).open("/dev/kvm").is_ok() { Mode::Kvm } else { Mode::Tcg }
}

/// Whether `doctor` can boot its test VM in this mode. If not, prints why, because the cause may be as simple as a full disk.
fn can_boot(sandbox: &Sandbox, mode: Mode, test_kernel: &Path) -> Result<bool> {
    const UNMET_REQUIREMENTS: i32 = 69;
    let output = sandbox.ktcw("doctor", &["doctor"], Duration::from_mins(10)).args(mode.up_options(test_kernel)).output()?;
    match output.status.code() {
        Some(0) => Ok(true),
        Some(UNMET_REQUIREMENTS) => {
            let findings = String::from_utf8_lossy(&output.stdout);
            let unmet: Vec<&str> = findings.lines().filter(|line| line.starts_with("missing")).collect();
            eprintln!("not using {}:\n  {}", mode.describe(), unmet.join("\n  "));
            Ok(false)
        }
        _ => Err(format!("ktcw-vm doctor ended with {}:\n{}", output.status, String::from_utf8_lossy(&output.stderr)).into()),
    }
}

/// The requested mode, or else the fastest one in which `doctor` can boot its test VM.
fn choose_mode(sandbox: &Sandbox, recorder: &Recorder) -> Result<Mode> {
    let kernel = test_kernel(&recorder.home);
    let unpack = || unpack_test_kernel(&kernel);
    match requested_mode()? {
        Some(Mode::KvmTestKernel) if !unpack()? => Err("kvm-test-kernel needs a kernel: set KTCW_TEST_KERNEL".into()),
        Some(mode) => Ok(mode),
        None if likely_mode() == Mode::Tcg => Ok(Mode::Tcg),
        None => {
            sandbox.start(0)?;
            let mode = if can_boot(sandbox, Mode::Kvm, &kernel)? {
                Mode::Kvm
            } else if unpack()? && can_boot(sandbox, Mode::KvmTestKernel, &kernel)? {
                Mode::KvmTestKernel
            } else {
                Mode::Tcg
            };
            sandbox.stop().map(|()| mode)
        }
    }
}

/// Returns whether the caller has named a test kernel. It is an error if that file is missing.
fn unpack_test_kernel(to: &Path) -> Result<bool> {
    let named = std::env::var_os("KTCW_TEST_KERNEL").filter(|path| !path.is_empty()).map(PathBuf::from);
    let Some(packed) = named else { return Ok(false) };
    if packed.extension().is_some_and(|extension| extension == "zst") {
        process::output(Command::new("zstd").args(["--quiet", "--decompress", "--force", "-o"]).arg(to).arg(&packed))?;
    } else {
        fs::copy(&packed, to).map_err(|error| format!("KTCW_TEST_KERNEL: {}: {error}", packed.display()))?;
    }
    Ok(true)
}

/// After sudo, lets the caller read and delete logs and results. The clusters stay root's, so `make clean` calls the runner for them.
fn return_files_to_caller(home: &Path, record_file: &Path) {
    if let Some(owner) = caller() {
        // Some of these may not exist.
        let _ = Command::new("chown").args(["--silent", &owner]).arg(home).arg(record_file).status();
        let _ = Command::new("chown")
            .args(["--silent", "--recursive", &owner])
            .arg(home.join("logs"))
            .arg(home.with_file_name("bench"))
            .status();
    }
}
