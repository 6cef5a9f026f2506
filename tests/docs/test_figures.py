"""Compares the charts and the README's table with the recorded measurements."""

import json
import re
from statistics import median

import pytest

from bench import outage_chart, request_chart
from lab.application.attempts import Attempt
from tests.docs.blocks import CHECKOUT

OUTAGES = json.loads(outage_chart.OUTAGES.read_text(encoding="utf-8"))
README = (CHECKOUT / "README.md").read_text(encoding="utf-8")
BENCHMARKS = (CHECKOUT / "docs/reference/benchmarks.md").read_text(encoding="utf-8")


def test_the_chart_shows_the_recorded_outages():
    assert outage_chart.CHART.read_text(encoding="utf-8") == outage_chart.draw(OUTAGES)
    assert f"Crier {median(OUTAGES['crier']):.0f} ms" in BENCHMARKS


def test_the_chart_shows_the_recorded_requests():
    assert request_chart.CHART.read_text(encoding="utf-8") == request_chart.draw(
        request_chart.read_recorded()
    )


def test_a_request_counts_in_the_second_in_which_it_began_or_the_node_died():
    times = ((98.5, 98.6, ""), (99.9, 165.0, "TimeoutError"), (100.2, 103.3, ""), (101.0, 101.1, ""))
    attempts = [Attempt("web", began_at, ended_at, "", error) for began_at, ended_at, error in times]
    counts = zip(request_chart.SECONDS, request_chart.count_requests(attempts, died_at=100.0), strict=True)
    assert {second: each for second, each in counts if any(each)} == {
        -2: [0, 0, 1],
        0: [1, 1, 0],
        1: [0, 0, 1],
    }


def read_shares(page, client, policy):
    """Return the percentages in each cell of the row of this client and traffic policy."""
    (row,) = re.findall(rf"^\| {client} \| `{policy}` \|(.*)\|$", page, re.MULTILINE)
    return [[float(each) for each in re.findall(r"([\d.]+) %", cell)] for cell in row.split("|")]


@pytest.mark.parametrize("policy", ["Cluster", "Local"])
def test_the_readme_has_the_benchmarks_of_the_owners_death(policy):
    """The benchmarks have two cells for each product, of which the first is the owner's."""
    connections = read_shares(BENCHMARKS, "new TCP connections", policy)
    assert read_shares(README, "new TCP connections", policy) == connections[::2]

    failed = read_shares(BENCHMARKS, "HTTP through nginx fails", policy)[::2]
    harmed = read_shares(BENCHMARKS, "it fails or takes over 1 s", policy)[::2]
    requests = read_shares(README, "HTTP requests through an ingress", policy)
    assert [cell[:-1] for cell in requests] == failed
    assert [[sum(cell)] for cell in requests] == harmed
