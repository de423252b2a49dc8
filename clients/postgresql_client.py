# /// script
# dependencies = ["psycopg[binary]==3.3.11"]
# ///
"""Inserts each value into a table in PostgreSQL. The value has no unique key, which would hide duplicates.

postgresql://USER[:PASSWORD]@HOST[:PORT]/DATABASE. Parameters that DEFAULTS lacks go to libpq, such as sslmode=require for TLS.
tls_cert and tls_key are the PEM files of a client certificate.
Like a connection pool, the client keeps its connection until that fails, so it stays with an isolated primary.
"""
import contextlib, functools, os, sys
from urllib.parse import parse_qsl, urlsplit

import psycopg
from psycopg.sql import quote

from client_support import TIMEOUT, check_certificate, has_certificate, note_arrival, serve, time_limit

URL = urlsplit(os.environ["KTCW_URL"])
# `standbys` lists further hosts to read from, such as db-0,db-1:5432. Those that are not standbys at that moment are left out.
DEFAULTS = {"synchronous_commit": "default", "standbys": "", "tls_cert": "", "tls_key": ""}
OPTIONS = DEFAULTS | dict(parse_qsl(URL.query))
# From a database in the encoding SQL_ASCII, psycopg would return text as bytes.
LIBPQ = {"client_encoding": "utf8"} | {name: value for name, value in OPTIONS.items() if name not in DEFAULTS}
# Other drivers have these names, and libpq refuses them.
for name in ["tls", "ssl"]:
    if name in LIBPQ:
        mode = {"true": "require", "1": "require", "no-verify": "require", "false": "disable", "0": "disable"}.get(LIBPQ.pop(name).lower())
        LIBPQ.setdefault("sslmode", mode or sys.exit(f"{name} must be true or false"))
# A server's certificate can only be checked with that of its authority. Without one, any is accepted.
if LIBPQ.get("sslmode") in ["no-verify", "verify-ca", "verify-full"]:
    has_authority = "sslrootcert" in LIBPQ or "PGSSLROOTCERT" in os.environ
    if LIBPQ["sslmode"] == "no-verify" or not has_authority:
        LIBPQ["sslmode"] = "require"
# libpq would connect without a certificate whose file is missing.
check_certificate(OPTIONS)
if has_certificate(OPTIONS):
    LIBPQ |= {"sslcert": OPTIONS["tls_cert"], "sslkey": OPTIONS["tls_key"] or OPTIONS["tls_cert"]}
    if not LIBPQ.get("sslmode", "").startswith("verify-"):
        LIBPQ["sslmode"] = "require"
# The level lasts for one transaction, because a pooler shares its sessions among clients. NULL stands for the server's level.
LEVEL = None if OPTIONS["synchronous_commit"] == "default" else OPTIONS["synchronous_commit"]
SET_LEVEL = f"set_config('synchronous_commit', {quote(LEVEL)}, true)"
# This tells servers apart even behind a pooler, which may reach a server at another address than we do.
START_TIME = "extract(epoch FROM pg_postmaster_start_time())"


def connect(**address):
    settings = {"connect_timeout": TIMEOUT} | LIBPQ | address
    # Behind a pooler, a prepared statement would stay in a session that the next transaction may not get.
    return psycopg.connect(f"postgresql://{URL.netloc}{URL.path}", autocommit=True, prepare_threshold=None, **settings)


writer = functools.cache(connect)


def execute(connection, sql):
    """Creates the table if it is missing. A read-only standby would refuse that even if it exists."""
    try:
        return connection.execute(sql)
    except psycopg.errors.UndefinedTable:
        connection.execute(f"SELECT {SET_LEVEL}; CREATE TABLE IF NOT EXISTS ktcw_values (id bigserial PRIMARY KEY, value bigint NOT NULL)")
        return connection.execute(sql)


def add(value):
    # If someone else cancels the wait for the standby, the only sign is a warning, which psycopg does not raise.
    notices = []
    note = lambda notice: notices.append((notice.severity_nonlocalized, notice.message_primary))
    # The limit does not cancel the statement, because a cancel ends the wait for a synchronous standby with success.
    with time_limit(TIMEOUT):
        writer().add_notice_handler(note)
        execute(writer(), f"INSERT INTO ktcw_values (value) SELECT {value:d} FROM {SET_LEVEL}")
        writer().remove_notice_handler(note)
    if warning := dict(notices).get("WARNING"):
        raise Warning(warning)
    return {}


def select(connection):
    """One transaction keeps the cursor in one session, also behind a pooler."""
    execute(connection, "SELECT value FROM ktcw_values LIMIT 0")
    connection.execute("BEGIN; DECLARE ktcw CURSOR FOR SELECT value FROM ktcw_values")
    values = []
    while rows := connection.execute("FETCH 1000 FROM ktcw").fetchall():
        values += [value for (value,) in rows]
        note_arrival()
    connection.execute("COMMIT")
    return values


def ask(connection, expression):
    return connection.execute(f"SELECT {expression}").fetchone()[0]


def read_all():
    # Each read has a new connection, so that the reads reach all replicas behind a Service.
    with contextlib.closing(connect()) as connection:
        reply = {"acknowledged": f"the commit has returned without a warning, with synchronous_commit = {ask(connection, SET_LEVEL)}"}
        values = select(connection)
        if not OPTIONS["standbys"]:
            return reply | {"values": values}
        start_time = ask(connection, START_TIME)
    replicas = {URL.hostname: values}
    promoted = []
    for standby in filter(None, OPTIONS["standbys"].split(",")):
        host, _, port = standby.partition(":")
        with contextlib.closing(connect(host=host, port=port or None)) as connection:
            if ask(connection, "pg_is_in_recovery()"):
                replicas[standby] = select(connection)
            elif ask(connection, START_TIME) == start_time:
                promoted.append(standby)
    return reply | {"replicas": replicas, "promoted": promoted}


def read(timeout):
    with time_limit(timeout):
        return read_all()


def close_writer():
    if writer.cache_info().currsize:
        writer().close()
        writer.cache_clear()


serve(add, read, after_failed_add=close_writer)
