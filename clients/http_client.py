# /// script
# dependencies = []
# ///
"""A skeleton for your own HTTP API: change `add` and `read`. As it stands, it POSTs each value to the URL, and GETs a JSON list of them.

http://[USER:PASSWORD@]HOST[:PORT]/PATH, or https:// for TLS.
"""
import base64, http.client, json, os, ssl, sys
from urllib.parse import unquote_to_bytes, urlsplit

URL = urlsplit(os.environ["KTCW_URL"])
PATH = (URL.path or "/") + (f"?{URL.query}" if URL.query else "")
TIMEOUT = 4 * int(os.environ["KTCW_TIME_DILATION"])  # seconds
TLS = ssl.create_default_context()
TLS.check_hostname, TLS.verify_mode = False, ssl.CERT_NONE
HEADERS = {"Content-Type": "application/json"}
if URL.username:
    HEADERS["Authorization"] = "Basic " + base64.b64encode(unquote_to_bytes(f"{URL.username}:{URL.password or ''}")).decode()


def call(method, path, body=None):
    """Sends the request once, on a new connection. It follows no redirect, because a login page would pass for an acknowledgement."""
    if URL.scheme == "https":
        connection = http.client.HTTPSConnection(URL.hostname, URL.port, timeout=TIMEOUT, context=TLS)
    else:
        connection = http.client.HTTPConnection(URL.hostname, URL.port, timeout=TIMEOUT)
    connection.request(method, path, None if body is None else json.dumps(body), HEADERS)
    response = connection.getresponse()
    if not 200 <= response.status < 300:
        raise http.client.HTTPException(f"{response.status} {response.reason}")
    return response.read()


def add(value):
    call("POST", PATH, {"value": value})
    return {}


def read():
    # Return all values, also duplicates. Never turn an error into an empty list: that would look like a loss of everything.
    return {"values": [int(value) for value in json.loads(call("GET", PATH))], "acknowledged": "the POST has returned a status of 2xx"}


for line in sys.stdin:
    request = json.loads(line)
    try:
        reply = {"result": "ok", **(add(request["value"]) if request["op"] == "add" else read())}
    except Exception as error:
        # The write may have arrived, so this is not "failed".
        reply = {"result": "unknown", "error": f"{type(error).__name__}: {error}"}
    print(json.dumps({"id": request["id"], **reply}), flush=True)
