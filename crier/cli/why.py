"""`crier why SERVICE`: explains how a Service gets its address, and which node answers for it."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, replace
from typing import Final, Literal, TypeAlias

from crier.cli import _tables as tables
from crier.cli._address_query import Answer, query_all
from crier.cli._checks import Check
from crier.cli._cluster import read_cluster
from crier.cli._command import CliError, Command, Exit, run_verb, verb_parser
from crier.cli._election import Election, elect
from crier.cli._examination import examine_cluster, find_about
from crier.cli._output import Styled, Table
from crier.cli._service_check import check_service
from crier.election.candidates import L2Objection, ServiceDecision
from crier.election.own_addresses import find_own_addresses
from crier.election.reasons import NotAnnounceable
from crier.inspect.bgp_routes import Peers, RouteReceivers, planned_peers
from crier.inspect.cluster import ClusterState, ReadOptions
from crier.inspect.corrections import explain_waiting
from crier.inspect.health import EXPLANATIONS, kube_proxy_cause, kube_proxy_problem, split_remedy
from crier.inspect.history import moves
from crier.inspect.obstacles import add_command, explain_endpoints, find_cause
from crier.inspect.overwritten import REMEDY as OVERWRITTEN_REMEDY
from crier.inspect.overwritten import find_overwritten
from crier.inspect.problems import BALANCING_REMEDY, KEEPING_REMEDY, find_unbalanced, find_unkept
from crier.inspect.vips import VipLine, pool_index, read_kube_proxies, vip_lines
from crier.kube.model.annotations import LOAD_BALANCER_IPS, NODE_ANNOTATION
from crier.kube.model.service import Service
from crier.ops.remedies import edit, edit_service
from crier.ops.text import printable

SUMMARY = "test a Service, and say why it works or not, and what to do"
MAX_EVENTS: Final = 5
SYMPTOMS: Final = frozenset({"answer", "lan", "port"})
"""Steps that fail although the configuration is right."""
CAUSES: Final = frozenset(
    {
        "gossip-path",
        "kube-proxy",
        "mtu",
        "network-policy",
        "other-load-balancer",
        "routes",
        "rp_filter",
        "subnets",
    }
)
"""Checks of `crier doctor` that explain why these steps fail."""

State: TypeAlias = Literal["ok", "warn", "fail"]


@dataclass(frozen=True, slots=True)
class Step:
    """One step of the explanation, from the Service's type to the answer on the LAN."""

    step: str
    state: State
    text: str
    remedy: str = ""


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


@dataclass(frozen=True, slots=True)
class Explanation:
    """The result of `crier why`."""

    service: str
    addresses: tuple[str, ...]
    owner: str
    steps: tuple[Step, ...]
    nodes: tuple[NodeRole, ...]
    """The nodes in election order, best first."""
    vips: tuple[VipLine, ...]
    answers: tuple[Answer, ...]
    """With --lan: the hosts that answered this machine's queries."""
    events: tuple[str, ...]
    conclusion: str = ""
    """One sentence that says whether clients can use the Service."""
    remedy: str = ""
    """The next step: it ends the fault or, if there is none, tests from elsewhere."""

    @property
    def healthy(self) -> bool:
        return not any(step.state == "fail" for step in self.steps)


def main(argv: list[str]) -> int:
    flags = verb_parser("why", SUMMARY)
    flags.add_argument("service", metavar="[NAMESPACE/]SERVICE")
    flags.add_argument(
        "--lan", metavar="INTERFACE",
        help="also ask the LAN for the address, by ARP or ND from this interface; needs root",
    )  # fmt: skip
    return run_verb(flags.parse_args(argv), flags.prog, show)


async def show(command: Command) -> Exit:
    cluster = await read_cluster(command, ReadOptions(why=True, why_only=command.options.service, host=True))
    if reason := cluster.gaps.get("services"):
        raise CliError(Exit.FORBIDDEN, f"cannot read Services: {reason}")
    service = find_service(cluster, command.options.service)
    checks = await examine_cluster(command, cluster) if cluster.hosts else []
    cluster = await check_service(command, cluster, service)
    answers: tuple[Answer, ...] = ()
    if command.options.lan:
        answers = await query_all(command.options.lan, [ip for ip in service.ingress_ips if ip])
    explanation = explain(cluster, service, answers, checks)
    command.report("Why", explanation, render)
    if not explanation.healthy:
        return Exit.WRONG
    return Exit.PARTIAL if cluster.gaps or any(speaker.error for speaker in cluster.speakers) else Exit.OK


def find_service(cluster: ClusterState, name: str) -> Service:
    """Find a Service by `namespace/name`, or by a name that is unique.  Raises CliError."""
    keys = [key for key in cluster.services if name in (key, key.partition("/")[2])]
    if len(keys) == 1:
        return cluster.services[keys[0]]
    if keys:
        raise CliError(Exit.USAGE, f"several Services have the name {name}: {', '.join(sorted(keys))}")
    existing = sorted(key for key, service in cluster.services.items() if service.is_load_balancer)
    raise CliError(
        Exit.NOT_FOUND,
        f"there is no Service {name}; of type LoadBalancer are: {tables.listed(existing[:20], 'none')}",
    )


def explain(
    cluster: ClusterState, service: Service, answers: tuple[Answer, ...] = (), checks: Iterable[Check] = ()
) -> Explanation:
    """Explain the state of a Service, from the data in `cluster` and `answers`.  Does no I/O.

    `checks`: those of `crier doctor`.  The explanation has what they find about the Service and its nodes.
    """
    election = elect(cluster)
    pools = pool_index(cluster)
    overwritten = find_overwritten(cluster, pools).get(service.key, "")
    if overwritten:  # the addresses of the other load balancer say nothing about Crier's
        service = replace(service, ingress_ips=find_own_addresses(service, pools))
    decision = election.plan.decisions.get(service.key) or ServiceDecision(service.key)
    addresses = tuple(ip for ip in service.ingress_ips if ip)
    vips = tuple(vip for vip in vip_lines(cluster) if vip.address in addresses)
    owner = next((vip.owner for vip in vips if vip.owner), "") or election.owner(decision)
    steps = [_explain_service(cluster, service)]
    if steps[0].state == "ok":
        if overwritten and not addresses:
            steps.append(Step("allocation", "fail", overwritten, OVERWRITTEN_REMEDY))
        else:
            steps.append(_explain_allocation(cluster, service, vips))
    still = "(Crier uses the last valid version of the object, if it has one)"
    steps += [Step("configuration", "warn", f"{fault} {still}") for fault in election.faults]
    nodes: tuple[NodeRole, ...] = ()
    doubts: tuple[Step, ...] = ()
    if addresses:
        nodes = _node_roles(cluster, service, election, decision, vips)
        steps += _explain_announcement(cluster, service, election, decision, vips)
        steps += _explain_node(cluster, service, election, decision, owner)
        steps += _explain_subnet(election, service, owner)
        steps += [Step("node", "warn", f"{name}: {text}") for name, text in cluster.down_nodes.items()]
        steps += _explain_gossip(cluster, nodes, election.speakers.away)
        steps += _explain_answers(vips)
        steps += _explain_kube_proxy(cluster, vips)
        unkept = find_unkept(cluster, {node.node for node in nodes if node.rank or node.bgp_peers})
        steps += [Step("keeping", "warn", f"{names}: {text}", KEEPING_REMEDY) for names, text in unkept]
        steps += _explain_shares(cluster, nodes)
        steps += _explain_lan(answers)
        serving = {node for vip in vips for node in (vip.owner, *vip.answering, *vip.bgp_nodes)}
        found = find_about(checks, (service.key, *addresses, *serving))
        doubts = tuple(Step(check.name, "warn", check.text, check.advice) for check in found)
        steps += doubts
    events = [each for each in cluster.events if (each.about_kind, each.about) == ("Service", service.key)]
    conclusion, remedy = _conclude(service, steps, vips, doubts)
    return Explanation(
        service=service.key,
        addresses=addresses,
        owner=owner,
        steps=tuple(steps),
        nodes=nodes,
        vips=vips,
        answers=answers,
        events=tuple(f"{event.last} {event.reason}: {event.message}" for event in events[-MAX_EVENTS:]),
        conclusion=conclusion,
        remedy=remedy,
    )


def _explain_service(cluster: ClusterState, service: Service) -> Step:
    served_class = cluster.speaker_flag("lb-class")
    if not service.is_load_balancer:
        remedy = f"set its spec.type to LoadBalancer: {edit_service(service.key)}"
        return Step("service", "fail", f"its type is {service.type}, not LoadBalancer", remedy)
    if (service.load_balancer_class or "") != served_class:
        text = f"its loadBalancerClass is {service.load_balancer_class or 'not set'}"
        text += f"; Crier serves {served_class or 'Services without one'}"
        return Step("service", "fail", text, _change_class(service, served_class))
    ports = tables.listed(map(str, service.ports))
    policy = service.external_traffic_policy
    return Step("service", "ok", f"type LoadBalancer, externalTrafficPolicy {policy}, ports {ports}")


def _change_class(service: Service, served: str) -> str:
    """Return the remedy for another loadBalancerClass.  Kubernetes lets it change only with the type."""
    patch = f"kubectl -n {service.namespace} patch service {service.name} --type=merge -p"
    wanted = f',"loadBalancerClass":"{served}"' if served else ""
    which = f"loadBalancerClass {served}" if served else "no loadBalancerClass"
    return (
        f"give it {which}, if Crier should serve it: "
        f"""{patch} '{{"spec":{{"type":"ClusterIP","loadBalancerClass":null}}}}' && """
        f"""{patch} '{{"spec":{{"type":"LoadBalancer"{wanted}}}}}'"""
    )


def _explain_allocation(cluster: ClusterState, service: Service, vips: tuple[VipLine, ...]) -> Step:
    addresses = [ip for ip in service.ingress_ips if ip]
    if addresses:
        pools = sorted({vip.pool for vip in vips if vip.pool})
        source = f"from pool {', '.join(pools)}" if pools else "in no pool"
        remedy = "" if pools else f"add the address to a pool: {edit('ipaddresspools', cluster.namespace)}"
        return Step("allocation", "ok" if pools else "fail", f"{', '.join(addresses)}, {source}", remedy)
    requested = service.annotation(LOAD_BALANCER_IPS) or service.load_balancer_ip
    request = f" (it requests {requested})" if requested else ""
    why, remedy = cluster.refusals.get(service.key) or explain_waiting(cluster)
    return Step("allocation", "fail", f"it has no address{request}: {why}", remedy)


def _explain_announcement(
    cluster: ClusterState,
    service: Service,
    election: Election,
    decision: ServiceDecision,
    vips: tuple[VipLine, ...],
) -> Iterator[Step]:
    slices = election.view.slices.get(service.key, ())
    ready = [endpoint for part in slices for endpoint in part.endpoints if endpoint.ready or endpoint.serving]
    nodes = sorted({endpoint.node_name for endpoint in ready if endpoint.node_name})
    where = f" on {', '.join(nodes)}" if nodes else ""
    if ready:
        yield Step("endpoints", "ok", f"{len(ready)} ready or serving{where}")
    else:
        yield Step("endpoints", "fail", *explain_endpoints(service, slices, cluster.nodes))
    announcing = planned_peers(cluster.bgp_statuses).get(service.key, {})
    if decision.candidates:
        text = f"{len(decision.candidates)} candidates: {', '.join(decision.candidates)}"
        yield Step("layer 2", "ok", text)
        first = decision.candidates[0]
        if election.owner(decision) != first and not election.obstacle(decision, first):
            yield Step("layer 2", "ok", f"{first} returned after a failure; VIPs do not move back")
    elif not announcing and not _can_have_another_version(election, decision):
        cause = find_cause(decision, has_bgp=bool(cluster.peers))
        if cause is not None:
            pool = next((vip.pool for vip in vips if vip.pool), "")
            cause = add_command(cause, service, slices, cluster.nodes, pool=pool, namespace=cluster.namespace)
        text = f"no node announces it: {election.why_no_owner(decision)}"
        yield Step("layer 2", "fail", text, cause.remedy if cause else "")
    if announcing:
        yield from _explain_routes(cluster, service, announcing, has_other_way=bool(decision.candidates))
    elif cluster.bgp_advertisements:
        text = "there are BGPAdvertisements, but no node announces it to a BGP peer"
        yield Step("bgp", "warn", text, "the table below has the reason for each node")


def _explain_routes(
    cluster: ClusterState, service: Service, planned: Peers, *, has_other_way: bool
) -> Iterator[Step]:
    """Say for each address from which nodes routers have its route, and why not from the others.

    `has_other_way`: True if a node also answers for the address in layer 2.
    """
    receivers = RouteReceivers(cluster.speakers)
    for address in filter(None, service.ingress_ips):
        problems = receivers.problems(planned, address)
        if received := sorted(planned.keys() - problems.keys()):
            yield Step("bgp", "ok", f"{address}: announced to BGP peers by {', '.join(received)}")
        state: State = "warn" if received or has_other_way else "fail"
        for node, (peer, why) in sorted(problems.items()):
            finding, remedy = split_remedy(why, cluster.namespace, peer)
            text = f"{address}: no router has its route from {node}: {finding}"
            yield Step("bgp", state, text, remedy)


def _can_have_another_version(election: Election, decision: ServiceDecision) -> bool:
    """Return whether speakers can still use the previous version of an invalid object for the Service."""
    reasons = (NotAnnounceable.NOT_IN_POOL, L2Objection.NO_ADVERTISEMENT)
    return bool(election.faults) and decision.objection in reasons


def _explain_node(
    cluster: ClusterState, service: Service, election: Election, decision: ServiceDecision, owner: str
) -> Iterator[Step]:
    """Explain why the Service's VIPs are on this node and not on another candidate."""
    if not decision.candidates or not owner:
        return
    placed = service.annotations.get(NODE_ANNOTATION, "")
    if placed and placed not in cluster.nodes:
        yield Step("node", "warn", f"annotation {NODE_ANNOTATION}: there is no node {printable(placed, 100)}")
    if not decision.tiers:
        reason = "a hash of its name and the address chose it"
        if election.view.metallb_election:
            reason += ", as in MetalLB (--metallb-election, or one of MetalLB's speakers)"
        yield Step("node", "ok", f"{owner}: {reason}")
        return
    taken = (move for move in moves(cluster.events) if (move.service, move.node) == (service.key, owner))
    last = next(taken, None)
    if owner == placed and last is not None and last.before:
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
    yield Step("node", "ok", f"{owner}: {reason}")


def _explain_subnet(election: Election, service: Service, owner: str) -> Iterator[Step]:
    """Warn if the VIPs stay on their node although only another one has an interface in their subnet."""
    planned = election.plan.services.get(service.key)
    if planned is None or not planned.ips or not owner:
        return
    sole = election.plan.selections[planned.ads].subnets.find_sole(planned.ips)
    if sole is not None and sole[1] != owner:
        text = f"only {sole[1]} has an interface in {sole[0]}, but the addresses stay on {owner}"
        yield Step("subnet", "warn", f"{text}; {NODE_ANNOTATION}={sole[1]} moves them")


def _node_roles(
    cluster: ClusterState,
    service: Service,
    election: Election,
    decision: ServiceDecision,
    vips: tuple[VipLine, ...],
) -> tuple[NodeRole, ...]:
    answering = {node for vip in vips for node in vip.answering}
    peers = planned_peers(cluster.bgp_statuses).get(service.key, {})
    receivers = RouteReceivers(cluster.speakers)
    addresses = [ip for ip in service.ingress_ips if ip]
    reports = cluster.placements(service.key)
    # Each speaker tests the others itself, so only the shares of the VIP's node count.
    shares = next((reports[vip.owner].shares for vip in vips if vip.owner in reports), {})
    names = [*decision.candidates, *sorted(decision.excluded)]
    names += sorted({*cluster.nodes, *answering, *peers} - set(names))
    ranks = {name: rank for rank, name in enumerate(decision.candidates, 1)}
    roles = []
    for name in names:
        report = reports.get(name)
        objection = report.bgp.objection if report and cluster.peers else None
        problems = {
            peer: next(filter(None, (receivers.problem(name, peer, address) for address in addresses)), "")
            for peer in peers.get(name, ()) or (report.bgp.peers if report else ())
        }
        roles.append(
            NodeRole(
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
                or _can_have_another_version(election, decision),
            )
        )
    return tuple(roles)


def _explain_gossip(
    cluster: ClusterState, nodes: tuple[NodeRole, ...], away: AbstractSet[str]
) -> Iterator[Step]:
    """Say which speakers run.  `away`: the nodes that work while their speakers do not."""
    if not cluster.speakers:
        yield Step("speakers", "fail", "there is no speaker pod")
        return
    errors = [
        f"{speaker.node or speaker.pod.name} ({speaker.error})"
        for speaker in cluster.speakers
        if speaker.error and speaker.node not in away
    ]
    if names := sorted(away):
        text = f"{', '.join(names)}: the speaker is away, for example because of an update; the node serves"
        yield Step("speakers", "ok", text)
    if errors:
        yield Step("speakers", "warn", f"no answer from {'; '.join(errors)}")
    unreachable = [node.node for node in nodes if node.rank and not node.reachable and node.node not in away]
    if unreachable:
        yield Step("gossip", "warn", f"most speakers cannot reach {', '.join(unreachable)}")
    elif any(node.rank for node in nodes):
        yield Step("gossip", "ok", f"every {'other ' * bool(away)}candidate is reachable")
    for node in nodes:
        if node.reachable and node.obstacle:
            yield Step("interfaces", "warn", f"{node.node}: {node.obstacle}")
    disagreeing = [node.node for node in nodes if not node.agrees]
    if disagreeing:
        text = f"other candidates on {', '.join(disagreeing)}: the speaker there is behind the API server"
        yield Step("election", "warn", text)


def _explain_answers(vips: tuple[VipLine, ...]) -> Iterator[Step]:
    """Say who answers for the addresses on the LAN."""
    states: dict[str, State] = {"ok": "ok", "unserved": "ok", "moving": "warn", "unknown": "warn"}
    for vip in vips:
        if "layer2" not in vip.protocols:
            continue
        where = f" on {', '.join(vip.interfaces)}" if vip.interfaces else ""
        text = f"{vip.address}: {tables.listed(vip.answering, 'no node')} answers{where}"
        state, remedy = states.get(vip.health, "fail"), vip.cause.remedy if vip.cause else ""
        if state == "ok":
            yield Step("answer", "ok", text + (f" ({vip.note})" if vip.note and vip.health == "ok" else ""))
            if vip.seen:
                yield Step("lan", "ok", f"{vip.address}: {vip.seen}")
            continue
        yield Step(
            "answer",
            state,
            f"{text}: {vip.note or (vip.cause.text if vip.cause else EXPLANATIONS[vip.health])}",
            remedy,
        )


def _explain_kube_proxy(cluster: ClusterState, vips: tuple[VipLine, ...]) -> Iterator[Step]:
    """Say whether the nodes that get the packets serve them."""
    states = read_kube_proxies(cluster)
    serving = {node for vip in vips for node in ((vip.owner,) if vip.answering else ()) + vip.bgp_nodes}
    for node in sorted(serving & states.keys()):
        if problem := kube_proxy_problem(states, node, cluster.at):
            yield Step("kube-proxy", "warn", f"{node}: it {problem}", kube_proxy_cause(node, problem).remedy)
        elif states[node].state == "works":
            yield Step("kube-proxy", "ok", f"{node}: it works")
    for vip in vips:
        if vip.health == "unserved":
            yield Step("port", "fail", f"{vip.address}: {vip.note}", vip.cause.remedy if vip.cause else "")
    failed = {vip.address for vip in vips if vip.health == "unserved"}
    for speaker in cluster.speakers:
        tried = speaker.why.connections if speaker.why else ()
        for vip in vips:
            for protocol, text in (("TCP", "serves port"), ("UDP", "forwards UDP port")):
                ports = [str(e.port) for e in tried if (e.address, e.protocol) == (vip.address, protocol)]
                if ports and vip.address not in failed:
                    yield Step("port", "ok", f"{vip.address}: {speaker.node} {text} {', '.join(ports)}")


def _explain_shares(cluster: ClusterState, nodes: tuple[NodeRole, ...]) -> Iterator[Step]:
    """Say which nodes serve the connections, and why other candidates do not, if layer 2 balancing is on."""
    if shares := [f"{node.node} {node.share:.0%}" for node in nodes if node.share]:
        yield Step("balancing", "ok", f"connections go to {', '.join(shares)}")
    candidates = {node.node for node in nodes if node.rank}
    for name, text in find_unbalanced(cluster).items():
        if name in candidates:
            yield Step("balancing", "warn", f"{name} {text}", BALANCING_REMEDY)


def _explain_lan(answers: tuple[Answer, ...]) -> Iterator[Step]:
    for answer in answers:
        if answer.problem:
            yield Step("lan", "warn", f"{answer.address}: {answer.problem}")
        elif len(answer.macs) == 1:
            yield Step("lan", "ok", f"{answer.address}: {answer.macs[0]} answers")
        elif answer.macs:
            text = f"{answer.address}: several hosts answer: {', '.join(answer.macs)}"
            yield Step("lan", "fail", text, "find them in the MAC table of the switch; only one may answer")
        else:
            remedy = "check that this machine is in the subnet of the address, and the network to its node"
            yield Step("lan", "fail", f"{answer.address}: no host answers this machine", remedy)


def _conclude(
    service: Service, steps: Iterable[Step], vips: tuple[VipLine, ...], doubts: Sequence[Step]
) -> tuple[str, str]:
    """Return what a client sees, and what to do next.

    `doubts`: faults of the nodes that get the packets.  Clients may notice them although the tests succeed.
    """
    if failed := [step for step in steps if step.state == "fail"]:
        step = next((step for step in failed if step.remedy), failed[0])
        if failed[0].step in SYMPTOMS:
            step = next((doubt for doubt in doubts if doubt.step in CAUSES), step)
        remedy = step.remedy or "check the nodes and the network: crier doctor"
        return f"It does not work: {step.text}", remedy
    for vip in vips:
        if vip.health == "unknown" and vip.cause is not None:
            return f"Nothing shows that {vip.address} works: {vip.note}", vip.cause.remedy
    if doubts:
        return f"It works for the nodes, but maybe not for clients: {doubts[0].text}", doubts[0].remedy
    ports = any(step.step == "port" for step in steps)
    text = f"It works{'' if ports else ' up to its node; its ports were not tested'}."
    where = "ask from a host of its network, or create test Services with `crier verify`"
    return text, f"if a client does not reach it, {where}: crier why {service.key} --lan eth0"


def render(command: Command, explanation: Explanation) -> None:
    addresses = tables.listed(explanation.addresses, "no address")
    command.say(f"{explanation.service}  {addresses}  owner: {explanation.owner or 'none'}")
    rows = ((tables.mark(step.state), step.step, step.text) for step in explanation.steps)
    command.table(Table("", "STEP", "RESULT", rows=rows))
    if explanation.nodes:
        is_shared = any(node.share for node in explanation.nodes)
        share = ("SHARE",) if is_shared else ()
        nodes = Table("RANK", "NODE", "REACHABLE", "ANSWERS", *share, "BGP PEERS", "REASON", title="Nodes")
        for node in explanation.nodes:
            bgp = f"BGP: {node.bgp_objection}" if node.bgp_objection else ""
            nodes.add_row(
                str(node.rank or "-"), node.node, tables.mark("yes" if node.reachable else "no"),
                tables.mark("yes" if node.answers else "no"),
                *((f"{node.share:.0%}",) if is_shared else ()), tables.listed(node.bgp_peers),
                "; ".join(reason for reason in (node.objection, node.obstacle, bgp) if reason),
            )  # fmt: skip
        command.table(nodes)
    for event in explanation.events:
        command.say(event)
    if explanation.events:
        command.say()
    command.say(Styled(explanation.conclusion, "bold"))
    command.out.remedy(explanation.remedy)
