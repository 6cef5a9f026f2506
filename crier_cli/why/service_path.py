"""Lists the steps of `crier why` that the cluster's state shows, from the Service to its ports.  No I/O.

A step is one line of the output.  For a healthy Service, they read: it is a LoadBalancer; it has the VIP
192.0.2.10 from pool lan; two pods are ready; three nodes are candidates to announce it; node-1 is the owner,
which gets the packets; node-1 replies to ARP; node-1 serves port 80.  This module words only what is no
fault.  A failed step is a finding from `crier/diagnosis/checks/`, printed under the step's name.  The
findings of the cluster-wide checks follow, as far as they concern this Service or its nodes.

The speakers elect the owner.  `elect` repeats that election, to show why a node is no candidate.  The
speakers have also tried the Service's ports, and `speaker.why` has the results.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import product
from typing import Final

from crier.diagnosis.admission import Admissions
from crier.diagnosis.bgp_routes import planned_peers
from crier.diagnosis.causes import Causes
from crier.diagnosis.checks.bgp_failover import describe_bgp_failover, explain_missing_speakers
from crier.diagnosis.checks.client.bridges import suspect_bridge
from crier.diagnosis.checks.egress import describe_egress_without_pod, has_egress_but_no_pod
from crier.diagnosis.checks.return_path import (
    Asymmetry,
    find_asymmetry,
    find_attached_interfaces,
)
from crier.diagnosis.checks.service import (
    check_spare_candidate,
    check_type,
    explain_no_pool,
    explain_other_candidates,
    explain_unknown_cause,
    explain_untested_ports,
)
from crier.diagnosis.checks.survey import Survey
from crier.diagnosis.checks.vip.conflicts import DUPLICATES_CHECK
from crier.diagnosis.checks.vip.endpoints import count_pods, explain_no_ready_pod
from crier.diagnosis.checks.vip.node_entries import describe_node_entry
from crier.diagnosis.checks.vip.refused import explain_refused, find_refused_objects, may_concern
from crier.diagnosis.checks.vip.unannounced import explain_obstacle
from crier.diagnosis.diagnose import diagnose
from crier.diagnosis.finding import Finding, Subject, Symptom, make_subjects, step_finding
from crier.diagnosis.observer import find_skip_reason
from crier.diagnosis.scales import Severity
from crier.diagnosis.step_names import StepName
from crier.diagnosis.vips import VipLine
from crier.documents.obstacles import explain_no_candidate
from crier.documents.speaker_documents import Connection
from crier.election.own_addresses import find_status_addresses_in_pools
from crier.inspect.cluster import ClusterState, Speaker
from crier.kube.model.annotations import LOAD_BALANCER_IPS, PROXY_ANNOTATION
from crier.kube.model.endpoints import find_usable_endpoints, has_usable_endpoint
from crier.kube.model.proxies import counts_as_proxy, find_product
from crier.kube.model.service import Service
from crier.ops.text import format_ranges, short_list
from crier_cli.common.election import elect
from crier_cli.common.tables import comma_list
from crier_cli.why.dynamic_pools import explain_dynamic_addresses
from crier_cli.why.node_roles import find_roles
from crier_cli.why.owner import OwnerExplainer

CHECKS_WITH_OWN_STEP: Final = frozenset(
    {"services", "configuration", "answers", "endpoints", DUPLICATES_CHECK}
)
"""The checks whose findings are left out, because a step says the same about this Service alone."""
FEATURE_CHECKS: Final = frozenset({"keeping", "balancing"})
"""The checks of features whose fault on a node concerns all its VIPs, but causes no symptom."""
MAX_NAMES: Final = 10
"""Number of nodes or networks that one step names."""


class ServicePath:
    """The path from a client to one Service.  `steps` yields the result of each stage."""

    def __init__(self, cluster: ClusterState, service: Service) -> None:
        survey, election, key = Survey(cluster), elect(cluster), service.key
        findings, subject = diagnose(survey), Subject("Service", key)
        self._own_findings = {
            finding.check: finding.with_remedy_for({subject})
            for finding in findings
            if subject in finding.subjects
        }
        """The findings that name this Service, by the name of their check."""
        if "other-load-balancer" in self._own_findings:
            # Ignore the addresses that the other load balancer has written into the status.
            service = replace(service, ingress_ips=find_status_addresses_in_pools(service, survey.pool_index))
        self.cluster, self.service, self._election = cluster, service, election
        self._refused = find_refused_objects(cluster)
        """The configuration objects that Crier refuses as invalid."""
        self._decision = election.find_decision(key)
        """The election's result: the `candidates`, best first, or why there is none (`objection`)."""
        self._planned_peers = planned_peers(cluster.bgp_statuses).get(key, {})
        """For each node, the BGP peers to which it should announce the Service."""
        self.addresses = tuple(filter(None, service.ingress_ips))
        self.vips_with_health = [
            (vip, vip_health) for vip, vip_health in survey.vips_with_health if vip.address in self.addresses
        ]
        """Each VIP with its health.  `unserved`: packets reach a node that does not forward them."""
        self.vips = tuple(vip for vip, _ in self.vips_with_health)
        self._slices = election.view.slices.get(key, ())
        self.has_egress_but_no_pod = has_egress_but_no_pod(cluster, service, self._slices)
        """True if it only provides SNAT, as between two runs of a Job.  Then no port has to be open."""
        self.owner = next((vip.owner for vip in self.vips if vip.owner), "") or election.owner(self._decision)
        # One row for each node: its rank, why it cannot serve now (`obstacle`), its `share` of the
        # connections with `--balance`, and whether its speaker `agrees` with this election.
        self.roles = (
            tuple(find_roles(cluster, service, election, self.vips, self.owner)) if self.addresses else ()
        )
        self.serving = {node for vip in self.vips for node in (*vip.answering, *vip.serving_nodes)}
        """The nodes that get the packets."""
        self._subjects = {subject, *make_subjects("Address", *self.addresses)}
        missing_speakers = explain_missing_speakers(survey, self._planned_peers)
        self.findings = [*self._select_findings_on_path(findings), *missing_speakers]
        """The results of checks about the Service, its addresses and the nodes on its path."""

    @property
    def reaches_some_pods(self) -> bool:
        """True if the nodes that get the packets connect to some of the pods, but not to all."""
        reports = [each.why for each in self.cluster.speakers if each.why and each.node in self.serving]
        tests = [test for report in reports for test in report.connections if test.is_to_pod]
        # A datagram without an error shows little, so UDP counts only for a Service without TCP.
        errors = [test.error for test in tests if test.protocol == "TCP"] or [test.error for test in tests]
        return any(errors) and not all(errors)

    def find_asymmetry(self, tested_from: Collection[str]) -> Asymmetry | None:
        """Return an asymmetric return path of a serving node that no test has covered; else None.

        `tested_from` are the clients that have connected.  Only one behind a router tests the return path.
        """
        hosts = self.cluster.host_reports
        for node, vip in product(sorted(self.serving & hosts.keys()), self.vips):
            asymmetry = find_asymmetry(self.cluster, node, vip)
            clients_on_link = (find_attached_interfaces(hosts[node].routes, [ip]) for ip in tested_from)
            if asymmetry and all(clients_on_link):
                return asymmetry
        return None

    def _select_findings_on_path(self, findings: Sequence[Finding]) -> list[Finding]:
        """Return the findings about the Service, its VIPs and the nodes on its path.

        For a node that only runs its pods, only the faults that make pods unreachable count.  A finding
        `is_effect` if another finding has its cause.
        """
        on_path = {*self._subjects, *make_subjects("Node", *self._find_nodes_on_path())}
        on_path_or_with_pods = {*on_path, *make_subjects("Node", *self._find_remote_pod_nodes())}
        selected = []
        for finding in findings:
            subjects = on_path_or_with_pods if finding.explains & Symptom.PODS_FAIL else on_path
            # A fault of a node can be limited to some VIPs, such as those of one pool.
            is_in_scope = finding.scope is None or not finding.scope.isdisjoint(self.addresses)
            if not is_in_scope or finding.is_effect or subjects.isdisjoint(finding.subjects):
                continue
            if not _is_advice(finding) or not self._subjects.isdisjoint(finding.subjects):
                selected.append(finding.restricted_to(subjects))
        return selected

    def _find_nodes_on_path(self) -> set[str]:
        """Return the nodes that get the Service's packets, or should get them."""
        nodes = {*self.serving, *self._planned_peers}
        # With `--balance`, every candidate may serve connections.  And if no node serves, each candidate's
        # fault may be the reason.
        is_balanced = any(document.balancing.enabled for document in self.cluster.speaker_reports.values())
        return nodes.union(self._decision.candidates) if is_balanced or not self.serving else nodes

    def _find_remote_pod_nodes(self) -> set[str]:
        """Return the nodes with ready pods; none with externalTrafficPolicy Local."""
        if self.service.has_local_policy:
            return set()
        return {pod.node_name for part in self._slices for pod in part.endpoints if pod.ready}

    def steps(self) -> Iterator[Finding]:
        """Yield the steps, and then the findings on the path.  An error of a node alone becomes a warning."""
        steps = list(self._list_path_steps())
        yield from steps
        has_failed = any(each.severity == "error" for each in steps)
        for finding in self.findings:
            is_error = finding.severity == "error"
            # A step normally repeats what a check in `CHECKS_WITH_OWN_STEP` has found.  But if no step has
            # failed, show the check's error, so that it is never lost.
            if finding.check not in CHECKS_WITH_OWN_STEP or (is_error and not has_failed):
                is_only_about_node = self._subjects.isdisjoint(finding.subjects)
                yield replace(finding, severity="warning") if is_error and is_only_about_node else finding

    def link_to_causes(self, steps: Iterable[Finding]) -> list[Finding]:
        """Return the steps, each failed one as the effect of the finding that explains it, if one does."""
        causes, service = Causes(self.findings), Subject("Service", self.service.key)

        def link(step: Finding) -> Finding:
            addresses = make_subjects("Address", *(step.scope or self.addresses))
            step = causes.link(replace(step, subjects=(*step.subjects, service, *addresses)))
            # The main table's lack of a route back to this machine is a fault once no table has one.
            if step.cause and step.symptom & step.cause.explains & Symptom.NO_ROUTE_BACK:
                return replace(step, severity="error")
            for vip in self.vips:
                step = suspect_bridge(step, self.cluster, vip)
            return step

        return [link(step) if step.symptom and step.is_problem else step for step in steps]

    def _list_path_steps(self) -> Iterator[Finding]:
        """Yield the steps in the order of the path."""
        if wrong_type := check_type(self.cluster, self.service):
            yield wrong_type
        else:
            policy, ports = self.service.external_traffic_policy, comma_list(map(str, self.service.ports))
            yield step_finding(
                StepName.SERVICE, "ok", f"type LoadBalancer, externalTrafficPolicy {policy}, ports {ports}"
            )
            yield self._describe_allocation()
            yield from explain_dynamic_addresses(self.cluster, self.service)
        pools = {vip.pool for vip in self.vips}
        for mistake in self._refused:
            if may_concern(self.cluster, mistake, pools):
                fault = explain_refused(mistake, self.cluster.namespace)
                yield replace(fault, severity="warning", check=StepName.CONFIGURATION)
        if self.addresses:
            yield self._describe_endpoints()
            yield from self._describe_proxy()
            yield from self._describe_node_addresses()
            yield from self._describe_layer2()
            yield from self._describe_bgp()
            yield from OwnerExplainer(self.cluster, self.service, self._election, self.owner).list_steps(
                self.vips
            )
            yield from self._describe_candidates()
            yield from self._describe_responders()
            if not self.has_egress_but_no_pod:
                yield from self._describe_ports()
        if ranges := short_list(self.service.source_ranges, MAX_NAMES):
            text = f"only clients in {ranges} may connect (loadBalancerSourceRanges)"
            yield step_finding(StepName.SOURCE_RANGES, "ok", text)

    def _describe_allocation(self) -> Finding:
        if pools := short_list(vip.pool for vip in self.vips if vip.pool):
            return step_finding(StepName.ALLOCATION, "ok", f"{', '.join(self.addresses)}, from pool {pools}")
        if lost_pool := self._own_findings.get("configuration"):
            return replace(lost_pool, check=StepName.ALLOCATION, about=", ".join(self.addresses))
        if self.addresses:
            return explain_no_pool(self.addresses, self.cluster.namespace)
        # The check `services` has the controller's reason why the Service gets no address.
        cause = (
            self._own_findings.get("other-load-balancer")
            or self._own_findings.get("services")
            or explain_unknown_cause(self.service, "no address")
        )
        requested = self.service.metallb_annotation(LOAD_BALANCER_IPS) or self.service.load_balancer_ip
        evidence = f"it requests {requested}" if requested else ""
        return replace(cause, check=StepName.ALLOCATION, about="", evidence=evidence)

    def _describe_proxy(self) -> Iterator[Finding]:
        """Say whether the Service counts as a proxy, if that makes a difference to some speaker."""
        detours = (each.detour for each in self.cluster.speaker_reports.values())
        if not any(each.has_gossip and each.for_vips and each.in_cluster for each in detours):
            return
        product = find_product(self.service.labels)
        is_proxy = counts_as_proxy(self.service.labels, self.service.annotations)
        if is_proxy != bool(product):
            why = f"it has the annotation {PROXY_ANNOTATION}"
        elif product:
            why = f"it has the label of {product}"
        else:
            why = f"it has no label of a known ingress controller or a Gateway, nor {PROXY_ANNOTATION}=true"
        verdict = (
            "counts as a proxy, whose connections to a dead pod may go to another" if is_proxy else "no proxy"
        )
        severity: Severity = "note" if is_proxy or product else "ok"
        yield step_finding(StepName.PROXY, severity, f"{verdict}: {why}", grade="seen")

    def _describe_endpoints(self) -> Finding:
        if self.has_egress_but_no_pod:
            return describe_egress_without_pod(self.service)
        if not has_usable_endpoint(self._slices):
            fault = explain_no_ready_pod(self.service, self._slices, self.cluster.nodes)
            return replace(fault, check=StepName.ENDPOINTS)
        usable = list(find_usable_endpoints(self._slices))
        nodes = short_list(sorted(each.node_name for each in usable if each.node_name), MAX_NAMES)
        where = f" on {nodes}" if nodes else ""
        return step_finding(StepName.ENDPOINTS, "ok", f"{count_pods(usable)} ready or serving{where}")

    def _describe_node_addresses(self) -> Iterator[Finding]:
        """Yield a step for each address that is a node's own, which no speaker announces."""
        for vip, vip_health in self.vips_with_health:
            if not vip.is_node_address:
                continue
            text = (
                f"{vip.address}: {describe_node_entry(vip.owner)}; the node's kernel replies to ARP and NDP"
            )
            yield step_finding(StepName.ANSWER, "ok", text)
            if vip_health.cause and not _reaches_node(vip):
                yield _as_answer_step(vip_health.cause)

    def _describe_layer2(self) -> Iterator[Finding]:
        """Yield the candidates.  If no node announces the Service at all, yield the reason instead."""
        barred = (each.cause for _, each in self.vips_with_health if each.is_barred_from_announcing)
        if cause := next(barred, None) or self._guess_obstacle():
            yield replace(cause, check=StepName.BGP if cause.symptom & Symptom.NO_ROUTE else StepName.LAYER2)
        elif candidates := self._decision.candidates:
            yield step_finding(
                StepName.LAYER2, "ok", f"{len(candidates)} candidates: {short_list(candidates, MAX_NAMES)}"
            )

    def _guess_obstacle(self) -> Finding | None:
        """Return why no node may announce the Service, for speakers that do not answer."""
        obstacle = explain_no_candidate(self._decision, has_bgp=bool(self.cluster.peers))
        if obstacle is None or not self.cluster.speakers or any(vip.protocols for vip in self.vips):
            return None
        pool = next((vip.pool for vip in self.vips if vip.pool), "")
        return explain_obstacle(self.cluster, obstacle, self.service.key, pool, self._slices, self._refused)

    def _describe_bgp(self) -> Iterator[Finding]:
        """Yield which nodes have sent the routes, or why none has."""
        for vip, vip_health in self.vips_with_health:
            if vip.bgp_nodes:
                text = f"{vip.address}: sent to BGP peers by {short_list(vip.bgp_nodes, MAX_NAMES)}"
                yield step_finding(StepName.BGP, "ok", text)
            elif vip.protocols == ("bgp",) and vip_health.cause:
                yield replace(vip_health.cause, check=StepName.BGP, about=vip.address)
        if any(vip.bgp_nodes for vip in self.vips):
            yield from describe_bgp_failover(self.cluster, self._planned_peers)
        # The Service works in layer 2, and the BGPAdvertisements may be meant only for other Services.  So
        # the lack of a route is no fault.
        if self.cluster.bgp_advertisements and self._decision.candidates and not self._planned_peers:
            yield step_finding(StepName.BGP, "skipped", "no node announces it to a BGP peer")

    def _describe_candidates(self) -> Iterator[Finding]:
        """Yield how many candidates work, whether the speakers agree on them, and the nodes' shares."""
        if self.cluster.speakers and (count := len(self._decision.candidates)):
            unable = sum(bool(role.obstacle) for role in self.roles)
            yield check_spare_candidate(candidates=count, working=count - unable)
        if disagreeing := [role.node for role in self.roles if not role.agrees]:
            yield explain_other_candidates(self.service, disagreeing)
        if shares := [f"{role.node} {role.share:.0%}" for role in self.roles if role.share]:
            yield step_finding(StepName.BALANCING, "ok", f"connections go to {short_list(shares, MAX_NAMES)}")

    def _describe_responders(self) -> Iterator[Finding]:
        """Yield which node responds to ARP or NDP for each VIP, and whether other nodes get its replies.

        `vip.note` says what is wrong or unusual.  `_describe_ports` reports the health `unserved`.
        """
        for vip, vip_health in self.vips_with_health:
            if vip.is_announced_elsewhere and vip.health == "unknown":
                yield step_finding(StepName.ANSWER, "skipped", f"{vip.address}: {vip.note}")
            if "layer2" not in vip.protocols:
                continue
            if (cause := vip_health.cause) and not _reaches_node(vip):
                yield replace(_as_answer_step(cause), about=vip.address, text=vip.note)
                continue
            where = f" on {', '.join(vip.interfaces)}" if vip.interfaces else ""
            text = f"{comma_list(vip.answering, 'no node')} answers{where}"
            note = "" if cause or vip.note == vip_health.client_counts else vip.note
            if note:  # if the owner's speaker is silent, only the note says that other nodes get replies
                text = f"{text} ({note})" if vip.answering else note
            yield step_finding(StepName.ANSWER, "ok", f"{vip.address}: {text}")
            if vip.seen:  # the observation which shows that the VIP works
                yield step_finding(StepName.LAN, "ok", f"{vip.address}: {vip.seen}")

    def _describe_ports(self) -> Iterator[Finding]:
        """Say whether the nodes that get the packets serve them."""
        for vip, vip_health in self.vips_with_health:
            if vip.health == "unserved" and vip_health.cause:
                for cause in (vip_health.cause, *vip_health.further_causes):
                    about = vip.address
                    if cause.ports and len(self.service.ports) > 1:
                        about += f" port {format_ranges(cause.ports)}"
                    yield replace(cause, check=StepName.PORT, about=about, scope=frozenset({vip.address}))
                continue
            for speaker in self.cluster.speakers:
                yield from self._describe_connections(vip, speaker)

    def _describe_connections(self, vip: VipLine, speaker: Speaker) -> Iterator[Finding]:
        """Yield the results of one node's own test connections to a VIP."""
        node = speaker.node
        if speaker.test_error and node in (vip.owner, *vip.bgp_nodes):
            yield explain_untested_ports(self.service, vip.address, speaker)
        connections = speaker.why.connections if speaker.why else ()
        tests = [each for each in connections if each.address == vip.address and not each.is_to_pod]
        if served := _describe_served(tests):
            yield step_finding(StepName.PORT, "ok", f"{vip.address}: {node} {served}")
        yield from self._describe_skipped(node, tests)

    def _describe_skipped(self, node: str, tests: Sequence[Connection]) -> Iterator[Finding]:
        """Yield a step if a node's connections have failed for a reason that does not affect clients."""
        if failed := [each for each in tests if each.error]:
            admissions = [Admissions(self.cluster).for_service(self.service)]
            if reason := find_skip_reason(self.cluster, admissions, node, failed[0]):
                text = f"port {_list_ports(failed)} was not tested on {node}: {reason}"
                yield step_finding(StepName.PORT, "skipped", f"{failed[0].address}: {text}")


def _is_advice(finding: Finding) -> bool:
    """Return True for a warning or hint, as about a node's clock, that changes nothing for any VIP."""
    concerns_vips = finding.explains or finding.symptom or finding.scope or finding.check in FEATURE_CHECKS
    return finding.state == "warn" and not concerns_vips


def _reaches_node(vip: VipLine) -> bool:
    """Return whether a VIP's packets reach its node, so that a later step reports its fault."""
    return vip.is_announced or vip.health == "unserved"


def _as_answer_step(cause: Finding) -> Finding:
    """Return the cause of a VIP's bad health as a step.  An unknown health is a warning here, not skipped."""
    return replace(cause, check=StepName.ANSWER, severity="error" if cause.severity == "error" else "warning")


def _describe_served(tests: Sequence[Connection]) -> str:
    return ", and ".join(
        f"{text} {ports}"
        for protocol, text in (("TCP", "serves port"), ("UDP", "forwards UDP port"))
        if (ports := _list_ports(each for each in tests if each.protocol == protocol and not each.error))
    )


def _list_ports(connections: Iterable[Connection]) -> str:
    return format_ranges(each.port for each in connections)
