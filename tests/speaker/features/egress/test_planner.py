"""Shows which pods send from which address, and what a speaker says if they cannot.

`service()` is `mail` with egress, TCP port 25, and `VIPS`: 10.20.30.5 (`VIP`) from the pool `default`, and an
IPv6 one.  It selects each `pod(name, *addresses)` without another `app`.  `planner_for(sources, *pods,
b=claim)` is node a's planner once it has its ports.  A claim of source ports reads VIP=SERIAL/HELD/REQUESTED,
with a bit for each block of 256 ports.  `list_problems` returns (Service, kind, subjects), `now` seconds
after the faults began.  The *steering* tells the VIP's owner to which node the replies for each port go.
`to` limits the destinations; `needs_table` means that a pod has SNAT; a lower `created` is older.
"""

from __future__ import annotations

from dataclasses import replace
from ipaddress import ip_address, ip_network

import msgspec
import pytest

from crier.documents.port_clients import Port
from crier.election.candidates import ServiceOptions
from crier.election.unready_senders import UnreadySenders
from crier.kube.model.local_pod import LocalPod
from speaker.controlplane.l2.plan import plan
from speaker.features.egress import report
from speaker.features.egress.problems import PROBLEM_GRACE_PERIOD, LastingProblems, NodeState, find_bypassing
from speaker.features.egress.rules import ClusterBoundary
from speaker.features.persistence.kernel.keys import address_key
from speaker.features.persistence.kernel.node_ids import NO_NODE, node_id
from tests.speaker.controlplane import builders
from tests.speaker.features.egress.builders import (
    VIP,
    VIPS,
    planner_for,
    pod,
    service,
    sources_of,
    update_planner,
)

POD, OTHER_POD = "10.244.1.2", "10.244.1.3"
SECOND_NODE = f"{VIP}=1/ff00/0"  # the claim of another node with pods


def list_sources(planner):
    """Return the VIP from which each pod address sends; None while its packets must wait."""
    return {str(each): sender.address and str(sender.address) for each, sender in planner.pod_snats.items()}


def list_problems(planner, now=PROBLEM_GRACE_PERIOD, **state):
    problems, state = LastingProblems(), NodeState("a", planner.ports.keys())._replace(**state)
    found = problems.update(planner.pods, state, 0.0) + problems.update(planner.pods, state, now)
    return [(key, each.kind, *each.subjects) for key, each in found]


def test_only_living_pods_of_the_service_send():
    pods = (
        pod("mail", POD, "fd00:244::2"),
        pod("web", OTHER_POD, app="web"),
        pod("foreign", "10.244.1.4", namespace="other"),
        pod("ended", "10.244.1.5", has_ended=True),
    )
    assert list_sources(planner_for(sources_of(service()), *pods)) == {POD: VIPS[0], "fd00:244::2": VIPS[1]}
    assert list_sources(planner_for(sources_of(service(addresses=VIPS[:1])), *pods)) == {POD: VIPS[0]}
    assert not planner_for(sources_of(service(egress=False)), *pods).needs_table
    assert not planner_for(sources_of(service(to="nonsense")), *pods).needs_table


def test_of_two_pods_with_the_same_ip_address_the_newer_one_counts():
    pods = pod("new", POD, app="web", created="2"), pod("old", POD, created="1")
    assert list_sources(planner_for(sources_of(service()), *pods)) == {}  # `mail` does not select "new"


@pytest.mark.parametrize("addresses", [(), ("203.0.113.9",)])  # none, or one outside the pools
def test_pods_wait_for_an_address_of_a_pool(addresses):
    assert list_sources(planner_for(sources_of(service(addresses=addresses)), pod("mail", POD))) == {
        POD: None
    }


def test_a_pod_of_two_services_keeps_the_older_one():
    older, newer = service("z", created="1"), service("a", ["10.20.30.6"], created="2")
    planner = planner_for(sources_of(newer, older), pod("mail", POD))
    assert list_sources(planner) == {POD: VIPS[0]}
    assert list_problems(planner) == [("default/a", "two_services", "default/z")]


def test_a_service_without_an_address_says_so_and_does_not_keep_pods_from_another():
    pending = service("pending", (), created="1")
    assert list_problems(planner_for(sources_of(pending), pod("mail", POD))) == [
        ("default/pending", "no_ports")
    ]
    assert list_sources(planner_for(sources_of(pending, service(created="2")), pod("mail", POD))) == {
        POD: VIPS[0]
    }


def test_a_pod_keeps_the_udp_ports_of_all_its_services_and_of_no_other():
    tcp, udp = service("a-tcp"), service("b-udp", ports=[("UDP", 5060)])
    other = service("other", ports=[("UDP", 123)], app="time")
    planner = planner_for(sources_of(tcp, udp, other), pod("mail", POD))
    # `own`: a range of source ports that SNAT leaves unchanged.
    assert [list(own) for own, _ in planner.pod_snats[ip_address(POD)].udp_ports] == [[5060]]
    assert list_problems(planner) == []


def test_an_invalid_destination_ends_no_open_flow():
    pods = [pod("mail", POD)]
    planner = planner_for(sources_of(service()), *pods)
    wrong = sources_of(service(to="192.0.2.0/33"))
    update_planner(planner, wrong, pods)  # applies these Services and pods
    planner.claimers[VIP].begin_scan()
    planner.claimers[VIP].end_scan({40000})  # conntrack has an open flow from this port
    update_planner(planner, wrong, pods)
    assert not planner.needs_table
    assert planner.may_keep_flows(ip_address(POD), VIP)  # otherwise the pod's conntrack entries are deleted
    node_ids = planner.plan_steering(wrong, set()).senders[address_key(VIPS[0])]  # 8 bytes for each block
    assert node_ids[40000 // 256 * 8 :][:8] == node_id("a")
    assert not update_planner(planner, wrong, []).may_keep_flows(ip_address(POD), VIP)
    assert not update_planner(planner, sources_of(service(egress=False)), pods).may_keep_flows(
        ip_address(POD), VIP
    )


def test_pods_with_the_network_of_the_node_are_refused():
    planner = planner_for(sources_of(service()), pod("mail", "10.20.30.101", host_network=True))
    assert not planner.needs_table
    assert list_problems(planner) == [("default/mail", "host_network", "mail")]


def test_an_administrator_limits_the_pools():
    planner = planner_for(sources_of(service(), allowed_pools=["partners"]), pod("mail", POD))
    assert not planner.needs_table
    assert list_problems(planner) == [("default/mail", "pool", "default")]
    assert planner_for(sources_of(service(), allowed_pools=["default"]), pod("mail", POD)).needs_table


@pytest.mark.parametrize("others", [{}, {"b": f"{VIP}=1/{(1 << 248) - 1:x}/0"}])
def test_no_flow_gets_the_port_of_a_service_with_the_same_address(others):
    """Node a is alone, or b leaves it only the ports from 63488 on.  SNAT keeps `preserved` source ports."""
    closed = {25, 40000, 64000, 64001}
    neighbor = service("web", ports=[("TCP", port) for port in closed - {25}], egress=False)
    ports = planner_for(sources_of(service(), neighbor), pod("mail", POD), **others).ports[VIP]
    assert ports.assignable
    assert not any(port in each for port in closed for each in ports.assignable + ports.preserved)


def test_only_the_single_node_with_pods_gets_the_replies_for_the_udp_port_of_the_service():
    neighbor = service("dns", ports=[("UDP", 53)], egress=False)
    sources = sources_of(service(ports=[("UDP", 5060), ("TCP", 5060)]), neighbor)

    def find_nodes(**others):
        steering = planner_for(sources, pod("mail", POD), **others).plan_steering(sources, set())
        return [steering.ports[Port(VIPS[0], *port)] for port in (("UDP", 5060), ("TCP", 5060), ("UDP", 53))]

    assert find_nodes() == [node_id("a"), NO_NODE, NO_NODE]  # `NO_NODE`: handled like any client's packet
    assert find_nodes(b=SECOND_NODE) == [NO_NODE] * 3


def test_faults_of_the_network_count_if_they_last_and_concern_the_owner():
    planner = planner_for(sources_of(service()), pod("mail", POD))
    # `unreached` nodes have no layer 2 path to a; `not_forwarding` ones pass no replies on.
    owners = dict.fromkeys(VIPS, "b")
    assert list_problems(planner, owners=owners, unreached={"b", "c"}) == [("default/mail", "no_path", "b")]
    assert list_problems(planner, PROBLEM_GRACE_PERIOD - 1, owners=owners, unreached={"b"}) == []
    assert list_problems(planner, owners=owners, not_forwarding={"c"}) == []
    # Without an owner, as with BGP, replies may arrive at any other node.
    assert list_problems(planner, not_forwarding={"a", "c"}) == [("default/mail", "not_passed_on", "c")]
    assert list_problems(planner, stale_owners={VIP: "b"}) == [("default/mail", "not_passed_on", "b")]
    assert list_problems(planner, kernel_error="no such file") == [("default/mail", "no_rules")]


def test_a_node_without_ports_says_so():
    full = f"{VIP}=1/{(1 << 256) - 1:x}/0"
    planner = planner_for(sources_of(service(addresses=VIPS[:1])), pod("mail", POD), b=full)
    assert list_sources(planner) == {POD: None}
    assert list_problems(planner) == [("default/mail", "no_ports", VIPS[0])]


def test_a_pod_bypasses_netfilter_if_its_own_address_leaves_the_cluster():
    planner = planner_for(sources_of(service(to="10.0.0.0/8")), pod("mail", POD))
    own, boundary = ip_address(POD), ClusterBoundary(inside=frozenset({ip_network("10.244.0.0/16")}))

    # `target` got a packet without SNAT; `before` is the last result; `translated` pods have new SNAT flows.
    def find(target, before=frozenset(), translated=()):
        seen = {own: ip_address(target)} if target else {}
        return find_bypassing(before, seen, planner.pod_snats, boundary, set(translated))

    assert find("10.9.9.9") == find("", {own}) == {own}
    # No bypass: a target in the cluster, one outside `to`, and a pod whose SNAT works again.
    assert find("10.244.2.2") == find("192.0.2.1") == find("10.9.9.9", {own}, [own]) == set()
    assert list_problems(planner, bypassing={own}) == [("default/mail", "bypassed", "mail")]


def test_status_and_metrics_name_pods_and_ports():
    planner = planner_for(sources_of(service(addresses=VIPS[:1])), pod("old", POD), pod("new"), b=SECOND_NODE)
    # 7 ports are in use.  Two nodes split half of the ports from 1024 on, 16128 each; the rest is a reserve.
    facts = report.Facts(planner.pods, planner.ports, {VIP: 7}, {}, exhaustion_drops={VIP: 3})
    (found,) = report.describe(facts).services
    assert (found.pods, found.waiting) == (("old",), ("new",))  # "new" has no IP address yet
    assert {each.name: list(each.samples()) for each in report.list_metrics(lambda: facts)} == {
        "crier_egress_ports": [((VIPS[0],), 16128)],
        "crier_egress_ports_used": [((VIPS[0],), 7)],
        "crier_egress_port_exhaustion_drops_total": [((VIPS[0],), 3)],
        "crier_egress_pods": [((), 1)],
        "crier_egress_problems": [],
    }


def test_a_pod_without_a_sandbox_has_no_address():
    def decode(**status):
        metadata = {
            "name": "mail",
            "namespace": "default",
            "uid": "mail",
            "labels": {"app": "mail", "x": "y"},
        }
        return LocalPod.decode(msgspec.json.encode({"metadata": metadata, "status": status}), {"app"})

    running = decode(podIPs=[{"ip": POD}])
    assert running == decode(podIP=POD) == pod("mail", POD)
    no_sandbox = [{"type": "PodReadyToStartContainers", "status": "False"}]  # as after a reboot
    assert decode(podIP=POD, conditions=no_sandbox) == replace(running, addresses=())


@pytest.mark.parametrize("policy", ["Cluster", "Local"])
def test_all_nodes_may_announce_the_address_until_a_pod_is_ready(policy):
    """A pod may need replies to become ready, so `UnreadySenders` adds an artificial endpoint."""

    def find_candidates(sending, *endpoints):
        sending = replace(sending, external_traffic_policy=policy)
        pieces, nodes = [builders.slice_of("mail", *endpoints)], builders.nodes("a", "b")
        view = builders.view([sending], pieces, nodes, builders.configuration(builders.ad_object()))
        made = plan(UnreadySenders().add_endpoints(view), "a", ServiceOptions())
        return {node for vip in made.vips for node in vip.candidates}

    assert find_candidates(service(), builders.endpoint("b", ready=False)) == {"a", "b"}
    assert find_candidates(service(egress=False), builders.endpoint("b", ready=False)) == set()
    assert find_candidates(service(), builders.endpoint("b")) == ({"b"} if policy == "Local" else {"a", "b"})


def test_a_node_loses_its_ports_only_if_both_gossip_and_the_api_have_lost_it():
    planner = planner_for(sources_of(service()), b="", c="", d="", e="", f="")
    nodes = {name: builders.node(name) for name in "abcde"}
    nodes |= {name: replace(nodes[name], ready=False) for name in "bd"}
    nodes["e"] = replace(nodes["e"], without_speaker=True)
    # The API has lost b and d (not ready), e (no speaker) and f (deleted).  Gossip reaches `working`.
    assert planner.find_dead_nodes(nodes, working={"a", "b"}) == {"d", "e", "f"}
    assert planner.find_dead_nodes(nodes, working=None) == set()  # gossip has no list of members yet
