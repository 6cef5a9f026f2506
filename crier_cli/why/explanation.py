"""Defines the result of `crier why`, and prints it: a verdict, and the steps from a client to the pods.

A VIP's owner is the node that has it in layer 2.  With egress, the Service's pods connect out from its VIP
(SNAT).
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Final, Literal

from crier.diagnosis.finding import Finding
from crier.diagnosis.history import Move
from crier.diagnosis.incidents import IncidentLine, group_repetitions
from crier.diagnosis.message import Message
from crier.diagnosis.scales import Grade, State, Verdict
from crier.diagnosis.step_names import StepName
from crier.diagnosis.vips import VipLine
from crier.election.ranking import DOUBTS, Reason
from crier.election.reason_texts import describe_owner, describe_reason
from crier.inspect.local_probe import Answer
from crier.ops.remedies import Remedy, format_command
from crier.ops.text import short_list
from crier_cli.common import tables
from crier_cli.common.command import Command
from crier_cli.common.exit_status import Exit
from crier_cli.common.output import Styled, Table
from crier_cli.why.egress import Sender, make_senders_table
from crier_cli.why.node_roles import NodeRole
from crier_cli.why.port_table import PortRow, has_differences, make_ports_table

MAX_STEPS: Final = 6
"""Number of steps in the short form, unless more have failed.  So a healthy Service takes ten lines."""
MAIN_STEPS: Final = (
    StepName.SESSIONS,  # why the VIP stays although it should move
    StepName.ALLOCATION,
    StepName.PREFIX,  # the LAN's IPv6 prefix, if the pool builds its addresses from it
    StepName.DHCP,
    StepName.ENDPOINTS,
    StepName.ANSWER,  # which node responds to ARP or NDP, according to the speakers
    StepName.BGP,
    StepName.CLIENT,  # a test connection over the LAN, from another node or from this machine
    StepName.REPLIES,  # replies to real clients, as the nodes count them
    StepName.BGP_FAILOVER,
    StepName.LAN,  # which host has replied to an ARP or NDP request on the LAN
    StepName.PORT,  # a node's own test connection to the VIP
    StepName.HERE,  # a test from this machine that proves nothing, or was not sent
)
"""The steps that the short form shows although nothing is wrong, the most important first."""
MAX_SENDERS: Final = 10
"""Number of nodes in the short form of the egress table, which lists the pods that send from the VIP."""


@dataclass(frozen=True, slots=True)
class Step:
    """One step of the path with its result: a `Finding` in the form that the JSON of `crier why` has."""

    step: str
    """Name of the step, such as `allocation`, or of a check of `crier doctor`."""
    state: State
    """The result of the step."""
    text: Message
    """What was found."""
    remedy: str = ""
    """What to do; "" if nothing needs to be done."""
    grade: str = ""
    """How sure the cause is: `seen`, `follows` or `possible`; "" if nothing was found."""
    command: str = ""
    """The shell command with which `remedy` ends, ready to paste; "" if there is none."""

    @classmethod
    def of(cls, finding: Finding) -> Step:
        """Convert a finding.  Its text leaves out its cause, which has a step of its own."""
        text, fix = replace(finding, cause=None).message, finding.remedy
        return cls(finding.check, finding.state, text, str(fix), finding.shown_grade, fix.command)

    @property
    def fix(self) -> Remedy:
        return Remedy.from_json_fields(self.remedy, self.command)


@dataclass(frozen=True, slots=True)
class Explanation:
    """The result of `crier why`."""

    service: str
    """The Service, as `namespace/name`."""
    addresses: tuple[str, ...]
    """The addresses in the Service's status."""
    owner: str
    """The node that should get the packets in layer 2; "" if there is none."""
    steps: tuple[Step, ...]
    """The result of each stage on the path from a client to the pods."""
    nodes: tuple[NodeRole, ...]
    """The nodes in election order, best first."""
    vips: tuple[VipLine, ...]
    """The health of each address, as in `crier status`."""
    answers: tuple[Answer, ...]
    """The hosts that replied to this machine's ARP or NDP requests."""
    events: tuple[str, ...]
    """The last five Events about the Service, each as time, reason and message."""
    verdict: Verdict = "unconfirmed"
    """`works` only with proof from where a client is.  `partial` and `broken` are faults."""
    conclusion: Message = field(default=Message(""))
    """The verdict in words, with its cause or its proof."""
    remedy: str = ""
    """The next step: it ends the fault or, if there is none, tests from elsewhere."""
    command: str = ""
    """The shell command with which `remedy` ends, ready to paste; "" if there is none."""
    grade: Grade | Literal[""] = ""
    """How well the cause in the conclusion is known; "" if it names no fault."""
    untested: tuple[str, ...] = ()
    """The parts of a client's path that no test has covered, if there is no fault."""
    egress: tuple[Sender, ...] = ()
    """With `crier.dev/egress`: the nodes that have pods of the Service."""
    ports: tuple[PortRow, ...] = ()
    """The outcomes of each port of each address.  `works` needs proof in every row that is not idle."""
    gaps: tuple[str, ...] = ()
    """The speakers and resources that could not be read.  Without a fault, they make the exit status 6."""
    moves: tuple[Move, ...] = ()
    """The last five moves of its addresses in layer 2, the newest first."""
    incidents: tuple[IncidentLine, ...] = ()
    """The last five incidents that have hit it, the newest first."""

    @property
    def fix(self) -> Remedy:
        return Remedy.from_json_fields(self.remedy, self.command)

    @property
    def healthy(self) -> bool:
        return self.verdict in ("works", "unconfirmed")

    @property
    def exit_status(self) -> Exit:
        if not self.healthy:
            return Exit.WRONG
        return Exit.PARTIAL if self.gaps else Exit.OK

    @property
    def has_moved(self) -> bool:
        """True if a VIP has moved during the test: a node has replied to this machine, but not the owner."""
        owners = {vip.address: vip.owner for vip in self.vips if not vip.is_announced_elsewhere}
        # In `nodes`, "" is a host outside the cluster.
        answers = (each for each in self.answers if any(each.nodes) and each.address in owners)
        return any(owners[each.address] not in each.nodes for each in answers)


def render(command: Command, explanation: Explanation) -> None:
    """Print the verdict, what to do, and the steps that matter."""
    _render_verdict(command, explanation)
    if has_differences(explanation.ports):
        command.print_table(make_ports_table(explanation.ports))
    steps = choose_steps(explanation)
    state_width = max((len(step.state) for step in steps), default=0)
    name_width = max((len(step.step) for step in steps), default=0)
    for step in steps:
        text = Message("see above") if _is_in_conclusion(step, explanation) else step.text
        padding = " " * (state_width - len(step.state))
        command.out.print_message(
            text, tables.colour_state(step.state), f"{padding}  {step.step:{name_width}}  "
        )
        if step.step == StepName.EGRESS and step.remedy != explanation.remedy:
            command.out.print_remedy(step.fix, indent=state_width + name_width + 4)
    if explanation.egress:
        command.say()
        command.print_table(make_senders_table(explanation.egress, MAX_SENDERS))
    for vip in explanation.vips[:1]:
        if vip.reason in (Reason.WAITS, Reason.TEMPORARY, *DOUBTS):  # the others are only in the long form
            command.out.say(f"Why on {vip.owner}: {describe_owner(vip.reason, vip.reason_until)}", wrap=True)
    for move in explanation.moves[:1]:
        why = move.why or "no reason is known"
        command.out.say(f"Last move: {move.at}, {move.before} -> {move.node}: {why}", wrap=True)
    _render_last_incident(command, explanation)
    # `-o wide`, which all subcommands have, sets the same option as --all.
    wide = format_command("crier", "why", explanation.service, "-o", "wide")
    command.say(Styled(f"All steps, the nodes, and what was not tested: {wide}", "dim"))


def choose_steps(explanation: Explanation) -> list[Step]:
    """Return the steps for the short form, in the order of the path, and then all about egress."""
    steps = [step for step in explanation.steps if step.step != StepName.EGRESS]
    egress_steps = [step for step in explanation.steps if step.step == StepName.EGRESS]
    failed = list(filter(_is_always_shown, steps))
    warnings = [step for step in steps if _is_further_warning(step, explanation)]
    # Of several steps with one name, show only the last, which is the nearest to the client.
    last_by_name = {step.step: step for step in steps if step.state in ("ok", "skipped")}
    main = [last_by_name[name] for name in MAIN_STEPS if name in last_by_name]
    # Only the step of a proxy has a grade.  That an ordinary Service is none can wait for the long form.
    proxy = [step for step in steps if step.step == StepName.PROXY and step.grade]
    chosen = [*failed, *warnings, *proxy, *main][: max(MAX_STEPS, len(failed))]
    return [step for step in steps if step in chosen] + egress_steps


def _is_always_shown(step: Step) -> bool:
    """Return True for a fault, and for a failed test from this machine, even if that proves no fault."""
    return step.state == "fail" or (step.step, step.state) == (StepName.HERE, "warn")


def _is_further_warning(step: Step, explanation: Explanation) -> bool:
    return step.state == "warn" and not _is_always_shown(step) and not _is_in_conclusion(step, explanation)


def _is_in_conclusion(step: Step, explanation: Explanation) -> bool:
    return step.state != "ok" and step.text.summary in explanation.conclusion


def render_all(command: Command, explanation: Explanation) -> None:
    """Print the long form: the verdict, all steps, the nodes, egress and the Events."""
    _render_verdict(command, explanation)
    if explanation.untested:
        command.say(f"Not tested: {'; '.join(explanation.untested)}.")
    command.say()
    addresses = tables.comma_list(explanation.addresses, "no address")
    command.say(f"{explanation.service}  {addresses}  owner: {explanation.owner or 'none'}")
    rows = (
        (tables.colour_state(step.state), step.step, step.grade, str(step.text)) for step in explanation.steps
    )
    command.print_table(Table("", "STEP", "GRADE", "RESULT", rows=rows, optional=("GRADE",)))
    if explanation.ports:
        command.print_table(make_ports_table(explanation.ports))
    if explanation.nodes:
        command.print_table(_make_nodes_table(explanation.nodes))
    if explanation.egress:
        command.print_table(make_senders_table(explanation.egress))
    for step in explanation.steps:
        if step.step == StepName.EGRESS and step.remedy:
            command.out.print_finding(tables.colour_state(step.state), step.text, step.fix)
    if explanation.moves:
        command.print_table(tables.moves_table(explanation.moves))
    _render_last_incident(command, explanation)
    for event in explanation.events:
        command.say(event)


def _render_last_incident(command: Command, explanation: Explanation) -> None:
    """Print the newest incident, with what it has cost this Service."""
    for incident, *_ in group_repetitions(explanation.incidents)[:1]:
        parts = [each for each in reversed(explanation.incidents) if each.part_of == incident.id]
        command.out.say(f"Last incident: {incident}", wrap=True)
        for part in parts:
            command.out.say(str(part), indent=4)
        if resets := sum(each.resets.get(explanation.service, 0) for each in (incident, *parts)):
            command.out.say(f"Connections to this Service that Crier reset: {resets:,}.", indent=4)


def _render_verdict(command: Command, explanation: Explanation) -> None:
    command.out.print_message(explanation.conclusion, style="bold")
    command.out.print_remedy(explanation.fix)
    if explanation.exit_status is Exit.PARTIAL:
        command.out.say(f"Incomplete (exit status {Exit.PARTIAL}): {short_list(explanation.gaps)}", wrap=True)


def _make_nodes_table(nodes: Sequence[NodeRole]) -> Table:
    has_balancing = any(node.share for node in nodes)
    # With layer 2 balancing, several nodes serve a VIP.  SHARE is each node's percentage of the connections.
    share_column = ("SHARE",) if has_balancing else ()
    heads = "RANK", "NODE", "REACHABLE", "ANSWERS", *share_column, "BGP PEERS", "FAILOVER", "REASON"
    table = Table(*heads, title="Nodes", optional=("FAILOVER", "BGP PEERS", "REACHABLE"))
    for node in nodes:
        doubt = describe_reason(node.reason, node.reason_until) if node.reason in DOUBTS else ""
        bgp = f"BGP: {node.bgp_objection}" if node.bgp_objection else ""
        table.add_row(
            str(node.rank or "-"),
            node.node,
            tables.colour_state("yes" if node.reachable else "no"),
            tables.colour_state("yes" if node.answers else "no"),
            *((f"{node.share:.0%}",) if has_balancing else ()),
            tables.comma_list(node.bgp_peers),
            str(node.failover_rank or "-"),
            # `objection` says why the node is no candidate, and `obstacle` why a candidate cannot serve at
            # the moment.
            "; ".join(filter(None, (node.objection, node.obstacle or doubt, bgp))),
        )
    return table
