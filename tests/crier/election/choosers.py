"""Asks each program that chooses or predicts a VIP's node, given the same facts.

One Service has its VIP on node "a", and a pod on each node.  Each chooser stands for an event that takes the
VIP away from there.  It returns the next node, and the `Reason` if it reports one.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace

from crier.election.candidates import ServiceOptions
from crier.election.owner import find_owner
from crier.election.ranking import Doubt, Reason
from crier.kube.model.annotations import AVOIDED_NODES_ANNOTATION
from crier.kube.model.avoided_nodes import AvoidedNode, format_avoided
from speaker.controlplane.l2.plan import L2Plan, plan
from speaker.features.handovers.safe_handovers import SafeHandovers
from speaker.features.serving.cases import Cases, MoveLimits
from speaker.features.serving.orders import OWNER_TIME, Orders
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import PROTOCOL, Hello, Members, MemberStatus, VipStatus, VipStatuses
from tests.allocator.placement.choice import choose_new_node
from tests.crier_cli import choosers as commands
from tests.speaker.controlplane import builders

VIP, OWNER, OTHERS, NOW = commands.ADDRESS, "a", "bc", 1000.0
NODES = OWNER + OTHERS
_FOR_ONE_VIP = Reason.RECOVERING, Reason.POD_TERMINATING, Reason.FAILS_TESTS, Reason.MUST_LEAVE


@dataclass(frozen=True)
class Facts:
    doubts: dict[str, Reason] = field(default_factory=dict)
    preferred: tuple[str, ...] = ()

    def find(self, *reasons):
        return [name for name, reason in self.doubts.items() if reason in reasons]

    @property
    def vip_doubts(self):
        return tuple(Doubt(name, self.doubts[name]) for name in self.find(*_FOR_ONE_VIP, Reason.AVOIDED))

    @property
    def node_doubts(self):
        return {name: self.doubts[name] for name in self.doubts.keys() - {d.name for d in self.vip_doubts}}

    @property
    def in_api(self):
        cordoned, avoided = self.find(Reason.CORDONED), self.find(Reason.AVOIDED)
        return {"preferred": self.preferred, "cordoned": cordoned, "avoided": avoided}


class Speaker:
    """What the control plane of one node knows."""

    def __init__(self, name, facts, owner_node=None, dead=""):
        avoided = format_avoided([AvoidedNode(each, NOW + 600, 1) for each in facts.find(Reason.AVOIDED)])
        web = builders.service("web", VIP, placed_on=OWNER)
        web = replace(web, tcp_ports=(80,), annotations=web.annotations | {AVOIDED_NODES_ANNOTATION: avoided})
        self.nodes = {each: builders.node(each) for each in NODES}
        self.nodes |= {each: builders.cordoned(each) for each in facts.find(Reason.CORDONED)}
        self.nodes[OWNER] = owner_node or self.nodes[OWNER]
        preferences = [{"weight": 1, "preference": each} for each in builders.on_node(*facts.preferred)]
        configuration = builders.configuration(builders.ad_object(preferredNodeSelectors=preferences))
        pods = builders.slice_of("web", *map(builders.endpoint, NODES))
        view = builders.view([web], [pods], self.nodes.values(), configuration)
        self.plan = plan(view, name, ServiceOptions())
        members = tuple(
            MemberStatus(each, "", 0, "alive", each != dead, doubt=facts.node_doubts.get(each, ""))
            for each in NODES
        )
        self.dataplane = DataPlaneState(Hello(PROTOCOL, name, 0, True, 1))
        self.dataplane.store_report(Members(members, True))
        status = VipStatus(VIP, OWNER, False, (), False, 0, 0, 0, doubts=facts.vip_doubts)
        self.dataplane.store_report(VipStatuses(1, (status,)))


def fail_over(facts):
    speaker = Speaker("b", facts, dead=OWNER)
    (vip,) = speaker.plan.find_vips(VIP)
    known = vip.facts._replace(doubts=facts.vip_doubts)
    choice = find_owner(speaker.dataplane.availability, known, vip.network_id, OWNER)
    return choice.node, choice.reason


def stop_cordoned_speaker(facts):
    speaker = Speaker(OWNER, facts, builders.cordoned(OWNER))
    handovers = SafeHandovers(OWNER, list_doubts=speaker.dataplane.list_doubts)
    handovers.update_plan(speaker.plan, speaker.nodes, speaker.plan.list_changes(L2Plan()))
    review = handovers.review(speaker.plan.services, speaker.dataplane.availability, NODES, NOW)
    return review.successors[VIP], None


def fail_tests(facts):
    """Find the best alternative.  The other one of the two testers leads the trial."""
    speaker = Speaker("b", facts)
    cases = Cases(speaker.plan, speaker.nodes, speaker.dataplane)
    case = cases.find(OWNER, VIP, MoveLimits())
    return ("c" if case.is_lead else "b"), None


def miss_exclusion(facts):
    """Find the node that orders an owner without the API server to give the VIP up."""
    successors = []
    for name in OTHERS:
        speaker = Speaker(name, facts, builders.node(OWNER, excluded=True))
        orders = Orders(speaker.dataplane)
        orders.handle_plan(speaker.plan, speaker.nodes, NOW)
        successors += [each.successor for each in orders.list_requests(NOW + OWNER_TIME, NOW)]
    (successor,) = successors
    return successor, None


def place_new_vip(facts):
    reported = {
        name: why for name, why in facts.doubts.items() if why not in (Reason.CORDONED, Reason.AVOIDED)
    }
    return choose_new_node(OTHERS, doubts=reported, **facts.in_api)


def _ask_command(choose, facts):
    node_doubts = [Doubt(*each) for each in facts.node_doubts.items()]
    return choose(OWNER, nodes=NODES, node_doubts=node_doubts, vip_doubts=facts.vip_doubts, **facts.in_api)


def simulate_failure(facts):
    return _ask_command(commands.choose_after_failure, facts)


def drain(facts):
    return _ask_command(commands.choose_for_drain, facts)


CHOOSERS = (
    fail_over,
    stop_cordoned_speaker,
    fail_tests,
    miss_exclusion,
    place_new_vip,
    simulate_failure,
    drain,
)
