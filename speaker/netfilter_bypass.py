"""Finds out whether an eBPF network plugin translates this node's Service traffic before netfilter sees it.

Such a plugin needs a tc program at the ingress of the LAN's interfaces.  Without a foreign program there,
netfilter is first, and that is known without any traffic.  But a program may also only observe or filter, and
without the capability SYS_ADMIN not even its name is readable.  Then conntrack decides: it has a translated
flow of another host or of a pod only if the plugin leaves that to netfilter.  A running kube-proxy proves
nothing.

The functions block, so call them in a thread.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from collections.abc import Set as AbstractSet
from contextlib import suppress
from ipaddress import ip_address
from itertools import islice
from typing import Final

import msgspec

from crier.documents.speaker_documents import NetfilterUse
from crier.net import conntrack
from crier.net.ebpf.hooks import Attached, ClassicTc, Direction, Tcx
from crier.net.netlink import BadNetlink
from speaker.installation import PREFIX, Installation
from speaker.ipc.messages import NodeAddresses

MAX_LINKS: Final = 64
MAX_ENTRIES: Final = 20_000
"""Number of conntrack entries that are searched in each IP family."""
MAX_STATE_FILE: Final = 4 << 20


class _StateWire(msgspec.Struct):
    """The ids of Crier's own BPF programs in the state file of connection persistence."""

    programs: frozenset[int] = frozenset()


def find_netfilter_use(installation: Installation, node: NodeAddresses) -> NetfilterUse:
    """Return whether netfilter translates the Service traffic that reaches this node."""
    programs = [each for each in _list_ingress_programs(node) if not each.name.startswith(PREFIX)]
    if not programs or {each.id for each in programs} <= _read_own_programs(installation):
        return NetfilterUse.FIRST
    own_addresses = {ip_address(each.address).packed for each in node.addresses}
    return NetfilterUse.SEEN if _has_translated_flow(own_addresses) else NetfilterUse.NOT_SEEN


def _list_ingress_programs(node: NodeAddresses) -> Iterator[Attached]:
    for link in node.links[:MAX_LINKS]:
        for hook in (Tcx(link.index, Direction.INGRESS), ClassicTc(link.index, Direction.INGRESS)):
            with suppress(OSError):  # the interface is gone, or the kernel has no such hook
                yield from hook.list_programs()


def _read_own_programs(installation: Installation) -> set[int]:
    """Return the ids of the programs of all installations, because tcx shows no names."""
    ids: set[int] = set()
    for file in (installation.state_file, *installation.list_other_state_files()):
        with suppress(OSError, msgspec.DecodeError), file.open("rb") as stream:
            ids |= msgspec.json.decode(stream.read(MAX_STATE_FILE), type=_StateWire).programs
    return ids


def _has_translated_flow(own_addresses: AbstractSet[bytes]) -> bool:
    for version in (4, 6):
        with suppress(OSError, BadNetlink, struct.error):
            for body in islice(conntrack.dump(version), MAX_ENTRIES):
                entry = conntrack.decode(body, version)
                if entry is not None and _is_translated_for_others(entry, own_addresses):
                    return True
    return False


def _is_translated_for_others(entry: conntrack.Entry, own_addresses: AbstractSet[bytes]) -> bool:
    """Compare the addresses, because IPVS does not set the status bit for DNAT.

    The node's own connections pass no ingress.  With IPVS, their source is the Service's address.  A flow to
    an address of the node may be for a hostPort, which netfilter can serve beside any plugin.
    """
    source, destination = entry.original.source, entry.original.destination
    is_own = source == destination or not own_addresses.isdisjoint((source, destination))
    return entry.reply.source != destination and not is_own
