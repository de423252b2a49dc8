# /// script
# dependencies = ["aio-pika==10.2.11"]
# ///
"""Publishes each value as a persistent message to a durable queue of RabbitMQ. A read consumes nothing.

amqp://USER:PASSWORD@HOST[:PORT][/VHOST], or amqps:// for TLS. queue_type is classic or quorum.
tls_cert and tls_key are the PEM files of a client certificate. Without a USER, the certificate is the login.
"""
import asyncio, contextlib, json, logging, os, ssl, sys, time
from urllib.parse import parse_qsl, urlsplit

import aio_pika

URL = urlsplit(os.environ["KTCW_URL"])
DEFAULTS = {"queue_type": "classic", "tls_cert": "", "tls_key": ""}
# With these, drivers are told how to check the server's certificate. Here they have no effect, because any is accepted.
DEFAULTS |= {"verify": "", "cacertfile": "", "server_name_indication": "", "fail_if_no_peer_cert": "", "no_verify_ssl": "", "cafile": ""}
OPTIONS = DEFAULTS | dict(parse_qsl(URL.query))
if unknown := OPTIONS.keys() - DEFAULTS:
    sys.exit(f"unknown parameter in the URL: {min(unknown)}; accepted: {', '.join(DEFAULTS)}")
DILATION = int(os.environ["KTCW_TIME_DILATION"])
TIMEOUT = 4 * DILATION  # seconds, for an add and for opening a connection
TLS = ssl.create_default_context()
TLS.check_hostname, TLS.verify_mode = False, ssl.CERT_NONE
if OPTIONS["tls_cert"] or OPTIONS["tls_key"]:
    if URL.scheme != "amqps":
        sys.exit("tls_cert and tls_key need TLS: write amqps:// instead of amqp://")
    try:
        TLS.load_cert_chain(OPTIONS["tls_cert"], OPTIONS["tls_key"] or None)
    except OSError as error:
        # Since Python 3.15, the whole error has the path, which may be a key that was passed by mistake.
        sys.exit(f"tls_cert must name a PEM file with a certificate, and tls_key one with its key: {error.strerror}")
MECHANISM = "external" if OPTIONS["tls_cert"] and not URL.username else "plain"
QUEUE = "ktcw.values"
# By default, a quorum queue drops a message after 20 deliveries, and each read is one.
ARGUMENTS = {
    "classic": {"x-queue-type": "classic"},
    "quorum": {"x-queue-type": "quorum", "x-delivery-limit": 10**9},
}[OPTIONS["queue_type"]]
# Without a limit, a quorum queue gives a consumer only 2,000 messages. This is the highest one.
PREFETCH = 65535
writer = None
exchange = None
last_arrival = float("-inf")
logging.disable()


async def connect():
    # The server's clock may run slower than ours, so its heartbeats would seem late.
    return await aio_pika.connect(URL._replace(query=f"heartbeat=0&auth={MECHANISM}").geturl(), ssl_context=TLS)


async def close(connection):
    with contextlib.suppress(Exception):
        await asyncio.wait_for(connection.close(), 1)


async def add(value):
    global writer, exchange
    if not writer:
        writer = await connect()
        # Otherwise a publish to a missing queue is confirmed, and returns without an error.
        channel = await writer.channel(publisher_confirms=True, on_return_raises=True)
        exchange = channel.default_exchange
    message = aio_pika.Message(str(value).encode(), delivery_mode=aio_pika.DeliveryMode.PERSISTENT)
    await exchange.publish(message, QUEUE, mandatory=True)
    return {}


class StillArriving(Exception):
    """The read needs more time, which is not the server's fault."""


def note_arrival():
    global last_arrival
    last_arrival = time.monotonic()


def time_out(seconds):
    if time.monotonic() - last_arrival < min(TIMEOUT, seconds / 2):
        raise StillArriving("the time for the read has ended")
    raise TimeoutError("the server has not answered")


async def fetch_all(connection):
    """It acknowledges none of the messages, so closing the connection puts them back."""
    reader = await connection.channel()
    # A consumer hides its messages from us. They return at the moment at which the server removes it.
    while (queue := await reader.declare_queue(QUEUE, durable=True, arguments=ARGUMENTS)).declaration_result.consumer_count:
        await asyncio.sleep(0.05)
    count = queue.declaration_result.message_count
    # A quorum queue without a leader also reports 0 messages, but then this request fails.
    if count == 0 and await queue.get(fail=False, timeout=None):
        raise LookupError("the queue has reported no messages, but has some")
    messages = asyncio.Queue()
    reader.close_callbacks.add(lambda *_: messages.put_nowait(None))
    await reader.set_qos(prefetch_count=PREFETCH)
    for _ in range(0, count, PREFETCH):
        await queue.consume(messages.put)
    values = []
    while len(values) < count:
        if (message := await messages.get()) is None:
            raise ConnectionError(f"the channel has closed after {len(values)} of {count} messages")
        values.append(int(message.body))
        note_arrival()
    # All nodes pass our requests on to the queue's leader, so one read is enough.
    meaning = f"a durable {OPTIONS['queue_type']} queue has confirmed a persistent message"
    return {"replicas": {"leader": values}, "acknowledged": meaning}


async def read(timeout):
    deadline = time.monotonic() + timeout
    # The writer's connection may lead to a server that new clients no longer reach.
    connection = await asyncio.wait_for(connect(), TIMEOUT)
    try:
        return await asyncio.wait_for(fetch_all(connection), deadline - time.monotonic())
    except asyncio.TimeoutError:
        time_out(timeout)
    finally:
        await close(connection)


async def main():
    global writer
    # Read in a thread, so that the driver notices meanwhile if the connection closes.
    while line := await asyncio.to_thread(sys.stdin.readline):
        request = json.loads(line)
        work = asyncio.wait_for(add(request["value"]), TIMEOUT) if request["op"] == "add" else read(request.get("timeout", 15 * DILATION))
        try:
            reply = {"result": "ok", **await work}
        except StillArriving as error:
            reply = {"result": "unknown", "still_arriving": True, "error": str(error)}
        except Exception as error:
            # The write may have arrived, so this is not "failed".
            reply = {"result": "unknown", "error": f"{type(error).__name__}: {error}"}
            if request["op"] == "add":
                await close(writer)
                writer = None
        print(json.dumps({"id": request["id"], **reply}), flush=True)
    await close(writer)


asyncio.run(main())
