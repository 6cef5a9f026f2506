"""Tests the checks of the nodes' links and kernels: packet loss, duplicate MAC addresses and sysctls.

`cluster()` is a healthy cluster with the nodes iris1 to iris3 and the Service default/web with 10.20.30.1;
the speakers in `silent` do not answer `crier`.  `with_host` sets what a speaker reports about its node.  A
`PortCheck(node, address, port)` is its test of another node's gossip port: `tcp` is the error, `node_answers`
says whether any port replies, and `mac` is from the neighbor table.  `cloned_nodes(interface, **fault)` gives
iris2 and iris3 one MAC address on that interface, and this result of their tests of each other.
`with_packet_loss` drops 20% between the pairs that include all given nodes.  `diagnose` returns all findings.
`problems(state, check)` keeps the errors and warnings that no other one explains, and `overview` is what
`crier status` shows.  `subject_names("Node")` lists the nodes that a finding blames.
"""

from __future__ import annotations

from dataclasses import replace

from msgspec.structs import replace as change

from crier.diagnosis.diagnose import diagnose
from crier.diagnosis.finding import Finding
from crier.diagnosis.overview import overview
from crier.documents.speaker_documents import (
    BalancingStatus,
    CannotServe,
    KeepingStatus,
    KernelRoute,
    PortCheck,
    SpeakerBgpSession,
    SpeakerInterface,
)
from crier.inspect.cluster import Speaker
from tests.crier.diagnosis.builders import (
    MAC,
    OTHER_MAC,
    cloned_nodes,
    with_gossip_ports,
    with_host,
    with_packet_loss,
)
from tests.crier.diagnosis.findings import problems
from tests.crier_cli.builders import NODES, change_documents, cluster, pod


def test_loss_is_blamed_on_a_node_only_if_the_others_have_none() -> None:
    for nodes, between, subjects in (
        (("iris2",), "iris2 and the other nodes", ("iris2",)),
        (("iris1", "iris3"), "iris1 and iris3", ("iris1", "iris3")),
        ((), "the nodes iris1, iris2, iris3", NODES),
    ):
        (finding,) = problems(with_packet_loss(cluster(), *nodes))
        assert finding.text == f"20% of the packets between {between} get lost"
        assert finding.subject_names("Node") == subjects


def test_loss_explains_the_missing_replies_on_its_link_and_no_others():
    lossy = {("iris1", "iris2"): {"pings": 20, "lost_pings": 9}}
    for fault in ({"tcp": "no answer"}, {"udp": "no answer"}, {"lost_size": 1500}):
        (finding,) = problems(with_gossip_ports(cluster(), lossy | {("iris2", "iris1"): fault}))
        assert finding.check == "loss"
        assert len(problems(with_gossip_ports(cluster(), lossy | {("iris2", "iris3"): fault}))) == 2


def test_a_bad_cable_is_not_blamed_on_the_vlan_of_a_healthy_node():
    cut_off = (CannotServe("cut_off", "", interfaces=("eth0",)),)
    state = change_documents(cluster(), cannot_serve=lambda node: cut_off * (node == "iris1"))
    assert "VLAN" in str(problems(state)[0].remedy)
    (finding,) = problems(with_packet_loss(state, "iris2"))
    assert (finding.check, finding.subject_names("Node")) == ("loss", ("iris2",))


def test_a_single_lost_packet_is_no_problem() -> None:
    port = PortCheck("iris2", "192.0.2.1", 7946, pings=20, lost_pings=1)
    assert not problems(with_host(cluster(), "iris1", gossip=(port,)))  # `gossip`: its port checks


def test_clones_are_named_instead_of_a_closed_port() -> None:
    for fault in (
        {"tcp": "no answer"},
        {"tcp": "no answer", "node_answers": False},
        {"pings": 9, "lost_pings": 5},
    ):
        (finding,) = problems(cloned_nodes("eth0", **fault))
        assert finding.text.startswith(f"iris2, iris3 have the same MAC address on eth0, {MAC}")
    # The clones' routes to other nodes and to the VIPs use eth0, so a duplicate on idrac is harmless.
    assert not problems(cloned_nodes("idrac"))


def test_all_effects_of_a_duplicate_mac_address_have_the_same_remedy() -> None:
    """The clones' frames go astray, so every other test fails too.  `lost_size`: large packets get lost."""
    cut = PortCheck("iris2", "192.0.2.1", 7946, tcp="no answer", node_answers=False)
    state = with_host(
        cloned_nodes("eth0"), "iris1", gossip=(cut, PortCheck("iris3", "192.0.2.1", 7946, lost_size=1500))
    )
    one, two, three = state.speakers  # iris1 to iris3; `document` is a speaker's `/status`
    assert one.document
    assert two.document
    # Connection persistence (`keeping`) and balancing test their paths; here `silent` nodes fail that test.
    keeping = KeepingStatus(enabled=True, problem="no test frame returns", silent=("iris3",))
    balancing = BalancingStatus(enabled=True, problem="a connection gets no answer", silent=("iris1",))
    works, session = BalancingStatus(enabled=True), SpeakerBgpSession("tor", last_error="hold timer expired")
    one = replace(one, document=change(one.document, keeping=keeping, balancing=works))
    two = replace(two, document=change(two.document, keeping=keeping, balancing=balancing, bgp=(session,)))
    # iris3 does not answer
    state = replace(state, speakers=(one, two, replace(three, document=None, error="timed out")))
    (problem,) = overview(state).problems
    assert problem.check == "mac-addresses"
    assert {str(each.remedy) for each in diagnose(state) if each.is_problem} == {problem.remedy}


def test_clones_explain_no_fault_that_has_another_cause() -> None:
    """All speakers report that balancing lacks a capability.  That stays a problem of its own."""
    state = change_documents(
        cloned_nodes("eth0"), balancing=BalancingStatus(enabled=True, problem="it lacks NET_ADMIN")
    )
    assert problems(state, "balancing")


def test_no_vips_should_move_to_clones() -> None:
    """All six VIPs are on iris1.  The advice to spread them is dropped if the other nodes are clones."""
    services = {f"s{number}": (f"10.20.30.{number}",) for number in range(1, 7)}
    uneven = cluster(services, placed=dict.fromkeys(services, "iris1"))
    assert [each.check for each in overview(uneven).problems] == ["spread"]
    assert [each.check for each in overview(cloned_nodes("eth0", uneven)).problems] == ["mac-addresses"]


def test_a_neighbour_names_clones_that_do_not_answer() -> None:
    ports = tuple(PortCheck(f"iris{n}", f"192.0.2.{n}", 7946, mac=MAC) for n in (2, 3))
    (finding,) = problems(with_host(cluster(silent=NODES[1:]), "iris1", gossip=ports), "mac-addresses")
    assert finding.subject_names("Node") == ("iris2", "iris3")
    # iris2 reports another MAC address itself, so the shared one is that of a router with proxy ARP.
    proxied = with_host(
        cluster(silent=["iris3"]), "iris2", interfaces=(SpeakerInterface("eth0", up=True, mac=OTHER_MAC),)
    )
    assert not problems(with_host(proxied, "iris1", gossip=ports), "mac-addresses")


def test_forwarding_counts_for_the_families_in_use() -> None:
    """`kernel` has sysctls by their full names, and `sysctls` those under net.ipv4.conf by interface."""
    ipv6 = {"kernel": {"net.ipv6.conf.all.forwarding": 0}}
    assert not problems(with_host(cluster(), "iris2", **ipv6))  # no Service has an IPv6 address
    (finding,) = problems(with_host(cluster({"web": ("fd00::1",)}), "iris2", **ipv6), "forwarding")
    assert finding.remedy.command == "sysctl net.ipv6.conf.all.forwarding=1"
    (finding,) = problems(with_host(cluster(), "iris2", sysctls={"all": {"forwarding": 0}}))
    assert (finding.about, finding.remedy.command) == ("iris2", "sysctl net.ipv4.ip_forward=1")
    # For IPv4, the setting of the interface on which clients arrive, that of the default route, is enough.
    sysctls = {"all": {"forwarding": 0}, "eth0": {"forwarding": 1}}
    routes = (KernelRoute("0.0.0.0/0", "eth0", "192.0.2.1"),)
    assert not problems(with_host(cluster(), "iris2", sysctls=sysctls, routes=routes), "forwarding")


def test_large_clusters_need_larger_limits_and_the_remedy_is_enough() -> None:
    def find(nodes: int, kernel: dict[str, int]) -> list[Finding]:
        state = with_host(cluster(), "iris1", kernel=kernel)
        more = (Speaker(pod(f"n{number}"), error="no answer") for number in range(nodes - len(NODES)))
        return problems(replace(state, speakers=(*state.speakers, *more)), "kernel-limits")

    # Linux's defaults, which are enough for 256 nodes.
    usual = {"net.core.rmem_max": 212992}
    for family in ("ipv4", "ipv6"):
        usual |= {f"net.{family}.neigh.default.gc_thresh{n}": v for n, v in enumerate((128, 512, 1024), 1)}
    assert not find(256, usual)
    words = [word for each in find(1000, usual) for word in each.remedy.command.split()[1:]]
    wanted = {name: int(value) for name, value in (word.split("=") for word in words)}
    # 1,000 nodes and 256 spare neighbors round up to 2048 for gc_thresh1; the next two thresholds double it.
    # rmem_max must allow the gossip socket's 2 MiB.
    assert sorted(wanted.values()) == [2048, 4096, 8192, 2097152]
    assert not find(1000, usual | wanted)


def test_a_firewall_that_drops_both_directions_is_not_blamed_on_the_other_nodes() -> None:
    state = cluster()
    for asker, targets in {"iris1": ("iris2", "iris3"), "iris2": ("iris1",), "iris3": ("iris1",)}.items():
        ports = (PortCheck(name, "192.0.2.1", 7946, tcp="no answer", node_answers=True) for name in targets)
        state = with_host(state, asker, gossip=tuple(ports))
    found = [each for each in diagnose(state) if each.is_problem]
    # One finding for each direction: to iris1, and from it.
    assert [each.subject_names("Node") for each in found] == [("iris1",), ("iris1",)]
