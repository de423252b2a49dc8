"""Inserts each value into a table. Each request has a connection of its own, so it follows a failover. Needs `psql`."""
import json, os, subprocess, sys

SERVER = "postgresql://postgres@{POSTGRESQL_SERVICE_HOST}:{POSTGRESQL_SERVICE_PORT}".format_map(os.environ)
TIMEOUT = 2 * int(os.environ["KTCW_TIME_DILATION"])


def query(sql):
    # The timeout kills psql. If it cancelled the query instead, PostgreSQL would acknowledge a commit that still waits for the standby.
    command = ["psql", "--no-psqlrc", "--tuples-only", "--command", sql, SERVER]
    return subprocess.check_output(command, stdin=subprocess.DEVNULL, timeout=TIMEOUT)


def handle(request):
    if request["op"] == "add":
        query(f"INSERT INTO numbers VALUES ({request['value']:d})")
        return {}
    return {"values": [int(value) for value in query("SELECT value FROM numbers").split()]}


for line in sys.stdin:
    request = json.loads(line)
    try:
        reply = {"result": "ok", **handle(request)}
    except subprocess.SubprocessError as error:
        # The write may have arrived, so this is not "failed".
        reply = {"result": "unknown", "error": str(error)}
    print(json.dumps({"id": request["id"], **reply}), flush=True)
