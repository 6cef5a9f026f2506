"""Tests the layer 2 paths over which connection persistence forwards packets to other nodes.

`Paths` decides which test frames are due, and this task sends them.  The replies arrive at the BPF program,
which records them in a map.  This task reads them from there, and passes them back to `Paths`.

A *path* leads from one interface of this node to a peer's MAC address, and is *silent* while its tests get no
reply.  A test is a numbered frame that the peer's BPF program returns or, with `--balance`, a TCP SYN for a
Service.  `Paths.version` grows whenever a path changes.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing, suppress
from typing import Final

import trio

from crier.net.frame_counters import count_received
from crier.ops.pacing import Wakeup
from speaker.features.persistence.kernel.layout import Answer
from speaker.features.persistence.kernel.program import PersistenceProgram
from speaker.features.persistence.paths import Paths
from speaker.features.persistence.probes import ProbeSocket
from speaker.ipc.dataplane_state import DataPlaneState

REPLY_DELAY: Final = 0.02
"""Seconds from sending a test until its reply is read."""


class PathTests:
    """The task that does the I/O for `Paths`."""

    def __init__(self, paths: Paths, dataplane: DataPlaneState, changed: Callable[[], None]) -> None:
        """Create an idle task.  `changed` is called when the paths have changed."""
        self._paths = paths
        self._dataplane = dataplane
        self._changed = changed
        self._due = Wakeup()
        self._expected: set[int] = set()
        """The numbers of the tests that are in the BPF program's map."""

    def wake(self) -> None:
        self._due.set()

    async def run(self, program: PersistenceProgram) -> None:
        """Test until cancelled."""
        with closing(ProbeSocket()) as probes:
            while True:
                version = self._paths.version
                self._read_replies(program, probes)  # those that came after the previous round
                has_sent = self._send_tests(program, probes)
                self._report(version)
                if has_sent:
                    await trio.sleep(REPLY_DELAY)
                    version = self._paths.version
                    self._read_replies(program, probes)
                    self._report(version)
                await self._due.wait(self._paths.next_deadline())

    def _report(self, version: int) -> None:
        if self._paths.version != version:
            self._changed()

    def _send_tests(self, program: PersistenceProgram, probes: ProbeSocket) -> bool:
        """Send the tests that are due.  Return whether there were any."""
        # While an interface receives no frames at all, `Paths` blames this node, and declares no peer dead.
        frames = {
            link.index: count_received({link.name}) for link in self._paths.find_links_with_silent_paths()
        }
        tests = self._paths.tick(trio.current_time(), frames)
        for test in tests:
            with suppress(OSError):  # the map is full, and the test is repeated
                program.expect_reply(test.number)
                self._expected.add(test.number)
                probes.send(test, self._dataplane.own_addresses)
        return bool(tests)

    def _read_replies(self, program: PersistenceProgram, probes: ProbeSocket) -> None:
        if not self._expected:
            return
        replies = program.read_replies()
        # A newer BPF program can confirm that a forwarded UDP datagram belongs to one of its node's flows.
        # Its reply to a test says so.
        confirming = {number for number, reply in replies.items() if reply is Answer.CONFIRMS}
        # `handle_replies` returns the SYNs that were accepted.  End each half-open connection with a reset.
        for test in self._paths.handle_replies(replies, trio.current_time(), confirming):
            probes.send(test, self._dataplane.own_addresses, ends=True)
        program.forget_tests(self._expected - self._paths.awaited_test_numbers)
        self._expected &= self._paths.awaited_test_numbers
