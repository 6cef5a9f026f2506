"""Runs `crier check --cluster DIR`, then applies the input with kubectl or Helm, and compares the cluster.

The API server, kubectl, Helm, the controller and the speakers' control planes are real.  The controller's
clock stands still while the files are applied, and then skips the grace period.  It sees each file before
kubectl gets the next one; otherwise its decisions would depend on the load of the machine.
"""

import json
import random
import time
from functools import partial

import pytest
import trio

from allocator.addresses.former_lease import encode, read_reservations
from allocator.addresses.reservations import GRACE_PERIOD
from crier.kube import resources
from crier.kube.client import Api
from crier.kube.kubeconfig import from_kubeconfig
from crier.kube.model.pool import PoolObject
from crier.kube.transport import Transport
from lab.host import gobuild
from tests.allocator.clusters import SYSTEM, Cluster, open_controller
from tests.crier_cli.command import crier
from tests.e2e.differential.controllers import read_if_written
from tests.e2e.differential.generator import NAMESPACES
from tests.e2e.differential.speakers import run_crier_speakers
from tests.tools.shared_api import at_rest
from tests.tools.waiting import eventually, until

SEEDS = [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 20))]
NAMES, NODES, ROUNDS = "abcd", ("node-1", "node-2"), 3
DEFAULT = NAMESPACES[1]
"""The value of -n.  kubectl refuses it for a file that names another namespace."""


def manifest(resource, metadata, spec):
    return {"apiVersion": resource.api_version, "kind": resource.kind, "metadata": metadata, "spec": spec}


def draw_pool(rng, number):
    first = rng.randint(1, 3)
    spec = {"addresses": [f"10.7.{number}.{first}-10.7.{number}.{first + rng.randint(1, 3)}"]}
    if rng.random() < 0.3:
        spec["serviceAllocation"] = {"priority": 1, "namespaces": [rng.choice(NAMESPACES[:2])]}
    return manifest(resources.IP_ADDRESS_POOLS, {"name": f"pool-{number}", "namespace": SYSTEM}, spec)


def draw_advertisement(rng):
    fields = {
        "ipAddressPools": [f"pool-{rng.randint(0, 1)}"],
        "serviceSelectors": [{"matchLabels": {"tier": "front"}}],
        "nodeSelectors": [{"matchLabels": {"name": rng.choice([*NODES, "none"])}}],
    }
    spec = {name: value for name, value in fields.items() if rng.random() < 0.25}
    return manifest(resources.L2_ADVERTISEMENTS, {"name": "lan", "namespace": SYSTEM}, spec)


def draw_annotations(rng):
    possible = {
        "metallb.io/loadBalancerIPs": f"10.7.{rng.randint(0, 1)}.{rng.randint(2, 4)}",
        "metallb.io/address-pool": f"pool-{rng.randint(0, 1)}",
        "metallb.io/allow-shared-ip": "key",
    }
    return {name: value for name, value in possible.items() if rng.random() < 0.25}


def draw_service(rng, name, has_namespace):
    metadata = {"name": name, "annotations": draw_annotations(rng)}
    metadata |= {"namespace": "default"} if has_namespace else {}
    metadata |= {"labels": {"tier": "front"}} if rng.random() < 0.5 else {}
    spec = {"ports": [{"port": rng.choice([80, 443])}]}
    spec |= {"type": "LoadBalancer"} if rng.random() < 0.85 else {}
    return manifest(resources.SERVICES, metadata, spec)


def draw_directory(rng, is_first):
    objects = [draw_pool(rng, number) for number in (0, 1) if is_first or rng.random() < 0.4]
    objects += [draw_advertisement(rng)] if is_first or rng.random() < 0.5 else []
    services = [(name, has_namespace) for name in NAMES for has_namespace in (False, True)]
    objects += [draw_service(rng, *each) for each in rng.sample(services, 5)]
    rng.shuffle(objects)
    return objects


def add_nodes_and_pods(writer):
    for node in NODES:
        writer.create(
            resources.NODES,
            {"metadata": {"name": node, "labels": {"name": node, "kubernetes.io/os": "linux"}}},
        )
    for namespace in ("default", DEFAULT):
        for name in NAMES:
            metadata = {"name": name, "namespace": namespace, "labels": {"kubernetes.io/service-name": name}}
            endpoint = {"addresses": ["10.244.0.9"], "conditions": {"ready": True}, "nodeName": NODES[0]}
            writer.create(
                resources.ENDPOINT_SLICES,
                {"metadata": metadata, "addressType": "IPv4", "endpoints": [endpoint]},
            )


async def settle(kube, cluster, controller):
    """Wait until the controller has seen all objects and written its decisions."""
    listed = kube.rest.get(resources.IP_ADDRESS_POOLS.path(SYSTEM))["items"]
    specs = {PoolObject.decode(json.dumps(each).encode()).spec for each in listed}
    await until(lambda: {each.spec for each in controller.pools.objects.values()} == specs)
    await cluster.rest()
    await until(lambda: not controller.updater.queue.busy)


@pytest.mark.parametrize("seed", SEEDS)
async def test_addresses_and_announcements_are_as_predicted(kube, writer, tmp_path, monkeypatch, seed):
    rng, access = random.Random(seed), from_kubeconfig(str(kube.kubeconfig))
    cluster, now = (
        Cluster(Api(Transport(access)), access),
        time.time() - 2 * ROUNDS * GRACE_PERIOD,
    )
    monkeypatch.setattr("allocator.controller.unix_time", lambda: now)
    writer.clear()
    add_nodes_and_pods(writer)
    writer.create(resources.IP_ADDRESS_POOLS, draw_pool(rng, 0))

    async def kubectl(*words):
        await trio.to_thread.run_sync(partial(kube.kubectl, *words))
        await settle(kube, cluster, controller)

    async def read_addresses():
        """Return the Services' addresses, once they and the reservations are written."""
        found = await until(lambda: read_if_written(kube, controller))
        table = controller.allocator.table
        async for attempt in eventually():
            with attempt:
                wanted = encode(each for each in table.reservations if not each.is_involuntary)
                assert encode(await read_reservations(cluster.api, SYSTEM)) == wanted
        return {key: each for key, each in found.items() if each}

    async with (
        cluster.watched(),
        open_controller(cluster) as controller,
        run_crier_speakers(kube, NODES, ()) as observe,
    ):
        for number in range(ROUNDS):
            (directory := tmp_path / str(number)).mkdir()
            objects = draw_directory(rng, is_first=not number)
            for position, each in enumerate(objects):
                (directory / f"{position:02}.json").write_text(json.dumps(each))
            before = await read_addresses()
            words = "check", "--cluster", str(directory), "-n", DEFAULT, "--json", "--timeout=60"
            preview = json.loads((await trio.to_thread.run_sync(crier, kube.kubeconfig, *words)).stdout)

            for file, each in zip(sorted(directory.iterdir()), objects, strict=True):
                await kubectl("apply", "-f", str(file), "-n", each["metadata"].get("namespace", DEFAULT))
            now += GRACE_PERIOD
            await settle(kube, cluster, controller)

            after = await read_addresses()
            predicted = before | {each["service"]: set(each["after"]) for each in preview["changes"]}
            assert after == {key: each for key, each in predicted.items() if each}, (objects, preview)
            async for attempt in eventually():
                with attempt:
                    announced = {service for service, _ in observe().layer2}
                    assert announced == after.keys() - set(preview["unannounced"]), (objects, preview)
            namespace, _, name = rng.choice(sorted(after) or ["/"]).partition("/")
            if name:  # the next apply must keep this
                await kubectl(
                    "annotate",
                    "--overwrite",
                    "-n",
                    namespace,
                    f"service/{name}",
                    "metallb.io/allow-shared-ip=key",
                )
                await kubectl("label", "--overwrite", "-n", namespace, f"service/{name}", "tier=front")
    await at_rest(cluster.apis)


class Chart:
    """A chart with two Services, their pool and its advertisement.  Each of `EDITS` changes it."""

    EDITS = ("add", "rename_service", "remove_service", "rename_pool", "rename_advertisement", "remove_other")

    def __init__(self, rng, directory):
        self.rng, self.directory = rng, directory
        self.services, self.pool, self.advertisement = rng.sample(NAMES, 2), "pool", "lan"
        self.advertised, self.others = [self.pool], ["pool", "advertisement"]
        self.labels = rng.choice([{}, {"app.kubernetes.io/instance": "{{ .Release.Name }}"}])

    def add(self):
        self.services.append(self.rng.choice([name for name in NAMES if name not in self.services]))

    def remove_service(self):
        self.services.pop(self.rng.randrange(len(self.services)))

    def rename_service(self):
        self.add()
        self.services.pop(0)

    def rename_pool(self):
        self.pool += "-new"
        self.advertised = self.rng.choice([self.advertised, []])

    def rename_advertisement(self):
        self.advertisement += "-new"

    def remove_other(self):
        self.others.remove(self.rng.choice(self.others))

    def write(self):
        spec = {"type": "LoadBalancer", "ports": [{"port": 80}]}
        objects = [manifest(resources.SERVICES, {"name": name}, spec) for name in self.services]
        if "pool" in self.others:
            metadata = {"name": self.pool, "namespace": SYSTEM}
            objects.append(manifest(resources.IP_ADDRESS_POOLS, metadata, {"addresses": ["10.7.0.0/28"]}))
        if "advertisement" in self.others:
            metadata, spec = (
                {"name": self.advertisement, "namespace": SYSTEM},
                {"ipAddressPools": self.advertised},
            )
            objects.append(manifest(resources.L2_ADVERTISEMENTS, metadata, spec))
        (self.directory / "templates").mkdir(exist_ok=True, parents=True)
        (self.directory / "Chart.yaml").write_text("{apiVersion: v2, name: shop, version: 1.0.0}")
        for each in objects:
            each["metadata"]["labels"] = self.labels
        (self.directory / "templates/all.yaml").write_text("\n---\n".join(map(json.dumps, objects)))


def list_objects(kube):
    """Return the titles that the preview gives the objects of a `Chart`."""
    paths = {
        f"Service {DEFAULT}/": resources.SERVICES.path(DEFAULT),
        "IPAddressPool ": resources.IP_ADDRESS_POOLS.path(SYSTEM),
        "L2Advertisement ": resources.L2_ADVERTISEMENTS.path(SYSTEM),
    }
    return {
        title + each["metadata"]["name"] for title in paths for each in kube.rest.get(paths[title])["items"]
    }


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.long
async def test_status_0_precedes_no_loss_in_a_helm_upgrade(
    kube, writer, helm_program, tmp_path, monkeypatch, seed
):
    rng, access = random.Random(seed), from_kubeconfig(str(kube.kubeconfig))
    cluster, chart = Cluster(Api(Transport(access)), access), Chart(rng, tmp_path / "chart")
    now = time.time() - 2 * len(Chart.EDITS) * GRACE_PERIOD
    monkeypatch.setattr("allocator.controller.unix_time", lambda: now)
    writer.clear()
    add_nodes_and_pods(writer)

    async def helm(verb):
        command = [helm_program, verb, f"shop-{seed}", chart.directory, "--namespace", DEFAULT]
        environment = gobuild.clean_environment(tmp_path) | {"KUBECONFIG": str(kube.kubeconfig)}
        return (await trio.run_process(command, env=environment, capture_stdout=True)).stdout

    async def read_addresses():
        """Return the Services' addresses after the grace period."""
        nonlocal now
        await settle(kube, cluster, controller)
        now += GRACE_PERIOD
        await settle(kube, cluster, controller)
        found = await until(lambda: read_if_written(kube, controller))
        return {key: each for key, each in found.items() if each}

    async with (
        cluster.watched(),
        open_controller(cluster) as controller,
        run_crier_speakers(kube, NODES, ()) as observe,
    ):
        chart.write()
        await helm("install")
        after, statuses = await read_addresses(), set()
        announced = after.keys()
        # The first edit is harmless, and the last one would leave the others nothing to lose.
        for edit in ("add", *rng.sample(Chart.EDITS[1:-1], 4), "remove_other"):
            getattr(chart, edit)()
            chart.write()
            (file := tmp_path / "rendered.yaml").write_bytes(await helm("template"))
            words = "check", "--cluster", str(file), "-n", DEFAULT, "--json", "--timeout=60"
            done = await trio.to_thread.run_sync(crier, kube.kubeconfig, *words)
            preview, before, was_announced, objects = (
                json.loads(done.stdout),
                after,
                announced,
                list_objects(kube),
            )
            statuses.add(done.returncode)

            await helm("upgrade")
            after = await read_addresses()
            assert objects - list_objects(kube) == set(preview["deletions"]), (edit, preview)
            lost = {key for key in before if after.get(key) != before[key]}
            assert lost == {
                each["service"] for each in preview["changes"] if each["change"] in ("loses", "moves")
            }
            async for attempt in eventually():
                with attempt:
                    announced = {service for service, _ in observe().layer2}
                    assert announced == after.keys() - set(preview["unannounced"]), (edit, preview)
            assert done.returncode == (1 if lost or was_announced - announced else 0), (edit, preview)
    await at_rest(cluster.apis)
    assert statuses == {0, 1}
