"""Tests the addresses of a Service from the machine on which `crier why` runs, as a client would.

On the LAN of the address and with raw sockets, the test resolves the address by ARP or NDP, and sends TCP
SYNs in frames of its own.  Then, and from everywhere else, it opens half-open connections with the
kernel.  Only with `--reach-application` does it complete a connection, once for each main port.  It sends no
data, and nothing to any other address.

A `LanConnection` counts the SYNs that were sent to one port, and those that were accepted.  Its first field
names the target node, and is "" here, because a client does not choose the node.  `location.obstacle` is the
reason why no test is sent, and `location.doubt` the reason why a failure would prove nothing.
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Collection, Iterable
from contextlib import suppress
from dataclasses import replace
from ipaddress import ip_address
from typing import Final
from urllib.parse import urlsplit

import trio
from msgspec.structs import replace as replace_fields

from crier.diagnosis.observer import is_off_subnet, parse_address_or_none
from crier.documents.kernel_routes import read_routes
from crier.documents.lan_document import MAX_PORTS, SYNS, LanConnection
from crier.documents.port_ranges import find_on_demand_ports, sort_main_ports_first
from crier.inspect.cluster import ClusterState
from crier.inspect.local_probe import REACH_APPLICATION, Answer, ClientLocation, LocalProbe
from crier.kube.model.service import Service
from crier.net import tcp_check
from crier.net.lan_client import Destination, count_replies
from crier.net.responders import own_address
from crier.net.route_lookup import find_next_hop
from crier_cli.common.address_query import may_send_frames, read_neighbors, require_raw_socket_on, resolve
from crier_cli.common.command import Command
from crier_cli.common.flags import may_test_as_client
from crier_cli.common.progress import waiting_for
from crier_cli.why.client_location import Machine, find_location

SYNS_PER_PORT: Final = 12
"""Number of raw SYNs for each port.  Speakers with `--balance` pass each SYN to a random node, so fewer
would miss some nodes."""
FULLY_TESTED_PORTS: Final = 8
"""With more ports, each gets only `SYNS` (3) raw SYNs.  The kernel sends one instead of three."""
SYN_TIMEOUT: Final = 1.0
CONNECT_TIMEOUT: Final = 2.0
NEEDS_LINUX: Final = f"half-open connections need Linux, and {REACH_APPLICATION} opens full ones"


async def probe_from_this_machine(
    command: Command, cluster: ClusterState, service: Service
) -> tuple[LocalProbe, ...]:
    """Test each address of a Service.  Raises CliError if `--lan INTERFACE` cannot send raw frames.

    All addresses are resolved at once.  Their connections take turns.
    """
    interface = command.options.lan
    require_raw_socket_on(interface)
    if not may_test_as_client(command.options):
        return ()
    # A stale entry in the neighbor table shows that this machine has missed a failover.  The tests would
    # correct the entry, so read the table first.
    addresses = list(filter(parse_address_or_none, service.ingress_ips))
    machine = await read_machine(addresses, urlsplit(command.api.transport.host).hostname or "")
    ports = [port.port for port in sort_main_ports_first(service) if port.protocol == "TCP"][:MAX_PORTS]
    # A port that opens on demand awaits one certain client, whose place a full connection would take.
    on_demand = find_on_demand_ports(service)
    main_ports = [port for port in ports if ("TCP", port) not in on_demand]
    full_ports = main_ports if command.options.reach_application else []
    tests: dict[str, LocalProbe] = {}
    turn = trio.Lock()

    async def probe(address: str) -> None:
        source = find_source(address)
        by_routes = find_location(cluster, machine, address, source)
        location = ClientLocation(source, interface) if interface else by_routes
        # With --lan, the kernel may send from another interface than the one that the user wants to test, so
        # normally only raw frames count.  The exception is an address outside the nodes' subnets: raw frames
        # reach it, but a real client sends no ARP or NDP request for it.  Only a test through the kernel
        # shows that.
        skips_kernel_test = interface and not is_off_subnet(cluster, address)
        with waiting_for(f"replies from {address} to this machine"):
            test = LocalProbe(address, location, known_mac=machine.neighbors.get(address, ""))
            test = await _resolve(cluster, test)
            async with turn:
                test = await _try_ports(test, ports, full_ports)
                if not skips_kernel_test:
                    test = await confirm_with_kernel(test)
                if not skips_kernel_test or by_routes.interface == interface:
                    test = await try_closing(test, full_ports)
                tests[address] = test

    async with trio.open_nursery() as nursery:
        for address in addresses:
            nursery.start_soon(probe, address)
    return tuple(tests[address] for address in addresses)


async def read_machine(addresses: Iterable[str], api_host: str = "") -> Machine:
    """Read this machine's tables, and its next hop to each of these addresses.  That sends no packet."""
    next_hops = {}
    for address in addresses:
        with suppress(OSError, ValueError):
            if hop := find_next_hop(ip_address(address)):
                next_hops[address] = hop
    return Machine(read_routes(), await read_neighbors(), api_host, next_hops)


def find_source(address: str) -> str:
    """Return the address from which the kernel would send to `address`; "" if it has no route."""
    with suppress(OSError), socket.socket(tcp_check.find_family(address), socket.SOCK_DGRAM) as sock:
        sock.connect((address, 9))  # any port will do: a UDP connect only chooses the route
        return str(sock.getsockname()[0])
    return ""


async def _resolve(cluster: ClusterState, test: LocalProbe) -> LocalProbe:
    """Add the hosts that reply to ARP or NDP, if this machine can send raw frames on the address's LAN."""
    location = test.location
    if not location.interface or not may_send_frames(location.interface):
        return test
    answer = _name_nodes(cluster, await resolve(location.interface, test.address))
    # A node has replied, which proves that this machine is on the nodes' LAN.
    if any(answer.nodes):
        location = replace(location, doubt="")
    return replace(test, location=location, answer=answer)


async def _try_ports(test: LocalProbe, ports: list[int], full_ports: list[int]) -> LocalProbe:
    """Test the ports of one address: with raw frames if possible, and otherwise through the kernel.

    A system without half-open connections tests only `full_ports`, for which the user allows a full one.
    """
    address, location = test.address, test.location
    if location.obstacle or not ports:
        return test
    if not tcp_check.HAS_LINUX_TCP:
        if not full_ports:
            return replace(test, location=replace(location, obstacle=NEEDS_LINUX))
        targets = [LanConnection("", address, port) for port in full_ports]
        return replace(test, connections=await _connect_all(targets, half_open=False))
    targets = [LanConnection("", address, port) for port in ports]
    if test.answer is None:
        return replace(test, connections=await _connect_all(targets))
    syns = SYNS_PER_PORT if len(ports) <= FULLY_TESTED_PORTS else SYNS
    if test.answer.macs:
        mac = bytes.fromhex(test.answer.macs[0].replace(":", ""))
        counts = {Destination(address, port, mac): syns for port in ports}
        with suppress(OSError):  # the ports stay untested
            source = str(own_address(location.interface, ip_address(address)))
            replies = await count_replies(location.interface, source, counts, SYN_TIMEOUT)
            targets = [LanConnection("", address, each.port, syns, *replies[each]) for each in counts]
    return replace(test, connections=tuple(targets))


async def confirm_with_kernel(test: LocalProbe) -> LocalProbe:
    """Send SYNs through the kernel to each port that has accepted raw ones.  A failure replaces that result.

    Unlike real clients, raw frames bypass this machine's routes, source address, neighbor table and firewall.
    """
    if test.answer is None or not tcp_check.HAS_LINUX_TCP:  # it has sent no frames
        return test
    targets = [LanConnection("", test.address, port) for port in test.open_ports]
    failed = {each.port: each for each in await _connect_all(targets) if each.accepted < each.sent}
    connections = tuple(failed.get(each.port, each) for each in test.connections)
    return replace(test, connections=connections, ports_failing_in_kernel=frozenset(failed))


async def try_closing(test: LocalProbe, ports: Collection[int]) -> LocalProbe:
    """Open and close one connection to each of these ports that accepts SYNs.  The application sees it.

    A stateful firewall that sees only one direction lets the handshake pass, and nothing else.
    """
    if not ports or not tcp_check.HAS_LINUX_TCP:
        return test
    # Each attempt gives True if the FIN was acknowledged, False if it was not, and None without a connection.
    results: dict[int, bool | None] = {}

    async def attempt(port: int) -> None:
        results[port] = await tcp_check.is_fin_acknowledged(test.address, port, CONNECT_TIMEOUT)

    await tcp_check.run_paced(attempt, test.open_ports.intersection(ports))
    failed = {port: LanConnection("", test.address, port, sent=1) for port in results if not results[port]}
    return replace(
        test,
        connections=tuple(failed.get(each.port, each) for each in test.connections),
        stalled_ports=frozenset(port for port, result in results.items() if result is False),
        has_tested_close=bool(results),
    )


def _name_nodes(cluster: ClusterState, resolution: Answer) -> Answer:
    """Add to the result of ARP or NDP the name of the node that has each MAC address."""
    nodes = {each.mac: node for node, host in cluster.host_reports.items() for each in host.interfaces}
    return replace(resolution, nodes=tuple(nodes.get(mac, "") for mac in resolution.macs))


async def _connect_all(targets: list[LanConnection], *, half_open: bool = True) -> tuple[LanConnection, ...]:
    """Open connections with the kernel, as every program may, and close them at once."""
    results: dict[LanConnection, list[OSError | None]] = {target: [] for target in targets}

    async def attempt(target: LanConnection) -> None:
        results[target].append(
            await tcp_check.find_connect_error(
                target.address, target.port, CONNECT_TIMEOUT, half_open=half_open
            )
        )

    # One attempt may do, because the kernel retransmits a lost SYN.
    attempts = SYNS if half_open and len(targets) <= FULLY_TESTED_PORTS else 1
    await tcp_check.run_paced(attempt, targets * attempts)
    return tuple(
        replace_fields(
            target,
            sent=len(errors),
            accepted=errors.count(None),
            refused=sum(error.errno == errno.ECONNREFUSED for error in errors if error),
        )
        for target, errors in results.items()
    )
