"""Tests the MULTI_EXIT_DISC of a session's routes.

`Router` plays the peer of `router.session`, without sockets.  `establish` brings the session up, and
`perform` carries out its effects and collects what it sends in `received_messages`.
"""

from __future__ import annotations

import pytest

from bgp_lite.errors import UsageError
from bgp_lite.prefix import parse_prefix
from bgp_lite.wire.attributes import Path
from bgp_lite.wire.messages import RawAttribute, Update
from tests.bgp_lite.simulated_router import Router

ROUTES = {parse_prefix(text): Path() for text in ("192.0.2.1/32", "192.0.2.2/32", "2001:db8::1/128")}


def take_meds(router: Router) -> dict[object, list[RawAttribute]]:
    """Return the MED attributes (type 4) for each prefix that was announced since the last call."""
    updates = [each for each in router.received_messages if isinstance(each, Update)]
    router.received_messages.clear()
    return {
        prefix: [each for each in update.attributes if each.type == 4]
        for update in updates
        for prefix in update.announced
    }


def test_a_new_med_sends_all_routes_again() -> None:
    router = Router()
    router.session.rib.replace(ROUTES)
    # Without a connection there is nothing to send yet.  `RawAttribute` takes flags, type and value.
    assert router.session.set_med(0x01020304) == []
    router.establish()
    assert take_meds(router) == {prefix: [RawAttribute(0x80, 4, b"\1\2\3\4")] for prefix in ROUTES}
    router.perform(router.session.set_med(0x01020304))
    assert take_meds(router) == {}
    router.perform(router.session.set_med(0))
    assert take_meds(router) == {prefix: [RawAttribute(0x80, 4, bytes(4))] for prefix in ROUTES}
    router.perform(router.session.set_med(None))
    assert take_meds(router) == {prefix: [] for prefix in ROUTES}
    assert router.session.rib.sent == ROUTES


def test_many_routes_share_few_updates_in_sorted_order() -> None:
    """With the same order on all hosts, the router gets their routes to a prefix at about the same time."""
    router = Router()
    routes = {parse_prefix(f"10.0.{number >> 8}.{number & 255}/32"): Path() for number in range(10_000)}
    router.session.rib.replace(dict(reversed(routes.items())))
    router.establish()
    router.received_messages.clear()
    router.perform(router.session.set_med(1))
    # A /32 takes 5 bytes, so about 810 fit into a message of 4,096 bytes.
    assert len(router.received_messages) == 13
    assert list(take_meds(router)) == list(routes)


@pytest.mark.parametrize("med", [-1, 1 << 32, "1"])
def test_an_invalid_med_is_refused(med: int) -> None:
    with pytest.raises(UsageError, match="med"):
        Router().session.set_med(med)
