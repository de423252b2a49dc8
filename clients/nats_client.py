# /// script
# dependencies = ["nats-py==2.17.0"]
# ///
"""Publishes each value to a stream of NATS JetStream, which keeps it in files.

nats://[USER:PASSWORD@]HOST[:PORT] or nats://TOKEN@HOST[:PORT], with tls=true for TLS.
tls_cert and tls_key are the PEM files of a client certificate.
"""
import asyncio, contextlib, itertools, json, os, ssl, sys, time
from functools import partial
from urllib.parse import parse_qsl, unquote, urlsplit

import nats
from nats.js.errors import NotFoundError

URL = urlsplit(os.environ["KTCW_URL"])
DEFAULTS = {"replicas": "1", "tls": "false", "tls_cert": "", "tls_key": ""}
OPTIONS = DEFAULTS | dict(parse_qsl(URL.query))
if unknown := OPTIONS.keys() - DEFAULTS:
    sys.exit(f"unknown parameter in the URL: {min(unknown)}; accepted: {', '.join(DEFAULTS)}")
if OPTIONS["tls"].lower() not in ["true", "false"]:
    sys.exit("tls must be true or false")
DILATION = int(os.environ["KTCW_TIME_DILATION"])
TIMEOUT = 4 * DILATION  # seconds, for an add and for opening a connection
USES_TLS = OPTIONS["tls"].lower() == "true" or bool(OPTIONS["tls_cert"])
TLS = ssl.create_default_context()
TLS.check_hostname, TLS.verify_mode = False, ssl.CERT_NONE
if OPTIONS["tls_cert"] or OPTIONS["tls_key"]:
    try:
        TLS.load_cert_chain(OPTIONS["tls_cert"], OPTIONS["tls_key"] or None)
    except OSError as error:
        # Since Python 3.15, the whole error has the path, which may be a key that was passed by mistake.
        sys.exit(f"tls_cert must name a PEM file with a certificate, and tls_key one with its key: {error.strerror}")
STREAM, SUBJECT = "ktcw", "ktcw.values"
NO_SUCH_MESSAGE, NO_SUCH_STREAM = 10037, 10059
USER = unquote(URL.username or "") or None
LOGIN = {"token": USER} if URL.password is None else {"user": USER, "password": unquote(URL.password)}
writer = None
last_arrival = float("-inf")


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


class StillArriving(Exception):
    """The read needs more time, which is not the server's fault."""


def note_arrival():
    global last_arrival
    last_arrival = time.monotonic()


def time_out(seconds):
    if time.monotonic() - last_arrival < min(TIMEOUT, seconds / 2):
        raise StillArriving("the time for the read has ended")
    raise TimeoutError("the server has not answered")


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
