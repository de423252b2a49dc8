//! A libvirt of our own, for hosts where no systemd starts one, such as containers. `daemons.sh` runs it in its own network and mount
//! namespaces. The tests use the same script for their libvirts.

use ktcw_adapters::netns;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_host::distro::{self, Init};
use ktcw_host::root::{self, Caller};
use ktcw_state::ClusterDir;
use std::convert::Infallible;
use std::ffi::OsString;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

const RUN_DIR: &str = "/run/libvirt";

/// What `daemons.sh` creates in the directory.
const SUBDIRECTORIES: [&str; 6] = ["lib", "log", "cache", "run", "etc", "pids"];

/// The location of a private libvirt, which need not exist yet.
pub struct PrivateLibvirt {
    /// The name of its network namespace: `$KTCW_NETNS`, or `ktcw`.
    pub namespace: String,
    /// The directory with its configuration and the disks of its VMs: `$KTCW_LIBVIRT_DIR`, or `/var/lib/ktcw-vm/libvirt`.
    pub directory: PathBuf,
}

impl PrivateLibvirt {
    /// Reads `$KTCW_NETNS` and `$KTCW_LIBVIRT_DIR`. An empty variable counts as unset.
    pub fn from_environment() -> Self {
        let variable = |name, default: &str| std::env::var(name).ok().filter(|value| !value.is_empty()).unwrap_or(default.into());
        Self {
            namespace: variable("KTCW_NETNS", "ktcw"),
            directory: variable("KTCW_LIBVIRT_DIR", "/var/lib/ktcw-vm/libvirt").into(),
        }
    }

    /// Whether it was started and not deleted. After a restart of the host, it exists but does not run.
    pub fn exists(&self) -> bool {
        ["etc/host-uuid", "pids"].iter().all(|name| self.directory.join(name).exists())
    }

    /// Whether a command that is outside must run inside it. With `may_create`, it needs a libvirt even if there is no cluster yet.
    pub fn must_enter(&self, may_create: bool) -> bool {
        !is_inside() && (self.exists() || (may_create && host_needs_private_libvirt()))
    }

    /// Whether a user's shell inside it has started this command. Downloads then need root, to reach the outer network.
    pub fn is_typed_inside(&self) -> bool {
        self.is_entered() && Caller::of_environment().is_none()
    }

    /// Starts the daemons that do not run, and returns when libvirt answers.
    ///
    /// # Errors
    /// `Kind::Usage` if the directory for a new libvirt contains other files. `Kind::Host` if the daemons do not start, for example without
    /// root; a new libvirt is then removed again.
    pub fn start(&self) -> Result<(), OpError> {
        let _root = root::borrow();
        let is_new = !self.exists();
        let mut names = std::fs::read_dir(&self.directory).into_iter().flatten().flatten().map(|entry| entry.file_name());
        if is_new && names.any(|name| name != "lock" && name != "lost+found") {
            let error =
                OpError::usage(format!("{} contains other files than those of a private libvirt", self.directory.display()));
            return Err(error.hint("set KTCW_LIBVIRT_DIR to a new directory"));
        }
        let hint = "this needs root, and a container must be privileged; to use another libvirt: --connect URI";
        let started = self.run(&["start"]);
        if started.is_err() && is_new && self.exists() {
            // Otherwise all later commands would try to enter it. The first error explains more than one from here.
            let _ = self.remove();
        }
        started.map(drop).map_err(|error| error.hint(hint))
    }

    /// Stops and deletes it, unless it has VMs. Returns their names.
    ///
    /// # Errors
    /// The errors of [`start`](Self::start), because only a running libvirt can list its VMs. `Kind::Host` if it cannot list them or be stopped,
    /// `Kind::Failed` if its files cannot be deleted.
    pub fn remove_if_empty(&self) -> Result<Vec<String>, OpError> {
        self.start()?;
        let names = self.run(&["exec", "virsh", "-q", "-c", "qemu:///system", "list", "--all", "--name"])?;
        let names: Vec<String> = names.split_whitespace().map(str::to_owned).collect();
        if names.is_empty() {
            self.remove()?;
        }
        Ok(names)
    }

    /// Stops it, and deletes only its own files.
    fn remove(&self) -> Result<(), OpError> {
        let _root = root::borrow();
        self.run(&["stop"])?;
        for path in SUBDIRECTORIES.map(|name| self.directory.join(name)).iter().filter(|path| path.exists()) {
            std::fs::remove_dir_all(path)
                .map_err(|error| OpError::failed(error).context(format!("could not delete {}", path.display())))?;
        }
        // The directory stays if it is a mount point, or if the user has put files there.
        let _ = std::fs::remove_file(self.directory.join("lock")).and_then(|()| std::fs::remove_dir(&self.directory));
        Ok(())
    }

    /// Whether this process runs inside it.
    pub fn is_entered(&self) -> bool {
        Path::new(&self.marker()).exists()
    }

    /// Moves the calling thread inside, so call it before others start. `proxy` and `open` still listen in the caller's network.
    ///
    /// # Errors
    /// The errors of [`start`](Self::start), or `Kind::Host` if it cannot be entered.
    pub fn enter(&self) -> Result<(), OpError> {
        self.open_to_user()?;
        let failed = |error: OpError| {
            let place = format!("namespace {} with the directory {}", self.namespace, self.directory.display());
            error.context(format!("could not enter the private libvirt in {place}")).hint("check KTCW_NETNS and KTCW_LIBVIRT_DIR")
        };
        let process = self.process_inside().ok_or_else(|| failed(OpError::host("it does not run there")))?;
        netns::enter_private_libvirt(process).map_err(|error| failed(OpError::host(error)))
    }

    /// The ID of virtlogd, which keeps the mount namespace alive. A PID file from before a crash may name another process.
    fn process_inside(&self) -> Option<u32> {
        let _root = root::borrow();
        let process: u32 = std::fs::read_to_string(self.directory.join("pids/virtlogd.pid")).ok()?.trim().parse().ok()?;
        Path::new(&format!("/proc/{process}/root{}", self.marker())).exists().then_some(process)
    }

    /// A file that exists only in its mount namespace.
    fn marker(&self) -> String {
        format!("{RUN_DIR}/.private-{}", self.namespace)
    }

    /// Replaces this process with a program that can reach libvirt and the VMs, whichever libvirt this host uses.
    ///
    /// # Errors
    /// The errors of [`start`](Self::start), or `Kind::Failed` if the process cannot be replaced.
    pub fn exec(&self, program: &OsString, args: &[OsString]) -> Result<Infallible, OpError> {
        if !self.exists() || is_inside() {
            return replace_process(Command::new(program).args(args));
        }
        self.open_to_user()?;
        let root = root::borrow();
        let mut command = self.script(&["exec"]);
        command.args(root.user().into_iter().flat_map(Caller::setpriv)).env_remove(Caller::VARIABLE);
        replace_process(command.arg(program).args(args))
    }

    /// Starts it unless its socket answers, which is quicker to find out than running `start`. Gives that socket to the user.
    fn open_to_user(&self) -> Result<(), OpError> {
        let root = root::borrow();
        let socket = self.directory.join("run/libvirt-sock");
        UnixStream::connect(&socket).map(drop).or_else(|_| self.start())?;
        root.user().map_or(Ok(()), |user| user.give(&socket).map_err(OpError::failed))
    }

    /// The command that runs `daemons.sh` for this libvirt.
    fn script(&self, args: &[&str]) -> Command {
        let mut command = Command::new("bash");
        command.args(["-c", include_str!("daemons.sh"), "daemons.sh", &self.namespace]).arg(&self.directory).args(args);
        command
    }

    /// Runs `daemons.sh`, and returns its standard output.
    fn run(&self, args: &[&str]) -> Result<String, OpError> {
        let _root = root::borrow();
        let output = self.script(args).output().map_err(|error| OpError::host(error).context("could not run bash"))?;
        if !output.status.success() {
            return Err(OpError::host(String::from_utf8_lossy(&output.stderr).trim()));
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }
}

/// Whether the cluster's VMs are in this computer's `qemu:///system`. Others cannot be reached from inside a private libvirt.
pub fn is_local(env: &Env) -> bool {
    let dir = ClusterDir::open(&env.state_dir, &env.cluster).ok();
    let uri = env.libvirt.as_deref().or(dir.as_ref().and_then(ClusterDir::libvirt));
    uri.is_none_or(|uri| uri == "qemu:///system") && dir.is_none_or(|dir| dir.spec().placement.is_none())
}

/// Gives the user the clusters in their state directory that belong to root, as version 0.1.0 has left them beside a private libvirt.
///
/// # Errors
/// `Kind::Failed` if an owner cannot be changed. The next command continues.
pub fn hand_over_clusters(state_dir: &Path) -> Result<(), OpError> {
    let is_roots = |path: &Path| path.metadata().is_ok_and(|metadata| metadata.uid() == 0);
    let mut clusters = std::fs::read_dir(state_dir).into_iter().flatten().flatten();
    if !is_roots(state_dir) && !clusters.any(|cluster| is_roots(&cluster.path())) {
        return Ok(());
    }
    root::hand_over(state_dir)
        .map_err(|error| OpError::failed(error).context(format!("could not give you {}", state_dir.display())))
}

/// Whether libvirt is installed, but neither runs nor has an init system that could start it.
fn host_needs_private_libvirt() -> bool {
    distro::init_system() == Init::None && !system_libvirt_is_usable() && ktcw_host::program::installed("libvirtd")
}

fn replace_process(command: &mut Command) -> Result<Infallible, OpError> {
    let error = command.exec();
    Err(OpError::failed(error).context(format!("could not run {}", command.get_program().display())))
}

/// Whether this process runs inside any private libvirt. `daemons.sh` leaves a marker there.
pub fn is_inside() -> bool {
    let mut entries = std::fs::read_dir(RUN_DIR).into_iter().flatten().flatten();
    entries.any(|entry| entry.file_name().to_string_lossy().starts_with(".private-"))
}

/// Whether the system's libvirt runs, and not in another network namespace, where its VMs could not be reached.
pub fn system_libvirt_is_usable() -> bool {
    let sockets = ["libvirt-sock", "virtqemud-sock"];
    // A socket that this user may not open is there all the same.
    let answers = |name: &&str| {
        UnixStream::connect(Path::new(RUN_DIR).join(name))
            .map_or_else(|error| error.kind() == std::io::ErrorKind::PermissionDenied, |_| true)
    };
    if !sockets.iter().any(answers) {
        return false;
    }
    let pid_files = ["/run/libvirtd.pid", "/run/libvirt/libvirtd.pid", "/run/virtnetworkd.pid", "/run/libvirt/virtnetworkd.pid"];
    let pids = pid_files.iter().filter_map(|file| std::fs::read_to_string(file).ok());
    pids.filter_map(|pid| network_namespace_of(pid.trim())).all(|namespace| Some(namespace) == network_namespace_of("self"))
}

fn network_namespace_of(pid: &str) -> Option<PathBuf> {
    std::fs::read_link(format!("/proc/{pid}/ns/net")).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_with_other_files_is_never_taken_over() {
        let directory = tempfile::tempdir().expect("a directory");
        for name in ["lock", "lib"] {
            std::fs::write(directory.path().join(name), "the user's").expect("written");
        }
        let libvirt = PrivateLibvirt { namespace: "unused".into(), directory: directory.path().into() };
        assert!(libvirt.remove_if_empty().expect_err("refused").message.contains("other files"));
        assert_eq!(std::fs::read_dir(directory.path()).expect("it exists").count(), 2);
    }
}
