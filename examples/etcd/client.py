"""Stores each value as a key. Each copy of the client writes to a member of its own, and a read asks all members that answer."""
import base64, http.client, json, os, sys
from concurrent.futures import ThreadPoolExecutor

MEMBERS = ["store-0", "store-1", "store-2"]
OWN_MEMBER = MEMBERS[int(os.environ["KTCW_CLIENT"]) % 3]
TIMEOUT = 2 * int(os.environ["KTCW_TIME_DILATION"])
ERRORS = (OSError, http.client.HTTPException)


def encode(text):
    return base64.b64encode(text.encode()).decode()


def call(member, method, body):
    connection = http.client.HTTPConnection(member, 2379, timeout=TIMEOUT)
    connection.request("POST", f"/v3/kv/{method}", json.dumps(body))
    response = connection.getresponse()
    if response.status != 200:
        raise OSError(response.read().decode())
    return json.load(response)


def read(member):
    query = {"key": encode("0"), "range_end": encode(":"), "keys_only": True, "serializable": "--serializable" in sys.argv}
    try:
        return [int(base64.b64decode(pair["key"])) for pair in call(member, "range", query).get("kvs", [])]
    except ERRORS:
        # During a fault, the others must still be read. At the end of the run, ktcw-vm fails a member that is left out.
        return None


def handle(request):
    if request["op"] == "add":
        call(OWN_MEMBER, "put", {"key": encode(str(request["value"]))})
        return {}
    with ThreadPoolExecutor() as pool:
        replicas = {member: values for member, values in zip(MEMBERS, pool.map(read, MEMBERS)) if values is not None}
    if not replicas:
        raise OSError("no member answers")
    return {"replicas": replicas}


for line in sys.stdin:
    request = json.loads(line)
    try:
        reply = {"result": "ok", **handle(request)}
    except ERRORS as error:
        # The write may have arrived, so this is not "failed".
        reply = {"result": "unknown", "error": str(error)}
    print(json.dumps({"id": request["id"], **reply}), flush=True)
