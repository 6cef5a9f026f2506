"""Names the steps of `crier why` and `crier verify`."""

from __future__ import annotations

from enum import StrEnum

from crier.diagnosis.checks import egress


class StepName(StrEnum):
    """The values are in the JSON output, so they never change.  A finding of `doctor` keeps its own name."""

    SERVICE = "service"
    ALLOCATION = "allocation"
    CONFIGURATION = "configuration"
    ENDPOINTS = "endpoints"
    LAYER2 = "layer 2"
    BGP = "bgp"
    NODE = "node"
    SUBNET = "subnet"
    SPEAKERS = "speakers"
    GOSSIP = "gossip"
    ELECTION = "election"
    BALANCING = "balancing"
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
    """The replies to real clients that a node's conntrack has seen."""
    HERE = "here"
    """A test from this machine that proves nothing, or was not sent."""
    EGRESS = egress.EGRESS
    SOURCE_PORT = "source-port"

    # only in `crier verify`
    POOLS = "pools"
    ADDRESS = "address"
    ANNOUNCEMENT = "announcement"
    NODES = "nodes"
    FAILOVER = "failover"
