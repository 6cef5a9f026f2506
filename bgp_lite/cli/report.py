"""Prints the events of a command, as text or as JSON."""

from __future__ import annotations

import json
import sys
import time

from bgp_lite.bfd.driver import Running
from bgp_lite.bfd.session import Changed


class Report:
    """Prints one line for each event.  It starts with the seconds since the start of the program."""

    def __init__(self, *, as_json: bool) -> None:
        self._as_json = as_json
        self._began = time.monotonic()

    def __call__(self, event: str, **fields: object) -> None:
        t = round(time.monotonic() - self._began, 6)
        if self._as_json:
            line = json.dumps({"t": t, "event": event, **fields})
        else:
            line = f"{t:10.3f}  {event}  " + "  ".join(f"{name}={value}" for name, value in fields.items())
        try:
            print(line, flush=True)
        except BrokenPipeError:
            # The reader has gone.  Keep running; `print` does nothing without a stdout.
            sys.stdout = None


def report_problem(report: Report, peer: str, running: Running) -> None:
    """Print why a BFD session is not up.  `running` is the session; its `problem` may be empty."""
    if running.problem:
        report("bfd_not_up", peer=peer, why=running.problem)


def report_change(report: Report, peer: str, change: Changed) -> None:
    """Print that the state of a BFD session has changed."""
    why = "NEIGHBOR_ADMIN_DOWN" if change.peer_admin_down else change.diagnostic.name
    report("bfd", peer=peer, old=change.old.name, new=change.new.name, why=why)
