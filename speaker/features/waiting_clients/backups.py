"""Keeps the lists of the nodes whose backup this speaker is, and says when to prompt whom.  Does no I/O.

The rules are those of all steps that cannot be undone: the node has been silent for `--connection-wait`, this
speaker was connected meanwhile, and the client's Service has a ready pod on a node that is not silent.

If the node returns without a reboot, the prompts stop, because its remaining connections are healthy.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from math import inf
from typing import Final

from crier.ops.dicts import put_as_newest
from speaker.features.waiting_clients import lists
from speaker.features.waiting_clients.lists import MAX_CONNECTIONS, Clients, Request, Update, VipPort
from speaker.ipc.dataplane_state import RETURN_TIME
from speaker.ipc.messages import MemberStatus

PROMPT_DELAYS: Final = (0.3, 0.9, 1.5, 4.0, 10.0, 30.0, 60.0, 100.0)
"""Seconds from the decision to each round of prompts.  The node that gets the replies may decide a little
later, Linux replies to one prompt in 0.5 s, and a BGP router may send the replies to the dead node for 90 s.
"""
MAX_NODES: Final = 8
"""Limit for the nodes whose lists are kept.  Usually they are two."""


@dataclass(slots=True)
class _Copy:
    """The list of a node that has not been given up."""

    start_id: int
    clients: dict[VipPort, bytes] = field(default_factory=dict)
    is_silent: bool = False
    silent_since: float = inf


@dataclass(slots=True)
class _Job:
    """The clients of a node that was silent for too long."""

    start_id: int
    clients: dict[VipPort, bytes]
    prompts_at: dict[VipPort, list[float]] = field(default_factory=dict)
    """The times of the remaining prompts.  A port is missing while its Service has no pod elsewhere."""
    returned_at: float = inf
    has_rebooted: bool = False
    counted: set[VipPort] = field(default_factory=set)

    @property
    def is_suspended(self) -> bool:
        return self.returned_at < inf and not self.has_rebooted


class Backups:
    """Has the lists of other nodes."""

    def __init__(self, me: str, connection_wait: float) -> None:
        self._me, self._wait = me, connection_wait
        self._members: dict[str, MemberStatus] = {}
        self._copies: dict[str, _Copy] = {}
        self._jobs: dict[str, _Job] = {}

    def handle_update(self, update: Update) -> bool:
        """Store a node's connections.  Return False if this speaker needs a complete list first."""
        if (member := self._members.get(update.sender)) is None:
            return True
        if update.is_complete:
            self._copies.pop(update.sender, None)
            if update.clients:
                put_as_newest(
                    self._copies, update.sender, _Copy(member.start_id, dict(update.clients)), MAX_NODES
                )
            return True
        copy = self._copies.get(update.sender)
        if copy is None or lists.count(copy.clients.items()) > 2 * MAX_CONNECTIONS:
            return False
        for port, clients in update.clients:
            copy.clients[port] = copy.clients.get(port, b"") + clients
        return True

    def handle_members(
        self, members: Iterable[MemberStatus], now: float, *, is_connected: bool
    ) -> list[tuple[str, Request]]:
        """Apply the data plane's report.  Return the messages for the nodes that have returned."""
        self._members = {each.name: each for each in members}
        for name, copy in self._copies.items():
            if member := self._members.get(name):
                copy.is_silent = _is_silent(member) or (copy.is_silent and not _replies(member))
            copy.silent_since = min(copy.silent_since, now) if copy.is_silent and is_connected else inf
        messages = []
        for name, job in self._jobs.items():
            if (member := self._members.get(name)) and member.reachable and not member.in_hiccup:
                if job.returned_at == inf:
                    messages.append((name, Request(self._me, has_prompted=bool(job.prompts_at))))
                job.returned_at = min(job.returned_at, now)
                job.has_rebooted |= member.start_id != job.start_id
        return messages

    def review(self, now: float) -> None:
        """Give up the nodes that have been silent for too long, and forget those that had only paused."""
        for name in [name for name, copy in self._copies.items() if now >= copy.silent_since + self._wait]:
            copy = self._copies.pop(name)
            put_as_newest(self._jobs, name, _Job(copy.start_id, copy.clients), MAX_NODES)
        self._jobs = {
            name: job
            for name, job in self._jobs.items()
            if not (job.is_suspended and now >= job.returned_at + RETURN_TIME)
            and (job.clients or job.returned_at == inf)
        }

    def list_waiting_ports(self) -> set[VipPort]:
        """Return the ports for which `handle_pods` must say whether their Service has a pod."""
        return {port for job in self._jobs.values() for port in job.clients.keys() - job.prompts_at.keys()}

    def handle_pods(self, pod_nodes: Mapping[VipPort, AbstractSet[str]], now: float) -> None:
        """Schedule the prompts of the waiting ports.  `pod_nodes` lacks those that belong to no Service."""
        silent = {name for name, job in self._jobs.items() if job.returned_at == inf}
        silent.update(name for name, member in self._members.items() if _is_silent(member))
        for job in self._jobs.values():
            for port in job.clients.keys() - job.prompts_at.keys():
                if port not in pod_nodes:
                    del job.clients[port]
                elif pod_nodes[port] - silent and not job.is_suspended:
                    job.prompts_at[port] = [now + delay for delay in PROMPT_DELAYS]

    def take_first_prompts(self, now: float) -> dict[str, int]:
        """Return for each node how many of its clients `take_due` will now prompt for the first time."""
        counts = {}
        for name, job in self._jobs.items():
            due = {port for port, times in job.prompts_at.items() if times and now >= times[0]} - job.counted
            if due and not job.is_suspended:
                job.counted |= due
                counts[name] = lists.count((port, job.clients[port]) for port in due)
        return counts

    def take_due(self, now: float) -> list[Clients]:
        """Return the clients to prompt now."""
        due: list[Clients] = []
        for job in (each for each in self._jobs.values() if not each.is_suspended):
            for port, times in job.prompts_at.items():
                if times and now >= times[0]:
                    times[:] = [time for time in times if time > now]
                    due.append({port: job.clients[port] if times else job.clients.pop(port)})
        return due

    def find_next_deadline(self) -> float:
        times = [copy.silent_since + self._wait for copy in self._copies.values()]
        for job in self._jobs.values():
            if job.is_suspended:
                times.append(job.returned_at + RETURN_TIME)
            else:
                times += [each[0] for each in job.prompts_at.values() if each]
        return min(times, default=inf)


def _is_silent(member: MemberStatus) -> bool:
    return member.in_hiccup or (member.down and not member.reachable)


def _replies(member: MemberStatus) -> bool:
    return member.reachable or member.away
