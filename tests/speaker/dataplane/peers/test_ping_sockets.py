"""Tests when `KernelPings` sends a SYN, and when it closes its sockets, without root and without a network.

`Host` plays the other node, the sockets and the clock.  `test_kernel_pings.py` has real kernels.
"""

import errno
import socket
from types import SimpleNamespace

import pytest

from crier.net.packets import ip_to_bytes
from memberlist.driver.host_pings import Received
from speaker.dataplane.peers import kernel_pings
from speaker.dataplane.peers.kernel_pings import KernelPings
from speaker.dataplane.peers.pinger import FIRST_PINGS, ROUTED, PingReply, Target

PORT = 7946
B = Target(ip_to_bytes("192.0.2.2"), b"")


class Socket:
    """A TCP socket.  As in Linux, the first `connect` sends the SYN, and later ones return its result."""

    def __init__(self, host):
        self.host, self.options, self.is_open, self.result = host, {}, True, None
        host.sockets.append(self)

    def setsockopt(self, level, option, value):
        self.options[level, option] = value

    def close(self):
        self.is_open = False

    def connect_ex(self, to):
        if self.result is not None:
            return self.result
        self.result = self.host.syn_result
        self.host.syns.append(dict(self.options))
        return errno.EINPROGRESS


class EchoSocket:
    """Replaces `PingSocket`."""

    def __init__(self, host):
        self.host, self.socket, self.readable, self.unread = host, Socket(host), self, 0

    def ping(self):
        self.host.echoes.append(dict(self.socket.options))
        self.unread += self.host.admits_icmp

    def poll(self, _timeout):
        return self.unread

    def read(self):
        self.unread -= 1
        return Received.ECHO_REPLY


class Host:
    """`echoes` and `syns` have the socket options of each packet that the host has got."""

    def __init__(self):
        self.admits_icmp, self.syn_result = True, errno.ECONNREFUSED
        self.now, self.sockets, self.echoes, self.syns = 0.0, [], [], []
        self.pings = KernelPings()

    def ping(self, target=B, interface="eth0", *, after=0.01, tests_port=False):
        self.now += after
        self.pings.send(target, interface, PORT, tests_port=tests_port)
        return [reply for _, _, reply in self.pings.take_replies()]

    def count_open_sockets(self):
        return sum(each.is_open for each in self.sockets)


@pytest.fixture
def host(monkeypatch):
    host = Host()
    monkeypatch.setattr(kernel_pings, "PingSocket", lambda *_: EchoSocket(host))
    monkeypatch.setattr(kernel_pings, "tcp_socket", lambda _: Socket(host))
    monkeypatch.setattr(kernel_pings, "time", SimpleNamespace(monotonic=lambda: host.now))
    return host


def test_a_node_that_replies_to_icmp_gets_no_syn(host):
    assert [host.ping() for _ in range(3)] == [[PingReply.ECHO]] * 3
    assert (host.syns, host.count_open_sockets()) == ([], 1)


def test_a_node_that_drops_icmp_gets_syns_from_the_second_ping_on(host):
    host.admits_icmp = False
    assert [host.ping() for _ in range(3)] == [[], [PingReply.PORT_CLOSED], [PingReply.PORT_CLOSED]]
    host.syn_result = errno.EALREADY
    assert host.ping() == [], "an old reply does not count again"


@pytest.mark.parametrize(
    ("result", "reply"),
    [(0, PingReply.PORT_OPEN), (errno.ECONNREFUSED, PingReply.PORT_CLOSED), (errno.EALREADY, PingReply.ECHO)],
)
def test_a_port_test_returns_the_most_telling_reply(host, result, reply):
    host.syn_result = result
    assert host.ping(tests_port=True) == [reply]


def test_fast_pings_to_a_dead_node_cost_few_syns_and_few_sockets(host):
    host.admits_icmp, host.syn_result = False, errno.EALREADY
    for _ in range(21):
        assert host.ping(after=0.002) == []
    assert (len(host.echoes), len(host.syns)) == (21, 10)
    assert host.count_open_sockets() == 1 + FIRST_PINGS


def test_only_the_sockets_of_nodes_that_still_get_pings_stay_open(host):
    host.syn_result = errno.EALREADY
    host.admits_icmp = False
    host.ping(tests_port=True)
    host.pings.keep_only({B.address})
    assert host.count_open_sockets() == 2
    host.pings.keep_only(set())
    assert host.count_open_sockets() == 0


@pytest.mark.parametrize(
    ("address", "interface", "stays_on_link", "device"),
    [
        ("192.0.2.2", "eth0", True, None),
        ("2001:db8::2", ROUTED, False, None),
        ("fe80::2", "eth1", True, b"eth1"),
    ],
)
def test_a_ping_on_a_lan_takes_no_detour_through_a_router(host, address, interface, stays_on_link, device):
    host.ping(Target(ip_to_bytes(address), b""), interface, tests_port=True)
    (echo,), (syn,) = host.echoes, host.syns
    for options in (echo, syn):
        assert options[socket.SOL_SOCKET, socket.SO_DONTROUTE] == stays_on_link
        assert options.get((socket.SOL_SOCKET, socket.SO_BINDTODEVICE)) == device
