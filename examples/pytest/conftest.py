"""Fixtures for tests that inject faults. `ktcw-vm` must be on the PATH, and KTCW_CLUSTER selects the cluster."""
import json, subprocess, time
import pytest


def ktcw(*arguments):
    return subprocess.check_output(["ktcw-vm", *arguments], text=True)


@pytest.fixture
def kubectl():
    return lambda *arguments: ktcw("kubectl", *arguments)


@pytest.fixture
def inject():
    """Injects a fault, and returns it when it is proven. It is repaired after the test, or by ktcw-vm if the test is killed."""
    ids = []

    def inject(*arguments):
        fault = json.loads(ktcw("fault", "inject", "--format", "json", *arguments))
        ids.append(fault["id"])
        return fault

    yield inject
    if ids:
        ktcw("fault", "repair", *ids)


@pytest.fixture
def eventually():
    """Waits until a function returns a true value. The limit is cluster time, which runs slower without KVM."""
    dilation = json.loads(ktcw("status", "--format", "json"))["time_dilation"]

    def eventually(condition, seconds):
        end = time.monotonic() + seconds * dilation
        while not condition():
            assert time.monotonic() < end, f"it did not happen within {seconds} s"
            time.sleep(dilation)

    return eventually
