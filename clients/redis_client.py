# /// script
# dependencies = ["redis==8.2.1"]
# ///
"""Appends each value to a list in Redis or Valkey. Unlike a set, a list also shows duplicates.

redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE], or rediss:// for TLS. In a Redis Cluster, HOST is any node.
redis+sentinel://[USER:PASSWORD@]HOST[:PORT]/MASTER asks a Sentinel for the primary. If that has a login of its own, add
sentinel_password and perhaps sentinel_username. tls_cert and tls_key are the PEM files of a client certificate.
"""
import functools, os, sys
from urllib.parse import unquote, unquote_to_bytes, urlsplit

import redis

from client_support import TIMEOUT, check_certificate, has_certificate, note_arrival, parse_options, serve, time_limit

URL = urlsplit(os.environ["KTCW_URL"])
DEFAULTS = {"wait": "0", "waitaof_local": "0", "waitaof_replicas": "0"}
DEFAULTS |= {"sentinel_username": "", "sentinel_password": "", "tls_cert": "", "tls_key": ""}
# With these, drivers are told how to check the server's certificate. Here they have no effect, because any is accepted.
DEFAULTS |= {"ssl_cert_reqs": "", "ssl_check_hostname": "", "ssl_ca_certs": "", "skip_verify": "", "verifyPeer": ""}
# A password may have bytes that are not UTF-8.
OPTIONS = parse_options(URL.query, DEFAULTS, errors="surrogateescape")
KEY = "ktcw:values"
BATCH = 1000  # values
LOGIN = {"username": unquote(URL.username or ""), "password": unquote_to_bytes(URL.password or "")}
SENTINEL_LOGIN = {name: OPTIONS[f"sentinel_{name}"].encode(errors="surrogateescape") for name in ["username", "password"]}
USES_SENTINEL = URL.scheme.endswith("+sentinel")
if any(SENTINEL_LOGIN.values()) and not USES_SENTINEL:
    sys.exit(f"sentinel_username and sentinel_password need a Sentinel: write {URL.scheme}+sentinel://HOST/MASTER")
USES_TLS = URL.scheme.startswith(("rediss", "valkeys"))
if has_certificate(OPTIONS) and not USES_TLS:
    sys.exit(f"tls_cert and tls_key need TLS: write {'rediss+sentinel' if USES_SENTINEL else 'rediss'}:// instead of {URL.scheme}://")
check_certificate(OPTIONS)
REPLICAS, ON_DISK = int(OPTIONS["wait"]), [int(OPTIONS["waitaof_local"]), int(OPTIONS["waitaof_replicas"])]
ACKNOWLEDGED = "RPUSH has returned" + "".join([
    f", and WAIT has counted {REPLICAS} of the replicas" if REPLICAS else "",
    f", and WAITAOF has counted {ON_DISK[0]} local file and {ON_DISK[1]} of the replicas" if any(ON_DISK) else "",
])


def open_connection(host, port, **settings):
    # A redis.Redis would resend a slow write, and could send WAIT on a new connection, where it confirms nothing.
    settings.update(host=host, port=int(port), socket_timeout=TIMEOUT, socket_connect_timeout=TIMEOUT, protocol=2)
    # Otherwise the driver sends CLIENT SETINFO, at which twemproxy closes the connection.
    settings.update(driver_info=None)
    if USES_TLS:
        settings.update(ssl_certfile=OPTIONS["tls_cert"] or None, ssl_keyfile=OPTIONS["tls_key"] or None)
        return redis.SSLConnection(ssl_cert_reqs="none", ssl_check_hostname=False, **settings)
    return redis.Connection(**settings)


def call(connection, *command, timeout=TIMEOUT):
    connection.send_command(*command)
    return connection.read_response(timeout=timeout)


def call_once(connection, *command):
    try:
        return call(connection, *command)
    finally:
        connection.disconnect()


def call_sentinel(*command):
    """Unless the URL has a login for the Sentinel, this tries none, and then that of the primary."""
    for login in [SENTINEL_LOGIN] if any(SENTINEL_LOGIN.values()) else [{}, LOGIN]:
        try:
            return call_once(open_connection(URL.hostname, URL.port or 26379, **login), *command)
        except redis.AuthenticationError as error:
            refusal = error
    raise redis.AuthenticationError(f"the Sentinel has refused the login, which sentinel_password and sentinel_username set: {refusal}")


def ask_sentinel():
    address = call_sentinel("SENTINEL", "GET-MASTER-ADDR-BY-NAME", URL.path[1:])
    if not address:
        raise LookupError(f"the Sentinel knows no master with the name {URL.path[1:]!r}")
    return address[0].decode(), address[1]


def connect():
    if USES_SENTINEL:
        return open_connection(*ask_sentinel(), **LOGIN)
    connection = open_connection(URL.hostname, URL.port or 6379, db=int(URL.path[1:] or 0), **LOGIN)
    try:
        call(connection, "LLEN", KEY)
        return connection
    except redis.exceptions.MovedError as owner:
        connection.disconnect()
        return open_connection(owner.host, owner.port, **LOGIN)


writer = functools.cache(connect)


def add(value):
    call(writer(), "RPUSH", KEY, value)
    limit_ms = TIMEOUT * 750
    if REPLICAS and (count := call(writer(), "WAIT", REPLICAS, limit_ms)) < REPLICAS:
        raise TimeoutError(f"WAIT has counted {count} of {REPLICAS} replicas")
    if any(ON_DISK):
        local, replicas = call(writer(), "WAITAOF", *ON_DISK, limit_ms)
        if local < ON_DISK[0] or replicas < ON_DISK[1]:
            raise TimeoutError(f"WAITAOF has counted {[local, replicas]} of {ON_DISK}")
    return {}


def read(timeout):
    values = []
    with time_limit(timeout):
        # Each read has a new connection, so that the reads reach all replicas behind a Service.
        connection = connect()
        try:
            while True:
                batch = call(connection, "LRANGE", KEY, len(values), len(values) + BATCH - 1, timeout=timeout)
                values += map(int, batch)
                note_arrival()
                if len(batch) < BATCH:
                    return {"values": values, "acknowledged": ACKNOWLEDGED}
        finally:
            connection.disconnect()


serve(add, read, after_failed_add=writer.cache_clear)
