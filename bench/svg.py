"""The parts that the manual's charts share.  All sizes are in pixels."""

from __future__ import annotations

from collections.abc import Iterable


def image(width: int, height: int, parts: Iterable[str]) -> str:
    """Return an SVG image.  Its background is white, so that it is readable on a dark page, too."""
    head = (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" '
        'font-family="sans-serif" font-size="14" fill="#1f2328">'
    )
    return "\n".join([head, '<rect width="100%" height="100%" rx="6" fill="white"/>', *parts, "</svg>\n"])


def text(x: int, y: int, words: str, anchor: str = "start") -> str:
    return f'<text x="{x}" y="{y}" dy="0.35em" text-anchor="{anchor}">{words}</text>'


def box(x: int, y: int, width: int, height: int, color: str) -> str:
    return f'<rect x="{x}" y="{y}" width="{width}" height="{height}" fill="{color}"/>'
