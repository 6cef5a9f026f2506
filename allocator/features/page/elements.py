"""Builds the HTML elements from which `html.py` makes the status page.  Text from the cluster is escaped."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TypeAlias

from crier.diagnosis.scales import TONES
from crier.ops.text import escape_html

Row: TypeAlias = tuple[str, ...]
"""The HTML of each cell."""


def state_badge(word: str, title: str = "") -> str:
    """Return a state such as "ok" as a coloured label.  `title` is its tooltip."""
    explained = f' title="{escape_html(title)}"' if title else ""
    return f'<span class="tag {TONES.get(word, "plain")}"{explained}>{escape_html(word)}</span>'


def coloured_node(name: str, colours: Mapping[str, int]) -> str:
    """Return the name of a node, with a dot in its colour.

    `colours`: the number of each node's colour in the style sheet.
    """
    if not name:
        return "–"
    number = colours.get(name)
    dot = f'<span class="dot n{number}" aria-hidden="true"></span>' if number is not None else ""
    return f"{dot}{escape_html(name)}"


def section(title: str, count: str, body: str) -> str:
    small = f" <small>{escape_html(count)}</small>" if count else ""
    return f"<section><h2>{escape_html(title)}{small}</h2>{body}</section>"


def collapsible(name: str, summary: str, body: str) -> str:
    """Return a collapsible part.  `name`: its id, which keeps it open when the page is refreshed."""
    return f'<details id="{escape_html(name)}"><summary>{summary}</summary>{body}</details>'


def fold_list(name: str, css_class: str, entries: Sequence[str], open_count: int, noun: str) -> str:
    """Return `<li>` entries.  Those beyond `open_count` are folded under their number and `noun`."""
    first, rest = entries[:open_count], entries[open_count:]
    shown = f'<ul class="{css_class}">{"".join(first)}</ul>' if first else ""
    folded = f'<ul class="{css_class}">{"".join(rest)}</ul>'
    return shown + (collapsible(name, f"{len(rest):,} {noun}", folded) if rest else "")


def table(
    caption: str, heads: Sequence[str], rows: Sequence[Row], empty_text: str, css_class: str = ""
) -> str:
    """Return a table, or the text `empty_text` if there are no rows.

    A column whose heading begins with # contains numbers.  Each cell carries its heading, because a phone
    shows each row as a paragraph.
    """
    if not rows:
        return f'<p class="none">{escape_html(empty_text)}</p>'
    columns = [
        (escape_html(head.lstrip("#")), ' class="number"' if head[:1] == "#" else "") for head in heads
    ]
    heading_cells = "".join(f'<th scope="col"{style}>{name}</th>' for name, style in columns)
    cell_tags = [f'<td data-head="{name}"{style}>' for name, style in columns]
    row_cells = (
        "".join(f"{start}{cell}</td>" for start, cell in zip(cell_tags, row, strict=True)) for row in rows
    )
    style = f' class="{css_class}"' if css_class else ""
    return (
        f"<table{style}><caption>{escape_html(caption)}</caption><thead><tr>{heading_cells}</tr></thead>"
        f"<tbody>{''.join(f'<tr>{line}</tr>' for line in row_cells)}</tbody></table>"
    )
