"""Connects to the Kubernetes API that the flags or the environment select."""

from __future__ import annotations

import argparse
import os

from crier.kube.access import NoCluster
from crier.kube.client import Api
from crier.kube.kubeconfig import LendTerminal, from_kubeconfig
from crier.kube.transport import Transport
from crier_cli.common.connection_flags import read_overrides


def connect(options: argparse.Namespace, lend_terminal: LendTerminal | None = None) -> Api:
    """Log in to the cluster that the flags or the environment select.  Raises NoCluster."""
    try:
        access = from_kubeconfig(options.kubeconfig, options.context, read_overrides(options), lend_terminal)
    except NoCluster as problem:
        raise NoCluster(f"{_name_source(options)}: {problem}") from None
    return Api(Transport(access), timeout=options.timeout)


def _name_source(options: argparse.Namespace) -> str:
    if options.kubeconfig:
        return f"--kubeconfig {options.kubeconfig}"
    if options.context:
        return f"--context {options.context}"
    variable = os.environ.get("KUBECONFIG")
    return "no Kubernetes API from " + (f"KUBECONFIG={variable}" if variable else "kubeconfig")
