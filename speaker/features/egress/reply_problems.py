"""Words the problems of egress SNAT in which replies do not come back to the VIP.

Egress SNAT gives pods their Service's VIP as source.  A `Fault` is a loss of replies that conntrack has
shown.  A *doubt* is a network for which this node's routes only suggest that it has no way back to the VIP;
one with the prefix length 0 means all that lies behind the default route.  A doubt's `address` is the VIP,
its `interface` leads to the network, and its `vip_subnet` is this node's subnet that contains the VIP.

Where it helps, a problem suggests an annotation for the Service that exempts the network from SNAT.  An
`EgressRequest` has the Service's present annotations.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from crier.documents.speaker_documents import EgressProblem
from crier.kube.model.addresses import Address, Network
from crier.kube.model.annotations import EGRESS_EXCEPT_ANNOTATION, EGRESS_TO_ANNOTATION
from crier.kube.model.egress import EgressRequest
from crier.kube.model.gateways import GATEWAYS_ANNOTATION
from crier.ops.text import short_list
from speaker.features.egress.doubtful_networks import DoubtfulNetwork
from speaker.features.egress.evidence import Fault, Loss

MAX_SUBJECTS: Final = 20
"""Limit for the servers, networks, pods or nodes that one problem lists."""


def make_problem(kind: str, subjects: Iterable[object], text: str, annotation: str = "") -> EgressProblem:
    return EgressProblem(kind, tuple(sorted(map(str, subjects))[:MAX_SUBJECTS]), text, annotation)


def find_doubt(network: Network, doubts: Iterable[DoubtfulNetwork]) -> DoubtfulNetwork | None:
    """Return the most specific doubt that concerns a network.  The VIP's own subnet needs no route back."""
    fitting = (
        each for each in doubts if network.network_address in each.network and network != each.vip_subnet
    )
    return max(fitting, key=lambda each: each.network.prefixlen, default=None)


def describe_fault(
    fault: Fault, vip: Address, request: EgressRequest, doubts: Sequence[DoubtfulNetwork]
) -> EgressProblem:
    servers, networks = short_list(map(str, fault.servers)), short_list(map(str, fault.networks))
    if fault.loss is Loss.DROPPED:
        text = (
            f"replies from {servers} to {vip} reach the node, but are dropped before conntrack: by a "
            "firewall, or by Cilium with kubeProxyReplacement unless it has defaultLBServiceIPAM=none"
        )
        return make_problem("replies_dropped", fault.servers, text)
    if fault.loss is Loss.NOT_FORWARDED:
        text = (
            f"replies from {networks} to {vip} reach conntrack, but no handshake completes: rp_filter or a "
            "firewall drops them on their way to the pod"
        )
        return make_problem("replies_not_forwarded", fault.networks, text)
    # The remaining case: no reply reaches the node at all.  A doubt about the network may explain that.
    affected = list(filter(None, (find_doubt(each, doubts) for each in fault.networks)))
    cause = f"a firewall or anti-spoofing filter blocks {vip}, or there is no route back to it"
    text = (
        f"TCP connections from {vip} to {networks or 'all destinations'} get no reply (tried: {servers}). "
        f"Likely cause: {_explain(affected[0]) if affected else cause}"
    )
    exempt = _exempt(request, (each.network for each in affected if each.network.prefixlen))
    return make_problem("no_replies", fault.networks, text, exempt)


def describe_doubts(request: EgressRequest, doubts: Sequence[DoubtfulNetwork]) -> Iterator[EgressProblem]:
    """Yield one problem for all doubtful subnets, and one for a doubtful default route."""
    if limited := [each for each in doubts if each.network.prefixlen]:
        networks = [each.network for each in limited]
        text = f"replies from {short_list(map(str, networks))} may not arrive: {_explain(limited[0])}"
        yield make_problem("doubtful_network", networks, text, _exempt(request, networks))
    if default_routes := [each for each in doubts if not each.network.prefixlen]:
        text = f"replies from beyond the default route may not arrive: {_explain(default_routes[0])}"
        # Suggest SNAT only towards the VIP's own subnet.
        annotation = _annotate(
            EGRESS_TO_ANNOTATION, filter(None, (each.vip_subnet for each in default_routes))
        )
        yield make_problem("doubtful_route", {each.interface for each in default_routes}, text, annotation)


def _explain(doubt: DoubtfulNetwork) -> str:
    if doubt.kind == "other_subnet":
        return f"hosts on the LAN of {doubt.interface} may have no route to {doubt.address}"
    if doubt.kind == "routed_vip":
        return (
            f"hosts on the LAN of {doubt.interface} reply to {doubt.address} through a router, which sees "
            "only that direction and drops it if it is stateful"
        )
    return (
        f"packets from {doubt.address} leave by {doubt.interface}, which is not in {doubt.vip_subnet}, and "
        "rp_filter or a stateful firewall drops such asymmetric traffic; "
        f"{GATEWAYS_ANNOTATION} on the pool makes it symmetric"
    )


def _exempt(request: EgressRequest, networks: Iterable[Network]) -> str:
    """Return the annotation that adds these networks to the Service's exceptions; "" without networks."""
    added = tuple(networks)
    return _annotate(EGRESS_EXCEPT_ANNOTATION, (*request.exceptions, *added)) if added else ""


def _annotate(name: str, networks: Iterable[Network]) -> str:
    return f"{name}={','.join(map(str, dict.fromkeys(networks)))}"
