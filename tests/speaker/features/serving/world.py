"""Simulated speakers whose testers send SYNs through a model of nodes and pods, in virtual time.

The nodes are n0, n1 and so on.  `add` creates a Service on n0, by default with a pod on each node and five
clients a second on each port (`clients`).  A SYN is lost with the probability `node_loss[node]`, or else
`pod_loss(service, node of the pod)`.  `outsiders` send SYNs that are always denied, and the pods of the
Services in `denies_nodes` drop the test SYNs that no node has masqueraded.  `syns` counts the test SYNs by
node, and `samples` has the time of each round in which n1 has tested a Service.  `path(service)` lists the
nodes that its VIP has had.  No controller runs, so the Services stay placed on n0.

The speakers in `without_api` cannot reach the API server, and those in `stale` only miss its changes.
"""

from __future__ import annotations

import random
from collections import Counter, defaultdict
from dataclasses import replace
from itertools import groupby

from crier.documents.move_tests import Tally
from crier.documents.port_clients import Port
from crier.election.candidates import ServiceOptions
from crier.net.packets import ip_to_bytes
from speaker.controlplane.l2.plan import L2Plan, L2Planner
from speaker.dataplane.desired_state import DecodedState
from speaker.dataplane.reports.members import MemberReport
from speaker.features.serving import tester
from speaker.features.serving.cases import Cases
from speaker.features.serving.clients import FailingClients
from speaker.features.serving.orders import Orders
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import PROTOCOL, DesiredState, FailingPorts, Hello, Members, VipStatus, VipStatuses
from tests.speaker.controlplane import builders
from tests.speaker.speaker_simulation import HICCUP_TIME, SpeakerSimulation


class ControlPlane:
    def __init__(self, name):
        self.dataplane = DataPlaneState(Hello(PROTOCOL, name, 0, True, 1))
        self.planner, self.plan, self.nodes = L2Planner(name, ServiceOptions()), L2Plan(), {}
        self.tester, self.orders = tester.Tester(name, HICCUP_TIME), Orders(self.dataplane)
        self.clients = FailingClients()
        self.api_checks = 0


class World(SpeakerSimulation):
    def __init__(self, size=3, seed=1, preferred=(), **options):
        self.nodes = {f"n{number}": builders.node(f"n{number}") for number in range(size)}
        self.planes = {name: ControlPlane(name) for name in self.nodes}
        self.services, self.pods, self.node_loss, self.without_api = {}, {}, {}, set()
        self.cut_off_from_pods = set()
        """The nodes that reach no other node's pods, and whose pods no other node reaches."""
        self.pod_loss = lambda _service, _node: 0.0
        self.reaches = lambda _tester, _node: True
        self.clients, self.outsiders, self.denies_nodes, self.stale = Counter(), Counter(), set(), set()
        self.syns, self.samples, self._dice = Counter(), defaultdict(list), random.Random(seed)
        preferences = [{"weight": 1, "preference": each} for each in builders.on_node(*preferred)]
        self._configuration = builders.configuration(
            builders.ad_object(preferredNodeSelectors=preferences),
            pools=[builders.pool_object("pool", "192.0.2.0/24", "2001:db8::/64")],
        )
        super().__init__(seed=seed, size=size, vips=0, stand_in_time=300.0, **options)
        self.run(1.0)
        for name in self.nodes:
            self.at(self._dice.random(), lambda name=name: self._run_round(name))

    def add(self, *names, pods=None, local=False, ips=(), clients=5, **fields):
        for name in names:
            addresses = ips or [f"192.0.2.{len(self.services) + 1}"]
            service = builders.service(name, *addresses, local=local, placed_on="n0")
            self.services[name] = replace(service, **{"tcp_ports": (80,)} | fields)
            self.pods[name], self.clients[name] = list(pods or self.nodes), clients
        self.publish()
        self.run(2.0)
        return self

    def publish(self, **fields):
        """Let the speakers that reach the API see its present objects."""
        slices = [builders.slice_of(name, *map(builders.endpoint, on)) for name, on in self.pods.items()]
        view = builders.view(self.services.values(), slices, self.nodes.values(), self._configuration)
        for name in sorted(self.planes.keys() - self.without_api - self.stale):
            plane = self.planes[name]
            plane.plan, plane.nodes = plane.planner.plan(replace(view, **fields)), view.nodes
            plane.orders.handle_plan(plane.plan, plane.nodes, self.now)
            self.state = DesiredState(self.state.generation + 1, plane.plan.vips)
            self._when_awake(self._configure, self.speakers[name])

    def path(self, name="web", index=0):
        vip = self.services[name].ingress_ips[index]
        return [node for node, _ in groupby(node for address, _, node in self.moves if address == vip)]

    def count_moves(self, name="web"):
        return len(self.path(name)) - 1

    def read_reason(self, name="web"):
        owner = self.speakers[self.path(name)[-1]]
        return owner.ownership.vip_state(self.services[name].ingress_ips[0]).phase.why

    @property
    def failing_nodes(self):
        return self.read_cases("n1").failing_nodes

    @property
    def blamed_nodes(self):
        """The nodes that are doubtful for all VIPs."""
        return {node for each in self.speakers.values() for node in each.ownership.failing_nodes}

    def _decode(self, name):
        state = DecodedState(generation=self.state.generation, node_count=len(self.nodes))
        state.cordoned = frozenset(each.name for each in self.planes[name].nodes.values() if each.leaving)
        for vip in self.planes[name].plan.vips:
            state.add(vip, ip_to_bytes(vip.address), name)
        return state

    def read_cases(self, name):
        plane, core = self.planes[name], self.speakers[name].core
        members, _ = MemberReport(name).make(core.peers.view, core.own.metadata)
        statuses = tuple(
            VipStatus(
                vip.address,
                vip.owner,
                False,
                (),
                False,
                0,
                0,
                0,
                verdicts=tuple(dict(vip.verdicts)),
                doubts=vip.entry.doubts,
            )
            for vip in filter(None, map(core.ownership.vip_state, sorted(core.ownership.addresses())))
        )
        plane.dataplane.store_report(Members(members, True))
        plane.dataplane.store_report(VipStatuses(1, statuses))
        return Cases(plane.plan, plane.nodes, plane.dataplane)

    def _run_round(self, name):
        self.at(tester.ROUND_INTERVAL, lambda: self._run_round(name))
        plane, speaker = self.planes[name], self.speakers[name]
        if not speaker.host.running or self.now < speaker.host.frozen_until:
            return
        cases = self.read_cases(name)
        attempts = {
            Port(port.address, "TCP", port.number): self._serve_clients(name, port)
            for port in cases.own_ports
        }
        for request in plane.clients.list_requests(cases, cases.own_ports, attempts, self.now):
            self._act(speaker, speaker.core.peer_protocol.ask_for_tests(request))
        if plane.orders.needs_api_check(self.now):
            plane.orders.note_api_check(self.now, reaches_api=name not in self.without_api)
            plane.api_checks += 1
            if name in self.stale:
                self.stale.remove(name)
                self.publish()
        tests = plane.tester.plan_round(cases, self.now)
        results = {
            (node, port): self._send_test_syns(name, node, port, count)
            for test in tests
            for (node, port), count in test.syns.items()
            if self.reaches(name, node) and self._kernel_answers(node) and not {name, node} & self.unplugged
        }
        verdicts = plane.tester.judge_round(cases, tests, results, self.now)
        verdicts += [*plane.orders.list_requests(self.now, self.now), *plane.orders.list_consents(self.now)]
        self._act(speaker, speaker.core.publish_verdicts(verdicts, lambda: self.now))

    def restart(self, name):
        """Replace a speaker, as an upgrade does.  The new one remembers nothing."""
        self.stop(name)
        self.run(1.5)
        self.planes[name] = ControlPlane(name)
        self.publish()
        self.start(name)
        self.run(2.5)

    def _perform_effect(self, speaker, effect):
        if isinstance(effect, FailingPorts):
            self.planes[speaker.name].tester.handle_failing_ports(effect)
        else:
            super()._perform_effect(speaker, effect)

    def _find_service(self, port):
        services = self.services.values()
        return next(s for s in services if port.address in s.ingress_ips and port.number in s.tcp_ports)

    def _serve_clients(self, node, port):
        """Return the attempts on the port in one second."""
        name = self._find_service(port).name
        denied = Tally(self.outsiders[name], self.outsiders[name])
        return denied.plus(self._send_syns(node, port, self.clients[name]))

    def _send_test_syns(self, tester, node, port, count):
        name = self._find_service(port).name
        self.syns[node] += count
        if tester == "n1" and self.now not in self.samples[name]:
            self.samples[name].append(self.now)
        return self._send_syns(node, port, count, denying=node if name in self.denies_nodes else None)

    def _send_syns(self, node, port, count, denying=None):
        service = self._find_service(port)
        pods = self.pods[service.name]
        if service.has_local_policy or (service.prefers_same_node and node in pods):
            pods = [on for on in pods if on == node]
        if service.prefers_same_zone:
            pods = [on for on in pods if self._find_zone(on) == self._find_zone(node)] or pods
        node_loss = self.node_loss.get((node, port.address), self.node_loss.get(node, 0.0))

        def fails():
            if not pods or self._dice.random() < node_loss:
                return True
            pod = self._dice.choice(pods)
            if pod != node and {pod, node} & self.cut_off_from_pods:
                return True
            return pod == denying or self._dice.random() < self.pod_loss(service.name, pod)

        return Tally(count, sum(fails() for _ in range(count)))

    def _find_zone(self, node):
        return self.nodes[node].labels.get("topology.kubernetes.io/zone")
