"""Sends real test SYNs from the host `tester` to the host `node`, whose kernel has the VIPs."""

from __future__ import annotations

import socket
from pathlib import Path
from unittest.mock import AsyncMock, MagicMock

import pytest
import trio

from crier.documents.lan_document import LanConnection
from crier.documents.move_tests import Tally, Verdict
from crier.net.lan_client import reserve_silent_ports
from crier.net.packets import ip_to_bytes
from lab.host import netns
from speaker.controlplane.node_tests import syns
from speaker.features.handovers.target_tests import judge_target
from speaker.ipc import messages
from speaker.ipc.dataplane_state import DataPlaneState
from tests.speaker.controlplane.pages.builders import planned
from tests.speaker.lan import lan
from tests.tools.waiting import PATIENCE, wait_until

pytestmark = pytest.mark.netns
VIPS = ("10.77.0.200", "fd77::200")


@pytest.fixture
def hosts():
    with lan(["tester", "node"]) as (tester, node):
        for vip in VIPS:
            node.ip("address", "add", vip, "dev", "lo")
        for address in (tester.ipv4, tester.ipv6):
            node.ip("neighbour", "replace", address, "dev", "eth0", "lladdr", tester.mac())
        yield tester, node


def run_sender(tester, node, use):
    """Return the result of `use`, which gets the function that sends the tester's SYNs."""
    own_mac, mac = (bytes.fromhex(host.mac().replace(":", "")) for host in (tester, node))
    dataplane = DataPlaneState(
        messages.Hello(messages.PROTOCOL, "tester", 0, True, 1),
        members=messages.Members(
            (messages.MemberStatus("node", node.ipv4, 7946, "alive", True),),
            joined=True,
            macs_by_address={"node": {ip_to_bytes("172.17.0.1"): bytes(6), ip_to_bytes(node.ipv4): mac}},
        ),
        addresses=messages.NodeAddresses(
            tuple(messages.InterfaceAddress(each, "eth0") for each in (tester.ipv4, tester.ipv6)),
            tuple(messages.InterfaceSubnet(each, "eth0") for each in ("10.77.0.0/24", "fd77::/64")),
            (messages.LanLink(2, "eth0", own_mac),),
        ),
    )
    return netns.inside(
        tester.namespace, lambda: trio.run(use, syns.SynRounds(dataplane, balance=False).send)
    )


def send(tester, node, port):
    """Return the results of five SYNs to a port of each VIP."""
    targets = {LanConnection("node", vip, port): 5 for vip in VIPS}
    return list(map(Tally.of, run_sender(tester, node, lambda send_syns: send_syns(targets, 0.05))))


def test_syns_reach_no_application_and_cause_no_arp_request(hosts):
    tester, node = hosts
    with netns.open_socket(node.namespace, socket.AF_INET6, socket.SOCK_STREAM) as server:
        server.bind(("::", 80))
        server.listen()
        server.setblocking(False)
        wait_until(lambda: send(tester, node, 80) == [Tally(5, 0)] * 2)
        with pytest.raises(BlockingIOError):
            server.accept()
    neighbors = tester.ip("neighbour", "show", "nud", "all")
    assert not [vip for vip in VIPS if vip in neighbors]
    wait_until(lambda: send(tester, node, 80) == [Tally(5, 5)] * 2)


def test_source_ports_are_even_and_odd():
    with reserve_silent_ports("127.0.0.1", 64) as ports:
        assert {port % 2 for port in ports} == {0, 1}


def test_source_ports_are_among_those_that_the_kernel_hands_out(hosts):
    tester, _ = hosts

    def reserve():
        Path("/proc/sys/net/ipv4/ip_local_port_range").write_text("10000 10999")
        Path("/proc/sys/net/ipv4/ip_local_reserved_ports").write_text("80,10000-10498,10499")
        with reserve_silent_ports(tester.ipv4, 128) as ports:
            return ports

    ports = netns.inside(tester.namespace, reserve)
    assert set(ports) <= set(range(10500, 11000))
    assert {port % 2 for port in ports} == {0, 1}


@pytest.mark.parametrize(("dropped", "results"), [("tcp dport 80", [Tally(5, 5)] * 2), ("", [])])
def test_silence_counts_only_if_the_tester_reaches_the_node_itself(hosts, dropped, results):
    tester, node = hosts
    node.run("nft", f"table inet f {{ chain c {{ type filter hook input priority 0; {dropped} drop; }}; }}")
    wait_until(lambda: send(tester, node, 80) == results)


def test_the_syns_before_a_move_cause_no_arp_request_and_leave_no_connection(hosts):
    tester, node = hosts
    ports = {messages.TcpPort(vip, 80): planned(("TCP", 80)) for vip in VIPS}

    async def judge(send_syns):
        context = MagicMock(send_test_syns=send_syns, connect_half_open=AsyncMock(return_value=[]))
        return await judge_target(context, ports, "node")

    with netns.open_socket(node.namespace, socket.AF_INET6, socket.SOCK_STREAM) as server:
        server.bind(("::", 80))
        server.listen()
        wait_until(lambda: run_sender(tester, node, judge) is Verdict.PASSED)
        wait_until(lambda: not node.run("ss", "-Htn"))
    neighbors = tester.ip("neighbour", "show", "nud", "all")
    assert not [vip for vip in VIPS if vip in neighbors]


def test_no_reply_is_lost_among_those_of_many_ports(hosts):
    targets = {LanConnection("node", vip, port): 3 for vip in VIPS for port in range(1000, 1128)}
    results = run_sender(*hosts, lambda send_syns: send_syns(targets, PATIENCE))
    assert [(each.sent, each.accepted, each.refused) for each in results] == [(3, 0, 3)] * len(targets)
