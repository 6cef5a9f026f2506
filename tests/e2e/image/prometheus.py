"""Evaluates the expressions of dashboards and alerts with Prometheus, on given /metrics pages."""

from __future__ import annotations

import json
import shutil
import subprocess
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Iterable, Mapping
from pathlib import Path

import pytest

from tests.tools.places import free_port
from tests.tools.waiting import PATIENCE, eventually

NOT_YET = 503
SCRAPES = 16
STEP = 60
AGE = 4 * 3600
"""Age of the data in seconds.  Prometheus only loads blocks of data that are complete."""


def answers(pages: Mapping[str, str], expressions: Iterable[str], directory: Path) -> dict[str, int]:
    """Return the number of series of each expression, as if the pages had been scraped for 15 minutes.

    The keys of `pages` are pods.
    """
    program = shutil.which("prometheus")
    assert program is not None, "prometheus (Debian package) is part of the setup"
    moment = int(time.time()) - AGE
    series, data = directory / "pages.txt", directory / "data"
    series.write_text("".join(samples(pages, moment)) + "# EOF\n", encoding="utf-8")
    load = ["promtool", "tsdb", "create-blocks-from", "openmetrics", str(series), str(data)]
    done = subprocess.run(load, capture_output=True, text=True, timeout=PATIENCE, check=False)
    assert done.returncode == 0, done.stderr
    (directory / "prometheus.yml").write_text("{}\n", encoding="utf-8")
    port = free_port()
    command = [program, f"--config.file={directory}/prometheus.yml", f"--storage.tsdb.path={data}"]
    command += [f"--web.listen-address=127.0.0.1:{port}", "--storage.tsdb.retention.time=1y"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            return {expression: ask(port, expression, moment) for expression in expressions}
        finally:
            process.kill()


def samples(pages: Mapping[str, str], moment: int) -> Iterable[str]:
    for pod, page in pages.items():
        for line in page.splitlines():
            if line.startswith("#"):
                continue
            name, _, value = line.rpartition(" ")
            labelled = f'{name[:-1]},pod="{pod}"}}' if name.endswith("}") else f'{name}{{pod="{pod}"}}'
            for number in range(SCRAPES):
                yield f"{labelled} {value} {moment - STEP * (SCRAPES - 1 - number)}\n"


def ask(port: int, expression: str, moment: int) -> int:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    query = urllib.parse.urlencode({"query": expression, "time": moment})
    for attempt in eventually(urllib.error.URLError):
        with attempt:
            try:
                with opener.open(f"http://127.0.0.1:{port}/api/v1/query?{query}", timeout=PATIENCE) as answer:
                    found = json.load(answer)["data"]["result"]
            except urllib.error.HTTPError as refused:
                with refused:
                    if refused.code != NOT_YET:
                        pytest.fail(f"{expression}: {refused}")
                    raise
    return len(found)
