"""Names the steps that `crier why` and `crier verify` print: the stages from a client to a Service.

A step is one line of the output: a `Finding` whose `check` is one of these names.
"""

from __future__ import annotations

from enum import StrEnum


class StepName(StrEnum):
    """The name of a step.  The values are in the JSON output, so they never change.

    A finding of `crier doctor` that is shown as a step keeps the name of its check.
    """

    SERVICE = "service"
    ALLOCATION = "allocation"
    PREFIX = "prefix"
    """The LAN's IPv6 prefix, if the pool lists suffixes such as `::200-::250`."""
    DHCP = "dhcp"
    CONFIGURATION = "configuration"
    ENDPOINTS = "endpoints"
    PROXY = "proxy"
    """Whether the Service's pods count as a proxy, whose connections to a dead pod go to another one."""
    LAYER2 = "layer 2"
    """Which nodes may announce the Service by ARP or NDP (its candidates)."""
    BGP = "bgp"
    BGP_FAILOVER = "bgp-failover"
    """For how long routers would send traffic to a dead node."""
    SESSIONS = "sessions"
    """Why a VIP with ClientIP affinity or a port range stays, although it should move."""
    NODE = "node"
    """Why the VIP is on this candidate."""
    SUBNET = "subnet"
    """The node that has the VIP has no interface in its subnet."""
    SPEAKERS = "speakers"
    GOSSIP = "gossip"
    """How many candidates work at the moment."""
    ELECTION = "election"
    """Whether all speakers have the same candidates."""
    BALANCING = "balancing"
    """Over which nodes `--balance` spreads the connections."""
    ANSWER = "answer"
    """Which node replies to ARP or NDP, according to the speakers."""
    LAN = "lan"
    """Which host has replied to an ARP or NDP request on the LAN."""
    PORT = "port"
    """A node's own connection to the VIP."""
    SOURCE_RANGES = "source-ranges"
    CLIENT = "client"
    """A connection over the LAN, from another node or from this machine."""
    REPLIES = "replies"
    """Whether real clients get replies, as the nodes count them."""
    HERE = "here"
    """A test from this machine that proves nothing, or was not sent."""
    PING = "ping"
    """Whose pings the VIP answers."""
    EGRESS = "egress"
    """The SNAT of the Service's pods to the VIP."""
    SOURCE_PORT = "source-port"
    """That SNAT may change a pod's UDP source port."""

    # only in `crier verify`
    POOLS = "pools"
    ADDRESS = "address"
    ANNOUNCEMENT = "announcement"
    NODES = "nodes"
    FAILOVER = "failover"
