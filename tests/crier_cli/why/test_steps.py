"""Tests what each step of `crier why` says, and what its short and its wide form print.

`HEALTHY` has the nodes iris1 to iris3, each with a pod of the Service default/web, whose address `WEB` the
controller has placed on iris1.  It has kube-proxy; without that, a node's failed test of `WEB` is
inconclusive.  `cluster` builds others: `dead` and `silent` stop speakers, or their replies to `crier`;
`answering` lists who replies to ARP; `local` names the only node with a pod; `owners` puts an address on
another node than the chosen one.  A `Connection` is a test by a speaker, and has a `node` if it goes to a
pod.  A `LanConnection` counts the SYNs to a node, address and port.  Without `placed`, a hash chooses the
owner.  "It works" needs proof from a client: this machine, or flows.  In a pattern, `*` stands for any text.
"""

from dataclasses import replace
from fnmatch import fnmatchcase
from ipaddress import ip_address, ip_network

import pytest
from msgspec.structs import replace as change

from crier.documents.lan_document import LanConnection
from crier.documents.speaker_documents import (
    BgpPlacement,
    Connection,
    FailedTest,
    HinderedServices,
    KeepingStatus,
    ServicePlacement,
)
from crier.inspect.local_probe import Answer, ClientLocation, LocalProbe
from crier.kube.model.annotations import ALLOCATED_FROM
from crier.kube.model.dynamic_pools import DynamicState, Grant, WantedLease
from crier.kube.model.node_facts import NodeFacts
from crier.kube.model.service import ServicePort
from crier_cli.why.explanation import render, render_all
from crier_cli.why.speaker_probes import add_result
from tests.crier.diagnosis.builders import ESTABLISHED, WEB, with_host, with_service_ports, with_sessions
from tests.crier_cli.builders import (
    NODES,
    assigned_event,
    bgp_statuses,
    change_documents,
    change_vips,
    cluster,
    cordon,
    event,
    with_why,
)
from tests.crier_cli.why.clients import explain, served
from tests.crier_cli.why.rendering import printed_lines
from tests.speaker.controlplane.bgp.builders import ad, peer
from tests.speaker.controlplane.builders import ad_object, endpoint, on_node, pool_object, slice_of

KEY, ON_IRIS1 = "default/web", {"placed": {"web": "iris1"}}
HEALTHY = with_host(cluster(**ON_IRIS1), "iris1", kube_proxy="iptables")


def with_web(state=HEALTHY, **fields):
    return replace(state, services={KEY: replace(state.services[KEY], **fields)})


def with_pods(*endpoints, state=HEALTHY):
    return replace(state, slices=(slice_of("web", *endpoints),))


def with_tests(*connections, state=HEALTHY, node="iris1"):
    return with_why(state, node, connections=connections)


def with_address_of_iris2(**options):  # `WEB` is iris2's own address, which a pool offers to Services
    state = cluster(answering={WEB: ()}, pools={"own": pool_object("own", f"{WEB}/32")}, **options)
    nodes = {**state.nodes, "iris2": replace(state.nodes["iris2"], internal_ips=(WEB,))}
    return replace(state, nodes=nodes, leases=(NodeFacts(node="iris2", node_entry_report="gossip=7946"),))


# DHCP leases.  Only the first two of `DYNAMIC` count: the others are another Service's, or released.
WANTED = WantedLease("default", KEY, KEY, "02:00:00:00:00:01", "web")
GRANTED = change(WANTED, grant=Grant(ip_address(WEB), ip_address("10.20.30.254"), 3600))
FOREIGN, RELEASED = change(WANTED, service="a/db", host_name="db"), change(WANTED, is_released=True)
DYNAMIC = DynamicState({"default": ip_network("2001:db8::/64")}, (GRANTED, WANTED, FOREIGN, RELEASED))
FROM_LAN = with_web(replace(HEALTHY, dynamic_pools=DYNAMIC), annotations={ALLOCATED_FROM: "default"})
WAITING, OUTSIDE = cluster({"web": ()}), cluster({"web": ("192.0.2.77",)})
REQUEST = {"metallb.io/loadBalancerIPs": WEB}
OVERWRITTEN = event(KEY, "StatusOverwritten", "", "2027-01-15T08:00:00Z")
# `UNCHECKED` is a ready pod on iris2, although it is not serving.
TERMINATING, UNCHECKED = endpoint("iris1", ready=False, serving=True), endpoint("iris2", serving=False)
ROUTED = with_sessions(HEALTHY, **dict.fromkeys(NODES, ESTABLISHED))  # BGP instead of layer 2
WITH_BGP = replace(HEALTHY, bgp_advertisements=(ad(),))  # no session reports a sent route
# The address has moved from iris2 to iris1.  Then iris3 was a second owner, and another Service has moved.
STARTS = [(KEY, "iris2"), (KEY, "iris1"), (KEY, "iris3"), ("a/db", "iris3"), ("a/db", "iris1")]
MOVED = replace(HEALTHY, events=tuple(assigned_event(*each, at=str(at)) for at, each in enumerate(STARTS)))
# Connection persistence (`keeping`) lets connections survive a move.  `KeepingStatus()`, the default, is off.
KEEPING = {"iris1": KeepingStatus(enabled=True), "iris2": KeepingStatus(enabled=True, problem="no BPF")}
NO_KEEPING_ON_IRIS2 = change_documents(HEALTHY, keeping=lambda node: KEEPING.get(node, KeepingStatus()))
LIMITS_PINGS = change_documents(HEALTHY, keeping=lambda _: KeepingStatus(enabled=True, limits_pings=True))
IRIS2_SILENT, IRIS1_SILENT = (cluster(silent=[node], **ON_IRIS1) for node in ("iris2", "iris1"))
PINNED, DRAINED = with_web(is_pinned_by_user=True), cluster(drains={"iris2": "*"}, **ON_IRIS1)
PREFERS = ad_object(preferredNodeSelectors=[{"weight": 1, "preference": on_node("iris3")[0]}])
PREFERRED = change_vips(cluster(l2_advertisements=(PREFERS,), **ON_IRIS1), lambda *_: {"reason": "preferred"})
FAILED = Connection(WEB, 80, error="no answer")
NOT_TO_WEB = Connection(WEB, 81, node="iris1"), Connection("10.20.30.2", 82)
PORTS = ServicePort("TCP", 80, "a"), ServicePort("TCP", 443, "b")
TWO_PORTS = with_service_ports(HEALTHY, *PORTS)
HINDERED = change_documents(HEALTHY, vips=(), unannounced=(HinderedServices("a reason", "", "", (KEY,)),))
UNTESTED = replace(HEALTHY, speakers=tuple(add_result(each, None, "timeout") for each in HEALTHY.speakers))
LEFT = change_documents(
    cluster(owners={WEB: "iris2"}, **ON_IRIS1), failed_tests=(FailedTest("iris1", (WEB,)),)
)
# The cluster, the name of a step, and a pattern for the state and the text of each step with that name.
STEPS = {
    "leases": (FROM_LAN, "dhcp", ["ok leased from *web", "ok a lease is requested *web"]),
    "in the prefix": (with_web(FROM_LAN, ingress_ips=("2001:db8::1",)), "prefix", ["ok *2001:db8::/64*"]),
    "outside the prefix": (FROM_LAN, "prefix", []),
    "no pool": (OUTSIDE, "allocation", ["fail *192.0.2.77*"]),
    "no address": (WAITING, "allocation", ["fail no address*"]),
    "another load balancer": (replace(OUTSIDE, events=(OVERWRITTEN,)), "allocation", ["fail *another load*"]),
    "a request in the spec": (with_web(WAITING, load_balancer_ip=WEB), "allocation", [f"*requests {WEB}*"]),
    "a requesting annotation": (with_web(WAITING, annotations=REQUEST), "allocation", [f"*requests {WEB}*"]),
    "ready or serving pods": (with_pods(TERMINATING, UNCHECKED), "endpoints", ["ok * on iris1, iris2"]),
    "source ranges": (with_web(source_ranges=("192.0.2.0/24",)), "source-ranges", ["ok only *192.0.2.0/24*"]),
    "the first candidate has it": (HEALTHY, "layer 2", ["ok 3 candidates*"]),
    "the first candidate is dead": (cluster(dead=["iris1"], **ON_IRIS1), "layer 2", ["ok 3 candidates*"]),
    "it is back": (cluster(owners={WEB: "iris2"}, **ON_IRIS1), "node", ["ok iris2: it has *names iris1"]),
    "the speakers know an obstacle": (HINDERED, "layer 2", ["fail *a reason*"]),
    "a node's address needs no candidate": (with_address_of_iris2(), "layer 2", []),
    "a node's address": (with_address_of_iris2(), "answer", ["ok *own address of iris2*"]),
    "a silent node's address": (with_address_of_iris2(silent=["iris2"]), "answer", ["ok *", "warn *"]),
    "a node's address without a pod": (with_address_of_iris2(local={"web": "iris1"}), "answer", ["ok *"]),
    "the owner replies": (HEALTHY, "answer", ["ok *iris1 answers"]),
    "the owner is silent": (
        IRIS1_SILENT,
        "answer",
        ["ok 10.20.30.1: iris1 answers, although its speaker did not*"],
    ),
    "a closed port is no fault of ARP": (with_tests(FAILED), "answer", ["ok *iris1 answers"]),
    "other nodes get the reply": (HEALTHY, "lan", ["ok *iris2, iris3 got its reply*"]),
    "BGP needs no ARP": (ROUTED, "answer", []),
    "BGP has its own failover": (replace(ROUTED, peers=(peer(),)), "bgp-failover", ["*"]),
    "BGP for other Services": (WITH_BGP, "bgp", ["skipped no node announces it*"]),
    "BGP for this Service": (replace(WITH_BGP, bgp_statuses=bgp_statuses("iris1")), "bgp", []),
    "no pod for either protocol": (with_pods(state=WITH_BGP), "bgp", []),
    "no speakers": (replace(HEALTHY, speakers=()), "speakers", ["fail there is no speaker pod in*"]),
    "no candidate": (replace(HEALTHY, l2_advertisements=()), "node", []),
    "no owner": (cluster(dead=NODES), "node", []),
    "no speaker names the owner": (cluster(silent=NODES, **ON_IRIS1), "node", ["ok iris1: *"]),
    "no gossip": (change_documents(HEALTHY, members=()), "node", ["*, as in MetalLB*"]),
    "a user's choice": (PINNED, "node", ["ok iris1: a user has chosen it*"]),
    "the controller's choice": (
        HEALTHY,
        "node",
        ["ok iris1: the VIP was put there, and nothing has called for a move since"],
    ),
    "a dead choice": (cluster(dead=["iris1"], **ON_IRIS1), "node", ["*its speaker is not reachable*"]),
    "a failing choice": (LEFT, "node", ["ok iris2: *names iris1, but test connections through it fail"]),
    "a failing node has not returned": (LEFT, "layer 2", ["ok 3 candidates*"]),
    "a drained choice": (cluster(drains={"iris1": "*"}, **ON_IRIS1), "node", ["*drains it*"]),
    "an unknown choice": (cluster(placed={"web": "far"}), "node", ["warn *there is no node far*", "ok *"]),
    "a preferred node": (PREFERRED, "node", ["ok iris3: preferredNodeSelectors prefers it*"]),
    "the pods are there": (with_pods(endpoint("iris1")), "node", ["ok iris1: the VIP was put there*"]),
    "the pods are elsewhere": (with_pods(UNCHECKED), "node", ["ok iris1: the VIP was put there*"]),
    "the target is drained": (cordon(DRAINED, "iris1", "iris3"), "node", ["*(iris2: its annotation*"]),
    "a user forbids the move": (cordon(PINNED, "iris1"), "node", ["*cordoned, but a user has set*"]),
    "only its own real move": (MOVED, "node", ["*moved there from iris2 at 1"]),
    "a hash ignores a cordon": (cordon(cluster(), *NODES), "node", ["*the address chose it"]),
    "a deleted owner": (replace(HEALTHY, nodes={"iris2": HEALTHY.nodes["iris2"]}), "node", ["warn *", "*"]),
    # "without connection persistence on NODES, that is ..." lists nodes that report it as broken or off.
    "broken persistence": (cordon(NO_KEEPING_ON_IRIS2, "iris1", "iris3"), "node", ["*ce on iris2, that*"]),
    "unknown persistence": (cordon(IRIS2_SILENT, "iris1", "iris3"), "node", ["*ce on iris1, that*"]),
    "only tests of the address": (with_tests(Connection(WEB, 80), *NOT_TO_WEB), "port", ["*serves port 80"]),
    "pings from the subnet": (LIMITS_PINGS, "ping", ["ok only hosts in*own subnet*--answer-pings=true*"]),
    "pings as the user has chosen": (NO_KEEPING_ON_IRIS2, "ping", []),
    "a failure on another node": (with_tests(FAILED, node="iris2"), "port", []),
    "one of two ports is closed": (with_tests(FAILED, state=TWO_PORTS), "port", [f"fail {WEB} port 80: *"]),
    "the tests time out": (UNTESTED, "port", ["* iris1 has not tested its ports: timeout*"]),
}


@pytest.mark.parametrize(("state", "name", "patterns"), STEPS.values(), ids=STEPS)
def test_a_step_says_what_the_cluster_shows(state, name, patterns):
    result = explain(state, state.services[KEY])
    steps = [f"{each.state} {each.text}" for each in result.steps if each.step == name]
    assert all(map(fnmatchcase, steps, patterns, strict=True)), steps


def from_here(*nodes, accepted=3, **location):
    """Return a test of port 80 from this machine, to whose ARP request these nodes have replied."""
    answer = Answer(WEB, tuple(f"mac-{node}" for node in nodes), nodes=nodes) if nodes else None
    syns = LanConnection("", WEB, 80, sent=3, accepted=accepted)
    return {"local": [LocalProbe(WEB, ClientLocation(**location), answer, (syns,))]}


def flows(*each):
    return {"clients": {"iris1": each}}


# `flows` are real clients as iris1 counts them, and `tests` the SYNs that a speaker sends to another node.
REPLIED = served(WEB, "TCP", 80)
LOST_SYNS = {"tests": {"iris2": [LanConnection("iris1", WEB, 80, sent=3)]}}
TO_OTHER_ADDRESS = LanConnection("iris1", "10.20.30.2", 80, sent=3)
POD, DEAD_POD = Connection("10.1.0.1", 80, node="iris1"), Connection("10.1.0.2", 80, node="iris2", error="no")
OWN_TESTS = with_tests(FAILED, Connection(WEB, 443), Connection(WEB, 53, protocol="UDP"), *NOT_TO_WEB)
NO_ROUTE = with_why(HEALTHY, "iris2", services={KEY: ServicePlacement(bgp=BgpPlacement((), "a filter"))})
SHARES = with_why(HEALTHY, "iris1", services={KEY: ServicePlacement(shares={"iris1": 0.25, "iris3": 0.75})})
UNSERVED = with_tests(FAILED, DEAD_POD)  # iris1 reaches neither the address nor a pod
ON_NODE = {"local": [LocalProbe(WEB, ClientLocation(obstacle="it is a node"))]}
SPLIT = with_tests(Connection(WEB, 80), state=cluster(answering={WEB: NODES}, **ON_IRIS1))  # a split brain
TYPO = {**HEALTHY.pools, "typo": pool_object("typo", "192.0.2.300/32")}
# The cluster, the further arguments of `explain`, and a pattern for the wide form.  A node's row has its
# rank, name, "reachable" and "answers"; a port's the tests of this machine, clients, other nodes and owner.
WIDE = {
    "the owner and the ranks": (HEALTHY, {}, "*Not tested: *owner: iris1 *Nodes * 1 iris1 yes yes *"),
    "no owner and no ranks": (with_pods(state=cluster(dead=NODES)), {}, "*owner: none * - iris1 no no *"),
    "the shares of --balance": (
        SHARES,
        {},
        "*go to iris1 25%, iris3 75%* SHARE *25%*75%* iris2 yes no 0% - 2",
    ),
    "only its own Events": (MOVED, {}, '* 2 nodeAssigned: announcing from node "iris3" * "layer2"'),
    "a test that timed out": (UNTESTED, {}, "*Incomplete *iris1, iris2, iris3 did not respond: timeout*"),
    "own tests": (OWN_TESTS, {}, f"*NODES {WEB} TCP 80 not tested - - fail {WEB} TCP 443 * ok Nodes*"),
    "no kube-proxy": (with_tests(FAILED, state=cluster(**ON_IRIS1)), {}, "* - - inconclusive Nodes*"),
    "no route to a peer": (replace(NO_ROUTE, peers=(peer(),)), {}, "* iris2 yes no - 2 BGP: a filter"),
    "no peer expects a route": (NO_ROUTE, {}, "* iris2 yes no - 2"),
    "this machine is a node": (
        HEALTHY,
        ON_NODE,
        "*Not confirmed: this machine has not tested it: it is a node*",
    ),
    "this machine connects": (HEALTHY, from_here(), "* port 80 answers this machine *"),
    "it outweighs the node": (with_tests(FAILED), from_here("iris1"), "It works from*port 80 itself, but *"),
    "but not if two nodes reply": (with_tests(FAILED), from_here("iris1", "iris2"), "*fail port *"),
    "real clients": (with_web(HEALTHY, ports=PORTS[:1]), flows(REPLIED), "It works: clients got replies*"),
    "replies on one port": (TWO_PORTS, flows(REPLIED), "*Not confirmed: no client has tested port 443 of*"),
    "the pods reply, the address not": (with_tests(FAILED, POD), {}, "It does not work*"),
    "some pods reply, the LAN not": (with_tests(FAILED, POD, DEAD_POD), LOST_SYNS, "It does not work*"),
    "only iris2 reaches a pod": (with_tests(POD, node="iris2", state=UNSERVED), {}, "It does not work*"),
    "both connect": (with_tests(Connection(WEB, 80)), from_here("iris1"), "*iris1 serves port 80 *"),
    "SYNs to another address": (
        HEALTHY,
        {"tests": {"iris2": [TO_OTHER_ADDRESS]}},
        "A node answers for its address, and no fault*",
    ),
    "a node that reaches itself proves nothing": (SPLIT, {}, "It does not work*"),
    "a fault, and replies on one port": (with_web(SPLIT, ports=PORTS), flows(REPLIED), "It works only in*"),
    "a fault beside open ports": (SPLIT, from_here(), "Clients get through, but it has a fault*"),
}


@pytest.mark.parametrize(("state", "tests", "pattern"), WIDE.values(), ids=WIDE)
def test_the_wide_form_shows_the_results(state, tests, pattern):
    lines = printed_lines(explain(state, state.services[KEY], **tests), render_all)
    text = " ".join(" ".join(lines).split())
    assert fnmatchcase(text, pattern), text


def test_the_short_form_has_the_main_steps_and_a_failed_test_of_this_machine_once():
    result = explain(HEALTHY, HEALTHY.services[KEY], **from_here(accepted=0, doubt="it is far"))
    names = [line.split()[1] for line in printed_lines(result, render) if line.startswith(("ok", "warn"))]
    assert names == ["allocation", "endpoints", "answer", "lan", "here"]
    assert result.grade == ""  # no fault is named, because `doubt` makes the failed test inconclusive
