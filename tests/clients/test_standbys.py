"""What the client for PostgreSQL says about the hosts in `standbys`."""
import contextlib, subprocess

import psycopg, pytest

from harness import Client, eventually, process
from proxy import free_port
from servers import POSTGRESQL, UNPRIVILEGED, pgbouncer

PRIMARY = "127.0.0.2"
STANDBY = "127.0.0.3"


@pytest.fixture
def port(tmp_path):
    """Runs a primary and its standby, which have the same port. Both have the value 1."""
    port = free_port()

    def run(program, *arguments):
        subprocess.run([*UNPRIVILEGED, POSTGRESQL / program, "--no-sync", "--username=postgres", *arguments], check=True, capture_output=True)

    @contextlib.contextmanager
    def serve(host):
        command = [*UNPRIVILEGED, POSTGRESQL / "postgres", "-D", ".", "-h", host, "-p", port, "-k", ""]
        with process(command, port, tmp_path / host, host):
            eventually(lambda: ask(host, port, "SELECT true"))
            yield

    run("initdb", "--auth=trust", tmp_path / PRIMARY)
    with serve(PRIMARY):
        with Client("postgresql", f"postgresql://postgres@{PRIMARY}:{port}/postgres") as client:
            assert client.add(1) == "ok"
        run("pg_basebackup", f"--host={PRIMARY}", f"--port={port}", "--checkpoint=fast", "--write-recovery-conf", "-D", tmp_path / STANDBY)
        with serve(STANDBY):
            yield port


def ask(host, port, sql):
    with psycopg.connect(host=host, port=port, user="postgres", autocommit=True) as connection:
        return connection.execute(sql).fetchone()[0]


def read(host, port, standbys):
    with Client("postgresql", f"postgresql://postgres@{host}:{port}/postgres?standbys={standbys}") as client:
        reply = client.ask(op="read")
    assert reply["result"] == "ok", reply
    return reply["replicas"], reply["promoted"]


def test_a_standby_is_a_replica_and_not_promoted(port):
    assert read(PRIMARY, port, STANDBY) == ({PRIMARY: [1], STANDBY: [1]}, [])


def test_a_former_standby_that_the_url_leads_to_is_promoted(port):
    assert ask(STANDBY, port, "SELECT pg_promote()")
    assert read(STANDBY, port, f"{PRIMARY},{STANDBY}") == ({STANDBY: [1]}, [STANDBY])


def test_a_former_standby_that_the_url_leads_to_through_pgbouncer_is_promoted(port, tmp_path):
    assert ask(STANDBY, port, "SELECT pg_promote()")
    with pgbouncer(tmp_path, port, "postgres", "", STANDBY) as pooled_port:
        assert read("127.0.0.1", pooled_port, f"{PRIMARY}:{port},{STANDBY}:{port}") == ({"127.0.0.1": [1]}, [f"{STANDBY}:{port}"])


def test_a_former_standby_that_is_a_second_primary_is_left_out(port):
    assert ask(STANDBY, port, "SELECT pg_promote()")
    assert read(PRIMARY, port, STANDBY) == ({PRIMARY: [1]}, [])
