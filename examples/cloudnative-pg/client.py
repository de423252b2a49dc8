"""Inserts each value into a table. Like a connection pool, it keeps its connection until that fails, so it stays with an isolated primary.

It speaks PostgreSQL's simple query protocol itself, to need no package.
"""
import json, os, socket, struct, sys

TIMEOUT = 2 * int(os.environ["KTCW_TIME_DILATION"])
PROTOCOL_3 = struct.pack("!i", 3 << 16)


class Connection:
    def __init__(self):
        with socket.create_connection(("db-rw", 5432), TIMEOUT) as connection:
            self.stream = connection.makefile("rwb")
        self.request(b"", PROTOCOL_3 + b"user\0app\0\0")

    def query(self, sql):
        return self.request(b"Q", sql.encode() + b"\0")

    def request(self, kind, body):
        """Returns the only column of each row."""
        self.stream.write(kind + struct.pack("!i", len(body) + 4) + body)
        self.stream.flush()
        rows = []
        while True:
            kind, length = struct.unpack("!ci", self.stream.read(5))
            body = self.stream.read(length - 4)
            # A commit whose wait for the standby is cancelled succeeds with only a warning, so that counts as an error too.
            if kind in b"EN":
                raise OSError(body.replace(b"\0", b" ").decode(errors="replace"))
            if kind == b"D":
                rows.append(int(body[6:]))
            if kind == b"Z":
                return rows


writer = None
for line in sys.stdin:
    request = json.loads(line)
    reply = {"id": request["id"], "result": "ok"}
    try:
        if request["op"] == "add":
            writer = writer or Connection()
            writer.query(f"INSERT INTO numbers VALUES ({request['value']:d})")
        else:
            reply["values"] = Connection().query("SELECT value FROM numbers")
    except (OSError, ValueError, struct.error) as error:
        # The write may have arrived, so this is not "failed".
        writer = None
        reply.update(result="unknown", error=str(error))
    print(json.dumps(reply), flush=True)
