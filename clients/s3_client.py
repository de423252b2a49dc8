# /// script
# dependencies = ["boto3==1.45.14"]
# ///
"""Stores each value as an object below ktcw/ in a bucket of a server that speaks S3.

s3://ACCESS_KEY:SECRET_KEY@HOST[:PORT]/BUCKET, with tls=true for TLS. tls_cert and tls_key are the PEM files of a client certificate.
"""
import contextlib, functools, json, os, signal, ssl, sys, time, warnings
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import parse_qsl, unquote, urlsplit

import boto3
from botocore import UNSIGNED
from botocore.config import Config

URL = urlsplit(os.environ["KTCW_URL"])
DEFAULTS = {"region": "us-east-1", "tls": "false", "tls_cert": "", "tls_key": ""}
OPTIONS = DEFAULTS | dict(parse_qsl(URL.query))
if unknown := OPTIONS.keys() - DEFAULTS:
    sys.exit(f"unknown parameter in the URL: {min(unknown)}; accepted: {', '.join(DEFAULTS)}")
if OPTIONS["tls"].lower() not in ["true", "false"]:
    sys.exit("tls must be true or false")
DILATION = int(os.environ["KTCW_TIME_DILATION"])
TIMEOUT = 4 * DILATION  # seconds, for an add and for opening a connection
BUCKET, PREFIX = URL.path.strip("/"), "ktcw/"
USES_TLS = OPTIONS["tls"].lower() == "true" or bool(OPTIONS["tls_cert"])
CERTIFICATE = (OPTIONS["tls_cert"], OPTIONS["tls_key"] or None) if OPTIONS["tls_cert"] else None
# The driver would notice a wrong file only when it connects, and not name the parameter.
if OPTIONS["tls_cert"] or OPTIONS["tls_key"]:
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_cert_chain(OPTIONS["tls_cert"], OPTIONS["tls_key"] or None)
    except OSError as error:
        # Since Python 3.15, the whole error has the path, which may be a key that was passed by mistake.
        sys.exit(f"tls_cert must name a PEM file with a certificate, and tls_key one with its key: {error.strerror}")
last_arrival = float("-inf")

warnings.filterwarnings("ignore", "Unverified HTTPS request")


def connect(read_timeout):
    return boto3.client(
        "s3", OPTIONS["region"], verify=False,
        endpoint_url=f"{'https' if USES_TLS else 'http'}://{URL.netloc.rpartition('@')[2]}",
        aws_access_key_id=unquote(URL.username or ""), aws_secret_access_key=unquote(URL.password or ""),
        config=Config(
            client_cert=CERTIFICATE,
            # By default, boto3 resends a request in silence.
            retries={"total_max_attempts": 1}, connect_timeout=TIMEOUT, read_timeout=read_timeout,
            # Without a login in the URL, your own credentials for AWS must not go to this server.
            signature_version="s3v4" if URL.username else UNSIGNED,
            # Many servers have no DNS name for each bucket, and lack the newest checksums.
            s3={"addressing_style": "path"}, request_checksum_calculation="when_required", response_checksum_validation="when_required",
        ),
    )


writer = connect(TIMEOUT)


def add(value):
    writer.put_object(Bucket=BUCKET, Key=f"{PREFIX}{value}", Body=str(value).encode())
    return {}


class StillArriving(BaseException):
    """The read needs more time, which is not the server's fault. A signal raises this inside the driver, which may wrap any Exception."""


def note_arrival():
    global last_arrival
    last_arrival = time.monotonic()


def time_out(seconds):
    if time.monotonic() - last_arrival < min(TIMEOUT, seconds / 2):
        raise StillArriving("the time for the read has ended")
    raise TimeoutError("the server has not answered")


@contextlib.contextmanager
def time_limit(seconds):
    signal.signal(signal.SIGALRM, lambda *_: time_out(seconds))
    signal.setitimer(signal.ITIMER_REAL, seconds)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)


def is_intact(s3, name):
    """A name can outlive its content."""
    try:
        return s3.get_object(Bucket=BUCKET, Key=PREFIX + name)["Body"].read() == name.encode()
    except s3.exceptions.NoSuchKey:
        return False


def pages_of_names(s3):
    """Creates the bucket if it is missing."""
    try:
        s3.list_objects_v2(Bucket=BUCKET, Prefix=PREFIX, MaxKeys=1)
    except s3.exceptions.NoSuchBucket:
        s3.create_bucket(Bucket=BUCKET)
    for page in s3.get_paginator("list_objects_v2").paginate(Bucket=BUCKET, Prefix=PREFIX):
        yield [entry["Key"].removeprefix(PREFIX) for entry in page.get("Contents", [])]


def read(timeout):
    # Each read has new connections, so that the reads reach all replicas behind a Service.
    s3 = connect(timeout)
    pool = ThreadPoolExecutor(8)
    values = []
    try:
        with time_limit(timeout):
            for names in pages_of_names(s3):
                note_arrival()
                for name, is_there in zip(names, pool.map(functools.partial(is_intact, s3), names)):
                    note_arrival()
                    if is_there:
                        values.append(int(name))
    finally:
        # A request that hangs must not delay the answer.
        pool.shutdown(wait=False, cancel_futures=True)
        s3.close()
    return {"values": values, "acknowledged": "PutObject has returned the status 200"}


for line in sys.stdin:
    request = json.loads(line)
    try:
        answer = add(request["value"]) if request["op"] == "add" else read(request.get("timeout", 15 * DILATION))
        reply = {"result": "ok", **answer}
    except StillArriving as error:
        reply = {"result": "unknown", "still_arriving": True, "error": str(error)}
    except Exception as error:
        # The write may have arrived, so this is not "failed".
        reply = {"result": "unknown", "error": f"{type(error).__name__}: {error}"}
    print(json.dumps({"id": request["id"], **reply}), flush=True)
