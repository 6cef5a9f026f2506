"""`python -m bgp_lite bfd`: runs BFD sessions and prints each change of their states.

This process does nothing else, so no other work can delay its packets.  Its sessions also continue while the
program that announces routes is restarted.
"""

from __future__ import annotations

import argparse
import random
import signal
import sys
from functools import partial
from typing import Final

import anyio

from bgp_lite.bfd.driver import Driver, Peer
from bgp_lite.bfd.session import Profile
from bgp_lite.cli.report import Report, report_change, report_problem
from bgp_lite.host.realtime import prioritize

MINIMUM_TTL: Final = 254


def add_parser(verbs: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    parser = verbs.add_parser("bfd", help="run BFD with one or more peers and print changes of state")
    parser.add_argument("--peer", action="append", required=True, metavar="ADDR", help="repeatable")
    parser.add_argument("--source", metavar="ADDR")
    parser.add_argument("--device", metavar="NAME")
    parser.add_argument("--transmit", type=float, default=300, metavar="MS", help="10..60000 (300)")
    parser.add_argument("--receive", type=float, default=300, metavar="MS", help="10..60000 (300)")
    parser.add_argument("--multiplier", type=int, default=3, metavar="N", help="2..255 (3)")
    parser.add_argument("--multihop", action="store_true")
    parser.add_argument("--minimum-ttl", type=int, metavar="N", help="multihop: 1..254 (254)")
    parser.add_argument("--passive", action="store_true")
    parser.add_argument("--json", action="store_true", help="one JSON object a line")
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    if arguments.minimum_ttl is not None and not arguments.multihop:
        print("bfd: warning: --minimum-ttl has no effect without --multihop", file=sys.stderr)
    try:
        profile = Profile(
            transmit_interval=arguments.transmit / 1000,
            receive_interval=arguments.receive / 1000,
            detect_multiplier=arguments.multiplier,
            minimum_ttl=MINIMUM_TTL if arguments.minimum_ttl is None else arguments.minimum_ttl,
            passive=arguments.passive,
        )
    except ValueError as problem:
        print(f"bfd: {problem}", file=sys.stderr)
        return 2
    peers = [Peer(peer, arguments.source, arguments.device, arguments.multihop) for peer in arguments.peer]
    return anyio.run(partial(_bfd, peers, profile, Report(as_json=arguments.json)))


async def _bfd(peers: list[Peer], profile: Profile, report: Report) -> int:
    driver = Driver(
        rng=random.SystemRandom(),
        # Called when the reason why a session does not work has changed.
        explained=lambda running: report_problem(report, running.peer.address, running),
    )

    async with anyio.create_task_group() as tasks:
        try:
            sessions = [
                driver.add(peer, profile, partial(report_change, report, peer.address)) for peer in peers
            ]
        except (OSError, ValueError) as problem:
            print(f"bfd: {problem}", file=sys.stderr)
            return 1
        await tasks.start(driver.run)
        # Use real-time priority, and turn the garbage collector off: sessions make no reference cycles.
        prioritize()
        with anyio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
            async for _ in signals:
                break
        for running in sessions:
            driver.send_admin_down(running)
        sent = sum(session.sent for session in sessions)
        received = sum(session.received for session in sessions)
        report("stopped", sent=sent, received=received, dropped=driver.dropped)
        tasks.cancel_scope.cancel()
    return 0
