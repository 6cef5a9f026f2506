"""Tests that a member connects again to each *seed*, an address given to `join`, that is not a member now.

The first tests run a `Reconnector` in virtual time, against the fake `Cluster`.  `choose(missing, members,
rng)` picks the seeds that one member dials in one round.  In each round, about `DIALS` members of the cluster
dial `DIALS` seeds each.  A round takes about 0.2 s.  `replace` sets the seeds.  A seed that is down is
dialled in each round, but one that refuses the join (`JoinError`) is left alone for `REFUSAL_DELAY` seconds.
The last tests use real members on loopback; `config(name, bind_host)` has their settings.
"""

import random
import socket

import pytest
import trio
from trio.testing import MockClock

from memberlist import JoinError, open_member
from memberlist.driver.reconnect import DIALS, LOOK_UP_INTERVAL, REFUSAL_DELAY, Reconnector, choose
from memberlist.wire.messages import Address
from tests.memberlist.local_members import address_of, config, member_names
from tests.tools.places import free_port
from tests.tools.waiting import PATIENCE, until


class Cluster:
    """Fakes the seeds: `alive` ones can be joined, `refusing` ones have another key, the rest are down."""

    def __init__(self) -> None:
        self.members: set[Address] = {("10.0.0.1", 7946)}  # at first only this member
        self.alive: set[Address] = set()
        self.refusing: set[Address] = set()
        self.dialled: list[Address] = []
        self.names: dict[str, list[Address]] = {}
        self.reconnector = Reconnector(
            members=lambda: self.members, join=self._join, rng=random.Random(1), resolve=self._resolve
        )

    async def _join(self, address: Address) -> bool:
        self.dialled.append(address)
        if address in self.refusing:
            raise JoinError("another key")
        if address not in self.alive:
            raise ConnectionRefusedError
        self.members.add(address)
        return True  # False would mean that the address is this member's own

    async def _resolve(self, host: str, port: int) -> list[Address]:
        if host not in self.names:
            raise JoinError("no such host")
        return self.names[host]


async def test_a_seed_is_joined_again_after_a_partition(autojump_clock: MockClock) -> None:
    cluster, seed = Cluster(), ("10.0.0.2", 7946)
    cluster.alive.add(seed)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(cluster.reconnector.run)
        cluster.reconnector.replace(["10.0.0.2"], 7946)
        await trio.sleep(100)
        assert cluster.dialled == [seed], "members are left alone"
        cluster.alive.clear()
        cluster.members.remove(seed)
        cluster.reconnector.wake_up()  # as after each death of a member
        await trio.sleep(75)  # even a long failure causes no backoff
        assert seed not in cluster.members
        cluster.alive.add(seed)
        await trio.sleep(1)
        assert seed in cluster.members
        nursery.cancel_scope.cancel()


async def test_a_seed_that_refuses_us_is_dialled_rarely(autojump_clock: MockClock) -> None:
    """Each refused attempt writes a line into the seed's log."""
    cluster, seed = Cluster(), ("10.0.0.2", 7946)
    cluster.refusing.add(seed)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(cluster.reconnector.run)
        cluster.reconnector.replace(["10.0.0.2"], 7946)
        await trio.sleep(10 * REFUSAL_DELAY)
        assert 9 <= len(cluster.dialled) <= 10
        nursery.cancel_scope.cancel()


async def test_a_host_name_is_looked_up_again(autojump_clock: MockClock) -> None:
    cluster, old, new = Cluster(), ("10.0.0.2", 7946), ("10.0.0.3", 7946)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(cluster.reconnector.run)
        cluster.reconnector.replace(["seed.example"], 7946)
        await trio.sleep(2 * LOOK_UP_INTERVAL)
        assert cluster.dialled == []
        cluster.names["seed.example"] = [old]
        await trio.sleep(2 * LOOK_UP_INTERVAL)
        assert set(cluster.dialled) == {old}
        cluster.names["seed.example"] = [new]
        cluster.alive.add(new)
        await trio.sleep(2 * LOOK_UP_INTERVAL)
        assert new in cluster.members
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("members", [1, 3, 10, 100])
def test_the_number_of_dials_does_not_grow_with_the_cluster(members: int) -> None:
    rng, rounds = random.Random(members), 2000
    missing = [(f"192.0.2.{number}", 7946) for number in range(50)]
    dials = [len(choose(missing, members, rng)) for _ in range(rounds * members)]
    assert set(dials) <= {0, DIALS}
    expected = min(members, DIALS) * DIALS * rounds
    assert 0.9 * expected < sum(dials) < 1.1 * expected


async def test_a_seed_that_starts_late_is_joined() -> None:
    port = free_port()
    async with open_member(config("a")) as a:
        with pytest.raises(JoinError):
            await a.join([f"127.0.0.1:{port}"])  # it fails, but the seed is remembered
        async with open_member(config("late", port=port)):
            await until(lambda: member_names(a) == ["a", "late"])


async def test_silent_seeds_do_not_delay_a_live_one() -> None:
    with socket.create_server(("127.0.0.1", 0)) as first, socket.create_server(("127.0.0.1", 0)) as second:
        mute = [f"127.0.0.1:{server.getsockname()[1]}" for server in (first, second)]
        async with (
            open_member(config("a", tcp_timeout=10 * PATIENCE)) as a,  # far longer than `until` waits
            open_member(config("b")) as b,
            trio.open_nursery() as nursery,
        ):
            nursery.start_soon(a.join, [*mute, address_of(b)])
            await until(lambda: member_names(a) == ["a", "b"])
            nursery.cancel_scope.cancel()


async def test_joining_our_own_other_address_counts_as_no_member() -> None:
    settings = config("a", "0.0.0.0", advertise=("127.0.0.1", 0))
    async with open_member(settings) as a:
        assert await a.join([f"127.0.0.2:{a.address[1]}"]) == 0  # the number of members joined
