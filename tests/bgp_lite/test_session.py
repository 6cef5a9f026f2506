"""Tests a BGP session without sockets, in virtual time.

`Router` plays the peer (AS 65000, 10.0.0.1) of `router.session`, which has `OUR_CONFIG` (AS 65001, 10.0.0.2,
an IPv6 next hop).  Both offer IPv4, IPv6 and a hold time of 9 s.  `connect` opens the TCP connection,
`establish` also exchanges OPEN and KEEPALIVE, `send` delivers messages to the session, and `wait` lets time
pass.  `perform` logs the session's `effects`, and reads all its output into `received_messages`.

NOTIFICATIONs are given as (code, subcode): 1 is an error in the header, 2 in the OPEN and 3 in an UPDATE, 4
the hold timer, 5 an unexpected message, and 6 Cease.  `RouteRefresh` takes AFI, SAFI and subtype.
`session.withheld()` says why routes are not sent, and `last_error` why the last connection ended.  `lost`
tells the session that the peer has closed the connection, and `failed` of a failed attempt.  `rib` has the
routes to announce.  KEEPALIVEs leave at least every third of the hold time.
"""

from __future__ import annotations

import itertools
import random
from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from bgp_lite.config import PeerAs
from bgp_lite.diagnosis import describe
from bgp_lite.errors import Cease, UsageError
from bgp_lite.fsm import State
from bgp_lite.prefix import Family, parse_prefix
from bgp_lite.retry import FIRST_RETRY, RETRY_REJECTED
from bgp_lite.session import BATCH, OPEN_HOLD, Changed, Close, Connect, Session
from bgp_lite.wire.attributes import Path
from bgp_lite.wire.codec import decode, encode
from bgp_lite.wire.messages import Keepalive, Notification, Open, RouteRefresh, Type, Update
from tests.bgp_lite.simulated_router import LOCAL, OUR_CONFIG, ROUTER_OPEN, Router


def test_a_session_comes_up() -> None:
    router = Router()
    router.session.rib.announce(parse_prefix("203.0.113.1"), Path())
    router.establish()
    assert [type(each) for each in router.received_messages] == [Open, Keepalive, Update, Update, Update]
    assert [each.end_of_rib for each in router.received_messages[3:] if isinstance(each, Update)] == [
        Family.IPV4,
        Family.IPV6,
    ]
    states = [effect.new for effect in router.effects if isinstance(effect, Changed)]
    assert states == [State.CONNECT, State.OPEN_SENT, State.OPEN_CONFIRM, State.ESTABLISHED]
    assert router.session.synced  # nothing is left to send


def test_the_hold_timer_ends_the_session_with_a_silent_peer() -> None:
    router = Router()
    router.establish()
    router.wait(8.9)
    assert router.session.state is State.ESTABLISHED
    router.wait(0.2)
    assert router.notifications() == [(4, 0)]
    keepalives = sum(isinstance(each, Keepalive) for each in router.received_messages)
    assert 4 <= keepalives <= 6, "one to confirm, then one each 2.25 to 3 s"


@pytest.mark.parametrize(("ours", "theirs"), [(90, 3), (3, 90)])
def test_the_shorter_hold_time_counts(ours: int, theirs: int) -> None:
    router = Router(replace(OUR_CONFIG, hold_time=ours))
    router.establish(replace(ROUTER_OPEN, hold_time=theirs))
    router.received_messages.clear()
    router.wait(1.0)
    assert router.received_messages == [Keepalive()]
    router.wait(1.9)
    assert router.session.state is State.ESTABLISHED
    router.wait(0.2)
    assert router.notifications() == [(4, 0)]


def test_only_the_opens_before_the_first_session_say_that_this_end_has_restarted() -> None:
    """Otherwise the router would not wait for our end-of-RIB (RFC 4724 §4.1)."""
    router = Router(replace(OUR_CONFIG, restart_time=60, restarted=True))
    for attempt in (router.connect, router.establish, router.establish):
        attempt()
        router.perform(router.session.lost(router.now))
        router.wait(5)
    opens = [each for each in router.received_messages if isinstance(each, Open)]
    restarts = [each.capabilities.graceful_restart for each in opens]
    assert [each and each.restarting for each in restarts] == [True, True, False]


def test_unsent_bytes_do_not_reach_the_next_connection() -> None:
    router = Router()
    router.establish()
    router.now = router.session.next_deadline()
    router.session.tick(router.now)  # the KEEPALIVE waits for the socket
    router.session.lost(router.now)
    router.received_messages.clear()
    router.wait(5)
    router.connect()
    assert [type(each) for each in router.received_messages] == [Open]


def test_updates_keep_the_hold_timer_from_firing() -> None:
    router = Router()
    router.establish()
    for _ in range(20):
        router.wait(5)
        router.send(Update(withdrawn=(parse_prefix("192.0.2.0/24"),)))
    assert router.session.state is State.ESTABLISHED
    assert router.session.counters.updates_received == 20


def test_hold_time_zero_means_no_timers() -> None:
    router = Router(replace(OUR_CONFIG, hold_time=0))
    router.establish()
    router.wait(10_000)
    assert router.session.state is State.ESTABLISHED
    assert sum(isinstance(each, Keepalive) for each in router.received_messages) == 1


def test_the_hold_timer_ends_a_connection_without_an_open() -> None:
    router = Router()
    router.connect()
    router.wait(OPEN_HOLD + 0.1)
    assert router.notifications() == [(4, 0)]
    assert router.session.state is not State.OPEN_SENT


def test_the_send_hold_timer_ends_the_session_with_a_peer_that_does_not_read() -> None:
    session = Session(OUR_CONFIG, rng=random.Random(1))
    session.start(0)
    session.connected(0, LOCAL)
    assert session.next_octets(0)
    session.received(encode(ROUTER_OPEN) + encode(Keepalive()), 0)
    assert session.next_octets(1)  # bytes to write; only a further call would say that they are written
    now = 1.0
    while session.state is State.ESTABLISHED and now < 100:
        now += 1
        session.received(encode(Keepalive()), now)
        session.tick(now)
    assert now == 31  # 30 s after the write began
    assert session.last_error.startswith("send hold timer expired: ")


@pytest.mark.parametrize("asn", [64999, 0])
def test_an_open_with_a_wrong_as_number_is_refused(asn: int) -> None:
    router = Router()
    router.connect()
    router.send(replace(ROUTER_OPEN, capabilities=replace(ROUTER_OPEN.capabilities, asn=asn)))
    assert router.notifications() == [(2, 2)]
    assert f"the router is AS {asn}," in router.session.last_error


def test_our_own_router_id_is_refused_in_the_same_as() -> None:
    router = Router(replace(OUR_CONFIG, peer_as=65001))
    router.connect()
    capabilities = replace(ROUTER_OPEN.capabilities, asn=65001)
    router.send(Open(65001, 9, 0x0A000002, capabilities))  # AS, hold time, router ID 10.0.0.2
    assert router.notifications() == [(2, 3)]


@pytest.mark.parametrize(
    ("peer_as", "asn", "fits"),
    [
        ("internal", 65001, True),
        ("internal", 65000, False),
        ("external", 65000, True),
        ("external", 65001, False),
    ],
)
def test_internal_and_external_accept_only_fitting_as_numbers(peer_as: PeerAs, asn: int, fits: bool) -> None:
    router = Router(replace(OUR_CONFIG, peer_as=peer_as))
    router.connect()
    router.send(replace(ROUTER_OPEN, asn=asn, capabilities=replace(ROUTER_OPEN.capabilities, asn=asn)))
    assert (router.session.state is State.OPEN_CONFIRM) is fits


@pytest.mark.parametrize(
    ("messages", "subcode"),
    [((Keepalive(),), 1), ((ROUTER_OPEN, ROUTER_OPEN), 2), ((ROUTER_OPEN, Keepalive(), ROUTER_OPEN), 3)],
)
def test_an_unexpected_message_gets_the_subcode_of_the_state(
    messages: tuple[Open | Keepalive, ...], subcode: int
) -> None:
    router = Router()
    router.connect()
    router.send(*messages)
    assert router.notifications() == [(5, subcode)]


def test_retries_are_quick_at_first_and_bounded_later() -> None:
    router = Router()
    router.perform(router.session.start(0))
    attempts: list[float] = []
    while router.now < 600:
        if router.session.state is State.CONNECT:
            attempts.append(router.now)
            router.perform(router.session.failed(router.now, "refused"))
        router.wait(0.01)
    pauses = [b - a for a, b in itertools.pairwise(attempts)]
    # Pauses grow from 0.2 s to `connect_time` (30 s), and are shortened at random by up to a quarter.
    assert pauses[0] <= 0.22
    assert max(pauses) <= OUR_CONFIG.connect_time + 0.02
    assert min(pauses[-5:]) >= 0.75 * OUR_CONFIG.connect_time - 0.02
    assert sum(at < 60 for at in attempts) >= 12, "a router that reboots gets its session soon"


def test_after_a_stable_session_the_retries_are_quick_again() -> None:
    router = Router()
    router.perform(router.session.start(0))
    for _ in range(20):
        router.perform(router.session.failed(router.now, "refused"))
        router.wait(OUR_CONFIG.connect_time)
    router.establish()
    for _ in range(OUR_CONFIG.hold_time):
        router.wait(1)
        router.send(Keepalive())
    router.perform(router.session.lost(router.now))
    router.wait(FIRST_RETRY)
    assert router.session.state is State.CONNECT


def test_after_a_rejection_the_next_attempt_is_later() -> None:
    router = Router()
    router.establish()
    router.send(Notification(6, 2, b"\x05later"))
    assert router.session.last_error.startswith(
        "the router sent Cease/Administrative Shutdown (6/2): later. Likely cause: an administrator"
    )
    router.wait(RETRY_REJECTED - 1)
    assert router.effects.count(Connect()) == 1  # only that of `establish`
    router.wait(10)
    assert router.effects.count(Connect()) == 2


@pytest.mark.parametrize("hold_time", [0, 9])
def test_a_session_that_is_refused_as_soon_as_it_is_up_is_retried_less_and_less_often(hold_time: int) -> None:
    router = Router(replace(OUR_CONFIG, hold_time=hold_time))
    router.perform(router.session.start(0))
    sessions = 0
    while router.now < 20:
        if router.session.state is State.CONNECT:
            router.establish()
            sessions += 1
            router.send(Notification(3, 1))
        router.wait(0.01)
    # With constant pauses of 0.2 s, there would be about 100.
    assert sessions <= 12


def test_bfd_ends_the_connection_and_is_named_as_the_reason() -> None:
    router = Router()
    router.perform(router.session.bfd_down(0))
    assert not router.effects, "there is no connection to end"
    router.establish()
    router.perform(router.session.bfd_down(router.now))
    assert router.notifications()[-1] == (6, 10)  # BFD Down
    assert router.session.last_error == "BFD: the path to the router failed"
    router.wait(0.2)  # `FIRST_RETRY`
    assert router.session.state is State.CONNECT


def test_a_router_of_other_families_gets_no_ipv4_routes() -> None:
    evpn = replace(ROUTER_OPEN.capabilities, families=frozenset(), other_families=frozenset({(25, 70)}))
    router = Router()
    router.session.rib.announce(parse_prefix("203.0.113.1"), Path())
    router.connect()
    router.send(replace(ROUTER_OPEN, capabilities=evpn))
    assert router.notifications() == [(2, 7)]  # Unsupported Capability
    assert "only AFI 25 SAFI 70. Remedy: activate IPv4 unicast" in router.session.last_error


def test_a_router_without_the_multiprotocol_capability_gets_only_ipv4() -> None:
    router = Router()
    for text in ("203.0.113.1", "2001:db8::1"):
        router.session.rib.announce(parse_prefix(text), Path())
    old = bytes.fromhex("04 fde8 0009 0a000001 00")  # version, AS, hold time, router ID, no parameters
    message = decode(Type.OPEN, old)
    assert isinstance(message, Open)
    router.establish(message)
    assert [str(prefix) for prefix in router.session.rib.sent] == ["203.0.113.1/32"]
    assert router.session.withheld().startswith("IPv6 unicast routes are not sent. Likely cause: the router")


def test_a_missing_next_hop_is_explained() -> None:
    router = Router(replace(OUR_CONFIG, next_hops={}))
    router.session.rib.announce(parse_prefix("203.0.113.1"), Path())
    router.establish()
    assert not router.session.withheld()  # IPv4 uses the connection's own address, `LOCAL`
    router.session.rib.announce(parse_prefix("2001:db8::1"), Path())
    router.perform([])
    assert "IPv6 unicast routes are not sent. Likely cause: the interface" in router.session.withheld()


def test_a_refusal_explains_connections_that_the_router_closes_after_it() -> None:
    router = Router()
    router.perform(router.session.start(0))

    def closed() -> str:
        """Let the router accept and close the next connection.  Return the session's explanation."""
        router.wait(10)
        router.perform(router.session.connected(router.now, LOCAL))
        router.perform(router.session.lost(router.now))
        return router.session.last_error

    assert "before it sent an OPEN. Likely cause: it has no neighbor 10.0.0.2" in closed()
    router.wait(10)
    router.connect()
    router.send(ROUTER_OPEN, Notification(2, 2))
    refused = router.session.last_error
    assert "Bad Peer AS (2/2). Likely cause: it expects another AS number than 65001 from 10.0.0.2" in refused
    assert closed() == refused
    router.wait(60)  # after a minute, the refusal counts as old
    assert closed() == refused.replace(
        ". Remedy", ". Since then, it has closed each connection without a reason. Remedy"
    )


def test_stop_sends_a_notification_only_with_a_cease_code() -> None:
    router = Router()
    router.establish()
    router.perform(router.session.stop(router.now, Cease.ADMIN_SHUTDOWN, "speaker shutdown on node-1"))
    notification = router.received_messages[-1]
    assert isinstance(notification, Notification)
    assert describe(notification) == "Cease/Administrative Shutdown (6/2): speaker shutdown on node-1"
    router.establish()
    received_messages = len(router.received_messages)
    router.perform(router.session.stop(router.now, None))
    assert len(router.received_messages) == received_messages, (
        "a restart says nothing, so that the peer keeps our routes"
    )
    assert isinstance(router.effects[-2], Close)  # the last effect is the change of state


def test_route_refresh_sends_a_family_again() -> None:
    router = Router()
    router.session.rib.announce(parse_prefix("203.0.113.1"), Path())
    router.session.rib.announce(parse_prefix("2001:db8::1"), Path())
    router.establish()
    router.received_messages.clear()
    router.send(RouteRefresh(1, 1))
    begins, again, ends = router.received_messages
    assert (begins, ends) == (RouteRefresh(1, 1, 1), RouteRefresh(1, 1, 2)), "the markers of RFC 7313"
    assert isinstance(again, Update)
    assert [str(prefix) for prefix in again.announced] == ["203.0.113.1/32"]
    assert router.session.counters.updates_sent == 5  # two routes, two end-of-RIBs, and the repetition
    router.send(RouteRefresh(25, 70))  # EVPN, which the session does not have
    assert router.session.state is State.ESTABLISHED


def test_a_refresh_during_a_long_update_has_all_routes_between_its_markers() -> None:
    """The router deletes each route that is not between them (RFC 7313 §4)."""
    router = Router()
    router.establish()
    # Each route has its own community, and so its own UPDATE.  One write has `BATCH` of them.
    routes = {parse_prefix(f"203.0.113.{number}"): Path((number,)) for number in range(2 * BATCH)}
    router.session.rib.replace(routes)
    assert router.session.next_octets(router.now)
    router.received_messages.clear()
    router.send(RouteRefresh(1, 1))
    begins, *updates, ends = router.received_messages
    assert (begins, ends) == (RouteRefresh(1, 1, 1), RouteRefresh(1, 1, 2))
    assert {prefix for each in updates if isinstance(each, Update) for prefix in each.announced} == set(
        routes
    )


@pytest.mark.parametrize("is_refresh", [False, True])
def test_the_end_marker_waits_for_a_route_that_changes_before_its_turn(is_refresh: bool) -> None:
    router = Router()
    router.establish()
    rib = router.session.rib
    routes = {parse_prefix(f"203.0.113.{number}"): Path((number,)) for number in range(BATCH + 1)}
    rib.replace(routes)
    if is_refresh:
        router.perform([])
        rib.refresh(Family.IPV4, enhanced=True)
    else:
        rib.session_up([Family.IPV4])
    assert router.session.next_octets(router.now)  # all routes but the last
    rib.announce(list(routes)[-1], Path())
    router.received_messages.clear()
    router.perform([])
    _, end = router.received_messages
    assert end == (RouteRefresh(1, 1, 2) if is_refresh else Update(end_of_rib=Family.IPV4))


def test_everything_is_sent_again_in_a_new_session() -> None:
    router = Router()
    router.session.rib.announce(parse_prefix("203.0.113.1"), Path())
    for _ in range(2):
        router.establish()
        router.perform(router.session.failed(router.now, "lost"))
        router.wait(1)
    announced = [each for each in router.received_messages if isinstance(each, Update) and each.announced]
    assert len(announced) == 2


@settings(max_examples=200)
@given(
    st.lists(st.binary(max_size=60) | st.sampled_from([encode(ROUTER_OPEN), encode(Keepalive())]), max_size=8)
)
def test_a_session_can_be_stopped_after_any_bytes(chunks: list[bytes]) -> None:
    router = Router()
    router.perform(router.session.start(0))
    for chunk in chunks:
        if router.session.state in (State.CONNECT, State.ACTIVE):
            router.perform(router.session.connected(router.now, LOCAL))
        router.perform(router.session.received(chunk, router.now))
        router.wait(1)
    router.perform(router.session.stop(router.now))
    assert router.session.state is State.IDLE
    assert router.session.next_deadline() == float("inf"), "nothing is left ticking"


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("peer", "router"),
        ("source", "10.0.0"),
        ("source", "fd09::2"),  # the peer is IPv4
        ("interface", "eth0"),
        ("device", "a-name-that-is-too-long"),
        ("local_as", 0),
        ("peer_as", 2**32),
        ("router_id", "0.0.0.0"),
        ("port", 0),
        ("hold_time", 2),
        ("keepalive_time", 91),  # above the hold time
        ("connect_time", 0.5),
        ("families", frozenset()),
        ("password", b""),
        ("password", b"x" * 81),  # TCP MD5 allows 80 bytes
        ("restart_time", 4096),  # the field has 12 bits
        ("next_hops", {Family.IPV4: b"xxx"}),
    ],
)
def test_bad_settings_name_their_field(field: str, value: object) -> None:
    named = "peer" if field == "interface" else field  # `OUR_CONFIG` has a peer, which excludes an interface
    with pytest.raises(UsageError, match=f"^{named}: "):
        replace(OUR_CONFIG, **{field: value})  # type: ignore[arg-type]


def test_the_password_is_not_in_the_repr() -> None:
    assert "s3cret" not in repr(replace(OUR_CONFIG, password=b"s3cret"))


def test_connect_is_asked_for_once_per_attempt() -> None:
    router = Router()
    router.perform(router.session.start(0))
    router.perform(router.session.start(0))
    assert sum(isinstance(effect, Connect) for effect in router.effects) == 1


def test_received_updates_are_counted_and_not_decoded() -> None:
    router = Router()
    router.establish()
    # The header of the longest UPDATE, whose 4073 bytes of attributes are only zeros.
    big = (
        b"\xff" * 16
        + (4096).to_bytes(2, "big")
        + bytes((Type.UPDATE,))
        + bytes(2)
        + (4073).to_bytes(2, "big")
    )
    router.perform(router.session.received(big + bytes(4073), router.now))
    assert router.session.state is State.ESTABLISHED
    assert router.session.counters.updates_received == 1
