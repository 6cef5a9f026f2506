"""Tests the lab's imitation of the EndpointSlice controller, on the imitated and on a real API server.

`plan_hosts(run, 3)[2:]` are node-1 to node-3.  `populate` creates their Nodes, a ready pod on each, and the
Service with its EndpointSlice.  `SliceWriter.update` copies the pods' states into the slice.
"""

from __future__ import annotations

from pathlib import Path

from lab.host.run_directory import Run
from lab.lan import plan_hosts
from lab.node.endpoints import PodState, SliceWriter
from lab.node.kubelet import Kubelet, backend_pod, slice_name
from lab.rest import Rest, key_of
from lab.services import CATALOGUE
from tests.lab.conftest import ApiServer

WEB = CATALOGUE["web"]


def test_only_ready_pods_are_ready_endpoints(api_server: ApiServer, tmp_path: Path) -> None:
    api = Rest.from_kubeconfig(api_server.kubeconfig)
    hosts = plan_hosts(Run("abcdef", tmp_path), 3)[2:]
    kubelet = Kubelet(api, hosts, [WEB], tmp_path)
    kubelet.populate()

    def ready() -> list[str]:
        pods = api.request("GET", "/api/v1/pods")["items"]
        SliceWriter(api).update({key_of(pod): PodState.of(pod) for pod in pods})
        path = f"/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/{slice_name(WEB, 'IPv4')}"
        endpoints = (api.get(path) or {})["endpoints"]
        return [endpoint["nodeName"] for endpoint in endpoints if endpoint["conditions"]["ready"]]

    assert ready() == ["node-1", "node-2", "node-3"]
    status = {"conditions": [{"type": "Ready", "status": "False"}]}
    api.merge(f"/api/v1/namespaces/default/pods/{backend_pod('node-2')}/status", {"status": status})
    assert ready() == ["node-1", "node-3"]
    kubelet.run_pod(backend_pod("node-2"), "backend", hosts[1], namespace="default")
    assert ready() == ["node-1", "node-2", "node-3"]


def test_the_endpoint_of_an_evicted_pod_terminates_goes_and_returns(
    api_server: ApiServer, tmp_path: Path
) -> None:
    api = Rest.from_kubeconfig(api_server.kubeconfig)
    kubelet = Kubelet(api, plan_hosts(Run("abcdef", tmp_path), 3)[2:], [WEB], tmp_path)
    kubelet.populate()
    writer = SliceWriter(api)

    def read_conditions() -> list[dict[str, bool]]:
        writer.update({key_of(pod): PodState.of(pod) for pod in api.request("GET", "/api/v1/pods")["items"]})
        path = f"/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/{slice_name(WEB, 'IPv4')}"
        endpoints = (api.get(path) or {})["endpoints"]
        return [each["conditions"] for each in endpoints if each["nodeName"] == "node-2"]

    kubelet.evict("node-2")
    assert read_conditions() == [{"ready": False, "serving": True, "terminating": True}]
    kubelet.remove_evicted("node-2")
    assert read_conditions() == read_conditions() == []  # a second update does not bring it back
    kubelet.replace_evicted("node-2")
    assert read_conditions() == [{"ready": True, "serving": True, "terminating": False}]
