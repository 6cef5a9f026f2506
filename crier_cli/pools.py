"""`crier pools`: shows how full the IPAddressPools are, and who has each address of a pool.

It also lists the addresses that Crier avoids for a while, because an ARP probe has found another host there,
and the nodes' own addresses that pools offer.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from allocator.addresses.avoided import Risk
from allocator.addresses.former_lease import read_reservations
from allocator.addresses.table import AllocationTable
from crier.diagnosis.lines import MAX_INT64, PoolLine, pool_lines
from crier.diagnosis.observer import build_pool_index, read_node_entries
from crier.inspect.cluster import ClusterState
from crier.kube.model.addresses import parse_valid_addresses
from crier.policy.taken_addresses import merge_unexpired_taken, taken_expires_at
from crier_cli.common import tables
from crier_cli.common.allocation import OF_ALLOCATION, RangeLine, count_free, list_ranges, load_table
from crier_cli.common.cluster import (
    read_address,
    read_cluster_best_effort,
    require_kinds,
    require_services_or_pools,
)
from crier_cli.common.command import CliError, Command, run_subcommand
from crier_cli.common.exit_status import Exit
from crier_cli.common.output import Table
from crier_cli.common.parsers import make_parser

OPTIONS: Final = replace(OF_ALLOCATION, kinds=OF_ALLOCATION.kinds | {"ipaddresspools", "services"})


@dataclass(frozen=True, slots=True)
class TakenLine:
    """An address of a pool for which another host has replied to an ARP probe."""

    address: str
    """The address for which another host has replied."""
    pool: str
    """Name of its IPAddressPool."""
    mac: str
    """The MAC address of this host."""
    until: float
    """Unix time until which the address is the pool's last choice."""


@dataclass(frozen=True, slots=True)
class NodeAddressLine:
    """A node's own address that a pool offers to Services."""

    address: str
    """The node's own address."""
    pool: str
    """Name of its IPAddressPool."""
    node: str
    """Name of the node."""
    protected_ports: tuple[str, ...]
    """The ports that no Service may have there, such as `TCP/22`."""
    obstacle: str
    """Why no further Service gets the address; "" if Services can."""


@dataclass(frozen=True, slots=True)
class Address:
    """An allocated address, with its pool and the Services that have it."""

    address: str
    """The IP address."""
    pool: str
    """Name of its IPAddressPool; "" if it is in none."""
    services: tuple[str, ...]
    """The Services that have it, as `namespace/name`."""


@dataclass(frozen=True, slots=True)
class Pools:
    """The JSON document of `crier pools`."""

    pools: list[PoolLine]
    """All IPAddressPools, or the one that was named."""
    addresses: list[Address]
    """The addresses that Services have."""
    taken: list[TakenLine]
    """The pools' addresses for which another host has replied to an ARP probe."""
    gaps: dict[str, str]
    """The resources that could not be read, each with the reason."""
    node_addresses: tuple[NodeAddressLine, ...] = ()
    """The nodes' own addresses that the pools offer to Services."""
    ranges: tuple[RangeLine, ...] = ()
    """The state of all addresses of the named pool, or of the named address."""


def main(argv: list[str]) -> int:
    flags = make_parser("pools")
    return run_subcommand(flags.parse_args(argv), flags.prog, show)


async def show(command: Command) -> Exit:
    cluster = (await read_cluster_best_effort(command, OPTIONS)).read_part
    require_services_or_pools(cluster)
    name: str | None = command.options.pool
    reservations = () if cluster.failed_kinds else await read_reservations(command.api, command.namespace)
    table = load_table(cluster, reservations)
    if address := read_address(name):
        require_kinds(cluster, "ipaddresspools")
        if (owner := table.pools.pool_containing(address)) is None:
            raise CliError(Exit.NOT_FOUND, f"no IPAddressPool has {address}")
        name = owner.name
    lines = pool_lines(cluster) if name is None else (_find_pool(cluster, name),)
    # Only all objects together show that an address is free.  Otherwise the controller's counts remain.
    pools = [line if cluster.failed_kinds else _count_free(line, table, cluster.read_at) for line in lines]
    ranges = (
        tuple(list_ranges(table, name, cluster.read_at, address)) if name and not cluster.failed_kinds else ()
    )
    taken = [line for line in _list_taken(cluster) if name in (None, line.pool)]
    of_nodes = tuple(line for line in _list_node_addresses(cluster) if name in (None, line.pool))
    addresses = [each for each in _list_addresses(cluster, table) if name in (None, each.pool)]
    result = Pools(pools, addresses, taken, dict(cluster.read_errors), of_nodes, ranges)
    command.print_result("Pools", result, partial(_render, now=cluster.read_at))
    return Exit.PARTIAL if cluster.read_errors else Exit.OK


def _list_addresses(cluster: ClusterState, table: AllocationTable) -> Iterator[Address]:
    holders = (
        (ip, keys) for text, keys in cluster.services_by_vip.items() for ip in parse_valid_addresses([text])
    )
    for ip, keys in sorted(holders, key=lambda each: (each[0].version, int(each[0]))):
        pool = table.pools.pool_that_may_allocate(ip)
        yield Address(str(ip), pool.name if pool else "", tuple(keys))


def _count_free(line: PoolLine, table: AllocationTable, now: float) -> PoolLine:
    """Return the line without the reserved and skipped addresses, which the pool's status counts as free."""
    free = Counter[str]()
    for each in table.ranges_of(line.name):
        free[f"IPv{each.version}"] += count_free(table, each, now) if each.risk is Risk.NONE else 0
    # The status of a pool with DHCP counts the leases that it may still request.
    families = tuple(
        each
        if each.origin and each.name == "IPv4"
        else replace(each, available=min(MAX_INT64, free[each.name]))
        for each in line.families
    )
    return replace(
        line, families=families, available=min(MAX_INT64, sum(each.available for each in families))
    )


def _render(command: Command, result: Pools, now: float) -> None:
    command.print_table(tables.pools_table(result.pools))
    if result.ranges:
        rows = (_format_range(each, now) for each in result.ranges)
        command.print_table(Table("ADDRESSES", "STATE", "NOTE", rows=rows))
    if result.node_addresses:
        command.print_table(_node_addresses_table(result.node_addresses))
    if result.taken and not result.ranges:
        command.print_table(_taken_table(result.taken, now))
    for plural, reason in result.gaps.items():
        command.say(f"cannot read {plural}: {reason}")


def _format_range(line: RangeLine, now: float) -> tuple[str, str, str]:
    until = f"for {math.ceil((line.until - now) / 60)} more min" if line.until else ""
    note = ", ".join(filter(None, (*line.services, line.why, until)))
    return line.first if line.first == line.last else f"{line.first}-{line.last}", line.state, note


def _list_node_addresses(cluster: ClusterState) -> Iterator[NodeAddressLine]:
    pools = build_pool_index(cluster)
    for entry in sorted(read_node_entries(cluster, pools).values(), key=lambda entry: entry.node):
        if (pool := pools.pool_containing(entry.address)) is not None:
            ports = tuple(map(str, sorted(entry.protected_ports)))
            # Ask why a new Service without ports would not get the address, which leaves the reasons that
            # hold for all Services.
            obstacle = entry.explain_refusal((), is_new=True)
            yield NodeAddressLine(str(entry.address), pool.name, entry.node, ports, obstacle)


def _node_addresses_table(lines: tuple[NodeAddressLine, ...]) -> Table:
    table = Table("ADDRESS", "POOL", "NODE", "NOTE", title="Own addresses of nodes, without failover")
    for line in lines:
        note = line.obstacle or f"all ports but {', '.join(line.protected_ports)}"
        table.add_row(line.address, line.pool, line.node, note)
    return table


def _list_taken(cluster: ClusterState) -> Iterator[TakenLine]:
    # Each speaker, Crier's pod on a node, publishes the results of its ARP probes in its Lease.
    taken = merge_unexpired_taken((lease.taken for lease in cluster.leases), cluster.read_at)
    pools = build_pool_index(cluster)
    for address in sorted(taken, key=lambda address: (address.version, int(address))):
        if (pool := pools.pool_containing(address)) is not None:
            yield TakenLine(str(address), pool.name, taken[address].mac, taken_expires_at(taken[address]))


def _taken_table(taken: list[TakenLine], now: float) -> Table:
    rows = ((line.address, line.pool, line.mac, f"{(line.until - now) / 60:.0f} min") for line in taken)
    return Table("ADDRESS", "POOL", "MAC ADDRESS", "AVOIDED FOR", rows=rows, title="Taken by other hosts")


def _find_pool(cluster: ClusterState, name: str) -> PoolLine:
    """Return the line of a pool.  Raises CliError if there is no such pool, or if pools cannot be read."""
    for pool in pool_lines(cluster):
        if pool.name == name:
            return pool
    require_kinds(cluster, "ipaddresspools")
    existing = ", ".join(sorted(cluster.pools)) or "none"
    raise CliError(Exit.NOT_FOUND, f"there is no IPAddressPool {name}; existing pools: {existing}")
