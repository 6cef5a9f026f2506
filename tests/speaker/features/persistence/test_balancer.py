"""Tests that one call of `Balancer.plan` both plans the shares and chooses the ports for testing peers.

With `--balance`, a peer gets a *share* of a port's new connections only while it accepts a test SYN.  So
`plan`, which returns the shares by port, must also give `paths` the ports for these tests.  This is node
a; `serves` says that it may take new connections itself.
"""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import MagicMock

from crier.election.candidates import ServiceOptions
from crier.election.cluster_state import ClusterView, Configuration
from crier.kube.model.service import ServicePort
from speaker.controlplane.l2.plan import plan
from speaker.features.persistence.balancer import Balancer
from tests.speaker.controlplane.builders import ad_object, endpoint, node, pool_object, service, slice_of


async def test_the_first_plan_already_gives_a_peer_its_test_port() -> None:
    view = ClusterView(
        {"default/web": replace(service("web", "10.20.30.1"), ports=(ServicePort("TCP", 80),))},
        {"default/web": (slice_of("web", endpoint("a"), endpoint("b")),)},
        {name: node(name) for name in "ab"},
        Configuration.read([pool_object("lan", "10.20.30.0/24")], [ad_object()])[0],
    )
    addresses = [SimpleNamespace(address="10.20.0.1")]  # a test SYN needs a source of the VIP's IP version
    dataplane = SimpleNamespace(hello=SimpleNamespace(node="a"), own_addresses=addresses, vips=None)
    paths = MagicMock(**{"find_nodes_taking_new_flows.return_value": frozenset("b")})
    (port,) = Balancer(dataplane, paths, lambda: None).plan(plan(view, "a", ServiceOptions()), serves=True)
    assert paths.set_ports.call_args.args[0]["b"] == [port]
