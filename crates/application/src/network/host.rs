//! Reaches what the user's shell reaches. With the private libvirt, and for a fork, this program runs in another network namespace.

use ktcw_adapters::netns::in_caller_network;
use ktcw_model::host_time;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream, UdpSocket};

/// How long one name server may take, in real time. Resolvers wait five seconds for us.
const DNS_TIMEOUT: Duration = Duration::from_secs(2);
pub(crate) const MAX_DATAGRAM: usize = 1 << 16;

/// How a packet or a DNS message travels.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Transport {
    Udp,
    Tcp,
}

pub(crate) async fn connect(to: SocketAddr) -> io::Result<TcpStream> {
    in_caller_network(if to.is_ipv4() { TcpSocket::new_v4 } else { TcpSocket::new_v6 })??.connect(to).await
}

/// A socket in the calling thread's namespace, which talks only to `to`.
pub(crate) fn udp_socket(to: SocketAddr) -> io::Result<std::net::UdpSocket> {
    let any: IpAddr = if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = std::net::UdpSocket::bind((any, 0))?;
    socket.connect(to)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

pub(crate) fn connect_udp(to: SocketAddr) -> io::Result<UdpSocket> {
    UdpSocket::from_std(in_caller_network(|| udp_socket(to))??)
}

/// Resolves a name as the user's shell would. It prefers IPv4, which is all that pods have.
pub(crate) async fn resolve(name: String, port: u16) -> io::Result<SocketAddr> {
    resolve_all((name, port)).await?.into_iter().min_by_key(SocketAddr::is_ipv6).ok_or(io::ErrorKind::NotFound.into())
}

pub(crate) async fn resolve_all(address: impl ToSocketAddrs + Send + 'static) -> io::Result<Vec<SocketAddr>> {
    tokio::task::spawn_blocking(move || in_caller_network(move || address.to_socket_addrs().map(Vec::from_iter))?).await?
}

/// The reply of the first name server that answers.
pub(crate) async fn ask_name_servers(servers: &[SocketAddr], query: &[u8], transport: Transport) -> Option<Vec<u8>> {
    for server in servers {
        if let Ok(Ok(reply)) = host_time::timeout(DNS_TIMEOUT, ask_name_server(*server, query, transport)).await {
            return Some(reply);
        }
    }
    None
}

async fn ask_name_server(server: SocketAddr, query: &[u8], transport: Transport) -> io::Result<Vec<u8>> {
    if transport == Transport::Udp {
        let socket = connect_udp(server)?;
        let mut reply = Vec::with_capacity(MAX_DATAGRAM);
        socket.send(query).await?;
        return socket.recv_buf(&mut reply).await.map(|_| reply);
    }
    let mut stream = connect(server).await?;
    write_dns_message(&mut stream, query).await?;
    read_dns_message(&mut stream).await
}

/// Over TCP, each DNS message follows its length.
pub(crate) async fn read_dns_message(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut message = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut message).await.map(|_| message)
}

pub(crate) async fn write_dns_message(stream: &mut (impl AsyncWrite + Unpin), message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), message].concat()).await
}
