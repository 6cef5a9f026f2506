"""Checks in the records of a chaos test (the nemesis) that the VIPs were served.  No I/O.

The other checks look for harm to flows, and excuse each packet that was sent to a dead node.  They find
nothing if the clients send nothing, or if a VIP stays on a dead node.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import pairwise, product
from typing import Final

from lab.nemesis.harm import Harm, HarmKind
from lab.nemesis.health import Health, Span
from lab.nemesis.history import Frame, History

FAILOVER_DEADLINE: Final = 4.0
"""Seconds within which a VIP must leave a dead node, while another node can take it.  A takeover may
wait for the hiccup time, and then for the turn of another candidate."""
MAX_REQUEST_GAP: Final = 1.0
"""Seconds without a request after which a VIP has left a node."""
MIN_ANSWERED_FLOW_RATE: Final = 0.2
"""Flows a second that must get a reply on average, for each VIP, protocol and direction."""


def find_missing_traffic(history: History) -> Iterator[Harm]:
    """Yield a harm for each kind of flow of which too few have got a reply."""
    answered_ports = {change.port for change in history.pod_changes}
    answered = Counter(
        (start.protocol, "from" if start.node else "to", start.vip)
        for start in history.flow_starts
        if start.port in answered_ports
    )
    needed = max(1, round(MIN_ANSWERED_FLOW_RATE * (history.end - history.begin)))
    directions = ("to", "from") if history.network.egress else ("to",)
    for protocol, direction, vip in product(("TCP", "UDP"), directions, history.services or ["any VIP"]):
        if (count := answered[protocol, direction, vip]) < needed:
            detail = f"{count} {protocol} flows {direction} {vip}, and {needed} are needed"
            yield Harm(history.end, HarmKind.NO_TRAFFIC, detail)


def find_late_failovers(history: History, health: Health) -> Iterator[Harm]:
    """Yield a harm whenever a VIP's packets have gone to a dead node for too long, or to no node."""
    for vip, frames in history.group_requests().items():
        for begin, end, where in _list_unserved_periods(frames, history, health):
            if health.measure_successor_time(begin, end) > FAILOVER_DEADLINE:
                yield Harm(end, HarmKind.LATE_FAILOVER, f"{vip} was on {where} for {end - begin:.1f} s")


def _list_unserved_periods(
    requests: list[Frame], history: History, health: Health
) -> Iterator[tuple[float, float, str]]:
    """Yield the periods in which one VIP was on a dead node or on none: begin, end, and that place."""
    for node in history.network.nodes:
        arrivals = [request.at for request in requests if request.receiver == node]
        for begin, end in health.list_outages(node):
            for first, last in _list_bursts(at for at in arrivals if begin <= at <= end):
                yield first, last, f"the dead {node}"
    # Without an ARP reply or a route, the client's packets do not reach the switch's ports to the nodes.
    for begin, end in pairwise([*(request.at for request in requests), history.end]):
        if end - begin > FAILOVER_DEADLINE:
            yield begin, end, "no node"


def _list_bursts(times: Iterable[float]) -> list[Span]:
    """Return the periods in which these sorted times are at most `MAX_REQUEST_GAP` apart."""
    bursts: list[Span] = []
    for at in times:
        continues = bursts and at - bursts[-1].end <= MAX_REQUEST_GAP
        bursts.append(Span(bursts.pop().begin if continues else at, at))
    return bursts
