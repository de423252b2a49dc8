"""Inserts each value into a table. Each request has a connection of its own, so it follows a failover. Needs `psql`.

A read compares the primary with the servers that follow it. After a failover, the old primary is none of those.
"""
import json, os, subprocess, sys

TIMEOUT = 2 * int(os.environ["KTCW_TIME_DILATION"])


def query(host, sql):
    # The timeout kills psql. If it cancelled the query instead, PostgreSQL would acknowledge a commit that still waits for the standby.
    command = ["psql", "-h", host, "-U", "postgres", "--no-psqlrc", "--tuples-only", "--command", sql]
    return subprocess.check_output(command, stdin=subprocess.DEVNULL, timeout=TIMEOUT)


def handle(request):
    if request["op"] == "add":
        query("postgresql", f"INSERT INTO numbers VALUES ({request['value']:d})")
        return {}
    followers = [pod for pod in ["primary-0", "standby-0"] if query(pod, "SELECT pg_is_in_recovery()").strip() == b"t"]
    return {"replicas": {host: [int(value) for value in query(host, "SELECT value FROM numbers").split()] for host in ["postgresql", *followers]}}


for line in sys.stdin:
    request = json.loads(line)
    try:
        reply = {"result": "ok", **handle(request)}
    except subprocess.SubprocessError as error:
        # The write may have arrived, so this is not "failed".
        reply = {"result": "unknown", "error": str(error)}
    print(json.dumps({"id": request["id"], **reply}), flush=True)
