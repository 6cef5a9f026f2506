"""Tests in a real kernel that replies leave by the gateway of the network on which the request came.

The node has its default route on lan0 (10.70.0.0/24), and VIPs on lan1 and lan2, behind a stateful router.
The client `far` is behind that router, `near` on lan0, and `branch` behind another host of lan1.  The
backends are a `pod`, the node itself (`host`) and a pod of another node (`peer`).  `check(client, backends)`
asserts that TCP and UDP work, by default to `pod` and `host` on both LANs.  `list_paths(lans)` returns the
IPv4 and IPv6 gateways of lan1 and lan2, with the numbers 1 and 2.  `try_flows` returns for each flow whether
it works, and `describe` all rules, routes and sysctls.  `resolve_neighbor` starts ARP or NDP if necessary,
and returns whether the MAC address is known.
"""

import socket
from contextlib import closing
from ipaddress import ip_address, ip_interface

import pytest
import trio

from crier.net.policy_routing import resolve_neighbor
from lab.host import netns
from speaker.features.symmetric_routing import gateway_probes
from speaker.features.symmetric_routing.kernel import KernelRouting
from speaker.features.symmetric_routing.marks import Marks
from speaker.features.symmetric_routing.rules import RoutingSettings
from tests.speaker.features.symmetric_routing.network import open_network
from tests.tools.waiting import PATIENCE, wait_until

pytestmark = pytest.mark.netns
# The fwmark bits (gateway N gets 0xN0 to 0xNc), gateway 1's routing table, and the first of 3 priorities.
LAYOUT = RoutingSettings(Marks(0x7C), 7946, 200)


@pytest.fixture
def network():
    with open_network() as network:
        yield network


@pytest.fixture
def write(network, tmp_path):
    """Install the rules for these paths, and remove all others.  Each call is a new speaker."""

    def write(paths, layout=LAYOUT, name="crier"):
        with closing(KernelRouting(name, tmp_path / name, layout)) as kernel:
            # A gateway's fwmark and table follow from its number.  10.70.1.11 is the node's, not a VIP.
            numbers = {each.uplink.key: each.number for each in paths}
            netns.inside(network.node, lambda: kernel.write(paths, [ip_address("10.70.1.11")], numbers))

    return write


def test_replies_leave_by_the_network_of_the_request(network, write):
    assert not any(network.try_flows("far", patience=0.5).values())  # the router drops asymmetric replies
    write(network.list_paths())
    network.check("near", ("pod", "host", "peer"))
    netns.set_sysctls(network.node, {"ipv4/conf/all/rp_filter": 1})
    network.check("far", ("pod", "host", "peer"))
    network.check("near")
    network.check("branch", lans=(1,))


def test_an_interface_needs_no_address(network, write):
    netns.ip(network.node, "addr flush dev lan2 scope global")
    netns.set_sysctls(network.node, {"ipv4/conf/all/rp_filter": 1})
    write(paths := network.list_paths([2]))
    for gateway, _, index in (path.uplink for path in paths):
        wait_until(lambda: netns.inside(network.node, lambda: resolve_neighbor(index, gateway.ip)))  # noqa: B023
    network.check("far", lans=(2,))


def test_what_others_delete_returns_and_nothing_remains_at_the_end(network, write, tmp_path):
    netns.set_sysctls(network.node, {"ipv4/conf/lan2/src_valid_mark": 1})  # Crier sets it too; must stay on
    network.try_flows("branch", lans=(1,))  # the kernel has finished with its own routes
    before, paths = network.describe(), network.list_paths()
    write(paths)
    written = network.describe()
    netns.ip(network.node, "rule delete pref 202", "rule delete pref 200", "route flush table 7946")
    netns.nft(network.node, "delete table inet crier")
    write(paths)
    assert network.describe() == written
    netns.nft(network.node, "flush ruleset\n" + network.run("nft", "list", "ruleset"))  # save and restore
    network.check("far")
    write(paths, RoutingSettings(Marks(0x1F00), 5000, 300))
    network.check("far")
    write([])
    assert network.describe() == before
    assert list(tmp_path.iterdir()) == []


def test_other_programs_keep_their_bits_and_their_routes_to_pods(network, write):
    netns.nft(  # A CNI plugin sets bits outside of `LAYOUT`, and drops the packets on which they change.
        network.node,
        """table inet plugin {
            chain early { type filter hook prerouting priority -150
                meta mark set 0x4083; ct state new ct mark set 0x80; }
            chain late { type filter hook postrouting priority 0
                ct status dnat meta mark != 0x4083 drop; ct status dnat ct mark & 0x83 != 0x80 drop; }
        }""",
    )
    pods = "10.70.8.0/24 dev to-pod"  # their route moves to a table whose rule comes after Crier's
    netns.ip(
        network.node, f"route delete {pods}", f"route add {pods} table 52", "rule add pref 5270 lookup 52"
    )
    write(network.list_paths())
    network.check("far", ("pod",))


@pytest.mark.parametrize(
    "priority", [-300, -150, -140, 10], ids=["raw", "NixOS with iptables", "NixOS with nftables", "firewalld"]
)
@pytest.mark.variants
def test_the_flows_pass_the_reverse_path_filter_of_a_firewall(network, write, priority):
    netns.nft(
        network.node,
        f"""table inet firewall {{ chain rpfilter {{ type filter hook prerouting priority {priority}
            icmpv6 type nd-neighbor-solicit accept
            fib saddr . mark . iif oif missing drop; }}; }}""",
    )
    write(network.list_paths())
    network.check("far", ("pod", "host", "peer"))


@pytest.mark.parametrize("conntrack_mark", [0x1BD10, 0x14, 0x18, 0xFFFF_FFFF], ids=hex)
@pytest.mark.variants
def test_a_foreign_flow_keeps_its_packet_mark_whatever_its_conntrack_mark_is(network, write, conntrack_mark):
    """A NetBird routing peer masquerades by an exact packet mark.  The conntrack marks resemble Crier's."""
    netns.nft(
        network.node,
        f"""table ip vpn {{
            chain mark-flows {{ type filter hook prerouting priority -150
                iifname to-pod meta mark set 0x1bd41 ct mark set {conntrack_mark}; }}
            chain translate {{ type nat hook postrouting priority 99; meta mark 0x1bd41 masquerade; }}
        }}""",
    )
    write(network.list_paths())
    with (
        netns.open_socket(network.hosts["near"], socket.AF_INET, socket.SOCK_DGRAM) as server,
        netns.open_socket(network.hosts["pod"], socket.AF_INET, socket.SOCK_DGRAM) as remote_user,
    ):
        server.bind(("10.70.0.100", 53))
        server.settimeout(PATIENCE)
        remote_user.sendto(b"query", server.getsockname())
        assert server.recvfrom(99)[1][0] == "10.70.0.11"  # masqueraded: the node's address on lan0


@pytest.mark.parametrize("rule", ["notrack", "ct mark set 0"])
def test_no_mark_outlasts_the_routing_even_without_a_marked_flow(network, write, rule):
    """A request is marked on arrival.  Here another program leaves its flow untracked, or without a mark."""
    priority = -300 if rule == "notrack" else -130
    marked = "meta l4proto { tcp, udp } meta mark != 0"
    netns.nft(
        network.node,
        f"""table inet other {{
            chain early {{ type filter hook prerouting priority {priority}; {rule}; }}
            chain counted {{ type filter hook prerouting priority 0; {marked} counter; }}
            chain late {{ type filter hook postrouting priority 0; {marked} counter; }}
        }}""",
    )
    write(network.list_paths())
    network.try_flows("far", ("pod",), patience=0.2)

    def count(chain):
        return int(network.run("nft", "list", "chain", "inet", "other", chain).split("packets")[1].split()[0])

    wait_until(lambda: count("counted"))
    assert count("late") == 0


def test_the_rule_of_a_vpn_shows_which_marks_are_taken(network, tmp_path):
    netns.ip(network.node, "rule add pref 110 not fwmark 0x1bd00 lookup 7120")
    with closing(KernelRouting("crier", tmp_path / "state", LAYOUT)) as kernel:
        (path, _) = network.list_paths([1])  # Crier's own rules, as gateway 3, must not count
        netns.inside(network.node, lambda: kernel.write([path._replace(number=3)], [], {path.uplink.key: 3}))
        taken = netns.inside(network.node, kernel.read_foreign_marks)
    # NetBird also sets 0x1bd10 and 0x1bd20, which look like the marks of the gateways 1 and 2.
    assert taken == dict.fromkeys((1, 2), "NetBird uses fwmark 0x1bd00/0xffffffff")


def test_the_rules_take_nothing_that_another_program_uses(network, write):
    paths = network.list_paths()
    for foreign, flag in (
        ("route {} 192.0.2.0/24 dev lan0 table 7947", "table"),  # each uses a part of `LAYOUT`
        ("rule {} pref 201 lookup 5", "priority"),
        ("rule {} pref 9 fwmark 0x10 lookup 5", "mask"),
        ("rule {} pref 32500 fwmark 0x40/0x60 lookup 180", "mask"),
    ):
        netns.ip(network.node, foreign.format("add"))
        with pytest.raises(OSError, match=f"--return-path-{flag}"):
            write(paths)
        assert "proto 199" not in "".join(network.describe())  # Crier's routes and rules
        netns.ip(network.node, foreign.format("delete"))
    write(paths)
    with pytest.raises(OSError, match="another program"):
        write(paths, name="second")  # another installation of Crier, with the same `LAYOUT`
    write([], name="second")
    network.check("far")


def test_a_static_neighbor_entry_stays(network):
    netns.ip(network.node, "neigh add 10.70.1.5 lladdr 02:00:00:00:00:05 dev lan1")
    index = network.list_paths([1])[0].uplink.ifindex
    assert netns.inside(network.node, lambda: resolve_neighbor(index, ip_address("10.70.1.5")))
    assert not netns.inside(network.node, lambda: resolve_neighbor(index, ip_address("10.70.1.6")))
    assert "PERMANENT" in network.run("ip", "neigh", "show", "10.70.1.5")


def test_a_silent_gateway_returns_only_with_a_reply(network, monkeypatch):
    """The gateway's own ARP request for a VIP makes its failed entry stale."""

    def resolve_on_node(*neighbor, **options):
        return netns.inside(network.node, lambda: resolve_neighbor(*neighbor, **options))

    monkeypatch.setattr(gateway_probes, "resolve_neighbor", resolve_on_node)
    probes, results = gateway_probes.GatewayProbes(), []
    uplink = network.list_paths([1])[0].uplink._replace(gateway=ip_interface("10.70.1.5/24"))
    for state in ("stale", "failed", "stale", "reachable", "stale"):
        netns.ip(network.node, f"neigh replace 10.70.1.5 lladdr 02:00:00:00:00:05 dev lan1 nud {state}")
        results.append(uplink in trio.run(probes.find_replying, {uplink}))
    assert results == [True, False, False, True, True]
