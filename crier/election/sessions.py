"""Recognizes Services whose *client sessions* span several connections, and break when the VIP moves.

Connection persistence keeps a client's open connections on the former node.  But its next connection enters
through the new node, which has another affinity table, and masquerades it to another source address.  An FTP
server refuses such a data connection.

All rules about sessions ask `find_sessions`, so a new way to declare them needs a change only there.
"""

from __future__ import annotations

from enum import Flag, auto

from crier.kube.model.service import Service


class Sessions(Flag):
    """The kinds of a Service's sessions.  With any kind, the VIP stays on its node during a hiccup."""

    NONE = 0
    AFFINITY = auto()
    """A client must always reach the same pod.  So no planned move happens, and no detour picks another."""
    PORT_RANGE = auto()
    """An open connection leads to further ones on other ports.  So a planned move waits for an idle VIP."""


def find_sessions(service: Service) -> Sessions:
    """Return the sessions that a Service declares.  Its pods do not matter: their number changes often."""
    sessions = Sessions.AFFINITY if service.session_affinity == "ClientIP" else Sessions.NONE
    return sessions | Sessions.PORT_RANGE if service.range_ports else sessions
