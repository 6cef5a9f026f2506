"""Checks in the records of a chaos test (the nemesis) that new flows avoid a dead node's pods.  No I/O.

`checker.py` excuses a new flow to a `Cluster` Service while any node is unhealthy, because kube-proxy may
have chosen that node's pod.  Here, one node is silent, and the speakers of all others work.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from lab.nemesis.events import Kind
from lab.nemesis.flows import Flow
from lab.nemesis.harm import Harm, HarmKind
from lab.nemesis.health import RECONNECT_TIME, Health, Span
from lab.nemesis.history import History

AVOIDANCE_DEADLINE: Final = 1.5
"""Seconds of a silence after which new flows must avoid the node.  Earlier pauses slow its detection."""
REPLY_TIME: Final = 0.9
"""Seconds within which a new flow must get a reply.  TCP sends its second SYN after 1 s."""


def find_flows_to_dead_pods(flows: Iterable[Flow], history: History, health: Health) -> Iterator[Harm]:
    """Yield a harm for each new flow that living nodes have got, but that has had no reply in time."""
    if history.network.plugin:
        return  # an eBPF plugin chooses the pod before netfilter does
    outages = [(node, span) for node in history.network.nodes for span in health.list_outages(node)]
    for flow in flows:
        requests = flow.list_requests()
        if not flow.any_pod or not requests or flow.list_replies(requests[0].at + REPLY_TIME):
            continue
        first = requests[0]
        for node, outage in outages:
            is_due = outage.begin + AVOIDANCE_DEADLINE < first.at < outage.end - REPLY_TIME
            period = Span(outage.begin - RECONNECT_TIME, first.at + REPLY_TIME)
            if (
                is_due
                and node not in flow.list_handlers(first)
                and _is_only_fault(node, period, history, health)
            ):
                yield Harm(first.at, HarmKind.DEAD_POD, f"{node} is silent", flow)


def _is_only_fault(node: str, period: Span, history: History, health: Health) -> bool:
    """Return whether all other nodes were healthy, and had speakers that avoid dead nodes."""
    others = [each for each in history.network.nodes if each != node]
    # A planned reboot takes pods away, and has stricter guarantees of its own.
    has_reboot = any(period.overlaps(each.begin, each.uncordoned) for each in history.reboots)
    return not (has_reboot or health.has_old_speaker(*period)) and all(
        health.is_undisturbed(each, *period) and not health.has_event(each, Kind.PROXY, *period)
        for each in others
    )
