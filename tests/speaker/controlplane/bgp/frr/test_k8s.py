"""Tests FrrK8sBackend with the embedded API.  The test plays the role of FRR-K8s.

The backend writes an FRRConfiguration for node-2.  `peer()` is `tor` at 10.9.0.1 in AS 65000, seen from AS
65001, with a connect time of 1 s.  `apply` takes the peers, their routes (`paths`) and the Node.  `pause` is
the least time between two writes.  With `secrets`, the spec names a peer's Secret, if it has one.
The backend reports a `SessionView` for each peer: `sent` counts the peer's routes while the session is up,
and `since` is the time of the last change of `state`.
"""

from __future__ import annotations

import copy
import dataclasses
import json
from collections.abc import AsyncIterator
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
import trio
import yaml

from bgp_lite.wire.attributes import GRACEFUL_SHUTDOWN
from bgp_lite.wire.attributes import Path as RoutePath
from crier.kube import resources
from crier.kube.client import Api
from crier.kube.errors import AlreadyExists
from crier.kube.model.bfdprofile import BfdProfile
from crier.kube.model.errors import DecodeError
from crier.kube.resources import Resource
from lab.api.faults import FaultRule
from speaker.controlplane.bgp.backend import SessionView
from speaker.controlplane.bgp.frr import k8sdocument as document
from speaker.controlplane.bgp.frr.k8s import WRITE_INTERVAL, FrrK8sBackend
from speaker.controlplane.bgp.frr.k8sdocument import BGP_SESSION_STATES, FRR_CONFIGURATIONS, FRR_NODE_STATES
from tests.speaker.controlplane import lab
from tests.speaker.controlplane.bgp.frr.rig import EVERY_FIELD, NODE, paths, peer
from tests.tools.fuzzing import fuzz_json
from tests.tools.shared_api import at_rest
from tests.tools.virtual.api import open_embedded
from tests.tools.waiting import until

SPACE = "metallb-system"
NAME = "metallb-node-2"
CRDS = Resource(
    "apiextensions.k8s.io", "v1", "customresourcedefinitions", "CustomResourceDefinition", namespaced=False
)


def test_every_field_of_peers_and_routes_reaches_the_object() -> None:
    routes = paths("203.0.113.9/32", "2001:db8::9/128") | paths(
        "203.0.113.10/32",
        path=RoutePath(
            communities=(65001 << 16 | 7,), large_communities=((65001, 1, 2),), local_pref=250, prepend=2
        ),
    )
    profile = BfdProfile(name="fast", receive_interval=100)
    found = document.build_spec(
        [
            peer(
                "tor",
                router_id=ip_address("1.2.3.4"),
                source=ip_address("10.9.0.22"),
                password=b"geheim",
                port=1179,
                hold_time=9,
                bfd=profile,
                multihop=True,
                graceful_restart=True,
                dual_stack=True,
            ),
            peer("un", interface="eth0", peer_asn="external", vrf="red", my_asn=65002),
        ],
        {"tor": routes},
        "node-2",
        secrets=False,
    )
    assert found == yaml.safe_load(EVERY_FIELD)  # its other timers and BFD values are the defaults


@pytest.mark.parametrize(("local_asn", "written"), [(65009, 65009), (65001, None)])
def test_a_local_asn_is_written_at_the_neighbor_and_only_if_it_differs_from_my_asn(local_asn, written):
    tor = peer(local_asn=local_asn, connect_time=None, password=b"geheim")
    (router,) = document.build_spec([tor], {}, "node-2", secrets=True)["bgp"]["routers"]
    (neighbor,) = router["neighbors"]
    assert (router["asn"], neighbor.get("localASN")) == (65001, written)
    assert (neighbor["connectTime"], neighbor["password"]) == ("30s", "geheim")  # 30 s is the default


def test_a_prepend_is_not_reported_as_ignored_if_a_cordon_adds_it_or_frr_k8s_supports_it() -> None:
    # A cordoned node adds one prepend itself.  The second argument has the fields that FRR-K8s lacks.
    cordoned = paths("203.0.113.9/32", path=RoutePath((GRACEFUL_SHUTDOWN,), prepend=1))
    assert not document.explain_ignored_setting(cordoned, {document.PREPEND})
    assert not document.explain_ignored_setting(paths("203.0.113.9/32", path=RoutePath(prepend=1)), set())


@pytest.mark.parametrize(
    ("decode", "fields"),
    [
        (document.StoredConfiguration.decode, {"spec": yaml.safe_load(EVERY_FIELD)}),
        (
            document.SessionState.decode,
            {"status": {"peer": "10.9.0.1", "vrf": "red", "bgpStatus": "Established", "bfdStatus": "Up"}},
        ),
        (
            document.decode_node_problem,
            {"status": {"lastConversionResult": "success", "lastReloadResult": "failed"}},
        ),
    ],
)
def test_a_damaged_object_is_decoded_or_raises_decode_error(decode: Any, fields: dict[str, Any]) -> None:
    metadata = {"name": NAME, "namespace": SPACE, "resourceVersion": "7", "labels": {"node": "node-2"}}
    fuzz_json(decode, DecodeError, json.dumps({"metadata": metadata, **fields}).encode())


# ------------------------------------------------------------------------------------- with an API


class Cluster(lab.Cluster):
    """The API, with the writes of FRR-K8s and of other clients."""

    async def configuration(self) -> dict[str, Any] | None:
        return await self.get_object(FRR_CONFIGURATIONS, NAME, SPACE)

    async def neighbors(self) -> list[str]:
        found = await self.configuration()
        routers = found["spec"]["bgp"]["routers"] if found else []
        return [each.get("address", "") for router in routers for each in router["neighbors"]]

    async def wait_for_neighbors(self, *addresses: str) -> None:
        """Wait until the FRRConfiguration has these neighbors."""
        await until(self.neighbors, lambda found: found == list(addresses))

    async def report_session(self, name: str, **status: str) -> None:
        labels = {document.NODE_LABEL: "node-2"}
        with suppress(AlreadyExists):
            await self.make(BGP_SESSION_STATES, name, SPACE, metadata={"labels": labels})
        await self.set_status(BGP_SESSION_STATES, name, SPACE, status)


@pytest.fixture
async def cluster(virtual_clock) -> AsyncIterator[Cluster]:
    async with open_embedded(metallb_crds=False) as server:
        found = Cluster(server)
        await found.make(resources.NAMESPACES, SPACE)
        for crd in yaml.safe_load_all((Path(__file__).parent / "frrk8s-crds.yaml").read_text()):
            await found.api.create(CRDS, crd)
        yield found


def view(backend: FrrK8sBackend, name: str = "tor") -> SessionView:
    return next(each for each in backend.sessions() if each.peer == name)


async def wait_for_session(backend: FrrK8sBackend, name: str, **fields: Any) -> None:
    await until(lambda: all(getattr(view(backend, name), key) == value for key, value in fields.items()))


async def test_one_object_has_all_peers_and_routes(cluster: Cluster, nursery: trio.Nursery) -> None:
    backend = FrrK8sBackend(cluster.api, "node-2", SPACE, pause=0.05)
    nursery.start_soon(backend.run)
    first, second = peer("tor"), peer("two", "10.9.0.3")
    backend.apply([first], {"tor": paths("203.0.113.9/32")}, NODE)
    await cluster.wait_for_neighbors("10.9.0.1")
    made = await cluster.configuration()
    assert made is not None
    assert made["spec"]["bgp"]["routers"][0]["prefixes"] == ["203.0.113.9/32"]

    backend.apply([first, second], {}, NODE)
    await cluster.wait_for_neighbors("10.9.0.1", "10.9.0.3")
    updated = await cluster.configuration()
    assert updated is not None
    assert updated["metadata"]["uid"] == made["metadata"]["uid"]
    await trio.sleep(0.7)  # the backend checks its write again after 0.5 s
    assert (await cluster.configuration() or {})["metadata"]["resourceVersion"] == updated["metadata"][
        "resourceVersion"
    ], "defaults the API adds are no reason to write again"

    await cluster.api.patch(FRR_CONFIGURATIONS, NAME, {"spec": {"bgp": {"routers": []}}}, namespace=SPACE)
    await cluster.wait_for_neighbors("10.9.0.1", "10.9.0.3")
    await cluster.api.delete(FRR_CONFIGURATIONS, NAME, namespace=SPACE)
    await cluster.wait_for_neighbors("10.9.0.1", "10.9.0.3")
    nursery.cancel_scope.cancel()
    with trio.CancelScope(shield=True):
        await backend.close()
        assert await cluster.configuration() is None


@pytest.mark.parametrize("is_leaving", [False, True])
async def test_peers_with_graceful_restart_outlive_the_speaker_unless_it_leaves(cluster, nursery, is_leaving):
    backend = FrrK8sBackend(cluster.api, "node-2", SPACE)
    nursery.start_soon(backend.run)
    peers = [peer("tor", graceful_restart=True), peer("two", "10.9.0.3")]
    routes = {"tor": paths("203.0.113.9/32")}
    backend.apply(peers, routes, NODE)
    await cluster.wait_for_neighbors("10.9.0.1", "10.9.0.3")
    backend.apply(peers, routes, dataclasses.replace(NODE, leaving=is_leaving))  # as after a cordon
    await backend.close()
    backend.apply(peers, {}, NODE)  # ignored after `close`
    await trio.sleep(2 * WRITE_INTERVAL)
    await FrrK8sBackend(cluster.api, "node-2", SPACE).close()  # without an `apply`, it changes nothing
    left = await cluster.configuration()
    assert (left is None) == is_leaving
    if not is_leaving:
        (router,) = left["spec"]["bgp"]["routers"]
        assert [each["address"] for each in router["neighbors"]] == ["10.9.0.1"]
        assert router["prefixes"] == ["203.0.113.9/32"]


async def test_the_object_follows_the_routes_and_the_host_name(cluster, nursery):
    backend = FrrK8sBackend(cluster.api, "node-2", SPACE)
    nursery.start_soon(backend.run)
    web, worker = {"tor": paths("203.0.113.9/32")}, {document.HOSTNAME: "worker"}
    steps = [([], {}, {}), ([peer()], {}, {}), ([peer()], web, {}), ([peer()], web, worker)]
    for peers, routes, labels in steps:
        backend.apply(peers, routes, dataclasses.replace(NODE, labels=labels))
        await trio.sleep(2 * WRITE_INTERVAL)
        wanted = document.build_spec(peers, routes, labels.get(document.HOSTNAME, "node-2"), secrets=True)
        assert (await cluster.configuration())["spec"] == wanted


@pytest.mark.parametrize(
    ("options", "wanted"),
    [
        pytest.param({}, {"passwordSecret": {"name": "tor"}}, id="the same namespace"),
        pytest.param({"own_namespace": "other"}, {"password": "geheim"}, id="another namespace"),
        pytest.param(
            {"own_namespace": "other", "secret_passthrough": True},  # the Secrets are in FRR-K8s's namespace
            {"passwordSecret": {"name": "tor"}},
            id="passthrough",
        ),
    ],
)
async def test_a_secret_is_referred_to_if_frr_k8s_can_read_it(cluster, nursery, options, wanted):
    backend = FrrK8sBackend(cluster.api, "node-2", SPACE, **options)  # `own_namespace` is the speaker's
    nursery.start_soon(backend.run)
    backend.apply([peer(password=b"geheim", password_secret="tor")], {}, NODE)
    (neighbor,) = (await until(cluster.configuration))["spec"]["bgp"]["routers"][0]["neighbors"]
    assert {key: value for key, value in neighbor.items() if "password" in key} == wanted


async def test_a_write_under_way_does_not_outlive_the_speaker(cluster, nursery):
    """Otherwise FRR-K8s would keep the sessions of a speaker that has left."""
    faults = cluster.faults
    faults.set(FaultRule(verb="create", resource="frrconfigurations.frrk8s.metallb.io", latency=0.2))
    backend = FrrK8sBackend(cluster.api, "node-2", SPACE, pause=0.05)
    nursery.start_soon(backend.run)
    backend.apply([peer("tor")], {}, NODE)
    await until(lambda: faults.counted.get("create frrconfigurations.frrk8s.metallb.io"))
    await backend.close()
    await at_rest([cluster.api])  # until no request is under way
    assert await cluster.configuration() is None


async def test_the_state_of_sessions_is_that_of_frr_k8s(cluster: Cluster, nursery: trio.Nursery) -> None:
    changed = Mock()
    backend = FrrK8sBackend(cluster.api, "node-2", SPACE, changed=changed, wall=trio.current_time)
    nursery.start_soon(backend.run)
    peers = [
        peer("bad", "10.9.0.7", local_asn=65009, peer_asn="internal"),  # iBGP allows no other local AS
        peer("six", "fd09::1", bfd=BfdProfile(name="b")),
        peer("tor"),
        peer("twin"),  # the same address as tor
        peer("far", "10.9.0.8", port=20000),  # FRR-K8s accepts ports up to 16384
    ]
    backend.apply(peers, {"tor": paths("203.0.113.9/32")}, NODE)
    await cluster.wait_for_neighbors("fd09::1", "10.9.0.1")
    assert "has not reported this session yet" in view(backend).last_error
    assert "another AS number than spec.myASN" in view(backend, "bad").last_error
    await cluster.report_session("one", peer="10.9.0.1", vrf="default", bgpStatus="Established")
    await cluster.report_session(
        "two", peer="fd09-0000-0000-0000-0000-0000-0000-0001", bgpStatus="Active", bfdStatus="N/A"
    )
    await wait_for_session(backend, "tor", state="Established", sent=1, bfd="", last_error="")
    since = view(backend).since
    await wait_for_session(backend, "six", state="Active", sent=0, bfd="Down", last_error="")
    await cluster.report_session("two", bgpStatus="Established", bfdStatus="up")
    await wait_for_session(backend, "six", state="Established", bfd="Up")
    assert view(backend, "twin").state == "Idle", "it is refused, and the session is that of tor"
    assert view(backend).since == since
    changed.reset_mock()
    await cluster.report_session("one", bgpStatus="Clearing")  # not one of the states of RFC 4271
    await wait_for_session(backend, "tor", state="Idle")
    assert (view(backend).since > since, changed.call_count) == (True, 1)


async def test_an_older_frr_k8s_does_not_get_what_it_would_drop(cluster, nursery, monkeypatch):
    """The API server drops fields that the CRD lacks.  The session would have the wrong AS number."""
    request = Api._request

    async def as_stored(self: Api, method: str, path: str, *, body: Any = None, **more: Any) -> bytes:
        body = copy.deepcopy(body)
        if body and body.get("kind") == "FRRConfiguration":
            for neighbor in body["spec"]["bgp"]["routers"][0]["neighbors"]:
                neighbor.pop("localASN", None)
                neighbor["toAdvertise"].pop("withAsPathPrepend", None)
        return await request(self, method, path, body=body, **more)

    monkeypatch.setattr(Api, "_request", as_stored)
    backend = FrrK8sBackend(cluster.api, "node-2", SPACE, pause=0.05)
    nursery.start_soon(backend.run)
    longer = paths("203.0.113.9/32", path=RoutePath(prepend=3))
    peers = [peer("own", "10.9.0.7", local_asn=65009), peer("tor")]
    backend.apply(peers, {}, NODE)
    await cluster.wait_for_neighbors("10.9.0.1")  # the backend sees `localASN` vanish, and removes that peer
    backend.apply(peers, {"tor": longer}, NODE)
    assert "update it to 0.0.24 or newer" in view(backend, "own").last_error
    await cluster.report_session("one", peer="10.9.0.1", vrf="", bgpStatus="Established")
    await wait_for_session(
        backend, "tor", last_error="asPathPrepend has no effect: update FRR-K8s to 0.0.27 or newer"
    )
    monkeypatch.setattr(Api, "_request", request)  # FRR-K8s is updated
    backend.apply([peer("own", "10.9.0.7", local_asn=65008)], {}, NODE)
    await cluster.wait_for_neighbors("10.9.0.7")


async def test_errors_of_frr_k8s_are_reported(cluster: Cluster, nursery: trio.Nursery) -> None:
    status = {"lastConversionResult": "success", "lastReloadResult": "failed: peer\n x"}
    status["runningConfig"] = "password geheim"  # must not appear in the error
    await cluster.make(FRR_NODE_STATES, "node-2", status=status)
    backend = FrrK8sBackend(cluster.api, "node-2", SPACE)
    nursery.start_soon(backend.run)
    backend.apply([peer()], {}, NODE)
    await wait_for_session(backend, "tor", last_error="FRR-K8s: failed: peer x")


def test_a_node_state_without_results_has_no_error() -> None:
    assert document.decode_node_problem(b'{"metadata": {"name": "node-2"}, "status": {}}') == ""


async def test_a_failed_write_is_reported_until_one_succeeds(cluster, nursery):
    cluster.faults.set(FaultRule(verb="create", resource="frrconfigurations.frrk8s.metallb.io", status=403))
    backend = FrrK8sBackend(cluster.api, "node-2", SPACE)
    nursery.start_soon(backend.run)
    backend.apply([peer()], {}, NODE)
    await until(lambda: view(backend).last_error.startswith(f"FRRConfiguration {NAME}: "))
    cluster.faults.clear()
    await wait_for_session(backend, "tor", last_error="FRR-K8s has not reported this session yet")


async def test_the_sessions_say_if_frr_k8s_is_not_installed(nursery: trio.Nursery) -> None:
    async with open_embedded(metallb_crds=False) as server:
        api = Cluster(server).api
        backend = FrrK8sBackend(api, "node-2", SPACE)
        nursery.start_soon(backend.run)
        backend.apply([peer()], {}, NODE)
        await until(lambda: "FRRConfigurations cannot be read" in view(backend).last_error)
        nursery.cancel_scope.cancel()
