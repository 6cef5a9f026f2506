"""Reads the record of incidents from the status page in a real browser, on a screen as narrow as a phone's.

`look(overview, search)` returns what is visible: the labels in each row of the `timeline`, the `bars` as left
edge and width in percent, the `incidents`, and the `text` of the page.  `nights.py` has times and names.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from allocator.features.page import html
from crier.kube.model.incidents import Cause, Kind, sign
from tests.allocator.features.page.browser import run_in_browser
from tests.allocator.features.page.nights import (
    SERVICES,
    gap,
    incident,
    network_outage,
    resets,
    silence,
    summarize,
)
from tests.crier_cli.builders import AT

pytestmark = pytest.mark.system
LOOK = """
const find = (css, within = page) => [...within.querySelectorAll(css)].filter((x) => x.checkVisibility());
const read = (css, within) => find(css, within).map((x) => x.innerText);
serve(given.same);
Object.assign(page.getElementById("filter"), { value: given.search }).dispatchEvent(new Event("input"));
if (given.opens_all) for (const each of page.querySelectorAll("details")) each.open = true;
await sleep(4);  // a refresh must change nothing
const rows = find(".timeline li");
const byRow = (look) => Object.fromEntries(rows.map((x) => [x.firstChild.innerText, look(x)]));
const measure = (bar) => ["x", "width"].map((name) => Math.round(parseFloat(bar.getAttribute(name))));
return {
  timeline: byRow((row) => read("a", row)),
  bars: byRow((row) => find("rect:not(.track)", row).map(measure)),
  incidents: read(".incidents > li > div > .summary"),
  parts: read(".parts .summary"),
  names: read(".names"),
  headings: read("h2, summary"),
  text: page.body.innerText,
};
"""
QUIET = {"the network": [], "iris1": [], "iris2": [], "iris3": []}


@pytest.fixture
def look(tmp_path):
    def run(overview, search="", opens_all=False):
        page = html.page(overview, "1")
        return run_in_browser(page, LOOK, tmp_path, 390, same=page, search=search, opens_all=opens_all)

    return run


def test_repeated_pauses_between_two_outages_of_the_network_stay_apart(look):
    pauses = [silence("iris2", ago, 8) for ago in (360, 300, 240, 180)]
    night = summarize(network_outage(400, 10), *pauses, network_outage(100, 10))
    seen = look(night, opens_all=True)
    assert seen["timeline"] == QUIET | {
        "the network": ["07:53:20 to 07:53:30: failed", "07:58:20 to 07:58:30: failed"],
        "iris2": [f"07:{minute}:00 to 07:{minute}:08: paused" for minute in range(54, 58)],
    }
    assert seen["bars"]["the network"] == [[9, 2], [77, 2]]
    last, repetitions, first = seen["incidents"]
    assert last == first == "the network failed for iris1, iris2, iris3 for 10 s"
    assert "the last of 4" in repetitions
    assert seen["parts"] == ["iris2 paused for 8.0 s"] * 4


def test_an_outage_of_all_nodes_gets_no_start_that_nobody_saw(look):
    """Each controller merges all reports again, so the second time stands for its restart."""
    outage = [sign(incident(Kind.CLUSTER, 3000, 2940), node) for node in ("iris1", "iris2")]
    seen = look(summarize(outage[:1], outage))
    assert seen["timeline"] == QUIET | {"all nodes": ["unknown to 07:59:00: all Services down"]}
    assert seen["bars"]["all nodes"] == [[9, 1]]
    assert len(seen["incidents"]) == 1
    assert "all Services" in seen["text"]
    assert "at most" not in seen["text"]


def test_a_death_lists_all_that_it_has_hurt_and_only_gaps_get_a_row(look):
    fields = resets({"default/s10": 3, "shop/internal": 1200})
    death = silence("iris3", 120, 60, Cause.REBOOT, **fields)
    seen = look(summarize(death, gap(119, {"default/s10": 20, "default/s53": 50})), opens_all=True)
    assert seen["timeline"] == QUIET | {
        "iris3": ["07:58:00 to 07:59:00: rebooted"],
        "default/s10": ["07:58:01 to 07:58:21: no ready pod"],
        "default/s53": ["07:58:01 to 07:58:51: no ready pod"],
    }
    assert (len(seen["incidents"]), len(seen["parts"])) == (1, 1)
    moved, with_pods, moves, reset, of_gap = seen["names"]
    assert (moved.split(), with_pods.split()) == ([*SERVICES[:10]], [*SERVICES[10:]])
    assert moves.count("to iris1 after 96 ms") == 10
    assert "default/s10 (3) shop/internal (1,200)" in reset
    assert "default/s10 until 2027-01-15 07:58:21 UTC" in of_gap


def test_bgp_planned_work_a_deleted_node_and_20_nodes(look):
    sessions = {"iris1": AT - 290, "iris2": AT - 270}
    night = summarize(
        [incident(Kind.BGP, 300, 30, subject="tor", nodes=sessions, detail="<b>expired</b>")],
        silence("gone", 200, 100, Cause.REMOVED),
        silence("w19", 100, 40, Cause.REBOOT, is_planned=True),
        silence("w20", 86_400),
        silence("iris3", 5000, 8),
    )
    workers = [replace(night.nodes[0], name=f"w{number:02}") for number in range(4, 21)]
    night = replace(night, nodes=(*night.nodes, *workers))
    with_incidents = {
        "gone": ["07:56:40 to 07:58:20: silent, then deleted"],
        "iris1": ["07:55:00 to 07:55:10: no BGP session"],
        "iris2": ["07:55:00 to 07:55:30: no BGP session"],
        "w19": ["07:58:20 to 07:59:00: rebooted, planned"],
        "w20": ["2027-01-14 08:00:00 to now: silent"],
    }
    seen = look(night)
    assert with_incidents.items() <= seen["timeline"].items()
    assert "Reason: <b>expired</b>" in seen["text"]
    quiet = QUIET | {each.name: [] for each in workers}
    assert look(night, opens_all=True)["timeline"] == quiet | with_incidents


@pytest.mark.parametrize("search", ["s53", "10.20.30.53"])
def test_a_search_finds_each_incident_that_may_have_hit_a_service(search, look):
    only_first = {"services": {"default/s10": 0.0}, "moved": (), "takeovers": {}}
    old_gaps = [gap(90_000 + 1000 * number, {"default/s11": 5}) for number in range(30)]
    night = summarize(
        silence("iris2", 200_000, 7),
        *old_gaps,
        silence("iris3", 80_000, 6, service_total=600, **only_first),
        network_outage(900, 10),
        silence("iris1", 600, 5, **only_first),
        silence("iris3", 300, 4),
    )
    seen = look(night, search)
    assert [each.rpartition(" for ")[2] for each in seen["incidents"]] == ["4.0 s", "10 s", "6.0 s", "7.0 s"]
    assert [*seen["timeline"]] == ["the network", "iris3"]
    assert sum("(34) default/s53" in each for each in seen["headings"]) == 2


def test_a_search_without_a_match_leaves_no_empty_box(look):
    seen = look(summarize(*(silence("iris2", 1000 * number, 8) for number in range(1, 30))), "mail")
    assert seen["headings"] == []
    assert "No incident on record matches the search." in seen["text"]
