"""Runs the `Peers` of speaker a against scripted gossip members and scripted kernels, without a cluster."""

from __future__ import annotations

from dataclasses import replace

from memberlist import Node, State
from speaker.dataplane.l2.link_state import LinkState
from speaker.dataplane.l2.links import Link, Subnet
from speaker.dataplane.l2.subnets import Subnets
from speaker.dataplane.peers import metadata
from speaker.dataplane.peers.metadata import MemberMetadata
from speaker.dataplane.peers.pinger import PingReply, Target
from speaker.dataplane.peers.takeover_wait import TakeoverWait
from speaker.dataplane.peers.view import Peers, PeerView, PingNode

PORT = 7946


def find_target(name: str, lan: int = 0) -> Target:
    """Return a node's addresses on the LAN of eth0 or eth1."""
    return Target(bytes([10, 0, lan, ord(name)]), f"{name}-eth{lan}".encode())


class Viewer:
    """Speaker a.  All nodes have eth0, which gossip uses, and eth1.  Their names have one letter.

    Like the data plane, it refreshes the view only when `Peers` asks for that.
    """

    def __init__(self, names: str = "bc", *, hiccup_time: float = 0.0, balances: bool = False) -> None:
        self.members: dict[str, Node] = {}
        self.peers = Peers("a", self.members.get, 300.0, TakeoverWait("a", hiccup_time), balances=balances)
        links = tuple(Link(lan, f"eth{lan}", find_target("a", lan).mac, True, False, True) for lan in (0, 1))
        subnets = {Subnet.of(find_target("a", link.index).address, 24): (link.name,) for link in links}
        self.peers.interfaces = LinkState(links, Subnets(subnets))
        self.now = 0.0
        self.silent: set[Target] = set()
        self.port_reply = PingReply.ECHO
        self.pings: list[PingNode] = []
        """The pings of the last `run`."""
        self.peers.set_own_metadata(MemberMetadata())
        for name in f"a{names}":
            self.gossip(name)

    @property
    def view(self) -> PeerView:
        return self.peers.refresh(self.now) if self.peers.is_outdated else self.peers.view

    def gossip(self, name: str, state: State = State.ALIVE, *, can: int = 0, **fields) -> PeerView:
        """Report a member with these abilities, and with the given fields of `MemberMetadata`."""
        addresses, macs = zip(*(find_target(name, lan) for lan in (0, 1)), strict=True)
        fields = {"macs": macs, "addresses": addresses, "abilities": int(can), **fields}
        self.members[name] = Node(
            name,
            f"10.0.0.{ord(name)}",
            PORT,
            state,
            reachable=state is State.ALIVE,
            incarnation=1,
            meta=metadata.encode(MemberMetadata(**fields)),
            changed_at=self.now,
        )
        return self.change(name)

    def change(self, name: str, **fields) -> PeerView:
        """Report a member with the given fields of `Node`."""
        self.members[name] = replace(self.members[name], **fields)
        self.peers.mark_member_changed(name)
        return self.view

    def remove(self, name: str) -> PeerView:
        """Remove a dead member, for which gossip has no event."""
        del self.members[name]
        return self.peers.refresh(self.now)

    def silence(self, name: str) -> None:
        self.silent |= {find_target(name, lan) for lan in (0, 1)}

    def power_off(self, name: str) -> PeerView:
        self.silence(name)
        self.gossip(name, State.DEAD)
        return self.run(0.1)

    def make_away(self, name: str, **fields) -> PeerView:
        self.gossip(name, State.DEAD, **fields)
        return self.run(0.1)

    def run(self, seconds: float) -> PeerView:
        end, nodes = self.now + seconds, self.peers.away_nodes
        self.pings.clear()
        while (due_at := nodes.next_deadline()) < end:
            self.now = max(self.now, due_at)
            for ping in self.peers.tick(self.now):
                self.pings.append(ping)
                if ping.target not in self.silent:
                    reply = self.port_reply if ping.tests_port else PingReply.ECHO
                    nodes.handle_reply(ping.target, ping.interface, reply)
            self._check_view()
        self.now = end
        return self.view

    def _check_view(self) -> None:
        view, nodes = self.view, self.peers.away_nodes
        assert (view.reachable, view.away) == (nodes.running_speakers, nodes.macs_by_away_node.keys())
        assert (view.in_hiccup, view.down) == (nodes.in_hiccup, nodes.down)
        assert (view.hung, view.crashed) == (nodes.hung, nodes.crashed)
