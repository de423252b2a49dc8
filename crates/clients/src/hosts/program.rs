//! Runs programs that query the host's network configuration, such as `ip` and `nft`, with a timeout.

use std::io::Read;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

/// These programs finish within milliseconds; listing a large set of firewall rules takes a second.
const DEADLINE: Duration = Duration::from_secs(5);

/// What a program printed, and whether it exited with code 0.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Output {
    pub success: bool,
    pub stdout: String,
    pub stderr: String,
}

/// Runs a program to its end. `None`: it is not installed, could not be started, or was killed after the timeout.
pub fn output(program: &str, arguments: &[&str]) -> Option<Output> {
    within(DEADLINE, program, arguments)
}

fn within(deadline: Duration, program: &str, arguments: &[&str]) -> Option<Output> {
    let mut command = Command::new(program);
    command.args(arguments).env("LC_ALL", "C").stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().ok()?;
    let (stdout, stderr) = (child.stdout.take()?, child.stderr.take()?);
    let (sender, receiver) = mpsc::channel();
    // Both pipes are read at once, so that neither fills up and blocks the program.
    let errors = std::thread::spawn(move || text(stderr));
    std::thread::spawn(move || sender.send((text(stdout), errors.join().unwrap_or_default())));
    let Ok((stdout, stderr)) = receiver.recv_timeout(deadline) else {
        let _ = child.kill();
        let _ = child.wait();
        return None;
    };
    let success = child.wait().ok()?.success();
    Some(Output { success, stdout, stderr })
}

fn text(mut pipe: impl Read) -> String {
    let mut bytes = Vec::new();
    let _ = pipe.read_to_end(&mut bytes);
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Instant;

    #[test]
    fn output_and_exit_code_are_returned() {
        let output = output("sh", &["-c", "echo result; echo reason >&2; exit 3"]).expect("sh runs");
        assert_eq!(output, Output { success: false, stdout: "result\n".to_owned(), stderr: "reason\n".to_owned() });
    }

    #[test]
    fn a_missing_program_and_one_that_hangs_give_no_output() {
        assert_eq!(output("/nonexistent/program", &[]), None);
        let begin = Instant::now();
        assert_eq!(within(Duration::from_millis(200), "sleep", &["600"]), None);
        assert!(begin.elapsed() < Duration::from_secs(60), "{:?}", begin.elapsed());
    }
}
