"""The routes for one peer (Adj-RIB-Out): compares the wanted with the sent ones, and builds UPDATEs.

`Session` takes the UPDATEs from `messages` when its socket is writable.  Until then, a change only marks its
prefix: a route that is announced and withdrawn again meanwhile is never sent.  So a peer that reads slowly
costs no memory and gets only the newest state.

A `Prefix` is the pair of an address family and the encoded NLRI.  A `Path` has a route's attributes.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from enum import Enum
from itertools import repeat
from operator import itemgetter
from typing import Final

from bgp_lite.errors import UsageError
from bgp_lite.prefix import UNICAST, Family, Prefix
from bgp_lite.wire.attributes import (
    AsNumbers,
    Path,
    encode_next_hop,
    encode_path,
    encode_raw,
    fits_into_message,
    graceful_shutdown_path,
)
from bgp_lite.wire.codec import HEADER, MAX_MESSAGE, encode, frame_update, reach, unreach
from bgp_lite.wire.messages import Capabilities, RouteRefresh, Update

REFRESH_BEGINS, REFRESH_ENDS = 1, 2
"""Subtypes of the ROUTE-REFRESH messages that mark the start and the end of repeated routes (RFC 7313)."""


class Export(Enum):
    """The form in which a peer gets the wanted routes."""

    NORMAL = "as they are"
    LAST_RESORT = "with the community GRACEFUL_SHUTDOWN, so that the peer prefers other paths (RFC 8326)"
    WITHDRAWN = "not at all"


class _Resend(Path):
    """The type of `_RESEND`.  It differs from each `Path`, because their types differ."""

    __slots__ = ()


_RESEND: Final = _Resend()
"""Marks a route in `sent` that must be sent again: it replaces the route's path there."""
_LENGTHS: Final = {
    family: [1 + (bits + 7) // 8 if bits <= family.bits else 0 for bits in range(256)] for family in Family
}
"""The length of an NLRI in bytes, by its first byte, which is the number of bits.  0 is invalid."""
# Bytes of the header, the length of the withdrawn routes and the length of the attributes.
_EMPTY_UPDATE = HEADER + 4
# MP_UNREACH: flags, type, 2-octet length, AFI, SAFI.  MP_REACH: also the next hop's length and a reserved
# byte.
_UNREACH_HEAD, _REACH_HEAD = 7, 9


@dataclass(slots=True)
class SessionEncoding:
    """The negotiated values on which the encoding of UPDATEs depends."""

    as_numbers: AsNumbers
    next_hops: Mapping[Family, bytes]
    """The session's own next hop for each family.  Routes of a family without next hop are not announced."""
    families: frozenset[Family]
    extended_next_hop: bool = True
    """True if IPv4 routes may have an IPv6 next hop (RFC 8950)."""
    med: int | None = None
    """The MULTI_EXIT_DISC of all routes; None if they have none."""

    def next_hop(self, family: Family, path: Path) -> bytes | None:
        """Return the next hop of a route, or None if the route cannot be announced in this session."""
        if path.next_hop is None:
            return self.next_hops.get(family)
        is_extended = family is Family.IPV4 and len(path.next_hop) > 4
        return None if is_extended and not self.extended_next_hop else path.next_hop


def session_next_hops(
    local: Mapping[Family, bytes],
    configured: Mapping[Family, bytes],
    theirs: Capabilities,
    *,
    over_ipv6: bool,
) -> dict[Family, bytes]:
    """Return the next hop of each family: the configured one, or else this end's address.

    `local` has this end's addresses, and `theirs` the capabilities of the peer.  If the session runs over
    IPv6, IPv4 routes also get this end's IPv6 address as next hop, if the peer supports this
    (RFC 8950).  The router can reach this address, because the session itself uses it.
    """
    hops = dict(local)
    own = hops.get(Family.IPV6, b"")
    is_link_local = len(own) == 16 and own[0] == 0xFE and own[1] & 0xC0 == 0x80  # fe80::/10
    if is_link_local and not theirs.link_local_next_hop:
        # Peers without the capability expect two addresses: repeat the link-local one.
        hops[Family.IPV6] = own + own
    if over_ipv6 and theirs.extended_next_hop and Family.IPV6 in hops:
        hops[Family.IPV4] = hops[Family.IPV6]
    usable = {
        family: hop
        for family, hop in configured.items()
        if family is Family.IPV6 or len(hop) == 4 or theirs.extended_next_hop
    }
    return {**hops, **usable}


@dataclass(slots=True)
class AdjRibOut:
    """The routes for one peer.

    `wanted` has the routes that the user wants to announce, `sent` those that the peer has in this session.
    All methods raise UsageError for an invalid route, and change nothing then.
    """

    wanted: dict[Prefix, Path] = field(default_factory=dict)
    sent: dict[Prefix, Path] = field(default_factory=dict)
    is_complete: bool = field(default=True, kw_only=True)
    """While False, no end-of-RIB is sent.  A peer with graceful restart then keeps the earlier routes."""
    _changed: dict[Prefix, None] = field(default_factory=dict)
    """The marked prefixes, for which the peer needs an UPDATE.  A dictionary keeps their order."""
    _change_count: int = 0
    """Counts the changes to `wanted`.  If it grows while `messages` is producing UPDATEs, `messages`
    leaves out the routes that have changed in the meantime."""
    _end_of_rib_due: set[Family] = field(default_factory=set)
    _end_of_refresh_due: set[Family] = field(default_factory=set)
    _last_valid_path: Path | None = None
    """The path of the last announced route, if it is valid for any prefix.  Most routes have the same."""
    _export: Export = Export.NORMAL
    _last_resorts: dict[Path, Path] = field(default_factory=dict)
    """The paths that replace the wanted ones with `Export.LAST_RESORT`."""

    def announce(self, prefix: Prefix, path: Path) -> None:
        """Announce a route, or change its path."""
        if path is None or path is not self._last_valid_path or not _is_valid(prefix):
            _check_route(prefix, path)
            self._last_valid_path = path if path.next_hop is None else None
        self.wanted[prefix] = path
        self._mark(prefix)

    def withdraw(self, prefix: Prefix) -> None:
        """Withdraw a route.  Do nothing if it is not wanted."""
        _check_prefix(prefix)
        if self.wanted.pop(prefix, None) is not None:
            self._mark(prefix)

    def replace(self, wanted: Mapping[Prefix, Path]) -> None:
        """Replace all wanted routes."""
        _check_routes(wanted)
        old, sent, changed = self.wanted, self.sent, self._changed
        self._change_count += 1
        if not old and not sent:
            self.wanted = dict(wanted)
            self._changed = dict.fromkeys(wanted)
            return
        if not wanted:
            old.clear()
            self._changed = dict.fromkeys(sent)
            return
        for prefix in [prefix for prefix in old if prefix not in wanted]:
            self.withdraw(prefix)
        for prefix, path in wanted.items():
            old_path = old.get(prefix)
            if old_path is path or old_path == path:
                continue
            if self._export is not Export.NORMAL:
                self.announce(prefix, path)
                continue
            # The same as `announce`, inlined because tables are large.
            old[prefix] = path
            sent_path = sent.get(prefix)
            if sent_path is path or sent_path == path:
                changed.pop(prefix, None)
            else:
                changed[prefix] = None

    def session_up(self, families: Iterable[Family]) -> None:
        """Start a new session: mark all routes to be sent, and an end-of-RIB after them (RFC 4724 §4.1)."""
        self.sent.clear()
        self._changed = dict.fromkeys(self.wanted)
        self._end_of_rib_due = set(families)
        self._end_of_refresh_due.clear()

    def export(self, form: Export) -> None:
        """Send all routes in another form.  This also applies to routes that are announced later."""
        if form is not self._export:
            self._export = form
            for prefix in {**self.wanted, **self.sent}:
                self._mark(prefix)

    def refresh(self, family: Family, *, enhanced: bool = False) -> None:
        """Mark all routes of a family to be sent again, because the peer has requested it (RFC 2918).

        With `enhanced`, a message marks the end of the routes (RFC 7313).
        """
        if enhanced:
            self._end_of_refresh_due.add(family)
        # Keep the prefixes in `sent`, because the peer still has them and needs their withdrawals.
        self.resend(family)

    def resend(self, family: Family) -> None:
        """Mark all routes of a family to be sent again, for example because their next hop has changed."""
        self.sent.update((prefix, _RESEND) for prefix in self.sent if prefix.family is family)
        self._changed.update((prefix, None) for prefix in self.wanted if prefix.family is family)

    def resend_sorted(self) -> None:
        """Mark all routes to be sent again, in an order that is the same on all hosts.

        If several hosts change their MED at once, the router then prefers one host's route only briefly.
        """
        self.sent = dict.fromkeys(self.sent, _RESEND)
        self._changed = dict.fromkeys(sorted(self.wanted, key=itemgetter(1))) | self._changed

    def withheld_families(self) -> set[Family]:
        """Return the families of wanted routes that the peer lacks.  Call it when no change is pending."""
        if self._export is Export.WITHDRAWN or len(self.sent) >= len(self.wanted):
            return set()
        return {prefix.family for prefix in self.wanted if prefix not in self.sent}

    @property
    def pending(self) -> bool:
        return bool(self._changed or (self._end_of_rib_due and self.is_complete) or self._end_of_refresh_due)

    def messages(self, encoding: SessionEncoding) -> Iterator[bytes]:
        """Yield the UPDATEs for all changes: withdrawals, announcements, then end-of-RIB if it is due.

        Changes that are made after the start of the generator are left for the next call.
        """
        changed, self._changed, is_complete = self._changed, {}, self.is_complete
        # Both generators append each batch of prefixes that they have dealt with.
        done: list[list[Prefix]] = []
        finished = False
        try:
            yield from self._withdrawals(changed, encoding, done)
            yield from self._announcements(changed, encoding, done)
            finished = True
        finally:
            if not finished:
                # The generator was closed early.  Keep the unsent changes for the next call.
                for batch in done:
                    for prefix in batch:
                        changed.pop(prefix, None)
                self._changed = {**changed, **self._changed}
        if any(prefix in changed and self.sent.get(prefix, _RESEND) is _RESEND for prefix in self._changed):
            return  # a route was left for the next call, and an end marker would make the peer delete it
        for family in sorted(self._end_of_rib_due) if is_complete else ():
            self._end_of_rib_due.discard(family)
            if family in encoding.families:
                yield encode(Update(end_of_rib=family))
        for family in sorted(self._end_of_refresh_due):
            self._end_of_refresh_due.discard(family)
            yield encode(RouteRefresh(family, UNICAST, REFRESH_ENDS))

    def _offered(self, prefix: Prefix) -> Path | None:
        """Return the path that the peer must have for a prefix, or None if it must have none."""
        path = self.wanted.get(prefix)
        if path is None or self._export is Export.NORMAL:
            return path
        return self._last_resort(path) if self._export is Export.LAST_RESORT else None

    def _last_resort(self, path: Path) -> Path:
        marked = self._last_resorts.get(path)
        if marked is None:
            marked = self._last_resorts[path] = graceful_shutdown_path(path)
        return marked

    def _mark(self, prefix: Prefix) -> None:
        self._change_count += 1
        sent, wanted = self.sent.get(prefix), self._offered(prefix)
        if sent is wanted or sent == wanted:
            self._changed.pop(prefix, None)  # changed back before it was sent
        else:
            self._changed[prefix] = None

    def _withdrawals(
        self, changed: dict[Prefix, None], encoding: SessionEncoding, done: list[list[Prefix]]
    ) -> Iterator[bytes]:
        count_at_start = self._change_count

        def is_gone(prefix: Prefix) -> bool:
            """Return whether the peer must not have a route to the prefix."""
            path = self._offered(prefix)
            return path is None or encoding.next_hop(prefix.family, path) is None

        all_gone = [prefix for prefix in changed if prefix in self.sent and is_gone(prefix)]
        if not all_gone:
            return
        for family in sorted(encoding.families):
            gone = [prefix for prefix in all_gone if prefix.family is family]
            for batch in _packed(gone, _room_for_withdrawals(family)):
                due = batch
                if self._change_count != count_at_start:  # skip prefixes that are wanted again by now
                    due = [prefix for prefix in batch if is_gone(prefix)]
                done.append(batch)
                for prefix in due:
                    del self.sent[prefix]
                if due:
                    yield _frame_withdrawal(family, due)

    def _announcements(
        self, changed: dict[Prefix, None], encoding: SessionEncoding, done: list[list[Prefix]]
    ) -> Iterator[bytes]:
        count_at_start = self._change_count
        for (family, path), prefixes in self._grouped(changed).items():
            next_hop = encoding.next_hop(family, path)
            if family not in encoding.families or next_hop is None:
                done.append(prefixes)  # never sent in this session, so there is nothing to withdraw
                continue
            before, after = encode_path(path, encoding.as_numbers, encoding.med)
            # IPv4 with an IPv4 next hop uses the NLRI field of RFC 4271.  All else goes into MP_REACH_NLRI.
            classic = family is Family.IPV4 and len(next_hop) == 4
            if classic:
                fixed = before + encode_next_hop(next_hop) + after
                room = MAX_MESSAGE - _EMPTY_UPDATE - len(fixed)
            else:
                fixed = before + after
                room = MAX_MESSAGE - _EMPTY_UPDATE - len(fixed) - _REACH_HEAD - len(next_hop)
            for batch in _packed(prefixes, room):
                due = batch
                if self._change_count != count_at_start:  # skip prefixes that have changed since the start
                    due = [prefix for prefix in batch if self._offered(prefix) == path]
                done.append(batch)
                self.sent.update(zip(due, repeat(path), strict=False))
                nlri = b"".join([nlri for _, nlri in due])
                if not nlri:
                    continue
                if classic:
                    yield frame_update(attributes=fixed, nlri=nlri)
                else:
                    # RFC 7606 §5.1: MP_REACH comes first, so that errors after it do not hide it.
                    yield frame_update(attributes=encode_raw(reach(family, next_hop, nlri)) + fixed)

    def _grouped(self, changed: dict[Prefix, None]) -> dict[tuple[Family, Path], list[Prefix]]:
        """Group the prefixes to announce by family and path.  One UPDATE can have only one of each."""
        # Group by the identity of the Path object first, because most prefixes share one, and hashing is
        # slow.
        by_object: dict[tuple[Family, int], tuple[Path, list[Prefix]]] = {}
        last_family, last_path, last_group = None, None, list[Prefix]()
        offered = self.wanted.get if self._export is Export.NORMAL else self._offered
        for prefix in changed:
            path = offered(prefix)
            if path is None:
                continue  # withdrawn, or never sent
            # `prefix[0]` is the family.  `last_group` is the list of the previous prefix's group.
            if path is not last_path or prefix[0] is not last_family:
                last_family, last_path = prefix[0], path
                last_group = by_object.setdefault((last_family, id(path)), (path, []))[1]
            last_group.append(prefix)
        groups: dict[tuple[Family, Path], list[Prefix]] = {}
        for (family, _), (path, prefixes) in by_object.items():
            if group := groups.get((family, path)):
                group.extend(prefixes)
            else:
                groups[family, path] = prefixes
        return groups


def _is_valid(prefix: Prefix) -> bool:
    """Return whether a value is a prefix whose NLRI has the right length.  It is called for each route."""
    try:
        family, nlri = prefix
        is_typed = type(prefix) is Prefix and type(family) is Family and type(nlri) is bytes
        return is_typed and len(nlri) == _LENGTHS[family][nlri[0]]
    except IndexError, TypeError, ValueError:
        return False


def _check_prefix(prefix: Prefix) -> None:
    """Raise UsageError if a value is not a valid prefix."""
    if not _is_valid(prefix):
        kind = "valid Prefix" if isinstance(prefix, Prefix) else "Prefix"
        raise UsageError(f"{prefix!r:.80} is not a {kind}; parse_prefix('192.0.2.0/24') returns one")


def _check_route(prefix: Prefix, path: Path) -> None:
    """Raise UsageError for a route that no UPDATE can have."""
    _check_prefix(prefix)
    if not isinstance(path, Path):
        raise UsageError(f"{path!r} is not a Path; Path() is one without communities")
    if prefix.family is Family.IPV6 and path.next_hop is not None and len(path.next_hop) == 4:
        raise UsageError(f"{prefix}: an IPv6 route cannot have an IPv4 next hop")
    if not fits_into_message(path):
        raise UsageError(f"{prefix}: its communities and prepended AS numbers do not fit into a message")


def _check_routes(routes: Mapping[Prefix, Path]) -> None:
    """Do the same for a whole table.  Raise UsageError for its first invalid route."""
    if not isinstance(routes, Mapping):
        raise UsageError(f"{type(routes).__name__} is not a mapping from Prefix to Path")
    # Most routes share a few paths, so check each of these once.
    paths = dict(zip(map(id, routes.values()), routes.values(), strict=True)).values()
    is_valid = all(type(path) is Path and path.next_hop is None and fits_into_message(path) for path in paths)
    if not is_valid or not all(map(_is_valid, routes)):
        for prefix, path in routes.items():
            _check_route(prefix, path)


def _room_for_withdrawals(family: Family) -> int:
    """Return how many bytes of NLRI one UPDATE can withdraw."""
    return MAX_MESSAGE - _EMPTY_UPDATE - (_UNREACH_HEAD if family is Family.IPV6 else 0)


def _frame_withdrawal(family: Family, prefixes: list[Prefix]) -> bytes:
    """Return an UPDATE that withdraws the prefixes.  IPv6 needs the attribute MP_UNREACH_NLRI (RFC 4760)."""
    nlri = b"".join([nlri for _, nlri in prefixes])
    if family is Family.IPV4:
        return frame_update(withdrawn=nlri)
    return frame_update(attributes=encode_raw(unreach(family, nlri)))


def _packed(prefixes: list[Prefix], room: int) -> Iterator[list[Prefix]]:
    """Split prefixes into batches whose NLRI fit into `room` bytes."""
    start = used = 0
    for index, (_, nlri) in enumerate(prefixes):
        used += len(nlri)
        if used > room:
            yield prefixes[start:index]
            start, used = index, len(nlri)
    if start < len(prefixes):
        yield prefixes[start:]
