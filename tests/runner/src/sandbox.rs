//! The one place in which the VMs of tests run: a private libvirt in a network namespace, with a state directory of its own.
//!
//! Everything is in one directory, so the runner can clean up after any test without knowing what it has done. The user's libvirt, state
//! directory and kubeconfig are out of reach.

use crate::Result;
use crate::process::{bounded, output};
use ktcw_model::digest::sha256_hex;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The name of every shared cluster. Only one exists at a time.
pub const CLUSTER: &str = "e2e";
/// The variable that tells a test the directory of the sandbox. Simulated hosts belong into its subdirectory `hosts`.
pub const SANDBOX_VARIABLE: &str = "KTCW_E2E_SANDBOX";
/// The variable that tells a test a directory for its logs, which is kept if it fails.
pub const LOGS_VARIABLE: &str = "KTCW_E2E_LOGS";

const DAEMONS: &str = "crates/commands/src/hosts/private_libvirt/daemons.sh";
const HOSTS: &str = "tests/e2e/hosts.sh";
/// For a command that does not wait for a cluster.
pub(crate) const SHORT: Duration = Duration::from_secs(180);

pub(crate) struct Sandbox {
    pub directory: PathBuf,
    /// The ktcw-vm under test.
    pub program: PathBuf,
    root: PathBuf,
    namespace: String,
}

impl Sandbox {
    /// `root`: the checkout.
    pub(crate) fn new(root: &Path, program: &Path, directory: PathBuf) -> Sandbox {
        let digest = sha256_hex(directory.as_os_str().as_encoded_bytes());
        Sandbox { namespace: format!("ktcw-e2e-{}", &digest[..8]), directory, program: program.to_owned(), root: root.to_owned() }
    }

    /// The directory of a cluster.
    pub(crate) fn state_of(&self, cluster: &str) -> PathBuf {
        self.directory.join("state/ktcw-vm").join(cluster)
    }

    pub(crate) fn clusters(&self) -> Vec<String> {
        let entries = fs::read_dir(self.state_of("")).into_iter().flatten().flatten();
        entries
            .filter(|entry| entry.path().join("cluster.json").exists())
            .filter_map(|entry| entry.file_name().into_string().ok())
            .collect()
    }

    /// Points ktcw-vm and kubectl at the sandbox.
    pub(crate) fn isolate(&self, command: &mut Command) {
        for name in ["KTCW_CLUSTER", "KTCW_CONNECT", "KTCW_STATE_DIR", "KTCW_POOL_DIR"] {
            command.env_remove(name);
        }
        command
            .env(SANDBOX_VARIABLE, &self.directory)
            .env("KTCW_PROGRAM", &self.program)
            .env("KTCW_NETNS", &self.namespace)
            .env("KTCW_LIBVIRT_DIR", self.directory.join("libvirt"))
            .env("XDG_STATE_HOME", self.directory.join("state"))
            .env("KUBECONFIG", self.directory.join("kubeconfig"));
    }

    /// The command line of the private libvirt's script, with one of its verbs.
    pub(crate) fn daemons(&self, verb: &str) -> [OsString; 4] {
        [self.root.join(DAEMONS).into(), (&self.namespace).into(), self.directory.join("libvirt").into(), verb.into()]
    }

    /// A bounded command in the caller's network. Its arguments begin with the program.
    pub(crate) fn outside(&self, limit: Duration) -> Command {
        let mut command = bounded(limit);
        self.isolate(command.current_dir(&self.root));
        command
    }

    /// The same in the sandbox's network.
    pub(crate) fn inside(&self, limit: Duration) -> Command {
        let mut command = self.outside(limit);
        command.args(self.daemons("exec"));
        command
    }

    pub(crate) fn ktcw(&self, cluster: &str, arguments: &[&str], limit: Duration) -> Command {
        let mut command = self.inside(limit);
        command.arg(&self.program).args(["-c", cluster]).args(arguments);
        command
    }

    fn namespace_path(&self) -> PathBuf {
        Path::new("/run/netns").join(&self.namespace)
    }

    pub(crate) fn is_running(&self) -> bool {
        self.namespace_path().exists()
    }

    /// Starts libvirt, and boots this many simulated hosts.
    pub(crate) fn start(&self, hosts: u8) -> Result<()> {
        output(self.outside(SHORT).args(self.daemons("start")))?;
        for host in 1..=hosts {
            output(
                self.inside(SHORT)
                    .arg(self.root.join(HOSTS))
                    .arg(self.directory.join("hosts"))
                    .args(["power-on", &host.to_string()]),
            )?;
        }
        Ok(())
    }

    /// Ends all VMs, daemons and other processes of the sandbox. Its files stay.
    pub(crate) fn stop(&self) -> Result<()> {
        output(self.outside(SHORT).arg(self.root.join(HOSTS)).arg(self.directory.join("hosts")).arg("power-off-all"))?;
        // While this file is open, no other namespace can get the same number.
        let namespace = fs::File::open(self.namespace_path());
        output(self.outside(SHORT).args(self.daemons("stop")))?;
        if let Ok(namespace) = namespace {
            kill_processes_in(&namespace.metadata()?)?;
        }
        // The script no longer knows that it has created the namespace if its directory was deleted, as by `cargo clean`.
        if self.is_running() {
            output(Command::new("ip").args(["netns", "delete", &self.namespace]))?;
        }
        Ok(())
    }

    /// Stops the sandbox and deletes its files, in whatever state a test has left it.
    pub(crate) fn wipe(&self) -> Result<()> {
        if !self.directory.exists() && !self.is_running() {
            return Ok(());
        }
        // A fork has a namespace of its own, and has switched on KSM for the whole host.
        for fork in self.clusters().into_iter().filter(|cluster| self.is_fork(cluster)) {
            if let Err(error) = self.start(0).and_then(|()| output(&mut self.ktcw(&fork, &["down", "--yes"], SHORT))) {
                eprintln!("could not delete the fork {fork}: {error}\nto delete its namespace: ip netns delete ktcw-{fork}");
            }
        }
        self.stop()?;
        remove(&self.directory)
    }

    fn is_fork(&self, cluster: &str) -> bool {
        let stored = fs::read(self.state_of(cluster).join("plan.json")).unwrap_or_default();
        serde_json::from_slice::<Value>(&stored).is_ok_and(|stored| stored["plan"]["network"]["namespace"] == true)
    }
}

/// Only the runner and its tests start processes in the sandbox's namespace. The watchdog of a killed drill is one of them.
fn kill_processes_in(namespace: &fs::Metadata) -> Result<()> {
    for process in fs::read_dir("/proc")?.flatten() {
        let Some(pid) = process.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        let own = fs::metadata(process.path().join("ns/net"));
        if own.is_ok_and(|own| (own.dev(), own.ino()) == (namespace.dev(), namespace.ino())) {
            // It may have ended since.
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
    }
    Ok(())
}

/// Deletes a file or a directory, if it exists.
pub(crate) fn remove(path: &Path) -> Result<()> {
    output(Command::new("rm").args(["--recursive", "--force", "--one-file-system", "--"]).arg(path)).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_variable_of_the_caller_leads_to_a_users_cluster() {
        let sandbox = Sandbox::new(Path::new("/"), Path::new("ktcw-vm"), "/target/e2e/sandbox".into());
        let mut command = Command::new("env");
        let names =
            ["KTCW_CLUSTER", "KTCW_CONNECT", "KTCW_STATE_DIR", "KTCW_NETNS", "KTCW_LIBVIRT_DIR", "XDG_STATE_HOME", "KUBECONFIG"];
        sandbox.isolate(command.envs(names.map(|name| (name, "of-the-user"))));
        assert!(!output(&mut command).expect("it runs").contains("of-the-user"));
    }
}
