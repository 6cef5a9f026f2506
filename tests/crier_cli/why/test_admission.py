"""Tests that `crier why` does not blame a Service for refusing hosts that it is configured to refuse.

`restricted_cluster(*network_policies, **service_fields)` has the nodes iris1 to iris3 in `NODE_NETWORK`, no
kube-proxy, and the Service `web` (policy Cluster; pods: app=web, port 8080) with `VIP` on iris1.  `CLIENTS`
is another network.  Each NetworkPolicy is named `closed`.

The step `port` judges iris1's own connections, and the step `client` those of another node.  A failed
connection to the VIP is no fault if the configuration may block its sender, or if iris1 itself has tried it
without kube-proxy.  A `grade` says whether a cause `follows` from the configuration, or is only `possible`.
"""

from __future__ import annotations

from typing import Any

import pytest

from crier.diagnosis.admission import Admissions
from crier.documents.lan_document import LanConnection
from crier.documents.speaker_documents import Connection
from crier.inspect.cluster import ClusterState
from crier.kube.model.network_policy import NetworkPolicy
from crier_cli.why.command import explain
from crier_cli.why.explanation import Explanation
from tests.crier.diagnosis.builders import network_policy, with_host
from tests.crier.diagnosis.findings import problems
from tests.crier_cli.admission_states import CLIENTS, NODE_NETWORK, VIP, restricted_cluster
from tests.crier_cli.builders import with_why

POD_RANGE = "10.1.0.0/16"  # contains the pods of `web`
REMOTE_POD = Connection("10.1.2.1", 8080, node="iris2", error="no answer")


def admitting(network: str, labels: dict[str, str] | None = None, **rule: Any) -> NetworkPolicy:
    """Return a NetworkPolicy that admits only this network to the pods with these labels."""
    rules = [{"from": [{"ipBlock": {"cidr": network}}], **rule}]
    return network_policy(podSelector={"matchLabels": labels or {"app": "web"}}, ingress=rules)


def with_kube_proxy(state: ClusterState) -> ClusterState:
    return with_host(state, "iris2", kube_proxy="iptables")  # the report of any node counts for all


def with_own_tests(state: ClusterState, *connections: Connection) -> ClusterState:
    """Let iris1 report its connections to the VIP, or to a pod on `node`.  One without `error` has worked."""
    return with_why(state, "iris1", connections=connections)


def explain_web(state: ClusterState, from_iris2: LanConnection | None = None) -> Explanation:
    """Return the result of `crier why web`.  `from_iris2` counts the SYNs to a node, address and port."""
    return explain(state, state.services["default/web"], {"iris2": [from_iris2]} if from_iris2 else {})


def fail_from_nodes(state: ClusterState, *to_pods: Connection) -> Explanation:
    """Explain `web`, after its node and another one have got no answer."""
    state = with_own_tests(state, Connection(VIP, 80, error="no answer within 1.5 s"), *to_pods)
    return explain_web(state, from_iris2=LanConnection("iris1", VIP, 80, sent=3, accepted=0))


def test_failed_tests_of_nodes_outside_the_source_ranges_are_skipped() -> None:
    result = fail_from_nodes(restricted_cluster(has_source_ranges=True, source_ranges=(CLIENTS,)))
    assert result.healthy
    assert result.verdict == "unconfirmed"  # no fault, but no proof that it works
    skipped = [str(step.text) for step in result.steps if step.state == "skipped"]
    assert len(skipped) == 2  # the tests of iris1 and of iris2
    assert all("loadBalancerSourceRanges may block the nodes" in text for text in skipped)


def test_a_policy_that_admits_all_of_ipv4_does_not_open_an_ipv6_vip() -> None:
    def find(*networks):
        state = restricted_cluster(*map(admitting, networks), ingress_ips=(VIP, "fd00::1"))
        admission = Admissions(state).for_service(state.services["default/web"])
        # The policy that blocks a client of each family from that VIP; "" if none does.
        blocking = [admission.find_blocking_policy([each], each) for each in (VIP, "fd00::1")]
        return admission.blocks_some_clients, blocking

    assert find("0.0.0.0/0") == (True, ["", "NetworkPolicy default/closed"])
    assert find("0.0.0.0/0", "::/0") == (False, ["", ""])


def test_failed_tests_of_nodes_inside_the_source_ranges_count() -> None:
    state = restricted_cluster(has_source_ranges=True, source_ranges=(CLIENTS, NODE_NETWORK))
    result = fail_from_nodes(with_kube_proxy(state))
    assert [step.step for step in result.steps if step.state == "fail"] == ["port", "client"]
    assert result.grade == "possible"
    result = fail_from_nodes(state)  # without kube-proxy
    assert [step.step for step in result.steps if step.state == "fail"] == ["client"]
    assert "kube-proxy" not in str(result.conclusion) + result.remedy, "nothing shows that there is one"


@pytest.mark.parametrize(
    ("policies", "failed"),
    [
        ((), Connection(VIP, 80, error="no answer")),
        ((admitting(CLIENTS),), REMOTE_POD),
    ],
)
def test_without_kube_proxy_a_node_is_no_client_of_itself(policies: Any, failed: Connection) -> None:
    """An eBPF plugin may serve only packets from the LAN, and may keep their source on the way to a pod."""
    state = restricted_cluster(*policies)
    state = with_own_tests(state, Connection(VIP, 443), failed)
    assert explain_web(state).healthy
    state = with_kube_proxy(state)
    assert not explain_web(state).healthy


@pytest.mark.parametrize(
    ("failed", "accepting_node", "is_healthy"),
    [
        (Connection(VIP, 80, error="no answer"), "iris1", True),
        (Connection(VIP, 80, error="no answer"), "iris3", False),
        (Connection(VIP, 443, error="no answer"), "iris1", False),
        (Connection(VIP, 80, error="refused", protocol="UDP"), "iris1", False),
    ],
)
def test_a_client_that_connects_outweighs_the_node_itself(failed, accepting_node, is_healthy) -> None:
    """It does so only if it has connected to the same node, port and protocol."""
    state = with_kube_proxy(restricted_cluster())
    state = with_own_tests(state, failed)
    over_lan = LanConnection(accepting_node, VIP, 80, sent=3, accepted=3)
    assert explain_web(state, from_iris2=over_lan).healthy == is_healthy


@pytest.mark.parametrize(
    ("admitted", "is_healthy"),
    [
        (admitting(CLIENTS), True),  # the policy explains why the nodes fail
        (admitting(CLIENTS, {"tier": "front"}), True),  # `crier` reads no pods; they may have this label
        (admitting(CLIENTS, {"app": "other"}), False),  # it is for other pods, so the failure is real
        (admitting(NODE_NETWORK), False),  # it admits the nodes, so the failure is real
        (admitting("0.0.0.0/0"), False),
    ],
)
def test_with_the_traffic_policy_local_a_network_policy_may_block_only_the_nodes(
    admitted: NetworkPolicy, is_healthy: bool
) -> None:
    state = restricted_cluster(admitted, external_traffic_policy="Local")
    assert fail_from_nodes(state).healthy == is_healthy
    assert not problems(state)


def test_with_the_traffic_policy_cluster_the_pods_see_the_address_of_a_node() -> None:
    state = restricted_cluster(admitting(CLIENTS))
    assert [each.grade for each in problems(state)] == ["possible"], "a plugin may keep the client's address"
    state = with_kube_proxy(state)
    assert "but NetworkPolicy default/closed admits only" in fail_from_nodes(state).conclusion
    result = fail_from_nodes(state, REMOTE_POD)  # kube-proxy SNATs clients, so they fail as iris1 does
    assert "the nodes' networks and the pod range" in result.remedy
    assert str(result.conclusion).startswith(
        f"It does not work: NetworkPolicy default/closed admits only {CLIENTS}"
    )
    assert (result.grade, result.command) == ("follows", "kubectl -n default edit networkpolicy closed")
    assert not problems(restricted_cluster(admitting(CLIENTS), admitting(NODE_NETWORK)))


@pytest.mark.parametrize(
    ("ports", "blocks_all_clients"),
    [([{"port": 80}], True), ([{"port": 8080, "protocol": "UDP"}], True), ([{"port": "http"}], False),
     ([{"port": 8000, "endPort": 9000}], False)],
)  # fmt: skip
def test_a_rule_counts_only_for_the_ports_of_the_pods(ports: list[Any], blocks_all_clients: bool) -> None:
    """The pods have TCP port 8080; 80 is the Service's.  A named port may be 8080, so it matches."""
    assert bool(problems(restricted_cluster(admitting("0.0.0.0/0", ports=ports)))) == blocks_all_clients


def test_a_policy_that_lacks_the_address_of_a_tunnel_is_named() -> None:
    """With an overlay, a node's packets to remote pods come from its tunnel's address."""
    state = with_kube_proxy(restricted_cluster(admitting(CLIENTS), admitting(NODE_NETWORK)))
    result = fail_from_nodes(state, REMOTE_POD)
    assert "perhaps related: NetworkPolicy default/closed admits only" in result.conclusion
    assert "with an overlay" in result.conclusion


def test_nodes_that_a_policy_does_not_admit_say_nothing_about_clients() -> None:
    """Calico filters packets for a local pod before SNAT, so a node's SYNs may fail where a client's pass."""
    state = with_kube_proxy(restricted_cluster(admitting(CLIENTS), admitting(POD_RANGE)))
    assert fail_from_nodes(state).healthy
    some_syns = LanConnection("iris1", VIP, 80, sent=3, accepted=2)
    assert explain_web(state, from_iris2=some_syns).healthy


def test_the_exceptions_of_a_policy_for_all_pods_are_shown() -> None:
    rules = [{"from": [{"ipBlock": {"cidr": "0.0.0.0/0", "except": ["192.0.2.0/24"]}}]}]
    state = restricted_cluster(network_policy(ingress=rules))
    texts = [str(step.text) for step in explain_web(state).steps]
    assert any("admits only 0.0.0.0/0 (except 192.0.2.0/24)" in text for text in texts)
