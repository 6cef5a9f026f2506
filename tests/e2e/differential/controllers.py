"""Runs MetalLB's controller, and observes what a controller gives the Services."""

import json
import subprocess
from contextlib import contextmanager

from crier.kube import resources
from tests.allocator.clusters import SYSTEM
from tests.tools.places import free_port
from tests.tools.waiting import until


@contextmanager
def run_metallb(programs, kube):
    ports = f"--health-probe-port={free_port()}", f"--port={free_port()}"
    environ = {
        "KUBECONFIG": str(kube.kubeconfig),
        "METALLB_NAMESPACE": SYSTEM,
        "METALLB_POD_NAME": "controller-0",
    }
    with subprocess.Popen([*programs.controller, *ports, "--log-level=error"], env=environ) as process:
        try:
            yield
        finally:
            process.kill()


def key_of(service):
    return "{namespace}/{name}".format(**service["metadata"])


def addresses_of(service):
    return {each["ip"] for each in service["status"]["loadBalancer"].get("ingress", ())}


def read_services(kube):
    return {key_of(each): each for each in kube.rest.get(resources.SERVICES.path())["items"]}


async def create_service(cluster, service):
    """Create a Service, and wait for the controller's decision.  Return its addresses."""
    namespace = service["metadata"]["namespace"]
    uid = json.loads(await cluster.api.create(resources.SERVICES, service, namespace=namespace))["metadata"][
        "uid"
    ]

    def find_addresses():
        found = cluster.services.objects.get(key_of(service))
        return addresses_of(found) if found and found["metadata"]["uid"] == uid else set()

    def is_refused():
        events = cluster.events.objects.values()
        return any(
            (each["involvedObject"].get("uid"), each["reason"]) == (uid, "AllocationFailed")
            for each in events
        )

    await until(lambda: find_addresses() or is_refused())
    return find_addresses()


def read_if_written(kube, controller):
    """Return the addresses of all Services; None while the controller has decisions left to write."""
    found = {key: addresses_of(each) for key, each in read_services(kube).items()}
    decided = {
        key: set(map(str, each.addresses)) for key, each in controller.allocator.table.assignments.items()
    }
    return found if {key: each for key, each in found.items() if each} == decided else None
