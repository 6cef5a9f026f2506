"""Tests the order: the holder, a Service that requests the address, the one that had it, anybody.

`simulate(pools, *services)` gives the allocator a simulated API server.  `lan(first, last)` is a pool with
these hosts of 192.0.2.0/24, and `hosts(cluster)` the last byte of each Service's address.
"""

import itertools
import random
from collections import defaultdict
from ipaddress import ip_address

import pytest

from allocator.addresses.former import ANNOTATION
from allocator.addresses.reservations import GRACE_PERIOD as GRACE
from crier.kube.model.service import ServicePort
from tests.allocator.addresses.small_pools import HOURS, SHARED, hosts, lan, restart
from tests.allocator.simulated_cluster import key, pool, service, simulate


def three_services():
    held = {"p": 3, "q": 1, "r": 2}
    return simulate([lan(1, 3)], *(service(name, "v4", f"192.0.2.{held[name]}") for name in held)).settle()


EDITS = {
    "another range": [lan(11, 13)],
    "five ranges in a row": [lan(tens + 1, tens + 3) for tens in range(10, 60, 10)],
    "a shifted range": [lan(2, 4)],
    "another namespace": [lan(1, 3, serviceAllocation={"namespaces": ["other"]})],
}


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("edits", EDITS.values(), ids=EDITS)
def test_a_rollback_restores_each_address_at_once(edits, restarts):
    cluster = three_services()
    before = hosts(cluster)
    for edit in edits:
        cluster.set_pools(edit, lan(101, 103, "spare"))
        (restart(cluster) if restarts else cluster).wait(GRACE + 4)
    cluster.put(service("older", created="")).set_pools(lan(1, 3))
    assert hosts((restart(cluster) if restarts else cluster).settle()).items() >= before.items()


def test_a_service_does_not_return_to_its_interim_address():
    cluster = three_services()
    before = hosts(cluster)
    cluster.set_pools(lan(11, 13)).wait(GRACE).set_pools(lan(1, 3)).settle()
    assert hosts(cluster.set_pools(lan(1, 13)).wait(GRACE)) == before


def test_a_request_wins_over_a_former_holder_but_not_over_the_holder():
    cluster = three_services().set_pools(lan(11, 13)).wait(GRACE)
    cluster.put(service("dns", load_balancer_ip="192.0.2.3")).set_pools(lan(1, 4)).wait(GRACE)
    assert hosts(cluster) == {"p": 4, "q": 1, "r": 2, "dns": 3}
    cluster.put(service("late", load_balancer_ip="192.0.2.1")).settle()
    refusal = cluster.events[-1]
    assert (hosts(cluster)["q"], refusal.why) == (1, '"192.0.2.1" is in use by default/q')
    assert refusal.remedy.command.endswith("edit service q"), "it could have any address"


def test_no_request_gets_an_address_during_the_grace_period_of_its_holder():
    cluster = simulate([pool("lan", "192.0.2.1/32", "2001:db8::1/128")], service("a", "dual")).settle()
    cluster.put(service("b", load_balancer_ip="192.0.2.1"))
    cluster.set_pools(lan(1, 1, serviceAllocation={"serviceSelectors": [{"matchLabels": {"app": "b"}}]}))
    assert hosts(cluster.change("b", labels={"app": "b"}).wait(GRACE - 1)) == {"a": 1}
    assert hosts(cluster.wait(1)) == {"b": 1}


def test_a_new_pool_serves_requests_before_older_services():
    waiting = service("ingress", created="2020"), service("dns", created="2026", load_balancer_ip="192.0.2.1")
    assert hosts(simulate([], *waiting).settle().set_pools(lan(1, 1)).settle()) == {"dns": 1}


def test_an_automatic_choice_takes_free_then_former_then_requested_addresses_before_the_next_pool():
    refused = service("refused", "dual", load_balancer_ip="192.0.2.1")  # it lacks an IPv6 address
    had = service("retyped", "v4", "192.0.2.2"), service("gone", "v4", "192.0.2.3")
    cluster = simulate([lan(1, 4), lan(5, 5, "later")], refused, *had).settle()
    cluster.change("retyped", type="ClusterIP").wait(HOURS).delete("gone").wait(GRACE)
    for name in "abcde":
        cluster.put(service(name)).settle()
    assert hosts(cluster) == {"a": 4, "b": 2, "c": 3, "d": 1, "e": 5}


@pytest.mark.parametrize("seconds", [0, 20, HOURS])
@pytest.mark.parametrize("deleted", [True, False], ids=["deleted", "no load balancer"])
def test_the_memory_of_another_service_does_not_change_the_pool(deleted, seconds):
    own = lan(9, 9, "own", serviceAllocation={"priority": 10, "namespaces": ["default"]})
    cluster = simulate([lan(1, 5), own], service("first")).settle()
    (cluster.delete("first") if deleted else cluster.change("first", type="ClusterIP")).wait(seconds)
    assert hosts(cluster.put(service("second")).settle()) == {"second": 9}


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("edits", [[], *EDITS.values()], ids=["only deleted", *EDITS])
def test_a_late_repair_restores_each_address(edits, restarts):
    cluster = three_services()
    before = hosts(cluster)
    for edit in edits:
        cluster.set_pools(edit).wait(GRACE + 4)
    cluster.set_pools().wait(HOURS).put(service("older", created=""))
    (restart(cluster) if restarts else cluster).settle()
    assert hosts(cluster.set_pools(lan(1, 3)).settle()) == before


def test_a_late_repair_moves_no_working_service():
    cluster = three_services().set_pools(lan(11, 13)).wait(HOURS)
    interim = hosts(cluster)
    assert hosts(cluster.set_pools(lan(1, 13)).wait(HOURS)) == interim
    cluster.set_pools().wait(HOURS)
    assert hosts(cluster.set_pools(lan(1, 13)).settle()) == interim, "clients have used these for hours"


def test_an_address_returns_to_the_service_that_has_lost_it_last():
    first = service("a", "v4", "192.0.2.2", created="1")
    cluster = simulate([lan(1, 3)], first, service("c", "v4", "192.0.2.1", created="2")).settle()
    cluster.set_pools().wait(HOURS).put(service("b", created="3", load_balancer_ip="192.0.2.2"))
    cluster.set_pools(lan(2, 2)).settle().change("b", load_balancer_ip="").settle().set_pools().wait(HOURS)
    assert hosts(cluster.set_pools(lan(1, 2)).settle()) == {"b": 2, "c": 1}


@pytest.mark.parametrize("restarts", [False, True])
def test_a_service_that_is_a_load_balancer_again_after_hours_has_its_address(restarts):
    cluster = simulate([lan(1, 3)], service("a", "v4", "192.0.2.2")).settle()
    cluster.change("a", type="ClusterIP").wait(HOURS)
    (restart(cluster) if restarts else cluster).put(service("b"), service("c")).wait(HOURS)
    assert hosts(cluster.change("a", type="LoadBalancer").settle()) == {"a": 2, "b": 1, "c": 3}


def test_a_service_that_is_replaced_while_it_waits_for_the_repair_keeps_its_memory():
    cluster = three_services().set_pools().wait(HOURS).delete("p").settle().put(service("p")).wait(HOURS)
    assert hosts(cluster.set_pools(lan(1, 9)).settle())["p"] == 3


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(("seconds", "expected"), [(60, {"p": 3, "q": 1, "r": 2}), (HOURS, {})])
def test_only_a_revert_restores_the_addresses_of_a_pool_without_auto_assign(seconds, expected, restarts):
    manual = lan(1, 3, autoAssign=False)
    cluster = three_services().set_pools(manual).settle().set_pools().wait(seconds)
    assert hosts((restart(cluster) if restarts else cluster).set_pools(manual).settle()) == expected


@pytest.mark.parametrize(("seconds", "host"), [(60, 3), (HOURS, 12)])
def test_external_ips_count_unless_a_revert_brings_the_former_address_back(seconds, host):
    cluster = three_services().set_pools().wait(seconds).change("p", external_ips=("192.0.2.12",))
    assert hosts(cluster.set_pools(lan(11, 13, "manual", autoAssign=False), lan(1, 3)).settle())["p"] == host


def test_an_annotation_can_have_any_past_time():
    ancient = service("a", annotations={ANNOTATION: "192.0.2.9 until 0001-01-01T00:00:00+14:00"})
    assert hosts(simulate([lan(1, 1)], ancient).settle()) == {"a": 1}


def test_the_annotation_of_a_memory_has_a_time_that_has_passed():
    """Controllers that know no memory skip such an entry."""
    cluster = three_services().set_pools().wait(HOURS).set_pools(lan(11, 13)).wait(HOURS)
    text = cluster.set_pools(lan(11, 13, "renamed")).settle().services[key("p")].annotations[ANNOTATION]
    assert text == "192.0.2.3 until 2001-09-09T01:56:55+00:00"


WAITING = {
    "any address": {},
    "this address, from another namespace": {"load_balancer_ip": "192.0.2.1", "namespace": "other"},
    "its port": {"annotations": SHARED},
}


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("fields", WAITING.values(), ids=WAITING)
def test_a_waiting_service_gets_the_address_of_a_deleted_one_at_once(fields, restarts):
    web = service("web", annotations=SHARED)
    dns = service("dns", annotations=SHARED, ports=(ServicePort("UDP", 53),))
    cluster = simulate([lan(1, 1)], web, *[dns] * ("annotations" in fields)).settle()
    cluster.put(service("waits", **fields)).settle().delete("web")
    assert hosts((restart(cluster) if restarts else cluster).settle()).keys() - {"dns"} == {"waits"}


@pytest.mark.parametrize("restarts", [False, True])
def test_a_waiting_service_of_the_same_namespace_gets_the_address_that_it_requests_at_once(restarts):
    """Helm renames a Service: it creates the new one, and then deletes the old one."""
    old, new = (service(name, load_balancer_ip="192.0.2.1") for name in ("web", "shop-web"))
    cluster = simulate([lan(1, 1)], service("older", created=""), old).settle().put(new).wait(1)
    assert hosts((restart(cluster) if restarts else cluster).settle().delete("web").settle()) == {
        "shop-web": 1
    }


@pytest.mark.parametrize("further", ["192.0.2.1", "192.0.2.5"], ids=["of another Service", "free"])
def test_external_ips_replace_no_address_that_came_from_elsewhere(further):
    cluster = three_services().set_pools(lan(1, 5)).settle()
    before = hosts(cluster)
    assert hosts(cluster.change("p", external_ips=(further,)).settle()) == before
    restart(cluster.set_pools().wait(GRACE)).settle()
    assert hosts(cluster.set_pools(lan(1, 5)).settle()) == before


@pytest.mark.parametrize("restarts", [False, True])
def test_a_gateway_follows_its_external_ips(restarts):
    cluster = simulate([lan(1, 9)], service("gateway", external_ips=("192.0.2.5",))).settle()
    for typo_then_address in ("198.51.100.6", "192.0.2.6"):
        cluster.change("gateway", external_ips=(typo_then_address,))
        (restart(cluster) if restarts else cluster).settle()
    assert hosts(cluster) == {"gateway": 6}


def draw_pools(rng):
    """Return up to two pools, which may be too small for all Services, or exclude them."""
    first, second = rng.randint(1, 20), rng.randint(41, 60)
    excluding = {"serviceAllocation": {"namespaces": ["other"]}} if rng.random() < 0.2 else {}
    drawn = [
        lan(first, first + rng.randint(1, 9), rng.choice("ab"), **excluding),
        lan(second, second + 3, "c"),
    ]
    return [each for each in drawn if rng.random() < 0.8]


class Story:
    """Draws what happens to a cluster between an edit of its pools and their repair."""

    ORIGINAL = lan(1, 8, "a"), lan(41, 44, "c")

    def __init__(self, seed):
        self.rng, self.cluster, self.numbers = random.Random(seed), simulate(self.ORIGINAL), itertools.count()
        self.requested = set()

    def create(self):
        request = f"192.0.2.{self.rng.randint(1, 12)}" if self.rng.random() < 0.25 else ""
        self.requested.update([ip_address(request)] if request else [])
        created = str(self.rng.random())
        self.cluster.put(service(f"s{next(self.numbers)}", created=created, load_balancer_ip=request))

    def edit(self):
        self.cluster.set_pools(*draw_pools(self.rng))

    def delete(self):
        if self.cluster.services:
            self.cluster.delete(self.rng.choice(sorted(self.cluster.services)))

    def restart(self):
        restart(self.cluster)

    def take_steps(self, waits):
        for step in self.rng.sample([self.edit] * 3 + [self.create, self.restart, self.delete] * 2, 5):
            step()
            if self.rng.random() < 0.2:
                self.cluster.reconcile()  # the writes are still under way at the next step
            else:
                self.cluster.wait(self.rng.choice(waits), self.rng)


@pytest.mark.parametrize("seed", range(300))
def test_after_a_revert_each_service_has_its_former_address_unless_another_has_requested_it(seed):
    story = Story(seed)
    rng, cluster = story.rng, story.cluster
    for _ in range(3):
        for _ in range(rng.randint(1, 4)):
            story.create()
        before = cluster.wait(rng.choice([GRACE, 700]), rng).statuses()
        written = len(cluster.writes)
        story.take_steps([0, 5, 19, 100])
        # An address returns only in the pool that had it last, and "b" is not among the original pools.
        renamed = {(each.service, *each.addresses) for each in cluster.writes[written:] if each.pool == "b"}
        after = cluster.set_pools(*story.ORIGINAL).wait(GRACE, rng).statuses()
        for name in before.keys() & cluster.services.keys():
            # It may also return to an earlier address, after the deletion of the Service that requested it.
            is_requested = not story.requested.isdisjoint({*before[name], *after.get(name, ())})
            assert after.get(name) == before[name] or is_requested or (name, str(before[name][0])) in renamed


@pytest.mark.parametrize("seed", range(150))
def test_after_a_late_repair_each_service_that_was_left_without_an_address_has_its_former_one(seed):
    """Another Service may have the address only by a request, or as the last free one of its pool.

    The pool is chosen anew, so the Service may also get an address of another one.
    """
    story = Story(seed)
    rng, cluster, had = story.rng, story.cluster, defaultdict(set)
    excused = set()

    def audit(cluster, write):
        """Note each address, and whether its new holder has requested it or had no other choice."""
        table = cluster.allocator.table
        for address in map(ip_address, write.addresses):
            is_last = not any(each.count_free() for each in table.ranges_of(write.pool))
            if is_last or cluster.services[write.service].load_balancer_ip:
                excused.update(
                    (name, address) for name in had if name != write.service and address in had[name]
                )
            had[write.service].add(address)

    cluster.audit = audit
    for _ in range(3):
        for _ in range(rng.randint(1, 4)):
            story.create()
        before = cluster.wait(HOURS, rng).statuses()
        had.clear()
        had.update({name: set(addresses) for name, addresses in before.items()})
        excused.clear()
        story.take_steps([0, 19, 100, 700, HOURS])
        working = cluster.set_pools(*draw_pools(rng)[: rng.randint(0, 1)]).wait(HOURS, rng).statuses()
        former = {name: set(addresses) for name, addresses in had.items()}
        after = cluster.set_pools(*story.ORIGINAL).wait(GRACE, rng).statuses()
        find_pool = cluster.allocator.table.pools.pool_containing
        for name in (before.keys() & cluster.services.keys()) - working.keys():
            is_back = name in after and after[name][0] in former[name]
            is_elsewhere = name in after and find_pool(after[name][0]) != find_pool(before[name][0])
            assert is_back or is_elsewhere or (name, before[name][0]) in excused, name
