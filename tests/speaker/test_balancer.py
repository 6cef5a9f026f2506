"""Tests how the data plane keeps the nodes in the rules for balancing up to date."""

from __future__ import annotations

import subprocess
import sys

import pytest

from speaker.balance.ruleset import node_id
from speaker.dataplane.away_nodes import Target
from speaker.dataplane.balancer import Neighbour, Places, change
from speaker.dataplane.l2.links import Link, Subnet
from speaker.dataplane.l2.subnets import Subnets
from speaker.dataplane.member_metadata import MemberMetadata

MACS = [bytes((2, 0, 0, 0, 0, number)) for number in range(4)]
LAN, VLAN = (
    Link(number, name, MACS[0], arp=True, ndp=True, carrier=True)
    for number, name in ((2, "eth0"), (3, "vlan7"))
)
SUBNETS = Subnets(
    {Subnet.of(bytes((10, 0, 0, 0)), 24): ("eth0",), Subnet.of(bytes((10, 7, 0, 0)), 24): ("vlan7",)}
)


def places(**neighbours):
    return Places.of("a", (LAN, VLAN), SUBNETS, neighbours, {"a", *neighbours})


def key(link, node):
    return link.index.to_bytes(4, sys.byteorder) + node_id(node)


def test_each_interface_reaches_a_node_at_the_address_in_its_subnet():
    both = Neighbour((MACS[1], MACS[2]), (bytes((10, 7, 0, 2)), bytes((10, 0, 0, 2))))
    one = Neighbour((MACS[3],), (bytes((10, 0, 0, 3)),))
    found = places(b=both, c=one)
    assert found.sets["macs"] == {
        key(LAN, "b"): MACS[2], key(VLAN, "b"): MACS[1], key(LAN, "c"): MACS[3],
    }  # fmt: skip
    assert found.sets["members"].keys() == {MACS[1], MACS[2], MACS[3]}


def test_without_ipv4_the_first_interface_counts():
    found = places(b=Neighbour((MACS[1], MACS[2]), (b"", bytes((0xFE, 0x80, *bytes(13), 1)))))
    assert found.sets["macs"] == {key(LAN, "b"): MACS[2], key(VLAN, "b"): MACS[2]}


def test_a_node_that_answers_only_on_another_network_gets_no_new_flows_from_this_one():
    """Its cable to the LAN is broken, so gossip has lost its speaker."""
    addresses = (bytes((10, 0, 0, 2)), bytes((10, 7, 0, 2)))
    metadata = MemberMetadata((MACS[1], MACS[2]), (), addresses)
    own = {key(LAN, "a"), key(VLAN, "a")}
    found = places(b=Neighbour.of(metadata, [Target(addresses[1], MACS[2])]))
    assert found.sets["reached"].keys() == own | {key(VLAN, "b")}
    assert found.sets["macs"].keys() == {key(LAN, "b"), key(VLAN, "b")}
    assert places(b=Neighbour.of(metadata, None)).sets["reached"].keys() == own | found.sets["macs"].keys()


def test_no_other_interface_is_taken_for_one_that_has_failed():
    metadata = MemberMetadata((MACS[2],), (7,), (bytes((0xFE, 0x80, *bytes(13), 1)),))
    assert places(b=Neighbour.of(metadata, None)).sets["reached"].keys() == {key(LAN, "a"), key(VLAN, "a")}


def test_only_changes_are_written():
    before = places(b=Neighbour((MACS[1],), (bytes((10, 0, 0, 2)),)))
    assert not change(before, before)
    assert change(before, places())


@pytest.mark.netns
def test_the_kernel_lists_what_was_written():
    """A speaker that starts continues with the sets of the one before it."""
    script = """
from speaker.balance import ruleset
from speaker.balance.nftables import Kernel, Transaction
from tests.speaker.test_balancer import MACS, Neighbour, change, places
from speaker.dataplane.balancer import Places
before = places(b=Neighbour((MACS[1],), (bytes((10, 0, 0, 2)),)))
transaction, kernel = Transaction(ruleset.TABLE), Kernel()
ruleset.create(transaction, "a")
kernel.commit(transaction)
kernel.commit(change(Places(), before))
after = Places({name: dict(kernel.iterate(ruleset.TABLE, name)) for name in before.sets})
assert after == before, after
kernel.commit(change(after, places()))
print("the same")
"""
    done = subprocess.run(
        ["unshare", "--net", sys.executable, "-c", script], capture_output=True, text=True, timeout=60
    )
    assert "the same" in done.stdout, done.stderr


@pytest.mark.netns
def test_deleted_rules_return_with_the_open_flows():
    script = """
import subprocess, trio
from speaker.balance.nftables import Kernel, Transaction
from speaker.balance.ruleset import OPEN_TIME, TABLE, flow_key, node_id
from speaker.balance.service_shares import Port, ServiceShares, Share
from speaker.dataplane import balancer as module
module.CHECK_INTERVAL = 0.01

async def main():
    balancer, shares, restored = module.Balancer("a", 300.0), ServiceShares("a"), trio.Event()
    assert not balancer.problem, balancer.problem
    assert not balancer.has_shares()
    balancer.restored = restored.set
    vip, wanted = bytes((10, 0, 0, 1)), {Port("10.0.0.1", "TCP", 80): Share((("b", 1),))}
    shares.write(wanted)
    assert balancer.has_shares()
    flow = flow_key(bytes(4), bytes((1, 1)), vip, bytes((0, 80)), bytes((6,)))
    transaction = Transaction(TABLE)
    transaction.add("alive", {node_id("c"): b""})
    transaction.add("flows4", {flow: node_id("c")}, OPEN_TIME)
    Kernel().commit(transaction)
    assert shares.find_flows({vip})["4"] == {flow: node_id("c")}
    async with trio.open_nursery() as nursery:
        nursery.start_soon(balancer.run)
        subprocess.run(["nft", "flush", "ruleset"], check=True)
        await restored.wait()
        nursery.cancel_scope.cancel()
    assert not balancer.has_shares()
    shares.write(wanted)
    assert dict(Kernel.iterate(TABLE, "flows4")) == {flow: node_id("c")}
    assert len(dict(Kernel.iterate(TABLE, "services4"))) == 1

trio.run(main)
print(subprocess.run(["nft", "list", "ruleset"], check=True, capture_output=True, text=True).stdout)
"""
    done = subprocess.run(
        ["unshare", "--net", sys.executable, "-c", script], capture_output=True, text=True, timeout=60
    )
    assert "chain known4" in done.stdout, done.stderr
