"""Tests how `Balancer` finds out whether a peer can serve new connections.

With `--balance`, a peer gets a *share* of a port's new connections only while it accepts a test SYN.  So
`plan`, which returns the shares by port, must also give `paths` the ports for these tests.  This is node
a; `serves` says that it may take new connections itself.
"""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import MagicMock

import trio

from crier.election.candidates import ServiceOptions
from crier.election.cluster_state import ClusterView, Configuration
from crier.kube.model.service import ServicePort
from crier.net import kube_proxy
from speaker.controlplane.l2.plan import plan
from speaker.features.persistence.balancer import Balancer
from tests.speaker.controlplane.builders import ad_object, endpoint, node, pool_object, service, slice_of


def make_plan(pod_nodes, *, local=False):
    web = service("web", "10.20.30.1", local=local)
    view = ClusterView(
        {"default/web": replace(web, ports=(ServicePort("TCP", 80),), health_check_node_port=30123)},
        {"default/web": (slice_of("web", *map(endpoint, pod_nodes)),)},
        {name: node(name) for name in "ab"},
        Configuration.read([pool_object("lan", "10.20.30.0/24")], [ad_object()])[0],
    )
    return plan(view, "a", ServiceOptions())


def make_balancer():
    dataplane = SimpleNamespace(
        availability=SimpleNamespace(hung=frozenset()),
        hello=SimpleNamespace(node="a"),
        own_addresses=[SimpleNamespace(address="10.20.0.1")],  # the source of a test SYN
        member_statuses=[SimpleNamespace(name="b", address="10.20.0.2")],
        vips=None,
    )
    paths = MagicMock(**{"find_nodes_taking_new_flows.return_value": frozenset("b")})
    return Balancer(dataplane, paths, lambda: None), paths


async def test_a_new_pod_waits_for_the_rules_of_both_ip_families(monkeypatch, nursery, autojump_clock):
    states = {"10.20.0.2": "works", "fd00::2": "unhealthy"}

    async def http_get(host, port, path):
        return kube_proxy.Reply(states[host])

    async def find_nodes_with_shares(pod_nodes):
        planned = make_plan(pod_nodes, local=True)
        balancer.plan(planned, serves=True)
        await trio.sleep(1)
        balancer.plan(planned, serves=True)
        return [name for name, _ in balancer.find_weights("default/web")]

    monkeypatch.setattr(kube_proxy, "http_get", http_get)
    balancer, _ = make_balancer()
    balancer.set_nodes({"b": replace(node("b"), internal_ips=tuple(states))})
    nursery.start_soon(balancer.run)
    assert await find_nodes_with_shares("a") == ["a"]
    assert await find_nodes_with_shares("ab") == ["a"]
    states["fd00::2"] = "works"
    assert await find_nodes_with_shares("ab") == ["a", "b"]


async def test_the_first_plan_already_gives_a_peer_its_test_port() -> None:
    balancer, paths = make_balancer()
    (port,) = balancer.plan(make_plan("ab"), serves=True)
    assert paths.set_ports.call_args.args[0]["b"] == [port]
