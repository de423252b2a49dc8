//! The environment of an operation: cluster name, state directory, libvirt and front end. Tests use fakes.

use crate::certs::stored::admin;
use crate::error::OpError;
use crate::error::reason::Reason;
use crate::records::host_registry::{self, Registry};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use jiff::Timestamp;
use ktcw_adapters::hosts::HostEntry;
use ktcw_adapters::kube::{Api, ApiServers};
use ktcw_adapters::libvirt::client::LibvirtHost;
use ktcw_adapters::libvirt::fleet::Member;
use ktcw_adapters::libvirt::{Fleet, Host};
use ktcw_adapters::ssh::Guest;
use ktcw_adapters::ssh::client::{SshGuests, SshTarget};
use ktcw_model::host::HostError;
use ktcw_model::plan::{Ca, Plan};
use ktcw_model::spec::{ClusterName, ClusterSpec, HostState, Placement};
use ktcw_pki::Keyring;
use ktcw_state::{ClusterDir, SshKeys};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Becomes true when the user presses Ctrl-C. As long as a receiver exists the first Ctrl-C does not end the process, so that an operation
/// can resume suspended VMs.
pub type Stop = watch::Receiver<bool>;

/// How an operation communicates with the user.
pub trait Frontend: Send + Sync {
    /// Shows a line of progress.
    fn status(&self, text: &str);
    /// Asks a yes-or-no question.
    ///
    /// # Errors
    /// There is no terminal to ask on.
    fn confirm(&self, question: &str) -> Result<bool, OpError>;
    /// Checks that `confirm` will be able to ask, for operations that work for some time before they ask.
    ///
    /// # Errors
    /// `Kind::Usage` if there is no terminal to ask on.
    fn can_ask(&self, question: &str) -> Result<(), OpError>;
    /// Whether all questions are answered with yes (`--yes`).
    fn assumes_yes(&self) -> bool;
    /// Like `confirm`, but does not ask with `--yes`.
    ///
    /// # Errors
    /// Fails like [`Self::confirm`], but never with `--yes`. The answer "no" is `Ok(false)`.
    fn approves(&self, question: &str) -> Result<bool, OpError> {
        Ok(self.assumes_yes() || self.confirm(question)?)
    }
    /// Like `approves`, for what a script may do without `--yes`: without a terminal, the answer is yes.
    ///
    /// # Errors
    /// The answer cannot be read from the terminal.
    fn approves_if_present(&self, question: &str) -> Result<bool, OpError> {
        Ok(self.can_ask(question).is_err() || self.approves(question)?)
    }
    /// Subscribes to Ctrl-C. While the caller keeps the receiver, it must react to the signal itself: see [`Stop`].
    fn interrupted(&self) -> Stop;
    /// Sets the message for a second Ctrl-C, which ends the program at once. With `None`, nothing is printed.
    fn set_abort_message(&self, words: Option<String>);
}

/// Connections to external systems.
pub trait Systems: Send + Sync {
    /// Connects to the libvirt at `uri`. `None` is libvirt's default.
    ///
    /// # Errors
    /// [`HostError::Address`] if the URI is invalid. [`HostError::Unreachable`] or [`HostError::TimedOut`] if no daemon answers.
    fn libvirt(&self, uri: Option<&str>) -> Result<Arc<dyn Host>, HostError>;
    /// A client that runs commands on the plan's nodes, including one that is being removed. It does not connect yet.
    ///
    /// # Errors
    /// `Kind::Failed` if one of `keys` cannot be parsed.
    fn nodes(&self, plan: &Plan, keys: &SshKeys) -> Result<Arc<dyn Guest>, OpError>;
    /// A client for the plan's API servers with the administrator's certificate. It does not connect yet.
    ///
    /// # Errors
    /// `Kind::Failed` if that certificate, its key or the CA's certificate is missing or unusable.
    fn api(&self, plan: &Plan, keyring: &Keyring) -> Result<Arc<dyn ApiServers>, OpError>;
    /// Waits until every server presents the certificate from the cluster directory.
    fn await_certificates<'a>(&'a self, plan: &'a Plan, keyring: &'a Keyring) -> BoxFuture<'a, Result<(), OpError>>;
    /// This computer's date and time. Time dilation does not apply.
    fn now(&self) -> Timestamp {
        Timestamp::now()
    }
}

/// The timeout of a step's request to the API. Steps repeat their requests, and one that has stalled should not hold them up for
/// long.
const STEP_REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// Connects to the real systems.
pub struct RealSystems;

impl Systems for RealSystems {
    fn libvirt(&self, uri: Option<&str>) -> Result<Arc<dyn Host>, HostError> {
        Ok(Arc::new(LibvirtHost::connect(uri)?))
    }
    fn nodes(&self, plan: &Plan, keys: &SshKeys) -> Result<Arc<dyn Guest>, OpError> {
        Ok(ssh(plan, keys)?)
    }
    fn api(&self, plan: &Plan, keyring: &Keyring) -> Result<Arc<dyn ApiServers>, OpError> {
        Ok(Arc::new(api(plan, keyring)?.within(STEP_REQUEST_TIMEOUT)))
    }
    fn await_certificates<'a>(&'a self, plan: &'a Plan, keyring: &'a Keyring) -> BoxFuture<'a, Result<(), OpError>> {
        crate::certs::served::in_use(plan, keyring).boxed()
    }
}

/// What every operation receives: the cluster to work on, and the ways to reach the user and external systems.
#[derive(Clone)]
pub struct Env {
    /// The selected cluster. It need not exist yet.
    pub cluster: ClusterName,
    /// The directory that contains all clusters.
    pub state_dir: PathBuf,
    /// The libvirt URI from the command line, if one was given.
    pub libvirt: Option<String>,
    /// Shows progress, asks questions and reports Ctrl-C.
    pub frontend: Arc<dyn Frontend>,
    /// [`RealSystems`], or fakes in tests.
    pub systems: Arc<dyn Systems>,
}

impl Env {
    /// Shows the user a line of progress.
    pub fn status(&self, text: &str) {
        self.frontend.status(text);
    }

    /// Returns a copy of this environment that selects another cluster.
    pub fn of(&self, cluster: &ClusterName) -> Env {
        Env { cluster: cluster.clone(), ..self.clone() }
    }

    /// The arguments with which another ktcw-vm process works on the same cluster.
    pub fn arguments(&self) -> Vec<std::ffi::OsString> {
        let mut all = vec!["--cluster".into(), self.cluster.as_str().into(), "--state-dir".into(), self.state_dir.clone().into()];
        all.extend(self.libvirt.iter().flat_map(|uri| ["--connect".into(), uri.into()]));
        all
    }

    /// Connects to the libvirt from the command line, or to the default one. For an existing cluster, use [`Self::connect_to`].
    ///
    /// # Errors
    /// `Kind::Usage` if the URI is invalid. `Reason::Unreachable` if no daemon answers.
    pub fn connect(&self) -> Result<Arc<dyn Host>, OpError> {
        Ok(self.systems.libvirt(self.libvirt.as_deref())?)
    }

    /// A client for another host. It connects when it is first needed.
    ///
    /// # Errors
    /// `Kind::Failed` if the files for `ssh` cannot be written to the state directory.
    pub fn member(&self, entry: &HostEntry) -> Result<Member, OpError> {
        self.member_in(entry, &host_registry::ensure_ssh_dir(&self.state_dir)?)
    }

    /// Like `member`, with the files for `ssh` in another directory.
    ///
    /// # Errors
    /// `Kind::Failed` if the files cannot be written to `ssh_dir`.
    pub fn member_in(&self, entry: &HostEntry, ssh_dir: &Path) -> Result<Member, OpError> {
        host_registry::write_ssh_files(entry, ssh_dir)?;
        let systems = self.systems.clone();
        let uri = entry.libvirt_uri(ssh_dir);
        Ok(Member::new(entry.clone(), entry.shell(ssh_dir), Box::new(move || systems.libvirt(Some(&uri)))))
    }

    /// The hosts of a placement. They connect when they are first needed.
    ///
    /// # Errors
    /// `Reason::NotFound` if a host is neither registered nor marked as lost. Also the errors of [`Registry::load`] and [`Self::member`].
    pub fn fleet(&self, placement: &Placement) -> Result<Fleet, OpError> {
        let registry = Registry::load(&self.state_dir)?;
        let (lost, others): (Vec<_>, Vec<_>) = placement.hosts.iter().partition(|(_, host)| host.state == HostState::Lost);
        let members = others.into_iter().map(|(name, _)| self.member(registry.get(name)?)).collect::<Result<_, _>>()?;
        Ok(Fleet::new(members, lost.into_iter().map(|(name, _)| name.clone()).collect()))
    }

    /// Connects to the hosts of a specification, or to libvirt if it has none.
    ///
    /// # Errors
    /// `Reason::Unreachable` if a host does not answer, and `Reason::HostKeyChanged` if it presents another SSH key. Also the errors of
    /// [`Self::fleet`] or, without hosts, of [`Self::connect`].
    pub fn connect_for(&self, spec: &ClusterSpec) -> Result<Arc<dyn Host>, OpError> {
        let Some(placement) = &spec.placement else { return self.connect() };
        let fleet = self.fleet(placement)?;
        fleet
            .check_reachable()
            .map_err(|error| OpError::from(error).left("No changes were made. VMs on that host may still be running."))?;
        Ok(Arc::new(fleet))
    }

    /// Like `connect_to`, for commands that also work while some hosts are unreachable. The VMs of those have the state `Unknown`.
    ///
    /// # Errors
    /// The errors of [`Self::fleet`] for a cluster on other hosts, and otherwise those of [`Self::connect_to`].
    pub fn connect_to_reachable(&self, dir: &ClusterDir) -> Result<Arc<dyn Host>, OpError> {
        match &dir.spec().placement {
            Some(placement) => Ok(Arc::new(self.fleet(placement)?.reachable())),
            None => self.connect_to(dir),
        }
    }

    /// Connects to the libvirt that has the cluster's VMs, or to all of its hosts.
    ///
    /// # Errors
    /// `Reason::OtherLibvirt` if `--connect` names another libvirt than the recorded one: `down`, for example, would delete nothing there.
    /// Also the errors of [`Self::connect_for`].
    pub fn connect_to(&self, dir: &ClusterDir) -> Result<Arc<dyn Host>, OpError> {
        if dir.spec().placement.is_some() {
            return self.connect_for(dir.spec());
        }
        let recorded = dir.libvirt();
        let host = self.systems.libvirt(self.libvirt.as_deref().or(recorded))?;
        match recorded {
            Some(recorded) if recorded != host.uri() => Err(OpError::usage(format!(
                "--connect: cluster {} is in the libvirt at {recorded}, not at {}",
                dir.name(),
                host.uri()
            ))
            .reason(Reason::OtherLibvirt)
            .hint(format!("use --connect '{recorded}', or leave it out"))),
            _ => Ok(host),
        }
    }
}

/// Creates an SSH client for every node of the plan, including one that is being removed.
pub(crate) fn ssh(plan: &Plan, keys: &SshKeys) -> Result<Arc<SshGuests>, OpError> {
    let targets = plan.nodes.iter().chain(&plan.leaving).filter_map(|node| {
        let host_key = keys.hosts.get(&node.name)?.public.clone();
        Some(SshTarget { node: node.name.clone(), addr: SocketAddr::from((node.ip, 22)), host_key })
    });
    let guests = SshGuests::new(targets.collect(), "root", &keys.client.private);
    Ok(Arc::new(guests.map_err(OpError::failed)?))
}

/// Creates a client for the plan's API servers with the administrator's certificate.
pub(crate) fn api(plan: &Plan, keyring: &Keyring) -> Result<Api, OpError> {
    Api::new(plan, &admin(keyring, Ca::Kubernetes)?).map_err(OpError::failed)
}

/// Default directory of all clusters: `$XDG_STATE_HOME/ktcw-vm`, or else `$HOME/.local/state/ktcw-vm`.
///
/// # Errors
/// `Kind::Usage` if neither variable holds an absolute path.
pub fn default_state_dir() -> Result<PathBuf, OpError> {
    Ok(ktcw_state::default_parent(std::env::var_os("XDG_STATE_HOME"), std::env::var_os("HOME"))?)
}

/// Checks the form of a libvirt URI without connecting to it.
///
/// # Errors
/// `Kind::Usage` if the URI is invalid.
pub fn check_address(uri: &str) -> Result<(), OpError> {
    Ok(ktcw_adapters::libvirt::client::check_address(uri)?)
}
