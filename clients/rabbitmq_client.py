# /// script
# dependencies = ["aio-pika==10.2.1"]
# ///
"""Publishes each value as a persistent message to a durable queue of RabbitMQ. A read consumes nothing.

amqp://USER:PASSWORD@HOST[:PORT][/VHOST], or amqps:// for TLS. queue_type is classic or quorum.
"""
import asyncio, contextlib, json, logging, os, ssl, sys
from urllib.parse import parse_qsl, urlsplit

import aio_pika

URL = urlsplit(os.environ["KTCW_URL"])
DEFAULTS = {"queue_type": "classic"}
OPTIONS = DEFAULTS | dict(parse_qsl(URL.query))
if unknown := OPTIONS.keys() - DEFAULTS:
    sys.exit(f"unknown parameter in the URL: {min(unknown)}; accepted: {', '.join(DEFAULTS)}")
TIMEOUT = 4 * int(os.environ["KTCW_TIME_DILATION"])  # seconds
TLS = ssl.create_default_context()
TLS.check_hostname, TLS.verify_mode = False, ssl.CERT_NONE
QUEUE = "ktcw.values"
# By default, a quorum queue drops a message after 20 deliveries, and each read is one.
ARGUMENTS = {
    "classic": {"x-queue-type": "classic"},
    "quorum": {"x-queue-type": "quorum", "x-delivery-limit": 10**9},
}[OPTIONS["queue_type"]]
# Without a limit, a quorum queue gives a consumer only 2,000 messages. This is the highest one.
PREFETCH = 65535
connection = channel = None
logging.disable()


async def connect():
    global connection, channel
    if not channel:
        # The server's clock may run slower than ours, so its heartbeats would seem late.
        connection = await aio_pika.connect(URL._replace(query="heartbeat=0").geturl(), ssl_context=TLS)
        # Otherwise a publish to a missing queue is confirmed, and returns without an error.
        channel = await connection.channel(publisher_confirms=True, on_return_raises=True)
    return channel


async def disconnect():
    global connection, channel
    old, connection, channel = connection, None, None
    with contextlib.suppress(Exception):
        await asyncio.wait_for(old.close(), 1)


async def add(value):
    message = aio_pika.Message(str(value).encode(), delivery_mode=aio_pika.DeliveryMode.PERSISTENT)
    await (await connect()).default_exchange.publish(message, QUEUE, mandatory=True)
    return {}


async def read():
    reader = await connect()
    # A consumer hides its messages from us. They return at the moment at which the server removes it.
    while (queue := await reader.declare_queue(QUEUE, durable=True, arguments=ARGUMENTS)).declaration_result.consumer_count:
        await asyncio.sleep(0.05)
    count, messages = queue.declaration_result.message_count, asyncio.Queue()
    # A quorum queue without a leader also reports 0 messages, but then this request fails.
    if count == 0 and await queue.get(fail=False, timeout=TIMEOUT):
        raise LookupError("the queue has reported no messages, but has some")
    await reader.set_qos(prefetch_count=PREFETCH)
    for _ in range(0, count, PREFETCH):
        await queue.consume(messages.put)
    values = [int((await messages.get()).body) for _ in range(count)]
    # None of the messages is acknowledged, so this puts them back.
    await disconnect()
    # All nodes pass our requests on to the queue's leader, so one read is enough.
    meaning = f"a durable {OPTIONS['queue_type']} queue has confirmed a persistent message"
    return {"replicas": {"leader": values}, "acknowledged": meaning}


async def main():
    # Read in a thread, so that the driver notices meanwhile if the connection closes.
    while line := await asyncio.to_thread(sys.stdin.readline):
        request = json.loads(line)
        work, timeout = (add(request["value"]), TIMEOUT) if request["op"] == "add" else (read(), 6 * TIMEOUT)
        try:
            reply = {"result": "ok", **await asyncio.wait_for(work, timeout)}
        except Exception as error:
            # The write may have arrived, so this is not "failed".
            reply = {"result": "unknown", "error": f"{type(error).__name__}: {error}"}
            await disconnect()
        print(json.dumps({"id": request["id"], **reply}), flush=True)
    await disconnect()


asyncio.run(main())
