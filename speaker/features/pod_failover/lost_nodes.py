"""Decides which nodes this speaker reports as down, for pod failover.  Does no I/O.

The result goes to the controller, which takes the pods of a node that is down out of all Services.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping, Sequence
from functools import lru_cache

from crier.election.node_order import sort_by_metallb_hash
from crier.kube.model.node_report import REPORTERS
from speaker.ipc.absences import Absence, NodeState
from speaker.ipc.messages import MemberStatus


@lru_cache(maxsize=1)
def choose_nodes_to_report(me: str, speakers: frozenset[str]) -> frozenset[str] | None:
    """Return the nodes that this speaker reports; None in a small cluster, where it reports all.

    To save API writes, a speaker reports only the `REPORTERS` nodes after its own in a ring.  Sorting by hash
    instead of by name spreads a node's reporters over the racks.  `speakers`: the nodes with a speaker's pod
    according to the API, because in a partition, gossip would give each side another ring.
    """
    if len(speakers) <= 2 * REPORTERS:
        return None
    ring = sort_by_metallb_hash("reporters", speakers | {me})
    first = ring.index(me) + 1
    return frozenset((ring + ring)[first : first + REPORTERS])


def update_report(
    report: Mapping[str, float],
    members: Sequence[MemberStatus],
    existing: Container[str],
    unix_time: float,
    chosen: Container[str] | None = None,
    *,
    absences: Iterable[Absence] = (),
) -> dict[str, float]:
    """Return the nodes to report, each with the Unix time at which it was first found to be down.

    A node stays in the report until it works again, although gossip forgets dead members earlier.
    `existing`: names of the nodes in Kubernetes.  `chosen`: the result of `choose_nodes_to_report`.
    """
    down = {each.name: unix_time for each in members if each.down and (chosen is None or each.name in chosen)}
    working = {each.name for each in members if (each.reachable or each.away) and not each.down}
    working.update(each.node for each in absences if each.state is NodeState.UNWATCHED)
    return {name: at for name, at in {**down, **report}.items() if name in existing and name not in working}
