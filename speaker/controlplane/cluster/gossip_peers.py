"""Finds the address and the gossip port of each other speaker, and whether this speaker's port is new.

Does no I/O.  The data plane tests a new port before it joins gossip (`dataplane/peers/new_port.py`).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from ipaddress import ip_address
from typing import NamedTuple

from crier.kube.model.node_facts import NodeFacts
from crier.kube.model.pod import Pod
from speaker.ipc.messages import Seeds
from speaker.settings import Settings


class GossipPeer(NamedTuple):
    """Another speaker, as the API shows it."""

    node: str
    address: str
    port: int
    publishes_port: bool
    """False for a speaker that has not started yet, and for MetalLB's, which dial only their own port."""


def list_peers(settings: Settings, pods: Iterable[Pod], leases: Iterable[NodeFacts]) -> Iterator[GossipPeer]:
    """Yield the other speakers.  If neither Lease nor Pod shows a speaker's port, assume this speaker's."""
    published_ports = {lease.node: lease.gossip_port for lease in leases}
    for pod in pods:
        if pod.name == settings.pod_name or pod.has_ended:
            continue
        try:
            address = str(ip_address(pod.ip))
        except ValueError:
            continue
        published = published_ports.get(pod.node_name)
        if published is not None and published.pod == pod.name:
            yield GossipPeer(pod.node_name, address, published.port, publishes_port=True)
        else:
            port = pod.gossip_port or settings.ml_bind_port
            yield GossipPeer(pod.node_name, address, port, publishes_port=False)


def find_former_port(settings: Settings, own_lease: NodeFacts | None) -> int:
    """Return the port on which this node's gossip ran last; 0 if it is the present one, or unknown."""
    published = own_lease.gossip_port if own_lease is not None else None
    last_port = (published.former or published.port) if published is not None else 0
    return 0 if last_port == settings.ml_bind_port else last_port


def make_seeds(settings: Settings, peers: Collection[GossipPeer], own_lease: NodeFacts | None) -> Seeds:
    """Return the speakers that gossip joins, and how this speaker must test its port before."""
    own_address, own_port = str(settings.ml_bind_addr), settings.ml_bind_port
    peers = [peer for peer in peers if peer.address != own_address]
    addresses = tuple(sorted(_format_seed(peer, own_port) for peer in peers))
    # On the last node of a rollout, only the Lease shows the change.  After MetalLB, only the peers.
    is_new = find_former_port(settings, own_lease) or any(peer.port != own_port for peer in peers)
    if not peers or not is_new:
        return Seeds(addresses)
    peers_dial_new_port = all(peer.publishes_port for peer in peers)
    return Seeds(addresses, protocols_to_test=("TCP", "UDP") if peers_dial_new_port else ("UDP",))


def _format_seed(peer: GossipPeer, own_port: int) -> str:
    if peer.port == own_port:
        return peer.address
    return f"[{peer.address}]:{peer.port}" if ":" in peer.address else f"{peer.address}:{peer.port}"
