#!/usr/bin/env bash
# confluent-kafka 2.16.2: comparing a KafkaError with None neither raises nor gives a clean result. It leaves a TypeError pending, and a
# later, unrelated call fails with a SystemError. A delivery report is None or a KafkaError, so `reports == [None]` works until a
# delivery fails. Comparing with `is` is safe.
#
# Seen:
#   is None: False
#   == None: SystemError, caused by TypeError
#
# Needs python3 with venv. No broker is involved.
set -euo pipefail
expected=$(sed -n 's/^#   //p' "$0")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m venv "$work"
"$work/bin/pip" install --quiet confluent-kafka==2.16.2

seen=$("$work/bin/python" - <<'PYTHON'
from confluent_kafka import KafkaError

report = KafkaError(KafkaError._MSG_TIMED_OUT)
for comparison in ["is None", "== None"]:
    try:
        print(f"{comparison}: {eval('report ' + comparison)}")
    except Exception as error:
        print(f"{comparison}: {type(error).__name__}, caused by {type(error.__cause__).__name__}")
PYTHON
)
echo "$seen"
[ "$seen" = "$expected" ]
