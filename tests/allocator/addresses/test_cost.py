"""Tests how the allocator's work grows with the cluster, by counting the calls of functions."""

import sys
from ipaddress import ip_address

import pytest

from crier.kube.model.service import ServicePort
from tests.allocator.simulated_cluster import pool, service, simulate

FIRST = ip_address("10.1.0.1")
HOURS = 5 * 3600


def lan(count):
    return pool("lan", f"{FIRST}-{FIRST + count - 1}")


def full_pool(count):
    return simulate([lan(count)], *(service(f"s{n}", "v4", str(FIRST + n)) for n in range(count))).wait(20)


def count_calls(work):
    calls = 0

    def count(*_):
        nonlocal calls
        calls += 1

    before = sys.getprofile()
    sys.setprofile(count)
    try:
        work()
    finally:
        sys.setprofile(before)
    return calls


def shrink(count):
    cluster = full_pool(count)
    return lambda: cluster.set_pools(lan(count // 2)).wait(HOURS)


def delete_while_others_wait(count):
    cluster = full_pool(count).put(*(service(f"waits{n}") for n in range(count))).settle()
    for number in range(count):
        cluster.delete(f"s{number}")
    return lambda: cluster.wait(HOURS)


def repair_late(count):
    cluster = full_pool(count).set_pools().wait(HOURS)
    return lambda: cluster.set_pools(lan(count)).settle()


@pytest.mark.parametrize("prepare", [shrink, delete_while_others_wait, repair_late])
def test_a_change_of_all_services_takes_linear_time(prepare):
    assert count_calls(prepare(160)) < 4.4 * count_calls(prepare(40))


WAITERS = {
    "any address": lambda _: {},
    "another pool": lambda _: {"annotations": {"metallb.io/address-pool": "manual"}},
    "other addresses": lambda n: {"load_balancer_ip": str(FIRST + 1 + n)},
    "one sharing key": lambda _: {"annotations": {"metallb.io/allow-shared-ip": "key"}},
    "own sharing keys": lambda n: {
        "annotations": {"metallb.io/allow-shared-ip": f"key{n}"},
        "ports": (ServicePort("TCP", 1 + n),),
    },
}


@pytest.mark.parametrize("describe", WAITERS.values(), ids=WAITERS)
def test_a_freed_address_costs_the_same_however_many_services_wait(describe):
    def count_for_deletion(count):
        manual = pool("manual", "192.0.2.1/32", autoAssign=False)
        cluster = full_pool(count + 1).set_pools(lan(count + 1), manual)
        cluster.put(*(service(f"waits{n}", **describe(n)) for n in range(count))).settle()
        return count_calls(lambda: cluster.delete("s0").wait(20))

    assert count_for_deletion(60) < 1.1 * count_for_deletion(5)


@pytest.mark.parametrize("free", [0, 1], ids=["only remembered addresses", "a free address"])
def test_a_new_service_costs_the_same_however_many_addresses_are_held_or_remembered(free):
    def count_for_new_service(count):
        cluster = full_pool(count).set_pools(lan(count + free))
        for number in range(count // 2):
            cluster.change(f"s{number}", type="ClusterIP")
        cluster.wait(HOURS)
        calls = count_calls(lambda: cluster.put(service("new")).settle())
        assert cluster.ips("new")
        return calls

    assert count_for_new_service(200) < 1.1 * count_for_new_service(10)
