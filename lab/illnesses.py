"""Makes a node of a lab cluster ill: its kernel still replies, but a part of the node does not work."""

from __future__ import annotations

import signal
from enum import Enum, auto
from typing import Final, assert_never

import trio

from lab.cluster import API_PORT, Cluster
from lab.host import netns
from lab.node.pod_network import render_masquerading

GOSSIP_PORT: Final = 7946


class Illness(Enum):
    """What is wrong with a node.  It can have several illnesses at once."""

    NO_FORWARDING = auto()
    """A firewall drops all packets that the node should forward."""
    FLUSHED_RULES = auto()
    """`nft flush ruleset` has removed the rules of kube-proxy."""
    NO_POD_ROUTES = auto()
    """The routes to other nodes' pods are gone.  That affects only the pods of `Cluster.pods`."""
    NO_API = auto()
    """No program of the node reaches the API server."""
    SLOW_SHUTDOWN = auto()
    """A reboot has sent SIGTERM to all containers, but the power stays on until the repair."""
    NO_GOSSIP = auto()
    """A firewall blocks the speaker's gossip."""


async def cause(cluster: Cluster, node: str, illness: Illness) -> None:
    """Give a node an illness.  Raises LabError."""
    namespace = cluster.lan.nodes[node].netns
    match illness:
        case Illness.NO_FORWARDING:
            # The lab's backends stand for pods, but have the node's address.  So their packets pass INPUT.
            await _drop(namespace, illness, forward="", input="ct status dnat")
        case Illness.NO_API:
            await _drop(namespace, illness, output=f"tcp dport {API_PORT}", input=f"tcp sport {API_PORT}")
        case Illness.NO_GOSSIP:
            gossip = f"meta l4proto {{ tcp, udp }} th dport {cluster.settings.gossip_port or GOSSIP_PORT}"
            await _drop(namespace, illness, input=gossip, output=gossip)
        case Illness.FLUSHED_RULES:
            netns.nft(namespace, "flush ruleset")
        case Illness.NO_POD_ROUTES:
            cluster.pods.change_routes(node, "delete")
        case Illness.SLOW_SHUTDOWN:
            for process in cluster.list_processes(node):
                if process.name != f"bpffs-{node}":  # it holds a mount, and is no container
                    process.expected = True
                    process.send(signal.SIGTERM)
        case _:
            assert_never(illness)


async def repair(cluster: Cluster, node: str, illness: Illness) -> None:
    """End an illness of a node.  Raises LabError."""
    namespace = cluster.lan.nodes[node].netns
    match illness:
        case Illness.NO_FORWARDING | Illness.NO_API | Illness.NO_GOSSIP:
            await _drop(namespace, illness)
        case Illness.FLUSHED_RULES:
            netns.nft(namespace, render_masquerading(cluster.lan.nodes.values()))
            await cluster.restart_datapath(node)
        case Illness.NO_POD_ROUTES:
            cluster.pods.change_routes(node, "add")
        case Illness.SLOW_SHUTDOWN:
            cluster.power_off(node)
            await cluster.power_on(node)
        case _:
            assert_never(illness)


async def _drop(namespace: str, illness: Illness, **matches: str) -> None:
    """Replace the firewall rules of an illness.  `matches`: for each netfilter hook, the packets to drop."""
    table = f"inet {illness.name.lower()}"
    commands = [f"add table {table}", f"flush table {table}"]
    for hook, packets in matches.items():
        commands.append(f"add chain {table} {hook} {{ type filter hook {hook} priority filter; }}")
        commands.append(f"add rule {table} {hook} {packets} drop")
    await trio.to_thread.run_sync(netns.nft, namespace, "\n".join(commands))
