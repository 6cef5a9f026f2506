"""Decides how to respond to an ARP or neighbor message.  Does no I/O.

The result is a reply, a report that another sender uses a VIP, or a reason to drop the frame.  The rules and
their order are MetalLB's, with two additions:

- A unicast solicitation needs no source link-layer option, because the frame contains the sender's address.
  Hosts send it to check that an address is still reachable (RFC 4861 section 7.3).
- If another host runs duplicate address detection for a VIP, this node answers that the address is in use.

A *control* is a unicast request for another node's own address, which shows whether the LAN carries ARP.  A
*probe* is the duplicate address detection for a new VIP.
"""

from __future__ import annotations

from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from enum import Enum
from typing import NamedTuple, TypeAlias

from msgspec import Struct, field

from crier.net import arp, ndp
from crier.net.ethernet import BROADCAST, BadFrame, is_group
from speaker.dataplane.l2.links import Subnet


class Drop(Enum):
    """The reason why a frame gets no reply."""

    MALFORMED = "not a well-formed ARP or neighbor message"
    OWN = "sent by an interface of this node"
    ARP_REPLY = "an ARP reply asks for nothing"
    MESSAGE_TYPE = "an advertisement asks for nothing"
    ETHERNET_DESTINATION = "sent to another host"
    NO_SOURCE_LL = "a solicitation without a MAC address to reply to"
    ANNOUNCE_IP = "this node does not answer for the address"
    NOT_MATCH_INTERFACE = "this node answers for the address on other interfaces only"


class Reply(NamedTuple):
    """The frame to send in reply to a request for the VIP `address`."""

    address: bytes
    frame: bytes


class Use(Enum):
    """The ways in which another sender can use a VIP."""

    ANNOUNCED = "it sends from the address, or announces it to all"
    ANSWERED = "it answered this node that it has the address"
    PROBED = "it asks whether another host has the address, before it takes it"


class UsedByOther(NamedTuple):
    """Another sender uses a VIP."""

    address: bytes
    mac: bytes
    use: Use
    reply: bytes | None = None
    """The reply to the frame, if it is also a request."""


class NodeReplied(NamedTuple):
    """Another node has replied to a control."""

    address: bytes
    mac: bytes


Response: TypeAlias = Reply | UsedByOther | NodeReplied | Drop


class ReplyTables(Struct):
    """The prepared replies of one interface.  The tables change with the desired state and the interfaces."""

    mac: bytes
    arp: Mapping[bytes, bytes] = field(default_factory=dict)
    """For each IPv4 address, the part of the reply that is the same for all requests."""
    ndp: Mapping[bytes, ndp.Template] = field(default_factory=dict)
    """For each IPv6 address, the advertisement without its destination."""
    responding: AbstractSet[bytes] = frozenset()
    """Addresses for which this speaker responds on any interface."""
    vips: AbstractSet[bytes] = frozenset()
    """All VIPs of the cluster.  Messages in which other senders use them are reported."""
    probed: AbstractSet[bytes] = frozenset()
    """Addresses for which this node sends probes."""
    control_addresses: AbstractSet[bytes] = frozenset()
    """Addresses of the nodes that get a control."""
    own_macs: AbstractSet[bytes] = frozenset()
    """MAC addresses of all interfaces of this node, since two may be on one network."""
    siblings: AbstractSet[Subnet] = frozenset()
    only_for_siblings: AbstractSet[bytes] = frozenset()
    """The VIPs for which a macvlan replies only to its `Link.siblings`, because its parent serves the LAN."""

    def may_reply(self, address: bytes, asker: bytes) -> bool:
        return address not in self.only_for_siblings or any(
            each.contains_any([asker]) for each in self.siblings
        )

    def refusal(self, address: bytes) -> Drop:
        """Return why this interface does not reply for an address that is not in its tables."""
        return Drop.NOT_MATCH_INTERFACE if address in self.responding else Drop.ANNOUNCE_IP


def respond_arp(frame: bytes, tables: ReplyTables) -> Response:
    """Decide how to respond to an Ethernet frame with an ARP message."""
    try:
        message = arp.decode(frame)
    except BadFrame:
        return Drop.MALFORMED
    reply = _arp_reply(message, tables)
    if message.sender_ip in tables.vips:
        # Receivers learn the sender's address from requests and replies alike (RFC 5227 section 2.4).
        if message.sender_mac in tables.own_macs:
            return Drop.OWN
        gratuitous = message.sender_ip == message.target_ip
        answers_us = message.operation == arp.Operation.REPLY and not gratuitous
        use = Use.ANSWERED if answers_us else Use.ANNOUNCED
        return UsedByOther(
            message.sender_ip, message.sender_mac, use, reply if isinstance(reply, bytes) else None
        )
    if isinstance(reply, bytes):
        return Reply(message.target_ip, reply)
    if reply is Drop.ARP_REPLY and message.sender_ip in tables.control_addresses:
        return NodeReplied(message.sender_ip, message.sender_mac)
    is_probe = message.operation == arp.Operation.REQUEST and not any(message.sender_ip)
    if is_probe and message.target_ip in tables.probed:
        # Another host probes for the same address at the same time (RFC 5227 section 2.1.1).
        if message.sender_mac in tables.own_macs:
            return Drop.OWN
        return UsedByOther(message.target_ip, message.sender_mac, Use.PROBED)
    return reply


def _arp_reply(message: arp.Arp, tables: ReplyTables) -> bytes | Drop:
    if message.operation != arp.Operation.REQUEST:
        return Drop.ARP_REPLY
    if message.ether_destination not in (BROADCAST, tables.mac):
        return Drop.ETHERNET_DESTINATION
    # The prepared part of the reply, which lacks only the requester's addresses.
    middle = tables.arp.get(message.target_ip)
    if middle is None or not tables.may_reply(message.target_ip, message.sender_ip):
        return tables.refusal(message.target_ip)
    return arp.reply(middle, message.sender_mac, message.sender_ip)


def respond_ndp(frame: bytes, tables: ReplyTables) -> Response:
    """Decide how to respond to an Ethernet frame with a neighbor message."""
    try:
        message = ndp.decode(frame)
    except BadFrame:
        return Drop.MALFORMED
    if isinstance(message, ndp.NeighbourAdvertisement):
        return _used_by_advertiser(message, tables)
    # Receivers learn the source's address from the option (RFC 4861 section 7.2.3), whatever the frame says.
    claimed_mac = message.source_link_layer
    if message.source in tables.vips and claimed_mac is not None and claimed_mac not in tables.own_macs:
        reply = _ndp_reply(message, tables)
        frame_back = reply.frame if isinstance(reply, Reply) else None
        return UsedByOther(message.source, claimed_mac, Use.ANNOUNCED, frame_back)
    if message.ether_source in tables.own_macs:
        return Drop.OWN
    return _ndp_reply(message, tables)


def _used_by_advertiser(message: ndp.NeighbourAdvertisement, tables: ReplyTables) -> Response:
    """Classify a neighbor advertisement: a control's reply, another sender's use of a VIP, or irrelevant."""
    to_group = is_group(message.ether_destination)
    if message.target in tables.control_addresses and message.ether_destination == tables.mac:
        return NodeReplied(message.target, message.target_link_layer or message.ether_source)
    if message.target not in tables.vips or not (to_group or message.ether_destination == tables.mac):
        return Drop.MESSAGE_TYPE
    mac = message.target_link_layer or message.ether_source
    if mac in tables.own_macs:
        return Drop.OWN
    return UsedByOther(message.target, mac, Use.ANNOUNCED if to_group else Use.ANSWERED)


def _ndp_reply(message: ndp.NeighbourSolicitation, tables: ReplyTables) -> Response:
    to_group = is_group(message.ether_destination)
    if not to_group and message.ether_destination != tables.mac:
        return Drop.ETHERNET_DESTINATION
    # The unspecified source address (::) marks duplicate address detection.
    if not any(message.source):
        return _respond_to_probe(message, tables)
    asker = message.source_link_layer
    if asker is None:
        if to_group:
            return Drop.NO_SOURCE_LL
        asker = message.ether_source
    template = tables.ndp.get(message.target)
    if template is None or not tables.may_reply(message.target, message.source):
        return tables.refusal(message.target)
    return Reply(message.target, ndp.advertise(template, asker, message.source))


def _respond_to_probe(message: ndp.NeighbourSolicitation, tables: ReplyTables) -> Response:
    """Respond to the duplicate address detection of another host (RFC 4862 sections 5.4.3 and 5.4.4)."""
    if message.target in tables.ndp and tables.may_reply(message.target, message.source):
        # The asker has no address yet, so the advertisement goes to all nodes (RFC 4861 section 7.2.4).
        # The advertised MAC address is another node's if this speaker does proxy NDP for that node.
        owner = tables.ndp[message.target].link_layer
        return Reply(message.target, ndp.unsolicited(tables.mac, message.target, owner))
    if message.target in tables.probed:
        return UsedByOther(message.target, message.ether_source, Use.PROBED)
    return Drop.NO_SOURCE_LL  # a probe never has the source link-layer option
