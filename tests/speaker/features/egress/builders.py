"""Services, pods and planners for the tests of egress."""

from __future__ import annotations

import random
from dataclasses import replace
from ipaddress import ip_address

from crier.election.candidates import ServiceOptions
from crier.kube.model.annotations import EGRESS_ANNOTATION, EGRESS_EXCEPT_ANNOTATION, EGRESS_TO_ANNOTATION
from crier.kube.model.local_pod import LocalPod
from crier.kube.model.node_facts import NodeFacts
from crier.kube.model.service import ServicePort
from speaker.controlplane.l2.plan import plan
from speaker.features.egress.planner import EgressPlanner
from speaker.features.egress.propagation import PROPAGATION_TIME
from speaker.features.egress.sources import find_sources
from tests.speaker.controlplane import builders

VIPS = ("10.20.30.5", "fc00:f853:ccd:e799::5")
VIP = ip_address(VIPS[0])


def service(
    name="mail",
    addresses=VIPS,
    *,
    ports=(("TCP", 25),),
    to=None,
    except_to=None,
    app="mail",
    created="",
    egress=True,
):
    annotations = {EGRESS_ANNOTATION: "true"} if egress else {}
    annotations |= {} if except_to is None else {EGRESS_EXCEPT_ANNOTATION: except_to}
    return replace(
        builders.service(name, *addresses),
        annotations=annotations | ({} if to is None else {EGRESS_TO_ANNOTATION: to}),
        selector={"app": app},
        ports=tuple(ServicePort(*each) for each in ports),
        created=created,
    )


def pod(name, *addresses, app="mail", namespace="default", **more):
    found = tuple(map(ip_address, addresses))
    return LocalPod(namespace=namespace, name=name, uid=name, labels={"app": app}, addresses=found, **more)


def sources_of(*services, allowed_pools=()):
    configuration = builders.configuration(builders.ad_object())
    view = builders.view(services, (), builders.nodes("a"), configuration)
    return find_sources(plan(view, "a", ServiceOptions()), configuration.pools, frozenset(allowed_pools))


def leases(**texts):
    return [NodeFacts(node=node, egress_ports=text) for node, text in texts.items()]


def update_planner(planner, sources, pods, **others):
    """Give planner `a` these Services and pods, and let it get its ports.  `others`: claims by node."""
    planner.sources = sources
    planner.set_pods(pods)
    for _ in range(3):
        planner.claims.update(leases(a=planner.describe_claims(), **others))
        planner.update_ports(set(), 0.0)
    planner.update_ports(set(), PROPAGATION_TIME)
    return planner


def planner_for(sources, *pods, **others):
    return update_planner(EgressPlanner("a", random.Random(1)), sources, pods, **others)
