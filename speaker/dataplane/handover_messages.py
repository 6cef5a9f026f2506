"""Exchanges the gossip messages of a hand-over.

The old owner asks the new owner which VIPs it answers for, and the new owner confirms them.  A new owner
asks the old one in the same way.  ARP and neighbour messages could be forged, but gossip is encrypted and
authenticated with the cluster's key.  Each question has a random number that the answer repeats, so an
attacker cannot send a recorded answer again.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Annotated, Final, Protocol, TypeAlias

import msgspec

from speaker.dataplane.vip_record import MAX_RECORDS, Record, RecordGroup, group, ungroup

MAX_ADDRESSES: Final = 64
"""Largest number of VIPs in one message, so that it fits into a datagram."""
MAX_TOLD: Final = 32
"""The same for records, which contain names."""
ANSWER_TIMEOUT: Final = 1.0
"""Seconds after a question for which its answer is accepted."""

_MAGIC: Final = b"\xc1crier\x02"
"""First bytes of each message, which distinguish it from those of other programs.  No msgpack value begins
with 0xC1."""

_Addresses: TypeAlias = Annotated[
    tuple[Annotated[bytes, msgspec.Meta(min_length=4, max_length=16)], ...],
    msgspec.Meta(max_length=MAX_ADDRESSES),
]


class BadHandoverMessage(Exception):
    """Raised by `decode` for an invalid message.  It raises no other exception."""


class Question(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """The sender asks another speaker which of these VIPs it answers for."""

    number: int
    sender: str
    """Member name of the sender."""
    addresses: _Addresses
    takes_over: bool = False
    """False if the sender answers for the VIPs and wants to stop; True if it wants to begin."""


class Confirmation(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """The sender answers for these VIPs, and for no other VIP in the question."""

    number: int
    addresses: _Addresses


class Unanswered(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """The sender's queries for the VIPs of a node get no answer.  The speaker of this node does not run."""

    owner: str


class SilentSpeaker(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """The sender gets no answer from a speaker, and asks the receiver to check whether its node works."""

    name: str


class Records(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """The sender knows these records."""

    sender: str
    """Member name of the sender; "" in a push/pull, which needs no reply."""
    groups: Annotated[tuple[RecordGroup, ...], msgspec.Meta(max_length=MAX_RECORDS)]


class Unheard(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """To the owner of a VIP: the sender's queries get no answer.  From the owner: send queries, too."""

    sender: str
    address: Annotated[bytes, msgspec.Meta(min_length=4, max_length=16)]


HandoverMessage: TypeAlias = Question | Confirmation | Unanswered | SilentSpeaker | Records | Unheard

_encoder: Final = msgspec.msgpack.Encoder()
_decoder: Final[msgspec.msgpack.Decoder[HandoverMessage]] = msgspec.msgpack.Decoder(HandoverMessage)


def encode(message: HandoverMessage) -> bytes:
    return _MAGIC + _encoder.encode(message)


def decode(payload: bytes) -> HandoverMessage | None:
    """Decode a user message of gossip; None if another program sent it.

    Raises BadHandoverMessage if it is invalid.
    """
    if not payload.startswith(_MAGIC):
        return None
    try:
        return _decoder.decode(payload[len(_MAGIC) :])
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as problem:
        raise BadHandoverMessage(str(problem)) from None


class Listener(Protocol):
    """Receives what other speakers ask and reply."""

    def on_question(self, vips: Sequence[bytes], speaker: str, *, takes_over: bool) -> Sequence[bytes] | None:
        """Return those of the VIPs for which this node answers, or None to give no reply.

        `takes_over`: see `Question`.
        """

    def on_reply(self, answered: Sequence[bytes], others: Sequence[bytes], speaker: str) -> None:
        """Handle the reply to a question.  `speaker` answers for some of the VIPs, not for the `others`."""

    def on_unanswered(self, owner: str) -> None:
        """Handle a report of another speaker: it hears no answer for the VIPs of this owner."""

    def on_unheard(self, vip: bytes, speaker: str) -> None:
        """Handle the message `Unheard` of another speaker."""

    def on_silent(self, name: str) -> None:
        """Handle a report of another speaker: it gets no answer from the speaker with this name."""

    def on_records(self, records: Iterable[tuple[bytes, Record]], speaker: str) -> None:
        """Handle records of another speaker.  `speaker`: see `Records.sender`."""


class HandoverDialogue:
    """Asks other speakers by gossip whether they answer for VIPs, and answers such questions."""

    def __init__(
        self, me: str, listener: Listener, *, send: Callable[[str, bytes], None], rng: random.Random
    ) -> None:
        self._me, self._listener, self._send, self._rng = me, listener, send, rng
        self._questions: dict[int, tuple[str, tuple[bytes, ...], float]] = {}
        """By the question's number, oldest first: the member that was asked, the VIPs and the time."""

    def ask(self, speaker: str, vips: Iterable[bytes], now: float, *, takes_over: bool = False) -> None:
        """Ask another speaker which of these VIPs it answers for.  `takes_over`: see `Question`."""
        for number, (_, _, at) in tuple(self._questions.items()):
            if now - at < ANSWER_TIMEOUT:
                break
            del self._questions[number]
        number, addresses = self._rng.getrandbits(63), tuple(vips)
        self._questions[number] = speaker, addresses, now
        self._send(speaker, encode(Question(number, self._me, addresses, takes_over)))

    def tell(self, speakers: Iterable[str], records: Mapping[bytes, Record]) -> None:
        """Send records to other speakers."""
        vips = list(records)
        for start in range(0, len(vips), MAX_TOLD):
            part = {address: records[address] for address in vips[start : start + MAX_TOLD]}
            payload = encode(Records(self._me, group(part)))
            for speaker in speakers:
                self._send(speaker, payload)

    def report_unanswered(self, speaker: str, owner: str) -> None:
        """Report to another speaker that the LAN gets no answer for the VIPs of `owner`."""
        self._send(speaker, encode(Unanswered(owner)))

    def report_unheard(self, speaker: str, vip: bytes) -> None:
        """Send the message `Unheard` to another speaker."""
        self._send(speaker, encode(Unheard(self._me, vip)))

    def report_silent(self, speaker: str, name: str) -> None:
        """Report to `speaker` that the speaker with this name does not answer."""
        self._send(speaker, encode(SilentSpeaker(name)))

    def receive(self, payload: bytes, now: float) -> None:
        """Handle a user message of gossip.  Messages of other programs are ignored.

        Raises BadHandoverMessage if the message is invalid.
        """
        match decode(payload):
            case Question(number, sender, addresses, takes_over):
                answered = self._listener.on_question(addresses, sender, takes_over=takes_over)
                if answered is not None:
                    self._send(sender, encode(Confirmation(number, tuple(answered))))
            case Unanswered(owner):
                self._listener.on_unanswered(owner)
            case Unheard(sender, address):
                self._listener.on_unheard(address, sender)
            case SilentSpeaker(name):
                self._listener.on_silent(name)
            case Records(sender, groups):
                self._listener.on_records(ungroup(groups), sender)
            case Confirmation(number, addresses):
                speaker, asked, at = self._questions.pop(number, ("", (), -float("inf")))  # counts once
                if now - at < ANSWER_TIMEOUT:
                    answered = [address for address in asked if address in addresses]
                    others = [address for address in asked if address not in addresses]
                    self._listener.on_reply(answered, others, speaker)
