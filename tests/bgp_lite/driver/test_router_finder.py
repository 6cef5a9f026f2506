"""Tests that both ends of an unnumbered link find each other, in trio and in asyncio.

An unnumbered BGP peer is known only by its interface.  `RouterFinder` sends and receives IPv6 router
advertisements there, and `wait` returns the other end's link-local address, which follows from its MAC
address.
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator

import pytest

from lab.host import run_directory
from tests.bgp_lite.rig import ip

pytestmark = [pytest.mark.netns, pytest.mark.system]

PROGRAM = """
import random, sys
import anyio
from bgp_lite.driver.router_finder import RouterFinder

async def main():
    finders = [RouterFinder(name, rng=random.Random(1)) for name in ("left", "right")]
    async with anyio.create_task_group() as tasks:
        for finder in finders:
            tasks.start_soon(finder.run)
        with anyio.fail_after(60):
            print(*[await finder.wait() for finder in finders])
        tasks.cancel_scope.cancel()

anyio.run(main, backend=sys.argv[1])
"""


@pytest.fixture
def link() -> Iterator[str]:
    """A network namespace with a cable between its interfaces `left` and `right`."""
    with run_directory.create() as run:
        name = run.netns("finder")
        ip("netns", "add", name)
        addresses = (("left", "02:00:00:00:00:01"), ("right", "02:00:00:00:00:02"))
        ip("-n", name, "link", "add", "left", "type", "veth", "peer", "name", "right")
        for interface, mac in addresses:
            ip("-n", name, "link", "set", interface, "address", mac, "up")
        yield name


@pytest.mark.parametrize("backend", ["trio", "asyncio"])
def test_both_ends_find_each_other(link: str, backend: str) -> None:
    command = ["ip", "netns", "exec", link, sys.executable, "-c", PROGRAM, backend]
    found = subprocess.run(command, capture_output=True, text=True, check=False)
    assert found.stdout.split() == ["fe80::ff:fe00:2", "fe80::ff:fe00:1"], found.stderr
