"""Builds what speakers report about real clients, and runs `explain` with it."""

from __future__ import annotations

from crier.documents.port_clients import ON_LAN, SERVED, UNREPLIED, PortClients
from crier_cli.why import command
from tests.crier_cli.builders import change_documents


def served(address, protocol, port, origin=ON_LAN):
    return PortClients(address, protocol, port, SERVED, served=(origin,))


def unreplied(address, protocol, port):
    return PortClients(address, protocol, port, UNREPLIED)


def stalled(address, port, origin=ON_LAN):
    return PortClients(address, "TCP", port, stalled=(origin,))


def with_clients(state, by_node):
    return change_documents(state, clients=lambda node: tuple(by_node.get(node, ())))


def explain(state, service, tests=None, local=(), clients=None, **options):
    """`clients`: the reports of each node."""
    return command.explain(
        with_clients(state, clients) if clients else state, service, tests, local, **options
    )
