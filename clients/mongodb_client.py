# /// script
# dependencies = ["pymongo==4.20.3"]
# ///
"""Inserts each value as a document in MongoDB. The driver's retries stay on, because they store a write only once.

mongodb://[USER:PASSWORD@]HOST[:PORT][,HOST…][/DATABASE]. The driver gets all parameters, such as w, journal, replicaSet and tls=true.
"""
import json, os, sys, warnings

from pymongo import MongoClient

URL = os.environ["KTCW_URL"]
TIMEOUT = 4 * int(os.environ["KTCW_TIME_DILATION"])  # seconds

# The driver only warns about a misspelled parameter, and then uses another write concern.
with warnings.catch_warnings():
    warnings.simplefilter("error", UserWarning)
    uses_tls = any(sign in URL.lower() for sign in ["tls=true", "ssl=true"])
    client = MongoClient(URL, timeoutMS=TIMEOUT * 1000, **({"tlsInsecure": True} if uses_tls else {}))
collection = client.get_default_database("ktcw").ktcw_values
CONCERN = json.dumps(collection.write_concern.document) if collection.write_concern.document else "of the server"


def add(value):
    collection.insert_one({"value": value})
    return {}


def read():
    values = [document["value"] for document in collection.find()]
    return {"values": values, "acknowledged": f"the insert has returned, with the write concern {CONCERN}"}


for line in sys.stdin:
    request = json.loads(line)
    try:
        reply = {"result": "ok", **(add(request["value"]) if request["op"] == "add" else read())}
    except Exception as error:
        # The write may have arrived, so this is not "failed".
        reply = {"result": "unknown", "error": f"{type(error).__name__}: {error}"}
    print(json.dumps({"id": request["id"], **reply}), flush=True)
