"""The reports that the clients of `crier verify` write to their logs, one JSON object on each line."""

from __future__ import annotations

import msgspec

MAX_LINE = 65536


class VipReport(msgspec.Struct, frozen=True):
    """The connections to one VIP since the last report."""

    error: str = ""
    """Why the last connection through this node's kernel (kube-proxy) failed; "" if it worked."""
    macs: tuple[str, ...] = ()
    """MAC addresses of all hosts that answered this node's ARP or NDP queries."""
    queries: int = 0
    """Number of queries on the LAN; 0 if this client sends none."""
    connected: int = 0
    """Number of queries after which the answering host accepted a connection."""
    gap: float = 0.0
    """Longest time in seconds without such a connection.  It can have started before the last report."""
    served_by: tuple[str, ...] = ()
    """MAC addresses of the hosts that accepted connections of hosts that are no nodes."""


class Report(msgspec.Struct, frozen=True):
    """One line of a client's log."""

    vips: dict[str, VipReport]
    macs: tuple[str, ...] = ()
    """MAC addresses from which this node sends its queries."""
    lan_error: str = ""
    """Why the client cannot send queries on the LAN; "" if it can."""


def parse_log(text: str) -> tuple[tuple[Report, ...], str]:
    """Return the reports in a client's log, and its last line that is none; "" if there is no such line."""
    reports, other = [], ""
    for line in text.splitlines():
        try:
            reports.append(msgspec.json.decode(line[:MAX_LINE], type=Report))
        except msgspec.MsgspecError:
            other = line.strip() or other
    return tuple(reports), other
