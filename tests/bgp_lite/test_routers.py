"""Tests `python -m bgp_lite announce` with FRR, BIRD and GoBGP.

The routers (AS 65000) are started once, in network namespaces; `FRR`, `BIRD` and `GOBGP` are 10.9.0.3 to .5.
A test runs on a host, such as `EBGP`, for which they have fitting settings; BIRD calls that session `n_ebgp`,
and `bird.count` counts its routes.  `ask` runs a router's show command, and `do` FRR's other commands.
`routers.line` is the route for a prefix in a router's kernel; `routers.has` waits until it contains a text.

An `Announcer` is a process of `bgp_lite announce` in AS 65001; `to` builds its flags.  `say` writes lines to
its stdin ("+ PREFIX" announces).  It prints JSON `events`, with the time in "t" and a session's state in
"new": `states` lists the BGP states so far, and `whys` the reasons.  `wait_up(n)` waits until sessions have
come up n times in total, and `stop` sends SIGTERM.  `--bfd 50x3` is the interval in ms and the multiplier.
"""

from __future__ import annotations

import itertools
import os
import random
import re
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.bgp_lite import crowd
from tests.bgp_lite.rig import Announcer, Bird, FibMonitor, Frr, Gobgp, Rig, rig
from tests.bgp_lite.router_configs import BIRD, FRR, GOBGP, bird_protocol, frr_neighbor
from tests.tools.waiting import wait_until

pytestmark = [pytest.mark.netns, pytest.mark.system]

EBGP, IBGP, KEYS, SHORT, ECMP, OTHER, LISTENS, BLOCKED, UNNUMBERED, GRACE = range(20, 30)
"""The last byte of the address of each test's host."""
SECRET = "s3cret"
HOLD_EXPIRED = "hold timer expired"


BIRD_UNNUMBERED = """protocol bgp unnumbered { local as 65000; neighbor range fe80::/64 as 65001;
    interface "eth1"; passive; bfd on; dynamic name "un"; error wait time 1, 2;
    ipv4 { import all; export none; extended next hop on; }; ipv6 { import all; export none; }; }
"""


def address(host: int, family: int = 4) -> str:
    return f"10.9.0.{host}" if family == 4 else f"fd09::{host}"


def frr_neighbors() -> str:
    bfd = ("bfd", "bfd profile fast")
    key = f"password {SECRET}"
    return "".join((
        frr_neighbor(address(EBGP)),
        frr_neighbor(address(IBGP, 6), "capability extended-nexthop", *bfd, remote="65000"),
        frr_neighbor(address(KEYS), key),
        frr_neighbor(address(KEYS, 6), key),
        frr_neighbor(address(SHORT)),
        frr_neighbor(address(ECMP), *bfd),
        frr_neighbor(address(OTHER)),
        frr_neighbor(address(LISTENS)),
        frr_neighbor(address(BLOCKED), *bfd),
        frr_neighbor(address(GRACE), *bfd),
        " neighbor CROWD peer-group\n neighbor CROWD remote-as external\n",
        " bgp listen range 10.9.0.96/27 peer-group CROWD\n",
        " address-family ipv4 unicast\n  neighbor CROWD activate\n exit-address-family\n",
        frr_neighbor("eth1", "bfd", "bfd profile fast", remote="external"),
        "exit\ninterface eth1\n no ipv6 nd suppress-ra\n ipv6 nd ra-interval 10\nexit\n",
    ))  # fmt: skip


def bird_protocols() -> str:
    four, six = address(KEYS), address(KEYS, 6)
    return "".join((
        bird_protocol("n_ebgp", f"{address(EBGP)} as 65001", "passive;"),
        bird_protocol(
            "n_ibgp", f"{address(IBGP, 6)} as 65000", "passive; direct; bfd on;", local="fd09::4"
        ),
        bird_protocol("key4", f"{four} as 65001", f'passive; password "{SECRET}";'),
        bird_protocol("key6", f"{six} as 65001", f'passive; password "{SECRET}";', local="fd09::4"),
        bird_protocol("n_short", f"{address(SHORT)} as 65001", "passive; hold time 9;"),
        bird_protocol("n_ecmp", f"{address(ECMP)} as 65001", "passive; bfd on;"),
        bird_protocol("n_other", f"{address(OTHER)} as 65001", "passive;"),
        bird_protocol("n_listens", f"{address(LISTENS)} as 65001"),
        bird_protocol("n_blocked", f"{address(BLOCKED)} as 65001", "passive; bfd on;"),
        bird_protocol("n_grace", f"{address(GRACE)} as 65001", "passive; bfd on;"),
        bird_protocol("nodes", "range 10.9.0.96/27 as 65001", 'passive; dynamic name "dyn";'),
        'protocol radv { interface "eth1" { max ra interval 4; default lifetime 0; }; }\n',
        BIRD_UNNUMBERED,
    ))  # fmt: skip


class Routers:
    """FRR, BIRD and GoBGP with AS 65000, and a host for each test, in one network."""

    def __init__(self, lan: Rig) -> None:
        self.lan = lan
        self.frr = Frr(lan, 3, peers=frr_neighbors())
        self.bird = Bird(lan, 4, more=bird_protocols())
        four, six = address(KEYS), address(KEYS, 6)
        plain = "peer-as = 65001"
        self.gobgp = Gobgp(
            lan,
            5,
            neighbors={
                **{address(each): plain for each in (EBGP, SHORT, ECMP, OTHER, GRACE)},
                address(IBGP, 6): "peer-as = 65000",
                **dict.fromkeys((four, six), f'{plain}\nauth-password = "{SECRET}"'),
            },
        )
        self._hosts: dict[int, str] = {}

    def host(self, number: int) -> str:
        if number not in self._hosts:
            self._hosts[number] = self.lan.host(number)
        return self._hosts[number]

    def fib(self, name: str, *, six: bool = False) -> str:
        """Return the routes in the kernel of a router."""
        return self.lan.routes(getattr(self, name).host, six=six)

    def has(self, name: str, net: str, how: str, *, six: bool = False) -> None:
        """Wait until the kernel of a router has this route, or fail with the routes that it has."""
        try:
            wait_until(lambda: how in self.line(name, net, six=six))
        except AssertionError:
            pytest.fail(f"{name} does not reach {net} {how}:\n{self.fib(name, six=six)}")

    def line(self, name: str, net: str, *, six: bool = False) -> str:
        return next((each for each in self.fib(name, six=six).splitlines() if each.startswith(f"{net} ")), "")


@pytest.fixture(scope="module")
def routers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Routers]:
    with rig(tmp_path_factory.mktemp("routers")) as lan:
        yield Routers(lan)


@pytest.fixture
def started(routers: Routers) -> Iterator[ExitStack]:
    """Stop the processes of a test at its end."""
    with ExitStack() as stack:
        yield stack


def announce(started: ExitStack, routers: Routers, host: int, *words: str, **how: str) -> Announcer:
    announcer = Announcer(routers.lan, routers.host(host), *words, **how)

    def end() -> None:
        announcer.process.kill()
        announcer.process.wait(5)

    started.callback(end)
    return announcer


def to(*peers: str, source: str, hold: int = 9) -> list[str]:
    return [*(word for peer in peers for word in ("--peer", peer)), "--source", source, "--hold", str(hold)]


def test_three_routers_get_routes_and_withdrawals_over_ebgp(routers: Routers, started: ExitStack) -> None:
    """Routes of both families, communities, and the text of the shutdown arrive over IPv4 sessions."""
    frr, bird, gobgp = routers.frr, routers.bird, routers.gobgp
    announcer = announce(started, routers, EBGP, *to(FRR, BIRD, GOBGP, source=address(EBGP)))
    announcer.say(
        "+ 203.0.113.9 community=65001:7 community=large:65001:1:2", "+ 2001:db8::9", "+ 198.51.1.0/24"
    )
    four, six = {"203.0.113.9/32", "198.51.1.0/24"}, {"2001:db8::9/128"}
    wait_until(lambda: all(r.prefixes() >= four and r.prefixes("ipv6") >= six for r in (frr, gobgp)))
    wait_until(lambda: bird.count("n_ebgp") == 3)
    assert "(65001,7)" in bird.routes("n_ebgp")
    assert "(65001, 1, 2)" in bird.routes("n_ebgp")
    for router in ("frr", "bird"):
        routers.has(router, "203.0.113.9", "via 10.9.0.20")
        routers.has(router, "2001:db8::9", "via fd09::20", six=True)
    announcer.say("- 203.0.113.9")
    wait_until(lambda: "203.0.113.9/32" not in frr.prefixes() | gobgp.prefixes())
    wait_until(lambda: bird.count("n_ebgp") == 2)
    announcer.stop()
    assert announcer.process.returncode == 0
    wait_until(lambda: frr.neighbor(address(EBGP)).get("lastShutdownDescription") == "announcer stopped")
    wait_until(lambda: 'Administrative shutdown: "announcer stopped"' in bird.log.read_text())
    wait_until(lambda: "198.51.1.0/24" not in gobgp.prefixes())


def test_three_routers_get_both_families_over_ibgp_on_ipv6(routers: Routers, started: ExitStack) -> None:
    """The next hop of IPv4 routes is the session's IPv6 address, also in the routers' kernels (RFC 8950).

    BFD runs over IPv6.  GoBGP has no BFD, which does not affect its session.
    """
    frr, bird, gobgp = routers.frr, routers.bird, routers.gobgp
    words = [*to("fd09::3", "fd09::4", "fd09::5", source=address(IBGP, 6)), "--bfd", "350x3"]
    announcer = announce(started, routers, IBGP, *words, peer_as="internal", local_as="65000")
    announcer.say("+ 203.0.113.21 local-pref=150", "+ 2001:db8::21")
    wait_until(lambda: all("203.0.113.21/32" in each.prefixes() for each in (frr, gobgp)))
    wait_until(lambda: all("2001:db8::21/128" in each.prefixes("ipv6") for each in (frr, gobgp)))
    wait_until(lambda: bird.count("n_ibgp") == 2)
    assert "BGP.local_pref: 150" in bird.routes("n_ibgp")
    assert "BGP.local_pref: 100" in bird.routes("n_ibgp"), (
        "what routers use among themselves when nothing is set"
    )
    for router in ("frr", "bird"):
        routers.has(router, "203.0.113.21", "via inet6 fd09::21")
        routers.has(router, "2001:db8::21", "via fd09::21", six=True)
    watched = {"fd09::3", "fd09::4"}
    wait_until(lambda: {e["peer"] for e in announcer.events if e.get("new") == "UP"} == watched)
    announcer.stop()


@pytest.mark.parametrize("right", [True, False])
def test_sessions_come_up_only_with_the_right_md5_password(
    routers: Routers, started: ExitStack, right: bool
) -> None:
    secret = routers.lan.workdir / "secret"
    secret.write_text(f"{SECRET}\n" if right else "wrong\n")
    key = ("--password-file", str(secret))
    four = announce(started, routers, KEYS, *to(FRR, BIRD, GOBGP, source=address(KEYS)), *key)
    six = announce(
        started, routers, KEYS, *to("fd09::3", "fd09::4", "fd09::5", source=address(KEYS, 6)), *key
    )
    if right:
        four.wait_up(3)
        six.wait_up(3)
        assert routers.frr.neighbor(address(KEYS))["bgpState"] == "Established"
        # FRR is not configured for IPv6 next hops of IPv4 routes, so it gets the interface's IPv4 address.
        six.say("+ 203.0.113.22")
        wait_until(lambda: "via 10.9.0.22" in routers.line("frr", "203.0.113.22"))
        wait_until(lambda: "via inet6 fd09::22" in routers.line("bird", "203.0.113.22"))
        assert SECRET not in four.output.read_text()
    else:
        why = "the router has another password for this neighbor, or none"
        wait_until(lambda: min(four.whys().count(why), six.whys().count(why)) >= 3)
        assert "ESTABLISHED" not in four.states() + six.states()


def test_two_thousand_withdrawals_and_a_route_refresh_reset_no_session(
    routers: Routers, started: ExitStack
) -> None:
    frr, bird, gobgp = routers.frr, routers.bird, routers.gobgp
    announcer = announce(started, routers, SHORT, *to(FRR, BIRD, GOBGP, source=address(SHORT)))
    many = [f"10.64.{n // 256}.{n % 256}" for n in range(2000)]
    wanted = {f"{each}/32" for each in many}
    announcer.say("+ 203.0.113.23", *(f"+ {prefix}" for prefix in many))
    wait_until(
        lambda: frr.prefixes() >= wanted and gobgp.prefixes() >= wanted and bird.count("n_short") == 2001
    )
    announcer.say(*(f"- {prefix}" for prefix in many))
    wait_until(lambda: not (frr.prefixes() | gobgp.prefixes()) & wanted and bird.count("n_short") == 1)
    assert announcer.states().count("ESTABLISHED") == 3, "no session was reset"
    before = frr.neighbor(address(SHORT))["messageStats"]["updatesRecv"]
    frr.do(f"clear bgp ipv4 unicast {address(SHORT)} soft in")
    wait_until(lambda: frr.neighbor(address(SHORT))["messageStats"]["updatesRecv"] > before)
    bird.ask("reload in n_short")
    subprocess.run(
        ["ip", "netns", "exec", gobgp.host, "gobgp", "neighbor", address(SHORT), "softresetin"], check=True
    )
    time.sleep(0.5)  # in this time, a reset of the session would become visible
    assert announcer.states().count("ESTABLISHED") == 3
    assert "203.0.113.23/32" in frr.prefixes() & gobgp.prefixes()
    assert bird.count("n_short") == 1


@pytest.mark.parametrize("name", ["frr", "bird", "gobgp"])
def test_the_session_with_a_frozen_router_ends_after_the_hold_time(
    routers: Routers, started: ExitStack, name: str
) -> None:
    peer = {"frr": FRR, "bird": BIRD, "gobgp": GOBGP}[name]
    announcer = announce(started, routers, OTHER, *to(peer, source=address(OTHER), hold=3))
    announcer.wait_up()
    process = routers.frr.processes["bgpd"] if name == "frr" else getattr(routers, name).process
    process.send_signal(signal.SIGSTOP)
    try:
        wait_until(lambda: HOLD_EXPIRED in announcer.whys())
        assert "ACTIVE" in announcer.states()
        stopped = next(e["t"] for e in announcer.events if e.get("why", "").startswith(HOLD_EXPIRED))
        up = max(e["t"] for e in announcer.events if e.get("new") == "ESTABLISHED" and e["t"] < stopped)
        # The session must not end early: the bound is the hold time, less about one keepalive interval.
        assert stopped - up >= 1.9, "three seconds after it was last heard of, and it speaks every second"
    finally:
        process.send_signal(signal.SIGCONT)


def test_a_router_with_another_as_number_is_refused(routers: Routers, started: ExitStack) -> None:
    words = to(FRR, BIRD, GOBGP, source=address(OTHER))
    announcer = announce(started, routers, OTHER, *words, peer_as="internal")
    wait_until(lambda: announcer.whys().count("the router is AS 65000, expected internal") >= 3)
    assert "ESTABLISHED" not in announcer.states()


def bfd_up(routers: Routers, host: int, *, frr: bool = True) -> None:
    """Wait until BIRD and, with `frr`, FRR have a BFD session with this host that is up."""

    def status() -> list[str]:
        peers = routers.frr.ask("show bfd peers") or []
        return [each["status"] for each in peers if each["peer"] == address(host)]

    wait_until(lambda: not frr or status() == ["up"])
    wait_until(lambda: any(
        address(host) in each and "Up" in each for each in routers.bird.ask("show bfd sessions").splitlines()
    ))  # fmt: skip


DETECTION = 1.0
"""Detection time in seconds of `bfd_process`.  It is long, because a busy machine may delay a test."""


def bfd_process(started: ExitStack, routers: Routers, host: int, *peers: str) -> None:
    command = [sys.executable, "-m", "bgp_lite", "bfd", "--source", address(host)]
    command += [word for peer in peers for word in ("--peer", peer)]
    # The routers have 50 ms x 3, so our longer intervals apply in both directions.
    ours, theirs = DETECTION * 1000 / 4, DETECTION * 1000 / 3
    command += ["--transmit", f"{ours:g}", "--multiplier", "4", "--receive", f"{theirs:g}"]
    process = routers.lan.spawn(routers.host(host), command, stdout=subprocess.DEVNULL)

    def end() -> None:
        process.kill()
        process.wait(5)

    started.callback(end)


@pytest.mark.alone
def test_a_crash_with_graceful_restart_changes_no_route(routers: Routers, started: ExitStack) -> None:
    """After kill -9 and a new start, the routes in the routers' kernels are unchanged.  BFD keeps running."""
    frr, bird, gobgp = routers.frr, routers.bird, routers.gobgp
    routes = ("+ 203.0.113.29", "+ 203.0.113.30", "+ 2001:db8::29")
    words = [*to(FRR, BIRD, GOBGP, source=address(GRACE)), "--graceful-restart", "60"]
    bfd_process(started, routers, GRACE, FRR, BIRD)
    first = announce(started, routers, GRACE, *words)
    first.say(*routes)
    bfd_up(routers, GRACE)
    for name, net in itertools.product(("frr", "bird"), ("203.0.113.29", "203.0.113.30")):
        wait_until(lambda name=name, net=net: routers.line(name, net))  # type: ignore[misc]
    wait_until(lambda: "203.0.113.29/32" in gobgp.prefixes())
    # A `FibMonitor` records each change of the routes in a router's kernel.
    monitors = [FibMonitor(routers.lan, router.host) for router in (frr, bird)]
    first.process.kill()
    first.process.wait(5)
    time.sleep(1.5 * DETECTION)  # without BFD packets, the routers would report a failure in this time
    second = announce(started, routers, GRACE, *words, "--restart")
    second.say(*routes)
    second.wait_up(3)
    wait_until(lambda: frr.neighbor(address(GRACE)).get("bgpState") == "Established")
    wait_until(lambda: bird.count("n_grace") == 3)
    assert "203.0.113.29/32" in gobgp.prefixes()
    # The monitors work: they see this withdrawal, and no change of the other routes.
    second.say("- 203.0.113.30")
    wait_until(lambda: all(monitor.changes("203.0.113.30") for monitor in monitors))
    for net in ("203.0.113.29 ", "2001:db8::29 "):
        assert [monitor.changes(net) for monitor in monitors] == [[], []]


@pytest.mark.alone
def test_a_blocked_announcer_does_not_affect_bfd_in_another_process(
    routers: Routers, started: ExitStack
) -> None:
    """The process that announces routes hangs for longer than BFD's detection time."""

    def downs_at_frr() -> list[int]:
        counters = routers.frr.ask("show bfd peers counters")
        return [each["session-down"] for each in counters if each["peer"] == address(BLOCKED)]

    announcer = announce(started, routers, BLOCKED, *to(FRR, BIRD, source=address(BLOCKED)))
    bfd_process(started, routers, BLOCKED, FRR, BIRD)
    announcer.wait_up(2)
    bfd_up(routers, BLOCKED)
    before, downs = announcer.states(), downs_at_frr()
    for _ in range(2):
        announcer.process.send_signal(signal.SIGSTOP)
        time.sleep(1.4 * DETECTION)
        announcer.process.send_signal(signal.SIGCONT)
        time.sleep(0.1)
    assert downs_at_frr() == downs
    assert announcer.states() == before
    bfd_up(routers, BLOCKED)


def test_bfd_removes_the_failed_one_of_two_paths(routers: Routers, started: ExitStack) -> None:
    """FRR uses both paths (ECMP).  With BFD, it removes the failed one before the hold time ends."""
    words = to(FRR, BIRD, source=address(ECMP), hold=90)
    first = announce(started, routers, ECMP, *words, "--bfd", "50x3")
    second = announce(started, routers, OTHER, *to(FRR, BIRD, source=address(OTHER)))
    for announcer in (first, second):
        announcer.say("+ 203.0.113.25")

    def has_both_paths() -> bool:
        text = routers.fib("frr")
        return all(f"nexthop via {address(each)}" in text for each in (ECMP, OTHER))

    def bfd_states() -> dict[str, str]:
        """Return the last BFD state of each router."""
        return {e["peer"]: e["new"] for e in first.events if e["event"] == "bfd"}

    wait_until(has_both_paths)
    bfd_up(routers, ECMP)
    # With BFD, the announcer must take real-time priority if this machine allows it.
    may_be_realtime = (
        subprocess.run(["chrt", "-f", "1", "true"], capture_output=True, check=False).returncode == 0
    )
    is_realtime = os.sched_getscheduler(first.process.pid) == os.SCHED_FIFO | os.SCHED_RESET_ON_FORK
    assert is_realtime == may_be_realtime, "with BFD on board it is not to wait for a processor"
    wait_until(lambda: bfd_states() == {FRR: "UP", BIRD: "UP"})
    states = first.states()
    for command, state in (("shutdown", "DOWN"), ("no shutdown", "UP")):  # AdminDown must not end BGP
        routers.frr.do("configure terminal", "bfd", "profile fast", command)
        wait_until(lambda state=state: bfd_states()[FRR] == state)  # type: ignore[misc]
    assert first.states() == states, "the router ended BFD on purpose: its path is as good as before"
    bfd_up(routers, ECMP)
    first.process.send_signal(signal.SIGSTOP)  # no FIN, no NOTIFICATION, and 90 s of hold time
    wait_until(lambda: address(OTHER) in routers.line("frr", "203.0.113.25") and not has_both_paths())
    wait_until(lambda: routers.bird.count("n_ecmp") == 0)
    assert routers.frr.neighbor(address(ECMP))["lastNotificationReason"] == "Cease/BFD Down"
    first.process.send_signal(signal.SIGCONT)
    wait_until(lambda: routers.bird.count("n_ecmp") == 1)
    wait_until(has_both_paths)
    wait_until(lambda: bfd_states() == {FRR: "UP", BIRD: "UP"})


@pytest.mark.parametrize("router_id", ["1.1.1.1", "99.9.9.9"])
def test_a_session_comes_up_and_returns_if_both_ends_connect(
    routers: Routers, started: ExitStack, router_id: str
) -> None:
    """Both ends connect, and one connection stays.  Either end may have the higher router ID."""
    words = to(FRR, BIRD, source=address(LISTENS))
    announcer = announce(started, routers, LISTENS, *words, "--listen", "179", "--router-id", router_id)
    announcer.say("+ 203.0.113.26")
    wait_until(lambda: routers.bird.count("n_listens") == 1 and "203.0.113.26/32" in routers.frr.prefixes())
    routers.frr.do(f"clear bgp {address(LISTENS)}")
    routers.bird.ask("restart n_listens")
    announcer.wait_up(4)  # twice with each router
    wait_until(lambda: routers.bird.count("n_listens") == 1 and "203.0.113.26/32" in routers.frr.prefixes())
    announcer.stop()


def test_a_passive_announcer_gets_sessions_without_connecting(routers: Routers, started: ExitStack) -> None:
    words = to(FRR, BIRD, source=address(LISTENS))
    announcer = announce(started, routers, LISTENS, *words, "--listen", "179", "--passive")
    announcer.say("+ 203.0.113.27")
    announcer.wait_up(2)
    wait_until(lambda: "203.0.113.27/32" in routers.frr.prefixes())
    assert "CONNECT" not in announcer.states()


@pytest.mark.parametrize("name", ["frr", "bird"])
def test_an_unnumbered_peer_gets_routes_and_bfd(routers: Routers, started: ExitStack, name: str) -> None:
    """Both ends find each other by router advertisements.  IPv4 routes have an IPv6 next hop (RFC 8950)."""
    us = routers.host(UNNUMBERED)
    router = getattr(routers, name)
    routers.lan.link(us, router.host)  # a direct link, eth1 at both ends
    words = ("--interface", "eth1", "--router-id", "10.255.0.1", "--bfd", "50x3", "--hold", "9")
    announcer = announce(started, routers, UNNUMBERED, *words, peer_as="external")
    announcer.say("+ 203.0.113.28", "+ 2001:db8::28")
    wait_until(lambda: "via inet6 fe80::" in routers.line(name, "203.0.113.28"))
    wait_until(lambda: "dev eth1" in routers.line(name, "2001:db8::28", six=True))
    wait_until(lambda: any(e["event"] == "bfd" and e["new"] == "UP" for e in announcer.events))
    announcer.stop()
    subprocess.run(["ip", "-n", us, "link", "del", "eth1"], check=True)
    wait_until(lambda: not routers.line(name, "203.0.113.28"))


@pytest.mark.parametrize("name", ["frr", "bird"])
def test_twenty_sessions_of_one_process_announce_to_a_range_of_neighbors(
    routers: Routers, started: ExitStack, name: str
) -> None:
    # The program `crowd` runs a session from each of twenty addresses, and announces one prefix in each.
    us = routers.host(96)
    for number in range(1, crowd.COUNT):
        where = ["ip", "-n", us, "addr", "replace", f"{crowd.source(number)}/24", "dev", "eth0"]
        subprocess.run(where, check=True)
    command = [sys.executable, "-m", "tests.bgp_lite.crowd", FRR if name == "frr" else BIRD]
    where_from = Path(__file__).parents[2]
    process = routers.lan.spawn(us, command, stdout=subprocess.DEVNULL, cwd=where_from)

    def end() -> None:
        process.kill()
        process.wait(5)

    started.callback(end)
    wanted = {crowd.prefix(number) for number in range(crowd.COUNT)}
    wait_until(lambda: all(routers.line(name, net) for net in wanted))


def test_graceful_shutdown_comes_before_the_withdrawal(routers: Routers, started: ExitStack) -> None:
    words = to(FRR, BIRD, GOBGP, source=address(OTHER))
    announcer = announce(started, routers, OTHER, *words, "--graceful-shutdown", "20")  # waits 20 s
    announcer.say("+ 203.0.113.31")
    announcer.wait_up(3)
    wait_until(lambda: routers.bird.count("n_other") == 1)
    announcer.process.send_signal(signal.SIGTERM)
    wait_until(lambda: "(65535,0)" in routers.bird.routes("n_other"))  # the community GRACEFUL_SHUTDOWN
    wait_until(lambda: "graceful-shutdown" in str(routers.frr.ask("show bgp ipv4 unicast 203.0.113.31/32")))
    assert routers.line("bird", "203.0.113.31"), "it is still there for whoever has no other way"
    announcer.process.send_signal(signal.SIGTERM)
    assert announcer.process.wait(15) == 0, "a second signal ends the wait, and not the withdrawal"
    wait_until(lambda: routers.frr.neighbor(address(OTHER))["lastShutdownDescription"] == "announcer stopped")
    wait_until(lambda: routers.bird.count("n_other") == 0)


def test_a_session_uses_its_device(routers: Routers, started: ExitStack) -> None:
    """Two links have the router's subnet, as in VRFs.  The router is on eth0, and nothing is on vrf0."""
    us = routers.host(OTHER)
    routers.lan.link(us, routers.lan.switch, "vrf0")
    subprocess.run(["ip", "-n", us, "addr", "add", "10.9.0.26/24", "dev", "vrf0"], check=True)
    words = to(FRR, source=address(OTHER))
    on_wrong_device = announce(started, routers, OTHER, *words, "--device", "vrf0", "--connect-time", "1")
    on_right_device = announce(started, routers, OTHER, *words, "--device", "eth0")
    on_right_device.wait_up()
    wait_until(lambda: "cannot connect" in on_wrong_device.whys() or "no answer" in on_wrong_device.whys())
    assert "ESTABLISHED" not in on_wrong_device.states()
    subprocess.run(["ip", "-n", us, "link", "del", "vrf0"], check=True)


def test_bird_ends_with_the_wanted_routes_after_random_changes(routers: Routers, started: ExitStack) -> None:
    """Between the changes, BIRD requests a refresh, stops reading, and resets the session."""
    bird = routers.bird
    rng = random.Random(20)
    announcer = announce(started, routers, OTHER, *to(BIRD, source=address(OTHER), hold=30))
    announcer.wait_up()
    prefixes = [f"10.{65 + n // 256}.{n % 256}.0/24" for n in range(3000)]
    wanted: set[str] = set()
    for step in range(16):
        some = rng.sample(prefixes, rng.choice((1, 40, 1500)))
        if rng.random() < 0.6:
            announcer.say(*(f"+ {each} community=65001:{step}" for each in some))
            wanted |= set(some)
        else:
            announcer.say(*(f"- {each}" for each in some))
            wanted -= set(some)
        match step % 5:
            case 1:
                bird.ask("reload in n_other")
            case 2:
                bird.process.send_signal(signal.SIGSTOP)
            case 3:
                bird.process.send_signal(signal.SIGCONT)
                bird.ask("restart n_other")
            case _:
                pass

    def routes() -> set[str]:
        return set(re.findall(r"10\.\d+\.\d+\.0/24", bird.ask("show route protocol n_other")))

    bird.process.send_signal(signal.SIGCONT)
    wait_until(lambda: routes() == wanted)
    assert "malformed" not in bird.log.read_text().lower()
