# /// script
# dependencies = ["confluent-kafka==2.16.2"]
# ///
"""Produces each value to a topic in Kafka. Its only partition has `replicas` copies; -1 is the broker's default.

kafka://[USER:PASSWORD@]HOST[:PORT][,HOST…], with tls=true for TLS. A login uses the SASL `mechanism`, such as SCRAM-SHA-512.
tls_cert and tls_key are the PEM files of a client certificate.
"""
import functools, os, sys, time
from urllib.parse import unquote, urlsplit

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from client_support import TIMEOUT, check_certificate, note_arrival, parse_options, serve, time_out

URL = urlsplit(os.environ["KTCW_URL"])
DEFAULTS = {"acks": "all", "replicas": "-1", "mechanism": "PLAIN", "tls": "false", "tls_cert": "", "tls_key": ""}
OPTIONS = parse_options(URL.query, DEFAULTS)
if OPTIONS["tls"].lower() not in ["true", "false"]:
    sys.exit("tls must be true or false")
TOPIC = "ktcw-values"
refusals = []
check_certificate(OPTIONS)


def note_refusal(error):
    """The driver keeps trying after a wrong password, and the request only times out."""
    if error.code() in [KafkaError._AUTHENTICATION, KafkaError._SSL]:
        refusals.append(error)


PROTOCOL = "ssl" if OPTIONS["tls"].lower() == "true" or OPTIONS["tls_cert"] else "plaintext"
SETTINGS = {
    "bootstrap.servers": URL.netloc.rpartition("@")[2],
    "security.protocol": f"sasl_{PROTOCOL}" if URL.username else PROTOCOL,
    "enable.ssl.certificate.verification": False,
    "allow.auto.create.topics": False,
    "error_cb": note_refusal,
    "log_level": 0,
}
if URL.username:
    SETTINGS |= {"sasl.mechanism": OPTIONS["mechanism"], "sasl.username": unquote(URL.username), "sasl.password": unquote(URL.password)}
if OPTIONS["tls_cert"]:
    SETTINGS |= {"ssl.certificate.location": OPTIONS["tls_cert"], "ssl.key.location": OPTIONS["tls_key"] or OPTIONS["tls_cert"]}


@functools.cache
def writer():
    # Only an idempotent producer may resend a message, and only acks=all allows one.
    once = {"enable.idempotence": True} if OPTIONS["acks"] in ["all", "-1"] else {"retries": 0}
    return Producer(SETTINGS | once | {"acks": OPTIONS["acks"], "linger.ms": 0, "message.timeout.ms": TIMEOUT * 750})


def add(value):
    reports = []
    writer().produce(TOPIC, str(value), on_delivery=lambda error, _message: reports.append(error))
    writer().flush(TIMEOUT)
    # In confluent-kafka 2.16.2, comparing a KafkaError with `== None` raises a SystemError in a later call.
    if not reports or reports[0] is not None:
        writer().purge()
        raise KafkaException(*(refusals[-1:] or reports or ["no delivery report"]))
    return {}


def partitions(admin):
    """Creates the topic if it is missing."""
    describe = lambda: admin.list_topics(TOPIC, TIMEOUT).topics[TOPIC]
    refusals.clear()
    try:
        topic = describe()
    except KafkaException as error:
        admin.poll(0)
        raise KafkaException(refusals[-1]) if refusals else error
    if topic.error and topic.error.code() == KafkaError.UNKNOWN_TOPIC_OR_PART:
        admin.create_topics([NewTopic(TOPIC, 1, int(OPTIONS["replicas"]))], request_timeout=TIMEOUT)[TOPIC].result()
        # The brokers learn of it a moment later.
        for _ in range(TIMEOUT * 10):
            if not (topic := describe()).error:
                break
            admin.poll(0.1)
    if topic.error:
        raise KafkaException(topic.error)
    return topic.partitions.values()


def read(timeout):
    deadline = time.monotonic() + timeout
    with AdminClient(SETTINGS) as admin:
        found = partitions(admin)
    values = []
    # It never joins this group, and commits no offsets.
    group = {"group.id": "ktcw", "enable.auto.commit": False}
    # Small fetches show that values are still arriving. The driver's own limit for a fetch is the highest that it accepts.
    fetches = {"enable.partition.eof": True, "max.partition.fetch.bytes": 32_000, "socket.timeout.ms": 300_000}
    consumer = Consumer(SETTINGS | group | fetches)
    try:
        for partition in found:
            # After an election, a fetch may end too early. This request fails instead until the new leader has caught up (KIP-207).
            _, end = consumer.get_watermark_offsets(TopicPartition(TOPIC, partition.id), TIMEOUT)
            consumer.assign([TopicPartition(TOPIC, partition.id, OFFSET_BEGINNING)])
            position = 0
            while position < end:
                if time.monotonic() > deadline:
                    time_out(timeout)
                if (message := consumer.poll(0.1)) is None:
                    continue
                if not message.error():
                    values.append(int(message.value()))
                    note_arrival()
                elif message.error().code() != KafkaError._PARTITION_EOF:
                    raise KafkaException(message.error())
                position = message.offset() + (not message.error())
    finally:
        consumer.close()
    meaning = f"the delivery report has arrived, with acks = {OPTIONS['acks']} and replicas = {min(len(it.replicas) for it in found)}"
    # Only leaders answer, so one read is enough.
    return {"replicas": {"leader": values}, "acknowledged": meaning}


serve(add, read, after_failed_add=writer.cache_clear)
