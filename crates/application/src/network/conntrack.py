"""Prints the address of each pod that this node's lasting connections to a Service lead to.

Arguments: the Service's cluster IP and its port. The image has no `conntrack` program, so this asks the kernel through netlink.
The constants are those of linux/netfilter/nfnetlink_conntrack.h.
"""
import socket, struct, sys, time

SERVICE_IP, SERVICE_PORT = socket.inet_aton(sys.argv[1]), int(sys.argv[2])
NETLINK_NETFILTER, CT_GET, NLM_F_REQUEST, NLMSG_ERROR, NESTED = 12, 0x101, 1, 2, 0x8000
TUPLE_ORIG, TUPLE_REPLY = 1, 2
TUPLE_IP, TUPLE_PROTO = 1, 2
IP_V4_SRC, IP_V4_DST = 1, 2
PROTO_NUM, PROTO_SRC_PORT, PROTO_DST_PORT = 1, 2, 3
HEADER_BYTES = 20
ESTABLISHED = "01"


def open_connections():
    """The local addresses of the connections to the Service, as /proc writes them."""
    remote = f"{SERVICE_IP[::-1].hex().upper()}:{SERVICE_PORT:04X} {ESTABLISHED} "
    with open("/proc/net/tcp") as table:
        return {line.split()[1] for line in table if remote in line}


def attribute(kind, value):
    return struct.pack("HH", 4 + len(value), kind) + value + bytes(-len(value) % 4)


def find(attributes, wanted):
    while attributes:
        length, kind = struct.unpack_from("HH", attributes)
        if kind & ~NESTED == wanted:
            return attributes[4:length]
        attributes = attributes[length + -length % 4 :]


def pod_of(kernel, connection):
    """Replies come from the pod. Returns None if the connection has ended meanwhile."""
    local_ip, local_port = map(bytes.fromhex, connection.split(":"))
    addresses = attribute(IP_V4_SRC, local_ip[::-1]) + attribute(IP_V4_DST, SERVICE_IP)
    protocol = attribute(PROTO_NUM, bytes([socket.IPPROTO_TCP]))
    ports = attribute(PROTO_SRC_PORT, local_port) + attribute(PROTO_DST_PORT, SERVICE_PORT.to_bytes(2, "big"))
    original = attribute(NESTED | TUPLE_IP, addresses) + attribute(NESTED | TUPLE_PROTO, protocol + ports)
    request = attribute(NESTED | TUPLE_ORIG, original)
    kernel.send(struct.pack("IHHIIBxxx", HEADER_BYTES + len(request), CT_GET, NLM_F_REQUEST, 0, 0, socket.AF_INET) + request)
    reply = kernel.recv(65536)
    if struct.unpack_from("IH", reply)[1] == NLMSG_ERROR:
        return None
    return socket.inet_ntoa(find(find(find(reply[HEADER_BYTES:], TUPLE_REPLY), TUPLE_IP), IP_V4_SRC))


# Probes connect to the same Service, mostly for a moment. A connection that one keeps can only add a pod, and leave the question open.
earlier = open_connections()
time.sleep(0.1)
kernel = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_NETFILTER)
for pod in {pod_of(kernel, connection) for connection in earlier & open_connections()} - {None}:
    print(pod)
