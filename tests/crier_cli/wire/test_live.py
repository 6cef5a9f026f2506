"""Captures the ARP and NDP frames of real kernels.  `stations` are a client and two hosts on one bridge."""

import math
import sys

import pytest
from scapy.utils import rdpcap

from crier_cli.wire import CannotCapture, LiveCapture, describe_frame
from crier_cli.wire.live import load_scapy
from lab.host import netns
from tests.speaker.lan import lan
from tests.tools.waiting import eventually

pytestmark = pytest.mark.netns


@pytest.fixture
def stations():
    load_scapy()
    from scapy.config import conf

    with lan(["client", "node", "other"]) as made:
        yield made
    # scapy has read the client's routes, and other tests use it, too.
    conf.route.resync()
    conf.route6.resync()


def test_only_the_frames_about_the_addresses_are_described_and_saved(stations, tmp_path):
    client, node, other = stations
    names = {node.mac(): "node-1"}
    capture = LiveCapture([node.ipv4, node.ipv6])
    netns.inside(client.namespace, capture.start)
    try:
        for address in (other.ipv4, node.ipv4, node.ipv6):
            client.run("ping", "-c1", address)
        for attempt in eventually():
            with attempt:
                frames = capture.frames(0, math.inf)
                assert {describe_frame(frame, names) for frame in frames} == {
                    "ARP request: 10.77.0.1 asks for 10.77.0.2",
                    f"ARP reply: 10.77.0.2 is at node-1 ({node.mac()})",
                    "NDP request: fd77::1 asks for fd77::2",
                    f"NDP reply: fd77::2 is at node-1 ({node.mac()})",
                }
    finally:
        capture.stop()
    assert capture.frames(frames[1].at, frames[2].at) == frames[1:3]
    capture.save(tmp_path / "saved.pcap")
    saved = rdpcap(str(tmp_path / "saved.pcap"))
    assert (saved[0].pdst, float(saved[0].time)) == (node.ipv4, pytest.approx(frames[0].at, abs=1e-5))
    assert {packet.lastlayer().name for packet in saved if packet.type != 0x86DD} == {"ARP"}


@pytest.mark.parametrize("address", ["192.0.2.1", "198.51.100.1", "2001:db8::1"])
def test_a_client_behind_a_router_or_without_a_route_cannot_capture(stations, address):
    client, router, _ = stations
    client.ip("route", "add", "192.0.2.0/24", "via", router.ipv4)
    with pytest.raises(CannotCapture, match=f"not on the LAN of {address}"):
        netns.inside(client.namespace, LiveCapture([address]).start)


def test_a_missing_permission_is_named(stations):
    client, node, _ = stations
    program = f"from crier_cli.wire import LiveCapture; LiveCapture(['{node.ipv4}']).start()"
    with pytest.raises(RuntimeError, match="CannotCapture: no permission to capture on eth0"):
        client.run("setpriv", "--bounding-set=-net_raw", "--inh-caps=-net_raw", sys.executable, "-c", program)
