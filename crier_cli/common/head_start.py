"""Runs `crier status`, `doctor` and `why`, and starts their ARP and NDP requests before anything else.

Such a request waits half a second for a second host that claims the address.  This time passes while the
subcommand is imported, and reads the cluster.  So this module imports little, and only guesses what the
subcommand will ask for.  A wrong guess costs a few ARP requests, and changes no result.
"""

from __future__ import annotations

import argparse
from collections.abc import Callable
from contextlib import aclosing, suppress
from functools import partial
from ipaddress import ip_network
from typing import Any, Final
from urllib.parse import urlsplit

import trio

from crier.inspect.objects import ProgramPod
from crier.inspect.pod_client import LAN_CHECKERS, STATUS_AFTER_ARP, Unreachable, make_test_path
from crier.inspect.speaker_documents import SpeakerDocument, WhyDocument
from crier.kube.errors import ApiError, Unavailable
from crier.kube.model.addresses import parse_valid_addresses
from crier.kube.model.annotations import NODE_ANNOTATION
from crier.kube.model.errors import DecodeError
from crier.kube.model.service import Service
from crier.kube.resources import PODS, SERVICES, Resource
from crier_cli.common import address_query
from crier_cli.common.command import Command, run_subcommand
from crier_cli.common.exit_status import Exit
from crier_cli.common.names import SPEAKER_SELECTORS
from speaker.controlplane.pages import path_check
from speaker.controlplane.pages.kernel_routes import read_routes

HEAD_START: Final = 0.1
"""Longest time in seconds for which the import waits for the first requests, which it would slow down."""


def run(options: argparse.Namespace, prog: str, import_subcommand: Callable[[], Any]) -> int:
    """Run the function `show` of the module that `import_subcommand` returns.  Return the exit status."""
    return run_subcommand(options, prog, partial(_show, import_subcommand))


async def _show(import_subcommand: Callable[[], Any], command: Command) -> Exit:
    has_started = trio.Event()
    start = _start_service_test if "service" in command.options else _start_arp_checks

    async def start_checks() -> None:
        with suppress(DecodeError):  # the subcommand reports the object
            await start(command, nursery)
        has_started.set()

    command.prefetched.clear()  # of the last round of --watch
    command.pods.prefetched.clear()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(start_checks)
        with trio.move_on_after(HEAD_START):
            await has_started.wait()
        module = await trio.to_thread.run_sync(import_subcommand, abandon_on_cancel=True)
        await has_started.wait()
        status: Exit = await module.show(command)
        nursery.cancel_scope.cancel()
    return status


async def _start_arp_checks(command: Command, nursery: trio.Nursery) -> None:
    for pod in (await _list_speakers(command))[:LAN_CHECKERS]:
        _prefetch(command, nursery, pod, STATUS_AFTER_ARP, SpeakerDocument)


async def _start_service_test(command: Command, nursery: trio.Nursery) -> None:
    """Let this machine, the likely owner of the Service's addresses and a few other speakers test it."""
    namespace, _, name = command.options.service.rpartition("/")
    found = await _read_page(command, SERVICES, namespace or None, field_selector=f"metadata.name={name}")
    if len(found) != 1 or not any((service := Service.decode(found[0])).ingress_ips):
        return
    if address_query.may_test_as_client(command.options):
        _start_resolving(command, nursery, service)
    speakers, owner = await _list_speakers(command), service.annotations.get(NODE_ANNOTATION)
    others = [pod for pod in speakers if pod.node != owner][:LAN_CHECKERS]
    path = make_test_path(service.key, sends_datagrams=command.options.reach_application)
    for pod in (pod for pod in speakers if pod.node == owner or pod in others):
        _prefetch(command, nursery, pod, path, WhyDocument)


def _prefetch(command: Command, nursery: trio.Nursery, pod: ProgramPod, path: str, form: type[Any]) -> None:
    pods = command.pods

    async def fetch() -> object:
        try:
            if form is WhyDocument:  # the test of an older speaker would reach the application
                status = await pods.fetch_now(pod, "/status#view=own", SpeakerDocument)
                if not status.tests_half_open:
                    return None
            return await pods.fetch_now(pod, f"{path}#view=all", form)
        except Unreachable as problem:
            return problem

    pods.prefetched.start(nursery, (pod.name, path), fetch)


def _start_resolving(command: Command, nursery: trio.Nursery, service: Service) -> None:
    """Send ARP or NDP requests for the addresses in a subnet that has this machine and the API server."""
    command.prefetched.put("neighbors", path_check.neighbours())  # the replies may change this table
    api = list(parse_valid_addresses([urlsplit(command.api.transport.host).hostname or ""]))
    for route in (route for route in read_routes() if api and not route.gateway):
        subnet = ip_network(route.network)
        if subnet.prefixlen and api[0] in subnet and address_query.may_send_frames(route.interface):
            for address in (each for each in parse_valid_addresses(service.ingress_ips) if each in subnet):
                query = route.interface, str(address)
                command.prefetched.start(nursery, query, partial(address_query.resolve, *query))


async def _list_speakers(command: Command) -> list[ProgramPod]:
    """Return the first ready speakers, by name."""
    for labels in SPEAKER_SELECTORS:
        if found := await _read_page(command, PODS, command.namespace, label_selector=labels):
            return sorted(
                (pod for pod in map(ProgramPod.decode, found) if pod.ready), key=lambda pod: pod.name
            )
    return []


async def _read_page(
    command: Command, kind: Resource, namespace: str | None, **selectors: Any
) -> list[bytes]:
    """Return the first objects of a list; none after an error that the subcommand reports itself."""
    try:
        async with aclosing(command.api.list_pages(kind, namespace=namespace, **selectors)) as pages:
            return list(map(bytes, (await anext(pages)).items))
    except Unavailable:
        raise
    except ApiError:
        return []
