"""The keyboard control of `crier demo --interactive`: the user selects a node, and injects faults with keys.

A `Side` is the demo's cluster with its test client.
"""

from __future__ import annotations

import sys
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import Final

import trio
from rich.text import Text

from lab.demo.report import ScenarioResult
from lab.demo.scenarios import Fault
from lab.demo.side import Side
from lab.demo.view import View
from lab.host.privileges import Privileges, find_privileges

ACTIONS: Final = {
    "p": ("power-off", "pull plug"),
    "c": ("hiccup", "cut cable 1 s"),
    "k": ("kill", "kill speaker"),
    "d": ("drain", "cordon"),
    "b": ("return", "bring back"),
}
"""The scenario and the label of each key."""
STEPS: Final = {"KEY_UP": -1, "KEY_DOWN": 1, "KEY_TAB": 1}
"""The keys that move the selection, and by how many nodes."""
MAX_WAITING: Final = 3
"""Number of keys that can wait while the client measures."""


def find_obstacle(
    scenario: str, node: str, nodes: Collection[str], faults: Mapping[str, Fault]
) -> str | None:
    """Return why a scenario cannot happen to a node now; None if it can."""
    if scenario == "return":
        return None if node in faults else f"{node} has no fault"
    if node in faults:
        return f"{node}: {faults[node]}; bring it back first"
    return f"{node} is the last healthy node" if len(faults) + 1 == len(nodes) else None


class Keys:
    """Reads the keys, queues the scenarios that they start, and shows the key help below the picture."""

    def __init__(self, side: Side, view: View) -> None:
        self._side = side
        self._view = view
        self._nodes = list(side.cluster.lan.nodes)
        self._chosen = self._nodes[0]
        shares_loopback = find_privileges() is Privileges.ROOT  # with the user's browser
        self._page = side.forward_status_page() if shares_loopback else "only with sudo"

    async def run(self) -> None:
        """Handle keys until `q`."""
        from blessed import Terminal  # only this mode needs it

        terminal = Terminal()
        orders, waiting = trio.open_memory_channel[tuple[str, str]](MAX_WAITING)
        self._chosen = next(iter((await self._side.runner.steady(hold=0)).vips.values())).owners[0]
        self._show()
        with terminal.cbreak():
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._run_scenarios, waiting)
                while (key := terminal.inkey(timeout=0)) != "q":
                    if not key:
                        await trio.lowlevel.wait_readable(sys.stdin)
                    elif key in ACTIONS:
                        with suppress(trio.WouldBlock):
                            orders.send_nowait((ACTIONS[key][0], self._chosen))
                    else:
                        self._choose(key.name or key)
                nursery.cancel_scope.cancel()

    def _choose(self, key: str) -> None:
        if key in STEPS:
            self._chosen = self._nodes[(self._nodes.index(self._chosen) + STEPS[key]) % len(self._nodes)]
        elif f"node-{key}" in self._nodes:
            self._chosen = f"node-{key}"
        self._show()

    async def _run_scenarios(self, waiting: trio.MemoryReceiveChannel[tuple[str, str]]) -> None:
        runner = self._side.runner
        async for scenario, node in waiting:
            obstacle = find_obstacle(scenario, node, self._nodes, runner.faults)
            self._show(obstacle or "")
            if obstacle is None:
                result = await (
                    runner.repair(node) if scenario == "return" else runner.inject_fault(scenario, node)
                )
                self._side.report.scenarios.append(ScenarioResult(scenario, 1, node, result, None))

    def _show(self, obstacle: str = "") -> None:
        keys = [*((key, label) for key, (_, label) in ACTIONS.items()), ("q", "quit")]
        self._view.footer = (
            Text.assemble(
                (f"> {self._chosen}", "bold"), (" (digits or arrows choose)  ", "dim"), (obstacle, "yellow")
            ),
            Text("  ").join(Text.assemble((key, "bold"), f" {label}") for key, label in keys),
            Text(f"Status page: {self._page}"),
        )
