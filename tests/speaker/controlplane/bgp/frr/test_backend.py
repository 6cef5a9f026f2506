"""Tests FrrBackend with real FRR daemons and routers.

`Speaker` runs FRR's daemons for the node 10.9.0.2, and `Bird` and `Frr` are routers at 10.9.0.N and fd09::N,
by default in AS 65000, all in network namespaces.  `apply` gives the backend peers and routes: the same for
all, or by the peer's name.  `session` returns the backend's view of a session, by default that with `tor`.
`peer()` is `tor` at 10.9.0.1 in AS 65000, seen from AS 65001.  `paths(...)` builds routes, a router's
`count` is the number that it has, and `Speaker.paths` locates FRR's files.  In the view, `wanted` and `sent`
count routes, `since` is the last change of state, and `withheld` has the IP versions that are not sent.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from bgp_lite.wire.attributes import WELL_KNOWN, parse_community
from bgp_lite.wire.attributes import Path as RoutePath
from crier.kube.model.bfdprofile import BfdProfile
from speaker.controlplane.bgp.frr.backend import FrrBackend, FrrPaths
from tests.bgp_lite.rig import Bird, Frr, Rig, ip, rig
from tests.speaker.controlplane.bgp.frr.rig import Speaker, apply, paths, peer, session
from tests.tools.waiting import until

pytestmark = [pytest.mark.netns, pytest.mark.system]

SEVEN = parse_community("65001:7")
assert isinstance(SEVEN, int)
WITH_ATTRIBUTES = RoutePath(communities=(SEVEN,), large_communities=((65001, 1, 2),), local_pref=250)
NO_ADVERTISE = RoutePath(communities=(WELL_KNOWN["no-advertise"],))
"""The community 65535:65282.  The node's FRR must send the route with it, and not obey it."""
FAST = BfdProfile(name="fast", receive_interval=350, transmit_interval=350)
"""A short detection time that a busy machine still meets."""
ROUTER_WITH_ALL_SETTINGS = """
 neighbor 10.9.0.22 remote-as 65001
 neighbor 10.9.0.22 timers connect 1
 neighbor 10.9.0.22 password s3"cret
 neighbor 10.9.0.22 ebgp-multihop 5
 neighbor 10.9.0.22 bfd
 neighbor 10.9.0.22 bfd profile fast
 neighbor fd09::2 remote-as 65077
 neighbor fd09::2 timers connect 1
 address-family ipv4 unicast
  neighbor 10.9.0.22 activate
 exit-address-family
 address-family ipv6 unicast
  neighbor fd09::2 activate
 exit-address-family
"""
UNNUMBERED = """
 neighbor eth0 interface remote-as external
 neighbor eth0 timers connect 1
 neighbor eth0 bfd profile fast
 address-family ipv4 unicast
  neighbor eth0 activate
 exit-address-family
 address-family ipv6 unicast
  neighbor eth0 activate
 exit-address-family
"""


@pytest.fixture
def lan(tmp_path: Path) -> Iterator[Rig]:
    with rig(tmp_path) as made:
        yield made


async def test_a_prepended_as_path_reaches_the_router(lan: Rig, nursery: trio.Nursery) -> None:
    bird, node_frr = Bird(lan, 1, local_as=65000), Speaker(lan)
    backend = FrrBackend(node_frr.paths)
    nursery.start_soon(backend.run)
    apply(backend, [peer()], paths("203.0.113.9/32", path=RoutePath(prepend=2)))
    await until(lambda: "BGP.as_path: 65001 65001 65001" in bird.routes())
    apply(backend, [peer()], paths("203.0.113.9/32"))
    await until(lambda: "BGP.as_path: 65001\n" in bird.routes())


async def test_routes_reach_a_router_change_and_go(lan: Rig, nursery: trio.Nursery) -> None:
    """The session is iBGP, because only iBGP carries the local preference."""
    bird, node_frr = Bird(lan, 1, local_as=65001), Speaker(lan)
    backend = FrrBackend(node_frr.paths)
    nursery.start_soon(backend.run)
    peers = [peer(dual_stack=True, hold_time=9, peer_asn="internal")]  # IPv4 and IPv6 routes in one session
    apply(backend, peers, paths("203.0.113.9/32", "2001:db8::9/128", path=WITH_ATTRIBUTES))
    await until(lambda: bird.count() == 2)
    routes = bird.routes()
    for said in ("community: (65001,7)", "large_community: (65001, 1, 2)", "local_pref: 250"):
        assert f"BGP.{said}" in routes
    await until(lambda: session(backend).sent == 2)
    view = session(backend)
    assert (view.state, view.last_error, view.wanted) == ("Established", "", 2)
    assert min(view.counters["opens_sent"], view.counters["updates_total"]) >= 1

    peers = [replace(peers[0], connect_time=7, keepalive_time=2, bfd=FAST)]  # needs no new session
    apply(backend, peers, paths("203.0.113.9/32", "203.0.113.10/32", "2001:db8::9/128"))
    await until(lambda: "timers connect 7" in node_frr.show("show running-config"))
    await until(lambda: bird.count() == 3 and "BGP.community" not in bird.routes())
    apply(backend, peers, paths("198.51.100.0/24"))
    await until(lambda: bird.count() == 1 and "198.51.100.0/24" in bird.routes())
    assert session(backend).since == view.since, "the session stayed"

    nursery.cancel_scope.cancel()
    with trio.CancelScope(shield=True):
        await backend.close()
        await until(lambda: bird.count() == 0)
        assert "crier" not in node_frr.show("show running-config")


async def test_only_a_peer_with_graceful_restart_outlives_the_speaker(
    lan: Rig, nursery: trio.Nursery
) -> None:
    one, other, node_frr = Bird(lan, 1), Bird(lan, 3), Speaker(lan)
    backend = FrrBackend(node_frr.paths)
    nursery.start_soon(backend.run)
    apply(backend, [peer(graceful_restart=True), peer("two", "10.9.0.3")], paths("203.0.113.9/32"))
    await until(lambda: one.count() == other.count() == 1)
    nursery.cancel_scope.cancel()
    with trio.CancelScope(shield=True):
        await backend.close()
        await until(lambda: other.count() == 0)
        assert "neighbor 10.9.0.1 " in node_frr.show("show running-config")
        assert one.count() == 1


async def test_peers_have_their_own_routes_and_do_not_affect_each_other(
    lan: Rig, nursery: trio.Nursery
) -> None:
    one, other, node_frr = Bird(lan, 1), Bird(lan, 3), Speaker(lan)
    backend = FrrBackend(node_frr.paths)
    nursery.start_soon(backend.run)
    stays, second = peer("one"), peer("two", "10.9.0.3")
    astray = peer("two", "10.9.0.3", peer_asn=65099)  # the router is in AS 65000
    wrong = [
        peer("far", interface="eth0", multihop=True),  # FRR refuses this combination
        peer("spaced", "10.9.0.5", password=b"not to be seen"),  # FRR takes no spaces
    ]
    apply(backend, [stays, astray], paths("203.0.113.1/32"))
    await until(lambda: one.count() == 1)
    await until(lambda: "OPEN Message Error/Bad Peer AS" in session(backend, "two").last_error)
    apply(backend, [stays, peer("two", "10.9.0.3", local_asn=64999)], paths("203.0.113.1/32"))
    why = "Likely cause: it expects another AS number than 64999"
    await until(lambda: why in session(backend, "two").last_error)
    await until(lambda: session(backend, "one").state == "Established")
    since = session(backend, "one").since

    announced_routes = {
        "one": paths("203.0.113.1/32") | paths("203.0.113.2/32", path=WITH_ATTRIBUTES),
        "two": paths("203.0.113.2/32") | paths("203.0.113.3/32", path=NO_ADVERTISE),
    }
    apply(backend, [stays, second, *wrong], announced_routes)
    await until(lambda: (one.count(), other.count()) == (2, 2))
    assert "203.0.113.1/32" not in other.routes()
    assert "BGP.community: (65001,7)" not in other.routes(), (
        "the same prefix, with other attributes for the other peer"
    )
    assert "BGP.community: (65535,65282)" in other.routes()
    assert "BGP.community: (65001,7)" in one.routes()
    refusal = await until(lambda: session(backend, "far").last_error)
    assert refusal.startswith("FRR refuses 'neighbor eth0 ebgp-multihop'")
    assert "spec.password" in session(backend, "spaced").last_error
    assert not any("not to be seen" in view.last_error for view in backend.sessions())

    apply(backend, [stays, *wrong], announced_routes)
    await until(lambda: other.count() == 0)
    configuration = node_frr.show("show running-config")
    assert "neighbor 10.9.0.1 " in configuration
    assert "neighbor 10.9.0.3 " not in configuration
    assert "neighbor eth0 " not in configuration, "half a session is none"  # FRR refused one line of `far`
    await until(lambda: session(backend, "one").sent == 2)
    assert session(backend, "one").since == since


async def test_sessions_and_routes_survive_restarts_of_the_backend_and_of_the_daemons(
    lan: Rig, nursery: trio.Nursery
) -> None:
    """A restarted control plane changes nothing.  A restarted daemon gets the whole configuration."""
    bird, node_frr = Bird(lan, 1, extra="bfd on;"), Speaker(lan)
    peers, routes = [peer(bfd=FAST)], paths("203.0.113.9/32", path=WITH_ATTRIBUTES) | paths("203.0.113.10/32")
    with trio.CancelScope() as first_life:
        async with trio.open_nursery() as inner:
            first = FrrBackend(node_frr.paths)
            inner.start_soon(first.run)
            apply(first, peers, routes)
            await until(lambda: bird.count() == 2)
            await until(lambda: session(first).bfd == "Up")
            first_life.cancel()
    # An incomplete entry, as after a kill during a write, and configuration of another owner.
    left = ["-c", "configure terminal", "-c", "route-map crier-out-tor permit 7", "-c", "exit"]
    theirs = ["-c", "router bgp 65001", "-c", "neighbor 10.9.0.99 remote-as 65099"]
    await trio.run_process(["vtysh", "-N", node_frr.host, "-d", "bgpd", *left, *theirs])
    configuration = node_frr.show("show running-config")
    assert "crier-out-tor permit 7" in configuration

    await until(lambda: bird.count() == 2)
    sessions = bird.log.read_text().count("BGP session established")
    second = FrrBackend(node_frr.paths)
    nursery.start_soon(second.run)
    apply(second, peers, routes)
    await until(lambda: session(second).state == "Established")
    await until(lambda: "permit 7" not in node_frr.show("show running-config"))
    assert node_frr.show("show running-config") == configuration.replace(
        "route-map crier-out-tor permit 7\nexit\n!\n", ""
    )
    assert bird.log.read_text().count("BGP session established") == sessions > 0

    node_frr.kill("bgpd")
    await until(lambda: session(second).state == "Idle" and "bgpd" in session(second).last_error)
    node_frr.start("bgpd")
    await until(lambda: session(second).state == "Established" and session(second).sent == 2)
    await until(lambda: bird.count() == 2 and "BGP.community: (65001,7)" in bird.routes())
    node_frr.kill("bfdd")
    node_frr.start("bfdd")
    await until(lambda: "receive-interval 350" in node_frr.show("show running-config"))
    await until(lambda: session(second).bfd == "Up")


async def test_the_router_sees_the_settings_of_each_peer(lan: Rig, nursery: trio.Nursery) -> None:
    frr, node_frr = Frr(lan, 1, peers=ROUTER_WITH_ALL_SETTINGS), Speaker(lan)
    ip("-n", node_frr.host, "addr", "add", "10.9.0.22/24", "dev", "eth0")
    backend = FrrBackend(node_frr.paths)
    nursery.start_soon(backend.run)
    four = peer(
        "four",
        source="10.9.0.22",
        password=b's3"cret',
        multihop=True,
        bfd=FAST,
        graceful_restart=True,
        hold_time=30,
        keepalive_time=7,
    )
    six = peer("six", "fd09::1", peer_asn="external", local_asn=65077)
    apply(backend, [four, six], {"four": paths("203.0.113.9/32"), "six": paths("2001:db8::9/128")})
    await until(lambda: frr.prefixes() == {"203.0.113.9/32"} and frr.prefixes("ipv6") == {"2001:db8::9/128"})
    await until(lambda: session(backend, "four").bfd == "Up")
    seen = frr.neighbor("10.9.0.22")
    assert (seen["bgpTimerHoldTimeMsecs"], seen["gracefulRestartInfo"]["remoteGrMode"]) == (30_000, "Restart")
    assert seen["gracefulRestartInfo"]["ipv4Unicast"]["fBit"] is True  # forwarding survives a restart
    assert seen["peerBfdInfo"]["type"] == "multi hop"
    route = frr.ask("show bgp ipv6 unicast 2001:db8::9/128")["paths"][0]
    assert route["aspath"]["string"] == "65077"
    ours = node_frr.show("show bgp neighbors 10.9.0.1")
    assert "keepalive interval is 7 seconds" in ours


async def test_a_family_that_the_router_does_not_exchange_is_reported(
    lan: Rig, nursery: trio.Nursery
) -> None:
    four = " neighbor 10.9.0.2 remote-as 65001\n address-family ipv4 unicast\n  neighbor 10.9.0.2 activate\n"
    frr, node_frr = Frr(lan, 1, peers=four), Speaker(lan)
    backend = FrrBackend(node_frr.paths)
    nursery.start_soon(backend.run)
    apply(backend, [peer(dual_stack=True)], paths("203.0.113.9/32", "2001:db8::9/128"))
    await until(lambda: frr.prefixes() == {"203.0.113.9/32"})
    await until(lambda: session(backend).withheld == (6,))
    assert session(backend).last_error.startswith(
        "IPv6 unicast routes are not sent. Likely cause: the router"
    )
    apply(backend, [peer(dual_stack=True)], paths("203.0.113.9/32"))
    await until(lambda: (session(backend).withheld, session(backend).last_error) == ((), ""))


async def test_an_unnumbered_session_carries_both_families(lan: Rig, nursery: trio.Nursery) -> None:
    frr, node_frr = Frr(lan, 1, peers=UNNUMBERED), Speaker(lan)
    backend = FrrBackend(node_frr.paths)
    nursery.start_soon(backend.run)
    peers = [peer(interface="eth0", peer_asn="external", bfd=FAST)]
    apply(backend, peers, paths("203.0.113.9/32", "2001:db8::9/128"))
    await until(lambda: frr.prefixes() == {"203.0.113.9/32"} and frr.prefixes("ipv6") == {"2001:db8::9/128"})
    await until(lambda: session(backend).state == "Established" and session(backend).bfd == "Up")
    assert session(backend).address == "eth0"
    assert "203.0.113.9 " in await until(
        lambda: "\n".join(line for line in lan.routes(frr.host).splitlines() if "via inet6 fe80::" in line)
    )
    apply(backend, [], {})
    await until(lambda: not frr.prefixes())


async def test_vtysh_is_used_without_sockets(
    lan: Rig, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, nursery: trio.Nursery
) -> None:
    """Without FRR's vty sockets, the backend configures FRR by a file, and cannot read the sessions."""
    bird, node_frr = Bird(lan, 1, extra="bfd on;"), Speaker(lan)
    node_frr.install_vtysh(tmp_path / "bin", monkeypatch)
    # The directory of the sockets and the PID file of MetalLB's reloader do not exist.
    backend = FrrBackend(
        FrrPaths(tmp_path / "nowhere", tmp_path / "frr.conf", tmp_path / "pid"), debounce=0.1
    )
    nursery.start_soon(backend.run)
    peers = [peer(bfd=FAST, dual_stack=True)]
    apply(backend, peers, paths("203.0.113.9/32", "2001:db8::9/128", path=WITH_ATTRIBUTES))
    await until(lambda: bird.count() == 2 and "BGP.community: (65001,7)" in bird.routes())
    apply(backend, peers, paths("203.0.113.10/32"))
    await until(lambda: bird.count() == 1 and "203.0.113.10/32" in bird.routes())
    assert "cannot be seen" in session(backend).last_error
    apply(backend, [], {})
    await until(lambda: bird.count() == 0)
    await until(lambda: "crier-" not in node_frr.show("show running-config"))
