"""Finds the pods that can replace a dead one for a *proxy*, such as an ingress controller.  Does no I/O.

A proxy connects to a pod's own address, but means any pod of a Service.  A packet does not say which Service
that is.  So a substitute must be in every Service that has the dead pod on this port.  Other programs mean
exactly the pod that they name, and are never redirected.
"""

from __future__ import annotations

import socket
from collections.abc import Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from typing import Final

from crier.election.sessions import Sessions, find_sessions
from crier.kube.model.endpoints import EndpointNodes
from crier.kube.model.ready_pods import ReadyPods
from speaker.features.dead_nodes.port_pods import (
    Backend,
    GonePod,
    Inputs,
    PortKey,
    PortPods,
    pair_with_addresses,
)

MAX_PROXIES: Final = 256
"""Limit for the addresses of proxies on one node.  Each costs a rule."""


def list_own_proxies(inputs: Inputs, slices: Mapping[str, Sequence[EndpointNodes]]) -> list[bytes]:
    """Return the addresses of the proxies' pods on this node.

    A proxy in the host's network is left out, because other programs share its address.
    """
    addresses = {
        address
        for key, service in inputs.services.items()
        if service.is_proxy and service.is_served_by(inputs.lb_class)
        for each in slices.get(key, ())
        for address, pod in pair_with_addresses(ReadyPods.unpack(each.ready_pods).pods)
        if pod.node == hash(inputs.node)
    }
    return sorted(addresses.difference(inputs.addresses.get(inputs.node, ())))[:MAX_PROXIES]


def find_substitutes(
    inputs: Inputs, ports: Mapping[PortKey, PortPods]
) -> Iterator[tuple[Backend, AbstractSet[Backend], list[PortPods]]]:
    """Yield each dead pod that has substitutes, with these, and with the TCP ports that have this pod."""
    users: dict[Backend, list[PortPods]] = {}
    barred: set[Backend] = set()
    for key, pods in ports.items():
        has_affinity = Sessions.AFFINITY in find_sessions(inputs.services[key.service])
        for backend, pod in pods.gone.items() if pods.protocol == socket.IPPROTO_TCP else ():
            if has_affinity or not _is_replaceable(inputs, backend, pod):
                barred.add(backend)
            else:
                users.setdefault(backend, []).append(pods)
    if users:
        barred.update(_find_other_uses(inputs, ports, {address for address, _ in users}))
    for backend in users.keys() - barred:
        first, *others = users[backend]
        if substitutes := set(first.remaining).intersection(*(each.remaining for each in others)):
            yield backend, substitutes, users[backend]


def _is_replaceable(inputs: Inputs, backend: Backend, pod: GonePod) -> bool:
    phase = inputs.phases.get(pod.node)
    return phase is not None and phase.steps.redirects and pod.is_former and backend[0] not in inputs.living


def _find_other_uses(
    inputs: Inputs, ports: Mapping[PortKey, PortPods], addresses: AbstractSet[bytes]
) -> Iterator[Backend]:
    """Yield the ready pods at these addresses that `ports` does not have as gone, such as new ones."""
    for each in inputs.slices:
        ready = ReadyPods.unpack(each.ready_pods)
        for address, _ in pair_with_addresses(ready.pods):
            for port_hash, port in ready.ports.items() if address in addresses else ():
                pods = ports.get(PortKey(each.service_key, port_hash, len(address)))
                if pods is None or (address, port) not in pods.gone:
                    yield address, port
