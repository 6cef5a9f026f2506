"""Models the clients' TCP connections, and what the kernels do with their packets.

A connection to a VIP comes from outside, and its *first node* is the one that had the VIP when it was opened.
A connection to a ClusterIP comes from a pod on its first node.  Most clients only wait; some keep sending.
"""

from __future__ import annotations

import random
import socket
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from enum import Enum
from math import inf
from typing import TYPE_CHECKING, Final

from speaker.features.persistence.kernel.keys import IPV4_PREFIX
from speaker.features.persistence.kernel.layout import FLOW_KEY
from tests.speaker.cluster_simulation.kubernetes import PORT, Pod, find_cluster_ip, find_vip
from tests.speaker.cluster_simulation.network import OUTSIDE

if TYPE_CHECKING:
    from tests.speaker.cluster_simulation.world import World

CLIENT_ADDRESS: Final = IPV4_PREFIX + bytes([192, 0, 2, 200])
SHARE_OF_SENDERS: Final = 0.25


class Target(Enum):
    VIP = "VIP"
    CLUSTER_IP = "ClusterIP"


@dataclass(slots=True, eq=False)
class Connection:
    port: int
    """The client's port, which identifies the connection."""
    target: Target
    address: bytes
    first_node: str
    pod: Pod
    opened_at: float
    keeps_sending: bool
    backups: set[str] = field(default_factory=set)
    """The nodes that its first node has told of it."""
    lost: dict[str, float] = field(default_factory=dict)
    """When its first node, or that of its pod, has lost power."""
    replaceable_since: float = inf
    """Since when it is lost, and a new connection could succeed."""
    dropped_since: float = inf
    """Since when it is lost, and Kubernetes has dropped its pod."""
    given_up_at: float = inf
    """When the detour of its first node has first tried to reset it."""
    has_moved: bool = False
    """True if its VIP has ever left its first node."""
    has_majority: bool = True
    """Whether the node that must end it reached a majority when the oracles last looked."""
    reset_by: str = ""

    def __str__(self) -> str:
        habit = "busy" if self.keeps_sending else "idle"
        return (
            f"the {habit} connection {self.port} of {self.opened_at:.1f} s "
            f"through {self.first_node} and the {self.target.value} of s{self.pod.service} to {self.pod.node}"
        )


class Connections:
    """Opens connections, and ends those that get a reset."""

    def __init__(self, world: World) -> None:
        self._world, self._rng = world, random.Random(f"clients {world.seed}")
        self.open: dict[int, Connection] = {}
        self.resets: list[tuple[Connection, str]] = []
        """The connections that were reset since the oracles last looked, each with the cause."""
        self.owners: dict[int, str] = {}
        """For each Service, the node that the clients' ARP caches have for its VIP."""
        self._last_port = 0

    def connect(self, pod: Pod, target: Target) -> None:
        """Open a connection, if the first node would choose this pod, and all on the way works."""
        world, is_vip = self._world, target is Target.VIP
        first = self.owners.get(pod.service) if is_vip else self._rng.choice(world.names)
        if first is None or not self._can_connect(first, pod, target):
            return
        address = (find_vip if is_vip else find_cluster_ip)(pod.service).packed
        if (plane := world.find_control_plane(first)) is not None:
            backends = plane.detour.backends.get(address)
            if backends is not None and pod.address.packed not in backends:
                return
            plane.detour.handle_packet(pod.address.packed)
        self._last_port = port = self._last_port + 1
        keeps_sending = self._rng.random() < SHARE_OF_SENDERS
        self.open[port] = Connection(port, target, address, first, pod, world.now, keeps_sending)
        world.machines[first].added_flows += is_vip

    def connect_at_random(self) -> None:
        if pods := self._world.kubernetes.view.pods:
            self.connect(self._rng.choice(pods), self._rng.choice(list(Target)))

    def _can_connect(self, first: str, pod: Pod, target: Target) -> bool:
        world = self._world
        return (
            pod.exists
            and pod in world.machines[first].view.pods
            and world.is_working(first)
            and world.is_working(pod.node)
            and world.reaches(first, pod.node)
            and (target is Target.CLUSTER_IP or world.reaches(OUTSIDE, first))
        )

    def close(self, pods: list[Pod]) -> None:
        """End the connections to pods that stop in an orderly way."""
        self.open = {port: each for port, each in self.open.items() if each.pod not in pods}

    def handle_power_loss(self, node: str) -> None:
        for each in list(self.open.values()):
            if each.target is Target.CLUSTER_IP and each.first_node == node:
                del self.open[each.port]  # the client is gone
            elif node in (each.first_node, each.pod.node):
                each.lost.setdefault(node, self._world.now)

    def list_flow_keys(self, node: str) -> Iterator[bytes]:
        """Yield the keys in the table of a node's BPF program."""
        for each in self.open.values():
            if each.target is Target.VIP and each.first_node == node and node not in each.lost:
                ports = each.port.to_bytes(2), PORT.to_bytes(2)
                yield FLOW_KEY.pack(CLIENT_ADDRESS, IPV4_PREFIX + each.address, *ports, socket.IPPROTO_TCP)

    def note_backup(self, backup: str, node: str, ports: list[int], *, is_complete: bool) -> None:
        for each in self.open.values():
            if each.port in ports:
                each.backups.add(backup)
            elif is_complete and each.first_node == node and node not in each.lost:
                each.backups.discard(backup)

    def prompt(self, sender: str, ports: Iterable[int]) -> None:
        """Make these clients send a packet."""
        if (sender, OUTSIDE) not in self._world.lan.cut:
            self._follow_owners()
            for each in filter(None, map(self.open.get, ports)):
                self._send(each, f"a prompt of {sender}")

    def review(self) -> None:
        """Let the busy clients send, and the detours reset the connections to dead pods."""
        self._follow_owners()
        planes = self._world.list_control_planes()
        dead = {plane.name: plane.detour.dead for plane in planes if plane.detour.dead}
        for each in list(self.open.values()):
            first = each.first_node
            each.has_moved |= each.target is Target.VIP and self.owners[each.pod.service] != first
            is_dead = first in dead and each.pod.address.packed in dead[first].get(each.address, ())
            if is_dead:
                each.given_up_at = min(each.given_up_at, self._world.now)
            if is_dead and first not in each.lost and self._reaches_first_node(each):
                self._reset(each, first, f"the detour of {first}")
            elif each.keeps_sending and each.target is Target.VIP:
                self._send(each, "its own packet")
            if each.lost:
                if each.pod not in self._world.kubernetes.view.pods:
                    each.dropped_since = min(each.dropped_since, self._world.now)
                is_replaceable = self._is_replaceable(each)
                each.replaceable_since = (
                    min(each.replaceable_since, self._world.now) if is_replaceable else inf
                )

    def _follow_owners(self) -> None:
        for service in range(len(self._world.site.services)):
            claims = self._world.list_claims(service)
            if claims and self.owners.get(service) not in claims:
                self.owners[service] = min(claims)
                self._world.trace(f"the clients find the VIP of s{service} on {min(claims)}")

    def _reaches_first_node(self, connection: Connection) -> bool:
        world, first = self._world, connection.first_node
        if connection.target is Target.CLUSTER_IP:
            return world.is_working(first)
        owner = self.owners[connection.pod.service]
        is_forwarded = first in world.machines[owner].paths and world.reaches(owner, first)
        return world.reaches(OUTSIDE, owner) and (owner == first or is_forwarded)

    def _send(self, connection: Connection, cause: str) -> None:
        """Send a client's packet to the VIP.  It gets a reset if no node that may have its flow is left."""
        world, first, owner = self._world, connection.first_node, self.owners[connection.pod.service]
        machine, is_lost = world.machines[owner], connection.first_node in connection.lost
        if (owner == first and not is_lost) or not world.reaches(OUTSIDE, owner) or not machine.has_kubelet:
            return
        machine.frames += 1
        # A search for the flow ends at a silent node, which drops the packet.
        may_be_found = first in machine.paths and not (is_lost and world.reaches(owner, first))
        if not may_be_found and not machine.has_silent_path:
            self._reset(connection, owner, f"{owner}, after {cause}")

    def _is_replaceable(self, connection: Connection) -> bool:
        service = connection.pod.service
        first = self.owners[service] if connection.target is Target.VIP else connection.first_node
        if first not in self._world.lan.working:
            return False
        if connection.first_node not in connection.lost and not self._reaches_first_node(connection):
            return False
        pods = (pod for pod in self._world.kubernetes.view.pods if pod.service == service)
        return any(self._can_connect(first, pod, connection.target) for pod in pods)

    def _reset(self, connection: Connection, node: str, cause: str) -> None:
        connection.reset_by = node
        del self.open[connection.port]
        self.resets.append((connection, cause))
        self._world.trace(f"{connection} is reset by {cause}")
