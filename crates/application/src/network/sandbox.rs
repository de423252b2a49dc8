//! A network and a mount namespace in which the user's programs see the cluster's names and addresses. It is no security boundary:
//! they keep their user, their files and their tools. Without root, it lives in a user namespace.

use super::relay::{self, Relay, Sockets};
use super::resolver_files::{hosts, nsswitch_conf, resolv_conf};
use super::router::Router;
use ktcw_engine::error::{AnyError, Kind, OpError};
use ktcw_engine::user_files::UserFiles;
use ktcw_host::apparmor;
use ktcw_host::sudo::own_program;
use ktcw_model::host_time;
use ktcw_model::sanitize::one_line;
use nix::unistd::geteuid;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags};
use socket2::Domain;
use std::fs::File;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::Interest;
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::task::JoinSet;

/// The arguments with which this program calls [`send_sockets`].
const SEND_SOCKETS: &str = if cfg!(test) { "--ignored --exact network::tests::send_sockets" } else { "drill send-sockets" };
/// How long a sandbox may take to start, in real time.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// A sandbox has three [`Sockets`] for IPv4, and three for IPv6.
const MAX_SOCKETS: usize = 6;

/// A running sandbox. When it is dropped, programs inside lose their connections.
#[derive(Debug)]
pub struct Sandbox {
    holder: Holder,
    _relays: JoinSet<()>,
}

/// The process that keeps the namespaces.
#[derive(Debug)]
struct Holder {
    id: u32,
    _process: Child,
    /// The process ends when this is closed, even if we are killed.
    _lifeline: UnixStream,
}

/// Writes the files that the sandboxes of a cluster replace. Returns each one's path, followed by the path that it replaces.
pub(crate) fn write_resolver_files(router: &Router, files: &UserFiles) -> io::Result<Vec<PathBuf>> {
    let names = router.names.borrow();
    let original = |path| std::fs::read_to_string(path).unwrap_or_default();
    let mut paths = Vec::new();
    for (path, content) in [
        ("/etc/resolv.conf", resolv_conf(router.plan.dns_service, &names, &router.host_resolver)),
        ("/etc/nsswitch.conf", nsswitch_conf(&original("/etc/nsswitch.conf"))),
        ("/etc/hosts", hosts(&original("/etc/hosts"), &names)),
        // That daemon would resolve names outside the sandbox.
        ("/run/nscd/socket", String::new()),
    ] {
        paths.extend([files.write_public(&path.replace('/', "_"), content.as_bytes())?, path.into()]);
    }
    Ok(paths)
}

impl Sandbox {
    /// Starts a sandbox whose traffic goes through `router`. `replaced_files` is the result of [`write_resolver_files`].
    pub(crate) async fn create(router: &Arc<Router>, replaced_files: &[PathBuf]) -> io::Result<Sandbox> {
        let (holder, sockets) = Holder::start(replaced_files).await?;
        let mut sockets = sockets.into_iter();
        let mut relays = JoinSet::new();
        while let (Some(capture), Some(inject), Some(listener)) = (sockets.next(), sockets.next(), sockets.next()) {
            relays.spawn(Relay::new(Sockets { capture, inject, listener }, holder.id, router.clone())?.run());
        }
        Ok(Sandbox { holder, _relays: relays })
    }

    /// A command that enters the sandbox and an absolute directory. Add the program and its arguments.
    pub(crate) fn enter(&self, directory: &Path) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--target", &self.holder.id.to_string(), "--net", "--mount"]);
        if !geteuid().is_root() {
            command.args(["--user", "--preserve-credentials"]);
        }
        // nsenter's own option would open the directory outside, and files could then not be renamed into it.
        command.args(["env", "--chdir"]).arg(directory);
        command
    }
}

impl Holder {
    /// Runs `sandbox.sh` in new namespaces, and receives the sockets that were opened there. The script runs this program for
    /// that, which it finds on its standard output. If it sends no sockets, the error has its error output.
    async fn start(replaced_files: &[PathBuf]) -> io::Result<(Holder, Vec<OwnedFd>)> {
        let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
        let user_namespace: &[&str] = if geteuid().is_root() { &[] } else { &["--map-current-user", "--keep-caps"] };
        let process = Command::from(ktcw_host::program::command("unshare"))
            .args(user_namespace)
            .args(["--net", "--mount", "--propagation=slave", "bash", "--norc", "-c", include_str!("sandbox.sh"), "ktcw-vm"])
            .args(replaced_files)
            .envs(relay::rule_variables())
            .env("SEND_SOCKETS", SEND_SOCKETS)
            .stdin(OwnedFd::from(theirs))
            .stdout(File::open("/proc/self/exe")?)
            .stderr(Stdio::piped())
            // Ctrl-C must not end it: a drill still repairs then, and a database's shell only cancels its query.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| io::Error::other(format!("unshare: {error}")))?;
        ours.set_nonblocking(true)?;
        let ours = UnixStream::from_std(ours)?;
        let sockets = host_time::timeout(START_TIMEOUT, ours.async_io(Interest::READABLE, || receive_sockets(&ours))).await??;
        if let Some(id) = process.id()
            && !sockets.is_empty()
        {
            return Ok((Holder { id, _process: process, _lifeline: ours }, sockets));
        }
        drop(ours);
        let output = process.wait_with_output().await?;
        Err(io::Error::other(one_line(&String::from_utf8_lossy(&output.stderr))))
    }
}

/// Creates and deletes a sandbox. Needs no cluster.
///
/// # Errors
/// The host does not allow it. The hint says what to change.
pub async fn check_host() -> Result<(), OpError> {
    if let Err(error) = std::fs::metadata("/etc/resolv.conf") {
        return Err(no_sandbox(format!("/etc/resolv.conf: {error}")).hint("sudo touch /etc/resolv.conf"));
    }
    let hint = if geteuid().is_root() {
        "install iproute2, nftables and util-linux; a container also needs --privileged"
    } else if own_program().is_ok_and(|program| apparmor::lacks_profile(&program)) {
        "ktcw-vm setup, which installs an AppArmor profile that lets only this program use user namespaces"
    } else {
        "install iproute2 and nftables, and allow user namespaces: sudo sysctl --ignore user.max_user_namespaces=10000 \
         kernel.unprivileged_userns_clone=1; or use only http, tcp and condition probes, and no command"
    };
    Holder::start(&[]).await.map(drop).map_err(|error| no_sandbox(error).hint(hint))
}

fn no_sandbox(why: impl Into<AnyError>) -> OpError {
    OpError::new(Kind::Host, why).context("could not create a network namespace for your commands")
}

/// Runs inside a new sandbox, and passes its sockets to the parent through standard input. A socket stays in the namespace where it
/// was created, so the parent can then serve the sandbox without entering it.
///
/// # Errors
/// This process is not in a new sandbox, or the kernel has no packet sockets.
pub fn send_sockets() -> io::Result<()> {
    // The host may have turned IPv6 off.
    let families = [Some(Sockets::open(Domain::IPV4)?), Sockets::open(Domain::IPV6).ok()];
    let sockets: Vec<_> = families
        .iter()
        .flatten()
        .flat_map(|family| [family.capture.as_fd(), family.inject.as_fd(), family.listener.as_fd()])
        .collect();
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_SOCKETS))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&sockets));
    rustix::net::sendmsg(io::stdin(), &[IoSlice::new(&[0])], &mut control, SendFlags::empty())?;
    Ok(())
}

/// Receives what [`send_sockets`] has sent. The list is empty if the other side has ended.
fn receive_sockets(from: &UnixStream) -> io::Result<Vec<OwnedFd>> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_SOCKETS))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    rustix::net::recvmsg(from, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::CMSG_CLOEXEC)?;
    Ok(match control.drain().next() {
        Some(RecvAncillaryMessage::ScmRights(sockets)) => sockets.collect(),
        _ => Vec::new(),
    })
}
