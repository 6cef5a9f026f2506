"""Turns the histories of a capture's addresses into the text of `crier decode`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime
from typing import Final

from crier_cli.wire.history import AddressHistory
from crier_cli.wire.owners import Owner

MAX_UNCLAIMED: Final = 20
"""Addresses without any owner that are printed.  A scan of the LAN asks for thousands."""
_MAX_IN_SUMMARY: Final = 5
_DAY: Final = 86_400


class Report:
    """The text about a capture that lasts from `start` to `end`.  `hosts` has IP addresses by MAC address."""

    def __init__(self, start: float, end: float, hosts: Mapping[str, str]) -> None:
        self._start, self._end, self._hosts = start, end, hosts

    def render(self, histories: Sequence[AddressHistory], frames: int) -> Iterator[str]:
        """Yield the lines: a paragraph for each address, and a summary."""
        start = datetime.fromtimestamp(self._start, UTC)
        duration = self._end - self._start
        yield f"ARP and NDP: {count(frames, 'frame')} in {duration:.1f} s from {start:%Y-%m-%d %H:%M:%S} UTC"
        lans_of_address = Counter(each.address for each in histories)
        unclaimed = [each for each in histories if not each.owners and (each.probes or _is_unanswered(each))]
        unclaimed.sort(key=lambda each: -each.requests)
        for history in (*(each for each in histories if each.owners), *unclaimed[:MAX_UNCLAIMED]):
            yield ""
            yield _title(history, with_interface=lans_of_address[history.address] > 1)
            yield from (f"  {line}" for line in self._describe(history))
        yield ""
        if omitted := unclaimed[MAX_UNCLAIMED:]:
            yield f"Further addresses that were only asked for: {len(omitted):,}; --json lists them."
        yield from _summarize(histories)

    def _describe(self, history: AddressHistory) -> Iterator[str]:
        yield from (self._describe_owner(owner, history.address) for owner in history.owners)
        if history.probes and not history.owners:
            yield f"{count(history.probes, 'probe')} for a duplicate address"
        if history.omitted_events:
            yield f"({count(history.omitted_events, 'earlier event')} omitted)"
        yield from (f"{self._clock(at)}  {text}" for at, text in sorted(self._list_events(history)))

    def _describe_owner(self, owner: Owner, address: str) -> str:
        host_address = self._hosts.get(owner.mac, address)
        host = owner.mac if host_address == address else f"{owner.mac} ({host_address})"
        claims = [count(owner.replies, "reply", "replies")] if owner.replies else []
        claims += [count(owner.announcements, "announcement")] if owner.announcements else []
        claims += [f"with proxy {', '.join(owner.proxies)}"] if owner.proxies else []
        return (
            f"{host}: {', '.join(claims)}, {self._clock(owner.first)}{self._until(owner.first, owner.last)}"
        )

    def _list_events(self, history: AddressHistory) -> Iterator[tuple[float, str]]:
        for change in history.changes:
            remark = "" if change.announced else ", unannounced"
            yield change.time, f"moved from {change.former_mac} to {change.mac}{remark}"
        for conflict in history.conflicts:
            until = self._until(conflict.first, conflict.last)
            yield conflict.first, f"conflict: {' and '.join(conflict.macs)} answer at once{until}"
        for silence in history.unanswered:
            if silence.replies_visible:
                requests = f"{count(silence.requests, 'request')} from {silence.requester}"
                yield silence.first, f"unanswered: {requests}{self._until(silence.first, silence.last)}"

    def _until(self, first: float, last: float) -> str:
        return "" if self._clock(first) == self._clock(last) else f" until {self._clock(last)}"

    def _clock(self, at: float) -> str:
        date, time = datetime.fromtimestamp(at, UTC).strftime("%Y-%m-%d %H:%M:%S.%f")[:-3].split()
        return time if self._start // _DAY == self._end // _DAY else f"{date} {time}"


def count(number: int, singular: str, plural: str = "") -> str:
    """Return a number with its noun."""
    return f"1 {singular}" if number == 1 else f"{number:,} {plural or singular + 's'}"


def _title(history: AddressHistory, *, with_interface: bool) -> str:
    networks = [f"VLAN {'.'.join(map(str, history.vlans))}"] if history.vlans else []
    networks += [f"VNI {history.vni}"] if history.vni is not None else []
    if networks:
        return f"{history.address} in {' of '.join(networks)}"
    if with_interface and history.interface is not None:
        return f"{history.address} on interface {history.interface}"
    return history.address


def _is_unanswered(history: AddressHistory) -> bool:
    return any(silence.replies_visible for silence in history.unanswered)


def _count_uncaptured(history: AddressHistory) -> int:
    """Count the requests whose replies may have gone to another port of the switch."""
    return sum(silence.requests for silence in history.unanswered if not silence.replies_visible)


def _list_addresses(histories: Sequence[AddressHistory]) -> str:
    listed = ", ".join(_title(each, with_interface=False) for each in histories[:_MAX_IN_SUMMARY])
    others = len(histories) - _MAX_IN_SUMMARY
    return f"{listed} and {others:,} more" if others > 0 else listed


def _summarize(histories: Sequence[AddressHistory]) -> Iterator[str]:
    groups = {
        "Moved": [each for each in histories if each.changes],
        "Unanswered": [each for each in histories if _is_unanswered(each)],
        "Two hosts at once": [each for each in histories if each.conflicts],
    }
    for label, members in groups.items():
        if members:
            yield f"{label}: {_list_addresses(members)}"
    if uncaptured := sorted(filter(_count_uncaptured, histories), key=_count_uncaptured, reverse=True):
        at_least = "at least " if any(each.omitted_events for each in uncaptured) else ""
        requests = at_least + count(sum(map(_count_uncaptured, uncaptured)), "request")
        yield f"No reply captured: {requests} for {_list_addresses(uncaptured)}"
        yield "That is normal for other hosts' requests: a switch sends a reply only to the requester."
    elif histories and not any(groups.values()):
        yield "No address moved, and no request lacks its reply."
