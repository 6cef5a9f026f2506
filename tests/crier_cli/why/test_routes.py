"""Tests what `crier why` blames when a Service that BGP announces fails.

iris1 to iris3 announce `web` to the BGPPeer `tor`, which has a hold time of 9 s and graceful restart.  The
nodes are in 192.0.2.0/24, and the VIP is not.  A `LanConnection(target_node, ...)` counts the SYNs of another
node, and a `LocalProbe` has those of the machine that runs `crier`.
"""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from crier.documents.lan_document import LanConnection
from crier.documents.speaker_documents import KernelRoute
from crier.inspect.local_probe import ClientLocation, LocalProbe
from crier.kube.model.bgppeer import BgpPeerObject
from crier_cli.why.command import explain
from tests.crier.diagnosis.builders import ESTABLISHED, WEB, with_gossip_ports, with_host, with_sessions
from tests.crier_cli.builders import NODES, bgp_statuses, change_documents, cluster

SPEC = {"myASN": 1, "peerASN": 2, "peerAddress": "192.0.2.1", "holdTime": "9s", "enableGracefulRestart": True}
TOR = BgpPeerObject.decode(json.dumps({"metadata": {"name": "tor", "namespace": "x"}, "spec": SPEC}).encode())
ROUTES = KernelRoute("192.0.2.0/24", "eth0"), KernelRoute("0.0.0.0/0", "eth0", gateway="192.0.2.1")


def why(state, failing="", local=()):
    syns = [LanConnection(node, WEB, 80, sent=3, accepted=0 if node == failing else 3) for node in NODES]
    return explain(replace(state, peers=(TOR,)), state.services["default/web"], {"iris1": syns}, local)


def test_a_booted_node_without_a_speaker_is_named_before_its_firewall():
    refused = {"tcp": "connection refused", "udp": "no answer", "node_answers": True}
    state = with_gossip_ports(cluster(dead=["iris3"]), {(other, "iris3"): refused for other in NODES})
    result = why(with_sessions(state, **dict.fromkeys(NODES, ESTABLISHED)), failing="iris3")
    assert "iris3: its speaker does not run" in result.conclusion.summary
    assert "for up to 129 s" in result.conclusion
    assert "FORWARD" not in " ".join(str(step.text) for step in result.steps)


def test_a_node_whose_speaker_runs_is_not_blamed_for_it():
    result = why(with_sessions(cluster(), **dict.fromkeys(NODES, ESTABLISHED)), failing="iris3")
    assert "FORWARD" in result.conclusion


@pytest.mark.parametrize("has_l2_advertisement", [True, False])
@pytest.mark.parametrize("doubt", [None, "", "it may have no route there"], ids=["untested", "LAN", "afar"])
def test_the_router_is_suspected_before_the_subnet(has_l2_advertisement, doubt):
    state = with_sessions(cluster(), **dict.fromkeys(NODES, ESTABLISHED))
    if has_l2_advertisement:
        state = change_documents(cluster(bgp_statuses=bgp_statuses(*NODES)), bgp=lambda _: (ESTABLISHED,))
    for node in NODES:
        state = with_host(state, node, routes=ROUTES)
    location = ClientLocation("192.0.2.50", doubt=doubt or "", gateway="192.0.2.1")
    probe = LocalProbe(WEB, location, connections=(LanConnection("", WEB, 80, sent=3),))

    result = why(state, local=[] if doubt is None else [probe])

    assert "import policy" in result.remedy
    assert doubt is None or "may refuse its BGP route" in result.conclusion
    assert "subnet" not in f"{result.conclusion} {[step.remedy for step in result.steps]}"
    assert any("also selects the routed pool" in step.text for step in result.steps) == has_l2_advertisement
