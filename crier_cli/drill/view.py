"""Shows the progress of `crier drill`: the live picture on a terminal, and otherwise plain lines."""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from typing import Final

import trio
from rich.text import Text

from crier.ops.text import escape_and_cut
from crier_cli.common.output import Output, Styled
from crier_cli.common.progress import waiting_for
from crier_cli.drill.steps import Steps
from crier_cli.drill.verdict import DrillStep
from crier_cli.measuring import picture
from crier_cli.measuring.picture import BAD, LOST, RESPONDS, EventLine, NodeLine, Panel

REFRESH: Final = 0.25
LEGEND: Final = f"{RESPONDS} this machine's new connections enter here   {LOST} they fail"


class View:
    """Follows the steps of one drill."""

    def __init__(self, out: Output, steps: Steps) -> None:
        self._out, self._steps = out, steps
        self._printed_steps = 0
        self._printed_instruction = ""

    async def run(self) -> None:
        """Show the progress until cancelled.  The last picture stays."""
        with waiting_for(""):
            try:
                while True:
                    self._update()
                    await trio.sleep(REFRESH)
            finally:
                self._update(end=True)

    def say(self, text: str) -> None:
        """Print a line that stays above the picture."""
        self._print_finished_steps()
        self._out.say(text, wrap=True)

    def _update(self, *, end: bool = False) -> None:
        steps = self._steps
        self._print_finished_steps()
        if steps.instruction not in ("", self._printed_instruction):
            self._out.say(Styled(steps.instruction, "bold yellow"), "  Ctrl-C ends the drill.", wrap=True)
        self._printed_instruction = steps.instruction
        if self._out.can_redraw and steps.observations.last_entry:
            width, height = self._out.terminal_width or 0, shutil.get_terminal_size().lines - 3
            lines = picture.draw([make_panel(steps)], width, height, end=end)
            self._out.redraw([Text(), *lines], is_last=end)

    def _print_finished_steps(self) -> None:
        """Print each new step with its frames, unless the picture has all there is to say."""
        for step in self._steps.finished[self._printed_steps :]:
            if step.frames or not self._out.can_redraw:
                self._out.say(f"{step.event}: {step.describe()}", wrap=True)
            for line in step.frames:
                self._out.say(Styled(line, "dim"), wrap=True)
        self._printed_steps = len(self._steps.finished)


def make_panel(steps: Steps) -> Panel:
    seen = steps.observations
    entry_nodes = seen.list_entry_nodes()
    happened = [step for step in steps.finished if step.outage_ms is not None]
    return Panel(
        title=Text.assemble(("crier drill", "bold"), "  ", escape_and_cut(steps.judge.address)),
        since=steps.began_at,
        now=seen.now,
        nodes=[_describe_node(steps, node, entry_nodes) for node in steps.plan.nodes],
        owners=seen.segments,
        probes=seen.segments,
        legend=LEGEND,
        events=[_describe_step(step, steps.began_at) for step in filter(None, (*happened, steps.current))],
    )


def _describe_node(steps: Steps, node: str, entry_nodes: Sequence[str]) -> NodeLine:
    is_down = node == steps.down_node
    state = Text("down", BAD) if is_down else Text("receives" if node in entry_nodes else "", "bold")
    connections = steps.connections.open_by_server[node] if steps.connections else 0
    return NodeLine(escape_and_cut(node), state, connections, is_down)


def _describe_step(step: DrillStep, began_at: float) -> EventLine:
    text = escape_and_cut(f"{step.event}: FAILED" if step.problem else step.event)
    lost = step.connections_open - step.connections_kept
    return EventLine(began_at + step.at_s, text, step.outage_ms, step.connections_open, lost)
