"""Makes faults on the lab, and checks that `crier` names the cause and a remedy that ends them.

    python -m tests.e2e.long.faults [NAME ...] [--list] [--routed] [--healthy MINUTES] [--verbose]

Needs root and kubectl.  Each fault is made in a running cluster.  Within 30 s, the first problem of `crier
status` or the conclusion of `crier why` must be its cause, with the remedy, and the two must not contradict
each other about the Service.  The program carries the remedy out: if it is a command, exactly this one.  Then
the Service must answer, and the tools must no longer report the fault.  The output is a table in Markdown.
Ctrl-C ends the program with the results until then.

`--routed` makes the faults of BGP, with an FRR router.  `--healthy` makes none for some minutes and replaces
the speakers once, and no tool may report a problem.  `--verbose` shows what a user reads.
"""

from __future__ import annotations

import argparse
import shutil
import signal
import sys
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final

import trio

from crier.ops.remedies import Remedy
from lab.cluster import Cluster, ClusterSettings, check_machine
from lab.errors import LabError
from lab.faults import configuration, network, nodes, routes
from lab.faults.fault import Fault, Step
from lab.faults.stage import Stage
from lab.faults.steps import on
from lab.faults.tools import MUST_NAME_CAUSE, SUBCOMMANDS, Report, Statement, Tools
from lab.host import run_directory
from lab.services import parse_services

LIMIT: Final = 30.0
"""Seconds in which a tool must name a fault."""
EFFECT: Final = 20.0
"""Longest time in seconds until clients notice a fault."""
END: Final = 60.0
"""Longest time in seconds until a fault has ended after the remedy."""
SERVICES: Final = ("web", "voice", "web6")
LAN_FAULTS: Final = (*configuration.FAULTS, *network.FAULTS, *nodes.FAULTS)
"""Those of the configuration are first, because the others have lasting effects: for minutes, no Service gets
an address that a node has had, and `crier status` warns of a node that went silent repeatedly."""
ROUTED_FAULTS: Final = routes.FAULTS
CHECK_PAUSE: Final = 10.0
"""Seconds between two checks of a healthy cluster."""


@dataclass(frozen=True, slots=True)
class Row:
    """The result for one fault."""

    fault: Fault
    named: Statement | None = None
    seconds: float = 0.0
    """Time until a tool named the fault."""
    ended: float | None = None
    """Seconds from the remedy until the fault had ended; None if it did not end."""
    problem: str = ""

    def __str__(self) -> str:
        named = self.named
        cells = [self.fault.description]
        if named is not None:
            words, command, _ = Remedy.from_json_fields(named.remedy, named.command)
            remedy = ": ".join(filter(None, (words, f"`{command}`" * bool(command))))
            cells += [named.text, remedy, f"{self.seconds:.0f} s, `{named.tool}`"]
        else:
            cells += ["**not named**", "", ""]
        cells.append(f"{self.ended:.0f} s" if self.ended is not None else "**no**")
        if self.problem:
            cells[-1] += f" **{self.problem}**"
        shown = (" ".join(cell.split()).replace("|", r"\|") for cell in cells)
        return f"| {' | '.join(shown)} |"


class Examiner:
    """Makes faults in one cluster, one after the other."""

    def __init__(self, stage: Stage, say: Callable[[str], None], *, verbose: bool) -> None:
        self._stage, self._say, self._verbose = stage, say, verbose
        self._tools = Tools(stage.cluster.kubeconfig)

    async def examine(self, fault: Fault) -> Row:
        """Make a fault, let the tools find it, carry out the remedy, and check that the fault has ended."""
        self._say(f"{fault.name}: {fault.description}")
        try:
            await self._play(fault.inject)
        except LabError as error:  # in the program, not in the cluster
            self._say(f"  {error}")
            for step in (*fault.repair, *fault.cleanup):
                with suppress(LabError, KeyError):
                    await self._play([step])
            return Row(fault, problem="it could not be made")
        began = time.monotonic()
        is_noticed = not fault.causes_outage or await self._stage.wait(
            lambda: not self._serves(fault), EFFECT
        )
        named, problem, seconds = await self._find(fault, began)
        problem = problem if is_noticed else "clients do not notice it"
        if self._verbose:
            self._say(await trio.to_thread.run_sync(self._tools.show, fault.service, fault.why_flags))
        self._stage.remedy = Remedy.from_json_fields(named.remedy, named.command) if named else Remedy("")
        for step in fault.repair:
            try:
                await self._play([step])
            except LabError as error:
                problem = f"the remedy fails: {error}"
        ended = await self._wait_for_end(fault, named.tool) if named else None
        row = Row(fault, named, seconds, ended, problem)
        await self._play(fault.cleanup)
        self._say(f"  {row}")
        return row

    async def _play(self, steps: Iterable[Step]) -> None:
        for step in steps:
            if (waiting := step(self._stage)) is not None:
                await waiting

    def _serves(self, fault: Fault) -> bool:
        return self._stage.serves(fault.service)

    async def _find(self, fault: Fault, began: float) -> tuple[Statement | None, str, float]:
        """Run the tools until one names the fault, none says that all is well, and they agree.

        Return what it says, what is wrong with that, and the time in seconds.
        """
        named, seconds = None, 0.0
        while True:
            if fault.causes_outage:
                self._serves(fault)  # the client keeps trying, which the speakers count
            report = await self._ask(fault.service, *MUST_NAME_CAUSE, why_flags=fault.why_flags)
            elapsed = time.monotonic() - began
            if named is None and (named := report.find(fault)):
                seconds = elapsed
            content = [
                tool
                for tool in report.tools_without_problem
                if not (fault.is_outside_crier and tool == "status")
                if not (fault.moves_vip and tool == "why")
            ]
            wrong = [f"`crier {tool}` reports no problem" for tool in content if fault.causes_outage]
            wrong += report.contradictions
            if named and not wrong:
                return named, "too late" if seconds > LIMIT else "", seconds
            if elapsed > LIMIT:
                self._explain(report)
                return named, next(iter(wrong), ""), seconds

    async def _wait_for_end(self, fault: Fault, tool: str) -> float | None:
        """Return the seconds until clients are served and the tool no longer names the fault.

        Return None after `END` seconds.
        """
        began = time.monotonic()
        while (elapsed := time.monotonic() - began) < END:
            if (
                self._serves(fault)
                and (await self._ask(fault.service, tool, why_flags=fault.why_flags)).find(fault) is None
            ):
                return elapsed
            await trio.sleep(0.5)
        self._explain(await self._ask(fault.service))
        return None

    async def _ask(self, service: str, *subcommands: str, why_flags: tuple[str, ...] = ()) -> Report:
        return await trio.to_thread.run_sync(self._tools.run, service, subcommands or SUBCOMMANDS, why_flags)

    def _explain(self, report: Report) -> None:
        for each in report.problems:
            self._say(f"    {each.tool:7} {each.state:8} {each.text} -> {each.remedy}")

    async def recover(self) -> None:
        """Wait until clients reach all Services."""
        for name in SERVICES:
            if not await self._stage.wait(partial(self._stage.serves, name), END):
                self._say(f"  {name} does not answer any more:")
                self._explain(await self._ask(name))

    async def settle(self) -> None:
        """Wait until no tool reports a problem.  Print those that remain after `END` seconds."""
        deadline = time.monotonic() + END
        while (report := await self._ask("web")).problems:
            if time.monotonic() > deadline:
                self._say("  the cluster has problems before any fault:")
                self._explain(report)
                return

    async def stay_healthy(self, minutes: float, results: Results) -> None:
        """Replace all speakers and then wait.  Record what the tools report about the healthy cluster."""
        updated = trio.Event()

        async def update() -> None:
            for node in self._stage.lan.nodes:
                self._say(f"the speaker on {node} is replaced")
                await self._stage.replace_speaker(node)
            updated.set()
            self._say("all speakers are new")

        began = time.monotonic()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(update)
            while results.minutes < minutes or not updated.is_set():
                for problem in (await self._ask("web")).problems:
                    if problem not in results.complaints:
                        results.complaints.append(problem)
                        self._explain(Report((problem,)))
                await trio.sleep(CHECK_PAUSE if updated.is_set() else 0)
                results.minutes = round((time.monotonic() - began) / 60, 1)


@dataclass(slots=True)
class Results:
    """The results until now."""

    rows: list[Row] = field(default_factory=list)
    minutes: float = 0.0
    """Minutes without a fault; 0 if that was not examined."""
    complaints: list[Statement] = field(default_factory=list)
    """Problems that the tools reported in these minutes."""

    def print_table(self) -> None:
        print("| broken | the tools say | remedy | named after | ended after |\n|---|---|---|---|---|")
        for row in self.rows:
            print(row)
        if self.minutes:
            said = "; ".join(problem.text for problem in self.complaints) or "no problem"
            print(f"| nothing, for {self.minutes:g} min, with an update of the speakers | {said} | | | |")
        print(f"\n{len(self.rows) - self.failures} of {len(self.rows)} faults: named in time, and ended.")
        for fault in (row.fault for row in self.rows if row.fault.simulated):
            print(f"- {fault.description}: {fault.simulated}")

    @property
    def failures(self) -> int:
        return sum(row.named is None or bool(row.problem) or row.ended is None for row in self.rows)


def select(options: argparse.Namespace) -> Sequence[Fault]:
    """Return the faults that the command line selects.  Raises LabError for an unknown name."""
    group = ROUTED_FAULTS if options.routed else LAN_FAULTS
    names = [fault.name for fault in group]
    for name in options.names:
        if name not in names:
            raise LabError(f"{name!r} is none of {', '.join(names)}")
    return [fault for fault in group if fault.name in options.names or not (options.names or options.healthy)]


async def run_until_signal(cluster: Cluster, options: argparse.Namespace, results: Results) -> None:
    """Call `run`, but end it at SIGINT or SIGTERM."""
    with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
        async with trio.open_nursery() as nursery:

            async def wait_for_signal() -> None:
                async for _ in signals:
                    nursery.cancel_scope.cancel()

            nursery.start_soon(wait_for_signal)
            await run(cluster, options, results)
            nursery.cancel_scope.cancel()


async def run(cluster: Cluster, options: argparse.Namespace, results: Results) -> None:
    """Start the cluster, make the faults, and add the results."""
    began = time.monotonic()

    def say(text: str) -> None:
        print(f"{time.monotonic() - began:7.1f} s  {text}", file=sys.stderr, flush=True)

    await cluster.start(say)
    await cluster.addresses()
    stage = Stage(cluster)
    if options.routed:  # as in every data centre, the router is also the nodes' gateway
        on("every", f"ip route add default via {stage.router.address}")(stage)
    examiner = Examiner(stage, say, verbose=options.verbose)
    await examiner.settle()
    for fault in select(options):
        results.rows.append(await examiner.examine(fault))
        await examiner.recover()
    if options.healthy:
        await examiner.stay_healthy(options.healthy, results)


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("names", nargs="*", metavar="NAME", help="faults to make; default: all")
    parser.add_argument("--list", action="store_true", help="print the names of all faults")
    parser.add_argument("--routed", action="store_true", help="make the faults of BGP, with a router")
    parser.add_argument("--healthy", type=float, default=0.0, metavar="MINUTES")
    parser.add_argument("--verbose", action="store_true", help="show what a user reads")
    options = parser.parse_args()
    if options.list:
        for fault in (*LAN_FAULTS, *ROUTED_FAULTS):
            print(f"{fault.name:24} {fault.description}")
        return 0
    try:
        select(options)
        check_machine()
    except LabError as problem:
        parser.error(str(problem))
    if shutil.which("kubectl") is None:
        parser.error("kubectl is missing")
    results = Results()
    settings = ClusterSettings(
        3, parse_services(",".join(SERVICES)), router="frr" if options.routed else "", serving_tests=True
    )
    with run_directory.create() as lab:
        trio.run(run_until_signal, Cluster(lab, settings), options, results)
    results.print_table()
    return int(results.failures + len(results.complaints) > 0)


if __name__ == "__main__":
    sys.exit(main())
