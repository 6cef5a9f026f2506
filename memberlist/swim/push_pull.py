"""Checks the member list that a peer has sent in a push/pull, for `Core`.

A push/pull is an exchange of whole member lists over TCP.  Members use it to join a cluster, and periodically
to repair what gossip has missed.
"""

from __future__ import annotations

from memberlist.delegate import SafeDelegate
from memberlist.errors import JoinError
from memberlist.swim.entry import MemberEntry, address_text, remote_node
from memberlist.swim.table import MemberTable
from memberlist.swim.versions import incompatible
from memberlist.wire.messages import Address, PushPull


def check_can_merge(remote: PushPull, table: MemberTable, delegate: SafeDelegate, *, join: bool) -> None:
    """Raise JoinError if the protocol versions are incompatible, or if the application refuses the join."""
    # `vsn` has a member's lowest, highest and current version.  Each member's current version must lie in the
    # ranges of all living members.
    versions = [(state.name, state.state, state.vsn) for state in remote.nodes]
    versions += [(member.name, int(member.state), member.vsn) for member in table.members.values()]
    if (reason := incompatible(versions)) is not None:
        raise JoinError(reason)
    if join:
        # The delegate, which has the application's hooks, sees only entries with a valid IPv4 or IPv6
        # address.
        nodes = tuple(remote_node(state) for state in remote.nodes if len(state.addr) in (4, 16))
        if (refusal := delegate.refuse_merge(nodes)) is not None:
            raise JoinError(f"merge refused: {refusal}")


def check_duplicate_name(remote: PushPull, source: Address, me: MemberEntry) -> None:
    """Raise JoinError if the peer at `source`, which has sent this list, has the local member's name.

    An entry with that name and a third address is no error: it may be the local member before a restart.
    """
    for state in remote.nodes:
        if state.name == me.name and len(state.addr) in (4, 16):
            address = (address_text(state.addr), state.port)
            # A list with one entry can only describe its sender, even if NAT has changed the address.
            is_sender = address == source or len(remote.nodes) == 1
            if is_sender and address != me.ip_and_port:
                raise JoinError(f"it has the name {me.name!r}, too; give each member its own Config.name")
