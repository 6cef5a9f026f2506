"""Defines the exit statuses of `crier`."""

from __future__ import annotations

from enum import IntEnum


class Exit(IntEnum):
    """Exit status of `crier`, as in docs/operate/cli.md."""

    OK = 0
    WRONG = 1
    """The subcommand found a problem in the cluster."""
    USAGE = 2
    NOT_FOUND = 3
    """The Service, node, pool or interface does not exist."""
    NO_CLUSTER = 4
    """There is no kubeconfig, or the API server does not respond."""
    FORBIDDEN = 5
    PARTIAL = 6
    """No problem was found, but a pod did not respond, a resource was unreadable, or a change not judged."""
    INTERRUPTED = 130
