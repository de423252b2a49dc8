"""Logins as charts set them up: client certificates, and a Sentinel with its own password."""
import contextlib, os, re
from urllib.parse import quote, urlencode

import pytest, redis

import servers
from harness import CLIENTS, LOGIN, PASSWORD, Client, certificate, client_certificate, only
from proxy import free_port
from servers import valkey_process

NAMES = [script.name.removesuffix("_client.py") for script in sorted(CLIENTS.glob("*_client.py"))]


class Identity:
    """A client certificate, and the parameters of a URL that name it."""

    def __init__(self, directory):
        self.authority, self.cert, self.key = client_certificate(directory)
        self.parameters = urlencode({"tls_cert": self.cert, "tls_key": self.key})


@pytest.fixture(scope="module")
def identity(tmp_path_factory):
    return Identity(tmp_path_factory.mktemp("identity"))


@pytest.fixture(scope="module", params=servers.ALL, ids=lambda start: start.__name__)
def running(request, tmp_path_factory, identity):
    """Unlike the servers of other tests, these demand a certificate."""
    yield from request.param(tmp_path_factory.mktemp(request.param.__name__), identity.authority)


def with_parameters(url, parameters):
    return url + ("&" if "?" in url else "?") + parameters


def assert_works(name, url):
    with Client(name, url) as client:
        assert client.read() == [] and client.add(1) == "ok" and client.read() == [1]


def refusal(name, url):
    """The error of a read, which must fail like the add before it."""
    with Client(name, url) as client:
        assert client.add(1) == "unknown"
        reply = client.ask(op="read")
    assert reply["result"] == "unknown", reply
    return reply["error"]


def complaint(name, url):
    """What a client prints that must end before its first request."""
    with Client(name, url) as client:
        assert client.process.wait(30) == 1
        return client.end()


def test_a_certificate_turns_tls_on_and_is_accepted(server, identity):
    url = re.sub("[?&](tls=true|sslmode=require)$", "", server.tls_url)
    assert_works(server.client, with_parameters(url, identity.parameters))


def test_the_key_may_be_in_the_file_of_the_certificate(server, identity, tmp_path):
    both = tmp_path / "both.pem"
    both.touch(0o600)
    both.write_text(identity.key.read_text() + identity.cert.read_text())
    assert_works(server.client, with_parameters(server.tls_url, urlencode({"tls_cert": both})))


def test_the_server_refuses_a_client_without_a_certificate(server):
    assert refusal(server.client, server.tls_url)


@only(servers.rabbitmq)
def test_without_a_user_the_certificate_is_the_login(server, identity):
    assert_works("rabbitmq", with_parameters(server.tls_url.replace(f"{LOGIN}@", ""), identity.parameters))


@only(servers.web)
def test_a_web_server_gets_only_the_other_parameters(server, identity):
    server.paths.clear()
    assert_works("http", f"{server.tls_url}?a=%2f+b&{identity.parameters}&flag")
    assert set(server.paths) == {"/values?a=%2f+b&flag"}


@only(servers.mongodb)
def test_a_killed_client_leaves_no_copy_of_the_key(server, identity, tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    assert_works("mongodb", with_parameters(server.tls_url, identity.parameters))
    assert os.listdir(tmp_path) == []


@pytest.mark.parametrize(
    "name, scheme, with_tls",
    [("redis", "redis", "rediss"), ("redis", "redis+sentinel", "rediss+sentinel"), ("rabbitmq", "amqp", "amqps"), ("http", "http", "https")],
)
def test_a_certificate_needs_a_scheme_with_tls(identity, name, scheme, with_tls):
    assert f"write {with_tls}://" in complaint(name, f"{scheme}://db/0?{identity.parameters}")


@pytest.mark.parametrize("name", NAMES)
def test_an_unusable_certificate_is_named_and_not_printed(identity, name):
    scheme = {"redis": "rediss", "rabbitmq": "amqps", "http": "https"}.get(name, name)
    for parameters in [{"tls_cert": "sesame"}, {"tls_cert": identity.cert}, {"tls_key": identity.key}]:
        printed = complaint(name, f"{scheme}://db/0?{urlencode(parameters)}")
        assert printed.startswith("tls_cert must name a PEM file") and "sesame" not in printed


@contextlib.contextmanager
def sentinel(directory, authority=None):
    """Runs a primary with a password, and its Sentinel. Yields the client's URL, and an administrator's connection to the Sentinel."""
    plain_ports = [free_port(), free_port()]
    ports = [free_port(), free_port()] if authority else plain_ports
    cert, key = certificate(directory)
    tls = lambda port: ["--tls-port", port, "--tls-cert-file", cert, "--tls-key-file", key, "--tls-ca-cert-file", authority] if authority else []
    config = directory / "sentinel.conf"
    config.write_text(f"sentinel monitor main 127.0.0.1 {ports[0]} 1\n")
    with valkey_process(directory, plain_ports[0], "--requirepass", PASSWORD, *tls(ports[0])):
        with valkey_process(directory, plain_ports[1], config, "--sentinel", *tls(ports[1])):
            scheme = "rediss" if authority else "redis"
            yield f"{scheme}+sentinel://:{quote(PASSWORD, safe='')}@127.0.0.1:{ports[1]}/main", redis.Redis(port=plain_ports[1])


@pytest.mark.parametrize("password", ["&sesame=+ %41ä".encode(), b"sesame\xff\xfe\n"], ids=["text", "binary"])
def test_a_valkey_sentinel_may_have_its_own_password(tmp_path, password):
    with sentinel(tmp_path) as (url, admin):
        admin.execute_command("ACL SETUSER", "default", "resetpass", b">" + password)
        for wrong in [url, f"{url}?sentinel_password=sesame"]:
            error = refusal("redis", wrong)
            assert "the Sentinel has refused" in error and "sesame" not in error
        assert_works("redis", f"{url}?sentinel_password={quote(password, safe='')}")


def test_a_valkey_sentinel_may_have_its_own_user(tmp_path):
    with sentinel(tmp_path) as (url, admin):
        admin.execute_command("ACL SETUSER", "watcher", "on", ">sesame", "+@all")
        admin.execute_command("ACL SETUSER", "default", "resetpass", ">another")
        assert "the Sentinel has refused" in refusal("redis", f"{url}?sentinel_password=sesame")
        assert_works("redis", f"{url}?sentinel_username=watcher&sentinel_password=sesame")


def test_a_valkey_sentinel_may_share_the_password_of_its_primary(tmp_path):
    with sentinel(tmp_path) as (url, admin):
        admin.execute_command("ACL SETUSER", "default", "resetpass", f">{PASSWORD}")
        assert_works("redis", url)


def test_a_valkey_sentinel_gets_the_certificate_too(tmp_path, identity):
    with sentinel(tmp_path, identity.authority) as (url, _):
        assert refusal("redis", url)
        assert_works("redis", f"{url}?{identity.parameters}")


def test_the_password_of_a_valkey_sentinel_needs_its_scheme():
    assert "write redis+sentinel://" in complaint("redis", "redis://db?sentinel_password=sesame")
