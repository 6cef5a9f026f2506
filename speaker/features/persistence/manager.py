"""Replaces the previous speaker's BPF program by this speaker's, without a moment in which none works.

The program forwards packets of open connections to the node that has them.  It stays attached when a speaker
ends, so a new speaker finds the old program, the *predecessor*, still at work.  `ProgramManager.run` then
takes these steps, each in a method of its own:

1. `_fill_maps`: write the VIPs into the new program's maps.  `MapWriter` keeps them up to date from then on.
2. `_attach`: put the program in front of the predecessor on each LAN interface, and let a test frame go
   through it.  `HookWatch` keeps it there.  It is in *standby*: it notes flows, and forwards nothing.
3. `_take_over`: copy the older flows from conntrack, and test which peers return a frame.  Then let the
   program forward, and detach the predecessor.  Only now may the node take VIPs.
4. `_remove_program`: only if persistence is turned off, and no flow has needed the program for five minutes.

Meanwhile, `_renew` extends the program's *lease* every second.  That is an expiry time, with which the
program stops by itself some minutes after the last speaker.

This module does the I/O, and `Lifecycle` decides when a step is due.  It runs in the control plane.  The data
plane, its parent process, has loaded the program, and reports the interfaces and the gossip members.  If only
the control plane restarts, the program is the same and never stops forwarding, so the steps pass at once.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable
from contextlib import closing
from functools import partial
from typing import Final

import trio

from crier.documents.bpf_problems import BpfProblem, ProblemCode
from crier.documents.port_clients import Port
from crier.net.ebpf.hooks import has_tcx
from crier.ops import logs
from crier.ops.pacing import Wakeup, next_tick
from speaker.controlplane.l2.plan import L2Plan
from speaker.controlplane.status import events
from speaker.features.persistence import cleaning
from speaker.features.persistence.contents import Steering, list_hooks
from speaker.features.persistence.hook_results import HookResults
from speaker.features.persistence.hook_watch import HookWatch
from speaker.features.persistence.kernel import conntrack, layout, leftovers, loader, memory
from speaker.features.persistence.kernel.attachments import Attachments
from speaker.features.persistence.kernel.flows import FlowTables
from speaker.features.persistence.kernel.keys import address_text
from speaker.features.persistence.kernel.layout import Mode
from speaker.features.persistence.kernel.program import PersistenceProgram, make_settings
from speaker.features.persistence.kernel.state_file import StateFile
from speaker.features.persistence.lifecycle import BecomeReady, Lifecycle
from speaker.features.persistence.scope import TrafficScope
from speaker.features.persistence.spares import SpareHolder
from speaker.features.persistence.writer import MapWriter
from speaker.installation import Installation
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import ConnectionRules, FailingPorts, LanLink, PeersWithoutPath
from speaker.settings import BpfHook, Settings

log = logs.get(__name__)

RENEW_INTERVAL: Final = 1.0
"""Seconds between two renewals of the program's lease."""
LEASE_MARGIN: Final = 120
"""Without a speaker, the program works this many seconds longer than its node keeps its VIPs."""


class ProgramManager:
    """Drives the BPF program and its tasks.  It does nothing until the data plane reports an interface."""

    def __init__(
        self,
        settings: Settings,
        dataplane: DataPlaneState,
        *,
        list_bgp_vips: Callable[[], Iterable[str]],
        send: Callable[[ConnectionRules | PeersWithoutPath], None],
        record: Callable[[events.Event], None],
        on_ready: Callable[[], None],
    ) -> None:
        """Open the program that the data plane has loaded.

        `list_bgp_vips` returns the VIPs that this node announces by BGP.  `send` passes a message to the data
        plane, and `record` writes a Kubernetes Event.  `on_ready` is called when `is_ready` becomes True.
        """
        self._settings = settings
        self._dataplane = dataplane
        self._send = send
        self._record = record
        self._on_ready = on_ready
        self._installation = Installation.of(settings)
        self._state_file = StateFile(self._installation.state_file)
        self._lifecycle = Lifecycle(is_wanted=settings.keep_connections, balances=settings.balance)
        self._writer = MapWriter(
            settings,
            dataplane,
            self._state_file,
            list_bgp_vips=list_bgp_vips,
            takes_new_flows=lambda: self._lifecycle.takes_new,
            sees_replies=lambda: self._hooks is not None and self._hooks.sees_replies,
        )
        self.paths = self._writer.paths
        self.balancer = self._writer.balancer
        """Spreads new flows over the nodes that take them (`takes_new`); None without `--balance`."""
        self._changed = Wakeup()
        """Wakes the step that waits in `_wait_until`."""
        self.program: PersistenceProgram | None = None
        """None if it could not be loaded, or has been removed."""
        self.tables: FlowTables | None = None
        """The program's tables of flows; None before step 1."""
        self._hooks: HookWatch | None = None
        """None before step 2."""
        self.error: BpfProblem | None = None
        """The reason why there is no program, or why its maps cannot be written."""
        self._has_interface = False
        self._peers_without_path: frozenset[str] | None = None
        self._open_program()

    def _open_program(self) -> None:
        try:
            self.program = PersistenceProgram(loader.read_inherited_descriptors(os.environ))
        except loader.NotLoaded as error:
            self._fail(error.problem)
            return
        except OSError as problem:
            self._fail(
                BpfProblem(ProblemCode.OTHER, f"the maps of the BPF program cannot be opened: {problem}")
            )
            return
        # If only the control plane has restarted, the program is the same, and must not return to standby.
        earlier = self.program.read_settings()
        self._lifecycle.resume(Mode(earlier.mode), takes_new=bool(earlier.takes_new))
        self.program.forget_all_tests()  # the test frames of the last control plane

    def _fail(self, why: BpfProblem) -> None:
        """Record why the program does not work.  Report it once, if persistence and gossip are turned on."""
        if self._settings.keep_connections and self._dataplane.hello.membership and why != self.error:
            log.warning("connections_not_kept", why=why.text)
            if why.text != loader.NOT_TRIED:  # no Event if no data plane has started this process
                self._record(events.connections_not_kept(self._dataplane.hello.node, why.text))
        self.error = why

    # ------------------------------------------------------------------------------------------------ inputs

    def set_plan(self, plan: L2Plan) -> None:
        self._lifecycle.note_plan(trio.current_time())
        self._writer.set_plan(plan)

    def set_scope(self, scope: TrafficScope) -> None:
        """Set the interfaces on which packets for VIPs can arrive, and the VIPs that are drained."""
        self._writer.set_scope(scope)

    def set_steering(self, steering: Steering) -> None:
        """Set the map entries with which the program forwards the replies of egress SNAT."""
        self._writer.set_steering(steering)

    def update(self) -> None:
        """Apply the newest reports of the data plane."""
        self._writer.update_links()
        if self._writer.links and not self._has_interface:
            self._handle_first_interface()
        self._writer.update_members()
        self._changed.set()

    def retest_peer(self, failing: FailingPorts) -> None:
        """Send a test SYN to a peer whose clients fail, which may cost it its share of `--balance`."""
        self.paths.retest_service(failing.node, [Port(vip, "TCP", number) for vip, number in failing.ports])
        self._writer.path_tests.wake()

    def _handle_first_interface(self) -> None:
        self._has_interface = True
        if self.program is not None:
            self._writer.restore_paths()  # from the previous speaker's state file
            self._lifecycle.note_first_interface()  # `is_ready` is False until the program forwards
            self._publish_state()

    def _note_links(self, hooks: dict[int, LanLink]) -> None:
        """Attach the program to the interfaces that the writer has just entered into its maps."""
        if self._hooks is not None:
            self._hooks.set_hooks(hooks)

    def _note_writes(self, problem: OSError | None) -> None:
        """Apply the result of a round of writes, and tell the data plane which peers return no test frame."""
        if problem is None:
            self.error = None
        else:
            text = f"Linux {os.uname().release} refuses the BPF program: {problem.strerror}"
            self._fail(BpfProblem(ProblemCode.KERNEL_REFUSES, text))
        if (
            self._writer.knows_members
            and (nodes := self.paths.find_nodes_without_path()) != self._peers_without_path
        ):
            self._peers_without_path = nodes
            self._send(PeersWithoutPath(nodes))
        self._changed.set()

    # ----------------------------------------------------------------------------------------------- results

    @property
    def hook_results(self) -> HookResults:
        return HookResults() if self._hooks is None else self._hooks.results

    @property
    def is_ready(self) -> bool:
        """False while this node must take no VIPs and announce no routes: it cannot find their flows yet."""
        return self._lifecycle.is_ready

    @property
    def is_program_working(self) -> bool:
        """True if the program has taken over, and a test frame has gone through it."""
        return self._lifecycle.is_forwarding and self.hook_results.has_seen_test_frame

    @property
    def may_miss_replies(self) -> bool:
        """True if a network plugin may hide some replies of pods from the program."""
        if self.program is None or self._hooks is None:
            return True
        return not self._hooks.sees_replies or self.program.were_replies_hidden()

    def _publish_state(self) -> None:
        """Let the data plane, and through it the other speakers, know what the program does."""
        results = self.hook_results
        has_failed = self.error is not None or results.has_failed
        now, is_tested = trio.current_time(), results.has_seen_test_frame
        for effect in self._lifecycle.take_due_effects(now, is_tested=is_tested, has_failed=has_failed):
            if isinstance(effect, BecomeReady):
                self._on_ready()
            else:
                self._send(effect)

    async def count_connections(self) -> dict[str, int] | None:
        """Return the number of open connections that this node serves, by VIP; None if it is unknown."""
        if self.tables is None or not self.is_program_working:
            return None
        try:
            found = await trio.to_thread.run_sync(self.tables.count_connections_by_vip)
        except OSError:
            return None
        return {address_text(vip): number for vip, number in found.items()}

    # --------------------------------------------------------------------------------- the program's life

    async def run(self) -> None:
        """Run until cancelled, or until persistence is turned off.  The program outlives this process."""
        await self._wait_until(lambda: self._has_interface)
        if (program := self.program) is None:
            return
        sizes = memory.choose_sizes(memory.read_limit())
        tables = FlowTables(program.maps, self._installation.pin_dir, sizes.overflow, sizes.streams)
        attachments = self._prepare_attachments(program, may_use_tcx=await trio.to_thread.run_sync(has_tcx))
        with closing(tables) as self.tables:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._renew_regularly)
                await self._fill_maps(program, nursery)
                await self._attach(program, attachments, nursery)
                await self._take_over(program, tables, attachments, nursery)
                nursery.start_soon(cleaning.sweep_regularly, program, tables)
                await self._wait_until(lambda: self._lifecycle.must_be_removed(trio.current_time()))
                nursery.cancel_scope.cancel()
        await self._remove_program(program)

    async def _fill_maps(self, program: PersistenceProgram, nursery: trio.Nursery) -> None:
        """Start the tasks that write the maps, and wait until the program knows the VIPs."""
        writer = self._writer
        nursery.start_soon(
            partial(writer.run, program, links_written=self._note_links, done=self._note_writes)
        )
        if self.balancer is not None:
            nursery.start_soon(self.balancer.run)
        await self._wait_until(
            lambda: self._lifecycle.may_attach(has_vips=writer.has_written(program, "vips"))
        )

    async def _attach(
        self, program: PersistenceProgram, attachments: Attachments, nursery: trio.Nursery
    ) -> None:
        """Attach the program.  Wait until a test frame has gone through it, and gossip knows the peers."""
        writer = self._writer
        restored = partial(self._record, events.rules_restored(self._dataplane.hello.node))
        self._hooks = hooks = HookWatch(program, attachments, changed=self._renew, restored=restored)
        writer.wake()  # its next round calls `_note_links`
        nursery.start_soon(hooks.run)
        # `SpareHolder` resends a UDP datagram if it gets lost while the nodes forward it to each other.
        nursery.start_soon(SpareHolder(lambda: list_hooks(writer.links)).run)
        await self._wait_until(lambda: hooks.results.has_seen_test_frame and writer.knows_members)

    async def _take_over(
        self, program: PersistenceProgram, tables: FlowTables, attachments: Attachments, nursery: trio.Nursery
    ) -> None:
        """Let the program learn the flows and the peers, and then forward instead of its predecessor."""
        nursery.start_soon(self._writer.path_tests.run, program)
        self._lifecycle.note_path_tests_began(trio.current_time())
        # The predecessor's tables still count against the memory limit, so adopt only the flows that fit.
        has_all = await self._adopt_flows(tables, memory.count_flows_beside_predecessor(memory.read_limit()))
        await self._wait_until(partial(self._may_take_over, program))
        await self._replace_predecessor(attachments)
        if not has_all:  # the predecessor's tables are freed, so the other flows fit now
            await self._adopt_flows(tables, max_flows=None)

    async def _remove_program(self, program: PersistenceProgram) -> None:
        self.program = self.tables = self._hooks = None
        self._lifecycle.note_program_removed()
        self._publish_state()
        program.end_lease()
        await trio.to_thread.run_sync(leftovers.remove_all, self._installation)
        log.info("bpf_program_removed")

    async def _wait_until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            await self._changed.wait()

    def _prepare_attachments(self, program: PersistenceProgram, *, may_use_tcx: bool) -> Attachments:
        """Note the ids of the programs before they are attached, so that no crash leaves an unknown one."""
        # The program is loaded twice, so that it can move to the front of a hook without a gap.
        ids = frozenset(each.id for copy in program.copies for each in copy)
        is_recorded = self._state_file.update(programs=self._state_file.state.programs | ids)
        # The next speaker must find these programs to remove them.  tcx identifies a program only by its id,
        # which needs the state file.  If that cannot be written, use a classic tc filter, which has a name.
        use_tcx = is_recorded and self._settings.bpf_hook is BpfHook.AUTO and may_use_tcx
        return Attachments(self._installation, program.copies, use_tcx=use_tcx)

    async def _adopt_flows(self, tables: FlowTables, max_flows: int | None) -> bool:
        """Add at most `max_flows` flows from conntrack.  Return False if conntrack has more."""
        try:
            await trio.to_thread.run_sync(tables.open)
            return await trio.to_thread.run_sync(tables.adopt_from_conntrack, max_flows)
        except OSError as problem:
            log.warning("flows_not_adopted", error=problem)
            return True

    def _may_take_over(self, program: PersistenceProgram) -> bool:
        """Return whether the program knows the peers, and all have a path or were tested for a second."""
        return self._lifecycle.may_take_over(
            trio.current_time(),
            reaches_all=self._writer.has_paths_to_all_peers,
            has_nodes=self._writer.has_written(program, "orders"),  # the peers to search for a flow, in order
        )

    async def _replace_predecessor(self, attachments: Attachments) -> None:
        """Let the new program forward packets, and then detach the predecessor from all interfaces."""
        self._lifecycle.begin_takeover()
        self._renew()
        hooks = frozenset(list_hooks(self._writer.links))
        former = self._state_file.state.interfaces - hooks
        remove = partial(leftovers.remove_programs, self._installation)
        await trio.to_thread.run_sync(partial(remove, hooks, keep=attachments.ids))
        await trio.to_thread.run_sync(partial(remove, former, keep=frozenset()))
        links = self._writer.links
        self._state_file.update(programs=attachments.ids, interfaces=frozenset(list_hooks(links)))
        self._lifecycle.note_predecessor_removed()
        self._renew()
        hook = "tcx" if attachments.uses_tcx else "tc"
        log.info("connections_kept", interfaces=[link.name for link in links], hook=hook)

    # --------------------------------------------------------------------------------------------- the lease

    async def _renew_regularly(self) -> None:
        """Renew the lease, also while a long write is under way.  Never returns."""
        while True:
            self._renew()
            self._writer.wake_if_outdated(now := trio.current_time())
            await trio.sleep_until(min(next_tick(now, RENEW_INTERVAL), self._lifecycle.next_deadline(now)))

    def _renew(self) -> None:
        """Extend the program's lease, write its settings, and publish its state."""
        if (program := self.program) is None:
            return
        lifecycle = self._lifecycle
        lifecycle.note_can_serve(self._dataplane.can_serve())  # whether this node's kube-proxy works
        # The predecessor shares the lease, and must expire if the new program cannot be attached.
        if lifecycle.may_renew(is_attached=self._hooks is not None and self._hooks.is_attached):
            # `stand_in_time`: the seconds for which a node keeps its VIPs without its speaker.
            program.renew_lease(self._list_settings(), self._settings.stand_in_time + LEASE_MARGIN)
        # With persistence turned off, the program is removed once this counter of packets stands still.
        lifecycle.note_packets_that_needed_it(program.read_counters().needed, trio.current_time())
        self._publish_state()
        self._changed.set()

    def _list_settings(self) -> layout.Settings:
        node, chosen = self._dataplane.hello.node, self._settings
        return make_settings(node, chosen.connection_wait, spreads=chosen.balance)._replace(
            mode=self._lifecycle.mode,
            takes_new=self._lifecycle.takes_new,
            open_time=conntrack.read_established_timeout(),  # how long an idle TCP flow is remembered
        )
