"""Tests that what was observed chooses the causes, and that `crier why` omits what cannot matter.

iris1 has the VIP of `web`.  In `why`, iris2 and iris3 each send it three SYNs, of which it accepts some.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from crier.diagnosis.overview import overview
from crier.documents.lan_document import LanConnection
from crier.documents.speaker_documents import HinderedServices, KernelRoute, Mistake
from crier.inspect.cluster import ClusterState
from crier.inspect.local_probe import ClientLocation, LocalProbe
from crier_cli.common.exit_status import Exit
from crier_cli.why.command import explain
from crier_cli.why.explanation import Explanation
from tests.crier.diagnosis.builders import WEB, with_gossip_ports, with_host
from tests.crier_cli.builders import NODES, change_documents, cluster

STATE = cluster(placed={"web": "iris1"})
PROXY = "through the API server's proxy: "
NOT_REVIEWED = f"{PROXY}the Kubernetes API could not be asked"


def why(state: ClusterState, accepted: int = 3, *local: LocalProbe) -> Explanation:
    tests = {node: [LanConnection("iris1", WEB, 80, sent=3, accepted=accepted)] for node in NODES[1:]}
    return explain(state, state.services["default/web"], tests, local)


def with_silent_owner(error: str) -> ClusterState:
    state = cluster(placed={"web": "iris1"}, silent=["iris1"])
    return replace(state, speakers=(replace(state.speakers[0], error=error), *state.speakers[1:]))


@pytest.mark.parametrize(
    ("error", "causes"),
    [
        (f"{PROXY}tls: first record does not look like a TLS handshake", ["another program"]),
        (f"{PROXY}http: server gave HTTP response to HTTPS client", ["another program"]),
        ("192.0.2.1:9120: [SSL: WRONG_VERSION_NUMBER] wrong version number", ["another program"]),
        ("the answer is not the requested document: JSON is malformed", ["another program"]),
        (f"{PROXY}net/http: TLS handshake timeout", ["firewall", "hangs", "webhook"]),
        (f"{NOT_REVIEWED}: Network is unreachable", ["default route"]),
        (f"{NOT_REVIEWED}: 403 Forbidden", ["TokenReviews"]),
        (f"{NOT_REVIEWED}: read timeout", ["webhook", "overloaded"]),
        (f"{NOT_REVIEWED}: connect timeout", ["its API connections", "kube-proxy"]),
        (f"{PROXY}dial tcp 192.0.2.1:9120: connect: connection refused", ["not listen", "rejects"]),
        (f"{PROXY}dial tcp 192.0.2.1:9120: i/o timeout", ["firewall", "down"]),
        ("no answer within 8 s", ["firewall", "hangs", "webhook"]),
        ("cannot get a token of ServiceAccount crier-viewer: forbidden", []),
    ],
)
def test_the_error_of_a_silent_speaker_chooses_its_causes(error, causes):
    (problem,) = overview(with_silent_owner(error)).problems
    assert all(words in cause for words, cause in zip(causes, problem.text.causes, strict=True))


def test_an_owner_without_a_route_to_the_api_may_fail_routed_clients():
    result = why(with_silent_owner(f"{NOT_REVIEWED}: Network is unreachable"))
    assert ("default route" in result.conclusion, result.command) == (True, "ip -4 route show default")


def test_a_routed_client_that_no_node_has_a_route_to_has_found_a_fault():
    state = STATE
    for node in NODES:
        state = with_host(
            state, node, has_gateway={"IPv4": False}, routes=(KernelRoute("10.20.30.0/24", "eth0"),)
        )
    location = ClientLocation("198.51.100.9", doubt="it may have no route there")
    result = why(state, 3, LocalProbe(WEB, location, connections=(LanConnection("", WEB, 80, sent=3),)))
    assert (result.exit_status, "default route" in result.conclusion) == (Exit.WRONG, True)
    assert why(state).exit_status == Exit.OK


@pytest.mark.parametrize(
    ("bridge", "sysctl", "accepted", "is_named"),
    [("br0", 1, 1, True), ("br0", 1, 3, False), ("br0", 0, 1, False), ("cni0", 1, 1, False)],
)
def test_a_bridge_is_suspected_only_if_it_filters_the_failing_packets(bridge, sysctl, accepted, is_named):
    kernel, routes = {"net.bridge.bridge-nf-call-iptables": sysctl}, (KernelRoute("10.20.30.0/24", "br0"),)
    result = why(with_host(STATE, "iris1", bridges=(bridge,), kernel=kernel, routes=routes), accepted)
    assert ("bridge" in result.conclusion) == is_named


def test_advice_about_the_owner_is_left_to_the_overview():
    state = with_host(STATE, "iris1", realtime_refused=True)
    assert [each.check for each in overview(state).problems] == ["realtime"]
    assert "realtime" not in [each.step for each in why(state).steps]


def test_all_services_that_lose_their_pool_are_named():
    state = replace(cluster({"db": ("10.20.30.2",), "web": (WEB,)}), pools={})
    waiting = Mistake("service 'default/db' has not moved yet: 10.20.30.2 is in no pool")
    (problem,) = (
        each
        for each in overview(change_documents(state, mistakes=(waiting,))).problems
        if each.severity == "error"
    )
    assert (problem.about, "restore the pool" in problem.remedy) == ("default/db, default/web", True)


def test_several_dead_nodes_share_a_sentence_and_a_command():
    silence = {"tcp": "no answer", "udp": "no answer", "node_answers": False}
    state = cluster(dead=NODES[1:], placed={"web": "iris1"})
    problems = overview(with_gossip_ports(state, {("iris1", node): silence for node in NODES[1:]})).problems
    (problem,) = (each for each in problems if each.about == "iris2, iris3")
    assert str(problem).startswith("iris2, iris3: each is down")
    assert problem.command == "kubectl describe node iris2 iris3"


def test_without_the_endpoints_a_service_without_pods_still_gets_its_selector_and_a_command():
    obstacle = HinderedServices("no ready endpoint", services=("default/web",), fix="START_PODS")
    state = change_documents(replace(STATE, slices=()), vips=(), unannounced=(obstacle,))
    web = replace(state.services["default/web"], selector={"app": "web"})
    (problem,) = overview(replace(state, services={web.key: web})).problems
    assert ("app=web" in problem.text, problem.command) == (True, "kubectl -n default describe service web")
