"""Sends the tests that `Paths` asks for, and gives it the answers that the program has noted."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing, suppress
from typing import Final

import trio

from crier.net.frame_counters import count_received
from crier.ops.pacing import Wakeup
from speaker.features.persistence.kernel.layout import Answer
from speaker.features.persistence.kernel.program import KeepingProgram
from speaker.features.persistence.paths import Paths
from speaker.features.persistence.probes import ProbeSocket
from speaker.ipc.dataplane_state import DataPlaneState

ANSWER_TIME: Final = 0.02
"""Seconds from a test until its answer is read."""


class PathTests:
    """The task that sends the test frames of `Paths`, and passes the replies back to it."""

    def __init__(self, paths: Paths, dataplane: DataPlaneState, changed: Callable[[], None]) -> None:
        """`changed` is called if the paths have changed."""
        self._paths = paths
        self._dataplane = dataplane
        self._changed = changed
        self._due = Wakeup()
        self._expected: set[int] = set()

    def wake(self) -> None:
        self._due.set()

    async def run(self, program: KeepingProgram) -> None:
        """Test until cancelled."""
        with closing(ProbeSocket()) as probes:
            while True:
                version = self._paths.version
                self._read_answers(program, probes)  # late ones
                has_sent = self._send_tests(program, probes)
                self._report(version)
                if has_sent:
                    await trio.sleep(ANSWER_TIME)
                    version = self._paths.version
                    self._read_answers(program, probes)
                    self._report(version)
                await self._due.wait(self._paths.next_deadline())

    def _report(self, version: int) -> None:
        if self._paths.version != version:
            self._changed()

    def _send_tests(self, program: KeepingProgram, probes: ProbeSocket) -> bool:
        frames = {link.index: count_received({link.name}) for link in self._paths.find_doubted()}
        tests = self._paths.tick(trio.current_time(), frames)
        for test in tests:
            with suppress(OSError):  # the map is full, and the test is repeated
                program.expect_answer(test.number)
                self._expected.add(test.number)
                probes.send(test, self._dataplane.own_addresses)
        return bool(tests)

    def _read_answers(self, program: KeepingProgram, probes: ProbeSocket) -> None:
        if not self._expected:
            return
        answers = program.read_answers()
        confirming = {number for number, answer in answers.items() if answer is Answer.CONFIRMS}
        for test in self._paths.answered(answers, trio.current_time(), confirming):
            probes.send(test, self._dataplane.own_addresses, ends=True)
        program.forget_tests(self._expected - self._paths.awaited)
        self._expected &= self._paths.awaited
