"""Compares the chart and the README's headline with the recorded measurements."""

import json
import re
from statistics import median

from bench import outage_chart
from tests.docs.blocks import CHECKOUT

OUTAGES = json.loads(outage_chart.OUTAGES.read_text(encoding="utf-8"))


def test_the_chart_shows_the_recorded_outages():
    assert outage_chart.CHART.read_text(encoding="utf-8") == outage_chart.draw(OUTAGES)


def test_the_readme_has_the_recorded_medians():
    crier, metallb = (median(OUTAGES[system]) / 1000 for system in ("crier", "metallb"))
    assert f"| {crier:.2f} s | {metallb:.1f} s |" in (CHECKOUT / "README.md").read_text(encoding="utf-8")


def read_row(words):
    """Return the first number of each cell in the benchmarks' row with these words."""
    benchmarks = (CHECKOUT / "docs/reference/benchmarks.md").read_text(encoding="utf-8")
    (row,) = (line for line in benchmarks.splitlines() if line.startswith("|") and words in line)
    return [float(number) for number in re.findall(r"\| ([\d.]+)", row)]


def test_the_readme_has_the_benchmarks_of_both_routers_and_of_the_default_kube_proxy():
    readme = (CHECKOUT / "README.md").read_text(encoding="utf-8")
    frr, bird = read_row("[failover by gossip]")
    crier = max(read_row("| new TCP connections to a VIP |")[:2])
    assert f"| {bird / 1000:.2f} s (BIRD) to {frr / 1000:.2f} s (FRR)" in readme
    assert f"| up to {crier:g} s |" in readme
