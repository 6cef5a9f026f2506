"""Runs the controller as a process, and has a pool and a Service for it."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import urllib.request
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.tools.contained import note_log
from tests.tools.places import free_port
from tests.tools.waiting import PATIENCE

ENVIRON = {"METALLB_NAMESPACE": "metallb-system", "METALLB_POD_NAME": "controller-0"}


class Program:
    def __init__(self, process: subprocess.Popen[str], port: int) -> None:
        self.process = process
        self.port = port

    def until(self, event: str, **fields: object) -> dict[str, Any]:
        """Read log lines until one has this event and these fields, and return it."""
        assert self.process.stdout is not None
        for text in self.process.stdout:
            note_log(text)
            line: dict[str, Any] = json.loads(text)
            if line["event"] == event and fields.items() <= line.items():
                return line
        raise AssertionError(f"it ended without {event}")

    def ask(self, path: str) -> bytes:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(f"http://127.0.0.1:{self.port}{path}", timeout=PATIENCE) as answer:
            return bytes(answer.read())

    def end(self, number: signal.Signals) -> int:
        self.process.send_signal(number)
        return self.process.wait(PATIENCE)


@contextmanager
def program(
    kubeconfig: Path | None, *arguments: str, prefix: Sequence[str] = (), **environ: str
) -> Iterator[Program]:
    port = free_port()
    process = subprocess.Popen(
        [
            *(*prefix, sys.executable, "-m", "allocator", f"--health-probe-port={port}"),
            *("--health-bind-address=127.0.0.1", f"--port={free_port()}", "--leader-elect"),
            *("--webhook-mode=disabled", *arguments),
        ],
        env={
            "PATH": os.environ["PATH"],
            "HOME": "/nonexistent",
            **({"KUBECONFIG": str(kubeconfig)} if kubeconfig else {}),
            **ENVIRON,
            **environ,
        },
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
    try:
        yield Program(process, port)
    finally:
        process.kill()
        note_log(process.communicate()[0])


POOL = {
    "apiVersion": "metallb.io/v1beta1",
    "kind": "IPAddressPool",
    "metadata": {"name": "one", "namespace": "metallb-system"},
    "spec": {"addresses": ["192.0.2.0/30"]},
}
SERVICE = {
    "apiVersion": "v1",
    "kind": "Service",
    "metadata": {"name": "web", "namespace": "default"},
    "spec": {"type": "LoadBalancer", "ports": [{"port": 80}]},
}
