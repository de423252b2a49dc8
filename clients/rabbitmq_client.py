# /// script
# dependencies = ["aio-pika==10.2.11"]
# ///
"""Publishes each value as a persistent message to a durable queue of RabbitMQ. A read consumes nothing.

amqp://USER:PASSWORD@HOST[:PORT][/VHOST], or amqps:// for TLS. queue_type is classic or quorum.
tls_cert and tls_key are the PEM files of a client certificate. Without a USER, the certificate is the login.
"""
import asyncio, contextlib, json, logging, os, sys, time
from urllib.parse import urlsplit

import aio_pika

from client_support import TIMEOUT, StillArriving, has_certificate, note_arrival, parse_options, reply_for_error, seconds_for_read, send_reply, time_out, tls_context

URL = urlsplit(os.environ["KTCW_URL"])
DEFAULTS = {"queue_type": "classic", "tls_cert": "", "tls_key": ""}
# With these, drivers are told how to check the server's certificate. Here they have no effect, because any is accepted.
DEFAULTS |= {"verify": "", "cacertfile": "", "server_name_indication": "", "fail_if_no_peer_cert": "", "no_verify_ssl": "", "cafile": ""}
OPTIONS = parse_options(URL.query, DEFAULTS)
if has_certificate(OPTIONS) and URL.scheme != "amqps":
    sys.exit("tls_cert and tls_key need TLS: write amqps:// instead of amqp://")
TLS = tls_context(OPTIONS)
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
        work = asyncio.wait_for(add(request["value"]), TIMEOUT) if request["op"] == "add" else read(seconds_for_read(request))
        try:
            reply = {"result": "ok", **await work}
        except (StillArriving, Exception) as error:
            reply = reply_for_error(error)
            if request["op"] == "add":
                await close(writer)
                writer = None
        send_reply(request, reply)
    await close(writer)


asyncio.run(main())
