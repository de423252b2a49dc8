"""A TCP proxy on the loopback interface that loses, delays, slows down or cuts off answers, and one that ends TLS."""
import asyncio, contextlib, math, re, socket, struct, threading, time

# These are below Linux's ephemeral ports, so no connection takes one while its server is still starting.
UNUSED_PORTS = iter(range(20000, 32768))


def free_port():
    """A port that is free now, and that no earlier call has returned."""
    for port in UNUSED_PORTS:
        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return port
    raise RuntimeError("no free port is left")


def tls_gateway(server_port, context):
    """Returns a port that accepts TLS with this context, and passes the plain text on, as an Ingress does."""

    async def copy(reader, writer):
        with contextlib.closing(writer), contextlib.suppress(OSError):
            while data := await reader.read(1 << 16):
                writer.write(data)

    async def serve(from_client, to_client):
        from_server, to_server = await asyncio.open_connection("127.0.0.1", server_port)
        await asyncio.gather(copy(from_client, to_server), copy(from_server, to_client))

    loop = asyncio.new_event_loop()
    listener = loop.run_until_complete(asyncio.start_server(serve, "127.0.0.1", 0, ssl=context))
    threading.Thread(target=loop.run_forever, daemon=True).start()
    return listener.sockets[0].getsockname()[1]


class Proxy:
    def __init__(self, server_port):
        self.server_port, self.listener = server_port, socket.create_server(("127.0.0.1", 0))
        self.port = self.listener.getsockname()[1]
        self.connections = set()
        self.line = threading.Lock()
        self.reset()
        threading.Thread(target=self.accept, daemon=True).start()

    def reset(self):
        self.signs, self.delay, self.answer_limit, self.hits = [], None, None, 0
        self.request_to_drop = None
        self.bytes_per_second = None
        self.bytes_passed = 0
        self.pause_after(math.inf, 0)

    def pause_after(self, size, seconds):
        """Passes `size` more bytes of answers on, and then none for `seconds`, on any connection."""
        self.pause_position = self.bytes_passed + size
        self.pause_length = seconds
        self.pause_end = 0

    def spoil_answer_to(self, value, delay=None):
        """Passes each write of `value` on. It then closes the connection instead of the first answer, or delays each by `delay` seconds."""
        # In S3, the value is also in the path, which arrives before the body.
        self.signs, self.delay = [b"(?<!/)%d" % value, re.escape(struct.pack("<i", value))], delay

    def accept(self):
        while True:
            client, _ = self.listener.accept()
            threading.Thread(target=self.serve, args=[client], daemon=True).start()

    def serve(self, client):
        with client, contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.server_port)) as server:
            for end in [client, server]:
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self.connections.add(client)
            is_marked = threading.Event()
            threading.Thread(target=self.pass_requests, args=[client, server, is_marked], daemon=True).start()
            try:
                self.pass_answers(server, client, is_marked)
            finally:
                self.connections.discard(client)
                for end in [client, server]:
                    with contextlib.suppress(OSError):
                        end.shutdown(socket.SHUT_RDWR)

    def pass_requests(self, client, server, is_marked):
        with contextlib.suppress(OSError):
            while data := client.recv(1 << 16):
                if self.request_to_drop and self.request_to_drop in data:
                    self.request_to_drop = None
                    continue
                if any(re.search(sign, data) for sign in self.signs):
                    self.hits += 1
                    if self.delay or self.hits == 1:
                        is_marked.set()
                server.sendall(data)
        self.connections.discard(client)
        with contextlib.suppress(OSError):
            server.shutdown(socket.SHUT_WR)

    def pass_answers(self, server, client, is_marked):
        while data := server.recv(1 << 16):
            if is_marked.is_set() and self.delay is None:
                return
            if is_marked.is_set():
                is_marked.clear()
                time.sleep(self.delay)
            if self.answer_limit is not None:
                data, self.answer_limit = data[: self.answer_limit], max(self.answer_limit - len(data), 0)
            self.send_at_pace(client, data)
            if self.answer_limit == 0:
                return

    def send_at_pace(self, client, data):
        for start in range(0, len(data), 1024):
            piece = data[start : start + 1024]
            # All connections share one line, so that parallel requests are no faster.
            with self.line:
                if self.bytes_passed + len(piece) > self.pause_position:
                    self.pause_position = math.inf
                    self.pause_end = time.monotonic() + self.pause_length
                while time.monotonic() < self.pause_end:
                    time.sleep(0.05)
                if rate := self.bytes_per_second:
                    time.sleep(len(piece) / rate)
                self.bytes_passed += len(piece)
            client.sendall(piece)
