"""Publishes each value to a JetStream stream with three replicas. The setup creates the stream with the extra operation `create`."""
import base64, json, os, socket, sys, uuid

TIMEOUT = 2 * int(os.environ["KTCW_TIME_DILATION"])
NO_SUCH_MESSAGE = 10037


def call(connection, subject, body):
    inbox, body = uuid.uuid4().hex, json.dumps(body)
    connection.write(f"PONG\r\nSUB {inbox} {inbox}\r\nPUB {subject} {inbox} {len(body)}\r\n{body}\r\n".encode())
    connection.flush()
    if not any(line.startswith(f"MSG {inbox}".encode()) for line in connection):
        raise OSError("connection closed")
    answer = json.loads(connection.readline())
    if "error" in answer and answer["error"].get("err_code") != NO_SUCH_MESSAGE:
        raise OSError(answer["error"])
    return answer


def handle(request):
    connection = socket.create_connection(("nats", 4222), TIMEOUT).makefile("rwb")
    connection.write(b'CONNECT {"verbose": false}\r\n')
    if request["op"] == "create":
        return call(connection, "$JS.API.STREAM.CREATE.values", {"name": "values", "num_replicas": 3})
    if request["op"] == "add":
        return call(connection, "values", request["value"])
    # Only the stream's leader answers, so this does not compare the replicas. Its name tells ktcw-vm that one read is enough.
    values, query = [], {"seq": 1, "next_by_subj": "values"}
    while message := call(connection, "$JS.API.STREAM.MSG.GET.values", query).get("message"):
        values.append(int(base64.b64decode(message["data"])))
        query["seq"] = message["seq"] + 1
    return {"replicas": {"leader": values}}


for line in sys.stdin:
    request = json.loads(line)
    try:
        reply = {"result": "ok", **handle(request)}
    except (OSError, ValueError) as error:
        # The write may have arrived, so this is not "failed".
        reply = {"result": "unknown", "error": str(error)}
    print(json.dumps({"id": request["id"], **reply}), flush=True)
