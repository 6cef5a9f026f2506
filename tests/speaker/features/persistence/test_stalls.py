"""Shows when a node lets a UDP flow go, and that two CPUs lose no flag of a flow.

The fixture `lan` carries frames between the real BPF programs of the nodes a, b and c.  Datagrams arrive at
a, the new owner of the VIP, and `ends_at` is the node that serves them: b while it keeps the flow.  A flow
has *stalled* if its client has sent in three different seconds, and has had no reply for 5 s.  It then leaves
b only if it has *moved* (it arrives at a), and either it has always got its replies in time, or b is
`drained` of the VIP (`*`: of all).  `lan.connect(vip, node="a")` opens a TCP connection; with
`sees_server=False`, the program misses the SYN-ACK.  `VIPS` has an IPv4 and an IPv6 address.
"""

from __future__ import annotations

import os
import threading

import pytest
from scapy.layers.inet import TCP, UDP

from speaker.features.persistence.kernel.layout import Flow, FlowFlag
from speaker.features.persistence.scope import TrafficScope
from tests.speaker.features.persistence.offline_lan import CLIENT_MAC, MACS, make_frame
from tests.speaker.features.persistence.packets import PORTS, both_versions, ip_from, ip_to
from tests.speaker.features.persistence.programs import PORT, VIPS

pytestmark = pytest.mark.root


class Stream:
    """A UDP flow that node b serves."""

    def __init__(self, lan, vip, *, has_reply=True):
        self.lan, self.vip, self.port = lan, vip, next(PORTS)
        assert self.send("b") == "b"
        if has_reply:
            self.reply()

    def send(self, owner="a"):
        return self.lan.send(ip_to(self.vip) / UDP(sport=self.port, dport=PORT), owner).ends_at

    def reply(self):
        self.lan["b"].transmit(ip_from(self.vip) / UDP(sport=PORT, dport=self.port))

    def wait(self, seconds):
        """Simulate a pause: move the times in the BPF map of UDP flows into the past."""
        self.lan["b"].change_flows(
            "streams",
            lambda flow: flow._replace(
                # for UDP, `next_byte` is the time of the first datagram without a reply
                expires=max(0, flow.expires - seconds),
                next_byte=max(0, flow.next_byte - seconds),
            ),
        )

    def try_for(self, seconds, owner="a"):
        """Send a datagram each second.  Return the node that gets the last."""
        for _ in range(seconds):
            self.send(owner)
            self.wait(1)
        return self.send(owner)


@both_versions
def test_a_moved_flow_leaves_a_node_that_has_stopped_replying(lan, vip):
    stream = Stream(lan, vip)
    assert stream.try_for(2) == "b"
    assert stream.try_for(4) == "a"  # 6 s without a reply


def test_a_flow_that_gets_replies_stays(lan):
    stream = Stream(lan, VIPS[0])
    for _ in range(5):
        assert stream.try_for(2) == "b"
        stream.reply()


def test_a_burst_after_a_pause_gives_the_pod_time_to_reply(lan):
    stream = Stream(lan, VIPS[0])
    stream.send()
    stream.wait(25)
    assert {stream.send() for _ in range(9)} == {"b"}  # with the first one, only two different seconds


@pytest.mark.parametrize("replies", ["never", "rarely"])
@pytest.mark.parametrize(("drained", "end"), [((), "b"), (VIPS[1:], "b"), (VIPS[:1], "a"), (["*"], "a")])
def test_a_flow_that_needs_no_replies_leaves_only_a_drained_node(lan, replies, drained, end):
    lan.connect(VIPS[0], "b")  # the program sees the replies of other flows
    stream = Stream(lan, VIPS[0], has_reply=False)
    lan["b"].write_vips(scope=TrafficScope(drained=frozenset(drained)))
    assert stream.try_for(9, owner="b") == "b"  # stalled, but not moved
    if replies == "rarely":
        stream.reply()  # a reply after a stall shows that the flow is normally silent
    assert stream.try_for(9) == end


# `seen`: whether the program saw the replies of each earlier connection.  If it saw none or missed one, a
# network plugin may hide all or some replies from it, so their absence proves nothing.
@pytest.mark.parametrize("seen", [[], [True, False]], ids=["all", "some"])
def test_a_drained_node_keeps_its_flows_if_a_plugin_hides_replies(lan, seen):
    for sees_server in seen:
        lan.connect(VIPS[0], "b", sees_server=sees_server)
    stream = Stream(lan, VIPS[0], has_reply=False)
    lan["b"].write_vips(scope=TrafficScope(drained=frozenset("*")))
    assert stream.try_for(9) == "b"


def test_a_flow_whose_replies_end_stays_if_a_plugin_hides_replies(lan):
    """The plugin may have replaced a remote pod, whose replies the program sees, by a local one."""
    lan.connect(VIPS[0], "b", sees_server=False)
    assert Stream(lan, VIPS[0]).try_for(9) == "b"


@pytest.mark.parametrize("rounds", [2000, 30_000])
@pytest.mark.variants
def test_the_servers_fin_is_not_lost_while_another_cpu_gets_the_clients_acks(lan, rounds):
    """Both directions update the same entry.  `run` passes a frame through a BPF program."""
    connection, node = lan.connect(VIPS[0]), lan["a"]
    ingress, egress = node.program.copies[0]  # the node's two BPF programs
    ack = make_frame(ip_to(VIPS[0]) / connection.segment(), MACS["a"])
    fin = make_frame(ip_from(VIPS[0]) / TCP(sport=PORT, dport=connection.port, flags="F"), CLIENT_MAC)
    table, is_done = node.program.maps["connections"], threading.Event()
    ((key, fresh),) = table.read().items()  # the connection's entry before the FIN
    cpus = sorted(os.sched_getaffinity(0))

    def acknowledge():
        os.sched_setaffinity(0, cpus[:1])
        while not is_done.is_set():
            ingress.run(ack, repeat=100_000)

    def close():
        os.sched_setaffinity(0, cpus[-1:])
        for _ in range(rounds):
            table.put(key, fresh)
            egress.run(fin)
            seen.add(bool(Flow.unpack(table.get(key)).flags & FlowFlag.SERVER_FIN.value))
        is_done.set()

    seen = set()
    threads = [threading.Thread(target=each) for each in (acknowledge, close)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert seen == {True}
