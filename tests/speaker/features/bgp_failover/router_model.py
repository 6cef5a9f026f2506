"""A model of BGP's best-path selection with ECMP (RFC 4271 §9.1.2.2), for one prefix from one AS.

`test_router_model.py` compares it with FRR.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

WORST_MED = 2**32 - 1


class Route(NamedTuple):
    """What a router has received from one node.  The router cannot tell whether the node still lives."""

    med: int | None
    prepend: int = 0
    """The additional length of the AS path, by which a cordoned node asks the router to prefer others."""


def select_next_hops(
    own: Mapping[str, Route], of_partner: Mapping[str, Route], *, missing_as_worst: bool
) -> set[str]:
    """Return the nodes to which a router sends traffic.

    `own` are its eBGP routes by node, and `of_partner` those of a router with which it has an iBGP session.
    """

    def rank(route: Route) -> tuple[int, int]:
        return route.prepend, WORST_MED * missing_as_worst if route.med is None else route.med

    best = min(map(rank, (*own.values(), *of_partner.values())), default=None)
    # "Prefer eBGP" comes after the MED.  The partner passes on only one path, that of the lowest router ID.
    direct = {node for node, route in own.items() if rank(route) == best}
    return direct or set(sorted(node for node, route in of_partner.items() if rank(route) == best)[:1])
