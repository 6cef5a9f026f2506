"""Tests the decoder for the frames that the chaos test captures at the switch, with scapy as the reference.

The VIPs are 192.0.2.1 and 2001:db8::1.
"""

from __future__ import annotations

import pytest
from scapy.layers.inet import IP, TCP, UDP
from scapy.layers.inet6 import IPv6
from scapy.layers.l2 import Ether

from lab.nemesis.flows import Flow
from lab.nemesis.history import FlowStart, Frame
from lab.nemesis.tap import Decoder

MACS = {"client": "02:00:00:00:00:01", "node-1": "02:00:00:00:00:02"}
DECODER = Decoder(["192.0.2.1", "2001:db8::1"], MACS)
TIMESTAMP = ("NOP", None), ("NOP", None), ("Timestamp", (1, 2)), ("NOP", None), ("NOP", None)
ETHERNET = Ether(src=MACS["client"], dst=MACS["node-1"])


@pytest.mark.parametrize(
    "ip", [IP(src="192.0.2.9", dst="192.0.2.1", ttl=10), IPv6(src="2001:db8::9", dst="2001:db8::1", hlim=10)]
)
@pytest.mark.parametrize(
    ("rest", "fields"),
    [
        (TCP(sport=2000, flags="S", seq=5, options=[("MSS", 1460)]), {"flags": "S", "number": 5}),
        (TCP(sport=2000, flags="PA", seq=6, ack=7) / b"x", {"flags": "D", "number": 6, "acknowledged": 7}),
        (
            TCP(sport=2000, flags="A", seq=6, ack=900, options=[*TIMESTAMP, ("SAck", (700, 900))]),
            {"number": 6, "acknowledged": 900, "duplicate": 700},  # a D-SACK: below the acknowledgement
        ),
        (
            TCP(sport=2000, flags="A", seq=6, ack=500, options=[*TIMESTAMP, ("SAck", (700, 900))]),
            {"number": 6, "acknowledged": 500},
        ),
        (UDP(sport=2000) / b"00000042", {"number": 42}),
    ],
)
def test_a_request_is_decoded(ip, rest, fields):
    expected = Frame(
        at=1.0,
        port=2000,
        sender="client",
        receiver="node-1",
        to_vip=True,
        ttl=10,
        size=len(ip / rest),
        **fields,
    )
    assert DECODER.decode(bytes(ETHERNET / ip / rest), 1.0) == expected


def test_an_answer_has_the_port_of_the_client():
    data = bytes(ETHERNET / IP(src="192.0.2.1", dst="192.0.2.9") / TCP(sport=80, dport=2000, flags="R"))
    frame = DECODER.decode(data, 1.0)
    assert (frame.port, frame.to_vip, frame.flags) == (2000, False, "R")


def test_other_traffic_is_left_out():
    assert DECODER.decode(bytes(ETHERNET / IP(src="192.0.2.9", dst="192.0.2.2") / TCP(sport=2000)), 1) is None


@pytest.mark.parametrize(("duplicate", "is_lost"), [(0, True), (700, False)])
def test_a_retransmitted_segment_was_not_lost_if_the_reply_has_a_dsack_for_it(duplicate, is_lost):
    segment = Frame(1.0, 2000, "client", "node-1", True, 64, 252, "D", number=700)
    reply = Frame(1.2, 2000, "node-1", "client", False, 64, 64, acknowledged=900, duplicate=duplicate)
    flow = Flow(
        FlowStart(0.0, 2000, "TCP", "192.0.2.1"), False, [segment, segment._replace(at=1.1), reply], []
    )  # only the frames matter
    assert list(flow.find_retransmitted()) == ([segment] if is_lost else [])  # skips needless retransmissions
