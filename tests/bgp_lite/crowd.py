"""Runs twenty BGP sessions in one process, each from another address: `python -m tests.bgp_lite.crowd
ROUTER`.

Session `n` has the address 10.9.0.(96 + n) and announces 198.51.(100 + n).0/24.  It prints a line when it is
up.
"""

from __future__ import annotations

import random
import sys

import trio

from bgp_lite.config import PeerConfig
from bgp_lite.driver.peer import Driver
from bgp_lite.fsm import State
from bgp_lite.prefix import parse_prefix
from bgp_lite.session import Changed, Session
from bgp_lite.wire.attributes import Path

COUNT = 20


def source(number: int) -> str:
    return f"10.9.0.{96 + number}"


def prefix(number: int) -> str:
    return f"198.51.{100 + number}.0/24"


def changed(change: Changed) -> None:
    if change.new is State.ESTABLISHED:
        print("up", flush=True)


async def main(router: str) -> None:
    async with trio.open_nursery() as nursery:
        for number in range(COUNT):
            address = source(number)
            config = PeerConfig(peer=router, source=address, local_as=65001, peer_as=65000, router_id=address)
            session = Session(config, rng=random.Random(number))
            session.rib.announce(parse_prefix(prefix(number)), Path())
            nursery.start_soon(Driver(session, changed).run)


if __name__ == "__main__":
    trio.run(main, sys.argv[1])
