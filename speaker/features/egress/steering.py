"""Plans the entries with which the BPF program passes each answer to the node of its port."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from functools import lru_cache
from itertools import islice
from typing import Final

from crier.kube.model.addresses import Address
from crier.kube.model.egress_ports import BLOCK_COUNT, REST, Claim, list_blocks
from speaker.features.egress.claims import PublishedClaims
from speaker.features.egress.sources import Sources
from speaker.features.persistence.contents import Steering
from speaker.features.persistence.kernel.keys import PROTOCOLS, widen
from speaker.features.persistence.kernel.node_ids import NO_NODE, node_id
from speaker.features.persistence.kernel.shares import Port

MAX_ADDRESSES: Final = 4096
MAX_PODS: Final = 8192
"""The sizes of the maps `senders` and `untranslated`."""


def plan_steering(
    sources: Sources, claims: PublishedClaims, dead: AbstractSet[str], pods: Iterable[Address]
) -> Steering:
    """`pods`: the IP addresses of this node's pods that send from an address."""
    senders, ports = {}, {}
    for address in islice(filter(claims.of_address, sources.ports), MAX_ADDRESSES):
        of_nodes, text = claims.of_address(address), str(address)
        senders[widen(address.packed)] = _list_nodes(frozenset(of_nodes.items()))
        only_sender = _find_only_sender(of_nodes, dead)
        for each in sources.ports[address]:
            if each.protocol in PROTOCOLS:
                may_answer_pod = each.protocol == "UDP" and each.port in sources.own_udp_ports[address]
                ports[Port(text, each.protocol, each.port)] = only_sender if may_answer_pod else NO_NODE
    return Steering(senders, ports, {widen(pod.packed): b"" for pod in islice(pods, MAX_PODS)})


def _find_only_sender(claims: Mapping[str, Claim], dead: AbstractSet[str]) -> bytes:
    """Return the node that has all pods of an address.  Only its pods send from the Service's ports."""
    living = claims.keys() - dead
    return node_id(living.pop()) if len(living) == 1 else NO_NODE


@lru_cache(maxsize=MAX_ADDRESSES)
def _list_nodes(claims: frozenset[tuple[str, Claim]]) -> bytes:
    """Return the node of each block.

    A node uses a block as soon as its question has come back.  So a question counts, too.
    """
    ranked = sorted(claims, key=lambda each: (each[1].serial, each[0]))
    weakest_first = [(node, claim.asked) for node, claim in reversed(ranked)]
    weakest_first += [(node, claim.held) for node, claim in ranked]
    of_rest = next((node_id(node) for node, blocks in reversed(weakest_first) if blocks & REST), NO_NODE)
    nodes = [of_rest] * BLOCK_COUNT
    for node, blocks in weakest_first:
        its_id = node_id(node)
        for block in list_blocks(blocks):
            nodes[block] = its_id
    return b"".join(nodes)
