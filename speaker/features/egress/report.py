"""Builds the part of the speaker's `/status` about egress SNAT, and its metrics.

Egress SNAT gives the pods of a Service the Service's VIP as source, with source ports that their node has
claimed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from typing import NamedTuple

from crier.documents.speaker_documents import (
    EGRESS_DOUBTS,
    EgressAddress,
    EgressProblem,
    EgressService,
    EgressStatus,
)
from crier.kube.model.addresses import Address
from crier.ops.metrics import Family, Reported, unlabeled_metric
from speaker.features.egress.evidence import ReplyVerdict
from speaker.features.egress.pods import NodePods, SelectedPods
from speaker.features.egress.reply_problems import MAX_SUBJECTS
from speaker.features.egress.rules import SourcePorts


class Facts(NamedTuple):
    """The present state of egress SNAT on this node."""

    pods: NodePods
    ports: Mapping[Address, SourcePorts]
    """For each VIP, the source ports that new flows can get."""
    used_ports: Mapping[Address, int]
    """For each VIP, the number of source ports that flows have."""
    problems: Mapping[str, tuple[EgressProblem, ...]]
    """By the Service's `namespace/name`."""
    verdicts: Mapping[Address, ReplyVerdict] = {}
    """For each VIP, the networks that reply to its flows and the servers that do not, from conntrack."""
    exhaustion_drops: Mapping[Address, int] = {}
    """For each VIP, the packets that were dropped because no source port was free."""
    now: float = 0.0


def describe(facts: Facts) -> EgressStatus:
    selected = sorted(facts.pods.of_services.items())
    services = tuple(_describe_service(key, each, facts) for key, each in selected)
    return EgressStatus(enabled=True, services=services)


def _describe_service(key: str, selected: SelectedPods, facts: Facts) -> EgressService:
    """Describe the pods that should get SNAT.  They wait until they have an IP and the node has ports."""
    addresses = selected.source.addresses if selected.with_snat else ()
    has_ports = bool(addresses) and all(each in facts.ports for each in addresses)
    sending = {pod.name for pod in selected.with_snat if pod.addresses and has_ports}
    return EgressService(
        service=key,
        pods=tuple(sorted(sending)),
        waiting=tuple(sorted({pod.name for pod in selected.with_snat} - sending)),
        addresses=tuple(_describe_address(each, facts) for each in addresses),
        problems=facts.problems.get(key, ()),
    )


def _describe_address(address: Address, facts: Facts) -> EgressAddress:
    ports = facts.ports.get(address, SourcePorts(()))
    verdict = facts.verdicts.get(address, ReplyVerdict())
    return EgressAddress(
        address=str(address),
        ports=ports.total,
        used_ports=facts.used_ports.get(address, 0),
        # True if flows keep their pods' source ports, because no other node sends from the VIP.
        keeps_source_ports=bool(ports.preserved),
        reply_age=None if verdict.replied_at is None else int(facts.now - verdict.replied_at),
        replying=tuple(map(str, verdict.replying[:MAX_SUBJECTS])),
        unreplied=tuple(map(str, verdict.unreplied[:MAX_SUBJECTS])),
        connections=verdict.connections,
    )


def _count_problems(facts: Facts) -> Counter[tuple[str]]:
    """Count the Services by kind of problem.  Omit `EGRESS_DOUBTS`: a mere suspicion must cause no alert."""
    kinds = ({each.kind for each in found} - EGRESS_DOUBTS for found in facts.problems.values())
    return Counter((kind,) for of_service in kinds for kind in of_service)


def list_metrics(read: Callable[[], Facts]) -> Iterator[Family]:
    def list_addresses() -> list[EgressAddress]:
        facts = read()
        return [_describe_address(each, facts) for each in facts.used_ports]

    yield Reported(
        "crier_egress_ports",
        "Source ports of a Service's address that this node has for new flows of its pods.",
        "gauge",
        lambda: [((each.address,), each.ports) for each in list_addresses()],
        ("address",),
    )
    yield Reported(
        "crier_egress_ports_used",
        "Source ports of a Service's address that flows of this node's pods have.",
        "gauge",
        lambda: [((each.address,), each.used_ports) for each in list_addresses()],
        ("address",),
    )
    yield Reported(
        "crier_egress_port_exhaustion_drops_total",
        "First packets that conntrack has dropped because SNAT found no free source port.",
        "counter",
        lambda: [((str(address),), count) for address, count in read().exhaustion_drops.items()],
        ("address",),
    )
    yield unlabeled_metric(
        "crier_egress_pods",
        "Pods of this node that send from the address of their Service.",
        lambda: sum(len(each.pods) for each in describe(read()).services),
    )
    yield Reported(
        "crier_egress_problems",
        "Services whose pods on this node cannot send from their address, by the reason.",
        "gauge",
        lambda: _count_problems(read()).items(),
        ("kind",),
    )
