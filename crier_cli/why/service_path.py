"""Derives the steps of `crier why` from the state of the cluster.  Does no I/O.

A step is one stage on the path from a client to a Service, with its result: the Service's type, its address
(VIP), its endpoints, the announcement in layer 2 or by BGP, and the ports on the serving nodes.  The results
of the cluster-wide checks (findings) follow, as far as they concern this path.

The speakers, Crier's pods on the nodes, elect one of the Service's candidate nodes as the VIP's owner.  This
module repeats that election to explain it.  Normally Crier's controller suggests the owner, in the Service's
annotation `crier.dev/node`.  Alternatively a hash chooses it, as in MetalLB.

A finding's `grade` says how sure its cause is: `seen` (it was observed), `follows` (the configuration proves
it) or `possible` (only a symptom was observed).
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import product
from typing import Final

from crier.diagnosis.admission import Admissions
from crier.diagnosis.bgp_routes import RouteReceivers, planned_peers
from crier.diagnosis.checks.bgp_failover import describe_bgp_failover
from crier.diagnosis.checks.egress import describe_idle_sender, is_idle_sender
from crier.diagnosis.checks.return_path import Asymmetry, find_asymmetry, find_interfaces
from crier.diagnosis.checks.vip.conflicts import DUPLICATES_CHECK
from crier.diagnosis.checks.vip.endpoints import count_pods, explain_endpoints
from crier.diagnosis.checks.vip.node_entries import describe_entry
from crier.diagnosis.checks.vip.refused import explain_refused, find_refused, may_concern
from crier.diagnosis.checks.vip.unannounced import explain_obstacle
from crier.diagnosis.diagnose import diagnose
from crier.diagnosis.finding import Finding, Subject, Symptom, named, step
from crier.diagnosis.history import moves
from crier.diagnosis.observer import find_skip_reason
from crier.diagnosis.obstacles import find_obstacle
from crier.diagnosis.scales import Severity
from crier.diagnosis.step_names import StepName
from crier.diagnosis.survey import Survey
from crier.diagnosis.vips import NODE_PROTOCOL, VipLine
from crier.election.candidates import L2Objection, ServiceDecision
from crier.election.moves import MoveReason
from crier.election.own_addresses import find_own_addresses
from crier.election.reasons import NotAnnounceable, ServedByNode
from crier.inspect.cluster import ClusterState, Speaker
from crier.inspect.lan_document import select_ports
from crier.inspect.speaker_documents import Connection, ServicePlacement
from crier.kube.model.annotations import LOAD_BALANCER_IPS, NODE_ANNOTATION
from crier.kube.model.service import Service
from crier.ops.remedies import Remedy, edit, edit_service, kubectl, shell
from crier.ops.text import format_ranges, printable, some
from crier_cli.common.election import elect
from crier_cli.common.tables import listed
from crier_cli.why.dynamic_pools import explain_dynamic_addresses

CHECKS_WITH_OWN_STEP: Final = frozenset({"services", "answers", "endpoints", DUPLICATES_CHECK})
"""The checks whose findings are left out, because a step says the same about this Service alone."""
MAX_NAMES: Final = 10
"""Number of nodes or networks that one step names."""


@dataclass(frozen=True, slots=True)
class NodeRole:
    """The role of one node for the Service."""

    node: str
    rank: int
    """Place in the election, from 1; 0 if the node is not a candidate."""
    reachable: bool
    answers: bool
    """True if the node's speaker responds to ARP or NDP for the address."""
    objection: str
    """Why the node is not a candidate; "" if it is one."""
    obstacle: str
    """Why the node cannot serve the address at the moment, although it is a candidate; "" if it can."""
    bgp_peers: tuple[str, ...]
    """The BGP peers that have received the node's routes."""
    bgp_objection: str
    """Why the node announces the address to no BGP peer, or why a peer has not received the route; "" if all
    have, or if the reason is unknown."""
    share: float
    """The part of the connections that the node serves, between 0 and 1; 0 without layer 2 balancing."""
    agrees: bool
    """False if the speaker on the node has a different list of candidates."""


class ServicePath:
    """The path from a client to one Service.  `steps` yields the result of each stage."""

    def __init__(self, cluster: ClusterState, service: Service) -> None:
        survey, election, key = Survey(cluster), elect(cluster), service.key
        findings, subject = diagnose(survey), Subject("Service", key)
        self._own_findings = {
            each.check: each.with_remedy_for({subject}) for each in findings if subject in each.subjects
        }
        """The findings that name this Service, by the name of their check."""
        if (
            "other-load-balancer" in self._own_findings
        ):  # ignore the addresses that the other load balancer wrote
            service = replace(service, ingress_ips=find_own_addresses(service, survey.pool_index))
        self.cluster, self.service, self._election = cluster, service, election
        self._refused = find_refused(cluster)
        """The configuration objects that Crier refuses as invalid."""
        self._decision = election.plan.decisions.get(key) or ServiceDecision(key)
        """The election's result for the Service: its `candidates`, best first, and why each other node is
        `excluded`.

        Without a candidate, `objection` is the reason.
        """
        self._planned_peers = planned_peers(cluster.bgp_statuses).get(key, {})
        """For each node, the BGP peers to which it should announce the Service."""
        self.addresses = tuple(filter(None, service.ingress_ips))
        self.vips_with_health = [
            (vip, vip_health) for vip, vip_health in survey.vips_with_health if vip.address in self.addresses
        ]
        """Each VIP with its health as the speakers observe it, and with the `cause` of a fault.

        The health `unserved` means that packets reach a node which does not forward them.
        """
        self.vips = tuple(vip for vip, _ in self.vips_with_health)
        self._slices = election.view.slices.get(key, ())
        self.is_idle = is_idle_sender(cluster, service, self._slices)
        """True if the Service has egress and no pod, as between two Jobs.  Then no port has to be open."""
        self.owner = next((vip.owner for vip in self.vips if vip.owner), "") or election.owner(self._decision)
        self.roles = tuple(self._find_roles()) if self.addresses else ()
        self.serving = {node for vip in self.vips for node in (*vip.answering, *vip.serving)}
        """The nodes that get the packets."""
        self._subjects = {subject, *named("Address", *self.addresses)}
        self.findings = self._select_findings_on_path(findings)
        """The results of checks about the Service, its addresses and the nodes on its path."""

    @property
    def reaches_some_pods(self) -> bool:
        """True if the nodes that get the packets connect to some of the pods, but not to all."""
        speakers = (each for each in self.cluster.speakers if each.node in self.serving)
        tests = (each for speaker in speakers if speaker.why for each in speaker.why.connections)
        return {bool(each.error) for each in tests if each.node} == {False, True}

    def find_asymmetry(self, tested_from: Collection[str]) -> Asymmetry | None:
        """Return an asymmetric return path of a serving node that no test has covered; else None.

        `tested_from` are the clients that have connected.  A client behind a router has tested the return
        path.
        """
        hosts = self.cluster.hosts
        for node, vip in product(sorted(self.serving & hosts.keys()), self.vips):
            found = find_asymmetry(self.cluster, node, vip)
            if found and all(find_interfaces(hosts[node].routes, [client]) for client in tested_from):
                return found
        return None

    def _select_findings_on_path(self, findings: Sequence[Finding]) -> list[Finding]:
        """Return the findings about the Service, its VIPs and the nodes on its path.

        For a node that only runs its pods, only the faults that make pods unreachable count.
        """
        # With `--balance`, every candidate may serve connections.  And if no node serves, each candidate's
        # fault may be the reason.
        is_balanced = any(each.balancing.enabled for each in self.cluster.documents.values())
        candidates = self._decision.candidates if is_balanced or not self.serving else ()
        on_path = {*self._subjects, *named("Node", *self.serving, *self._planned_peers, *candidates)}
        # With the policy Local, pods on other nodes get no traffic.
        pods = [pod for each in self._slices for pod in each.endpoints if not self.service.is_local]
        on_path_with_pods = {
            *on_path,
            *named("Node", *(pod.node_name for pod in pods if pod.ready and pod.node_name)),
        }
        found = []
        for each in findings:
            path = on_path_with_pods if each.explains & Symptom.PODS_FAIL else on_path
            is_in_scope = each.scope is None or not each.scope.isdisjoint(self.addresses)
            if is_in_scope and not each.is_effect and not path.isdisjoint(each.subjects):
                found.append(each.restricted_to(path))
        return found

    def steps(self) -> Iterator[Finding]:
        """Yield the steps, and then the findings on the path.  An error of a node alone becomes a warning."""
        steps = list(self._list_path_steps())
        yield from steps
        has_failed = any(each.severity == "error" for each in steps)
        for each in self.findings:
            # A step normally repeats what a check in `CHECKS_WITH_OWN_STEP` has found.  But if no step has
            # failed, show the check's error, so that it is never lost.
            if each.check not in CHECKS_WITH_OWN_STEP or (each.severity == "error" and not has_failed):
                is_only_about_node = each.severity == "error" and self._subjects.isdisjoint(each.subjects)
                yield replace(each, severity="warning") if is_only_about_node else each

    def _list_path_steps(self) -> Iterator[Finding]:
        """Yield the steps in the order of the path."""
        yield (first := self._explain_service())
        if first.severity == "ok":
            yield self._explain_allocation()
            yield from explain_dynamic_addresses(self.cluster, self.service)
        pools = {vip.pool for vip in self.vips}
        for mistake in self._refused:
            if may_concern(self.cluster, mistake, pools):
                fault = explain_refused(mistake, self.cluster.namespace)
                yield replace(fault, severity="warning", check=StepName.CONFIGURATION)
        if self.addresses:
            yield self._explain_endpoints()
            yield from self._explain_node_addresses()
            yield from self._explain_layer2()
            yield from self._explain_bgp()
            yield from self._explain_owner()
            yield from self._explain_candidates()
            yield from self._explain_responders()
            if not self.is_idle:
                yield from self._explain_ports()
        if ranges := some(self.service.source_ranges, MAX_NAMES):
            text = f"only clients in {ranges} may connect (loadBalancerSourceRanges)"
            yield step(StepName.SOURCE_RANGES, "ok", text)

    def _explain_service(self) -> Finding:
        service, served = self.service, self.cluster.speaker_flag("lb-class")
        if not service.is_load_balancer:
            remedy = Remedy("set its spec.type to LoadBalancer", edit_service(service.key))
            text = f"its type is {service.type}, not LoadBalancer"
            return step(StepName.SERVICE, "error", text, remedy, grade="follows")
        if not self.cluster.serves(service):
            text = f"its loadBalancerClass is {service.load_balancer_class or 'not set'}"
            text += f"; Crier serves {served or 'Services without one'}"
            # Kubernetes refuses a change of loadBalancerClass unless the type changes, too.  So the remedy
            # makes the Service a ClusterIP, and then a LoadBalancer again.
            specs = (("ClusterIP", None), ("LoadBalancer", served or None))
            patches = (
                json.dumps({"spec": {"type": kind, "loadBalancerClass": name}}) for kind, name in specs
            )
            patch = "patch", "service", service.name, "--type=merge", "-p"
            command = " && ".join(kubectl(service.namespace, *patch, each) for each in patches)
            which = f"loadBalancerClass {served}" if served else "no loadBalancerClass"
            remedy = Remedy(f"give it {which}, if Crier should serve it", command)
            return step(StepName.SERVICE, "error", text, remedy, grade="follows")
        policy, ports = service.external_traffic_policy, listed(map(str, service.ports))
        return step(
            StepName.SERVICE, "ok", f"type LoadBalancer, externalTrafficPolicy {policy}, ports {ports}"
        )

    def _explain_allocation(self) -> Finding:
        addresses, pools = ", ".join(self.addresses), some(vip.pool for vip in self.vips if vip.pool)
        if pools:
            return step(StepName.ALLOCATION, "ok", f"{addresses}, from pool {pools}")
        if addresses:
            remedy = Remedy("add the address to a pool", edit("ipaddresspools", self.cluster.namespace))
            return step(StepName.ALLOCATION, "error", f"{addresses}, in no pool", remedy, grade="follows")
        found = (
            self._own_findings.get("other-load-balancer")
            or self._own_findings.get("services")
            or Finding("error", "no address", self._read_events(), grade="possible")
        )
        requested = self.service.annotation(LOAD_BALANCER_IPS) or self.service.load_balancer_ip
        evidence = f"it requests {requested}" if requested else ""
        return replace(found, check=StepName.ALLOCATION, about="", evidence=evidence)

    def _read_events(self) -> Remedy:
        return Remedy("read its Events", shell("crier", "events", self.service.key))

    def _explain_endpoints(self) -> Finding:
        if self.is_idle:
            return describe_idle_sender(self.service)
        ready = [each for part in self._slices for each in part.endpoints if each.ready or each.serving]
        if not ready:
            fault = explain_endpoints(self.service, self._slices, self.cluster.nodes)
            return replace(fault, check=StepName.ENDPOINTS)
        nodes = some(sorted(each.node_name for each in ready if each.node_name), MAX_NAMES)
        where = f" on {nodes}" if nodes else ""
        return step(StepName.ENDPOINTS, "ok", f"{count_pods(ready)} ready or serving{where}")

    def _explain_node_addresses(self) -> Iterator[Finding]:
        """Yield a step for each address that is a node's own, which no speaker announces."""
        for vip, vip_health in self.vips_with_health:
            if NODE_PROTOCOL not in vip.protocols:
                continue
            text = f"{vip.address}: {describe_entry(vip.owner)}; the node's kernel replies to ARP and NDP"
            yield step(StepName.ANSWER, "ok", text)
            if vip_health.cause and vip.health != "unserved":
                severity: Severity = "error" if vip_health.cause.severity == "error" else "warning"
                yield replace(vip_health.cause, check=StepName.ANSWER, severity=severity)

    def _explain_layer2(self) -> Iterator[Finding]:
        """Yield the candidates.  If no node announces the Service at all, yield the reason instead."""
        election, decision = self._election, self._decision
        # The address is a node's own, which `_explain_node_addresses` describes.
        if isinstance(decision.objection, ServedByNode):
            return
        has_obstacle = any(
            vip_health.is_obstacle for _, vip_health in self.vips_with_health
        )  # as the speakers say
        if (candidates := decision.candidates) and not has_obstacle:
            yield step(StepName.LAYER2, "ok", f"{len(candidates)} candidates: {some(candidates, MAX_NAMES)}")
            first = candidates[0]
            if election.owner(decision) != first and not election.obstacle(decision, first):
                yield step(StepName.LAYER2, "ok", f"{first} returned after a failure; VIPs do not move back")
        elif not self._planned_peers and not self._may_use_last_valid_config():
            cause = self._find_obstacle()
            yield replace(cause, check=StepName.BGP if cause.symptom & Symptom.NO_ROUTE else StepName.LAYER2)

    def _find_obstacle(self) -> Finding:
        """Return why no node may announce the Service."""
        for _, vip_health in self.vips_with_health:
            if vip_health.is_obstacle and vip_health.cause:  # the speakers' reason is more exact
                return vip_health.cause
        if obstacle := find_obstacle(self._decision, has_bgp=bool(self.cluster.peers)):
            pool = next((vip.pool for vip in self.vips if vip.pool), "")
            return explain_obstacle(
                self.cluster, obstacle, self.service.key, pool, self._slices, self._refused
            )
        return Finding("error", "no node announces it", self._read_events(), grade="possible")

    def _explain_bgp(self) -> Iterator[Finding]:
        for vip, vip_health in self.vips_with_health:
            if vip.bgp_nodes:
                text = f"{vip.address}: sent to BGP peers by {some(vip.bgp_nodes, MAX_NAMES)}"
                yield step(StepName.BGP, "ok", text)
            elif vip.protocols == ("bgp",) and vip_health.cause:
                yield replace(vip_health.cause, check=StepName.BGP, about=vip.address)
        if any(vip.bgp_nodes for vip in self.vips):
            yield from describe_bgp_failover(self.cluster, self._planned_peers)
        # The Service works in layer 2, and the BGPAdvertisements may be meant only for other Services.  So
        # the lack of a route is no fault.
        if self.cluster.bgp_advertisements and self._decision.candidates and not self._planned_peers:
            yield step(StepName.BGP, "skipped", "no node announces it to a BGP peer")

    def _may_use_last_valid_config(self) -> bool:
        """Return whether the speakers may announce the Service although the election here finds no pool or
        L2Advertisement for it.

        If a user makes such an object invalid, running speakers keep its last valid version.  `crier` sees
        only the invalid one.
        """
        reasons = (NotAnnounceable.NOT_IN_POOL, L2Objection.NO_ADVERTISEMENT)
        return bool(self._election.faults) and self._decision.objection in reasons

    def _explain_owner(self) -> Iterator[Finding]:
        """Explain why the Service's VIPs are on this node and not on another candidate."""
        plan, owner = self._election.plan, self.owner
        if not self._decision.candidates or not owner:
            return
        annotated_node = self.service.annotations.get(NODE_ANNOTATION, "")
        if annotated_node and annotated_node not in self.cluster.nodes:
            text = f"annotation {NODE_ANNOTATION}: there is no node {printable(annotated_node, 100)}"
            yield step(StepName.NODE, "warning", text, grade="follows")
        yield step(
            StepName.NODE,
            "ok",
            f"{owner}: {self._explain_choice_of_owner(annotated_node)}{self._describe_due_move()}",
        )
        # Look for a subnet of the VIPs in which only one node has an interface.  The result is that subnet
        # and that node.
        planned = plan.services.get(self.service.key)
        single_node_subnet = (
            planned and planned.ips and plan.selections[planned.ads].subnets.find_sole(planned.ips)
        )
        if not single_node_subnet:
            return
        subnet, only_node = single_node_subnet
        if only_node != owner:
            text = f"only {only_node} has an interface in {subnet}, but the addresses stay on {owner}"
            text += f"; {NODE_ANNOTATION}={only_node} moves them"
            yield step(StepName.SUBNET, "warning", text, grade="seen")

    def _explain_choice_of_owner(self, annotated_node: str) -> str:
        """Return why the VIPs are on their owner.  `annotated_node` is the value of `crier.dev/node`."""
        election, decision = self._election, self._decision
        # `tiers`, the groups of equally preferred candidates, is empty if a hash elects the owner.
        if not decision.tiers:
            reason = "a hash of its name and the address chose it"
            if election.view.metallb_election:
                reason += ", as in MetalLB (--metallb-election, or one of MetalLB's speakers)"
            return reason
        if self.owner == annotated_node and self.service.is_pinned:
            return f"a user has chosen it in the annotation {NODE_ANNOTATION}"
        if self.owner == annotated_node and election.find_ready_nodes(decision) == {self.owner}:
            return "all ready pods are there"
        if self.owner == annotated_node:
            return self._describe_last_move() or "the controller placed the addresses there"
        if annotated_node in decision.excluded:
            exclusion = decision.excluded[annotated_node].text
            return f"the controller placed the addresses on {annotated_node}, but {exclusion}"
        if annotated_node in decision.candidates and (
            obstacle := election.obstacle(decision, annotated_node)
        ):
            return f"the controller placed the addresses on {annotated_node}, but {obstacle}"
        if decision.candidates[0] != annotated_node:
            return "preferredNodeSelectors prefers it"
        return f"the addresses stay there, although {annotated_node} is available again"

    def _describe_due_move(self) -> str:
        """Return why the VIPs should leave their owner, and what they wait for, as a clause; or ""."""
        election = self._election
        if (due := election.find_due_move(self._decision, self.owner)) is None:
            owner = self.cluster.nodes.get(self.owner)
            if owner is None or not owner.cordoned or not self._decision.tiers:
                return ""
            has_ready_pod = self.owner in election.find_ready_nodes(self._decision)
            until = (
                "its pods terminate, or one is ready elsewhere"
                if has_ready_pod
                else "a pod is ready elsewhere"
            )
            return f"; the node is cordoned, but the addresses stay until {until}"
        move = due.move
        if move.reason is MoveReason.PODS:
            reason = f"all ready pods are on {some(move.ready_nodes)}"
        elif move.reason is MoveReason.CORDON:
            reason = "the node is cordoned"
        else:
            reason = f"its pods are terminating, and a ready one runs on {some(sorted(move.ready_nodes))}"
        if due.why_not:
            return f"; {reason}, but {due.why_not}"
        target = move.rank_targets(Counter(election.owners.values()))[0]
        verb = "follow" if move.reason is MoveReason.PODS else f"move to {target}"
        text = f"; {reason}, and the addresses {verb} as soon as that resets nothing"
        documents = self.cluster.documents
        states = {node: documents[node].keeping for node in (self.owner, target) if node in documents}
        if lacking := some(node for node, state in states.items() if not state.enabled or state.problem):
            text += f": without connection persistence on {lacking}, that is when no connection is open"
            text += " (`crier rebalance` does not wait)"
        return text

    def _describe_last_move(self) -> str:
        for move in moves(self.cluster.events, {self.service.key: self.owner}):
            # An entry with `second` records a split brain, not a move.
            if not move.second and (move.service, move.node) == (self.service.key, self.owner):
                if not move.before:
                    return ""
                cause = f" ({move.why})" if move.why else ""
                return f"the addresses moved there from {move.before} at {move.at}{cause}, and stay"
        return ""

    def _find_roles(self) -> Iterator[NodeRole]:
        """Yield the role of every node: first the candidates, in the order of the election."""
        cluster, election, decision = self.cluster, self._election, self._decision
        answering = {node for vip in self.vips for node in vip.answering}
        receivers, reports = RouteReceivers(cluster.speakers), cluster.placements(self.service.key)
        # With balancing, each speaker has its own shares.  Those of the owner count, because it spreads the
        # traffic.
        shares = reports[self.owner].shares if self.owner in reports else {}
        names = [*decision.candidates, *sorted(decision.excluded)]
        ranks = {name: rank for rank, name in enumerate(decision.candidates, 1)}
        for name in (*names, *sorted({*cluster.nodes, *answering, *self._planned_peers} - set(names))):
            report = reports.get(name)
            bgp_peers, bgp_objection = self._find_receivers(receivers, name, report)
            yield NodeRole(
                node=name,
                rank=ranks.get(name, 0),
                reachable=election.speakers.is_reachable(name),
                answers=name in answering,
                objection=decision.excluded[name].text if name in decision.excluded else "",
                obstacle=election.obstacle(decision, name) if name in ranks else "",
                bgp_peers=bgp_peers,
                bgp_objection=bgp_objection,
                share=shares.get(name, 0.0),
                agrees=report is None or self._has_same_candidates(report),
            )

    def _has_same_candidates(self, report: ServicePlacement) -> bool:
        """Return whether a speaker reports the same candidates as the election here.

        Nodes without a speaker are ignored, because speakers exclude them only if they know why the pod is
        missing.
        """
        without_speaker = self.cluster.nodes.keys() - {speaker.node for speaker in self.cluster.speakers}
        reported = [name for name in report.candidates if name not in without_speaker]
        computed = [name for name in self._decision.candidates if name not in without_speaker]
        return reported == computed or self._may_use_last_valid_config()

    def _find_receivers(
        self, receivers: RouteReceivers, node: str, report: ServicePlacement | None
    ) -> tuple[tuple[str, ...], str]:
        """Return the BGP peers to which a node has sent the routes, and why it has not sent them to
        the rest.
        """
        objection = report.bgp.objection if report and self.cluster.peers else None
        problems = {
            peer: next(filter(None, (receivers.problem(node, peer, each) for each in self.addresses)), "")
            for peer in self._planned_peers.get(node, ()) or (report.bgp.peers if report else ())
        }
        peers = tuple(peer for peer, problem in problems.items() if not problem)
        return peers, objection or next(filter(None, problems.values()), "")

    def _explain_candidates(self) -> Iterator[Finding]:
        """Yield how many candidates work, whether the speakers agree on them, and how connections are
        balanced.
        """
        if not self.cluster.speakers:
            yield step(StepName.SPEAKERS, "error", "there is no speaker pod", grade="seen")
            return
        if count := len(self._decision.candidates):
            unable = sum(bool(role.obstacle) for role in self.roles)
            text = f"{count - unable} of {count} candidates can serve it"
            # Warn if faults have left no second node for a failover.
            has_no_spare = unable and count - unable < 2
            yield step(StepName.GOSSIP, "warning" if has_no_spare else "ok", text, grade="seen")
        if disagreeing := some(role.node for role in self.roles if not role.agrees):
            text = f"{disagreeing}: the speaker has other candidates than the API shows"
            next_step = Remedy(
                "ask again, because it may only be lagging", shell("crier", "why", self.service.key)
            )
            yield step(StepName.ELECTION, "warning", text, next_step, grade="possible")
        if shares := some((f"{role.node} {role.share:.0%}" for role in self.roles if role.share), MAX_NAMES):
            yield step(StepName.BALANCING, "ok", f"connections go to {shares}")

    def _explain_responders(self) -> Iterator[Finding]:
        """Yield which node responds to ARP or NDP for each VIP, and whether other nodes get its replies."""
        for vip, vip_health in self.vips_with_health:
            if "layer2" not in vip.protocols:
                continue
            where = f" on {', '.join(vip.interfaces)}" if vip.interfaces else ""
            text = f"{vip.address}: {listed(vip.answering, 'no node')} answers{where}"
            if (cause := vip_health.cause) and vip.health != "unserved":
                severity: Severity = "error" if cause.severity == "error" else "warning"
                yield replace(
                    cause, check=StepName.ANSWER, severity=severity, about="", text=f"{text}: {vip.note}"
                )
                continue
            yield step(StepName.ANSWER, "ok", text + (f" ({vip.note})" if vip.note and not cause else ""))
            if vip.seen:
                yield step(StepName.LAN, "ok", f"{vip.address}: {vip.seen}")

    def _explain_ports(self) -> Iterator[Finding]:
        """Say whether the nodes that get the packets serve them."""
        for vip, vip_health in self.vips_with_health:
            if vip.health == "unserved" and vip_health.cause:
                about, ports = vip.address, select_ports(self.service.ports)
                if vip_health.cause.symptom & Symptom.PODS_FAIL and len(ports) > 1:
                    about += f" port {ports[0].port}"
                yield replace(vip_health.cause, check=StepName.PORT, about=about)
                continue
            for speaker in self.cluster.speakers:
                yield from self._describe_connections(vip, speaker)

    def _describe_connections(self, vip: VipLine, speaker: Speaker) -> Iterator[Finding]:
        """Yield the results of one node's own test connections to a VIP."""
        node = speaker.node
        if speaker.test_error and node in (vip.owner, *vip.bgp_nodes):
            text = f"{vip.address}: {node} has not tested its ports: {speaker.test_error}"
            next_step = Remedy("ask again", shell("crier", "why", self.service.key, "--timeout", "30"))
            yield step(StepName.PORT, "hint", text, next_step, grade="possible")
        connections = speaker.why.connections if speaker.why else ()
        tests = [each for each in connections if each.address == vip.address and not each.node]
        if served := _describe_served(tests):
            yield step(StepName.PORT, "ok", f"{vip.address}: {node} {served}")
        yield from self._describe_skipped(node, tests)

    def _describe_skipped(self, node: str, tests: Sequence[Connection]) -> Iterator[Finding]:
        if failed := [each for each in tests if each.error]:
            limits = [Admissions(self.cluster).of(self.service)]
            if reason := find_skip_reason(self.cluster, limits, node, failed[0]):
                text = f"port {_list_ports(failed)} was not tested on {node}: {reason}"
                yield step(StepName.PORT, "skipped", f"{failed[0].address}: {text}")


def _describe_served(tests: Sequence[Connection]) -> str:
    return ", and ".join(
        f"{text} {ports}"
        for protocol, text in (("TCP", "serves port"), ("UDP", "forwards UDP port"))
        if (ports := _list_ports(each for each in tests if each.protocol == protocol and not each.error))
    )


def _list_ports(connections: Iterable[Connection]) -> str:
    return format_ranges(each.port for each in connections)
