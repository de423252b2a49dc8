"""Inserts each value into a table. Each request has a connection of its own, so it follows a failover. Needs `psql`.

A read compares the primary with the servers that follow it. After a failover, the old primary is none of those.
"""
import json, os, subprocess, sys

SERVER = "postgresql://postgres@{POSTGRESQL_SERVICE_HOST}:{POSTGRESQL_SERVICE_PORT}".format_map(os.environ)
PODS = {pod: f"postgresql://postgres@127.0.0.1:{os.environ[f'{pod.upper()}_0_POD_PORT']}" for pod in ["primary", "standby"]}
TIMEOUT = 2 * int(os.environ["KTCW_TIME_DILATION"])


def query(sql, server=SERVER):
    # The timeout kills psql. If it cancelled the query instead, PostgreSQL would acknowledge a commit that still waits for the standby.
    command = ["psql", "--no-psqlrc", "--tuples-only", "--command", sql, server]
    return subprocess.check_output(command, stdin=subprocess.DEVNULL, timeout=TIMEOUT)


def handle(request):
    if request["op"] == "add":
        query(f"INSERT INTO numbers VALUES ({request['value']:d})")
        return {}
    followers = {f"{pod}-0": server for pod, server in PODS.items() if query("SELECT pg_is_in_recovery()", server).strip() == b"t"}
    servers = {"the primary": SERVER, **followers}
    return {"replicas": {name: [int(value) for value in query("SELECT value FROM numbers", server).split()] for name, server in servers.items()}}


for line in sys.stdin:
    request = json.loads(line)
    try:
        reply = {"result": "ok", **handle(request)}
    except subprocess.SubprocessError as error:
        # The write may have arrived, so this is not "failed".
        reply = {"result": "unknown", "error": str(error)}
    print(json.dumps({"id": request["id"], **reply}), flush=True)
