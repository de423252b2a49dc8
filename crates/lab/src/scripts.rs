//! Runs the scripts of a lab, on VMs over SSH or on the host with the cluster's tools.
//! Every script has a timeout, on the VM and on the host.

use crate::format::{Lab, LabCheck, RunOn};
use crate::grade::{CheckOutcome, judge, one_line};
use crate::lesson::{self, Turn};
use crate::templates::Placeholders;
use futures::future::join_all;
use futures::{StreamExt as _, stream};
use jiff::Timestamp;
use ktcw_adapters::ssh::{Cmd, Exit, Guest, GuestError, quote};
use ktcw_engine::OpError;
use ktcw_engine::cluster::isolation::Isolate as _;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::cluster::tools;
use ktcw_engine::records::lab::Open;
use ktcw_fault::model::error::FaultError;
use ktcw_model::cluster_time;
use ktcw_model::event::Verdict;
use ktcw_model::plan::NodePlan;
use ktcw_model::spec::NodeName;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};

/// How much of a script's output is kept.
const MAX_BYTES: usize = 256 << 10;
/// A node's SSH server allows ten sessions on one connection.
const PARALLEL_CHECKS: usize = 8;
/// The exit code with which `timeout` reports that the time was up.
const TIMED_OUT: u8 = 124;
/// The additional time before the host stops waiting for a script that should have timed out.
const GRACE: Duration = Duration::from_secs(10);

/// Why a script gave no result.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ScriptError {
    #[error("timed out after {seconds} s")]
    TimedOut { seconds: u16 },
    #[error("{}", one_line(&.0.to_string()))]
    Ssh(#[from] GuestError),
    #[error("bash: {0}")]
    Bash(#[from] std::io::Error),
}

/// One run of a script: its VM, or `None` for the host, and its result.
pub(crate) type ScriptRun = (Option<NodeName>, Result<ScriptOutput, ScriptError>);

/// The result of a script that has ended by itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ScriptOutput {
    pub ok: bool,
    pub stdout: String,
    pub stderr: String,
}

/// Runs the scripts of one lab on one cluster.
pub(crate) struct ScriptRunner<'a> {
    pub placeholders: Placeholders<'a>,
    pub guest: &'a dyn Guest,
    /// The environment variables of scripts on the host: paths of the tools and their keys.
    pub tools: Vec<(OsString, OsString)>,
    pub clock: fn() -> Timestamp,
    /// The variables that the lab's faults have remembered so far.
    pub remembered: BTreeMap<String, String>,
}

impl<'a> ScriptRunner<'a> {
    /// The runner for the scripts of the open lab.
    pub(crate) fn of(session: &'a Session, open: &'a Open<Lab>, guest: &'a dyn Guest) -> Result<ScriptRunner<'a>, OpError> {
        let mut runner = ScriptRunner::without_a_lab(session, guest)?;
        runner.placeholders.hit = &open.hit;
        runner.remembered = open.remembered.clone();
        Ok(runner)
    }

    pub(crate) fn without_a_lab(session: &'a Session, guest: &'a dyn Guest) -> Result<ScriptRunner<'a>, OpError> {
        let placeholders = Placeholders { plan: &session.plan, hit: &[] };
        Ok(ScriptRunner {
            placeholders,
            guest,
            tools: tools::environment(session)?,
            clock: Timestamp::now,
            remembered: BTreeMap::new(),
        })
    }

    fn script(&self, node: Option<&NodePlan>, body: &str) -> String {
        let remembered: String =
            self.remembered.iter().map(|(name, value)| format!("export {name}={}\n", quote(value))).collect();
        remembered + &self.placeholders.script(node, (self.clock)(), body)
    }

    /// Runs a script on the host, or in parallel on all VMs that `on` selects.
    pub(crate) async fn run(&self, on: RunOn, body: &str, seconds: u16) -> Vec<ScriptRun> {
        if on == RunOn::Here {
            return vec![(None, self.run_on_host(body, seconds).await)];
        }
        let nodes = self.placeholders.vms(on);
        let results = join_all(nodes.iter().map(|node| self.run_on_node(node, body, seconds))).await;
        nodes.iter().map(|node| Some(node.name.clone())).zip(results).collect()
    }

    async fn run_on_node(&self, node: &NodePlan, body: &str, seconds: u16) -> Result<ScriptOutput, ScriptError> {
        let script = self.script(Some(node), body);
        let deadline = Duration::from_secs(seconds.into()) + GRACE;
        let cmd = Cmd { line: bounded(seconds.into()), stdin: Some(script.into_bytes()), deadline, limit: MAX_BYTES };
        let output = self.guest.run(&node.name, cmd).await?;
        if output.exit == Exit::Code(TIMED_OUT.into()) {
            return Err(ScriptError::TimedOut { seconds });
        }
        Ok(ScriptOutput { ok: output.ok(), stdout: output.stdout_text(), stderr: output.stderr_text() })
    }

    /// Runs a script in a local bash. `seconds` is cluster time, so the `timeout` around bash gets it converted to the host's time.
    async fn run_on_host(&self, body: &str, seconds: u16) -> Result<ScriptOutput, ScriptError> {
        let script = self.script(None, body);
        let mut child = tokio::process::Command::new("bash")
            .args(["-c", &bounded(cluster_time::to_host(Duration::from_secs(seconds.into())).as_secs())])
            .isolate(&self.tools)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        if let Some(mut stdin) = child.stdin.take() {
            // An error is ignored, because the exit code shows if bash has ended early.
            let _ = stdin.write_all(script.as_bytes()).await;
        }
        let stdout = read_limited(child.stdout.take());
        let stderr = read_limited(child.stderr.take());
        let completion = async { tokio::try_join!(stdout, stderr, child.wait()) };
        let deadline = Duration::from_secs(seconds.into()) + GRACE;
        let (stdout, stderr, status) =
            cluster_time::timeout(deadline, completion).await.map_err(|_| ScriptError::TimedOut { seconds })??;
        if status.code() == Some(TIMED_OUT.into()) {
            return Err(ScriptError::TimedOut { seconds });
        }
        Ok(ScriptOutput { ok: status.success(), stdout, stderr })
    }

    /// Runs the checks that are due, all at once, because on a broken cluster most of them only wait for their timeouts.
    pub(crate) async fn run_checks(&self, open: &Open<Lab>) -> Vec<Vec<CheckOutcome>> {
        let checks = open.lab.checks.iter().map(async |check| {
            if lesson::turn_of(check, open) != Turn::Now {
                return Vec::new();
            }
            let answers = self.run(check.on, &check.run, check.seconds).await;
            answers.into_iter().map(|(node, answer)| outcome(check, node, answer)).collect()
        });
        stream::iter(checks).buffered(PARALLEL_CHECKS).collect().await
    }
}

/// Fails with the output of every run that has not succeeded. Otherwise returns the output of the first run.
pub(crate) fn ensure_all_succeeded(runs: Vec<ScriptRun>) -> Result<String, FaultError> {
    let mut first_output = None;
    let mut failures = Vec::new();
    for (node, result) in runs {
        let why = match result {
            Ok(output) if output.ok => {
                first_output.get_or_insert(output.stdout);
                continue;
            }
            Ok(output) => one_line(&format!("{}\n{}", output.stdout, output.stderr)),
            Err(error) => error.to_string(),
        };
        let place = node.map_or_else(|| "host".to_owned(), |node| node.to_string());
        failures.push(format!("{place}: {why}"));
    }
    if failures.is_empty() { Ok(first_output.unwrap_or_default()) } else { Err(FaultError::ours(failures.join("; "))) }
}

/// The command that runs bash under `timeout`, which also kills child processes.
fn bounded(seconds: u64) -> String {
    format!("timeout -k 2 {seconds} bash -s")
}

/// Returns the first `MAX_BYTES`. Reads the rest too, so that the writer does not block or get a broken pipe.
async fn read_limited(pipe: Option<impl AsyncRead + Unpin>) -> std::io::Result<String> {
    let Some(mut pipe) = pipe else { return Ok(String::new()) };
    let mut kept = Vec::new();
    (&mut pipe).take(MAX_BYTES as u64).read_to_end(&mut kept).await?;
    tokio::io::copy(&mut pipe, &mut tokio::io::sink()).await?;
    Ok(String::from_utf8_lossy(&kept).into_owned())
}

/// Judges one run of a check. A script that gave no result has neither passed nor failed.
fn outcome(check: &LabCheck, node: Option<NodeName>, answer: Result<ScriptOutput, ScriptError>) -> CheckOutcome {
    let has_timed_out = matches!(answer, Err(ScriptError::TimedOut { .. }));
    let (verdict, evidence) = match answer {
        Ok(output) => judge(check, output.ok, &output.stdout, &output.stderr),
        Err(error) => (Verdict::Unknown, error.to_string()),
    };
    CheckOutcome { node, verdict, evidence, has_timed_out }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalogue;
    use ktcw_adapters::ssh::fake::{FakeGuests, Reply};
    use ktcw_model::plan::{Accel, samples};

    fn script_runner<'a>(placeholders: Placeholders<'a>, guest: &'a dyn Guest) -> ScriptRunner<'a> {
        ScriptRunner {
            placeholders,
            guest,
            tools: vec![("KTCW_TEST".into(), "yes".into())],
            clock: || Timestamp::UNIX_EPOCH,
            remembered: [("BEFORE".to_owned(), "it's $(so)".to_owned())].into(),
        }
    }

    #[tokio::test]
    async fn scripts_on_the_host_have_the_tools_and_a_timeout() {
        let plan = samples::plan("ktcw", 1, 0, Accel::Tcg);
        let guest = FakeGuests::new();
        let runner = script_runner(Placeholders { plan: &plan, hit: &[] }, &guest);
        let ran = runner.run(RunOn::Here, "echo \"$KTCW_TEST $CLUSTER\"", 60).await;
        assert_eq!(ran[0].1.as_ref().ok().map(|message| (message.ok, message.stdout.as_str())), Some((true, "yes ktcw\n")));
        let remembered = ensure_all_succeeded(runner.run(RunOn::Here, "echo \"$BEFORE\"", 60).await);
        assert_eq!(remembered.ok().as_deref(), Some("it's $(so)\n"));
        assert_eq!(runner.run(RunOn::Here, "false; echo on", 60).await[0].1.as_ref().ok().map(|message| message.ok), Some(false));
        let begin = std::time::Instant::now();
        let timed_out = runner.run(RunOn::Here, "sleep 60 & sleep 60", 1).await;
        insta::assert_snapshot!(timed_out[0].1.as_ref().expect_err("it takes too long"));
        assert!(begin.elapsed() < Duration::from_secs(8), "{:?}", begin.elapsed());
    }

    #[tokio::test]
    async fn long_output_is_read_to_the_end_but_only_its_beginning_is_kept() {
        let plan = samples::plan("ktcw", 1, 0, Accel::Tcg);
        let guest = FakeGuests::new();
        let ran = script_runner(Placeholders { plan: &plan, hit: &[] }, &guest)
            .run(RunOn::Here, "head -c 50000000 /dev/zero | tr '\\0' x; exit 3", 60)
            .await;
        let message = ran[0].1.as_ref().expect("it ended");
        assert_eq!((message.ok, message.stdout.len(), message.stderr.as_str()), (false, MAX_BYTES, ""));
        let pipe = tokio::io::repeat(b'x').take(100 << 20);
        assert_eq!(read_limited(Some(pipe)).await.expect("read").capacity() / MAX_BYTES, 1, "the rest is not kept in memory");
    }

    #[tokio::test]
    async fn an_unreachable_vm_is_unknown_and_does_not_block_the_others() {
        let plan = samples::plan("ktcw", 3, 0, Accel::Tcg);
        let hit = [NodeName::controller(0), NodeName::controller(1)];
        let guest = FakeGuests::new()
            .on_node(&NodeName::controller(0), "bash", Reply::unreachable(&NodeName::controller(0)))
            .on_node(&NodeName::controller(1), "bash", "kept\n");
        let mut lab = catalogue::labs(None).expect("built in").swap_remove(0);
        lab.checks.truncate(1);
        lab.checks[0] = LabCheck { on: RunOn::Hit, run: "true".to_owned(), prints: None, ..lab.checks[0].clone() };
        let open = Open::new(lab, ktcw_engine::records::lab::Phase::Open, 0, Timestamp::UNIX_EPOCH);
        let seen = script_runner(Placeholders { plan: &plan, hit: &hit }, &guest).run_checks(&open).await;
        let verdicts: Vec<Verdict> = seen[0].iter().map(|outcome| outcome.verdict).collect();
        assert_eq!(verdicts, [Verdict::Unknown, Verdict::Pass], "{seen:?}");
        assert_eq!(seen[0][1].evidence, "kept");
    }
}
