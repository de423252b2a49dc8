"""Each function runs a real server with a login, behind a proxy, and yields a `Server`.

With an `authority`, which is the path of its certificate, the server accepts TLS only from clients with a certificate that it has signed.
"""
import asyncio, contextlib, dataclasses, http.server, json, os, shutil, ssl, subprocess, threading
from base64 import b64encode
from typing import Callable

import aio_pika, boto3, nats, psycopg, pymongo, pymysql, redis
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient

from harness import LOGIN, PASSWORD, SERVERS, certificate, eventually, process
from proxy import Proxy, free_port, tls_gateway

POSTGRESQL = SERVERS / "postgresql/bin"
# PostgreSQL and PgBouncer refuse to run as root, so they get a user namespace in which they are someone else.
UNPRIVILEGED = ["unshare", "--map-user=1000", "--map-group=1000"] if os.geteuid() == 0 else []


@dataclasses.dataclass
class Server:
    client: str
    url: str
    # Reaches the same data with TLS.
    tls_url: str
    proxy: Proxy
    # Deletes the client's table, key, queue or bucket.
    wipe: Callable
    # An administrator's connection, for the tests of one server.
    admin: object = None
    # Stores a list of values at once, where the client would need too long for several batches.
    fill: Callable = None
    # The path and query of each request to the web server.
    paths: list = None


def ports():
    """The server's plain port, its port for TLS, and a proxy for the first."""
    port = free_port()
    return port, free_port(), Proxy(port)


def server_context(cert, key, authority):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(cert, key)
    if authority:
        context.load_verify_locations(authority)
        context.verify_mode = ssl.CERT_REQUIRED
    return context


def valkey_process(directory, port, *options):
    command = [SERVERS / "valkey-server/bin/valkey-server", *options, "--port", port, "--bind", "127.0.0.1", "--save", ""]
    return process(command, port, directory)


def valkey(directory, authority=None):
    (port, tls_port, proxy), (cert, key) = ports(), certificate(directory)
    tls = ["--tls-port", tls_port, "--tls-cert-file", cert, "--tls-key-file", key]
    tls += ["--tls-ca-cert-file", authority] if authority else ["--tls-auth-clients", "no"]
    with valkey_process(directory, port, "--appendonly", "yes", *tls):
        admin = redis.Redis(port=port)
        admin.acl_setuser("app", enabled=True, passwords=[f"+{PASSWORD}"], categories=["+@all", "-@admin"], keys=["ktcw:*"])
        urls = [f"redis://{LOGIN}@127.0.0.1:{proxy.port}/2", f"rediss://{LOGIN}@127.0.0.1:{tls_port}/2"]
        yield Server("redis", *urls, proxy, admin.flushall, fill=lambda values: redis.Redis(port=port, db=2).rpush("ktcw:values", *values))


def postgresql(directory, authority=None):
    port, _, proxy = ports()
    initdb = [POSTGRESQL / "initdb", "--no-sync", "--username=postgres", "--encoding=UTF8", "--auth-host=scram-sha-256", directory / "data"]
    subprocess.run(UNPRIVILEGED + initdb, check=True, capture_output=True)
    certificate(directory / "data")
    tls = ["-c", "ssl=on"]
    if authority:
        tls += ["-c", f"ssl_ca_file={authority}"]
        (directory / "data/pg_hba.conf").write_text("local all all trust\nhostssl all all all scram-sha-256 clientcert=verify-full\n")
    with process([*UNPRIVILEGED, POSTGRESQL / "postgres", "-D", "data", "-p", port, "-k", directory, *tls], port, directory):
        admin = eventually(lambda: psycopg.connect(host=str(directory), port=port, user="postgres", autocommit=True))
        admin.execute(psycopg.sql.SQL("CREATE USER app PASSWORD {}; GRANT CREATE ON SCHEMA public TO app").format(PASSWORD))
        url = f"postgresql://{LOGIN}@127.0.0.1:{proxy.port}/postgres?sslmode="
        wipe = lambda: admin.execute("DROP TABLE IF EXISTS ktcw_values")
        fill = lambda values: admin.execute("INSERT INTO ktcw_values (value) SELECT unnest(%s)", [values])
        yield Server("postgresql", url + "disable", url + "require", proxy, wipe, admin, fill)


@contextlib.contextmanager
def absent_standby(admin):
    """Meanwhile, PostgreSQL waits at each commit for a synchronous standby that does not exist."""

    def wait_for(standby):
        admin.execute(f"ALTER SYSTEM SET synchronous_standby_names = '{standby}'")
        admin.execute("SELECT pg_reload_conf()")

    wait_for("absent")
    try:
        yield
    finally:
        wait_for("")


@contextlib.contextmanager
def pgbouncer(directory, server_port, user, password, server_host="127.0.0.1"):
    """Yields the port of a PgBouncer in transaction mode. It has one connection to the server, so all clients share that session."""
    port = free_port()
    (directory / "users").write_text(f'"{user}" "{password}"\n')
    settings = {"listen_addr": "127.0.0.1", "listen_port": port, "unix_socket_dir": "", "auth_type": "trust", "auth_file": "users"}
    settings |= {"pool_mode": "transaction", "default_pool_size": 1}
    lines = ["[databases]", f"postgres = host={server_host} port={server_port}", "[pgbouncer]"]
    (directory / "pgbouncer.ini").write_text("\n".join(lines + [f"{name} = {value}" for name, value in settings.items()]))
    with process([*UNPRIVILEGED, "pgbouncer", "pgbouncer.ini"], port, directory):
        yield port


def mysql_family(directory, authority, program, initialize):
    (port, _, proxy), (cert, key) = ports(), certificate(directory)
    options = ["--no-defaults", f"--datadir={directory}/data", *(["--user=root"] if os.geteuid() == 0 else [])]
    subprocess.run([initialize[0], *options, *initialize[1:]], check=True, capture_output=True)
    options += [f"--port={port}", "--bind-address=127.0.0.1", f"--socket={directory}/socket", f"--pid-file={directory}/pid", "--loose-mysqlx=0"]
    options += [f"--ssl-ca={authority}"] if authority else []
    with process([program, *options, f"--ssl-cert={cert}", f"--ssl-key={key}", "--skip-name-resolve"], port, directory):
        admin = eventually(lambda: pymysql.connect(unix_socket=f"{directory}/socket", user="root", autocommit=True)).cursor()
        admin.execute(f"CREATE USER app IDENTIFIED BY %s REQUIRE {'X509' if authority else 'NONE'}", [PASSWORD])
        for sql in ["CREATE DATABASE app", "GRANT CREATE, INSERT, SELECT ON app.* TO app"]:
            admin.execute(sql)
        url = f"mysql://{LOGIN}@127.0.0.1:{proxy.port}/app"
        fill = lambda values: admin.executemany("INSERT INTO app.ktcw_values (value) VALUES (%s)", [[value] for value in values])
        yield Server("mysql", url, url + "?tls=true", proxy, lambda: admin.execute("DROP TABLE IF EXISTS app.ktcw_values"), admin, fill)


def mariadb(directory, authority=None):
    initialize = ["mariadb-install-db", "--skip-test-db", "--cross-bootstrap", "--auth-root-authentication-method=normal"]
    yield from mysql_family(directory, authority, shutil.which("mariadbd", path="/usr/sbin:/usr/bin"), initialize)


def mysql(directory, authority=None):
    program = SERVERS / "mysql-server/bin/mysqld"
    yield from mysql_family(directory, authority, program, [program, "--initialize-insecure"])


def mongodb(directory, authority=None):
    (port, _, proxy), (cert, key) = ports(), certificate(directory)
    (directory / "both.pem").write_text(cert.read_text() + key.read_text())
    tls = ["--tlsMode=allowTLS", "--tlsCertificateKeyFile=both.pem"]
    tls += [f"--tlsCAFile={authority}"] if authority else [f"--tlsCAFile={cert}", "--tlsAllowConnectionsWithoutCertificates"]
    # The driver retries writes only in a replica set.
    with process([SERVERS / "mongodb/bin/mongod", "--port", port, "--dbpath=.", "--replSet=rs", "--nounixsocket", *tls], port, directory):
        admin = pymongo.MongoClient(port=port, directConnection=True)
        admin.admin.command("replSetInitiate")
        eventually(lambda: admin.app.command("createUser", "app", pwd=PASSWORD, roles=["readWrite"]))
        url = f"mongodb://{LOGIN}@127.0.0.1:{proxy.port}/app?directConnection=true&w=majority&journal=true"
        fill = lambda values: admin.app.ktcw_values.insert_many({"value": value} for value in values)
        yield Server("mongodb", url, url + "&tls=true", proxy, admin.app.ktcw_values.drop, fill=fill)


def jetstream(directory, authority=None):
    (port, _, proxy), (cert, key) = ports(), certificate(directory)
    config = {"listen": f"127.0.0.1:{port}", "jetstream": {"store_dir": "."}, "authorization": {"user": "app", "password": PASSWORD}}
    config |= {"tls": {"cert_file": str(cert), "key_file": str(key)}, "allow_non_tls": True}
    if authority:
        config["tls"] |= {"ca_file": str(authority), "verify": True}
    (directory / "config").write_text(json.dumps(config, ensure_ascii=False))

    async def wipe():
        async with await nats.connect(f"127.0.0.1:{port}", user="app", password=PASSWORD) as connection:
            with contextlib.suppress(nats.js.errors.NotFoundError):
                await connection.jetstream().delete_stream("ktcw")

    with process([SERVERS / "nats-server", "--config=config"], port, directory):
        url = f"nats://{LOGIN}@127.0.0.1:{proxy.port}"
        yield Server("nats", url, url + "?tls=true", proxy, lambda: asyncio.run(wipe()))


def rabbitmq(directory, authority=None):
    (port, tls_port, proxy), (cert, key), home = ports(), certificate(directory), SERVERS / "rabbitmq-server"
    config = f"listeners.tcp.1 = 127.0.0.1:{port}\nlisteners.ssl.1 = 127.0.0.1:{tls_port}\n"
    config += f"ssl_options.verify = {'verify_peer' if authority else 'verify_none'}\n"
    if authority:
        config += f"ssl_options.cacertfile = {authority}\nssl_options.fail_if_no_peer_cert = true\n"
        config += "auth_mechanisms.1 = PLAIN\nauth_mechanisms.2 = EXTERNAL\nssl_cert_login_from = common_name\n"
        (directory / "plugins").write_text("[rabbitmq_auth_mechanism_ssl].")
    # The configuration file would not keep all characters of the password.
    user = {"name": "app", "password": PASSWORD, "tags": []}
    permission = {"user": "app", "vhost": "/", **dict.fromkeys(["configure", "write", "read"], ".*")}
    (directory / "users.json").write_text(json.dumps({"users": [user], "vhosts": [{"name": "/"}], "permissions": [permission]}))
    config += f"load_definitions = {directory}/users.json\n"
    (directory / "rabbitmq.conf").write_text(f"{config}ssl_options.certfile = {cert}\nssl_options.keyfile = {key}\n")
    settings = {"CONFIG_FILE": "rabbitmq.conf", "MNESIA_BASE": "data", "ENABLED_PLUGINS_FILE": "plugins", "LOG_BASE": "."}
    environment = {f"RABBITMQ_{name}": str(directory / file) for name, file in settings.items()}
    environment |= {"RABBITMQ_NODENAME": "rabbit@localhost", "LANG": "C.UTF-8"}
    epmd_port = free_port()
    environment |= {"HOME": str(directory), "PATH": f"{home}/bin:{os.environ['PATH']}", "ERL_EPMD_PORT": str(epmd_port)}
    environment |= {"RABBITMQ_DIST_PORT": str(free_port()), "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "-kernel inet_dist_use_interface {127,0,0,1}"}

    async def wipe():
        async with await aio_pika.connect(f"amqp://{LOGIN}@127.0.0.1:{port}") as connection:
            await (await connection.channel()).queue_delete("ktcw.values")

    async def fill(values):
        async with await aio_pika.connect(f"amqp://{LOGIN}@127.0.0.1:{port}") as connection:
            exchange = (await connection.channel()).default_exchange
            for start in range(0, len(values), 500):
                messages = [aio_pika.Message(str(value).encode()) for value in values[start : start + 500]]
                await asyncio.gather(*[exchange.publish(message, "ktcw.values") for message in messages])

    # Otherwise Erlang starts an epmd that outlives the server.
    with process([home / "bin/epmd", "-port", epmd_port, "-address", "127.0.0.1"], epmd_port, directory):
        with process([home / "bin/rabbitmq-server"], tls_port, directory, env=environment):
            urls = [f"amqp://{LOGIN}@127.0.0.1:{proxy.port}", f"amqps://{LOGIN}@127.0.0.1:{tls_port}"]
            urls = [url + "?queue_type=quorum" for url in urls]
            yield Server("rabbitmq", *urls, proxy, lambda: asyncio.run(wipe()), fill=lambda values: asyncio.run(fill(values)))


def kafka(directory, authority=None):
    (port, tls_port, proxy), (cert, key), controller, internal = ports(), certificate(directory), free_port(), free_port()
    (directory / "both.pem").write_text(key.read_text() + cert.read_text())
    listeners = lambda plain: f"SASL_PLAINTEXT://127.0.0.1:{plain},SASL_SSL://127.0.0.1:{tls_port},PLAINTEXT://127.0.0.1:{internal}"
    login = f'org.apache.kafka.common.security.plain.PlainLoginModule required user_app="{json.dumps(PASSWORD)[1:-1]}";'
    config = {
        "process.roles": "broker,controller", "node.id": 1, "log.dirs": "data", "controller.quorum.voters": f"1@127.0.0.1:{controller}",
        "listeners": f"{listeners(port)},CONTROLLER://127.0.0.1:{controller}", "advertised.listeners": listeners(proxy.port),
        "controller.listener.names": "CONTROLLER", "inter.broker.listener.name": "PLAINTEXT", "offsets.topic.replication.factor": 1,
        "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT,SASL_SSL:SASL_SSL",
        "sasl.enabled.mechanisms": "PLAIN", "ssl.keystore.type": "PEM", "ssl.keystore.location": "both.pem",
        **{f"listener.name.{name}.plain.sasl.jaas.config": login for name in ["sasl_plaintext", "sasl_ssl"]},
    }
    if authority:
        config |= {"listener.name.sasl_ssl.ssl.client.auth": "required", "ssl.truststore.type": "PEM", "ssl.truststore.location": authority}
    (directory / "config").write_text("".join(f"{name}={value}\n" for name, value in config.items()))
    java = ["java", "-Xmx512m", "-XX:TieredStopAtLevel=1", "-cp", f"{SERVERS}/kafka/*"]
    storage = ["kafka.tools.StorageTool", "format", "--config", "config", "--cluster-id", "A" * 21 + "g"]
    subprocess.run(java + storage, cwd=directory, check=True, capture_output=True)
    with process([*java, "kafka.Kafka", "config"], port, directory):
        admin = AdminClient({"bootstrap.servers": f"127.0.0.1:{internal}"})

        def wipe():
            admin.delete_topics(["ktcw-values"])["ktcw-values"].exception()
            eventually(lambda: "ktcw-values" not in admin.list_topics(timeout=5).topics)

        def fill(values):
            # A fetch never splits a batch, and the client's batches are small too.
            producer = Producer({"bootstrap.servers": f"127.0.0.1:{internal}", "enable.idempotence": True, "batch.num.messages": 2})
            for value in values:
                producer.produce("ktcw-values", str(value))
            assert producer.flush(60) == 0

        urls = [f"kafka://{LOGIN}@127.0.0.1:{proxy.port}", f"kafka://{LOGIN}@127.0.0.1:{tls_port}?tls=true"]
        yield Server("kafka", *urls, proxy, wipe, fill=fill)


def minio(directory, authority=None):
    (port, tls_port, proxy), (cert, key) = ports(), certificate(directory)
    # MinIO cannot demand a certificate, so a gateway in front of it does.
    gateway_port = authority and tls_gateway(port, server_context(cert, key, authority))
    (directory / "certs").mkdir()
    cert.rename(directory / "certs/public.crt"), key.rename(directory / "certs/private.key")
    environment = {"MINIO_ROOT_USER": "app", "MINIO_ROOT_PASSWORD": PASSWORD, "MINIO_BROWSER": "off", "MINIO_UPDATE": "off", "HOME": str(directory)}
    start = lambda port, *options: process(
        [SERVERS / "minio-server/bin/minio", "server", f"--address=127.0.0.1:{port}", *options], port, directory, env=environment
    )
    login = {"aws_access_key_id": "app", "aws_secret_access_key": PASSWORD, "region_name": "us-east-1"}
    bucket = boto3.resource("s3", endpoint_url=f"http://127.0.0.1:{port}", **login).Bucket("drill")

    def wipe():
        with contextlib.suppress(bucket.meta.client.exceptions.NoSuchBucket):
            for entry in bucket.objects.all():
                entry.delete()
            bucket.delete()

    with start(port, "plain"), start(tls_port, "--certs-dir=certs", "encrypted"):
        eventually(bucket.meta.client.list_buckets)
        urls = [f"s3://{LOGIN}@127.0.0.1:{proxy.port}/drill", f"s3://{LOGIN}@127.0.0.1:{gateway_port or tls_port}/drill?tls=true"]
        yield Server("s3", *urls, proxy, wipe, bucket)


def web(directory, authority=None):
    """The API that the skeleton for HTTP expects."""
    (port, tls_port, proxy), values = ports(), []
    paths = []

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            paths.append(self.path)
            body = self.rfile.read(int(self.headers["Content-Length"] or 0))
            if self.headers["Authorization"] != "Basic " + b64encode(f"app:{PASSWORD}".encode()).decode():
                return self.send_error(401)
            values.extend([json.loads(body)["value"]] if body else [])
            self.send_response(200)
            self.end_headers()
            self.wfile.write(json.dumps(values).encode())

        do_GET = do_POST

    plain, encrypted = (http.server.ThreadingHTTPServer(("127.0.0.1", it), Handler) for it in [port, tls_port])
    encrypted.socket = server_context(*certificate(directory), authority).wrap_socket(encrypted.socket, server_side=True)
    for server in [plain, encrypted]:
        threading.Thread(target=server.serve_forever, daemon=True).start()
    urls = [f"http://{LOGIN}@127.0.0.1:{proxy.port}/values", f"https://{LOGIN}@127.0.0.1:{tls_port}/values"]
    yield Server("http", *urls, proxy, values.clear, fill=values.extend, paths=paths)


ALL = [valkey, postgresql, mariadb, mysql, mongodb, jetstream, rabbitmq, kafka, minio, web]
