"""Lets the user cause faults with keys: `crier demo --interactive`."""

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
    "d": ("drain", "drain"),
    "b": ("return", "bring back"),
}
"""The scenario and the label of each key."""
STEPS: Final = {"KEY_UP": -1, "KEY_DOWN": 1, "KEY_TAB": 1}
MAX_WAITING: Final = 3
"""Number of keys that can wait while the client measures."""


def refuse(scenario: str, node: str, nodes: Collection[str], faults: Mapping[str, Fault]) -> str | None:
    """Return why a scenario cannot happen to a node now; None if it can."""
    if scenario == "return":
        return None if node in faults else f"{node} has no fault"
    if node in faults:
        return f"{node}: {faults[node]}; bring it back first"
    return f"{node} is the last healthy node" if len(faults) + 1 == len(nodes) else None


class Keys:
    def __init__(self, side: Side, view: View) -> None:
        self._side = side
        self._view = view
        self._nodes = list(side.cluster.lan.nodes)
        self._chosen = self._nodes[0]
        shares_loopback = find_privileges() is Privileges.ROOT  # with the user's browser
        self._page = side.forward_status_page() if shares_loopback else "only with sudo"

    async def run(self) -> None:
        """Obey keys until `q`."""
        from blessed import Terminal  # only this mode needs it

        terminal = Terminal()
        orders, waiting = trio.open_memory_channel[tuple[str, str]](MAX_WAITING)
        self._chosen = next(iter((await self._side.director.steady(hold=0)).vips.values())).owners[0]
        self._show()
        with terminal.cbreak():
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._obey, waiting)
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

    async def _obey(self, waiting: trio.MemoryReceiveChannel[tuple[str, str]]) -> None:
        director = self._side.director
        async for scenario, node in waiting:
            refusal = refuse(scenario, node, self._nodes, director.faults)
            self._show(refusal or "")
            if refusal is None:
                result = await (
                    director.mend(node) if scenario == "return" else director.strike(scenario, node)
                )
                self._side.report.scenarios.append(ScenarioResult(scenario, 1, node, result, None))

    def _show(self, refusal: str = "") -> None:
        keys = [*((key, label) for key, (_, label) in ACTIONS.items()), ("q", "quit")]
        self._view.footer = (
            Text.assemble(
                (f"> {self._chosen}", "bold"), (" (digits or arrows choose)  ", "dim"), (refusal, "yellow")
            ),
            Text("  ").join(Text.assemble((key, "bold"), f" {label}") for key, label in keys),
            Text(f"Status page: {self._page}"),
        )
