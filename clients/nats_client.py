# /// script
# dependencies = ["nats-py==2.17.0"]
# ///
"""Publishes each value to a stream of NATS JetStream, which keeps it in files.

nats://[USER:PASSWORD@]HOST[:PORT] or nats://TOKEN@HOST[:PORT], with tls=true for TLS.
tls_cert and tls_key are the PEM files of a client certificate.
"""
import asyncio, contextlib, itertools, json, os, sys, time
from functools import partial
from urllib.parse import unquote, urlsplit

import nats
from nats.js.errors import NotFoundError

from client_support import TIMEOUT, StillArriving, note_arrival, parse_options, reply_for_error, seconds_for_read, send_reply, time_out, tls_context

URL = urlsplit(os.environ["KTCW_URL"])
DEFAULTS = {"replicas": "1", "tls": "false", "tls_cert": "", "tls_key": ""}
OPTIONS = parse_options(URL.query, DEFAULTS)
if OPTIONS["tls"].lower() not in ["true", "false"]:
    sys.exit("tls must be true or false")
USES_TLS = OPTIONS["tls"].lower() == "true" or bool(OPTIONS["tls_cert"])
TLS = tls_context(OPTIONS)
STREAM, SUBJECT = "ktcw", "ktcw.values"
NO_SUCH_MESSAGE, NO_SUCH_STREAM = 10037, 10059
USER = unquote(URL.username or "") or None
LOGIN = {"token": USER} if URL.password is None else {"user": USER, "password": unquote(URL.password)}
writer = None


async def ignore(_error):
    """The request fails too. By default, the driver prints a traceback."""


async def connect():
    return await nats.connect(
        f"nats://{URL.hostname}:{URL.port or 4222}", tls=TLS if USES_TLS else None,
        allow_reconnect=False, connect_timeout=TIMEOUT, error_cb=ignore, **LOGIN,
    )


async def close(connection):
    with contextlib.suppress(Exception):
        await asyncio.wait_for(connection.close(), 1)


async def add(value):
    global writer
    writer = writer or await connect()
    await writer.jetstream(timeout=TIMEOUT).publish(SUBJECT, str(value).encode(), stream=STREAM)
    return {}


async def ask(request, missing=NO_SUCH_MESSAGE):
    """NATS may drop a request during an election, so this asks again, and waits longer each time. The error `missing` becomes None."""
    for attempt in itertools.count(1):
        try:
            return await asyncio.wait_for(request(), attempt * TIMEOUT)
        except asyncio.TimeoutError:
            continue
        except NotFoundError as error:
            if error.err_code != missing:
                raise
            return None


async def fetch_all(server):
    stream = await ask(partial(server.stream_info, STREAM), missing=NO_SUCH_STREAM)
    if not stream:
        stream = await ask(partial(server.add_stream, name=STREAM, subjects=[SUBJECT], storage="file", num_replicas=int(OPTIONS["replicas"])))
    # Only the stream's leader answers these requests, so one read is enough. A consumer would be more state that a fault can destroy.
    last = await ask(partial(server.get_last_msg, STREAM, SUBJECT))
    numbers = range(1, last.seq + 1 if last else 0)
    values = []
    for start in range(0, len(numbers), 100):
        batch = [ask(partial(server.get_msg, STREAM, number)) for number in numbers[start : start + 100]]
        values += [int(message.data) for message in await asyncio.gather(*batch) if message]
        note_arrival()
    meaning = f"the PubAck has arrived, from a stream in files with replicas = {stream.config.num_replicas}"
    return {"replicas": {"leader": values}, "acknowledged": meaning}


async def read(timeout):
    deadline = time.monotonic() + timeout
    # The writer's connection may lead to a server that new clients no longer reach.
    connection = await asyncio.wait_for(connect(), TIMEOUT)
    try:
        return await asyncio.wait_for(fetch_all(connection.jetstream(timeout=timeout)), deadline - time.monotonic())
    except asyncio.TimeoutError:
        time_out(timeout)
    finally:
        await close(connection)


async def main():
    global writer
    # Read in a thread, so that the driver can answer the server's pings meanwhile.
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
