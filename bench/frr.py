"""Measures how long it takes in FRR mode until a router has received the speaker's prefixes.

    python bench/frr.py [--prefixes 10000] [--attribute-sets 1] [--runs 3] [--compare]

Needs root, FRR and BIRD (`make setup`).  The speaker's FRR and a router with BIRD run in network namespaces.
The time begins with `apply` and ends when BIRD has all prefixes; BIRD is asked every 10 ms.  The benchmark
also prints the processor time of bgpd, which does not depend on other work on the machine.

`--compare` also measures other ways to configure FRR: one `network` command after the other, all of them with
`vtysh -f`, and MetalLB's way.  MetalLB writes a prefix-list line for each prefix and peer, and FRR 8.4 needs
about 15 s for a thousand lines.
"""

from __future__ import annotations

import argparse
import os
import statistics
import subprocess
import tempfile
import time
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

import trio

from bgp_lite.prefix import Prefix
from bgp_lite.wire.attributes import Path as RoutePath
from speaker.controlplane.bgp.frr.backend import FrrBackend
from speaker.controlplane.bgp.frr.vty import Vty
from tests.bgp_lite.rig import Bird, Rig, rig
from tests.speaker.controlplane.bgp.frr.rig import Speaker, apply, paths, peer, session
from tests.tools.waiting import until

PATIENCE = 600.0


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--prefixes", type=int, default=10_000)
    parser.add_argument("--attribute-sets", type=int, default=1, help="number of different path attributes")
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--compare", action="store_true", help="also measure other ways; takes minutes")
    given = parser.parse_args()
    for measure in (ours, others) if given.compare else (ours,):
        with tempfile.TemporaryDirectory() as workdir, rig(Path(workdir)) as lan:
            trio.run(measure, lan, given.prefixes, given.attribute_sets, given.runs)


def many(count: int, attribute_sets: int) -> dict[Prefix, RoutePath]:
    routes: dict[Prefix, RoutePath] = {}
    for number in range(count):
        text = f"203.{number >> 16}.{number >> 8 & 255}.{number & 255}/32"
        routes |= paths(text, path=RoutePath(communities=(65001 << 16 | number % attribute_sets,)))
    return routes


async def ours(lan: Rig, count: int, attribute_sets: int, runs: int) -> None:
    bird, us = Bird(lan, 1), Speaker(lan)
    routers, peers, wanted = FrrBackend(us.paths), [peer()], many(count, attribute_sets)
    one_more = wanted | paths("198.51.100.1/32")
    found: dict[str, list[float]] = {"announce": [], "one more": [], "one less": [], "withdraw": []}
    busy: dict[str, list[float]] = {what: [] for what in found}
    async with trio.open_nursery() as nursery:
        nursery.start_soon(routers.run)
        apply(routers, peers, {})
        await until(lambda: session(routers).state == "Established")
        for _ in range(runs):
            for what, routes in zip(found, (wanted, one_more, wanted, {}), strict=True):
                started, used = time.perf_counter(), processor(us)
                apply(routers, peers, routes)
                await counted(bird, len(routes))
                found[what].append(time.perf_counter() - started)
                busy[what].append(processor(us) - used)
                await trio.sleep(1.5)  # FRR applies changed route-maps a second later; do not count that
        nursery.cancel_scope.cancel()
    print(f"Crier, {count} prefixes with {attribute_sets} different path attributes:")
    for what, seconds in found.items():
        spread = f"[{min(seconds):.3f} .. {max(seconds):.3f}]"
        cpu = statistics.median(busy[what])
        print(f"  {what:10} {statistics.median(seconds):7.3f} s  {spread}  bgpd: {cpu:.2f} s of processor")


def processor(us: Speaker) -> float:
    """Return the processor time in seconds that bgpd has used."""
    fields = Path(f"/proc/{us.processes['bgpd'].pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


async def counted(bird: Bird, count: int) -> None:
    with trio.fail_after(PATIENCE):
        while await trio.to_thread.run_sync(bird.count) != count:  # noqa: ASYNC110 - BIRD has no events
            await trio.sleep(0.01)


async def others(lan: Rig, count: int, _attribute_sets: int, _runs: int) -> None:
    bird, us = Bird(lan, 1), Speaker(lan)
    into = ["configure terminal", "router bgp 65001", "address-family ipv4 unicast"]
    base = [*into[:2], "no bgp ebgp-requires-policy", "no bgp network import-check"]
    vty = await Vty.open(us.run_dir / "bgpd.vty")
    await vty.execute_many([*base, "neighbor 10.9.0.1 remote-as 65000", "neighbor 10.9.0.1 timers connect 1"])
    await until(lambda: "Established" in bird.ask("show protocols all peer"))
    prefixes = list(map(str, many(count, 1)))

    async def one_by_one() -> None:
        await vty.execute_many(["end", *into])
        for prefix in prefixes:
            await vty.execute(f"network {prefix}")

    await timed("network, each awaited", one_by_one, bird, count)
    await vty.execute_many([f"no network {prefix}" for prefix in prefixes])
    await counted(bird, 0)

    async def by_vtysh() -> None:
        await vtysh(us, lan, [*into[1:], *(f"network {prefix}" for prefix in prefixes)])

    await timed("network, vtysh -f", by_vtysh, bird, count)
    await vty.execute_many([f"no network {prefix}" for prefix in prefixes])
    await counted(bird, 0)
    few = prefixes[:1000]

    async def by_lists() -> None:
        lists = [f"ip prefix-list allowed seq {n} permit {prefix}" for n, prefix in enumerate(few, 1)]
        policy = ["route-map out permit 1", " match ip address prefix-list allowed", "exit"]
        told = [*into[1:], "neighbor 10.9.0.1 route-map out out", *(f"network {prefix}" for prefix in few)]
        await vtysh(us, lan, [*lists, *policy, *told])

    await timed("MetalLB's lists, vtysh -f", by_lists, bird, len(few))


async def vtysh(us: Speaker, lan: Rig, lines: Sequence[str]) -> None:
    file = lan.workdir / "lines.conf"
    file.write_text("\n".join(lines) + "\n")
    await trio.run_process(["vtysh", "-N", us.host, "-f", str(file)], stdout=subprocess.DEVNULL)


async def timed(what: str, do: Callable[[], Awaitable[None]], bird: Bird, count: int) -> None:
    started = time.perf_counter()
    await do()
    await counted(bird, count)
    print(f"{what}: {count} prefixes in {time.perf_counter() - started:.2f} s")


if __name__ == "__main__":
    main()
