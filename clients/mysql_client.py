# /// script
# dependencies = ["PyMySQL[rsa]==1.2.4"]
# ///
"""Inserts each value into a table in MySQL or MariaDB. The value has no unique key, which would hide duplicates.

mysql://USER[:PASSWORD]@HOST[:PORT]/DATABASE, with tls=true for TLS.
"""
import functools, json, os, ssl, sys
from urllib.parse import parse_qsl, unquote, unquote_to_bytes, urlsplit

import pymysql
from pymysql.constants.ER import NO_SUCH_TABLE

URL = urlsplit(os.environ["KTCW_URL"])
DEFAULTS = {"tls": "false"}
OPTIONS = DEFAULTS | dict(parse_qsl(URL.query))
if unknown := OPTIONS.keys() - DEFAULTS:
    sys.exit(f"unknown parameter in the URL: {min(unknown)}; accepted: {', '.join(DEFAULTS)}")
TIMEOUT = 4 * int(os.environ["KTCW_TIME_DILATION"])  # seconds
TLS = ssl.create_default_context()
TLS.check_hostname, TLS.verify_mode = False, ssl.CERT_NONE


def connect():
    return pymysql.connect(
        host=URL.hostname, port=URL.port or 3306, database=unquote(URL.path[1:]),
        **({"ssl": TLS} if json.loads(OPTIONS["tls"]) else {"ssl_disabled": True}),
        user=unquote(URL.username or "root"), password=unquote_to_bytes(URL.password or ""),
        # By default, PyMySQL commits nothing, and waits for ever.
        autocommit=True, connect_timeout=TIMEOUT, read_timeout=TIMEOUT, write_timeout=TIMEOUT,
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


def read():
    # Each read has a new connection, so that the reads reach all replicas behind a Service.
    with connect() as connection:
        # Otherwise a node of Galera answers before it has applied the latest commits.
        if ("wsrep_on", "ON") in execute(connection, "SHOW VARIABLES LIKE 'wsrep_on'"):
            execute(connection, "SET SESSION wsrep_sync_wait = 1")
        values = [value for (value,) in execute(connection, "SELECT value FROM ktcw_values")]
    return {"values": values, "acknowledged": "the commit has returned"}


for line in sys.stdin:
    request = json.loads(line)
    try:
        reply = {"result": "ok", **(add(request["value"]) if request["op"] == "add" else read())}
    except Exception as error:
        # The write may have arrived, so this is not "failed".
        reply = {"result": "unknown", "error": f"{type(error).__name__}: {error}"}
        writer.cache_clear()
    print(json.dumps({"id": request["id"], **reply}), flush=True)
