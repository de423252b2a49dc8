//! Carries the traffic of a sandbox. The kernel's own TCP stack plays the server; we only decide about the first packet.
//!
//! Every address is local in a sandbox. Its rules (`sandbox.sh`) drop each SYN and each datagram, after a packet socket has given us a copy.
//! For a SYN, we connect to the real destination, and then send the SYN again with a mark that leads it to our listener or to a closed port.
//! So `connect` succeeds only after the pod has accepted, and the data flows through an ordinary socket.

use super::host::{MAX_DATAGRAM, Transport};
use super::router::Router;
use etherparse::{IpHeaders, NetSlice, PacketBuilder, PacketBuilderStep, SlicedPacket, TcpHeader, TransportSlice};
use ktcw_model::host_time;
use ktcw_model::mutex::lock;
use nix::libc;
use socket2::{Domain, SockFilter, SockRef, Socket, Type};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

/// The sandbox's own addresses, which no network uses: the dummy address of RFC 7600, and one of the discard prefix of RFC 6666.
const OWN_ADDRESSES: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(192, 0, 0, 8)), IpAddr::V6(Ipv6Addr::new(0x100, 0, 0, 0, 0, 0, 0, 1))];
/// A program that has not completed its handshake after this much real time has given up.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// A UDP flow is forgotten after this much real time without an answer.
const UDP_IDLE: Duration = Duration::from_secs(30);

/// What the rules do with a packet. The first two are also the ports to which they lead.
#[derive(Clone, Copy)]
enum Mark {
    Accepted = 1,
    Refused = 2,
    Held = 3,
    /// It goes to its own destination, inside the sandbox.
    Delivered = 4,
}

/// The environment variables that `sandbox.sh` needs for its rules.
pub(crate) fn rule_variables() -> impl Iterator<Item = (&'static str, String)> {
    let marks = [("ACCEPTED", Mark::Accepted), ("REFUSED", Mark::Refused), ("HELD", Mark::Held)];
    let addresses = ["ADDRESS_V4", "ADDRESS_V6"].into_iter().zip(OWN_ADDRESSES.map(|ip| ip.to_string()));
    addresses.chain(marks.map(|(name, mark)| (name, (mark as u16).to_string())))
}

/// The sockets inside a sandbox for one version of IP.
pub(crate) struct Sockets {
    /// Receives the held packets.
    pub capture: OwnedFd,
    /// Sends whole IP packets.
    pub inject: OwnedFd,
    /// Accepts the connections whose SYN we have let through.
    pub listener: OwnedFd,
}

impl Sockets {
    /// Opens the sockets in the calling process's network namespace.
    pub(crate) fn open(family: Domain) -> io::Result<Sockets> {
        let listener = Socket::new(family, Type::STREAM.nonblocking(), None)?;
        let (any, ethernet_type): (IpAddr, _) = if family == Domain::IPV4 {
            (Ipv4Addr::UNSPECIFIED.into(), libc::ETH_P_IP)
        } else {
            listener.set_only_v6(true)?;
            (Ipv6Addr::UNSPECIFIED.into(), libc::ETH_P_IPV6)
        };
        listener.bind(&SocketAddr::new(any, Mark::Accepted as u16).into())?;
        listener.listen(libc::SOMAXCONN)?;

        let capture = capture_socket(ethernet_type as u16)?;
        let inject = Socket::new(family, Type::RAW.nonblocking(), Some(libc::IPPROTO_RAW.into()))?;
        Ok(Sockets { capture: capture.into(), inject: inject.into(), listener: listener.into() })
    }
}

/// Opens a packet socket that gets a copy of each held packet of one protocol, such as IPv4.
fn capture_socket(ethernet_type: u16) -> io::Result<Socket> {
    let capture = Socket::new(Domain::PACKET, Type::DGRAM.nonblocking(), Some(i32::from(ethernet_type.to_be()).into()))?;
    // Classic BPF for "keep the whole packet if it is held, and otherwise nothing".
    capture.attach_filter(&[
        SockFilter::new((libc::BPF_LD | libc::BPF_ABS) as u16, 0, 0, (libc::SKF_AD_OFF + libc::SKF_AD_MARK).cast_unsigned()),
        SockFilter::new((libc::BPF_JMP | libc::BPF_JEQ) as u16, 0, 1, Mark::Held as u32),
        SockFilter::new(libc::BPF_RET as u16, 0, 0, u32::MAX),
        SockFilter::new(libc::BPF_RET as u16, 0, 0, 0),
    ])?;
    // After a failover, all clients connect at once.
    capture.set_recv_buffer_size(4 << 20)?;
    Ok(capture)
}

/// The two ends of a connection, or of an exchange of datagrams.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Flow {
    from: SocketAddr,
    to: SocketAddr,
}

impl Flow {
    fn reversed(self) -> Flow {
        Flow { from: self.to, to: self.from }
    }

    /// Begins a packet of this flow. Packets are built again because those on a loopback device have no valid checksum.
    fn packet(self) -> Option<PacketBuilderStep<IpHeaders>> {
        const HOPS: u8 = 64;
        match (self.from.ip(), self.to.ip()) {
            (IpAddr::V4(from), IpAddr::V4(to)) => Some(PacketBuilder::ipv4(from.octets(), to.octets(), HOPS)),
            (IpAddr::V6(from), IpAddr::V6(to)) => Some(PacketBuilder::ipv6(from.octets(), to.octets(), HOPS)),
            _ => None,
        }
    }
}

/// Serves one version of IP in one sandbox. Methods that return `None` have lost a packet or a connection, as any network may.
pub(crate) struct Relay {
    router: Arc<Router>,
    /// The ID of a process in the sandbox.
    process: u32,
    capture: UdpSocket,
    inject: Mutex<Socket>,
    listener: TcpListener,
    /// The open connections with their first sequence numbers. A program repeats its SYN while it waits.
    connections: Mutex<BTreeSet<(Flow, u32)>>,
    /// The connections whose SYN is on its way to the listener.
    handshakes: Mutex<Vec<(Flow, oneshot::Sender<TcpStream>)>>,
    udp_flows: Mutex<BTreeMap<Flow, Arc<UdpSocket>>>,
}

impl Relay {
    pub(crate) fn new(sockets: Sockets, process: u32, router: Arc<Router>) -> io::Result<Arc<Relay>> {
        Ok(Arc::new(Relay {
            router,
            process,
            capture: UdpSocket::from_std(sockets.capture.into())?,
            inject: Mutex::new(sockets.inject.into()),
            listener: TcpListener::from_std(sockets.listener.into())?,
            connections: Mutex::default(),
            handshakes: Mutex::default(),
            udp_flows: Mutex::default(),
        }))
    }

    /// Handles held packets and accepted connections. It never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut tasks = JoinSet::new();
        let mut packet = vec![0; MAX_DATAGRAM];
        loop {
            tokio::select! {
                length = self.capture.recv(&mut packet) => length.ok().and_then(|length| self.dispatch(&packet[..length], &mut tasks)),
                accepted = self.listener.accept() => accepted.ok().and_then(|(stream, from)| self.hand_over(stream, from)),
            };
            while tasks.try_join_next().is_some() {}
        }
    }

    /// Handles a held packet, which is a SYN or a datagram.
    fn dispatch(self: &Arc<Self>, packet: &[u8], tasks: &mut JoinSet<Option<()>>) -> Option<()> {
        let SlicedPacket { net, transport, .. } = SlicedPacket::from_ip(packet).ok()?;
        let (from, to): (IpAddr, IpAddr) = match net? {
            NetSlice::Ipv4(ip) => (ip.header().source_addr().into(), ip.header().destination_addr().into()),
            NetSlice::Ipv6(ip) => (ip.header().source_addr().into(), ip.header().destination_addr().into()),
            NetSlice::Arp(_) => return None,
        };
        let flow = |from_port, to_port| Flow { from: SocketAddr::new(from, from_port), to: SocketAddr::new(to, to_port) };
        match transport? {
            TransportSlice::Tcp(syn) => self.forward_syn(flow(syn.source_port(), syn.destination_port()), syn.to_header(), tasks),
            TransportSlice::Udp(udp) => {
                self.forward_datagram(flow(udp.source_port(), udp.destination_port()), udp.payload(), tasks)
            }
            _ => None,
        }
    }

    /// Starts a task for a new connection. A SYN that a waiting program repeats starts no second one.
    fn forward_syn(self: &Arc<Self>, flow: Flow, syn: TcpHeader, tasks: &mut JoinSet<Option<()>>) -> Option<()> {
        if self.is_served_inside(Transport::Tcp, flow.to) {
            return self.send_syn(flow, &syn, Mark::Delivered);
        }
        if lock(&self.connections).insert((flow, syn.sequence_number)) {
            let relay = self.clone();
            tasks.spawn(async move {
                relay.forward_connection(flow, &syn).await;
                lock(&relay.connections).take(&(flow, syn.sequence_number)).map(drop)
            });
        }
        Some(())
    }

    /// Whether a program in the sandbox, such as `kubectl port-forward`, serves this address. Other local ports lead to the host.
    fn is_served_inside(&self, transport: Transport, to: SocketAddr) -> bool {
        if to.port() == Mark::Accepted as u16 {
            return false;
        }
        OWN_ADDRESSES.contains(&to.ip()) || to.ip().is_loopback() && self.has_server_on(transport, to.port())
    }

    /// Looks for a server in the sandbox's tables of sockets, such as `/proc/PID/net/tcp`.
    fn has_server_on(&self, transport: Transport, port: u16) -> bool {
        let tables = match transport {
            Transport::Tcp => ["tcp", "tcp6"],
            Transport::Udp => ["udp", "udp6"],
        };
        tables.iter().any(|table| {
            let text = std::fs::read_to_string(format!("/proc/{}/net/{table}", self.process)).unwrap_or_default();
            text.lines().any(|line| is_server_socket(line, transport, port))
        })
    }

    /// Connects to the real destination, lets the program's SYN through or refuses it accordingly, and then copies the data.
    async fn forward_connection(&self, flow: Flow, syn: &TcpHeader) -> Option<()> {
        let closing = self.router.closing(flow.to);
        let Some(Ok(server)) = closing.run_until_cancelled(self.router.connect(flow.to)).await else {
            return self.send_syn(flow, syn, Mark::Refused);
        };
        let (sender, accepted) = oneshot::channel();
        lock(&self.handshakes).push((flow, sender));
        self.send_syn(flow, syn, Mark::Accepted)?;
        let client = host_time::timeout(HANDSHAKE_TIMEOUT, accepted).await.ok()?.ok()?;
        client.set_nodelay(true).ok()?;
        closing.run_until_cancelled(server.splice(self.router.trace(client, flow.to))).await
    }

    /// Gives an accepted connection to the task that has its other half.
    fn hand_over(&self, stream: TcpStream, from: SocketAddr) -> Option<()> {
        let socket = SockRef::from(&stream);
        let to = if from.is_ipv4() { socket.original_dst_v4() } else { socket.original_dst_v6() }.ok()?.as_socket()?;
        let mut handshakes = lock(&self.handshakes);
        handshakes.retain(|(_, sender)| !sender.is_closed());
        // NAT changes the source port if it is in use for another port of the same address.
        let candidates =
            handshakes.iter().enumerate().filter(|(_, (flow, _))| (flow.to.ip(), flow.to.port()) == (to.ip(), to.port()));
        let (index, _) = candidates.max_by_key(|(_, (flow, _))| flow.from.port() == from.port())?;
        handshakes.remove(index).1.send(stream).ok()
    }

    /// Answers a DNS query, or passes the datagram on. Each flow gets a socket of its own, so that the answers find their way
    /// back.
    fn forward_datagram(self: &Arc<Self>, flow: Flow, data: &[u8], tasks: &mut JoinSet<Option<()>>) -> Option<()> {
        if self.router.is_name_server(flow.to) {
            let relay = self.clone();
            let query = data.to_vec();
            tasks.spawn(
                async move { relay.send_datagram(flow.reversed(), &relay.router.answer_dns(&query, Transport::Udp).await?) },
            );
            return Some(());
        }
        if self.is_served_inside(Transport::Udp, flow.to) {
            return self.send_datagram(flow, data);
        }
        let mut flows = lock(&self.udp_flows);
        if let std::collections::btree_map::Entry::Vacant(entry) = flows.entry(flow) {
            let socket = entry.insert(Arc::new(self.router.connect_udp(flow.to).ok()?));
            tasks.spawn(self.clone().return_datagrams(flow, socket.clone()));
        }
        SockRef::from(&*flows[&flow]).send(data).ok().map(drop)
    }

    /// Passes the answers of a flow back to the program, until the flow is idle.
    async fn return_datagrams(self: Arc<Self>, flow: Flow, socket: Arc<UdpSocket>) -> Option<()> {
        let mut data = vec![0; MAX_DATAGRAM];
        while let Ok(Ok(length)) = host_time::timeout(UDP_IDLE, socket.recv(&mut data)).await {
            self.send_datagram(flow.reversed(), &data[..length]);
        }
        lock(&self.udp_flows).remove(&flow).map(drop)
    }

    fn send_syn(&self, flow: Flow, syn: &TcpHeader, mark: Mark) -> Option<()> {
        let mut packet = Vec::new();
        flow.packet()?.tcp_header(syn.clone()).write(&mut packet, &[]).ok()?;
        self.send(flow, &packet, mark)
    }

    fn send_datagram(&self, flow: Flow, data: &[u8]) -> Option<()> {
        let mut packet = Vec::new();
        flow.packet()?.udp(flow.from.port(), flow.to.port()).write(&mut packet, data).ok()?;
        self.send(flow, &packet, Mark::Delivered)
    }

    fn send(&self, flow: Flow, packet: &[u8], mark: Mark) -> Option<()> {
        let socket = lock(&self.inject);
        socket.set_mark(mark as u32).ok()?;
        socket.send_to(packet, &SocketAddr::new(flow.to.ip(), 0).into()).ok().map(drop)
    }
}

/// Whether a line of a table in `/proc/net` is that of a server on this port.
fn is_server_socket(line: &str, transport: Transport, port: u16) -> bool {
    const LISTENING: &str = "0A";
    let columns: Vec<&str> = line.split_whitespace().take(4).collect();
    let [_number, local, _remote, state] = columns[..] else { return false };
    local.ends_with(&format!(":{port:04X}")) && (transport == Transport::Udp || state == LISTENING)
}
