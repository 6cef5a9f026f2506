"""Builds this speaker's view of its peers, from gossip and from pings to their nodes.  Does no I/O.

An event only marks a member as changed.  `Peers.refresh` then reads only the changed members.  So many events
cause one decision, and an event costs nearly the same in a cluster of any size.

For example, gossip loses node-2's speaker, and this node pings node-2's own addresses.  If its kernel
replies, the view lists node-2 as *away*, and it keeps its VIPs.  The view also has
each speaker's gossip metadata: its feature flags (`Ability`), and the IDs of the LANs on which it has faults.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field, replace
from itertools import product
from typing import Final, NamedTuple

from crier.net.packets import ip_to_bytes
from crier.ops.dicts import set_or_remove
from crier.ops.hold_down import FlappingNodes
from memberlist import Node, State
from speaker.dataplane.l2.carrier import SETTLE_TIME
from speaker.dataplane.l2.link_state import LinkState
from speaker.dataplane.l2.links import Interfaces, is_selected
from speaker.dataplane.peers import metadata as member_metadata
from speaker.dataplane.peers.away_nodes import AwayNodes
from speaker.dataplane.peers.doubts import NodeDoubts
from speaker.dataplane.peers.mac_table import MemberMacs
from speaker.dataplane.peers.metadata import Ability, MemberMetadata
from speaker.dataplane.peers.peer import Peer
from speaker.dataplane.peers.pinger import ROUTED, Target
from speaker.dataplane.peers.takeover_wait import TakeoverWait
from speaker.ipc.availability import ALL_BUT, Availability, to_node_network_pairs
from speaker.ipc.connectivity import Connectivity

_INDEXED_ABILITIES: Final = (
    Ability.KEEPS_CONNECTIONS,
    Ability.HAS_KUBE_PROXY,
    Ability.LACKS_KUBE_PROXY,
    Ability.KUBE_PROXY_FAILED,
)
"""The abilities for which `Peers` keeps the set of speakers that have them."""


class PingNode(NamedTuple):
    """An effect: ping one address of another node, on the LAN of a local interface or `ROUTED`."""

    target: Target
    interface: str
    port: int
    """The node's gossip port."""
    tests_port: bool = False
    """True: send a SYN to that port, even if the node replies to ICMP."""


@dataclass(frozen=True, slots=True)
class PeerView(Availability):
    """The state of all nodes at one moment.  A node runs a speaker, is away, or has failed."""

    away_macs: Mapping[str, Mapping[str, bytes]] = field(default_factory=dict)
    """For each node that is away: the interfaces of this node that reach it, and its MAC address there."""
    crier_speakers: frozenset[str] = frozenset()
    """All of Crier's speakers that gossip knows, including those that failed recently."""
    record_keepers: AbstractSet[str] = frozenset()
    """The peers that must be told each VIP's new owner, even if they hang or are cut off at the moment."""
    with_persistence: AbstractSet[str] = frozenset()
    """The nodes whose BPF program keeps connections."""
    leaving: AbstractSet[str] = frozenset()
    """The nodes that are cordoned, not ready or being deleted."""
    members: Mapping[str, Node] = field(default_factory=dict)
    macs: Mapping[str, MemberMacs] = field(default_factory=dict)
    """The MAC addresses of the other nodes.  It is the same object until one of them changes."""
    connectivity: Connectivity = field(default_factory=Connectivity)
    """How many of the `crier_speakers` this speaker reaches.  It says whether this node is cut off."""
    is_alone: bool = False
    """True if gossip reaches no other speaker.  `reachable` shows that only after the first pings."""
    in_hiccup: AbstractSet[str] = frozenset()
    """The nodes in the first seconds of a silence.  If the takeover waits, they still count as working."""
    down: AbstractSet[str] = frozenset()
    """The nodes whose kernel has been silent for longer."""
    rebooting: AbstractSet[str] = frozenset()
    """The away nodes that show the sign of a reboot.  They are in `hung`, too."""
    own_link_hiccups: AbstractSet[int] = frozenset()
    """The network IDs in which this node has just lost its interface, which its peers do not know yet."""

    def list_shutting_down(self) -> tuple[str, ...]:
        """Return the nodes that have announced their shutdown.

        To leave gossip is not enough: a speaker whose node cannot be away does that for an upgrade, too.
        """
        known = (self.members[name] for name in self.leaving if name in self.members)
        return tuple(sorted(node.name for node in known if node.state is State.LEFT))


class Peers:
    """Collects the changes of the gossip members and of the away nodes, and turns them into a `PeerView`."""

    def __init__(
        self,
        me: str,
        look_up: Callable[[str], Node | None],
        stand_in_time: float,
        wait: TakeoverWait | None = None,
        *,
        balances: bool = False,
    ) -> None:
        """Start without peers.  `look_up` returns a member as gossip knows it.

        `stand_in_time`: the most seconds for which a node may be away.  `balances`: `--balance`.
        """
        self._me, self._look_up, self._balances = me, look_up, balances
        self.away_nodes = AwayNodes(me, stand_in_time, wait)
        self.view = PeerView(reachable=frozenset({me}))
        self.is_outdated = False
        """True if `refresh` must be called soon."""
        self.leaving: AbstractSet[str] = frozenset()
        """Nodes that leave the cluster.  They lose their VIPs as soon as their speaker is down."""
        self.quorum = 0
        """The quorum: this speaker responds for no VIP while it reaches fewer nodes, including its own."""
        self.is_disabled = False
        """True if this speaker must respond for no VIP, because the peers serve better without it."""
        self.interfaces = LinkState()
        self.own_link_hiccups: frozenset[int] = frozenset()
        self.flapping = FlappingNodes()
        self.doubts = NodeDoubts()
        self._settled_at: dict[str, float] = {}
        """For each peer that has just returned or lost an interface, when a further loss is a new failure."""
        self.own_addresses: AbstractSet[bytes] = frozenset()
        self._replying_macs: Mapping[str, Mapping[str, bytes]] = {}
        """Like `view.away_macs`, but only with the interfaces on which each node has really replied."""
        self._changed: set[str] = set()
        self._gone: set[str] = set()
        """Members that are dead or have left.  Gossip removes them without an event."""
        self._members: dict[str, Node] = {}
        self._macs: dict[str, MemberMacs] = {}
        self._crier_speakers: dict[str, bool] = {}
        """For each of Crier's speakers, whether it needs records: it has not left on purpose."""
        self._speakers_by_ability: dict[Ability, set[str]] = {
            ability: set() for ability in _INDEXED_ABILITIES
        }
        self._failed_networks: dict[str, frozenset[int]] = {}
        """For each node, the network IDs in which none of its interfaces works."""
        self._networks_losing_replies: dict[str, tuple[int, ...]] = {}
        """Those in which its peers get no ARP replies from it."""
        self._cut_off_networks: dict[str, tuple[int, ...]] = {}
        """Those in which it gets none from them either."""
        self._networks_without_interface: dict[str, tuple[int, ...]] = {}
        """Those for which it lacks the interfaces that the L2Advertisements name."""
        self._with_outdated_shares: AbstractSet[str] = frozenset()
        """With `--balance`, node-1 passes a share of its VIP's new connections to node-2.  If node-2 fails
        while node-1 is away, no speaker ends that.  So node-1 enters this set, and loses its VIPs.
        """

    def mark_member_changed(self, name: str) -> None:
        self._changed.add(name)
        self.is_outdated = True

    def set_own_metadata(self, metadata: MemberMetadata) -> None:
        """Store the metadata of this speaker, which gossip gets later."""
        self._store(self._me, metadata)
        self._crier_speakers[self._me] = False
        self.is_outdated = True

    def handle_away_reports(self, away: Iterable[tuple[str, Target]], now: float) -> None:
        """Note that a peer reports these nodes as away."""
        for name, target in away:
            self.is_outdated |= self.away_nodes.handle_away_report(name, target, now)

    def mark_failed(self, name: str) -> None:
        """Let an away node lose its VIPs, because ARP requests for them get no reply."""
        self.away_nodes.mark_failed(name)
        self.is_outdated = True

    def set_rebooting(self, name: str, *, reboots: bool) -> None:
        self.away_nodes.set_rebooting(name, reboots=reboots)
        self.is_outdated = True

    def tick(self, now: float) -> list[PingNode]:
        """Return the pings that are due."""
        due = self.away_nodes.tick(now)
        self.is_outdated |= (
            self.away_nodes.running_speakers != self.view.reachable
            or self.away_nodes.macs_by_away_node != self._replying_macs
            or self.away_nodes.in_hiccup != self.view.in_hiccup
            or self.away_nodes.down != self.view.down
            or self.away_nodes.hung != self.view.hung
            or self.away_nodes.crashed != self.view.crashed
        )
        return [ping for name, targets in due.items() for ping in self._plan_pings(name, targets, now)]

    def _plan_pings(self, name: str, targets: Iterable[Target], now: float) -> list[PingNode]:
        """Return a ping for each address that a node has on one of this node's LANs, or uses for gossip."""
        member = self._members.get(name) or self._members.get(self._me)
        port = member.port if member else 0
        pings = self._plan_pings_on_lans(targets, port)
        gossip_address = self.away_nodes.find_gossip_address(name)
        if gossip_address and all(ping.target.address != gossip_address for ping in pings):
            pings.append(PingNode(Target(gossip_address, b""), ROUTED, port))
        if self.away_nodes.take_port_test(name, now):
            return [ping._replace(tests_port=ping.target.address == gossip_address) for ping in pings]
        return pings

    def _plan_pings_on_lans(self, targets: Iterable[Target], port: int) -> list[PingNode]:
        # All nodes may have the same address, as on docker0.  Then this node's own kernel would reply.
        own = self.own_addresses | {link.source for link in self.interfaces.links}
        targets = [target for target in targets if target.address not in own]
        pings = [PingNode(each, lan, port) for each in targets if (lan := self._find_interface(each.address))]
        # An IPv6 link-local address does not show its LAN, so try those that have no ping yet.
        if link_local := [target for target in targets if target.is_link_local]:
            remaining = self.interfaces.list_ipv6_lans() - {ping.interface for ping in pings}
            pings += [PingNode(target, lan, port) for target, lan in product(link_local, sorted(remaining))]
        return pings

    def _find_interface(self, address: bytes) -> str | None:
        return self.interfaces.subnets.find_interface(address)

    def list_assumed_targets(self, name: str, interfaces: Interfaces) -> tuple[Target, ...]:
        """Return an away node's addresses on `interfaces`, if only `_assume_macs` puts the node there."""
        macs = self.view.away_macs.get(name, {})
        present = {each: mac for each, mac in macs.items() if is_selected(each, interfaces)}
        if not present.keys().isdisjoint(self._replying_macs.get(name, ())):
            return ()
        return tuple(
            each for each in self.away_nodes.list_own_addresses(name) if each.mac in present.values()
        )

    def refresh(self, now: float) -> PeerView:
        """Read the members that have changed, and return the new view."""
        names = sorted(self._changed | self._gone)
        changed = [node for name in names if (node := self._read(name)) is not None]
        self._changed.clear()
        self.away_nodes.update(map(Peer.of, changed), self.leaving | self._with_outdated_shares, now)
        if self._balances and self._update_outdated_shares():
            # Update again, so that the newly found nodes lose their VIPs, as leaving nodes do.
            self.away_nodes.update((), self.leaving | self._with_outdated_shares, now)
        before, self.is_outdated, self.view = self.view, False, self._make_view()
        self._count_failures(before, now)
        doubts = self.doubts.list_doubts(self.flapping, now)
        if (self.flapping.names, doubts) != (self.view.flapping, self.view.doubts):
            self.view = replace(self.view, flapping=self.flapping.names, doubts=doubts)
        return self.view

    def _count_failures(self, before: PeerView, now: float) -> None:
        """Count the peers that have failed without an announcement, or have lost an interface."""
        view = self.view
        if view.connectivity.seems_cut_off:
            self.flapping = FlappingNodes()
            return
        worked, working = before.working_nodes, view.working_nodes
        lost = (self._members[name] for name in worked - working if name in self._members)
        failed = {member.name for member in lost if not Peer.of(member).has_announced_stop}
        # One pulled cable can cause several messages, the last of them after the node's return.
        self._settled_at = {name: at for name, at in self._settled_at.items() if now < at}
        self._settled_at |= dict.fromkeys(working - worked, now + SETTLE_TIME)
        for name, networks in view.unable.items() - before.unable.items():
            if name not in self._settled_at and not networks <= before.unable.get(name, frozenset()):
                failed.add(name)
                self._settled_at[name] = now + SETTLE_TIME
        self.flapping.update(failed - {self._me}, working, now)

    def _read(self, name: str) -> Node | None:
        """Store a member as gossip knows it.  Return it if it has changed."""
        node, known = self._look_up(name), self._members.get(name)
        if node is None and known is not None and name != self._me and name not in self._gone:
            # Gossip removes only dead members.  This process has missed the death, for example in a pause.
            node = replace(known, state=State.DEAD, reachable=False)
        if node is not None and node == known:
            return None
        set_or_remove(self._members, name, node)
        if name == self._me:
            return None
        if node is not None and node.state in (State.DEAD, State.LEFT):
            self._gone.add(name)
        else:
            self._gone.discard(name)
        if node is None:
            self._store(name, MemberMetadata())
            self._crier_speakers.pop(name, None)
            self.away_nodes.forget(name)
            return None
        metadata, has_left = member_metadata.decode_or_default(node.meta), node.state is State.LEFT
        self._store(name, metadata)
        set_or_remove(
            self._crier_speakers, name, not has_left if member_metadata.is_crier(node.meta) else None
        )
        # The MAC addresses of dead members stay.  A returning member sends gratuitous ARP before gossip
        # reports its return, and the last frames of a leaving member arrive after gossip has reported that it
        # left.
        self._macs[name] = MemberMacs(name, node.address, metadata.macs, has_left)
        return node

    def _store(self, name: str, metadata: MemberMetadata) -> None:
        """Index a member's metadata, which is empty for other programs and for forgotten members."""
        set_or_remove(self._failed_networks, name, frozenset(metadata.unable) or None)
        set_or_remove(self._networks_losing_replies, name, metadata.unheard or None)
        set_or_remove(self._cut_off_networks, name, metadata.cut_off or None)
        set_or_remove(self._networks_without_interface, name, metadata.missing or None)
        for ability, names in self._speakers_by_ability.items():
            if ability & metadata.abilities:
                names.add(name)
            else:
                names.discard(name)

    def _update_outdated_shares(self) -> bool:
        """Mark the away nodes' shares as outdated if a node has just failed.  Return True if any is new."""
        away, before = self.away_nodes.macs_by_away_node.keys(), self._with_outdated_shares
        failed = self.view.working_nodes - self.away_nodes.running_speakers - away
        self._with_outdated_shares = frozenset(away if failed else away & before)
        return not self._with_outdated_shares <= before

    def _find_without_kube_proxy(self) -> frozenset[str]:
        """Return the nodes that lack kube-proxy.  If no node has one, the network plugin does its work.

        Nodes whose speaker is away count, or the restart of a speaker could make a broken node seem to work.
        """
        running, away = self.away_nodes.running_speakers, self.away_nodes.macs_by_away_node
        with_kube_proxy = self._speakers_by_ability[Ability.HAS_KUBE_PROXY]
        if running.isdisjoint(with_kube_proxy) and with_kube_proxy.isdisjoint(away):
            return frozenset()
        lacking = self._speakers_by_ability[Ability.LACKS_KUBE_PROXY]
        return frozenset(name for name in lacking if name in running or name in away)

    def _assume_macs(self, name: str) -> dict[str, bytes]:
        """Return the MAC addresses that an away node has published, by this node's interface on the same LAN.

        For example, gossip uses eth1, and the VIPs are on eth0, where a firewall or isolated ports stop the
        pings.  Clients still reach the node there.  So a node that replies in gossip's network counts as
        present on all its LANs.  For any other node, return {}.
        """
        own, replying = self._members.get(self._me), self._replying_macs[name]
        gossip_interface = own and self._find_interface(ip_to_bytes(own.address))
        if not gossip_interface or self.interfaces.list_siblings(gossip_interface).isdisjoint(replying):
            return {}
        # Of several interfaces in one subnet, the node's speaker lists the interface in use first.
        targets = reversed(self.away_nodes.list_own_addresses(name))
        known = {lan: each.mac for each in targets if (lan := self._find_interface(each.address))}
        # VLANs share the MAC address of their port, and the node may have published no address for one.
        on_ports = (known | dict(replying)).items()
        return {vlan: mac for lan, mac in on_ports for vlan in self.interfaces.list_siblings(lan)} | known

    def _update_macs(self, away: Mapping[str, Mapping[str, bytes]]) -> None:
        """Keep the MAC addresses of members and of away nodes, which gossip may not know (any more)."""
        for name in self._macs.keys() - self._members.keys() - away.keys():
            del self._macs[name]
        for name, macs in away.items():
            self._macs.setdefault(name, MemberMacs(name, "", tuple(macs.values())))

    def _make_view(self) -> PeerView:
        running, self._replying_macs = self.away_nodes.running_speakers, self.away_nodes.macs_by_away_node
        away = {name: {**self._assume_macs(name), **macs} for name, macs in self._replying_macs.items()}
        unable = dict(self._failed_networks)
        if self.own_link_hiccups:  # `^` also suits a list that `ALL_BUT` inverts
            unable[self._me] = unable.get(self._me, frozenset()) ^ self.own_link_hiccups
        connectivity = Connectivity.count(self._crier_speakers.keys() | {self._me}, running.union(away))
        if connectivity.reached < self.quorum or self.is_disabled:
            # The majority takes this node's VIPs over.  If this speaker kept responding, that would be a
            # split brain.  `ALL_BUT` alone in the set means that no interface works in any network.
            unable[self._me] = frozenset({ALL_BUT})
        without_kube_proxy = self._find_without_kube_proxy()
        self._update_macs(away)
        return PeerView(
            reachable=running,
            unable=unable,
            away=frozenset(away),
            without_kube_proxy=without_kube_proxy,
            kube_proxy_failed=without_kube_proxy & self._speakers_by_ability[Ability.KUBE_PROXY_FAILED],
            unheard=to_node_network_pairs(self._networks_losing_replies.items()),
            cut_off=to_node_network_pairs(self._cut_off_networks.items()),
            missing=to_node_network_pairs(self._networks_without_interface.items()),
            away_macs=away,
            crier_speakers=frozenset(self._crier_speakers),
            record_keepers={name for name, needs_records in self._crier_speakers.items() if needs_records},
            with_persistence=frozenset(self._speakers_by_ability[Ability.KEEPS_CONNECTIONS]),
            leaving=self.leaving,
            members=dict(self._members),
            macs=self.view.macs if self._macs == self.view.macs else dict(self._macs),
            connectivity=connectivity,
            is_alone=self.away_nodes.is_alone,
            in_hiccup=frozenset(self.away_nodes.in_hiccup),
            down=frozenset(self.away_nodes.down),
            own_link_hiccups=self.own_link_hiccups,
            flapping=self.flapping.names,
            doubts=self.view.doubts,
            hung=self.away_nodes.hung,
            crashed=self.away_nodes.crashed,
            rebooting=self.away_nodes.rebooting,
        )
