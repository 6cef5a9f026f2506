"""Chooses the IPv6 prefix for each pool of suffixes, such as `::200-::250`, from the nodes' reports.

Such a pool lists only the last 64 bits of its addresses, and follows the LAN's /64 prefix, which an ISP may
change.  Each node's speaker reports the prefixes that are still in use on the pool's LAN.  Does no I/O.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from ipaddress import IPv6Network

from crier.kube.model.dynamic_pools import LanReport, is_global
from crier.kube.model.pool import Pool


def choose_prefixes(
    pools: Iterable[Pool], present: Mapping[str, IPv6Network], reports: Collection[LanReport]
) -> dict[str, IPv6Network]:
    """Return the prefix of each pool that has suffixes, by the pool's name.  `present`: those in use."""
    chosen: dict[str, IPv6Network] = {}
    for name in (pool.name for pool in pools if pool.suffixes):
        of_nodes = (report.pools[name].prefixes for report in reports if name in report.pools)
        votes = Counter(prefix for prefixes in of_nodes for prefix in set(prefixes))
        if prefix := _choose_prefix(votes, present.get(name)):
            chosen[name] = prefix
    return chosen


def _choose_prefix(votes: Counter[IPv6Network], present: IPv6Network | None) -> IPv6Network | None:
    """Return the prefix that most nodes report, and the present one if there is a tie or no report.

    A global prefix always wins over a unique local one.  So the Services keep their addresses while the
    router has lost its uplink and advertises only a unique local prefix.
    """
    candidates = {*votes, present} if present else set(votes)
    return max(
        candidates, key=lambda each: (is_global(each), votes[each], each == present, each), default=None
    )
