//! Queries the state of systemd units over the node's D-Bus system bus.
//! This costs the node less than `systemctl show`, which starts a process and reads all properties, including cgroup accounting.

use futures::future::{try_join, try_join_all};
use ktcw_model::sanitize::one_line;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use zbus::connection::{Builder, Connection, socket};
use zbus::export::async_trait::async_trait;
use zbus::{OwnedObjectPath, OwnedVariant};

/// The socket of the system bus on a node.
pub(crate) const BUS: &str = "/run/dbus/system_bus_socket";

/// Properties of a unit, as described in `org.freedesktop.systemd1(5)`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unit {
    /// `LoadState`: `loaded`, `not-found`, `masked`, …
    pub load: String,
    /// `ActiveState`: `active`, `inactive`, `failed`, …
    pub active: String,
    /// `SubState`: `running`, `exited`, `dead`, …
    pub sub: String,
    /// `ActiveEnterTimestampMonotonic`: when it last became active, in µs since boot, or 0 if it never did.
    pub since_us: u64,
    /// The further properties of a service. Other kinds of units have none.
    pub service: Option<Service>,
}

/// The properties that only a `.service` unit has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Service {
    /// `Type`: `notify`, `oneshot`, …
    pub kind: String,
    /// `Result` of the last run: `success`, `exit-code`, …
    pub result: String,
    /// `NRestarts`: number of automatic restarts.
    pub restarts: u32,
}

/// Units by name.
pub type Units = BTreeMap<String, Unit>;

/// Queries the `wanted` units, whether they exist or not, and all failed units.
pub(super) async fn units(bus: impl Transport, wanted: &[String]) -> zbus::Result<Units> {
    // To the bus, the client is the sshd process, which runs as root.
    let manager = Manager(Builder::socket(Stream(Box::new(bus))).user_id(0).build().await?);
    let (named, failed) =
        try_join(manager.list("ListUnitsByNames", wanted), manager.list("ListUnitsFiltered", &["failed".to_owned()])).await?;
    let listed: BTreeMap<_, _> = named.into_iter().chain(failed).map(|unit| (unit.0.clone(), unit)).collect();
    let units = try_join_all(listed.into_iter().map(|(name, listed)| manager.unit(name, listed))).await?;
    manager.0.close().await?;
    Ok(units.into_iter().collect())
}

/// A unit as systemd lists it: name, description, load state, active state, sub state, followed unit, path, and the queued job with its
/// ID, type and path.
type Listed = (String, String, String, String, String, String, OwnedObjectPath, u32, String, OwnedObjectPath);

/// Sanitizes text from the node, because it is printed.
fn sanitize(text: String) -> String {
    one_line(&text)
}

/// A connection to systemd's manager on the system bus.
struct Manager(Connection);

impl Manager {
    const NAME: &'static str = "org.freedesktop.systemd1";

    async fn list(&self, method: &str, filter: &[String]) -> zbus::Result<Vec<Listed>> {
        let interface = "org.freedesktop.systemd1.Manager";
        let answer =
            self.0.call_method(Some(Self::NAME), "/org/freedesktop/systemd1", Some(interface), method, &(filter,)).await?;
        answer.body().deserialize()
    }

    /// Reads the properties that the list lacks.
    async fn unit(&self, name: String, listed: Listed) -> zbus::Result<(String, Unit)> {
        let (_, _, load, active, sub, _, path, ..) = listed;
        let since = self.get(&path, "org.freedesktop.systemd1.Unit", "ActiveEnterTimestampMonotonic");
        let (since, service) = try_join(since, self.service(&name, &path)).await?;
        let [load, active, sub] = [load, active, sub].map(sanitize);
        Ok((name, Unit { load, active, sub, since_us: since.try_into()?, service }))
    }

    /// Reads the properties of a service. Returns `None` for other kinds of units.
    async fn service(&self, name: &str, path: &OwnedObjectPath) -> zbus::Result<Option<Service>> {
        if !name.ends_with(".service") {
            return Ok(None);
        }
        let get = |property| self.get(path, "org.freedesktop.systemd1.Service", property);
        let kind = sanitize(get("Type").await?.try_into()?);
        let result = sanitize(get("Result").await?.try_into()?);
        let restarts = get("NRestarts").await?.try_into()?;
        Ok(Some(Service { kind, result, restarts }))
    }

    async fn get(&self, unit: &OwnedObjectPath, interface: &str, property: &str) -> zbus::Result<OwnedVariant> {
        let properties = "org.freedesktop.DBus.Properties";
        let answer = self.0.call_method(Some(Self::NAME), unit, Some(properties), "Get", &(interface, property)).await?;
        answer.body().deserialize()
    }
}

/// A byte stream to the bus, such as an SSH tunnel.
pub(super) trait Transport: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin + 'static> Transport for T {}

/// Adapts a transport to the socket trait of `zbus`. It cannot transfer file descriptors.
#[derive(Debug)]
struct Stream(Box<dyn Transport>);
#[derive(Debug)]
struct Reader(tokio::io::ReadHalf<Box<dyn Transport>>);
#[derive(Debug)]
struct Writer(tokio::io::WriteHalf<Box<dyn Transport>>);

impl socket::Socket for Stream {
    type ReadHalf = Reader;
    type WriteHalf = Writer;

    fn split(self) -> socket::Split<Reader, Writer> {
        let (read, write) = tokio::io::split(self.0);
        socket::Split::new(Reader(read), Writer(write))
    }
}

#[async_trait]
impl socket::ReadHalf for Reader {
    async fn recvmsg(&mut self, buffer: &mut [u8]) -> io::Result<(usize, Vec<OwnedFd>)> {
        Ok((self.0.read(buffer).await?, Vec::new()))
    }
}

#[async_trait]
impl socket::WriteHalf for Writer {
    async fn sendmsg(&mut self, buffer: &[u8], _: &[BorrowedFd<'_>]) -> io::Result<usize> {
        self.0.write(buffer).await
    }
    async fn flush(&mut self) -> io::Result<()> {
        self.0.flush().await
    }
    async fn close(&mut self) -> io::Result<()> {
        self.0.shutdown().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::StreamExt as _;
    use std::time::Duration;
    use tokio::io::DuplexStream;
    use zbus::MessageStream;
    use zbus::message::Type;
    use zbus::{ObjectPath, Variant};

    /// The server side of the D-Bus authentication. Accepts root.
    async fn authenticate(io: &mut DuplexStream) {
        let mut line = Vec::new();
        loop {
            line.push(io.read_u8().await.expect("a client"));
            if !line.ends_with(b"\r\n") {
                continue;
            }
            let command = String::from_utf8(std::mem::take(&mut line)).expect("text");
            let answer = match command.trim_matches(['\0', '\r', '\n']) {
                // The user ID 0 as a decimal string, encoded in hexadecimal.
                "AUTH EXTERNAL 30" => "OK 0123456789abcdef0123456789abcdef\r\n",
                "NEGOTIATE_UNIX_FD" => "ERROR\r\n",
                "BEGIN" => return,
                other => panic!("{other:?}"),
            };
            io.write_all(answer.as_bytes()).await.expect("sent");
        }
    }

    /// A bus with a fake systemd, which has one failed service in addition to the requested units. With `broken` it returns an
    /// invalid value for `NRestarts`.
    async fn serve(mut io: DuplexStream, broken: bool) {
        authenticate(&mut io).await;
        let guid = "0123456789abcdef0123456789abcdef";
        let bus = Builder::authenticated_socket(Stream(Box::new(io)), guid).p2p().build().await.expect("a bus");
        let mut calls = MessageStream::from(&bus);
        let path = |name: &str| ObjectPath::try_from(format!("/{}", name.replace(['.', '-'], "_"))).expect("a path");
        let listed = |name: &str, active: &str| {
            let none = ObjectPath::try_from("/").expect("a path");
            (name.to_owned(), "", "loaded", active.to_owned(), "sub", "", path(name), 0u32, "", none)
        };
        while let Some(Ok(call)) = calls.next().await {
            let header = call.header();
            let member = header.member().map(|name| name.to_string()).unwrap_or_default();
            if header.message_type() != Type::MethodCall {
                continue;
            }
            let sent = match member.as_str() {
                "Hello" => bus.reply(&header, &":1.7").await,
                "ListUnitsByNames" => {
                    let names: Vec<String> = call.body().deserialize().expect("names");
                    let all: Vec<_> = names.iter().map(|name| listed(name, "active")).collect();
                    bus.reply(&header, &all).await
                }
                "ListUnitsFiltered" => bus.reply(&header, &vec![listed("x.service", "failed")]).await,
                "Get" => {
                    let (_, property): (String, String) = call.body().deserialize().expect("a property");
                    let value = match property.as_str() {
                        "NRestarts" if broken => Variant::from("many"),
                        "NRestarts" => Variant::from(3u32),
                        "ActiveEnterTimestampMonotonic" => Variant::from(40_000_000u64),
                        other => Variant::from(other.to_lowercase()),
                    };
                    bus.reply(&header, &value).await
                }
                other => panic!("{other}"),
            };
            sent.expect("sent");
        }
    }

    async fn query(broken: bool) -> zbus::Result<Units> {
        let (near, far) = tokio::io::duplex(16 << 10);
        tokio::spawn(serve(far, broken));
        let wanted = ["etcd.service", "multi-user.target"].map(str::to_owned);
        tokio::time::timeout(Duration::from_secs(60), units(near, &wanted)).await.expect("in time")
    }

    #[tokio::test]
    async fn requested_and_failed_units_are_returned() {
        let all = query(false).await.expect("an answer");
        assert_eq!(all.keys().collect::<Vec<_>>(), ["etcd.service", "multi-user.target", "x.service"]);
        let [load, active, sub] = ["loaded", "active", "sub"].map(str::to_owned);
        let service = Some(Service { kind: "type".to_owned(), result: "result".to_owned(), restarts: 3 });
        assert_eq!(all["etcd.service"], Unit { load, active, sub, since_us: 40_000_000, service });
        assert_eq!((all["x.service"].active.as_str(), &all["multi-user.target"].service), ("failed", &None));
    }

    #[tokio::test]
    async fn an_invalid_answer_and_a_closed_connection_are_errors() {
        query(true).await.expect_err("not a number");
        let (near, far) = tokio::io::duplex(16 << 10);
        drop(far);
        units(near, &[]).await.expect_err("a closed connection");
    }
}
