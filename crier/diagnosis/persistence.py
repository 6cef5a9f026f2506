"""Chooses the remedy if connection persistence or balancing does not work on a node.

Both features use a BPF program that passes packets between nodes: persistence keeps connections open when a
Service's address moves, and balancing spreads new connections over all nodes.  A speaker (Crier's pod on a
node) reports its problem only as text, so this module recognizes the problem by some of its words.

The returned grade is `seen` if the cause was observed, and `possible` if the remedy only helps to find it.  A
speaker tests the path between nodes with test frames, which its peers must send back.  Frames between nodes
are marked by a low TTL.
"""

from __future__ import annotations

from typing import Final

from crier.diagnosis.scales import Grade
from crier.ops.remedies import Remedy, shell, watch_packets

_LIST_BPF_PROGRAMS: Final = shell("bpftool", "net", "show")
KERNEL_REFUSAL: Final = "refuses the BPF program"
"""These words are in each problem that comes from the node's kernel."""
_FIXES: Final = {
    "lacks the capabilit": "add BPF, NET_ADMIN and PERFMON to the capabilities of the speakers' DaemonSet",
    "libbpf.so.1 is missing": "use Crier's image, or install libbpf 1 in yours",
    "it needs Linux": "update the node's kernel",
    "(verifier: ": (
        "report this message as a bug in Crier; docs/persistence-internals.md lists the tested kernels"
    ),
    KERNEL_REFUSAL: (
        "use Linux 5.12 or newer, a seccomp profile that allows bpf(), and with SELinux the type spc_t "
        "(docs/networks.md)"
    ),
    "the frames that leave": "replace the qdisc `ingress` with `clsact` (docs/persistence-internals.md, tc)",
    "gossip is turned off": "turn gossip on: the speakers find each other with it",
    "table of connections is full": "look for a flood of new connections (docs/connections.md, Limits)",
}
"""The fix for each problem whose cause the speaker has observed, by some words of the problem's text."""


def advise_on_bpf_problem(problem: str, node: str, section: str, *, is_silent: bool) -> tuple[Grade, Remedy]:
    """Return how sure the cause of a speaker's problem is, and the remedy.

    Args:
        section: the section of docs/operating.md to refer to.
        is_silent: True if other nodes do not return the speaker's test frames.
    """
    for words, fix in _FIXES.items():
        if words in problem:
            return "seen", Remedy(fix)
    if "another program gets the frames" in problem or "cannot be attached" in problem:
        words = (
            "find the programs at the interface, and let Crier's be the first"
            f" (docs/persistence-internals.md); on {node}"
        )
        return "seen", Remedy(words, _LIST_BPF_PROGRAMS)
    if "does not reach the BPF program" in problem:
        return "possible", Remedy(
            f"look for a program that takes the frame first; on {node}", _LIST_BPF_PROGRAMS
        )
    if "not been tested yet" in problem:
        return "seen", Remedy("retry in a few seconds")
    if is_silent or "no test frame returns" in problem:
        words = (
            "look for IP source guard, or a hypervisor's stateful firewall (Proxmox: docs/networks.md): "
            f"see whether frames with a TTL below 16 leave and return (docs/operating.md, {section})"
        )
        # The filter matches the TTL in IPv4 and the hop limit in IPv6.
        return "possible", watch_packets(words, node, "ip[8] < 16 or ip6[7] < 16")
    return "seen", Remedy(f"docs/operating.md, section {section}, says what a node needs")
