"""Defines all scales of the diagnosis, and how each follows from the others.

Every check says what it has found as a `Finding`, with two independent values: its `Severity` (how bad) and
its `Grade` (how sure the cause is).  The other scales sum up one VIP, one port or one Service:

  the speakers' reports about a VIP    ->  its Health  ->  the Severity of the finding about it
  the Severity of a finding            ->  its State or StatusSeverity in the output
  the Severity of a failed test        ->  the PortOutcome of the tested port
  all Severities and PortOutcomes      ->  the Verdict of `crier why` about the Service

For example, no host replies to ARP for 192.0.2.10.  Its health is `unanswered`, so the finding about it is an
`error`, which `crier doctor` prints as `fail`.  The grade is `possible`, because nobody has seen why.  The
connections to port 80 have the outcome `fail`.  With an error, and no connection that works, the verdict is
`broken`.

Except for some severities, all values appear in the JSON output, so they never change.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, Literal, TypeAlias

Severity: TypeAlias = Literal["error", "warning", "hint", "note", "skipped", "ok"]
"""Errors and warnings are problems.  A hint says what could be better, and a note needs no action."""

Grade: TypeAlias = Literal["seen", "follows", "possible"]
"""How well the cause is known.  This decides what a finding may say.

- `seen`: a speaker (Crier's pod on a node) or the API has observed the cause.  The finding names the fix.
- `follows`: the configuration proves the cause.  The finding names the fix, too.
- `possible`: only a symptom was observed.  The finding lists the possible causes, and its remedy is one
  command that tells them apart and changes nothing.
"""

State: TypeAlias = Literal["ok", "warn", "fail", "skipped"]
"""A severity as `crier doctor`, `why` and `verify` print it."""
STATE_OF_SEVERITY: Final[Mapping[Severity, State]] = {
    "error": "fail",
    "warning": "warn",
    "hint": "warn",
    "note": "ok",
    "skipped": "skipped",
    "ok": "ok",
}

StatusSeverity: TypeAlias = Literal["error", "warning", "info"]
"""A severity as `crier status` and the status page print it.  They omit passed and skipped checks."""
STATUS_OF_SEVERITY: Final[Mapping[Severity, StatusSeverity]] = {
    "error": "error",
    "warning": "warning",
    "hint": "info",
    "note": "info",
}

Health: TypeAlias = Literal[
    "ok",
    "moving",
    "unanswered",
    "several",
    "conflict",
    "anomaly",
    "unserved",
    "failing",
    "partial",
    "unknown",
]
"""Whether clients reach one VIP, by what the speakers have observed.  `ok` says that no fault is known."""
ANNOUNCED: Final = "announced"
"""What people read instead of `ok`, unless real clients have been served."""
HEALTH_IN_WORDS: Final[Mapping[str, str]] = {
    "ok": "clients have been served in the last minute",
    ANNOUNCED: "only the owner answers, but no client shows whether it works",
    "failing": "it reaches its node, but its clients get no reply",
    "partial": "some of its clients get no reply",
    "moving": "it is starting, or moving to another node",
    "unanswered": "no host answers",
    "several": "several nodes answer",
    "conflict": "another host uses the address",
    "anomaly": "some nodes get its reply, others get none or one from another host",
    "unserved": "it reaches its node, but the node does not serve it",
    "unknown": "nothing shows whether it works",
}
"""For the status page.  The owner is the node that has the VIP, and "answer" means an ARP or NDP reply."""
SEVERITY_OF_HEALTH: Final[Mapping[Health, Severity]] = {
    "ok": "ok",
    "unknown": "skipped",
    **dict.fromkeys(("moving", "failing", "partial"), "warning"),
    **dict.fromkeys(("unanswered", "several", "conflict", "anomaly", "unserved"), "error"),
}
"""The severity of the finding that says why a VIP has this health."""

PortOutcome: TypeAlias = Literal["ok", "partial", "fail", "inconclusive", ""]
"""The result of the test connections from one place to one port; "" if there were none.

With `partial`, only some connections have worked.  An `inconclusive` test has failed, but a client need not,
for example because a NetworkPolicy blocks the test's sender.
"""
OUTCOME_OF_SEVERITY: Final[Mapping[Severity, PortOutcome]] = {
    "error": "fail",
    "warning": "partial",
    "skipped": "inconclusive",
}
"""The outcome of a port whose failed connections have a finding of this severity."""

Verdict: TypeAlias = Literal["works", "unconfirmed", "partial", "broken"]
"""What `crier why` says about a whole Service."""


def decide_verdict(*, has_fault: bool, is_proven: bool, passes_any: bool) -> Verdict:
    """Return the verdict about a Service.

    Args:
        has_fault: a finding about the Service is an error, or a port has the outcome `partial`.
        is_proven: every port has the outcome `ok` at a client, and no finding casts doubt on that.
        passes_any: at least one connection to the Service has worked.
    """
    if has_fault:
        return "partial" if passes_any else "broken"
    return "works" if is_proven else "unconfirmed"


TONES: Final[Mapping[str, str]] = {
    **dict.fromkeys(("ok", "alive", "yes"), "good"),
    **dict.fromkeys(("moving", "unknown", "suspect", "away", "warning", "warn", "partial"), "warn"),
    **dict.fromkeys(("dead", "unreachable", "error", "fail"), "bad"),
    **dict.fromkeys(("unanswered", "several", "conflict", "anomaly", "unserved", "failing"), "bad"),
    **dict.fromkeys(("left", "skipped", "no"), "plain"),
    "info": "info",
}
"""Colours for the terminal and the status page, also of gossip states.  Words not listed are plain."""
