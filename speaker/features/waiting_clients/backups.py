"""Keeps the lists of the nodes whose backup this speaker is, and says when to prompt whom.  Does no I/O.

The prompts begin when the data plane calls a silent node overdue or rebooted (`dataplane/peers/absences.py`),
and the client's Service has a ready pod on a node that is not silent.

If the node returns without a reboot, the prompts stop, because its remaining connections are healthy.  After
an outage of this speaker's own network they begin again, because the outage may have swallowed them.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from math import inf
from typing import Final

from msgspec import Struct, field

from crier.net.prompts import schedule_rounds
from crier.ops.dicts import put_as_newest
from speaker.features.waiting_clients import lists
from speaker.features.waiting_clients.lists import MAX_CONNECTIONS, Clients, Request, Update, VipPort
from speaker.ipc.absences import DEAD_STATES, Absence, NodeState, OwnSide
from speaker.ipc.messages import MemberStatus

PROMPT_DELAYS: Final = (0.3, 0.9, 1.5, 4.0, 10.0, 30.0, 60.0, 100.0)
"""Seconds from the decision to each round of prompts.  The node that gets the replies may decide a little
later, Linux replies to one prompt in 0.5 s, and a BGP router may send the replies to the dead node for 90 s.
"""
MAX_NODES: Final = 8
"""Limit for the nodes whose lists are kept.  Usually they are two."""
_WITHOUT_PODS: Final = {NodeState.SILENT, *DEAD_STATES, NodeState.REPLYING}
"""The states in which a node's pods are no use."""
_WITH_SPEAKER: Final = {NodeState.UNPLUGGED, NodeState.RETURNING, NodeState.RETURNED, NodeState.REBOOTED}


def _needs_prompts(absence: Absence) -> bool:
    """Return whether the connections that had entered through a node may be over."""
    may_have_booted = absence.state in _WITHOUT_PODS or absence.state is NodeState.UNWATCHED
    return absence.state is NodeState.REBOOTED or (may_have_booted and absence.is_overdue)


def _add_clients(known: dict[VipPort, bytes], further: Iterable[tuple[VipPort, bytes]]) -> None:
    for port, clients in further:
        known[port] = known.get(port, b"") + clients


class _Job(Struct):
    """The clients of a node that was silent for too long, or has rebooted."""

    absence: Absence
    clients: dict[VipPort, bytes]
    prompts_at: dict[VipPort, list[float]] = field(default_factory=dict)
    """The times of the remaining prompts.  A port is missing while its Service has no pod elsewhere."""
    counted: set[VipPort] = field(default_factory=set)
    """The ports whose clients have had a prompt."""

    @property
    def is_suspended(self) -> bool:
        return not _needs_prompts(self.absence)


class Backups:
    """Has the lists of other nodes."""

    def __init__(self, me: str, *, is_restarted: bool = False) -> None:
        """`is_restarted`: an earlier control plane of this speaker may have had lists."""
        self._me, self._must_request_lists = me, is_restarted
        self._members: AbstractSet[str] = frozenset()
        self._is_connected = True
        self._absences: dict[int, Absence] = {}
        self._copies: dict[str, dict[VipPort, bytes]] = {}
        self._jobs: dict[int, _Job] = {}
        """By the ID of the absence."""

    def handle_update(self, update: Update) -> bool:
        """Store a node's connections.  Return False if this speaker needs a complete list first."""
        if update.sender not in self._members:
            return True
        if update.is_complete:
            self._copies.pop(update.sender, None)
            if update.clients:
                put_as_newest(self._copies, update.sender, dict(update.clients), MAX_NODES)
            return True
        copy = self._copies.get(update.sender)
        if copy is None or lists.count(copy.items()) > 2 * MAX_CONNECTIONS:
            return False
        _add_clients(copy, update.clients)
        return True

    def handle_members(
        self, members: Sequence[MemberStatus], absences: Iterable[Absence], own_side: OwnSide
    ) -> list[tuple[str, Request]]:
        """Apply the data plane's report.  Return the requests for the lists that this speaker has dropped."""
        self._members = {each.name for each in members}
        before, self._absences = self._absences, {each.id: each for each in absences}
        messages = self._request_lists(members) if self._must_request_lists else []
        for absence in self._absences.values():
            if absence != before.get(absence.id):
                messages += self._handle_absence(absence)
        self._end_jobs()
        was_connected, self._is_connected = self._is_connected, own_side is OwnSide.CONNECTED
        if self._is_connected and not was_connected:
            for job in self._jobs.values():
                job.prompts_at.clear()
        return messages

    def _request_lists(self, members: Iterable[MemberStatus]) -> list[tuple[str, Request]]:
        """Ask the speakers before this one by name, because each node chooses the next ones as backups."""
        peers = [each.name for each in members if each.reachable and each.start_id and each.name != self._me]
        self._must_request_lists = not peers
        in_order = sorted(peers, key=lambda name: (name < self._me, name))
        return [(name, Request(self._me)) for name in in_order[-MAX_NODES:]]

    def _handle_absence(self, absence: Absence) -> list[tuple[str, Request]]:
        """Begin or continue a node's job.  A node that was back for a moment may have sent a new list."""
        job = self._jobs.get(absence.id)
        if _needs_prompts(absence) and absence.node in self._copies and (job is None or job.is_suspended):
            clients = job.clients if job is not None else {}
            _add_clients(clients, self._copies.pop(absence.node).items())
            put_as_newest(self._jobs, absence.id, _Job(absence, clients), MAX_NODES)
        if job is None:
            return []
        has_returned = absence.state in _WITH_SPEAKER and job.absence.state not in _WITH_SPEAKER
        job.absence = absence
        return [(absence.node, Request(self._me, has_prompted=bool(job.counted)))] if has_returned else []

    def _end_jobs(self) -> None:
        """Keep the list of a node that had only paused, because it may die before it has sent a new one."""
        for key, job in list(self._jobs.items()):
            if not self._is_needed(job):
                del self._jobs[key]
                if job.clients and job.absence.node not in self._copies:
                    put_as_newest(self._copies, job.absence.node, job.clients, MAX_NODES)

    def _is_needed(self, job: _Job) -> bool:
        """Return False if the node had only paused, or if it is back and its clients have had all prompts."""
        is_reported = job.absence.id in self._absences
        if job.is_suspended:
            return is_reported and job.absence.state is not NodeState.RETURNED
        return bool(job.clients) or (is_reported and job.absence.state in _WITHOUT_PODS)

    def list_waiting_ports(self) -> set[VipPort]:
        """Return the ports for which `handle_pods` must say whether their Service has a pod."""
        return {port for job in self._jobs.values() for port in job.clients.keys() - job.prompts_at.keys()}

    def handle_pods(self, pod_nodes: Mapping[VipPort, AbstractSet[str]], now: float) -> None:
        """Schedule the prompts of the waiting ports.  `pod_nodes` lacks those that belong to no Service."""
        silent = {each.node for each in self._absences.values() if each.state in _WITHOUT_PODS}
        silent.update(
            job.absence.node for job in self._jobs.values() if job.absence.state is NodeState.REMOVED
        )
        for job in self._jobs.values():
            for port in job.clients.keys() - job.prompts_at.keys():
                if port not in pod_nodes:
                    del job.clients[port]
                elif pod_nodes[port] - silent and not job.is_suspended:
                    busiest = lists.count_of_busiest_host(port, job.clients[port])
                    job.prompts_at[port] = [now + delay for delay in schedule_rounds(busiest, PROMPT_DELAYS)]

    def take_first_prompts(self, now: float) -> dict[str, Clients]:
        """Return for each node the clients that `take_due` will now prompt for the first time."""
        first: dict[str, Clients] = {}
        for job in self._jobs.values():
            due = {port for port, times in job.prompts_at.items() if times and now >= times[0]} - job.counted
            if due and not job.is_suspended:
                job.counted |= due
                first[job.absence.node] = {port: job.clients[port] for port in due}
        return first

    def take_due(self, now: float) -> list[Clients]:
        """Return the clients to prompt now."""
        due: list[Clients] = []
        for job in (each for each in self._jobs.values() if not each.is_suspended):
            for port, times in job.prompts_at.items():
                if times and now >= times[0]:
                    times[:] = [time for time in times if time > now]
                    due.append({port: job.clients[port]})
                    if not times and self._is_connected:
                        del job.clients[port]
        return due

    def find_next_deadline(self) -> float:
        jobs = (job for job in self._jobs.values() if not job.is_suspended)
        return min((times[0] for job in jobs for times in job.prompts_at.values() if times), default=inf)
