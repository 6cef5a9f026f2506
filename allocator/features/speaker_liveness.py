"""Remembers when a speaker last ran, which bounds the start of an outage of all speakers.

Nobody reports that start, and an ordinary day must write nothing.  So the controller sends a SYN to one
speaker's metrics port every few seconds.  The handshake stays half open, so the speaker does not wake up.
"""

from __future__ import annotations

from collections import deque
from contextlib import aclosing, suppress
from typing import Final

import trio

from crier.inspect.objects import ProgramPod
from crier.kube.client import Api
from crier.kube.errors import ApiError
from crier.kube.model.errors import DecodeError
from crier.kube.resources import PODS
from crier.net.tcp_check import find_connect_error
from crier.ops.clock import unix_time
from crier.ops.pacing import sleep_until_tick

INTERVAL: Final = 2.0
TIMEOUT: Final = 1.0
MAX_TARGETS: Final = 8
LIST_INTERVAL: Final = 60.0
"""Least seconds between two lists of the pods.  They are listed only while none of the targets replies."""
SELECTORS: Final = ("component=speaker", "app.kubernetes.io/component=speaker")


class SpeakerLiveness:
    """Asks the speaker that has replied last, and a few others if that one is silent."""

    def __init__(self, api: Api, namespace: str) -> None:
        self._api, self._namespace = api, namespace
        self._targets: list[tuple[str, int]] = []
        self.last_replies: deque[float] = deque(maxlen=16)
        """The Unix time of the last reply before each time in which no target has replied."""

    async def run(self) -> None:
        replied_at, list_at = 0.0, 0.0
        while True:
            await sleep_until_tick(INTERVAL)
            if asked_at := await self._ask():
                replied_at = asked_at
                continue
            if replied_at and replied_at not in self.last_replies:
                self.last_replies.append(replied_at)
            if trio.current_time() >= list_at:
                with suppress(ApiError, DecodeError):
                    self._targets = await self._list_targets()
                # In a new cluster, the speakers start a little after the controller.
                list_at = trio.current_time() + (LIST_INTERVAL if self._targets else LIST_INTERVAL / 6)

    async def _ask(self) -> float:
        """Return when a speaker was asked that has replied; 0 if none has."""
        for target in self._targets:
            asked_at = unix_time()
            if await find_connect_error(*target, TIMEOUT, half_open=True) is None:
                self._targets = [target, *(each for each in self._targets if each != target)]
                return round(asked_at, 3)
        return 0.0

    async def _list_targets(self) -> list[tuple[str, int]]:
        pods: list[ProgramPod] = []
        for labels in SELECTORS:
            pages = self._api.list_pages(
                PODS, namespace=self._namespace, label_selector=labels, limit=MAX_TARGETS
            )
            async with aclosing(pages):
                pods += [ProgramPod.decode(bytes(item)) for item in (await anext(pages)).items]
        return [(pod.ip, pod.metrics_port) for pod in pods if pod.component == "speaker" and pod.ip][
            :MAX_TARGETS
        ]
