"""Finds out which BGP peers have received the routes of a Service.

A ServiceBGPStatus only says to which peers a node should announce the Service.  A peer gets the route only if
its session carries it.  The node's speaker reports the sessions.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from bgp_lite.errors import Explanation
from crier.diagnosis.legacy_messages import read_session_error
from crier.diagnosis.observations import RouteFault
from crier.inspect.cluster import Speaker
from crier.inspect.speaker_documents import SpeakerBgpSession
from crier.kube.model.states import ServiceBgpStatus
from crier.ops.text import some

ESTABLISHED: Final = "Established"

Peers = Mapping[str, tuple[str, ...]]
"""The BGPPeers to which each node should announce a Service."""


def planned_peers(statuses: Iterable[ServiceBgpStatus]) -> dict[str, dict[str, tuple[str, ...]]]:
    """Return the peers to which each node should announce each Service, by `namespace/name`."""
    planned: dict[str, dict[str, tuple[str, ...]]] = {}
    for status in statuses:
        if status.node and status.peers:
            planned.setdefault(status.status_service_key, {})[status.node] = status.peers
    return planned


def merge_peers(planned: Iterable[Peers]) -> dict[str, tuple[str, ...]]:
    """Return the peers of Services that share an address."""
    merged: dict[str, tuple[str, ...]] = {}
    for peers in planned:
        for node, names in peers.items():
            merged[node] = tuple(dict.fromkeys((*merged.get(node, ()), *names)))
    return merged


def session_problem(session: SpeakerBgpSession) -> str:
    """Return what is wrong if a peer gets no routes, or not all; "" if it gets all."""
    if session.state != ESTABLISHED:
        return f"the session with {session.peer} is {session.state}"
    if session.withheld or session.sent < session.wanted:
        return f"the session with {session.peer} does not carry all routes"
    return ""


def describe(problem: str, error: Explanation, *addresses: str) -> str:
    """Add the speaker's reason to a session's problem.  `addresses`: those of all nodes that have it."""
    return ": ".join(filter(None, (problem, error.problem))).replace("{local}", some(addresses))


class RouteReceivers:
    """The BGP sessions of all speakers."""

    def __init__(self, speakers: Iterable[Speaker]) -> None:
        self._sessions: dict[str, dict[str, SpeakerBgpSession]] = {
            speaker.node: {session.peer: session for session in speaker.document.bgp}
            for speaker in speakers
            if speaker.document is not None
        }

    def problems(self, peers: Peers, address: str) -> dict[str, RouteFault]:
        """Return the nodes whose route to this address has reached no peer, each with the first reason."""
        problems: dict[str, RouteFault] = {}
        for node, names in peers.items():
            faults = [RouteFault(name, self.problem(node, name, address)) for name in names]
            if faults and all(fault.text for fault in faults):
                problems[node] = faults[0]
        return problems

    def problem(self, node: str, peer: str, address: str) -> str:
        """Return why a peer has no route to this address from a node; "" if it has one.

        If the node's speaker did not answer, its sessions are unknown.  They then count as good.
        """
        sessions = self._sessions.get(node)
        if sessions is None:
            return ""
        session = sessions.get(peer)
        if session is None:
            return f"there is no session with {peer}"
        version = 6 if ":" in address else 4
        if session.state == ESTABLISHED and version not in session.withheld:
            return ""
        error = session.error or read_session_error(session.last_error)
        return describe(session_problem(session), error, error.local)
