"""Tests the native BGP backend with a simulated router.

`apply` takes the BGPPeers, the routes for each, and the Node.  A `Path` has a route's attributes, first its
communities.  `sessions()` is sorted by peer, and counts `wanted` and `sent` routes.  The backend calls
`changed` when `sessions()` changes.  `close` is the speaker's orderly stop.  Only a speaker's first session
with a peer is `restarted`.  A `BfdChange` with `failed` ends the BGP session.  `peer_config` turns a BGPPeer
into a session's settings; its argument "a", also that of `router_id`, is the node's name.
"""

from __future__ import annotations

import math
import random
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from ipaddress import IPv4Address, ip_address
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
import trio
import trio.testing

from bgp_lite.driver.peer import Driver
from bgp_lite.host.addresses import AddressSeen
from bgp_lite.prefix import Family, Prefix, parse_prefix
from bgp_lite.wire.attributes import GRACEFUL_SHUTDOWN, Attribute, Path
from bgp_lite.wire.codec import KEEPALIVE, Framer, decode, encode
from bgp_lite.wire.messages import Capabilities, GracefulRestart, Keepalive, Notification, Open, Update
from crier.kube.model.bfdprofile import BfdProfile
from crier.kube.model.bgppeer import BgpPeer
from crier.kube.model.node import Node
from crier.kube.model.selector import Selector
from speaker.controlplane.bgp.backend import find_peers_that_keep_routes
from speaker.controlplane.bgp.bfd import BfdChange
from speaker.controlplane.bgp.native import NativeBackend
from speaker.controlplane.bgp.peer_session import CONNECT_TIME, peer_config
from speaker.controlplane.bgp.router_id import router_id, router_id_from_name
from tests.tools.kernel_locks import record_waits
from tests.tools.virtual.steady import on_steady_clock
from tests.tools.waiting import until

pytestmark = on_steady_clock

WEB, DB = parse_prefix("198.51.100.1/32"), parse_prefix("198.51.100.2/32")
NODE = Node(name="a")
SHUTDOWN, PEER_DECONFIGURED, CONFIGURATION_CHANGE, BFD_DOWN = (6, 2), (6, 3), (6, 6), (6, 10)  # Cease codes
MED = Attribute.MULTI_EXIT_DISC
WEB_ROUTE: dict[Prefix, Path] = {WEB: Path()}


def peer(name: str = "tor", port: int = 179, **more: Any) -> BgpPeer:
    found: dict[str, Any] = {"my_asn": 64500, "peer_asn": 65000, "address": ip_address("127.0.0.1"), **more}
    return BgpPeer(name=name, port=port, connect_time=1, **found)


class Router:
    """A router that records the messages of each connection."""

    def __init__(self) -> None:
        self.port = 0
        self.connections: list[list[object]] = []

    async def run(self, *, task_status: trio.TaskStatus[None]) -> None:
        (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
        self.port = listener.socket.getsockname()[1]
        task_status.started()
        await trio.serve_listeners(self._serve, [listener])

    async def _serve(self, stream: trio.abc.Stream) -> None:
        heard: list[object] = []
        self.connections.append(heard)
        # AS, hold time, router ID
        mine = Open(65000, 90, 1, Capabilities(families=frozenset(Family), asn=65000))
        await stream.send_all(encode(mine) + KEEPALIVE)
        framer = Framer()
        try:
            async for data in stream:
                framer.feed(bytes(data))
                while frame := framer.next_frame():
                    message = decode(*frame)
                    if not isinstance(message, Keepalive):
                        heard.append(message)
        except trio.BrokenResourceError:
            pass

    def prefixes(self, connection: int = -1) -> set[Prefix]:
        routes: set[Prefix] = set()
        for message in self.connections[connection] if self.connections else ():
            if isinstance(message, Update):
                routes = (routes | set(message.announced)) - set(message.withdrawn)
        return routes

    def meds(self) -> list[int]:
        updates = [each for heard in self.connections for each in heard if isinstance(each, Update)]
        return [int.from_bytes(each.value) for one in updates for each in one.attributes if each.type == MED]

    def notification(self, connection: int) -> tuple[int, int] | None:
        for message in self.connections[connection]:
            if isinstance(message, Notification):
                return int(message.code), message.subcode
        return None


@asynccontextmanager
async def running(changed=lambda: None) -> AsyncIterator[tuple[NativeBackend, Router]]:
    backend, router = NativeBackend(changed=changed, rng=random.Random(1)), Router()
    async with trio.open_nursery() as nursery:
        await nursery.start(router.run)
        nursery.start_soon(backend.run)
        yield backend, router
        nursery.cancel_scope.cancel()


@asynccontextmanager
async def announcing_web(node: Node = NODE, **settings: Any) -> AsyncIterator[tuple[NativeBackend, Router]]:
    """Run a session with the peer `tor`, and wait until the router has the route `WEB`."""
    async with running() as (backend, router):
        backend.apply([peer(port=router.port, **settings)], {"tor": WEB_ROUTE}, node)
        await until(lambda: router.prefixes() == {WEB})
        yield backend, router


def session_states(backend: NativeBackend) -> dict[str, str]:
    return {view.peer: view.state for view in backend.sessions()}


async def test_a_session_waits_for_kernel_locks_only_in_threads(monkeypatch) -> None:
    on_loop, in_threads = record_waits(monkeypatch)
    async with announcing_web():
        assert (on_loop, bool(in_threads)) == ([], True)


async def test_a_peer_that_stays_the_same_keeps_its_session() -> None:
    async with announcing_web() as (backend, router):
        here = peer(port=router.port)
        backend.apply([peer(port=router.port)], {"tor": {WEB: WEB_ROUTE[WEB], DB: Path()}}, NODE)
        await until(lambda: router.prefixes() == {WEB, DB})
        backend.apply([here], {"tor": {DB: Path((1,))}}, NODE)
        await until(lambda: router.prefixes() == {DB})
        (view,) = backend.sessions()
        assert (view.state, view.wanted, view.sent, view.last_error) == ("Established", 1, 1, "")
        assert view.counters["opens_sent"] == 1
        assert len(router.connections) == 1


async def test_the_end_of_rib_follows_the_last_route() -> None:
    """At the end-of-RIB, a router with graceful restart removes the routes that it has not got again."""

    def list_updates() -> list[Update]:
        return [each for each in router.connections[0] if isinstance(each, Update)]

    async with running() as (backend, router):
        backend.incomplete = {"tor"}
        backend.apply([peer(port=router.port)], {"tor": WEB_ROUTE}, NODE)
        await until(lambda: router.prefixes() == {WEB})
        backend.incomplete = ()
        backend.apply([peer(port=router.port)], {"tor": {**WEB_ROUTE, DB: Path()}}, NODE)
        await until(
            lambda: router.prefixes() == {WEB, DB} and any(each.end_of_rib for each in list_updates())
        )
        assert [each.announced for each in list_updates()] == [(WEB,), (DB,), ()]


async def test_flush_waits_for_the_updates_but_not_for_a_session_that_is_down(monkeypatch):
    monkeypatch.setattr("bgp_lite.driver.peer.FLUSH_TIMEOUT", math.inf)
    async with running() as (backend, router):
        here = peer(port=router.port)
        backend.apply([here], {"tor": WEB_ROUTE}, NODE)
        await backend.flush()
        assert session_states(backend) != {"tor": "Established"}
        await until(lambda: router.prefixes() == {WEB})
        backend.apply([here], {"tor": {DB: Path()}}, NODE)
        await backend.flush()
        assert set(backend.announced_routes()["tor"]) == {DB}


async def test_each_med_reaches_the_router_and_each_change_calls_changed() -> None:
    async with running(changed := Mock()) as (backend, router):
        backend.set_meds({"tor": 7})
        backend.apply([peer(port=router.port, bfd=BfdProfile(name="fast"))], {"tor": WEB_ROUTE}, NODE)
        assert (changed.call_count, backend.sessions()[0].bfd) == (1, "Down")
        created = backend.sessions()[0].since  # the time of the last change of the BGP state
        await until(lambda: router.meds() == [7])
        backend.set_meds({"tor": 8})
        await until(lambda: router.meds() == [7, 8])
        assert backend.unnumbered_peer_address("tor") == "127.0.0.1"  # also works for a numbered peer
        changed.reset_mock()
        for _ in range(2):
            backend.handle_bfd(BfdChange("tor", "Up", failed=False, counters={}))
            assert changed.call_count == 1
        (view,) = backend.sessions()
        assert (view.bfd, view.state) == ("Up", "Established")
        assert view.since != created


async def test_a_changed_peer_gets_a_new_session() -> None:
    async with running() as (backend, router):
        backend.apply([peer(port=router.port, hold_time=60)], {}, NODE)  # it is replaced before it runs
        backend.handle_bfd(BfdChange("tor", "Down", failed=True, counters={}))
        backend.apply([peer(port=router.port)], {"tor": WEB_ROUTE}, NODE)
        await until(lambda: router.prefixes() == {WEB})
        backend.apply([peer(port=router.port, hold_time=30)], {"tor": WEB_ROUTE}, NODE)
        await until(lambda: len(router.connections) == 2 and router.prefixes() == {WEB})
        assert router.notification(0) == CONFIGURATION_CHANGE
        hold = [each.hold_time for routes in router.connections for each in routes if isinstance(each, Open)]
        assert hold == [90, 30]  # 90 s is the default
        (view,) = backend.sessions()
        assert view.counters["opens_sent"] == 2  # of the process, not of the session


@pytest.mark.parametrize(
    "change",
    [
        {"node_selectors": (Selector(),)},
        {"connect_time": 5},
        {"bfd": BfdProfile(name="fast", receive_interval=50)},
        {"keepalive_time": 7},
        {"hold_time": 240},  # the router's hold time, which is 90 s, still applies
        {"peer_asn": "external"},  # accepts any AS but the own one
        {"local_asn": 64500},  # the same as `my_asn`
        {"router_id": IPv4Address("127.0.0.1")},  # the same as the automatic one
        {"source": ip_address("127.0.0.1")},
        {"multihop": True},  # the TTL is 255 in any case
        {"password_secret": "tor"},  # only the Secret's name; the password stays the same
        {"name": "router"},
    ],
    ids=lambda change: next(iter(change)),
)
async def test_a_change_that_the_router_does_not_notice_keeps_the_session(change: dict[str, Any]) -> None:
    async with announcing_web() as (backend, router):
        before = peer(port=router.port)
        since = backend.sessions()[0].since
        after = replace(before, **change)
        backend.apply([after], {after.name: {DB: Path()}}, NODE)
        await until(lambda: router.prefixes() == {DB})
        assert len(router.connections) == 1
        assert (backend.sessions()[0].since, backend.sessions()[0].peer) == (since, after.name)


@pytest.mark.parametrize(
    ("change", "notification"), [({"hold_time": 30}, None), ({"local_asn": 64999}, CONFIGURATION_CHANGE)]
)
async def test_with_graceful_restart_only_a_new_as_number_causes_a_notification(change, notification):
    async with announcing_web(graceful_restart=True) as (backend, router):
        before = peer(port=router.port, graceful_restart=True)
        backend.apply([replace(before, **change)], {"tor": WEB_ROUTE}, NODE)
        await until(lambda: len(router.connections) == 2 and router.prefixes() == {WEB})
        assert router.notification(0) == notification


async def test_a_removed_peer_gets_a_notification() -> None:
    async with announcing_web() as (backend, router):
        backend.apply([], {}, NODE)
        assert session_states(backend) == {}
        await until(lambda: router.notification(0) == PEER_DECONFIGURED)


async def test_close_drains_then_withdraws_then_sends_cease() -> None:
    async with announcing_web() as (backend, router):
        await backend.close()
        await until(lambda: router.notification(0) == SHUTDOWN)
        updates = [each for each in router.connections[0] if isinstance(each, Update) and not each.end_of_rib]
        leaving, gone = updates[-2:]
        value = GRACEFUL_SHUTDOWN.to_bytes(4, "big")
        assert leaving.announced == (WEB,)
        assert any(value in attribute.value for attribute in leaving.attributes)
        assert (gone.announced, gone.withdrawn) == ((), (WEB,))


@pytest.mark.parametrize("has_graceful_restart", [False, True])
def test_only_the_first_session_with_graceful_restart_reports_a_restart(has_graceful_restart: bool) -> None:
    tor = peer(graceful_restart=has_graceful_restart)
    assert peer_config(tor, "a", restarted=True).restarted == has_graceful_restart
    assert not peer_config(tor, "a", restarted=False).restarted


async def test_cancellation_closes_without_a_notification() -> None:
    async with announcing_web(graceful_restart=True) as (_, router):
        (hello,) = [each for each in router.connections[0] if isinstance(each, Open)]
        promised = hello.capabilities.graceful_restart  # the restart time is 120 s
        assert isinstance(promised, GracefulRestart)
        assert (promised.restarting, promised.restart_time, set(promised.forwarding)) == (
            True,
            120,
            {Family.IPV4},
        )
    assert router.notification(0) is None


async def test_with_graceful_restart_close_sends_no_notification() -> None:
    async with announcing_web(graceful_restart=True) as (backend, router):
        before = len(router.connections[0])
        await backend.close()
        backend.apply([], {}, NODE)  # ignored after `close`
        assert list(session_states(backend)) == ["tor"]
    assert len(router.connections[0]) == before, "nothing withdrawn, no NOTIFICATION"


@pytest.mark.parametrize("node", [replace(NODE, leaving=True), replace(NODE, without_speaker=True)])
async def test_a_node_that_may_get_no_next_speaker_withdraws_in_spite_of_graceful_restart(node: Node) -> None:
    async with announcing_web(node, graceful_restart=True) as (backend, router):
        await backend.close()
        await until(lambda: router.notification(0) == SHUTDOWN)


async def test_bfd_ends_the_session_and_it_tries_again() -> None:
    async with announcing_web() as (backend, router):
        backend.handle_bfd(BfdChange("tor", "Down", failed=True, counters={}))
        await until(lambda: len(router.connections) == 2 and router.prefixes() == {WEB})
        assert router.notification(0) == BFD_DOWN
        assert "BFD" in backend.sessions()[0].last_error
        backend.handle_bfd(BfdChange("removed", "Down", failed=True, counters={}))  # no such peer


async def test_each_change_of_a_session_is_logged_once(caplog):
    caplog.set_level("INFO", logger="speaker")
    async with announcing_web() as (backend, _):
        for state, failed in (("Up", False), ("Up", False), ("Down", True)):
            backend.handle_bfd(BfdChange("tor", state, failed=failed, counters={}))
        await until(lambda: session_states(backend) != {"tor": "Established"})
        assert (backend.announced_routes(), backend.sessions()[0].sent) == ({"tor": {}}, 0)
    logged = ["bgp_session_up", "bfd_session", "bfd_session", "bgp_session_ended_by_bfd", "bgp_session_down"]
    assert caplog.messages[: len(logged)] == logged
    up, bfd_up, bfd_down = (record.crier_fields for record in caplog.records[:3])
    assert (up["address"], bfd_up["was"], bfd_down["was"]) == ("127.0.0.1", None, "Up")


async def test_a_session_that_is_down_is_replaced_at_once_after_any_change(monkeypatch, nursery):
    """The new session, a second call of `Driver.run`, connects without waiting for the retry timer."""
    backend, runs = NativeBackend(rng=random.Random(1)), AsyncMock(side_effect=trio.sleep_forever)
    monkeypatch.setattr(Driver, "run", runs)
    monkeypatch.setattr(Driver, "stop", AsyncMock())
    nursery.start_soon(backend.run)
    backend.apply([peer()], {}, NODE)
    await until(lambda: runs.call_count == 1)
    assert backend.unnumbered_peer_address("tor") == ""  # unknown so far
    backend.apply([peer()], {}, NODE)
    await trio.testing.wait_all_tasks_blocked()
    assert runs.call_count == 1
    backend.apply([replace(peer(), connect_time=5)], {}, NODE)
    await until(lambda: runs.call_count == 2)


async def test_applying_the_same_peers_and_routes_costs_a_session_nothing(monkeypatch):
    async with announcing_web() as (backend, router):
        with monkeypatch.context() as patch:
            patch.setattr(Driver, "send_changes", work := Mock())
            patch.setattr(Driver, "perform", work)
            backend.apply([peer(port=router.port)], {"tor": WEB_ROUTE}, NODE)
        work.assert_not_called()


async def test_changed_is_called_for_the_states_and_errors_of_sessions() -> None:
    heard = set()

    def changed():
        heard.update((view.peer, view.state, bool(view.last_error)) for view in backend.sessions())

    async with running(changed) as (backend, router):
        backend.apply([peer("nowhere", address=None, interface="nosuch0")], {}, NODE)
        await until(lambda: ("nowhere", "Idle", True) in heard)
        backend.apply([peer(port=router.port)], {}, NODE)
        await until(lambda: ("tor", "OpenSent", False) in heard)


async def test_routes_that_the_session_cannot_carry_are_its_error() -> None:
    async with running() as (backend, router):
        backend.apply([peer(port=router.port)], {"tor": {parse_prefix("2001:db8::1/128"): Path()}}, NODE)
        await until(lambda: backend.sessions()[0].withheld == (6,))  # the IP version; the session is IPv4
        assert "IPv6" in backend.sessions()[0].last_error


async def test_a_session_that_cannot_be_created_does_not_affect_others() -> None:
    async with running() as (backend, router):
        nowhere = peer("nowhere", address=None, interface="nosuch0")
        backend.apply([peer(port=router.port), nowhere], {"tor": WEB_ROUTE, "nowhere": WEB_ROUTE}, NODE)
        await until(lambda: session_states(backend)["tor"] == "Established")
        await until(lambda: backend.sessions()[0].last_error)
        first = backend.sessions()[0]
        assert (first.peer, first.state, first.address) == ("nowhere", "Idle", "nosuch0")
        assert first.last_error == "cannot prepare the session: there is no interface 'nosuch0'"


def test_every_field_reaches_the_session() -> None:
    full = peer(
        local_asn=64999,
        source=ip_address("127.0.0.9"),
        hold_time=30,
        keepalive_time=10,
        router_id=IPv4Address("10.1.1.1"),
        password=b"key",
        graceful_restart=True,
        multihop=True,
        vrf="red",
        dual_stack=True,
    )
    found = peer_config(full, "a", restarted=True)
    assert (found.local_as, found.peer_as, found.router_id) == (64999, 65000, "10.1.1.1")
    assert (found.source, found.device, found.multihop) == ("127.0.0.9", "red", True)
    assert (found.hold_time, found.keepalive_time, found.connect_time) == (30, 10, 1)
    assert (found.password, found.restart_time, found.restarted) == (b"key", 120, True)
    assert found.families == frozenset(Family)
    assert found.hostname == "a"


def test_an_unnumbered_peer_keeps_a_known_router_id_and_gets_the_default_connect_time() -> None:
    unnumbered = BgpPeer(name="tor", my_asn=64500, peer_asn=65000, interface="lo")
    found = peer_config(unnumbered, "a", restarted=False, identifier="10.1.1.1")
    assert (found.interface, found.router_id, found.connect_time) == ("lo", "10.1.1.1", CONNECT_TIME)


@pytest.mark.parametrize(
    ("node", "kept"),
    [
        pytest.param(NODE, ["graceful"], id="a next speaker will come"),
        pytest.param(replace(NODE, leaving=True), [], id="the node leaves"),
        pytest.param(replace(NODE, without_speaker=True), [], id="the DaemonSet excludes the node"),
    ],
)
def test_peers_with_graceful_restart_keep_the_routes_for_a_next_speaker(node, kept):
    peers = [peer("graceful", graceful_restart=True), peer("plain")]
    assert [each.name for each in find_peers_that_keep_routes(peers, node)] == kept


@pytest.mark.parametrize(
    ("name", "expected"), [("node-1", "95.28.242.19"), ("kind-worker", "192.61.154.117")]
)
def test_the_router_id_from_the_node_name_is_that_of_metallb(name: str, expected: str) -> None:
    assert router_id_from_name(name) == expected


def test_a_name_with_the_checksum_0_gives_a_valid_router_id() -> None:
    assert router_id_from_name("") == "1.0.0.0"


def test_the_router_id_is_the_address_of_the_session() -> None:
    assert router_id(peer(), "a") == "127.0.0.1"
    assert router_id(peer(source=ip_address("127.0.0.7")), "a") == "127.0.0.7"
    assert router_id(peer(address=ip_address("::1")), "a") == "127.0.0.1"  # the interface's IPv4 address
    assert router_id(peer(address=None, interface="lo"), "a") == "127.0.0.1"
    assert router_id(peer(source=ip_address("2001:db8::1")), "a") == router_id_from_name("a")  # not local


def test_an_interface_without_ipv4_gives_the_router_id_of_the_node_name(monkeypatch):
    only_ipv6 = AddressSeen(socket.if_nametoindex("lo"), ip_address("::1").packed, 0, 128, scope=254)  # host
    monkeypatch.setattr("speaker.controlplane.bgp.router_id.addresses", lambda: [only_ipv6])
    assert router_id(peer(address=None, interface="lo"), "a") == router_id_from_name("a")
