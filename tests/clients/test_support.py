"""The part that the clients share, which `drill new` pastes into each of them."""
import ast
import contextlib
import http.server
import symtable
import threading
import time

import pytest
from harness import CLIENTS, Client

SUPPORT = (CLIENTS / "client_support.py").read_text()


def imports(source):
    """The module that each imported name comes from."""
    statements = [node for node in ast.parse(source).body if isinstance(node, (ast.Import, ast.ImportFrom))]
    return {alias.asname or alias.name: getattr(node, "module", alias.name) for node in statements for alias in node.names}


def origins(source, module):
    """The module that each global name comes from. It is `module` for the names that the source itself binds."""
    symbols = symtable.symtable(source, module, "exec").get_symbols()
    return imports(source) | {name: module for symbol in symbols if symbol.is_assigned() and (name := symbol.get_name()).isidentifier()}


@pytest.mark.parametrize("script", sorted(CLIENTS.glob("*_client.py")), ids=lambda script: script.stem)
def test_no_name_means_one_thing_in_a_client_and_another_in_the_shared_part(script):
    """The other tests import the shared part, where such a name does no harm."""
    own, shared = origins(script.read_text(), script.stem), origins(SUPPORT, "client_support")
    assert [name for name in own.keys() & shared.keys() if own[name] != shared[name]] == []


class SlowAnswer(http.server.BaseHTTPRequestHandler):
    """Its answer keeps arriving for longer than an add may take."""

    def do_POST(self):
        self.send_response(200)
        self.send_header("Content-Length", 50)
        self.end_headers()
        with contextlib.suppress(ConnectionError):
            for _ in range(50):
                self.wfile.write(b" ")
                time.sleep(0.2)


def test_an_add_over_http_whose_time_ends_is_never_still_arriving():
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), SlowAnswer) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        with Client("http", f"http://127.0.0.1:{server.server_port}/values") as client:
            reply = client.ask(op="add", value=1)
        server.shutdown()
    assert reply == {"id": 1, "result": "unknown", "error": "TimeoutError: the server has not answered"}
