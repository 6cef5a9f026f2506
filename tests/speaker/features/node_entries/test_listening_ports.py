"""Tests which ports of a node count as in use.

A Service on the node's own address must not take them.  `ListeningPorts` starts at a time, with the ports
that the previous speaker has `reported`.  `update(ports, now)` gets the result of a scan.
"""

import socket
from contextlib import ExitStack
from ipaddress import ip_address

import pytest

from crier.kube.model.service import ServicePort
from lab.host import netns, run_directory
from speaker.features.node_entries.listening_ports import (
    VITAL_HOLD_TIME,
    ListeningPorts,
    read_listening_ports,
)

OWN, OWN6, OTHER = "192.0.2.2", "2001:db8::2", "198.51.100.2"
SSH, WEB, DNS = ((ip_address(OWN), ServicePort(*each)) for each in (("TCP", 22), ("TCP", 80), ("UDP", 53)))


def scan_with_sockets():
    with ExitStack() as stack:

        def bind(kind, address, port, *, ipv6_only=False):
            sock = stack.enter_context(
                socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, kind)
            )
            if ipv6_only:
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            sock.bind((address, port))
            return sock

        # Only the first five reach the node's own addresses.  They get the ports 1 to 5, and 101 to 105.
        addresses = ("0.0.0.0", "::", OWN, OWN6, f"::ffff:{OWN}", "127.0.0.53", "::1", OTHER)
        for port, address in enumerate(addresses, 1):
            bind(socket.SOCK_STREAM, address, port).listen()
            bind(socket.SOCK_DGRAM, address, 100 + port)
        bind(socket.SOCK_STREAM, "::", 20, ipv6_only=True).listen()
        bind(socket.SOCK_STREAM, OWN, 50).connect((OWN, 1))  # clients do not count
        bind(socket.SOCK_DGRAM, OWN, 150).connect((OWN, 101))
        return read_listening_ports([ip_address(OWN), ip_address(OWN6)])


@pytest.mark.netns
def test_only_servers_at_the_own_addresses_count():
    with run_directory.create() as run:
        node = run.netns("node")
        netns.add(node)
        netns.ip(node, "link set lo up", *(f"address add {each} dev lo" for each in (OWN, OTHER)))
        netns.ip(node, f"address add {OWN6} dev lo nodad")
        found = netns.inside(node, scan_with_sockets)
    assert found == {
        (ip_address(address), ServicePort("TCP" if port < 100 else "UDP", port))
        for address, ports in {OWN: (1, 2, 3, 5, 101, 102, 103, 105), OWN6: (2, 4, 20, 102, 104)}.items()
        for port in ports
    }


def test_a_closed_port_is_free_after_two_scans_unless_it_is_vital():
    ports = ListeningPorts(0)
    assert ports.update({SSH, WEB, DNS}, 0) == ports.update((), 10) == {SSH, WEB, DNS}
    assert ports.update({DNS}, 20) == {SSH, DNS}  # the DNS server has restarted
    assert ports.update((), VITAL_HOLD_TIME) == set()


def test_a_program_keeps_its_port_if_it_starts_after_the_speaker():
    ports = ListeningPorts(1000, reported={SSH})
    assert ports.update((), 1000) == {SSH}
    assert ports.update((), 1000 + VITAL_HOLD_TIME) == set()


def test_a_short_lived_socket_does_not_count_unless_it_is_vital():
    ports = ListeningPorts(0)
    ports.update((), 0)
    assert ports.update({SSH, WEB, DNS}, 10) == {SSH}
    assert ports.update({SSH, DNS}, 20) == {SSH, DNS}
