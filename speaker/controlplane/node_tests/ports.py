"""Chooses the ports on which a node is tested, and the number of SYNs.  Does no I/O."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain, islice, zip_longest
from typing import Final

from crier.documents.lan_document import SYNS
from crier.kube.model.endpoints import EndpointSlice, find_usable_endpoints
from crier.kube.model.service import Service
from speaker.controlplane.l2.plan import PlannedService
from speaker.ipc.messages import TcpPort

SYNS_PER_POD: Final = 12
"""kube-proxy chooses pods at random.  With so many SYNs for each, it misses a pod once in 160,000 tests."""
MAX_SYNS: Final = 60
"""Largest number of SYNs for one port.  These still find a node that fails a tenth of the pods."""


def is_testable(service: Service) -> bool:
    """Return whether the Service has a TCP port, and no loadBalancerSourceRanges that could block a node."""
    return bool(service.tcp_ports) and not service.has_source_ranges


def choose_ports(services: Iterable[PlannedService], limit: int) -> dict[TcpPort, PlannedService]:
    """Return at most `limit` ports to test, beginning with the first of each Service and address."""
    by_address = (
        [(TcpPort(address, number), planned) for number in planned.service.tcp_ports[:limit]]
        for planned in services
        if is_testable(planned.service)
        for address in planned.addresses
    )
    return dict(islice(filter(None, chain(*zip_longest(*by_address))), limit))


def count_syns(slices: Iterable[EndpointSlice]) -> int:
    """Return the number of SYNs for each port with which a single test reaches all pods of a Service."""
    pods = len(list(find_usable_endpoints(slices)))
    return min(SYNS_PER_POD * pods, MAX_SYNS) if pods > 1 else SYNS
