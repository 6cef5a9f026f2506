"""Tests routers that open no BGP session until BFD is up, as FRR 10.2 and some others do.

`lan` is a bridge with a network namespace for each host; host N has 10.9.0.N and fd09::N.  An `Announcer` is
a process of `bgp_lite announce`.  `states` lists its sessions' states so far, and `whys` the reasons that it
has printed.  `CLOSES` is a router that closes each BGP connection at once.
"""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.bgp_lite.rig import Announcer, Frr, Rig, rig
from tests.tools.waiting import wait_until

pytestmark = [pytest.mark.netns, pytest.mark.system]

CLOSES = """
import socket
server = socket.create_server(("", 179))
while True:
    server.accept()[0].close()
"""


@pytest.fixture
def lan(tmp_path: Path) -> Iterator[Rig]:
    with rig(tmp_path) as made:
        yield made


def test_bfd_is_named_as_the_reason(lan: Rig) -> None:
    """The explanation for the closed connections changes once the router sends BFD packets."""
    router, us = lan.host(1), lan.host(2)
    lan.spawn(router, [sys.executable, "-c", CLOSES])
    announcer = Announcer(lan, us, "--peer", "10.9.0.1")
    wait_until(lambda: "it has no neighbor 10.9.0.2" in announcer.whys())
    command = [sys.executable, "-m", "bgp_lite", "bfd", "--peer", "10.9.0.2"]
    lan.spawn(router, command, stdout=subprocess.DEVNULL)
    wait_until(lambda: "Likely cause: it opens no BGP session until BFD is up" in announcer.whys())


def test_bfd_with_an_unnumbered_peer_comes_before_the_session(lan: Rig) -> None:
    """The router has no BGP neighbor, only BFD."""

    def link_local(host: str) -> str:
        command = ["ip", "-j", "-n", host, "addr", "show", "dev", "eth0"]
        (shown,) = json.loads(subprocess.check_output(command))
        return next((str(each["local"]) for each in shown["addr_info"] if each["scope"] == "link"), "")

    router, us = Frr(lan, 1, peers=""), lan.host(2)
    ours, theirs = wait_until(lambda: link_local(us)), wait_until(lambda: link_local(router.host))
    router.do("configure terminal", "interface eth0", "no ipv6 nd suppress-ra", "ipv6 nd ra-interval 5")
    router.do("configure terminal", "bfd", f"peer {ours} local-address {theirs} interface eth0")
    words = ("--interface", "eth0", "--router-id", "10.9.0.2", "--bfd", "350x3")
    announcer = Announcer(lan, us, *words, peer_as="external")
    wait_until(lambda: any(each["event"] == "bfd" and each["new"] == "UP" for each in announcer.events))
    assert "ESTABLISHED" not in announcer.states()
