"""Follows the way to a Service step by step, and selects the findings on it.  Does no I/O."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Final

from crier.cli._election import elect
from crier.cli._tables import listed
from crier.diagnosis.bgp_routes import RouteReceivers, planned_peers
from crier.diagnosis.diagnose import diagnose
from crier.diagnosis.finding import Finding, Severity, Subject, Symptom, named, step
from crier.diagnosis.health import DUPLICATES
from crier.diagnosis.history import moves
from crier.diagnosis.obstacles import explain_endpoints, find_obstacle
from crier.diagnosis.survey import Survey
from crier.diagnosis.vips import explain_obstacle
from crier.election.candidates import L2Objection, ServiceDecision
from crier.election.own_addresses import find_own_addresses
from crier.election.reasons import NotAnnounceable
from crier.inspect.cluster import ClusterState
from crier.kube.model.annotations import LOAD_BALANCER_IPS, NODE_ANNOTATION
from crier.kube.model.service import Service
from crier.ops.remedies import Remedy, edit, edit_service, kubectl
from crier.ops.text import printable, some

TOLD: Final = frozenset({"services", "answers", DUPLICATES})
"""The checks whose findings the steps have already, in words about this Service alone."""
MAX_NAMES: Final = 10


@dataclass(frozen=True, slots=True)
class NodeRole:
    """The role of one node for the Service."""

    node: str
    rank: int
    """Place in the election, from 1; 0 if the node is not a candidate."""
    reachable: bool
    answers: bool
    objection: str
    """Why the node is not a candidate; "" if it is one."""
    obstacle: str
    """Why the node cannot answer at the moment, although it is a candidate; "" if it can."""
    bgp_peers: tuple[str, ...]
    """The BGP peers that have received the node's routes."""
    bgp_objection: str
    """Why the node announces the address to no BGP peer, or why a peer has not received the route; "" if all
    have, or if the reason is unknown."""
    share: float
    """The part of the connections that the node serves, between 0 and 1; 0 without layer 2 balancing."""
    agrees: bool
    """False if the speaker on the node has a different list of candidates."""


class Way:
    """The way from a client to a Service."""

    def __init__(self, cluster: ClusterState, service: Service) -> None:
        survey, election, key = Survey(cluster), elect(cluster), service.key
        findings, itself = diagnose(survey), Subject("Service", key)
        self._own = {each.check: each.narrow({itself}) for each in findings if itself in each.subjects}
        if "other-load-balancer" in self._own:  # its addresses say nothing about Crier's
            service = replace(service, ingress_ips=find_own_addresses(service, survey.index))
        self.cluster, self.service, self._election = cluster, service, election
        self._decision = election.plan.decisions.get(key) or ServiceDecision(key)
        self._peers = planned_peers(cluster.bgp_statuses).get(key, {})
        self.addresses = tuple(filter(None, service.ingress_ips))
        self.verdicts = [(vip, verdict) for vip, verdict in survey.verdicts if vip.address in self.addresses]
        self.vips = tuple(vip for vip, _ in self.verdicts)
        self.owner = next((vip.owner for vip in self.vips if vip.owner), "") or election.owner(self._decision)
        self.roles = tuple(self._find_roles()) if self.addresses else ()
        self.serving = {
            node for vip in self.vips for node in (vip.owner, *vip.answering, *vip.bgp_nodes, *vip.shares)
        }
        """The nodes that get the packets."""
        near = {itself, *named("Address", *self.addresses), *named("Node", *self.serving)}
        wide = {*near, *named("Node", *self._decision.candidates, *self._peers)}
        self._found = [
            each.narrow(wide).narrow(near)
            for each in findings
            if not each.is_effect and each.check not in TOLD and not wide.isdisjoint(each.subjects)
        ]
        self.faults = [each for each in self._found if each.is_problem and not near.isdisjoint(each.subjects)]
        """The problems of the Service, its addresses and the nodes that get its packets."""
        self.silences = [each for each in self._found if each.explains & Symptom.SILENCE]
        """The faults because of which a node can miss the answers to its tests."""

    def steps(self) -> Iterator[Finding]:
        """Yield the steps.  Only one at which clients fail is an error."""
        yield (first := self._explain_service())
        if first.severity == "ok":
            yield self._explain_allocation()
        still = "(Crier uses the last valid version of the object, if it has one)"
        yield from (step("configuration", "warning", f"{fault} {still}") for fault in self._election.faults)
        if self.addresses:
            yield from self._explain_announcement()
            yield from self._explain_owner()
            yield from self._explain_candidates()
            yield from self._explain_answers()
            yield from self._explain_ports()
        if ranges := some(self.service.source_ranges, MAX_NAMES):
            yield step(
                "source-ranges", "ok", f"only clients in {ranges} may connect (loadBalancerSourceRanges)"
            )
        yield from (replace(each, severity="warning") if each.is_problem else each for each in self._found)

    def _explain_service(self) -> Finding:
        service, served = self.service, self.cluster.speaker_flag("lb-class")
        if not service.is_load_balancer:
            remedy = Remedy("set its spec.type to LoadBalancer", edit_service(service.key))
            return step("service", "error", f"its type is {service.type}, not LoadBalancer", remedy)
        if not self.cluster.serves(service):
            text = f"its loadBalancerClass is {service.load_balancer_class or 'not set'}"
            text += f"; Crier serves {served or 'Services without one'}"
            # Kubernetes lets the class change only with the type
            specs = (("ClusterIP", None), ("LoadBalancer", served or None))
            patches = (
                json.dumps({"spec": {"type": kind, "loadBalancerClass": name}}) for kind, name in specs
            )
            patch = "patch", "service", service.name, "--type=merge", "-p"
            command = " && ".join(kubectl(service.namespace, *patch, each) for each in patches)
            which = f"loadBalancerClass {served}" if served else "no loadBalancerClass"
            return step(
                "service", "error", text, Remedy(f"give it {which}, if Crier should serve it", command)
            )
        policy, ports = service.external_traffic_policy, listed(map(str, service.ports))
        return step("service", "ok", f"type LoadBalancer, externalTrafficPolicy {policy}, ports {ports}")

    def _explain_allocation(self) -> Finding:
        addresses, pools = ", ".join(self.addresses), some(vip.pool for vip in self.vips if vip.pool)
        if pools:
            return step("allocation", "ok", f"{addresses}, from pool {pools}")
        if addresses:
            remedy = Remedy("add the address to a pool", edit("ipaddresspools", self.cluster.namespace))
            return step("allocation", "error", f"{addresses}, in no pool", remedy)
        found = (
            self._own.get("other-load-balancer")
            or self._own.get("services")
            or Finding("error", "no address")
        )
        requested = self.service.annotation(LOAD_BALANCER_IPS) or self.service.load_balancer_ip
        return replace(
            found, check="allocation", about="", evidence=f"it requests {requested}" if requested else ""
        )

    def _explain_announcement(self) -> Iterator[Finding]:
        cluster, election, decision = self.cluster, self._election, self._decision
        slices = election.view.slices.get(self.service.key, ())
        ready = [each for part in slices for each in part.endpoints if each.ready or each.serving]
        if ready:
            nodes = some(sorted(each.node_name for each in ready if each.node_name), MAX_NAMES)
            yield step("endpoints", "ok", f"{len(ready)} ready or serving{nodes and f' on {nodes}'}")
        else:
            yield replace(explain_endpoints(self.service, slices, cluster.nodes), check="endpoints")
        if decision.candidates:
            yield step(
                "layer 2",
                "ok",
                f"{len(decision.candidates)} candidates: {some(decision.candidates, MAX_NAMES)}",
            )
            first = decision.candidates[0]
            if election.owner(decision) != first and not election.obstacle(decision, first):
                yield step("layer 2", "ok", f"{first} returned after a failure; VIPs do not move back")
        elif not self._peers and not self._can_have_another_version():
            # the speakers know more, if they answer
            cause = next((each.cause for _, each in self.verdicts if each.is_obstacle), None)
            if cause is None and (obstacle := find_obstacle(decision, has_bgp=bool(cluster.peers))):
                pool = next((vip.pool for vip in self.vips if vip.pool), "")
                cause = explain_obstacle(cluster, obstacle, self.service.key, pool, slices)
            yield replace(cause or Finding("error", "no node announces it"), check="layer 2")
        for vip, verdict in self.verdicts:
            if vip.bgp_nodes:
                yield step(
                    "bgp", "ok", f"{vip.address}: sent to BGP peers by {some(vip.bgp_nodes, MAX_NAMES)}"
                )
            elif vip.protocols == ("bgp",) and verdict.cause:
                yield replace(verdict.cause, check="bgp", about=vip.address)
        if cluster.bgp_advertisements and not self._peers:
            text = "there are BGPAdvertisements, but no node announces it to a BGP peer"
            yield step("bgp", "warning", text, Remedy("the table below has the reason for each node"))

    def _can_have_another_version(self) -> bool:
        """Return whether speakers can still use the previous version of an invalid object for the Service."""
        reasons = (NotAnnounceable.NOT_IN_POOL, L2Objection.NO_ADVERTISEMENT)
        return bool(self._election.faults) and self._decision.objection in reasons

    def _explain_owner(self) -> Iterator[Finding]:
        """Explain why the Service's VIPs are on this node and not on another candidate."""
        election, decision, owner = self._election, self._decision, self.owner
        if not decision.candidates or not owner:
            return
        placed = self.service.annotations.get(NODE_ANNOTATION, "")
        if placed and placed not in self.cluster.nodes:
            yield step(
                "node", "warning", f"annotation {NODE_ANNOTATION}: there is no node {printable(placed, 100)}"
            )
        history = [move for move in moves(self.cluster.events, {self.service.key: owner}) if not move.second]
        last = next(
            (move for move in history if (move.service, move.node) == (self.service.key, owner)), None
        )
        if not decision.tiers:
            reason = "a hash of its name and the address chose it"
            if election.view.metallb_election:
                reason += ", as in MetalLB (--metallb-election, or one of MetalLB's speakers)"
        elif owner == placed and last is not None and last.before:
            cause = f" ({last.why})" if last.why else ""
            reason = f"the addresses moved there from {last.before} at {last.at}{cause}, and stay"
        elif owner == placed:
            reason = "the controller placed the addresses there"
        elif placed in decision.excluded:
            reason = f"the controller placed the addresses on {placed}, but {decision.excluded[placed].text}"
        elif placed in decision.candidates and (obstacle := election.obstacle(decision, placed)):
            reason = f"the controller placed the addresses on {placed}, but {obstacle}"
        elif decision.candidates[0] != placed:
            reason = "preferredNodeSelectors prefers it"
        else:
            reason = f"the addresses stay there, although {placed} is available again"
        yield step("node", "ok", f"{owner}: {reason}")
        planned = election.plan.services.get(self.service.key)
        sole = (
            planned and planned.ips and election.plan.selections[planned.ads].subnets.find_sole(planned.ips)
        )
        if sole and sole[1] != owner:
            text = f"only {sole[1]} has an interface in {sole[0]}, but the addresses stay on {owner}"
            yield step("subnet", "warning", f"{text}; {NODE_ANNOTATION}={sole[1]} moves them")

    def _find_roles(self) -> Iterator[NodeRole]:
        cluster, election, decision = self.cluster, self._election, self._decision
        answering = {node for vip in self.vips for node in vip.answering}
        receivers, reports = RouteReceivers(cluster.speakers), cluster.placements(self.service.key)
        # Each speaker tests the others itself, so only the shares of the VIP's node count.
        shares = reports[self.owner].shares if self.owner in reports else {}
        names = [*decision.candidates, *sorted(decision.excluded)]
        ranks = {name: rank for rank, name in enumerate(decision.candidates, 1)}
        for name in (*names, *sorted({*cluster.nodes, *answering, *self._peers} - set(names))):
            report = reports.get(name)
            objection = report.bgp.objection if report and cluster.peers else None
            problems = {
                peer: next(filter(None, (receivers.problem(name, peer, each) for each in self.addresses)), "")
                for peer in self._peers.get(name, ()) or (report.bgp.peers if report else ())
            }
            yield NodeRole(
                node=name,
                rank=ranks.get(name, 0),
                reachable=election.speakers.is_reachable(name),
                answers=name in answering,
                objection=decision.excluded[name].text if name in decision.excluded else "",
                obstacle=election.obstacle(decision, name) if name in ranks else "",
                bgp_peers=tuple(peer for peer, problem in problems.items() if not problem),
                bgp_objection=objection or next(filter(None, problems.values()), ""),
                share=shares.get(name, 0.0),
                agrees=report is None
                or report.candidates == decision.candidates
                or self._can_have_another_version(),
            )

    def _explain_candidates(self) -> Iterator[Finding]:
        if not self.cluster.speakers:
            yield step("speakers", "error", "there is no speaker pod")
            return
        if unable := [f"{role.node}: {role.obstacle}" for role in self.roles if role.obstacle]:
            yield step("gossip", "warning", some(unable))
        elif self._decision.candidates:
            yield step("gossip", "ok", "every candidate can take over")
        if others := some(role.node for role in self.roles if not role.agrees):
            yield step(
                "election",
                "warning",
                f"{others}: the speaker is behind the API server",
            )
        if shares := some((f"{role.node} {role.share:.0%}" for role in self.roles if role.share), MAX_NAMES):
            yield step("balancing", "ok", f"connections go to {shares}")

    def _explain_answers(self) -> Iterator[Finding]:
        """Say who answers for the addresses on the LAN."""
        for vip, verdict in self.verdicts:
            if "layer2" not in vip.protocols:
                continue
            where = f" on {', '.join(vip.interfaces)}" if vip.interfaces else ""
            text = f"{vip.address}: {listed(vip.answering, 'no node')} answers{where}"
            if (cause := verdict.cause) and vip.health != "unserved":
                severity: Severity = "error" if cause.severity == "error" else "warning"
                yield replace(
                    step("answer", severity, f"{text}: {vip.note}", cause.remedy), symptom=cause.symptom
                )
                continue
            yield step("answer", "ok", text + (f" ({vip.note})" if vip.note and not cause else ""))
            if vip.seen:
                yield step("lan", "ok", f"{vip.address}: {vip.seen}")

    def _explain_ports(self) -> Iterator[Finding]:
        """Say whether the nodes that get the packets serve them."""
        for vip, verdict in self.verdicts:
            if vip.health == "unserved" and verdict.cause:
                yield replace(verdict.cause, check="port", about=vip.address)
                continue
            for speaker in self.cluster.speakers:
                tried = speaker.why.connections if speaker.why else ()
                for protocol, text in (("TCP", "serves port"), ("UDP", "forwards UDP port")):
                    if ports := [
                        str(e.port) for e in tried if (e.address, e.protocol) == (vip.address, protocol)
                    ]:
                        yield step("port", "ok", f"{vip.address}: {speaker.node} {text} {', '.join(ports)}")
