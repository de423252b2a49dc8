"""What every client promises: it reports exactly what the server has acknowledged, and what the server has."""
import re, time

from harness import LOGIN, Client, eventually

VALUE = 7_654_321


def test_an_empty_server_has_no_values_and_neither_has_one_that_lost_everything(server, client):
    assert client.add(1) == "ok" and client.read() == [1]
    server.wipe()
    eventually(lambda: client.read() == [], 20)


def test_a_read_that_fails_at_any_point_is_never_a_short_list(server, client):
    values = list(range(1, 101))
    assert {client.add(value) for value in values} == {"ok"}
    server.proxy.answer_limit = 10**9
    client.read()
    size = 10**9 - server.proxy.answer_limit
    for limit in [0, size // 2, size * 4 // 5]:
        server.proxy.answer_limit = limit
        reply = client.ask(op="read", timeout=5)
        assert reply["result"] == "unknown" and reply["error"], f"after {limit} of {size} bytes: {reply}"
        server.proxy.reset()
        eventually(lambda: client.read() == values, 30)


def spoil_an_answer(server, client, delay):
    assert client.add(1) == "ok"
    server.proxy.spoil_answer_to(VALUE, delay)
    result = client.add(VALUE)
    assert server.proxy.hits, "the proxy has not seen the write"
    # Only these drivers may resend, because their servers recognize the second copy.
    if server.client in ["mongodb", "kafka"]:
        assert result in ["ok", "unknown"]
    else:
        assert (result, server.proxy.hits) == ("unknown", 1)
    time.sleep(delay or 0)
    server.proxy.reset()
    eventually(lambda: client.add(2) == "ok", 30)
    assert client.read().count(VALUE) == 1


def test_a_write_whose_answer_is_lost_is_stored_once(server, client):
    spoil_an_answer(server, client, None)


def test_a_write_whose_answer_is_late_is_stored_once(server, client):
    spoil_an_answer(server, client, 7)


def test_the_first_request_of_a_new_client_may_be_an_add(server, client):
    with Client(server.client, server.url) as newcomer:
        assert newcomer.add(1) == "ok"
    assert client.read() == [1]


def test_thirty_reads_lose_nothing(client):
    values = list(range(1, 21))
    assert {client.add(value) for value in values} == {"ok"}
    assert [client.read() for _ in range(30)] == [values] * 30


def test_a_wrong_password_is_named_and_not_printed(server):
    with Client(server.client, server.url.replace(LOGIN, "app:sesame")) as client:
        replies = [client.ask(op="read"), client.ask(op="add", value=1)]
        for reply in replies:
            assert reply["result"] == "unknown" and re.search("auth|password|access.(denied|refused)|signature", reply["error"], re.I), reply
        assert "sesame" not in f"{replies} {client.end()}"


def test_tls_accepts_any_certificate(server):
    with Client(server.client, server.tls_url) as client:
        assert client.read() == [] and client.add(1) == "ok" and client.read() == [1]
