"""Shows the status page in a real browser: its layout, its refresh, and its search field.

The script `MEASURE` reports the page's `width`, the texts that are `cut` off by their section, and the number
of lines `shown`.  `overview_with_a_move()` is the data of a small cluster with a dead node.
"""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Final

import pytest

from allocator.features.page import html
from crier.diagnosis.history import Move
from crier.diagnosis.incidents import describe_incidents
from crier.diagnosis.lines import FamilyLine
from crier.diagnosis.message import Message
from crier.diagnosis.overview import Overview, Problem, overview
from crier.kube.model.incidents import Cause, Incident, Kind
from tests.allocator.features.page.browser import run_in_browser
from tests.allocator.features.page.builders import overview_with_a_move
from tests.crier_cli.builders import AT, NODES, cluster

pytestmark = pytest.mark.system
LONG: Final = "worker-large-0123456789abcdef.rack-17.frankfurt.example.internal"
MEASURE: Final = """
const cut = [];
for (const each of page.querySelectorAll("details")) each.open = true;
await sleep(0.1);
const texts = page.createTreeWalker(page.body, NodeFilter.SHOW_TEXT), range = page.createRange();
let shown = 0;
for (let text; (text = texts.nextNode()); ) {
  if (text.parentElement.closest("caption")) continue;  // only for screen readers
  const frame = text.parentElement.closest("svg, section, body").getBoundingClientRect();
  range.selectNode(text);
  const boxes = [...range.getClientRects()];
  shown += boxes.length;
  if (boxes.some((box) => box.left < frame.left - 1 || box.right > frame.right + 1)) cut.push(text.data);
}
return { width: page.documentElement.scrollWidth, cut, shown };
"""


def crowded() -> Overview:
    """Return a cluster with long names, addresses and texts in every part of the page."""
    usual = overview_with_a_move()
    address, service = "2001:db8:1234:5678:9abc:def0:1234:5678", f"{'n' * 40}/{'s' * 63}"
    shares = dict.fromkeys((LONG, "iris1", "iris2", "iris3"), 0.25)
    vip = replace(usual.vips[0], address=address, services=(service,), owner=LONG, shares=shares)
    # A pool's entries, assigned and free addresses, and percentage in use.
    family = FamilyLine("IPv6", (f"{address}-{address}",), 3, 2**62, 0.0)
    services = {f"{service[:-1]}{number}": AT - number for number in range(9)}
    record = (
        Incident(kind=Kind.NODE, subject=LONG, begin=AT - 90, services=services),
        Incident(kind=Kind.SERVICE, cause=Cause.NO_POD, begin=AT - 89, end=AT, services=services),
    )
    return replace(
        usual,
        incidents=describe_incidents(record),
        vips=(*usual.vips, vip),
        nodes=(*usual.nodes, replace(usual.nodes[0], name=LONG, error=f"no answer from {address}")),
        pools=(*usual.pools, replace(usual.pools[0], name="p" * 63, families=(family,))),
        controllers=tuple(replace(each, node=LONG) for each in usual.controllers),
        moves=(*usual.moves, replace(usual.moves[0], service=service, node=LONG)),
        problems=(
            *usual.problems,
            Problem("info", service, Message(f"is on {LONG}"), addresses=(address, "10.0.0.1")),
        ),
    )


@pytest.mark.parametrize("width", [390, 768, 1280])
def test_nothing_is_cut_off(width: int, tmp_path: Path) -> None:
    page = html.page(crowded(), "1", connections={"iris1": 1_048_576})  # "1" is the version
    found = run_in_browser(page, MEASURE, tmp_path, width)
    assert (found["cut"], found["width"]) == ([], width)
    assert found["shown"] > 50  # the page was really rendered


@pytest.mark.parametrize("width", [700, 850, 940])
def test_addresses_and_names_stay_on_one_line(width, tmp_path):
    usual = overview_with_a_move()
    note = "no node replies to ARP for this address, although one has it " * 2
    vip = replace(usual.vips[0], address="192.168.100.200", owner="kind-worker2", note=note)
    script = """
    const texts = page.createTreeWalker(page.querySelector(".vips"), NodeFilter.SHOW_TEXT), lines = [];
    for (let text, range = page.createRange(); (text = texts.nextNode()); ) {
      range.selectNode(text);
      if (given.words.includes(text.data)) lines.push(range.getClientRects().length);
    }
    return lines;
    """
    page = html.page(replace(usual, vips=(vip,)), "1")
    assert run_in_browser(page, script, tmp_path, width, words=[vip.address, vip.owner]) == [1, 1]


def test_a_selection_delays_nothing_and_survives(tmp_path):
    before = overview(cluster())
    after = replace(overview_with_a_move(), vips=(replace(before.vips[0], owner="elsewhere"),))
    script = """
    tab.getSelection().selectAllChildren(page.querySelector(".vips code"));
    serve(given.after);
    await sleep(4);
    const owner = page.querySelector(".vips [data-head=Owner]");
    return [owner.textContent, String(tab.getSelection()), page.title];
    """
    owner, selected, title = run_in_browser(
        html.page(before, "1"), script, tmp_path, after=html.page(after, "1")
    )
    assert (owner, selected, title) == ("elsewhere", "10.20.30.1", "1 problem – Crier")


FAILURES = {
    "silent": """tab.fetch = (_, { signal }) => new Promise((_, reject) => (signal.onabort = reject));""",
    "stopped": """tab.fetch = async () => { throw new TypeError("Failed to fetch"); };""",
    "failing proxy": """serve("no healthy upstream", 503);""",
    "without the API": """serve(given.stale, 503);""",
}


@pytest.mark.parametrize("failure", FAILURES)
def test_a_server_that_fails_is_shown_in_view_and_in_the_title_until_it_works(failure, tmp_path):
    healthy = overview(cluster({f"s{number}": (f"10.20.30.{number}",) for number in range(1, 20)}))
    page, stale = html.page(healthy, "1"), html.page(healthy, "1", "The Kubernetes API does not answer.")
    script = f"""
    const look = () => {{
      const box = page.querySelector(".notice")?.getBoundingClientRect();
      return [page.title, page.querySelector("#head .tag").className, box?.top >= 0 && tab.scrollY > 200];
    }};
    tab.scrollTo(0, 500);
    {FAILURES[failure]}
    await sleep(10);
    const during = look();
    serve(given.same);
    await sleep(35);
    return [during, look()];
    """
    assert run_in_browser(page, script, tmp_path, same=page, stale=stale) == [
        ["out of date – Crier", "tag bad", True],
        ["no problems found – Crier", "tag good", False],
    ]


def test_a_slow_response_does_not_delay_the_next_request(tmp_path):
    page = html.page(overview_with_a_move(), "1")
    script = """
    let requests = 0;
    tab.fetch = async () => (requests++, await sleep(3), { text: async () => given.same });
    await sleep(31);
    return requests;
    """
    assert run_in_browser(page, script, tmp_path, same=page) == 5


def test_the_search_filters_vips_and_moves_and_says_when_nothing_matches(tmp_path):
    page = html.page(overview_with_a_move(), "1")
    script = """
    const field = page.getElementById("filter"), results = [];
    serve(given.same);
    for (field.value of ["WEB", "mail", ""]) {
      field.dispatchEvent(new Event("input"));
      await sleep(4);
      const count = (css) => [...page.querySelectorAll(css)].filter((x) => x.checkVisibility()).length;
      results.push(["#filter", ".vips tbody tr", ".moves tbody tr", "#no-match"].map(count));
    }
    return results;
    """
    assert run_in_browser(page, script, tmp_path, same=page) == [[1, 1, 2, 0], [1, 0, 0, 1], [1, 1, 2, 0]]


def test_a_button_copies_the_command_and_keeps_the_focus(tmp_path):
    state = overview_with_a_move()
    script = """
    let copied;
    Object.defineProperty(tab.navigator, "clipboard", { value: { writeText: (text) => (copied = text) } });
    page.querySelector("button.copy").focus();
    serve(given.later);
    await sleep(4);
    page.activeElement.click();
    await sleep(0.1);
    return [copied, page.activeElement.textContent];
    """
    later = html.page(replace(state, problems=(*state.problems, Problem("error", "x", Message("y")))), "1")
    assert state.problems[0].command
    assert run_in_browser(html.page(state, "1"), script, tmp_path, later=later) == [
        state.problems[0].command,
        "Copied",
    ]


def test_the_search_finds_each_service_in_the_moves_and_the_problems(tmp_path):
    state = overview(cluster({f"s{number}": (f"10.20.30.{number}",) for number in range(10, 70)}))
    moves = tuple(Move(state.at, vip.services[0], vip.owner, "layer2", "") for vip in state.vips)
    problems = tuple(Problem("error", name, Message("fails")) for name in ("default/s10", "default/s69"))
    script = """
    const field = Object.assign(page.getElementById("filter"), { value: "s69" });
    field.dispatchEvent(new Event("input"));
    const count = (css) => [...page.querySelectorAll(css)].filter((x) => x.checkVisibility()).length;
    return [".moves tbody tr", ".problems li"].map(count);
    """
    page = html.page(replace(state, moves=moves, problems=problems), "1")
    assert run_in_browser(page, script, tmp_path) == [1, 1]


def test_a_row_stays_in_view_when_its_health_changes(tmp_path):
    services = {f"s{number}": (f"10.20.30.{number}",) for number in range(10, 40)}
    before, after = cluster(services), cluster(services, silent=NODES)
    script = """
    page.querySelector("#vips details").open = true;
    serve(given.after);
    await sleep(4);
    const shown = [...page.querySelectorAll(".vips .tag")].filter((x) => x.checkVisibility());
    return shown.map((x) => x.textContent);
    """
    pages = [html.page(overview(each), "1") for each in (before, after)]
    assert run_in_browser(pages[0], script, tmp_path, after=pages[1]) == ["unknown"] * 30


def test_a_connection_that_hangs_does_not_hold_up_the_next_one(tmp_path):
    page = html.page(overview(cluster()), "1")
    script = f"""
    {FAILURES["silent"]}
    await sleep(4);
    serve(given.same);
    const titles = new Set();
    await sleep(6);
    for (let second = 0; second < 40; second++, await sleep(1)) titles.add(page.title);
    return [...titles];
    """
    assert run_in_browser(page, script, tmp_path, same=page) == ["no problems found – Crier"]


def test_the_search_ignores_reasons_says_what_it_hides_and_closes_its_groups(tmp_path):
    state = overview(cluster({f"s{number}": (f"10.20.30.{number}",) for number in range(10, 70)}))
    moves = tuple(
        Move(state.at, vip.services[0], vip.owner, "layer2", "old", "old died") for vip in state.vips
    )
    script = """
    const field = page.getElementById("filter"), results = [];
    const count = (css) => [...page.querySelectorAll(css)].filter((x) => x.checkVisibility()).length;
    for (field.value of ["died", "s69", ""]) {
      field.dispatchEvent(new Event("input"));
      results.push([".vips tbody tr", "#hidden-problems"].map(count));
    }
    return [...results, count("details[open]")];
    """
    page = html.page(replace(state, moves=moves, problems=(Problem("error", "x", Message("fails")),)), "1")
    assert run_in_browser(page, script, tmp_path) == [[0, 1], [1, 1], [0, 0], 0]
