"""Runs the controller's choice of a new VIP's node for given facts."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace

from allocator.placement.node_choice import NodeChooser
from crier.election.candidates import ServiceOptions
from crier.kube.model.advertisement import read_l2_advertisements
from crier.kube.model.annotations import AVOIDED_NODES_ANNOTATION
from crier.kube.model.avoided_nodes import AvoidedNode, format_avoided
from crier.kube.model.node import Node
from crier.kube.model.node_doubts import ReportedDoubt
from crier.kube.model.node_facts import NodeFacts
from crier.kube.model.pool import read_pools
from crier.kube.model.states import ConfigurationState
from tests.speaker.controlplane.builders import ad_object, pool_object, service
from tests.tools.strict import strict

NOW = 1_800_000_000.0
PREFERENCE = [{"weight": 1, "preference": {"matchLabels": {"preferred": "True"}}}]


def make_node(name: str, *, is_preferred: bool = False, is_cordoned: bool = False) -> Node:
    """Return a node for an L2Advertisement with `PREFERENCE`."""
    return Node(name=name, labels={"preferred": str(is_preferred)}, cordoned=is_cordoned, leaving=is_cordoned)


def choose_new_node(
    nodes: Sequence[str],
    *,
    preferred: Collection[str] = (),
    doubts: Mapping[str, str] = {},
    cordoned: Collection[str] = (),
    avoided: Collection[str] = (),
    without_speaker: Collection[str] = (),
    vip_counts: Mapping[str, int] = {},
    pod_node: str = "",
    requested: str = "",
    address: str = "10.20.30.1",
) -> tuple[str, str]:
    """Return the node and the `Reason`.  `doubts`: the `Reason` that speakers report against each node."""
    chooser = NodeChooser(ServiceOptions())
    chooser.configure(
        strict(read_pools([pool_object("lan", f"{address}/32")])),
        strict(read_l2_advertisements([ad_object(preferredNodeSelectors=PREFERENCE)])),
    )
    speakers = [name for name in nodes if name not in without_speaker]
    reports = tuple(ReportedDoubt(name, reason, NOW + 60) for name, reason in doubts.items())
    chooser.set_nodes(
        {n: make_node(n, is_preferred=n in preferred, is_cordoned=n in cordoned) for n in nodes},
        [ConfigurationState(namespace="metallb-system", name=name, node=name) for name in speakers],
        [NodeFacts(node=speakers[0], doubts=reports)],
        NOW,
    )
    annotation = format_avoided([AvoidedNode(name, NOW + 600, 1) for name in avoided])
    new = replace(service("new"), annotations={AVOIDED_NODES_ANNOTATION: annotation})
    choice = chooser.choose(
        new,
        (address,),
        "lan",
        requested=requested,
        pod_node=pod_node,
        vip_counts=Counter(vip_counts),
        now=NOW,
    )
    return choice.node, choice.reason
