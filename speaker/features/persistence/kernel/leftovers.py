"""Removes the BPF programs, bpffs pins and nftables tables that earlier speakers have left in the kernel.

It touches only those of one *installation* of Crier: one namespace and loadBalancerClass.  The functions
block, so call them in a thread.

The BPF program of connection persistence and the nftables table of egress SNAT outlive the speaker, so that
traffic flows during a restart.  The *state file* on the node lists the programs' IDs and their interfaces.
"""

from __future__ import annotations

import socket
from collections.abc import Iterable
from collections.abc import Set as AbstractSet
from contextlib import closing, suppress

from crier.net.ebpf.hooks import ClassicTc, Direction, Tcx
from crier.net.nftables.ruleset import NFPROTO_INET
from crier.net.nftables.table import KernelTable
from speaker.features.persistence.kernel import pins, state_file
from speaker.installation import Installation


def remove_egress_table(installation: Installation) -> None:
    _remove_table(installation.egress_table)


def _remove_table(name: str) -> None:
    # The speaker may lack the capability NET_ADMIN.
    with suppress(OSError), closing(KernelTable(name, NFPROTO_INET)) as table:
        table.remove()


def remove_programs(installation: Installation, interfaces: Iterable[int], *, keep: AbstractSet[int]) -> None:
    """Detach the installation's programs from these interfaces, except those with the ids in `keep`."""
    known = state_file.read(installation.state_file).programs
    for interface in interfaces:
        for direction in Direction:
            for hook in (Tcx(interface, direction), ClassicTc(interface, direction)):
                with suppress(OSError):  # the interface is gone, or the kernel has no such hook
                    for each in hook.list_programs():
                        # A classic tc filter has the installation's name.  tcx shows only the program's ID.
                        is_ours = each.name == installation.name if each.name else each.id in known
                        if is_ours and each.id not in keep:
                            hook.detach(each)


def remove_all(installation: Installation) -> None:
    """Remove programs, pins, the state file and nftables tables."""
    interfaces = [index for index, _ in socket.if_nameindex()]
    # Classic filters are found by their name, even without a state file.  They also leave a qdisc behind.
    had_filter = [index for index in interfaces if _has_filter(installation, index)]
    remove_programs(installation, state_file.read(installation.state_file).interfaces, keep=frozenset())
    remove_programs(installation, had_filter, keep=frozenset())
    for interface in had_filter:
        with suppress(OSError):
            ClassicTc(interface, Direction.INGRESS).remove_unused_qdisc()
    _remove_table(installation.dead_nodes_table)
    remove_egress_table(installation)
    pins.remove(installation.pin_dir)
    with suppress(OSError):
        installation.state_file.unlink()


def _has_filter(installation: Installation, interface: int) -> bool:
    with suppress(OSError):
        filters = ClassicTc(interface, Direction.INGRESS).list_programs()
        return any(each.name == installation.name for each in filters)
    return False
