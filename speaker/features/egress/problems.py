"""Says why pods of this node cannot send from the address of their Service, and what their packets do."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from collections.abc import Set as AbstractSet
from typing import Final, NamedTuple

from crier.inspect.speaker_documents import EgressProblem
from crier.kube.model.addresses import Address
from crier.ops.text import some
from speaker.features.egress.evidence import Verdict
from speaker.features.egress.exhaustion import Exhaustion
from speaker.features.egress.pods import NodePods, SelectedPods
from speaker.features.egress.reply_problems import (
    describe_doubts,
    describe_fault,
    find_doubt,
    make_problem,
)
from speaker.features.egress.return_paths import DoubtfulNetwork
from speaker.features.egress.rules import WAIT_TIME, Sender, Surroundings
from speaker.features.egress.sources import Source

PROBLEM_GRACE_PERIOD: Final = 10.0
"""Seconds for which a problem of the network must last.  Each start of a speaker causes a short one."""
_MAY_PASS: Final = frozenset({"no_ports", "no_path", "not_passed_on"})
_OF_NETWORKS: Final = frozenset({"no_replies", "doubtful_network"})
"""The kinds of problems for which each further subject is news."""
_AS_BEFORE: Final = "Their packets leave as without the annotation"


class NodeState(NamedTuple):
    """All that the problems depend on, except the pods."""

    node: str
    with_ports: AbstractSet[Address] = frozenset()
    owners: Mapping[str, str] = {}
    """The node that has each address in layer 2.  For any other address, all nodes may get answers."""
    unreached: AbstractSet[str] = frozenset()
    """The nodes to which there is no path."""
    not_passing: AbstractSet[str] = frozenset()
    """The nodes whose speakers run, but pass no answers on."""
    kernel_error: str = ""
    bypassing: AbstractSet[Address] = frozenset()
    """The IP addresses of the pods whose packets do not pass netfilter."""
    verdicts: Mapping[Address, Verdict] = {}
    doubts: Mapping[str, tuple[DoubtfulNetwork, ...]] = {}
    """By Service."""
    exhausted: Mapping[Address, Exhaustion] = {}
    disproved: AbstractSet[DoubtfulNetwork] = frozenset()
    """The doubtful networks with which a TCP handshake has ever completed."""


def find_problems(selected: SelectedPods, state: NodeState) -> Iterator[EgressProblem]:
    """Yield the problems of one Service on this node."""
    yield from _find_refusals(selected)
    if not selected.chosen:
        return
    if state.kernel_error:
        yield make_problem(
            "no_rules", (), f"the kernel refuses the nftables table: {state.kernel_error}. {_AS_BEFORE}"
        )
    if bypassing := [pod.name for pod in selected.chosen if not state.bypassing.isdisjoint(pod.addresses)]:
        text = f"the network plugin takes the packets of {some(bypassing)} past netfilter. {_AS_BEFORE}"
        yield make_problem("bypassed", bypassing, text)
    result = f"New flows wait for {WAIT_TIME} s, and then leave as without the annotation"
    if not selected.source.addresses:
        yield make_problem("no_ports", (), f"the Service has no address that speakers announce. {result}")
    elif without := [str(each) for each in selected.source.addresses if each not in state.with_ports]:
        yield make_problem("no_ports", without, f"the node has no source ports of {some(without)}. {result}")
    yield from _find_exhaustion(selected.source, state)
    yield from _find_lost_answers(selected, state)
    yield from _find_reply_problems(selected.source, state)


def _find_refusals(selected: SelectedPods) -> Iterator[EgressProblem]:
    if pool := selected.source.refused_pool:
        yield make_problem(
            "pool", [pool], f"pods may not send from the pool {pool} (--egress-pools). {_AS_BEFORE}"
        )
    elif names := [pod.name for pod in selected.refused]:
        text = f"pods with hostNetwork cannot send from the address: {some(names)}. {_AS_BEFORE}"
        yield make_problem("host_network", names, text)
    if older := sorted(selected.older_services):
        text = (
            f"its pods also belong to the older Service {some(older)}, and send from the address of that one"
        )
        yield make_problem("two_services", older, text)


def _find_lost_answers(selected: SelectedPods, state: NodeState) -> Iterator[EgressProblem]:
    def find_receivers(nodes: AbstractSet[str]) -> list[str]:
        owners = {state.owners.get(str(each)) for each in selected.source.addresses}
        return sorted(node for node in nodes if node != state.node and (node in owners or None in owners))

    result = "The pods' packets leave with the Service's address, but get no replies"
    if nodes := find_receivers(state.not_passing):
        text = (
            f"the replies arrive at {some(nodes)}, whose speaker does not pass them on: it is still "
            f"starting, or it runs without --egress or its BPF program. {result}"
        )
        yield make_problem("not_passed_on", nodes, text)
    if nodes := find_receivers(state.unreached - state.not_passing):
        text = (
            f"the replies arrive at {some(nodes)}, and no test frame returns from there: it is on another "
            f"LAN, a switch or a stateful hypervisor firewall drops it, or this node has no BPF program. "
            f"{result}"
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
    doubts = state.doubts.get(source.service.key, ())
    for vip in source.addresses:
        for fault in state.verdicts.get(vip, Verdict()).faults:
            yield describe_fault(fault, vip, source.request, doubts)
    yield from describe_doubts(source.request, [each for each in doubts if each not in state.disproved])


def _list_news(key: str, problem: EgressProblem) -> set[tuple[str, str, str]]:
    subjects = problem.subjects if problem.kind in _OF_NETWORKS else ()
    return {(key, problem.kind, subject) for subject in subjects or [""]}


class LastingProblems:
    """Keeps the problems that count, and knows which of them are new."""

    def __init__(self) -> None:
        self.of_services: dict[str, tuple[EgressProblem, ...]] = {}
        self._since: dict[tuple[str, str], float] = {}
        self.disproved: set[DoubtfulNetwork] = set()

    def update(self, pods: NodePods, state: NodeState, now: float) -> list[tuple[str, EgressProblem]]:
        """Return the new problems, each with its Service."""
        self._update_disproved(state)
        state = state._replace(disproved=self.disproved)
        found = [
            (key, each) for key, of_one in pods.of_services.items() for each in find_problems(of_one, state)
        ]
        self._since = {(key, each.kind): self._since.get((key, each.kind), now) for key, each in found}
        known = {
            news
            for key, problems in self.of_services.items()
            for each in problems
            for news in _list_news(key, each)
        }
        lasting = [
            (key, each)
            for key, each in found
            if each.kind not in _MAY_PASS or now >= self._since[key, each.kind] + PROBLEM_GRACE_PERIOD
        ]
        self.of_services = {}
        for key, each in lasting:
            self.of_services[key] = (*self.of_services.get(key, ()), each)
        return [(key, each) for key, each in lasting if _list_news(key, each) - known]

    def _update_disproved(self, state: NodeState) -> None:
        doubts = {each for of_service in state.doubts.values() for each in of_service}
        self.disproved &= doubts
        for vip, verdict in state.verdicts.items():
            of_vip = [each for each in doubts if each.address == vip]
            self.disproved.update(
                filter(None, (find_doubt(each, of_vip) for each in verdict.with_handshakes))
            )


def is_snated(sender: Sender | None, around: Surroundings, destination: Address) -> bool:
    """Return whether a new flow of a pod should get the address."""
    return sender is not None and sender.selects(destination) and around.is_outside(destination)


def find_bypassing(
    before: AbstractSet[Address],
    untracked: Mapping[Address, Address],
    senders: Mapping[Address, Sender],
    around: Surroundings,
    translated: AbstractSet[Address],
) -> frozenset[Address]:
    """Return the pods that have sent to the outside past conntrack, and have had no new SNATed flow since.

    `untracked`: for each pod, the destination of a packet that has left with the pod's address, and that has
    no conntrack entry.  `translated`: the pods with a new SNATed flow.
    """
    return frozenset(
        pod
        for pod, sender in senders.items()
        if sender.address is not None
        and pod not in translated
        and (pod in before or (pod in untracked and is_snated(sender, around, untracked[pod])))
    )
