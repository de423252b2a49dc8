"""Inserts each value with the stock driver. The argument is the connection string, which has the write concern."""
import json, os, sys
from pymongo import MongoClient
from pymongo.errors import PyMongoError

values = MongoClient(sys.argv[1], timeoutMS=4000 * int(os.environ["KTCW_TIME_DILATION"])).drill.values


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
