//! An etcd cluster of real processes, each in its own network namespace, connected by a bridge in another.
//!
//! Keeps all state in the kernel and in files, so that another process can attach to the cluster.

use crate::process;
use crate::process::Process;
use ktcw_fault::etcd::{EtcdCluster, MemberUrls};
use ktcw_fault::model::environment::Environment;
use ktcw_fault::model::time_bounds::Timing;
use ktcw_model::spec::NodeName;
use nix::sched::{CloneFlags, setns};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::fs;
use std::fs::File;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

static NEXT: AtomicU32 = AtomicU32::new(0);
/// Prefix of this suite's namespaces, followed by the process ID.
const NAMESPACE_PREFIX: &str = "kd";
/// Prefix of this suite's directories.
const DIR_PREFIX: &str = "ktcw-drill-";
/// Environment variable that makes a process attach to a cluster: its name, number of members and directory.
const ATTACH: &str = "KTCW_NATIVE_CLUSTER";

pub(crate) struct Cluster {
    name: String,
    pub hub: String,
    dir: PathBuf,
    tools: PathBuf,
    /// Whether this process created the cluster, and so removes it.
    owned: bool,
    pub members: Vec<Member>,
}

pub(crate) struct Member {
    pub node: NodeName,
    pub namespace: String,
    pub address: Ipv4Addr,
    /// The member's last known process. The lock is held while a process starts, so that a member never has two.
    seen: Mutex<Option<Process>>,
}

/// Runs a tool that must succeed.
pub(crate) fn run_checked(program: &str, args: &[&str]) {
    let out = Command::new(program).args(args).output().unwrap_or_else(|e| panic!("{program}: {e}"));
    assert!(out.status.success(), "{program} {args:?}: {}", String::from_utf8_lossy(&out.stderr));
}

/// The directory with the etcd binary, from `KTCW_ETCD_BIN_DIR` or the image cache.
fn tools() -> PathBuf {
    assert!(nix::unistd::geteuid().is_root(), "this suite creates network namespaces: run it as root");
    let from_env = std::env::var_os("KTCW_ETCD_BIN_DIR").map(PathBuf::from);
    let cache = std::env::var_os("XDG_CACHE_HOME")
        .map(PathBuf::from)
        .or_else(|| std::env::var_os("HOME").map(|home| Path::new(&home).join(".cache")))
        .map(|cache| cache.join("ktcw-vm/stages"));
    let staged = || {
        let entries = fs::read_dir(cache.as_ref()?).ok()?;
        let newest =
            entries.flatten().filter(|e| e.file_name().to_string_lossy().starts_with("etcd-") && e.path().join("etcd").exists());
        newest.max_by_key(|e| e.metadata().and_then(|m| m.modified()).ok()).map(|e| e.path())
    };
    from_env
        .or_else(staged)
        .unwrap_or_else(|| panic!("no etcd binary: run `ktcw-vm image build`, or set KTCW_ETCD_BIN_DIR to its directory"))
}

/// The parent of the clusters' directories, in memory if possible. The tests kill processes, not the host, so a disk would only
/// add noise.
fn parent_dir() -> PathBuf {
    if Path::new("/dev/shm").is_dir() { PathBuf::from("/dev/shm") } else { std::env::temp_dir() }
}

impl Cluster {
    /// Creates the namespaces and starts `count` members, without waiting for a leader.
    pub(crate) fn start(count: u8) -> Cluster {
        remove_stale();
        let source = tools();
        let name = format!("{NAMESPACE_PREFIX}{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let dir = parent_dir().join(format!("{DIR_PREFIX}{name}"));
        fs::create_dir(&dir).expect("a directory");
        let tools = dir.join("bin");
        fs::create_dir(&tools).expect("bin");
        for tool in ["etcd", "etcdctl", "etcdutl"] {
            let named = source.join(tool);
            let binary = if named.exists() { named } else { source.join("etcd") };
            std::os::unix::fs::symlink(binary, tools.join(tool)).expect("link");
        }
        let cluster = Cluster::of(name, dir, count, true);
        let hub = &cluster.hub;
        run_checked("ip", &["netns", "add", hub]);
        run_checked("ip", &["-n", hub, "link", "set", "lo", "up"]);
        run_checked("ip", &["-n", hub, "link", "add", "br0", "type", "bridge"]);
        run_checked("ip", &["-n", hub, "addr", "add", "10.77.0.1/24", "dev", "br0"]);
        run_checked("ip", &["-n", hub, "link", "set", "br0", "up"]);
        for (i, Member { namespace, address, .. }) in cluster.members.iter().enumerate() {
            let port = format!("v{i}");
            run_checked("ip", &["netns", "add", namespace]);
            run_checked("ip", &["-n", namespace, "link", "set", "lo", "up"]);
            run_checked("ip", &["-n", hub, "link", "add", &port, "type", "veth", "peer", "name", "eth0", "netns", namespace]);
            run_checked("ip", &["-n", hub, "link", "set", &port, "master", "br0", "up"]);
            run_checked("ip", &["-n", namespace, "addr", "add", &format!("{address}/24"), "dev", "eth0"]);
            run_checked("ip", &["-n", namespace, "link", "set", "eth0", "up"]);
        }
        for i in 0..usize::from(count) {
            cluster.spawn(i);
        }
        cluster
    }

    fn of(name: String, dir: PathBuf, count: u8, owned: bool) -> Cluster {
        let member = |i| Member {
            node: NodeName::controller(i),
            namespace: format!("{name}-{i}"),
            address: Ipv4Addr::new(10, 77, 0, 10 + i),
            seen: Mutex::default(),
        };
        Cluster {
            hub: format!("{name}-hub"),
            tools: dir.join("bin"),
            members: (0..count).map(member).collect(),
            name,
            dir,
            owned,
        }
    }

    /// Attaches to the cluster of the parent process, which removes it later.
    pub(crate) fn attached() -> Cluster {
        let value = std::env::var(ATTACH).expect("started by another process of this suite");
        let mut parts = value.splitn(3, ' ');
        let mut part = || parts.next().expect("name, count and directory").to_owned();
        let name = part();
        let count = part().parse().expect("a count");
        let dir = part().into();
        Cluster::of(name, dir, count, false)
    }

    /// Environment variable that makes a child process attach to this cluster.
    pub(crate) fn attach_env(&self) -> (&'static str, String) {
        (ATTACH, format!("{} {} {}", self.name, self.members.len(), self.dir.display()))
    }

    pub(crate) fn index(&self, node: &NodeName) -> usize {
        self.members.iter().position(|member| member.node == *node).unwrap_or_else(|| panic!("{node} is not a member"))
    }

    pub(crate) fn path(&self, file: &str) -> PathBuf {
        self.dir.join(file)
    }

    pub(crate) fn data(&self, i: usize) -> PathBuf {
        self.path(&format!("data-{i}"))
    }

    pub(crate) fn log(&self, i: usize) -> PathBuf {
        self.path(&format!("log-{i}"))
    }

    pub(crate) fn tool(&self, tool: &str) -> PathBuf {
        self.tools.join(tool)
    }

    pub(crate) fn initial_cluster(&self) -> String {
        let entry = |member: &Member| format!("{}=http://{}:2380", member.node, member.address);
        self.members.iter().map(entry).collect::<Vec<_>>().join(",")
    }

    /// File with a temporary quota for a member.
    fn quota_file(&self, i: usize) -> PathBuf {
        self.path(&format!("quota-{i}"))
    }

    pub(crate) fn quota(&self, i: usize) -> Option<u32> {
        fs::read_to_string(self.quota_file(i)).ok().and_then(|text| text.parse().ok())
    }

    pub(crate) fn set_quota(&self, i: usize, mib: Option<u32>) -> std::io::Result<()> {
        match mib {
            Some(mib) => fs::write(self.quota_file(i), mib.to_string()),
            None => match fs::remove_file(self.quota_file(i)) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error),
                _ => Ok(()),
            },
        }
    }

    /// Starts a member unless it is running.
    pub(crate) fn spawn(&self, i: usize) {
        self.spawn_as(i, "new");
    }

    /// `state` is the value of `--initial-cluster-state`: `new`, or `existing` to join a cluster.
    pub(crate) fn spawn_as(&self, i: usize, state: &str) {
        let member = &self.members[i];
        // As systemd does, finish a pending stop before starting.
        if self.stopping(i) {
            let _ = self.end(i, Signal::SIGTERM);
        }
        let mut seen = member.seen.lock().expect("seen");
        if process::refreshed(&mut seen, &self.id_argument(i)).is_some() {
            return;
        }
        let ip = member.address;
        let log = File::options().create(true).append(true).open(self.log(i)).expect("log");
        let mut command = Command::new("ip");
        command
            .args(["netns", "exec", &member.namespace])
            .arg(self.tool("etcd"))
            .args([
                format!("--name={}", member.node),
                self.id_argument(i),
                format!("--listen-client-urls=http://{ip}:2379"),
                format!("--advertise-client-urls=http://{ip}:2379"),
                format!("--listen-peer-urls=http://{ip}:2380"),
                format!("--initial-advertise-peer-urls=http://{ip}:2380"),
                format!("--initial-cluster={}", self.initial_cluster()),
                format!("--initial-cluster-state={state}"),
                format!("--initial-cluster-token={}", self.name),
                "--snapshot-count=10000".to_owned(),
                "--log-level=info".to_owned(),
            ])
            .args(self.quota(i).map(|mib| format!("--quota-backend-bytes={}", u64::from(mib) << 20)))
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("log"))
            .stderr(log);
        // `ip netns exec` replaces itself with etcd, so this is etcd's process ID.
        *seen = Process::of(command.spawn().expect("ip netns exec etcd").id());
    }

    /// The command line argument that identifies a member's process.
    fn id_argument(&self, i: usize) -> String {
        format!("--data-dir={}", self.data(i).display())
    }

    /// The member's process, running or stopped.
    pub(crate) fn process(&self, i: usize) -> Option<Process> {
        process::refreshed(&mut self.members[i].seen.lock().expect("seen"), &self.id_argument(i))
    }

    /// All processes of a member. There should be one.
    pub(crate) fn processes(&self, i: usize) -> Vec<Process> {
        process::with_argument(&self.id_argument(i))
    }

    pub(crate) fn signal(&self, i: usize, signal: Signal) {
        if let Some(process) = self.process(i) {
            let _ = kill(process.pid, signal);
        }
    }

    /// Records which process is being stopped. This is a file because the process that stops it may be killed.
    fn stopping_file(&self, i: usize) -> PathBuf {
        self.path(&format!("stopping-{i}"))
    }

    /// Whether the member's process is being stopped.
    pub(crate) fn stopping(&self, i: usize) -> bool {
        let stopped = fs::read_to_string(self.stopping_file(i)).ok();
        self.process(i).is_some_and(|process| stopped.is_some_and(|stopped| stopped == process.identity()))
    }

    /// Sends a signal to a member and waits until it has ended.
    pub(crate) fn end(&self, i: usize, signal: Signal) -> Result<(), String> {
        if let Some(process) = self.process(i) {
            fs::write(self.stopping_file(i), process.identity()).map_err(|error| error.to_string())?;
        }
        self.signal(i, signal);
        let deadline = Instant::now() + Duration::from_secs(30);
        while self.process(i).is_some() {
            if Instant::now() > deadline {
                return Err("still running after 30 s".to_owned());
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(())
    }

    /// Starts an independent shell that runs `line` after a delay.
    pub(crate) fn start_timer(&self, after: Duration, line: &str) -> std::io::Result<()> {
        use std::os::unix::process::CommandExt as _;
        let mut command = Command::new("sh");
        command.args(["-c", &format!("sleep {}; {line}", after.as_secs_f64()), &self.timer_argument()]);
        command.process_group(0).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().map(|_| ())
    }

    fn timer_argument(&self) -> String {
        format!("{}-dead-man", self.name)
    }

    /// Timers that have not fired yet.
    pub(crate) fn timers(&self) -> Vec<Process> {
        process::with_argument(&self.timer_argument())
    }

    pub(crate) fn stop_timers(&self) {
        for timer in self.timers() {
            // Kill the process group, which includes `sleep`.
            let _ = kill(Pid::from_raw(-timer.pid.as_raw()), Signal::SIGKILL);
        }
    }

    /// Keeps the members' logs after a failed test.
    fn keep_logs(&self) {
        let log_dir = crate::runs::results_dir().join(format!("failed-{}", self.name));
        let _ = fs::create_dir_all(&log_dir);
        for i in 0..self.members.len() {
            let _ = fs::copy(self.log(i), log_dir.join(format!("log-{i}")));
        }
        eprintln!("logs of the members: {}", log_dir.display());
    }

    /// The cluster as seen by drills.
    pub(crate) fn etcd_cluster(&self) -> EtcdCluster {
        let endpoint = |member: &Member| MemberUrls {
            node: member.node.clone(),
            client_url: format!("http://{}:2379", member.address),
            peer_url: format!("http://{}:2380", member.address),
        };
        EtcdCluster {
            members: self.members.iter().map(endpoint).collect(),
            tls: None,
            // etcd's own default.
            quota_mib: 2048,
            environment: Environment {
                cluster: self.name.clone(),
                acceleration: "processes".to_owned(),
                time_dilation: Default::default(),
                kubernetes: String::new(),
                timing: Timing { boot_ms: 30_000, ..Timing::native() },
                host_load: load(),
                host_cpus: std::thread::available_parallelism().map_or(0, |n| n.get()),
            },
        }
    }

    /// Runs `work` on threads in the hub's namespace, from which the members can be reached.
    pub(crate) fn block_on<T: Send>(&self, work: impl AsyncFnOnce() -> T + Send) -> T {
        let hub = File::open(format!("/run/netns/{}", self.hub)).expect("the hub");
        std::thread::scope(|scope| {
            let inside = scope.spawn(|| {
                setns(&hub, CloneFlags::CLONE_NEWNET).expect("setns");
                let hub = hub.try_clone().expect("the hub");
                tokio::runtime::Builder::new_multi_thread()
                    .worker_threads(2)
                    .enable_all()
                    .on_thread_start(move || setns(&hub, CloneFlags::CLONE_NEWNET).expect("setns"))
                    .build()
                    .expect("a runtime")
                    .block_on(work())
            });
            inside.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }
}

fn load() -> f64 {
    let text = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    text.split(' ').next().and_then(|one| one.parse().ok()).unwrap_or(0.0)
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if !self.owned {
            return;
        }
        if std::thread::panicking() {
            self.keep_logs();
        }
        self.stop_timers();
        for i in 0..self.members.len() {
            let _ = self.end(i, Signal::SIGKILL);
        }
        remove(&self.name);
        let _ = fs::remove_dir_all(&self.dir);
    }
}

/// Kills all processes in the namespaces of a cluster, and removes the namespaces.
fn remove(name: &str) {
    for namespace in
        namespaces().iter().filter(|namespace| namespace.strip_prefix(name).is_some_and(|rest| rest.starts_with('-')))
    {
        let pids = Command::new("ip").args(["netns", "pids", namespace]).output().expect("ip");
        for pid in String::from_utf8_lossy(&pids.stdout).lines().filter_map(|pid| pid.trim().parse().ok()) {
            // Threads of this process may still be in the hub.
            if pid != std::process::id() as i32 {
                let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
            }
        }
        let _ = Command::new("ip").args(["netns", "delete", namespace]).output();
    }
}

fn namespaces() -> Vec<String> {
    let list = Command::new("ip").args(["netns", "list"]).output().expect("ip");
    String::from_utf8_lossy(&list.stdout).lines().filter_map(|line| line.split(' ').next()).map(str::to_owned).collect()
}

/// Removes the namespaces and directories of killed test runs. Their names contain the ID of a process that no longer exists.
fn remove_stale() {
    static ONCE: std::sync::Once = std::sync::Once::new();
    /// `kd123-4-hub` → `kd123`, if there is no process 123.
    fn stale_prefix(name: &str) -> Option<String> {
        let pid = name.strip_prefix(NAMESPACE_PREFIX)?.split('-').next()?;
        let is_number = !pid.is_empty() && pid.chars().all(|c| c.is_ascii_digit());
        (is_number && !Path::new("/proc").join(pid).exists()).then(|| format!("{NAMESPACE_PREFIX}{pid}"))
    }
    ONCE.call_once(|| {
        namespaces().iter().filter_map(|namespace| stale_prefix(namespace)).for_each(|name| remove(&name));
        for entry in fs::read_dir(parent_dir()).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.strip_prefix(DIR_PREFIX).and_then(stale_prefix).is_some() {
                let _ = fs::remove_dir_all(entry.path());
            }
        }
    });
}
