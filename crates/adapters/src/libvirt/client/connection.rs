//! Opens connections to libvirt, and reopens them after the daemon was restarted.
//! `Connections::run` may run a call twice, so all calls must be idempotent. A daemon that does not respond is detected by a
//! timeout while connecting, and by libvirt's keepalives afterwards.

use ktcw_model::host::HostError;
use ktcw_model::mutex::lock;
use std::sync::{Condvar, Mutex, Once, PoisonError, mpsc};
use std::time::Duration;
use virt::connect::Connect;
use virt::error::{Error, ErrorNumber};

/// Delays between attempts to reconnect to a restarting daemon: 3 s in total.
const RECONNECT_DELAYS: [Duration; 5] = [
    Duration::from_millis(100),
    Duration::from_millis(200),
    Duration::from_millis(400),
    Duration::from_millis(800),
    Duration::from_millis(1500),
];

/// How long opening a connection may take. For a remote one the user may have to type a passphrase, unless it has `no_tty=1`.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
const REMOTE_CONNECT_TIMEOUT: Duration = Duration::from_secs(120);

/// The connection is considered lost after `KEEPALIVES` unanswered keepalives, sent every `KEEPALIVE_S` seconds. The daemon's
/// main loop answers them, also during long calls.
const KEEPALIVE_S: i32 = 5;
const KEEPALIVES: u32 = 6;

/// Delays between retries after a schema load error: 0.6 s in total.
const SCHEMA_RETRY_DELAYS: [Duration; 4] =
    [Duration::from_millis(20), Duration::from_millis(60), Duration::from_millis(120), Duration::from_millis(400)];

/// How long a call to a remote host waits for a connection to become idle. Most calls end sooner than a new SSH login would.
const REMOTE_IDLE_WAIT: Duration = Duration::from_millis(100);

/// Connections to one libvirt. Each call has a connection to itself, because libvirtd stops reading from a connection with five
/// calls in progress (`max_client_requests`). It then misses the answers to its keepalives and closes the connection after 30 s.
pub(crate) struct Connections {
    /// The URI as the user gave it.
    wanted: String,
    /// The URI as libvirt has resolved it.
    uri: String,
    idle: Mutex<Vec<Connect>>,
    became_idle: Condvar,
    /// This lock is held while a connection is opened, because sshd rejects logins when more than ten are in progress (`MaxStartups`).
    opening: Mutex<()>,
}

impl Connections {
    /// Opens the first connection.
    pub(crate) fn open(wanted: &str) -> Result<Connections, HostError> {
        // Otherwise libvirt also prints every error to stderr.
        virt::error::clear_error_callback();
        let conn = connect(wanted)?;
        Ok(Connections {
            wanted: wanted.to_owned(),
            uri: conn.uri().map_err(|error| unreachable(wanted, &error))?,
            idle: Mutex::new(vec![conn]),
            became_idle: Condvar::new(),
            opening: Mutex::new(()),
        })
    }

    pub(crate) fn uri(&self) -> &str {
        &self.uri
    }

    /// Runs `effect`. If it fails because the connection was lost, reconnects and runs it once more.
    pub(crate) fn run<T>(&self, mut effect: impl FnMut(&Connect) -> Result<T, HostError>) -> Result<T, HostError> {
        let mut conn = self.take()?;
        let mut result = effect(&conn);
        if result.is_err() && !alive(&conn) {
            // The idle connections are probably lost too, but may not have noticed yet.
            let opening = lock(&self.opening);
            conn = self.open_another()?;
            drop(opening);
            result = effect(&conn);
        }
        lock(&self.idle).push(conn);
        self.became_idle.notify_one();
        result
    }

    /// Takes an idle connection, or opens a new one.
    fn take(&self) -> Result<Connect, HostError> {
        let wait = if is_local(&self.uri) { Duration::ZERO } else { REMOTE_IDLE_WAIT };
        if let Some(conn) = self.take_idle(wait) {
            return Ok(conn);
        }
        let _opening = lock(&self.opening);
        self.take_idle(Duration::ZERO).map_or_else(|| self.open_another(), Ok)
    }

    /// Waits at most `wait` for an idle connection. Discards lost ones.
    fn take_idle(&self, wait: Duration) -> Option<Connect> {
        let waited = self.became_idle.wait_timeout_while(lock(&self.idle), wait, |idle| idle.is_empty());
        let (mut idle, _) = waited.unwrap_or_else(PoisonError::into_inner);
        idle.retain(alive);
        idle.pop()
    }

    /// Opens a connection. Waits for a local daemon that is restarting.
    fn open_another(&self) -> Result<Connect, HostError> {
        for delay in RECONNECT_DELAYS {
            match connect(&self.wanted) {
                Ok(conn) => return Ok(conn),
                // A hanging daemon or a dead host has already used up the connect timeout.
                Err(error) if matches!(error, HostError::TimedOut { .. }) || !is_local(&self.uri) => return Err(error),
                Err(_) => sleep(delay),
            }
        }
        connect(&self.wanted)
    }
}

/// Blocks the thread, for polling loops.
#[expect(clippy::disallowed_methods, reason = "libvirt calls block, so there is no async runtime here")]
pub(crate) fn sleep(duration: Duration) {
    std::thread::sleep(duration);
}

/// Runs a call that validates XML, and retries it if libvirt could not load its own schema.
///
/// This works around a race in libxml2 before 2.14: `xmlSchemaInitTypes` fills a global table without a lock. If a libvirtd that
/// has just started gets two definitions at once, it can find a type missing from that table. It then fails to parse its schema, or
/// rejects a valid definition. Nothing was changed then.
pub(crate) fn retry_schema_load<T>(mut define: impl FnMut() -> Result<T, Error>) -> Result<T, Error> {
    for delay in SCHEMA_RETRY_DELAYS {
        match define() {
            Err(error) if may_be_schema_race(&error) => sleep(delay),
            done => return done,
        }
    }
    define()
}

fn may_be_schema_race(error: &Error) -> bool {
    let is_schema_unreadable = error.code().is(ErrorNumber::InternalError) && error.message().contains("Unable to parse RNG");
    is_schema_unreadable || error.code().is(ErrorNumber::XmlInvalidSchema)
}

fn alive(conn: &Connect) -> bool {
    conn.is_alive().unwrap_or(false)
}

/// Opens a connection with a timeout, which libvirt's own call does not have.
fn connect(uri: &str) -> Result<Connect, HostError> {
    start_event_loop();
    let may_ask_for_passphrase = !is_local(uri) && !uri.contains("no_tty=1");
    let timeout = if may_ask_for_passphrase { REMOTE_CONNECT_TIMEOUT } else { CONNECT_TIMEOUT };
    let owned_uri = uri.to_owned();
    let Some(opened) = run_with_timeout(timeout, move || Connect::open(Some(&owned_uri))) else {
        // libvirt waits as long as polkit's dialog is open.
        let hangs = || HostError::TimedOut { uri: uri.to_owned(), call: "connecting", seconds: timeout.as_secs() };
        return Err(forbidden(uri).unwrap_or_else(hangs));
    };
    let conn = opened.map_err(|error| forbidden(uri).unwrap_or_else(|| unreachable(uri, &error)))?;
    // Drivers that run in this process do not support keepalives and do not need them.
    let _ = conn.set_keep_alive(KEEPALIVE_S, KEEPALIVES);
    Ok(conn)
}

/// The error for a connection to the system's libvirt, if this user may not use that.
fn forbidden(uri: &str) -> Option<HostError> {
    let lack = (uri == super::DEFAULT_URI).then(ktcw_host::access::to_libvirt)??;
    Some(HostError::Unreachable { uri: uri.to_owned(), reason: format!("permission denied: {}", lack.cause()) })
}

/// Runs `work` in a new thread. Returns `None` if it takes longer than `timeout`; the thread then keeps running.
fn run_with_timeout<T: Send + 'static>(timeout: Duration, work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || sender.send(work()));
    receiver.recv_timeout(timeout).ok()
}

/// Starts libvirt's event loop in a thread, once per process. Keepalives need it, and it must exist before the first connection.
fn start_event_loop() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        if virt::event::event_register_default_impl().is_ok() {
            std::thread::spawn(|| while virt::event::event_run_default_impl().is_ok() {});
        }
    });
}

fn unreachable(uri: &str, error: &Error) -> HostError {
    // `address::check` accepts any name without a colon, because it may be an alias. libvirt has now found that it is not.
    if !uri.contains(':') && error.code().is(ErrorNumber::NoConnect) {
        return HostError::Address { uri: uri.to_owned(), reason: "it is neither a URI nor an alias in libvirt.conf".to_owned() };
    }
    HostError::Unreachable { uri: uri.to_owned(), reason: error.message().to_owned() }
}

/// Whether the URI has no host name, as in `qemu:///system`, `qemu+unix:///session` and `test:///default`.
pub fn is_local(uri: &str) -> bool {
    let host = uri.split_once("://").and_then(|(_, rest)| rest.split(['/', '?']).next()).unwrap_or_default();
    host.is_empty()
}

/// Returns the error for an `action` on a resource that libvirt has refused or failed.
pub(crate) fn libvirt_error(action: &'static str, kind: &'static str, name: &str, error: &Error) -> HostError {
    HostError::Libvirt { action, kind, name: name.to_owned(), reason: error.message().to_owned() }
}

/// Returns the error for XML from libvirt that could not be parsed.
pub(crate) fn invalid_xml(kind: &'static str, name: &str, reason: impl ToString) -> HostError {
    HostError::Libvirt { action: "describe", kind, name: name.to_owned(), reason: reason.to_string() }
}

/// Whether the error means that the resource does not exist.
pub(crate) fn is_not_found(error: &Error) -> bool {
    [
        ErrorNumber::NoDomain,
        ErrorNumber::NoDomainSnapshot,
        ErrorNumber::NoNetwork,
        ErrorNumber::NoStoragePool,
        ErrorNumber::NoStorageVolume,
    ]
    .into_iter()
    .any(|absent| error.code().is(absent))
}

/// Turns "not found" errors into `None`.
pub(crate) fn if_exists<T>(result: Result<T, Error>, kind: &'static str, name: &str) -> Result<Option<T>, HostError> {
    match result {
        Ok(found) => Ok(Some(found)),
        Err(error) if is_not_found(&error) => Ok(None),
        Err(error) => Err(libvirt_error("find", kind, name, &error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_uri_without_a_host_name_is_local() {
        for local in ["qemu:///system", "qemu:///session", "qemu+unix:///system?socket=/x", "test:///default"] {
            assert!(is_local(local), "{local}");
        }
        for remote in ["qemu+ssh://root@lab.example/system", "qemu+tls://lab/system", "qemu+ssh://lab:22/system?keyfile=/a"] {
            assert!(!is_local(remote), "{remote}");
        }
    }

    #[test]
    fn concurrent_calls_get_a_connection_each_and_later_calls_reuse_them() {
        const CALLS: usize = 6;
        let connections = Connections::open("test:///default").expect("libvirt's test driver");
        for _round in 0..2 {
            let all_in_progress = std::sync::Barrier::new(CALLS);
            let call = || connections.run(|_| Ok(all_in_progress.wait())).expect("a call");
            std::thread::scope(|scope| (0..CALLS).for_each(|_| drop(scope.spawn(call))));
            assert_eq!(lock(&connections.idle).len(), CALLS);
        }
    }

    #[test]
    fn a_rejected_definition_is_retried_and_fails_only_if_libvirt_keeps_rejecting_it() {
        let conn = Connect::open(Some("test:///default")).expect("libvirt's test driver");
        let define = |element: &str| {
            let text = format!("<pool type='dir'><name>retried</name>{element}<target><path>/retried</path></target></pool>");
            conn.define_storage_pool_xml(&text, virt::sys::VIR_STORAGE_POOL_DEFINE_VALIDATE)
        };
        let error = retry_schema_load(|| define("<unknown/>")).expect_err("never valid");
        assert!(error.message().contains("failed to validate"), "{error}");

        let mut attempts = ["<unknown/>", ""].into_iter();
        let pool = retry_schema_load(|| define(attempts.next().expect("two attempts"))).expect("the second attempt");
        pool.undefine().expect("removed");
    }

    #[test]
    fn run_with_timeout_returns_none_when_the_work_takes_too_long() {
        assert_eq!(run_with_timeout(Duration::from_secs(60), || 7), Some(7));
        let (_never, waits) = mpsc::channel::<()>();
        assert_eq!(run_with_timeout(Duration::from_millis(20), move || waits.recv().is_ok()), None);
    }

    #[test]
    fn a_missing_socket_is_reported_with_a_hint() {
        let error = Connections::open("qemu+unix:///system?socket=/nonexistent/libvirt-sock").err().expect("no such socket");
        assert!(matches!(&error, HostError::Unreachable { reason, .. } if reason.contains("No such file")), "{error}");
        assert!(error.hint().is_some_and(|hint| hint.contains("ktcw-vm setup")), "{error}");
    }
}
