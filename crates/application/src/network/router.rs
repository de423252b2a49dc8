//! Decides where the connections and the DNS queries of one probe, or of the clients, go.

use super::dns::Lookup;
use super::gateway::Gateway;
use super::host::{self, Transport};
use super::names::{Key, Meaning, Names, key};
use super::outside::Outside;
use super::resolver_files::HostResolver;
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::Service;
use ktcw_adapters::ssh::Tunnel;
use ktcw_judge::history::contacts::Contacts;
use ktcw_judge::history::failure::Failure;
use ktcw_model::cluster_time::Instant;
use ktcw_model::mutex::lock;
use ktcw_model::plan::NetworkPlan;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, Join};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::watch;
use tokio_util::io::InspectReader;
use tokio_util::sync::CancellationToken;

/// After this long, a connection without an answer is refused. Most programs give up sooner.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// A connection without data for this long does not carry the writes, which come at least once a second.
const IDLE: Duration = Duration::from_secs(2);
const API_PORT: u16 = 6443;

/// Our end of a connection of one of the user's programs. It calls a function with each piece of data that the program sends.
pub(crate) type ProgramSocket = Join<InspectReader<OwnedReadHalf, Box<dyn Fn(&[u8]) + Send>>, OwnedWriteHalf>;

/// A connection to a server, directly or through the gateway.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static {
    /// Copies in both directions until the connection ends.
    fn splice(mut self: Box<Self>, mut socket: ProgramSocket) -> BoxFuture<'static, ()> {
        Box::pin(async move { drop(tokio::io::copy_bidirectional(&mut self, &mut socket).await) })
    }
}

impl Stream for TcpStream {}
impl Stream for DuplexStream {}
impl Stream for Tunnel {
    fn splice(self: Box<Self>, socket: ProgramSocket) -> BoxFuture<'static, ()> {
        Box::pin(Tunnel::splice(*self, socket))
    }
}

/// Opens the connections of one probe, or of the clients, and remembers where they went.
pub(crate) struct Router {
    pub names: watch::Receiver<Names>,
    pub plan: NetworkPlan,
    pub(super) host_resolver: HostResolver,
    pub outside: Outside,
    /// The host of the client's URL. Its Service can be steered even if it hides no endpoints.
    pub url_host: Option<String>,
    gateway: Arc<Gateway>,
    steering: Mutex<Steering>,
    contacts: Mutex<Contacts>,
    traffic: Mutex<Traffic>,
}

/// Where the data of the programs has gone.
#[derive(Default)]
struct Traffic {
    /// When they have last sent data to each Service or pod.
    last_sent: BTreeMap<SocketAddr, Instant>,
    /// When a connection has last carried data, by its cluster IP and by each endpoint that this IP had when it was opened.
    possible_endpoints: BTreeMap<(Ipv4Addr, Ipv4Addr), Instant>,
}

impl Traffic {
    /// Notes that data was just sent to `server`. If that is a Service, it had these `endpoints` when the connection was opened.
    fn note(&mut self, server: SocketAddrV4, endpoints: &[Ipv4Addr]) {
        self.last_sent.insert(server.into(), Instant::now());
        self.possible_endpoints.extend(endpoints.iter().map(|endpoint| ((*server.ip(), *endpoint), Instant::now())));
    }

    /// The pods that the connections in use may lead to. A connection can outlast the readiness or the label of its pod.
    fn endpoints_in_use(&self, cluster_ip: Ipv4Addr) -> impl Iterator<Item = Ipv4Addr> {
        let in_use = self.possible_endpoints.iter().filter(move |((ip, _), sent)| *ip == cluster_ip && sent.elapsed() < IDLE);
        in_use.map(|((_, endpoint), _)| *endpoint)
    }
}

/// Which endpoint a Service that [hides its endpoints](Names::hides_endpoints) leads to.
#[derive(Default)]
struct Steering {
    /// The number of the endpoint. Without one, the program is treated like a pod.
    turn: Option<usize>,
    /// The Services with hidden endpoints that have been used so far.
    services: BTreeSet<Key>,
    /// The Services and ports whose endpoint of this turn has refused a connection. Programs then try the other addresses
    /// of a headless Service, which would hide the failure.
    refused: BTreeSet<(Key, u16)>,
}

/// A steered Service that has the destination of a connection as one of its endpoints.
struct SteeredService {
    /// The Service, and the port of the connection.
    port: (Key, u16),
    /// Whether it is the turn of that endpoint.
    is_due: bool,
}

impl Router {
    pub(crate) fn new(gateway: Arc<Gateway>, names: watch::Receiver<Names>, plan: NetworkPlan) -> Router {
        let host_resolver = HostResolver::parse(&std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default());
        Router {
            names,
            plan,
            host_resolver,
            outside: Outside::Open,
            url_host: None,
            gateway,
            steering: Mutex::default(),
            contacts: Mutex::default(),
            traffic: Mutex::default(),
        }
    }

    /// Leads new connections to the hidden endpoint with this number, modulo the number of endpoints. So a session keeps its
    /// affinity until the next call.
    pub(crate) fn steer(&self, turn: Option<usize>) {
        let mut steering = lock(&self.steering);
        steering.turn = turn;
        steering.refused.clear();
    }

    /// Fails unless a name or an address belongs to the cluster. This computer's resolver would look up any other name.
    pub(crate) fn check_in_cluster(&self, host: &str) -> Result<(), Failure> {
        let names = self.names.borrow();
        match host.parse() {
            Ok(ip) if self.is_in_cluster(ip) => Ok(()),
            Ok(_) => Err(Failure::user(format!("{host} is not an address in the cluster"))),
            Err(_) if names.search(host).is_some() => Ok(()),
            Err(_) => Err(names.unknown(host, None)),
        }
    }

    /// The servers that have accepted a connection so far.
    pub(crate) fn contacts(&self) -> Contacts {
        lock(&self.contacts).clone()
    }

    fn note_contact(&self, server: SocketAddr) {
        let contacts = &mut *lock(&self.contacts);
        if self.is_outside(server.ip()) {
            contacts.outside.insert(server.to_string());
        } else if server.ip() == self.plan.kubernetes_service || self.is_node(server.ip()) && server.port() == API_PORT {
            contacts.api = true;
        } else {
            contacts.application = true;
        }
    }

    /// Notes when the program sends data on this socket, which it has just connected to `to`.
    pub(super) fn trace(self: &Arc<Self>, socket: TcpStream, to: SocketAddr) -> ProgramSocket {
        let server = match to {
            SocketAddr::V4(internal) if self.is_internal(to.ip()) && !self.is_name_server(to) => self.route(internal).ok(),
            _ => None,
        };
        let endpoints = server.map(|server| self.endpoints_of(*server.ip())).unwrap_or_default();
        let router = self.clone();
        let on_data = move |data: &[u8]| {
            if let Some(server) = server.filter(|_| !data.is_empty()) {
                lock(&router.traffic).note(server, &endpoints);
            }
        };
        let (reader, writer) = socket.into_split();
        tokio::io::join(InspectReader::new(reader, Box::new(on_data)), writer)
    }

    /// The serving endpoints behind a cluster IP. Any other address has none.
    fn endpoints_of(&self, ip: Ipv4Addr) -> Vec<Ipv4Addr> {
        let names = self.names.borrow();
        names.service_at(ip).map(|service| names.serving_addresses(service)).unwrap_or_default()
    }

    /// The Services and pods to which the programs have sent data since this time.
    pub(crate) fn servers_since(&self, time: Instant) -> BTreeSet<SocketAddr> {
        lock(&self.traffic).last_sent.iter().filter(|(_, sent)| **sent >= time).map(|(server, _)| *server).collect()
    }

    /// The addresses of the pods that the open connections to `server` may lead to. If the Service of the client's URL has
    /// several, it asks the gateway's node which of them kube-proxy has chosen.
    pub(crate) async fn endpoints_at(&self, server: SocketAddrV4) -> Vec<Ipv4Addr> {
        let (candidates, is_service_of_url) = {
            let names = self.names.borrow();
            let Some(service) = names.service_at(*server.ip()) else { return vec![*server.ip()] };
            let mut candidates: BTreeSet<Ipv4Addr> = lock(&self.traffic).endpoints_in_use(*server.ip()).collect();
            candidates.retain(|ip| names.pod_at(*ip).is_some());
            candidates.extend(names.serving_addresses(service));
            (Vec::from_iter(candidates), self.is_service_of_url(&names, service))
        };
        // Only the endpoints of the URL get trial writes, so it would not help to know more about those of another Service.
        if candidates.len() <= 1 || !is_service_of_url {
            return candidates;
        }
        self.gateway.translated_addresses(server).await.filter(|found| !found.is_empty()).unwrap_or(candidates)
    }

    /// The port of the pods to which this address leads. Returns `None` for a Service without a ready endpoint.
    pub(crate) fn pod_port(&self, server: SocketAddrV4) -> Option<u16> {
        let names = self.names.borrow();
        let Some(service) = names.service_at(*server.ip()) else { return Some(server.port()) };
        names.route_to_endpoint(service, server.port(), 0).ok().map(|endpoint| endpoint.port())
    }

    /// How many turns reach every hidden endpoint of the Services that have been used.
    pub(crate) fn hidden_endpoints(&self) -> usize {
        let services = lock(&self.steering).services.clone();
        let names = self.names.borrow();
        services
            .iter()
            .filter_map(|key| names.services.get(key))
            .map(|service| names.serving_addresses(service).len())
            .max()
            .unwrap_or(0)
    }

    /// The addresses that serve behind the host of the URL, in the order of their turns.
    pub(crate) fn url_endpoints(&self) -> Vec<Ipv4Addr> {
        let names = self.names.borrow();
        match self.url_host.as_ref().and_then(|host| names.follow(host)) {
            Some(Meaning::Service(service)) => names.serving_addresses(service),
            Some(Meaning::Address(ip)) => vec![ip],
            Some(Meaning::Absent) | None => Vec::new(),
        }
    }

    fn is_service_of_url(&self, names: &Names, service: &Service) -> bool {
        let meaning = self.url_host.as_ref().and_then(|host| names.follow(host));
        matches!(meaning, Some(Meaning::Service(own)) if key(&own.metadata) == key(&service.metadata))
    }

    fn turn(&self) -> Option<usize> {
        lock(&self.steering).turn
    }

    fn note_use(&self, service: Key) {
        lock(&self.steering).services.insert(service);
    }

    /// Whether it is an address for Services or pods.
    fn is_internal(&self, ip: IpAddr) -> bool {
        matches!(ip, IpAddr::V4(ip) if self.plan.pod_cidr.contains(&ip) || self.plan.service_cidr.contains(&ip))
    }

    /// Whether it is an address of a node. Nodes must be reached from our own namespace: in the user's, the addresses of a fork
    /// lead to the original cluster.
    fn is_node(&self, ip: IpAddr) -> bool {
        matches!(ip, IpAddr::V4(ip) if self.plan.subnet.contains(&ip))
    }

    pub(crate) fn is_in_cluster(&self, ip: IpAddr) -> bool {
        self.is_internal(ip) || self.is_node(ip)
    }

    /// Whether the address is outside the cluster. That includes this computer's own address in the network of the nodes.
    fn is_outside(&self, ip: IpAddr) -> bool {
        !self.is_in_cluster(ip) || ip == self.plan.gateway
    }

    /// Notes that a program has tried to reach a forbidden server, and returns the error for it.
    fn refuse(&self, server: SocketAddr) -> io::Error {
        lock(&self.contacts).refused.insert(server.to_string());
        io::ErrorKind::PermissionDenied.into()
    }

    pub(super) fn is_name_server(&self, address: SocketAddr) -> bool {
        address == (self.plan.dns_service, 53).into()
    }

    /// Returns a token that is cancelled when a connection to `to` that begins now must be closed.
    pub(crate) fn closing(&self, to: SocketAddr) -> CancellationToken {
        if self.is_internal(to.ip()) && !self.is_name_server(to) { self.gateway.moved() } else { CancellationToken::new() }
    }

    /// Connects to the name server, to a Service or a pod, to a node, or to a server outside the cluster. Returns when the other side
    /// has accepted the connection.
    ///
    /// # Errors
    /// `Blame::KtcwVm` if the gateway does not answer, and otherwise `Blame::Application`.
    pub(crate) async fn connect(self: &Arc<Self>, to: SocketAddr) -> Result<Box<dyn Stream>, Failure> {
        if self.is_name_server(to) {
            let (ours, theirs) = tokio::io::duplex(host::MAX_DATAGRAM);
            tokio::spawn(self.clone().serve_dns(ours));
            return Ok(Box::new(theirs));
        }
        if let SocketAddr::V4(internal) = to
            && self.is_internal(to.ip())
        {
            return self.connect_internal(internal).await.inspect(|_| self.note_contact(to));
        }
        if self.is_outside(to.ip()) && !self.outside.allows(to).await {
            return Err(Failure::application(self.refuse(to)));
        }
        let direct = if self.is_node(to.ip()) { TcpStream::connect(to).await } else { host::connect(to).await };
        let stream = direct.map_err(Failure::application)?;
        self.note_contact(to);
        stream.set_nodelay(true).map_err(Failure::ours)?;
        Ok(Box::new(stream))
    }

    /// Connects to a Service or a pod through the gateway. Once the endpoint of this turn has refused a connection, the other
    /// endpoints of its Service are refused too, so that a program cannot hide the failure by trying them.
    async fn connect_internal(&self, to: SocketAddrV4) -> Result<Box<dyn Stream>, Failure> {
        let turn = self.turn();
        let services = self.steered_services(to);
        if services.iter().any(|service| !service.is_due && lock(&self.steering).refused.contains(&service.port)) {
            return Err(Failure::application("another endpoint has refused the connection"));
        }
        let tunnel = self.gateway.connect(self.route(to)?.into(), CONNECT_TIMEOUT).await;
        let mut steering = lock(&self.steering);
        // The result says nothing about a turn that has begun meanwhile.
        if steering.turn == turn {
            for service in services.into_iter().filter(|service| service.is_due) {
                if tunnel.is_ok() {
                    steering.refused.remove(&service.port);
                } else {
                    steering.refused.insert(service.port);
                }
            }
        }
        Ok(Box::new(tunnel?))
    }

    /// The steered Services that have `to` as a ready endpoint.
    fn steered_services(&self, to: SocketAddrV4) -> Vec<SteeredService> {
        let Some(turn) = self.turn() else { return Vec::new() };
        let used = lock(&self.steering).services.clone();
        let names = self.names.borrow();
        let mut steered = Vec::new();
        for key in used {
            let Some(service) = names.services.get(&key) else { continue };
            if let Some(position) = names.ready_endpoints(service, turn).iter().position(|endpoint| endpoint.ip == *to.ip()) {
                steered.push(SteeredService { port: (key, to.port()), is_due: position == 0 });
            }
        }
        steered
    }

    /// The address to which the gateway must connect for `to`. That is one of its endpoints if `to` is a steered Service.
    fn route(&self, to: SocketAddrV4) -> Result<SocketAddrV4, Failure> {
        let names = self.names.borrow();
        let Some(service) = names.service_at(*to.ip()) else { return Ok(to) };
        if names.hides_endpoints(service) {
            self.note_use(key(&service.metadata));
        }
        match self.turn() {
            Some(turn) if self.is_service_of_url(&names, service) => names.route_to_endpoint(service, to.port(), turn),
            turn => names.route(service, to.port(), turn),
        }
    }

    /// Opens a socket for datagrams to `to`. It fails for Services and pods, because SSH carries no datagrams.
    pub(super) fn connect_udp(&self, to: SocketAddr) -> io::Result<UdpSocket> {
        match to.ip() {
            ip if self.is_internal(ip) => Err(io::ErrorKind::Unsupported.into()),
            ip if self.is_outside(ip) && !self.outside.allows_without_lookup(to) => Err(self.refuse(to)),
            ip if self.is_node(ip) => UdpSocket::from_std(host::udp_socket(to)?),
            _ => host::connect_udp(to),
        }
    }

    /// Answers a DNS query, with the help of the host's name servers if need be. Returns `None` if the message is no query.
    pub(super) async fn answer_dns(&self, message: &[u8], transport: Transport) -> Option<Vec<u8>> {
        // CoreDNS shuffles its answers too.
        let turn = self.turn().unwrap_or_else(|| rand::random::<u16>().into());
        let lookup = Lookup::new(message, &self.names.borrow(), &self.host_resolver.domains, turn)?;
        if let Some(service) = &lookup.headless {
            self.note_use(service.clone());
        }
        let external = match lookup.external_query() {
            Some(query) => host::ask_name_servers(&self.host_resolver.servers, &query, transport).await,
            None => None,
        };
        lookup.reply(external.as_deref(), transport)
    }

    async fn serve_dns(self: Arc<Self>, mut stream: DuplexStream) -> Option<()> {
        loop {
            let query = host::read_dns_message(&mut stream).await.ok()?;
            host::write_dns_message(&mut stream, &self.answer_dns(&query, Transport::Tcp).await?).await.ok()?;
        }
    }
}
