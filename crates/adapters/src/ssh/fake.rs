//! A `Guest` for tests that answers commands by rules, without VMs. Commands that match no rule exit with code 127.

use super::systemd::Units;
use super::{Cmd, Exit, Guest, GuestError, Output, Tunnel};
use futures::FutureExt;
use futures::future::BoxFuture;
use ktcw_model::cluster_time;
use ktcw_model::spec::NodeName;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};

type Answer = Box<dyn FnMut(&NodeName, &Cmd) -> Reply + Send>;

/// What a fake node does with a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// Runs it to its end with this result, which may have any exit code.
    Output(Output),
    /// Fails the call, as a problem with SSH would.
    Error(GuestError),
    /// Does not answer, so the command fails with `Deadline` (immediately if tokio's time is paused).
    Hang,
}

impl Reply {
    /// Exit code 0 with this standard output.
    pub fn ok(stdout: impl Into<Vec<u8>>) -> Reply {
        Reply::exit(0, stdout, "")
    }
    /// The command ends with this exit code and output.
    pub fn exit(code: u32, stdout: impl Into<Vec<u8>>, stderr: impl Into<Vec<u8>>) -> Reply {
        Reply::Output(Output { exit: Exit::Code(code), stdout: stdout.into(), stderr: stderr.into(), truncated: false })
    }
    /// The connection is refused.
    pub fn unreachable(node: &NodeName) -> Reply {
        Reply::Error(GuestError::Connect {
            node: node.clone(),
            addr: "fake:22".to_owned(),
            reason: "Connection refused".to_owned(),
        })
    }
    /// The connection is lost while the command runs.
    pub fn lost(node: &NodeName, cmd: &Cmd) -> Reply {
        Reply::Error(GuestError::Lost { node: node.clone(), command: cmd.line.clone(), reason: "Keepalive timeout".to_owned() })
    }
}

impl From<&str> for Reply {
    fn from(stdout: &str) -> Reply {
        Reply::ok(stdout)
    }
}

impl From<GuestError> for Reply {
    fn from(error: GuestError) -> Reply {
        Reply::Error(error)
    }
}

struct Rule {
    node: Option<NodeName>,
    /// Applies to commands that contain this text in the command line or on standard input.
    part: String,
    /// How many more times it applies.
    left: usize,
    answer: Answer,
}

#[derive(Default)]
struct State {
    rules: Vec<Rule>,
    seen: Vec<(NodeName, Cmd)>,
    forgotten: Vec<NodeName>,
    fail_at: Option<(usize, GuestError)>,
}

/// A `Guest` that answers with the first matching rule, in the order in which they were added.
#[derive(Default)]
pub struct FakeGuests {
    state: Arc<Mutex<State>>,
}

impl FakeGuests {
    /// Has no rules yet, so every command exits with code 127.
    pub fn new() -> Self {
        Self::default()
    }

    /// Answers commands that contain `part`, on any node.
    pub fn on(self, part: &str, reply: impl Into<Reply>) -> Self {
        let reply = reply.into();
        self.rule(None, part, usize::MAX, Box::new(move |_, _| reply.clone()))
    }

    /// Like `on`, for a single node.
    pub fn on_node(self, node: &NodeName, part: &str, reply: impl Into<Reply>) -> Self {
        let reply = reply.into();
        self.rule(Some(node.clone()), part, usize::MAX, Box::new(move |_, _| reply.clone()))
    }

    /// Answers the next commands that contain `part` with these replies, one each. Later commands fall through to the next rules.
    pub fn then(mut self, part: &str, replies: impl IntoIterator<Item = Reply>) -> Self {
        for reply in replies {
            self = self.rule(None, part, 1, Box::new(move |_, _| reply.clone()));
        }
        self
    }

    /// Answers commands that contain `part` with a closure, which may keep state.
    pub fn with(self, part: &str, answer: impl FnMut(&NodeName, &Cmd) -> Reply + Send + 'static) -> Self {
        self.rule(None, part, usize::MAX, Box::new(answer))
    }

    /// Makes the command with the index `step` (from 0, over all nodes) fail. Later commands are answered normally.
    pub fn fail_at(self, step: usize, error: GuestError) -> Self {
        self.state().fail_at = Some((step, error));
        self
    }

    /// All commands so far.
    pub fn seen(&self) -> Vec<(NodeName, Cmd)> {
        self.state().seen.clone()
    }

    /// All command lines so far, as `node: line`.
    #[cfg(test)]
    pub(crate) fn lines(&self) -> Vec<String> {
        self.state().seen.iter().map(|(node, cmd)| format!("{node}: {}", cmd.line)).collect()
    }

    /// Nodes for which `forget` was called, in order.
    pub fn forgotten(&self) -> Vec<NodeName> {
        self.state().forgotten.clone()
    }

    fn rule(self, node: Option<NodeName>, part: &str, left: usize, answer: Answer) -> Self {
        self.state().rules.push(Rule { node, part: part.to_owned(), left, answer });
        self
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

/// Ignores poisoning, so that a panic in a rule's closure is not hidden by a second one.
fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

impl State {
    fn reply(&mut self, node: &NodeName, cmd: &Cmd) -> Reply {
        let step = self.seen.len();
        self.seen.push((node.clone(), cmd.clone()));
        if let Some((_, error)) = self.fail_at.as_ref().filter(|(at, _)| *at == step) {
            return Reply::Error(error.clone());
        }
        let script = cmd.stdin.as_deref().map(String::from_utf8_lossy).unwrap_or_default();
        let rule = self.rules.iter_mut().find(|rule| {
            rule.left > 0
                && rule.node.as_ref().is_none_or(|only| only == node)
                && (cmd.line.contains(&rule.part) || script.contains(&rule.part))
        });
        match rule {
            Some(rule) => {
                if rule.left != usize::MAX {
                    rule.left -= 1;
                }
                (rule.answer)(node, cmd)
            }
            None => Reply::exit(127, "", format!("fake {node}: no rule for {:?}", cmd.line)),
        }
    }
}

impl Guest for FakeGuests {
    fn run<'a>(&'a self, node: &'a NodeName, cmd: Cmd) -> BoxFuture<'a, Result<Output, GuestError>> {
        async move {
            let reply = self.state().reply(node, &cmd);
            match reply {
                Reply::Output(mut output) => {
                    for kept in [&mut output.stdout, &mut output.stderr] {
                        output.truncated |= kept.len() > cmd.limit;
                        kept.truncate(cmd.limit);
                    }
                    Ok(output)
                }
                Reply::Error(error) => Err(error),
                Reply::Hang => {
                    let _ = cluster_time::timeout(cmd.deadline, std::future::pending::<()>()).await;
                    Err(GuestError::Deadline { node: node.clone(), command: cmd.line, after: cmd.deadline })
                }
            }
        }
        .boxed()
    }

    /// The rules answer each script like a command. An error reply closes the shell.
    fn shell<'a>(&'a self, node: &'a NodeName, within: Duration) -> BoxFuture<'a, Result<Tunnel, GuestError>> {
        let (near, far) = tokio::io::duplex(64 << 10);
        let node = node.clone();
        let state = Arc::clone(&self.state);
        async move {
            tokio::spawn(async move {
                let (read, mut write) = tokio::io::split(far);
                let mut parts = BufReader::new(read).split(0);
                while let Ok(Some(part)) = parts.next_segment().await {
                    let cmd = Cmd::new(String::from_utf8_lossy(&part), within);
                    let reply = lock(&state).reply(&node, &cmd);
                    match reply {
                        Reply::Output(output) => drop(write.write_all(&output.stdout).await),
                        Reply::Error(_) => break,
                        Reply::Hang => std::future::pending().await,
                    }
                }
            });
            Ok(Tunnel::of(near))
        }
        .boxed()
    }

    /// Always fails: there is no network.
    fn tunnel<'a>(&'a self, node: &'a NodeName, to: SocketAddr, _: Duration) -> BoxFuture<'a, Result<Tunnel, GuestError>> {
        async move {
            Err(GuestError::TunnelFailed { node: node.clone(), to: to.to_string(), reason: "Connection refused".to_owned() })
        }
        .boxed()
    }

    /// Always fails. Tests that need units wrap this type.
    fn units<'a>(&'a self, node: &'a NodeName, _: &'a [String], _: Duration) -> BoxFuture<'a, Result<Units, GuestError>> {
        let to = "systemd".to_owned();
        let reason = "a fake node does not have it".to_owned();
        async move { Err(GuestError::TunnelFailed { node: node.clone(), to, reason }) }.boxed()
    }

    fn forget<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, ()> {
        async move { self.state().forgotten.push(node.clone()) }.boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ssh::{put, run_ok};

    fn cmd(line: &str) -> Cmd {
        Cmd::new(line, Duration::from_secs(5))
    }

    #[tokio::test(start_paused = true)]
    async fn rules_apply_in_order_and_closures_keep_state() {
        let first = NodeName::controller(0);
        let second = NodeName::controller(1);
        let mut term = 1;
        let guests = FakeGuests::new()
            .on_node(&second, "date", Reply::unreachable(&second))
            .then("is-active etcd", ["activating".into(), Reply::ok("active")])
            .with("status", move |_, _| {
                term += 1;
                Reply::ok(format!("term {term}"))
            })
            .on("date", "noon")
            .on("stuck", Reply::Hang);
        let run = async |node: &NodeName, line: &str| guests.run(node, cmd(line)).await.map(|o| o.stdout_text());
        assert_eq!(run(&first, "date").await.as_deref(), Ok("noon"));
        assert!(matches!(run(&second, "date").await, Err(GuestError::Connect { .. })));
        assert_eq!(run(&first, "systemctl is-active etcd").await.as_deref(), Ok("activating"));
        assert_eq!(run(&first, "systemctl is-active etcd").await.as_deref(), Ok("active"));
        assert_eq!(guests.run(&first, cmd("systemctl is-active etcd")).await.expect("ran").exit, Exit::Code(127));
        assert_eq!(run(&first, "status").await.as_deref(), Ok("term 2"));
        assert_eq!(run(&second, "status").await.as_deref(), Ok("term 3"));
        assert!(matches!(run(&first, "stuck").await, Err(GuestError::Deadline { .. })));
        assert_eq!(guests.lines()[0], "controller-0: date");
    }

    #[tokio::test]
    async fn fail_at_fails_one_command_and_run_ok_rejects_exit_codes() {
        let node = NodeName::worker(3);
        let lost = GuestError::Lost { node: node.clone(), command: "x".to_owned(), reason: "gone".to_owned() };
        let guests = FakeGuests::new().on("say", "ok").fail_at(1, lost.clone());
        assert!(run_ok(&guests, &node, cmd("say 0")).await.is_ok());
        assert_eq!(run_ok(&guests, &node, cmd("say 1")).await, Err(lost));
        assert!(run_ok(&guests, &node, cmd("say 2")).await.is_ok());
        let error = put(&guests, &node, "/etc/x", b"secret", 0o600, Duration::from_secs(1)).await.expect_err("no rule");
        assert!(matches!(&error, GuestError::Failed { exit: Exit::Code(127), .. }), "{error}");
        assert!(!error.to_string().contains("secret"), "{error}");
        assert_eq!(guests.seen()[3].1.stdin.as_deref(), Some(&b"secret"[..]));
    }

    /// Error messages from nodes are printed and written to the journal.
    #[tokio::test]
    async fn long_error_output_is_shortened_to_three_short_lines() {
        let node = NodeName::worker(0);
        let flood = format!("first\n\n{}\nnot\ttoday\r\nlast\n", "\u{1b}".repeat(1 << 20));
        let guests = FakeGuests::new().on("flood", Reply::exit(1, "", flood)).on("line", Reply::exit(1, vec![b'x'; 4 << 20], ""));
        let error = run_ok(&guests, &node, cmd("flood")).await.expect_err("1 is not 0");
        assert!(matches!(&error, GuestError::Failed { stderr, .. } if stderr == "first / not today / last"), "{error}");
        let error = run_ok(&guests, &node, cmd("line")).await.expect_err("1 is not 0").to_string();
        assert!(error.len() < 1000, "{} bytes", error.len());
    }
}
