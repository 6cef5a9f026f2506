"""Runs a script on a page in a real browser, which has no window and a virtual clock."""

from __future__ import annotations

import html
import json
import os
import re
import subprocess
from typing import Final

from tests.tools.waiting import PATIENCE

BROWSER: Final = (
    "chromium", "--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--hide-scrollbars",
    "--disable-background-networking", "--disable-component-update", "--disable-sync",
    "--window-size=1280,1100", "--enable-logging=stderr", *["--no-sandbox"] * (os.geteuid() == 0),
)  # fmt: skip
RUNNER: Final = """
const frame = document.querySelector("iframe"), tab = frame.contentWindow, page = frame.contentDocument;
const sleep = (seconds) => new Promise((resolve) => setTimeout(resolve, 1000 * seconds));
const serve = (text, status = 200) => (tab.fetch = async () => ({ status, text: async () => text }));
const run = async (given) => { SCRIPT };
run(GIVEN).catch(String).then((result) => (document.body.textContent = JSON.stringify(result)));
"""


def run_in_browser(page, script, directory, width=1280, **given):
    """Show the page, and return the result of the script, which is the body of an async function.

    The script has the page's document as `page`, its window as `tab`, and the further arguments in `given`.
    `serve(text, status)` sets the response to the page's next requests, and `sleep(seconds)` takes no time.
    """
    runner = RUNNER.replace("SCRIPT", script).replace("GIVEN", json.dumps(given).replace("</", "<\\/"))
    # in a frame, because the browser's window cannot be as narrow as a phone
    (directory / "frame.html").write_text(
        f'<meta charset="utf-8"><iframe width="{width}" height="700" srcdoc="{html.escape(page)}"></iframe>'
        f"<script>onload = () => {{{runner}}}</script>",
        encoding="utf-8",
    )
    flags = f"--user-data-dir={directory}/browser", "--virtual-time-budget=120000", "--dump-dom"
    command = [*BROWSER, *flags, f"file://{directory}/frame.html"]
    dump = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=True).stdout
    return json.loads(html.unescape(re.findall("<body>(.*)</body>", dump)[0]))
