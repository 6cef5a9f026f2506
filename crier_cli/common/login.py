"""Connects to the Kubernetes API that the flags or the environment select."""

from __future__ import annotations

import argparse
import os

from crier.kube.access import NoCluster
from crier.kube.kubeconfig import from_kubeconfig
from crier.kube.kubeconfig_context import find_default_namespace
from crier.kube.transport import Transport
from crier_cli.common.connection_flags import read_overrides
from crier_cli.common.progress import LINE


def log_in(options: argparse.Namespace, *, may_prompt: bool = True) -> Transport:
    """Log in to the cluster that the flags or the environment select.  Raises NoCluster."""
    lend_terminal = LINE.paused if may_prompt else None
    try:
        access = from_kubeconfig(options.kubeconfig, options.context, read_overrides(options), lend_terminal)
    except NoCluster as problem:
        raise NoCluster(f"{_name_source(options)}: {problem}") from None
    return Transport(access)


def read_context_namespace(options: argparse.Namespace) -> str:
    """Return the namespace that the context names, or "".  Call it after `log_in` has succeeded."""
    return find_default_namespace(options.kubeconfig, options.context or "")


def _name_source(options: argparse.Namespace) -> str:
    if options.kubeconfig:
        return f"--kubeconfig {options.kubeconfig}"
    if options.context:
        return f"--context {options.context}"
    variable = os.environ.get("KUBECONFIG")
    return "no Kubernetes API from " + (f"KUBECONFIG={variable}" if variable else "kubeconfig")
