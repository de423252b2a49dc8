# /// script
# dependencies = ["pymongo==4.21.0"]
# ///
"""Inserts each value as a document in MongoDB. The driver's retries stay on, because they store a write only once.

mongodb://[USER:PASSWORD@]HOST[:PORT][,HOST…][/DATABASE], or mongodb+srv:// with the full name of a headless Service.
tls_cert and tls_key are the PEM files of a client certificate. The driver gets all other parameters, such as w, journal and replicaSet,
except those about the server's certificate. With tls=true, any certificate is accepted.
"""
import json, os, sys, tempfile, warnings
from pathlib import Path
from urllib.parse import parse_qsl

import pymongo

from client_support import TIMEOUT, check_certificate, note_arrival, serve, time_limit

ADDRESS, _, QUERY = os.environ["KTCW_URL"].partition("?")
DEFAULTS = {"tls_cert": "", "tls_key": ""}
# These say how to check the server's certificate. The driver refuses most of them beside tlsInsecure, and does not know the others.
CHECKS = {"tlsinsecure", "tlsallowinvalidcertificates", "tlsallowinvalidhostnames", "tlscafile", "tlscrlfile"}
CHECKS |= {"tlsdisableocspendpointcheck", "tlsdisablecertificaterevocationcheck", "sslinsecure", "sslcertificateauthorityfile"}
CHECKS |= {"sslinvalidhostnameallowed", "sslverifycertificate", "sslvalidate", "ssl_cert_reqs", "ssl_match_hostname", "ssl_ca_certs"}
# MongoDB ignores the case of names.
OPTIONS = DEFAULTS | {name.lower(): value for name, value in parse_qsl(QUERY)}
WITHHELD = {"tls", "ssl", *DEFAULTS, *CHECKS}
DRIVER_QUERY = "&".join(pair for pair in QUERY.split("&") if pair.partition("=")[0].lower() not in WITHHELD)
URL = ADDRESS + (f"?{DRIVER_QUERY}" if DRIVER_QUERY else "")
# With mongodb+srv:// or with any parameter for TLS, it is on unless the URL turns it off.
IMPLIES_TLS = URL.startswith("mongodb+srv:") or bool(OPTIONS.keys() & {"tlscertificatekeyfile", *CHECKS})
TLS_SETTING = OPTIONS.get("tls", OPTIONS.get("ssl", str(IMPLIES_TLS))).lower()
if TLS_SETTING not in ["true", "false"]:
    sys.exit("tls must be true or false")
TLS = {"tls": True, "tlsInsecure": True} if TLS_SETTING == "true" else {"tls": False}
check_certificate(OPTIONS)


def join_in_memory(*paths):
    """The driver needs a certificate and its key in one file. A file on disk would outlive a client that is killed."""
    # Some builds of Python, such as conda-forge's, lack os.memfd_create. This file has no name either.
    with tempfile.TemporaryFile(dir="/dev/shm") as file:
        file.write(b"\n".join(Path(path).read_bytes() for path in paths if path))
        return f"/proc/self/fd/{os.dup(file.fileno())}"


if OPTIONS["tls_cert"]:
    TLS = {"tls": True, "tlsInsecure": True, "tlsCertificateKeyFile": join_in_memory(OPTIONS["tls_cert"], OPTIONS["tls_key"])}


def open_collection():
    """The driver connects at the first request."""
    # The driver only warns about a misspelled parameter, and then uses another write concern.
    with warnings.catch_warnings():
        warnings.simplefilter("error", UserWarning)
        client = pymongo.MongoClient(URL, timeoutMS=TIMEOUT * 1000, connect=False, **TLS)
    return client.get_default_database("ktcw").ktcw_values


writer = open_collection()
CONCERN = json.dumps(writer.write_concern.document) if writer.write_concern.document else "of the server"


def add(value):
    writer.insert_one({"value": value})
    return {}


def read(timeout):
    # Each read has new connections, so that it sees what a new client would see.
    reader = open_collection()
    values = []
    try:
        with time_limit(timeout):
            # This opens the connection, which gets only the short timeout.
            reader.database.command("ping", read_preference=reader.read_preference)
            with pymongo.timeout(timeout):
                for document in reader.find(projection={"_id": False}, batch_size=1000):
                    values.append(document["value"])
                    note_arrival()
    finally:
        # Closing sends a last request, which the server may never answer.
        with pymongo.timeout(1):
            reader.database.client.close()
    return {"values": values, "acknowledged": f"the insert has returned, with the write concern {CONCERN}"}


serve(add, read)
