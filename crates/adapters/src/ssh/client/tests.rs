//! Tests the SSH client against a local server whose behaviour is selected by the command line (see `server`).

mod many;
mod server;

use super::node_connection::CHANNELS;
use super::*;
use crate::ssh::{Exit, run_ok};
use server::Server;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::Ordering;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

/// Nothing listens here. A port that a test has freed would not do: the kernel may give it to another test.
const CLOSED: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 1);

async fn wait_for(what: &str, deadline: Duration, holds: impl Fn() -> bool) {
    let probe = || async { holds().then_some(()).ok_or("not yet") };
    ktcw_model::wait::until(what, deadline, Duration::from_millis(5), |_| (), probe).await.expect("in time");
}

fn node() -> NodeName {
    NodeName::controller(0)
}

impl Server {
    /// Our client, connected to this server as `node`.
    fn guests(&self) -> SshGuests {
        let target = SshTarget { node: node(), addr: self.addr, host_key: self.host_key.clone() };
        SshGuests::with_timeouts(vec![target], "root", &self.client_key, ConnectionTimeouts::default()).expect("keys")
    }
}

fn guests_at_a_closed_port() -> SshGuests {
    let (client_key, host_key) = keys::generate("any").expect("made");
    SshGuests::new(vec![SshTarget { node: node(), addr: CLOSED, host_key }], "root", &client_key).expect("keys")
}

fn cmd(line: &str) -> Cmd {
    Cmd::new(line, Duration::from_secs(60))
}

fn resident_kib() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").expect("proc");
    let line = status.lines().find(|line| line.starts_with("VmRSS:")).expect("resident");
    line.split_whitespace().nth(1).and_then(|kib| kib.parse().ok()).expect("number")
}

#[tokio::test]
async fn a_different_host_key_is_rejected_with_both_fingerprints() {
    let server = Server::start().await;
    let (_, other) = keys::generate("other").expect("made");
    let target = SshTarget { node: node(), addr: server.addr, host_key: other.clone() };
    let guests = SshGuests::with_timeouts(vec![target], "root", &server.client_key, ConnectionTimeouts::default()).expect("keys");
    let error = guests.run(&node(), cmd("echo hi")).await.expect_err("refused");
    let GuestError::HostKey { seen, pinned, .. } = &error else { panic!("{error}") };
    assert_eq!(*seen, keys::fingerprint(&server.host_key).expect("readable"));
    assert_eq!(*pinned, keys::fingerprint(&other).expect("readable"));
    assert!(server.commands().is_empty());
}

#[tokio::test]
async fn a_rejected_client_key_is_named_by_its_fingerprint() {
    let server = Server::start().await;
    let (other, public) = keys::generate("other").expect("made");
    let target = SshTarget { node: node(), addr: server.addr, host_key: server.host_key.clone() };
    let guests = SshGuests::with_timeouts(vec![target], "root", &other, ConnectionTimeouts::default()).expect("keys");
    let error = guests.run(&node(), cmd("echo hi")).await.expect_err("refused");
    assert!(error.to_string().contains(&keys::fingerprint(&public).expect("readable")), "{error}");
}

#[tokio::test]
async fn output_exit_code_and_signal_are_returned() {
    let server = Server::start().await;
    let guests = server.guests();
    let run = async |line: &str| guests.run(&node(), cmd(line)).await.expect("ran");
    let fail = run("fail").await;
    assert_eq!((fail.exit, fail.stdout_text().as_str()), (Exit::Code(7), "some"));
    assert_eq!(fail.stderr_text(), "first line\nno such thing\n");
    assert_eq!(run("killed").await.exit, Exit::Signal);
    let late = run("late").await;
    assert_eq!((late.exit, late.stdout_text(), late.stderr_text()), (Exit::Code(5), "early late".into(), "after eof".into()));
    let half = run("half").await;
    assert_eq!((half.exit, half.stdout_text().as_str()), (Exit::Lost, "half of i"));
    let error = run_ok(&guests, &node(), cmd("fail")).await.expect_err("7 is not 0");
    let GuestError::Failed { command, exit, stderr, .. } = &error else { panic!("{error}") };
    assert_eq!((command.as_str(), *exit, stderr.as_str()), ("fail", Exit::Code(7), "first line / no such thing"));
    assert_eq!(server.seen.connections.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn a_command_refused_by_the_server_is_an_error() {
    let server = Server::start().await;
    let error = server.guests().run(&node(), cmd("refuse")).await.expect_err("refused");
    assert!(matches!(error, GuestError::Lost { .. }), "{error}");
    insta::assert_snapshot!(error.to_string());
    assert_eq!(server.commands().len(), 1);
}

/// Runs in a process of its own, so that the memory of other tests is not measured.
#[test]
fn excessive_output_is_truncated_without_buffering_it() {
    ktcw_state::crash::passes("ssh::client::tests::child_receives_excessive_output", &[]);
}

#[tokio::test]
#[ignore = "only as a child of the test above"]
async fn child_receives_excessive_output() {
    let server = Server::start().await;
    let guests = server.guests();
    guests.run(&node(), cmd("echo warm up")).await.expect("ran");
    let before = resident_kib();
    let flood = Cmd { limit: 1 << 20, ..Cmd::new("flood 100", Duration::from_secs(60)) };
    let output = guests.run(&node(), flood).await.expect("ran");
    let grown = resident_kib().saturating_sub(before);
    assert_eq!((output.stdout.len(), output.truncated, output.exit), (1 << 20, true, Exit::Lost));
    assert!(grown < 48 << 10, "{grown} KiB more for 1 MiB of output");
    // With less output, the command runs to its end.
    let output = guests.run(&node(), Cmd { limit: 1000, ..cmd("flood 20") }).await.expect("ran");
    assert_eq!((output.stdout.len(), output.truncated, output.exit), (1000, true, Exit::Code(0)));
    let output = guests.run(&node(), cmd("flood 4")).await.expect("ran");
    assert_eq!((output.stdout.len(), output.truncated, output.exit), (4 << 20, false, Exit::Code(0)));
}

#[tokio::test]
async fn standard_input_can_be_larger_than_the_ssh_window() {
    let server = Server::start().await;
    let typed: Vec<u8> = (0..6_000_000_u32).map(|i| (i % 251) as u8).collect();
    let output = server.guests().run(&node(), Cmd { stdin: Some(typed.clone()), limit: 8 << 20, ..cmd("cat") }).await;
    assert!(output.expect("ran").stdout == typed);
    // A command that does not read its input does not block the client.
    let output = server.guests().run(&node(), Cmd { stdin: Some(typed), ..cmd("echo no thanks") }).await;
    assert_eq!(output.expect("ran").stdout_text(), "no thanks");
}

#[tokio::test]
async fn a_command_is_not_sent_again_after_the_connection_was_lost() {
    let server = Server::start().await;
    let guests = server.guests();
    let error = guests.run(&node(), cmd("drop")).await.expect_err("lost");
    let GuestError::Lost { reason, .. } = &error else { panic!("{error}") };
    assert!(reason.contains("going down"), "{reason}");
    assert_eq!(server.commands(), ["drop"]);
    let task = async { guests.run(&node(), cmd("hang")).await };
    let reset = async {
        wait_for("the command to start", Duration::from_secs(60), || server.commands().len() >= 2).await;
        server.reset();
    };
    let (result, ()) = tokio::join!(task, reset);
    assert!(matches!(result, Err(GuestError::Lost { .. })), "{result:?}");
    assert_eq!(server.commands(), ["drop", "hang"]);
}

#[tokio::test]
async fn a_connection_lost_between_commands_is_reopened() {
    let server = Server::start().await;
    let guests = server.guests();
    for round in 1..=4 {
        let output = guests.run(&node(), cmd("echo again")).await.expect("ran");
        assert_eq!((output.stdout_text().as_str(), server.seen.connections.load(Ordering::SeqCst)), ("again", round));
        server.reset();
        if round == 2 {
            // Make sure that the client notices the loss before the next command. In the other rounds it may not have.
            let link = guests.connections[&node()].current.lock().await.link.clone().expect("connected");
            wait_for("the client to notice the loss", Duration::from_secs(60), || link.is_closed()).await;
        }
    }
    guests.run(&node(), cmd("echo last")).await.expect("ran");
    guests.forget(&node()).await;
    guests.run(&node(), cmd("echo new")).await.expect("ran");
    assert_eq!(server.seen.connections.load(Ordering::SeqCst), 6);
    assert_eq!(server.commands().len(), 6);
}

#[tokio::test]
async fn a_hanging_command_times_out_and_frees_its_channel() {
    let server = Server::start().await;
    let guests = server.guests();
    assert!(guests.run(&node(), cmd("echo connect")).await.expect("ran").ok());
    // The clock jumps to the deadline once the command is running. The connection survives a silence of this length.
    let name = node();
    let deadline = Duration::from_secs(20);
    let expire = async {
        wait_for("the command to start", deadline, || server.commands().len() >= 2).await;
        tokio::time::pause();
        tokio::time::advance(deadline).await;
        tokio::time::resume();
    };
    let (result, ()) = tokio::join!(guests.run(&name, Cmd::new("hang", deadline)), expire);
    let error = result.expect_err("a timeout");
    assert!(matches!(&error, GuestError::Deadline { after, .. } if *after == deadline), "{error}");
    wait_for("the channel to close", Duration::from_secs(30), || server.seen.closed.load(Ordering::SeqCst) == 1).await;
    // More commands than there are channels, so that they only succeed if each one frees its channel.
    let many = (0..CHANNELS * 2).map(|_| guests.run(&name, Cmd::new("hang", Duration::from_millis(200))));
    assert!(futures::future::join_all(many).await.iter().all(|r| matches!(r, Err(GuestError::Deadline { .. }))));
    assert!(guests.run(&node(), cmd("echo free")).await.expect("ran").ok());
    assert_eq!(server.seen.connections.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn concurrent_commands_share_one_connection() {
    let server = Server::start().await;
    let guests = server.guests();
    guests.run(&node(), cmd("echo connect")).await.expect("ran");
    // "meet" ends only when all 16 commands are running.
    let name = node();
    let outputs = futures::future::join_all((0..CHANNELS).map(|_| guests.run(&name, cmd("meet 16")))).await;
    assert!(outputs.iter().all(|output| output.as_ref().is_ok_and(Output::ok)));
    assert_eq!(server.seen.connections.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn all_waiting_commands_time_out_if_the_ssh_server_does_not_respond() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback");
    let (client_key, host_key) = keys::generate("any").expect("made");
    let target = SshTarget { node: node(), addr: listener.local_addr().expect("bound"), host_key };
    let timeouts = ConnectionTimeouts { connect: Duration::from_secs(1), ..ConnectionTimeouts::default() };
    let guests = SshGuests::with_timeouts(vec![target], "root", &client_key, timeouts).expect("keys");
    let name = node();
    let accept = async {
        let (mut socket, _) = listener.accept().await.expect("accepted");
        let mut all = Vec::new();
        let read = tokio::time::timeout(Duration::from_secs(30), socket.read_to_end(&mut all)).await;
        read.expect("the client disconnects").expect("no error");
        all
    };
    let runs = futures::future::join_all((0..8).map(|_| guests.run(&name, cmd("echo hi"))));
    let (banner, results) = tokio::join!(accept, runs);
    assert!(banner.starts_with(b"SSH-2.0-"));
    let mut reasons = std::collections::BTreeSet::new();
    for result in results {
        let error = result.expect_err("a timeout");
        let GuestError::Connect { reason, .. } = &error else { panic!("{error}") };
        reasons.insert(reason.clone());
    }
    // The commands share one connection attempt, so no other connection is waiting to be accepted.
    let another = listener.into_std().expect("a listener").accept();
    assert_eq!(another.expect_err("only one attempt").kind(), std::io::ErrorKind::WouldBlock);
    insta::assert_snapshot!(Vec::from_iter(reasons).join("\n"));
}

#[tokio::test]
async fn a_refused_connection_is_reported_as_such() {
    let guests = guests_at_a_closed_port();
    let error = guests.run(&node(), cmd("true")).await.expect_err("refused");
    assert!(matches!(&error, GuestError::Connect { reason, .. } if reason.contains("refused")), "{error}");
}

#[tokio::test]
async fn an_unknown_node_is_unreachable() {
    let guests = guests_at_a_closed_port();
    let error = guests.run(&NodeName::worker(9), cmd("true")).await.expect_err("unknown");
    assert!(matches!(error, GuestError::Connect { .. }), "{error}");
    insta::assert_snapshot!(error.to_string());
}

#[test]
fn an_invalid_host_key_is_reported_with_its_node() {
    let (client_key, _) = keys::generate("any").expect("made");
    let broken = vec![SshTarget { node: node(), addr: CLOSED, host_key: "ssh-ed25519 AAAA".to_owned() }];
    let error = SshGuests::new(broken, "root", &client_key).err().expect("unreadable");
    assert!(matches!(&error, KeyError::Unreadable { key, .. } if key.contains("controller-0")), "{error}");
}

#[tokio::test]
async fn streams_work_in_both_directions() {
    let server = Server::start().await;
    let guests = server.guests();
    let mut out = Vec::new();
    let mut err = Vec::new();
    let exit = guests.exec_stream(&node(), "fail", tokio::io::empty(), &mut out, &mut err).await.expect("ran");
    assert_eq!((exit, out.as_slice(), err.as_slice()), (Exit::Code(7), &b"some"[..], &b"first line\nno such thing\n"[..]));
    let mut out = Vec::new();
    let exit = guests.exec_stream(&node(), "cat", &b"typed"[..], &mut out, tokio::io::sink()).await.expect("ran");
    assert_eq!((exit, out.as_slice()), (Exit::Code(0), &b"typed"[..]));
}

#[tokio::test]
async fn a_slow_reader_of_a_stream_does_not_block_other_commands() {
    let server = Server::start().await;
    let guests = server.guests();
    let (reader, writer) = tokio::io::duplex(1 << 10);
    let name = node();
    let stalled = guests.exec_stream(&name, "flood 50", tokio::io::empty(), writer, tokio::io::sink());
    let others = async {
        while !server.commands().iter().any(|line| line == "flood 50") {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
        guests.run(&node(), cmd("echo not blocked")).await
    };
    tokio::select! {
        end = stalled => panic!("the stream ended although nothing read it: {end:?}"),
        output = others => assert!(output.expect("ran").ok()),
    }
    drop(reader);
}

#[tokio::test]
async fn a_stream_ends_when_its_reader_has_gone() {
    let server = Server::start().await;
    let guests = server.guests();
    let (reader, writer) = tokio::io::duplex(1 << 10);
    drop(reader);
    let error = guests.exec_stream(&node(), "flood 50", tokio::io::empty(), writer, tokio::io::sink()).await;
    assert!(matches!(error, Err(GuestError::OutputClosed { .. })), "{error:?}");
}

#[tokio::test]
async fn a_tunnel_delivers_its_data_after_it_was_half_closed_or_dropped() {
    let server = Server::start().await;
    let guests = server.guests();
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback");
    let port = listener.local_addr().expect("bound").port();
    // Reads to the end before it answers, so the half-close has to be forwarded.
    let echo = tokio::spawn(async move {
        let (mut socket, _) = listener.accept().await.expect("accepted");
        let mut all = Vec::new();
        socket.read_to_end(&mut all).await.expect("read");
        socket.write_all(&all).await.expect("written");
        drop(socket);
        // The client drops the second tunnel; its data must still arrive.
        let (mut socket, _) = listener.accept().await.expect("accepted");
        let mut all = Vec::new();
        socket.read_to_end(&mut all).await.expect("read");
        all
    });
    let sent: Vec<u8> = (0..3_000_000_u32).map(|i| (i % 253) as u8).collect();
    let mut tunnel = guests.direct_tcpip(&node(), "127.0.0.1", port).await.expect("open");
    tunnel.write_all(&sent).await.expect("sent");
    tunnel.shutdown().await.expect("half-closed");
    let mut back = Vec::new();
    tunnel.read_to_end(&mut back).await.expect("answered");
    assert!(back == sent);
    let mut tunnel = guests.direct_tcpip(&node(), "127.0.0.1", port).await.expect("open");
    tunnel.write_all(b"last words").await.expect("sent");
    drop(tunnel);
    let received = tokio::time::timeout(Duration::from_secs(30), echo).await.expect("closed").expect("no panic");
    assert_eq!(received, b"last words");
}

#[tokio::test]
async fn a_tunnel_reports_a_refused_connection() {
    let server = Server::start().await;
    let guests = server.guests();
    let error = guests.direct_tcpip(&node(), "127.0.0.1", CLOSED.port()).await.expect_err("the port is closed");
    let GuestError::Connect { addr, .. } = &error else { panic!("{error}") };
    assert!(addr.contains(&CLOSED.to_string()) && addr.contains("controller-0"), "{error}");
}

/// `verify` opens a dozen tunnels at once; a separate login for each would be expensive for the node.
#[tokio::test]
async fn guest_tunnels_share_the_command_connection_and_report_the_unreachable_address() {
    let server = Server::start().await;
    let guests = server.guests();
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback");
    let to = listener.local_addr().expect("bound");
    let greet = tokio::spawn(async move {
        for _ in 0..3 {
            let (mut socket, _) = listener.accept().await.expect("accepted");
            socket.write_all(b"hello").await.expect("written");
        }
    });
    let within = Duration::from_secs(30);
    assert!(guests.run(&node(), cmd("echo first")).await.expect("ran").ok());
    for _ in 0..3 {
        let mut tunnel = guests.tunnel(&node(), to, within).await.expect("open");
        let mut greeting = String::new();
        tunnel.read_to_string(&mut greeting).await.expect("read");
        assert_eq!(greeting, "hello");
    }
    greet.await.expect("no panic");
    let error = guests.tunnel(&node(), CLOSED, within).await.expect_err("the port is closed");
    assert!(matches!(&error, GuestError::TunnelFailed { to: address, .. } if *address == CLOSED.to_string()), "{error}");
    assert!(guests.run(&node(), cmd("echo last")).await.expect("ran").ok());
    assert_eq!(server.seen.connections.load(Ordering::SeqCst), 1);
    // After the SSH connection was lost, the client reconnects and still reports the tunnel's destination as unreachable.
    server.reset();
    let error = guests.tunnel(&node(), CLOSED, within).await.expect_err("the port is closed");
    assert!(matches!(&error, GuestError::TunnelFailed { .. }), "{error}");
}

/// Forwards connections to the server. After a notification it keeps them open but forwards nothing, like a paused VM.
async fn relay(to: SocketAddr) -> (SocketAddr, Arc<tokio::sync::Notify>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback");
    let addr = listener.local_addr().expect("bound");
    let freeze = Arc::new(tokio::sync::Notify::new());
    let frozen = Arc::clone(&freeze);
    tokio::spawn(async move {
        let mut kept = Vec::new();
        while let Ok((mut near, _)) = listener.accept().await {
            let mut far = tokio::net::TcpStream::connect(to).await.expect("server");
            tokio::select! {
                _ = tokio::io::copy_bidirectional(&mut near, &mut far) => {}
                () = frozen.notified() => kept.push((near, far)),
            }
        }
    });
    (addr, freeze)
}

#[tokio::test]
async fn keepalives_detect_an_unresponsive_node_and_the_client_reconnects() {
    let server = Server::start().await;
    let (addr, freeze) = relay(server.addr).await;
    let target = SshTarget { node: node(), addr, host_key: server.host_key.clone() };
    let timeouts = ConnectionTimeouts { keepalive: Duration::from_secs(1), keepalive_max: 2, ..ConnectionTimeouts::default() };
    let guests = SshGuests::with_timeouts(vec![target], "root", &server.client_key, timeouts).expect("keys");
    // An idle connection that answers keepalives stays open.
    assert!(guests.run(&node(), cmd("sleep 1500")).await.expect("ran").ok());
    let stall = async {
        while server.commands().len() < 2 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        freeze.notify_one();
    };
    let name = node();
    let (result, ()) = tokio::join!(guests.run(&name, cmd("hang")), stall);
    let error = result.expect_err("unresponsive");
    assert!(matches!(&error, GuestError::Lost { reason, .. } if reason.contains("eepalive")), "{error}");
    assert!(guests.run(&node(), cmd("echo back")).await.expect("ran").ok());
    assert_eq!(server.commands(), ["sleep 1500", "hang", "echo back"]);
}

#[tokio::test]
async fn a_spliced_tunnel_carries_both_directions_and_a_half_close() {
    let server = Server::start().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback");
    let address = listener.local_addr().expect("bound");
    let accept = async || listener.accept().await.expect("accepted").0;
    let tunnel = server.guests().direct_tcpip(&node(), "127.0.0.1", address.port()).await.expect("open");
    let mut remote = accept().await;
    let mut local = tokio::net::TcpStream::connect(address).await.expect("connected");
    tokio::spawn(tunnel.splice(accept().await));
    for _ in 0..2 {
        let sent = vec![7; 1 << 20];
        let mut received = Vec::new();
        let sending = async { local.write_all(&sent).await.and(local.shutdown().await) };
        tokio::try_join!(sending, remote.read_to_end(&mut received)).expect("copied");
        assert!(received == sent);
        std::mem::swap(&mut local, &mut remote);
    }
}
