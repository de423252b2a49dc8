//! Tests our SSH client against OpenSSH's sshd, the server that runs on the nodes. Each test starts one on a loopback port, as
//! the current user. Needs `/usr/sbin/sshd` (Debian: openssh-server; it need not be running). Without it, these tests print a
//! notice and pass, except under CI.
#![expect(clippy::disallowed_methods, reason = "tests wait for real processes")]

use ktcw_adapters::ssh::client::{ConnectionTimeouts, SshGuests, SshTarget};
use ktcw_adapters::ssh::clock;
use ktcw_adapters::ssh::{Cmd, Exit, Guest, GuestError, keys, put, run_ok};
use ktcw_model::secret::Secret;
use ktcw_model::spec::NodeName;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

struct Sshd {
    child: Child,
    dir: tempfile::TempDir,
    addr: SocketAddr,
    host_key: String,
    client_key: Secret,
}

impl Drop for Sshd {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn user() -> String {
    let out = Command::new("id").arg("-un").output().expect("id runs");
    String::from_utf8(out.stdout).expect("a name").trim().to_owned()
}

fn write_private(path: &Path, text: &str) {
    std::fs::write(path, text).expect("written");
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600)).expect("mode");
}

impl Sshd {
    /// Returns `None` if sshd is missing, except under CI.
    fn start(extra_config: &str) -> Option<Self> {
        if !Path::new("/usr/sbin/sshd").exists() {
            assert!(std::env::var_os("CI").is_none(), "CI needs /usr/sbin/sshd (package openssh-server)");
            eprintln!("not run: there is no /usr/sbin/sshd (package openssh-server)");
            return None;
        }
        let dir = tempfile::tempdir().expect("dir");
        let (host_private, host_key) = keys::generate("host").expect("created");
        let (client_key, client) = keys::generate("client").expect("created");
        write_private(&dir.path().join("host"), host_private.expose());
        write_private(&dir.path().join("authorized"), &client);
        if user() == "root" {
            // Debian's unit file normally creates this directory.
            std::fs::create_dir_all("/run/sshd").expect("privilege separation directory");
        }
        let at = dir.path().display();
        // SHLVL keeps bash from reading the tester's own .bashrc, which may be slow.
        let config = format!(
            "ListenAddress 127.0.0.1\nHostKey {at}/host\nAuthorizedKeysFile {at}/authorized\nPidFile none\n\
             PermitRootLogin prohibit-password\nStrictModes no\nUsePAM no\nPasswordAuthentication no\n\
             SetEnv SHLVL=9\n{extra_config}"
        );
        write_private(&dir.path().join("config"), &config);
        let (child, addr) = (0..5).find_map(|_| Self::listen(dir.path())).expect("sshd starts");
        Some(Self { child, dir, addr, host_key, client_key })
    }

    /// Starts sshd on a port that was free a moment ago. `None`: it ended, probably because the port was in use.
    ///
    /// A successful connection would prove nothing: a process that another test is starting can still hold our closed listener.
    fn listen(dir: &Path) -> Option<(Child, SocketAddr)> {
        let addr = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("loopback").local_addr().expect("bound");
        let mut child = Command::new("/usr/sbin/sshd")
            .args(["-D", "-e", "-p", &addr.port().to_string(), "-f"])
            .arg(dir.join("config"))
            .stdout(Stdio::null())
            .stderr(std::fs::File::create(dir.join("log")).expect("log"))
            .spawn()
            .expect("sshd starts");
        let log = || std::fs::read_to_string(dir.join("log")).unwrap_or_default();
        let end = Instant::now() + Duration::from_secs(60);
        while Instant::now() < end && child.try_wait().expect("a status").is_none() {
            if log().contains("Server listening on") {
                return Some((child, addr));
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        let _ = child.kill();
        let _ = child.wait();
        eprintln!("sshd did not start: {}", log());
        None
    }

    fn guests(&self, timeouts: ConnectionTimeouts) -> SshGuests {
        let target = SshTarget { node: node(), addr: self.addr, host_key: self.host_key.clone() };
        SshGuests::with_timeouts(vec![target], &user(), &self.client_key, timeouts).expect("keys")
    }

    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).to_str().expect("utf-8").to_owned()
    }
}

fn node() -> NodeName {
    NodeName::worker(0)
}

fn cmd(line: &str) -> Cmd {
    Cmd::new(line, Duration::from_secs(60))
}

/// Starts a command and abandons it once it is running, as a timeout does. It keeps its session until `mark` is deleted.
async fn occupy_a_session(guests: &SshGuests, mark: &str) {
    let name = node();
    let line = format!("touch {mark}; while [ -e {mark} ]; do sleep 1; done");
    let running = async {
        while !Path::new(mark).exists() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let ended = tokio::select! {
        result = guests.run(&name, cmd(&line)) => Some(result),
        () = running => None,
    };
    assert!(ended.is_none(), "{ended:?}");
}

#[tokio::test]
async fn commands_exits_and_large_streams() {
    let Some(sshd) = Sshd::start("") else { return };
    let guests = sshd.guests(ConnectionTimeouts::default());
    let run = async |line: &str| guests.run(&node(), cmd(line)).await.expect("ran");
    let output = run("echo out; echo err >&2; exit 7").await;
    assert_eq!((output.exit, output.stdout_text(), output.stderr_text()), (Exit::Code(7), "out\n".into(), "err\n".into()));
    assert_eq!(run("kill -9 $$").await.exit, Exit::Signal);
    // The child outlives the shell, so its output arrives after the exit status.
    let late = run("(sleep 0.3; echo late) & echo early; exit 3").await;
    assert_eq!((late.exit, late.stdout_text()), (Exit::Code(3), "early\nlate\n".into()));
    let script = Cmd::script("set -e\nread -r x </dev/null || x=\"it's $((40 + 2))\"\necho \"$x\"\n", Duration::from_secs(30));
    assert_eq!(guests.run(&node(), script).await.expect("ran").stdout_text(), "it's 42\n");
    let input: Vec<u8> = (0..20_u32 << 20).map(|i| (i % 249) as u8).collect();
    let echoed = guests.run(&node(), Cmd { stdin: Some(input.clone()), limit: 32 << 20, ..cmd("cat") }).await.expect("ran");
    assert!(echoed.ok() && echoed.stdout == input);
    let flood = guests.run(&node(), Cmd { limit: 1 << 20, ..cmd("head -c 100000000 /dev/zero") }).await.expect("ran");
    assert_eq!((flood.stdout.len(), flood.truncated), (1 << 20, true));
    // None of these commands exits until eight of them are running.
    let name = node();
    let dir = sshd.path("meet");
    run_ok(&guests, &name, cmd(&format!("mkdir {dir}"))).await.expect("created");
    let line = format!(
        "mktemp -q {dir}/XXXXXX; for i in $(seq 200); do [ $(ls {dir} | wc -l) -ge 8 ] && exit 0; sleep 0.1; done; exit 1"
    );
    let all = futures::future::join_all((0..8).map(|_| guests.run(&name, cmd(&line)))).await;
    assert!(all.iter().all(|output| output.as_ref().is_ok_and(|output| output.ok())), "{all:?}");
}

#[tokio::test]
async fn an_uploaded_file_is_intact() {
    let Some(sshd) = Sshd::start("") else { return };
    let guests = sshd.guests(ConnectionTimeouts::default());
    let path = sshd.path("it's here");
    let content: Vec<u8> = (0..3_000_000_u32).map(|i| (i % 241) as u8).collect();
    for bytes in [&content[..], b"short"] {
        put(&guests, &node(), &path, bytes, 0o640, Duration::from_secs(30)).await.expect("put");
        assert!(std::fs::read(&path).expect("it exists") == bytes);
        assert_eq!(std::fs::metadata(&path).expect("it exists").permissions().mode() & 0o7777, 0o640);
    }
    let deeper = sshd.path("a new/directory/file");
    put(&guests, &node(), &deeper, b"x", 0o600, Duration::from_secs(30)).await.expect("put");
    assert_eq!(std::fs::read(&deeper).expect("it exists"), b"x");
    let error =
        put(&guests, &node(), "/proc/nowhere/at/all", b"x", 0o600, Duration::from_secs(30)).await.expect_err("no directory");
    assert!(matches!(error, GuestError::Failed { .. }), "{error}");
}

#[tokio::test]
async fn a_timed_out_command_is_killed_in_the_guest() {
    let Some(sshd) = Sshd::start("") else { return };
    let guests = sshd.guests(ConnectionTimeouts::default());
    let owner = sshd.path("mark");
    let line = format!("echo $$ > {owner}; exec sleep 300");
    // Log in first, so that the login does not count towards the timeout.
    run_ok(&guests, &node(), cmd("true")).await.expect("ran");
    let mut pid = String::new();
    // On a busy host the command may time out before it has written its pid. It then gets more time.
    for seconds in [2, 10, 60] {
        let error = guests.run(&node(), Cmd::new(line.clone(), Duration::from_secs(seconds))).await.expect_err("a timeout");
        assert!(matches!(error, GuestError::Deadline { .. }), "{error}");
        pid = std::fs::read_to_string(&owner).unwrap_or_default();
        if !pid.is_empty() {
            break;
        }
    }
    assert!(!pid.is_empty(), "the command never started");
    let wait_for_exit = format!("for i in $(seq 100); do kill -0 {} 2>/dev/null || exit 0; sleep 0.1; done; exit 1", pid.trim());
    run_ok(&guests, &node(), cmd(&wait_for_exit)).await.expect("its process has ended");
}

/// sshd counts a session until its process exits, even if we closed the channel.
#[tokio::test]
async fn stuck_sessions_do_not_block_new_commands() {
    let Some(sshd) = Sshd::start("MaxSessions 2\n") else { return };
    let guests = sshd.guests(ConnectionTimeouts::default());
    for mark in ["first", "second", "third"] {
        occupy_a_session(&guests, &sshd.path(mark)).await;
    }
    assert!(guests.run(&node(), cmd("true")).await.expect("ran").ok());
}

/// A shell also opens when all sessions are in use, and it reports a valid time.
#[tokio::test]
async fn a_shell_opens_and_reports_the_time_when_sessions_are_exhausted() {
    let Some(sshd) = Sshd::start("MaxSessions 1\n") else { return };
    let guests = sshd.guests(ConnectionTimeouts::default());
    occupy_a_session(&guests, &sshd.path("mark")).await;
    let mut shell = guests.shell(&node(), Duration::from_secs(30)).await.expect("a shell");
    let seen = clock::read_from_shell(&mut shell, &jiff::Timestamp::now).await.expect("a time").expect("a time");
    assert!(seen.ahead_s.abs() <= seen.uncertain_s + clock::tolerance_s(), "{seen:?}");
}

#[tokio::test]
async fn a_stopped_server_is_noticed_and_a_new_one_is_used() {
    let Some(mut sshd) = Sshd::start("") else { return };
    // Longer than a busy host takes to start a shell: only the stopped server may count as unresponsive.
    let timeouts = ConnectionTimeouts { keepalive: Duration::from_secs(2), keepalive_max: 4, ..ConnectionTimeouts::default() };
    let guests = sshd.guests(timeouts);
    let parent = run_ok(&guests, &node(), cmd("ps -o ppid= -p $PPID")).await.expect("ran").stdout_text();
    let owner = sshd.path("ran");
    let name = node();
    let line = format!("echo x >> {owner}; sleep 20");
    let signal = |signal: &str| Command::new("kill").args([signal, parent.trim()]).status().expect("kill runs");
    let stop = async {
        while !Path::new(&owner).exists() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        assert!(signal("-STOP").success());
    };
    let (result, ()) = tokio::join!(guests.run(&name, cmd(&line)), stop);
    assert!(signal("-CONT").success());
    assert!(matches!(result, Err(GuestError::Lost { .. })), "{result:?}");
    assert!(guests.run(&node(), cmd("true")).await.expect("ran").ok());
    assert_eq!(std::fs::read_to_string(&owner).expect("it exists"), "x\n", "the command must not be retried");

    sshd.child.kill().expect("killed");
    sshd.child.wait().expect("gone");
    guests.forget(&node()).await;
    let error = guests.run(&node(), cmd("true")).await.expect_err("the server is gone");
    assert!(matches!(error, GuestError::Connect { .. }), "{error}");
}

#[tokio::test]
async fn a_wrong_host_key_is_rejected() {
    let Some(sshd) = Sshd::start("") else { return };
    let (_, other) = keys::generate("other").expect("created");
    let target = SshTarget { node: node(), addr: sshd.addr, host_key: other };
    let guests = SshGuests::new(vec![target], &user(), &sshd.client_key).expect("keys");
    let error = guests.run(&node(), cmd("true")).await.expect_err("refused");
    assert!(matches!(error, GuestError::HostKey { .. }), "{error}");
}

#[tokio::test]
async fn streams_and_tunnels() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let Some(sshd) = Sshd::start("") else { return };
    let guests = sshd.guests(ConnectionTimeouts::default());
    let mut out = Vec::new();
    let line = "read -r x; echo \"$x\"; echo no >&2; exit 4";
    let mut err = Vec::new();
    let exit = guests.exec_stream(&node(), line, &b"typed\n"[..], &mut out, &mut err).await.expect("ran");
    assert_eq!((exit, &out[..], &err[..]), (Exit::Code(4), &b"typed\n"[..], &b"no\n"[..]));
    // A command that follows a log ends when its reader goes away.
    let (name, (reader, writer)) = (node(), tokio::io::duplex(64));
    let follow = guests.exec_stream(&name, "while echo line; do sleep 0.05; done", tokio::io::empty(), writer, tokio::io::sink());
    let read = async move {
        let mut reader = reader;
        let mut buffer = [0; 12];
        reader.read_exact(&mut buffer).await.expect("lines");
    };
    let (end, ()) = tokio::join!(follow, read);
    assert!(matches!(end, Err(GuestError::OutputClosed { .. })), "{end:?}");

    // Read the SSH server's banner through a tunnel to the server itself.
    let mut tunnel = guests.direct_tcpip(&node(), "127.0.0.1", sshd.addr.port()).await.expect("open");
    let mut banner = [0; 8];
    tunnel.read_exact(&mut banner).await.expect("the banner");
    assert_eq!(&banner, b"SSH-2.0-");
    tunnel.write_all(b"SSH-2.0-nobody\r\n").await.expect("sent");
    tunnel.shutdown().await.expect("shut down");
    let mut rest = Vec::new();
    tokio::time::timeout(Duration::from_secs(30), tunnel.read_to_end(&mut rest))
        .await
        .expect("the server closes the connection")
        .expect("no read error");
    let error = guests.direct_tcpip(&node(), "127.0.0.1", 1).await.expect_err("the port is closed");
    assert!(matches!(error, GuestError::Connect { .. }), "{error}");
}
