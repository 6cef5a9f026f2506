"""Runs a script on a page in a real browser, which has no window and usually a virtual clock."""

from __future__ import annotations

import html
import itertools
import json
import os
import re
import select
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


class LiveTab:
    """Shows a URL on the real clock, and runs scripts in it by the DevTools protocol."""

    def __init__(self, processes, namespace, url, directory):
        flags = f"--user-data-dir={directory}/browser", "--remote-debugging-pipe"
        command = ["sh", "-c", 'exec "$@" 3<&0 4>&1 >&2', "sh", *BROWSER, *flags]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self._process = processes.start("browser", command, namespace=namespace, **pipes)
        self._session, self._numbers, self._unread = {}, itertools.count(1), b""
        target = self.call("Target.createTarget", url=url)
        self._session = self.call("Target.attachToTarget", flatten=True, **target)

    def call(self, method, **params):
        popen, number = self._process.popen, next(self._numbers)
        request = {"id": number, "method": method, "params": params, **self._session}
        os.write(popen.stdin.fileno(), json.dumps(request).encode() + b"\0")
        while True:
            while b"\0" not in self._unread:
                assert select.select([popen.stdout], [], [], PATIENCE)[0], self._process.tail()
                self._unread += (piece := os.read(popen.stdout.fileno(), 1 << 20))
                assert piece, self._process.tail()
            text, _, self._unread = self._unread.partition(b"\0")
            if (message := json.loads(text)).get("id") == number:
                assert "result" in message, message
                return message["result"]

    def run(self, expression):
        return self.call("Runtime.evaluate", expression=expression, returnByValue=True)["result"].get("value")

    def read(self, css):
        """Return the text of each element that matches."""
        return self.run(f"[...document.querySelectorAll({json.dumps(css)})].map((x) => x.textContent)") or []

    def close(self):
        self._process.expected = True
        self._process.kill_tree()
        self._process.popen.wait(PATIENCE)
        self._process.popen.stdin.close()
        self._process.popen.stdout.close()
