"""Tests the details of a BGP session without sockets: retries, timers, changed settings, next hops, errors.

`Router` plays the peer (AS 65000, ID 10.0.0.1) of `router.session`, which has `OUR_CONFIG` (AS 65001, ID
10.0.0.2, a fixed next hop only for IPv6).  Both offer IPv4, IPv6, enhanced refresh and a hold time of 9 s.
The IPv4 next hop is this host's address: `LOCAL` (10.0.0.2), or `MOVED` after `session.moved`.  `connect`
opens the TCP connection, `establish` also exchanges OPEN and KEEPALIVE, and `send` delivers messages to the
session.  `perform` carries out its effects (`Flush`: write, `Close(last bytes)`), records them in `effects`,
and collects what it sends in `received_messages`.

NOTIFICATIONs are given as (code, subcode): 1 is an error in the header, 2 in the OPEN and 3 in an UPDATE, 4
the hold timer, 5 an unexpected message, and 6 Cease.  `RouteRefresh` takes AFI, SAFI (1: unicast) and subtype
(0: request, 1 and 2: markers).  `withheld()` says why routes are not sent, and `synced` that nothing is left
to write.  `restart_time` enables graceful restart.  "preferred" is the error that refuses a new connection.

The pauses between attempts to connect grow by 1.6 from `FIRST_RETRY` (0.2 s) to `RETRY_EARLY_CAP` (5 s) in
the first minute (`RETRY_EARLY`), and then to `connect_time`.  Each is shortened at random by up to a quarter.
After a rejection, the pause is at least 30 s.  A session is stable once it has lasted for a hold time, or
without one for `OPEN_HOLD` (30 s), the time for each step of the handshake.  `MIN_SEND_HOLD` is 30 s, too.
"""

from __future__ import annotations

import errno
from dataclasses import replace
from ipaddress import ip_address
from typing import Any

import pytest

from bgp_lite.config import PeerConfig
from bgp_lite.errors import Cease, Code, PeerError, UsageError
from bgp_lite.fsm import State
from bgp_lite.prefix import Family, parse_prefix
from bgp_lite.retry import FIRST_RETRY, RETRY_EARLY, RETRY_EARLY_CAP
from bgp_lite.session import BATCH, MIN_SEND_HOLD, OPEN_HOLD, REFUSAL_LASTS, Close, Counters, Flush
from bgp_lite.wire import capabilities
from bgp_lite.wire.attributes import Attribute, Path
from bgp_lite.wire.codec import encode
from bgp_lite.wire.messages import (
    AS_TRANS,
    Capabilities,
    GracefulRestart,
    Keepalive,
    Notification,
    Open,
    RouteRefresh,
    Update,
)
from tests.bgp_lite.simulated_router import (
    HIGHER_ID,
    LOCAL,
    OUR_CONFIG,
    ROUTER_OPEN,
    Router,
    open_from_router,
)

ROUTE = parse_prefix("203.0.113.1")
MOVED = {Family.IPV4: bytes((10, 0, 0, 9))}
IPV6_HOP = ip_address("2001:db8::2").packed


def open_with(**fields: Any) -> Open:
    return replace(ROUTER_OPEN, capabilities=replace(ROUTER_OPEN.capabilities, **fields))


def established(config: PeerConfig = OUR_CONFIG, theirs: Open = ROUTER_OPEN) -> Router:
    """Return a router that has got one route, and has forgotten all messages until now."""
    router = Router(config)
    router.session.rib.announce(ROUTE, Path())
    router.establish(theirs)
    router.received_messages.clear()
    router.effects.clear()
    return router


def connect_from_router(router: Router, theirs: Open = ROUTER_OPEN, more: bytes = b"") -> None:
    """Let the router connect to this host's address `MOVED`, and send its OPEN and then `more`."""
    router.perform(
        router.session.accepted(router.now, MOVED, *open_from_router(router.session, theirs, more))
    )


def wait_for_retry(router: Router) -> float:
    """Wait for the next attempt to connect, and return the seconds until then."""
    before, router.now = router.now, router.session.next_deadline()
    router.perform(router.session.tick(router.now))
    assert router.session.state is State.CONNECT
    return router.now - before


def fail_attempts(router: Router, attempts: int) -> list[float]:
    """Let attempts to connect fail, and return the pauses after them."""
    router.perform(router.session.start(router.now))
    pauses = []
    for _ in range(attempts):
        router.perform(router.session.failed(router.now, "refused"))
        pauses.append(wait_for_retry(router))
    return pauses


def updates(router: Router) -> list[Update]:
    return [each for each in router.received_messages if isinstance(each, Update) and each.announced]


def next_hops(router: Router) -> set[bytes]:
    return {
        each.value
        for update in updates(router)
        for each in update.attributes
        if each.type == Attribute.NEXT_HOP
    }


def begin_long_update(router: Router) -> None:
    """Add `BATCH` + 5 routes to `ROUTE`, with an UPDATE each, and let the session write only `BATCH`."""
    for number in range(BATCH + 5):
        router.session.rib.announce(parse_prefix(f"198.51.100.{number}"), Path(communities=[number]))
    assert router.session.next_octets(router.now)
    assert not router.session.synced


# ------------------------------------------------------------------------------------------------- pauses


@pytest.mark.parametrize(("connect_time", "early"), [(30.0, RETRY_EARLY_CAP), (2.0, 2.0)])
def test_pauses_are_short_in_the_first_minute_and_never_exceed_the_connect_time(
    connect_time: float, early: float
) -> None:
    pauses = fail_attempts(Router(replace(OUR_CONFIG, connect_time=connect_time)), 2000)
    assert 0.75 * early <= max(pauses[:16]) <= early  # the first minute
    assert 0.75 * connect_time <= min(pauses[100:]) < max(pauses[100:]) <= connect_time


@pytest.mark.parametrize("reason", ["stop", "stable session", "stable session without hold timer"])
def test_an_old_outage_does_not_slow_down_the_attempts_in_the_next_one(reason: str) -> None:
    router = Router()
    fail_attempts(router, 30)
    assert router.now > RETRY_EARLY
    if reason == "stop":
        router.perform(router.session.stop(router.now))
    else:
        router.establish(replace(ROUTER_OPEN, hold_time=0 if "without" in reason else 9))
        router.now += OPEN_HOLD + 1 if "without" in reason else 10
        router.perform(router.session.lost(router.now))
        wait_for_retry(router)
    pauses = fail_attempts(router, 15)
    assert pauses[0] <= 2 * FIRST_RETRY  # after a lost session, this is already the second pause
    assert 0.75 * RETRY_EARLY_CAP <= max(pauses) <= RETRY_EARLY_CAP


@pytest.mark.parametrize(
    ("code", "subcode"), [*((6, subcode) for subcode in range(1, 11)), (2, 2), (3, 1), (3, 5)]
)
def test_only_a_rejection_causes_a_long_pause(code: int, subcode: int) -> None:
    router = established()
    router.send(Notification(code, subcode))
    rejections = {(6, Cease.MAX_PREFIXES), (6, Cease.ADMIN_SHUTDOWN), (6, Cease.REJECTED)}
    if (code, subcode) in rejections:
        assert wait_for_retry(router) >= 30
    else:
        assert wait_for_retry(router) < 30


def test_a_removed_neighbor_is_a_rejection_only_if_the_router_repeats_it() -> None:
    """FRR sends this NOTIFICATION when it restarts, too."""
    router = established()
    router.send(Notification(6, Cease.DECONFIGURED))
    assert wait_for_retry(router) <= 2 * FIRST_RETRY
    router.connect()
    router.send(Notification(6, Cease.DECONFIGURED))
    assert wait_for_retry(router) >= 30


def test_a_rejection_does_not_shorten_long_pauses() -> None:
    router = Router(replace(OUR_CONFIG, connect_time=200))
    fail_attempts(router, 30)
    router.connect()
    router.send(Notification(6, Cease.REJECTED))
    assert wait_for_retry(router) >= 150  # three quarters of `connect_time`


def test_a_stopped_session_has_no_timer_and_closes_only_a_connection_that_exists() -> None:
    router = Router()
    router.perform(router.session.start(0.0))
    assert Close(b"") in router.session.failed(0.0, "refused")
    assert Close(b"") not in router.session.stop(0.0)
    assert router.session.next_deadline() == float("inf")
    assert router.session.stop(0.0, None) == []  # None: without a NOTIFICATION


def test_a_passive_session_never_connects() -> None:
    router = Router(replace(OUR_CONFIG, passive=True))
    router.perform(router.session.start(0.0))
    connect_from_router(router, more=encode(Keepalive()))
    assert router.session.start(0.0) == [], "a second start changes nothing"
    router.perform(router.session.lost(1.0))
    assert (router.session.state, router.session.next_deadline()) == (State.ACTIVE, float("inf"))


def test_a_connection_of_the_router_ends_the_pause() -> None:
    router = established()
    router.send(Notification(6, Cease.ADMIN_SHUTDOWN))
    connect_from_router(router, more=encode(Keepalive()))
    router.perform(router.session.lost(0.0))
    assert wait_for_retry(router) < 1


# ------------------------------------------------------------------------------------------------- timers


@pytest.mark.parametrize(("keepalive_time", "longest"), [(1, 1), (8, 3)])
def test_keepalives_are_written_as_configured_but_three_times_in_the_hold_time(
    keepalive_time: int, longest: int
) -> None:
    session = established(replace(OUR_CONFIG, keepalive_time=keepalive_time)).session
    assert 0.75 * longest <= session.next_deadline() <= longest
    assert session.tick(session.next_deadline()) == [Flush()]


@pytest.mark.parametrize(("hold_time", "send_hold_time"), [(0, MIN_SEND_HOLD), (9, MIN_SEND_HOLD), (90, 180)])
def test_a_router_may_read_nothing_for_twice_the_hold_time(hold_time: int, send_hold_time: float) -> None:
    router = established(replace(OUR_CONFIG, hold_time=hold_time), replace(ROUTER_OPEN, hold_time=hold_time))
    session = router.session
    begin_long_update(router)
    while session.state is State.ESTABLISHED:
        router.now = session.next_deadline()
        session.received(encode(Keepalive()), router.now)
        session.tick(router.now)
    assert router.now == send_hold_time
    assert "send hold timer" in session.last_error


@pytest.mark.parametrize(
    ("messages", "seconds", "text"),
    [(0, OPEN_HOLD, "sent no OPEN in 30 s"), (1, OPEN_HOLD, "nothing for 30 s"), (2, 9, "nothing for 9 s")],
)
def test_each_message_of_the_handshake_restarts_the_hold_timer(
    messages: int, seconds: float, text: str
) -> None:
    router = Router()
    router.connect()
    for message in (ROUTER_OPEN, Keepalive())[:messages]:
        router.wait(20)
        router.send(message)
    router.wait(seconds - 0.1)
    assert router.notifications() == []
    router.wait(0.2)
    assert router.notifications() == [(4, 0)]
    assert text in router.session.last_error


# ----------------------------------------------------------------------------------------------- settings


@pytest.mark.parametrize(
    ("fields", "stays"),
    [
        ({"peer_as": "external"}, True),  # any AS but ours
        ({"hold_time": 90}, True),  # the router's 9 s remain the minimum
        ({"keepalive_time": 1}, True),
        ({"source": "10.0.0.2"}, True),  # the address that the connection has anyway
        ({"connect_time": 7}, True),
        ({"multihop": True}, True),  # takes effect with the next connection
        ({"restarted": True}, True),  # only a flag in the first OPEN
        ({"peer_as": 64999}, False),
        ({"hold_time": 3}, False),
        ({"source": "10.0.0.9"}, False),
        ({"port": 1179}, False),
        ({"local_as": 65002}, False),
    ],
)
def test_new_settings_need_a_new_connection_only_if_the_router_would_notice(
    fields: dict[str, Any], stays: bool
) -> None:
    old = replace(OUR_CONFIG, restart_time=60)
    session, new = established(old).session, replace(old, **fields)
    assert session.change(new) is stays  # False: not applied, because it needs a new connection
    assert session.config == (new if stays else old)


def test_only_an_established_session_takes_new_settings() -> None:
    router = Router()
    router.connect()
    router.send(ROUTER_OPEN)
    assert not router.session.change(replace(OUR_CONFIG, connect_time=7))


@pytest.mark.parametrize(("asn", "field"), [(65535, 65535), (65536, AS_TRANS)])
def test_the_open_has_as_trans_only_for_a_long_as_number(asn: int, field: int) -> None:
    message = Router(replace(OUR_CONFIG, local_as=asn)).session.open_message()
    assert (message.asn, message.real_asn) == (field, asn)


@pytest.mark.parametrize(
    ("fields", "offered"),
    [
        ({"next_hops": MOVED}, False),
        ({"next_hops": {Family.IPV4: IPV6_HOP}}, True),
        ({"peer": "2001:db8::1"}, True),
        ({"peer": "", "interface": "eth0"}, True),  # unnumbered BGP, which runs over IPv6
        ({"peer": "2001:db8::1", "families": frozenset({Family.IPV6})}, False),
    ],
)
def test_extended_next_hops_are_offered_if_ipv4_routes_may_need_them(
    fields: dict[str, Any], offered: bool
) -> None:
    assert (
        Router(replace(OUR_CONFIG, **fields)).session.open_message().capabilities.extended_next_hop is offered
    )


def test_a_first_start_is_no_restart() -> None:
    restart = (
        Router(replace(OUR_CONFIG, restart_time=60)).session.open_message().capabilities.graceful_restart
    )
    assert restart == GracefulRestart(restart_time=60, restarting=False, forwarding=OUR_CONFIG.families)


@pytest.mark.parametrize(
    ("cease", "text", "data"),
    [
        (Cease.ADMIN_RESET, "bye", b"\x03bye"),
        (Cease.ADMIN_RESET, "", b""),
        (Cease.REJECTED, "bye", b""),
        # The text is cut to 255 bytes, at the end of a whole character.
        (Cease.ADMIN_SHUTDOWN, "é" * 200, b"\xfe" + "é".encode() * 127),
    ],
    ids=["reset", "no text", "other subcode", "long text"],
)
def test_only_shutdown_and_reset_carry_a_text(cease: Cease, text: str, data: bytes) -> None:
    router = established()
    with pytest.raises(UsageError):  # the text in the place of the subcode
        router.session.stop(0.0, text)  # type: ignore[arg-type]
    router.perform(router.session.stop(0.0, cease, text))
    assert router.received_messages == [Notification(6, cease, data)]
    assert router.session.last_error == (text or "stopped")


# ------------------------------------------------------------------------------------------------- routes


def test_a_family_that_only_the_router_offers_is_not_sent() -> None:
    router = established(replace(OUR_CONFIG, families=frozenset({Family.IPV6})))
    assert "does not exchange this family" in router.session.withheld()


@pytest.mark.parametrize("supported", [False, True])
def test_an_ipv4_route_with_an_ipv6_next_hop_needs_the_support_of_the_router(supported: bool) -> None:
    router = established(theirs=open_with(extended_next_hop=supported))
    router.session.rib.announce(parse_prefix("203.0.113.2"), Path(next_hop=IPV6_HOP))
    router.perform([])
    assert [each.next_hop for each in updates(router)] == ([IPV6_HOP] if supported else [])
    assert ("RFC 8950" in router.session.withheld()) is not supported


def test_routes_are_sent_again_only_if_their_next_hop_has_changed() -> None:
    router = established()
    router.session.rib.announce(parse_prefix("2001:db8:1::1"), Path())
    router.perform([])
    router.received_messages.clear()
    assert router.session.moved(LOCAL) == []
    router.perform(router.session.moved(MOVED))
    assert router.effects == [Flush()]
    assert [each.announced for each in updates(router)] == [(ROUTE,)]
    assert next_hops(router) == {MOVED[Family.IPV4]}


def test_the_routes_of_both_families_are_sent_again_if_both_addresses_change() -> None:
    router = established(replace(OUR_CONFIG, next_hops={}))
    router.session.rib.announce(parse_prefix("2001:db8:1::1"), Path())
    router.perform(router.session.moved({**LOCAL, Family.IPV6: IPV6_HOP}))
    router.received_messages.clear()
    router.perform(router.session.moved({**MOVED, Family.IPV6: ip_address("2001:db8::9").packed}))
    assert len(updates(router)) == 2


def test_no_route_gets_the_old_next_hop_after_a_move_during_a_long_update() -> None:
    router = established()
    begin_long_update(router)
    router.perform(router.session.moved(MOVED))
    assert next_hops(router) == {MOVED[Family.IPV4]}
    assert sum(len(each.announced) for each in updates(router)) == BATCH + 6


def test_the_next_connection_gets_nothing_that_was_meant_for_the_last_one() -> None:
    router = established()
    begin_long_update(router)
    router.session.received(encode(Keepalive())[:10], 0.0)  # half a message, which must be discarded
    session = router.session
    router.perform(session.lost(0.0))
    assert (session.peer_open, session.hold_time, session.synced) == (None, 0, False)
    assert "without a NOTIFICATION" in session.last_error
    wait_for_retry(router)
    router.connect()
    assert session.moved(MOVED) == []
    router.send(ROUTER_OPEN, Keepalive())
    assert next_hops(router) == {MOVED[Family.IPV4]}
    assert sum(len(each.announced) for each in updates(router)) == BATCH + 6
    assert session.last_error == ""


def test_a_session_that_is_down_is_not_synced() -> None:
    router = established(theirs=open_with(families=frozenset({Family.IPV6})))
    assert router.session.withheld_families() == (Family.IPV4,)
    router.perform(router.session.lost(0.0))
    assert (router.session.synced, router.session.withheld()) == (False, "")


@pytest.mark.parametrize("message", [RouteRefresh(1, 2), RouteRefresh(1, 1, 1), RouteRefresh(1, 1, 2)])
def test_a_refresh_that_is_no_request_for_unicast_routes_gets_no_answer(message: RouteRefresh) -> None:
    router = established()
    router.send(message)
    assert router.received_messages == []


def test_a_router_without_enhanced_refresh_gets_the_routes_without_markers() -> None:
    router = established(theirs=open_with(enhanced_refresh=False))
    router.send(RouteRefresh(1, 1))
    assert router.effects == [Flush()]
    assert [each.announced for each in updates(router)] == [(ROUTE,)]
    assert not any(isinstance(each, RouteRefresh) for each in router.received_messages)


# ----------------------------------------------------------------------------------------------- messages


def test_each_step_of_the_handshake_is_written_at_once() -> None:
    session = Router().session
    session.start(0.0)
    assert Flush() in session.connected(0.0, LOCAL)
    assert Flush() in session.received(encode(ROUTER_OPEN), 0.0)
    assert Flush() in session.received(encode(Keepalive()), 0.0)


def test_the_open_says_what_this_end_can_do() -> None:
    assert Router(replace(OUR_CONFIG, hostname="node")).session.open_message().capabilities == Capabilities(
        families=OUR_CONFIG.families,
        asn=OUR_CONFIG.local_as,
        route_refresh=True,
        enhanced_refresh=True,
        extended_message=True,
        hostname="node",
    )


def test_a_router_without_our_family_learns_which_one_is_missing() -> None:
    router = Router(replace(OUR_CONFIG, families=frozenset({Family.IPV6})))
    router.connect()
    router.send(open_with(families=frozenset({Family.IPV4})))
    missing = capabilities.encode(Capabilities(families=frozenset({Family.IPV6})))
    assert router.received_messages[-1] == Notification(Code.OPEN, 7, missing)


def test_the_real_4_octet_as_number_counts_and_not_as_trans() -> None:
    asn = 4_200_000_000
    router = Router(replace(OUR_CONFIG, local_as=asn, peer_as="internal"))
    router.session.rib.announce(ROUTE, Path())
    router.establish(replace(open_with(asn=asn), asn=AS_TRANS))
    as_paths = [each.value for each in updates(router)[0].attributes if each.type == Attribute.AS_PATH]
    assert as_paths == [b""], "the router is in the same AS"
    assert router.session.change(replace(router.session.config, connect_time=7))
    other = Router()
    other.connect()
    # In a collision with equal router IDs, the connection of the higher AS number wins.
    assert other.session.prefers(replace(open_with(asn=asn), asn=AS_TRANS, router_id=0x0A000002))


@pytest.mark.parametrize(
    ("extended", "body", "errors"),
    [(True, bytes(5000), []), (False, bytes(5000), [(1, 2)]), (True, b"\0\x09\0\0", [(3, 1)])],
    ids=["extended", "too long", "malformed"],
)
def test_the_lengths_of_an_update_are_checked(
    extended: bool, body: bytes, errors: list[tuple[int, int]]
) -> None:
    router = established(theirs=open_with(extended_message=extended))
    # Only extended messages may exceed 4096 bytes.  The malformed one claims 9 bytes of withdrawn routes.
    router.perform(router.session.received(b"\xff" * 16 + (19 + len(body)).to_bytes(2) + b"\x02" + body, 0.0))
    assert router.notifications() == errors


def test_a_second_open_is_out_of_turn_whatever_it_says() -> None:
    router = established()
    router.send(open_with(asn=64999))
    assert router.notifications() == [(5, 3)]


def test_as_0_is_no_external_as() -> None:
    with pytest.raises(PeerError, match="AS 0"):
        Router(replace(OUR_CONFIG, peer_as="external")).session.check(open_with(asn=0))


def test_messages_after_the_end_of_a_connection_have_no_effect() -> None:
    router = established()
    router.send(Notification(6, Cease.ADMIN_RESET), Notification(6, Cease.ADMIN_SHUTDOWN))
    assert wait_for_retry(router) < 1  # the second NOTIFICATION would be a rejection


def test_the_counters_include_all_connections() -> None:
    router = Router()
    router.connect()
    # A collision: the session closes its own connection with a NOTIFICATION.
    connect_from_router(router, replace(ROUTER_OPEN, router_id=HIGHER_ID), encode(Keepalive()))
    router.send(Notification(6, Cease.ADMIN_RESET))
    wait_for_retry(router)
    router.establish()
    router.send(RouteRefresh(1, 1), Update())
    router.perform(router.session.stop(router.now))
    assert router.session.counters == Counters(
        opens_sent=3,  # on three connections, of which the first got no further
        opens_received=2,
        updates_sent=sum(isinstance(each, Update) for each in router.received_messages),
        updates_received=1,
        keepalives_sent=2,
        keepalives_received=2,
        notifications_sent=2,  # for the collision and for `stop`
        notifications_received=1,
        refreshes_received=1,
        established=2,
    )


# --------------------------------------------------------------------------------------------- collisions


def test_a_session_that_is_not_started_refuses_a_connection_of_the_router() -> None:
    with pytest.raises(PeerError, match="preferred"):
        Router().session.choose(ROUTER_OPEN)  # the first message on that connection


def test_a_router_with_the_lower_id_can_replace_only_its_own_connection() -> None:
    router = Router()
    fail_attempts(router, 1)
    connect_from_router(router)
    connect_from_router(router, more=encode(Keepalive()))  # replaces the router's own first connection
    router.session.rib.announce(ROUTE, Path())
    assert MOVED[Family.IPV4] in router.session.next_octets(router.now), "the next hop of that connection"
    router.perform(router.session.lost(router.now))
    wait_for_retry(router)
    router.connect()
    with pytest.raises(PeerError, match="preferred"):  # this end has opened the present one
        connect_from_router(router)


@pytest.mark.parametrize(("ours", "theirs"), [(60, None), (None, GracefulRestart(restart_time=60))])
def test_a_session_is_kept_unless_both_ends_have_graceful_restart(
    ours: int | None, theirs: GracefulRestart | None
) -> None:
    router = established(replace(OUR_CONFIG, restart_time=ours), open_with(graceful_restart=theirs))
    with pytest.raises(PeerError, match="preferred"):
        connect_from_router(router, open_with(graceful_restart=GracefulRestart(restart_time=60)))


# ------------------------------------------------------------------------------------------------ reasons


@pytest.mark.parametrize("local", [{}, {Family.IPV6: IPV6_HOP + IPV6_HOP}])  # none, or global and link-local
def test_an_error_is_explained_even_without_a_usable_local_address(local: dict[Family, bytes]) -> None:
    session = Router(replace(OUR_CONFIG, peer="2001:db8::1")).session
    session.start(0.0)
    session.connected(0.0, local)
    session.lost(0.0)
    assert "before it sent an OPEN" in session.last_error


@pytest.mark.parametrize(
    ("problem", "distant", "bfd_awaited", "text"),
    [
        (errno.ETIMEDOUT, False, True, "does not answer the OPEN"),
        (errno.ECONNRESET, False, False, "it has no neighbor 2001:db8::2"),
        (errno.ECONNRESET, True, False, "several hops away"),
        (errno.ECONNRESET, False, True, "its BFD session with this host is down"),
    ],
)
def test_a_connection_that_ends_before_the_open_is_explained(
    problem: int, distant: bool, bfd_awaited: bool, text: str
) -> None:
    session = Router(replace(OUR_CONFIG, peer="2001:db8::1")).session
    session.start(0.0)
    # `distant`: the router is in no subnet of this host.  `bfd_awaited`: it runs BFD, which is down.
    session.connected(0.0, {**LOCAL, Family.IPV6: IPV6_HOP}, distant=distant)
    session.lost(0.0, OSError(problem, ""), bfd_awaited=bfd_awaited)
    assert text in session.last_error


@pytest.mark.parametrize("seconds", [1, REFUSAL_LASTS + 1])
def test_a_refused_open_stays_the_reason_if_the_router_closes_later_connections(seconds: float) -> None:
    """After `REFUSAL_LASTS` seconds, the text adds that the reason is an old one."""
    router = Router()
    router.wait(1000)
    router.connect()
    router.send(open_with(asn=64999))  # the session refuses the wrong AS
    router.wait(seconds)
    router.connect()
    router.perform(router.session.lost(router.now))
    assert "the router is AS 64999" in router.session.last_error
    assert ("Since then" in router.session.last_error) == (seconds > REFUSAL_LASTS)
