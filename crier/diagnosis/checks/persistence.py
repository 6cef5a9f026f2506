"""Checks that connection persistence and balancing work on all nodes, and chooses the remedy if they do not.

Both features use a BPF program that passes packets between nodes.  Persistence keeps connections open when a
Service's address moves, and balancing (`--balance`) spreads new connections over all nodes.  Each function
with `@check` is one check of `crier doctor`.  Speakers call persistence `keeping`.

Each speaker reports in `cluster.speaker_reports` whether a feature is on, and its problem.  The problem is
only a text, so this module recognizes it by some of its words.  One kind of problem is that the speaker's
test frames, which have a low TTL, do not come back from other nodes.

A finding's grade is `seen` if the cause was observed, and `possible` if the remedy only helps to find it.  If
peers do not return test frames, they are the finding's `suspects`, with the symptom `NODE_SILENT`.  It then
counts as a mere effect if another check finds out why these peers do not reply.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from crier.diagnosis.checks.survey import Survey, check
from crier.diagnosis.finding import Finding, Symptom, make_subjects, merge_findings
from crier.diagnosis.scales import Grade, Severity
from crier.inspect.speaker_documents import BalancingStatus, KeepingStatus
from crier.ops.remedies import Remedy, format_command, tcpdump_remedy

_LIST_BPF_PROGRAMS: Final = format_command("bpftool", "net", "show")
KERNEL_REFUSAL: Final = "refuses the BPF program"
"""These words are in each problem that comes from the node's kernel."""
_FIXES: Final = {
    "lacks the capabilit": "add BPF, NET_ADMIN and PERFMON to the capabilities of the speakers' DaemonSet",
    "libbpf.so.1 is missing": "use Crier's image, or install libbpf 1 in yours",
    "it needs Linux": "update the node's kernel",
    "(verifier: ": (
        "report this message as a bug in Crier; docs/internals/persistence.md lists the tested kernels"
    ),
    KERNEL_REFUSAL: (
        "use Linux 5.12 or newer, a seccomp profile that allows bpf(), and with SELinux the type spc_t "
        "(docs/reference/support-matrix.md)"
    ),
    "the frames that leave": "replace the qdisc `ingress` with `clsact` (docs/internals/persistence.md, tc)",
    "gossip is turned off": "turn gossip on: the speakers find each other with it",
    "table of connections is full": "look for a flood of new connections (docs/concepts/connections.md)",
}
"""The fix for each problem whose cause the speaker has observed, by some words of the problem's text."""


def advise_on_bpf_problem(problem: str, node: str, section: str, *, is_silent: bool) -> tuple[Grade, Remedy]:
    """Return how sure the cause of a speaker's problem is, and the remedy.

    Args:
        section: the section of docs/operate/troubleshooting.md to refer to.
        is_silent: True if other nodes do not return the speaker's test frames.
    """
    for words, fix in _FIXES.items():
        if words in problem:
            return "seen", Remedy(fix)
    if "another program gets the frames" in problem or "cannot be attached" in problem:
        words = (
            "find the programs at the interface, and let Crier's be the first"
            f" (docs/internals/persistence.md); on {node}"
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
            "look for IP source guard, or a hypervisor's stateful firewall "
            "(Proxmox: docs/reference/support-matrix.md): "
            "see whether frames with a TTL below 16 leave and return "
            f"(docs/operate/troubleshooting.md, {section})"
        )
        # The filter matches the TTL in IPv4 and the hop limit in IPv6.
        return "possible", tcpdump_remedy(words, node, "ip[8] < 16 or ip6[7] < 16")
    return "seen", Remedy(f"docs/operate/troubleshooting.md, section {section}, says what a node needs")


@check("keeping")
def persistence(survey: Survey) -> Iterator[Finding]:
    """Report nodes without connection persistence, which keeps connections open when an address moves."""
    return _check_feature(
        {node: document.keeping for node, document in survey.cluster.speaker_reports.items()},
        "hint",
        off="the speaker is older, or has --keep-connections=false",
        ok="have connection persistence",
        fault="no connection persistence, so moving a VIP resets its connections",
        section="Connections are not kept",
    )


@check("balancing")
def balancing(survey: Survey) -> Iterator[Finding]:
    """Report nodes that take no part in `--balance`, which spreads connections over all nodes."""
    return _check_feature(
        {node: document.balancing for node, document in survey.cluster.speaker_reports.items()},
        "warning",
        off="its speaker runs without --balance",
        ok="serve every address",
        fault="does not balance with all nodes",
        section="Balancing does not work",
    )


def _check_feature(
    states: Mapping[str, KeepingStatus | BalancingStatus],
    severity: Severity,
    *,
    off: str,
    ok: str,
    fault: str,
    section: str,
) -> Iterator[Finding]:
    """Report the nodes on which a feature is off or has a problem, if at least one node has it on.

    `off` is the reason for a node that has it turned off, `fault` the effect on a node, and `ok` what all
    nodes do if it works.  `section` is the section of docs/operate/troubleshooting.md about it.
    """
    if not any(state.enabled for state in states.values()):
        return
    findings = []
    for node, state in states.items():
        why = state.problem if state.enabled else off
        if why:
            # `silent` lists the peers that do not return this node's test frames.
            grade, remedy = advise_on_bpf_problem(why, node, section, is_silent=bool(state.silent))
            # A user does not expect that the kernel refuses the BPF program, so that is always a warning.
            finding = Finding(
                "warning" if KERNEL_REFUSAL in why else severity,
                f"{fault}: {why}",
                remedy,
                grade=grade,
                symptom=Symptom.NODE_SILENT if state.silent else Symptom.NONE,
                suspects=make_subjects("Node", *state.silent),
            )
            findings.append((node, finding))
    yield from merge_findings("Node", findings)
    if not findings:
        yield Finding("ok", f"all {len(states)} nodes {ok}")
