"""Tests the allocation when pools change, when the controller restarts, and when Services wait.

`simulate(pools, *services)` gives the allocator a simulated API server; a bare `SimulatedCluster` has read no
pools yet.  `settle` reconciles and writes until nothing changes, and `wait` also lets seconds pass.
`reconcile` only plans the writes, and `finish_write` applies or loses one.  `service(name, family="v4",
*ips)` is a LoadBalancer with these addresses in its status, which `cluster.ips(name)` reads.  After the
removal of a pool, its Services keep their addresses for `GRACE_PERIOD` (15 s).  A lost address
is then reserved for its Service for `RESERVATION_DURATION` (600 s), by the annotation
`crier.dev/former-addresses`.  The Event ClearAssignment reports a lost address, and `ALLOCATED_FROM` is the
annotation with the pool's name.  `allocator.set_faulty_pools(names)` marks pools as invalid.  Services are
served by age, then by name, and get the lowest free address.
"""

from __future__ import annotations

import random
from dataclasses import replace

import pytest

from allocator.addresses.reservations import GRACE_PERIOD, RESERVATION_DURATION
from allocator.steps import run_at_once
from crier.kube.model.annotations import ALLOCATED_FROM
from crier.kube.model.pool import PoolObject
from tests.allocator.simulated_cluster import SimulatedCluster, pool, pools, service, simulate

SMALL = pool("small", "192.0.2.0/31")


def full_pool() -> SimulatedCluster:
    """Return a cluster in which the Service a has 192.0.2.0, b has .1, and the newer c and d wait."""
    return simulate(
        [SMALL], *(service(f"default/{name}", created=f"2026-01-0{n}") for n, name in enumerate("abcd", 1))
    ).settle()


@pytest.mark.parametrize("how", ["delete", "retype", "class"])
def test_a_free_address_goes_to_the_oldest_waiting_service(how: str) -> None:
    cluster = full_pool()
    match how:
        case "delete":
            cluster.delete("a")
        case "retype":
            cluster.change("a", type="ClusterIP")
        case "class":
            cluster.change("a", load_balancer_class="other", ingress_ips=())
    cluster.wait(0 if how == "retype" else GRACE_PERIOD)
    assert [cluster.ips(name) for name in "bcd"] == [("192.0.2.1",), ("192.0.2.0",), ()]


def test_waiting_services_learn_that_new_pools_are_invalid() -> None:
    cluster = full_pool()
    cluster.change("d", annotations={"metallb.io/address-pool": "new"}).settle()
    full = "no available IPs in pool small for ipv4 IPFamily"
    cluster.events.clear()
    cluster.allocator.set_faulty_pools(["new", "worse"])
    cluster.settle()
    not_in_use = "; not all pools are in use, because of faults in new, worse"
    assert cluster.event_messages("AllocationFailed") == [
        f'Failed to allocate IP for "default/c": no available IPs{not_in_use} (small: {full})',
        f'Failed to allocate IP for "default/d": unknown pool "new"{not_in_use} (small: not requested)',
    ]
    # The Event's advice to the user: a sentence and a command.
    remedy = next(event.remedy for event in cluster.events if event.service == "default/d")
    assert (remedy.words, remedy.command.split()[-2:]) == ("correct the pool", ["ipaddresspool", "new"])
    cluster.events.clear()
    cluster.allocator.set_faulty_pools(["new", "worse"])
    cluster.settle()
    assert not cluster.events, "once"
    cluster.set_pools(SMALL).settle()  # no pool is faulty any more
    assert (
        'Failed to allocate IP for "default/d": unknown pool "new" (small: not requested)'
        in cluster.event_messages("AllocationFailed")
    )


def test_waiting_services_learn_that_no_pool_is_in_force() -> None:
    cluster = SimulatedCluster()
    cluster.put(service("default/a"), replace(service("default/b"), ingress_ips=("192.0.2.1",)))
    cluster.reconcile()
    assert not cluster.events, "nothing is known yet"
    cluster.allocator.set_faulty_pools(["bad"])
    cluster.put(*cluster.services.values()).settle()  # until a pool has been valid, no status changes
    why = "no available IPs (no pool can be used, because of faults in bad)"
    assert cluster.event_messages("AllocationFailed") == [f'Failed to allocate IP for "default/a": {why}']
    assert cluster.ips("b") == ("192.0.2.1",), "what it has is not judged"
    cluster.set_pools(SMALL).settle()
    assert (cluster.ips("a"), cluster.ips("b")) == (("192.0.2.0",), ("192.0.2.1",))


def test_a_restart_changes_nothing() -> None:
    cluster = full_pool()
    before, written = {name: cluster.ips(name) for name in "abcd"}, len(cluster.writes)
    for seed in range(5):
        names = list(cluster.services)
        random.Random(seed).shuffle(names)
        cluster.services = {name: cluster.services[name] for name in names}
        cluster.restart().settle()
    assert {name: cluster.ips(name) for name in "abcd"} == before
    assert len(cluster.writes) == written


def test_an_older_service_does_not_take_an_allocated_address() -> None:
    cluster = simulate([SMALL])
    cluster.put(
        service("default/young", "v4", "192.0.2.0", created="2026-05-01"),
        service("default/old", created="2020-01-01"),
        service("default/greedy", "v4", "198.51.100.1", created="2020-01-01"),  # needs a new address
    )
    cluster.restart().settle()
    assert cluster.ips("young") == ("192.0.2.0",)
    assert {cluster.ips("old"), cluster.ips("greedy")} == {("192.0.2.1",), ()}


def test_a_second_address_is_not_taken_from_another_service() -> None:
    dual = pool("dual", "192.0.2.0/31", "2001:db8::/127")
    cluster = simulate(
        [dual],
        replace(
            service("default/a", "dual", "192.0.2.0", created="2020-01-01"),
            ip_family_policy="PreferDualStack",
        ),
        service("default/b", "v6", "2001:db8::", created="2026-01-01"),
    ).settle()
    assert (cluster.ips("a"), cluster.ips("b")) == (("192.0.2.0", "2001:db8::1"), ("2001:db8::",))


def test_without_pools_all_services_lose_their_addresses() -> None:
    cluster = full_pool()
    cluster.set_pools().wait(GRACE_PERIOD)
    assert [cluster.ips(name) for name in "abcd"] == [()] * 4
    assert all(ALLOCATED_FROM not in item.annotations for item in cluster.services.values())


def test_services_move_to_the_pool_that_replaces_theirs() -> None:
    cluster = full_pool()
    cluster.set_pools(pool("other", "198.51.100.0/24")).wait(GRACE_PERIOD)
    assert sorted(cluster.ips(name)[0] for name in "abcd") == [f"198.51.100.{n}" for n in range(4)]
    assert len(cluster.event_messages("ClearAssignment")) == 2  # only a and b had an address


@pytest.mark.parametrize(
    ("pools", "kept"),
    [
        ([SMALL], True),
        ([pool("small", "192.0.2.0/24")], True),
        ([pool("renamed", "192.0.2.0/31")], True),
        ([pool("x", "192.0.2.0/32"), pool("y", "192.0.2.1/32")], True),
        ([pool("small", "192.0.2.0-192.0.2.1")], True),
        ([pool("small", "192.0.2.0/31", autoAssign=False)], True),  # that concerns only new allocations
        ([pool("small", "192.0.2.0/24", avoidBuggyIPs=True)], False),  # excludes .0
        ([pool("small", "192.0.2.1/32")], False),
        ([pool("small", "192.0.2.0/31", serviceAllocation={"namespaces": ["x"]})], False),  # a is in default
    ],
)
def test_a_service_keeps_its_address_while_a_pool_offers_it(pools: list[object], kept: bool) -> None:
    cluster = full_pool()
    cluster.set_pools(*pools)  # type: ignore[arg-type]
    cluster.wait(GRACE_PERIOD)
    assert (cluster.ips("a") == ("192.0.2.0",)) is kept
    if kept:
        owner = cluster.allocator.table.pools.pool_that_may_allocate_all(cluster.statuses()["default/a"])
        assert owner is not None
        assert cluster.services["default/a"].annotations[ALLOCATED_FROM] == owner.name
    else:
        assert cluster.event_messages("ClearAssignment")


def test_prefer_dual_stack_as_pools_grow_and_shrink() -> None:
    four, six = ("192.0.2.0/31",), ("2001:db8::/127",)
    cluster = simulate(
        [pool("p", *four)], replace(service("default/s", "dual"), ip_family_policy="PreferDualStack")
    ).settle()
    assert cluster.ips("s") == ("192.0.2.0",)
    # Another dual-stack pool does not move it.  When its own pool gets IPv6, it gets a second address.
    other = pool("other", "198.51.100.0/31", "2001:db8:9::/127")
    cluster.set_pools(pool("p", *four), other).settle()
    assert cluster.ips("s") == ("192.0.2.0",)
    cluster.set_pools(pool("p", *four, *six), other).settle()
    assert cluster.ips("s") == ("192.0.2.0", "2001:db8::")
    # Its pool loses IPv6: it keeps its IPv4 address, although the other pool has both families.
    cluster.set_pools(pool("p", *four), other).wait(GRACE_PERIOD)
    assert cluster.ips("s") == ("192.0.2.0",)


def test_a_pool_that_loses_an_address_moves_its_service_soon() -> None:
    """The grace period applies here, too.  MetalLB's end-to-end test allows 30 s for the new status."""
    cluster = simulate([pool("lan", "192.0.2.0/31")], service("default/s")).settle()
    cluster.set_pools(pool("lan", "198.51.100.0/31")).wait(20.0)
    assert cluster.ips("s") == ("198.51.100.0",)


def test_labels_of_a_namespace_count_for_the_next_service() -> None:
    gold = pool(
        "gold",
        "192.0.2.0/31",
        serviceAllocation={"priority": 1, "namespaceSelectors": [{"matchLabels": {"tier": "gold"}}]},
    )
    cluster = simulate([gold, pool("plain", "198.51.100.0/31")], service("default/before"))
    cluster.set_namespaces({"default": {}}).settle()
    cluster.set_namespaces({"default": {"tier": "gold"}})
    cluster.put(service("default/after")).settle()
    assert (cluster.ips("before"), cluster.ips("after")) == (("198.51.100.0",), ("192.0.2.0",))
    # A Service that the pool excludes now must leave it, at once, because a pool still has the address.
    cluster.set_namespaces({"default": {}}).settle()
    assert cluster.ips("after") == ("198.51.100.1",)


def test_namespace_selectors_without_a_match_exclude_all() -> None:
    """In this case MetalLB accepts explicit requests from all namespaces."""
    gold = pool(
        "gold", "192.0.2.0/31", serviceAllocation={"namespaceSelectors": [{"matchLabels": {"no": "body"}}]}
    )
    cluster = simulate([gold], replace(service("default/s"), load_balancer_ip="192.0.2.0")).settle()
    assert cluster.ips("s") == ()


def test_priorities_fill_up_in_order() -> None:
    cluster = simulate(
        [
            pool("none", "198.51.100.0/32"),
            pool("second", "192.0.2.1/32", serviceAllocation={"priority": 20, "namespaces": ["default"]}),
            pool("first", "192.0.2.2/32", serviceAllocation={"priority": 10, "namespaces": ["default"]}),
        ],
        *(service(f"default/{name}", created=f"2026-01-0{n}") for n, name in enumerate("abcd", 1)),
    ).settle()
    assert [cluster.ips(name) for name in "abcd"] == [("192.0.2.2",), ("192.0.2.1",), ("198.51.100.0",), ()]


def test_a_refusal_that_is_about_to_end_is_not_reported() -> None:
    """The address becomes free as soon as the status of another Service is written."""
    cluster = simulate([pool("only", "192.0.2.0/32")], service("default/a")).settle()
    cluster.change("a", type="ClusterIP")
    cluster.put(replace(service("default/b"), load_balancer_ip="192.0.2.0")).settle()
    assert cluster.ips("b") == ("192.0.2.0",)
    assert cluster.event_messages("AllocationFailed") == []


def test_a_lost_write_is_decided_again() -> None:
    cluster = simulate([SMALL], service("default/a"))
    cluster.reconcile()
    cluster.finish_write("a", lost=True)
    cluster.settle()
    assert cluster.ips("a") == ("192.0.2.0",)
    assert len(cluster.event_messages("IPAllocated")) == 1, "reported after the write"


def test_a_pool_for_a_namespace_and_a_label_needs_both() -> None:
    only = {"namespaces": ["default"], "serviceSelectors": [{"matchLabels": {"app": "web"}}], "priority": 1}
    cluster = simulate(
        [pool("plain", "198.51.100.0/24"), pool("pinned", "192.0.2.0/31", serviceAllocation=only)],
        *(service(f"default/{name}", labels={"app": "web"}) for name in "abc"),
        service("default/unlabelled"),
        service("other/elsewhere", labels={"app": "web"}),
    ).settle()
    assert [cluster.ips(name) for name in ("a", "b", "c")] == [
        ("192.0.2.0",),
        ("192.0.2.1",),
        ("198.51.100.0",),
    ]
    for name in ("unlabelled", "other/elsewhere"):
        assert cluster.ips(name)[0].startswith("198.51.100.")


# ---------------------------------------------------------- a pool that is missing for a while


@pytest.mark.parametrize("restart", [False, True])
@pytest.mark.parametrize("meanwhile", [(), (pool("other", "198.51.100.0/24"),)])
def test_a_replaced_pool_changes_no_address(restart: bool, meanwhile: tuple[PoolObject, ...]) -> None:
    """`kubectl replace --force` deletes the pool and creates it again."""
    cluster = full_pool()
    written = len(cluster.writes)
    cluster.set_pools(*meanwhile).settle()
    if restart:
        cluster.restart()
    cluster.wait(GRACE_PERIOD - 1)
    cluster.set_pools(SMALL, *meanwhile).settle()
    assert (cluster.ips("a"), cluster.ips("b")) == (("192.0.2.0",), ("192.0.2.1",))
    assert {write.service for write in cluster.writes[written:]} <= {"default/c", "default/d"}


@pytest.mark.parametrize("restart", [False, True])
@pytest.mark.parametrize("meanwhile", [(), (pool("other", "198.51.100.0/24"),)])
def test_an_address_that_exists_again_returns_to_its_service(
    restart: bool, meanwhile: tuple[PoolObject, ...]
) -> None:
    cluster = full_pool()
    cluster.set_pools(*meanwhile).wait(GRACE_PERIOD)
    assert not cluster.ips("a") or cluster.ips("a")[0].startswith("198.51.100.")
    cluster.wait(RESERVATION_DURATION - 60)  # the addresses are still reserved
    if restart:
        cluster.restart()
    cluster.put(service("default/older", created="2020-01-01"))
    cluster.set_pools(SMALL, *meanwhile).settle()
    assert (cluster.ips("a"), cluster.ips("b")) == (("192.0.2.0",), ("192.0.2.1",))
    assert ("crier.dev/former-addresses" in cluster.services["default/a"].annotations) == bool(meanwhile)


@pytest.mark.parametrize("end", ["delete", "retype"])
def test_a_reservation_ends_with_its_service(end: str) -> None:
    cluster = full_pool()
    cluster.set_pools().wait(GRACE_PERIOD)
    if end == "delete":
        cluster.delete("a")
    else:
        cluster.change("a", type="ClusterIP")
    cluster.set_pools(SMALL).wait(GRACE_PERIOD if end == "delete" else 0)
    assert (cluster.ips("b"), cluster.ips("c")) == (("192.0.2.1",), ("192.0.2.0",))


@pytest.mark.parametrize("text", ["x", "192.0.2.0 until x", "192.0.2.0 until 9999-01-01T00:00:00"])
def test_a_tenant_cannot_reserve_addresses_with_an_annotation(text: str) -> None:
    cluster = simulate([SMALL])  # a new controller obeys the annotation, unless its time is bad or far off
    notes = {"crier.dev/former-addresses": text}
    cluster.put(service("default/tenant", created="2026-01-01", annotations=notes))
    cluster.put(service("default/older", created="2020-01-01")).settle()
    assert cluster.ips("older") == ("192.0.2.0",)


def test_a_service_that_is_created_again_gets_its_address_back() -> None:
    cluster = simulate([pool("p", "192.0.2.0/30")], service("default/a"), service("default/b")).settle()
    cluster.delete("a")
    cluster.put(service("default/new")).settle()
    # Another Service would get a's address, 192.0.2.0, only if no other were free.
    assert cluster.ips("new") == ("192.0.2.2",), "clients still use the address of the deleted Service"
    cluster.put(service("default/a")).settle()
    assert cluster.ips("a") == ("192.0.2.0",)


def test_a_status_that_another_client_cleared_is_written_again() -> None:
    """The Service keeps its address, although an older one waits for it."""
    cluster = full_pool()
    cluster.put(service("default/older", created="2020-01-01")).settle()
    for ingress in ((), ("203.0.113.9",)):
        cluster.change("b", ingress_ips=ingress)
        cluster.reconcile()
        # `next_at`: the allocator's next run.  Writes pause if another client keeps overwriting them.
        assert cluster.allocator.next_at > cluster.now, "a controller that pauses the write must not poll"
        cluster.settle()
        assert (cluster.ips("b"), cluster.ips("older")) == (("192.0.2.1",), ())


def test_an_event_blames_faulty_pools_only_until_a_pool_has_been_valid() -> None:
    """Each step applies the `valid` pools, and marks `small` as faulty.  The Service waits for IPv6."""
    cluster = SimulatedCluster().put(service("s", "v6", annotations={"metallb.io/address-pool": "small"}))
    for valid, message in (
        ((), "no pool can be used, because of faults in small"),
        (pools(SMALL), "no available IPs in pool small"),  # its valid part is in use
        ((), "no pool is configured"),
    ):
        run_at_once(cluster.allocator.use_pools_in_steps(valid, ["small"], cluster.now))
        event = cluster.change("s").settle().events[-1]  # reconcile it again
        assert message in event.message + event.remedy.words
