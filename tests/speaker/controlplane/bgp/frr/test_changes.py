"""Tests the FRR commands for peers and routes, and for the change from any running configuration.

`render_peers` makes the lines for peers, in `routers` by VRF.  `build_config` adds routes and MEDs by peer,
and `diff_config` returns the commands that lead there.  `predict_running_config` is the state after them.  A
*class* is a route-map that tags a group of prefixes.  `FakeBgpd` applies commands as bgpd does.  A `Block` is
(daemon, enclosing sections, lines).  A neighbor's description stores `digest`, a hash of its settings.
`render_file` writes blocks as a file, and `parse_bgpd` reads one as the running configuration.  Of two peers
that conflict, the later by name is `refused`.  A peer's `out_map` matches the tags of the classes it gets.
"""

from __future__ import annotations

from dataclasses import replace
from ipaddress import ip_address
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from bgp_lite.prefix import Prefix, parse_prefix
from bgp_lite.wire.attributes import Path
from crier.kube.model.bfdprofile import BfdProfile
from crier.kube.model.bgppeer import BgpPeer
from crier.kube.model.node import Node
from speaker.controlplane.bgp.frr.changes import (
    BGPD,
    Block,
    build_config,
    diff_config,
    entry_numbers,
    predict_running_config,
    render_file,
    resend_commands,
    set_lines,
)
from speaker.controlplane.bgp.frr.render import Neighbor, profile_lines, render_peers, without_password
from speaker.controlplane.bgp.frr.running import RunningConfig, parse_bfdd, parse_bgpd
from tests.speaker.controlplane.bgp.frr.fake import FakeBgpd, RoutesByNeighbor

NODE = Node(name="iris1", internal_ips=("10.9.0.2",))
PLAIN = [  # the lines for `peer()`
    "neighbor 10.9.0.1 remote-as 65000",
    "neighbor 10.9.0.1 port 179",
    "neighbor 10.9.0.1 timers 30 90",
    "neighbor 10.9.0.1 timers connect 30",
]


def peer(name: str = "tor", address: str = "10.9.0.1", **more: Any) -> BgpPeer:
    found = {"my_asn": 65001, "peer_asn": 65000} | more
    if "interface" not in found:
        found["address"] = ip_address(address)
    return BgpPeer(name=name, **found)


def neighbor(*peers: BgpPeer) -> Neighbor:
    return render_peers(peers, NODE).routers[""].neighbors[0]


FAST, SLOW = BfdProfile(name="fast"), BfdProfile(name="slow")


@pytest.mark.parametrize(
    ("before", "after", "stays"),
    [
        ({}, {"connect_time": 5}, True),
        ({}, {"keepalive_time": 7}, True),
        ({}, {"bfd": FAST}, True),
        ({"bfd": FAST}, {"bfd": SLOW, "connect_time": 7}, True),
        ({"bfd": FAST}, {}, False),  # many routers end the session if BFD is turned off
        ({}, {"hold_time": 30}, False),  # a session negotiates it at its start
        ({}, {"password": b"secret"}, False),
        ({}, {"dual_stack": True}, False),
    ],
)
def test_a_session_stays_if_frr_can_change_it(before, after, stays):
    old, new = (build_config(render_peers([peer(**fields)], NODE), {}) for fields in (before, after))
    running = predict_running_config(RunningConfig(), old)
    lines = [line for block in diff_config(running, new) if block.daemon == BGPD for line in block.lines]
    assert ("no neighbor 10.9.0.1" not in lines) == stays
    assert ("neighbor 10.9.0.1 remote-as 65000" not in lines) == stays
    assert lines[-1].endswith(neighbor(peer(**after)).description)  # the new digest is stored last
    assert diff_config(predict_running_config(running, new), new) == []


def test_a_neighbor_that_someone_else_has_changed_is_created_anew() -> None:
    old, new = (build_config(render_peers([peer(connect_time=time)], NODE), {}) for time in (5, 7))
    running = predict_running_config(RunningConfig(), old)
    running.routers[""].neighbors["10.9.0.1"] = "another description"
    assert any("no neighbor 10.9.0.1" in block.lines for block in diff_config(running, new))


# The fields of a BGPPeer, and the lines of `PLAIN` that they replace.  "+" adds a line.
FIELDS: list[tuple[dict[str, Any], dict[str, str | None]]] = [
    ({"peer_asn": 4200000000}, {"remote-as 65000": "remote-as 4200000000"}),
    ({"peer_asn": "external"}, {"remote-as 65000": "remote-as external"}),
    ({"peer_asn": "internal"}, {"remote-as 65000": "remote-as internal"}),
    ({"port": 1790}, {"port 179": "port 1790"}),
    ({"hold_time": 9}, {"timers 30 90": "timers 3 9"}),
    ({"hold_time": 9, "keepalive_time": 2}, {"timers 30 90": "timers 2 9"}),
    ({"hold_time": 0}, {"timers 30 90": "timers 0 0"}),
    ({"connect_time": 5}, {"timers connect 30": "timers connect 5"}),
    ({"local_asn": 65001}, {}),  # equal to `my_asn`
    ({"local_asn": 65009}, {"+": "local-as 65009 no-prepend replace-as"}),
    ({"multihop": True}, {"+": "ebgp-multihop"}),
    ({"password": b"s3|c?ret!#"}, {"+": "password s3|c?ret!#"}),
    ({"source": ip_address("10.9.0.22")}, {"+": "update-source 10.9.0.22"}),
    ({"graceful_restart": True}, {"+": "graceful-restart"}),
]


@pytest.mark.parametrize(("fields", "difference"), FIELDS, ids=[str(sorted(each[0])) for each in FIELDS])
def test_every_field_of_a_peer_changes_its_line(fields, difference):
    lines = set(neighbor(peer(**fields)).lines)
    expected = set(PLAIN)
    for old, new in difference.items():
        expected.discard(f"neighbor 10.9.0.1 {old}")
        expected.add(f"neighbor 10.9.0.1 {new}")
    assert lines == expected
    assert (neighbor(peer(**fields)).digest == neighbor(peer()).digest) == (not difference)


def test_the_families_follow_the_address_of_the_peer() -> None:
    assert neighbor(peer()).families == (4,)
    assert neighbor(peer(address="fd09::1")).families == (6,)
    assert neighbor(peer(dual_stack=True)).families == (4, 6)
    unnumbered = neighbor(peer(interface="eth0"))
    assert unnumbered.families == (4, 6)
    assert unnumbered.lines[0] == "neighbor eth0 interface remote-as 65000"
    assert not any(" port " in line for line in unnumbered.lines)


def test_ipv6_peers_skip_the_check_for_a_connected_network() -> None:
    # FRR checks only single-hop eBGP peers, and its check fails for link-local addresses.
    check = "neighbor fd09::1 disable-connected-check"
    assert check in neighbor(peer(address="fd09::1")).lines
    assert check not in neighbor(peer(address="fd09::1", multihop=True)).lines
    assert check not in neighbor(peer(address="fd09::1", peer_asn=65001)).lines
    assert check not in neighbor(peer(address="fd09::1", peer_asn="internal")).lines


def test_a_bfd_profile_is_rendered_and_attached_to_its_peer() -> None:
    profile = BfdProfile(name="fast", receive_interval=100, echo_mode=True, minimum_ttl=7)
    base = render_peers([peer(bfd=profile)], NODE)
    assert base.profiles == {"crier-bfd-fast": profile_lines(profile)}
    assert base.routers[""].neighbors[0].lines[-2:] == (
        "neighbor 10.9.0.1 bfd",
        "neighbor 10.9.0.1 bfd profile crier-bfd-fast",
    )
    assert profile_lines(profile) == (
        "receive-interval 100",
        "transmit-interval 300",  # this and the next three are the profile's defaults
        "detect-multiplier 3",
        "echo transmit-interval 50",
        "echo receive-interval 50",
        "echo-mode",
        "no passive-mode",
        "minimum-ttl 7",
    )
    assert parse_bfdd("bfd\n profile theirs\n exit\n profile crier-bfd-fast\n exit\nexit\n") == {
        "crier-bfd-fast"
    }


def test_a_router_for_each_vrf() -> None:
    base = render_peers(
        [peer("a"), peer("b", vrf="red", my_asn=65002), peer("c", "10.9.0.3", vrf="default")], NODE
    )
    assert base.refused == {}
    assert [router.command for router in base.routers.values()] == [
        "router bgp 65001",
        "router bgp 65002 vrf red",
    ]
    assert [each.peer for each in base.routers[""].neighbors] == ["a", "c"]


def test_the_router_id_is_set_only_if_it_is_given_or_the_node_has_only_ipv6_addresses() -> None:
    given = render_peers([peer(router_id=ip_address("1.2.3.4"))], NODE)
    assert "bgp router-id 1.2.3.4" in given.routers[""].lines
    assert not any("router-id" in line for line in render_peers([peer()], NODE).routers[""].lines)
    assert not any("router-id" in line for line in render_peers([peer()], Node(name="a")).routers[""].lines)
    only_six = Node(name="node-1", internal_ips=("fd09::2",))
    assert "bgp router-id 95.28.242.19" in render_peers([peer()], only_six).routers[""].lines  # name's hash


@pytest.mark.parametrize(
    ("other", "why"),
    [
        (peer("b"), "spec.peerAddress: peer 10.9.0.1 already exists (a), FRR mode doesn't support"),
        (peer("b", "10.9.0.3", my_asn=65002), "spec.myASN: 65002, but a has 65001"),
        (peer("b", "10.9.0.3", router_id=ip_address("1.1.1.1")), "spec.routerID: 1.1.1.1, but a has none"),
        (peer("b", interface="eth0 shutdown"), "spec.interface: 'eth0 shutdown' is not a valid name"),
        (peer("b", "10.9.0.3", vrf="red\nno router bgp"), "spec.vrf: "),
        (peer("b", "10.9.0.3", password=b""), "spec.password: "),
        (peer("b", "10.9.0.3", password=b"a b"), "spec.password: "),
        (peer("b", "10.9.0.3", password=b"a\0b"), "spec.password: "),
        (peer("b", "10.9.0.3", password="grün".encode()), "spec.password: "),
        (peer("b", "10.9.0.3", password=b"\xff"), "spec.password: "),
    ],
)
def test_a_peer_that_frr_does_not_support_is_refused_with_the_reason(other: BgpPeer, why: str) -> None:
    base = render_peers([other, peer("a")], NODE)
    assert base.refused["b"].startswith(why)
    assert [each.peer for router in base.routers.values() for each in router.neighbors] == ["a"]
    if other.password:
        assert other.password.decode("latin-1") not in base.refused["b"]


def test_a_peer_without_the_router_id_of_another_is_refused() -> None:
    peers = [peer("a", router_id=ip_address("1.1.1.1")), peer("b", "10.9.0.3")]
    assert render_peers(peers, NODE).refused["b"].startswith("spec.routerID: none, but a has 1.1.1.1")


def test_no_password_is_shown() -> None:
    found = render_peers([peer(password=b"geheim")], NODE)
    assert "geheim" not in repr(found)
    assert "geheim" not in repr(diff_config(RunningConfig(), build_config(found, {})))
    assert without_password("neighbor 10.9.0.1 password geheim") == "neighbor 10.9.0.1 password ***"
    assert "geheim" not in without_password("% [BGP] Unknown command: neighbor 10.9.0.1 password geheim x")


def test_names_too_long_for_frr_stay_different() -> None:
    names = [f"{'very-' * 40}{number}" for number in range(3)]
    maps = {neighbor(peer(name)).out_map for name in names}
    assert len(maps) == 3
    assert max(map(len, maps)) <= 60
    assert all(len(neighbor(peer(name)).description) <= 80 for name in names)


def test_each_attribute_of_a_path_becomes_a_set_line() -> None:
    path = Path(communities=(0xFFFF0000, 65001 << 16 | 7), large_communities=((1, 2, 3),), local_pref=250)
    assert set_lines(path) == (
        "set community 65001:7 65535:0 additive",  # `Path` sorts them
        "set large-community 1:2:3 additive",
        "set local-preference 250",
    )
    assert set_lines(Path(prepend=2), 65001) == ("set as-path prepend 65001 65001",)
    assert set_lines(Path(next_hop=bytes((10, 9, 0, 7)))) == ("set ip next-hop 10.9.0.7",)
    assert set_lines(Path(next_hop=ip_address("fd09::7").packed)) == ("set ipv6 next-hop global fd09::7",)


@pytest.mark.parametrize(
    # The routes for two peers, and the attribute lines in the class and in both peers' route-maps together.
    ("one", "other", "classes", "entries"),
    [
        (Path(local_pref=200), Path(local_pref=200), 1, 0),
        (Path(local_pref=200), Path(), 0, 1),
        (Path(communities=(0xFFFFFF02,)), Path(communities=(0xFFFFFF02,)), 0, 2),  # no-advertise
        (Path(prepend=1), Path(prepend=1), 0, 2),
        (Path(next_hop=bytes(4)), Path(next_hop=bytes(4)), 0, 2),
        (Path(), Path(), 0, 0),
    ],
)
def test_common_attributes_are_set_once_for_all_peers(one, other, classes, entries):
    """The class never sets a next hop or prepends.  Nor does it set no-advertise, which FRR would obey."""
    prefix = parse_prefix("203.0.113.9")
    base = render_peers([peer("a"), peer("b", "10.9.0.3")], NODE)
    wanted = build_config(base, {"a": {prefix: one}, "b": {prefix: other}})
    assert sum(len(lines) - 1 for lines in wanted.classes.values()) == classes  # without the tag
    assert sum(len(lines) - 1 for each in wanted.out_maps.values() for lines in each.values()) == entries


def test_entries_keep_their_numbers_and_take_free_ones() -> None:
    # From {sequence number: tag} and the wanted tags.  Tag 20 keeps number 2; new tags get unused numbers.
    assert entry_numbers({1: 10, 2: 20, 5: 0, 6: 20}, {20: (), 30: (), 40: ()}) == {2: 20, 3: 30, 4: 40}


def test_one_more_prefix_is_one_command() -> None:
    base = render_peers([peer("a"), peer("b", "10.9.0.3")], NODE)
    few = {parse_prefix(f"203.0.113.{number}"): Path() for number in range(9)}
    before = build_config(base, {"a": few, "b": few})
    running = predict_running_config(RunningConfig(), before)
    more = few | {parse_prefix("198.51.100.1"): Path()}
    blocks = diff_config(running, build_config(base, {"a": more, "b": more}))
    (number,) = before.classes
    assert blocks == [
        Block(
            BGPD,
            ("router bgp 65001", "address-family ipv4 unicast"),
            (f"network 198.51.100.1/32 route-map crier-class-{number}",),
        )
    ]
    assert diff_config(running, before) == []


THEIRS = " neighbor 10.9.0.50 remote-as 65050\n neighbor 10.9.0.50 description theirs\n"
THEIR_MAP = "route-map theirs permit 10\n match tag 1\n set tag 7\n set metric 1\nexit\n"
OUR_NEIGHBOR = " neighbor 10.9.0.1 remote-as 65000\n neighbor 10.9.0.1 description crier tor 0\n"
OUR_NETWORK = "  network 203.0.113.9/32 route-map crier-class-7\n"


@pytest.mark.parametrize(
    ("section", "peers", "removed"),
    [
        pytest.param("  network 198.51.101.0/24 route-map theirs\n", [], [], id="only their prefix"),
        pytest.param(THEIRS, [peer()], [], id="their neighbor beside ours"),
        pytest.param(THEIRS + OUR_NEIGHBOR + OUR_NETWORK, [], ["neighbor", "network"], id="shared"),
        pytest.param(OUR_NEIGHBOR, [], ["neighbor", "router"], id="only our neighbor"),
        pytest.param(OUR_NETWORK, [], ["router"], id="only our prefix"),
        pytest.param(OUR_NEIGHBOR, [peer(address="10.9.0.3")], ["neighbor"], id="another address"),
        pytest.param(THEIRS, [peer(my_asn=65002)], ["router"], id="another AS number needs a new section"),
    ],
)
def test_configuration_of_other_owners_stays(section, peers, removed):
    """Crier knows its own by "crier" in a description or route-map.  `removed`: what follows each `no`."""
    running = parse_bgpd(f"router bgp 65001\n{section}exit\n{THEIR_MAP}")
    wanted = build_config(render_peers(peers, NODE), {})
    commands = [line.split() for block in diff_config(running, wanted) for line in block.lines]
    # `no bgp ...` only sets an option.
    assert [words[1] for words in commands if words[0] == "no" and words[1] != "bgp"] == removed
    for router in predict_running_config(running, wanted).routers.values():
        assert ("10.9.0.50" in router.neighbors) == (THEIRS in section and "router" not in removed)


def test_a_med_and_a_bfd_profile_are_sent_once_and_removed_again() -> None:
    peers, routes = [peer(vrf="red", bfd=FAST), peer("b", "10.9.0.3")], {"tor": {PREFIXES[0]: Path()}}
    with_med = build_config(render_peers(peers, NODE), routes, {"tor": 5})
    running = parse_bgpd(render_file(diff_config(RunningConfig(), with_med)))
    assert resend_commands(running, with_med) == []  # routes are sent again only if a peer's MED changes
    without = build_config(render_peers([peer(vrf="red")], NODE), routes)
    assert resend_commands(running, without) == ["clear bgp vrf red ipv4 unicast 10.9.0.1 soft out"]
    commands = render_file(diff_config(predict_running_config(running, with_med), without))
    assert " no set metric\n" in commands  # FRR's metric is the MED
    assert commands.endswith("bfd\n no profile crier-bfd-fast\nexit\n")


def test_a_med_in_a_foreign_route_map_is_not_criers() -> None:
    assert parse_bgpd("route-map theirs permit 10\n set metric 7\nexit\n").meds == {}


def test_in_a_file_a_bfd_profile_does_not_end_like_an_address_family() -> None:
    text = render_file(diff_config(RunningConfig(), build_config(render_peers([peer(bfd=FAST)], NODE), {})))
    assert text.count(" exit-address-family") == text.count(" address-family") > 0


def test_a_rendered_file_is_parsed_as_the_same_configuration() -> None:
    wanted = build_config(render_peers([peer()], NODE), {"tor": {parse_prefix("203.0.113.9"): Path()}})
    text = render_file(diff_config(RunningConfig(), wanted))
    (number,) = wanted.classes
    assert (
        f"""router bgp 65001
 address-family ipv4 unicast
  network 203.0.113.9/32 route-map crier-class-{number}
 exit-address-family
exit
"""
        in text
    )
    running = parse_bgpd(text)
    assert running.routers[""].networks == {"203.0.113.9/32": number}
    assert diff_config(running, wanted) == []
    assert parse_bgpd(text.replace("set tag", "set weight")).classes == set(), "it is incomplete"  # no tag


# ------------------------------------------------------------------------------------- the model

PEERS = [
    peer("a"),
    peer("b", "10.9.0.3", dual_stack=True),
    peer("c", "fd09::3"),
    peer("d", vrf="red", my_asn=65002),
]
PREFIXES = [parse_prefix(text) for text in ("203.0.113.1", "203.0.113.2", "198.51.100.0/24", "2001:db8::1")]
PATHS = [
    Path(),
    Path(local_pref=200),
    Path(communities=(0xFFFFFF01,)),
    Path(communities=(7,)),
    Path(communities=(7,), local_pref=200),
]

tables = st.dictionaries(st.sampled_from(PREFIXES), st.sampled_from(PATHS))
steps = st.tuples(
    st.lists(st.sampled_from(PEERS), unique_by=lambda each: each.name),
    st.fixed_dictionaries({each.name: tables for each in PEERS}),
    st.sampled_from([65001, 65003]),
    st.sampled_from(["remember", "read", "restart"]),  # predict bgpd's state, read it, or restart bgpd
)


def expected_routes(peers: list[BgpPeer], routes: dict[str, dict[Prefix, Path]]) -> RoutesByNeighbor:
    return {
        (each.vrf, str(each.address)): {
            str(prefix): tuple(sorted(set_lines(path)))
            for prefix, path in routes[each.name].items()
            if (4 if prefix.family == 1 else 6) in each.versions  # `family` is BGP's AFI
        }
        for each in peers
    }


@settings(max_examples=80, deadline=None)
@given(st.lists(steps, min_size=1, max_size=5))
def test_no_router_gets_wrong_routes_during_a_change(history):
    bgpd, running = FakeBgpd(), RunningConfig()
    before: RoutesByNeighbor = {}
    for peers, routes, asn, how in history:
        peers = [replace(each, my_asn=asn) if not each.vrf else each for each in peers]
        if how == "restart":
            bgpd, before = FakeBgpd(), {}
        if how != "remember":
            running = parse_bgpd(bgpd.running_config())
        wanted = build_config(render_peers(peers, NODE), routes)
        after = expected_routes(peers, routes)
        for block in diff_config(running, wanted):
            bgpd.apply(block)
            for session, announced_routes in bgpd.announced_routes().items():
                for prefix, said in announced_routes.items():
                    allowed = [each[session].get(prefix) for each in (before, after) if session in each]
                    assert said in allowed, (session, prefix, said, allowed)
        assert bgpd.announced_routes() == after
        running = predict_running_config(running, wanted)
        assert diff_config(running, wanted) == []
        assert diff_config(parse_bgpd(bgpd.running_config()), wanted) == []
        assert bgpd.routers.keys() == {each.vrf for each in peers}, "no unused section stays"
        assert bool(bgpd.maps) == bool(peers)
        before = after
