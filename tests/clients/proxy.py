"""A TCP proxy on the loopback interface that loses, delays or cuts off answers."""
import contextlib, re, socket, struct, threading, time


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


class Proxy:
    def __init__(self, server_port):
        self.server_port, self.listener = server_port, socket.create_server(("127.0.0.1", 0))
        self.port = self.listener.getsockname()[1]
        self.reset()
        threading.Thread(target=self.accept, daemon=True).start()

    def reset(self):
        self.signs, self.delay, self.answer_limit, self.hits = [], None, None, 0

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
            is_marked = threading.Event()
            threading.Thread(target=self.pass_requests, args=[client, server, is_marked], daemon=True).start()
            try:
                self.pass_answers(server, client, is_marked)
            finally:
                for end in [client, server]:
                    with contextlib.suppress(OSError):
                        end.shutdown(socket.SHUT_RDWR)

    def pass_requests(self, client, server, is_marked):
        with contextlib.suppress(OSError):
            while data := client.recv(1 << 16):
                if any(re.search(sign, data) for sign in self.signs):
                    self.hits += 1
                    if self.delay or self.hits == 1:
                        is_marked.set()
                server.sendall(data)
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
            client.sendall(data)
            if self.answer_limit == 0:
                return
