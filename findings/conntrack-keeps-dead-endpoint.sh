#!/usr/bin/env bash
# Linux connection tracking with nftables 1.0.6, as kube-proxy uses them for a Service. Seen with Linux 6.12 and 7.3.
#
# A TCP connection to a translated address gets no answer, and the client closes its socket. The rule then changes to a server that
# works. A new socket that happens to get the same source port is still sent to the dead server: the kernel takes its SYN for a
# retransmission, for nf_conntrack_tcp_timeout_syn_sent (120 s). A client that connects often therefore sees scattered timeouts for two
# minutes after a failover. Needs root. Output seen:
#
#   timeout 120 s: another port connects, the same port fails
#   timeout 1 s: another port connects, the same port connects
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
apt-get download -qq 'nftables=1.0.6*' 'libnftables1=1.0.6*' libnftnl11 libjansson4 2>/dev/null
for package in *.deb; do dpkg-deb --extract "$package" root; done

cat >try.py <<'PYTHON'
import pathlib, socket, subprocess, sys, time

def route_to(address):
    subprocess.run(["root/usr/sbin/nft", "-f", "-"], check=True, text=True, input=f"""
        add table ip service
        add chain ip service output {{ type nat hook output priority -100; }}
        add chain ip service input {{ type filter hook input priority 0; }}
        flush table ip service
        add rule ip service input ip daddr 127.0.0.2 drop
        add rule ip service output ip daddr 127.0.0.100 dnat to {address}
    """)

def connect(port):
    try:
        socket.create_connection(("127.0.0.100", 80), 0.5, ("127.0.0.1", port)).close()
        return "connects"
    except TimeoutError:
        return "fails"

subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
server = socket.create_server(("127.0.0.3", 80))
route_to("127.0.0.2")
timeout = pathlib.Path("/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_syn_sent")
if sys.argv[1:]:
    timeout.write_text(sys.argv[1])
assert connect(20001) == "fails"
route_to("127.0.0.3")
time.sleep(2)
print(f"timeout {int(timeout.read_text())} s: another port {connect(20002)}, the same port {connect(20001)}")
PYTHON
export LD_LIBRARY_PATH=$work/root/usr/lib/x86_64-linux-gnu
{ unshare --net python3 try.py && unshare --net python3 try.py 1; } | tee seen
diff seen - <<'EXPECTED'
timeout 120 s: another port connects, the same port fails
timeout 1 s: another port connects, the same port connects
EXPECTED
