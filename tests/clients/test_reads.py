"""A read has a connection of its own, and as much time as the request gives it."""
import contextlib, dataclasses, http.server, math, threading, time

import pytest

import servers
from harness import Client, eventually, only


@dataclasses.dataclass
class Stored:
    values: list
    # The bytes that the server sends for one read.
    size: int


@pytest.fixture
def stored(server, client):
    """So many values that each client needs at least ten batches for them."""
    if server.fill:
        values = list(range(1, 12_001))
        server.fill(values)
    else:
        values = list(range(1, {"nats": 1201, "s3": 201}[server.client]))
        with Client(server.client, server.url) as writer:
            assert {writer.add(value) for value in values} == {"ok"}
    before = server.proxy.bytes_passed
    assert client.read(timeout=50) == values
    yield Stored(values, server.proxy.bytes_passed - before)
    server.proxy.reset()


def is_plain_unknown(reply):
    return reply["result"] == "unknown" and reply["error"] and "still_arriving" not in reply


def test_a_slow_read_whose_time_ends_says_that_values_were_still_arriving(server, client, stored):
    server.proxy.bytes_per_second = stored.size / 12
    reply = client.ask(op="read", timeout=8)
    assert reply["result"] == "unknown" and reply.get("still_arriving") is True, reply


class EndlessListing(http.server.BaseHTTPRequestHandler):
    """A bucket whose listing always has another page, so that the time of a read ends inside the driver."""

    def do_GET(self):
        time.sleep(0.3)
        token = f"<NextContinuationToken>{time.monotonic()}</NextContinuationToken>"
        page = f"<ListBucketResult><IsTruncated>true</IsTruncated>{token}</ListBucketResult>".encode()
        self.send_response(200)
        self.send_header("Content-Length", len(page))
        self.end_headers()
        self.wfile.write(page)


def test_a_listing_of_s3_whose_time_ends_says_that_values_were_still_arriving():
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), EndlessListing) as bucket:
        threading.Thread(target=bucket.serve_forever, daemon=True).start()
        with Client("s3", f"s3://127.0.0.1:{bucket.server_port}/drill") as client:
            reply = client.ask(op="read", timeout=3)
        bucket.shutdown()
    assert reply.get("still_arriving") is True, reply


def test_a_slow_read_with_enough_time_has_all_values(server, client, stored):
    server.proxy.bytes_per_second = stored.size / 12
    assert client.read(timeout=50) == stored.values


def test_a_read_outlasts_a_pause_that_an_add_would_not(server, client, stored):
    server.proxy.pause_after(stored.size // 2, 6)
    assert client.read(timeout=50) == stored.values


@only(servers.postgresql, servers.jetstream, servers.rabbitmq)
def test_a_read_may_take_much_longer_than_by_default(server, client, stored):
    server.proxy.pause_after(stored.size // 2, 25)
    assert client.read(timeout=55) == stored.values


def test_a_server_that_stops_in_the_middle_of_a_read_is_not_still_sending(server, client, stored):
    server.proxy.pause_after(stored.size // 2, math.inf)
    assert is_plain_unknown(client.ask(op="read", timeout=8))


def test_a_server_that_never_answers_is_not_still_sending(server, client):
    assert client.add(1) == "ok" and client.read() == [1]
    server.proxy.pause_after(0, math.inf)
    assert is_plain_unknown(client.ask(op="read", timeout=2))


@only(*[start for start in servers.ALL if start not in [servers.minio, servers.web]])
def test_a_login_without_an_answer_does_not_use_up_the_time_for_a_read(server, client):
    """HTTP has no login apart from the request."""
    server.proxy.pause_after(0, math.inf)
    assert is_plain_unknown(client.ask(op="read", timeout=3600))


@only(servers.jetstream)
def test_a_request_that_nats_drops_is_sent_again(server, client):
    assert client.add(1) == "ok"
    server.proxy.request_to_drop = b"STREAM.MSG.GET"
    assert client.read() == [1]
    assert not server.proxy.request_to_drop, "the proxy has not seen the request"


def test_reads_leave_no_connection_open(server, client):
    with Client(server.client, server.url) as writer:
        assert writer.add(1) == "ok"
    assert client.read() == client.read() == [1]
    eventually(lambda: not server.proxy.connections, 10)


def test_a_read_whose_time_ends_leaves_no_connection_open(server, client, stored):
    server.proxy.pause_after(stored.size // 2, math.inf)
    assert client.ask(op="read", timeout=3)["result"] == "unknown"
    eventually(lambda: not server.proxy.connections, 10)


@contextlib.contextmanager
def new_connections_to(port, proxy):
    original = proxy.server_port
    proxy.server_port = port
    try:
        yield
    finally:
        proxy.server_port = original


@only(*[start for start in servers.ALL if start is not servers.web])
def test_a_read_that_cannot_connect_leaves_the_writer_connected(server, client):
    """The skeleton for HTTP has a new connection for each add."""
    assert client.add(1) == "ok"
    with new_connections_to(1, server.proxy):
        assert is_plain_unknown(client.ask(op="read"))
        assert client.add(2) == "ok"


@pytest.mark.parametrize("start", [servers.jetstream, servers.rabbitmq], ids=lambda start: start.__name__)
def test_a_node_that_returns_as_a_cluster_of_its_own_lacks_the_values(start, tmp_path_factory):
    run = lambda: contextlib.contextmanager(start)(tmp_path_factory.mktemp(start.__name__))
    with run() as old, run() as empty, Client(old.client, old.url) as client:
        assert client.read() == [] and client.add(1) == "ok"
        with new_connections_to(empty.proxy.server_port, old.proxy):
            assert client.read() == []
            assert client.add(2) == "ok"
        assert client.read() == [1, 2]


@only(servers.rabbitmq)
@pytest.mark.parametrize("queue_type", ["classic", "quorum"])
def test_a_queue_with_more_messages_than_one_consumer_may_hold_is_read_in_full(server, queue_type):
    values = list(range(1, 66_001))
    with Client("rabbitmq", server.url.replace("quorum", queue_type)) as client:
        assert client.read() == []
        server.fill(values)
        assert client.read(timeout=55) == values
