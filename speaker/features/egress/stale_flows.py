"""Deletes a pod's UDP entry in conntrack if its source differs from what egress SNAT would give a new flow.

NAT rules see only the first packet of a flow, and a UDP entry lives as long as its pod sends.  After the
deletion, the next datagram gets the right source.  A TCP connection would not survive that, so it stays.

Egress SNAT gives pods their Service's VIP as source.  All nodes share the VIP, so each *holds* its own blocks
of source ports, as a bitmask.  A VIP's only sender holds `CATCH_ALL`, any port.  A *sweep* is one pass over
conntrack.  A `Flow` has the source `pod` and `pod_port` before SNAT, and `address` and `port` after it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from enum import Enum, auto
from functools import lru_cache
from ipaddress import ip_address
from itertools import islice
from typing import Final, NamedTuple

from crier.kube.model.addresses import Address
from crier.kube.model.egress_ports import CATCH_ALL, PORTS_IN_BLOCK, Blocks
from crier.net.conntrack import IPS_SEEN_REPLY
from crier.net.route_lookup import NextHop, find_next_hop
from speaker.features.egress import flows
from speaker.features.egress.flows import Flow
from speaker.features.egress.rules import SnatPlan

MAX_DELETIONS: Final = 4096
"""Limit for one sweep, and for the flows whose deletions are remembered."""
MAX_TRIES: Final = 3
"""A flow that is stale again after this many deletions stays: other NAT rules or fwmarks set its source."""


class WrittenPlan(NamedTuple):
    """The SNAT rules that the nftables table has now."""

    snat_plan: SnatPlan
    held: Mapping[Address, Blocks]
    """The blocks of source ports that this node holds for each VIP.  Their replies come to this node."""


class Mismatch(Enum):
    """How a flow's source differs from that of a new flow."""

    ADDRESS = auto()
    """It has the VIP and should not, or the reverse."""
    FOREIGN_PORT = auto()
    """This node no longer holds the port, so the replies go to another node."""
    REWRITTEN_PORT = auto()
    """A new flow would keep the pod's source port, if that is free."""


def find_mismatch(
    flow: Flow, plan: WrittenPlan, route: Callable[[Address, Address], NextHop | None]
) -> Mismatch | None:
    """Compare a flow with what the rules give to a new one.  `route` gets the destination and the pod.

    Return None if the flow is right, if egress SNAT does not concern it, or if its route is unknown.
    """
    pod, server, boundary = ip_address(flow.pod), ip_address(flow.server), plan.snat_plan.boundary
    pod_snat = plan.snat_plan.pod_snats.get(pod)
    # `pod_snat.address` is the VIP; None until it is usable.  `is_to_service`: the destination was DNATed.
    if pod_snat is None or pod_snat.address is None or flow.is_to_service:
        return None
    # SNAT applies if the Service's annotations select the server, and the packet leaves the cluster.
    gets_snat = pod_snat.selects_destination(server) and boundary.is_outside(server)
    if gets_snat:
        if (next_hop := route(server, pod)) is None:
            return None
        gets_snat = boundary.leads_outside(next_hop)
    if gets_snat != (flow.address == pod_snat.address.packed):
        return Mismatch.ADDRESS
    if not gets_snat:
        return None
    block_of_port = 1 << (flow.port // PORTS_IN_BLOCK)
    if not plan.held[pod_snat.address] & (CATCH_ALL | block_of_port):
        return Mismatch.FOREIGN_PORT
    # The source ports that SNAT leaves unchanged, including the Service's own UDP ports.
    preserved = (*plan.snat_plan.ports[pod_snat.address].preserved, *(own for own, _ in pod_snat.udp_ports))
    is_rewritten = flow.port != flow.pod_port and any(flow.pod_port in each for each in preserved)
    return Mismatch.REWRITTEN_PORT if is_rewritten else None


class StaleFlows:
    """Deletes the UDP entries in conntrack that have an outdated SNAT, with a limit on retries."""

    def __init__(self) -> None:
        self._tries: Counter[int] = Counter()
        """The deletions of each flow since it last had the right source, by the hash of its tuple."""

    def delete_stale(self, read_plan: Callable[[], WrittenPlan | None]) -> int:
        """Return the number of deleted entries.  Call it in a thread.  Raises OSError.

        The plan may change during a sweep.  `read_plan` returns None while the table is being written.
        """
        stale = list(islice(self._find(read_plan), MAX_DELETIONS))
        # The kernel gives a new flow the SNAT port of another flow from the same socket.  A surviving entry
        # would pass its stale port on, so sort the entries of one socket next to each other.
        flows.delete(sorted(stale, key=lambda each: (each.pod, each.pod_port)))
        self._tries = Counter(dict(list(self._tries.items())[-MAX_DELETIONS:]))
        return len(stale)

    def _find(self, read_plan: Callable[[], WrittenPlan | None]) -> Iterator[Flow]:
        route, plan = lru_cache(maxsize=1024)(find_next_hop), read_plan()
        for flow in flows.dump_udp(plan.snat_plan.pod_snats if plan else ()):
            if (plan := read_plan()) is None:
                continue
            key, stale = hash(flow.original_tuple), _list_stale(flow, find_mismatch(flow, plan, route))
            if not stale:
                del self._tries[key]
            elif self._tries[key] < MAX_TRIES:
                self._tries[key] += 1
                yield from stale


def _list_stale(flow: Flow, mismatch: Mismatch | None) -> tuple[Flow, ...]:
    """Return the entries that must go before a flow gets the right source."""
    if mismatch is None:
        return ()
    # The pod can get its own port back only if no other entry has the resulting reply tuple.
    holder = flows.find_port_holder(flow) if mismatch is Mismatch.REWRITTEN_PORT else None
    if holder is None:
        return (flow,)
    # A server that still sends to that port creates such an entry, with itself as the source (the field
    # `pod`) and without a reply.  Delete that one too.  Any other holder is a real flow, and both stay.
    is_stray = holder.pod == flow.server and not holder.is_to_service and not holder.status & IPS_SEEN_REPLY
    return (holder, flow) if is_stray else ()
