"""Has the remedies for the reasons why a node keeps no connections, or takes no part in balancing."""

from __future__ import annotations

from typing import Final

from crier.diagnosis.finding import Grade
from crier.ops.remedies import Remedy, shell, watch_packets

_LIST_PROGRAMS: Final = shell("bpftool", "net", "show")
REFUSAL: Final = "refuses the BPF program"
"""These words are in each reason that comes from the node's kernel."""
_FIXES: Final = {
    "lacks the capabilit": "add BPF, NET_ADMIN and PERFMON to the capabilities of the speakers' DaemonSet",
    "libbpf.so.1 is missing": "use Crier's image, or install libbpf 1 in yours",
    "it needs Linux": "update the node's kernel",
    "(verifier: ": "report this message as a bug in Crier; docs/keeping.md lists the tested kernels",
    REFUSAL: (
        "use Linux 5.12 or newer, a seccomp profile that allows bpf(), and with SELinux the type spc_t "
        "(docs/networks.md)"
    ),
    "the frames that leave": "replace the qdisc `ingress` with `clsact` (docs/keeping.md, tc)",
    "gossip is turned off": "turn gossip on: the speakers find each other with it",
    "table of connections is full": "look for a flood of new connections (docs/connections.md, Limits)",
}
"""The fix for each reason that a speaker has observed itself, by some of its words."""


def explain_keeping(problem: str, node: str, section: str, *, is_silent: bool) -> tuple[Grade, Remedy]:
    """Return the grade and the remedy for a speaker's reason.  Speakers report only the text.

    `section`: that of docs/operating.md.  `is_silent`: other nodes do not answer the speaker's tests.
    """
    for words, fix in _FIXES.items():
        if words in problem:
            return "seen", Remedy(fix)
    if "another program gets the frames" in problem or "cannot be attached" in problem:
        words = (
            f"find the programs at the interface, and let Crier's be the first (docs/keeping.md); on {node}"
        )
        return "seen", Remedy(words, _LIST_PROGRAMS)
    if "does not reach the BPF program" in problem:
        return "possible", Remedy(f"look for a program that takes the frame first; on {node}", _LIST_PROGRAMS)
    if "not been tested yet" in problem:
        return "seen", Remedy("retry in a few seconds")
    if is_silent or "no test frame returns" in problem:
        words = (
            "look for IP source guard, or a hypervisor's stateful firewall (Proxmox: docs/networks.md): "
            f"see whether frames with a TTL below 16 leave and return (docs/operating.md, {section})"
        )
        return "possible", watch_packets(words, node, "ip[8] < 16 or ip6[7] < 16")
    return "seen", Remedy(f"docs/operating.md, section {section}, says what a node needs")
