"""Defines the reports that the test pods of `crier verify` write to their logs, one JSON object on each line.

A test pod on each node connects to the VIP of each test Service, through the node's kernel and over the LAN.
An attempt over the LAN is an ARP request or neighbor solicitation, and then a SYN to the host that replied.
"""

from __future__ import annotations

import msgspec

MAX_LINE = 65536


class VipReport(msgspec.Struct, frozen=True):
    """The connections to one VIP since the last report."""

    error: str = ""
    """Why the last connection through this node's kernel (kube-proxy) failed; "" if it worked."""
    macs: tuple[str, ...] = ()
    """MAC addresses of all hosts that replied to this node's ARP or NDP requests."""
    queries: int = 0
    """Number of attempts over the LAN; 0 if this test pod makes none."""
    connected: int = 0
    """Number of these attempts in which the host accepted the connection."""
    gap: float = 0.0
    """Longest time in seconds without such a connection.  It can have started before the last report."""
    served_by: tuple[str, ...] = ()
    """Source MAC addresses of the SYN-ACKs, which show over which nodes `--balance` spreads the VIP."""


class Report(msgspec.Struct, frozen=True):
    """One line of a test pod's log."""

    vips: dict[str, VipReport]
    macs: tuple[str, ...] = ()
    """MAC addresses from which this node sends its requests."""
    lan_error: str = ""
    """Why the test pod cannot send raw frames on the LAN; "" if it can."""


def parse_log(text: str) -> tuple[tuple[Report, ...], str]:
    """Return the reports in a test pod's log, and its last other line, such as an error, or ""."""
    reports, last_other_line = [], ""
    for line in text.splitlines():
        try:
            reports.append(msgspec.json.decode(line[:MAX_LINE], type=Report))
        except msgspec.MsgspecError:
            last_other_line = line.strip() or last_other_line
    return tuple(reports), last_other_line
