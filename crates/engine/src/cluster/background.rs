//! Starts a process of this program that outlives the command.

use crate::env::Env;
use ktcw_state::ClusterDir;
use std::os::unix::fs::OpenOptionsExt as _;
use std::process::{Command, Stdio};

/// Starts `ktcw-vm` with these `words` on the same cluster. Its errors go to the file `log` in the cluster's directory.
/// The process gets a session of its own, so that it survives the terminal and the test that has started it. It inherits no open file,
/// because test tools wait until all their pipes are closed.
pub fn start(env: &Env, dir: &ClusterDir, words: &[&str], log: &str) -> std::io::Result<()> {
    const CLOSE_FILES: &str = r#"for file in /proc/$$/fd/*; do n=${file##*/}; ((n < 3)) || exec {n}>&-; done; exec "$@""#;
    let log = std::fs::OpenOptions::new().create(true).append(true).mode(0o600).open(dir.path().join(log))?;
    let mut command = Command::new("setsid");
    command.args(["--fork", "bash", "-c", CLOSE_FILES, "bash"]).arg(std::env::current_exe()?).args(words).args(env.arguments());
    // A process that runs for days would fill its log with the warnings of libraries.
    command.env("KTCW_LOG", "off").env_remove(ktcw_adapters::netns::CALLER_NETNS_VAR);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).status().map(drop)
}
