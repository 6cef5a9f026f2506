"""Puts the parts together: from Services, pods and claims to this node's claims, table and maps."""

from __future__ import annotations

import math
import random
from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet

from crier.kube.model.addresses import Address
from crier.kube.model.egress_ports import MAX_ADDRESSES, Blocks, Claim, format_claims
from crier.kube.model.local_pod import LocalPod
from crier.kube.model.node import Node
from speaker.features.egress.claims import PublishedClaims
from speaker.features.egress.pods import NodePods, choose_services
from speaker.features.egress.ports import OwnPorts
from speaker.features.egress.rules import Sender, SourcePorts, Surroundings, Translation
from speaker.features.egress.sources import Sources
from speaker.features.egress.steering import plan_steering
from speaker.features.egress.translation import find_senders, list_source_ports
from speaker.features.persistence.contents import Steering


class EgressPlanner:
    """Plans egress SNAT on this node: the port claims, the nftables table, and the steering of replies."""

    def __init__(self, node: str, rng: random.Random) -> None:
        self._node, self._rng = node, rng
        self.claims = PublishedClaims()
        self.sources = Sources()
        self.pods = NodePods()
        self.knows_pods = False
        self.own: dict[Address, OwnPorts] = {}
        self.ports: dict[Address, SourcePorts] = {}
        """The addresses for which this node has ports for new flows."""
        self.senders: dict[Address, Sender] = {}
        self._senders_of: NodePods | None = None
        self._arrivals = 0

    def set_pods(self, pods: Iterable[LocalPod]) -> None:
        """Apply all pods of this node.  Call it after a change of `sources`, too."""
        before, self.pods = self.pods, choose_services(self.sources, pods)
        self._arrivals += bool(self.pods.expected - before.expected)
        if not self.knows_pods:
            published = self.claims.of_node(self._node)
            self.own = {address: OwnPorts(self._node, each, self._rng) for address, each in published.items()}
        self.knows_pods = True

    def find_dead(self, nodes: Mapping[str, Node], working: AbstractSet[str] | None) -> set[str]:
        """Return the nodes that both the API and gossip have lost.  One of the two alone may be wrong.

        `working`: the nodes that gossip knows to work; None while this speaker does not know the members.
        """
        lost = () if working is None else self.claims.nodes - working
        return {
            name for name in lost if name not in nodes or not nodes[name].ready or nodes[name].without_speaker
        }

    def update_ports(
        self, dead: AbstractSet[str], now: float, restarting: AbstractSet[str] = frozenset()
    ) -> None:
        """Update the claims and the ports of all addresses.  `OwnPorts.update` explains the arguments."""
        wanted = dict.fromkeys(self.pods.list_wanted())
        for address in wanted:
            if address not in self.own and len(self.own) < MAX_ADDRESSES:
                self.own[address] = OwnPorts(self._node, Claim(), self._rng)
        before, self.ports = self.ports, {}
        for address, own in tuple(self.own.items()):
            published = self.claims.of_address(address)
            own.update(published, dead, now, has_pods=address in wanted, restarting=restarting)
            if own.for_new_flows:
                self._add_ports(address, own)
            elif address not in wanted and not own.claim.held and not own.claim.asked:
                del self.own[address]
        if self._senders_of is not self.pods or self.ports != before:
            self._senders_of, self.senders = self.pods, find_senders(self.pods, self.ports)

    def _add_ports(self, address: Address, own: OwnPorts) -> None:
        ports = list_source_ports(own.for_new_flows, self.sources.ports[address], own.reserve)
        if ports.shared_out:
            self.ports[address] = ports

    def next_deadline(self, now: float) -> float:
        return min((each.next_deadline(now) for each in self.own.values()), default=math.inf)

    # ----------------------------------------------------------------------------------------------- results

    def may_keep_flows(self, pod: Address, address: Address) -> bool:
        """Return whether the open flows of a pod may go on with this source.

        Any other would keep its port for up to a day, and use an address that may go to another Service.
        """
        source = self.pods.by_address.get(pod)
        if source is not None and address in source.addresses:
            return True
        return pod in self.pods.by_address and address in self.sources.with_mistakes

    @property
    def fewest_shared_ports(self) -> int | None:
        """The smallest number of ports among the addresses from which other nodes send, too."""
        return min((each.total for each in self.ports.values() if not each.kept), default=None)

    def list_held(self) -> dict[Address, Blocks]:
        return {address: each.claim.held for address, each in self.own.items()}

    def describe_claims(self) -> str:
        return format_claims({address: each.claim for address, each in self.own.items()})

    @property
    def needs_table(self) -> bool:
        return any(each.chosen for each in self.pods.of_services.values())

    def plan_translation(self, around: Surroundings) -> Translation:
        pods = self.pods
        return Translation(
            self.senders, pods.by_address, self.ports, around, bool(pods.expected), self._arrivals
        )

    def plan_steering(self, sources: Sources, dead: AbstractSet[str]) -> Steering:
        """`sources` may be newer than those of the pods."""
        sending = (pod for pod, sender in self.senders.items() if sender.address is not None)
        return plan_steering(sources, self.claims, dead, sending)
