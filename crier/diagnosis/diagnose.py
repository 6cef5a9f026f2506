"""Runs all checks of a cluster.  The subcommands of `crier` and the status page select from the result.

A `Survey` is the cluster's state with the tables that all checks share.
"""

from __future__ import annotations

from typing import Final, get_args

from crier.diagnosis.causes import link_effects_to_causes
from crier.diagnosis.checks import (
    addresses,
    bgp,
    configuration,
    dhcp,
    egress,
    failover,
    gossip,
    hosts,
    kernel,
    links,
    nodes,
    persistence,
    placement,
    ports,
    programs,
    return_path,
    routes,
    serving,
)
from crier.diagnosis.checks.survey import DeclaredCheck, Survey
from crier.diagnosis.finding import Finding
from crier.diagnosis.scales import Severity
from crier.inspect.cluster import ClusterState

ALL_CHECKS: Final = tuple(
    declared
    for module in (
        addresses,
        ports,
        bgp,
        configuration,
        dhcp,
        programs,
        persistence,
        links,
        gossip,
        failover,
        nodes,
        hosts,
        routes,
        kernel,
        serving,
        placement,
        egress,
        return_path,
    )
    for declared in vars(module).values()
    if isinstance(declared, DeclaredCheck)
)
"""Each function that these modules declare with the decorator `check`."""


def diagnose(cluster: ClusterState | Survey) -> tuple[Finding, ...]:
    """Return the results of all checks: the worst first, then those that affect the most addresses."""
    survey = cluster if isinstance(cluster, Survey) else Survey(cluster)
    findings = link_effects_to_causes([finding for each in ALL_CHECKS for finding in each.run(survey)])
    if any(finding.severity == "error" for finding in findings):  # nobody should rebalance during an outage
        findings = [
            each for each in findings if (each.check, each.severity) != (addresses.SPREAD_CHECK, "note")
        ]
    return tuple(sorted(findings, key=_by_importance))


def _by_importance(finding: Finding) -> tuple[int, bool, int]:
    return (
        get_args(Severity).index(finding.severity),  # `error` is first
        finding.is_effect,
        -len(finding.subject_names("Address")),
    )
