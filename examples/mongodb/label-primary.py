"""Starts the replica set if necessary, waits for all members, and labels the primary so that a drill can target it."""
import os, subprocess, sys, time
from pymongo import MongoClient
from pymongo.errors import PyMongoError

# MongoDB measures its timeouts with the wall clock, which is not slowed down without KVM.
SECOND_MS = 1000 * int(os.environ["KTCW_TIME_DILATION"])
CONFIG = {
    "_id": "rs0",
    "members": [{"_id": number, "host": f"db-{number}.db"} for number in range(3)],
    "settings": {"electionTimeoutMillis": 5 * SECOND_MS, "heartbeatIntervalMillis": SECOND_MS},
}

admin, members = MongoClient("db-0", directConnection=True).admin, []
# The drill's timeout ends this loop.
while sorted(member["stateStr"] for member in members) != ["PRIMARY", "SECONDARY", "SECONDARY"]:
    time.sleep(SECOND_MS / 1000)
    try:
        if "setName" not in admin.command("hello"):
            admin.command("replSetInitiate", CONFIG)
        members = admin.command("replSetGetStatus")["members"]
    except PyMongoError as error:
        print(error, file=sys.stderr)

for member in members:
    subprocess.check_call(["kubectl", "label", "--overwrite", "pod", f"db-{member['_id']}", f"role={member['stateStr'].lower()}"])
