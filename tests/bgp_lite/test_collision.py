"""Tests connections that the peer opens, also if both ends connect at the same time.

`Router` plays the peer (AS 65000, 10.0.0.1) of `router.session`, which has `OUR_CONFIG` (AS 65001, 10.0.0.2,
hold time 9 s).  `connect` opens the TCP connection, `establish` also exchanges OPEN and KEEPALIVE, `send`
delivers messages to the session, and `wait` lets virtual time pass.  `perform` carries out the session's
effects, and collects what it sends in `received_messages`.

`open_from_router(session, message, more)` lets the router open a second connection, for which
`session.greet()` returns our OPEN.  The router sends its OPEN, `message`, followed by the bytes `more`.  The
helper raises PeerError if the session refuses that connection.  Otherwise it returns a `framer`, the receive
buffer that still holds `more`, and the OPEN.  `session.accepted(now, local addresses, framer, OPEN)` switches
to the connection, with the effects `Close` for the old one, whose `last` is its final message, and `Adopt`
for the new one.  NOTIFICATION code 6 is Cease.
"""

from __future__ import annotations

import random
from dataclasses import replace

import pytest

from bgp_lite.errors import Cease, PeerError
from bgp_lite.fsm import State
from bgp_lite.prefix import parse_prefix
from bgp_lite.session import Adopt, Close, Session
from bgp_lite.wire.attributes import Path
from bgp_lite.wire.codec import encode
from bgp_lite.wire.messages import Keepalive, Notification, Update
from tests.bgp_lite.simulated_router import (
    HIGHER_ID,
    LOCAL,
    LOWER_ID,
    OUR_CONFIG,
    ROUTER_OPEN,
    Router,
    decode_all,
    open_from_router,
)


def closing_notifications(effects: list[object]) -> list[tuple[int, int]]:
    closed = [each.last for each in effects if isinstance(each, Close)]
    return [(n.code, n.subcode) for last in closed for n in decode_all(last) if isinstance(n, Notification)]


@pytest.mark.parametrize("our_state", ["OPEN_SENT", "OPEN_CONFIRM"])
@pytest.mark.parametrize(("identifier", "theirs_stays"), [(LOWER_ID, False), (HIGHER_ID, True)])
def test_the_higher_identifier_keeps_the_connection_it_made(
    our_state: str, identifier: int, theirs_stays: bool
) -> None:
    router = Router()
    router.perform(router.session.start(0))
    router.perform(router.session.connected(0, LOCAL))
    theirs = replace(ROUTER_OPEN, router_id=identifier)
    if our_state == "OPEN_CONFIRM":
        router.send(theirs)
    if not theirs_stays:
        with pytest.raises(PeerError, match="preferred") as refused:
            open_from_router(router.session, theirs)
        assert (refused.value.code, refused.value.subcode) == (6, Cease.COLLISION)
        assert router.session.state is State[our_state]
        return
    framer, message = open_from_router(router.session, theirs, encode(Keepalive()))
    effects = router.session.accepted(0, LOCAL, framer, message)
    assert closing_notifications([*effects]) == [(6, Cease.COLLISION)]
    assert Adopt() in effects
    assert router.session.state is State.ESTABLISHED, "the KEEPALIVE that came with the OPEN counts"


def test_with_equal_identifiers_the_higher_as_number_wins() -> None:
    router = Router()
    router.perform(router.session.start(0))
    router.perform(router.session.connected(0, LOCAL))
    theirs = replace(ROUTER_OPEN, router_id=router.session.open_message().router_id)
    with pytest.raises(PeerError, match="preferred"):
        open_from_router(router.session, theirs)  # AS 65000 against our 65001


def test_an_established_session_is_kept() -> None:
    router = Router()
    router.establish()
    with pytest.raises(PeerError, match="preferred"):
        open_from_router(router.session, replace(ROUTER_OPEN, router_id=HIGHER_ID))
    assert router.session.state is State.ESTABLISHED


def test_a_peer_that_restarts_gracefully_has_lost_the_first_connection() -> None:
    router = Router(replace(OUR_CONFIG, restart_time=60))
    theirs = replace(
        ROUTER_OPEN,
        capabilities=replace(
            ROUTER_OPEN.capabilities,
            graceful_restart=router.session.open_message().capabilities.graceful_restart,
        ),
    )
    router.session.rib.announce(parse_prefix("203.0.113.1"), Path())
    router.establish(theirs)
    framer, message = open_from_router(router.session, theirs, encode(Keepalive()))
    router.received_messages.clear()
    effects = router.session.accepted(1.0, LOCAL, framer, message)
    assert [each.last for each in effects if isinstance(each, Close)] == [b""], "without a NOTIFICATION"
    router.perform(effects)
    assert router.session.state is State.ESTABLISHED
    assert any(isinstance(each, Update) and each.announced for each in router.received_messages), (
        "the routes are sent again"
    )


def test_a_connection_is_refused_without_a_session_or_with_a_wrong_open() -> None:
    session = Session(OUR_CONFIG, rng=random.Random(0))
    with pytest.raises(PeerError, match="no session"):
        session.greet()
    session.start(0.0)
    with pytest.raises(PeerError, match="expected 65000"):
        open_from_router(
            session, replace(ROUTER_OPEN, capabilities=replace(ROUTER_OPEN.capabilities, asn=64999))
        )
    with pytest.raises(PeerError, match="before the OPEN"):
        open_from_router(session, Keepalive())
