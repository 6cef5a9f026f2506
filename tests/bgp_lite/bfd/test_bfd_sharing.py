"""Tests BFD on a host where another program also uses BFD's ports.

`lan` is a bridge with a network namespace for each host; host N has 10.9.0.N and fd09::N.  `frr` starts FRR
on a host, `ask` runs one of its show commands, and `do` its configuration commands.  `Bfd` is this library's
process, and `whys` has its reasons why a session is not up.
"""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.bgp_lite.rig import Frr, Rig, ip, rig
from tests.tools.waiting import eventually, wait_until

pytestmark = [pytest.mark.netns, pytest.mark.system]

ROUTER, NODE, OTHER = 1, 2, 3
"""The last bytes of the hosts' addresses: the router of the node's own FRR, the node, and another router."""


@pytest.fixture
def lan(tmp_path: Path) -> Iterator[Rig]:
    with rig(tmp_path) as made:
        yield made


class Bfd:
    """A process that runs `python -m bgp_lite bfd`."""

    def __init__(self, lan: Rig, host: str, *peers: str) -> None:
        self.output = lan.workdir / f"bfd-{host}-{peers[0]}.json"
        command = [sys.executable, "-m", "bgp_lite", "bfd", "--json", "--multiplier", "100"]
        command += [word for peer in peers for word in ("--peer", peer)]
        with self.output.open("wb") as file:
            self.process = lan.spawn(host, command, stdout=file)

    def states(self) -> dict[str, str]:
        """Return the last state of each session."""
        return {event["peer"]: event["new"] for event in self._events("bfd")}

    def whys(self) -> str:
        return "\n".join(event["why"] for event in self._events("bfd_not_up"))

    def _events(self, name: str) -> list[dict[str, str]]:
        events = [json.loads(line) for line in self.output.read_text().splitlines() if line.endswith("}")]
        return [event for event in events if event["event"] == name]


def frr(lan: Rig, number: int, *peers: str, multiplier: int = 100, bfd: bool = True) -> Frr:
    """Start a router.  By default, its BFD sessions survive 30 s without packets, so no pause ends them."""
    lines = "".join(
        f" neighbor {peer} remote-as external\n neighbor {peer} timers connect 1\n"
        + (f" neighbor {peer} bfd\n neighbor {peer} bfd profile patient\n" if bfd else "")
        + f" address-family ipv4 unicast\n  neighbor {peer} activate\n exit-address-family\n"
        for peer in peers
    )
    profile = f"exit\nbfd\n profile patient\n  detect-multiplier {multiplier}\n"
    return Frr(lan, number, asn=65000 + number, peers=lines + profile)


def bfd_of(router: Frr, peer: str) -> dict[str, object]:
    """Return FRR's description of its BFD session with a peer, or {}."""
    shown = router.ask("show bfd peers") or []
    return next((session for session in shown if session["peer"] == peer), {})


def count(router: Frr, counter: str) -> int:
    return sum(session[counter] for session in router.ask("show bfd peers counters") or [])


def test_the_nodes_own_frr_keeps_its_packets(lan: Rig) -> None:
    router, other = frr(lan, ROUTER, "10.9.0.2", bfd=False), frr(lan, OTHER, "10.9.0.2")
    node = frr(lan, NODE, "10.9.0.1", bfd=False)
    # FRR replaces its BFD session when BGP connects.  The peer would wait 100 s for the old session: the
    # multiplier, times the interval of 1 s before a session is up.  So BFD starts after BGP.
    ends = ((node, NODE, "10.9.0.1"), (router, ROUTER, "10.9.0.2"))
    wait_until(lambda: all(end.neighbor(peer).get("bgpState") == "Established" for end, _, peer in ends))
    for end, number, peer in ends:
        end.do("configure terminal", f"router bgp {65000 + number}", f"neighbor {peer} bfd profile patient")
    for attempt in eventually():
        with attempt:
            assert node.neighbor("10.9.0.1").get("bgpState") == "Established"
            assert router.neighbor("10.9.0.2").get("bgpState") == "Established"
            here, there = bfd_of(node, "10.9.0.1"), bfd_of(router, "10.9.0.2")
            assert (here.get("status"), there.get("status")) == ("up", "up")
            assert (here.get("local"), there.get("local")) == ("10.9.0.2", "10.9.0.1")
            assert (here["remote-id"], here["remote-detect-multiplier"]) == (there["id"], 100)
    before = count(node, "session-down"), count(router, "session-down")
    ours = Bfd(lan, node.host, "10.9.0.3")
    wait_until(lambda: ours.states() == {"10.9.0.3": "UP"})
    wait_until(lambda: bfd_of(other, "10.9.0.2").get("status") == "up")
    # A session with the router of the node's own FRR would end that one, so it does not start.
    duplicate = Bfd(lan, node.host, "10.9.0.1")
    wait_until(lambda: "another program on this host" in duplicate.whys())
    assert duplicate.states() == {}
    received = count(node, "control-packet-input")
    wait_until(lambda: count(node, "control-packet-input") > received + 3)  # FRR still gets its packets
    assert (count(node, "session-down"), count(router, "session-down")) == before
    assert ours.states() == {"10.9.0.3": "UP"}
    node.do("configure terminal", "no router bgp 65002")  # its BFD session ends, too
    wait_until(lambda: duplicate.states() == {"10.9.0.1": "UP"})


def test_a_numbered_peer_beside_an_unnumbered_one(lan: Rig) -> None:
    """The socket that is bound to the interface gets only the packets of its own peer."""
    hosts = {number: lan.host(number) for number in (ROUTER, NODE)}

    def link_local(number: int) -> str:
        command = ["ip", "-j", "-n", hosts[number], "addr", "show", "dev", "eth0"]
        (shown,) = json.loads(subprocess.check_output(command))
        addresses = [each["local"] for each in shown["addr_info"] if each["scope"] == "link"]
        return f"{addresses[0]}%eth0" if addresses else ""

    wait_until(lambda: all(map(link_local, hosts)))
    ends = [
        Bfd(lan, hosts[me], f"fd09::{other}", link_local(other))
        for me, other in ((ROUTER, NODE), (NODE, ROUTER))
    ]
    for end in ends:
        wait_until(lambda end=end: list(end.states().values()) == ["UP", "UP"])  # type: ignore[misc]


def test_a_session_follows_this_hosts_address(lan: Rig) -> None:
    """The node gets another address, for which the router has a session, too."""
    other = frr(lan, OTHER, "10.9.0.2", "10.9.0.22", multiplier=3)  # so that our session times out soon
    node = lan.host(NODE)
    ours = Bfd(lan, node, "10.9.0.3")
    wait_until(lambda: ours.states() == {"10.9.0.3": "UP"})
    ip("-n", node, "addr", "del", "10.9.0.2/24", "dev", "eth0")
    ip("-n", node, "addr", "add", "10.9.0.22/24", "dev", "eth0")
    wait_until(lambda: bfd_of(other, "10.9.0.22").get("status") == "up")


def test_the_reason_is_named_if_the_peer_does_not_answer(lan: Rig) -> None:
    lan.host(OTHER)  # a host without BFD, whose kernel sends ICMP port unreachable
    ours = Bfd(lan, lan.host(NODE), "10.9.0.3")
    wait_until(lambda: "10.9.0.3 rejects UDP port 3784. Likely cause: BFD does not run there" in ours.whys())
