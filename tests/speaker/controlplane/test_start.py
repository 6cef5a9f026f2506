"""A starting control plane keeps costly work away from the data plane's first ARP replies."""

from __future__ import annotations

from unittest.mock import AsyncMock

import trio

from crier.ops.http import tls
from tests.speaker.controlplane.lab import open_cluster, running
from tests.tools.places import free_port
from tests.tools.virtual import on_virtual_clock
from tests.tools.waiting import until


@on_virtual_clock
async def test_the_certificate_waits_until_the_vips_have_returned(monkeypatch):
    monkeypatch.setattr(tls, "_load_self_signed", make_certificate := AsyncMock())
    async with open_cluster() as cluster, running(cluster, f"--port={free_port()}") as speaker:
        await until(lambda: speaker.dataplane.desired_states)
        await speaker.dataplane.confirm_state()  # the data plane has joined
        await trio.sleep(0.1)  # a handover takes this long
        make_certificate.assert_not_called()
        await trio.sleep(0.5)
        make_certificate.assert_called_once()
