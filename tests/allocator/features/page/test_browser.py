"""Shows the status page in a real browser, as wide as a phone and as a desktop.

The page is in an iframe, and the script `MEASURE` reports its `width`, the texts that are `cut` off by their
section, and the number of lines `shown`.  `overview_with_a_move()` is the data of a small cluster.
"""

from __future__ import annotations

import html as entities
import json
import re
import subprocess
from dataclasses import replace
from pathlib import Path
from typing import Final

import pytest

from allocator.features.page import html
from crier.diagnosis.lines import FamilyLine
from crier.diagnosis.message import Message
from crier.diagnosis.overview import Overview, Problem
from tests.allocator.features.page.browser import BROWSER
from tests.allocator.features.page.builders import overview_with_a_move
from tests.tools.waiting import PATIENCE

pytestmark = pytest.mark.system
LONG: Final = "worker-large-0123456789abcdef.rack-17.frankfurt.example.internal"
MEASURE: Final = """
const page = document.querySelector("iframe").contentDocument, cut = [];
for (const each of page.querySelectorAll("details")) each.open = true;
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
document.body.textContent = JSON.stringify({ width: page.documentElement.scrollWidth, cut, shown });
"""


def crowded() -> Overview:
    """Return a cluster with long names, addresses and texts in every part of the page."""
    usual = overview_with_a_move()
    address, service = "2001:db8:1234:5678:9abc:def0:1234:5678", f"{'n' * 40}/{'s' * 63}"
    shares = dict.fromkeys((LONG, "iris1", "iris2", "iris3"), 0.25)
    vip = replace(usual.vips[0], address=address, services=(service,), owner=LONG, shares=shares)
    # A pool's entries, assigned and free addresses, and percentage in use.
    family = FamilyLine("IPv6", (f"{address}-{address}",), 3, 2**62, 0.0)
    return replace(
        usual,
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


@pytest.mark.parametrize("width", [390, 1280])
def test_nothing_is_cut_off(width: int, tmp_path: Path) -> None:
    page = html.page(crowded(), "1", connections={"iris1": 1_048_576})  # "1" is the version
    # in a frame, because the browser's window cannot be as narrow as a phone
    (tmp_path / "frame.html").write_text(
        f'<meta charset="utf-8"><iframe width="{width}" height="3000" srcdoc="{entities.escape(page)}">'
        f"</iframe><script>onload = () => {{{MEASURE}}}</script>",
        encoding="utf-8",
    )
    command = [*BROWSER, f"--user-data-dir={tmp_path}/browser", "--dump-dom", f"file://{tmp_path}/frame.html"]
    dump = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=True).stdout
    found = json.loads(entities.unescape(re.findall("<body>(.*)</body>", dump)[0]))
    assert (found["cut"], found["width"]) == ([], width)
    assert found["shown"] > 50  # the page was really rendered
