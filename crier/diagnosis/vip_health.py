"""Defines `VipHealth`, which says whether clients reach one VIP.

The modules in `checks/vip/` return one for each VIP, from the reports of the speakers.  `crier status` and
the status page print it in the table of VIPs, and list its `cause` among the problems.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace

from crier.diagnosis.finding import Finding, Symptom, make_subjects
from crier.diagnosis.scales import SEVERITY_OF_HEALTH, Health
from crier.ops.remedies import Remedy


@dataclass(frozen=True, slots=True)
class VipHealth:
    """The health of a VIP, with its evidence or its cause."""

    health: Health
    """`ok`, `unknown`, or the kind of fault, such as `unanswered` if no host replies to ARP or NDP."""
    note: str = ""
    """A short text about this VIP for the table of VIPs; "" if there is nothing to say."""
    cause: Finding | None = None
    """Why the VIP does not work; None if it works.  Equal causes of several VIPs are printed as one
    problem.  If the health is unknown, the remedy says how to find out.
    """
    evidence: str = ""
    """The observation which shows that the VIP works, with its age."""
    serves_clients: bool = False
    """True if the health is `ok`, and real clients have been served in the last minute."""
    client_counts: str = ""
    """How many attempts have got a reply, if the health is `ok` although some have not."""
    is_barred_from_announcing: bool = False
    """True if the cause is that the speakers may not announce the VIP, for example without a ready pod."""
    has_stale_cache: bool = False
    """True if the cause is that the network answers ARP or NDP with another host than the owner."""
    further_causes: tuple[Finding, ...] = ()
    """The causes for the ports that fail in another way than those of `cause`."""


def unhealthy(health: Health, cause: Finding, note: str = "") -> VipHealth:
    """Return the health for a VIP that is not known to work.  The health sets the severity of the cause.

    `note` describes this VIP, if the text of the cause is worded for many VIPs.
    """
    return VipHealth(health, note or cause.text, replace(cause, severity=SEVERITY_OF_HEALTH[health]))


def symptom_finding(text: str, next_step: Remedy, symptom: Symptom = Symptom.NONE, *suspects: str) -> Finding:
    """Return the finding for a symptom whose cause was not observed.

    `next_step` helps to find the cause.  If another finding explains `symptom` on all the `suspects`,
    which are nodes, this finding is shown as its effect.
    """
    return Finding(
        "error", text, next_step, grade="possible", symptom=symptom, suspects=make_subjects("Node", *suspects)
    )


def symptom_between(
    node: str, peers: Iterable[str], text: str, next_step: Remedy, symptom: Symptom
) -> Finding:
    """Return a `symptom_finding` that is explained by a fault of `node`, or by faults of all its `peers`."""
    finding = symptom_finding(text, next_step, symptom, *peers)
    return replace(finding, main_suspects=make_subjects("Node", node))
