# /// script
# dependencies = ["nats-py==2.17.0"]
# ///
"""Publishes each value to a stream of NATS JetStream, which keeps it in files.

nats://[USER:PASSWORD@]HOST[:PORT] or nats://TOKEN@HOST[:PORT], with tls=true for TLS.
"""
import asyncio, contextlib, json, os, ssl, sys
from urllib.parse import parse_qsl, unquote, urlsplit

import nats
from nats.js.errors import NotFoundError

URL = urlsplit(os.environ["KTCW_URL"])
DEFAULTS = {"replicas": "1", "tls": "false"}
OPTIONS = DEFAULTS | dict(parse_qsl(URL.query))
if unknown := OPTIONS.keys() - DEFAULTS:
    sys.exit(f"unknown parameter in the URL: {min(unknown)}; accepted: {', '.join(DEFAULTS)}")
TIMEOUT = 4 * int(os.environ["KTCW_TIME_DILATION"])  # seconds
TLS = ssl.create_default_context()
TLS.check_hostname, TLS.verify_mode = False, ssl.CERT_NONE
STREAM, SUBJECT = "ktcw", "ktcw.values"
NO_SUCH_MESSAGE, NO_SUCH_STREAM = 10037, 10059
USER = unquote(URL.username or "") or None
LOGIN = {"token": USER} if URL.password is None else {"user": USER, "password": unquote(URL.password)}
connection = None


async def ignore(_error):
    """The request fails too. By default, the driver prints a traceback."""


async def jetstream():
    global connection
    if not connection:
        connection = await nats.connect(
            f"nats://{URL.hostname}:{URL.port or 4222}", tls=TLS if json.loads(OPTIONS["tls"]) else None,
            allow_reconnect=False, connect_timeout=TIMEOUT, error_cb=ignore, **LOGIN,
        )
    return connection.jetstream(timeout=TIMEOUT)


async def disconnect():
    global connection
    old, connection = connection, None
    with contextlib.suppress(Exception):
        await asyncio.wait_for(old.close(), 1)


async def add(value):
    await (await jetstream()).publish(SUBJECT, str(value).encode(), stream=STREAM)
    return {}


async def unless_missing(request):
    try:
        return await request
    except NotFoundError as error:
        if error.err_code != NO_SUCH_MESSAGE:
            raise


async def read():
    server = await jetstream()
    try:
        stream = await server.stream_info(STREAM)
    except NotFoundError as error:
        if error.err_code != NO_SUCH_STREAM:
            raise
        stream = await server.add_stream(name=STREAM, subjects=[SUBJECT], storage="file", num_replicas=int(OPTIONS["replicas"]))
    # Only the stream's leader answers these requests, so one read is enough. A consumer would be more state that a fault can destroy.
    last, values = await unless_missing(server.get_last_msg(STREAM, SUBJECT)), []
    numbers = range(1, last.seq + 1 if last else 0)
    for start in range(0, len(numbers), 100):
        batch = [unless_missing(server.get_msg(STREAM, number)) for number in numbers[start : start + 100]]
        values += [int(message.data) for message in await asyncio.gather(*batch) if message]
    meaning = f"the PubAck has arrived, from a stream in files with replicas = {stream.config.num_replicas}"
    return {"replicas": {"leader": values}, "acknowledged": meaning}


async def main():
    # Read in a thread, so that the driver can answer the server's pings meanwhile.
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
