"""Defines the result of `crier drill`, and judges its steps.  No I/O."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final, Literal

from crier.inspect.local_probe import ClientLocation
from crier_cli.drill.loss import HEAVY_LOSS, Loss
from crier_cli.measuring.picture import duration

MAX_FOLLOW_MS: Final = 1000.0
"""A network that obeys gratuitous ARP follows sooner.  A slower one has only refreshed its cache."""
MAX_FAILOVER_MS: Final = 2000.0
"""The worst case with the default --failover-time (docs/internals/failover.md)."""
GUIDE: Final = "docs/guides/drill.md"
ASK_DOCTOR: Final = "run `crier doctor` and `crier events`"
UNLESS_OFFLINE: Final = "; but if this machine was offline meanwhile, repeat the drill"


@dataclass(frozen=True, slots=True, kw_only=True)
class DrillStep:
    """One step of a drill, as this machine has measured it."""

    kind: Literal["start", "move", "power-off", "return"]
    """What happened.  `start`, the first announcement, is listed only if it has failed."""
    event: str
    """The same in words."""
    node: str
    """The node that got the address, lost its power or returned; "" for the start with BGP."""
    at_s: float = 0.0
    """Seconds from the first probe to the event; for a move without `followed_ms`, to its request."""
    entry_nodes: tuple[str, ...] = ()
    """The nodes through which new connections entered at the end."""
    entered_ms: float | None = None
    """Time from the API request for a move until connections entered only through `node`; null if never."""
    followed_ms: float | None = None
    """The same from the node's announcement, so without the API's delay; null also if its log is unread."""
    outage_ms: float | None = None
    """Time for which new connections failed, beyond the steady loss; null if the step has not happened."""
    probes_sent: int = 0
    """Number of new connections that were tried."""
    probes_lost: int = 0
    """Number of these that failed."""
    connections_open: int = 0
    """Number of long-lived connections before the step."""
    connections_kept: int = 0
    """Number of these that still worked afterwards."""
    precision_ms: float = 0.0
    """The longest time between two probes.  The other times can be wrong by as much."""
    frames: tuple[str, ...] = ()
    """The first ARP or NDP frames, if this machine could capture them."""
    problem: str = ""
    """Why the step has failed; "" if it has passed."""
    remedy: str = ""
    """What to do about the problem."""

    def fail(self, problem: str, remedy: str) -> DrillStep:
        return replace(self, problem=problem, remedy=remedy)

    def describe(self) -> str:
        """Return the measurements in one line."""
        if self.outage_ms is None:
            return "not measured"
        parts = []
        if self.followed_ms is not None:
            parts.append(f"entered after {duration(self.followed_ms)}")
        elif self.entered_ms is not None:
            parts.append(f"entered within {duration(self.entered_ms)}")
        elif self.kind in ("start", "move") and self.node:
            parts.append("never entered")
        parts.append(f"{duration(self.outage_ms)} outage" if self.outage_ms else "no outage")
        if self.connections_open:
            parts.append(f"{self.connections_kept}/{self.connections_open} kept")
        else:
            parts.append("open connections not tested")
        return ", ".join(parts)


@dataclass(frozen=True, slots=True, kw_only=True)
class Drilled:
    """The result of `crier drill`."""

    started: str
    """Time of the start, in RFC 3339."""
    address: str
    """The test VIP."""
    pool: str
    """Its pool."""
    mode: Literal["layer2", "bgp"]
    """How it was announced."""
    client: str
    """The address from which this machine has sent."""
    nodes: tuple[str, ...]
    """The nodes that took part."""
    steps: tuple[DrillStep, ...]
    """The steps in their order."""
    passed: bool
    """True if the drill ran to its end, and no step has a problem."""
    verdict: str
    """The result in words."""
    remedy: str
    """What to do if a step has failed."""
    notes: tuple[str, ...]
    """What limits the meaning of the result."""


@dataclass(frozen=True, slots=True)
class Judge:
    """Adds the problem and its remedy to a measured step."""

    address: str
    location: ClientLocation
    is_routed: bool = False
    has_persistence: bool = True
    """True if connection persistence works on all the drill's nodes."""
    failover_time: float = 0.1
    hiccup_time: float = 0.0
    """Seconds for which a failover waits on purpose, because it would reset connections."""

    def judge_move(self, step: DrillStep, owner: str, stale_ms: float) -> DrillStep:
        """Judge a move or the start.

        `owner`: the node that the speakers name at the end.  `stale_ms`: for how long after they confirmed
        the move connections did not enter there.
        """
        if owner != step.node:
            now = f"{owner} has it" if owner else "the speakers name no owner"
            return step.fail(
                f"Crier did not put the address on {step.node}, or took it away: {now}", ASK_DOCTOR
            )
        others = " and ".join(node for node in step.entry_nodes if node != step.node)
        if step.entered_ms is None and others:
            return self._blame_cache(step, f"still sends to {others} after {stale_ms / 1000:.0f} s")
        if step.entered_ms is None or (step.outage_ms or 0) > MAX_FOLLOW_MS:
            problem = f"connections failed for {duration(step.outage_ms or 0)} after the move to {step.node}"
            remedy = "check its kube-proxy, its firewall and its route back to this machine"
            return step.fail(problem, remedy + UNLESS_OFFLINE)
        delay_ms = stale_ms if step.followed_ms is None else step.followed_ms
        if delay_ms > MAX_FOLLOW_MS:
            return self._blame_cache(step, f"followed the move only after {duration(delay_ms)}")
        return self._judge_connections(step)

    def _blame_cache(self, step: DrillStep, symptom: str) -> DrillStep:
        frames = "unsolicited neighbor advertisements" if ":" in self.address else "gratuitous ARP"
        if self.location.interface:
            who, device = "this machine", "this machine"
        else:
            who = "your router" if self.location.gateway else "your network"
            device = "the router on the nodes' LAN"
        return step.fail(
            f"{who} {symptom}: it ignores or misses {frames}, so a node's failure would cut clients off",
            f"let {device} accept {frames}, and look for filters and suppression on the switches ({GUIDE})",
        )

    def _judge_connections(self, step: DrillStep) -> DrillStep:
        if self.has_persistence and (lost := step.connections_open - step.connections_kept):
            problem = (
                f"{lost} of {step.connections_open} connections ended in spite of connection persistence"
            )
            return step.fail(problem, "see docs/operate/troubleshooting.md#connections-are-not-kept")
        return step

    def judge_power_off(self, step: DrillStep) -> DrillStep:
        """Judge a failover.  A dead node takes its connections with it, so their loss is no problem."""
        if not step.outage_ms and step.precision_ms > MAX_FOLLOW_MS:
            problem = f"this machine paused for {duration(step.precision_ms)}, so no failover was measured"
            return step.fail(problem, "keep it awake, and repeat the drill")
        if not step.outage_ms:
            return step.fail(
                f"the address left {step.node} without any loss, so that was a handover and no failover",
                "cut the power or the cable; do not drain the node or shut it down",
            )
        remedy = "use BFD or failover by gossip (docs/guides/bgp.md)" if self.is_routed else ASK_DOCTOR
        remedy += UNLESS_OFFLINE
        if not step.entry_nodes or step.node in step.entry_nodes:
            return step.fail(f"no node took over from {step.node} in {duration(step.outage_ms)}", remedy)
        if step.outage_ms > max(MAX_FAILOVER_MS, 2 * 1000 * self.failover_time) + 1000 * self.hiccup_time:
            return step.fail(f"the failover from {step.node} took {duration(step.outage_ms)}", remedy)
        return step

    def judge_return(self, step: DrillStep) -> DrillStep:
        if step.outage_ms and step.outage_ms > MAX_FOLLOW_MS:
            problem = f"the return of {step.node} caused {duration(step.outage_ms)} of outage"
            return step.fail(problem, ASK_DOCTOR + UNLESS_OFFLINE)
        return self._judge_connections(step)


def judge_loss(step: DrillStep, losses: Mapping[str, Loss]) -> DrillStep:
    """Judge the steady loss through each entry node so far.  It explains any other problem of the step."""
    worst = max(losses, key=lambda node: losses[node].rate)
    for other, loss in losses.items():
        if losses[worst].clearly_exceeds(loss):
            return step.fail(
                f"{losses[worst]} of new connections fail through {worst}, but {loss} through {other}",
                f"check the cable, the switch port and the firewall of {worst}, and run `crier doctor`",
            )
    if losses[worst].rate > HEAVY_LOSS:
        return step.fail(
            f"{losses[worst]} of new connections fail while nothing moves: too much loss for a drill",
            "use a wired client; if the loss stays, look for a rate limit, or a dead link in a bond or ECMP",
        )
    return step


def conclude(steps: Sequence[DrillStep], *, is_complete: bool) -> tuple[str, str]:
    """Return the verdict and the remedy: those of the first problem, or else the slowest times."""
    for step in steps:
        if step.problem:
            return step.problem, step.remedy
    if not is_complete:
        return "the drill was interrupted", ""
    parts = []
    if moves := [step for step in steps if step.kind == "move"]:
        if any(step.followed_ms is None for step in moves):
            slowest = duration(max(step.entered_ms or 0 for step in moves))
            parts.append(f"your network follows a move within {slowest}, including the API's delay")
        else:
            slowest = duration(max(step.followed_ms or 0 for step in moves))
            parts.append(f"your network follows a move in {slowest}")
    parts += [
        f"a failover takes {duration(each.outage_ms or 0)}" for each in steps if each.kind == "power-off"
    ]
    return ", and ".join(parts), ""
