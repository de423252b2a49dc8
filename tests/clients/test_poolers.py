"""The clients behind PgBouncer and twemproxy, which share their connections to the server among all clients."""
from concurrent.futures import ThreadPoolExecutor

import psycopg, pytest

import servers
from harness import LOGIN, PASSWORD, Client, eventually, only, process
from proxy import free_port

# A default is evaluated in the writer's transaction, so each row records the level of its commit.
TABLE_WITH_LEVELS = """
    CREATE TABLE ktcw_values (value bigint, level text DEFAULT current_setting('synchronous_commit'));
    GRANT ALL ON ktcw_values TO app
"""


@pytest.fixture
def pooled_url(server, tmp_path):
    server.admin.execute(TABLE_WITH_LEVELS)
    with servers.pgbouncer(tmp_path, server.proxy.server_port, "app", PASSWORD) as port:
        yield f"postgresql://{LOGIN}@127.0.0.1:{port}/postgres"


def as_another_client(url, sql):
    with psycopg.connect(url, autocommit=True) as connection:
        cursor = connection.execute(sql)
        return cursor.fetchone()[0] if cursor.description else None


@only(servers.postgresql)
def test_pgbouncer_passes_our_level_on_to_no_other_client(pooled_url):
    with Client("postgresql", pooled_url + "?synchronous_commit=off") as client:
        assert client.add(1) == "ok" and client.read() == [1]
        assert as_another_client(pooled_url, "SHOW synchronous_commit") == "on"


@only(servers.postgresql)
@pytest.mark.parametrize("parameter, level", [("on", "on"), ("local", "local"), ("default", "on")])
def test_pgbouncer_commits_our_rows_with_the_reported_level_whatever_another_client_has_set(server, pooled_url, parameter, level):
    with Client("postgresql", f"{pooled_url}?synchronous_commit={parameter}") as client:
        assert client.add(1) == "ok"
        as_another_client(pooled_url, "SET synchronous_commit = off")
        assert client.add(2) == "ok"
        assert server.admin.execute("SELECT level FROM ktcw_values").fetchall() == [(level,), (level,)]
        assert client.ask(op="read")["acknowledged"].endswith(f"synchronous_commit = {level}")


@only(servers.postgresql)
def test_pgbouncer_keeps_no_prepared_statement_of_a_long_read(server, pooled_url):
    values = list(range(1, 10_001))
    server.fill(values)
    with Client("postgresql", pooled_url) as client:
        assert client.read() == client.read() == values
    assert as_another_client(pooled_url, "SELECT count(*) FROM pg_prepared_statements") == 0


@only(servers.postgresql)
def test_pgbouncer_does_not_hide_that_the_wait_for_a_standby_was_cancelled(server, pooled_url):
    cancel = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
    as_another_client(pooled_url, "SET synchronous_commit = off")
    with servers.absent_standby(server.admin), Client("postgresql", pooled_url) as client, ThreadPoolExecutor() as pool:

        def add_and_cancel():
            reply = pool.submit(client.ask, op="add", value=1)
            eventually(lambda: server.admin.execute(cancel) and reply.done())
            return reply.result()

        # The server needs a moment to apply its new configuration.
        eventually(lambda: "canceling wait" in add_and_cancel().get("error", ""), 20)


@pytest.mark.parametrize("password", [None, "sesame"])
def test_twemproxy_passes_on_adds_and_reads(tmp_path, password):
    server_port = free_port()
    port = free_port()
    pool = f"pool:\n  listen: 127.0.0.1:{port}\n  redis: true\n  servers:\n    - 127.0.0.1:{server_port}:1\n"
    (tmp_path / "pool.yml").write_text(pool + (f"  redis_auth: {password}\n" if password else ""))
    twemproxy = ["nutcracker", "--conf-file=pool.yml", "--stats-addr=127.0.0.1", f"--stats-port={free_port()}"]
    with servers.valkey_process(tmp_path, server_port, "--requirepass", password or ""), process(twemproxy, port, tmp_path):
        with Client("redis", f"redis://:{password or ''}@127.0.0.1:{port}") as client:
            assert client.read() == [] and client.add(1) == "ok" and client.read() == [1]
