"""Tries the addresses of a Service from this machine, as a client.  It sends nothing to other addresses."""

from __future__ import annotations

import errno
import os
import socket
from contextlib import suppress
from dataclasses import replace
from typing import Final
from urllib.parse import urlsplit

import trio
from msgspec.structs import replace as replace_fields

from crier.diagnosis.vips import is_off_subnet, try_parse
from crier.inspect.cluster import ClusterState
from crier.inspect.lan_document import SYNS, LanConnection
from crier.kube.model.service import Service
from crier.net import tcp_check
from crier_cli.common.address_query import Answer, check_interface, may_send_frames, query
from crier_cli.common.command import Command
from crier_cli.why.client_location import ClientLocation, Machine, find_location
from crier_cli.why.client_path import LocalProbe
from speaker.controlplane.pages import lan_check, path_check
from speaker.controlplane.pages.kernel_routes import read_routes
from speaker.controlplane.pages.service_check import MAX_PORTS

OWN_SYNS: Final = 12
"""Number of SYNs from this machine to each port.  With balancing, they go to nodes by chance."""
CONNECT_TIMEOUT: Final = 2.0


async def try_from_here(command: Command, cluster: ClusterState, service: Service) -> tuple[LocalProbe, ...]:
    """Test each address of a Service.  Raises CliError if the interface of --lan cannot send frames."""
    interface = command.options.lan
    check_interface(interface)
    is_in_pod = "KUBERNETES_SERVICE_HOST" in os.environ
    if not interface and (command.options.no_client_test or is_in_pod):
        return ()
    # The tests correct an old entry of the neighbor table, so it is read before them.
    neighbors = path_check.neighbours()
    machine = Machine(
        read_routes(), set(neighbors.values()), urlsplit(command.api.transport.host).hostname or ""
    )
    ports = [port.port for port in service.ports if port.protocol == "TCP"][:MAX_PORTS]
    tests = []
    for address in filter(try_parse, service.ingress_ips):
        source = _find_source(address)
        location = (
            ClientLocation(source, interface)
            if interface
            else find_location(cluster, machine, address, source)
        )
        test = replace(await _test(cluster, location, address, ports), known_mac=neighbors.get(address, ""))
        # With --lan, the kernel may take another path than the one that the user wants to test.  But no
        # kernel sends ARP or NDP queries for an address outside its subnets.
        is_enough = interface and not is_off_subnet(cluster, address)
        tests.append(test if is_enough else await try_closing(await confirm_with_kernel(test)))
    return tuple(tests)


def _find_source(address: str) -> str:
    """Return the address from which the kernel would send to `address`; "" if it has no route."""
    with suppress(OSError), socket.socket(tcp_check.find_family(address), socket.SOCK_DGRAM) as sock:
        sock.connect((address, 9))  # only chooses the route
        return str(sock.getsockname()[0])
    return ""


async def _test(
    cluster: ClusterState, location: ClientLocation, address: str, ports: list[int]
) -> LocalProbe:
    if location.obstacle:
        return LocalProbe(address, location)
    targets = [LanConnection("", address, port) for port in ports]
    if not location.interface or not may_send_frames(location.interface):
        return LocalProbe(address, location, connections=await _connect_all(targets))
    answer = _name_nodes(cluster, await query(location.interface, address))
    if any(answer.nodes):
        location = replace(location, doubt="")
    hops = dict.fromkeys(targets, address)
    connections = await lan_check.connect(location.interface, address, hops, syns=OWN_SYNS) if hops else []
    return LocalProbe(address, location, answer, tuple(connections))


async def confirm_with_kernel(test: LocalProbe) -> LocalProbe:
    """Connect as a program does to the ports that have accepted our own frames.  A failure replaces these.

    Frames bypass this machine's routes, source address, neighbor table and firewall.  Programs cannot.
    """
    if test.answer is None:  # it has sent no frames
        return test
    targets = [LanConnection("", test.address, port) for port in test.open_ports]
    failed = {each.port: each for each in await _connect_all(targets) if each.accepted < each.sent}
    connections = tuple(failed.get(each.port, each) for each in test.connections)
    return replace(test, connections=connections, only_frames_pass=frozenset(failed))


async def try_closing(test: LocalProbe) -> LocalProbe:
    """Test whether packets still pass after the handshake.  A connection without that counts as failed.

    A stateful firewall that sees only one direction lets the handshake pass, and nothing else.
    """
    if not tcp_check.CAN_TEST_CLOSING:
        return test
    results: dict[int, list[bool | None]] = {port: [] for port in test.open_ports}

    async def attempt(port: int) -> None:
        results[port].append(await tcp_check.is_closing_answered(test.address, port, CONNECT_TIMEOUT))

    async with trio.open_nursery() as nursery:
        for port in [*results] * SYNS:
            nursery.start_soon(attempt, port)
    failed = {
        port: LanConnection("", test.address, port, SYNS, answers.count(True))
        for port, answers in results.items()
        if not all(answers)
    }
    return replace(
        test,
        connections=tuple(failed.get(each.port, each) for each in test.connections),
        stalled_ports=frozenset(port for port, answers in results.items() if False in answers),
        is_past_handshake=True,
    )


def _name_nodes(cluster: ClusterState, answer: Answer) -> Answer:
    nodes = {each.mac: node for node, host in cluster.hosts.items() for each in host.interfaces}
    return replace(answer, nodes=tuple(nodes.get(mac, "") for mac in answer.macs))


async def _connect_all(targets: list[LanConnection]) -> tuple[LanConnection, ...]:
    """Open connections with the kernel, as every program may, and close them at once."""
    results: dict[LanConnection, list[OSError | None]] = {target: [] for target in targets}

    async def attempt(target: LanConnection) -> None:
        results[target].append(await tcp_check.connect(target.address, target.port, CONNECT_TIMEOUT))

    async with trio.open_nursery() as nursery:
        for target in targets * SYNS:
            nursery.start_soon(attempt, target)
    return tuple(
        replace_fields(
            target,
            sent=len(errors),
            accepted=errors.count(None),
            refused=sum(error.errno == errno.ECONNREFUSED for error in errors if error),
        )
        for target, errors in results.items()
    )
