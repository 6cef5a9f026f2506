"""Defines `Remedy`, the advice that comes with each reported fault, and builds the shell commands in it.

Users paste these commands, and the names in them come from the cluster.  So every word is quoted.
"""

from __future__ import annotations

import shlex
from typing import Final, NamedTuple


class Remedy(NamedTuple):
    """What a user should do about a fault: in words, and perhaps as a shell command."""

    words: str = ""
    """A short sentence.  If the command must run on a node, it ends with `on node-1`."""
    command: str = ""
    """A command that does what the words say.  Build it with `format_command`, which quotes its arguments."""
    node: str = ""
    """The node on which the command must run, or words such as `a node`; "" for the user's machine."""

    def __str__(self) -> str:
        """Return the remedy as JSON documents have it."""
        return ": ".join(filter(None, (self.words, self.command)))

    @classmethod
    def from_json_fields(cls, remedy: str, command: str) -> Remedy:
        """Return the remedy of a JSON document, from its fields `remedy` and `command`."""
        return cls(remedy.removesuffix(command).removesuffix(": "), command)


def format_command(*words: str) -> str:
    """Return a command in which each of these words is one argument, whatever it contains."""
    return shlex.join(words)


def kubectl(namespace: str, *words: str) -> str:
    return format_command("kubectl", "-n", namespace, *words)


def kubectl_edit_command(kind: str, namespace: str, *names: str) -> str:
    """Return the command that opens objects in an editor.  Without a name, it opens all of this kind."""
    return kubectl(namespace, "edit", kind, *names)


def edit_service(key: str) -> str:
    """Return the command that opens a Service in an editor.  `key`: `namespace/name`."""
    namespace, _, name = key.rpartition("/")
    return kubectl_edit_command("service", namespace or "default", name)


def describe_slices_command(namespace: str, service: str) -> str:
    """Return the command that shows the EndpointSlices of a Service."""
    return kubectl(namespace, "describe", "endpointslices", "-l", f"kubernetes.io/service-name={service}")


def target_port_remedy(key: str) -> Remedy:
    """Return the next step for a Service whose pods may not listen.  `key`: `namespace/name`."""
    namespace, _, name = key.rpartition("/")
    command = kubectl(namespace, "describe", "service", name)
    return Remedy("compare its targetPort with the port of its pods", command)


def node_remedy(words: str, node: str, *command: str) -> Remedy:
    """Return a remedy with a command for a node.  The diagnosis adapts it to the node's distribution."""
    return Remedy(f"{words}; on {node}", format_command(*command), node)


def tcpdump_remedy(words: str, node: str, *condition: str) -> Remedy:
    """Return a remedy that runs tcpdump on a node.  `condition` has the words of its filter."""
    return node_remedy(words, node, "tcpdump", "-eni", "any", *condition)


def tcpdump_arp_remedy(words: str, node: str, address: str) -> Remedy:
    """Return a remedy that shows the ARP packets for an address on a node, or for IPv6 all ICMPv6."""
    condition = ("icmp6",) if ":" in address else ("arp", "host", address)
    return tcpdump_remedy(words, node, *condition)


DOCTOR_COMMAND: Final = format_command("crier", "doctor")
