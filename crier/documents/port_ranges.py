"""Tells a Service's main ports, which must be open, from those that its application may open on demand.

An FTP server always listens on port 21, but on a port of its passive range only while it awaits a client.
"""

from __future__ import annotations

from crier.kube.model.service import Service, ServicePort


def find_on_demand_ports(service: Service) -> frozenset[tuple[str, int]]:
    """Return the protocol and number of each port in a range.  If all are, the first is the main port."""
    ports, in_ranges = [(each.protocol, each.port) for each in service.ports], service.range_ports
    return frozenset(ports[1:]) if in_ranges.issuperset(ports) else in_ranges


def sort_main_ports_first(service: Service) -> list[ServicePort]:
    """Return the ports in the order of their tests, so that a range cannot use up a limit."""
    on_demand = find_on_demand_ports(service)
    return sorted(service.ports, key=lambda each: (each.protocol, each.port) in on_demand)
