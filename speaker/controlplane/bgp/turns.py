"""Lets the nodes reset their BGP sessions one after the other, like a rolling update.  Does no I/O.

A change such as a new password needs a new session: the session is *renewed*.  If all nodes did that at once,
the routers would have no route for a moment.  So `BgpController` asks `Turns` which settings to use.

For example, the BGPPeer `router` gets a new password.  Each node writes `router=pending` into an annotation
of its Lease, and *holds* the old settings.  node-1, the first by name, writes `router=changing` and
reconnects.  Once its session is up, it removes the entry, and node-2 follows.  If the session does not come
up, node-1 writes `router=failed`, and the rest keep the old password.  So a wrong setting costs only one
node's session.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from typing import Final

from msgspec import Struct

from crier.kube.model.bgppeer import BgpPeer

PENDING, CHANGING, FAILED = "pending", "changing", "failed"
"""States of a peer in the annotation: its session will be renewed, is being renewed, or did not come up."""
START_DELAY: Final = 1.0
"""Seconds from publishing a pending renewal until the first node begins.  Meanwhile, all other nodes publish
theirs.
"""
ANNOTATION_TIMEOUT: Final = 5.0
"""Longest time in seconds for which this node waits to see its own annotation in the API."""
SESSION_TIMEOUT: Final = 15.0
"""Seconds after which a new session that is not up counts as failed."""
TURN_TIMEOUT: Final = 20.0
"""Seconds after which a node is passed over if it is its turn and it reports nothing new."""
RECHECK_INTERVAL: Final = 0.25
"""Seconds between two checks while a session waits or is renewed."""
MAX_ENTRIES: Final = 1024

States = Mapping[str, str]
"""The state of each peer whose session is to be renewed, by the name of the BGPPeer."""


def parse_annotation(text: str) -> dict[str, str]:
    """Parse the annotation of a node.  Entries that are not understood are ignored."""
    entries = (entry.partition("=") for entry in text.split(maxsplit=MAX_ENTRIES)[:MAX_ENTRIES])
    return {name: state for name, _, state in entries if state in (PENDING, CHANGING, FAILED)}


def format_annotation(states: States) -> str:
    """Return the text of the annotation; "" if there are no entries."""
    return " ".join(f"{name}={state}" for name, state in sorted(states.items())[:MAX_ENTRIES])


def needs_new_session(old: BgpPeer, new: BgpPeer) -> bool:
    """Return whether a change of a BGPPeer can end its session."""
    return _apply_in_place(old, new) != new


def _apply_in_place(old: BgpPeer, new: BgpPeer) -> BgpPeer:
    """Return the old BGPPeer with all changes that do not affect a running session."""
    changed = replace(
        old,
        node_selectors=new.node_selectors,
        connect_time=new.connect_time,
        password_secret=new.password_secret,
        waiting=new.waiting,  # errors about missing BFDProfiles and Secrets
        bfd=new.bfd or old.bfd,  # if BFD is turned off, many routers end the session
    )
    # A new keepalive time may not fit the old hold time, so the two change together.
    return replace(changed, keepalive_time=new.keepalive_time) if old.hold_time == new.hold_time else changed


class _Renewal(Struct):
    """A session that is being renewed."""

    started_at: float
    up_since: float | None = None


class Turns:
    """Decides when this node renews its sessions."""

    def __init__(self, me: str, *, settle: float = 1.0, together: bool = False) -> None:
        """Start without sessions.

        `settle`: seconds for which a new session must be up before the next node may begin.  `together`: True
        if all peers must change at once, because the backend refuses mixed settings.
        """
        self._me, self._settle, self._together = me, settle, together
        self._running: dict[str, BgpPeer] = {}
        """The peers as they were chosen last."""
        self._pending: dict[str, float] = {}
        """The peers that wait, and since when."""
        self._changing: dict[str, _Renewal] = {}
        self._failed: set[str] = set()
        self._other_nodes: Mapping[str, States] = {}
        self._current_turn: tuple[str, States] = ("", {})
        """The node whose turn it is, and its states."""
        self._current_turn_since = 0.0
        self._passed_over: dict[str, States] = {}
        """Nodes that did not use their turn, with their states at that time."""
        self.why_held: dict[str, str] = {}
        """For each peer that keeps its old settings for now, the reason."""

    @property
    def states(self) -> dict[str, str]:
        """The states of this node's peers, for its annotation."""
        return {
            **dict.fromkeys(self._failed, FAILED),
            **dict.fromkeys(self._pending, PENDING),
            **dict.fromkeys(self._changing, CHANGING),
        }

    @property
    def is_busy(self) -> bool:
        """True if `choose_peer_settings` must be called again after `RECHECK_INTERVAL` seconds."""
        return bool(self.why_held or self._changing or self._failed)

    def choose_peer_settings(
        self,
        wanted: Sequence[BgpPeer],
        *,
        up: Collection[str],
        others: Mapping[str, States],
        confirmed: States,
        now: float,
    ) -> tuple[BgpPeer, ...]:
        """Return the peers with the settings that their sessions must have now.

        `up`: the names of the peers whose sessions are established.  `others`: the annotations of the other
        nodes that work.  `confirmed`: this node's annotation in the API.

        A peer whose change needs a new session keeps its old settings while it is in `why_held`.
        """
        self._other_nodes = others
        self._check_renewals({peer.name for peer in wanted}, up, now)
        waiting = {
            peer.name
            for peer in wanted
            if (old := self._running.get(peer.name)) is not None and needs_new_session(old, peer)
        }
        if not self._together or not waiting & set(up):
            # A session that is down has nothing to lose, so it changes at once.  But with `together`, it
            # waits as long as any established session waits.
            waiting &= set(up)
        self._hold(waiting, confirmed, now)
        chosen = tuple(
            _apply_in_place(self._running[peer.name], peer) if peer.name in self.why_held else peer
            for peer in wanted
        )
        self._running = {peer.name: peer for peer in chosen}
        return chosen

    def _check_renewals(self, names: Collection[str], up: Collection[str], now: float) -> None:
        """Find out which of the renewed sessions have come up."""
        for name, renewal in list(self._changing.items()):
            if name not in up:
                renewal.up_since = None
                if now - renewal.started_at > SESSION_TIMEOUT:
                    self._failed.add(name)
            elif renewal.up_since is None:
                renewal.up_since = now
            has_settled = renewal.up_since is not None and now - renewal.up_since >= self._settle
            if has_settled or name in self._failed:
                del self._changing[name]
        self._failed = {name for name in self._failed if name in names and name not in up}
        self._changing = {name: renewal for name, renewal in self._changing.items() if name in names}

    def _hold(self, waiting: set[str], confirmed: States, now: float) -> None:
        """Decide which of the waiting peers keep their old settings for now."""
        self.why_held = {}
        for name in waiting:
            failed_nodes = [node for node, states in self._other_nodes.items() if states.get(name) == FAILED]
            if failed_nodes:
                self.why_held[name] = f"the session of {min(failed_nodes)} did not come up with the new ones"
        if self._together and self.why_held:
            self.why_held = dict.fromkeys(waiting, next(iter(self.why_held.values())))
        not_blocked = waiting - self.why_held.keys()
        self._pending = {name: self._pending.get(name, now) for name in not_blocked}
        if not not_blocked:
            # A node that has missed its turn gets a new one at the next change, although its states recur.
            self._current_turn, self._passed_over = ("", {}), {}
            return
        if why := self._reason_to_wait(confirmed, now):
            self.why_held |= dict.fromkeys(not_blocked, why)
            return
        self._changing |= {name: _Renewal(now) for name in not_blocked}
        self._pending = {}

    def _reason_to_wait(self, confirmed: States, now: float) -> str:
        """Return why this node may not begin to renew its sessions; "" if it may."""
        waited = now - max(self._pending.values())
        # Wait until the other nodes could publish their renewals, and until the API shows this node's.
        is_published = self._pending.keys() <= confirmed.keys()
        if waited < (START_DELAY if is_published else ANNOTATION_TIMEOUT):
            return "the nodes agree on their order"
        first = self._find_current_turn(now)
        if first != self._me:
            return f"it is the turn of {first}"
        return "another session of this node is renewed first" if self._changing else ""

    def _find_current_turn(self, now: float) -> str:
        """Return the node whose turn it is.  A node that has not used its turn is passed over."""
        nodes = {**self._other_nodes, self._me: self.states}
        while True:
            busy = [
                node
                for node, states in nodes.items()
                if {CHANGING, PENDING} & set(states.values()) and self._passed_over.get(node) != states
            ]
            already_renewing = [node for node in busy if CHANGING in nodes[node].values()]
            first = min(already_renewing or busy)
            if (first, nodes[first]) != self._current_turn:
                self._current_turn, self._current_turn_since = (first, nodes[first]), now
            if first == self._me or now - self._current_turn_since < TURN_TIMEOUT:
                return first
            # The node is skipped until its states change.
            self._passed_over[first] = nodes[first]
