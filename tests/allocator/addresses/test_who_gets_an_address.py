"""Tests the order: the holder, a Service that requests the address, the one that had it lately, anybody.

`simulate(pools, *services)` gives the allocator a simulated API server.  `lan(first, last)` is a pool with
these hosts of 192.0.2.0/24, and `hosts(cluster)` the last byte of each Service's address.
"""

import random
from ipaddress import ip_address

import pytest

from allocator.addresses.former import POOL_REMOVAL_GRACE_PERIOD as GRACE
from allocator.addresses.former_lease import decode, encode
from tests.allocator.simulated_cluster import key, pool, service, simulate


def lan(first, last, name="lan", **spec):
    return pool(name, f"192.0.2.{first}-192.0.2.{last}", **spec)


def hosts(cluster):
    return {name.partition("/")[2]: ips[0].packed[3] for name, ips in cluster.statuses().items()}


def restart(cluster):
    """Restart the controller with what its Lease has stored."""
    stored = encode(each for each in cluster.allocator.table.reservations if not each.exclusive)
    cluster.restart().allocator.restore_reservations(decode(stored), cluster.now)
    return cluster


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
    cluster.put(service("b", load_balancer_ip="192.0.2.1")).set_pools(lan(1, 1))
    assert hosts(cluster.wait(GRACE - 1)) == {"a": 1}
    assert hosts(cluster.wait(1)) == {"b": 1}


def test_a_new_pool_serves_requests_before_older_services():
    waiting = service("ingress", created="2020"), service("dns", created="2026", load_balancer_ip="192.0.2.1")
    assert hosts(simulate([], *waiting).settle().set_pools(lan(1, 1)).settle()) == {"dns": 1}


def test_an_automatic_choice_takes_free_then_lately_held_then_requested_addresses_of_all_pools():
    refused = service("refused", "dual", load_balancer_ip="192.0.2.1")  # it lacks an IPv6 address
    cluster = simulate([lan(1, 2), lan(3, 3, "later")], refused, service("gone")).settle().delete("gone")
    for name in "abc":
        cluster.put(service(name)).settle()
    assert hosts(cluster) == {"a": 3, "b": 2, "c": 1}


def test_a_service_that_is_created_again_gets_its_address_from_a_later_pool():
    cluster = simulate([lan(1, 2), lan(3, 3, "later")], service("a", "v4", "192.0.2.3")).settle()
    assert hosts(cluster.delete("a").settle().put(service("a")).settle()) == {"a": 3}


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


@pytest.mark.parametrize("seed", range(300))
def test_after_a_revert_each_service_has_its_former_address_unless_another_has_requested_it(seed):
    rng, original = random.Random(seed), [lan(1, 8, "a"), lan(41, 44, "c")]
    cluster = simulate(original)

    def create():
        request = f"192.0.2.{rng.randint(1, 12)}" if rng.random() < 0.25 else ""
        cluster.put(service(f"s{len(cluster.services)}", created=str(rng.random()), load_balancer_ip=request))

    for _ in range(3):
        for _ in range(rng.randint(1, 4)):
            create()
        before = cluster.wait(rng.choice([GRACE, 700]), rng).statuses()
        for step in rng.sample(["edit", "edit", "edit", "create", "create", "restart", "restart"], 5):
            if step == "edit":
                cluster.set_pools(*draw_pools(rng))
            elif step == "create":
                create()
            else:
                restart(cluster)
            if rng.random() < 0.2:
                cluster.reconcile()  # the writes are still under way at the next step
            else:
                cluster.wait(rng.choice([0, 5, 19, 100]), rng)
        after = cluster.set_pools(*original).wait(GRACE, rng).statuses()
        requests = {ip_address(ip) for each in cluster.services.values() if (ip := each.load_balancer_ip)}
        for name, addresses in before.items():
            assert after.get(key(name)) == addresses or addresses[0] in requests, name
