"""Finds the pod that replaces a dead one for a *proxy*, such as an ingress controller.  Does no I/O.

A proxy connects to a pod's own address, but means any pod of a Service.  A packet does not say which Service
that is.  So the *substitute* must be in every Service that has the dead pod on this port.  Other programs
mean exactly the pod that they name, and are never redirected.  So may a proxy, if a headless Service gives
the pod a name: such a pod has an *identity*, and no substitute.

A dead pod has one substitute, the same on all nodes, so that a user with a sticky cookie changes pods once.

When Kubernetes has dropped the dead pod, its redirected connections may finish.  They are reset if its
address is ready in a Service again, and when the speaker stops.
"""

from __future__ import annotations

import hashlib
import socket
from collections.abc import Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from ipaddress import ip_address
from typing import Final, NamedTuple

from crier.election.sessions import Sessions, find_sessions
from crier.kube.model.endpoints import EndpointNodes
from crier.kube.model.ready_pods import ReadyPods
from speaker.features.dead_nodes.port_pods import Backend, Inputs, PortKey, PortPods, pair_with_addresses

MAX_PROXIES: Final = 256
"""Limit for the addresses of proxies on one node.  Each costs a rule."""


class Redirect(NamedTuple):
    """A dead pod and its substitute, if it has one."""

    pod: Backend
    substitute: Backend | None
    users: Sequence[PortPods]
    """The TCP ports of Services that have the dead pod."""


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
    addresses.difference_update(inputs.addresses.get(inputs.node, ()))
    return sorted(addresses.union(_find_other_addresses(addresses, inputs.neighbors)))[:MAX_PROXIES]


def _find_other_addresses(pods: AbstractSet[bytes], neighbors: Mapping[bytes, bytes]) -> Iterator[bytes]:
    """Yield the address of each of these pods in the other IP family, which its Service may lack.

    Speakers may not read Pods, but both addresses have the same MAC address.  If further addresses have it,
    too, it is a router's, or shared by several pods.
    """
    by_mac: dict[bytes, list[bytes]] = {}
    for address, mac in neighbors.items():
        if not ip_address(address).is_link_local:
            by_mac.setdefault(mac, []).append(address)
    for addresses in by_mac.values():
        if sorted(map(len, addresses)) == [4, 16] and not pods.isdisjoint(addresses):
            yield from addresses


def find_redirects(inputs: Inputs, ports: Mapping[PortKey, PortPods]) -> Iterator[Redirect]:
    """Yield each pod that is dead in all its Services."""
    users: dict[Backend, list[PortPods]] = {}
    barred: set[Backend] = set()
    unique: set[Backend] = set()
    for key, pods in ports.items():
        has_affinity = Sessions.AFFINITY in find_sessions(inputs.services[key.service])
        for backend, pod in pods.gone.items() if pods.protocol == socket.IPPROTO_TCP else ():
            if backend[0] in pods.dead:
                users.setdefault(backend, []).append(pods)
            else:
                barred.add(backend)
            if has_affinity or pod.has_identity:
                unique.add(backend)
    barred.update(_find_other_uses(inputs, ports, {address for address, _ in users}))
    for backend in users.keys() - barred:
        first, *others = users[backend]
        candidates = set(first.remaining).intersection(*(each.remaining for each in others))
        substitute = None
        if candidates and backend not in unique:
            substitute = _choose_substitute(backend, candidates, inputs.substitutes.get(backend))
        yield Redirect(backend, substitute, users[backend])


def _choose_substitute(pod: Backend, candidates: AbstractSet[Backend], earlier: Backend | None) -> Backend:
    """Keep the earlier substitute.  Otherwise choose by rendezvous hashing, which spreads the dead pods."""
    if earlier is not None and earlier in candidates:
        return earlier
    return min(candidates, key=lambda each: (hashlib.sha256(pod[0] + each[0]).digest(), each))


def select_finishing(
    inputs: Inputs, redirected: AbstractSet[Backend], dead: AbstractSet[bytes]
) -> dict[Backend, Backend]:
    """Return the ended redirects whose open connections may go on, each with its substitute.

    They may until a slice lists the pod's address again, because the proxy would then use them for requests
    to that pod.  `redirected`: the pods that have a redirect now.  `dead`: the addresses of all dead pods.
    """
    ended = {
        pod: substitute
        for pod, substitute in inputs.substitutes.items()
        if pod not in redirected and pod not in inputs.finished and substitute[0] not in dead
    }
    listed = {address for address, _, _ in _find_in_slices(inputs, {address for address, _ in ended})}
    return {pod: substitute for pod, substitute in ended.items() if pod[0] not in listed}


def _find_other_uses(
    inputs: Inputs, ports: Mapping[PortKey, PortPods], addresses: AbstractSet[bytes]
) -> Iterator[Backend]:
    """Yield the ready pods at these addresses that `ports` does not have as gone, such as new ones."""
    for address, service, target_ports in _find_in_slices(inputs, addresses):
        for port_hash, port in target_ports.items():
            pods = ports.get(PortKey(service, port_hash, len(address)))
            if pods is None or (address, port) not in pods.gone:
                yield address, port


def _find_in_slices(
    inputs: Inputs, addresses: AbstractSet[bytes]
) -> Iterator[tuple[bytes, str, Mapping[int, int]]]:
    """Yield the address, the Service and the ports of each ready endpoint that has one of these addresses."""
    for each in inputs.slices if addresses else ():
        ready = ReadyPods.unpack(each.ready_pods)
        for address, _ in pair_with_addresses(ready.pods):
            if address in addresses:
                yield address, each.service_key, ready.ports
