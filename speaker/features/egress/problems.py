"""Finds and words the reasons why pods of this node cannot send from their Service's VIP.  Does no I/O.

With the annotation `crier.dev/egress`, a pod's packets get SNAT on its own node, but the replies arrive at
the VIP's owner, the node that replies to ARP.  That node's BPF program must forward them over a *path*: a
route to this node's MAC address, verified by a test frame that the other node's program returns.  Each
problem goes to the speaker's status, and a new one also becomes a Kubernetes Event.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from collections.abc import Set as AbstractSet
from typing import Final, NamedTuple

from crier.documents.speaker_documents import EgressProblem
from crier.kube.model.addresses import Address
from crier.ops.text import short_list
from speaker.features.egress.doubtful_networks import DoubtfulNetwork
from speaker.features.egress.evidence import ReplyVerdict
from speaker.features.egress.exhaustion import Exhaustion
from speaker.features.egress.pods import NodePods, SelectedPods
from speaker.features.egress.reply_problems import (
    describe_doubts,
    describe_fault,
    find_doubt,
    make_problem,
)
from speaker.features.egress.rules import WAIT_TIME, ClusterBoundary, PodSnat
from speaker.features.egress.sources import Source

PROBLEM_GRACE_PERIOD: Final = 10.0
"""Seconds for which a problem of the network must last.  Each start of a speaker causes a short one."""
_TRANSIENT_KINDS: Final = frozenset({"no_ports", "no_path", "not_passed_on"})
"""The kinds of problems that are reported only after `PROBLEM_GRACE_PERIOD`."""
_PER_NETWORK_KINDS: Final = frozenset({"no_replies", "doubtful_network"})
"""The kinds of problems for which each further network causes a new Event."""
_AS_BEFORE: Final = "Their packets leave as without the annotation"


class NodeState(NamedTuple):
    """All that the problems depend on, except the pods."""

    node: str
    with_ports: AbstractSet[Address] = frozenset()
    """The VIPs for which this node has source ports.  Nodes that send from one VIP divide its ports."""
    owners: Mapping[str, str] = {}
    """The owner of each layer 2 VIP.  With BGP, all nodes may get the replies."""
    unreached: AbstractSet[str] = frozenset()
    """The nodes to which there is no path."""
    not_forwarding: AbstractSet[str] = frozenset()
    """The nodes whose speakers run, but forward no replies."""
    stale_owners: Mapping[Address, str] = {}
    """The owners of VIPs that have had no speaker since this node got source ports."""
    kernel_error: str = ""
    bypassing: AbstractSet[Address] = frozenset()
    """The IP addresses of the pods whose packets do not pass netfilter."""
    verdicts: Mapping[Address, ReplyVerdict] = {}
    """What conntrack shows about the replies to each VIP."""
    doubts: Mapping[str, tuple[DoubtfulNetwork, ...]] = {}
    """For each Service, the networks that may have no route back to its VIP."""
    exhausted: Mapping[Address, Exhaustion] = {}
    """The VIPs for which SNAT has lately found no free source port."""
    disproved: AbstractSet[DoubtfulNetwork] = frozenset()
    """The doubtful networks with which a TCP handshake has completed since the doubt arose."""


def find_problems(selected: SelectedPods, state: NodeState) -> Iterator[EgressProblem]:
    """Yield the problems of one Service (`source`) with its pods on this node: `with_snat` or `refused`."""
    # `make_problem` takes the problem's kind, the names or addresses that it concerns, and its text.
    yield from _find_refusals(selected)
    if not selected.with_snat:
        return
    if state.kernel_error:
        yield make_problem(
            "no_rules", (), f"the kernel refuses the nftables table: {state.kernel_error}. {_AS_BEFORE}"
        )
    if bypassing := [pod.name for pod in selected.with_snat if not state.bypassing.isdisjoint(pod.addresses)]:
        text = f"the network plugin takes the packets of {short_list(bypassing)} past netfilter. {_AS_BEFORE}"
        yield make_problem("bypassed", bypassing, text)
    result = f"New flows wait for {WAIT_TIME} s, and then leave as without the annotation"
    if not selected.source.addresses:
        yield make_problem("no_ports", (), f"the Service has no address that speakers announce. {result}")
    elif without := [str(each) for each in selected.source.addresses if each not in state.with_ports]:
        yield make_problem(
            "no_ports", without, f"the node has no source ports of {short_list(without)}. {result}"
        )
    yield from _find_exhaustion(selected.source, state)
    yield from _find_unforwarded_replies(selected, state)
    yield from _find_reply_problems(selected.source, state)


def _find_refusals(selected: SelectedPods) -> Iterator[EgressProblem]:
    if pool := selected.source.refused_pool:
        yield make_problem(
            "pool", [pool], f"pods may not send from the pool {pool} (--egress-pools). {_AS_BEFORE}"
        )
    elif names := [pod.name for pod in selected.refused]:
        text = f"pods with hostNetwork cannot send from the address: {short_list(names)}. {_AS_BEFORE}"
        yield make_problem("host_network", names, text)
    if older := sorted(selected.older_services):
        text = (
            f"its pods also belong to the older Service {short_list(older)}, "
            "and send from the address of that one"
        )
        yield make_problem("two_services", older, text)


def _find_unforwarded_replies(selected: SelectedPods, state: NodeState) -> Iterator[EgressProblem]:
    def find_receivers(nodes: AbstractSet[str]) -> list[str]:
        # A VIP without a layer 2 owner (None) may be announced by BGP, so any node may get its replies.
        owners = {state.owners.get(str(each)) for each in selected.source.addresses}
        return sorted(node for node in nodes if node != state.node and (node in owners or None in owners))

    # With BGP, the router may send all replies to other nodes, so the pods need not notice anything yet.
    result = "The pods' packets leave with the Service's address, but replies that arrive there are lost"
    if nodes := sorted(set(filter(None, map(state.stale_owners.get, selected.source.addresses)))):
        text = (
            f"replies arrive at {short_list(nodes)}, which cannot learn this node's source ports while its "
            f"speaker restarts, and no other node can take the address. {result}"
        )
        yield make_problem("not_passed_on", nodes, text)
    elif nodes := find_receivers(state.not_forwarding):
        text = (
            f"replies can arrive at {short_list(nodes)}, whose speaker does not pass them on: it is still "
            f"starting, or it runs without --egress or its BPF program. {result}"
        )
        yield make_problem("not_passed_on", nodes, text)
    if nodes := find_receivers(state.unreached - state.not_forwarding):
        text = (
            f"replies can arrive at {short_list(nodes)}, and no test frame returns from there: "
            "it is on another LAN, a switch or a stateful hypervisor firewall drops it, "
            f"or this node has no BPF program. {result}"
        )
        yield make_problem("no_path", nodes, text)


def _find_exhaustion(source: Source, state: NodeState) -> Iterator[EgressProblem]:
    for vip in source.addresses:
        if found := state.exhausted.get(vip):
            text = (
                f"the source ports of {vip} are exhausted: {found.flows} flows to {found.server} port "
                f"{found.server_port} share {found.ports} ports. New flows to it have lost their first packet"
            )
            yield make_problem("ports_exhausted", [vip], text)


def _find_reply_problems(source: Source, state: NodeState) -> Iterator[EgressProblem]:
    """Yield the losses of replies that conntrack has shown, then those that the routes only suggest."""
    # `source.request` has the Service's parsed annotations, such as the destinations that get SNAT.
    doubts = state.doubts.get(source.service.key, ())
    for vip in source.addresses:
        for fault in state.verdicts.get(vip, ReplyVerdict()).faults:
            yield describe_fault(fault, vip, source.request, doubts)
    yield from describe_doubts(source.request, [each for each in doubts if each not in state.disproved])


def _list_event_keys(problem: EgressProblem) -> set[tuple[str, str]]:
    """Return the keys by which a problem is recognized as already reported."""
    subjects = problem.subjects if problem.kind in _PER_NETWORK_KINDS else ()
    return {(problem.kind, subject) for subject in subjects or [""]}


class LastingProblems:
    """Keeps the problems that have outlasted their grace period, and knows which of them are new."""

    def __init__(self) -> None:
        self.of_services: dict[str, tuple[EgressProblem, ...]] = {}
        self._since: dict[tuple[str, str], float] = {}
        """When each problem was first found, by Service and kind."""
        self.disproved_doubts: set[DoubtfulNetwork] = set()

    def update(self, pods: NodePods, state: NodeState, now: float) -> list[tuple[str, EgressProblem]]:
        """Return the new problems, each with its Service."""
        self._update_disproved(state)
        state = state._replace(disproved=self.disproved_doubts)
        reported, self.of_services = self.of_services, {}
        found_before, self._since = self._since, {}
        new: list[tuple[str, EgressProblem]] = []
        for key, selected in pods.of_services.items():
            known = {event for each in reported.get(key, ()) for event in _list_event_keys(each)}
            for problem in find_problems(selected, state):
                since = self._since[key, problem.kind] = found_before.get((key, problem.kind), now)
                if problem.kind in _TRANSIENT_KINDS and now < since + PROBLEM_GRACE_PERIOD:
                    continue
                self.of_services[key] = (*self.of_services.get(key, ()), problem)
                if _list_event_keys(problem) - known:
                    new.append((key, problem))
        return new

    def _update_disproved(self, state: NodeState) -> None:
        """Stop warning that a network may lack a return path, once a TCP handshake with it has completed.

        If several warnings cover that network, the handshake ends only the one with the longest prefix.
        """
        doubts = {each for of_service in state.doubts.values() for each in of_service}
        self.disproved_doubts &= doubts
        for vip, verdict in state.verdicts.items():
            of_vip = [each for each in doubts if each.address == vip]
            self.disproved_doubts.update(
                filter(None, (find_doubt(each, of_vip) for each in verdict.with_handshakes))
            )


def is_snated(pod_snat: PodSnat | None, boundary: ClusterBoundary, destination: Address) -> bool:
    """Return whether a pod's new flow to this destination should be SNATed."""
    is_selected = pod_snat is not None and pod_snat.selects_destination(destination)
    return is_selected and boundary.is_outside(destination)


def find_bypassing(
    before: AbstractSet[Address],
    untracked: Mapping[Address, Address],
    pod_snats: Mapping[Address, PodSnat],
    boundary: ClusterBoundary,
    translated: AbstractSet[Address],
) -> frozenset[Address]:
    """Return the pods that have sent to the outside past conntrack, and have had no new SNATed flow since.

    `untracked`: for each pod, the destination of a packet that has left with the pod's address, and that has
    no conntrack entry.  `translated`: the pods with a new SNATed flow.  `before`: the previous result.
    """
    return frozenset(
        pod
        for pod, pod_snat in pod_snats.items()
        if pod_snat.address is not None  # None: the pod still waits for a VIP or for source ports
        and pod not in translated
        and (pod in before or (pod in untracked and is_snated(pod_snat, boundary, untracked[pod])))
    )
