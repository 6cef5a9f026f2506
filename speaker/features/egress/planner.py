"""Plans egress SNAT on this node, from Services, pods and all nodes' Leases.  Does no I/O.

The pods of a Service with `crier.dev/egress` send from the Service's VIP.  The planner has three results:

- the *claims*: the blocks of source ports that this node reserves in its Lease for each VIP;
- the `SnatPlan`, from which `rules.py` builds the nftables table;
- the *steering*: the BPF maps that forward each reply to the node that has its port.

All nodes SNAT to the same VIP, and the replies arrive at one of them.  That is why each node needs its own
ports.  A claim has blocks that the node *holds*, and blocks that it has only *requested* so far.  It gets a
requested block unless another node's Lease lists it first.  A `PortBlockClaimer` does that for one VIP, and
`blocks_for_new_flows` has the held blocks that SNAT may use.
"""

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
from speaker.features.egress.ports import PortBlockClaimer
from speaker.features.egress.rules import ClusterBoundary, PodSnat, SnatPlan, SourcePorts
from speaker.features.egress.snat_plan import find_pod_snats, list_source_ports
from speaker.features.egress.sources import Sources
from speaker.features.egress.steering import plan_steering
from speaker.features.persistence.contents import Steering


class EgressPlanner:
    """Plans egress SNAT on this node: the port claims, the nftables table, and the steering of replies."""

    def __init__(self, node: str, rng: random.Random) -> None:
        self._node, self._rng = node, rng
        self.claims = PublishedClaims()
        self.sources = Sources()
        """The Services with egress."""
        self.pods = NodePods()
        self.knows_pods = False
        self.claimers: dict[Address, PortBlockClaimer] = {}
        self.ports: dict[Address, SourcePorts] = {}
        """The addresses for which this node has ports for new flows."""
        self.pod_snats: dict[Address, PodSnat] = {}
        """By the pod's IP address."""
        self._pods_at_last_plan: NodePods | None = None
        self._pod_generation = 0
        """Grows when a pod appears whose IP address is not known yet.  The nftables table then drops the
        packets of unknown sources for a while, so that the pod starts no flow without SNAT.
        """

    def set_pods(self, pods: Iterable[LocalPod]) -> None:
        """Apply all pods of this node.  Call it after a change of `sources`, too."""
        before, self.pods = self.pods, choose_services(self.sources, pods)
        if self.pods.awaiting_ip_address - before.awaiting_ip_address:
            self._pod_generation += 1
        # At the first call, continue with the claims that the previous speaker has left in the Lease.
        if not self.knows_pods:
            published = self.claims.of_node(self._node)
            self.claimers = {
                address: PortBlockClaimer(self._node, each, self._rng) for address, each in published.items()
            }
        self.knows_pods = True

    def find_dead_nodes(self, nodes: Mapping[str, Node], working: AbstractSet[str] | None) -> set[str]:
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
        """Update the claims and the usable ports of all VIPs.

        `dead`: the nodes whose claims are void.  `restarting`: those whose speakers would miss a new claim.
        """
        wanted = dict.fromkeys(self.pods.list_snat_vips())
        for address in wanted:
            if address not in self.claimers and len(self.claimers) < MAX_ADDRESSES:
                self.claimers[address] = PortBlockClaimer(self._node, Claim(), self._rng)
        before, self.ports = self.ports, {}
        for address, claimer in tuple(self.claimers.items()):
            published = self.claims.of_address(address)
            claimer.update(published, dead, now, has_pods=address in wanted, restarting=restarting)
            if claimer.blocks_for_new_flows:
                self._add_ports(address, claimer)
            elif address not in wanted and not claimer.claim.held and not claimer.claim.requested:
                del self.claimers[address]
        if self._pods_at_last_plan is not self.pods or self.ports != before:
            self._pods_at_last_plan, self.pod_snats = self.pods, find_pod_snats(self.pods, self.ports)

    def _add_ports(self, address: Address, claimer: PortBlockClaimer) -> None:
        # Leave out the ports on which the VIP's Services listen.  `reserve`: blocks only for bursts.
        ports = list_source_ports(claimer.blocks_for_new_flows, self.sources.ports[address], claimer.reserve)
        if ports.assignable:
            self.ports[address] = ports

    def next_deadline(self, now: float) -> float:
        return min((each.next_deadline(now) for each in self.claimers.values()), default=math.inf)

    # ----------------------------------------------------------------------------------------------- results

    def may_keep_flows(self, pod: Address, address: Address) -> bool:
        """Return whether a pod's open flows may go on with this VIP as their source.

        Otherwise they are deleted: each would hold its port for up to a day, and the VIP may go to another
        Service.
        """
        source = self.pods.by_address.get(pod)  # the pod's Service with egress
        if source is not None and address in source.addresses:
            return True
        # A typing error in the Service's annotations must not end the open flows of a pod that still runs.
        return pod in self.pods.by_address and address in self.sources.with_mistakes

    @property
    def fewest_shared_ports(self) -> int | None:
        """The smallest number of source ports among the VIPs that other nodes use too; None without any."""
        # SNAT preserves source ports only while this node is the only one that uses the VIP.
        return min((each.total for each in self.ports.values() if not each.preserved), default=None)

    def list_held_blocks(self) -> dict[Address, Blocks]:
        return {address: each.claim.held for address, each in self.claimers.items()}

    def describe_claims(self) -> str:
        """Return this node's claims as the value of its Lease's annotation."""
        return format_claims({address: each.claim for address, each in self.claimers.items()})

    @property
    def needs_table(self) -> bool:
        """True if any pod of this node gets SNAT."""
        return any(each.with_snat for each in self.pods.of_services.values())

    def plan_snat(self, boundary: ClusterBoundary) -> SnatPlan:
        return SnatPlan(
            pod_snats=self.pod_snats,
            pods=self.pods.by_address,
            ports=self.ports,
            boundary=boundary,
            expects_pod=bool(self.pods.awaiting_ip_address),
            pod_generation=self._pod_generation,
        )

    def plan_steering(self, sources: Sources, dead: AbstractSet[str]) -> Steering:
        """Return the entries of the BPF maps.  `sources` can be newer than `self.sources`, which changes only
        once the pods have been read with the labels that the new selectors need.
        """
        sending = (pod for pod, pod_snat in self.pod_snats.items() if pod_snat.address is not None)
        return plan_steering(sources, self.claims, dead, sending)
