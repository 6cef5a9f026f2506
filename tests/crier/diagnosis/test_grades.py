"""Tests that a finding says no more than its evidence shows.

A finding's *grade* says how sure its cause is: `seen`, `follows` from what was seen, or only `possible`.  A
possible cause gets no *order*: no remedy that changes something.  `cluster()` is a healthy cluster with the
nodes iris1 to iris3 (in 192.0.2.0/24) and the Service default/web with 10.20.30.1.  `with_host` changes what
a speaker reports about its node.  `change_documents` changes the `/status` of all speakers; a function gets
the node's name.  `problems(state, check)` returns the errors and warnings, of one check or all, except those
that another one explains; `overview` also lists hints.  `Surroundings` has the mode in kube-proxy's
ConfigMap: iptables in `cluster()`, and none if it is empty.  `AT` is the present time.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

import crier
from bgp_lite import PeerConfig
from bgp_lite.diagnosis import connect_failed, no_open, notification_received
from bgp_lite.wire.messages import Notification
from crier.diagnosis.checks.vip.conflicts import explain_other_host
from crier.diagnosis.checks.vip.endpoints import count_pods
from crier.diagnosis.diagnose import diagnose
from crier.diagnosis.finding import Finding
from crier.diagnosis.overview import overview
from crier.documents.speaker_documents import (
    KeepingStatus,
    KernelRoute,
    KubeProxyStatus,
    PortCheck,
    SpeakerBgpSession,
    SpeakerInterface,
)
from crier.inspect.cluster import ClusterState, Controller
from crier.inspect.surroundings import Surroundings
from crier.kube.model.endpoints import Endpoint
from crier.ops.remedies import Remedy
from tests.crier.diagnosis.builders import MAC, TWO_NETWORKS, with_host
from tests.crier.diagnosis.findings import problems
from tests.crier_cli.builders import AT, NODES, bgp_statuses, change_documents, change_vips, cluster, pod
from tests.tools.grades import find_order

LAN = KernelRoute("10.20.0.0/16", "eth0")  # a route without a gateway: the node is in the VIP's subnet
SEVERITY_POSITION = {"Finding": 0, "step_finding": 1}
"""The callables that make findings, and which of their arguments is the severity."""


def find_calls() -> Iterator[tuple[str, ast.Call, ast.expr]]:
    """Yield each call that makes a finding, with its place and its severity."""
    root = Path(crier.__file__).parent
    for file in (*root.glob("diagnosis/**/*.py"), *root.parent.glob("crier_cli/**/*.py")):
        text, name = file.read_text(encoding="utf-8"), file.relative_to(root.parent)
        for call in ast.walk(ast.parse(text if "crier.diagnosis.finding" in text else "")):
            if isinstance(call, ast.Call) and (function := ast.unparse(call.func)) in SEVERITY_POSITION:
                yield f"{name}:{call.lineno}", call, call.args[SEVERITY_POSITION[function]]


def test_only_the_checks_explain_faults() -> None:
    """Elsewhere in the source, no call may make a finding with one of the four severities below."""
    places = (
        "crier/diagnosis/checks/",
        "crier/diagnosis/vip_health.py",  # `symptom_finding` gets its text from a check
        "crier_cli/verify/",  # the failures of its own test pods
        "crier_cli/doctor.py",  # the user's permissions
    )
    assert [
        place
        for place, _, severity in find_calls()
        if not place.startswith(places) and re.search("error|warning|hint|note", ast.unparse(severity))
    ] == []


def test_each_finding_names_its_grade() -> None:
    calls = list(find_calls())
    assert len(calls) > 100  # the search has found the calls
    assert [
        place
        for place, call, severity in calls
        if ast.unparse(severity) not in ("'ok'", "'skipped'")
        and "grade" not in {keyword.arg for keyword in call.keywords}
    ] == []


@pytest.mark.parametrize(
    "remedy",
    [
        Remedy("restart it"),
        Remedy("check the switch, and turn off port security"),
        Remedy("look at it", "kubectl -n default edit service web"),
    ],
)
def test_an_order_is_recognised(remedy: Remedy, monkeypatch: pytest.MonkeyPatch) -> None:
    """Test `find_order`, with which a fixture fails any test whose possible finding has an order."""
    monkeypatch.undo()  # turns that fixture off
    assert find_order(Finding("error", "it is silent", remedy, grade="possible"))
    assert not find_order(Finding("error", "it is silent", remedy, grade="seen"))


def on_all_hosts(state: ClusterState, **fields: Any) -> ClusterState:
    for node in NODES:
        state = with_host(state, node, **fields)
    return state


def heard_by_all(*hosts: str, anomaly: str) -> ClusterState:
    """Return a cluster in which `hosts` reply when the other nodes send ARP requests for iris1's VIP."""
    heard = {"answered_by": hosts, "anomaly": anomaly}  # any non-empty `anomaly` marks a fault
    return change_vips(cluster(placed={"web": "iris1"}), lambda node, _: {} if node == "iris1" else heard)


def test_an_owner_whose_replies_reach_no_node_gets_possible_causes_and_one_command() -> None:
    state = heard_by_all(anomaly="unanswered")  # nobody replies
    (finding,) = problems(state)
    assert finding.grade == "possible"
    assert "another VLAN" in finding.causes[0]
    assert finding.remedy.command == "tcpdump -eni any arp host 10.20.30.1"
    assert overview(state).problems[0].grade == "possible"
    # iris1 reaches iris2's gossip port in the VIP's subnet, so its switch port is in the right VLAN.
    gossip = (PortCheck("iris2", "10.20.30.102", 7946),)
    (finding,) = problems(with_host(state, "iris1", routes=(LAN,), gossip=gossip))
    assert "VLAN" not in "".join(finding.causes)


def test_the_gateways_own_address_is_no_proxy_arp() -> None:
    # The host `MAC` replies for the VIP.  The first dict has the gateways by MAC, so the VIP is its address.
    finding = explain_other_host(MAC, "10.20.30.1", {MAC: "10.20.30.1"}, {}, "metallb-system")
    assert str(finding.remedy) == "remove it from the pool: kubectl -n metallb-system edit ipaddresspools"


def test_a_duplicate_mac_on_the_lan_of_the_vips_explains_the_second_reply() -> None:
    """Gossip works, because it uses another network than `LAN`."""
    state = heard_by_all("iris2", anomaly="answered_by_another")
    for node in ("iris1", "iris2"):
        state = with_host(
            state, node, interfaces=(SpeakerInterface("eth0", up=True, mac=MAC),), routes=(LAN,)
        )
    (finding,) = problems(state)
    assert finding.text.startswith("iris1, iris2 have the same MAC address on eth0")


@pytest.mark.parametrize("is_deleted", [True, False])
def test_a_renamed_machine_is_no_clone_of_itself(is_deleted: bool) -> None:
    # iris1 finds the same IP and MAC address under two names.  The Node "old" may still exist.
    ports = tuple(PortCheck(name, "192.0.2.2", 7946, mac=MAC) for name in ("iris2", "old"))
    state = with_host(cluster(), "iris1", gossip=ports)
    state = with_host(state, "iris2", interfaces=(SpeakerInterface("eth0", up=True, mac=MAC),))
    if not is_deleted:
        state = replace(state, nodes={**state.nodes, "old": replace(state.nodes["iris2"], name="old")})
    assert not problems(state, "mac-addresses")


def test_an_address_of_the_nodes_subnet_that_only_bgp_announces() -> None:
    statuses = bgp_statuses("iris1")  # iris1 announces the Service to the peer `tor`
    up = SpeakerBgpSession("tor", state="Established")
    state = change_documents(cluster(l2_advertisements=(), bgp_statuses=statuses), vips=(), bgp=(up,))
    assert not problems(on_all_hosts(state, routes=(KernelRoute("0.0.0.0/0", "eth0", "192.0.2.254"),)))
    (finding,) = problems(on_all_hosts(state, routes=(LAN,)))
    assert "hosts in 10.20.0.0/16 ask for it with ARP" in finding.text
    assert (finding.grade, finding.remedy.words) == ("follows", "create an L2Advertisement")


@pytest.mark.parametrize(
    "port",
    [
        KubeProxyStatus("works", AT, has_worked=True),  # a network plugin answers
        KubeProxyStatus("absent", AT),  # nothing listens
        KubeProxyStatus("absent", AT, has_worked=True),  # a plugin has replaced kube-proxy just now
    ],
)
def test_a_cluster_without_kube_proxy_is_healthy(port: KubeProxyStatus) -> None:
    """`port` is what the speakers find at kube-proxy's health port."""
    state = change_documents(cluster(surroundings=Surroundings()), kube_proxy=port)
    assert {each.severity for each in diagnose(state)} == {"ok"}


def test_the_configmap_of_a_removed_kube_proxy_proves_nothing() -> None:
    state = cluster(surroundings=Surroundings(proxy_mode="ipvs"))
    assert not problems(state)
    # This interface shows that IPVS is really in use, here without strictARP.
    assert problems(with_host(state, "iris1", interfaces=(SpeakerInterface("kube-ipvs0"),)), "kube-proxy")


def test_only_a_kube_proxy_that_exists_is_to_be_restarted() -> None:
    ports = {"iris2": KubeProxyStatus("unhealthy", AT, has_worked=True)}
    state = change_documents(cluster(), kube_proxy=lambda node: ports.get(node, KubeProxyStatus("works", AT)))
    (finding,) = problems(state)
    assert (finding.grade, finding.remedy.command) == ("possible", "curl -m 5 http://localhost:10256/healthz")
    # Now a node shows kube-proxy's rules, so it is not a plugin that answers on the health port.
    (finding,) = problems(with_host(state, "iris1", kube_proxy="nftables"))
    assert (finding.grade, finding.remedy.words) == ("seen", "restart it")


# The kernel's count of packets that rp_filter has dropped; None if it is unknown.
@pytest.mark.parametrize(("drops", "grades"), [(0, []), (7, ["seen"])])
def test_a_strict_filter_counts_if_it_drops_packets(drops: int, grades: list[str]) -> None:
    strict = {"interfaces": TWO_NETWORKS, "sysctls": {"all": {"rp_filter": 1}}}  # eth0 and eth1
    state = with_host(cluster(), "iris1", rp_filter_drops=drops, **strict)
    assert [each.grade for each in problems(state)] == grades


def test_the_mtu_of_a_tunnel_is_not_blamed() -> None:
    # Packets of 1500 bytes to iris2 get lost, but they do not pass its tunnel.
    state = with_host(cluster(), "iris1", gossip=(PortCheck("iris2", "192.0.2.2", 7946, lost_size=1500),))
    tunnel = SpeakerInterface("vxlan.calico", up=True, mtu=1450)
    (finding,) = problems(with_host(state, "iris2", interfaces=(tunnel,)), "mtu")
    assert finding.grade == "possible"  # "seen" would name an interface as the cause


def test_a_wrong_clock_of_this_machine_is_no_problem_of_the_cluster() -> None:
    """All nodes differ by the same 90 s from the machine that runs `crier`."""
    state = cluster()
    assert not problems(replace(state, speakers=tuple(replace(each, skew=90.0) for each in state.speakers)))


def test_a_silent_controller_may_be_behind_a_policy() -> None:
    (finding,) = problems(cluster(controllers=(Controller(pod("c", "controller"), error="timed out"),)))
    assert finding.grade == "possible"
    assert "network policy or firewall blocks the API server's access to port 9120" in finding.message


def test_only_a_notification_of_the_router_makes_a_bgp_fault_certain() -> None:
    config = PeerConfig(peer="192.0.2.9", local_as=64500, peer_as=64501, router_id="192.0.2.1")
    closed = no_open(config, "192.0.2.1", "the router closed the connection", distant=False)
    assert "another program on this host" in closed.problem
    for error, grade in (
        (closed, "possible"),
        (connect_failed(config, "192.0.2.9", None), "possible"),
        (notification_received(Notification(2, 2), asn=64500, local="192.0.2.1"), "seen"),  # Bad Peer AS
    ):
        session = SpeakerBgpSession("tor", error=error)
        assert [each.grade for each in problems(change_documents(cluster(), bgp=(session,)))] == [grade]


@pytest.mark.parametrize(
    ("code", "grade", "advice"),
    [
        ("no_capability", "seen", "add BPF, NET_ADMIN and PERFMON"),
        ("no_libbpf", "seen", "install libbpf"),
        ("kernel_refuses", "seen", "SELinux"),
        ("old_kernel", "seen", "update the node's"),
        ("verifier_refuses", "seen", "bug in Crier"),
        ("not_attached", "seen", "bpftool net show"),
        ("behind_other_program", "seen", "bpftool net show"),
        ("not_reached", "possible", "bpftool net show"),
        ("no_egress_hook", "seen", "clsact"),
        ("no_gossip", "seen", "turn gossip on"),
        ("not_tested", "seen", "retry"),
        ("silent_peers", "possible", "TTL below 16"),
        ("table_full", "seen", "flood"),
        ("", "seen", "Connections are not kept"),
        ("of_a_later_version", "seen", "Connections are not kept"),
    ],
)
def test_each_fault_of_connection_persistence_has_its_remedy(code: str, grade: str, advice: str) -> None:
    keeping = KeepingStatus(enabled=True, problem="any words", code=code)
    (hint,) = overview(change_documents(cluster(), keeping=keeping)).problems
    assert hint.grade == grade
    assert advice in hint.remedy


def test_the_endpoints_of_both_families_count_as_three_dual_stack_pods() -> None:
    addresses = ("10.0.0.1", "10.0.0.2", "10.0.0.3", "fd00::1", "fd00::2", "fd00::3")
    assert count_pods(Endpoint((each,), "iris1") for each in addresses) == 3
