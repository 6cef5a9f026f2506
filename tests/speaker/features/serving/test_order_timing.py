"""Tests when one speaker sends an order, and when the owner obeys one."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from speaker.controlplane.l2.plan import L2Plan
from speaker.features.serving.orders import OWNER_TIME, REQUEST_TIME, Orders
from speaker.ipc.verdicts import NodeVerdict, VerdictKind
from tests.speaker.controlplane.builders import node
from tests.speaker.features.serving.one_speaker import VIP, OneSpeaker

ORDER = NodeVerdict(VIP, "a", VerdictKind.ORDER, "d", REQUEST_TIME, "d", is_for_cordon=False)


def see_exclusion(at):
    """Return node d and its orders, after it has seen that the owner may no longer have the VIP."""
    speaker = OneSpeaker("d")
    orders = Orders(speaker.dataplane)
    orders.handle_plan(speaker.plan, speaker.nodes, at - 1)
    speaker.replan(a=node("a", excluded=True))
    orders.handle_plan(speaker.plan, speaker.nodes, at)
    return speaker, orders


def test_the_owner_gets_time_to_act_and_then_a_few_orders():
    _, orders = see_exclusion(at=100)
    sent_at = [now for now in range(100, 120) if list(orders.list_requests(now, now)) == [ORDER]]
    assert sent_at == [100 + OWNER_TIME + each for each in range(REQUEST_TIME)]


def test_an_owner_that_has_given_the_vip_up_gets_no_order():
    speaker, orders = see_exclusion(at=100)
    speaker.set_vip(owner="c")
    assert not list(orders.list_requests(103, 103))


def test_a_new_service_elsewhere_does_not_repeat_old_orders():
    speaker, orders = see_exclusion(at=100)
    list(orders.list_requests(110, 110))
    orders.handle_plan(speaker.plan, speaker.nodes, 110)
    assert not list(orders.list_requests(113, 113))
    orders.handle_plan(L2Plan(), speaker.nodes, 120)
    orders.handle_plan(speaker.plan, speaker.nodes, 120)
    assert list(orders.list_requests(123, 123)) == [ORDER]


@pytest.mark.parametrize(
    ("verdict", "now", "obeys"),
    [
        (ORDER, 1, True),
        (ORDER, REQUEST_TIME, False),  # the API check is too old
        (replace(ORDER, node="c"), 1, False),
        (replace(ORDER, kind=VerdictKind.RECOVERED), 1, False),
    ],
)
def test_an_owner_without_the_api_obeys_only_its_own_orders(verdict, now, obeys):
    speaker = OneSpeaker("a")
    speaker.set_vip(verdict)
    orders = Orders(speaker.dataplane)
    orders.note_api_check(0, reaches_api=False)
    assert bool(orders.list_consents(now)) == obeys
