"""Builds what one control plane knows, without a simulation.

The nodes are a, b, c and d, and a string has a letter for each node or pod.  The Service `web` has its VIP on
node a, whose testers are b and c.  The VIP's candidates are in the order d, c, b, a.
"""

from __future__ import annotations

from dataclasses import replace

from crier.election.candidates import ServiceOptions
from speaker.controlplane.l2.plan import plan
from speaker.features.serving.cases import Cases, MoveLimits
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import PROTOCOL, Hello, Members, MemberStatus, TcpPort, VipStatus, VipStatuses
from speaker.ipc.verdicts import NodeVerdict, VerdictKind
from tests.speaker.controlplane import builders

VIP = "10.20.30.1"
HTTP, HTTPS = TcpPort(VIP, 80), TcpPort(VIP, 443)


def fails(node="a", author="b", successor="", *, blames_node=True):
    return NodeVerdict(VIP, node, VerdictKind.FAILS, author, 60, successor, blames_node=blames_node)


class OneSpeaker:
    def __init__(self, me="b", names="abcd", pods="abcd", *, local=False, zones="", selected="", **fields):
        self.dataplane = DataPlaneState(Hello(PROTOCOL, me, 0, True, 1))
        self.nodes = {name: builders.node(name) for name in names}
        for name, zone in zip(names, zones, strict=False):
            labels = {**self.nodes[name].labels, "topology.kubernetes.io/zone": zone}
            self.nodes[name] = replace(self.nodes[name], labels=labels)
        self.services, self.slices, self._selected = [], [], selected or names
        self.add("web", pods, local=local, **fields)
        self.set_members()
        self.set_vip()

    def add(self, name, pods, *, local=False, **fields):
        """Add a Service that shares the VIP."""
        service = builders.service(name, VIP, local=local, placed_on="a")
        self.services.append(replace(service, **{"tcp_ports": (80,)} | fields))
        self.slices.append(builders.slice_of(name, *map(builders.endpoint, pods)))
        self.replan()

    def replan(self, **nodes):
        self.nodes = self.nodes | nodes
        weights = [
            {"weight": weight, "preference": builders.on_node(name)[0]}
            for weight, name in enumerate("abcd", 1)
        ]
        ad = builders.ad_object(
            nodeSelectors=builders.on_node(*self._selected), preferredNodeSelectors=weights
        )
        self.view = builders.view(self.services, self.slices, self.nodes.values(), builders.configuration(ad))
        self.plan = plan(self.view, self.dataplane.hello.node, ServiceOptions())

    def set_members(self, *, away="", crashed=""):
        members = tuple(
            MemberStatus(
                *(name, "", 0, "alive", name not in away + crashed),
                away=name in away + crashed,
                crashed=name in crashed,
            )
            for name in self.nodes
        )
        self.dataplane.store_report(Members(members, True))

    def set_vip(self, *verdicts, owner="a"):
        status = VipStatus(VIP, owner, False, (), False, 0, 0, 0, verdicts=verdicts)
        self.dataplane.store_report(VipStatuses(1, (status,)))

    @property
    def cases(self):
        return Cases(self.plan, self.nodes, self.dataplane)

    def find_case(self, **limits):
        return self.cases.find("a", VIP, MoveLimits(**limits))
