#!/usr/bin/env bash
# nats-server 2.15.1: /healthz of a healthy, idle server now and then answers with HTTP 500 if the process loses the processor for a few
# milliseconds, as it does in a VM on a busy host. The message names no cause, and the next request succeeds.
#
# Seen: 500 {"status":"error","error":"failed to be ready for connections after 1ms: "}
#
# So one failed probe does not make a control run invalid. Needs Go 1.26 and Python.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
GOBIN=$work go install github.com/nats-io/nats-server/v2@v2.15.1
cd "$work"
./nats-server --version
python3 - <<'PYTHON'
import glob, http.client, json, signal, subprocess, threading, time

server = subprocess.Popen("./nats-server -a 127.0.0.1 -p -1 -m -1 --ports_file_dir .".split(), stderr=subprocess.DEVNULL)
done, end = threading.Event(), time.monotonic() + 300


def take_the_processor_away():
    while not done.wait(0.001):
        server.send_signal(signal.SIGSTOP)
        time.sleep(0.002)
        server.send_signal(signal.SIGCONT)


def health():
    connection.request("GET", "/healthz")
    response = connection.getresponse()
    return response.status, response.read().decode()


try:
    while not glob.glob("*.ports") and time.monotonic() < end:
        time.sleep(0.5)
    connection = http.client.HTTPConnection(json.load(open(glob.glob("*.ports")[0]))["monitoring"][0].removeprefix("http://"), timeout=10)
    assert health()[0] == 200
    threading.Thread(target=take_the_processor_away).start()
    for requests in range(1, 5_000_000):
        status, body = health()
        if status != 200 or time.monotonic() > end:
            break
    done.set()
    print(f"request {requests}: {status} {body}")
    assert status == 500 and "after 1ms" in body and health()[0] == 200, "the behaviour has changed"
finally:
    done.set()
    server.kill()
PYTHON
