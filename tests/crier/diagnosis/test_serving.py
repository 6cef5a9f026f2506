"""Tests the findings about nodes that cannot serve a VIP, and about other hosts in a pool.

`cluster()` is a healthy cluster with the nodes iris1 to iris3 and the Service default/web with 10.20.30.1.
`placed` sets a Service's node.  `with_host` changes what a speaker reports about its node.
`change_documents` changes the `/status` of all speakers; a function gets the node's name.
`CannotServe(reason, text, vip, interfaces)` is a speaker's report that its node should get a VIP only as the
last choice.  `diagnose` returns the findings of all checks.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from crier.diagnosis.diagnose import diagnose
from crier.inspect.speaker_documents import CannotServe, KernelRoute
from crier.kube.model.node_facts import NodeFacts
from tests.crier.diagnosis.builders import with_host
from tests.crier_cli.builders import change_documents, cluster


@pytest.mark.parametrize(
    ("reason", "severity", "words"),
    [
        ("cut_off", "error", "neither hears nor is heard on eth0"),
        ("unheard", "warning", "got no replies from it on eth0"),
        ("interface_missing", "note", "has no interface eth0"),
    ],
)
def test_a_node_that_cannot_serve_is_named_once(reason: str, severity: str, words: str) -> None:
    faults = tuple(CannotServe(reason, "", address, ("eth0",)) for address in ("10.20.30.1", "fd00::1"))
    state = change_documents(cluster(), cannot_serve=lambda node: faults if node == "iris2" else ())
    (finding,) = (each for each in diagnose(state) if each.check == "serving")
    assert (finding.severity, finding.subject_names("Node")) == (severity, ("iris2",))
    assert words in finding.text


def test_a_pool_that_contains_a_gateway_should_be_smaller() -> None:
    # The speaker reports its node's gateways.  The pool is 10.20.30.0/24.
    lease = NodeFacts(node="iris1", other_hosts="10.20.30.254=gateway,198.51.100.1=gateway")
    (finding,) = (
        each for each in diagnose(replace(cluster(), leases=(lease,))) if each.check == "other-hosts"
    )
    assert "10.20.30.254, the address of a gateway" in finding.text
    assert "edit ipaddresspool default" in finding.remedy.command


@pytest.mark.parametrize(("owner", "is_problem"), [("iris1", False), ("iris2", True)])
def test_a_node_that_is_passed_over_needs_no_route(owner: str, is_problem: bool) -> None:
    """iris2 has no route to the VIP's subnet.  That is a problem only while it has the VIP anyway."""
    faults = (CannotServe("interface_missing", "", "10.20.30.1", ("net1",)),)
    state = with_host(cluster(placed={"web": owner}), "iris2", routes=(KernelRoute("192.0.2.0/24", "eth0"),))
    state = change_documents(state, cannot_serve=lambda node: faults if node == "iris2" else ())
    assert any(each.is_problem for each in diagnose(state) if each.check == "routes") == is_problem
