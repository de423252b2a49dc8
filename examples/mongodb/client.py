"""Inserts each value with `j: true`, which promises that it is in the journal on disk. The argument is `w`: majority, or a number."""
import json, os, sys
from pymongo import MongoClient, WriteConcern
from pymongo.errors import PyMongoError

ADDRESS = os.environ["MONGODB_SERVICE_HOST"], int(os.environ["MONGODB_SERVICE_PORT"])
TIMEOUT_MS = 4000 * int(os.environ["KTCW_TIME_DILATION"])
W = int(sys.argv[1]) if sys.argv[1].isdigit() else sys.argv[1]

server = MongoClient(*ADDRESS, directConnection=True, timeoutMS=TIMEOUT_MS)
values = server.drill.get_collection("values", write_concern=WriteConcern(w=W, j=True))


def handle(request):
    if request["op"] == "read":
        return {"values": [document["value"] for document in values.find()]}
    values.insert_one({"value": request["value"]})
    return {}


for line in sys.stdin:
    request = json.loads(line)
    try:
        reply = {"result": "ok", **handle(request)}
    except PyMongoError as error:
        # The write may have arrived, so this is not "failed".
        reply = {"result": "unknown", "error": str(error)}
    print(json.dumps({"id": request["id"], **reply}), flush=True)
