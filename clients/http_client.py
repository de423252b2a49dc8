# /// script
# dependencies = []
# ///
"""A skeleton for your own HTTP API: change `add` and `read`. As it stands, it POSTs each value to the URL, and GETs a JSON list of them.

http://[USER:PASSWORD@]HOST[:PORT]/PATH, or https:// for TLS. tls_cert and tls_key are the PEM files of a client certificate.
"""
import base64, contextlib, http.client, json, os, signal, ssl, sys, time
from urllib.parse import parse_qsl, unquote_to_bytes, urlsplit

URL = urlsplit(os.environ["KTCW_URL"])
DEFAULTS = {"tls_cert": "", "tls_key": ""}
OPTIONS = DEFAULTS | dict(parse_qsl(URL.query))
# The server gets all other parameters, exactly as they are written.
QUERY = "&".join(pair for pair in URL.query.split("&") if pair.partition("=")[0] not in DEFAULTS)
PATH = (URL.path or "/") + (f"?{QUERY}" if QUERY else "")
DILATION = int(os.environ["KTCW_TIME_DILATION"])
TIMEOUT = 4 * DILATION  # seconds, for an add and for opening a connection
TLS = ssl.create_default_context()
TLS.check_hostname, TLS.verify_mode = False, ssl.CERT_NONE
if OPTIONS["tls_cert"] or OPTIONS["tls_key"]:
    if URL.scheme != "https":
        sys.exit("tls_cert and tls_key need TLS: write https:// instead of http://")
    try:
        TLS.load_cert_chain(OPTIONS["tls_cert"], OPTIONS["tls_key"] or None)
    except OSError as error:
        # Since Python 3.15, the whole error has the path, which may be a key that was passed by mistake.
        sys.exit(f"tls_cert must name a PEM file with a certificate, and tls_key one with its key: {error.strerror}")
HEADERS = {"Content-Type": "application/json"}
if URL.username:
    HEADERS["Authorization"] = "Basic " + base64.b64encode(unquote_to_bytes(f"{URL.username}:{URL.password or ''}")).decode()
last_arrival = float("-inf")


def call(method, path, body=None):
    """Sends the request once, on a new connection. It follows no redirect, because a login page would pass for an acknowledgement."""
    global last_arrival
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
                last_arrival = time.monotonic()
            if response.length:
                raise http.client.IncompleteRead(content, response.length)
            return bytes(content)


def add(value):
    call("POST", PATH, {"value": value})
    return {}


def read():
    # Return all values, also duplicates. Never turn an error into an empty list: that would look like a loss of everything.
    return {"values": [int(value) for value in json.loads(call("GET", PATH))], "acknowledged": "the POST has returned a status of 2xx"}


class StillArriving(BaseException):
    """The read needs more time, which is not the server's fault. A signal raises this inside the driver, which may wrap any Exception."""


def time_out(*_):
    if request["op"] == "read" and time.monotonic() - last_arrival < min(TIMEOUT, timeout / 2):
        raise StillArriving("the time for the read has ended")
    raise TimeoutError("the server has not answered")


signal.signal(signal.SIGALRM, time_out)
for line in sys.stdin:
    request = json.loads(line)
    timeout = TIMEOUT if request["op"] == "add" else request.get("timeout", 15 * DILATION)
    try:
        # The alarm repeats each second, because a library may catch the first TimeoutError.
        signal.setitimer(signal.ITIMER_REAL, timeout, 1)
        try:
            reply = {"result": "ok", **(add(request["value"]) if request["op"] == "add" else read())}
        finally:
            signal.setitimer(signal.ITIMER_REAL, 0)
    except StillArriving as error:
        reply = {"result": "unknown", "still_arriving": True, "error": str(error)}
    except Exception as error:
        # The write may have arrived, so this is not "failed".
        reply = {"result": "unknown", "error": f"{type(error).__name__}: {error}"}
    print(json.dumps({"id": request["id"], **reply}), flush=True)
