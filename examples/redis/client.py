"""Appends each value to a Redis list. Unlike a set, a list also shows duplicates."""
import functools, json, os, socket, sys

TIMEOUT = 2 * int(os.environ["KTCW_TIME_DILATION"])


@functools.cache
def connection():
    return socket.create_connection(("redis", 6379), TIMEOUT).makefile("rwb")


def receive():
    line = connection().readline()
    if not line.endswith(b"\n") or line.startswith(b"-"):
        raise OSError(line.decode() or "connection closed")
    if line.startswith(b"*"):
        return [receive() for _ in range(int(line[1:]))]
    return receive() if line.startswith(b"$") else int(line.lstrip(b":"))


def handle(request):
    is_add = request["op"] == "add"
    connection().write(b"RPUSH values %d\r\n" % request["value"] if is_add else b"LRANGE values 0 -1\r\n")
    connection().flush()
    answer = receive()
    return {} if is_add else {"values": answer}


for line in sys.stdin:
    request = json.loads(line)
    try:
        reply = {"result": "ok", **handle(request)}
    except OSError as error:
        # The write may have arrived, so this is not "failed".
        reply = {"result": "unknown", "error": str(error)}
        connection.cache_clear()
    print(json.dumps({"id": request["id"], **reply}), flush=True)
