"""Builds the result of `crier drill`, prints it, and writes the files of its report."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from crier.inspect.cluster import ClusterState
from crier.kube.model.pool import read_pools
from crier.kube.model.timestamps import format_time
from crier.ops.remedies import Remedy
from crier.ops.text import short_list
from crier_cli.common.command import Command, build_document
from crier_cli.common.output import Styled, Table
from crier_cli.common.tables import colour_state
from crier_cli.drill.steps import Steps
from crier_cli.drill.verdict import Drilled, DrillStep, conclude
from crier_cli.measuring import timeline
from crier_cli.measuring.picture import duration
from crier_cli.measuring.timeline import Mark, Row

COARSE_MS: Final = 30.0
"""A longer pause between two probes gets a note."""


def build(steps: Steps, cluster: ClusterState, pool: str) -> Drilled:
    verdict, remedy = conclude(steps.finished, is_complete=steps.is_complete)
    return Drilled(
        started=format_time(cluster.read_at),
        address=steps.judge.address,
        pool=pool,
        mode="bgp" if steps.plan.is_routed else "layer2",
        client=steps.judge.location.source,
        nodes=steps.plan.nodes,
        steps=tuple(steps.finished),
        passed=steps.is_complete and not any(step.problem for step in steps.finished),
        verdict=verdict,
        remedy=remedy,
        notes=(*_list_untested(steps, cluster), *_list_notes(steps, cluster)),
    )


def _list_untested(steps: Steps, cluster: ClusterState) -> Iterator[str]:
    """Name the nodes and the IP family about which the result says nothing.  The start is no move."""
    kind = "power-off" if steps.plan.is_routed else "move"
    tested = {step.node for step in steps.finished if step.kind == kind and step.outage_ms is not None}
    if nodes := sorted(cluster.nodes.keys() - tested):
        yield f"not tested: {short_list(nodes, 10)} got no {kind}; choose nodes with --node"
    version, advice = (4, "omit --ipv6") if ":" in steps.judge.address else (6, "add --ipv6")
    pools, _ = read_pools(cluster.pools.values())
    if any(version in pool.versions for pool in pools):
        yield f"not tested: IPv{version} got no {kind}; {advice}"


def _list_notes(steps: Steps, cluster: ClusterState) -> Iterator[str]:
    if any(loss.rate for loss in steps.losses.values()):
        rates = ", ".join(f"{loss} through {node}" for node, loss in steps.losses.items())
        yield f"steady loss of new connections, which counts as no outage: {rates}"
    if any(
        step.kind == "power-off" and step.connections_kept < step.connections_open for step in steps.finished
    ):
        yield "a dead node takes its open connections with it"
    if not steps.judge.has_persistence:
        yield "a node lacks connection persistence, so moves reset open connections"
    if any(report.balancing.enabled for report in cluster.speaker_reports.values()):
        yield "the test Service is not balanced, because that would hide where packets enter"
    if any(step.entered_ms is not None and step.followed_ms is None for step in steps.finished):
        yield "times include the API's delay: no time of a takeover could be read from the speakers' logs"
    if (pause := max(step.precision_ms for step in steps.finished)) > COARSE_MS:
        yield f"this machine or a test pod was busy, so times can be wrong by {duration(pause)}"
    if steps.frames.obstacle:
        yield f"frames not shown: {steps.frames.obstacle}"


def _name_state(step: DrillStep) -> str:
    return "fail" if step.problem else "ok"


def _format_verdict(result: Drilled) -> str:
    return f"{'Passed' if result.passed else 'Not passed'}: {result.verdict}."


def show(command: Command, result: Drilled) -> None:
    """Print one line for each step, and the verdict."""
    command.say()
    rows = [(colour_state(_name_state(each)), each.event, each.describe()) for each in result.steps]
    command.print_table(Table("", "", "", rows=rows))
    for note in result.notes:
        command.out.say(Styled(f"note: {note}", "dim"), wrap=True)
    command.out.say(Styled(_format_verdict(result), "bold green" if result.passed else "bold red"), wrap=True)
    command.out.print_remedy(Remedy(result.remedy))


def draw(result: Drilled, steps: Steps) -> str:
    """Return `timeline.svg`, which has all that a reader needs who was not there."""
    address, seen = result.address, steps.observations
    mode = "BGP" if result.mode == "bgp" else "layer 2"
    paragraphs = [f"Remedy: {result.remedy}"] if result.remedy else []
    paragraphs.append(
        f"crier drill at {result.started}, from {result.client} to {address} (pool {result.pool}, {mode})"
    )
    marks = []
    for number, step in enumerate(result.steps, 1):
        paragraphs.append(f"{number}. {step.event} ({_name_state(step)}): {step.describe()}")
        if step.outage_ms is not None:
            resets = {address: step.connections_open - step.connections_kept}
            marks.append(Mark(steps.began_at + step.at_s, step.event, {address: step.outage_ms}, resets))
    return timeline.render(
        result.nodes,
        [Row("drill", address, seen.segments, ())],
        marks,
        steps.began_at,
        seen.now,
        thin=False,
        headline=_format_verdict(result),
        paragraphs=[*paragraphs, *(f"Note: {note}" for note in result.notes)],
    )


def write(directory: Path, result: Drilled, steps: Steps) -> list[str]:
    """Write the report, and return the names of its files.  Raises OSError."""
    texts = {
        "report.json": json.dumps(build_document("Drill", result), indent=2) + "\n",
        "timeline.svg": draw(result, steps),
    }
    directory.mkdir(parents=True, exist_ok=True)
    for name, text in texts.items():
        (directory / name).write_text(text, encoding="utf-8")
    capture_file = directory / "frames.pcap"
    if steps.frames.capture is None:
        capture_file.unlink(missing_ok=True)  # it would belong to an earlier drill
        return [*texts]
    steps.frames.capture.save(capture_file)
    return [*texts, capture_file.name]
