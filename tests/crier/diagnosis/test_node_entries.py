"""Tests what the speakers plan, and what `crier` says, for a Service on a node's own address.

`OWN` is the address of iris2, one of three nodes.  Its kernel replies to ARP, so no speaker announces `OWN`.
`elect` computes the speakers' plan; `vip_lines`, `doctor_checks`, `explain` and `preflight` are the results
of `crier status`, `doctor`, `why` and `check --cluster`.  `local` gives a Service the policy Local and a pod
on only that node.  A `silent` speaker runs, unlike a `dead` one, but does not answer `crier`.
"""

from __future__ import annotations

from dataclasses import replace

from crier.diagnosis.checks.vip.all_vips import vip_lines
from crier.documents.speaker_documents import EgressStatus
from crier.election.reasons import ServedByNode
from crier.kube.model.node_facts import NodeFacts
from crier.kube.model.pool import Counters
from crier.kube.model.service import ServicePort
from crier_cli.common.election import elect
from crier_cli.why.command import explain
from tests.crier_cli.builders import change_documents, cluster, doctor_checks
from tests.crier_cli.check.preflight_builders import node, preflight, service
from tests.speaker.controlplane.builders import pool_object

OWN, VIP6 = "192.0.2.11", "2001:db8::200"
POOL = pool_object("server", f"{OWN}/32", "2001:db8::200/120")


def server(*addresses, ready=True, **options):
    """Return the cluster in which `web` has iris2's address and these others.  `options` go to `cluster`."""
    state = cluster({"web": (OWN, *addresses)}, **options)
    return replace(
        state,
        pools={"server": POOL},
        nodes={**state.nodes, "iris2": replace(state.nodes["iris2"], internal_ips=(OWN,), ready=ready)},
        # Its speaker reports the ports that the node itself uses: only the one for gossip.
        leases=(NodeFacts(node="iris2", node_entry_report="gossip=7946"),),
    )


def test_no_speaker_announces_it_and_nothing_is_wrong():
    state = server()
    plan = elect(state).plan
    assert not plan.vips
    assert plan.services["default/web"].objection == ServedByNode(("iris2",))
    (vip,) = vip_lines(state)
    assert (vip.health, vip.owner, vip.protocols) == ("ok", "iris2", ("node",))
    assert not [check for check in doctor_checks(state) if OWN in check.text]
    explanation = explain(state, state.services["default/web"])
    assert explanation.healthy
    assert any("there is no failover" in step.text for step in explanation.steps)


def test_the_other_address_of_a_dual_stack_service_is_the_only_vip():
    """The BPF program gets the addresses in the plan, even those of a Service without pods."""
    state = server(VIP6)
    assert [vip.address for vip in elect(state).plan.vips] == [VIP6]
    assert elect(replace(state, slices=())).plan.services["default/web"].addresses == (VIP6,)


def test_the_policy_local_needs_a_pod_on_that_node():
    state = server(local={"web": "iris1"})
    assert "no ready pod on iris2" in explain(state, state.services["default/web"]).conclusion
    assert vip_lines(server(local={"web": "iris2"}))[0].health == "ok"


def test_a_silent_node_is_not_healthy():
    assert vip_lines(server(silent=["iris2"]))[0].health == "unknown"
    state = server(dead=["iris2"], ready=False)
    assert vip_lines(state)[0].health == "unanswered"
    assert explain(state, state.services["default/web"]).verdict == "broken"


def test_a_migration_keeps_the_address_unless_a_port_is_protected():
    cluster_objects = {"pools": (POOL,), "nodes": (node("n1", internal_ips=(OWN,)),)}
    web = service("web", OWN)
    assert not preflight(web, **cluster_objects).changes
    (change,) = preflight(replace(web, ports=(ServicePort("TCP", 22),)), **cluster_objects).changes
    assert change.change == "loses"
    assert "TCP/22 for SSH" in change.why


def test_a_pool_of_only_a_node_address_is_meant_to_be_full_and_unadvertised():
    def is_reported(address):
        # One IPv4 address is assigned, and none is available.
        pool = replace(pool_object("server", f"{address}/32"), counters=Counters(1, 0, 0, 0))
        return any(
            "no free" in check.text for check in doctor_checks(replace(server(), pools={"server": pool}))
        )

    alone = replace(server(), pools={"server": pool_object("server", f"{OWN}/32")}, l2_advertisements=())
    assert not any("no advertisement" in check.text for check in doctor_checks(alone))
    assert not is_reported(OWN)
    assert is_reported("192.0.2.50")


def test_annotations_that_cannot_apply_to_it_get_a_warning():
    def list_warnings(state):
        annotations = {"crier.dev/egress": "true", "crier.dev/node": "iris1", "crier.dev/balance": "true"}
        web = replace(
            state.services["default/web"],
            annotations=annotations,
            selector={"a": "b"},
            is_pinned_by_user=True,
        )
        state = change_documents(replace(state, services={web.key: web}), egress=EgressStatus(enabled=True))
        steps = explain(state, web).steps
        return [
            str(each.text).split('"')[1] for each in steps if "own address of node iris2" in each.text
        ], steps

    named, steps = list_warnings(server())
    assert sorted(named) == ["crier.dev/balance", "crier.dev/egress", "crier.dev/node"]
    assert "egress" not in {each.step for each in steps}
    # The node and balancing apply to the IPv6 VIP, so only egress still gets the warning.
    assert list_warnings(server(VIP6))[0] == ["crier.dev/egress"]
