//! Runs external tools, with their output in a log file. Tools that mount or unpack file systems run in their own namespaces, so
//! that their mounts end with them. All tools are killed when this program ends. Logs and errors do not have the login of a mirror
//! or a proxy.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::fs::File;
use std::io::{BufRead, BufReader, PipeReader, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};

use ktcw_adapters::netns::for_downloads;
use ktcw_host::root::{self, Root};
use ktcw_model::host_time;
use ktcw_model::sanitize::without_logins;
use nix::poll::{PollFd, PollFlags, poll};

use super::ImageError;

/// The number of output lines in the error of a failed tool.
const TAIL: usize = 15;

/// A longer line of output is split, so that a tool cannot fill our memory.
const MAX_LINE_BYTES: u64 = 64 * 1024;

/// How often a silent tool is reported. Go compiles Kubernetes for many minutes without any output, which looks like a hung download.
const SILENCE_MS: u16 = 60_000;

/// One run of a tool.
pub(crate) struct Tool {
    program: OsString,
    arguments: Vec<OsString>,
    environment: Vec<(OsString, OsString)>,
    directory: Option<PathBuf>,
    namespaces: Option<Namespaces>,
}

impl Tool {
    pub(crate) fn new(program: impl Into<OsString>) -> Self {
        Self { program: program.into(), arguments: Vec::new(), environment: Vec::new(), directory: None, namespaces: None }
    }

    pub(crate) fn arg(mut self, argument: impl Into<OsString>) -> Self {
        self.arguments.push(argument.into());
        self
    }

    pub(crate) fn args<A: Into<OsString>>(mut self, arguments: impl IntoIterator<Item = A>) -> Self {
        self.arguments.extend(arguments.into_iter().map(Into::into));
        self
    }

    pub(crate) fn env(mut self, name: impl Into<OsString>, value: impl Into<OsString>) -> Self {
        self.environment.push((name.into(), value.into()));
        self
    }

    pub(crate) fn directory(mut self, directory: impl Into<PathBuf>) -> Self {
        self.directory = Some(directory.into());
        self
    }

    /// Runs the tool as root in its own namespaces.
    pub(crate) fn in_namespaces(mut self, namespaces: Namespaces) -> Self {
        self.namespaces = Some(namespaces);
        self
    }

    /// Runs the tool and appends its output to `log`. `on_progress` gets the lines selected by [`progress_line`], and one for each
    /// minute without output.
    ///
    /// # Errors
    /// [`ImageError::Tool`] when it cannot be started or does not succeed.
    pub(crate) fn run(self, step: &str, log: &Path, on_progress: &mut dyn FnMut(&str)) -> Result<(), ImageError> {
        let command_line = self.command_line();
        let failed = |how: String, last: VecDeque<String>| ImageError::Tool {
            step: step.to_owned(),
            command: command_line.clone(),
            how,
            log: log.to_owned(),
            last: last.into(),
        };
        let mut to_log = File::options().create(true).append(true).open(log).map_err(ImageError::io("opening", log))?;
        writeln!(to_log, "$ {command_line}").map_err(ImageError::io("writing", log))?;

        let (output, writer) = std::io::pipe().map_err(ImageError::io("creating a pipe for", log))?;
        let errors = writer.try_clone().map_err(ImageError::io("creating a pipe for", log))?;
        let mut command = self.command();
        command.stdin(Stdio::null()).stdout(writer).stderr(errors);
        let _root = self.rights();
        let mut child = for_downloads(|| command.spawn())
            .map_err(|error| failed(format!("could not be started: {error}"), VecDeque::new()))?;
        drop(command); // closes our ends of the pipe, so that the output ends when the tool exits

        let last = follow_output(output, &mut to_log, log, on_progress)?;
        let status = child.wait().map_err(ImageError::io("waiting for", log))?;
        if status.success() { Ok(()) } else { Err(failed(describe(status), last)) }
    }

    /// Runs the tool without a log and returns its trimmed standard output.
    ///
    /// # Errors
    /// Why it could not be started, or the last line of its standard error.
    pub(crate) fn output(self) -> Result<String, String> {
        let _root = self.rights();
        let output = for_downloads(|| self.command().stdin(Stdio::null()).output()).map_err(|error| error.to_string())?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned());
        }
        let errors = String::from_utf8_lossy(&output.stderr);
        let last = without_logins(errors.trim().lines().last().unwrap_or("").trim());
        Err(if last.is_empty() { describe(output.status) } else { last })
    }

    /// Root's rights, if the tool needs them. Keep them while it runs: the kernel can kill it only in root's name.
    fn rights(&self) -> Option<Root> {
        (self.namespaces == Some(Namespaces::Root)).then(root::borrow)
    }

    fn command(&self) -> Command {
        // The kernel kills the tool when this program ends, even if it is killed.
        let mut command = ktcw_host::program::command("setpriv");
        command.args(["--pdeathsig", "KILL", "--"]);
        if let Some(namespaces) = self.namespaces {
            // The user must be able to read what root writes.
            command.args(["sh", "-c", r#"umask 022 && exec "$@""#, "sh"]);
            command.arg("unshare").args(namespaces.arguments()).arg("--");
        }
        command.arg(&self.program).args(&self.arguments);
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        if let Some(directory) = &self.directory {
            command.current_dir(directory);
        }
        command
    }

    fn command_line(&self) -> String {
        let words = std::iter::once(&self.program).chain(&self.arguments);
        words.map(|word| without_logins(&word.to_string_lossy())).collect::<Vec<_>>().join(" ")
    }
}

/// The namespaces in which a tool can mount file systems.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Namespaces {
    /// For root: mount and PID namespaces.
    Root,
    /// For unprivileged users: also a user namespace. It maps the user to root, and the user's ids in /etc/subuid to all other
    /// users.
    User,
}

impl Namespaces {
    pub(crate) fn for_current_user() -> Self {
        if root::is_available() { Self::Root } else { Self::User }
    }

    /// Checks that the namespaces can be created and that mounting works in them.
    pub(crate) fn check(self) -> Result<(), ImageError> {
        let tool = Tool::new("sh").args(["-c", "mount -t tmpfs tmpfs /mnt && chown 1:1 /mnt"]).in_namespaces(self);
        tool.output().map(drop).map_err(|reason| ImageError::Namespaces { root: self == Self::Root, reason })
    }

    /// Removes a directory, including files owned by the user's ids in /etc/subuid.
    pub(crate) fn remove(self, directory: &Path) -> Result<(), String> {
        Tool::new("rm").args(["-rf", "--"]).arg(directory).in_namespaces(self).output().map(drop)
    }

    fn arguments(self) -> &'static [&'static str] {
        const ROOT: &[&str] = &["--mount", "--pid", "--fork", "--kill-child", "--mount-proc"];
        const USER: &[&str] =
            &["--user", "--map-root-user", "--map-auto", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"];
        match self {
            Self::Root => ROOT,
            Self::User => USER,
        }
    }
}

/// Copies a tool's output to `to_log`, the open file `log`, until it ends, and reports the progress. Returns its last [`TAIL`]
/// lines that are not empty.
fn follow_output(
    output: PipeReader,
    to_log: &mut File,
    log: &Path,
    on_progress: &mut dyn FnMut(&str),
) -> Result<VecDeque<String>, ImageError> {
    let mut last = VecDeque::with_capacity(TAIL + 1);
    let mut lines = BufReader::new(output);
    let mut line = Vec::new();
    let started = host_time::now();
    loop {
        if stays_silent(&lines, SILENCE_MS) {
            on_progress(&format!("still working after {} min", (host_time::now() - started).as_secs() / 60));
            continue;
        }
        line.clear();
        let read = (&mut lines).take(MAX_LINE_BYTES).read_until(b'\n', &mut line);
        if read.map_err(ImageError::io("reading the output for", log))? == 0 {
            return Ok(last);
        }
        let text = without_logins(&String::from_utf8_lossy(&line));
        to_log.write_all(text.as_bytes()).map_err(ImageError::io("writing", log))?;
        // Progress bars overwrite their line with \r: use only the last state.
        let text = text.trim_end().rsplit('\r').next().unwrap_or("");
        if text.is_empty() {
            continue;
        }
        if let Some(progress) = progress_line(text) {
            on_progress(progress);
        }
        last.push_back(text.to_owned());
        if last.len() > TAIL {
            last.pop_front();
        }
    }
}

/// The part of an output line to show as progress, if any: headings of our scripts, mmdebstrap's stages, and Go's downloads.
fn progress_line(line: &str) -> Option<&str> {
    if let Some(heading) = line.strip_prefix("==> ") {
        return Some(heading);
    }
    if let Some(stage) = line.strip_prefix("I: ") {
        // Skip mmdebstrap's lines with paths: they do not say what it is doing.
        return (!stage.contains('/')).then_some(stage);
    }
    line.strip_prefix("go: ").filter(|text| text.starts_with("downloading "))
}

/// Waits for output or for its end, and returns whether the time ran out first.
fn stays_silent(output: &BufReader<PipeReader>, timeout_ms: u16) -> bool {
    output.buffer().is_empty() && poll(&mut [PollFd::new(output.get_ref().as_fd(), PollFlags::POLLIN)], timeout_ms) == Ok(0)
}

fn describe(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("failed with exit code {code}"),
        (None, Some(signal)) => format!("was killed by signal {signal}"),
        (None, None) => "failed".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str) -> Tool {
        Tool::new("sh").args(["-c", script])
    }

    #[test]
    fn output_is_logged_and_headings_are_reported_as_progress() {
        let directory = tempfile::tempdir().unwrap();
        let log = directory.path().join("log");
        let mut seen = Vec::new();
        shell("echo '==> one'; echo quiet >&2; echo 'I: two'; echo 'I: in /tmp/x'; printf 'half\\r==> three'")
            .run("step", &log, &mut |line| seen.push(line.to_owned()))
            .unwrap();
        assert_eq!(seen, ["one", "two", "three"]);
        let logged = std::fs::read_to_string(&log).unwrap();
        assert!(logged.starts_with("$ sh -c"), "{logged}");
        assert!(logged.contains("\nquiet\n"), "{logged}");
    }

    #[test]
    fn the_error_of_a_failed_tool_has_the_step_and_the_last_lines() {
        let directory = tempfile::tempdir().unwrap();
        let log = directory.path().join("log");
        let error = shell("seq 1 100; echo no space left >&2; exit 7").run("guest disk", &log, &mut |_| {}).unwrap_err();
        let ImageError::Tool { step, how, last, .. } = &error else { panic!("{error}") };
        assert_eq!(step, "guest disk");
        insta::assert_snapshot!(how);
        assert_eq!(last.len(), TAIL);
        assert_eq!(last.last().unwrap(), "no space left");
        assert!(error.to_string().contains("no space left"));
    }

    #[test]
    fn unread_output_and_its_end_are_not_silence() {
        let (reader, mut writer) = std::io::pipe().unwrap();
        let mut output = BufReader::new(reader);
        writer.write_all(b"one\ntwo\n").unwrap();
        for _ in 0..2 {
            assert!(!stays_silent(&output, 0));
            output.skip_until(b'\n').unwrap();
        }
        assert!(stays_silent(&output, 0));
        drop(writer);
        assert!(!stays_silent(&output, SILENCE_MS));
    }

    #[test]
    fn a_signal_is_not_reported_as_an_exit_code() {
        let directory = tempfile::tempdir().unwrap();
        let error = shell("kill -9 $$").run("step", &directory.path().join("log"), &mut |_| {}).unwrap_err();
        let ImageError::Tool { how, .. } = &error else { panic!("{error}") };
        insta::assert_snapshot!(how);
    }

    #[test]
    fn output_is_trimmed_and_an_error_is_the_last_line() {
        assert_eq!(shell("echo ' go1.26 '").output().unwrap(), "go1.26");
        assert_eq!(shell("echo first >&2; echo why >&2; exit 1").output().unwrap_err(), "why");
    }

    #[test]
    fn the_password_of_a_mirror_is_in_no_log_error_or_progress() {
        let directory = tempfile::tempdir().unwrap();
        let log = directory.path().join("log");
        let failing = || shell("echo \"==> $0\" >&2; exit 1").arg("https://me:sesame@mirror/debian");
        let mut progress = String::new();
        let error = failing().run("step", &log, &mut |line| progress.push_str(line)).unwrap_err().to_string();
        for text in [error, progress, std::fs::read_to_string(&log).unwrap(), failing().output().unwrap_err()] {
            assert!(text.contains("https://<redacted>@mirror/debian") && !text.contains("sesame"), "{text}");
        }
    }
}
