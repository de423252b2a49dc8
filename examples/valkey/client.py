"""Appends each value to a list, and acknowledges it only after `WAITAOF` has confirmed that it is on disk."""
import functools, json, os, socket, sys

TIMEOUT = 4 * int(os.environ["KTCW_TIME_DILATION"])


@functools.cache
def connection():
    return socket.create_connection(("store", 6379), TIMEOUT).makefile("rwb")


def receive():
    line = connection().readline()
    if not line.endswith(b"\n") or line.startswith(b"-"):
        raise OSError(line.decode() or "connection closed")
    if line.startswith(b"*"):
        return [receive() for _ in range(int(line[1:]))]
    return receive() if line.startswith(b"$") else int(line.lstrip(b":"))


def call(command):
    connection().write(command.encode() + b"\r\n")
    connection().flush()
    return receive()


def handle(request):
    if request["op"] == "read":
        return {"values": call("LRANGE values 0 -1")}
    call(f"RPUSH values {request['value']}")
    if "--no-waitaof" in sys.argv:
        return {}
    # It counts only the writes of its own connection.
    on_disk, _replicas = call(f"WAITAOF 1 0 {(TIMEOUT - 1) * 1000}")
    return {} if on_disk else {"result": "unknown", "error": "WAITAOF timed out"}


for line in sys.stdin:
    request = json.loads(line)
    try:
        reply = {"result": "ok", **handle(request)}
    except OSError as error:
        # The write may have arrived, so this is not "failed".
        reply = {"result": "unknown", "error": str(error)}
        connection.cache_clear()
    print(json.dumps({"id": request["id"], **reply}), flush=True)
