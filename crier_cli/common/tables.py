"""Builds the tables of nodes, pools, VIPs and controllers that `crier` prints.

The rows come from `crier.diagnosis`.  `Output.print_table` fits a table to the terminal.

In layer 2, a VIP's owner is the node that has it.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from crier.diagnosis.history import Move
from crier.diagnosis.lines import ControllerLine, NodeLine, PoolLine, VersionLine, format_large_count
from crier.diagnosis.scales import TONES
from crier.diagnosis.vips import VipLine
from crier.kube.model.timestamps import parse_time
from crier.ops.text import format_age, short_list
from crier_cli.common.output import Styled, Table

# `TONES` maps a state to one of these keys.  Colour only repeats the word, because not everyone can see it.
STYLES: Final = {"good": "green", "warn": "yellow", "bad": "bold red", "info": "cyan", "plain": "dim"}
BAR_WIDTH: Final = 10


def colour_state(word: str) -> Styled:
    """Return a state such as "ok" or "dead" in its colour, for example green or red."""
    return Styled(word or "-", STYLES.get(TONES.get(word, ""), ""))


def comma_list(items: Iterable[str], nothing: str = "-") -> str:
    return ", ".join(items) or nothing


def bar(percent: float) -> Styled:
    """Return a bar that shows how full a pool is."""
    full = round(BAR_WIDTH * percent / 100)
    colour = "bold red" if percent >= 100 else "yellow" if percent >= 80 else "green"
    return Styled("█" * full + "░" * (BAR_WIDTH - full), colour)


def nodes_table(nodes: Iterable[NodeLine], *, details: bool = False) -> Table:
    """Return the table of nodes.  `details` adds the failure timeout, and columns about the speaker."""
    more = ("TIMEOUT", "SPEAKER", "VERSION", "DELAY") if details else ()
    table = Table(
        "NODE",
        "GOSSIP",
        "REACHED BY",
        "VIPS",
        *more,
        "NOTE",
        title="Nodes",
        optional=(*reversed(more), "REACHED BY"),
    )
    for node in nodes:
        # Of the other speakers that have reported (`asked`), `reachable_for` reach this node by gossip.
        reached = f"{node.reachable_for}/{node.asked}" if node.asked else "-"
        # This is the longest stall of the speaker's event loop.
        late = f"{node.loop_late_ms:g} ms" if node.responding else "-"
        timeout = f"{node.failure_timeout_ms:g} ms" if node.failure_timeout_ms else "-"
        values = (timeout, node.speaker or "-", node.version or "-", late) if details else ()
        # A node is away if it works and keeps its VIPs, but its speaker is down.
        state = colour_state("away" if node.away else node.state)
        table.add_row(node.name, state, reached, str(node.vips), *values, node.note)
    return table


def pools_table(pools: Iterable[PoolLine]) -> Table:
    """Return a table with a row for each address family of each pool.

    If a pool gets its addresses from the LAN, `origin` names the DHCP server or the IPv6 prefix.
    """
    table = Table(
        "POOL",
        "FAMILY",
        "USED",
        "",
        "ASSIGNED",
        "FREE",
        "ADDRESSES",
        "AUTO",
        title="Pools",
        optional=("", "AUTO", "FAMILY", "ASSIGNED"),
    )
    for pool in pools:
        automatic = "yes" if pool.auto_assign else "no"
        if not pool.families:  # the controller has not counted its addresses yet
            table.add_row(pool.name, "-", "-", "", "-", "-", comma_list(pool.addresses), automatic)
        for family in pool.families:
            table.add_row(
                pool.name,
                family.name,
                f"{family.used_percent:g}%",
                bar(family.used_percent),
                str(family.assigned),
                format_large_count(family.available),
                comma_list(family.addresses) + (f" ({family.origin})" if family.origin else ""),
                automatic,
            )
    return table


def vips_table(vips: Iterable[VipLine]) -> Table:
    table = Table(
        "VIP",
        "SERVICE",
        "POOL",
        "PROTOCOL",
        "OWNER",
        "HEALTH",
        "NOTE",
        title="VIPs",
        optional=("POOL", "PROTOCOL"),
    )
    for vip in vips:
        notes = [vip.note] if vip.note else []
        if vip.bgp_nodes:
            notes.append(f"route sent by {short_list(vip.bgp_nodes)}; the router can refuse it")
        table.add_row(
            vip.address,
            comma_list(vip.services),
            vip.pool or "-",
            comma_list(vip.protocols),
            vip.owner or "-",
            colour_state(vip.shown_health),
            "; ".join(notes),
        )
    return table


def vip_groups_table(vips: Iterable[VipLine]) -> Table:
    """Return a short table for many VIPs, which counts them by pool, protocol and health."""
    groups: dict[tuple[str, str, str], list[VipLine]] = {}
    for vip in vips:
        groups.setdefault((vip.pool or "-", comma_list(vip.protocols), vip.shown_health), []).append(vip)
    table = Table(
        "POOL", "PROTOCOL", "HEALTH", "VIPS", "FIRST", "LAST", title="VIPs", optional=("LAST", "PROTOCOL")
    )
    # Groups that are not healthy come first.
    for (pool, protocols, health), group in sorted(
        groups.items(), key=lambda item: (item[1][0].health == "ok", item[0])
    ):
        first, last = group[0].address, group[-1].address
        table.add_row(pool, protocols, colour_state(health), str(len(group)), first, last)
    return table


def controllers_table(controllers: Iterable[ControllerLine]) -> Table:
    rows = (
        (
            each.pod,
            each.node or "-",
            colour_state("yes" if each.ready else "no"),
            colour_state("yes" if each.leading else "no"),
            each.version or "-",
            each.error,
        )
        for each in controllers
    )
    return Table(
        "CONTROLLER",
        "NODE",
        "READY",
        "LEADER",
        "VERSION",
        "NOTE",
        title="Controllers",
        rows=rows,
        optional=("VERSION", "NODE"),
    )


def versions_table(versions: Iterable[VersionLine]) -> Table:
    rows = ((line.version or "unknown", str(line.speakers), str(line.controllers)) for line in versions)
    return Table("VERSION", "SPEAKERS", "CONTROLLERS", title="Versions", rows=rows)


def moves_table(moves: Iterable[Move]) -> Table:
    """Return the table of the times at which a Service moved to another node."""
    rows = []
    for move in moves:
        to, before = (f"stayed on {move.node}", "") if move.second else (move.node, move.before)
        rows.append((move.at, move.service, to, before or "-", move.protocol, move.why or "-"))
    return Table(
        "WHEN",
        "SERVICE",
        "TO",
        "FROM",
        "PROTOCOL",
        "WHY",
        title="Moves",
        rows=rows,
        optional=("PROTOCOL", "FROM"),
    )


def format_age_of(at: str, now: float) -> str:
    """Format the age of an RFC 3339 time.  Return `at` unchanged if it is not a time."""
    try:
        return format_age(max(0.0, now - parse_time(at)))
    except ValueError, OverflowError:
        return at
