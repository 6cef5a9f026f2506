"""Measures how fast the controller allocates addresses: to many Services, to one, and after a restart.

    python bench/controller.py [--services 2000] [--more 100] [--peer whole|none] [--peer-limit 300]
    python bench/controller.py --services 10000 --cpu-share 0.143

Each controller gets a new API server on this machine, a real kube-apiserver with etcd.  So the
times include the work of that server, and all processes share the processors of this machine.  For
comparison, the benchmark also prints the time to create the Services without a controller.  Then it measures
MetalLB's controller in the same way.  A step that exceeds its limit is printed as not done.  For a single
Service there are two times: the one that a client sees, and the one in Crier's log, from the watch event to
the written status.

With `--cpu-share`, it checks instead that a controller with only that share of a core keeps its Lease and
responds to its probes.  The Services already have their addresses and one pod each, as after a restart.  The
exit status is 1 if the controller loses its Lease, or does not get to a new Service.
"""

from __future__ import annotations

import argparse
import gc
import json
import os
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal
from urllib.parse import urlsplit

import trio

from allocator.addresses.assignment import NO_KEY, Assignment
from allocator.addresses.table import AllocationTable
from bench.slow_controller import check_slow_controller
from crier.kube.client import Api
from crier.kube.model.address_ranges import parse_networks
from crier.kube.model.pool import Pool
from crier.kube.model.service import Service, ServicePort
from crier.kube.resources import IP_ADDRESS_POOLS, NAMESPACES, PODS, SERVICES
from crier.kube.watch import Mirror, watch
from lab import kube
from lab.comparison import metallb
from lab.errors import LabError
from lab.kube.install import install_crds

SYSTEM = "metallb-system"
POD = "bench"
CLIENTS = 8
USED = 100_000
TIMED = 20_000
STEP_TIMEOUT = 1200.0


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--services", type=int, default=2000)
    parser.add_argument("--more", type=int, default=100, help="Services to create one by one at the end")
    parser.add_argument("--peer", choices=("whole", "none"), default="whole", help="measure MetalLB, or not")
    parser.add_argument(
        "--peer-limit", type=float, default=300.0, help="seconds that MetalLB has for each step"
    )
    parser.add_argument(
        "--alone",
        action=argparse.BooleanOptionalAction,
        default=True,
        help="measure creation without a controller",
    )
    parser.add_argument(
        "--cpu-share", type=float, help="check the Lease with this share of a core, such as 0.143"
    )
    parser.add_argument("--limit", type=float, default=300.0, help="seconds for the check of --cpu-share")
    given = parser.parse_args()
    if given.cpu_share:
        sys.exit(0 if check_slow_controller(given.services, given.cpu_share, given.limit) else 1)
    print(f"allocation table, a /64 with {USED} addresses used: {allocation_rate():,.0f} allocations/s")
    if given.alone:
        with run_api_server():
            alone = trio.run(creation_alone, given.services)
        print(f"creation of {given.services} services by {CLIENTS} clients, no controller: {alone:.1f} s")
    theirs = peer(given.peer_limit) if given.peer != "none" else None
    for contender in (OURS, *([theirs] if theirs is not None else [])):
        with run_api_server() as where:
            trio.run(measure_new_cluster, contender, where, given.services, given.more)


@dataclass(frozen=True)
class Contender:
    name: str
    command: tuple[str, ...]
    limit: float = STEP_TIMEOUT
    """Longest time in seconds for each step of the measurement."""
    log_level: str = "error"


OURS = Contender("crier", (sys.executable, "-m", "allocator", "--webhook-mode=disabled"), log_level="info")


def peer(limit: float) -> Contender | None:
    try:
        return Contender(f"metallb {metallb.VERSION}", metallb.programs(progress).controller, limit)
    except LabError as problem:
        progress(f"MetalLB is not measured: {problem}")
        return None


def progress(line: str) -> None:
    print(line, file=sys.stderr)


@dataclass(frozen=True)
class Environment:
    """The command prefix and the variables with which a controller finds the API server."""

    prefix: tuple[str, ...] = ()
    """Words to put before the controller's command line."""
    environ: Mapping[str, str] = field(default_factory=dict)


POD_SHELL = """
mount -t tmpfs bench /run && mkdir -p /run/secrets/kubernetes.io &&
cp -r "$1" /run/secrets/kubernetes.io/serviceaccount && shift && exec "$@"
"""


@contextmanager
def run_api_server() -> Iterator[Environment]:
    """Run a new API server, and set KUBECONFIG for this process.  Controllers find the server as in a pod."""
    with kube.start_kube(kube.programs(progress)) as found:
        install_crds(found)
        os.environ["KUBECONFIG"] = str(found.kubeconfig)
        with pod_credentials(found.url, found.keys.admin_token, found.keys.authority.read_bytes()) as where:
            yield where


@contextmanager
def pod_credentials(url: str, token: str, authority: bytes) -> Iterator[Environment]:
    """Provide the credentials in files as in a pod, because a controller in a pod reads no kubeconfig."""
    with tempfile.TemporaryDirectory() as account:
        Path(account, "token").write_text(token)
        Path(account, "ca.crt").write_bytes(authority)
        Path(account, "namespace").write_text(SYSTEM)
        place = urlsplit(url)
        yield Environment(
            ("unshare", "--mount", "--propagation", "private", "sh", "-c", POD_SHELL, "sh", account),
            {"KUBERNETES_SERVICE_HOST": str(place.hostname), "KUBERNETES_SERVICE_PORT": str(place.port)},
        )


def allocation_rate() -> float:
    """Return how many times a second an `AllocationTable` finds and assigns the lowest free address."""
    table = AllocationTable()
    table.configure([Pool(name="p", networks=parse_networks("2001:db8::/64"))])
    ports = frozenset({ServicePort("TCP", 80)})

    def allocate(number: int) -> None:
        name = f"default/s{number}"
        address = table.find_best_address("p", 6, name, ports, NO_KEY)
        assert address is not None
        table.assign(Assignment(name, "p", (address,), ports, NO_KEY))

    for number in range(USED):
        allocate(number)
    began = time.process_time()
    for number in range(USED, USED + TIMED):
        allocate(number)
    return TIMED / (time.process_time() - began)


def body(name: str) -> dict[str, Any]:
    spec: dict[str, Any] = {"type": "LoadBalancer", "ports": [{"port": 80, "name": "http"}]}
    spec["allocateLoadBalancerNodePorts"] = False  # there are only 2,768 node ports
    return {"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec}


async def create_pool(api: Api) -> None:
    await api.create(NAMESPACES, {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": SYSTEM}})
    pool = {
        "apiVersion": IP_ADDRESS_POOLS.api_version,
        "kind": "IPAddressPool",
        "metadata": {"name": "p"},
        "spec": {"addresses": ["10.64.0.0/16"]},
    }
    await api.create(IP_ADDRESS_POOLS, pool, namespace=SYSTEM)
    pod = {"metadata": {"name": POD}, "spec": {"containers": [{"name": "controller", "image": "none"}]}}
    await api.create(PODS, {"apiVersion": "v1", "kind": "Pod", **pod}, namespace=SYSTEM)


async def create(api: Api, names: list[str]) -> None:
    async def client(mine: list[str]) -> None:
        for name in mine:
            await api.create(SERVICES, body(name), namespace="default")

    async with trio.open_nursery() as nursery:
        for number in range(CLIENTS):
            nursery.start_soon(client, names[number::CLIENTS])


async def creation_alone(count: int) -> float:
    api = Api.connect(timeout=STEP_TIMEOUT)  # long, because a busy machine is no failure
    await create_pool(api)
    began = time.monotonic()
    await create(api, [f"s{number:05}" for number in range(count)])
    return time.monotonic() - began


class Program:
    """A controller as a process."""

    def __init__(self, contender: Contender, where: Environment) -> None:
        inherited = {name: value for name, value in os.environ.items() if name != "KUBECONFIG"}
        self._log = tempfile.NamedTemporaryFile("ab")  # noqa: SIM115 - closed by `end`
        self.process = subprocess.Popen(
            [
                *where.prefix,
                *contender.command,
                *("--health-probe-port=17997", "--port=17998"),
                *(f"--pod-name={POD}", f"--log-level={contender.log_level}"),
            ],
            env={**inherited, **where.environ, "METALLB_NAMESPACE": SYSTEM},
            stdout=self._log,
            stderr=subprocess.DEVNULL,
        )

    def writes(self, services: Collection[str]) -> list[float]:
        """Read from the log how many ms passed between each watch event and the written status."""
        lines = [
            line for line in Path(self._log.name).read_bytes().splitlines() if b'"service_written"' in line
        ]
        written = [json.loads(line) for line in lines]
        return [line["seconds"] * 1e3 for line in written if line["service"].partition("/")[2] in services]

    def cost(self) -> str:
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        (rss,) = [int(line.split()[1]) for line in status.splitlines() if line.startswith("VmRSS:")]
        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()
        cpu = (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")
        return f"{rss / 1024:.0f} MB RSS, {cpu:.1f} CPU s"

    def end(self) -> None:
        self.process.kill()
        self.process.wait()
        self._log.close()


@dataclass
class ServiceTimes:
    """Times at which the watch delivered a Service: first without, then with its address."""

    added: float
    assigned: float = 0.0
    changes: int = 0
    """Number of versions of the Service that arrived later.  Each is the result of one write."""


class Observer:
    def __init__(self) -> None:
        self.mirror: Mirror[Service] = Mirror(Service.decode, keep_changes=True)
        self.services: dict[str, ServiceTimes] = {}
        self.assigned = 0
        self._news = trio.Event()

    def changed(self) -> None:
        now = time.monotonic()
        for key in self.mirror.take_changes():
            service = self.mirror.objects.get(key)
            if service is None or not service.is_load_balancer:
                continue
            if (seen := self.services.get(service.name)) is None:
                seen = self.services[service.name] = ServiceTimes(now)
            else:
                seen.changes += 1
            if service.ingress_ips and not seen.assigned:
                seen.assigned = now
                self.assigned += 1
        self._news.set()
        self._news = trio.Event()

    def has(self, name: str) -> bool:
        return name in self.services and self.services[name].assigned > 0

    async def until(self, true: Callable[[], bool], program: Program, limit: float) -> bool:
        """Wait until the function `true` returns True.

        Return False after `limit` seconds, or if the program ends.
        """
        with trio.move_on_after(limit):
            while not true() and program.process.poll() is None:
                with trio.move_on_after(1.0):
                    await self._news.wait()
        return true()

    def versions(self) -> dict[str, str]:
        return {key: service.resource_version for key, service in self.mirror.objects.items()}


async def status_writes(api: Api) -> int:
    """Return how many writes to services/status the API server has counted."""
    text = api.transport.request("GET", "/metrics", timeout=30.0).decode()
    lines = re.findall(r"^apiserver_request_total\{(.*)\} ([0-9.e+]+)$", text, re.MULTILINE)
    wanted = ('resource="services"', 'subresource="status"')
    return sum(
        int(float(number))
        for labels, number in lines
        if all(item in labels for item in wanted) and ('"PUT"' in labels or '"PATCH"' in labels)
    )


async def measure_new_cluster(contender: Contender, where: Environment, count: int, more: int) -> None:
    """Measure a controller: allocations first, then a restart."""
    api = Api.connect(timeout=STEP_TIMEOUT)  # long, because a busy machine is no failure
    await create_pool(api)
    observer = Observer()
    async with trio.open_nursery() as nursery:
        await nursery.start(watch, api, SERVICES, observer.mirror, observer.changed)
        if await measure_allocation(contender, where, api, observer, count):
            await restart(contender, where, api, observer, count, more)
        nursery.cancel_scope.cancel()


async def measure_allocation(
    contender: Contender, where: Environment, api: Api, observer: Observer, count: int
) -> bool:
    """Measure the allocation of addresses to `count` new Services.  Return False if it did not finish."""
    began = time.monotonic()
    program = Program(contender, where)
    try:
        await create(api, ["warm"])
        if not await observer.until(lambda: observer.has("warm"), program, contender.limit):
            return report(contender, f"not even one address within {contender.limit:.0f} s")
        report(contender, f"from its start to the first address {time.monotonic() - began:.1f} s")
        began = time.monotonic()
        await create(api, [f"s{number:05}" for number in range(count)])
        created = time.monotonic()
        done = await observer.until(lambda: observer.assigned == count + 1, program, contender.limit)
        after = f"{time.monotonic() - created:.1f} s later"
        await trio.sleep(2.0)  # the controller may write more for these Services
        served = f"all have addresses {after}" if done else f"{observer.assigned - 1} have addresses {after}"
        report(
            contender,
            f"{count} services: created after {created - began:.1f} s, {served}; "
            f"{await status_writes(api)} status writes; {program.cost()}",
        )
        return done
    finally:
        program.end()


async def restart(
    contender: Contender, where: Environment, api: Api, observer: Observer, count: int, more: int
) -> None:
    before, writes = observer.versions(), await status_writes(api)
    marker = f"next-{len(before)}"
    await create(api, [marker])
    began = time.monotonic()
    program = Program(contender, where)
    try:
        if not await observer.until(lambda: observer.has(marker), program, contender.limit):
            report(
                contender,
                f"restart with {count} assigned: the next has no address after {contender.limit:.0f} s; "
                f"{program.cost()}",
            )
            return
        took = time.monotonic() - began
        await trio.sleep(2.0)
        after, now = observer.versions(), await status_writes(api)
        touched = sum(after[key] != version for key, version in before.items())
        report(
            contender,
            f"restart with {count} assigned: the next has its address after {took:.1f} s; "
            f"{now - writes} status writes, {touched} of them changed an old service; {program.cost()}",
        )
        await one_by_one(contender, program, api, observer, more)
        report(contender, f"at the end {program.cost()}")
    finally:
        program.end()


async def one_by_one(contender: Contender, program: Program, api: Api, observer: Observer, more: int) -> None:
    gc.collect()
    gc.freeze()  # pauses of this process must not count as the controller's
    whole: list[float] = []
    names = [f"more-{len(observer.services)}-{number}" for number in range(more)]
    for service in names:
        began = time.monotonic()
        await create(api, [service])
        if not await observer.until(lambda service=service: observer.has(service), program, contender.limit):  # type: ignore[misc]
            report(contender, f"one more has no address after {contender.limit:.0f} s")
            return
        whole.append((time.monotonic() - began) * 1e3)
    heard = [observer.services[service] for service in names]
    inner = [(seen.assigned - seen.added) * 1e3 for seen in heard]
    report(
        contender,
        f"{more} more, one by one: a client sees the address this long after the Service "
        f"{summary(inner)}; after it asked to create the Service {summary(whole)}",
    )
    if own := program.writes(set(names)):
        report(
            contender, f"the same in its own log, from the watch event to the written status, {summary(own)}"
        )


def report(contender: Contender, text: str) -> Literal[False]:
    """Print a result and the machine's load in one line."""
    print(f"{contender.name}: {text} (load {os.getloadavg()[0]:.1f})", flush=True)
    return False


def summary(values: list[float]) -> str:
    values = sorted(values)
    p99 = values[min(len(values) - 1, int(len(values) * 0.99))]
    return f"median {statistics.median(values):.1f} ms, p99 {p99:.1f} ms, worst {values[-1]:.1f} ms"


if __name__ == "__main__":
    main()
