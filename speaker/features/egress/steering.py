"""Plans the BPF maps with which a node forwards each reply of egress SNAT to the right node.  Does no I/O.

Egress SNAT gives pods their Service's VIP as source.  Replies arrive at the node that announces the VIP, but
the pod may be on any node.  So each node lists the blocks of 256 source ports that it uses, its *claim*, in
its Lease.  If node-2 lists the ports 40960 to 41215 of 192.0.2.25, a reply to 192.0.2.25:41000 goes there.

A claim has the blocks that the node *holds*, those that it has only *requested* so far, and a *serial* that
is higher for a newer claim.  Blocks are bit masks; the bit `CATCH_ALL` means all that no node has listed.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from functools import lru_cache
from itertools import islice
from typing import Final

from crier.documents.port_clients import Port
from crier.kube.model.addresses import Address
from crier.kube.model.egress_ports import BLOCK_COUNT, CATCH_ALL, Claim, list_blocks
from speaker.features.egress.claims import PublishedClaims
from speaker.features.egress.sources import Sources
from speaker.features.persistence.contents import Steering
from speaker.features.persistence.kernel.keys import PROTOCOLS, to_16_bytes
from speaker.features.persistence.kernel.node_ids import NO_NODE, node_id

MAX_ADDRESSES: Final = 4096
MAX_PODS: Final = 8192
"""The sizes of the maps `senders` and `untranslated`."""


def plan_steering(
    sources: Sources, claims: PublishedClaims, dead: AbstractSet[str], pods: Iterable[Address]
) -> Steering:
    """Return the entries of three maps.

    - `senders`: for each VIP, the node of each block of source ports.
    - `ports`: the ports on which Services of these VIPs listen, each with `NO_NODE`, or with the one node
      whose pods may also send from this UDP port.
    - `untranslated`: the `pods`, this node's pods with SNAT.  If a packet leaves with the pod's own address,
      the BPF program writes its flow into the empty value, so that the speaker can report it.

    `sources`: the Services with egress SNAT.  `dead`: the nodes that both gossip and the API have lost.
    """
    senders, ports = {}, {}
    # `sources.ports`: for each VIP with egress, the ports of all its Services; `own_udp_ports`: only those of
    # the Services with egress.  Skip VIPs without any claim.
    for address in islice(filter(claims.of_address, sources.ports), MAX_ADDRESSES):
        of_nodes, text = claims.of_address(address), str(address)
        senders[to_16_bytes(address.packed)] = _list_nodes(frozenset(of_nodes.items()))
        only_sender = _find_only_sender(of_nodes, dead)
        for each in sources.ports[address]:
            if each.protocol in PROTOCOLS:
                may_be_pod_source = each.protocol == "UDP" and each.port in sources.own_udp_ports[address]
                ports[Port(text, each.protocol, each.port)] = only_sender if may_be_pod_source else NO_NODE
    return Steering(senders, ports, {to_16_bytes(pod.packed): b"" for pod in islice(pods, MAX_PODS)})


def _find_only_sender(claims: Mapping[str, Claim], dead: AbstractSet[str]) -> bytes:
    """Return the only live node with a claim, or `NO_NODE`.  Only its pods may send from Service ports."""
    live_nodes = claims.keys() - dead
    return node_id(live_nodes.pop()) if len(live_nodes) == 1 else NO_NODE


@lru_cache(maxsize=MAX_ADDRESSES)
def _list_nodes(claims: frozenset[tuple[str, Claim]]) -> bytes:
    """Return the node ID for each block of ports, concatenated.

    A node may use a block as soon as it sees its own request in the API, so requests count too.  A holder
    wins over a request, the newest of several holders, and the oldest of several requests.
    """
    ranked = sorted(claims, key=lambda each: (each[1].serial, each[0]))
    weakest_first = [(node, claim.requested) for node, claim in reversed(ranked)]
    weakest_first += [(node, claim.held) for node, claim in ranked]
    catch_all_node = next(
        (node_id(node) for node, blocks in reversed(weakest_first) if blocks & CATCH_ALL), NO_NODE
    )
    nodes = [catch_all_node] * BLOCK_COUNT
    for node, blocks in weakest_first:
        claimant = node_id(node)
        for block in list_blocks(blocks):
            nodes[block] = claimant
    return b"".join(nodes)
