"""Tests the admission policies of components/pod-failover on a real API server.

When speakers report a node as dead in their Leases, the controller sets `Ready` of its pods to False.  The
policies must allow that and its undoing, and nothing else.  The controller marks its change with `REASON` in
the condition, and may undo only a change with that mark.
"""

from __future__ import annotations

import copy
import itertools
import time
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import pytest
import trio

from allocator.features.pod_failover.driver import PodFailover
from allocator.features.pod_failover.pod_readiness import (
    REASON,
    Written,
    list_ready_conditions,
    write_conditions,
)
from allocator.settings import parse
from crier.kube.client import Api, PatchType
from crier.kube.errors import Forbidden
from crier.kube.kubeconfig import from_kubeconfig
from crier.kube.model.node_report import PREFIX, NodeReport, report_document
from crier.kube.resources import LEASES, PODS
from crier.kube.transport import Transport
from lab.kube import Kube, KubePrograms, start_kube
from lab.kube.install import SYSTEM, install
from lab.rest import Object
from tests.allocator.fakes import FixedElection
from tests.tools.waiting import wait_until

NODE = "node-1"


@dataclass(frozen=True)
class Accounts:
    kube: Kube
    controller: Api
    speaker: Api


def pod(name: str, account: str, namespace: str) -> Object:
    return {
        "metadata": {"name": name, "namespace": namespace, "labels": {"app": "web"}},
        "spec": {
            "nodeName": NODE,
            "serviceAccountName": account,
            "containers": [{"name": "web", "image": "web"}],
        },
    }


def token_of_pod(kube: Kube, account: str, name: str) -> str:
    """Return a token as a kubelet requests it for a pod: it names the pod and its node."""
    found = kube.rest.get(f"/api/v1/namespaces/{SYSTEM}/pods/{name}") or {}
    bound = {"apiVersion": "v1", "kind": "Pod", "name": name, "uid": found["metadata"]["uid"]}
    body = {"spec": {"boundObjectRef": bound, "expirationSeconds": 3600}}
    path = f"/api/v1/namespaces/{SYSTEM}/serviceaccounts/{account}/token"
    return str(kube.rest.create(path, body)["status"]["token"])


@pytest.fixture(scope="module")
def accounts(kube_programs: KubePrograms) -> Iterator[Accounts]:
    """Install the component, and yield clients with the tokens of a controller and a speaker."""
    with start_kube(kube_programs) as kube:
        install(kube, components=["pod-failover"])
        kube.rest.create("/api/v1/nodes", {"metadata": {"name": NODE}})
        apis = []
        for account in ("controller", "speaker"):
            path = f"/api/v1/namespaces/{SYSTEM}/pods"
            kube.rest.create(path, pod(f"{account}-0", account, SYSTEM))
            file = kube.write_kubeconfig(f"{account}.kubeconfig", token_of_pod(kube, account, f"{account}-0"))
            apis.append(Api(Transport(from_kubeconfig(str(file)))))
        yield Accounts(kube, *apis)
        for api in apis:
            api.close()


@pytest.fixture
def web(accounts: Accounts) -> Iterator[Object]:
    """Create a pod with the status that a kubelet would write, and yield it."""
    rest = accounts.kube.rest
    rest.create("/api/v1/namespaces/default/pods", pod("web", "web", "default"))
    conditions = [{"type": kind, "status": "True"} for kind in ("Initialized", "Ready", "ContainersReady")]
    status = {
        "phase": "Running",
        "podIP": "192.0.2.1",
        "podIPs": [{"ip": "192.0.2.1"}],
        "conditions": conditions,
    }
    rest.merge("/api/v1/namespaces/default/pods/web/status", {"status": status})
    wait_for_policy(accounts.controller)
    yield rest.get("/api/v1/namespaces/default/pods/web") or {}
    rest.request("DELETE", "/api/v1/namespaces/default/pods/web?gracePeriodSeconds=0")


def patch(api: Api, change: Any, *, subresource: str = "status") -> None:
    path = PODS.path("default", "web", subresource)
    kind = PatchType.JSON if isinstance(change, list) else PatchType.MERGE
    api.call("PATCH", path, body=change, content_type=kind.value)


def ready(pod: Object) -> Object:
    (found,) = [entry for entry in pod["status"]["conditions"] if entry["type"] == "Ready"]
    return dict(found)


def wait_for_policy(api: Api) -> None:
    """Wait until the API server enforces the policies, a moment after it has stored them."""

    serial = itertools.count()  # a patch that changes nothing would be accepted

    def is_refused() -> bool:
        try:
            patch(api, {"metadata": {"labels": {"probe": str(next(serial))}}})
        except Forbidden:
            return True
        return False

    wait_until(is_refused)


def test_the_controller_makes_pods_unready_and_ready_again(accounts: Accounts, web: Object) -> None:
    api = accounts.controller
    (condition,) = [pod for pod in list_ready_conditions(api, NODE, cached=False) if pod.pod == "web"]
    # `Written` counts the changed pods, and has in `invalid` those that changed after they were read.
    assert write_conditions(api, deque([condition]), ready=False, now=0.0) == Written(1)
    unready = accounts.kube.rest.get("/api/v1/namespaces/default/pods/web") or {}
    assert ready(unready)["status"] == "False"
    assert write_conditions(api, deque([condition]), ready=False, now=0.0).invalid, (
        "the pod has changed since"
    )

    (condition,) = [pod for pod in list_ready_conditions(api, NODE, cached=False) if pod.pod == "web"]
    assert condition.is_unready_by_crier
    assert write_conditions(api, deque([condition]), ready=True, now=0.0) == Written(1)
    restored = accounts.kube.rest.get("/api/v1/namespaces/default/pods/web") or {}
    assert ready(restored)["status"] == "True"
    assert "reason" not in ready(restored)


READY = "/status/conditions/1"  # the second condition of `web`
OURS = {"type": "Ready", "status": "False", "reason": REASON}
REFUSED: dict[str, Any] = {
    "address": {"status": {"podIP": "192.0.2.66", "podIPs": [{"ip": "192.0.2.66"}]}},
    "address and Ready": [
        {"op": "replace", "path": READY, "value": OURS},
        {"op": "replace", "path": "/status/podIP", "value": "192.0.2.66"},
    ],
    "new field": {"status": {"message": "x"}},
    "removed field": {"status": {"phase": None}},
    "phase": {"status": {"phase": "Succeeded"}},
    "label": {"metadata": {"labels": {"app": "other"}}},
    "new label": {"metadata": {"labels": {"other": "x"}}},
    "annotation": {"metadata": {"annotations": {"a": "b"}}},
    "finalizer": {"metadata": {"finalizers": ["example.org/a"]}},
    "other condition": [{"op": "replace", "path": "/status/conditions/0/status", "value": "False"}],
    "new condition": [
        {"op": "add", "path": "/status/conditions/-", "value": {"type": "example.org/gate", "status": "True"}}
    ],
    "condition removed": [{"op": "remove", "path": READY}],
    "second condition": [{"op": "add", "path": "/status/conditions/-", "value": OURS}],
    "other reason": [{"op": "replace", "path": READY, "value": {**OURS, "reason": "Other"}}],
    "no reason": [{"op": "replace", "path": READY, "value": {"type": "Ready", "status": "False"}}],
    "unknown": [{"op": "replace", "path": READY, "value": {**OURS, "status": "Unknown"}}],
}


@pytest.mark.parametrize("what", REFUSED)
def test_the_controller_may_change_nothing_else(what: str, accounts: Accounts, web: Object) -> None:
    with pytest.raises(Forbidden, match="ValidatingAdmissionPolicy"):
        patch(accounts.controller, REFUSED[what])
    after = accounts.kube.rest.get("/api/v1/namespaces/default/pods/web") or {}
    assert after["metadata"]["resourceVersion"] == web["metadata"]["resourceVersion"]


def test_the_controller_may_not_undo_a_kubelets_decision(accounts: Accounts, web: Object) -> None:
    """Only the kubelet knows whether a pod that it made unready works."""
    conditions = copy.deepcopy(web["status"]["conditions"])
    conditions[1] |= {"status": "False", "reason": "ContainersNotReady"}
    path = "/api/v1/namespaces/default/pods/web/status"
    accounts.kube.rest.merge(path, {"status": {"conditions": conditions}})
    with pytest.raises(Forbidden, match="ValidatingAdmissionPolicy"):
        patch(accounts.controller, [{"op": "replace", "path": f"{READY}/status", "value": "True"}])


def test_other_accounts_may_still_change_pods(accounts: Accounts, web: Object) -> None:
    path = "/api/v1/namespaces/default/pods/web/status"
    changed = accounts.kube.rest.merge(
        path, {"status": {"podIP": "192.0.2.2", "podIPs": [{"ip": "192.0.2.2"}]}}
    )
    assert changed["status"]["podIP"] == "192.0.2.2"


def report(api: Api, speaker: str) -> NodeReport:
    """Write the Lease of the node `speaker`, which says since which Unix time node-9 is down."""
    body = report_document(speaker, f"uid-{speaker}", {"node-9": 1e9 + 0.5}, 1e9)
    path, query = LEASES.path(SYSTEM, PREFIX + speaker), {"fieldManager": "test", "force": "true"}
    answer = api.call("PATCH", path, query=query, body=body, content_type=PatchType.APPLY.value)
    return NodeReport.decode(answer)


def test_a_speaker_reports_only_for_its_own_node(accounts: Accounts) -> None:
    """A stolen token of one speaker has one vote, and cannot take the controller's Lease."""

    def is_refused() -> bool:
        try:
            report(accounts.speaker, "node-2")
        except Forbidden:
            return True
        return False

    wait_until(is_refused)
    assert report(accounts.speaker, NODE).down == {"node-9": 1e9 + 0.5}
    assert report(accounts.speaker, NODE).speaker == NODE
    lease = {"metadata": {"name": "crier-controller"}, "spec": {"holderIdentity": "mallory"}}
    with pytest.raises(Forbidden, match="ValidatingAdmissionPolicy"):
        accounts.speaker.call("POST", LEASES.path(SYSTEM), body=lease)
    unbound = accounts.kube.kubeconfig_of(SYSTEM, "speaker")  # a token that names no pod and no node
    with pytest.raises(Forbidden, match="ValidatingAdmissionPolicy"):
        report(Api(Transport(from_kubeconfig(str(unbound)))), NODE)


async def test_the_controller_has_all_permissions_that_it_needs(accounts: Accounts, web: Object) -> None:
    """The task runs with the controller's token, and takes the pod of a dead node out of its Services."""
    rest = accounts.kube.rest
    # The controller takes the number of speakers from their DaemonSet.  Three of four will report.
    speakers = f"/apis/apps/v1/namespaces/{SYSTEM}/daemonsets/speaker/status"
    counts = ("desiredNumberScheduled", "currentNumberScheduled", "numberReady")
    rest.merge(speakers, {"status": {**dict.fromkeys(counts, 4), "numberMisscheduled": 0}})
    others = ("node-2", "node-3", "node-4")
    for name in others:
        rest.create("/api/v1/nodes", {"metadata": {"name": name}})
    settings = parse(["--pod-failover"], {"METALLB_NAMESPACE": SYSTEM, "METALLB_POD_NAME": "controller-0"})

    def look() -> Object:
        return ready(rest.get("/api/v1/namespaces/default/pods/web") or {})

    def look_for_events() -> list[Object]:
        path = "/api/v1/namespaces/default/events?fieldSelector=reason=NodeDown"
        return list(rest.request("GET", path)["items"])

    async with trio.open_nursery() as nursery:
        failover = PodFailover(accounts.controller, settings)
        nursery.start_soon(failover.run, FixedElection())  # this controller is the leader
        now = time.time()
        for name in others:
            lease = report_document(name, f"uid-{name}", {NODE: now}, now)  # `NODE` is down since now
            await trio.to_thread.run_sync(rest.create, LEASES.path(SYSTEM), lease)
        condition = await trio.to_thread.run_sync(
            wait_until, look, lambda condition: condition["status"] == "False"
        )
        events = await trio.to_thread.run_sync(wait_until, look_for_events)
        nursery.cancel_scope.cancel()
    assert condition["reason"] == REASON
    assert [event["involvedObject"]["name"] for event in events] == [NODE]
