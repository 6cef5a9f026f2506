"""Tests the rare cases of address allocation: removed pools, reservations, conflicts and remedies.

`simulate(pools, *services)` starts the allocator on a simulated API server.  `settle` reconciles and writes
until nothing changes, and `wait` also lets seconds pass.  `reconcile` only plans the writes, and
`finish_write` applies one.  `service(name, family, *ips)` is a LoadBalancer (default: IPv4, port 80) with
these addresses in its status, which `cluster.ips(name)` reads.  `annotate` requests a `pool` or `ips`, and
`set_faulty_pools` marks pools as invalid until the next `set_pools`.

If a pool is removed, its Services keep their addresses for `GRACE_PERIOD`.  A lost address stays
*reserved* for `RESERVATION_DURATION` (600 s): in `ANNOTATION` if its pool was removed, and otherwise in a
Lease.  Another Service gets it only as the last of its pool, and after it has left the old status.
"""

from __future__ import annotations

import random
from dataclasses import replace
from ipaddress import ip_address
from typing import Any

import pytest

from allocator.addresses.assignment import NO_KEY, Assignment, SharingKey
from allocator.addresses.former import ANNOTATION, MAX_PER_SERVICE, format_former
from allocator.addresses.reconcile import Allocator
from allocator.addresses.reservations import GRACE_PERIOD, RESERVATION_DURATION, Reservation, State
from allocator.addresses.sharing import MAX_NAMED
from allocator.addresses.table import AllocationTable, AssignmentError
from allocator.events import NO_POOL
from crier.kube.model.addresses import Address
from crier.kube.model.annotations import ALLOCATED_FROM, MAX_TEXT
from crier.kube.model.pool import PoolObject, read_pools
from crier.kube.model.service import Service, ServicePort
from crier.policy.node_addresses import NodeAddress
from tests.allocator.simulated_cluster import (
    SimulatedCluster,
    explain_refusal,
    pool,
    pools,
    service,
    simulate,
)

MAIN_0, MAIN_1, OTHER_0, IPV6_0 = "192.0.2.0", "192.0.2.1", "198.51.100.0", "2001:db8::"
MAIN, OTHER = pool("main", "192.0.2.0/30"), pool("other", "198.51.100.0/30")
DUAL = pool("main", "192.0.2.0/30", "2001:db8::/126")
SHARING_KEY = {"metallb.io/allow-shared-ip": "key"}
ELSEWHERE = {"namespaces": ["elsewhere"]}


def ports(*numbers: int) -> tuple[ServicePort, ...]:
    return tuple(ServicePort("TCP", number) for number in numbers)


def sharer(name: str, port: int, *ingress: str, **fields: Any) -> Service:
    return service(name, "v4", *ingress, annotations=SHARING_KEY, ports=ports(port), **fields)


def prefers_dual(name: str, *ingress: str, **fields: Any) -> Service:
    return service(name, "dual", *ingress, ip_family_policy="PreferDualStack", **fields)


def remove_load_balancer(cluster: SimulatedCluster, name: str, how: str) -> None:
    (cluster.delete(name) if how == "deleted" else cluster.change(name, type="ClusterIP")).settle()


def after_pool_removal() -> SimulatedCluster:
    """Return a cluster in which Service a has just lost its address, because the pool was removed."""
    cluster = simulate([MAIN, OTHER], service("a")).settle().set_pools(OTHER).wait(GRACE_PERIOD)
    assert cluster.ips("a") == (OTHER_0,)
    return cluster


# ------------------------------------------------------------------------------------------ removed pools


def test_an_address_that_the_pool_now_avoids_is_replaced_at_once() -> None:
    cluster = simulate([MAIN], service("a")).settle()
    assert cluster.set_pools(pool("main", "192.0.2.0/30", avoidBuggyIPs=True)).settle().ips("a") == (MAIN_1,)


def test_the_grace_period_begins_anew_with_each_removal_of_the_pool() -> None:
    cluster = simulate([MAIN, OTHER], service("a")).settle()
    for _ in range(2):
        cluster.now += 1000
        assert cluster.set_pools(OTHER).wait(GRACE_PERIOD - 1).ips("a") == (MAIN_0,)
        cluster.set_pools(MAIN, OTHER).settle()
    assert cluster.set_pools(OTHER).wait(GRACE_PERIOD).ips("a") == (OTHER_0,)


def test_a_service_keeps_both_addresses_for_a_moment_if_one_loses_its_pool() -> None:
    cluster = simulate([DUAL], service("a", "dual")).settle().set_pools(MAIN).settle()
    assert cluster.ips("a") == (MAIN_0, IPV6_0)


def test_a_dual_stack_pool_that_was_split_gives_no_grace_period() -> None:
    """Both addresses still have a pool, but a Service needs them from the same one."""
    cluster = simulate([DUAL], service("a", "dual")).settle()
    cluster.set_pools(MAIN, pool("six", "2001:db8::/126")).settle()
    assert cluster.ips("a") == (MAIN_0,)


@pytest.mark.parametrize(("name", "foreign"), [("main", ()), ("gone", ("10.0.0.1",))], ids=["shrunk", "two"])
def test_after_a_restart_only_a_valid_status_of_a_removed_pool_gets_a_grace_period(name, foreign) -> None:
    # Neither gets one: its pool (`ALLOCATED_FROM`) still exists, or its status has two IPv4 addresses.
    stale = service("a", "v4", OTHER_0, *foreign, annotations={ALLOCATED_FROM: name})
    assert simulate([MAIN], stale).settle().ips("a") == (MAIN_0,)


@pytest.mark.parametrize(("wanted", "address"), [("", MAIN_0), ("main", MAIN_0), ("other", OTHER_0)])
def test_a_service_keeps_its_address_while_its_pool_has_errors(wanted: str, address: str) -> None:
    cluster = simulate([MAIN, OTHER], service("a")).settle().annotate("a", pool=wanted).set_pools(OTHER)
    cluster.allocator.set_faulty_pools(["main"])
    assert cluster.wait(2 * GRACE_PERIOD).ips("a") == (address,)
    assert MAIN_0 not in cluster.set_pools(OTHER).settle().ips("a"), "the pool was deleted"


def test_an_invalid_service_allocation_takes_no_address_away_and_gives_none() -> None:
    selector = {"matchExpressions": [{"key": "a", "operator": "Wrong"}]}
    broken = pool("main", "192.0.2.0/30", serviceAllocation={"serviceSelectors": [selector]})
    cluster = SimulatedCluster().put(service("a", "v4", MAIN_0), service("b", load_balancer_ip=MAIN_1))
    cluster.allocator.configure(read_pools([broken])[0], cluster.now)  # `set_pools` would refuse it
    assert (cluster.settle().ips("a"), cluster.ips("b")) == ((MAIN_0,), ())


@pytest.mark.parametrize(
    ("annotations", "address"),
    [({}, MAIN_0), ({"pool": "other"}, OTHER_0), ({"ips": OTHER_0}, OTHER_0), ({"ips": "nonsense"}, OTHER_0)],
)
def test_the_former_address_returns_unless_the_service_asks_for_something_else(
    annotations: dict[str, str], address: str
) -> None:
    cluster = after_pool_removal().annotate("a", **annotations).settle()
    cluster.set_pools(MAIN, OTHER).settle()
    # After its first address, the Service never has a third one.
    assert {write.addresses[0] for write in cluster.writes[1:]} == {OTHER_0, address}
    assert cluster.ips("a") == (address,)


def test_a_former_address_of_another_family_does_not_return() -> None:
    cluster = after_pool_removal().change("a", cluster_ips=("fd00::1",))  # it is an IPv6 Service now
    assert [write.addresses for write in cluster.set_pools(DUAL, OTHER).reconcile().writes] == [(IPV6_0,)]


def test_a_waiting_service_gets_the_only_address_although_it_is_reserved_for_another_service() -> None:
    cluster = after_pool_removal().annotate("a", pool="other").put(service("b")).annotate("b", pool="main")
    assert cluster.set_pools(pool("main", f"{MAIN_0}/32"), OTHER).settle().ips("b") == (MAIN_0,)


def test_a_new_service_of_the_same_name_gets_no_grace_period() -> None:
    cluster = simulate([MAIN, OTHER], service("a")).settle().set_pools(OTHER).settle()
    assert cluster.delete("a").settle().put(service("a", "v4", MAIN_0)).settle().ips("a") == (OTHER_0,)


# ------------------------------------------------------------------------------------------- reservations


def test_an_address_is_reserved_for_ten_minutes() -> None:
    cluster = simulate([MAIN], service("a")).settle().delete("a").wait(599)
    assert cluster.put(service("b")).settle().ips("b") == (MAIN_1,)
    assert cluster.wait(1).put(service("c")).settle().ips("c") == (MAIN_0,)


def test_a_service_that_is_no_load_balancer_for_a_moment_gets_its_address_again() -> None:
    cluster = simulate([MAIN], service("a")).settle().change("a", labels={"new": "label"}).settle()
    assert not cluster.allocator.table.reservations, "it has lost nothing"
    cluster.change("a", type="ClusterIP").settle().put(service("b")).settle()
    cluster.change("a", type="LoadBalancer").settle()
    assert (cluster.ips("a"), cluster.ips("b")) == ((MAIN_0,), (MAIN_1,))


def test_a_service_that_has_moved_on_request_does_not_move_back() -> None:
    cluster = simulate([MAIN, OTHER], service("a")).settle().annotate("a", pool="other").settle()
    assert ANNOTATION not in cluster.services["default/a"].annotations
    assert cluster.put(service("b")).settle().ips("b") == (MAIN_1,), "clients may still use the first one"
    assert cluster.annotate("a", pool="").settle().ips("a") == (OTHER_0,)


@pytest.mark.parametrize(
    ("seconds_left", "expected_seconds"),
    [(-1, -1), (0, 0), (100, 100), (RESERVATION_DURATION + 30, RESERVATION_DURATION)],
)
@pytest.mark.parametrize("source", ["lease", "annotation"])
def test_a_restart_does_not_prolong_a_protection(
    source: str, seconds_left: float, expected_seconds: float
) -> None:
    cluster, addresses = SimulatedCluster(), (ip_address(MAIN_0),)
    until = cluster.now + seconds_left
    annotations = {ANNOTATION: format_former(addresses, until)} if source == "annotation" else {}
    if source == "lease":
        cluster.allocator.restore_reservations(
            [Reservation("default/a", addresses, until, State.REMEMBERED)], cluster.now
        )
    cluster.put(service("a", "v4", OTHER_0, annotations=annotations))
    (restored,) = cluster.set_pools(OTHER).settle().allocator.table.reservations
    assert (restored.addresses, restored.until) == (addresses, cluster.now + expected_seconds)
    assert restored.state.is_protected == (source == "annotation" and seconds_left > 0)


def test_the_annotation_counts_more_than_the_lease() -> None:
    cluster = after_pool_removal().restart()
    stored = Reservation("default/a", (ip_address(MAIN_1),), cluster.now + 9, state=State.REMEMBERED)
    cluster.allocator.restore_reservations([stored], cluster.now)
    assert cluster.settle().set_pools(MAIN, OTHER).settle().ips("a") == (MAIN_0,)


@pytest.mark.parametrize(("addresses", "is_running"), [((MAIN_0,), True), ((MAIN_0, MAIN_1), False)])
def test_a_user_cannot_reserve_addresses(addresses: tuple[str, ...], is_running: bool) -> None:
    """The annotation counts only at the controller's start, and only with one address of each family."""
    cluster = simulate([MAIN, OTHER])
    if is_running:
        cluster.settle()
    text = format_former(map(ip_address, addresses), cluster.now + 100)
    cluster.put(service("a", "v4", OTHER_0, annotations={ANNOTATION: text}), service("b")).settle()
    assert (cluster.ips("a"), cluster.ips("b")) == ((OTHER_0,), (MAIN_0,))


def test_only_the_last_deleted_services_are_remembered(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("allocator.addresses.former.MAX_DELETED", 1)
    cluster = simulate([MAIN], *map(service, "abcd")).settle().change("a", type="ClusterIP").settle()
    cluster.delete("b").settle().put(service("b", type="ClusterIP")).settle()
    cluster.delete("c").settle().delete("d").settle()
    assert sorted(cluster.allocator.table.reservations.services) == ["default/a", "default/b", "default/d"]


def test_a_service_remembers_only_its_last_addresses_and_its_annotation_stays_readable() -> None:
    cluster = simulate([], service("a", "dual"))
    for number in range(MAX_PER_SERVICE + 5):
        cluster.set_pools(pool("p", f"192.0.2.{number}/32", f"2001:db8:1111:2222::{number}/128")).wait(3600)
    assert len(cluster.allocator.table.reservations.of("default/a")) == MAX_PER_SERVICE
    text = cluster.services["default/a"].annotations[ANNOTATION]
    assert len(text) <= MAX_TEXT
    assert text.split(";")[-2].startswith(f"192.0.2.{MAX_PER_SERVICE + 3},")


# ---------------------------------------------------------------------------------------------- conflicts


def test_a_lost_address_gives_no_right_to_a_new_one() -> None:
    # No pool has b's address.  `created` is the creation time; at equal times the name decides.
    lost = service("b", "v4", OTHER_0, created="1")
    cluster = simulate([pool("main", f"{MAIN_0}/32")], service("a", created="1"), lost).settle()
    assert (cluster.ips("a"), cluster.ips("b")) == ((MAIN_0,), ())


def test_a_service_stops_waiting_when_another_client_empties_the_old_status() -> None:
    cluster = simulate([pool("main", f"{MAIN_0}/32")], service("a"), service("b")).settle()
    cluster.change("a", type="ClusterIP").reconcile()
    cluster.change("a", ingress_ips=(), annotations={}).finish_write("a")  # fails: the Service has changed
    assert cluster.settle().ips("b") == (MAIN_0,)


@pytest.mark.parametrize("status", [(), (MAIN_0,)])
def test_the_oldest_service_gets_or_keeps_an_address_whatever_its_name(status: tuple[str, ...]) -> None:
    created = {"a": "3", "d": "1", "c": "1", "b": "2"}
    cluster = simulate([MAIN], *(service(name, "v4", *status, created=at) for name, at in created.items()))
    cluster.settle()
    assert [cluster.ips(name) for name in "cdba"] == [(f"192.0.2.{host}",) for host in range(4)]


def test_services_that_had_an_address_are_written_first() -> None:
    # b needs a write for the annotation with its pool's name.  A write carries the Service's `document`.
    cluster = simulate([MAIN], service("a"), service("b", "v4", MAIN_0, document=b"{}"))
    writes = [(write.service, write.document) for write in cluster.reconcile().writes]
    assert writes == [("default/b", b"{}"), ("default/a", b"")]


def test_the_content_of_a_write_is_its_address_pool_and_node_but_not_its_version() -> None:
    (write,) = simulate([MAIN], service("a")).reconcile().writes
    others = replace(write, addresses=(MAIN_1,)), replace(write, pool="other"), replace(write, node="b")
    assert all(other.content != write.content for other in others)
    assert replace(write, resource_version="9").content == write.content


def test_an_address_that_is_still_in_a_status_is_worth_waiting_for() -> None:
    table, address = AllocationTable(), ip_address(MAIN_0)
    table.set_pending_release("a", [address])  # a has lost the address, but its status still has it
    table.set_node_addresses({ip_address(MAIN_1): NodeAddress("node")})  # no Service may get it
    table.configure(pools(MAIN))
    # The best IPv4 address for Service b, without ports and sharing key: a free one, and otherwise a's.
    assert str(table.find_best_address("main", 4, "b", frozenset(), NO_KEY)) == "192.0.2.2"
    table.configure(pools(pool("main", "192.0.2.0/31")))
    assert table.find_best_address("main", 4, "b", frozenset(), NO_KEY) == address
    assert [table.is_still_in_other_status([address], name) for name in "ab"] == [False, True]


def test_a_change_of_the_nodes_does_not_hide_a_free_address() -> None:
    cluster = simulate([pool("main", f"{MAIN_0}/32")], service("a"), service("b")).settle()
    cluster.change("a", type="ClusterIP").reconcile()
    cluster.finish_write("a")
    cluster.allocator.set_node_addresses({ip_address(OTHER_0): NodeAddress("node")})  # b must still retry
    assert cluster.settle().ips("b") == (MAIN_0,)


def test_after_a_restart_the_service_with_more_addresses_keeps_them() -> None:
    older = service("a", "v4", MAIN_0, "", created="1")  # "" is a status entry without an IP address
    cluster = simulate([DUAL], older, service("b", "dual", MAIN_0, IPV6_0, created="2")).settle()
    assert (cluster.ips("a"), cluster.ips("b")) == ((MAIN_1,), (MAIN_0, IPV6_0))


@pytest.mark.parametrize("how", ["deleted", "no load balancer"])
def test_a_sharer_that_had_lost_the_address_counts_as_the_later_one_in_a_conflict(how: str) -> None:
    cluster = simulate([MAIN], sharer("a", 1)).settle()
    remove_load_balancer(cluster, "a", how)
    cluster.put(sharer("b", 2, load_balancer_ip=MAIN_0)).settle().put(sharer("a", 1)).settle()
    assert cluster.ips("a") == cluster.change("b", load_balancer_ip="").settle().ips("b") == (MAIN_0,)
    cluster.change("a", ports=ports(3)).change("b", ports=ports(3)).settle()  # a port conflict
    assert (cluster.ips("a"), cluster.ips("b")) == ((MAIN_1,), (MAIN_0,))


def test_the_sharer_that_changes_loses_also_in_a_pool_that_separates_namespaces() -> None:
    (separating,) = pools(MAIN)
    cluster = SimulatedCluster().put(sharer("a", 1), sharer("b", 2))
    cluster.allocator.configure([replace(separating, shares_across_namespaces=False)], cluster.now)
    cluster.settle().change("a", ports=ports(2)).change("b", labels={"new": "label"}).settle()
    assert (cluster.ips("a"), cluster.ips("b")) == ((MAIN_1,), (MAIN_0,))


def test_two_addresses_wait_until_both_have_left_their_statuses() -> None:
    cluster = simulate([DUAL], service("a")).settle().change("a", type="ClusterIP")
    cluster.put(service("b", "dual")).annotate("b", ips=f"{MAIN_0},{IPV6_0}")
    assert [write.service for write in cluster.reconcile().writes] == ["default/a"]
    assert cluster.settle().ips("b") == (MAIN_0, IPV6_0)


def test_a_service_that_keeps_one_of_its_addresses_can_share_it_at_once() -> None:
    cluster = simulate([DUAL], service("a", "dual", annotations=SHARING_KEY)).settle()
    cluster.change("a", cluster_ips=("10.96.0.1",), ip_family_policy="SingleStack").put(sharer("b", 2))
    assert [write.addresses for write in cluster.reconcile().writes] == [(MAIN_0,), (MAIN_0,)]


def test_a_status_that_another_client_has_emptied_gets_the_same_address() -> None:
    cluster = simulate([MAIN], service("a", "v4", MAIN_1)).settle().change("a", ingress_ips=())
    assert cluster.settle().ips("a") == (MAIN_1,)
    cluster.change("a", ingress_ips=(OTHER_0,)).set_pools(pool("renamed", "192.0.2.0/30"))
    assert cluster.settle().ips("a") == (MAIN_1,)


# ----------------------------------------------------------------------------------------------- requests


@pytest.mark.parametrize("spec", [{}, {"serviceAllocation": {"priority": 1}}])
def test_equal_pools_are_used_in_the_order_of_their_names(spec: dict[str, Any]) -> None:
    objects = [pool("b", "192.0.2.0/30", **spec), pool("a", "198.51.100.0/30", **spec)]
    assert simulate(objects, service("a")).settle().ips("a") == (OTHER_0,)


def test_a_former_address_that_the_pool_now_avoids_does_not_return() -> None:
    cluster = simulate([MAIN], service("a")).settle().delete("a").settle()
    cluster.set_pools(pool("main", "192.0.2.0/30", avoidBuggyIPs=True)).put(service("a"))
    assert cluster.settle().ips("a") == (MAIN_1,)


@pytest.mark.parametrize("wanted", [MAIN_0, "nonsense"])
def test_a_service_that_names_an_address_gets_no_second_one(wanted: str) -> None:
    """Otherwise PreferDualStack would add an IPv6 address."""
    cluster = simulate([DUAL], prefers_dual("a", MAIN_0, load_balancer_ip=wanted)).settle()
    assert cluster.ips("a") == (MAIN_0,)


def test_a_service_can_name_an_address_and_its_pool_without_a_warning() -> None:
    cluster = simulate([MAIN], service("a")).annotate("a", ips=MAIN_1, pool="main").settle()
    assert (cluster.ips("a"), [event.reason for event in cluster.events]) == ((MAIN_1,), ["IPAllocated"])


def test_a_waiting_service_gets_an_address_when_its_namespace_gets_the_label() -> None:
    selective = {"namespaceSelectors": [{"matchLabels": {"team": "a"}}]}
    cluster = simulate(
        [pool("main", "192.0.2.0/30", serviceAllocation=selective)], service("a"), service("b")
    )
    assert cluster.settle().delete("b").settle().allocator.pending == {"default/a"}  # the waiting Services
    assert cluster.set_namespaces({"default": {"team": "a"}}).settle().ips("a") == (MAIN_0,)
    assert not cluster.allocator.pending


def test_external_ips_count_for_a_new_service_of_the_same_name() -> None:
    """spec.externalIPs requests an address, but does not move a Service that had another one at the start."""
    cluster = simulate([MAIN], service("a", "v4", MAIN_0, external_ips=(MAIN_1,))).settle()
    assert cluster.ips("a") == (MAIN_0,)
    cluster.delete("a").settle().put(service("a", external_ips=(MAIN_1,)))
    assert cluster.settle().ips("a") == (MAIN_1,)


def test_a_controller_with_a_class_serves_only_that_class_and_cleans_up_a_former_load_balancer() -> None:
    cluster = SimulatedCluster(allocator=Allocator(lb_class="ours")).set_pools(MAIN)
    cluster.put(service("a", load_balancer_class="ours"), service("no-class")).settle()
    assert (cluster.ips("a"), cluster.ips("no-class")) == ((MAIN_0,), ())
    assert cluster.change("a", type="ClusterIP", load_balancer_class=None).settle().ips("a") == ()


def test_a_write_of_the_pool_name_leaves_the_status_alone_and_repeats_no_warning() -> None:
    # The annotation's prefix is deprecated.  The warning comes only with a write that changes the addresses.
    old = service("a", "v6", "2001:DB8::0", annotations={"metallb.universe.tf/address-pool": "main"})
    (write,) = simulate([DUAL], old).reconcile().writes
    assert (write.addresses, write.pool, write.events) == (("2001:DB8::0",), "main", ())


# ------------------------------------------------------------------------------------------------- events


@pytest.mark.parametrize("spec", [{}, {"serviceAllocation": ELSEWHERE}])
def test_if_the_named_pool_cannot_serve_the_remedy_changes_the_pool(spec: dict[str, Any]) -> None:
    cluster = simulate([pool("main", "192.0.2.0/30", **spec)], service("a", "v6")).annotate("a", pool="main")
    (event,) = cluster.settle().events
    assert "ipaddresspool" in str(event.remedy)


def test_a_misspelt_annotation_gets_one_warning_for_each_service() -> None:
    typo = service("a", annotations={"metallb.io/adress-pool": "main"})
    cluster = simulate([MAIN], typo).settle().delete("a").settle().put(typo).settle()
    assert len(cluster.event_messages("UnknownAnnotation")) == 2


def test_without_a_usable_pool_only_services_that_wait_for_crier_get_an_event() -> None:
    cluster = SimulatedCluster().put(
        service("a"),
        service("b", type="ClusterIP"),
        service("c", cluster_ips=()),  # without a cluster IP, it needs no address
        service("d", load_balancer_class="other"),
        service("e"),
    )
    cluster.allocator.set_faulty_pools(["main"])
    assert [event.service for event in cluster.delete("e").reconcile().events] == ["default/a"]


def test_pools_with_errors_are_not_blamed_for_an_address_in_use() -> None:
    cluster = simulate([MAIN], service("a", "v4", MAIN_0), service("b", load_balancer_ip=MAIN_0))
    cluster.allocator.set_faulty_pools(["other"])
    (message,) = cluster.settle().event_messages("AllocationFailed")
    assert message.endswith("is in use by default/a")


@pytest.mark.parametrize(
    ("objects", "family", "change", "name"),
    [
        ([pool("a", "2001:db8::/126"), pool("b", f"{MAIN_0}/32", "fd01::/126")], "v4", "add addresses", "b"),
        ([pool("a", f"{MAIN_0}/32", serviceAllocation={"priority": 1})], "v4", "add addresses", "a"),
        ([MAIN], "v6", "add ipv6 addresses", "main"),
        ([MAIN], "dual", "add IPv4 and IPv6 addresses", "main"),
        (
            [
                pool("a", "198.51.100.0/30", autoAssign=False, serviceAllocation=ELSEWHERE),
                pool("b", "192.0.2.0/30", autoAssign=False),
            ],
            "v4",
            "set autoAssign",
            "b",
        ),
        ([pool("a", "192.0.2.0/30", serviceAllocation=ELSEWHERE)], "v4", "correct spec.service", "a"),
    ],
)
def test_if_no_pool_has_a_usable_address_the_remedy_names_the_change_and_the_pool(
    objects: list[PoolObject], family: str, change: str, name: str
) -> None:
    """`first` fills a /32.  The remedy ends with a kubectl command that edits the pool `name`."""
    cluster = simulate(objects, service("first", "v4", MAIN_0), service("a", family)).settle()
    (remedy,) = {
        str(event.remedy) for event in cluster.events if str(event.remedy) and event.service == "default/a"
    }
    assert remedy.startswith(change)
    assert name in remedy.rpartition("ipaddresspool")[2].split()


@pytest.mark.parametrize("named", [{}, {"metallb.io/address-pool": "main"}])
def test_a_service_with_a_sharing_key_learns_what_sharing_needs(named: dict[str, str]) -> None:
    second = service("b", annotations=SHARING_KEY | named, ports=ports(80))
    cluster = simulate([pool("main", f"{MAIN_0}/32")], sharer("a", 80, MAIN_0), second).settle()
    (remedy,) = {str(event.remedy) for event in cluster.events if event.service == "default/b"}
    assert remedy.startswith("to share an address, Services need the same key, different ports")


@pytest.mark.parametrize("named", [{}, {"metallb.io/address-pool": "main"}])
def test_a_pool_of_only_a_nodes_address_says_so(named: dict[str, str]) -> None:
    table = AllocationTable(pools(pool("main", f"{MAIN_0}/32")))
    table.set_node_addresses({ip_address(MAIN_0): NodeAddress("n1")})
    assert "is an address of node n1" in str(explain_refusal(service("a", annotations=named), table))


def test_without_pools_the_remedy_is_to_create_one() -> None:
    refusal = explain_refusal(service("a"), AllocationTable())
    assert str(refusal.find_remedy("default/a", "metallb-system")) == NO_POOL


def test_a_full_pool_is_named_once() -> None:
    cluster = simulate([pool("main", f"{MAIN_0}/32")], service("a"), service("b")).annotate("b", pool="main")
    (message,) = cluster.settle().event_messages("AllocationFailed")
    assert message.endswith(": no available IPs in pool main for ipv4 IPFamily")


@pytest.mark.parametrize(("others", "end"), [(MAX_NAMED, "s9"), (MAX_NAMED + 1, "s9,...")])  # 10 and 11
def test_a_conflict_names_some_of_the_other_services(others: int, end: str) -> None:
    table, address = AllocationTable(pools(MAIN)), ip_address(MAIN_0)
    for name in ("me", *(f"s{number}" for number in range(others))):
        table.assign(Assignment(name, "main", (address,), sharing_key=SharingKey("key")))
    assert table.explain_sharing_conflict(address, "me", frozenset(), NO_KEY).endswith(
        f"in use by s0,s1,s2,s3,s4,s5,s6,s7,s8,{end}"
    )


# -------------------------------------------------------------------------------------------------- table


def test_the_table_refuses_an_address_under_the_name_of_another_pool() -> None:
    with pytest.raises(AssignmentError, match="not allowed"):
        AllocationTable(pools(MAIN, OTHER)).assign(Assignment("a", "other", (ip_address(MAIN_0),)))


def test_only_an_address_that_becomes_free_causes_new_attempts() -> None:
    """An address is *pending release* while it is in the status of a Service that has lost it."""
    table, address = AllocationTable(pools(MAIN)), ip_address(MAIN_0)
    for _ in range(2):
        table.set_node_addresses({address: NodeAddress("node-1")})
        table.set_pending_release("web", [address])
        assert not table.take_freed_addresses()
    with table.ignoring_pending_release("web"):
        assert not table.pending_release("web")
    assert (table.pending_release("web"), table.take_freed_addresses()) == ({address}, set())
    table.set_node_addresses({})
    assert table.take_freed_addresses() == {address}
    table.set_pending_release("web", [])
    assert table.take_freed_addresses() == {address}


@pytest.mark.parametrize("seed", range(12))
def test_the_table_finds_the_same_address_as_a_search_through_the_whole_pool(seed: int) -> None:
    """The table keeps indexes and limits of its searches, which must follow each change."""
    rng, names = random.Random(seed), "abcdefgh"
    configured = pools(pool("main", "192.0.2.8/30", "192.0.2.0/30"))
    addresses: list[Address] = [ip_address(f"192.0.2.{host}") for host in (8, 9, 10, 11, 0, 1, 2, 3)]
    table = AllocationTable(configured)
    for _ in range(250):
        name, address = rng.choice(names), rng.choice([*addresses, ip_address("192.0.2.5")])
        used, key = frozenset(ports(rng.randint(1, 2))), rng.choice([NO_KEY, *map(SharingKey, "kkkkl")])
        match rng.randrange(14):
            case 0:
                table.release(name)
            case 1:
                table.set_reservations(name, [Reservation(name, (address,), 1.0, rng.choice(list(State)))])
            case 2 | 3:
                table.set_reservations(name, ())
            case 4:
                table.set_node_addresses({address: NodeAddress("node")})
            case 5 if rng.random() < 0.3:
                assert table.configure(configured) == ()
            case 6 | 7 | 8 if address in addresses and not table.find_sharing_conflict(
                address, name, used, key
            ):
                table.assign(Assignment(name, "main", (address,), used, key))
        held = {each.addresses[0] for each in table.assignments.values()}
        assert table.usage("main").ipv4 == len(held)
        reserved = {each.addresses[0] for each in table.reservations}
        # Leave out a node's address, and addresses whose holders cannot share.
        possible = [
            each
            for each in addresses
            if not table.find_host(each) and not table.find_sharing_conflict(each, "new", used, key)
        ]
        # Reserved ones come last.
        best = [
            each
            for each in possible
            if each not in reserved or (each in held and not table.is_meant_for_other(each, "new"))
        ]
        lowest = table.find_best_address("main", 4, "new", used, key)
        assert lowest in (best[:1] or possible) if possible else lowest is None
