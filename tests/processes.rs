//! Tests many concurrent processes of the program, and a hanging libvirt: which process gets the lock, which error the others
//! get, and what a killed holder leaves behind. A socket that accepts connections and never responds replaces libvirt, so a
//! process holds a cluster's lock until the test releases it. No VM is needed.

#![expect(clippy::disallowed_methods, reason = "tests start processes and sleep while they wait")]

use ktcw_model::spec::{ClusterName, RawSpec, validate};
use ktcw_state::{ClusterDir, StoreError};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

#[path = "fixtures/kept_cluster.rs"]
mod kept;

const BUSY: i32 = 75;
const HOST: i32 = 69;

/// Cluster directories and a libvirt that never responds.
struct TestHost {
    dir: tempfile::TempDir,
    _silent: UnixListener,
}

impl TestHost {
    fn with(clusters: &[&str]) -> TestHost {
        let dir = tempfile::tempdir().expect("a directory");
        let silent = UnixListener::bind(dir.path().join("sock")).expect("a socket");
        let test_host = TestHost { dir, _silent: silent };
        for name in clusters {
            let raw = RawSpec { cluster: Some((*name).to_owned()), ..RawSpec::default() };
            let spec = validate(&raw).expect("valid");
            ClusterDir::create(&test_host.state(), &spec, "up", jiff::Timestamp::now()).expect("created");
        }
        test_host
    }

    fn state(&self) -> PathBuf {
        self.dir.path().join("clusters")
    }

    /// A cluster with all of its state files.
    fn with_a_planned_cluster() -> TestHost {
        let test_host = TestHost::with(&[]);
        kept::kept_cluster(&test_host.state());
        test_host
    }

    fn down(&self, cluster: &str) -> Child {
        self.start(&["down"], cluster)
    }

    fn start(&self, verb: &[&str], cluster: &str) -> Child {
        let connect = format!("qemu+unix:///system?socket={}", self.dir.path().join("sock").display());
        Command::new(env!("CARGO_BIN_EXE_ktcw-vm"))
            .args(verb)
            .args(["--yes", "-c", cluster, "--connect", &connect])
            .env("KTCW_STATE_DIR", self.state())
            .env("NO_COLOR", "1")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("started")
    }

    /// Whether the child has written its pid to the lock file. Does not take the lock.
    fn wrote_pid(&self, cluster: &str, child: &Child) -> bool {
        let text = std::fs::read_to_string(self.state().join(cluster).join("lock")).unwrap_or_default();
        text.contains(&format!("\"pid\":{},", child.id()))
    }

    /// The holder of the cluster's lock, according to the lock file.
    fn holder(&self, cluster: &str) -> Option<u32> {
        let dir = ClusterDir::open(&self.state(), &ClusterName::parse(cluster).expect("a name")).expect("the cluster exists");
        match dir.lock("a look") {
            Err(StoreError::Busy { holder, .. }) => holder.map(|holder| holder.pid),
            _ => None,
        }
    }
}

fn eventually<T>(what: &str, mut probe: impl FnMut() -> Option<T>) -> T {
    let begin = Instant::now();
    loop {
        match probe() {
            Some(found) => return found,
            None if begin.elapsed() > Duration::from_secs(100) => panic!("timed out waiting until {what}"),
            None => std::thread::sleep(Duration::from_millis(20)),
        }
    }
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let mut all: Vec<PathBuf> = std::fs::read_dir(dir).expect("listed").map(|entry| entry.expect("an entry").path()).collect();
    all.sort();
    all
}

/// The holder's pid, from the hint of a process that was refused.
fn reported_holder(text: &str) -> Option<u32> {
    text.split("kill -INT ").nth(1)?.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
}

/// One process holds the lock at a time: it waits for libvirt and gives up after 20 s. If the host is so busy that not all fifty
/// have started by then, another may get the lock next. All the others name a process that held it.
#[test]
fn one_of_fifty_processes_gets_the_lock_and_the_others_name_it() {
    let test_host = TestHost::with(&["lab"]);
    race(&test_host, "lab", |_| &["down"]);
}

/// All commands that modify a cluster compete with each other: drills with removals, removals with snapshots.
const VERBS: [&[&str]; 10] = [
    &["down"],
    &["drill", "run", "leader-kill"],
    &["fault", "repair"],
    &["snapshot", "save", "one"],
    &["stop"],
    &["start"],
    &["pause"],
    &["resume"],
    &["node", "remove", "worker-0"],
    &["lab", "start", "nospace"],
];

#[test]
fn one_of_fifty_mixed_commands_gets_the_lock_and_the_others_name_it() {
    let test_host = TestHost::with_a_planned_cluster();
    race(&test_host, "ktcw", |i| VERBS[i % VERBS.len()]);
}

fn race(test_host: &TestHost, cluster: &str, verb: impl Fn(usize) -> &'static [&'static str]) {
    // Everything except the lock file.
    let state_files = || -> Vec<PathBuf> {
        files(&test_host.state().join(cluster)).into_iter().filter(|path| !path.ends_with("lock")).collect()
    };
    let before = state_files();
    let begin = Instant::now();
    let children: Vec<Child> = (0..50).map(|i| test_host.start(verb(i), cluster)).collect();
    let mut holders = Vec::new();
    let mut reported = Vec::new();
    for (i, child) in children.into_iter().enumerate() {
        let pid = child.id();
        let Output { status, stderr, .. } = child.wait_with_output().expect("the process exits");
        let text = String::from_utf8_lossy(&stderr).into_owned();
        match status.code() {
            Some(HOST) => holders.push(pid),
            Some(BUSY) => {
                let holder = reported_holder(&text).unwrap_or_else(|| panic!("the error names no lock holder: {text}"));
                assert!(text.lines().any(|line| !line.contains("kill -INT") && line.contains(&holder.to_string())), "{text}");
                reported.push(holder);
            }
            other => panic!("{:?}: {other:?}: {text}", verb(i)),
        }
    }
    println!(
        "50 processes: {} worked, {} exit {BUSY} and name it, {} ms",
        holders.len(),
        reported.len(),
        begin.elapsed().as_millis()
    );
    assert!(reported.iter().all(|pid| holders.contains(pid)), "reported holders: {reported:?}, actual holders: {holders:?}");
    assert!(
        !holders.is_empty() && holders.len() as u64 <= 1 + begin.elapsed().as_secs() / 20,
        "only one process may hold the lock at a time: {holders:?}"
    );
    assert_eq!(state_files(), before, "the processes must not add or remove files");
}

#[test]
fn killing_the_holder_releases_the_lock() {
    let test_host = TestHost::with(&["lab"]);
    let mut holder = test_host.down("lab");
    eventually("the process has written its pid to the lock file", || test_host.wrote_pid("lab", &holder).then_some(()));
    assert_eq!(test_host.holder("lab"), Some(holder.id()));
    holder.kill().expect("killed");
    holder.wait().expect("the process exits");
    assert_eq!(test_host.holder("lab"), None, "the lock must be released when its holder dies");
}

#[test]
fn different_clusters_do_not_block_each_other_and_a_hanging_libvirt_times_out() {
    let names = ["a", "b", "c", "d", "e", "f", "g", "h"];
    let test_host = TestHost::with(&names);
    let begin = Instant::now();
    let children: Vec<Child> = names.iter().map(|name| test_host.down(name)).collect();
    // Taking a lock to check it would disturb the processes, so first wait until each has written its pid to its lock file.
    let all = || names.iter().zip(&children).all(|(name, child)| test_host.wrote_pid(name, child)).then_some(());
    eventually("all eight processes have written their pid to a lock file", all);
    println!("8 processes locked 8 clusters after {} ms", begin.elapsed().as_millis());
    let mut messages = Vec::new();
    for child in children {
        let Output { status, stderr, .. } = child.wait_with_output().expect("the process exits");
        let text = String::from_utf8_lossy(&stderr);
        assert_eq!(status.code(), Some(HOST), "{text}");
        let error: Vec<&str> = text.lines().skip_while(|line| !line.starts_with("error: ")).collect();
        assert!(!error.is_empty(), "{text}");
        messages.push(error.join("\n").replace(&test_host.dir.path().display().to_string(), "[DIR]"));
    }
    assert!(begin.elapsed() < Duration::from_secs(90), "{} s", begin.elapsed().as_secs());
    messages.dedup();
    insta::assert_snapshot!(messages.join("\n"));
}
