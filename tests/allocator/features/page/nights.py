"""Writes the reports of bad nights, and merges them as the controller does.

Times are seconds before the page is read, at 08:00:00.  The nodes are iris1 to iris3, and the Services s10 to
s53 have the addresses 10.20.30.10 to 10.20.30.53.
"""

from __future__ import annotations

from dataclasses import replace

from crier.diagnosis.overview import overview
from crier.kube.model.incidents import Cause, Connections, Incident, Kind, Takeover, sign
from crier.policy.incidents import merge_reports
from tests.crier_cli.builders import AT, NODES, cluster

ADDRESSES = {f"default/s{number}": f"10.20.30.{number}" for number in range(10, 54)}
SERVICES = tuple(ADDRESSES)


def incident(kind, ago, seconds=None, **fields):
    """Return an incident; without `seconds`, it lasts."""
    return Incident(kind=kind, begin=AT - ago, end=0.0 if seconds is None else AT - ago + seconds, **fields)


def silence(node, ago, seconds=None, cause=Cause.PAUSE, **fields):
    """Return the reports of two witnesses.  The node had all pods, and the first ten addresses."""
    moved = SERVICES[:10]
    takeovers = {ADDRESSES[key]: Takeover("iris1", 96) for key in moved}
    hit = {"services": dict.fromkeys(SERVICES, 0.0), "moved": moved, "takeovers": takeovers} | fields
    cause = "" if seconds is None else cause
    return [
        sign(incident(Kind.NODE, ago - skew, seconds, subject=node, cause=cause, **hit), witness)
        for witness, skew in (("a", 0.0), ("b", 0.1))
    ]


def network_outage(ago, seconds):
    end = AT - ago + seconds
    return [sign(incident(Kind.NETWORK, ago, seconds, nodes={node: end}), node) for node in NODES]


def gap(ago, seconds_by_service):
    ends = {key: AT - ago + seconds for key, seconds in seconds_by_service.items()}
    longest = max(seconds_by_service.values())
    return [sign(incident(Kind.SERVICE, ago, longest, cause=Cause.NO_POD, services=ends), "a")]


def resets(count_by_service):
    """Return the fields for a silence in which Crier has reset connections."""
    by_service = {key: Connections(reset=count) for key, count in count_by_service.items()}
    return {"connections": {"a": sum(by_service.values(), Connections())}, "resets": {"a": by_service}}


def summarize(*reports):
    """Return the overview after the controller has merged these reports, one after the other."""
    record = []
    for report in reports:
        record = merge_reports(record, report)
    state = cluster({key.removeprefix("default/"): (address,) for key, address in ADDRESSES.items()})
    return overview(replace(state, incidents=tuple(record)))
