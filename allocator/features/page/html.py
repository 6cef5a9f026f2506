"""Renders the controller's status page as HTML, from the overview that `crier status` also shows.

The document contains its style and script, so it works offline.  The Content-Security-Policy allows only this
style and this script, by their digests.  All text from the cluster is escaped.

The `Overview` has one *line* for each VIP, node, pool and controller, and the problems that the diagnosis has
found.  A VIP's *owner* is the node that responds to ARP and NDP for it.

In a `table`, a heading that begins with `#` marks a column of numbers.
"""

from __future__ import annotations

import base64
import hashlib
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from functools import cache, partial
from importlib import resources
from typing import Final

from allocator.features.page import incidents, timeline
from allocator.features.page.elements import (
    Row,
    collapsible,
    coloured_node,
    fold_list,
    section,
    state_badge,
    table,
)
from allocator.features.page.name_lists import NameLists
from crier.diagnosis.history import Move
from crier.diagnosis.lines import ControllerLine, FamilyLine, NodeLine, PoolLine, format_large_count
from crier.diagnosis.overview import Overview, Problem
from crier.diagnosis.scales import HEALTH_IN_WORDS
from crier.diagnosis.vips import VipLine
from crier.election.ranking import Reason
from crier.election.reason_texts import describe_owner
from crier.ops.text import escape_html

MAX_ROWS: Final = 1000
"""Largest number of VIPs, and of problems, in the page.  The JSON document contains all."""
MAX_LISTED_SHARES: Final = 10
"""Largest number of nodes whose shares of a VIP's connections (`--balance`) are listed."""
MAX_UNGROUPED_VIPS: Final = 20
"""If there are more VIPs, they are grouped by pool, and the faulty ones are also listed on top."""
MAX_NODES: Final = 12
"""If there are more nodes, those without problems are folded."""
MAX_OPEN_PROBLEMS: Final = 50
MAX_OPEN_MOVES: Final = 5
PALETTE: Final = 8
"""Number of colours for nodes in the style sheet."""


@cache
def asset(name: str) -> str:
    return (resources.files("allocator.features.page") / name).read_text(encoding="utf-8")


@cache
def headers() -> tuple[tuple[str, str], ...]:
    """Return headers that let the browser use only this page's own style and script."""
    policy = [
        "default-src 'none'",
        f"style-src '{_digest(asset('page.css'))}'",
        f"script-src '{_digest(asset('page.js'))}'",
        "connect-src 'self'",
        "img-src data:",  # an empty icon, so that browsers do not request /favicon.ico
        "base-uri 'none'",
        "form-action 'none'",
        "frame-ancestors 'none'",
    ]
    return (
        ("content-security-policy", "; ".join(policy)),
        ("x-content-type-options", "nosniff"),
        ("referrer-policy", "no-referrer"),
    )


def _digest(text: str) -> str:
    return "sha256-" + base64.b64encode(hashlib.sha256(text.encode()).digest()).decode()


def page(
    overview: Overview | None, version: str, failure: str = "", connections: Mapping[str, int] | None = None
) -> str:
    """Return the page.

    `overview`: the last known state; None if there is none.  `failure`: why there is no newer one.
    `connections`: the number of open connections that each node serves, where it is known.
    """
    notice = f'<p class="notice" role="alert">{escape_html(failure)}</p>' if failure else ""
    tone, verdict = ("bad", "out of date") if failure or overview is None else _judge(overview)
    # The values for the placeholders in `_FRAME`.
    parts = {"summary": "", "problems": "", "vips": "", "rest": "", "lists": ""}
    if overview is not None:
        colours = {line.name: index % PALETTE for index, line in enumerate(overview.nodes)}
        problems = [problem for problem in overview.problems if problem.severity != "info"]
        hints = [problem for problem in overview.problems if problem.severity == "info"]
        lists = NameLists(overview.vips)
        parts = {
            "summary": _summary(overview),
            "problems": _problems("Problems", problems, lists) + _problems("Hints", hints, lists),
            "vips": _vips(overview, colours),
            "rest": "\n".join(_sections_below_vips(overview, colours, connections or {}, lists)),
            "lists": lists.show_hidden_copies(),
        }
    parts |= {"tone": tone, "verdict": verdict, "notice": notice, "version": escape_html(version)}
    return _FRAME.format(css=asset("page.css"), js=asset("page.js"), **parts)


def _count(number: int, noun: str) -> str:
    return f"{number} {noun}{'' if number == 1 else 's'}"


def _sections_below_vips(
    overview: Overview, colours: Mapping[str, int], connections: Mapping[str, int], lists: NameLists
) -> Iterable[str]:
    yield section("Timeline", "the last hour, in UTC", timeline.draw(overview, lists))
    order = "the newest first; crier history prints them"
    yield section("Incidents", order, incidents.show(overview.incidents, lists))
    if overview.moves:
        yield section("Moves", f"the newest {len(overview.moves)}", _moves(overview, colours))
    yield '<div class="two">'
    yield section("Nodes", f"{len(overview.nodes)}", _nodes(overview.nodes, colours, connections))
    yield section("Pools", f"{len(overview.pools)}", _pools(overview.pools))
    yield "</div>"
    yield section("Controllers", "", _controllers(overview.controllers))


def _judge(overview: Overview) -> tuple[str, str]:
    """Return the colour and the words for the header and the tab's title."""
    count = sum(problem.severity != "info" for problem in overview.problems)
    if not overview.healthy:
        is_silent = {node.responding for node in overview.nodes if node.speaker} == {False}
        return "bad", "no speaker answers" if is_silent else _count(count, "problem")
    return ("warn", _count(count, "warning")) if count else ("good", "no problems found")


def _summary(overview: Overview) -> str:
    note = escape_html(overview.unasked_note)
    return (
        f"<p>{_count(len(overview.vips), 'VIP')} on {_count(len(overview.nodes), 'node')}, "
        f"namespace {escape_html(overview.namespace)}"
        f"{'. ' if overview.untested_warning else ''}{overview.untested_warning}</p>"
        f"{note and f'<p><small>{note}</small></p>'}"
        f'<p class="when">as of <time datetime="{overview.at}">{overview.at.replace("T", " ")}</time></p>'
    )


def _problems(title: str, problems: Sequence[Problem], lists: NameLists) -> str:
    """Return one entry for each cause, with its remedy."""
    if not problems:
        return ""
    entries = []
    for index, problem in enumerate(problems[:MAX_ROWS]):
        text = problem.text
        heading = "" if problem.about == problem.check else problem.about  # a check's name is internal
        parts = [f"<p><strong>{escape_html(heading)}</strong> {escape_html(text.summary)}</p>"]
        lines = *text.details, *(f"possible cause: {cause}" for cause in text.causes)
        parts += (f"<p>{escape_html(line)}</p>" for line in lines)
        words, command = problem.fix.words, problem.fix.command
        if words:
            parts.append(f'<p class="remedy">{escape_html(words)}{":" if command else ""}</p>')
        if command:
            button = f'<button class="copy" aria-label="Copy {escape_html(command)}">Copy</button>'
            parts.append(f'<div class="command"><pre>{escape_html(command)}</pre>{button}</div>')
        if len(problem.addresses) > 1:
            parts.append(lists.show(f"{title.lower()}-{index}", "Addresses", problem.addresses))
        entries.append(f"<li>{state_badge(problem.severity)}<div>{''.join(parts)}</div></li>")
    count = f"the first {MAX_ROWS} of {len(problems)}" if len(problems) > MAX_ROWS else f"{len(problems)}"
    return section(title, count, fold_list(f"more-{title}", "problems", entries, MAX_OPEN_PROBLEMS, "more"))


# ------------------------------------------------------------------------------------------------- VIPs


def _vips(overview: Overview, colours: Mapping[str, int]) -> str:
    vips, shown = overview.vips, overview.vips[:MAX_ROWS]
    count = f"the first {MAX_ROWS} of {len(vips)}" if len(vips) > MAX_ROWS else f"{len(vips)}"
    arrivals = {(move.service, move.node): move for move in reversed(overview.moves) if not move.second}
    show = partial(_vip_table, colours=colours, arrivals=arrivals)
    if len(vips) <= MAX_UNGROUPED_VIPS:
        return section("VIPs", count, show("Virtual addresses and their owners", shown))
    # A row stays in its group whatever its health, so that it can be watched during a failover.
    faulty = [vip for vip in vips if vip.cause and vip.health != "unknown"][:MAX_ROWS]
    parts = [f"<div>{show('Addresses with a fault', faulty) if faulty else ''}</div>"]
    for pool in sorted({vip.pool for vip in shown}):
        members = [vip for vip in shown if vip.pool == pool]
        where = f"pool {pool}" if pool else "no pool"
        healths = sorted(Counter(vip.shown_health for vip in members).items())
        summary = " ".join((escape_html(where), *(f"{state_badge(word)} <b>{n}</b>" for word, n in healths)))
        parts.append(collapsible(f"vips-{pool}", summary, show(f"Addresses of {where}", members)))
    return section("VIPs", count, "".join(parts))


def _vip_table(
    caption: str,
    vips: Iterable[VipLine],
    colours: Mapping[str, int],
    arrivals: Mapping[tuple[str, str], Move],
) -> str:
    rows = []
    for vip in vips:
        note = f" <small>{escape_html(vip.note)}</small>" if vip.note else ""
        bgp = f" <small>from {escape_html(', '.join(vip.bgp_nodes))}</small>" if vip.bgp_nodes else ""
        # The tooltip explains the health.  For a healthy VIP with only BGP, it has the evidence instead.
        meaning = vip.seen if vip.is_bgp_only and vip.health == "ok" else HEALTH_IN_WORDS[vip.shown_health]
        arrival = arrivals.get((vip.services[0], vip.owner)) if vip.services else None
        rows.append(
            (
                f"<code>{escape_html(vip.address)}</code>",
                f"{state_badge(vip.shown_health, meaning)}{note}",
                f"{coloured_node(vip.owner, colours)}{_reason(vip, arrival)}{_shares(vip)}",
                escape_html(", ".join(vip.services)),
                f"{escape_html(', '.join(vip.protocols) or '–')}{bgp}",
                escape_html(vip.pool or "–"),
            )
        )
    # The most important columns come first.  A phone shows only the first four, in two lines.
    heads = ("Address", "Health", "Owner", "Service", "By", "Pool")
    return table(caption, heads, rows, "No Service has an address yet.", "vips")


def _reason(vip: VipLine, arrival: Move | None) -> str:
    """Return why the owner has the VIP.  That it has simply stayed there is not worth a line."""
    text = describe_owner(vip.reason, vip.reason_until)
    if vip.reason in ("", Reason.PLACED, Reason.STAYS):
        text = f"moved here: {arrival.why}" if arrival and arrival.before and arrival.why else ""
    return f' <small class="parts reason">{escape_html(text)}</small>' if text else ""


def _shares(vip: VipLine) -> str:
    """Return the part of the connections that each node serves, if the owner passes some on."""
    if len(vip.shares) < 2:
        return ""
    shares = [f"{len(vip.shares)} nodes"]
    if len(vip.shares) <= MAX_LISTED_SHARES:
        shares = [
            f"<span>{escape_html(name)} {share:.0%}</span>" for name, share in sorted(vip.shares.items())
        ]
    return f' <small class="parts">serving: {", ".join(shares)}</small>'


# -------------------------------------------------------------------------- nodes, pools, controllers


def _nodes(nodes: Sequence[NodeLine], colours: Mapping[str, int], connections: Mapping[str, int]) -> str:
    def show(caption: str, lines: Iterable[NodeLine], empty_text: str = "") -> str:
        rows = [_node_row(line, colours, connections.get(line.name)) for line in lines]
        return table(caption, ("Node", "Gossip", "#Reached by", "#VIPs", "#Connections"), rows, empty_text)

    if len(nodes) <= MAX_NODES:
        return show("Nodes", nodes, "No node is known.")
    working = [line for line in nodes if not line.is_unusual]
    unusual = [line for line in nodes if line.is_unusual]
    unusual_table = show("Nodes with a note", unusual) if unusual else ""
    working_table = show("Nodes that work", working)
    return unusual_table + collapsible("nodes-well", f"{len(working)} nodes work", working_table)


def _node_row(line: NodeLine, colours: Mapping[str, int], connections: int | None) -> Row:
    note = f"<br><small>{escape_html(line.note)}</small>" if line.note else ""
    # `away`: only the kernel replies, not the speaker.  `asked` is the number of other speakers that have
    # responded, and `reachable_for` the number of those that reach this node by gossip.
    state = "away" if line.away else line.state
    if not state and line.speaker and (line.asked or not line.responding):  # gossip forgets the dead
        state = "unreachable"
    return (
        f"{coloured_node(line.name, colours)}{note}",
        state_badge(state) if state else "–",
        f"{line.reachable_for} of {line.asked}" if line.asked else "–",
        str(line.vips),
        "–" if connections is None else f"{connections:,}",
    )


def _pools(pools: Iterable[PoolLine]) -> str:
    rows = []
    for pool in pools:
        all_families = FamilyLine("", pool.addresses, pool.assigned, pool.available, pool.used_percent)
        rows += [_pool_row(pool.name, family) for family in pool.families or (all_families,)]
    return table("Address pools", ("Pool", "Used", "#Given", "#Free"), rows, "There is no IPAddressPool.")


def _pool_row(name: str, family: FamilyLine) -> Row:
    total = format_large_count(family.assigned + family.available)
    label = f"{family.assigned} of {total} {family.name} addresses of {name} in use"
    ranges = "".join(f'<small class="parts">{escape_html(entry)}</small>' for entry in family.addresses)
    meter = (
        f'<meter min="0" max="100" low="80" high="95" optimum="0" value="{family.used_percent}" '
        f'aria-label="{escape_html(label)}" title="{escape_html(label)}">{family.used_percent:g} %</meter>'
    )
    pool = f"{escape_html(name)} <small>{family.name}</small>{ranges}"
    return pool, meter, str(family.assigned), format_large_count(family.available)


def _controllers(controllers: Iterable[ControllerLine]) -> str:
    rows = [
        (
            escape_html(controller.pod),
            escape_html(controller.node or "–"),
            _LEADER if controller.leading else "standby",
            escape_html(controller.error),
        )
        for controller in controllers
    ]
    return table("Controllers", ("Pod", "Node", "Role", "Note"), rows, "No controller's pod is known.")


def _moves(overview: Overview, colours: Mapping[str, int]) -> str:
    rows = [
        (
            f"<code>{escape_html(move.at.replace('T', ' ').replace('Z', ''))}</code>",
            escape_html(move.service),
            coloured_node("" if move.second else move.before, colours),
            ("stayed on " if move.second else "") + coloured_node(move.node, colours),
            escape_html(move.why or move.protocol),
        )
        for move in overview.moves
    ]
    heads = ("When (UTC)", "Service", "From", "To", "Why")
    newest = table("Moves, the newest first", heads, rows[:MAX_OPEN_MOVES], "", "moves")
    if len(rows) <= MAX_OPEN_MOVES:
        return newest
    older = table("Older moves", heads, rows[MAX_OPEN_MOVES:], "", "moves")
    return newest + collapsible("moves", f"{len(rows) - MAX_OPEN_MOVES} older", older)


_LEADER: Final = '<span class="tag good">leader</span>'
_FRAME: Final = """<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>{verdict} – Crier</title>
<link rel="icon" href="data:,">
<style>{css}</style>
</head>
<body>
<header id="head"><h1>Crier</h1><span class="tag {tone}" role="status">{verdict}</span>{summary}</header>
<main>
<div id="notice">{notice}</div>
<p id="find"><input id="filter" type="search" aria-label="Filter the page" \
placeholder="Find an address, Service, node or pool" autocomplete="off" spellcheck="false"></p>
<p id="no-match" class="none" role="status" hidden>No VIP on this page matches the search.</p>
<p id="no-incident" class="none" role="status" hidden>No incident on record matches the search.</p>
<p id="hidden-problems" class="none" role="status" hidden>The search hides some problems.</p>
<div id="problems">{problems}</div>
<div id="vips">{vips}</div>
<div id="rest">{rest}</div>
<div id="lists" hidden>{lists}</div>
</main>
<footer><p>Crier {version}. Read-only; <code>crier doctor</code> runs more checks. \
As JSON: <a href="page.json">page.json</a>.</p></footer>
<script>{js}</script>
</body>
</html>
"""
