# /// script
# dependencies = ["boto3==1.45.14"]
# ///
"""Stores each value as an object below ktcw/ in a bucket of a server that speaks S3.

s3://ACCESS_KEY:SECRET_KEY@HOST[:PORT]/BUCKET, with tls=true for TLS. tls_cert and tls_key are the PEM files of a client certificate.
"""
import functools, os, sys, warnings
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import unquote, urlsplit

import boto3
from botocore import UNSIGNED
from botocore.config import Config

from client_support import TIMEOUT, check_certificate, note_arrival, parse_options, serve, time_limit

URL = urlsplit(os.environ["KTCW_URL"])
DEFAULTS = {"region": "us-east-1", "tls": "false", "tls_cert": "", "tls_key": ""}
OPTIONS = parse_options(URL.query, DEFAULTS)
if OPTIONS["tls"].lower() not in ["true", "false"]:
    sys.exit("tls must be true or false")
BUCKET, PREFIX = URL.path.strip("/"), "ktcw/"
USES_TLS = OPTIONS["tls"].lower() == "true" or bool(OPTIONS["tls_cert"])
CERTIFICATE = (OPTIONS["tls_cert"], OPTIONS["tls_key"] or None) if OPTIONS["tls_cert"] else None
check_certificate(OPTIONS)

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


serve(add, read)
