"""Shows the record of incidents as a list: each with its gaps, and with all that it has hit.

A search never hides an outage of everything, nor an incident whose lists are cut.  An address stands for the
Services that have it now.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from allocator.features.page.elements import fold_list
from allocator.features.page.name_lists import NameLists
from crier.diagnosis.incidents import IncidentLine, format_for_people, group_repetitions, summarize_group
from crier.kube.model.incidents import Kind
from crier.ops.text import escape_html

MAX_OPEN: Final = 10
"""Number of entries that are not folded."""
MAX_UNGROUPED: Final = 3
"""Number of repetitions up to which each has an entry of its own."""


def show(incidents: Sequence[IncidentLine], lists: NameLists) -> str:
    """Return the list, the newest incident first."""
    if not incidents:
        return '<p class="none">No incident is on record.</p>'
    parts: dict[str, list[IncidentLine]] = {}
    for line in reversed(incidents):
        parts.setdefault(line.part_of, []).append(line)
    entries: list[tuple[str, str]] = []  # each with its time
    for group in group_repetitions(incidents):
        singles = [(line.shown_at, _show_incident(line, parts, lists)) for line in group]
        if len(group) > MAX_UNGROUPED:
            singles = [(group[0].shown_at, _show_group(group, [entry for _, entry in singles]))]
        entries += singles
    entries.sort(key=lambda each: each[0], reverse=True)
    return fold_list("incidents", "incidents", [entry for _, entry in entries], MAX_OPEN, "older")


def _show_group(group: Sequence[IncidentLine], entries: Sequence[str]) -> str:
    each = fold_list(f"repetitions-{group[-1].id}", "parts", entries, 0, "incidents, one by one")
    text = f'<p class="summary">{escape_html(summarize_group(group))}</p>'
    return f"<li><time>{escape_html(group[0].when)}</time><div>{text}{each}</div></li>"


def _show_incident(line: IncidentLine, parts: Mapping[str, Sequence[IncidentLine]], lists: NameLists) -> str:
    """Return an entry.  `parts`: the lines that belong under each incident, by its id."""
    text = [f'<p class="summary">{escape_html(line.summary)}</p>']
    text += (f"<p><small>{escape_html(detail)}</small></p>" for detail in line.details)
    text += (
        lists.show(f"incident-{line.id}-{index}", *each) for index, each in enumerate(_list_effects(line))
    )
    if line.advice:
        text.append(f'<p class="remedy">{escape_html(line.advice)}</p>')
    if own_parts := [_show_incident(each, {}, lists) for each in parts.get(line.id, ())]:
        text.append(fold_list(f"parts-{line.id}", "parts", own_parts, MAX_UNGROUPED, "more"))
    # Such an incident may have hit a Service that it does not name, so no search hides it.
    style = ' class="any"' if line.hits_all or line.is_cut else ""
    return (
        f'<li id="incident-{escape_html(line.id)}"{style}><time>{escape_html(line.when)}</time>'
        f"<div>{''.join(text)}</div></li>"
    )


def _list_effects(line: IncidentLine) -> Iterator[tuple[str, Sequence[str], int]]:
    """Yield the title, the entries and the full length of each list."""

    def add_own_ends(names: Sequence[str]) -> list[str]:
        ends = ((name, line.ends.get(name, line.end)) for name in names)
        return [
            name if end == line.end else f"{name} until {format_for_people(end) or 'now'}"
            for name, end in ends
        ]

    if line.kind == Kind.NODE:
        yield "Services whose address moved", line.moved_services, 0
        # Earlier releases have not stored whose address has moved.
        is_known = line.moved_services or not line.moved_vip_total
        title = "Services that only had pods or connections there" if is_known else "Services that it hit"
        yield title, line.pod_services, 0
        moves = [f"{each.address} to {each.node} after {each.after_ms:,} ms" for each in line.moved_vips]
        yield "Moves", moves, line.moved_vip_total
    elif line.kind != Kind.CONNECTIONS:
        yield "Nodes", add_own_ends(line.nodes), line.node_total
        yield "Services", add_own_ends(line.services), line.service_total
    yield "Resets by Service", [f"{name} ({count:,})" for name, count in line.resets.items()], 0
