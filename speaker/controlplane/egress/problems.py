"""Says why pods of this node cannot send from the address of their Service, and what their packets do."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from collections.abc import Set as AbstractSet
from typing import Final, NamedTuple

from crier.inspect.speaker_documents import EgressProblem
from crier.kube.model.addresses import Address
from crier.ops.text import some
from speaker.controlplane.egress.flows import Usage
from speaker.controlplane.egress.pods import NodePods, SelectedPods
from speaker.controlplane.egress.rules import WAIT_TIME, Sender, Surroundings

PATIENCE: Final = 10.0
"""Seconds for which a problem of the network must last.  Each start of a speaker causes a short one."""
_MAY_PASS: Final = frozenset({"no_ports", "no_path", "not_passed_on"})
MAX_SUBJECTS: Final = 20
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


def find_problems(selected: SelectedPods, state: NodeState) -> Iterator[EgressProblem]:
    """Yield the problems of one Service on this node."""
    yield from _find_refusals(selected)
    if not selected.chosen:
        return
    if state.kernel_error:
        yield _problem(
            "no_rules", (), f"the kernel refuses the nftables table: {state.kernel_error}. {_AS_BEFORE}"
        )
    if bypassing := [pod.name for pod in selected.chosen if not state.bypassing.isdisjoint(pod.addresses)]:
        text = f"the network plugin takes the packets of {some(bypassing)} past netfilter. {_AS_BEFORE}"
        yield _problem("bypassed", bypassing, text)
    result = f"New flows wait for {WAIT_TIME} s, and then leave as without the annotation"
    if not selected.source.addresses:
        yield _problem("no_ports", (), f"the Service has no address that speakers announce. {result}")
    elif without := [str(each) for each in selected.source.addresses if each not in state.with_ports]:
        yield _problem("no_ports", without, f"the node has no source ports of {some(without)}. {result}")
    yield from _find_lost_answers(selected, state)


def _find_refusals(selected: SelectedPods) -> Iterator[EgressProblem]:
    if pool := selected.source.refused_pool:
        yield _problem(
            "pool", [pool], f"pods may not send from the pool {pool} (--egress-pools). {_AS_BEFORE}"
        )
    elif names := [pod.name for pod in selected.refused]:
        text = f"pods with hostNetwork cannot send from the address: {some(names)}. {_AS_BEFORE}"
        yield _problem("host_network", names, text)
    if older := sorted(selected.older_services):
        text = (
            f"its pods also belong to the older Service {some(older)}, and send from the address of that one"
        )
        yield _problem("two_services", older, text)


def _find_lost_answers(selected: SelectedPods, state: NodeState) -> Iterator[EgressProblem]:
    def find_receivers(nodes: AbstractSet[str]) -> list[str]:
        owners = {state.owners.get(str(each)) for each in selected.source.addresses}
        return sorted(node for node in nodes if node != state.node and (node in owners or None in owners))

    result = "The pods' packets leave with the Service's address, but get no answers"
    if nodes := find_receivers(state.not_passing):
        text = (
            f"the answers arrive at {some(nodes)}, whose speaker lacks --egress or its BPF program. {result}"
        )
        yield _problem("not_passed_on", nodes, text)
    if nodes := find_receivers(state.unreached - state.not_passing):
        text = (
            f"the answers arrive at {some(nodes)}, and no test frame returns from there: it is on another "
            f"LAN, a switch refuses foreign source addresses, or this node has no BPF program. {result}"
        )
        yield _problem("no_path", nodes, text)


def _problem(kind: str, subjects: Iterable[str], text: str) -> EgressProblem:
    return EgressProblem(kind, tuple(sorted(subjects)[:MAX_SUBJECTS]), text)


class LastingProblems:
    """Keeps the problems that count, and knows which of them are new."""

    def __init__(self) -> None:
        self.of_services: dict[str, tuple[EgressProblem, ...]] = {}
        self._since: dict[tuple[str, str], float] = {}

    def update(self, pods: NodePods, state: NodeState, now: float) -> list[tuple[str, EgressProblem]]:
        """Return the new problems, each with its Service."""
        found = [
            (key, each) for key, of_one in pods.of_services.items() for each in find_problems(of_one, state)
        ]
        self._since = {(key, each.kind): self._since.get((key, each.kind), now) for key, each in found}
        known = {(key, each.kind) for key, problems in self.of_services.items() for each in problems}
        lasting = [
            (key, each)
            for key, each in found
            if each.kind not in _MAY_PASS or now >= self._since[key, each.kind] + PATIENCE
        ]
        self.of_services = {}
        for key, each in lasting:
            self.of_services[key] = (*self.of_services.get(key, ()), each)
        return [(key, each) for key, each in lasting if (key, each.kind) not in known]


def find_bypassing(
    before: AbstractSet[Address],
    untranslated: Mapping[Address, Address],
    senders: Mapping[Address, Sender],
    around: Surroundings,
    usage: Mapping[Address, Usage],
) -> frozenset[Address]:
    """Return the pods that have sent to the outside from their own address, and have no translated flow.

    `untranslated`: for each pod, the target of a packet that the BPF program has seen with the pod's address.
    """

    def is_outside(target: Address, sender: Sender) -> bool:
        is_meant = not sender.destinations or any(target in each for each in sender.destinations)
        return is_meant and not any(target in each for each in around.inside)

    return frozenset(
        pod
        for pod, sender in senders.items()
        if sender.address is not None
        and pod not in usage.get(sender.address, Usage()).pods
        and (pod in before or (pod in untranslated and is_outside(untranslated[pod], sender)))
    )
