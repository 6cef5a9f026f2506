"""Tests sessions and BFD over several hops, TTL security, and a router with 2-octet AS numbers.

    FRR (10.9.0.3), BIRD (10.9.0.4) --- near (10.9.0.10) --- middle (10.11.0.2) --- far (10.12.0.2)

FRR has the neighbors `FAR` with multihop, `GUARDED` with TTL security, and `OPEN` without it.  BIRD has
`OLD`, without 4-octet AS numbers.  An `Announcer` is a process of `bgp_lite announce`.  `say` writes lines to
its stdin ("+ PREFIX" announces), and `states` lists its sessions' states so far.
"""

from __future__ import annotations

import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from bgp_lite.config import PeerConfig
from bgp_lite.host import socket_options as options
from tests.bgp_lite.rig import Announcer, Bird, Frr, Rig, ip, rig
from tests.bgp_lite.router_configs import FRR, bird_protocol, frr_neighbor
from tests.tools.waiting import PATIENCE, wait_until

pytestmark = [pytest.mark.netns, pytest.mark.system]

FAR, GUARDED, OPEN, OLD = "10.12.0.2", "10.9.0.40", "10.9.0.41", "10.9.0.42"


class Stage:
    """The routers and hosts of the diagram.  `frr.ask` runs a show command, and `frr.do` configures."""

    def __init__(self, lan: Rig) -> None:
        self.lan = lan
        far = frr_neighbor(FAR, "ebgp-multihop 5", "bfd", "bfd profile fast")
        guarded = frr_neighbor(GUARDED, "ttl-security hops 1")
        self.frr = Frr(lan, 3, peers=far + guarded + frr_neighbor(OPEN))
        # FRR accepts BFD packets that were forwarded, and tolerates 255 missing ones on a busy machine.
        self.frr.do("configure terminal", "bfd", "profile fast", "minimum-ttl 250", "detect-multiplier 255")
        old = "passive; enable as4 off;"
        self.bird = Bird(lan, 4, more=bird_protocol("n_old", f"{OLD} external", old))
        self.near, self.middle, self.far = lan.host(10), lan.host(11), lan.host(12)
        self._cable(self.near, "10.11.0.1/24", self.middle, "10.11.0.2/24", "eth1")
        self._cable(self.middle, "10.12.0.1/24", self.far, "10.12.0.2/24", "eth2")
        for host in (self.near, self.middle):
            subprocess.run(
                ["ip", "netns", "exec", host, "sysctl", "-qw", "net.ipv4.ip_forward=1"], check=True
            )
        for host in (self.middle, self.far):  # remove them from the LAN: `near` is their only way to it
            ip("-n", host, "link", "del", "eth0")
        ip("-n", self.frr.host, "route", "add", "10.12.0.0/24", "via", "10.9.0.10")
        ip("-n", self.near, "route", "add", "10.12.0.0/24", "via", "10.11.0.2")
        ip("-n", self.middle, "route", "add", "10.9.0.0/24", "via", "10.11.0.1")
        ip("-n", self.far, "route", "add", "10.9.0.0/24", "via", "10.12.0.1")

    def _cable(self, one: str, here: str, other: str, there: str, device: str) -> None:
        self.lan.link(one, other, device)
        ip("-n", one, "addr", "add", here, "dev", device)
        ip("-n", other, "addr", "add", there, "dev", device)

    def bfd(self) -> list[dict[str, Any]]:
        return [each for each in self.frr.ask("show bfd peers") or [] if each["peer"] == FAR]


@pytest.fixture(scope="module")
def stage(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stage]:
    with rig(tmp_path_factory.mktemp("hops")) as lan:
        yield Stage(lan)


def test_bgp_works_over_three_hops_and_bfd_only_with_a_low_enough_minimum_ttl(stage: Stage) -> None:
    """BFD drops packets whose TTL is too low (RFC 5883).  The BGP session stays up."""
    words = ("--peer", FRR, "--source", FAR, "--hold", "90", "--multihop")
    announcer = Announcer(stage.lan, stage.far, *words, "--next-hop", "10.9.0.10")
    announcer.say("+ 203.0.113.40")
    announcer.wait_up()
    wait_until(lambda: "203.0.113.40/32" in stage.frr.prefixes())
    wait_until(lambda: [each["multihop"] for each in stage.bfd()] == [True])
    # The router sends TTL 255, and two hosts forward the packets.
    with _bfd(stage, "254") as output:
        wait_until(output.read_text, lambda text: f"BFD packets from {FRR} arrive with TTL 253" in text)
    assert '"new": "UP"' not in output.read_text()
    with _bfd(stage, "253", "--passive", "--multiplier", "255") as output:
        wait_until(output.read_text, lambda text: '"new": "UP"' in text)
        wait_until(lambda: [each["status"] for each in stage.bfd()] == ["up"])
    assert announcer.states().count("ESTABLISHED") == 1
    announcer.stop()


@contextmanager
def _bfd(stage: Stage, minimum: str, *more: str) -> Iterator[Path]:
    """Run BFD with a minimum TTL, and yield the file with its output."""
    command = [sys.executable, "-m", "bgp_lite", "bfd", "--json", "--peer", FRR, "--source", FAR]
    command += ["--multihop", "--minimum-ttl", minimum, *more]
    output = Path(stage.lan.workdir / f"bfd-{minimum}.json")
    with output.open("wb") as file:
        process = stage.lan.spawn(stage.far, command, stdout=file)
    yield output
    process.terminate()
    assert process.wait(PATIENCE) == 0


@pytest.mark.parametrize(
    ("address", "ours", "up"),
    [(GUARDED, False, True), (GUARDED, True, True), (OPEN, False, True), (OPEN, True, False)],
    ids=["theirs", "both", "neither", "ours"],
)
def test_ttl_security_refuses_only_a_router_that_does_not_use_it(
    stage: Stage, address: str, ours: bool, up: bool
) -> None:
    """TTL security requires TTL 255.  This end always sends 255, but FRR without TTL security sends 1."""
    ip("-n", stage.near, "addr", "replace", f"{address}/24", "dev", "eth0")
    words = ["--peer", FRR, "--source", address, "--hold", "9", *(["--ttl-security"] if ours else [])]
    announcer = Announcer(stage.lan, stage.near, *words)
    if up:
        announcer.wait_up()
    else:
        wait_until(lambda: _dropped(stage.near) > 3)  # FRR's segments, with TTL 1
        assert "ESTABLISHED" not in announcer.states()
    announcer.stop()


def _dropped(host: str) -> int:
    """Return how many TCP segments the kernel has dropped because of their TTL."""
    command = ["ip", "netns", "exec", host, "cat", "/proc/net/netstat"]
    shown = subprocess.run(command, check=True, capture_output=True, text=True).stdout.splitlines()
    names, values = (line.split() for line in shown if line.startswith("TcpExt:"))
    return int(dict(zip(names, values, strict=True))["TCPMinTTLDrop"])


def test_a_router_with_2_octet_as_numbers_learns_our_4_octet_one(stage: Stage) -> None:
    ip("-n", stage.near, "addr", "replace", f"{OLD}/24", "dev", "eth0")
    words = ("--peer", "10.9.0.4", "--source", OLD, "--hold", "9")
    announcer = Announcer(stage.lan, stage.near, *words, local_as="4200000001")
    announcer.say("+ 203.0.113.42")  # sent with AS_TRANS in AS_PATH, and the real number in AS4_PATH
    wait_until(lambda: stage.bird.count("n_old") == 1)  # the routes of BIRD's session with `OLD`
    assert "BGP.as_path: 4200000001" in stage.bird.routes("n_old")
    announcer.stop()


@pytest.mark.parametrize(("hold_time", "timeout"), [(30, 30), (0, 90)])
@pytest.mark.parametrize("family", [socket.AF_INET, socket.AF_INET6])
def test_tcp_gives_up_after_the_hold_time(family: socket.AddressFamily, hold_time: int, timeout: int) -> None:
    """Without a hold timer, only TCP keepalives notice a router without power; the limit is then 90 s."""
    peer = "192.0.2.1" if family is socket.AF_INET else "2001:db8::1"
    config = PeerConfig(
        peer=peer, local_as=65001, peer_as=65000, router_id="1.1.1.1", hold_time=hold_time, ttl_security=True
    )
    with socket.socket(family, socket.SOCK_STREAM) as sock:
        options.tune(sock, config)
        assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) == timeout * 1000
        assert sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE) == 1
        assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) == timeout // 3  # like BGP keepalives
        if family is socket.AF_INET:
            assert sock.getsockopt(socket.IPPROTO_IP, options.IP_MINTTL) == 255  # from `ttl_security`
        else:
            assert sock.getsockopt(socket.IPPROTO_IPV6, options.IPV6_MINHOPCOUNT) == 255
