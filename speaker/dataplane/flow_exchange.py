"""Tells the other speakers which flows are open, and stores the flows that they tell.

So a VIP can move, and its new node knows where each connection is served.
"""

from __future__ import annotations

import errno
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from collections.abc import Set as AbstractSet
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Final

import trio

from crier.ops import logs
from crier.ops.wakeup import Wakeup
from speaker.balance import flows, ruleset
from speaker.balance.flows import FlowList, Stored
from speaker.balance.nftables import Element, Kernel, Transaction
from speaker.dataplane.gossip import Gossip
from speaker.dataplane.l2.layer2 import pack
from speaker.dataplane.member_metadata import Ability, find_abilities

log = logs.get(__name__)

STORE_TIMEOUT: Final = 2.0
"""Longest time in seconds to wait until the kernels of other nodes know the flows."""
OLDER_TIME: Final = 0.4
"""Seconds that speakers get which do not say when they have stored the flows."""
_CHECK_INTERVAL: Final = 0.1
"""Seconds after which members that have failed meanwhile do not count any more."""
_GREETERS: Final = 2
"""Number of speakers that tell the flows to one that has started."""
_TOLERANCE: Final = 600.0
"""Seconds by which the time of a flow may differ here and at the sender.  It is not worth a change."""
_ATTEMPTS: Final = 4
"""Largest number of transactions for one list.  One fails if a flow expires at this moment."""


class FlowExchange:
    def __init__(self, node: str) -> None:
        self._node = node
        self._missing: set[tuple[str, bytes]] = set()
        """The speakers that have not stored a message yet, and the digest of this message."""
        self._changed = Wakeup()
        self._background: trio.Nursery | None = None
        self._gossip: Gossip | None = None
        self._speakers: AbstractSet[str] = frozenset()
        self._learning: dict[str, set[bytes]] = {}
        """For each speaker that has started, the digests of the messages that it has not stored yet."""
        self._answers: dict[str, list[Callable[[], None]]] = {}
        """The answers to these speakers.  They wait, so that such a speaker answers for no VIP too early."""
        self._writer = ThreadPoolExecutor(1, "flows")
        """Writes into the kernel.  Thousands of flows take some 10 ms, and gossip must not wait."""

    def close(self) -> None:
        self._writer.shutdown()

    async def run(self) -> None:
        """Send the messages that need no answer.  Never returns."""
        async with trio.open_nursery() as self._background:
            await trio.sleep_forever()

    def send_later(self, gossip: Gossip, messages: Sequence[bytes]) -> None:
        """Send flows without waiting.  Older speakers do not get them, because they would not forget them."""
        if self._background is not None:
            self._background.start_soon(gossip.send_reliably, self._find_receivers(gossip)[0], messages)

    def update_members(self, speakers: AbstractSet[str]) -> None:
        """Tell all known flows to speakers that have started.  `speakers`: those that store flows.

        The node with the VIPs does the same, but it may die in this moment.
        """
        new, self._speakers = speakers - self._speakers - {self._node}, speakers
        if self._background is None or self._gossip is None:
            return  # this one has just started, too
        for name in new:
            others = sorted(speakers - new, key=lambda other: (other < name, other))
            if self._node in others[:_GREETERS]:
                self._learning[name] = {b"not read yet"}
                self._background.start_soon(self._greet, self._gossip, name)

    async def _greet(self, gossip: Gossip, name: str) -> None:
        messages: list[bytes] = []
        with suppress(OSError):
            messages = await trio.to_thread.run_sync(list_known, self._node)
        self._learning[name] = set(map(flows.digest, messages))
        self._answer_waiting(name)
        await gossip.send_reliably([name], messages)

    def _answer_waiting(self, name: str) -> None:
        """Send the answers to a speaker, if it knows the flows now."""
        if not self._learning.get(name):
            for answer in self._answers.pop(name, ()):
                answer()

    async def send(self, gossip: Gossip, messages: Sequence[bytes]) -> None:
        """Send lists of flows, and return as soon as the kernels of all living nodes know them.

        Wait no longer than `STORE_TIMEOUT`.  A speaker that starts has no flows, and sends an empty list.
        The others answer when its kernel knows theirs.
        """
        self._gossip = gossip
        messages = messages or [flows.encode(FlowList(self._node, "4", b"", b""))]
        current, older = self._find_receivers(gossip)
        self._missing = {(name, flows.digest(message)) for name in current for message in messages}
        async with trio.open_nursery() as sending:
            sending.start_soon(gossip.send_reliably, current, messages)
            async with trio.open_nursery() as waiting:
                waiting.start_soon(self._wait_until_stored, gossip)
                if older:
                    waiting.start_soon(self._send_to_older, gossip, older, messages)
            sending.cancel_scope.cancel()

    def _find_receivers(self, gossip: Gossip) -> tuple[list[str], list[str]]:
        """Return the speakers that store flows, and those that do so without an answer."""
        abilities = {name: find_abilities(meta) for name, meta in self._list_others(gossip)}
        current = [name for name, known in abilities.items() if Ability.STORES_FLOWS in known]
        older = [name for name, known in abilities.items() if Ability.BALANCES in known]
        return current, [name for name in older if name not in current]

    def _list_others(self, gossip: Gossip) -> Iterator[tuple[str, bytes | None]]:
        return (
            (node.name, node.meta) for node in gossip.nodes() if node.reachable and node.name != self._node
        )

    async def _wait_until_stored(self, gossip: Gossip) -> None:
        with trio.move_on_after(STORE_TIMEOUT):
            while self._missing:
                await self._changed.wait(trio.current_time() + _CHECK_INTERVAL)
                living = dict(self._list_others(gossip))
                self._missing = {(name, digest) for name, digest in self._missing if name in living}
        if self._missing:
            log.warning("flows_not_confirmed", by=sorted({name for name, _ in self._missing}))

    async def _send_to_older(self, gossip: Gossip, names: Sequence[str], messages: Sequence[bytes]) -> None:
        lists = [message for message in map(flows.decode, messages) if isinstance(message, FlowList)]
        if older := [part for message in lists for part in flows.encode_for_older(message)]:
            await gossip.send_reliably(names, older)
            await trio.sleep(OLDER_TIME)

    def receive(
        self, payload: bytes, owned: Callable[[], Iterable[str]], answer: Callable[[str, bytes], None]
    ) -> bool:
        """Handle a message of another speaker.  Return False if it is not about flows.

        `owned` returns the VIPs that this node owns.  `answer` sends a message to a speaker.
        """
        if not flows.is_message(payload):
            return False
        try:
            message = flows.decode(payload)
        except flows.BadFlows as problem:
            log.debug("flows_unreadable", why=str(problem))
            return True
        if isinstance(message, Stored):
            self._missing.discard((message.speaker, message.digest))
            self._changed.set()
            self._learning.get(message.speaker, set()).discard(message.digest)
            self._answer_waiting(message.speaker)
            return True
        token, ours = trio.lowlevel.current_trio_token(), frozenset(map(pack, owned()))

        def work() -> None:
            try:
                store(message, ours)
            except OSError as problem:
                log.warning("flows_not_stored", why=problem.strerror)
            # The answer comes after a failure, too.  A longer wait would not help.
            if message.sender:
                reply = flows.encode(Stored(self._node, flows.digest(payload)))
                with suppress(trio.RunFinishedError):
                    token.run_sync_soon(self._answer, message.sender, partial(answer, message.sender, reply))

        self._writer.submit(work)
        return True

    def _answer(self, name: str, answer: Callable[[], None]) -> None:
        self._answers.setdefault(name, []).append(answer)
        self._answer_waiting(name)


def list_known(sender: str) -> list[bytes]:
    """Return messages with all open flows that the kernel knows.  Raises OSError if it refuses."""
    messages: list[bytes] = []
    for family in ruleset.FAMILIES:
        known = Kernel.read(ruleset.TABLE, f"flows{family.name}", ruleset.MAX_FLOWS)
        found = iter([(key, each.value) for key, each in known.items() if each.left > ruleset.NEW_TIME])
        times = {key: each.left for key, each in known.items()}
        while part := dict(islice(found, flows.MAX_FLOWS)):
            messages += flows.list_flows(sender, (), {family.name: part}, times)
    return messages


def store(message: FlowList, owned: Collection[bytes] = ()) -> None:
    """Let the kernel know the flows of a list, and forget all others of its VIPs.

    `owned`: the VIPs of this node.  It knows their flows better than the sender does.  Raises OSError if the
    kernel refuses.
    """
    family = flows.find_family(message.family)
    name = f"flows{message.family}"
    wanted = {key: node for key, node in message.elements.items() if flows.vip_of(family, key) not in owned}
    vips, times = message.addresses.difference(owned), message.times
    ended = [key for key in wanted if times[key] <= flows.ENDED]  # known from an earlier message
    # A node that boots passes the packets of these flows on, even before it has the shares.
    has_shares = any(Kernel.iterate(ruleset.TABLE, "written"))
    kernel, known = Kernel(), dict[bytes, Element]()
    try:
        for attempt in range(1, _ATTEMPTS + 1):
            # If there is nothing to forget, the kernel usually accepts the flows as they are.
            if vips or attempt > 1:
                known = Kernel.read(ruleset.TABLE, name, ruleset.MAX_FLOWS)
            good = {
                key
                for key, element in known.items()
                if element.value == wanted.get(key) and abs(element.left - times[key]) < _TOLERANCE
            }
            # The kernel forgets some of them soon, and refuses to delete those that it has just forgotten.
            old = {key for key, element in known.items() if element.left > ruleset.SOON}
            gone = [
                key
                for key in known
                if key not in good and (key in wanted or (key in old and flows.vip_of(family, key) in vips))
            ]
            transaction = Transaction(ruleset.TABLE)
            transaction.delete(name, gone if vips or attempt > 1 else ended)
            new = {key: node for key, node in wanted.items() if key not in good}
            for seconds in {times[key] for key in new}:
                transaction.add(name, {key: new[key] for key in new if times[key] == seconds}, seconds)
            if not has_shares:
                transaction.add(f"vips{message.family}", {flows.vip_of(family, key): b"" for key in new})
            try:
                kernel.commit(transaction)
                break
            except OSError as problem:
                if attempt == _ATTEMPTS or problem.errno == errno.ENFILE:  # the set is full
                    raise
    finally:
        kernel.close()
