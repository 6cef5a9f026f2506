"""Makes this node a member of the gossip cluster, after it has received the first desired state.

Gossip is the memberlist protocol between speakers.  The *desired state* is the list of VIPs that the
speaker's control plane process sends.  *Seeds* are the addresses of the speakers to join.  A *push/pull* is
the exchange of the member lists over TCP, which also carries the speakers' own *state*: each VIP's owner.

Gossip follows the node's address.  If DHCP replaces that of `--ml-bindaddr`, the member opens again with the
new one, because the kubelet may report the old address for days.
"""

from __future__ import annotations

import contextlib
from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import replace
from ipaddress import ip_address
from typing import Final, Protocol

import trio

from bgp_lite.host.addresses import source_address
from crier.ops import logs
from crier.ops.pacing import Wakeup
from memberlist import (
    Config,
    ConfigError,
    Delegate,
    Event,
    JoinError,
    Member,
    MemberlistError,
    Node,
    Statistics,
    Timeout,
    open_member,
)
from speaker.dataplane.peers.metadata import is_crier
from speaker.dataplane.peers.new_port import NewPortTest
from speaker.ipc.messages import Seeds

log = logs.get(__name__)

REOPEN_INTERVAL: Final = 0.5
"""Seconds between attempts to open the port while the previous speaker still has it."""
ADDRESS_TIMEOUT: Final = 10.0
"""Seconds for which gossip waits for its address at the start.  The node may just be getting it."""
SETTLE_TIME: Final = 0.02
"""Seconds until a lost address is believed.  If an interface goes down, the kernel reports the loss of its
addresses one by one, and those that are still left must not look like replacements.
"""

LEAVE_TIMEOUT: Final = 1.0
LIST_TIMEOUT: Final = 0.5
"""Seconds that gossip waits for a peer's list of all members, from the first contact with a peer.  Then it
reports `joined` with False, and again with True when a list arrives.
"""
MAX_STATES: Final = 16
"""Largest number of states from push/pulls that wait for `Hooks.merge_state`.  The oldest is dropped."""
UPDATE_TIMEOUT: Final = 0.1
"""Longest time in seconds to wait until gossip has sent new metadata, before newer metadata replaces it."""


class Hooks(Protocol):
    """Connects gossip with the data plane."""

    def reconnecting(self, address: str) -> None:
        """Prepare for packets to an IP address that has not replied for some time."""

    def inform_first(self, name: str) -> Collection[str]:
        """Return the members that must act if the member `name` fails, and so must learn of it first."""

    def failover_time(self, node: Node) -> float | None:
        """Return the seconds in which the failure of this member must be detected; None for the default."""

    def get_state(self, *, join: bool) -> bytes:
        """Return what another member must know after a push/pull.  `join`: one of both has just started."""

    async def merge_state(self, state: bytes) -> None:
        """Receive the same from another member."""


class _GossipDelegate(Delegate):
    """Provides this node's metadata to memberlist, and receives its calls."""

    def __init__(self, hooks: Hooks) -> None:
        self.metadata: bytes | None = None
        self.got_list = trio.Event()
        """Set when another member has sent its list of members."""
        self._hooks = hooks
        self._states: deque[bytes] = deque(maxlen=MAX_STATES)
        self._got_state = Wakeup()

    def node_meta(self, limit: int) -> bytes | None:  # noqa: ARG002 - the metadata is never larger
        return self.metadata

    def refuse_merge(self, nodes: tuple[Node, ...]) -> str | None:  # noqa: ARG002
        # memberlist calls this with the peer's list of members in each join.  None accepts the join.
        self.got_list.set()
        return None

    def reconnecting(self, address: str) -> None:
        self._hooks.reconnecting(address)

    def inform_first(self, name: str) -> Collection[str]:
        return self._hooks.inform_first(name)

    def failover_time(self, node: Node) -> float | None:
        return self._hooks.failover_time(node)

    def local_state(self, join: bool) -> bytes:
        return self._hooks.get_state(join=join)

    def merge_remote_state(self, state: bytes, join: bool) -> None:  # noqa: ARG002
        # Only queue the state, because gossip must not wait for decisions about thousands of VIPs
        if state not in self._states:
            self._states.append(state)
            self._got_state.set()

    async def merge_states(self) -> None:
        while True:
            await self._got_state.wait()
            while self._states:
                await self._hooks.merge_state(self._states.popleft())

    def decrypts_all_forms(self, node: Node) -> bool:
        """Return whether a member accepts both keys that MetalLB's versions derive from one Secret."""
        return is_crier(node.meta)


class Gossip:
    """This speaker's memberlist member: joins the seeds, sends messages, and publishes the metadata."""

    def __init__(
        self,
        config: Config,
        *,
        opened: Callable[[], None],
        joined: Callable[[bool], None],
        on_event: Callable[[Event], None],
        hooks: Hooks,
        failed: Callable[[], None] = lambda: None,
    ) -> None:
        """`on_event` is called for each event of memberlist, `opened` when the port is open, and `failed`
        when `problem` has a new text.

        `joined` is called with True when another member has sent its list of members.  If that takes longer
        than `LIST_TIMEOUT`, it is called with False before.
        """
        self.problem = "it waits for the gossip key, or for the first objects from the API"
        """Why gossip does not run; "" if it runs."""
        self._failed = failed
        self._wanted = config.bind[0]
        self._addresses: Mapping[str, str] = {}
        """The interface of each address that the node has."""
        self._interface = ""
        """The interface that has the wanted address, or had it last."""
        self._addresses_changed = Wakeup()
        self._config = config
        self._opened, self._joined, self._on_event = opened, joined, on_event
        self._may_open = trio.Event()
        self._member: Member | None = None
        self._seeds = Seeds(())
        self._members_changed = Wakeup()
        self._delegate = _GossipDelegate(hooks)
        self._metadata_changed = Wakeup()

    # --------------------------------------------------------------------------------------- requests

    def allow_joining(self) -> None:
        """Let `run` join the cluster.  Further calls have no effect."""
        self._may_open.set()

    def set_seeds(self, addresses: tuple[str, ...], protocols_to_test: tuple[str, ...] = ()) -> None:
        """Stay connected with the speakers at these addresses (`ip` or `ip:port`); see `Seeds`."""
        self._seeds = Seeds(addresses, protocols_to_test)
        if self._member is not None:
            self._keep_joined(self._member)

    def set_metadata(self, metadata: bytes) -> None:
        """Replace this node's metadata and send it to all members at once."""
        self._delegate.metadata = metadata
        self._metadata_changed.set()

    def set_node_addresses(self, addresses: Mapping[str, str]) -> None:
        """Apply the node's addresses.  `addresses`: the interface of each."""
        self._addresses, self._interface = addresses, addresses.get(self._wanted, self._interface)
        self._addresses_changed.set()

    @property
    def address(self) -> str:
        """The address at which the peers reach this member."""
        return (self._config.advertise or self._config.bind)[0]

    def send(self, names: Iterable[str], payload: bytes) -> None:
        """Send a user message to each of these members in one datagram, which can be lost."""
        if self._member is not None:
            with contextlib.suppress(MemberlistError):  # it has just ended
                self._member.send_many(names, payload)

    async def send_reliable(self, name: str, payload: bytes) -> None:
        """Send a user message over TCP.  Raises MemberlistError and OSError."""
        if self._member is None:
            raise ConnectionError("gossip is not open")
        await self._member.send_reliable(name, payload)

    @property
    def is_encrypted(self) -> bool:
        return bool(self._config.keyring)

    def node(self, name: str) -> Node | None:
        """Return a member, also a dead one; None if gossip does not know it."""
        return self._member.node(name) if self._member is not None else None

    def nodes(self) -> tuple[Node, ...]:
        """Return all known members, including dead members and members that have left."""
        return self._member.nodes() if self._member is not None else ()

    @property
    def health(self) -> int:
        """Lifeguard's local health score; 0 is healthy."""
        return self._member.health if self._member is not None else 0

    def statistics(self) -> Statistics | None:
        """Return the counters of gossip, or None while gossip is not open."""
        return self._member.statistics() if self._member is not None else None

    async def flush_metadata(self) -> None:
        """Send this node's metadata to all members, and wait until it has left."""
        if self._member is not None:
            with contextlib.suppress(Timeout):  # gossip goes on sending it
                await self._member.update(UPDATE_TIMEOUT)

    async def leave(self) -> None:
        """Announce to the other members that this node leaves.  It still answers pings until `run` ends."""
        if self._member is not None:
            try:
                await self._member.leave(LEAVE_TIMEOUT)
            except Timeout as problem:
                log.info("leave_unconfirmed", why=str(problem))

    # ------------------------------------------------------------------------------------------ tasks

    async def run(self) -> None:
        """Wait for `allow_joining`, then be a member until cancelled.  Retry while the port is in use."""
        await self._may_open.wait()
        waits_until = trio.current_time() + ADDRESS_TIMEOUT
        while True:
            address, (former, port) = self._choose_address(), self._config.bind
            if address != former:
                log.warning("gossip_address_changed", address=address, former=former)
                self._config = replace(self._config, bind=(address, port))
            try:
                if self._seeds.protocols_to_test:
                    await NewPortTest(self._config, lambda: self._seeds, self._report_problem).wait()
                await self._be_member()
            except ConfigError as problem:  # also if the address or the port cannot be bound
                self._report_problem(str(problem))
                if not self._interface and trio.current_time() >= waits_until:
                    # The address was gone before the start.  The route to it shows where it was.
                    with contextlib.suppress(OSError):
                        self._interface = self._addresses.get(source_address(self._wanted), "")
                await trio.sleep(REOPEN_INTERVAL)

    def _choose_address(self) -> str:
        """Return the wanted address, or else another one of its interface and IP version.

        Without any, the present one stays: it may return, for example with the carrier.
        """
        version, present = ip_address(self._wanted).version, self._config.bind[0]
        on_interface = (ip_address(each) for each, name in self._addresses.items() if name == self._interface)
        others = (str(each) for each in on_interface if each.version == version and not each.is_link_local)
        return next(filter(self._addresses.__contains__, (self._wanted, present, *others)), present)

    def _report_problem(self, problem: str) -> None:
        if self.problem != problem:
            log.error("gossip_not_open", error=problem, retry_every=REOPEN_INTERVAL)
            self.problem = problem
            self._failed()

    async def _be_member(self) -> None:
        self._metadata_changed = Wakeup()  # forget earlier changes: `open_member` reads the metadata itself
        async with open_member(self._config, delegate=self._delegate) as member:
            self._member, self.problem = member, ""
            host, port = member.address
            log.info("gossip_open", address=host, port=port, encrypted=self.is_encrypted)
            try:
                member.observe(self._forward_event)
                self._opened()
                self._keep_joined(member)
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._send_metadata)
                    nursery.start_soon(self._delegate.merge_states)
                    nursery.start_soon(self._report_joined, member)
                    while self._choose_address() == self._config.bind[0]:
                        await self._addresses_changed.wait()
                        await trio.sleep(SETTLE_TIME)
                    nursery.cancel_scope.cancel()
            finally:
                self._member = None

    def _keep_joined(self, member: Member) -> None:
        try:
            member.keep_joined(self._seeds.addresses)
        except JoinError as problem:
            log.error("seeds_refused", error=problem)

    async def _report_joined(self, member: Member) -> None:
        while not any(node.reachable and node.name != self._config.name for node in member.members()):
            await self._members_changed.wait()
        # Members that ping this speaker become known one after another.  With only some of them, it could ask
        # the wrong member whether a VIP is free.  So wait for a complete list.
        with trio.move_on_after(LIST_TIMEOUT):
            await self._delegate.got_list.wait()
        if not self._delegate.got_list.is_set():
            self._joined(False)
            await self._delegate.got_list.wait()
        self._joined(True)

    async def _send_metadata(self) -> None:
        while True:
            await self._metadata_changed.wait()
            await self.flush_metadata()

    def _forward_event(self, event: Event) -> None:
        self._on_event(event)
        self._members_changed.set()
