# /// script
# dependencies = []
# ///
"""A skeleton for your own HTTP API: change `add` and `read`. As it stands, it POSTs each value to the URL, and GETs a JSON list of them.

http://[USER:PASSWORD@]HOST[:PORT]/PATH, or https:// for TLS. tls_cert and tls_key are the PEM files of a client certificate.
"""
import base64, contextlib, http.client, json, os, sys
from urllib.parse import parse_qsl, unquote_to_bytes, urlsplit

from client_support import TIMEOUT, StillArriving, has_certificate, note_arrival, serve, time_limit, tls_context

URL = urlsplit(os.environ["KTCW_URL"])
DEFAULTS = {"tls_cert": "", "tls_key": ""}
OPTIONS = DEFAULTS | dict(parse_qsl(URL.query))
# The server gets all other parameters, exactly as they are written.
QUERY = "&".join(pair for pair in URL.query.split("&") if pair.partition("=")[0] not in DEFAULTS)
PATH = (URL.path or "/") + (f"?{QUERY}" if QUERY else "")
if has_certificate(OPTIONS) and URL.scheme != "https":
    sys.exit("tls_cert and tls_key need TLS: write https:// instead of http://")
TLS = tls_context(OPTIONS)
HEADERS = {"Content-Type": "application/json"}
if URL.username:
    HEADERS["Authorization"] = "Basic " + base64.b64encode(unquote_to_bytes(f"{URL.username}:{URL.password or ''}")).decode()


def call(method, path, body=None):
    """Sends the request once, on a new connection. It follows no redirect, because a login page would pass for an acknowledgement."""
    if URL.scheme == "https":
        connection = http.client.HTTPSConnection(URL.hostname, URL.port, timeout=TIMEOUT, context=TLS)
    else:
        connection = http.client.HTTPConnection(URL.hostname, URL.port, timeout=TIMEOUT)
    with contextlib.closing(connection):
        connection.connect()
        # From here on, the alarm ends the wait.
        connection.sock.settimeout(None)
        connection.request(method, path, None if body is None else json.dumps(body), HEADERS)
        with connection.getresponse() as response:
            if not 200 <= response.status < 300:
                raise http.client.HTTPException(f"{response.status} {response.reason}")
            content = bytearray()
            while piece := response.read1():
                content += piece
                note_arrival()
            if response.length:
                raise http.client.IncompleteRead(content, response.length)
            return bytes(content)


def add(value):
    call("POST", PATH, {"value": value})
    return {}


def read():
    # Return all values, also duplicates. Never turn an error into an empty list: that would look like a loss of everything.
    return {"values": [int(value) for value in json.loads(call("GET", PATH))], "acknowledged": "the POST has returned a status of 2xx"}


def add_in_time(value):
    try:
        # The alarm repeats each second, because a library may catch the first TimeoutError.
        with time_limit(TIMEOUT, repeat_every=1):
            return add(value)
    except StillArriving:
        # Only a read may ask for more time.
        raise TimeoutError("the server has not answered") from None


def read_in_time(timeout):
    with time_limit(timeout, repeat_every=1):
        return read()


serve(add_in_time, read_in_time)
