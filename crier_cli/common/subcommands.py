"""Lists the subcommands of `crier`, each with the line that describes it.

The list is apart from the subcommands' modules, so that `crier --help` need not import them.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

GROUPS: Final[Mapping[str, Mapping[str, str]]] = {
    "Start here": {
        "status": "show all problems with their remedies, then nodes, pools and addresses",
        "why": "test a Service, and say why it works or not, and what to do",
        "verify": "create a Service for each pool, and check from every node that it works",
        "drill": "move a test address between nodes, and measure how fast your network follows",
    },
    "When something is wrong": {
        "doctor": "check for common mistakes, and say how to correct them",
        "history": "tell what has happened: silent nodes, outages and lost BGP sessions",
        "events": "show the Events of controller and speakers, the newest last",
        "pools": "show how full the address pools are",
        "support-bundle": "write one file for a support request, without secrets",
    },
    "Maintenance": {
        "simulate": "show what would move where if a node was drained or failed",
        "drain": "move all addresses off a node, one by one, and check each move",
        "undrain": "let a drained node have addresses again",
        "rebalance": "spread the VIPs evenly over the nodes, one by one, and check each move",
    },
    "Without a cluster": {
        "check": "find mistakes in manifests; with --cluster, before a migration",
        "demo": "run the failover demo on a LAN of network namespaces",
        "manifest": "print a static pod or a systemd unit that gives a machine's service an address (VIP)",
        "decode": "explain a capture: who answered ARP and NDP for which address, and gossip packets",
        "completion": "print the script that completes subcommands, flags and names in bash, zsh or fish",
    },
}
"""The sections of `crier --help`, in the order in which a user needs them."""

SUMMARIES: Final = {name: summary for group in GROUPS.values() for name, summary in group.items()}
"""The description of each subcommand, by its name."""
