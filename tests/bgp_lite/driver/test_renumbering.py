"""Tests sessions with FRR while this host's addresses change.

`lan` is a bridge with a network namespace for each host; host N has 10.9.0.N and fd09::N.  `lan.routes`
returns the routes in a host's kernel.  An `Announcer` is a process of `bgp_lite announce`.  `say` writes
lines to its stdin ("+ PREFIX" announces), `states` lists its sessions' states so far, and `whys` the reasons
that it has printed.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.bgp_lite.rig import Announcer, Frr, Rig, ip, rig
from tests.tools.waiting import wait_until

pytestmark = [pytest.mark.netns, pytest.mark.system]

PEERS = "".join(
    f" neighbor {neighbor} remote-as 65001\n neighbor {neighbor} timers connect 1\n"
    f" neighbor {neighbor} passive\n"
    f" address-family ipv4 unicast\n  neighbor {neighbor} activate\n exit-address-family\n"
    f" address-family ipv6 unicast\n  neighbor {neighbor} activate\n exit-address-family\n"
    for neighbor in ("10.9.0.2", "10.9.0.22")
)


@pytest.fixture
def lan(tmp_path: Path) -> Iterator[Rig]:
    with rig(tmp_path) as made:
        yield made


def address(host: str, verb: str, text: str) -> None:
    ip("-n", host, "addr", verb, text, "dev", "eth0", *(("nodad",) if ":" in text and verb == "add" else ()))


def test_the_next_hop_follows_the_prefix_of_the_lan(lan: Rig) -> None:
    """The session over IPv4 stays up, while the LAN gets another IPv6 prefix, none, and one again."""
    router, us = Frr(lan, 1, peers=PEERS), lan.host(2)
    announcer = Announcer(lan, us, "--peer", "10.9.0.1")
    announcer.say("+ 203.0.113.9", "+ 2001:db8::9")

    def via(hop: str) -> bool:
        """Return whether the router's IPv6 route has this next hop or, for "", whether it is gone."""
        line = next((x for x in lan.routes(router.host, six=True).splitlines() if "2001:db8::9" in x), "")
        return f"via {hop} " in line if hop else not line

    wait_until(lambda: via("fd09::2"))
    for host, number in ((router.host, 1), (us, 2)):
        address(host, "add", f"fd10::{number}/64")
        address(host, "del", f"fd09::{number}/64")
    wait_until(lambda: via("fd10::2"))
    address(us, "del", "fd10::2/64")
    wait_until(lambda: via(""))
    wait_until(lambda: "IPv6 unicast routes are not sent" in announcer.whys())
    address(us, "add", "fd10::3/64")
    wait_until(lambda: via("fd10::3"))
    assert announcer.states().count("ESTABLISHED") == 1
    assert "203.0.113.9/32" in router.prefixes()


def test_a_session_whose_own_address_is_gone_starts_again(lan: Rig) -> None:
    """It must not wait for the hold time of 90 s.  `PEERS` lets the router accept the new address."""
    router, us = Frr(lan, 1, peers=PEERS), lan.host(2)
    announcer = Announcer(lan, us, "--peer", "10.9.0.1")
    announcer.say("+ 203.0.113.9")
    wait_until(lambda: "via 10.9.0.2 " in lan.routes(router.host))
    address(us, "del", "10.9.0.2/24")
    address(us, "add", "10.9.0.22/24")
    wait_until(lambda: "this host has lost its address 10.9.0.2" in announcer.whys())
    wait_until(lambda: "via 10.9.0.22 " in lan.routes(router.host))
