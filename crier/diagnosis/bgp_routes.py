"""Finds out which BGP peers have been sent the routes of a Service, for `crier status` and `crier why`.

A ServiceBGPStatus object only says to which peers a node should announce the Service.  Whether the route was
sent depends on the BGP session, which the node's speaker reports in its `/status`.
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
from crier.ops.text import short_list

ESTABLISHED: Final = "Established"

PeersByNode = Mapping[str, tuple[str, ...]]
"""For each node, the names of the BGPPeers to which the node should announce a Service."""


def planned_peers(statuses: Iterable[ServiceBgpStatus]) -> dict[str, dict[str, tuple[str, ...]]]:
    """Return for each Service, by `namespace/name`, the peers to which each node should announce it."""
    planned: dict[str, dict[str, tuple[str, ...]]] = {}
    for status in statuses:
        if status.node and status.peers:
            planned.setdefault(status.status_service_key, {})[status.node] = status.peers
    return planned


def merge_peers(planned: Iterable[PeersByNode]) -> dict[str, tuple[str, ...]]:
    """Return the union of the peers of several Services, which share an address."""
    merged: dict[str, tuple[str, ...]] = {}
    for peers in planned:
        for node, names in peers.items():
            merged[node] = tuple(dict.fromkeys((*merged.get(node, ()), *names)))
    return merged


def session_problem(session: SpeakerBgpSession) -> str:
    """Return why a session does not carry all its routes; "" if it does."""
    if session.state != ESTABLISHED:
        return f"the session with {session.peer} is {session.state}"
    # `withheld` lists the IP versions whose routes the peer does not get.  `sent` and `wanted` count
    # prefixes.
    if session.withheld or session.sent < session.wanted:
        return f"the session with {session.peer} does not carry all routes"
    return ""


def describe_session_problem(problem: str, error: Explanation, *addresses: str) -> str:
    """Join a session's problem and the speaker's explanation into one text.

    The explanation can have the placeholder `{local}`.  It is replaced by `addresses`, the local addresses of
    all nodes with this problem.
    """
    return ": ".join(filter(None, (problem, error.problem))).replace("{local}", short_list(addresses))


class RouteReceivers:
    """Says from the BGP sessions of all speakers whether a node has sent a route to a peer."""

    def __init__(self, speakers: Iterable[Speaker]) -> None:
        self._sessions: dict[str, dict[str, SpeakerBgpSession]] = {
            speaker.node: {session.peer: session for session in speaker.document.bgp}
            for speaker in speakers
            if speaker.document is not None
        }

    def find_route_faults(self, peers: PeersByNode, address: str) -> dict[str, RouteFault]:
        """Return the nodes whose route to this address has reached no peer, with the first peer's fault."""
        problems: dict[str, RouteFault] = {}
        for node, names in peers.items():
            faults = [RouteFault(name, self.problem(node, name, address)) for name in names]
            if faults and all(fault.text for fault in faults):
                problems[node] = faults[0]
        return problems

    def problem(self, node: str, peer: str, address: str) -> str:
        """Return why a node has not sent the route for this address to a peer; "" if it has.

        If the node's speaker did not respond, its sessions are unknown, and count as working.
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
        # Older speakers report the error only as one text, which must be parsed.
        error = session.error or read_session_error(session.last_error)
        return describe_session_problem(session_problem(session), error, error.local)
