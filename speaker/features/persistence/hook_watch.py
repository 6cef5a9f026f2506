"""Attaches the BPF program of connection persistence to the LAN interfaces, and keeps it working there.

A *hook* is an interface with the program: a LAN interface, or a port of its bridge.  The program must run
before those of network plugins, which would reset connections that they do not know.  So this task moves it
back to the front when necessary, and regularly injects a test frame to prove that frames reach it.

The program forwards packets of open connections to the node that has them.  Hooks are identified by their
interface index.  The kernel attaches by tcx (Linux 6.6), or else as a classic tc filter.
"""

from __future__ import annotations

import math
import random
import socket
import struct
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Final

import trio

from crier.ops import logs
from crier.ops.pacing import RateLimit, Wakeup, next_tick
from speaker.features.persistence import probes
from speaker.features.persistence.hook_results import HookResults, Result
from speaker.features.persistence.kernel.attachments import Attachments, Position
from speaker.features.persistence.kernel.program import PersistenceProgram
from speaker.features.persistence.path_tests import REPLY_DELAY
from speaker.ipc.messages import LanLink

log = logs.get(__name__)

CHECK_INTERVAL: Final = 1.0
"""Seconds between two checks of the order of tcx programs.  The kernel does not report changes."""
TEST_INTERVAL: Final = 10.0
"""Seconds between two tests of a program that works, and between two checks of classic tc filters."""
MAX_CHECK_BURST, CHECK_PAUSE = 20, 0.1
"""After this many checks in a row, each further one waits for `CHECK_PAUSE` seconds.  Another program may
compete for the first place.
"""
_TC_EVENTS: Final = 0x8
"""RTMGRP_TC: changes of qdiscs and classic filters."""
_INTERFACE_OF_EVENT: Final = struct.Struct("=20xi")
"""The index of the interface follows the netlink header and the address family (`struct tcmsg`)."""


class HookWatch:
    """The task that attaches the BPF program to the LAN interfaces, and tests it there."""

    def __init__(
        self,
        program: PersistenceProgram,
        attachments: Attachments,
        *,
        changed: Callable[[], None],
        restored: Callable[[], None],
    ) -> None:
        """Start without hooks.

        `changed` is called when `results` may have changed, and `restored` when the program was attached
        again after other software had removed it.
        """
        self._program = program
        self._attachments = attachments
        self._changed = changed
        self._restored = restored
        self._hooks: Mapping[int, LanLink] = {}
        self._attached: set[int] = set()
        self._test_at = -math.inf
        self._due = Wakeup()
        self._rng = random.SystemRandom()
        self.results = HookResults()

    @property
    def is_attached(self) -> bool:
        return bool(self._attached)

    @property
    def sees_replies(self) -> bool:
        """True if the program is the last one at the egress of all hooks.

        The program recognizes a pod's reply by the VIP as its source.  A network plugin's program that runs
        later may be the one that writes the VIP there, and then the reply goes unnoticed.
        """
        has_later_programs = tuple(self._attachments.has_foreign_egress.values())
        return bool(has_later_programs) and not any(has_later_programs)

    def set_hooks(self, hooks: Mapping[int, LanLink]) -> None:
        """Set the interfaces to attach to.  The program's BPF map `links` must describe them already."""
        if hooks != self._hooks:
            self._hooks = hooks
            self._test_at = -math.inf
            self._due.set()

    async def run(self) -> None:
        """Run until cancelled.  The program stays attached."""
        check_limit = RateLimit(MAX_CHECK_BURST, CHECK_PAUSE, max_keys=1)
        async with trio.open_nursery() as nursery:
            if not self._attachments.uses_tcx:
                nursery.start_soon(self._follow_filters)
            while True:
                await self._check()
                if not check_limit.try_acquire(None, trio.current_time()):
                    await trio.sleep(CHECK_PAUSE)
                is_urgent = self._attachments.uses_tcx or self.results.find_problem()
                interval = CHECK_INTERVAL if is_urgent else TEST_INTERVAL
                await self._due.wait(next_tick(trio.current_time(), interval))

    async def _follow_filters(self) -> None:
        """Check at once when a filter changes.  A plugin's new filter runs before all older ones."""
        with trio.socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE) as events:
            await events.bind((0, _TC_EVENTS))
            while True:
                try:
                    event = await events.recv(_INTERFACE_OF_EVENT.size)
                except OSError:  # events were lost
                    self._due.set()
                    continue
                if _INTERFACE_OF_EVENT.unpack(event)[0] in self._hooks:  # and not that of a pod
                    self._due.set()

    async def _check(self) -> None:
        """Attach the program or move it to the front.  Test it if anything was wrong, or a test is due."""
        hooks = self._hooks
        positions = await trio.to_thread.run_sync(
            self._put_first, hooks.keys(), self._attached - hooks.keys()
        )
        self._report_moves(positions, hooks)
        self._attached = {hook for hook, position in positions.items() if isinstance(position, Position)}
        is_healthy = (
            all(each is Position.FIRST for each in positions.values()) and not self.results.find_problem()
        )
        if is_healthy and trio.current_time() < self._test_at:
            return
        self._test_at = next_tick(trio.current_time(), TEST_INTERVAL)
        # The program stops working at an expiry time, which the speaker extends in this callback.  Call it
        # before the test, because an expired program would fail the test.
        self._changed()
        reached = await self._test({hook: hooks[hook] for hook in self._attached})
        self.results = HookResults(tuple(Result(hooks[at], positions[at], at in reached) for at in hooks))
        self._changed()

    def _put_first(self, hooks: Iterable[int], former: Iterable[int]) -> dict[int, Position | OSError]:
        """Put the program first on `hooks`, and detach it from `former`.  FIRST means that it already was."""
        positions: dict[int, Position | OSError] = {}
        for hook in hooks:
            try:
                positions[hook] = self._attachments.put_first(hook)
            except OSError as problem:
                positions[hook] = problem
        for hook in former:
            self._attachments.detach(hook)
        return positions

    def _report_moves(
        self, positions: Mapping[int, Position | OSError], hooks: Mapping[int, LanLink]
    ) -> None:
        """Report where other software had removed the program (MISSING) or got ahead of it (OVERTAKEN)."""
        if any(positions.get(hook) is Position.MISSING for hook in self._attached):
            self._restored()
        for hook, position in positions.items():
            if position is Position.OVERTAKEN:
                log.info("bpf_program_moved_to_front", interface=hooks[hook].name)

    async def _test(self, hooks: Mapping[int, LanLink]) -> set[int]:
        """Let a frame arrive on each of these interfaces.  Return those on which the program has seen it."""
        # Each frame poses as the reply to a numbered test, because the program records such replies.
        tests = {self._rng.randrange(1, 1 << 32): hook for hook in hooks}
        try:
            for number, hook in tests.items():
                with suppress(OSError):
                    self._program.expect_reply(number)
                    self._program.inject(hook, probes.encode_own_test(hooks[hook].mac, number))
            if not tests.keys() <= self._program.find_replied_tests():
                await trio.sleep(REPLY_DELAY)  # another CPU may have got the frame
            return {tests[number] for number in tests.keys() & self._program.find_replied_tests()}
        finally:
            self._program.forget_tests(tests)
