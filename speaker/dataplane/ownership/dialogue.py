"""Exchanges records and questions with the other speakers.  Does no I/O.

It passes their messages to `Ownership`, and turns `Ownership`'s effects into messages.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from ipaddress import ip_address
from itertools import islice
from typing import Final, NamedTuple

from memberlist import Conflict, Event, Lagged, Silent, UserMessage
from speaker.dataplane.l2.answers import pack
from speaker.dataplane.ownership import messages
from speaker.dataplane.ownership.core import Ownership
from speaker.dataplane.ownership.effects import (
    AskPredecessor,
    AskSuccessor,
    CheckAnswers,
    Effect,
    NoteAnswer,
    Send,
    StartAnswering,
    TellRecord,
)
from speaker.dataplane.ownership.record import Record, group, ungroup
from speaker.dataplane.peers.away_nodes import MAX_CLAIMS, Target
from speaker.dataplane.peers.metadata import AwayNode
from speaker.dataplane.peers.view import Peers

ANSWER_TIMEOUT: Final = 1.0
"""Seconds after a question for which its answer is accepted."""
MANY: Final = 1000
"""A regular push/pull has no records if there are more.  Speakers that run know them already."""
SLICE: Final = 256
"""Number of records of a push/pull that are handled at once."""


class _Question(NamedTuple):
    speaker: str
    addresses: tuple[bytes, ...]
    at: float


class Dialogue:
    """The methods that return effects may return all kinds.  Pass these to `address`."""

    def __init__(self, ownership: Ownership, peers: Peers, rng: random.Random) -> None:
        self._me, self._ownership, self._peers, self._rng = ownership.me, ownership, peers, rng
        self.texts: Mapping[bytes, str] = {}
        """The VIPs of the desired state, by their bytes."""
        self._questions: dict[int, _Question] = {}
        """The questions that wait for a reply, by their number, the oldest first."""

    # ---------------------------------------------------------------------------------------- inputs

    def handle(self, event: Event, now: float, unix_time: float) -> list[Effect]:
        """Handle an event of gossip.  Raises BadHandoverMessage if it is an invalid message.

        A change of a member waits for `catch_up`, because the next event may be about the same one.
        """
        match event:
            case UserMessage(payload):
                # After a cut, all members return and send a message.  A new view for each would take seconds
                # in a large cluster.  So a message counts as if it had come before gossip's pending news.
                return self._receive(messages.decode(payload), now, unix_time)
            case Silent(node):
                effects = self.catch_up(now)
                if self._query_silent(node.name, now):
                    successors = self._ownership.list_successors(node.name) - {self._me}
                    effects.append(_send(sorted(successors), messages.SilentSpeaker(node.name)))
                return effects
            case Conflict() | Lagged():
                return []
            case _:
                self._peers.notice(event.node.name)
                return []

    def catch_up(self, now: float) -> list[Effect]:
        """Let `Ownership` decide again if members have changed.  It takes over the VIPs of dead ones."""
        if not self._peers.is_outdated:
            return []
        return self._ownership.update_members(self._peers.refresh(now), now)

    def _query_silent(self, name: str, now: float) -> bool:
        is_new = self._peers.kernels.speaker_silent(name, now)
        self._peers.is_outdated |= is_new
        return is_new

    def _receive(
        self, message: messages.HandoverMessage | None, now: float, unix_time: float
    ) -> list[Effect]:
        match message:
            case messages.Records(sender, groups):
                # The away nodes come first.  Otherwise their VIPs would seem to have no owner that works.
                # That costs a new view of the peers, so it happens only if the message names some.
                effects = self._learn_away(message, now) if message.away else []
                return effects + self._learn(ungroup(groups, unix_time), sender or None, now)
            case messages.Question(number, sender, addresses, takes_over):
                vips = self._to_texts(addresses)
                answered, effects = self._ownership.asked(vips, sender, now, takes_over=takes_over)
                if answered is not None:
                    effects.append(_send([sender], messages.Confirmation(number, tuple(map(pack, answered)))))
                return effects
            case messages.Confirmation():
                return self._confirm(message, now)
            case messages.Unanswered(owner):
                self._peers.give_up(owner)
            case messages.SilentSpeaker(name):
                self._query_silent(name, now)
            case messages.Unheard(sender, address):
                return [CheckAnswers(vip, sender) for vip in self._to_texts([address])]
            case messages.Heard(address):
                return [NoteAnswer(vip) for vip in self._to_texts([address])]
        return []

    def _confirm(self, reply: messages.Confirmation, now: float) -> list[Effect]:
        # A repeated or late reply may describe a state that is over.  This speaker could stop for nothing.
        question = self._questions.pop(reply.number, None)
        if question is None or now - question.at >= ANSWER_TIMEOUT:
            return []
        speaker, asked, _ = question
        answered = self._to_texts(address for address in asked if address in reply.addresses)
        others = self._to_texts(address for address in asked if address not in reply.addresses)
        effects = self._ownership.replied(answered, speaker, now, answers=True)
        return effects + self._ownership.replied(others, speaker, now, answers=False)

    def _learn_away(self, message: messages.Records, now: float) -> list[Effect]:
        self._peers.claim(((node.name, Target(node.address, node.mac)) for node in message.away), now)
        return self.catch_up(now)

    def _learn(self, records: Iterable[tuple[bytes, Record]], sender: str | None, now: float) -> list[Effect]:
        named = ((self.texts.get(address) or str(ip_address(address)), each) for address, each in records)
        return self._ownership.learn(named, now, sender)

    def _to_texts(self, addresses: Iterable[bytes]) -> list[str]:
        """Return the VIPs as texts, without those that are not in the desired state."""
        return [self.texts[address] for address in addresses if address in self.texts]

    # ------------------------------------------------------------------------------------- push/pull

    def get_state(self, *, join: bool) -> bytes:
        """Return the records and the away nodes.  `join`: True if one of both speakers has just started."""
        records: dict[bytes, Record] = {}
        if join or len(self.texts) <= MANY:
            records = {pack(address): record for address, record in self._ownership.records()}
        return messages.encode(messages.Records("", group(records), self._list_away(self._peers.view.away)))

    def merge_state(
        self, state: bytes, clock: Callable[[], float], unix_time: float
    ) -> Iterator[list[Effect]]:
        """Handle the same from another speaker, a slice at a time.  Raises BadHandoverMessage."""
        message = messages.decode(state, messages.MAX_SIZE)
        if isinstance(message, messages.Records):
            yield self._learn_away(message, clock())
            records = ungroup(message.groups, unix_time)
            while part := tuple(islice(records, SLICE)):
                yield self._learn(part, None, clock())

    def _list_away(self, names: Iterable[str]) -> tuple[AwayNode, ...]:
        targets = self._peers.kernels.targets
        away = (AwayNode(name, *target) for name in sorted(names) for target in targets(name)[:1])
        return tuple(islice(away, MAX_CLAIMS))

    # --------------------------------------------------------------------------------------- outputs

    def address(self, effects: Sequence[Effect], now: float) -> Iterator[Effect]:
        """Yield the effects for this node first, and then the messages, a few for all VIPs together."""
        questions: dict[tuple[str, bool], list[bytes]] = {}
        told: dict[str | None, dict[bytes, Record]] = {}
        others: list[Effect] = []
        for effect in effects:
            match effect:
                case AskSuccessor(address, speaker):
                    questions.setdefault((speaker, False), []).append(pack(address))
                case AskPredecessor(address, speaker):
                    questions.setdefault((speaker, True), []).append(pack(address))
                case TellRecord(address, speaker):
                    told.setdefault(speaker, {})[pack(address)] = self._ownership.record(address)
                case Send():
                    others.append(effect)
                case StartAnswering(_, _, away) if away:
                    self._peers.kernels.stand_in(away, now)
                    yield effect
                case _:
                    yield effect
        for speaker, records in told.items():
            yield from self._tell([speaker] if speaker else sorted(self._peers.view.keepers), records)
        for (speaker, takes_over), addresses in questions.items():
            yield self._ask(speaker, tuple(addresses), now, takes_over=takes_over)
        yield from others

    def _tell(self, speakers: Collection[str], records: Mapping[bytes, Record]) -> Iterator[Send]:
        left = iter(records.items())
        while part := dict(islice(left, messages.MAX_TOLD)):
            away = self._list_away({record.node for record in part.values()} & self._peers.view.away)
            yield _send(speakers, messages.Records(self._me, group(part), away))

    def _ask(self, speaker: str, addresses: tuple[bytes, ...], now: float, *, takes_over: bool) -> Send:
        for number, (_, _, at) in tuple(self._questions.items()):
            if now - at < ANSWER_TIMEOUT:
                break
            del self._questions[number]
        number = self._rng.getrandbits(63)
        self._questions[number] = _Question(speaker, addresses, now)
        return _send([speaker], messages.Question(number, self._me, addresses, takes_over))

    def report_unanswered(self, owner: str) -> list[Effect]:
        """Let an away node lose its VIPs on all speakers, because the LAN gets no answers for them."""
        if owner not in self._peers.view.away:
            return []
        self._peers.give_up(owner)
        return [_send(sorted(self._peers.kernels.present - {self._me}), messages.Unanswered(owner))]


def _send(speakers: Collection[str], message: messages.HandoverMessage) -> Send:
    return Send(speakers, messages.encode(message))
