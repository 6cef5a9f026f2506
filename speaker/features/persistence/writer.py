"""Keeps the maps of the BPF program up to date.  `contents.py` says what they must contain.

No decision of the data plane waits for a write.  The kernel is prepared for a take-over of a VIP before it
happens.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable

import trio

from crier.ops import logs
from crier.ops.pacing import Wakeup
from crier.ops.text import some
from speaker.controlplane.l2.plan import L2Plan
from speaker.features.persistence.contents import Steering, WantedContents, list_hooks
from speaker.features.persistence.duties import Duties
from speaker.features.persistence.kernel.node_ids import node_id
from speaker.features.persistence.kernel.program import KeepingProgram
from speaker.features.persistence.kernel.state_file import StateFile
from speaker.features.persistence.path_tests import PathTests
from speaker.features.persistence.paths import Paths
from speaker.features.persistence.spreading import Spreading
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import LanLink, Members
from speaker.settings import Settings

log = logs.get(__name__)


class MapWriter:
    """The task that writes the plan, the members and the interfaces into the BPF program's maps."""

    def __init__(
        self,
        settings: Settings,
        dataplane: DataPlaneState,
        state_file: StateFile,
        *,
        find_routed: Callable[[], Iterable[str]],
        takes_new: Callable[[], bool],
        sees_answers: Callable[[], bool],
    ) -> None:
        """`find_routed` returns the VIPs that this node announces by BGP.

        `takes_new` returns whether this node may get shares of the new flows.  `sees_answers` returns False
        if a flow may seem unanswered although its pod works.
        """
        self._dataplane = dataplane
        self._state_file = state_file
        self._find_routed = find_routed
        self._takes_new = takes_new
        self._sees_answers = sees_answers
        self._due = Wakeup()
        self.paths = Paths(dataplane.hello.node, settings.connection_wait, random.SystemRandom())
        self.path_tests = PathTests(self.paths, dataplane, self.wake)
        self.spreading = Spreading(dataplane, self.paths, self.wake) if settings.balance else None
        self._wanted = WantedContents(self.paths, dataplane, answers_pings=settings.answer_pings)
        self._plan: L2Plan | None = None
        self._steering = None if settings.egress else Steering()
        """None until it is known.  Without it, the program must not replace one that has it."""
        self._duties: Duties | None = None
        self._members: Members | None = None
        self._reached: set[bytes] = set()
        self.links: tuple[LanLink, ...] = ()

    # ------------------------------------------------------------------------------------------------ inputs

    def wake(self) -> None:
        self._due.set()

    def set_plan(self, plan: L2Plan) -> None:
        self._plan = plan
        self.wake()

    def set_steering(self, steering: Steering) -> None:
        if steering != self._steering:
            self._steering = steering
            self.wake()

    def set_duties(self, duties: Duties) -> None:
        if duties.interfaces == frozenset() and self._duties is not None and not self._duties.may_need_more:
            # The last advertisement is gone, but clients still send the packets of open connections.
            duties = duties._replace(interfaces=self._duties.interfaces)
        if duties != self._duties:
            self._duties = duties
            self._choose_interfaces()
            self.wake()
            self.path_tests.wake()

    def _choose_interfaces(self) -> None:
        if self._duties is None:
            return
        chosen = self._duties.choose_interfaces(link.name for link in self.links)
        if chosen is not None and self._duties.may_need_more:
            chosen |= self._list_earlier_interfaces()
        self.paths.use_only(chosen)

    def _list_earlier_interfaces(self) -> set[str]:
        """Return the interfaces on which the state file has paths."""
        indexes = {each.link for each in self._state_file.state.paths}
        return {link.name for link in self.links if link.index in indexes}

    def restore_paths(self) -> None:
        """Go on with the last control plane's paths, and with its interfaces until the duties are known."""
        known = self._state_file.state.paths
        if known and self._duties is None:
            self.paths.use_only(self._list_earlier_interfaces() or None)
        self.paths.restore(known)

    def update_links(self) -> None:
        if self._dataplane.links != self.links:
            self.links = self._dataplane.links
            self._choose_interfaces()
            self.paths.set_links(self.links)

    def update_members(self) -> None:
        state = self._dataplane
        if state.knows_members and state.members is not None and state.members is not self._members:
            self._members = state.members
            self.paths.set_members(state.members.members, state.members.macs, trio.current_time())
        self.wake()
        self.path_tests.wake()

    # ----------------------------------------------------------------------------------------------- results

    @property
    def knows_members(self) -> bool:
        return self._members is not None

    @property
    def reaches_all(self) -> bool:
        """True if the wanted entries name a path to each other node."""
        if self._duties is not None and self._duties.may_need_more:
            return False
        return self._wanted.has_paths and not self.paths.find_unreached()

    def has_written(self, program: KeepingProgram, name: str) -> bool:
        """Return whether the map with this name has the wanted entries."""
        return name in self._wanted.maps and program.has({name: self._wanted.maps[name]})

    # ------------------------------------------------------------------------------------------------ writes

    async def run(
        self,
        program: KeepingProgram,
        *,
        links_written: Callable[[dict[int, LanLink]], None],
        done: Callable[[OSError | None], None],
    ) -> None:
        """Write after each `wake`, until cancelled.

        `links_written` gets the interfaces at which the program can run now.  `done` gets the result of each
        round of writes.
        """
        while True:
            try:
                # The nodes come first, because one of them may have failed just now.
                links_written(await self._write(program))
                if self._plan is not None and self._steering is not None:
                    await self._list_services(self._plan, self._steering)
                    links_written(await self._write(program))
            except OSError as problem:
                done(problem)
            else:
                done(None)
            await self._due.wait()

    async def _list_services(self, plan: L2Plan, steering: Steering) -> None:
        version = self.paths.version
        await self._wanted.update_services(plan)
        spread = {port.address for port in steering.ports}
        if self.spreading is not None:
            spread.update(each.address for each in plan.grouped.vips)
        routed = frozenset(self._find_routed())
        duties = self._duties
        if duties is not None and not self._sees_answers():
            duties = duties._replace(drained=frozenset())
        await self._wanted.update_vips(routed, spread, duties, trio.current_time())
        if self.spreading is None:
            await self._wanted.update_ports({}, trio.current_time(), steering)
        elif self.knows_members:
            shares = self.spreading.plan(plan, serves=self._takes_new())
            await self._wanted.update_ports(shares, trio.current_time(), steering)
        if self.paths.version != version:
            self.path_tests.wake()

    async def _write(self, program: KeepingProgram) -> dict[int, LanLink]:
        """Write the newest interfaces and nodes, and all other changes.  Return the program's interfaces."""
        hooks = list_hooks(self.links)
        self._wanted.update_links()
        if self.knows_members:
            self._wanted.update_nodes()
        if not program.has(self._wanted.maps):
            await trio.to_thread.run_sync(program.write, dict(self._wanted.maps))
            self._save(hooks)
        return hooks

    def _save(self, hooks: Iterable[int]) -> None:
        state = self._state_file.state
        interfaces, paths = state.interfaces.union(hooks), self.paths.list_known()
        if (interfaces, paths) != (state.interfaces, state.paths):
            self._state_file.update(interfaces=interfaces, paths=paths)
        if self.knows_members:
            self._log_changes({each.node for each in paths})

    def _log_changes(self, reached: set[bytes]) -> None:
        """Say which nodes a search asks from now on.  That explains a reset connection afterwards."""
        before, self._reached = self._reached, reached
        if reached != before:
            names = {node_id(each.name): each.name for each in self._dataplane.member_statuses}
            found, lost = (
                some(sorted(names.get(node, node.hex()) for node in nodes))
                for nodes in (reached - before, before - reached)
            )
            log.info("paths_changed", found=found, lost=lost, nodes=len(reached))
