"""Watches egress SNAT on this node for faults, and reports them as status, Events and metrics.

Egress SNAT gives pods their Service's VIP as source.  That can fail in two ways that no error shows:

- The replies get lost.  Scans of conntrack show which flows get none, and the BPF program on the LAN
  interfaces shows whether a reply has at least reached the node.  `evidence.py` follows a few *watched* flows
  over several scans, and sums them up in a *verdict* for each VIP.
- The network plugin sends a pod's packets past netfilter, so they get no SNAT.  The BPF program notes such
  packets, and the pod then counts as *bypassing*.

All nodes SNAT to the same VIP, each with its own source ports.  The BPF program of the node that gets a reply
forwards it to the node that has the port.  The planner has a `claimers` entry for each VIP with ports here.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from ipaddress import ip_address
from typing import NamedTuple

import trio

from crier.kube.model.addresses import Address, parse_address, parse_valid_addresses
from crier.net.conntrack import FlowTuple
from crier.net.kernel_tables import list_neighbours
from crier.ops import logs
from speaker.controlplane.status import events
from speaker.features.egress import report
from speaker.features.egress.doubtful_networks import DoubtfulNetwork
from speaker.features.egress.evidence import ReplyEvidence, ReplyVerdict
from speaker.features.egress.exhaustion import ExhaustedPorts
from speaker.features.egress.flows import Flow
from speaker.features.egress.planner import EgressPlanner
from speaker.features.egress.problems import LastingProblems, NodeState, find_bypassing, is_snated
from speaker.features.egress.rules import ClusterBoundary
from speaker.features.egress.sample import ScanSample
from speaker.features.persistence.kernel import conntrack
from speaker.features.persistence.kernel.keys import address_text, flow_key
from speaker.features.persistence.kernel.layout import Arrival, FlowKey
from speaker.features.persistence.manager import ProgramManager
from speaker.ipc.dataplane_state import DataPlaneState

log = logs.get(__name__)


class Scan(NamedTuple):
    """A scan of conntrack, and what the BPF program had seen before it."""

    sample: ScanSample
    arrivals: Mapping[int, Arrival]
    """The last reply to each watched flow at the interface, by the flow's conntrack ID."""
    untracked: Mapping[Address, Address]
    """For each pod that has sent a packet without a conntrack entry, that packet's destination."""


class EgressMonitor:
    """Turns the conntrack scans and the BPF program's observations into the problems of egress SNAT."""

    def __init__(
        self,
        node: str,
        planner: EgressPlanner,
        dataplane: DataPlaneState,
        manager: ProgramManager,
        record: Callable[[events.Event], None],
    ) -> None:
        self._node, self._planner, self._dataplane = node, planner, dataplane
        self._bpf_manager, self._record = manager, record
        self._evidence = ReplyEvidence(inherits_flows=True)  # an earlier speaker's flows are not new
        self._problems = LastingProblems()
        self._bypassing: frozenset[Address] = frozenset()
        self._verdicts: dict[Address, ReplyVerdict] = {}
        self._exhausted = ExhaustedPorts()

    def reset_if_idle(self) -> None:
        """Start afresh if the node has no source ports.  Then all flows of the next scan will be new."""
        if self._planner.knows_pods and not self._planner.claimers:
            self._evidence = ReplyEvidence(inherits_flows=False)

    def begin_scan(self) -> Scan:
        """Read the BPF maps before a scan.  Raises OSError.

        The caller then passes each flow to `Scan.sample`, and calls `end_scan`.
        """
        arrivals, untracked = {}, {}
        if program := self._bpf_manager.program:
            for flow in self._evidence.list_watched():
                if arrival := program.find_reply(_make_reply_key(flow)):
                    arrivals[flow.id] = arrival
            # The pods that have sent a packet with their own address.  `key.vip` is its destination.
            for pod, key in program.take_untranslated().items():
                if not conntrack.is_tracked(key):
                    untracked[parse_address(address_text(pod))] = parse_address(address_text(key.vip))
        return Scan(self._evidence.begin_scan(time.monotonic()), arrivals, untracked)

    def end_scan(self, scan: Scan, boundary: ClusterBoundary) -> None:
        self._evidence.end_scan(scan.sample, scan.arrivals, time.monotonic())
        translated = set(map(ip_address, scan.sample.pods_with_new_flows))
        self._bypassing = find_bypassing(
            self._bypassing, scan.untracked, self._planner.pod_snats, boundary, translated
        )

    async def review(
        self,
        boundary: ClusterBoundary,
        kernel_error: str,
        doubts: Mapping[str, tuple[DoubtfulNetwork, ...]],
        exhausted: ExhaustedPorts,
        stale_owners: Mapping[Address, str],
    ) -> None:
        """Update the problems, and record an Event for each new one.

        `kernel_error`: why the nftables table could not be written, or "".
        `doubts`: for each Service, the networks from which this node's routes suggest no way back to the VIP.
        `exhausted`: the VIPs for which SNAT finds no free source port.
        `stale_owners`: the owners of VIPs that may not know this node's source ports.
        """
        self._exhausted = exhausted
        await self._update_verdicts(
            boundary, {each for found in doubts.values() for each in found} - self._problems.disproved_doubts
        )
        pods = self._planner.pods
        state = self._read_state(kernel_error, doubts) if pods.of_services else NodeState(self._node)
        state = state._replace(stale_owners=stale_owners)
        for key, problem in self._problems.update(pods, state, trio.current_time()):
            log.warning("egress_problem", service=key, kind=problem.kind, why=problem.text)
            service = pods.of_services[key].source.service
            self._record(events.egress_problem(service, self._node, problem.text, problem.annotation))

    async def _update_verdicts(self, boundary: ClusterBoundary, doubts: set[DoubtfulNetwork]) -> None:
        """Judge the replies to each VIP for which this node claims source ports."""
        planner, alive = self._planner, list[Address]()
        # A server that does not reply may simply be down.  The kernel's neighbor table shows if it is up.
        if self._evidence.has_failures_in({each.network for each in doubts if each.is_directly_connected}):
            with suppress(OSError):
                alive += parse_valid_addresses(await trio.to_thread.run_sync(list_neighbours))
        self.reset_if_idle()
        self._evidence.forget(  # old observations, other VIPs, and failures that no longer get SNAT
            planner.claimers,
            lambda pod, to: is_snated(planner.pod_snats.get(pod), boundary, to),
            time.monotonic(),
        )
        subnets = {subnet for subnet, _ in boundary.subnets}
        self._verdicts = {
            vip: self._evidence.evaluate_replies(
                vip, subnets, [each for each in doubts if each.address == vip], alive
            )
            for vip in planner.claimers
        }

    def _read_state(self, kernel_error: str, doubts: Mapping[str, tuple[DoubtfulNetwork, ...]]) -> NodeState:
        planner, manager = self._planner, self._bpf_manager
        running = [each for each in self._dataplane.member_statuses if each.reachable]
        # Test frames probe the path to each node.  Without a working local BPF program, none returns.
        running_names = (each.name for each in running)
        unreached = manager.paths.find_unreached_nodes() if manager.is_program_working else running_names
        return NodeState(
            self._node,
            with_ports=planner.ports.keys(),
            owners={each.address: each.owner for each in self._dataplane.vip_statuses if each.owner},
            unreached=set(unreached),
            # These nodes lack the BPF program (`keeps`), or `--egress`.
            not_forwarding={m.name for m in running if not m.keeps or m.name not in planner.claims.nodes},
            kernel_error=kernel_error,
            bypassing=self._bypassing,
            verdicts=self._verdicts,
            doubts=doubts,
            exhausted=self._exhausted.recent,
        )

    def list_facts(self, *, has_table: bool) -> report.Facts:
        planner = self._planner
        return report.Facts(
            pods=planner.pods,
            ports=planner.ports if has_table else {},  # `has_table`: the nftables table was written
            used_ports={address: each.used_ports for address, each in planner.claimers.items()},
            problems=self._problems.of_services,
            verdicts=self._verdicts,
            exhaustion_drops=self._exhausted.drops,
            now=time.monotonic(),
        )


def _make_reply_key(flow: Flow) -> FlowKey:
    """Return the BPF program's key for a flow's replies, in which the server is the sender."""
    return flow_key(FlowTuple(flow.server, flow.address, flow.protocol, flow.server_port, flow.port))
