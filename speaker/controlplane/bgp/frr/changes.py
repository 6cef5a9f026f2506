"""Computes the FRR commands that change the running configuration to the wanted one.  Does no I/O.

`FrrBackend` calls `build_config` and `diff_config` after each new plan.  The usual way to choose the routes
for a peer is a prefix-list, but FRR 8.4 needs 14 s for 1,000 lines of one.  So prefixes that go to the same
peers with the same attributes form a *class*, and each prefix needs only one command:

    network 192.0.2.10/32 route-map crier-class-7   the prefix belongs to class 7
    route-map crier-class-7 permit 10
     set tag 42                                     a local mark, which no router gets
     set community 65000:1 additive                 attributes that are the same for all peers
    route-map crier-out-router-a permit 1           the peer router-a gets the prefixes with this tag
     match tag 42

If the attributes differ between the peers, the entries of their outgoing route-maps set them.  Tags and class
numbers are really hashes of their content, so they are the same after a restart of the control plane.

`Path` is the BGP attributes of a route.  Its `prepend` says how often to prepend the local AS number.

`RunningConfig` is what FRR has now: `lines` outside of sections, `routers` by VRF, the numbers of `classes`,
`out_maps` as {route-map: {sequence number: tag}}, the lines of BFD `profiles` by name, and `meds` by
(route-map, sequence number).  A `RunningRouter` is one `router bgp` section: its `asn` and `lines`,
`neighbors` as {address or interface: description}, the `Neighbor` objects that this process has `sent`, and
`networks` as {prefix: class number}.
"""

from __future__ import annotations

import functools
import hashlib
import ipaddress
from collections.abc import Container, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from bgp_lite.prefix import Family, Prefix
from bgp_lite.wire.attributes import Path
from speaker.controlplane.bgp.frr.render import GLOBALS, IN_MAP, Neighbor, PeerSettings, Router
from speaker.controlplane.bgp.frr.running import RunningConfig, RunningRouter
from speaker.controlplane.bgp.turns import needs_new_session

BGPD: Final = "bgpd"
BFDD: Final = "bfdd"
ZEBRA: Final = "zebra"

FIRST_WELL_KNOWN_COMMUNITY: Final = 0xFFFF0000  # RFC 1997
IN_MAP_ENTRY: Final = f"route-map {IN_MAP} deny 10"
"""The only entry of the incoming route-map: this node accepts no route."""
LAST_ENTRY: Final = 65535
"""Sequence number of the final deny entry of a route-map."""
FAMILY_PATHS: Final = {4: "address-family ipv4 unicast", 6: "address-family ipv6 unicast"}


@dataclass(frozen=True, slots=True)
class Block:
    """Commands for one section of one daemon's configuration."""

    daemon: str
    section_commands: tuple[str, ...]
    """The commands that open the section, from the outermost one."""
    lines: tuple[str, ...] = field(repr=False)
    peer: str = ""
    """The BGPPeer of the block.  If FRR refuses a line, the later blocks of this peer are not sent."""


@dataclass(frozen=True, slots=True)
class FrrConfig:
    """The configuration that FRR must get."""

    peer_settings: PeerSettings
    """The routers, neighbors and BFD profiles."""
    networks: Mapping[str, Mapping[str, int]]
    """For each VRF and prefix, the number of the prefix's class (see the top of this module)."""
    classes: Mapping[int, tuple[str, ...]]
    """For each class (see the top of this module), the `set` lines of its route-map, the tag first."""
    out_maps: Mapping[str, Mapping[int, tuple[str, ...]]]
    """For each outgoing route-map and each tag, the lines of the entry that matches the tag."""
    meds: Mapping[str, int]
    """The MED that all entries of an outgoing route-map set.  It is no part of the tags, so a new MED changes
    no `network` line."""


def build_config(
    peer_settings: PeerSettings,
    routes: Mapping[str, Mapping[Prefix, Path]],
    meds: Mapping[str, int] | None = None,
) -> FrrConfig:
    """Build the wanted configuration.  Prefixes that are announced alike form a class.

    `routes` and `meds` are by the name of the BGPPeer.
    """
    networks: dict[str, dict[str, int]] = {}
    classes: dict[int, tuple[str, ...]] = {}
    entries: dict[str, dict[int, tuple[str, ...]]] = {}
    for vrf, router in peer_settings.routers.items():
        peer_paths, indexes_of_prefix = _group_by_path(router.neighbors, routes)
        class_of_indexes: dict[tuple[int, ...], int] = {}
        class_of_prefix = networks[vrf] = {}
        entries |= {neighbor.out_map: {} for neighbor in router.neighbors}
        for key, indexes in indexes_of_prefix.items():
            number = class_of_indexes.get(indexes)
            if number is None:
                number, lines = _add_class(vrf, [peer_paths[index] for index in indexes], entries)
                class_of_indexes[indexes], classes[number] = number, lines
            class_of_prefix[_text(*key)] = number
    med_by_out_map = {
        neighbor.out_map: meds[neighbor.peer]
        for _, neighbor in peer_settings.neighbors
        if meds and neighbor.peer in meds
    }
    return FrrConfig(peer_settings, networks, classes, entries, med_by_out_map)


def _add_class(
    vrf: str, announced: Sequence[_PeerPath], entries: Mapping[str, dict[int, tuple[str, ...]]]
) -> tuple[int, tuple[str, ...]]:
    """Return the number of a class of prefixes, and the lines of its route-map.

    `announced`: the peers that get these prefixes, with the attributes for each.  Adds an entry to the
    outgoing route-map of each of them.
    """
    _, shared = announced[0]
    # If all peers get the same attributes, the class sets them.  The peers' entries then set nothing, so such
    # classes share one tag and one entry.
    if _may_set_for_all_peers(shared) and all(path == shared for _, path in announced):
        announced, class_lines = [(neighbor, Path()) for neighbor, _ in announced], set_lines(shared)
    else:
        class_lines = ()
    lines_by_out_map = [
        (neighbor.out_map, set_lines(path, neighbor.bgp_peer.asn)) for neighbor, path in announced
    ]
    tag = _digest(repr((vrf, lines_by_out_map)))
    for out_map, entry_lines in lines_by_out_map:
        entries[out_map][tag] = (f"match tag {tag}", *entry_lines)
    lines = (f"set tag {tag}", *class_lines)
    return _digest(repr(lines)), lines


def _may_set_for_all_peers(path: Path) -> bool:
    """Return whether the route-map of a class may set the attributes of this path for all peers.

    It must not set well-known communities such as no-export, because then FRR itself would obey them.  The AS
    number to prepend depends on the peer.
    """
    return (
        path.next_hop is None
        and not path.prepend
        and all(value < FIRST_WELL_KNOWN_COMMUNITY for value in path.communities)
    )


_PeerPath = tuple[Neighbor, Path]
_Key = tuple[bool, bytes]
"""A prefix as (is IPv6, NLRI), which is hashed faster than a `Prefix`."""


def _group_by_path(
    neighbors: Sequence[Neighbor], routes: Mapping[str, Mapping[Prefix, Path]]
) -> tuple[list[_PeerPath], dict[_Key, tuple[int, ...]]]:
    """Return a list of all pairs of peer and path, and for each prefix the indexes of its pairs in the list.

    There are many prefixes and few paths, so each path is hashed only once.
    """
    peer_paths: list[_PeerPath] = []
    indexes_of_prefix: dict[_Key, tuple[int, ...]] = {}
    for neighbor in neighbors:
        index_of_path: dict[Path, int] = {}
        index_by_id: dict[int, tuple[int]] = {}
        """The same by `id(path)`, which needs no hash.  Tuples, because they are appended below."""
        families = [Family.IPV4 if version == 4 else Family.IPV6 for version in neighbor.families]
        for (family, nlri), path in routes.get(neighbor.peer, {}).items():
            if family not in families:
                continue
            one_index = index_by_id.get(id(path))
            if one_index is None:
                if path not in index_of_path:
                    index_of_path[path] = len(peer_paths)
                    peer_paths.append((neighbor, path))
                one_index = index_by_id[id(path)] = (index_of_path[path],)
            key = (family is Family.IPV6, nlri)
            indexes_of_prefix[key] = indexes_of_prefix.get(key, ()) + one_index
    return peer_paths, indexes_of_prefix


@functools.lru_cache(maxsize=1 << 17)
def _text(is_ipv6: bool, nlri: bytes) -> str:
    """Format a prefix.  The results are cached, because each change needs the texts of all prefixes."""
    return str(Prefix(Family.IPV6 if is_ipv6 else Family.IPV4, nlri))


def _digest(text: str) -> int:
    """Return a hash from 1 to 4294967295.  For 100 texts, a collision has a probability of 0.0001 %."""
    return int.from_bytes(hashlib.sha256(text.encode()).digest()[:4], "big") or 1


def set_lines(path: Path, asn: int = 0) -> tuple[str, ...]:
    """Return the `set` lines of a route-map for the attributes of a path.

    `asn`: the AS number to prepend.
    """
    lines = []
    if path.communities:
        values = " ".join(f"{value >> 16}:{value & 0xFFFF}" for value in path.communities)
        lines.append(f"set community {values} additive")
    if path.large_communities:
        values = " ".join(":".join(map(str, value)) for value in path.large_communities)
        lines.append(f"set large-community {values} additive")
    if path.local_pref is not None:
        lines.append(f"set local-preference {path.local_pref}")
    if path.prepend:
        lines.append(f"set as-path prepend {' '.join([str(asn)] * path.prepend)}")
    if path.next_hop is not None:
        # An IPv6 next hop may have a link-local address after the global one.
        hop = ipaddress.ip_address(path.next_hop[:16])
        lines.append(f"set ip next-hop {hop}" if hop.version == 4 else f"set ipv6 next-hop global {hop}")
    return tuple(lines)


def diff_config(running: RunningConfig, wanted: FrrConfig) -> list[Block]:
    """Return the commands that change the running configuration to the wanted one.

    First come the route-maps of new classes (groups of prefixes that are announced alike), then the prefixes,
    then the removal of unused classes.  So no prefix is announced to a wrong peer or with wrong attributes
    while FRR runs the commands.  BFD profiles are added before bgpd needs them, and removed at the end.
    """
    peer_settings = wanted.peer_settings
    blocks = [
        Block(BFDD, ("bfd", f"profile {name}"), lines)
        for name, lines in peer_settings.profiles.items()
        if running.profiles.get(name) != lines
    ]
    blocks += _shared_settings(running, wanted)
    blocks += _unwanted_routers(running, wanted)
    blocks += _new_classes(running, wanted)
    for vrf, router in peer_settings.routers.items():
        current = running.routers.get(vrf)
        if current is None or current.asn != router.asn:
            current = RunningRouter(router.asn)
        blocks += _router(router, current)
        blocks += _networks(router.command, current.networks, wanted.networks[vrf])
    blocks += _old_classes(running, wanted)
    gone = sorted(running.profiles.keys() - peer_settings.profiles.keys())
    if gone:
        blocks.append(Block(BFDD, ("bfd",), tuple(f"no profile {name}" for name in gone)))
    return [block for block in blocks if block.lines or block.section_commands]


def _shared_settings(running: RunningConfig, wanted: FrrConfig) -> Iterator[Block]:
    """Yield what must exist before any neighbor: the global lines, and the route-maps that deny all."""
    if wanted.peer_settings.routers:
        yield Block(BGPD, (), tuple(line for line in GLOBALS if line not in running.lines))
        if IN_MAP_ENTRY not in running.lines:
            yield Block(BGPD, (IN_MAP_ENTRY,), ())
    for out_map in wanted.out_maps:
        if out_map not in running.out_maps:
            yield Block(BGPD, (f"route-map {out_map} deny {LAST_ENTRY}",), ())


def _is_crier_neighbor(description: str) -> bool:
    """Return whether Crier configured the neighbor with this description."""
    return description.startswith("crier ")


def _unwanted_routers(running: RunningConfig, wanted: FrrConfig) -> list[Block]:
    """Return the commands that remove `router bgp` sections that are unused or have another AS number.

    An unused section stays if it has neighbors that Crier did not configure.
    """
    blocks = []
    for vrf, current in running.routers.items():
        router = wanted.peer_settings.routers.get(vrf)
        command = f"router bgp {current.asn}" + (f" vrf {vrf}" if vrf else "")
        if router is not None and router.asn == current.asn:
            continue
        crier_neighbors = [name for name, text in current.neighbors.items() if _is_crier_neighbor(text)]
        # Remove the neighbors first.  Otherwise FRR 8.4 closes the sessions without a NOTIFICATION, and peers
        # with graceful restart would keep the routes.
        blocks.append(Block(BGPD, (command,), tuple(f"no neighbor {name}" for name in crier_neighbors)))
        has_others = len(crier_neighbors) < len(current.neighbors)
        # Remove the section if its AS number changes, or if only Crier has used it.  Otherwise remove only
        # Crier's prefixes.
        if router is not None or (not has_others and (crier_neighbors or current.networks)):
            blocks.append(Block(BGPD, (), (f"no {command}",)))
        else:
            blocks += _networks(command, current.networks, {})
    return [block for block in blocks if block.lines]


def _router(router: Router, current: RunningRouter) -> list[Block]:
    """Return the commands that update one `router bgp` section and its neighbors."""
    path = (router.command,)
    wanted = {neighbor.id: neighbor for neighbor in router.neighbors}
    in_place = _find_changes_in_place(wanted, current)
    blocks = [
        Block(BGPD, path, tuple(line for line in router.lines if line not in current.lines)),
        Block(BGPD, path, tuple(f"no neighbor {name}" for name in _find_outdated(wanted, current, in_place))),
    ]
    for name, neighbor in wanted.items():
        if name in in_place:
            blocks.append(Block(BGPD, path, in_place[name], neighbor.peer))
        elif current.neighbors.get(name) != neighbor.description:
            blocks += neighbor_blocks(router, neighbor)
    return [block for block in blocks if block.lines]


def _find_changes_in_place(
    wanted: Mapping[str, Neighbor], current: RunningRouter
) -> dict[str, tuple[str, ...]]:
    """Return the commands for each neighbor that can change while its session goes on.

    That needs the old settings.  So it works only for a neighbor that this process has sent, and that FRR
    still has in that form.  The description contains a hash of the settings.
    """
    return {
        name: lines
        for name, neighbor in wanted.items()
        if (sent := current.sent.get(name)) is not None
        and current.neighbors.get(name) == sent.description
        and (lines := _lines_in_place(sent, neighbor))
    }


def _find_outdated(
    wanted: Mapping[str, Neighbor], current: RunningRouter, in_place: Container[str]
) -> Iterator[str]:
    """Yield the neighbors to remove: those that Crier wants no longer, and those that it must add again."""
    for name, description in current.neighbors.items():
        if name not in wanted:
            if _is_crier_neighbor(description):
                yield name
        elif wanted[name].description != description and name not in in_place:
            yield name


def _lines_in_place(old: Neighbor, new: Neighbor) -> tuple[str, ...]:
    """Return the lines that change a neighbor without a new session; () if that is not possible.

    FRR uses changed timers for the next connection, and a changed BFD profile at once.  `bgp_peer` is the
    BGPPeer from which a neighbor's lines were made.
    """
    added = tuple(line for line in new.lines if line not in old.lines)
    return (*added, _description(new)) if added and not needs_new_session(old.bgp_peer, new.bgp_peer) else ()


def _description(neighbor: Neighbor) -> str:
    return f"neighbor {neighbor.id} description {neighbor.description}"


def neighbor_blocks(router: Router, neighbor: Neighbor) -> list[Block]:
    """Return the commands for a new session.

    The last command sets the description.  A neighbor with a description is therefore complete.
    """
    path = (router.command,)
    blocks = [Block(BGPD, path, neighbor.lines, neighbor.peer)]
    blocks += [
        Block(BGPD, (*path, FAMILY_PATHS[version]), neighbor.family_lines, neighbor.peer)
        for version in neighbor.families
    ]
    return [*blocks, Block(BGPD, path, (_description(neighbor),), neighbor.peer)]


def _networks(command: str, current: Mapping[str, int], wanted: Mapping[str, int]) -> list[Block]:
    """Return the commands that add, change and remove the `network` lines of a `router bgp` section."""
    lines: dict[int, list[str]] = {4: [], 6: []}
    for prefix, class_number in current.items():
        if prefix not in wanted:
            lines[_version(prefix)].append(f"no network {prefix} route-map crier-class-{class_number}")
    for prefix, class_number in wanted.items():
        if current.get(prefix) != class_number:
            lines[_version(prefix)].append(f"network {prefix} route-map crier-class-{class_number}")
    return [
        Block(BGPD, (command, FAMILY_PATHS[version]), tuple(commands))
        for version, commands in lines.items()
        if commands
    ]


def _version(prefix: str) -> int:
    return 6 if ":" in prefix else 4


def _new_classes(running: RunningConfig, wanted: FrrConfig) -> list[Block]:
    """Return the commands that add the route-maps of new classes, and their entries for each peer."""
    blocks = [
        Block(BGPD, (f"route-map crier-class-{number} permit 10",), wanted.classes[number])
        for number in sorted(wanted.classes.keys() - running.classes)
    ]
    for out_map, entries in wanted.out_maps.items():
        current, med = running.out_maps.get(out_map, {}), wanted.meds.get(out_map)
        for number, tag in entry_numbers(current, entries).items():
            lines = entries[tag] if current.get(number) != tag else ()
            if running.meds.get((out_map, number)) != med:
                lines += ("no set metric" if med is None else f"set metric {med}",)
            if lines:
                blocks.append(Block(BGPD, (f"route-map {out_map} permit {number}",), lines))
    return blocks


def resend_commands(running: RunningConfig, wanted: FrrConfig) -> list[str]:
    """Return the commands that make bgpd send its routes again to each peer whose MED changes.

    Without them, it applies a changed route-map only after a second.
    """
    return [
        f"clear bgp vrf {router.vrf or 'default'} ipv{version} unicast {neighbor.id} soft out"
        for router, neighbor in wanted.peer_settings.neighbors
        if any(
            running.meds.get((neighbor.out_map, number)) != wanted.meds.get(neighbor.out_map)
            for number in running.out_maps.get(neighbor.out_map, ())
        )
        for version in neighbor.families
    ]


def entry_numbers(current: Mapping[int, int], entries: Mapping[int, object]) -> dict[int, int]:
    """Return the tag for each sequence number of a route-map.  Existing entries keep their numbers.

    `current`: the running route-map, as sequence number and tag.  `entries`: the wanted entries by tag.
    """
    numbers: dict[int, int] = {}
    placed = set()
    for number, tag in current.items():
        if tag in entries and tag not in placed:
            numbers[number] = tag
            placed.add(tag)
    free = 1
    for tag in sorted(entries.keys() - placed):
        while free in current or free in numbers:
            free += 1
        numbers[free] = tag
    return numbers


def _old_classes(running: RunningConfig, wanted: FrrConfig) -> list[Block]:
    """Return the commands that remove the route-maps and entries that no class needs any more."""
    lines = []
    for out_map, current in running.out_maps.items():
        entries = wanted.out_maps.get(out_map)
        if entries is None:
            lines.append(f"no route-map {out_map}")
            continue
        kept = entry_numbers(current, entries)
        lines += [f"no route-map {out_map} permit {number}" for number in current if number not in kept]
    gone = sorted(running.classes - wanted.classes.keys())
    lines += [f"no route-map crier-class-{number}" for number in gone]
    if not wanted.peer_settings.routers and IN_MAP_ENTRY in running.lines:
        lines.append(f"no route-map {IN_MAP}")
    return [Block(BGPD, (), tuple(lines))] if lines else []


def predict_running_config(running: RunningConfig, wanted: FrrConfig) -> RunningConfig:
    """Return the running configuration after all commands of `diff_config(running, wanted)`."""
    peer_settings = wanted.peer_settings
    routers = {
        vrf: RunningRouter(
            router.asn,
            set(router.lines),
            _other_neighbors(running.routers.get(vrf), router)
            | {neighbor.id: neighbor.description for neighbor in router.neighbors},
            {neighbor.id: neighbor for neighbor in router.neighbors},
            dict(wanted.networks[vrf]),
        )
        for vrf, router in peer_settings.routers.items()
    }
    out_maps = {
        out_map: entry_numbers(running.out_maps.get(out_map, {}), entries)
        for out_map, entries in wanted.out_maps.items()
    }
    lines = (
        running.lines | {*GLOBALS, IN_MAP_ENTRY} if peer_settings.routers else running.lines - {IN_MAP_ENTRY}
    )
    meds = {(out_map, number): med for out_map, med in wanted.meds.items() for number in out_maps[out_map]}
    return RunningConfig(lines, routers, set(wanted.classes), out_maps, dict(peer_settings.profiles), meds)


def _other_neighbors(current: RunningRouter | None, router: Router) -> dict[str, str]:
    """Return the descriptions of the neighbors that Crier did not configure."""
    if current is None or current.asn != router.asn:
        return {}
    return {name: text for name, text in current.neighbors.items() if not _is_crier_neighbor(text)}


def render_file(blocks: Sequence[Block]) -> str:
    """Format blocks as a configuration file."""
    return "frr defaults traditional\nservice integrated-vtysh-config\n" + render_lines(blocks)


def render_lines(blocks: Sequence[Block]) -> str:
    """Format blocks as lines of a configuration file."""
    lines: list[str] = []
    for block in blocks:
        lines += [" " * depth + line for depth, line in enumerate(block.section_commands)]
        lines += [" " * len(block.section_commands) + line for line in block.lines]
        for depth in reversed(range(len(block.section_commands))):
            is_family = depth == 1 and "address" in block.section_commands[1]
            lines.append(" " * depth + ("exit-address-family" if is_family else "exit"))
    return "".join(f"{line}\n" for line in lines)
