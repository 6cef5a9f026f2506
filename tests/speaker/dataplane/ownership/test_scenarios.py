"""Runs the scenarios in `tests/speaker/scenarios/`, and compares what the speakers do with the text.

`CRIER_REWRITE=1 pytest -k test_scenarios` writes the present behaviour into the files.

A line with `>` is an input.  The lines after it say what the speakers of the nodes n0, n1 and n2 do.  A line
with `=` is the state after some seconds.  Lines with `@` at the start choose another cluster.  For example,
"> node n0 loses power" leads to "= n1 has the VIP".  The base class runs the speakers in virtual time.  Their
*effects* are instructions such as "start to respond to ARP", and the VIP's *record* is the value in gossip
that names its node.  "The annotation" is the one in which the controller places a Service on a node.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import msgspec
import pytest

from speaker.dataplane.ownership.effects import Effect
from speaker.ipc.availability import Serving
from speaker.ipc.messages import DesiredState, Vip
from tests.speaker.scenario_lines import describe
from tests.speaker.speaker_simulation import Speaker, SpeakerSimulation

SCENARIOS = sorted((Path(__file__).parents[2] / "scenarios").glob("*.txt"))
CONVERGENCE_TIME = 12.0
"""Seconds after an input in which the cluster becomes steady."""


class Scenario(SpeakerSimulation):
    """A cluster with one VIP.  Its candidates are n0, n1 and so on, in this order."""

    def __init__(self, setup: Sequence[str] = ()) -> None:
        """`setup`: "5 nodes", "a second LAN", or "isolated ports": no frame passes between nodes on eth0."""
        self.lines: list[str] = []
        size = next((int(line.split()[0]) for line in setup if line.endswith(" nodes")), 3)
        assert {*setup} <= {f"{size} nodes", "a second LAN", "isolated ports"}
        super().__init__(
            seed=9,
            size=size,
            vips=1,
            stand_in_time=300.0,  # a node keeps its VIP this long without its speaker
            equal=True,  # no candidate is preferred, so the VIP does not move back
            self_check_interval=3.0,  # seconds between the speakers' own ARP requests for the VIP
            has_isolated_ports="isolated ports" in setup,
        )
        self.has_second_lan = "a second LAN" in setup  # the kernels also reach each other on eth1
        self.run(CONVERGENCE_TIME)
        self.lines.clear()

    def _make_vips(self, count: int, tiers: tuple[int, ...]) -> tuple[Vip, ...]:
        (vip,) = super()._make_vips(count, tiers)  # `tiers`: the sizes of groups of equal candidates
        return (msgspec.structs.replace(vip, candidates=tuple(self._names)),)

    def _launch(self, name: str) -> Speaker:
        """Start a speaker, and log its effects as they enter `route_effects`, which encodes the messages."""
        speaker = super()._launch(name)
        address = speaker.core.peer_protocol.route_effects

        def describe_and_address(effects: Sequence[Effect], now: float) -> Iterator[Effect]:
            self._describe(speaker, effects)
            return address(effects, now)

        speaker.core.peer_protocol.route_effects = describe_and_address
        return speaker

    def _describe(self, speaker: Speaker, effects: Sequence[Effect]) -> None:
        vip = speaker.ownership.vip_state(self.state.vips[0].address)
        # The record, if this speaker has just written it.
        written = vip.record if vip is not None and vip.written_at == self.now else None
        # `describe` yields texts such as "stops answering: ...", and "asks n1 to answer".
        lines = [f"{speaker.host.name} {line}" for line in describe(effects, written)]
        self.lines += [line for line in lines if line not in self.lines]  # retries are listed once

    def perform(self, what: str) -> list[str]:
        """Perform an input.  Return the effects and the state after that."""
        self.lines.clear()
        for pattern, action in self._inputs.items():
            if found := re.fullmatch(pattern, what):
                action(*found.groups())
                self.run(CONVERGENCE_TIME)
                return [*self.lines, *map(self._state, self.sides)]  # one side, unless there is a partition
        raise ValueError(f"unknown input: {what}")

    @property
    def _inputs(self) -> dict[str, Callable[..., None]]:
        return {
            r"node (\w+) loses power": self.power_off,
            r"node (\w+) gets power": self.start,
            r"speaker (\w+) crashes": self.crash,
            r"speaker (\w+) stops": self.stop,  # SIGTERM
            r"speaker (\w+) starts": self.start,
            r"node (\w+) is cordoned": self.set_leaving,
            r"the pods are on (\w+), as (\w+) knows": self._prefer_successor,
            r"the LAN drops the replies of (\w+)": lambda name: self.set_fault(name, Serving.UNHEARD),
            r"speaker (\w+) hangs for 3 s": lambda name: self.freeze(name, 3.0),
            r"nodes? (.+) (?:is|are) cut off": self._cut_off,
            r"nodes? (.+) (?:is|are) cut off for (\d+) s": self._cut_off,
            r"node (\w+) hears no other": lambda name: self._cut_one_way(self._names, [name]),
            r"no other hears node (\w+)": lambda name: self._cut_one_way([name], self._names),
            "the switch forwards nothing": lambda: self.unplug(*self._names),
            "the partition ends": self.heal,
            r"the annotation names (\w+)": self._place,
            r"the annotation names (\w+), but only (\w+) reads it": self._place,
        }

    def _prefer_successor(self, successor: str, name: str) -> None:
        """Make the speaker `name` hand its VIP to `successor` when it stops."""
        ownership = self.speakers[name].ownership
        ownership.prefer_successors(dict.fromkeys(ownership.addresses(), successor))

    def _cut_off(self, names: str, seconds: str = "") -> None:
        side = names.split(", ")
        self.partition(side, {*self._names} - {*side})
        if seconds:
            self.run(float(seconds))
            self.heal()

    def _cut_one_way(self, senders: Sequence[str], receivers: Sequence[str]) -> None:
        self._cut_off(min(senders, receivers, key=len)[0])  # first cut the single node off in both directions
        # Of the directions in which packets are lost (`cut`), keep only those from senders to receivers.
        self.network.cut &= {(sender, receiver) for sender in senders for receiver in receivers}

    def _place(self, name: str, *readers: str) -> None:
        """Place the VIP on this node with the annotation.  `readers`: () if all speakers read it."""
        (vip,) = self.state.vips
        others = (other for other in vip.candidates if other != name)
        new = msgspec.structs.replace(vip, candidates=(name, *others))
        self.state = DesiredState(self.state.generation + 1, (new,))  # what the API says about the VIPs
        for speaker in self.speakers.values():
            if speaker.host.running and (not readers or speaker.host.name in readers):
                self._configure(speaker)  # give it `self.state`

    def _state(self, side: frozenset[str]) -> str:
        address = self.state.vips[0].address
        (owner,) = self._owners(address, side)  # the node whose MAC address is in the ARP replies
        (speaker,) = set(self.responders(address)) & side  # their sender, which may stand in for the owner
        where = f" for hosts near {', '.join(sorted(side))}" if len(self.sides) > 1 else ""
        answers = f"; the speaker of {speaker} answers" if speaker != owner else ""
        return f"= {owner} has the VIP{where}{answers}"


def play(text: str) -> str:
    """Return the scenario with what happens after each input."""
    scenario, lines = Scenario(re.findall("^@ (.*)", text, flags=re.MULTILINE)), []
    for line in text.splitlines():
        if line.startswith(">"):
            lines += [line, *scenario.perform(line.removeprefix("> "))]
        elif not line or line.startswith(("#", "@")):
            lines.append(line)
    return "\n".join(lines) + "\n"


def group_by_input(text: str) -> list[list[str]]:
    """Return the lines after each input, sorted by node: the order across nodes depends on milliseconds."""
    steps = [step.splitlines() for step in re.split("^(?=>)", text, flags=re.MULTILINE)]
    return [sorted(step, key=lambda line: line.split(" ")[0]) for step in steps]


@pytest.mark.parametrize("path", SCENARIOS, ids=lambda path: path.stem)
def test_the_speakers_do_what_the_scenario_says(path: Path) -> None:
    text = path.read_text()
    actual = play(text)
    if os.environ.get("CRIER_REWRITE"):
        path.write_text(actual)
    else:
        assert group_by_input(actual) == group_by_input(text)
