"""Checks that the DHCP leases of Services are renewed, for `crier status` and `crier doctor`.

A pool with the entry `0.0.0.0/32` gets its addresses from the LAN's DHCP server.  The controller lists the
leases that it wants, each with a `revision` that identifies it, and with the server's `grant` once there is
one.  One speaker renews them, and publishes each result in its Kubernetes Lease; `cluster.leases` has these
objects.  The check `services` reports a Service that has got no DHCP lease at all.
"""

from __future__ import annotations

from collections.abc import Iterator

from crier.diagnosis.checks.survey import Survey, check
from crier.diagnosis.finding import Finding, make_subjects
from crier.kube.model.dynamic_pools import decode_report
from crier.ops.remedies import Remedy
from crier.ops.text import escape_and_cut, short_list
from crier.policy.dynamic_pools import find_newest_results


@check("dhcp")
def renewals(survey: Survey) -> Iterator[Finding]:
    """Report the addresses whose last renewal has failed.  Those with the same problem share a finding."""
    cluster = survey.cluster
    if not cluster.dynamic_pools.leases:
        return
    results = find_newest_results(decode_report(each.lan_report) for each in cluster.leases)
    failed: dict[str, list[str]] = {}
    for lease in cluster.dynamic_pools.leases:
        result = results.get(lease.revision)
        if lease.grant and result and result.problem and str(lease.grant.address) in cluster.services_by_vip:
            failed.setdefault(result.problem, []).append(str(lease.grant.address))
    for problem, addresses in failed.items():
        services = [key for address in addresses for key in cluster.services_by_vip[address]]
        yield Finding(
            "warning",
            f"the DHCP lease is not renewed: {escape_and_cut(problem)}",
            Remedy("check the DHCP server, before it gives the address to another host"),
            make_subjects("Address", *addresses) + make_subjects("Service", *services),
            grade="seen",
            about=f"{short_list(addresses)} ({short_list(services)})",
        )
