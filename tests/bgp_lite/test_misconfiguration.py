"""Tests that `announce` names the cause and the remedy if a router's configuration has a mistake.

The routers run in network namespaces at 10.9.0.3, .4 and .5.  Each test starts `bgp_lite announce` with AS
65001 on the host for which they have one mistake.  `say` gives it 500 routes, enough to fill large packets.
"""

from __future__ import annotations

import subprocess
from collections.abc import Iterator

import pytest

from tests.bgp_lite.rig import Announcer, Bird, Frr, Gobgp, Rig, ip, rig
from tests.bgp_lite.router_configs import BIRD, FRR, GOBGP, bird_protocol, frr_neighbor
from tests.tools.waiting import wait_until

pytestmark = [pytest.mark.netns, pytest.mark.system]

UNKNOWN, OTHER_AS, KEYED, IPV6_ONLY, LIMITED, SMALL_MTU, FAR = range(20, 27)
"""The last byte of each host's address.  FAR is behind the router 10.9.0.30, so `announce` suspects a missing
ebgp-multihop whenever no OPEN comes, even from BIRD, which does not know FAR."""
FAR_ADDRESS = "10.8.0.26"

NO_NEIGHBOR = "before it sent an OPEN. Likely cause: it has no neighbor 10.9.0.20"
BAD_AS = "Bad Peer AS (2/2). Likely cause: it expects another AS number than 65001 from 10.9.0.21"
NO_PASSWORD = "Likely cause: a firewall drops the packets, or the router expects a password"
NO_IPV4 = "IPv4 unicast routes are not sent. Likely cause: the router does not exchange this family"
LIMIT = "Maximum Number of Prefixes Reached (6/1)"
MTU = "Likely cause: full-sized packets are lost on the way"
MULTIHOP = "Likely cause: the router is several hops away"


def only(host: int, family: str, *lines: str) -> str:
    """Return FRR's configuration of a neighbor that uses only one address family."""
    name = f" neighbor 10.9.0.{host}"
    head = f"{name} remote-as 65001\n{name} timers connect 1\n address-family {family} unicast\n"
    return head + "".join(f" {name} {line}\n" for line in ("activate", *lines)) + " exit-address-family\n"


class Stage:
    """FRR, BIRD and GoBGP with a different mistake for each host."""

    def __init__(self, lan: Rig) -> None:
        self.lan = lan
        peers = (
            frr_neighbor("10.9.0.21", remote="64999") + frr_neighbor("10.9.0.22", "password x"),
            only(IPV6_ONLY, "ipv6") + only(LIMITED, "ipv4", "maximum-prefix 1"),
            frr_neighbor("10.9.0.25") + frr_neighbor(FAR_ADDRESS),
        )
        frr = Frr(lan, 3, peers="".join(peers))
        protocols = (
            bird_protocol("n_other_as", "10.9.0.21 as 64999", "passive;"),
            bird_protocol("n_keyed", "10.9.0.22 as 65001", 'passive; password "x";'),
            "protocol bgp n_six { local 10.9.0.4 as 65000; neighbor 10.9.0.23 as 65001; passive;",
            " ipv6 { import all; export none; }; }\n",
            "protocol bgp n_limited { local 10.9.0.4 as 65000; neighbor 10.9.0.24 as 65001; passive;",
            " ipv4 { import all; import limit 1 action disable; export none; }; }\n",
        )
        bird = Bird(lan, 4, more="".join(protocols))
        neighbors = {"10.9.0.21": "peer-as = 64999", "10.9.0.22": 'peer-as = 65001\nauth-password = "x"'}
        gobgp = Gobgp(lan, 5, neighbors=neighbors)
        self._hosts = {number: lan.host(number) for number in range(UNKNOWN, FAR + 1)}
        middle, far = lan.host(30), self._hosts[FAR]
        ip("-n", far, "link", "del", "eth0")
        lan.link(middle, far)
        ip("-n", middle, "addr", "add", "10.8.0.1/24", "dev", "eth1")
        ip("-n", far, "addr", "add", f"{FAR_ADDRESS}/24", "dev", "eth1")
        ip("-n", far, "route", "add", "default", "via", "10.8.0.1")
        subprocess.run(["ip", "netns", "exec", middle, "sysctl", "-qw", "net.ipv4.ip_forward=1"], check=True)
        for router in (frr, bird, gobgp):
            ip("-n", router.host, "route", "add", "10.8.0.0/24", "via", "10.9.0.30")
        # FRR drops the large packets of one host, as a link with a small MTU would.
        rules = (
            "add table ip path",
            "add chain ip path input { type filter hook input priority 0; }",
            f"add rule ip path input ip saddr 10.9.0.{SMALL_MTU} ip length > 700 drop",
        )
        subprocess.run(["ip", "netns", "exec", frr.host, "nft", "; ".join(rules)], check=True)

    def announce(self, host: int, *routers: str) -> Announcer:
        peers = [word for router in routers for word in ("--peer", router)]
        source = FAR_ADDRESS if host == FAR else f"10.9.0.{host}"
        return Announcer(self.lan, self._hosts[host], *peers, "--source", source, "--hold", "9")


@pytest.fixture(scope="module")
def stage(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stage]:
    with rig(tmp_path_factory.mktemp("mistakes")) as lan:
        yield Stage(lan)


@pytest.mark.parametrize(
    ("host", "routers", "why"),
    [
        pytest.param(UNKNOWN, (FRR, BIRD, GOBGP), NO_NEIGHBOR, id="other source address"),
        pytest.param(OTHER_AS, (FRR, BIRD, GOBGP), BAD_AS, id="other AS"),
        pytest.param(KEYED, (FRR, BIRD, GOBGP), NO_PASSWORD, id="password on the router only"),
        pytest.param(IPV6_ONLY, (FRR, BIRD), NO_IPV4, id="family not activated"),
        pytest.param(LIMITED, (FRR, BIRD), LIMIT, id="prefix limit"),
        pytest.param(SMALL_MTU, (FRR,), MTU, id="path MTU"),
        pytest.param(FAR, (FRR, BIRD), MULTIHOP, id="several hops away"),
    ],
)
def test_a_mistake_is_explained(stage: Stage, host: int, routers: tuple[str, ...], why: str) -> None:
    announcer = stage.announce(host, *routers)
    announcer.say(*(f"+ 10.70.{number // 256}.{number % 256}" for number in range(500)))

    def explained() -> set[str]:
        return {event["peer"] for event in announcer.events if why in event.get("why", "")}

    wait_until(lambda: explained() == set(routers))
    announcer.stop()
