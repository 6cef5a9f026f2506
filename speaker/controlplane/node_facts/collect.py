"""Collects what this speaker publishes about its node: addresses, subnets, gateways and API servers.

The controller reads them from the node's Lease, and gives none of these addresses to a Service.  Earlier
versions of Crier read them from annotations of the ConfigurationState instead.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from crier.election.cluster_state import Configuration
from crier.kube.model.addresses import Address, parse_address
from crier.kube.model.other_hosts import format_annotation
from crier.policy.node_addresses import NodeAddress
from speaker.controlplane.cluster.watches import Watches
from speaker.controlplane.l2.plan import L2Plan
from speaker.controlplane.node_facts import other_hosts
from speaker.controlplane.status.configuration_state import Annotations, make_annotations
from speaker.ipc.dataplane_state import DataPlaneState


class FactCollector:
    """Builds the facts that this speaker publishes in its node's Lease, such as addresses and subnets."""

    def __init__(
        self,
        dataplane: DataPlaneState,
        watches: Watches,
        configuration: Callable[[], Configuration | None],
        bgp_sessions: Callable[[], str],
        api_url: str,
    ) -> None:
        """Store the sources of the facts.

        `configuration` returns the configuration in use, and `bgp_sessions` the sessions that this node is
        about to reset.
        """
        self._node = dataplane.hello.node
        self._api_server = other_hosts.parse_api_server_url(api_url)
        self._dataplane, self._watches = dataplane, watches
        self._configuration, self._bgp_sessions = configuration, bgp_sessions

    def collect(self) -> Annotations | None:
        """Return the facts as annotation values; None until the interfaces and pools are known."""
        addresses, configuration = self._dataplane.addresses, self._configuration()
        if addresses is None or configuration is None:
            return None
        return make_annotations(
            addresses,
            configuration.pools,
            # True if this speaker reaches at most half of all speakers, as in a partition.
            in_minority=self._dataplane.is_in_minority(self._watches.speaker_nodes()),
            bgp_sessions=self._bgp_sessions(),
        )

    def describe_other_hosts(self) -> str:
        """Return the annotation that lists this node's gateways and the API servers."""
        addresses, configuration = self._dataplane.addresses, self._configuration()
        if addresses is None or configuration is None:
            return ""
        api_servers = set(self._api_server)
        speakers = (facts.node for facts in self._watches.node_leases.objects.values())
        # Only the first few speakers by name publish the API's endpoints, because these change often.
        if other_hosts.should_publish_api_endpoints(self._node, speakers):
            api_servers |= other_hosts.list_api_server_endpoints(self._watches.api_endpoints.objects.values())
        return format_annotation(other_hosts.list_gateways(addresses, configuration.pools), api_servers)

    def list_addresses(self) -> Iterator[Address]:
        """Yield all addresses of this node's interfaces."""
        node = self._dataplane.addresses
        return (parse_address(entry.address) for entry in (node.addresses if node is not None else ()))

    def as_legacy_annotations(self, *, is_needed: bool) -> Annotations | None:
        """Return the facts as annotations of the ConfigurationState; None while they are not known, or the
        speaker still joins gossip.

        Only older speakers and controllers need them there.  If none runs, each value is None, which removes
        the annotation.  `is_needed` is True if the caller already knows of such a program.
        """
        facts = self.collect()
        if facts is None or not self._dataplane.has_joined:
            return None
        # Gossip shows which speakers are older.  Without gossip, an older speaker is one that has no Lease.
        if self._dataplane.hello.membership:
            is_needed |= self._dataplane.has_older_speaker(self._watches.nodes.objects)
        else:
            is_needed |= bool(self._watches.speakers_without_lease() - {self._node})
        return facts if is_needed else dict.fromkeys(facts)

    def find_vips_to_verify(self, plan: L2Plan) -> tuple[str, ...]:
        """Return the VIPs to verify by ARP, because a Lease lists them as addresses of nodes or hosts."""
        # Announcements stop once a speaker on another node than the Lease's finds the address in use on the
        # LAN.  So this node's own addresses are skipped.
        claimed = (
            str(address)
            for address, user in self._watches.claimed_addresses.items()
            if not isinstance(user, NodeAddress) or user.node != self._node
        )
        # Only two speakers verify each VIP: its owner, and the node that would take it over.
        reports = self._dataplane.should_report_vip
        return tuple(sorted(address for address in claimed if any(map(reports, plan.find_vips(address)))))
