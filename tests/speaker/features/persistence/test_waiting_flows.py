"""A flow is given up only if a new one could succeed, and only by a speaker that is surely connected.

The first tests show which ports get the flag `WAITS`, when node a plans and some nodes are silent.  The
others run the real BPF programs of the nodes a, b and c, where a has taken the VIP over.  `ends_at` is the
node whose kernel gets a packet.  That kernel resets a connection that it does not know.
"""

from __future__ import annotations

import pytest

from crier.documents.port_clients import Port
from speaker.features.persistence.kernel.layout import PortFlag
from speaker.features.persistence.vips import NO_SILENCE, ServiceReader, Silence
from tests.speaker.controlplane.builders import endpoint
from tests.speaker.features.persistence.packets import both_versions
from tests.speaker.features.persistence.plans import make_plan
from tests.speaker.features.persistence.programs import PORT, VIPS

PODS = {
    "a lone primary": ([endpoint("b")], True),
    "Kubernetes has noticed the silence": ([], True),
    "the other pod is not ready": ([endpoint("b"), endpoint("c", ready=False)], True),
    "a ready pod elsewhere": ([endpoint("b"), endpoint("c")], False),
    "no pod on the silent node": ([endpoint("c")], False),
}


def list_waiting(facts):
    return {port.protocol for port, flags in facts.ports.items() if PortFlag.WAITS in flags}


@pytest.mark.parametrize("local", [False, True])
@pytest.mark.parametrize(("pods", "waits"), PODS.values(), ids=PODS)
def test_flows_wait_for_a_silent_node_while_no_other_has_a_ready_pod(pods, waits, local):
    reader, plan = ServiceReader("a", replies_to_pings=True), make_plan(*pods, local=local)
    assert not list_waiting(reader.read(plan))
    assert list_waiting(reader.read(plan, Silence(frozenset("b")))) == ({"TCP", "SCTP"} if waits else set())
    assert not list_waiting(reader.read(plan, NO_SILENCE))


def test_the_wait_ends_when_a_replica_becomes_ready():
    reader, silence = ServiceReader("a", replies_to_pings=True), Silence(frozenset("b"))
    assert list_waiting(reader.read(make_plan(endpoint("b")), silence))
    assert not list_waiting(reader.read(make_plan(endpoint("b"), endpoint("c")), silence))


def test_flows_wait_for_each_silent_pod_while_this_speaker_may_be_cut_off():
    reader, plan = ServiceReader("a", replies_to_pings=True), make_plan(endpoint("a"), endpoint("b"))
    assert list_waiting(reader.read(plan, Silence(frozenset("b"), is_connected=False)))
    assert not list_waiting(reader.read(plan, Silence(frozenset("b"))))


def set_flags(node, flags):
    node.services.ports |= {Port(vip, "TCP", PORT): flags for vip in VIPS}
    node.write_shares({})


@pytest.mark.root
@both_versions
@pytest.mark.parametrize(("flags", "end"), [(PortFlag.WAITS, "dropped"), (PortFlag(0), "a")])
def test_a_connection_of_a_dead_node_waits_instead_of_being_reset(lan, vip, flags, end):
    connection = lan.connect(vip, "b")
    lan["a"].set_peers([lan["c"]])  # b has been silent for `--connection-wait`
    set_flags(lan["a"], flags)
    assert connection.send(data=b"query", silent="b").ends_at == end
    assert lan.connect(vip, "a").node == "a", "new connections are served"
    lan["a"].set_peers([lan["b"], lan["c"]])
    assert (connection.send(data=b"query").ends_at == "b") is (end == "dropped")


@pytest.mark.root
@pytest.mark.parametrize(("flags", "ends"), [(PortFlag.WAITS, {"c"}), (PortFlag(0), {"c", "a"})])
def test_a_third_node_keeps_a_connection_whose_only_pod_does_not_reply(lan, flags, ends):
    connection = lan.connect(VIPS[0], "c")
    set_flags(lan["c"], flags)
    seen = set()
    for _ in range(9):
        seen.add(connection.send(data=b"query").ends_at)
        lan["c"].change_flows("connections", lambda flow: flow._replace(since=max(0, flow.since - 6)))
    assert seen == ends
