"""`crier why SERVICE`: explains how a Service gets its address, and which node answers for it."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from crier.cli import _tables as tables
from crier.cli._address_query import Answer, query_all
from crier.cli._client_way import CHECK, HERE, Tests, judge_tests
from crier.cli._cluster import read_cluster
from crier.cli._command import CliError, Command, Exit, run_verb, verb_parser
from crier.cli._conclusion import conclude, find_remedy
from crier.cli._output import Styled, Table
from crier.cli._service_check import check_service, connect_as_client
from crier.cli._way import NodeRole, Way
from crier.diagnosis.finding import Finding, State, Symptom, step
from crier.diagnosis.vips import VipLine
from crier.inspect.cluster import ClusterState, ReadOptions
from crier.kube.model.service import Service
from crier.ops.remedies import Remedy

SUMMARY = "test a Service, and say why it works or not, and what to do"
MAX_EVENTS: Final = 5


@dataclass(frozen=True, slots=True)
class Step:
    """A `Finding` in the JSON of `crier why`."""

    step: str
    state: State
    text: str
    remedy: str = ""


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
    command: str = ""
    """The command with which the remedy ends."""

    @property
    def fix(self) -> Remedy:
        return Remedy.read(self.remedy, self.command)

    @property
    def healthy(self) -> bool:
        """False if clients fail, even if only some of their connections do."""
        return not any(
            step.state == "fail" or (step.step, step.state) == (CHECK, "warn") for step in self.steps
        )


def main(argv: list[str]) -> int:
    flags = verb_parser("why", SUMMARY)
    flags.add_argument("service", metavar="[NAMESPACE/]SERVICE")
    flags.add_argument(
        "--lan", metavar="INTERFACE",
        help="also test as a client, from this interface on the LAN of the address; needs root",
    )  # fmt: skip
    return run_verb(flags.parse_args(argv), flags.prog, show)


async def show(command: Command) -> Exit:
    cluster = await read_cluster(command, ReadOptions(why=True, why_only=command.options.service, host=True))
    if reason := cluster.gaps.get("services"):
        raise CliError(Exit.FORBIDDEN, f"cannot read Services: {reason}")
    service = find_service(cluster, command.options.service)
    cluster = await check_service(command, cluster, service)
    answers: tuple[Answer, ...] = ()
    if command.options.lan:
        answers = await query_all(command.options.lan, [ip for ip in service.ingress_ips if ip])
    explanation = explain(cluster, service, answers, await connect_as_client(command, cluster, service))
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
    cluster: ClusterState, service: Service, answers: tuple[Answer, ...] = (), tests: Tests | None = None
) -> Explanation:
    """Explain the state of a Service, from the data in `cluster`, `answers` and `tests`.  Does no I/O."""
    way = Way(cluster, service)
    steps = [*way.steps(), *_explain_lan(answers)]
    if tests is not None:
        steps += judge_tests(service, way.vips, tests)
    conclusion, remedy = conclude(
        way, steps, from_here=any(each.accepted for each in (tests or {}).get(HERE, ()))
    )
    events = [each for each in cluster.events if (each.about_kind, each.about) == ("Service", service.key)]
    return Explanation(
        service=service.key,
        addresses=way.addresses,
        owner=way.owner,
        steps=tuple(Step(each.check, each.state, str(each), str(find_remedy(way, each))) for each in steps),
        nodes=way.roles,
        vips=way.vips,
        answers=answers,
        events=tuple(f"{event.last} {event.reason}: {event.message}" for event in events[-MAX_EVENTS:]),
        conclusion=conclusion,
        remedy=str(remedy),
        command=remedy.command,
    )


def _explain_lan(answers: tuple[Answer, ...]) -> Iterator[Finding]:
    for answer in answers:
        if answer.problem:
            yield step("lan", "warning", f"{answer.address}: {answer.problem}")
        elif len(answer.macs) == 1:
            yield step("lan", "ok", f"{answer.address}: {answer.macs[0]} answers")
        elif answer.macs:
            text = f"{answer.address}: several hosts answer: {', '.join(answer.macs)}"
            remedy = Remedy("find them in the MAC table of the switch; only one may answer")
            yield Finding("error", text, remedy, check="lan", symptom=Symptom.SECOND_NODE)
        else:
            text = f"{answer.address}: no host answers this machine"
            remedy = Remedy(
                "check that this machine is in the subnet of the address, and the network to its node"
            )
            yield Finding("error", text, remedy, check="lan", symptom=Symptom.NO_ANSWER)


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
    command.out.remedy(explanation.fix)
