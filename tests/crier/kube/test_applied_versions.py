"""Lets a test act as the loop of a program, behind a watch of Namespaces on the embedded API server."""

from __future__ import annotations

import json
from contextlib import asynccontextmanager

import trio

from crier.kube.applied_versions import AppliedVersions
from crier.kube.model.namespace import Namespace
from crier.kube.resources import NAMESPACES
from crier.kube.watch import Mirror, watch
from crier.ops.pacing import Wakeup
from tests.tools.virtual import on_virtual_clock
from tests.tools.virtual.api import open_embedded
from tests.tools.waiting import until


class Program:
    def __init__(self, api):
        self.api, self.mirror, self.due = api, Mirror(Namespace.decode, keep_changes=True), Wakeup()
        self.versions = AppliedVersions({NAMESPACES: self.mirror}, self.due)

    @property
    def applied(self):
        return self.versions.read().get("namespaces")

    async def create(self, name):
        """Create a Namespace, and return its version when the watch has received it."""
        created = await self.api.create(NAMESPACES, {"metadata": {"name": name}})
        version = int(json.loads(created)["metadata"]["resourceVersion"])
        await until(lambda: self.mirror.received_version == version)
        return version

    async def run_pass(self):
        await self.due.wait()
        with self.versions.applying():
            self.mirror.take_changes()


@asynccontextmanager
async def open_program():
    async with open_embedded() as lab, trio.open_nursery() as nursery:
        program = Program(lab.connect())
        await nursery.start(watch, program.api, NAMESPACES, program.mirror, program.due.set)
        yield program
        nursery.cancel_scope.cancel()


@on_virtual_clock
async def test_a_change_counts_only_after_a_pass_that_began_after_it():
    async with open_program() as program:
        first = await program.create("first")
        assert program.applied is None
        await program.due.wait()
        with program.versions.applying():
            second = await program.create("second")
            assert program.applied is None
        assert program.applied == first
        await program.due.wait()
        with program.versions.applying():
            assert program.applied == first
        assert program.applied == second


@on_virtual_clock
async def test_a_change_that_needs_no_pass_counts_at_once():
    async with open_program() as program:
        await program.run_pass()
        program.mirror.is_wanted = lambda _: False
        assert await program.create("unwanted") == program.applied
        program.mirror.can_wait = lambda _: True
        assert await program.create("deferred") == program.applied
