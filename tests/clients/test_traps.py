"""The ways in which one server or driver can fake an acknowledgement, or hide a value. docs/clients.md lists them."""
import contextlib, signal
from concurrent.futures import ThreadPoolExecutor

import pytest, redis

import servers
from harness import Client, eventually, only
from proxy import free_port
from servers import valkey_process


@only(servers.postgresql)
def test_a_commit_that_no_standby_has_is_unknown_even_after_a_cancel(server, client):
    cancel = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
    with servers.absent_standby(server.admin):
        eventually(lambda: client.add(1) == "unknown")
        server.admin.execute(cancel)
        with ThreadPoolExecutor() as pool:
            reply = pool.submit(client.ask, op="add", value=2)
            eventually(lambda: server.admin.execute(cancel) and reply.done())
        assert reply.result()["result"] == "unknown" and "canceling wait" in reply.result()["error"]
        with Client("postgresql", server.url + "&synchronous_commit=local") as local:
            assert local.add(3) == "ok" and "synchronous_commit = local" in local.ask(op="read")["acknowledged"]


@only(servers.mariadb)
def test_a_write_that_times_out_or_is_refused_is_unknown_and_never_killed(server, client):
    server.admin.execute("LOCK TABLES app.ktcw_values WRITE")
    assert client.add(1) == "unknown"
    server.admin.execute("UNLOCK TABLES")
    server.admin.execute("SET GLOBAL read_only = 1")
    try:
        assert client.add(2) == "unknown" and 2 not in client.read()
    finally:
        server.admin.execute("SET GLOBAL read_only = 0")
    # KILL QUERY would end the wait of semi-synchronous replication with success.
    server.admin.execute("SHOW GLOBAL STATUS LIKE 'Com_kill'")
    assert server.admin.fetchone()[1] == "0"


@only(servers.mongodb)
def test_a_write_concern_that_is_not_met_is_unknown(server):
    with Client("mongodb", server.url.replace("w=majority", "w=2")) as client:
        assert client.add(1) == "unknown"


@only(servers.rabbitmq)
def test_a_publish_to_a_missing_queue_is_unknown(server, client):
    server.wipe()
    assert client.add(1) == "unknown"


@only(servers.rabbitmq)
@pytest.mark.parametrize("queue_type", ["classic", "quorum"])
def test_two_readers_of_a_long_queue_get_everything_or_an_error(server, queue_type):
    url, values = server.url.replace("quorum", queue_type), list(range(1, 2501))
    with Client("rabbitmq", url) as first, Client("rabbitmq", url) as second, ThreadPoolExecutor() as pool:
        assert first.read() == [] and {first.add(value) for value in values} == {"ok"}
        for reply in pool.map(lambda client: client.ask(op="read"), [first, second]):
            assert reply["result"] == "unknown" or sorted(reply["replicas"]["leader"]) == values
        assert first.read() == second.read() == values


@only(servers.minio)
def test_an_object_without_its_content_is_lost(server, client):
    assert client.add(1) == client.add(2) == "ok"
    server.admin.put_object(Key="ktcw/1", Body=b"\0")
    assert client.read() == [2]


@contextlib.contextmanager
def valkeys(directory, options):
    """Runs one Valkey for each list of options, and yields the process and a connection of each, by port."""
    with contextlib.ExitStack() as stack:
        started = {}
        for port, own in options.items():
            (directory / str(port)).mkdir()
            own = [*own, "--repl-diskless-sync-delay", 0] if "--sentinel" not in own else own
            started[port] = stack.enter_context(valkey_process(directory / str(port), port, *own)), redis.Redis("127.0.0.1", port)
        yield started


def is_following(connection):
    return connection.info("replication").get("master_link_status") == "up"


def test_valkey_wait_counts_only_replicas_that_have_the_write(tmp_path):
    primary, replica = free_port(), free_port()
    with valkeys(tmp_path, {primary: ["--appendonly", "yes"], replica: ["--replicaof", "127.0.0.1", primary]}) as started:
        eventually(lambda: is_following(started[replica][1]))
        with Client("redis", f"redis://127.0.0.1:{primary}?wait=1&waitaof_local=1") as client:
            eventually(lambda: client.add(1) == "ok")
            started[replica][0].send_signal(signal.SIGSTOP)
            assert client.add(2) == "unknown"
            # On a new connection, WAIT would count the replica.
            started[primary][1].client_kill_filter(_type="normal")
            assert client.add(3) == client.add(4) == "unknown"
        with Client("redis", f"redis://127.0.0.1:{primary}?waitaof_replicas=1") as client:
            assert client.add(5) == "unknown"


def survives_a_failover(url, kill_primary):
    with Client("redis", url) as client:
        eventually(lambda: client.read() == [])
        assert client.add(1) == "ok"
        kill_primary()
        eventually(lambda: client.add(2) == "ok")
        assert client.read()[0] == 1 and 2 in client.read()


def test_valkey_sentinel_leads_to_the_new_primary(tmp_path):
    primary, replica, sentinel = free_port(), free_port(), free_port()
    config = tmp_path / "sentinel.conf"
    config.write_text(f"sentinel monitor main 127.0.0.1 {primary} 1\nsentinel down-after-milliseconds main 1000\n")
    with valkeys(tmp_path, {primary: [], replica: ["--replicaof", "127.0.0.1", primary], sentinel: [config, "--sentinel"]}) as started:
        eventually(lambda: is_following(started[replica][1]) and started[sentinel][1].sentinel_slaves("main"))

        def kill_primary():
            eventually(lambda: started[replica][1].llen("ktcw:values"))
            started[primary][0].kill()

        survives_a_failover(f"redis+sentinel://127.0.0.1:{sentinel}/main", kill_primary)


def test_valkey_cluster_leads_to_the_new_owner_of_the_key(tmp_path):
    buses = {free_port(): free_port() for _ in range(4)}
    options = {port: ["--cluster-enabled", "yes", "--cluster-node-timeout", 1000, "--cluster-port", bus] for port, bus in buses.items()}
    with valkeys(tmp_path, options) as started:
        (owner_port, *_, entry_port), (owner, replica, other, entry) = buses, [connection for _, connection in started.values()]
        slot = owner.execute_command("CLUSTER KEYSLOT", "ktcw:values")
        for node, slots in [(owner, [slot, slot]), (other, [0, slot - 1]), (entry, [slot + 1, 16383])]:
            node.execute_command("CLUSTER ADDSLOTSRANGE", *slots)
        for node in [replica, other, entry]:
            node.execute_command("CLUSTER MEET", "127.0.0.1", owner_port, buses[owner_port])
        eventually(lambda: replica.execute_command("CLUSTER REPLICATE", owner.execute_command("CLUSTER MYID")))
        eventually(lambda: is_following(replica) and all(len(node.execute_command("CLUSTER NODES")) == 4 for node in [other, entry]))

        def kill_owner():
            eventually(lambda: owner.info("replication")["master_repl_offset"] == replica.info("replication")["master_repl_offset"])
            started[owner_port][0].kill()

        survives_a_failover(f"redis://127.0.0.1:{entry_port}", kill_owner)
