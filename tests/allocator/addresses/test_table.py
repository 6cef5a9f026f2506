"""Tests the allocation table, which knows the addresses of each Service and finds the lowest free one.

`table.find_best_address(pool, ip_version, service, ports, sharing_key)` returns that address, or None.
`pools(pool(name, *addresses))` builds and validates IPAddressPools. *Buggy* addresses end in .0 or .255.  An
`AddressRange(ip_version, first, last)` treats addresses as numbers.  Services can share an address if they
have the same `SharingKey` and different ports; with `NO_KEY`, they never do.
"""

from __future__ import annotations

import itertools
import random
from ipaddress import ip_address, ip_network
from unittest.mock import patch

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from allocator.addresses.address_range import AddressRange, make_ranges
from allocator.addresses.assignment import NO_KEY, Assignment, SharingKey
from allocator.addresses.avoided import Risk
from allocator.addresses.reservations import Reservation, State
from allocator.addresses.table import AllocationTable, AssignmentError, ServicePort
from allocator.status.document import MAX_INT64, pool_capacity
from tests.allocator.simulated_cluster import pool, pools

HTTP, HTTPS = ServicePort("TCP", 80), ServicePort("TCP", 443)
NO_PORTS: frozenset[ServicePort] = frozenset()


def assignment(
    service: str, *texts: str, key: SharingKey = NO_KEY, ports: frozenset[ServicePort] = frozenset({HTTP})
) -> Assignment:
    return Assignment(service, "p", tuple(ip_address(text) for text in texts), ports, key)


@pytest.mark.parametrize(
    ("texts", "why"),
    [
        (["198.51.100.1"], "is not allowed in config"),
        (["192.0.2.0", "192.0.2.1"], "same address family"),
        (["192.0.2.0", "2001:db8::", "2001:db8::1"], "invalid ips length 3"),
        ([], "invalid ips length 0"),
        (["192.0.2.0"], '"192.0.2.0" is in use by other'),
    ],
)
def test_an_invalid_assignment_changes_nothing(texts: list[str], why: str) -> None:
    table = AllocationTable(pools(pool("p", "192.0.2.0/24", "2001:db8::/64")))
    table.assign(assignment("other", "192.0.2.0"))
    table.assign(assignment("me", "192.0.2.9"))
    with pytest.raises(AssignmentError, match=why.replace("(", r"\(")):
        table.assign(assignment("me", *texts))
    assert table.assignment_of("me") == assignment("me", "192.0.2.9")
    assert table.usage("p").ipv4 == 2


def test_one_address_counts_once() -> None:
    table = AllocationTable(pools(pool("p", "192.0.2.0/24")))
    table.assign(assignment("a", "192.0.2.7", key=SharingKey("k")))
    table.assign(assignment("b", "192.0.2.7", key=SharingKey("k"), ports=frozenset({HTTPS})))
    assert table.usage("p").ipv4 == 1
    assert table.services_with(ip_address("192.0.2.7")) == ("a", "b")
    table.release("a")
    assert table.usage("p").ipv4 == 1
    table.release("b")
    assert table.usage("p").ipv4 == 0


def test_an_assignment_moves_to_the_pool_of_its_address() -> None:
    table = AllocationTable(pools(pool("p", "192.0.2.0/24")))
    table.assign(assignment("a", "192.0.2.7"))
    table.assign(assignment("b", "192.0.2.200"))
    lost = table.configure(pools(pool("q", "192.0.2.0/25")))  # returns those that no pool has now
    assert [item.service for item in lost] == ["b"]
    assert table.assignments["a"].pool == "q"


@settings(deadline=None)
@given(st.integers(0, 600), st.integers(0, 40), st.booleans(), st.integers(0, 2**32))
def test_a_range_finds_its_lowest_free_address(start: int, size: int, skip: bool, seed: int) -> None:
    rng = random.Random(seed)
    address_range = AddressRange(4, start, start + size, skip_buggy=skip)
    used: set[int] = set()
    usable = [n for n in range(start, start + size + 1) if not (skip and n & 0xFF in (0, 255))]
    for _ in range(100):
        expected = min((n for n in usable if n not in used), default=None)
        assert address_range.lowest_free() == expected
        if used and rng.random() < 0.4:
            number = rng.choice(sorted(used))
            address_range.free(number)
            used.remove(number)
        elif free := [n for n in usable if n not in used]:
            number = free[0] if rng.random() < 0.6 else rng.choice(free)
            address_range.take(number)
            used.add(number)


def test_addresses_come_in_the_order_of_the_spec() -> None:
    table = AllocationTable(pools(pool("p", "192.0.2.8/31", "192.0.2.0/31", "192.0.2.4-192.0.2.5")))
    given_out = []
    for number in range(6):
        address = table.find_best_address("p", 4, f"s{number}", NO_PORTS, NO_KEY)
        assert address is not None
        table.assign(assignment(f"s{number}", str(address)))
        given_out.append(str(address))
    assert given_out == [f"192.0.2.{n}" for n in (8, 9, 0, 1, 4, 5)]
    assert table.find_best_address("p", 4, "s", NO_PORTS, NO_KEY) is None
    assert table.find_best_address("p", 6, "s", NO_PORTS, NO_KEY) is None


class CountingRange(AddressRange):
    """Counts the addresses that `lowest_free` checks."""

    checked = 0

    def lowest_free(self) -> int | None:
        # The search either advances `_frontier`, or pops freed addresses from `_heap`.
        before = self._frontier + len(self._heap)
        found = super().lowest_free()
        CountingRange.checked += abs(self._frontier + len(self._heap) - before) + 1
        return found


def test_the_cost_does_not_grow_with_the_addresses_in_use() -> None:
    """The 20,000th allocation checks as few addresses as the first one."""
    address_range, work = CountingRange(4, 0, 2**24), []
    for _ in range(20_000):
        before = CountingRange.checked
        number = address_range.lowest_free()
        assert number is not None
        address_range.take(number)
        work.append(CountingRange.checked - before)
    assert max(work) <= 2
    rng = random.Random(1)
    for number in rng.sample(range(20_000), 5_000):
        address_range.free(number)
    before = CountingRange.checked
    freed = []
    for _ in range(5_000):
        number = address_range.lowest_free()
        assert number is not None
        address_range.take(number)
        freed.append(number)
    assert freed == sorted(freed)
    assert CountingRange.checked - before <= 10_001  # about two checks for each allocation


@pytest.mark.parametrize(
    ("addresses", "avoid", "expected"),
    [
        (["192.0.2.0/24"], False, (256, 0)),
        (["192.0.2.0/24", "198.51.100.0/25"], False, (384, 0)),
        (["192.0.2.0/24", "198.51.100.128/25"], True, (381, 0)),  # 254 + 127
        (["192.0.2.0/31", "1000::/127"], True, (1, 2)),  # IPv6 has no buggy addresses
        (["192.0.2.0/32"], True, (0, 0)),
        (["10.0.0.0/16"], True, (65536 - 512, 0)),
        (["192.0.2.4-192.0.2.9"], False, (6, 0)),
        # Like MetalLB, Crier counts a network with 62 or more host bits as `MAX_INT64` addresses.
        (["2001:db8::/66"], False, (0, MAX_INT64)),
        (["2001:db8::/67"], False, (0, 2**61)),
        (["2001:db8::/64", "2001:db9::/67", "192.0.2.0/31"], False, (2, MAX_INT64)),
        (["2001:db9::/67", "2001:db8::/64"], False, (0, MAX_INT64)),
    ],
)
def test_the_capacity_of_a_pool_counts_each_family(
    addresses: list[str], avoid: bool, expected: tuple[int, int]
) -> None:
    (configured,) = pools(pool("p", *addresses, avoidBuggyIPs=avoid))
    total = pool_capacity(configured)
    assert (total.ipv4, total.ipv6) == expected


def test_capacity_is_what_can_be_given_out() -> None:
    for text, avoid in itertools.product(
        ["192.0.2.0/24", "192.0.2.128/25", "192.0.2.255/32", "192.0.1.250-192.0.3.3", "192.0.2.7/30"],
        [True, False],
    ):
        (configured,) = pools(pool("p", text, avoidBuggyIPs=avoid))
        table = AllocationTable([configured])
        count = 0
        while (address := table.find_best_address("p", 4, "s", NO_PORTS, NO_KEY)) is not None:
            table.assign(assignment(f"s{count}", str(address)))
            count += 1
        assert count == pool_capacity(configured).ipv4, text


def test_adjacent_networks_are_one_range_that_pod_ranges_split() -> None:
    (configured,) = pools(pool("p", "192.0.2.0/28", "192.0.2.16/28"))
    ranges = make_ranges(configured, [ip_network("192.0.2.4/30")])  # a podCIDR, whose addresses pods may have
    last_bytes = [(each.start % 256, each.end % 256, each.risk) for each in ranges]
    assert last_bytes == [(0, 3, Risk.NONE), (4, 7, Risk.POD_RANGE), (8, 31, Risk.NONE)]


def test_the_best_address_depends_only_on_the_present_facts() -> None:
    """In each step, two Services get a random address, cluster IP, external IP and lost address."""
    rng, table = random.Random(1), AllocationTable(pools(pool("p", "192.0.2.0/29", avoidBuggyIPs=True)))
    addresses = [ip_address(f"192.0.2.{number}") for number in range(9)]  # .0 is buggy, .8 outside the pool
    for step in range(200):
        roles = {"assigned": [], "cluster": [], "external": [], "releasing": []}
        for name in "ab":
            own = {role: rng.sample(addresses, rng.randint(0, 1)) for role in roles}
            own["assigned"] = [rng.choice(addresses[1:4] if name == "a" else addresses[4:8])]
            table.assign(Assignment(name, "p", tuple(own["assigned"])))
            table.set_spec_addresses(name, own["cluster"], own["external"])
            table.set_pending_release(name, own["releasing"])
            roles = {role: roles[role] + own[role] for role in roles}
        if step % 10 == 0:
            pods = ip_network(rng.choice(["192.0.2.0/30", "192.0.2.2/31", "10.244.0.0/24"]))
            table.set_pod_ranges({pods: "node-1"})
        # The worst choice is an external IP, then a podCIDR, then a lost address that is still in a status.
        ranks = {ip: (ip in roles["external"], ip in pods, ip in roles["releasing"]) for ip in addresses[1:8]}
        ranks = {ip: rank for ip, rank in ranks.items() if ip not in roles["assigned"] + roles["cluster"]}
        assert ranks[table.find_best_address("p", 4, "new", NO_PORTS, NO_KEY)] == min(ranks.values())
        host = table.describe_address_of_host(table.pools.pools["p"])  # a cluster IP in the pool, or ""
        assert not host or ("cluster IP" in host and str(addresses[-1]) not in host)
        assert table.usage("p").ipv4 == 2


HELD = assignment("a", "192.0.2.1", key=SharingKey("k"))
# A change of a table in which `a` has the address that is reserved for it, and whether a retry may help.
# `note_if_address_freed` compares a Service's present assignment with the given earlier one.  "waiting" has
# none.  `set_pending_release` blocks addresses that a Service has lost, but still has in its status.
RETRIES = {
    "the same assignment": (lambda table: table.note_if_address_freed("a", HELD), False),
    "a new shareable address": (lambda table: table.note_if_address_freed("a", None), True),
    "a new unshared address": (lambda table: table.note_if_address_freed("unshared", None), False),
    "no address as before": (lambda table: table.note_if_address_freed("waiting", None), False),
    "the end of a memory": (lambda table: table.set_reservations("a", ()), False),
    "a status that is not written yet": (lambda table: table.set_pending_release("b", HELD.addresses), False),
    "a pod range outside the pools": (lambda table: table.set_pod_ranges({ip_network("::/1"): "n"}), False),
}


@pytest.mark.parametrize(("change", "may_help"), RETRIES.values(), ids=RETRIES)
def test_waiting_services_are_retried_only_after_a_change_that_may_help(change, may_help) -> None:
    table = AllocationTable(pools(pool("p", "192.0.2.0/24")))
    table.assign(HELD)
    table.assign(assignment("unshared", "192.0.2.2"))
    table.set_reservations("a", [Reservation("a", HELD.addresses, until=1.0, state=State.REMEMBERED)])
    assert (table.reservations.changes, table.take_freed_addresses()) == (1, set())
    change(table)
    assert table.take_freed_addresses() == set(HELD.addresses if may_help else ())


def test_the_new_key_of_a_sharer_must_match_only_the_keys_of_the_others() -> None:
    """`backend` is the pod selector.  Two different ones match only if both keys have `any_backend`."""
    table = AllocationTable(pools(pool("p", "192.0.2.0/24")))
    for name in "ab":
        key = SharingKey("k", backend=name, any_backend=True)
        table.assign(assignment(name, "192.0.2.1", key=key, ports=NO_PORTS))  # the address of `HELD`
    assert not table.find_sharing_conflict(*HELD.addresses, "a", NO_PORTS, SharingKey("k", backend="b"))
    assert table.find_sharing_conflict(*HELD.addresses, "a", NO_PORTS, SharingKey("k", backend="a"))


def test_a_search_does_not_find_the_same_port_conflicts_again() -> None:
    table, key, count = AllocationTable(pools(pool("p", "192.0.2.0/24"))), SharingKey("k"), 40
    with patch.object(AddressRange, "address", autospec=True, side_effect=AddressRange.address) as visit:
        for name in map(str, range(count)):
            address = table.find_best_address("p", 4, name, frozenset({HTTP}), key)
            table.assign(assignment(name, str(address), key=key))
    assert visit.call_count < 5 * count  # the addresses tried; each used one has a conflict on port 80
