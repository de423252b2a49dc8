//! Network namespaces through which the host reaches forks. The VMs of a fork have the same addresses as those of the original
//! cluster, so the host cannot have a route to both.
//! A veth pair connects the namespace to the fork's bridge. The MAC address of its outer interface is derived from the cluster's
//! instance ID and proves ownership: a namespace without this interface was created by another program.

use ktcw_host::{program, root};
use ktcw_model::plan::{NetworkPlan, identity};
use ktcw_model::spec::ClusterName;
use nix::sched::{CloneFlags, setns, unshare};
use std::fs::File;
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::OnceLock;
use uuid::Uuid;

/// The process's original namespace, set when it enters another one.
static ORIGINAL_NAMESPACE: OnceLock<File> = OnceLock::new();
/// The calling thread's namespace.
const CURRENT_NAMESPACE: &str = "/proc/thread-self/ns/net";
/// The network namespace of the user's shell, set when the process enters a private libvirt.
static CALLER_NAMESPACE: OnceLock<File> = OnceLock::new();
/// This variable has the path of that namespace for a ktcw-vm that another one has started.
pub const CALLER_NETNS_VAR: &str = "KTCW_CALLER_NETNS";
/// This variable has the path of the namespace with the bridges, for a ktcw-vm that runs as part of `ktcw-vm run`,
/// inside a fork's namespace.
const ORIGINAL_NETNS_VAR: &str = "KTCW_ORIGINAL_NETNS";
/// Inside a private libvirt, which cannot download anything: the network namespace from which it was started.
pub const OUTER_NETWORK: &str = "/run/libvirt/outer-network";
/// The name of the veth interface inside the namespace.
const INNER_INTERFACE: &str = "eth0";

/// Why a fork's network namespace could not be created, entered or deleted.
#[derive(Debug, thiserror::Error)]
pub enum NetnsError {
    /// A program could not be started, or the namespace could not be opened or entered.
    #[error("network namespace {name}: {reason}")]
    Failed {
        /// The namespace, as `ip netns` lists it.
        name: String,
        /// What failed, with the operating system's message.
        reason: String,
    },
    /// `ip` or `nft` exited with an error.
    #[error("network namespace {name}: {command}: {message}")]
    Command {
        /// The namespace, as `ip netns` lists it.
        name: String,
        /// The program with its arguments.
        command: String,
        /// Its error output.
        message: String,
    },
    /// The namespace or its interface exists without this cluster's MAC address, so it is left alone.
    #[error("network namespace {name} does not belong to this cluster: {why}")]
    NotOurs {
        /// The namespace, as `ip netns` lists it.
        name: String,
        /// The veth interface on the bridge, for the hint.
        outer: String,
        /// Whether that interface is missing or foreign, as text for the user.
        why: &'static str,
    },
}

impl NetnsError {
    /// What the user can do about it, if known.
    pub fn hint(&self) -> Option<String> {
        match self {
            NetnsError::NotOurs { name, outer, .. } => {
                Some(format!("if it is not needed any more, delete it: sudo ip netns delete {name}; sudo ip link delete {outer}"))
            }
            NetnsError::Failed { .. } | NetnsError::Command { .. } => None,
        }
    }
}

/// The names of a cluster's namespace and its interfaces.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamespaceNames {
    name: String,
    /// The veth interface on the bridge. It has the bridge's name with another prefix, so that it fits into IFNAMSIZ.
    outer: String,
    /// The other veth interface, before it is moved into the namespace and renamed to `INNER_INTERFACE`.
    inner_temporary: String,
    /// The MAC address of `outer`.
    mac: String,
}

impl NamespaceNames {
    /// Derives the names from the cluster's name and instance, so that they are known even if the plan cannot be read.
    pub fn of(cluster: &ClusterName, instance: Uuid) -> NamespaceNames {
        let bridge = identity::bridge(cluster);
        let id = bridge.trim_start_matches("kt");
        let [a, b, c, d, e, ..] = *instance.as_bytes();
        NamespaceNames {
            name: identity::network(cluster),
            outer: format!("kv{id}"),
            inner_temporary: format!("kw{id}"),
            // A locally administered address.
            mac: format!("02:{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}"),
        }
    }

    /// Deletes the namespace and its interfaces, if they exist. Processes inside keep the namespace until they exit, but lose
    /// their connection.
    ///
    /// # Errors
    /// `NotOurs` if it does not belong to this cluster.
    pub fn remove(&self) -> Result<(), NetnsError> {
        if !self.is_ours()? {
            return Ok(());
        }
        // Nothing may keep a cluster from being deleted, and a rule for a missing bridge does no harm.
        let _ = self.nft(&format!("delete table ip {}", self.table()));
        // Delete the outer interface last, because it proves ownership. The kernel may have deleted it with the namespace.
        if self.exists() {
            self.ip(&["netns", "delete", &self.name])?;
        }
        match self.ip(&["link", "delete", &self.outer]) {
            Err(error) if self.link().is_some() => Err(error),
            _ => Ok(()),
        }
    }

    /// Whether the cluster's outer interface exists. It is created before the namespace.
    /// Fails with `NotOurs` if only a foreign one exists.
    fn is_ours(&self) -> Result<bool, NetnsError> {
        is_owned(self.exists(), self.link().as_deref(), &self.mac).map_err(|why| NetnsError::NotOurs {
            name: self.name.clone(),
            outer: self.outer.clone(),
            why,
        })
    }

    /// Returns the output of `ip link show` for the outer interface, if it exists.
    fn link(&self) -> Option<String> {
        self.ip(&["-o", "link", "show", "dev", &self.outer]).ok()
    }

    fn exists(&self) -> bool {
        namespace_exists(&self.name)
    }

    fn path(&self) -> PathBuf {
        Path::new("/run/netns").join(&self.name)
    }

    /// The fork's nftables table in the original namespace.
    fn table(&self) -> String {
        format!("ktcw_fork_{}", self.outer)
    }

    fn ip(&self, arguments: &[&str]) -> Result<String, NetnsError> {
        self.run("ip", arguments)
    }

    fn nft(&self, commands: &str) -> Result<(), NetnsError> {
        self.run("nft", &[commands]).map(drop)
    }

    /// Runs a program as root in the original namespace, where the bridge is, and returns its output.
    fn run(&self, program: &str, arguments: &[&str]) -> Result<String, NetnsError> {
        let _root = root::borrow();
        let output = in_original_namespace(|| program::command(program).args(arguments).stdin(Stdio::null()).output())
            .and_then(|output| output)
            .map_err(|error| self.error(format!("could not run {program}: {error}")))?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        let message = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        Err(NetnsError::Command { name: self.name.clone(), command: format!("{program} {}", arguments.join(" ")), message })
    }

    fn error(&self, reason: String) -> NetnsError {
        NetnsError::Failed { name: self.name.clone(), reason }
    }
}

/// Returns the nftables commands that switch off connection tracking for a fork's bridge.
///
/// With `br_netfilter`, which Docker switches on, packets that only cross a bridge pass the host's NAT rules too. libvirt's rule for the
/// original cluster then matches the fork's equal addresses, and rewrites packets from its nodes to its pods. NAT skips untracked packets.
fn untracked(table: &str, bridge: &str) -> String {
    let chain = format!("type filter hook prerouting priority raw; iifname \"{bridge}\" notrack;");
    format!("table ip {table}; delete table ip {table}; table ip {table} {{ chain untracked {{ {chain} }}; }}")
}

/// Whether the outer interface has the cluster's MAC address. Returns `false` if neither it nor the namespace exists, and an
/// error if one of them is foreign. `link` is the output of `ip link show` for the interface.
fn is_owned(namespace_exists: bool, link: Option<&str>, mac: &str) -> Result<bool, &'static str> {
    match link {
        Some(link) if link.contains(&format!("link/ether {mac} ")) => Ok(true),
        Some(_) => Err("its interface belongs to another cluster"),
        None if namespace_exists => Err("it is not connected to this cluster's bridge"),
        None => Ok(false),
    }
}

/// The name of the network's namespace, if a namespace of that name exists, whoever created it.
pub fn existing_namespace(plan: &NetworkPlan) -> Option<&str> {
    (plan.namespace && namespace_exists(&plan.name)).then_some(&plan.name)
}

fn namespace_exists(name: &str) -> bool {
    // With the user's umask, `ip` may have closed this directory to them.
    let _root = root::borrow();
    Path::new("/run/netns").join(name).exists()
}

/// The namespace of one cluster's network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Namespace {
    names: NamespaceNames,
    bridge: String,
    gateway: Ipv4Addr,
    prefix: u8,
}

impl Namespace {
    /// Describes the cluster's namespace without creating it. Returns `None` unless the cluster is a fork.
    pub fn of(plan: &NetworkPlan, cluster: &ClusterName, instance: Uuid) -> Option<Namespace> {
        plan.namespace.then(|| Namespace {
            names: NamespaceNames::of(cluster, instance),
            bridge: plan.bridge.clone(),
            gateway: plan.gateway,
            prefix: plan.subnet.prefix_len(),
        })
    }

    /// The name, as `ip netns` lists it. The cluster's libvirt network has the same name.
    pub fn name(&self) -> &str {
        &self.names.name
    }

    /// Creates the namespace if necessary and moves the calling thread into it. New threads and processes inherit it.
    ///
    /// # Errors
    /// [`NetnsError::NotOurs`] if a foreign namespace or interface has its name. The other variants if it cannot be set up or entered:
    /// see [`missing_requirements`]. The thread stays where it was, and another call completes a partial setup.
    pub fn enter(&self) -> Result<(), NetnsError> {
        if self.is_here() {
            return Ok(());
        }
        self.ensure()?;
        let failed = |error: std::io::Error| self.names.error(format!("could not enter it: {error}"));
        // Keep the first value if the process enters several namespaces.
        let _ = ORIGINAL_NAMESPACE.set(open_namespace(Path::new(CURRENT_NAMESPACE)).map_err(failed)?);
        open_namespace(&self.names.path()).and_then(|own| switch_to(&own)).map_err(failed)
    }

    /// Creates the namespace and the veth pair, and gives the inner interface the gateway's address.
    fn ensure(&self) -> Result<(), NetnsError> {
        let names = &self.names;
        let name = names.name.as_str();
        let inner_temporary = names.inner_temporary.as_str();
        if !names.is_ours()? {
            names.ip(&["link", "add", &names.outer, "address", &names.mac, "type", "veth", "peer", "name", inner_temporary])?;
        }
        if !names.exists() {
            names.ip(&["netns", "add", name])?;
        }
        names.ip(&["-n", name, "link", "set", "lo", "up"])?;
        if names.ip(&["-n", name, "link", "show", "dev", INNER_INTERFACE]).is_err() {
            names.ip(&["link", "set", "dev", inner_temporary, "netns", name, "name", INNER_INTERFACE])?;
        }
        let address = format!("{}/{}", self.gateway, self.prefix);
        names.ip(&["-n", name, "address", "replace", &address, "dev", INNER_INTERFACE])?;
        names.ip(&["-n", name, "link", "set", INNER_INTERFACE, "up"])?;
        self.attach_to_bridge()
    }

    /// Connects the namespace to the bridge, if both exist. This must be called again after libvirt has created the bridge.
    pub(crate) fn attach_to_bridge(&self) -> Result<(), NetnsError> {
        let names = &self.names;
        // A command that a lab or `run` has started in the namespace has no root, and the one that started it has connected it.
        if !root::is_available() || names.ip(&["link", "show", "dev", &self.bridge]).is_err() || !names.is_ours()? {
            return Ok(());
        }
        names.nft(&untracked(&names.table(), &self.bridge))?;
        names.ip(&["link", "set", &names.outer, "master", &self.bridge, "up"]).map(drop)
    }

    /// Whether the calling thread is in the namespace.
    pub fn is_here(&self) -> bool {
        is_same_file(Path::new(CURRENT_NAMESPACE), &self.names.path())
    }
}

/// Whether both paths exist and are the same file.
fn is_same_file(a: &Path, b: &Path) -> bool {
    // Only root sees the namespaces of a process that has root in reserve.
    let _root = root::borrow();
    let id = |path: &Path| std::fs::metadata(path).map(|metadata| (metadata.dev(), metadata.ino())).ok();
    id(a).is_some_and(|a| id(b) == Some(a))
}

/// Returns the variables with which a child process in the calling thread's namespace can run ktcw-vm.
/// They are valid while the thread exists.
pub fn child_environment() -> Vec<(&'static str, String)> {
    let process = std::process::id();
    let mut variables = Vec::new();
    if ORIGINAL_NAMESPACE.get().is_some() {
        variables.push(original_namespace_variable());
    }
    variables.push((CALLER_NETNS_VAR, format!("/proc/{process}/task/{}/ns/net", nix::unistd::gettid())));
    variables
}

/// A variable with which a ktcw-vm in any other network namespace returns to the one with the bridges. Only root can do that.
pub fn original_namespace_variable() -> (&'static str, String) {
    let file = ORIGINAL_NAMESPACE.get().map_or_else(|| "ns/net".to_owned(), |file| format!("fd/{}", file.as_raw_fd()));
    (ORIGINAL_NETNS_VAR, format!("/proc/{}/{file}", std::process::id()))
}

/// Whether this process has inherited a namespace with `child_environment`.
pub fn has_inherited_namespace() -> bool {
    std::env::var_os(ORIGINAL_NETNS_VAR).is_some()
}

/// Moves the calling thread out of the namespace that it has inherited, if any. Without root, it stays.
///
/// # Errors
/// `NotFound` if the process that set the variable has exited. The thread stays where it was.
pub fn return_to_original_namespace() -> std::io::Result<()> {
    let Some(path) = std::env::var_os(ORIGINAL_NETNS_VAR).filter(|_| root::is_available()) else { return Ok(()) };
    switch_to(&open_namespace(Path::new(&path))?)
}

/// Runs `work` in the namespace that the process was started in. Sockets and processes created there stay in it.
///
/// # Errors
/// That namespace cannot be entered.
pub fn in_original_namespace<T>(work: impl FnOnce() -> T) -> std::io::Result<T> {
    match ORIGINAL_NAMESPACE.get() {
        Some(original) => in_namespace(original, work),
        None => Ok(work()),
    }
}

/// Starts a program in the network that reaches the Internet. That of a private libvirt or a fork does not.
///
/// # Errors
/// The error of `start`, or that network cannot be entered.
pub fn for_downloads<T>(start: impl FnOnce() -> std::io::Result<T>) -> std::io::Result<T> {
    let outer = Path::new(OUTER_NETWORK);
    if root::is_available() && outer.exists() { in_namespace_at(outer, start)? } else { in_original_namespace(start)? }
}

/// Moves the calling thread, and those that it starts later, into the network and the mounts of a private libvirt's process.
///
/// # Errors
/// That process has ended, root is not available, or the working directory does not exist there.
pub fn enter_private_libvirt(process: u32) -> std::io::Result<()> {
    let _root = root::borrow();
    let directory = std::env::current_dir()?;
    let _ = CALLER_NAMESPACE.set(File::open(CURRENT_NAMESPACE)?);
    let network = File::open(format!("/proc/{process}/ns/net"))?;
    let mounts = File::open(format!("/proc/{process}/ns/mnt"))?;
    // A thread cannot change its mounts while it shares its working directory with others.
    unshare(CloneFlags::CLONE_FS)?;
    setns(network, CloneFlags::CLONE_NEWNET)?;
    setns(mounts, CloneFlags::CLONE_NEWNS)?;
    #[expect(clippy::disallowed_methods, reason = "`setns` has left the directory, and no other thread shares it any more")]
    std::env::set_current_dir(directory)
}

/// The network namespace of the user's shell, unless this process has started in it and has entered no private libvirt.
fn caller_namespace() -> Option<PathBuf> {
    let left = CALLER_NAMESPACE.get().map(|file| format!("/proc/self/fd/{}", file.as_raw_fd()).into());
    left.or_else(|| std::env::var_os(CALLER_NETNS_VAR).map(PathBuf::from))
}

/// Runs `work` in the network namespace of the user's shell.
///
/// # Errors
/// The environment variable does not refer to a network namespace, or this user may not enter it.
pub fn in_caller_network<T>(work: impl FnOnce() -> T) -> std::io::Result<T> {
    // Without root, this process has never left the network of the one that started it.
    match caller_namespace().filter(|_| root::is_available()) {
        Some(path) => in_namespace_at(&path, work),
        None => in_original_namespace(work),
    }
}

/// Runs `work` in the network of the user's browser and SSH server. Unlike [`in_caller_network`], it also leaves that of `make shell`.
///
/// # Errors
/// The error of `work`, or that network cannot be entered.
pub fn in_desktop_network<T>(work: impl FnOnce() -> std::io::Result<T>) -> std::io::Result<T> {
    if caller_namespace().is_some() { in_caller_network(work)? } else { for_downloads(work) }
}

/// Whether this process runs in the network namespace of the user's shell, so that the same addresses are reachable from there.
pub fn runs_in_caller_network() -> bool {
    match caller_namespace() {
        Some(path) => !root::is_available() || is_current(&path),
        // Without a private libvirt, the user's shell is where this process started.
        None => ORIGINAL_NAMESPACE.get().is_none(),
    }
}

fn is_current(namespace: &Path) -> bool {
    is_same_file(Path::new(CURRENT_NAMESPACE), namespace)
}

fn in_namespace_at<T>(path: &Path, work: impl FnOnce() -> T) -> std::io::Result<T> {
    // `setns` needs root, even for the current namespace.
    if is_current(path) {
        return Ok(work());
    }
    in_namespace(&open_namespace(path)?, work)
}

/// Moves the calling thread into a namespace for the time of `work`, which does not run as root.
fn in_namespace<T>(namespace: &File, work: impl FnOnce() -> T) -> std::io::Result<T> {
    let before = open_namespace(Path::new(CURRENT_NAMESPACE))?;
    switch_to(namespace)?;
    let result = work();
    switch_to(&before).map(|()| result)
}

fn open_namespace(path: &Path) -> std::io::Result<File> {
    let _root = root::borrow();
    File::open(path).map_err(|error| std::io::Error::new(error.kind(), format!("network namespace {}: {error}", path.display())))
}

fn switch_to(namespace: &File) -> std::io::Result<()> {
    let _root = root::borrow();
    Ok(setns(namespace, CloneFlags::CLONE_NEWNET)?)
}

/// Returns the requirements for network namespaces that this host does not meet, as text for the user.
pub fn missing_requirements() -> Vec<String> {
    let mut missing = Vec::new();
    if !root::is_available() {
        missing.push("root privileges, to create and enter a network namespace".to_owned());
    }
    for (name, package) in [("ip", "iproute2"), ("nft", "nftables")].into_iter().filter(|(name, _)| !program::installed(name)) {
        missing.push(format!("the program {name} (package {package})"));
    }
    missing
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::libvirt::samples;

    #[test]
    fn only_forks_have_a_namespace() {
        let mut plan = samples::network(true);
        let cluster = ClusterName::parse("lab").expect("valid");
        assert_eq!(Namespace::of(&plan, &cluster, Uuid::nil()), None);
        plan.namespace = true;
        let own = Namespace::of(&plan, &cluster, Uuid::nil()).expect("a namespace");
        assert_eq!(own.name(), "ktcw-lab");
        for name in [&own.names.outer, &own.names.inner_temporary] {
            assert!(name.len() <= 15 && *name != plan.bridge, "{name}");
        }
        assert!(!own.is_here());
    }

    #[test]
    fn only_another_namespace_must_be_entered() {
        let own = format!("/proc/{}/ns/net", std::process::id());
        assert_eq!(in_namespace_at(Path::new(&own), || "here").expect("the current namespace"), "here");
        assert!(is_current(Path::new(&own)) && !is_current(Path::new("/proc/self/ns/mnt")));
        let error = in_namespace_at(Path::new("/proc/0/ns/net"), || "nowhere").expect_err("no such process");
        assert!(error.to_string().contains("/proc/0/ns/net"), "{error}");
    }

    #[test]
    fn ownership_follows_from_the_mac_address_of_the_outer_interface() {
        let names = NamespaceNames::of(&ClusterName::parse("lab2").expect("valid"), Uuid::from_u128(0x0123_4567_89ab_cdef << 64));
        assert_eq!(names.mac, "02:01:23:45:67:89");
        // Output of `ip -o link show`.
        let link = |mac: &str| {
            format!(
                "5: kv0123456789@if2: <BROADCAST> mtu 1500 qdisc noop state DOWN group default\\    link/ether {mac} brd ff:ff:ff:ff:ff:ff"
            )
        };
        let own = link(&names.mac);
        let other = link("7e:63:3f:c5:3e:d0");
        for (exists, seen, expected) in [
            (true, Some(&own), Ok(true)),
            // `ensure` was interrupted before it created the namespace.
            (false, Some(&own), Ok(true)),
            (false, None, Ok(false)),
            // Somebody created a namespace of this name after a reboot of the host.
            (true, None, Err(())),
            (true, Some(&other), Err(())),
            (false, Some(&other), Err(())),
        ] {
            assert_eq!(is_owned(exists, seen.map(String::as_str), &names.mac).map_err(drop), expected, "{exists} {seen:?}");
        }
        let error = NetnsError::NotOurs { name: names.name.clone(), outer: names.outer.clone(), why: "x" };
        assert!(error.hint().is_some_and(|hint| hint.contains("ip netns delete ktcw-lab2")), "{error}");
    }
}
