"""Plays a seed with Crier and with MetalLB, and lists the clients that only MetalLB serves.

MetalLB is asked only about the visits that fail with Crier, because no other answer could change the result.
Neither is asked about a visit for which no node has a cable or a route.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from ipaddress import ip_address, ip_interface
from typing import Final, NamedTuple

import trio

from crier_cli.why.port_table import WORKS_IN_PART
from lab.cluster import ClusterSettings, Programs
from lab.comparison import metallb
from lab.kube import build
from lab.sites.network import list_possible_visits
from lab.sites.play import open_site
from lab.sites.site import Interface, Site, Step, Visit

PATIENCE: Final = 12.0
"""Seconds after an event within which clients must be served again.  MetalLB needs up to 10."""


def _contains(interface: Interface, vip: str) -> bool:
    return any(ip_address(vip) in ip_interface(each).network for each in interface.addresses)


def _shares_vpn_with_pool(site: Site, visit: Visit) -> bool:
    """Return whether a VPN around the VIP looks like its LAN.

    It does if several nodes have it, or if its node has no address on the pool's second LAN.
    """
    around = [[each.kind for each in node.interfaces if _contains(each, visit.vip)] for node in site.nodes]
    with_vpn = [kinds for kinds in around if "vpn" in kinds]
    is_misleading = site.pool == "second" and any({"cable", "vlan"}.isdisjoint(each) for each in with_vpn)
    return (len(with_vpn) > 1 or (is_misleading and len(site.nodes) > 1)) and not site.advertised


def _depends_on_hash(site: Site, visit: Visit) -> bool:
    """Return whether the nodes are wired differently, and no address or interface name shows the best."""
    wirings, routes_of_numbered = set(), set()
    for node in site.list_able_nodes(visit.service):
        used = [each for each in node.interfaces if each.name in (site.advertised or [each.name])]
        facing = [each for each in used if each.network == site.clients_network and node.has_carrier(each)]
        has_route = node.main.is_plugged and len(node.list_gateways()) == 2
        if any(_contains(each, visit.vip) for each in facing):
            routes_of_numbered.add(has_route)
        if used:
            wirings.add((has_route, *(bool(each.addresses) for each in facing)))
    return len(wirings) > 1 and routes_of_numbered != {True}


def _needs_node_without_address(site: Site, visit: Visit) -> bool:
    """Return whether one of several nodes has lost its IPv4 address, and only that node has a pod."""
    return len(site.nodes) > 1 and all(
        len(each.list_gateways()) < 2 for each in site.list_able_nodes(visit.service)
    )


EXCEPTIONS: Final[Mapping[str, Callable[[Site, Visit], bool]]] = {
    "Addresses belong to their subnet": _shares_vpn_with_pool,
    "Addresses are spread evenly": _depends_on_hash,
    "A node that has lost its IP address stops answering": _needs_node_without_address,
}
"""Where only MetalLB may serve a client, by the words of docs/reference/metallb-differences.md."""


def find_exception(site: Site, visit: Visit) -> str:
    return next((name for name, applies in EXCEPTIONS.items() if applies(site, visit)), "")


class Outcome(NamedTuple):
    """What a seed has shown."""

    faults: list[str]
    notes: list[str]
    """The exceptions that were used, and the visits that neither product serves."""


class _Misses(NamedTuple):
    visits: set[Visit]
    verdicts: dict[str, str]
    """The first line of `crier why` for one of the Services that serve no client at all."""


async def judge(steps: Sequence[Step], crier: Programs | None = None) -> Outcome:
    """Play a story.  `crier`: the programs of another version.  Raises LabError if the lab breaks."""
    misses = await _play_crier(steps, crier)
    unserved = await play_metallb(steps, [each.visits for each in misses])
    outcome = Outcome([], [])
    for step, (visits, verdicts), neither in zip(steps, misses, unserved, strict=True):
        for visit in sorted(visits):
            text = f"after '{step.event}', {visit.client} to {visit.vip}"
            if visit in neither:
                outcome.notes.append(f"{text}: neither serves it")
            elif exception := find_exception(step.site, visit):
                outcome.notes.append(f"{text}: {exception}")
            else:
                outcome.faults.append(f"{text}: only MetalLB serves it")
        for service, line in verdicts.items():
            if line.startswith("It works") and not line.startswith(WORKS_IN_PART):
                outcome.faults.append(f"after '{step.event}', {service} serves nobody, but: {line}")
    return outcome


async def _play_crier(steps: Sequence[Step], programs: Programs | None) -> list[_Misses]:
    misses = []
    async with open_site(steps[0].site, ClusterSettings(0, ()), programs) as cluster:
        for step in steps:
            await cluster.apply(step.site)
            visits = list_possible_visits(step.site)
            failed = await cluster.find_unserved(visits, PATIENCE)
            dark = {each.name for each in step.site.services} - {each.service for each in visits - failed}
            verdicts = {
                each: await trio.to_thread.run_sync(cluster.ask_why, each) for each in sorted(dark)[:1]
            }
            misses.append(_Misses(failed, verdicts))
    return misses


async def play_metallb(steps: Sequence[Step], questions: Sequence[set[Visit]]) -> list[set[Visit]]:
    """Return for each step those of its visits that MetalLB does not serve steadily."""
    answers: list[set[Visit]] = [set() for _ in steps]
    if not (asked := [number for number, visits in enumerate(questions) if visits]):
        return answers
    product = ClusterSettings(0, (), programs=metallb.programs(print), kube=build.programs(print))
    async with open_site(steps[0].site, product) as cluster:
        for number, step in enumerate(steps[: asked[-1] + 1]):
            await cluster.apply(step.site)
            if questions[number]:
                await trio.sleep(PATIENCE)  # what works before it has noticed the event is not steady
                answers[number] = await cluster.find_unserved(questions[number], 0.0)
            else:
                await cluster.find_unserved(list_possible_visits(step.site), PATIENCE)
    return answers
