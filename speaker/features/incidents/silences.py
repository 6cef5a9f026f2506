"""Turns absences into incidents: silences of other nodes, and outages of the network.  Does no I/O.

A silence shows no cause, so the node itself tells it: each speaker gossips its `Interruptions`.

    after the silence, the node has     cause
    another boot ID                     reboot
    counted an outage of its network    cut off
    counted a pause                     pause
    both                                pause, if that explains half of the silence
    none of these                       unknown

An interruption counts only if it has certainly begun before the node's return.

While this node's network is down, all peers seem silent.  Such a silence is *doubtful*.  It counts only if it
outlasts the outage (`outage.py`), or if the node has paused or rebooted.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from collections.abc import Set as AbstractSet
from math import inf
from typing import Any, Final, NamedTuple

from msgspec import Struct, field
from msgspec.structs import replace

from crier.kube.model.incidents import MAX_WITNESSES, Cause, Connections, Incident, Kind, Takeover, sign
from crier.kube.model.node import Node
from speaker.features.incidents.journal import SHORT_TIME, Journal
from speaker.features.incidents.outage import ROLL_CALL_TIME, Outage
from speaker.ipc.absences import HEARTBEAT, Absence, NodeState, OwnSide
from speaker.ipc.messages import Members, MemberStatus

MIN_SILENCE: Final = 1.0
"""Seconds of the shortest silence that is an incident although it has hurt nobody, and of a return."""
MAX_DETECTION_TIME: Final = 1.5
MAX_HANG_DETECTION_TIME: Final = 6.0
"""Seconds after a node's last reply within which this speaker notices its silence, unless it is blind."""
SETTLE_TIME: Final = 5.0
"""Seconds after a return within which peers are heard again, and the features have counted connections."""
READY_TIME: Final = 120.0
"""Seconds for which a Node must be ready to end a silence for which the data plane has no absence."""

_OUT_OF_SERVICE: Final = {NodeState.HUNG, NodeState.SILENT, NodeState.DEAD, NodeState.REPLYING}
"""The states that are an incident.  STOPPING is mostly planned, and neither begins nor ends one."""
_FINAL_STATES: Final = {NodeState.RETURNED, NodeState.REBOOTED, NodeState.UNWATCHED}


class _Interruption(NamedTuple):
    """A pause or an outage that a speaker has just gossiped."""

    seconds: float
    cause: Cause


class _Silence(Struct):
    incident: Incident
    noticed_at: float
    interruptions: dict[str, float] = field(default_factory=dict)
    """For each cause that the node has told meanwhile, the most seconds."""
    is_resumed: bool = False
    """True if no speaker has watched for a while, in which the node may have been back."""
    back_at: float = inf
    speaker_back_at: float = inf
    """Later than `back_at` if the node works without its speaker.  Only that speaker tells the cause."""
    is_over: bool = False
    is_doubtful: bool = False
    unready_at: float = inf
    """When its Node was last seen not ready; infinite if the data plane follows the node."""

    def update(self, **fields: Any) -> None:
        self.incident = replace(self.incident, **fields)

    def find_cause(self) -> str:
        """Prefer a pause, because a node also counts as cut off while it is the others that have failed."""
        paused, cut_off = (self.interruptions.get(each, 0.0) for each in (Cause.PAUSE, Cause.CUT_OFF))
        explains_half = paused and 2 * paused >= min(cut_off, self.back_at - self.noticed_at)
        return self.incident.cause or (Cause.PAUSE if explains_half else Cause.CUT_OFF if cut_off else "")


class Silences:
    """Follows the nodes that are silent, or have just returned."""

    def __init__(self, me: str, journal: Journal) -> None:
        self._me, self._journal = me, journal
        self._silences: dict[str, _Silence] = {}
        self._members: dict[str, MemberStatus] = {}
        self._counted: dict[str, MemberStatus] = {}
        """The same, and the last status of each silent node that gossip has forgotten."""
        self._absences: AbstractSet[Absence] = frozenset()
        self._outage: Outage | None = None
        self._blind = -inf, inf
        """When this speaker's last pause began and ended.  The time before it has joined counts as one."""
        self.rank = 0
        """This speaker's place among the reachable ones by name.  The first ones are the witnesses."""

    @property
    def silent_nodes(self) -> frozenset[str]:
        silences = self._silences.items()
        return frozenset(name for name, each in silences if each.back_at == inf and not each.is_doubtful)

    @property
    def has_silences(self) -> bool:
        return bool(self._silences)

    def needs_review(self, now: float) -> bool:
        """Return whether the passing of time alone can change something."""
        return self._outage is not None or any(
            each.back_at < inf or each.unready_at < now or now <= each.noticed_at + 2 * SHORT_TIME
            for each in self._silences.values()
        )

    def resume(self, incident: Incident, now: float) -> None:
        """Go on with a silence that an earlier speaker has reported."""
        name, known = incident.subject, self._silences.get(incident.subject)
        if known is not None and known.incident.kind == Kind.NODE:
            known.incident, known.is_resumed = incident, True
            return
        self._silences[name] = silence = _Silence(incident, incident.begin, is_resumed=True, unready_at=now)
        if _is_back(self._members.get(name)):
            self._follow(silence, NodeState.UNWATCHED, now)

    def handle_members(self, members: Members, nodes: Mapping[str, Node], now: float) -> list[str]:
        """Apply the data plane's report.  Return the nodes that have just gone silent."""
        self._members = {each.name: each for each in members.members}
        self.rank = sum(each.name < self._me and _is_back(each) for each in members.members)
        changed = [each for each in members.absences if each not in self._absences]
        self._absences, begun = frozenset(members.absences), []
        for absence in changed:
            name, silence = absence.node, self._silences.get(absence.node)
            age = members.silence_ages.get(name, 0.0)
            is_new = silence is None or silence.is_over or now - age >= silence.back_at + MIN_SILENCE
            if is_new and absence.state in _OUT_OF_SERVICE:
                self._begin(absence, age, nodes.get(name), now)
                begun.append(name)
            elif silence is not None and not silence.is_over:
                self._follow(silence, absence.state, now)
        self._note_new_interruptions(now)
        if self._blind[1] == inf:  # the peers may still list a node as alive that has failed before
            self._blind = max(now - SHORT_TIME, 0.0), now if members.joined else inf
        if now < self._blind[1] + MAX_DETECTION_TIME:
            self._blur_times(self._blind[0], now)
        self._follow_own_network(members.own_side, has_lost_nodes=bool(begun), now=now)
        return begun

    def _note_new_interruptions(self, now: float) -> None:
        for name, member in self._members.items():
            for interruption in _list_interruptions(self._counted.get(name, member), member):
                self._note_interruption(name, interruption, now)
        self._counted = {name: self._counted[name] for name in self._counted.keys() & self._silences}
        self._counted |= self._members

    def _note_interruption(self, name: str, interruption: _Interruption, now: float) -> None:
        """Relate it to the node's silence and to this speaker's outage.  It has ended by now."""
        latest_begin = now - interruption.seconds
        cause, silence = interruption.cause, self._silences.get(name)
        has_missed_me = cause == Cause.CUT_OFF and now < self._blind[1] + MAX_DETECTION_TIME
        if silence and latest_begin < silence.back_at and not has_missed_me:
            silence.interruptions[cause] = max(silence.interruptions.get(cause, 0.0), interruption.seconds)
        if cause == Cause.PAUSE and name == self._me:
            self._note_own_pause(latest_begin, now)
        if self._outage is not None:
            self._outage.note_interruption(name, cause, interruption.seconds, now)

    def _note_own_pause(self, latest_begin: float, now: float) -> None:
        self._blind = latest_begin - HEARTBEAT, now
        for silence in self._silences.values():
            is_old = silence.noticed_at <= now - SETTLE_TIME
            silence.is_resumed |= is_old and silence.speaker_back_at > latest_begin

    def _begin(self, absence: Absence, age: float, node: Node | None, now: float) -> None:
        """Begin a node's silence.  `age`: the seconds since its speaker's last reply."""
        name, is_hung = absence.node, absence.state is NodeState.HUNG
        begin, is_begin_unknown = (
            now - age,
            age > (MAX_HANG_DETECTION_TIME if is_hung else MAX_DETECTION_TIME),
        )
        if earlier := self._silences.get(name):
            self._finish(earlier)
            if not earlier.is_over:  # it was back so briefly that no watcher may have followed it
                begin, is_begin_unknown = earlier.back_at, True
        incident = Incident(
            kind=Kind.NODE,
            subject=name,
            begin=round(begin, 3),
            is_begin_unknown=is_begin_unknown,
            is_planned=node is not None and node.cordoned,
            detail="its kernel replied, but its programs stood still" if is_hung else "",
        )
        self._silences[name] = _Silence(sign(incident, self._journal.witness), now)

    def _follow(self, silence: _Silence, state: NodeState, now: float) -> None:
        silence.unready_at = inf
        if state in _OUT_OF_SERVICE:
            silence.back_at = silence.speaker_back_at = inf
            silence.update(is_end_unknown=False)
        elif state is NodeState.AWAY:
            silence.back_at, silence.speaker_back_at = min(silence.back_at, now), inf
        elif state is NodeState.STOPPING and silence.back_at < silence.speaker_back_at == inf:
            silence.back_at = inf  # the kernel that has replied may have been booting
            silence.update(is_end_unknown=True)
        elif state not in (NodeState.STOPPING, NodeState.REMOVED):
            silence.is_over = state in _FINAL_STATES
            silence.speaker_back_at = min(silence.speaker_back_at, now)
            silence.back_at = min(silence.back_at, now)
        if state is NodeState.REBOOTED:  # so a kernel that has replied meanwhile was only booting
            silence.back_at = silence.speaker_back_at
            silence.update(cause=Cause.REBOOT)
        elif state is NodeState.UNWATCHED:
            silence.update(is_end_unknown=True)

    def _blur_times(self, since: float, now: float) -> None:
        """Keep only bounds for what this speaker has just noticed, because it was blind since that time."""
        for silence in self._silences.values():
            if silence.noticed_at > now - SETTLE_TIME and not silence.is_resumed:
                silence.update(begin=min(silence.incident.begin, round(since, 3)), is_begin_unknown=True)
            if now - SETTLE_TIME < silence.back_at < inf:
                silence.update(is_end_unknown=True)

    def _follow_own_network(self, side: OwnSide, *, has_lost_nodes: bool, now: float) -> None:
        # An outage can be too short for the roll call to notice it.
        heard = ((each.reachable or each.away) and not each.in_hiccup for each in self._members.values())
        is_minority = has_lost_nodes and 2 * sum(heard) < len(self._members)
        is_blind, outage = side is OwnSide.CUT_OFF or is_minority, self._outage
        young = [each for each in self._silences.values() if now < each.noticed_at + SETTLE_TIME]
        is_confirmed = outage is not None and self._me in outage.shared
        if is_blind and (outage is None or outage.end < now - (0 if is_confirmed else ROLL_CALL_TIME)):
            if outage is not None:
                self._judge_outage(outage, now)
            self._outage = outage = self._begin_outage(young, now)
        if outage is None:
            return
        outage.was_cut_off |= side is OwnSide.CUT_OFF
        outage.end = inf if is_blind else min(outage.end, now)
        for silence in (each for each in young if is_blind and each.back_at == inf):
            silence.is_doubtful = True
            outage.lost.add(silence.incident.subject)
        if now < outage.end + 1:
            self._blur_times(outage.begin, now)

    def _begin_outage(self, young: Iterable[_Silence], now: float) -> Outage:
        """Date an outage by the median of the new silences, because some may be faults of single nodes."""
        lost = {each.incident.subject: each.incident for each in young if each.back_at == inf}
        begins = sorted((each.begin, each.is_begin_unknown) for each in lost.values())
        median = begins[len(begins) // 2] if begins else (now - ROLL_CALL_TIME, True)
        living = self._members.keys() - (self.silent_nodes - lost.keys())
        return Outage(*median, living)

    def add_services(self, node: str, services: Iterable[str], *, have_moved: bool = False) -> None:
        if silence := self._silences.get(node):
            new, incident = dict.fromkeys(services, 0.0), silence.incident
            silence.update(services=incident.services | new, moved=incident.moved + tuple(new) * have_moved)

    def add_takeovers(
        self, node: str, new_owners: Mapping[str, str], services: Iterable[str], now: float
    ) -> None:
        """Note the new owner of each VIP that has left a node.  Only those from a silent node count."""
        if (silence := self._silences.get(node)) and silence.back_at == inf:
            after_ms = max(0, round(1000 * (now - silence.incident.begin)))
            new = {address: Takeover(owner, after_ms) for address, owner in new_owners.items()}
            silence.update(takeovers=new | silence.incident.takeovers)
            self.add_services(node, services, have_moved=True)

    def add_connections(self, node: str, service: str, connections: Connections, now: float) -> None:
        """Count for a node's silence.  Without one, ended connections are an incident of their own."""
        witness, has_reset = self._journal.witness, connections.reset or connections.prompted
        if node not in self._silences and has_reset:
            late = Incident(kind=Kind.CONNECTIONS, subject=node, begin=now, is_planned=node == self._me)
            self._silences[node] = _Silence(late, now, back_at=now, speaker_back_at=now, is_over=True)
        if silence := self._silences.get(node):
            incident = silence.incident
            silence.update(
                connections={witness: incident.connections.get(witness, Connections()) + connections}
            )
            if has_reset and service:
                resets = incident.resets.get(witness, {})
                silence.update(
                    resets={witness: resets | {service: resets.get(service, Connections()) + connections}}
                )
                self.add_services(node, [service])

    def review(self, nodes: Mapping[str, Node], now: float) -> None:
        """Give the journal what has ended, and what has lasted for long."""
        outage = self._outage
        is_alone = outage is not None and outage.end == inf
        has_rejoined = outage is None or now >= outage.end + SETTLE_TIME
        for name, silence in list(self._silences.items()):
            if silence.unready_at < inf and not silence.is_over:
                self._follow_resumed(silence, nodes.get(name), now)
            if has_rejoined and self._outlasts_doubt(silence):
                silence.is_doubtful = False
            is_long = now >= silence.noticed_at + SHORT_TIME and not silence.is_doubtful
            if now >= silence.speaker_back_at + SETTLE_TIME or (name not in nodes and silence.back_at < inf):
                self._finish(self._silences.pop(name))
            elif name not in nodes and not is_alone:
                del self._silences[name]
                if is_long or silence.incident.resets:
                    self._report(replace(silence.incident, end=now, cause=Cause.REMOVED))
            elif is_long and silence.back_at == inf:
                self._report(silence.incident)
        if outage is not None and has_rejoined:
            self._judge_outage(outage, now)

    def _outlasts_doubt(self, silence: _Silence) -> bool:
        """Return whether a silence still lasts, or was so long that the roll call would have noticed."""
        was_connected = self._outage is not None and not self._outage.was_cut_off
        return silence.back_at == inf or (
            was_connected and silence.back_at > silence.noticed_at + ROLL_CALL_TIME
        )

    def _follow_resumed(self, silence: _Silence, node: Node | None, now: float) -> None:
        if _is_back(self._members.get(silence.incident.subject)):
            self._follow(silence, NodeState.RETURNED, now)
        elif node is None or not node.ready:
            silence.unready_at = now
        elif now >= silence.unready_at + READY_TIME:
            self._follow(silence, NodeState.UNWATCHED, now)

    def _judge_outage(self, outage: Outage, now: float) -> None:
        """Report the outage once most nodes say that they have had it, too.  A late port delays that."""
        if incident := outage.make_incident(self._me):
            self._report(incident)
        if incident or outage.peers.isdisjoint(self._silences) or now >= outage.end + 4 * SHORT_TIME:
            self._outage = None

    def _finish(self, silence: _Silence) -> None:
        cause = silence.find_cause()
        is_end_unknown = silence.incident.is_end_unknown or silence.is_resumed
        # The kernel of a paused node can reply while its programs still stand still.
        has_paused = cause == Cause.PAUSE and silence.speaker_back_at < inf
        end = silence.speaker_back_at if has_paused else silence.back_at
        incident = replace(silence.incident, end=end, is_end_unknown=is_end_unknown, cause=cause)
        counts = not silence.is_doubtful or cause == Cause.PAUSE
        is_noticeable = incident.takeovers or incident.end >= silence.noticed_at + MIN_SILENCE
        if cause == Cause.REBOOT or incident.resets or (counts and is_noticeable):
            self._report(incident)

    def _report(self, incident: Incident) -> None:
        """Report as one of the witnesses.  A former witness still reports the end."""
        is_known = any(each.id == incident.id for each in self._journal.incidents)
        if self.rank < MAX_WITNESSES or is_known or incident.subject == self._me:
            self._journal.put(incident)


def _is_back(member: MemberStatus | None) -> bool:
    return member is not None and member.reachable and not member.in_hiccup


def _list_interruptions(before: MemberStatus, after: MemberStatus) -> Iterator[_Interruption]:
    """Yield a speaker's interruptions between two of its statuses; none if another speaker has started."""
    old, new = before.interruptions, after.interruptions
    if before.start_id != after.start_id:
        return
    if new.pauses != old.pauses:
        yield _Interruption(new.pause_ms / 1000, Cause.PAUSE)
    if new.outages != old.outages:
        yield _Interruption(new.outage_ms / 1000, Cause.CUT_OFF)
