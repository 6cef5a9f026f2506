"""Recognizes Services whose *sessions* span several connections, so that a move of the VIP breaks them.

Connection persistence keeps a client's open connections on the former node.  But its next connection enters
through the new node, which has another affinity table, and masquerades it to another source address.  An FTP
server refuses such a data connection.
"""

from __future__ import annotations

from crier.kube.model.service import Service


def has_affinity(service: Service) -> bool:
    return service.session_affinity == "ClientIP"


def has_sessions(service: Service) -> bool:
    """Return whether a Service declares sessions.  Its pods do not matter: their number changes often."""
    return has_affinity(service) or bool(service.range_ports)
