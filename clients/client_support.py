"""What the ready-made clients have in common. Each imports it in one line, which `drill new` replaces with all that follows this text.

So every name here is also a name in the client, and must not mean something else there.
It runs on the user's own Python, from 3.9 on, and needs only the standard library.
"""
# ---- Start of the part that all clients share: parameters, TLS, time limits and the protocol. The code for this server follows it. ----
import contextlib
import json
import os
import signal
import ssl
import sys
import time
from collections.abc import Callable, Iterator
from typing import Any, NoReturn
from urllib.parse import parse_qsl

Options = dict[str, str]  # the parameters of the URL
JsonObject = dict[str, Any]  # a request or a reply

DILATION = int(os.environ["KTCW_TIME_DILATION"])  # how much slower the cluster's clocks run than ours
TIMEOUT = 4 * DILATION  # seconds, for an add and for opening a connection
last_arrival = float("-inf")


def parse_options(query: str, defaults: Options, errors: str = "replace") -> Options:
    """Exits at an unknown parameter, because a misspelled one would change in silence what an acknowledgement means."""
    options = defaults | dict(parse_qsl(query, errors=errors))
    if unknown := options.keys() - defaults:
        sys.exit(f"unknown parameter in the URL: {min(unknown)}; accepted: {', '.join(defaults)}")
    return options


def has_certificate(options: Options) -> bool:
    """A key alone counts too, so that the missing certificate is reported."""
    return bool(options["tls_cert"] or options["tls_key"])


def tls_context(options: Options) -> ssl.SSLContext:
    """Accepts any server, and presents the client certificate if the URL names one. Exits if that is unusable."""
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    if has_certificate(options):
        try:
            context.load_cert_chain(options["tls_cert"], options["tls_key"] or None)
        except OSError as error:
            # Since Python 3.15, the whole error has the path, which may be a key that was passed by mistake.
            sys.exit(f"tls_cert must name a PEM file with a certificate, and tls_key one with its key: {error.strerror}")
    return context


def check_certificate(options: Options) -> None:
    """For a driver that takes paths. It would notice a wrong file only when it connects, and not name the parameter."""
    if has_certificate(options):
        tls_context(options)


class StillArriving(BaseException):
    """The read needs more time, which is not the server's fault. A signal raises this inside the driver, which may wrap any Exception."""


def note_arrival() -> None:
    """A read calls this whenever it gets values, so that `time_out` can tell a long read from a silent server."""
    global last_arrival
    last_arrival = time.monotonic()


def time_out(seconds: float) -> NoReturn:
    """Ends a request that has used up its `seconds`."""
    if time.monotonic() - last_arrival < min(TIMEOUT, seconds / 2):
        raise StillArriving("the time for the read has ended")
    raise TimeoutError("the server has not answered")


@contextlib.contextmanager
def time_limit(seconds: float, repeat_every: float = 0) -> Iterator[None]:
    """Interrupts the block with `time_out`, also while a driver waits. Limits cannot be nested, because a process has only one alarm."""
    signal.signal(signal.SIGALRM, lambda *_: time_out(seconds))
    signal.setitimer(signal.ITIMER_REAL, seconds, repeat_every)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)


def seconds_for_read(request: JsonObject) -> float:
    """ktcw-vm always sends a timeout. The default is for a request that you type."""
    seconds: float = request.get("timeout", 15 * DILATION)
    return seconds


def reply_for_error(error: BaseException) -> JsonObject:
    if isinstance(error, StillArriving):
        return {"result": "unknown", "still_arriving": True, "error": str(error)}
    # The write may have arrived, so this is not "failed".
    return {"result": "unknown", "error": f"{type(error).__name__}: {error}"}


def send_reply(request: JsonObject, reply: JsonObject) -> None:
    print(json.dumps({"id": request["id"], **reply}), flush=True)


def serve(
    add: Callable[[int], JsonObject], read: Callable[[float], JsonObject], after_failed_add: Callable[[], None] = lambda: None
) -> None:
    """Answers requests until the input ends. `add` and `read` return the further keys of the reply "ok", or raise an exception.

    `after_failed_add` drops the writer's connection, on which a late answer could pass for that of the next add.
    """
    for line in sys.stdin:
        request = json.loads(line)
        try:
            answer = add(request["value"]) if request["op"] == "add" else read(seconds_for_read(request))
            reply = {"result": "ok", **answer}
        except (StillArriving, Exception) as error:  # noqa: BLE001 - a client must survive any error of its driver
            reply = reply_for_error(error)
            if request["op"] == "add":
                after_failed_add()
        send_reply(request, reply)


# ---- End of the shared part. ----
