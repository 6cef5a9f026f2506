"""Tests how a node concludes from conntrack whether the replies to its egress VIP arrive.

A pod of the Service `mail` sends from `VIP`.  `open_flows` adds conntrack entries, by default with only a
SYN, and each `scan` takes five seconds.  The hosts of a *doubtful* network may have no route back to the VIP.
`list_faults` returns the kind of each loss, and its networks (a /24, unless doubtful); none if all are
affected.  With `UNREPLIED` no reply arrives, with `DROPPED` it reaches the interface but not conntrack, and
with `NOT_FORWARDED` conntrack but not the pod.  A flow has 4 s to get a reply, so a fault takes two scans.
One flow proves the last two.  A dead server must not explain `UNREPLIED`: it needs two silent TCP servers, or
three while the last flow to another server of their network has a reply.  `inherits_flows`: the first scan
finds entries of an earlier speaker.  Each new problem is one of the `events`, and so is a mere doubt.
"""

from __future__ import annotations

from ipaddress import ip_address, ip_network
from itertools import count
from socket import IPPROTO_ICMP, IPPROTO_TCP, IPPROTO_UDP

import pytest

from crier.net.conntrack import IPS_ASSURED, IPS_SEEN_REPLY
from crier.net.packets import RST, SYN
from speaker.features.egress import report
from speaker.features.egress.doubtful_networks import DoubtfulNetwork
from speaker.features.egress.evidence import MAX_WATCHED, OBSERVATION_LIFETIME, Loss, ReplyEvidence
from speaker.features.egress.exhaustion import Exhaustion
from speaker.features.egress.flows import Flow
from speaker.features.egress.problems import LastingProblems, NodeState
from speaker.features.egress.sample import MAX_DESTINATIONS, TCP_ESTABLISHED, TCP_SYN_RECV, TCP_SYN_SENT
from speaker.features.persistence.kernel.layout import Arrival
from tests.speaker.features.egress.builders import VIP, planner_for, pod, service, sources_of

POD, SERVER, DATABASE = "10.244.1.2", "192.0.2.2", "10.50.0.50"
STORAGE = DoubtfulNetwork("other_subnet", ip_network("10.50.0.0/16"), "eth2", VIP)
REPLIED = {"status": IPS_SEEN_REPLY | IPS_ASSURED, "tcp_state": TCP_ESTABLISHED, "timeout": 86400}
UDP = {"protocol": IPPROTO_UDP, "tcp_state": 0}


class Node:
    def __init__(self, *, inherits_flows=False):
        self.evidence, self.problems = ReplyEvidence(inherits_flows=inherits_flows), LastingProblems()
        self.planner = planner_for(sources_of(service()), pod("mail", POD))
        self.now, self.ids, self.flows, self.arrivals = 1000.0, count(1), {}, {}
        # `alive`: the hosts that reply to ARP.
        self.doubts, self.alive, self.exhausted, self.events = (), (), {}, []

    def open_flows(self, *servers, **state):
        for server in servers:
            flow = Flow(ip_address(POD).packed, VIP.packed, 20000, ip_address(server).packed, 25, IPPROTO_TCP)
            flow = flow._replace(id=next(self.ids), tcp_state=TCP_SYN_SENT, timeout=120)._replace(**state)
            self.flows[flow.id] = flow
        return flow

    def see_reply(self, flow, flags=SYN):
        """Let the BPF program see a reply at the interface.  Conntrack does not get it."""
        self.arrivals[flow.id] = Arrival(second=int(self.now) + 1, tcp_flags=flags)

    def scan(self, times=2, *, is_snated=True):
        for _ in range(times):
            self.now += 5
            sample = self.evidence.begin_scan(self.now)
            for flow in self.flows.values():
                sample.add(flow)
                self.flows[flow.id] = flow._replace(timeout=flow.timeout - 5)
            self.evidence.end_scan(sample, self.arrivals, self.now)
            self.evidence.forget([VIP], lambda *_: is_snated, self.now)
            verdict = self.evidence.evaluate_replies(VIP, (), self.doubts, map(ip_address, self.alive))
            state = NodeState(
                "a", self.planner.ports.keys(), verdicts={VIP: verdict}, exhausted=self.exhausted
            )
            state = state._replace(doubts={"default/mail": self.doubts})
            self.events += (each for _, each in self.problems.update(self.planner.pods, state, self.now))
        return verdict

    def list_faults(self, **more):
        return [(each.loss, *map(str, each.networks)) for each in self.scan(**more).faults]

    def count_alerts(self):
        facts = report.Facts(self.planner.pods, {}, {}, self.problems.of_services)
        metrics = {each.name: each for each in report.list_metrics(lambda: facts)}
        return dict(metrics["crier_egress_problems"].samples())


@pytest.fixture
def node():
    return Node()


def test_a_reply_counts_only_while_it_is_recent(node):
    assert node.scan().replied_at is None
    node.open_flows(SERVER, **REPLIED)
    assert node.scan().replying == (ip_network("192.0.2.0/24"),)
    later = node.scan(int(OBSERVATION_LIFETIME / 5))
    assert (later.replied_at, later.connections) == (None, 1)  # the idle connection is still open


def test_inherited_entries_and_pings_are_no_evidence():
    node = Node(inherits_flows=True)
    node.open_flows(SERVER, **REPLIED)
    node.open_flows("192.0.2.3", "192.0.2.4")
    assert node.list_faults() == []
    node.open_flows(SERVER, protocol=IPPROTO_ICMP, status=IPS_SEEN_REPLY, tcp_state=0)
    assert node.scan().replied_at is None


# Each acknowledgement sets the timeout in conntrack back to 86400 s.  300 means unacknowledged data, and
# 86395 no packet since the last scan.
@pytest.mark.parametrize(("arrives", "timeout"), [(True, 86400), (False, 86400), (True, 300), (True, 86395)])
def test_an_old_connection_is_evidence_while_its_data_is_acknowledged(arrives, timeout):
    node = Node(inherits_flows=True)
    flow = node.open_flows(SERVER, **REPLIED)
    node.scan(1)
    node.flows[flow.id] = flow._replace(timeout=timeout)
    if arrives:
        node.see_reply(flow, 0)
    assert (node.scan(1).replied_at is not None) == (arrives and timeout == 86400)


@pytest.mark.parametrize("state", [{}, UDP], ids=["TCP", "UDP"])
def test_an_icmp_refusal_is_a_reply(node, state):
    for server in (SERVER, "192.0.2.3"):
        flow = node.open_flows(server, **state)
        node.arrivals[flow.id] = Arrival(second=int(node.now) + 1, is_icmp_error=1)
    verdict = node.scan(4)
    assert (verdict.faults, verdict.unreplied, node.events) == ((), (), [])


def test_the_refusal_of_an_earlier_flow_is_no_reply(node):
    for server in (SERVER, "192.0.2.3"):
        node.arrivals[node.open_flows(server).id] = Arrival(second=int(node.now) - 600, is_icmp_error=1)
    assert node.list_faults() == [(Loss.UNREPLIED, "192.0.2.0/24")]


def test_one_dead_server_and_one_way_udp_are_no_fault(node):
    for port in range(9):
        node.open_flows(SERVER, server_port=port)
        node.open_flows(f"203.0.113.{port}", **UDP)
    verdict = node.scan(4)
    assert (verdict.faults, verdict.unreplied, node.events) == ((), (ip_address(SERVER),), [])


@pytest.mark.parametrize("protocol", [{}, UDP])
def test_one_flow_shows_a_drop_that_begins_later_and_a_new_reply_ends_it(node, protocol):
    node.open_flows(SERVER, "198.51.100.1", **REPLIED | protocol)
    node.scan()
    flow = node.open_flows(SERVER, **protocol)
    node.scan(1)
    node.see_reply(flow)
    assert node.list_faults() == [(Loss.DROPPED,)]
    node.open_flows(SERVER, **protocol)
    assert node.list_faults() == [(Loss.DROPPED,)]
    assert ["defaultLBServiceIPAM=none" in each.text for each in node.events] == [True]  # advice for Cilium
    node.open_flows("203.0.113.1", **REPLIED | protocol)
    assert node.list_faults() == []


def test_neither_a_reset_nor_the_reply_to_an_earlier_flow_shows_a_drop(node):
    flow = node.open_flows(SERVER)
    node.see_reply(flow)  # before a scan has found the flow, so it may be for an earlier one
    assert node.list_faults() == []
    node.see_reply(flow, RST)  # only a SYN-ACK shows a drop
    assert node.list_faults() == []


def test_a_handshake_that_stays_half_open_has_not_reached_the_pod(node):
    node.open_flows(SERVER, status=IPS_SEEN_REPLY, tcp_state=TCP_SYN_RECV)
    assert node.list_faults() == [(Loss.NOT_FORWARDED, "192.0.2.0/24")]
    assert node.scan().replied_at is None


def test_a_silent_network_is_named_while_others_reply_until_it_is_exempt_from_snat(node):
    node.open_flows("203.0.113.1", "203.0.113.2")
    node.scan(1)
    node.open_flows(SERVER, **REPLIED)
    assert node.list_faults() == [(Loss.UNREPLIED, "203.0.113.0/24")]
    assert ["to 203.0.113.0/24 get no reply" in each.text for each in node.events] == [True]
    assert node.list_faults(is_snated=False) == []


def test_after_a_reply_from_a_network_it_takes_three_silent_servers(node):
    node.open_flows(SERVER, **REPLIED)
    node.scan()
    node.open_flows("192.0.2.3", "192.0.2.4")
    assert node.list_faults() == []
    node.open_flows("192.0.2.5")
    assert node.list_faults() == [(Loss.UNREPLIED, "192.0.2.0/24")]


def test_all_destinations_fail_although_they_have_replied_before(node):
    node.open_flows(SERVER, "203.0.113.1", **REPLIED)
    node.scan()
    node.open_flows(SERVER, "203.0.113.1")  # cancels their earlier replies, so two servers are enough
    assert node.list_faults() == [(Loss.UNREPLIED,)]
    assert node.scan().replied_at is None


def test_in_a_doubtful_network_one_server_is_enough_if_it_replies_to_arp(node):
    node.doubts = (STORAGE,)
    node.open_flows(DATABASE)
    assert (node.list_faults(), node.count_alerts()) == ([], {})  # a doubt causes no alert
    node.alive = (DATABASE,)
    assert node.list_faults() == [(Loss.UNREPLIED, "10.50.0.0/16")]
    assert [each.kind for each in node.events] == ["doubtful_network", "no_replies"]
    assert {each.annotation for each in node.events} == {"crier.dev/egress-except=10.50.0.0/16"}  # no SNAT


def test_a_handshake_with_a_doubtful_network_ends_the_doubt_for_good(node):
    node.doubts = (STORAGE,)
    node.open_flows(SERVER, **REPLIED)
    node.scan()
    assert node.problems.of_services  # the doubt, because `SERVER` is in another network
    node.open_flows(DATABASE, **REPLIED)
    node.scan(int(OBSERVATION_LIFETIME))  # long after the handshake itself is forgotten
    assert (node.problems.of_services, len(node.events)) == ({}, 1)  # the first warning of the doubt


def test_exhausted_ports_give_an_event_and_an_alert(node):
    # The fields: protocol, server, its port, flows, source ports, time.
    node.exhausted = {VIP: Exhaustion(IPPROTO_TCP, ip_address(SERVER), 25, 2048, 2048, node.now)}
    node.scan()
    assert [f"2048 flows to {SERVER} port 25" in each.text for each in node.events] == [True]
    assert node.count_alerts() == {("ports_exhausted",): 1}


def test_a_crawler_takes_bounded_memory_and_causes_no_alarm(node):
    servers = (ip_address("100.64.0.0") + 64 * number for number in count())
    for _ in range(20):
        node.flows = {flow.id: flow for flow in node.evidence.list_watched()}  # all others have ended
        node.open_flows(*(next(servers) for _ in range(400)), **REPLIED)
        node.open_flows(*(next(servers) for _ in range(400)))
        verdict = node.scan(1)
        assert max(len(verdict.replying), len(verdict.unreplied)) <= MAX_DESTINATIONS
        assert len(node.evidence.list_watched()) <= MAX_WATCHED
    assert node.events == []  # replies that did not fit into memory may have come from any network
