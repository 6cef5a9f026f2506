"""Tests that `crier drain` waits until another node responds for a VIP.  `pod(node)` is a speaker's pod.

`check_owner` asks the speakers which node other than `not_on` responds for the addresses, and
`wait_for_check` repeats it for at most 9 s.  With `--lan`, it also sends ARP requests (`resolve_all`).
"""

from __future__ import annotations

from functools import partial
from types import SimpleNamespace
from typing import Any

import trio

from crier.diagnosis.address_groups import AddressGroup
from crier.documents.speaker_documents import SpeakerDocument, SpeakerVip
from crier.inspect.cluster import Speaker
from crier.inspect.objects import ProgramPod
from crier.inspect.pod_client import Unreachable
from crier_cli.common import address_query
from crier_cli.drain import steps
from tests.crier_cli.builders import pod

WEB = "10.20.30.1"


async def test_a_speaker_pod_that_waits_for_a_node_stops_no_drain(autojump_clock: object) -> None:
    """One pod is Pending, without a node.  The speaker of iris2 responds from its fourth answer on."""
    answers = iter((False, False, False, True))

    async def fetch(asked: ProgramPod, *_: object) -> SpeakerDocument:
        await trio.lowlevel.checkpoint()
        if not asked.node:
            raise Unreachable("it has no address")
        return SpeakerDocument(asked.node, vips=(SpeakerVip(WEB, owner="iris2", answering=next(answers)),))

    command: Any = SimpleNamespace(pods=SimpleNamespace(fetch=fetch), options=SimpleNamespace(lan=None))
    speakers = (Speaker(pod(""), error="it has no address"), Speaker(pod("iris2")))
    group = AddressGroup((WEB,), ("default/web",))
    result = await steps.wait_for_check(
        partial(steps.check_owner, command, speakers, group, not_on="iris1"), 9
    )
    assert (result.names, result.fault) == ("iris2", "")


async def test_a_check_on_the_lan_that_cannot_be_made_is_a_warning(monkeypatch) -> None:
    async def fetch(*_: object) -> SpeakerDocument:
        return SpeakerDocument("iris2", vips=(SpeakerVip(WEB, owner="iris2", answering=True),))

    async def resolve_all(*_: object) -> list[address_query.Answer]:
        return [address_query.Answer(WEB, (), "Network is down")]

    monkeypatch.setattr(address_query, "resolve_all", resolve_all)
    warnings: list[str] = []
    options = SimpleNamespace(lan="eth0")
    command: Any = SimpleNamespace(pods=SimpleNamespace(fetch=fetch), options=options, say=warnings.append)
    group = AddressGroup((WEB,), ("default/web",))
    result = await steps.check_owner(command, [Speaker(pod("iris2"))], group, not_on="iris1")
    assert (result.fault, warnings) == ("", [f"warning: --lan: {WEB} is not checked: Network is down"])
