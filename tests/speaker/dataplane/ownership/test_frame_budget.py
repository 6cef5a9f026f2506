"""Tests how a speaker's probes and requests use its budget of frames, and what it does first with many VIPs.

A `Node` is one of the speakers a to d; strings have a letter for each node.  Only with `probe_time` does it
send ARP probes for a new address.  `add_vips` gives it many VIPs with the same candidates.
"""

from __future__ import annotations

import pytest

from speaker.dataplane.l2.budget import MIN_NEW_VIP_LIMIT, MIN_SHARE, RETRY_TICK, WINDOW, FrameKind
from speaker.dataplane.ownership.all_vips import BATCH_SIZE
from speaker.dataplane.ownership.effects import ResolveVip, SendProbe
from speaker.dataplane.ownership.record import Record
from tests.speaker.dataplane.ownership.one_speaker import STARTS, Node, settled_speaker, vip_entry
from tests.speaker.ownership_helpers import METALLB, VIP

ADDRESSES = [f"198.51.100.{number}" for number in range(BATCH_SIZE)]


def add_vips(node, candidates):
    changes = {address: (vip_entry(candidates, address=address),) for address in ADDRESSES}
    return node.ownership.apply_changes(changes, node.now)


def test_the_budget_follows_the_number_of_vips_that_the_speaker_has():
    node = Node("a")

    def count_allowed_requests():
        node.now += 2 * WINDOW
        return sum(node.ownership.budget.take_request(node.now) for _ in range(100))

    add_vips(node, "abcd")
    assert count_allowed_requests() == len(ADDRESSES) // 2
    node.ownership.handle_records([(address, Record(2, "b", "b")) for address in ADDRESSES], node.now, "b")
    assert count_allowed_requests() == MIN_SHARE


def test_a_burst_of_new_vips_gets_its_first_probes_at_once():
    assert add_vips(Node("a", probe_time=0.6), "abcd") == [SendProbe(each, None) for each in ADDRESSES]


def test_a_probe_that_had_to_wait_leaves_as_soon_as_there_is_room():
    node = Node("a", probe_time=30.0)
    node.ownership.budget.spend(FrameKind.ANNOUNCEMENT, node.now, MIN_NEW_VIP_LIMIT)
    assert node.set_candidates("abcd") == []
    assert node.wait(WINDOW + RETRY_TICK) == [SendProbe(VIP, None)]


@pytest.mark.parametrize(("spent", "asks"), [(0, True), (MIN_SHARE, False)])
def test_a_handover_to_metallb_sends_its_arp_request_only_if_there_is_room(spent, asks):
    node = settled_speaker("a", others=METALLB)
    node.ownership.budget.spend(FrameKind.REQUEST, node.now, spent)
    assert (ResolveVip(VIP, None) in node.set_candidates("bacd")) is asks


def test_a_failover_does_not_wait_for_the_vips_that_work():
    node = settled_speaker("b")
    add_vips(node, "bacd")
    assert STARTS in node.set_reachable("bcd")  # in the first batch
