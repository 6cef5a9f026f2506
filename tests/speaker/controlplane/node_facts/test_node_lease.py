"""Tests which facts a speaker publishes about its node, and which claims of other speakers count.

A speaker *claims* in its Lease that its node has an address, which then must not be a VIP.  The claim counts
only if the Node says so, too, or if another speaker *confirms* it, because that node replies to ARP.
`find_confirmed(me, leases, VIP statuses)` returns what this speaker confirms, and
`find_confirmed_addresses(nodes, leases)` the claims that count.  `find_former(lease, present addresses, now)`
returns when the node has lost each address.
"""

from __future__ import annotations

from ipaddress import ip_address

import msgspec
import pytest

from crier.kube.model.node import Node
from crier.kube.model.node_facts import NodeFacts, facts_document
from crier.policy.node_addresses import NodeAddress, find_confirmed_addresses
from speaker.controlplane.node_facts.writer import FORMER_ADDRESS_LIFETIME, find_confirmed, find_former
from speaker.ipc.messages import VipStatus
from tests.speaker.controlplane.dataplane_states import vip_status

VIP, OTHER = ip_address("192.0.2.200"), ip_address("192.0.2.201")
NOW = 1_800_000_000.0
CLAIM = NodeFacts(node="thief", node_addresses=f"{VIP}=eth0")


def status(owner: str, *answered_by: str, anomaly: str = "answered_twice") -> VipStatus:
    """Return the VIP's status: its owner, who replied to this speaker's ARP request, and what was wrong."""
    found = vip_status(str(VIP), owner)
    return msgspec.structs.replace(found, answered_by=answered_by, anomaly=anomaly)


def test_a_lost_address_stays_in_the_lease_for_ten_minutes() -> None:
    before = NodeFacts(node="a", node_addresses=f"{VIP}=eth0,{OTHER}=eth1")
    assert find_former(None, (), NOW) == {}
    assert find_former(before, (VIP, OTHER), NOW) == {}
    lost = find_former(before, (OTHER,), NOW)
    assert lost == {VIP: NOW}
    later = NodeFacts(node="a", node_addresses=f"{OTHER}=eth1", former=lost)
    assert find_former(later, (OTHER,), NOW + FORMER_ADDRESS_LIFETIME - 1) == lost
    assert find_former(later, (OTHER, VIP), NOW + 1) == {}, "keepalived has brought it back"
    assert find_former(later, (OTHER,), NOW + FORMER_ADDRESS_LIFETIME) == {}


def test_the_facts_are_read_back_from_the_lease() -> None:
    facts = {
        "crier.dev/node-addresses": f"{VIP}=eth0",
        "crier.dev/node-subnets": "",
        "crier.dev/minority": None,
    }
    # The last two arguments: the former and the confirmed addresses.
    body = facts_document("a", "uid", facts, {OTHER: NOW}, [VIP])
    body["metadata"]["namespace"] = "metallb-system"
    decoded = NodeFacts.decode(msgspec.json.encode(body))
    assert (decoded.node, decoded.former, decoded.confirmed) == ("a", {OTHER: NOW}, frozenset({VIP}))
    assert {name: decoded.facts[name] for name in facts} == facts


@pytest.mark.parametrize(
    "text",
    ["", "x", "192.0.2.1", "192.0.2.1=never", "=2026-01-01T00:00:00Z", "192.0.2.1=9999999-01-01", ",,="],
)
def test_invalid_entries_of_a_lease_are_ignored(text: str) -> None:
    notes = dict.fromkeys(("crier.dev/former-node-addresses", "crier.dev/node-addresses"), text)
    meta = {"name": "speaker-a", "namespace": "x", "annotations": notes}
    assert NodeFacts.decode(msgspec.json.encode({"metadata": meta})).former == {}


def test_the_claim_of_one_speaker_alone_does_not_count() -> None:
    """A stolen token can claim any address, and confirm its own claim."""
    selfish = NodeFacts(node="thief", node_addresses=f"{VIP}=eth0", confirmed=frozenset({VIP}))
    assert find_confirmed_addresses([Node(name="thief")], [selfish, NodeFacts(node="b")]) == {}
    witness = NodeFacts(node="b", confirmed=frozenset({VIP}))
    assert find_confirmed_addresses([], [CLAIM, witness]) == {VIP: NodeAddress("thief", "eth0")}
    assert find_confirmed_addresses([], [witness]) == {}, "nobody claims it any more"
    assert find_confirmed_addresses([Node(name="thief", internal_ips=(str(VIP),))], [CLAIM]) == {
        VIP: NodeAddress("thief", "eth0")
    }


@pytest.mark.parametrize(
    ("vips", "is_confirmed"),
    [
        ([status("a", "a", "thief")], True),
        ([status("a", "thief", anomaly="answered_by_wrong_host")], True),
        ([status("a", "a", anomaly="")], False),
        ([status("a", "a", "other")], False),
        ([status("thief", "a", "thief")], False),  # it owns the VIP, and replies as it should
        ([], False),
    ],
)
def test_a_claim_is_confirmed_if_the_node_replies_on_the_lan(vips, is_confirmed):
    found = find_confirmed("b", [CLAIM, NodeFacts(node="b")], vips)
    assert found == (frozenset({VIP}) if is_confirmed else frozenset())
    # No speaker checks a confirmed address again, so it stays confirmed until the claim is gone.
    assert find_confirmed("b", [CLAIM, NodeFacts(node="b", confirmed=found)], []) == found
    assert find_confirmed("b", [NodeFacts(node="b", confirmed=found)], []) == frozenset()
