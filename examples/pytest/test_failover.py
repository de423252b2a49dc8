"""Run `pytest examples/pytest` with a cluster that has two workers."""
import json, pathlib
import pytest


@pytest.fixture
def web(kubectl):
    manifest = pathlib.Path(__file__).with_name("web.yaml")
    kubectl("apply", "-f", manifest)
    yield
    kubectl("delete", "-f", manifest, "--wait=false")


def test_the_pod_moves_when_its_node_loses_the_api(web, kubectl, inject, eventually):
    def serving_nodes():
        pods = json.loads(kubectl("get", "pods", "-l", "app=web", "-o", "json"))["items"]
        is_ready = lambda pod: any(it["type"] == "Ready" and it["status"] == "True" for it in pod["status"].get("conditions", []))
        return [pod["spec"]["nodeName"] for pod in pods if is_ready(pod)]

    eventually(serving_nodes, seconds=60)
    fault = inject("partition", "from=api", "--target", "node-of=app=web", "--for", "30m")
    # Kubernetes waits 50 seconds for a silent node.
    eventually(lambda: set(serving_nodes()) - set(fault["nodes"]), seconds=120)
