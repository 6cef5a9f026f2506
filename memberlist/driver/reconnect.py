"""Joins the configured addresses (seeds) again whenever no member has them, for example after a partition.

After a partition, each side has declared the other one dead, and SWIM itself would not join them again.  So
each member's `Reconnector` *dials* the seeds that are missing from its member list: it connects and tries to
join.
"""

from __future__ import annotations

import ipaddress
import logging
import random
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Final

import anyio

from memberlist.driver.addresses import parse_join, resolve
from memberlist.errors import JoinError, MemberlistError, reason
from memberlist.swim.timing import NEVER
from memberlist.wire.messages import Address

log = logging.getLogger(__name__)

INTERVAL: Final = 0.2
"""Average time between two rounds of a member, in seconds.  In each round it may connect to some seeds."""
DIALS: Final = 3
"""Number of seeds that a member connects to in one round.  Also the average number of members that connect in
one round.  So the load on the network does not grow with the cluster."""
FIRST_ROUND_DIALS: Final = 16
"""Number of seeds that a member connects to in its first round."""
MAX_DIALS: Final = 2
"""Limit for connections to one address at the same time.  The second one helps if packets of the first were
lost."""
LOOK_UP_INTERVAL: Final = 5.0
"""Seconds between two DNS look-ups of the same host name."""
REFUSAL_DELAY: Final = 5.0
"""Seconds until the next attempt if the peer has refused the join, or if the address led back to this member.
Behind a load balancer, another member may reply next time."""
MAX_SEEDS: Final = 4096
"""Limit for the number of seeds."""


@dataclass(slots=True, eq=False)
class _Seed:
    host: str
    port: int
    addresses: tuple[Address, ...] = ()
    look_up_at: float = 0.0
    """Time of the next DNS look-up of `host`.  Infinite if it is an IP address."""


class Reconnector:
    """Joins each seed that is not a member.  `run` does the work."""

    def __init__(
        self,
        *,
        members: Callable[[], set[Address]],
        join: Callable[[Address], Awaitable[bool]],
        rng: random.Random,
        resolve: Callable[[str, int], Awaitable[list[Address]]] = resolve,
    ) -> None:
        """Start without seeds.

        `members` returns the addresses of all members, including the local one.  `join` connects to an
        address, and returns False if the address belongs to the local member.
        """
        self._members, self._join, self._resolve, self._rng = members, join, resolve, rng
        self._seeds: dict[tuple[str, int], _Seed] = {}
        self._dials: Counter[Address] = Counter()
        """Number of running attempts for each address."""
        self._not_before: dict[Address, float] = {}
        """After a refusal, the earliest time of the next attempt for the address."""
        self._changed = anyio.Event()
        self._failures: dict[Address, set[str]] = {}
        """The errors that were logged already, by address."""

    def replace(self, seeds: Iterable[str], default_port: int, *, name_required: bool = False) -> None:
        """Replace all seeds, each `[name/]host[:port]`; the name is unused.  Raises JoinError if invalid."""
        pairs = [parse_join(text, default_port, name_required=name_required) for text in seeds]
        self._seeds = {pair: self._seeds.get(pair) or _seed(*pair) for pair in pairs[:MAX_SEEDS]}
        for memory in (self._failures, self._not_before):
            memory.clear()
        self.wake_up()

    def add(self, seeds: Iterable[tuple[str, int]]) -> None:
        for host, port in seeds:
            if len(self._seeds) < MAX_SEEDS:
                self._seeds.setdefault((host, port), _seed(host, port))
        self.wake_up()

    def wake_up(self) -> None:
        """Make `run` look for seeds that are not members.  Call this when a member has died or left."""
        self._changed.set()

    async def run(self) -> None:
        """Join seeds that are not members, until cancelled."""
        dials = FIRST_ROUND_DIALS
        async with anyio.create_task_group() as tasks:
            while True:
                self._changed = anyio.Event()
                members = self._members()
                for seed in self._to_look_up(members):
                    tasks.start_soon(self._look_up, seed)
                seeds = self._seeds.values()
                missing = [to for seed in seeds for to in seed.addresses if to not in members]
                # All seeds are resolved and are members, so sleep until `wake_up`.
                if not missing and all(seed.addresses for seed in seeds):
                    await self._changed.wait()
                    continue
                ready = [address for address in missing if self._is_ready(address)]
                for address in choose(ready, len(members), self._rng, dials):
                    dials = DIALS
                    tasks.start_soon(self._dial, address)
                await anyio.sleep(self._rng.uniform(0.8, 1.2) * INTERVAL)

    def _is_ready(self, address: Address) -> bool:
        not_before = self._not_before.get(address, 0.0)
        return self._dials[address] < MAX_DIALS and not_before <= anyio.current_time()

    def _to_look_up(self, members: set[Address]) -> list[_Seed]:
        now = anyio.current_time()
        due = [seed for seed in self._seeds.values() if now >= seed.look_up_at]
        return [seed for seed in due if not seed.addresses or not members.issuperset(seed.addresses)]

    async def _look_up(self, seed: _Seed) -> None:
        seed.look_up_at = NEVER  # no second look-up while this one runs
        try:
            seed.addresses = tuple(await self._resolve(seed.host, seed.port))
        except JoinError as problem:
            self._log_failure((seed.host, seed.port), problem)
        seed.look_up_at = anyio.current_time() + LOOK_UP_INTERVAL

    async def _dial(self, address: Address) -> None:
        self._dials[address] += 1
        try:
            joined = await self._join(address)
        except OSError as problem:
            self._log_failure(address, problem)
        except MemberlistError as problem:
            self._not_before[address] = anyio.current_time() + REFUSAL_DELAY
            self._log_failure(address, problem)
        else:
            if joined:
                self._failures.pop(address, None)
                log.info("joined", extra={"address": address})
            else:
                self._not_before[address] = anyio.current_time() + REFUSAL_DELAY
        finally:
            self._dials[address] -= 1
            if not self._dials[address]:
                del self._dials[address]

    def _log_failure(self, address: Address, problem: Exception) -> None:
        """Log an error, unless it was logged before for the same address."""
        logged, why = self._failures.setdefault(address, set()), reason(problem)
        if why not in logged:
            logged.add(why)
            log.info("not_joined", extra={"address": address, "why": why})


def _seed(host: str, port: int) -> _Seed:
    try:
        return _Seed(host, port, ((str(ipaddress.ip_address(host)), port),), NEVER)
    except ValueError:
        return _Seed(host, port)


def choose[T](missing: Sequence[T], members: int, rng: random.Random, dials: int = DIALS) -> list[T]:
    """Choose the seeds that this member connects to in one round, at random.

    In a cluster of many `members` the result is mostly empty, because each one connects only now and then.
    """
    # Each member dials with the probability `DIALS / members`.
    if rng.random() * members >= DIALS:
        return []
    return rng.sample(missing, min(dials, len(missing)))
