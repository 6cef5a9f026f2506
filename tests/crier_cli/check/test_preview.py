"""Tests `crier check --cluster FILE`.

`simulate` runs the controller's allocator on a simulated API server.  `preview` lays manifests over that
cluster, which has two nodes and an L2Advertisement for all pools.  `stage` is an API server without a
controller, in which the Service `web` has 192.0.2.1 of the pool `one`.
"""

import random
from dataclasses import replace

import pytest
import yaml

from allocator.addresses.former import POOL_REMOVAL_GRACE_PERIOD as GRACE
from crier.inspect.cluster import ClusterState
from crier_cli.check.checker import Checker
from crier_cli.check.preview import compute_preview
from tests.allocator.simulated_cluster import key, pool, service, simulate
from tests.crier_cli.check.preflight_builders import SYSTEM, snapshot, workload
from tests.crier_cli.command import crier
from tests.speaker.controlplane.builders import ad_object

RELEASE = {f"app.kubernetes.io/{name}": "Helm" for name in ("managed-by", "name", "instance")}
LAN = pool("lan", "192.0.2.1-192.0.2.4", labels=RELEASE)


def manifest(kind, name, spec, **metadata):
    version = {"Service": "v1", "DaemonSet": "apps/v1"}.get(kind, "metallb.io/v1beta1")
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name, **metadata}, "spec": spec}


def pool_manifest(name, *addresses):
    return manifest("IPAddressPool", name, {"addresses": list(addresses)})


def service_manifest(name, **spec):
    return manifest("Service", name, {"type": "LoadBalancer", "ports": [{"port": 80}], **spec})


def preview(cluster, *manifests, advertisement=None):
    live = snapshot(
        *cluster.services.values(),
        pools=tuple(cluster.objects.values()),
        l2_advertisements=(advertisement or ad_object(),),
    )
    checker = Checker()
    checker.read("-", yaml.safe_dump_all(manifests).encode())
    stored = [each for each in cluster.allocator.table.reservations if not each.kind.is_involuntary]
    return compute_preview(live, ClusterState(namespace=SYSTEM, read_at=cluster.now), stored, checker, "")


def kinds(result):
    return {each.service.partition("/")[2]: each.change for each in result.changes}


@pytest.fixture
def cluster():
    return simulate([LAN], service("web")).settle()


def test_a_rendered_chart_without_its_values_deletes_the_pools_of_the_release(cluster):
    speaker = manifest("DaemonSet", "speaker", dict(workload().spec), labels=RELEASE)
    result = preview(cluster, speaker)
    assert (result.deletions, kinds(result)) == (("IPAddressPool lan",), {"web": "loses"})
    assert not preview(cluster, pool_manifest("more", "192.0.2.9/32")).changes, "a file deletes nothing"


def test_a_lost_announcement_is_a_change(cluster):
    for_other_pool = manifest("L2Advertisement", ad_object().name, {"ipAddressPools": ["other"]})
    result = preview(cluster, for_other_pool)
    assert (kinds(result), result.findings) == ({"web": "unannounced"}, ())


def test_a_pool_that_overlaps_one_of_the_cluster_is_an_error(cluster):
    (finding,) = preview(cluster, pool_manifest("more", "192.0.2.0/24")).findings
    assert finding.fix == "remove these addresses here or in pool lan"


def test_a_new_service_that_requests_a_held_address_is_named(cluster):
    result = preview(cluster, service_manifest("dns", loadBalancerIP="192.0.2.1"))
    assert result.pending == {"default/dns": '"192.0.2.1" is in use by default/web'}


def draw_range(rng, base):
    first = base + rng.randint(1, 6)
    return f"192.0.2.{first}-192.0.2.{first + rng.randint(1, 5)}"


@pytest.mark.parametrize("seed", range(150))
def test_the_preview_equals_what_the_controller_then_does(seed):
    rng, cluster = random.Random(seed), simulate([LAN]).settle()
    for step in range(6):
        manifests, pools, services = [], dict(cluster.objects), []
        for name, base in (("lan", 0), ("other", 20)):
            if rng.random() < 0.4:
                addresses = draw_range(rng, base)
                manifests.append(pool_manifest(name, addresses))
                pools[name] = pool(name, addresses)
        for number, name in enumerate(rng.sample("abcdefg", rng.randint(0, 3))):
            address, kind = f"192.0.2.{rng.randint(1, 9)}", rng.choice(["LoadBalancer"] * 5 + ["ClusterIP"])
            request, external = rng.choice([("", ()), ("", ()), (address, ()), ("", (address,))])
            manifests.append(
                service_manifest(name, type=kind, loadBalancerIP=request, externalIPs=list(external))
            )
            old = cluster.services.get(key(name)) or service(name, created=f"2026-{step}{number}")
            services.append(replace(old, type=kind, load_balancer_ip=request, external_ips=external))
        predicted = {each.service: each.after for each in preview(cluster, *manifests).changes}
        before = {name: each.ingress_ips for name, each in cluster.services.items()}
        cluster.put(*services).set_pools(*pools.values()).wait(GRACE)
        after = {name: each.ingress_ips for name, each in cluster.services.items()}
        assert predicted == {name: ips for name, ips in after.items() if ips != before.get(name, ())}
        if cluster.services and rng.random() < 0.3:
            cluster.delete(rng.choice(sorted(cluster.services)))
        cluster.wait(rng.choice([1, 1, 700]))


@pytest.mark.parametrize(
    ("addresses", "status", "line"),
    [
        ("192.0.2.0/29", 0, "default/waits would get 192.0.2.0"),
        ("198.51.100.0/30", 1, "default/web would change from 192.0.2.1 to 198.51.100."),
    ],
)
def test_the_command_ends_with_1_for_a_change_and_writes_nothing(stage, tmp_path, addresses, status, line):
    file, path = tmp_path / "pool.yaml", f"/apis/metallb.io/v1beta1/namespaces/{SYSTEM}/ipaddresspools/one"
    file.write_text(yaml.safe_dump(pool_manifest("one", addresses)))
    before = stage.rest.get(path)
    done = crier(stage.kubeconfig, "check", "--cluster", str(file), "--timeout=30")
    assert (done.returncode, line in done.stdout) == (status, True), done.stdout + done.stderr
    assert stage.rest.get(path) == before
