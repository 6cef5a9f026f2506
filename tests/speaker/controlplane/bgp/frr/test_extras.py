"""Tests the ConfigMap `bgpextras`, whose lines users add to the configuration of FRR.

In the last tests, `Speaker` runs FRR's daemons for the node 10.9.0.2, and `Bird` and `Frr` are routers at
10.9.0.N, all in network namespaces.  `apply` gives the backend peers and routes, and `session` returns its
view of the session with 10.9.0.1.  `BASE` has Crier's own lines.  For a change from an old text to a new one,
`removal_lines` undoes the deleted lines, and `restored_lines` repeats those of Crier that they had
overwritten.  A `Line` is (enclosing sections, text).
"""

from __future__ import annotations

from ipaddress import ip_address

import pytest
from hypothesis import given
from hypothesis import strategies as st

from crier.kube.model.bgppeer import BgpPeer
from crier.kube.model.node import Node
from speaker.controlplane.bgp.frr.backend import FrrBackend, FrrPaths
from speaker.controlplane.bgp.frr.extras import (
    Line,
    attached_route_maps,
    group_by_section,
    parse,
    removal_lines,
    restored_lines,
)
from speaker.controlplane.bgp.frr.render import render_peers
from tests.bgp_lite.rig import Bird, Frr, rig
from tests.speaker.controlplane.bgp.frr.rig import Speaker, apply, paths, peer, session
from tests.tools.waiting import until

ROUTER, FAMILY = "router bgp 65001", "address-family ipv4 unicast"
# It has `no bgp default ipv4-unicast`, and the neighbor's `timers 30 90`, `port 179` and route-map crier-in.
BASE = render_peers(
    [BgpPeer(name="tor", my_asn=65001, peer_asn=65000, address=ip_address("10.9.0.1"))],
    Node(name="iris1", internal_ips=("10.9.0.2",)),
)

INDENTED = """\
! a comment
ip prefix-list near seq 5 permit 10.0.0.0/8 le 32
route-map near-only permit 10
 match ip address prefix-list near
exit
!
router bgp 65001
 neighbor 10.9.0.1  ttl-security hops 1
 address-family ipv4 unicast
\tneighbor 10.9.0.1 route-map near-only in
 exit-address-family
!
ip prefix-list far seq 5 deny any
"""
FLAT = """\
ip prefix-list near seq 5 permit 10.0.0.0/8 le 32
route-map near-only permit 10
match ip address prefix-list near
router bgp 65001
neighbor 10.9.0.1 ttl-security hops 1
address-family ipv4 unicast
neighbor 10.9.0.1 route-map near-only in
exit-address-family

end
ip prefix-list far seq 5 deny any
"""


@pytest.mark.parametrize("text", [INDENTED, FLAT], ids=["indented", "flat"])
def test_lines_are_parsed_with_their_sections(text: str) -> None:
    assert parse(text) == (
        Line((), "ip prefix-list near seq 5 permit 10.0.0.0/8 le 32"),
        Line((), "route-map near-only permit 10", opens=True),
        Line(("route-map near-only permit 10",), "match ip address prefix-list near"),
        Line((), ROUTER, opens=True),
        Line((ROUTER,), "neighbor 10.9.0.1 ttl-security hops 1"),
        Line((ROUTER,), FAMILY, opens=True),
        Line((ROUTER, FAMILY), "neighbor 10.9.0.1 route-map near-only in"),
        Line((), "ip prefix-list far seq 5 deny any"),
    )


@given(st.text(alphabet="abr \t\n!#", max_size=60) | st.text(max_size=60))
def test_any_text_can_be_parsed(text: str) -> None:
    for line in parse(text):
        assert line.text == " ".join(line.text.split()) != ""
    said = [text for _, texts in group_by_section(parse(text)) for text in texts]
    assert said == [line.text for line in parse(text)]


def test_old_lines_are_removed_in_reverse_order_except_those_that_crier_also_has() -> None:
    old = parse(f"{INDENTED}router bgp 65001\n no bgp default ipv4-unicast\n timers bgp 3 9\n")
    assert removal_lines(old, old, BASE) == restored_lines(old, old, BASE) == ()
    # The neighbor's route-map is replaced, not removed: without one, FRR would accept all routes.
    assert removal_lines(old, (), BASE) == (
        Line((ROUTER,), "no timers bgp 3 9"),
        Line((), "no ip prefix-list far seq 5 deny any"),
        Line((ROUTER,), "no neighbor 10.9.0.1 ttl-security hops 1"),
        Line((), "no route-map near-only permit 10"),
        Line((), "no ip prefix-list near seq 5 permit 10.0.0.0/8 le 32"),
    )
    ours = restored_lines(old, (), BASE)
    assert Line((ROUTER, FAMILY), "neighbor 10.9.0.1 route-map crier-in in") in ours
    assert Line((ROUTER,), "no bgp default ipv4-unicast") in ours
    assert not any("remote-as" in line.text for line in ours), "what nobody touched is not said again"


@pytest.mark.parametrize(
    ("line", "is_removed", "restored"),
    [
        pytest.param("neighbor 10.9.0.1 timers 1 3", True, "neighbor 10.9.0.1 timers 30 90", id="replaced"),
        pytest.param("neighbor 10.9.0.1 port 179", False, "neighbor 10.9.0.1 port 179", id="also Crier's"),
        pytest.param("no neighbor 10.9.0.1 port 179", False, "neighbor 10.9.0.1 port 179", id="a removal"),
        pytest.param("neighbor 10.9.0.7 route-map x in", True, None, id="the operator's own neighbor"),
        pytest.param("vrf red", True, None, id="it only looks like a section"),
    ],
)
def test_lines_of_crier_that_were_overwritten_are_restored(line, is_removed, restored):
    old = parse(f"{ROUTER}\n {line}\n")  # the user has deleted this line of the section `router bgp`
    assert removal_lines(old, (), BASE) == (Line((ROUTER,), f"no {line}"),) * is_removed
    of_neighbors = [each.text for each in restored_lines(old, (), BASE) if each.text.startswith("neighbor")]
    assert next(iter(of_neighbors), None) == restored


def test_a_route_map_named_address_in_is_attached_to_that_peer_as_in_metallb() -> None:
    assert attached_route_maps(parse("route-map 10.9.0.7-in permit 10\n"), BASE) == ()  # no such peer
    assert attached_route_maps(parse("route-map 10.9.0.1-in permit 10\n"), BASE) == (
        Line((ROUTER, FAMILY), "neighbor 10.9.0.1 route-map 10.9.0.1-in in"),
    )


# ------------------------------------------------------------------------------------------ real FRR

ANNOUNCES = """
 neighbor 10.9.0.2 remote-as 65001
 neighbor 10.9.0.2 timers connect 1
 no bgp network import-check
 address-family ipv4 unicast
  network 198.51.99.0/24
  network 198.51.98.0/24
  neighbor 10.9.0.2 activate
 exit-address-family
"""
THEIRS = """
ip prefix-list ours permit 198.51.99.0/24
route-map 10.9.0.1-in permit 20
 match ip address prefix-list ours
router bgp 65001
 neighbor 10.9.0.1 advertisement-interval 3
 neighbor 10.9.0.77 remote-as 65077
"""


@pytest.mark.netns
@pytest.mark.system
async def test_incoming_routes_are_accepted_while_the_text_allows_it(tmp_path, nursery):
    """A change of `bgpextras` neither resets the session nor changes Crier's own lines."""
    with rig(tmp_path) as lan:
        router, node_frr = Frr(lan, 1, peers=ANNOUNCES), Speaker(lan)  # it announces two networks
        text = ""
        backend = FrrBackend(node_frr.paths, extra_lines=lambda: text)
        nursery.start_soon(backend.run)
        peers, routes = [peer()], paths("203.0.113.9/32")

        def taken() -> set[str]:
            table = node_frr.show("show bgp ipv4 unicast")
            return {net for net in ("198.51.98.0/24", "198.51.99.0/24") if net in table}

        def configuration() -> str:
            return node_frr.show("show running-config")

        apply(backend, peers, routes)
        await until(lambda: router.prefixes() >= {"203.0.113.9/32"})
        await until(lambda: session(backend).state == "Established")
        before, since = await until(configuration), session(backend).since
        assert taken() == set()  # Crier's own route-map accepts no route

        text = THEIRS  # the user's `bgpextras`
        apply(backend, peers, routes)
        await until(lambda: taken() == {"198.51.99.0/24"})
        await until(lambda: "neighbor 10.9.0.77 remote-as 65077" in configuration())
        node_frr.kill("bgpd")
        node_frr.start("bgpd")
        await until(lambda: session(backend).state == "Established" and session(backend).since != since)
        await until(lambda: taken() == {"198.51.99.0/24"})
        since = session(backend).since

        text = f"{THEIRS} neighbor 10.9.0.1 makes no sense\n"
        apply(backend, peers, routes)
        why = await until(lambda: session(backend).last_error)
        assert why == "bgpextras: FRR refuses 'neighbor 10.9.0.1 makes no sense': no daemon knows it"
        assert taken() == {"198.51.99.0/24"}

        text = ""
        apply(backend, peers, routes)
        await until(lambda: configuration() == before)
        await until(lambda: taken() == set())
        await until(lambda: session(backend).last_error == "")
        assert session(backend).since == since  # the session was not reset after the restart of bgpd
        assert router.prefixes() >= {"203.0.113.9/32"}
        nursery.cancel_scope.cancel()


@pytest.mark.netns
@pytest.mark.system
async def test_without_vty_sockets_the_extra_lines_come_and_go_by_frr_conf(tmp_path, monkeypatch, nursery):
    with rig(tmp_path) as lan:
        bird, node_frr = Bird(lan, 1), Speaker(lan)
        node_frr.install_vtysh(tmp_path / "bin", monkeypatch)
        text = "router bgp 65001\n neighbor 10.9.0.1 advertisement-interval 3\n"
        # No vty sockets, and no PID file of MetalLB's reloader.  So the backend runs `vtysh -f frr.conf`.
        where = FrrPaths(tmp_path / "nowhere", tmp_path / "frr.conf", tmp_path / "pid")
        backend = FrrBackend(where, debounce=0.1, extra_lines=lambda: text)
        nursery.start_soon(backend.run)
        apply(backend, [peer()], paths("203.0.113.9/32"))
        await until(lambda: bird.count() == 1)  # the routes that BIRD has learned
        await until(lambda: "advertisement-interval 3" in node_frr.show("show running-config"))
        text = ""
        apply(backend, [peer()], paths("203.0.113.9/32"))
        await until(lambda: "advertisement-interval 3" not in node_frr.show("show running-config"))
        assert bird.count() == 1
        nursery.cancel_scope.cancel()
