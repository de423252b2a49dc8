# /// script
# dependencies = ["PyMySQL[rsa]==1.2.4"]
# ///
"""Inserts each value into a table in MySQL or MariaDB. The value has no unique key, which would hide duplicates.

mysql://USER[:PASSWORD]@HOST[:PORT]/DATABASE, with tls=true for TLS. tls_cert and tls_key are the PEM files of a client certificate.
"""
import functools, os, sys
from urllib.parse import unquote, unquote_to_bytes, urlsplit

import pymysql
from pymysql.constants.ER import NO_SUCH_TABLE

from client_support import TIMEOUT, note_arrival, parse_options, serve, time_limit, tls_context

URL = urlsplit(os.environ["KTCW_URL"])
DEFAULTS = {"tls": "false", "tls_cert": "", "tls_key": ""}
# Other drivers have these names for `tls`.
DEFAULTS |= {"ssl": "", "useSSL": "", "ssl-mode": "", "ssl_mode": "", "sslmode": "", "sslMode": ""}
# With these, drivers are told how to check the server's certificate. Here they have no effect, because any is accepted.
DEFAULTS |= {"ssl-ca": "", "ssl_ca": "", "ssl_verify_cert": "", "ssl_verify_identity": "", "sslaccept": "", "verifyServerCertificate": ""}
OPTIONS = parse_options(URL.query, DEFAULTS)
BATCH = 1000  # values
TLS_ON = {"true", "1", "skip-verify", "require", "required", "verify_ca", "verify-ca", "verify_identity", "verify-full"}
TLS_OFF = {"", "false", "0", "disable", "disabled", "prefer", "preferred"}
USES_TLS = bool(OPTIONS["tls_cert"])
for name in ["tls", "ssl", "useSSL", "ssl-mode", "ssl_mode", "sslmode", "sslMode"]:
    if OPTIONS[name].lower() not in TLS_ON | TLS_OFF:
        sys.exit(f"{name} has an unknown value; write tls=true or tls=false instead")
    USES_TLS |= OPTIONS[name].lower() in TLS_ON
TLS = tls_context(OPTIONS)


def connect(read_timeout=TIMEOUT):
    return pymysql.connect(
        host=URL.hostname, port=URL.port or 3306, database=unquote(URL.path[1:]),
        **({"ssl": TLS} if USES_TLS else {"ssl_disabled": True}),
        user=unquote(URL.username or "root"), password=unquote_to_bytes(URL.password or ""),
        # By default, PyMySQL commits nothing, and waits for ever.
        autocommit=True, connect_timeout=TIMEOUT, read_timeout=read_timeout, write_timeout=TIMEOUT,
    )


writer = functools.cache(connect)


def execute(connection, sql):
    """Creates the table if it is missing. A read-only replica would refuse that even if it exists."""
    cursor = connection.cursor()
    try:
        cursor.execute(sql)
    except pymysql.ProgrammingError as error:
        if error.args[0] != NO_SUCH_TABLE:
            raise
        # Galera and Group Replication need a primary key.
        cursor.execute("CREATE TABLE IF NOT EXISTS ktcw_values (id BIGINT AUTO_INCREMENT PRIMARY KEY, value BIGINT NOT NULL)")
        cursor.execute(sql)
    return cursor.fetchall()


def add(value):
    execute(writer(), f"INSERT INTO ktcw_values (value) VALUES ({value:d})")
    return {}


def read(timeout):
    # Each read has a new connection, so that the reads reach all replicas behind a Service.
    # The driver's connect_timeout does not cover the login.
    with time_limit(TIMEOUT):
        connection = connect(read_timeout=max(timeout, TIMEOUT))
    values = []
    with connection, time_limit(timeout):
        # Otherwise a node of Galera answers before it has applied the latest commits.
        if ("wsrep_on", "ON") in execute(connection, "SHOW VARIABLES LIKE 'wsrep_on'"):
            execute(connection, "SET SESSION wsrep_sync_wait = 1")
        last_id = 0
        while rows := execute(connection, f"SELECT id, value FROM ktcw_values WHERE id > {last_id:d} ORDER BY id LIMIT {BATCH}"):
            values += [value for _, value in rows]
            last_id = rows[-1][0]
            note_arrival()
            # Other clients may add values all the time, so an empty batch might never come.
            if len(rows) < BATCH:
                break
    return {"values": values, "acknowledged": "the commit has returned"}


serve(add, read, after_failed_add=writer.cache_clear)
