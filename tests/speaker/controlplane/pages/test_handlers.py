"""Tests the requests for documents that make a speaker test something."""

from __future__ import annotations

from unittest.mock import AsyncMock

import trio

from crier.documents.speaker_documents import Connection
from crier.ops.http.server import REQUEST_TIMEOUT, Queried
from speaker.controlplane.pages import handlers
from speaker.controlplane.pages.service_check import DATAGRAM_TIMEOUT, LAN_TIMEOUT
from tests.speaker.controlplane.lab import announcing, open_cluster
from tests.tools.waiting import until


async def test_slow_replies_of_the_lan_leave_time_for_udp_ports(virtual_clock, monkeypatch):
    """`announcing` runs the speaker that has the VIP of default/web.  Its page `/why` tests that Service.

    Here it waits in vain for ARP replies and ICMP errors.  In sequence, the waits would exceed its timeout.
    """
    tried = []

    async def wait_for_an_error(*_: object, **__: object) -> tuple[Connection, ...]:
        await trio.sleep(DATAGRAM_TIMEOUT)
        tried.append(trio.current_time())
        return ()

    async def wait_for_the_lan(*_: object) -> None:
        await trio.sleep(LAN_TIMEOUT)

    monkeypatch.setattr(handlers, "request_arp_checks", wait_for_the_lan)
    monkeypatch.setattr(handlers, "try_connections", wait_for_an_error)
    async with open_cluster() as cluster, announcing(cluster) as speaker:
        await until(lambda: speaker.program.dataplane.vip_statuses)
        why = speaker.program.documents.handlers()["/why"]
        assert isinstance(why, Queried)
        with trio.fail_after(REQUEST_TIMEOUT):
            await why.answer({"service": "default/web"})
    assert tried


async def test_datagrams_need_a_token_and_a_request(virtual_clock, monkeypatch):
    monkeypatch.setattr(handlers, "try_connections", tests := AsyncMock(return_value=()))
    monkeypatch.setattr(handlers, "request_arp_checks", AsyncMock())
    async with open_cluster() as cluster, announcing(cluster) as speaker:
        await until(lambda: speaker.program.dataplane.vip_statuses)
        documents, query = speaker.program.documents, {"service": "default/web"}
        await documents.handlers()["/why"].answer(query | {"datagrams": "now"})
        await documents.authenticated_why().answer(query)
        await documents.authenticated_why().answer(query | {"datagrams": "now"})
    assert [call.kwargs["sends_datagrams"] for call in tests.await_args_list] == [False, False, True]
