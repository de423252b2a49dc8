# /// script
# dependencies = ["boto3==1.45.11"]
# ///
"""Stores each value as an object below ktcw/ in a bucket of a server that speaks S3.

s3://ACCESS_KEY:SECRET_KEY@HOST[:PORT]/BUCKET, with tls=true for TLS.
"""
import json, os, sys, warnings
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import parse_qsl, unquote, urlsplit

import boto3
from botocore import UNSIGNED
from botocore.config import Config

URL = urlsplit(os.environ["KTCW_URL"])
DEFAULTS = {"region": "us-east-1", "tls": "false"}
OPTIONS = DEFAULTS | dict(parse_qsl(URL.query))
if unknown := OPTIONS.keys() - DEFAULTS:
    sys.exit(f"unknown parameter in the URL: {min(unknown)}; accepted: {', '.join(DEFAULTS)}")
TIMEOUT = 4 * int(os.environ["KTCW_TIME_DILATION"])  # seconds
BUCKET, PREFIX = URL.path.strip("/"), "ktcw/"

warnings.filterwarnings("ignore", "Unverified HTTPS request")
s3 = boto3.client(
    "s3", OPTIONS["region"], verify=False,
    endpoint_url=f"{'https' if json.loads(OPTIONS['tls']) else 'http'}://{URL.netloc.rpartition('@')[2]}",
    aws_access_key_id=unquote(URL.username or ""), aws_secret_access_key=unquote(URL.password or ""),
    config=Config(
        # By default, boto3 resends a request in silence.
        retries={"total_max_attempts": 1}, connect_timeout=TIMEOUT, read_timeout=TIMEOUT,
        # Without a login in the URL, your own credentials for AWS must not go to this server.
        signature_version="s3v4" if URL.username else UNSIGNED,
        # Many servers have no DNS name for each bucket, and lack the newest checksums.
        s3={"addressing_style": "path"}, request_checksum_calculation="when_required", response_checksum_validation="when_required",
    ),
)


def add(value):
    s3.put_object(Bucket=BUCKET, Key=f"{PREFIX}{value}", Body=str(value).encode())
    return {}


def is_intact(name):
    """A name can outlive its content."""
    try:
        return s3.get_object(Bucket=BUCKET, Key=PREFIX + name)["Body"].read() == name.encode()
    except s3.exceptions.NoSuchKey:
        return False


def read():
    # Each read has new connections, so that the reads reach all replicas behind a Service.
    s3.close()
    try:
        pages = list(s3.get_paginator("list_objects_v2").paginate(Bucket=BUCKET, Prefix=PREFIX))
    except s3.exceptions.NoSuchBucket:
        s3.create_bucket(Bucket=BUCKET)
        pages = []
    names = [entry["Key"].removeprefix(PREFIX) for page in pages for entry in page.get("Contents", [])]
    with ThreadPoolExecutor(8) as pool:
        values = [int(name) for name, is_there in zip(names, pool.map(is_intact, names)) if is_there]
    return {"values": values, "acknowledged": "PutObject has returned the status 200"}


for line in sys.stdin:
    request = json.loads(line)
    try:
        reply = {"result": "ok", **(add(request["value"]) if request["op"] == "add" else read())}
    except Exception as error:
        # The write may have arrived, so this is not "failed".
        reply = {"result": "unknown", "error": f"{type(error).__name__}: {error}"}
    print(json.dumps({"id": request["id"], **reply}), flush=True)
