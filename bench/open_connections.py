#!/usr/bin/env python3
"""Measures how many open connections end, and how long new ones fail, while a command runs again and again.

    bench/open_connections.py [--count 300] [--runs 20] [--seconds 8] [--limit 120]
                              [--then 'crier undrain node-1']
                              'crier drain node-1' 192.0.2.200:80 [2001:db8::200]:80

Keeps `--count` HTTP connections open to each address, and sends a request on each twice a second.  Opens new
connections to the addresses in turn.  A run lasts at least until `--seconds` after the command, until new
connections have worked for a moment, and until no open one waits.  Then the command `--then` runs, ended
connections are opened again, and the next run begins.  The shell variable RUN has its number.

If new connections still fail `--limit` seconds after the command, the outage is printed as `> N s`, and the
exit status is 1.  To include Kubernetes' notice of a dead node, use `--seconds 70`.  Needs no packages.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import math
import os
import re
import subprocess
import sys
import time
from collections import Counter
from dataclasses import dataclass, field
from statistics import median

INTERVAL = 0.5
"""Seconds between two requests on one connection."""
TIMEOUT = 10.0
"""Seconds without an answer after which a connection counts as ended."""
NEW_TIMEOUT = 1.0
CALM = 1.5
"""Seconds before each command in which no connection may end or wait."""
PATIENCE = 60.0
RECOVERY = 2.0
"""Seconds for which all new connections must have worked, before an outage counts as ended."""
REQUEST = b"GET /hostname HTTP/1.1\r\nHost: x\r\n\r\n"


@dataclass
class Window:
    """The results of one run."""

    ended: Counter[str] = field(default_factory=Counter)
    """Connections that ended, by address and last answer.  The answer usually names the server."""
    reasons: Counter[str] = field(default_factory=Counter)
    longest: float = 0.0
    """Longest time in seconds for which an open connection waited for an answer."""
    reset_at: float = 0.0
    """Time of the last reset."""
    failed: list[float] = field(default_factory=list)
    """Times at which new connections were opened that failed."""


class Client:
    def __init__(self, addresses: list[str], count: int) -> None:
        self.addresses, self.count = addresses, count
        self.window = Window()
        self.open: Counter[str] = Counter()
        self.asked_at: dict[tuple[str, int], float] = {}
        """For each connection that waits for an answer, since when."""
        self.reopen = asyncio.Event()
        """Set while ended connections may be opened again."""

    async def keep_open(self, address: str, number: int) -> None:
        """Keep one connection open, and open it again after each run.  Never returns."""
        await asyncio.sleep(INTERVAL * number / self.count)
        while True:
            await self.reopen.wait()
            try:
                async with asyncio.timeout(TIMEOUT):
                    reader, writer = await asyncio.open_connection(*split(address))
            except OSError, TimeoutError:
                await asyncio.sleep(INTERVAL)
                continue
            self.open[address] += 1
            try:
                answer = ""
                while True:
                    sent = self.asked_at[address, number] = time.monotonic()
                    async with asyncio.timeout(TIMEOUT):
                        answer = await exchange(reader, writer)
                    del self.asked_at[address, number]
                    self.window.longest = max(self.window.longest, time.monotonic() - sent)
                    await asyncio.sleep(INTERVAL)
            except (OSError, EOFError, TimeoutError) as problem:
                self.window.ended[f"{address} {answer}"] += 1
                self.window.reasons[type(problem).__name__] += 1
                if not isinstance(problem, TimeoutError):
                    self.window.reset_at = time.monotonic()
            finally:
                self.asked_at.pop((address, number), None)
                self.open[address] -= 1
                writer.transport.abort()

    async def open_new(self, rate: int) -> None:
        """Open new connections regularly, to each address in turn.  Never returns."""
        tasks = set()
        begin, number = time.monotonic(), 0
        while True:
            address = self.addresses[number % len(self.addresses)]
            tasks.add(task := asyncio.create_task(self._try(address)))
            task.add_done_callback(tasks.discard)
            number += 1
            await asyncio.sleep(max(0.0, begin + number / rate - time.monotonic()))

    async def _try(self, address: str) -> None:
        at, writer = time.monotonic(), None
        try:
            async with asyncio.timeout(NEW_TIMEOUT):
                reader, writer = await asyncio.open_connection(*split(address))
                await exchange(reader, writer)
        except OSError, EOFError, TimeoutError:
            self.window.failed.append(at)
        finally:
            if writer is not None:
                writer.transport.abort()

    async def wait_until_calm(self) -> None:
        """Wait until all connections are open, and nothing has failed for a moment.

        Do not wait longer than `PATIENCE`.
        """
        self.reopen.set()
        deadline = time.monotonic() + PATIENCE
        while True:
            self.window = Window()
            await asyncio.sleep(CALM)
            all_open = all(self.open[address] == self.count for address in self.addresses)
            is_calm = all_open and not (self.window.ended or self.window.failed)
            if (is_calm and self.window.longest < INTERVAL) or time.monotonic() > deadline:
                self.reopen.clear()
                return

    async def wait_for_recovery(self, limit: float) -> bool:
        """Wait until new connections work, for at most `limit` seconds.  Return whether they do."""
        deadline = time.monotonic() + limit
        # The results of the newest connections are not known yet.
        while max(self.window.failed, default=-math.inf) > time.monotonic() - NEW_TIMEOUT - RECOVERY:
            if time.monotonic() > deadline:
                return False
            await asyncio.sleep(0.1)
        return True


def split(address: str) -> tuple[str, int]:
    host, _, port = address.rpartition(":")
    return host.strip("[]"), int(port)


async def exchange(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> str:
    """Send a request, and return the body of the answer."""
    writer.write(REQUEST)
    header = await reader.readuntil(b"\r\n\r\n")
    length = re.search(rb"(?i)content-length: *(\d+)", header)
    body = await reader.readexactly(int(length[1])) if length else b""
    return body[:80].decode("utf-8", "replace").strip()


async def shell(command: str, run: int) -> None:
    process = await asyncio.create_subprocess_shell(
        command, stdout=subprocess.DEVNULL, env={**os.environ, "RUN": str(run)}
    )
    await process.wait()


async def measure(options: argparse.Namespace) -> bool:
    """Print the results.  Return whether each outage has ended."""
    client = Client(options.addresses, options.count)
    has_always_recovered = True
    ended, pauses, outages = [], [], []
    tasks = [
        asyncio.create_task(client.keep_open(address, number))
        for address in options.addresses
        for number in range(options.count)
    ]
    tasks.append(asyncio.create_task(client.open_new(options.rate)))
    for run in range(1, options.runs + 1):
        await client.wait_until_calm()
        client.window = window = Window()
        begin = time.monotonic()
        await shell(options.command, run)
        took = time.monotonic() - begin
        await asyncio.sleep(options.seconds + NEW_TIMEOUT)
        has_recovered = await client.wait_for_recovery(options.limit - options.seconds)
        has_always_recovered &= has_recovered
        while min(client.asked_at.values(), default=math.inf) < time.monotonic() - INTERVAL:  # noqa: ASYNC110
            await asyncio.sleep(0.1)
        ended.append(window.ended.total())
        pauses.append(window.longest)
        outages.append(max(window.failed, default=begin) - begin)
        result = {
            "run": run, "open": options.count * len(options.addresses), "ended": dict(window.ended),
            "reasons": dict(window.reasons), "pause": round(window.longest, 2),
            "failed": len(window.failed), "outage": round(outages[-1], 2), "command": round(took, 1),
            "last_reset": round(max(0.0, window.reset_at - begin), 1), "load": round(os.getloadavg()[0], 1),
            "still_down": not has_recovered,
        }  # fmt: skip
        print(json.dumps(result), flush=True)
        if options.then:
            await shell(options.then, run)
    for name, values, unit in (("ended", ended, ""), ("longest pause", pauses, " s")):
        print(f"{name}: median {median(values):.2f}{unit}, worst {max(values):.2f}{unit}")
    if has_always_recovered:
        print(f"new connections fail for: median {median(outages):.2f} s, worst {max(outages):.2f} s")
    else:
        print(f"new connections fail for: worst > {max(outages):.2f} s, still down at the end of the watch")
    for task in tasks:
        task.cancel()
    return has_always_recovered


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("command", help="shell command")
    parser.add_argument("addresses", nargs="+", metavar="ADDRESS:PORT")
    parser.add_argument("--count", type=int, default=300, help="open connections to each address")
    parser.add_argument("--rate", type=int, default=50, help="new connections a second, in all")
    parser.add_argument("--runs", type=int, default=20)
    parser.add_argument("--seconds", type=float, default=8.0, help="shortest watch after the command")
    parser.add_argument("--limit", type=float, default=120.0, help="longest watch after the command")
    parser.add_argument("--then", help="shell command after each run, which is not measured")
    return 0 if asyncio.run(measure(parser.parse_args())) else 1


if __name__ == "__main__":
    sys.exit(main())
