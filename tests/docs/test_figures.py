"""Compares the chart and the README's headline with the recorded measurements."""

import json
from statistics import median

from bench import outage_chart
from tests.docs.blocks import CHECKOUT

OUTAGES = json.loads(outage_chart.OUTAGES.read_text(encoding="utf-8"))


def test_the_chart_shows_the_recorded_outages():
    assert outage_chart.CHART.read_text(encoding="utf-8") == outage_chart.draw(OUTAGES)


def test_the_readme_has_the_recorded_medians():
    crier, metallb = (median(OUTAGES[system]) / 1000 for system in ("crier", "metallb"))
    assert f"| {crier:.2f} s | {metallb:.1f} s |" in (CHECKOUT / "README.md").read_text(encoding="utf-8")
