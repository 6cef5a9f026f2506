"""Tests that `crier status`, `doctor` and `why` report a DHCP lease that is not renewed.

Two speakers report a result for revision 7 of the lease of default/web, the second one later.  `cluster()` is
a healthy cluster in which that Service has the address `WEB`.  `overview`, `doctor_checks` and `explain` are
the results of the three commands.  `NodeFacts` is a speaker's Kubernetes Lease, which holds its report.
"""

from __future__ import annotations

from dataclasses import replace
from ipaddress import IPv4Address

import pytest

from crier.diagnosis.overview import overview
from crier.kube.model.dynamic_pools import DynamicState, Grant, LanReport, LeaseResult, WantedLease, encode
from crier.kube.model.node_facts import NodeFacts
from crier_cli.why.command import explain
from tests.crier.diagnosis.builders import WEB
from tests.crier_cli.builders import cluster, doctor_checks

GRANT = Grant(IPv4Address(WEB), IPv4Address("10.20.30.254"), 3600)  # address, server, seconds
# The pool, the client, its Service, the MAC address, the host name and the revision.
LEASE = WantedLease("default", "default/web", "default/web", "02:00:00:00:00:01", "web", 7, grant=GRANT)


@pytest.mark.parametrize("problems", [("", "silence"), ("silence", "")])
def test_the_newest_result_of_a_renewal_counts(problems: tuple[str, str]) -> None:
    reports = (LanReport(leases=(LeaseResult(7, at, GRANT, problem),)) for at, problem in enumerate(problems))
    leases = tuple(
        NodeFacts(namespace="n", name=f"speaker-iris{n}", node=f"iris{n}", lan_report=encode(report))
        for n, report in enumerate(reports, 1)
    )
    state = replace(cluster(), dynamic_pools=DynamicState(leases=(LEASE,)), leases=leases)
    for found in (
        overview(state).problems,
        doctor_checks(state),
        explain(state, state.services["default/web"]).steps,
    ):
        assert sum("not renewed: silence" in each.text for each in found) == (1 if problems[-1] else 0)
