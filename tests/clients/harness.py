"""Starts servers and clients as plain processes on the loopback interface."""
import contextlib, json, os, select, signal, socket, subprocess, sys, time
from pathlib import Path
from urllib.parse import quote

import pytest

CLIENTS = Path(__file__).resolve().parents[2] / "clients"
# run.sh installs each server below this directory.
SERVERS = Path(os.environ["KTCW_SERVERS"])
PASSWORD = "p@ss/w:rd?#&%41+ ä$"
LOGIN = f"app:{quote(PASSWORD, safe='')}"


def only(*starts):
    """Runs a test with these of the servers, instead of all."""
    return pytest.mark.parametrize("running", starts, indirect=True, ids=lambda start: start.__name__)


def eventually(condition, seconds=120):
    """The first true result of `condition`. An exception counts as false, until the time is over."""
    deadline, error = time.monotonic() + seconds, None
    while time.monotonic() < deadline:
        try:
            if result := condition():
                return result
        except Exception as newest:
            error = newest
        time.sleep(0.2)
    raise TimeoutError(f"not within {seconds} s") from error


@contextlib.contextmanager
def process(command, port, directory, host="127.0.0.1", **options):
    """Runs a server, from the moment at which it accepts connections. Its log is in `directory`."""
    with open(directory / f"{port}.log", "w") as log:
        words = [str(word) for word in command]
        server = subprocess.Popen(words, cwd=directory, stdout=log, stderr=log, start_new_session=True, **options)
    try:
        eventually(lambda: server.poll() is not None or socket.create_connection((host, port)).close() or True)
        assert server.poll() is None, Path(log.name).read_text()
        yield server
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(server.pid, signal.SIGKILL)
        server.wait()


def certificate(directory):
    """The paths of a self-signed certificate for another name, and of its key."""
    paths = [directory / "server.crt", directory / "server.key"]
    request = "openssl req -x509 -newkey rsa:2048 -nodes -days 1 -subj /CN=elsewhere".split()
    subprocess.run([*request, "-out", paths[0], "-keyout", paths[1]], check=True, capture_output=True)
    return paths


def client_certificate(directory):
    """The paths of a new authority's certificate, of a certificate that it has signed for the user `app`, and of that one's key."""
    request = "openssl req -x509 -newkey rsa:2048 -nodes -days 1".split()
    authority = "-subj /CN=authority -out authority.crt -keyout authority.key"
    client = "-subj /CN=app -out client.crt -keyout client.key -CA authority.crt -CAkey authority.key -addext basicConstraints=CA:FALSE"
    for options in [authority, client]:
        subprocess.run(request + options.split(), cwd=directory, check=True, capture_output=True)
    return [directory / name for name in ["authority.crt", "client.crt", "client.key"]]


class Client:
    """One of the scripts in clients/, started as ktcw-vm starts it."""

    def __init__(self, name, url):
        environment = os.environ | {"KTCW_URL": url, "KTCW_TIME_DILATION": "1"}
        pipes = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
        self.process = subprocess.Popen([sys.executable, CLIENTS / f"{name}_client.py"], env=environment, text=True, **pipes)
        self.next_id = 0

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.end()

    def end(self):
        """Returns what it has printed besides its answers."""
        self.process.kill()
        return "".join(self.process.communicate()) if not self.process.stdout.closed else ""

    def ask(self, **request):
        self.next_id += 1
        print(json.dumps({"id": self.next_id, **request}), file=self.process.stdin, flush=True)
        assert select.select([self.process.stdout], [], [], 60)[0], "no answer"
        reply = json.loads(self.process.stdout.readline() or json.dumps({"ended": self.end()}))
        assert reply.get("id") == self.next_id, reply
        return reply

    def add(self, value):
        return self.ask(op="add", value=value)["result"]

    def read(self, **request):
        reply = self.ask(op="read", **request)
        assert reply["result"] == "ok" and reply["acknowledged"], reply
        [values] = reply["replicas"].values() if "replicas" in reply else [reply["values"]]
        return sorted(values)
