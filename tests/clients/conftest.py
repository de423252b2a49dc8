import pytest

import servers
from harness import Client


@pytest.fixture(scope="session", params=servers.ALL, ids=lambda start: start.__name__)
def running(request, tmp_path_factory):
    """Only one server runs at a time, because pytest groups the tests by this parameter."""
    yield from request.param(tmp_path_factory.mktemp(request.param.__name__))


@pytest.fixture
def server(running):
    running.proxy.reset()
    running.wipe()
    return running


@pytest.fixture
def client(server):
    """Like a run, it has begun with a read."""
    with Client(server.client, server.url) as client:
        assert client.read() == []
        yield client
