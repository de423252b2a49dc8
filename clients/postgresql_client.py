# /// script
# dependencies = ["psycopg[binary]==3.3.11"]
# ///
"""Inserts each value into a table in PostgreSQL. The value has no unique key, which would hide duplicates.

postgresql://USER[:PASSWORD]@HOST[:PORT]/DATABASE. Parameters that DEFAULTS lacks go to libpq, such as sslmode=require for TLS.
Like a connection pool, the client keeps its connection until that fails, so it stays with an isolated primary.
"""
import contextlib, functools, json, os, signal, sys
from urllib.parse import parse_qsl, urlsplit

import psycopg

URL = urlsplit(os.environ["KTCW_URL"])
# `standbys` lists further hosts to read from, such as db-0,db-1. Those that are not standbys at that moment are left out.
DEFAULTS = {"synchronous_commit": "default", "standbys": ""}
OPTIONS = DEFAULTS | dict(parse_qsl(URL.query))
# From a database in the encoding SQL_ASCII, psycopg would return text as bytes.
LIBPQ = {"client_encoding": "utf8"} | {name: value for name, value in OPTIONS.items() if name not in DEFAULTS}
TIMEOUT = 4 * int(os.environ["KTCW_TIME_DILATION"])  # seconds


def time_out(*_):
    # Do not cancel the statement: a cancel ends the wait for a synchronous standby with success.
    raise TimeoutError("the server has not answered")


def connect(**settings):
    connection = psycopg.connect(f"postgresql://{URL.netloc}{URL.path}", autocommit=True, **(LIBPQ | settings))
    if OPTIONS["synchronous_commit"] != "default":
        connection.execute("SELECT set_config('synchronous_commit', %s, false)", [OPTIONS["synchronous_commit"]])
    return connection


writer = functools.cache(connect)


def execute(connection, sql):
    """Creates the table if it is missing. A read-only standby would refuse that even if it exists."""
    try:
        return connection.execute(sql)
    except psycopg.errors.UndefinedTable:
        connection.execute("CREATE TABLE IF NOT EXISTS ktcw_values (id bigserial PRIMARY KEY, value bigint NOT NULL)")
        return connection.execute(sql)


def add(value):
    # If someone else cancels the wait for the standby, the only sign is a warning, which psycopg does not raise.
    notices = []
    note = lambda notice: notices.append((notice.severity_nonlocalized, notice.message_primary))
    writer().add_notice_handler(note)
    execute(writer(), f"INSERT INTO ktcw_values (value) VALUES ({value:d})")
    writer().remove_notice_handler(note)
    if warning := dict(notices).get("WARNING"):
        raise Warning(warning)
    return {}


def select(connection):
    return [value for (value,) in execute(connection, "SELECT value FROM ktcw_values")]


def read():
    # Each read has a new connection, so that the reads reach all replicas behind a Service.
    with contextlib.closing(connect()) as connection:
        (level,) = connection.execute("SHOW synchronous_commit").fetchone()
        reply = {"acknowledged": f"the commit has returned without a warning, with synchronous_commit = {level}"}
        replicas = {URL.hostname: select(connection)}
    for host in filter(None, OPTIONS["standbys"].split(",")):
        with contextlib.closing(connect(host=host)) as connection:
            if connection.execute("SELECT pg_is_in_recovery()").fetchone()[0]:
                replicas[host] = select(connection)
    return reply | ({"replicas": replicas} if OPTIONS["standbys"] else {"values": replicas[URL.hostname]})


signal.signal(signal.SIGALRM, time_out)
for line in sys.stdin:
    request = json.loads(line)
    try:
        signal.alarm(TIMEOUT if request["op"] == "add" else 3 * TIMEOUT)
        reply = {"result": "ok", **(add(request["value"]) if request["op"] == "add" else read())}
        signal.alarm(0)
    except Exception as error:
        signal.alarm(0)
        # The write may have arrived, so this is not "failed".
        reply = {"result": "unknown", "error": f"{type(error).__name__}: {error}"}
        if writer.cache_info().currsize:
            writer().close()
            writer.cache_clear()
    print(json.dumps({"id": request["id"], **reply}), flush=True)
