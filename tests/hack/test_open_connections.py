"""Tests that `bench/open_connections.py` never takes the end of its watch for the end of an outage."""

from __future__ import annotations

import asyncio
import time

from bench.open_connections import NEW_TIMEOUT, RECOVERY, Client


def has_recovered(*failed_at):
    client = Client([], 0)
    client.window.failed += failed_at
    return asyncio.run(client.wait_for_recovery(limit=-1))


def test_an_outage_has_only_ended_when_new_connections_have_worked_for_a_while():
    assert has_recovered()
    assert has_recovered(time.monotonic() - NEW_TIMEOUT - RECOVERY - 1)
    assert not has_recovered(time.monotonic() + 3600)
