#!/usr/bin/env bash
# etcd 3.7.5, three members on loopback with default settings.
#
# A follower misses 900 writes and starts again. On a quiet cluster, the leader sends it those writes once. While clients make
# linearizable reads of another key, the leader sends many times as much. The likely cause: such a read makes the leader send a
# heartbeat, and each reply to a heartbeat lets it repeat an append that the follower has not confirmed yet. So the return of a member
# can cost a leader more than its loss. Needs root and Go. Seen on two busy cores: 0.8 MB without readers, and 18 to 30 MB with them.
#
#   with readers, the follower receives at least three times as much
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
go mod init finding 2>/dev/null
go get go.etcd.io/etcd/server/v3@v3.7.5
go build -trimpath -o etcd go.etcd.io/etcd/server/v3

cat >try.py <<'PYTHON'
import http.client, json, statistics, subprocess, threading, time

def start(number):
    peers = ",".join(f"m{n}=http://127.0.0.{n}:2380" for n in (1, 2, 3))
    peer, client = (f"http://127.0.0.{number}:{port}" for port in (2380, 2379))
    return subprocess.Popen(
        ["./etcd", f"--name=m{number}", f"--initial-cluster={peers}", f"--listen-peer-urls={peer}",
         f"--initial-advertise-peer-urls={peer}", f"--listen-client-urls={client}", f"--advertise-client-urls={client}"],
        stderr=subprocess.DEVNULL)

def request(number, path, body=None):
    connection = http.client.HTTPConnection(f"127.0.0.{number}", 2379, timeout=20)
    connection.request("POST" if body else "GET", path, body and json.dumps(body))
    return connection.getresponse().read().decode()

def metric(number, name):
    return sum(float(line.split()[-1]) for line in request(number, "/metrics").splitlines() if line.startswith(name))

def read_until(end):
    while time.monotonic() < end:
        request(leader, "/v3/kv/range", {"key": "Yg=="})
        time.sleep(0.01)

def megabytes_to_catch_up(readers):
    follower = leader % 3 + 1
    members[follower].kill()
    members[follower].wait()
    for _ in range(900):
        request(leader, "/v3/kv/put", {"key": "YQ==", "value": "A" * 1200})
    for _ in range(readers):
        threading.Thread(target=read_until, args=[time.monotonic() + 5]).start()
    members[follower] = start(follower)
    time.sleep(5)
    return metric(follower, "etcd_network_peer_received_bytes_total") / 1e6

subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
members = {number: start(number) for number in (1, 2, 3)}
time.sleep(5)
leader = next(number for number in members if metric(number, "etcd_server_is_leader"))
quiet, busy = (statistics.median(megabytes_to_catch_up(readers) for _ in range(3)) for readers in (0, 4))
print(f"{quiet:.1f} MB without readers, {busy:.1f} MB with four")
assert busy >= 3 * quiet > 0
print("with readers, the follower receives at least three times as much")
PYTHON
# The end of the PID namespace ends the members.
timeout --signal=KILL 300 unshare --net --pid --fork --kill-child python3 try.py
