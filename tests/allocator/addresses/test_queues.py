"""Tests that a freed address reaches a pending Service that can use it, although few of them are tried."""

import random

import pytest

from allocator.addresses.reservations import GRACE_PERIOD
from crier.kube.model.service import ServicePort
from tests.allocator.simulated_cluster import pool, service, simulate

POOLS = (
    pool("dual", "192.0.2.0/31", "2001:db8::/127"),
    pool("ipv4", "192.0.2.2/31"),
    pool("manual", "192.0.2.4/32", "2001:db8::4/127", autoAssign=False),
    pool("team", "192.0.2.6/32", serviceAllocation={"namespaces": ["team"]}),
)


def make_random_service(rng, name):
    annotations = {
        "metallb.io/allow-shared-ip": rng.choice(["", "", "k", "l"]),
        "metallb.io/address-pool": rng.choice(["", "", "", "dual", "manual"]),
        "metallb.io/loadBalancerIPs": rng.choice([""] * 10 + ["192.0.2.0", "192.0.2.2"]),
    }
    family = rng.choice(["v4", "v4", "v6", "dual"])
    return service(
        name,
        family,
        annotations={key: value for key, value in annotations.items() if value},
        ports=(ServicePort("TCP", rng.choice([80, 443])),),
        ip_family_policy=rng.choice(["PreferDualStack", "RequireDualStack"][: 1 + (family == "dual")]),
    )


@pytest.mark.parametrize("seed", range(50))
def test_no_service_waits_for_an_address_that_it_could_have(seed):
    rng = random.Random(seed)
    names = [f"{namespace}/s{number}" for namespace in ("default", "team") for number in range(12)]
    cluster = simulate(POOLS, *(make_random_service(rng, name) for name in names)).settle()
    for _ in range(15):
        for name in rng.sample(names, rng.randint(1, 4)):
            if name not in cluster.services or rng.random() < 0.3:
                cluster.put(make_random_service(rng, name))
            elif rng.random() < 0.5:
                cluster.delete(name)
            else:
                cluster.change(name, type="ClusterIP")
            if rng.random() < 0.5:
                cluster.wait(rng.choice([0, 4]), rng)
        statuses = cluster.wait(GRACE_PERIOD, rng).statuses()
        for name in cluster.allocator.pending:
            cluster.change(name)  # this makes the allocator try it
        assert cluster.settle().statuses() == statuses


def test_the_oldest_services_get_the_addresses_whichever_queue_they_are_in():
    holders = [service(f"holder{number}") for number in range(2)]
    named = {"metallb.io/address-pool": "dual"}
    waiters = [
        service("young", created="2026-03"),
        service("middle", created="2026-02", annotations=named),
        service("old", created="2026-01", annotations=named),
    ]
    cluster = simulate([POOLS[0], pool("ipv6", "2001:db8::4/128")], *holders).settle().put(*waiters).wait(1)
    cluster.delete("holder0").delete("holder1").wait(GRACE_PERIOD)
    assert cluster.allocator.pending == {"default/young"}


def test_a_service_that_changes_its_request_does_not_hold_up_its_former_queue():
    cluster = simulate([pool("one", "192.0.2.1/32")], service("holder")).settle()
    cluster.put(service("first"), service("second")).wait(1).delete("holder").wait(GRACE_PERIOD - 1)
    cluster.now += 1
    assert cluster.annotate("first", pool="missing").settle().ips("second") == ("192.0.2.1",)
