"""Tests which speaker runs the DHCP client of a pool, and what it reports to the controller.

The feature runs on node b, on a virtual clock.  Its packet socket is one end of a socket pair, and
`Node.reply` plays the DHCP server at the other end.  The pool `home` uses DHCP on eth0, and the controller
wants the lease `WANTED` from it.  A speaker's *LAN report* names the pools for which it has an interface.
Of the running speakers that name a pool, the one with the lowest node name is its client.
"""

import socket
from ipaddress import IPv4Address
from types import SimpleNamespace

import pytest
import trio
from msgspec.structs import replace
from scapy.layers.dhcp import BOOTP, DHCP
from scapy.layers.inet import IP, UDP
from scapy.layers.l2 import Ether

from crier.kube.model.dynamic_pools import DynamicState, Grant, LanReport, PoolReport, WantedLease, encode
from speaker.features.dhcp import transport
from speaker.features.dhcp.feature import Dhcp
from speaker.features.dhcp.lease import MAX_RENEWAL_INTERVAL, NO_REPLY
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import InterfaceSubnet, LanLink, Members, MemberStatus, NodeAddresses
from tests.speaker.controlplane.dataplane_states import hello_of

ETH0 = LanLink(2, "eth0", bytes.fromhex("020000000002"))
# The pool, DHCP client, Service, MAC address and host name.  Each change of a lease has a new revision.
WANTED = WantedLease("home", "default/web", "default/web", "02:00:00:00:00:01", "web", revision=1)
GRANT = Grant(IPv4Address("192.0.2.50"), IPv4Address("192.0.2.1"), 3600)
SUBNETS = (("192.0.2.0/24", "eth0"), ("2001:db8::/64", "eth0"), ("198.51.100.0/24", "eth1"))


class Node:
    def __init__(self, monkeypatch, *, has_gossip=True):
        self.server, self._socket = socket.socketpair(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        self.socket_error, self.reports = None, []
        monkeypatch.setattr(transport.bpf, "open_socket", self._open_socket)
        monkeypatch.setattr(transport, "_send_to_own_node", lambda *_: None)  # a copy for a local DHCP server
        self.dataplane = DataPlaneState(hello_of("b", membership=has_gossip))
        self.dataplane.store_report(NodeAddresses((), tuple(InterfaceSubnet(*each) for each in SUBNETS)))
        self.pool = SimpleNamespace(name="home", uses_dhcp=True)
        self.node_leases = SimpleNamespace(synced=True, objects={})
        pools = SimpleNamespace(objects={"home": self.pool})
        context = SimpleNamespace(
            dataplane=self.dataplane, cluster=SimpleNamespace(node_leases=self.node_leases, pools=pools)
        )
        self.dynamic_pools = SimpleNamespace(
            pools={"home": (self.pool, ETH0)},
            # The node has no interface for the pool of the second lease, so it must ignore that lease.
            state=DynamicState(leases=(WANTED, replace(WANTED, pool="elsewhere", revision=9))),
            add_listener=lambda listener: setattr(self, "notify", listener.set),
            report_leases=self.reports.append,
        )
        self.feature = Dhcp(context, self.dynamic_pools)
        assert self.reports.pop() == (), "a new instance offers itself as the client"

    def _open_socket(self, *_):
        if self.socket_error:
            raise self.socket_error
        return self._socket.dup()

    def set_running_speakers(self, names):
        members = (MemberStatus(name, "192.0.2.9", 7946, "alive", reachable=True) for name in names)
        self.dataplane.store_report(Members(tuple(members), joined=True))

    def add_lan_report(self, node, pool):
        report = encode(LanReport({pool: PoolReport("eth0")}))
        self.node_leases.objects[node] = SimpleNamespace(node=node, lan_report=report)

    async def receive(self, seconds=1):
        """Wait, and return the last DHCP message that the client has sent meanwhile, or None."""
        await trio.sleep(seconds)
        frame = None
        while True:
            try:
                frame = self.server.recv(2000)
            except BlockingIOError:
                return frame and Ether(frame)[BOOTP]

    def reply(self, request, kind, address=GRANT.address):
        options = [
            ("message-type", kind),
            ("server_id", str(GRANT.server)),
            ("lease_time", GRANT.seconds),
            "end",
        ]
        bootp = BOOTP(op=2, xid=request.xid, yiaddr=str(address), chaddr=request.chaddr)
        headers = (
            Ether(src=ETH0.mac, dst=ETH0.mac) / IP(src="192.0.2.1", dst="192.0.2.2") / UDP(sport=67, dport=68)
        )
        self.server.send(bytes(headers / bootp / DHCP(options=options)))

    @property
    def results(self):
        """The last report: each lease's grant and problem.  It omits a lease during its first attempt."""
        return [(result.grant, result.problem) for result in self.reports[-1]]

    def close(self):
        self.server.close()
        self._socket.close()


@pytest.fixture
async def start(monkeypatch, nursery):
    """A function that starts the feature.  Only speaker b runs, unless `prepare` changes the node."""
    nodes = []

    async def start_node(prepare=lambda _: None, **options):
        nodes.append(node := Node(monkeypatch, **options))
        node.set_running_speakers("b")  # each letter is a node
        prepare(node)
        node.notify()  # the pools may be known before the feature has started
        await node.feature.start(nursery)
        return node

    yield start_node
    for node in nodes:
        node.close()


async def test_each_new_result_is_reported_once(autojump_clock, start):
    node = await start()
    node.reply(await node.receive(), "offer", "198.51.100.50")  # in the subnet of another interface
    assert await node.receive() is None
    node.reply(await node.receive(3), "offer")  # the DISCOVER is repeated after 4 s
    node.reply(await node.receive(), "ack")
    while not (renewal := await node.receive(3)):  # it comes within `MAX_RENEWAL_INTERVAL`
        assert node.results == [(GRANT, "")]
    node.reply(renewal, "ack")
    await node.receive()
    assert len(node.reports) == 1
    await node.receive(2 * MAX_RENEWAL_INTERVAL)  # the next renewal gets no reply
    assert node.results == [(GRANT, NO_REPLY)]


@pytest.mark.parametrize(
    ("other", "its_pool", "running", "has_gossip", "is_client"),
    [
        pytest.param("a", "home", "ab", True, False, id="a speaker with a lower name"),
        pytest.param("a", "home", "b", False, False, id="without gossip, it counts as running"),
        pytest.param("a", "home", "b", True, True, id="it is down"),
        pytest.param("a", "office", "ab", True, True, id="it has no interface for the pool"),
        pytest.param("c", "home", "bc", True, True, id="a speaker with a higher name"),
    ],
)
async def test_the_running_speaker_with_the_lowest_name_on_the_lan_is_the_client(
    autojump_clock, start, other, its_pool, running, has_gossip, is_client
):
    def prepare(node):
        node.add_lan_report(other, its_pool)
        node.set_running_speakers(running)

    node = await start(prepare, has_gossip=has_gossip)
    assert bool(await node.receive()) is is_client


@pytest.mark.parametrize(
    "prepare",
    [
        pytest.param(
            lambda node: node.dataplane.store_report(Members((), joined=False)), id="members unknown"
        ),
        pytest.param(lambda node: setattr(node.node_leases, "synced", False), id="LAN reports unknown"),
        pytest.param(lambda node: setattr(node.pool, "uses_dhcp", False), id="a pool of IPv6 suffixes"),
    ],
)
async def test_no_client_starts_without_a_dhcp_pool_or_known_peers(autojump_clock, start, prepare):
    node = await start(prepare)
    assert await node.receive() is None


@pytest.mark.parametrize("hook", ["handle_members", "handle_interfaces", "handle_node_leases"])
async def test_the_client_stops_and_withdraws_its_results_when_a_speaker_with_a_lower_name_appears(
    autojump_clock, start, hook
):
    node = await start()
    await node.receive(60)
    assert node.results == [(None, NO_REPLY)]
    node.add_lan_report("a", "home")
    node.set_running_speakers("ab")
    getattr(node.feature, hook)()  # each of these notifications makes it choose the client again
    await trio.testing.wait_all_tasks_blocked()
    assert node.results == []
    assert await node.receive(600) is None


async def test_the_lease_of_a_deleted_pool_is_released_at_once(autojump_clock, start):
    node = await start()
    node.reply(await node.receive(), "offer")
    node.reply(await node.receive(), "ack")
    await node.receive()
    node.pool.uses_dhcp, node.dynamic_pools.pools = False, {}  # as if the pool were deleted
    node.dynamic_pools.state = DynamicState(leases=(replace(WANTED, revision=2, is_released=True),))
    node.notify()
    assert (await node.receive()).ciaddr == str(GRANT.address)  # a RELEASE
    assert node.results == []


async def test_a_socket_that_cannot_be_opened_is_reported_and_tried_again(autojump_clock, start):
    node = await start(lambda node: setattr(node, "socket_error", OSError("the interface is down")))
    await node.receive()
    assert node.results == [(None, "DHCP on eth0 fails: the interface is down")]
    node.socket_error = None
    assert await node.receive(3)
    assert node.results == []
