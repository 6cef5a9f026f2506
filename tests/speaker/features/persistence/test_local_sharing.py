"""The Events for Local Services that share an address where that cannot work.

`dns` has its pod on node a, which owns the address, and `mail` on b.  So a must forward the packets for
`mail`.  That needs `--balance` and the BPF program, and cannot work with BGP, which routes all ports alike.

`find_new_problems` returns (Service, reason) for a problem that has lasted for `REVIEWS_BEFORE_REPORT` calls.
`view` builds the cluster from Services, EndpointSlices, nodes and an L2Advertisement, and `plan` its VIPs.
"""

from dataclasses import replace

import pytest

from crier.election.candidates import ServiceOptions
from crier.kube.model.annotations import SHARE_LOCAL_ANNOTATION
from speaker.controlplane.l2.plan import plan
from speaker.features.persistence.local_sharing import REVIEWS_BEFORE_REPORT, LocalSharing, NodeState
from tests.speaker.controlplane.builders import (
    ad_object,
    configuration,
    endpoint,
    nodes,
    service,
    slice_of,
    view,
)

# The fields: `name`, the Services that it announces `in_layer2` and `in_bgp`, `has_program`, and
# `find_weights`, which returns the (node, weight) pairs for a Service's new flows, or is None without
# `--balance`.
OWNER = NodeState("a", {"default/dns"}, (), True, lambda _: (("b", 1),))


@pytest.mark.parametrize(
    ("change", "warned", "words"),
    [
        ({}, [], ""),  # all works
        ({"in_layer2": (), "find_weights": None}, [], ""),  # only the owner needs --balance
        ({"find_weights": None}, ["dns", "mail"], "without --balance"),
        ({"has_program": False}, ["dns", "mail"], "no working BPF program"),
        ({"in_layer2": (), "in_bgp": {"default/dns"}}, ["dns", "mail"], "BGP"),
        ({"find_weights": lambda _: ()}, ["mail"], "cannot pass them to b"),  # `dns` has its pod here
    ],
)
def test_a_lasting_problem_is_reported_once(change, warned, words):
    pods, notes = {"dns": "a", "mail": "b"}, {SHARE_LOCAL_ANNOTATION: "true"}
    services = [replace(service(name, "10.20.30.1", local=True), annotations=notes) for name in pods]
    slices = [slice_of(name, endpoint(node)) for name, node in pods.items()]
    planned = plan(view(services, slices, nodes("a", "b"), configuration(ad_object())), "a", ServiceOptions())
    sharing = LocalSharing()
    *early, due, late = (
        sharing.find_new_problems(planned, OWNER._replace(**change)) for _ in range(REVIEWS_BEFORE_REPORT + 1)
    )
    assert not any((*early, late))
    assert sorted(each.name for each, _ in due) == warned
    assert all(words in why for _, why in due)
