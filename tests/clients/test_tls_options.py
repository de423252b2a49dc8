"""URLs as applications have them, with the options for TLS of their own drivers."""
import re
import socket

import pytest
import servers
from harness import Client, certificate, only


@pytest.fixture(scope="module")
def stranger(tmp_path_factory):
    """The certificate of an authority that has not signed that of any server."""
    return certificate(tmp_path_factory.mktemp("stranger"))[0]


def with_options(server, options):
    """The URL for TLS, with these options in place of the usual one."""
    url = re.sub("[?&](tls=true|sslmode=require)$", "", server.tls_url)
    return url + ("&" if "?" in url else "?") + options


def assert_works(server, options):
    with Client(server.client, with_options(server, options)) as client:
        assert client.read() == [] and client.add(1) == "ok" and client.read() == [1]


def mongodb_uses_tls(options):
    """Whether the first bytes from the client begin a handshake."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(60)
        with Client("mongodb", f"mongodb://127.0.0.1:{listener.getsockname()[1]}/?{options}") as client:
            print('{"id": 1, "op": "add", "value": 1}', file=client.process.stdin, flush=True)
            with listener.accept()[0] as connection:
                connection.settimeout(60)
                return connection.recv(2) == b"\x16\x03"


@only(servers.mongodb)
@pytest.mark.parametrize(
    "options",
    [
        "tls=true&tlsAllowInvalidCertificates=true",
        "tls=true&tlsAllowInvalidCertificates=false&tlsAllowInvalidHostnames=true",
        "tlsAllowInvalidCertificates=true",
        "tls=true&tlsInsecure=true",
        "TLS=True&tlsdisableocspendpointcheck=true",
        "ssl=true&sslInvalidHostNameAllowed=true&ssl_cert_reqs=CERT_NONE",
        "tls=true&tlsCAFile=/only/in/the/pod.crt&tlsCRLFile=/only/in/the/pod.crl",
        "tlsCAFile={stranger}",
        "tls=false&tlsAllowInvalidHostnames=false",
    ],
)
def test_mongodb_accepts_any_certificate_whatever_the_url_says(server, options, stranger):
    assert_works(server, options.format(stranger=stranger))


def test_an_option_for_tls_turns_it_on_for_mongodb_unless_it_is_turned_off():
    assert mongodb_uses_tls("SSL=true") and mongodb_uses_tls("tlsAllowInvalidCertificates=true")
    assert not mongodb_uses_tls("w=1") and not mongodb_uses_tls("tls=false&tlsAllowInvalidCertificates=true")


@only(servers.postgresql)
@pytest.mark.parametrize(
    "options, is_encrypted",
    [("ssl=true", True), ("tls=True", True), ("sslmode=no-verify", True), ("sslmode=verify-full", True), ("ssl=false", False)],
)
def test_postgresql_takes_the_options_of_other_drivers(server, options, is_encrypted):
    with Client(server.client, with_options(server, f"{options}&application_name={options.replace('=', '-')}")) as client:
        assert client.add(1) == "ok"
        query = "SELECT bool_and(ssl) FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) WHERE application_name = %s"
        assert server.admin.execute(query, [options.replace("=", "-")]).fetchone() == (is_encrypted,)


@only(servers.postgresql)
def test_postgresql_checks_the_certificate_if_it_gets_an_authority(server, stranger):
    with Client(server.client, with_options(server, f"sslmode=verify-ca&sslrootcert={stranger}")) as client:
        assert "certificate verify failed" in client.ask(op="read")["error"]


@only(servers.mysql)
@pytest.mark.parametrize(
    "options", ["tls=skip-verify", "tls=True", "ssl-mode=VERIFY_CA&ssl-ca=/only/in/the/pod.crt", "useSSL=true&verifyServerCertificate=false"]
)
def test_mysql_takes_the_options_of_other_drivers(server, options):
    server.admin.execute("ALTER USER app REQUIRE SSL")
    try:
        assert_works(server, options)
        with Client(server.client, with_options(server, "ssl-mode=DISABLED")) as client:
            assert client.add(2) == "unknown"
    finally:
        server.admin.execute("ALTER USER app REQUIRE NONE")


@only(servers.valkey)
@pytest.mark.parametrize("options", ["ssl_cert_reqs=none", "ssl_cert_reqs=required&ssl_ca_certs=/only/in/the/pod.crt", "skip_verify=true"])
def test_valkey_accepts_any_certificate_whatever_the_url_says(server, options):
    assert_works(server, options)


@only(servers.rabbitmq)
@pytest.mark.parametrize("options", ["verify=verify_none", "verify=verify_peer&cacertfile=/only/in/the/pod.crt"])
def test_rabbitmq_accepts_any_certificate_whatever_the_url_says(server, options):
    assert_works(server, options)


@pytest.mark.parametrize("name", ["kafka", "mongodb", "mysql", "nats", "postgresql", "s3"])
def test_an_unknown_value_of_tls_is_named_and_does_not_turn_it_off(name):
    with Client(name, f"{name}://127.0.0.1:1/0?tls=sesame") as client:
        assert client.process.wait(60) == 1
        printed = client.end()
    assert printed.startswith("tls ") and "true" in printed and "sesame" not in printed
