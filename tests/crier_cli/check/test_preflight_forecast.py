"""Tests which nodes `crier check --cluster` expects to announce a Service, and what the command prints.

`preflight(*services, **cluster)` judges a `snapshot` with the nodes n1 and n2, a pool of 192.0.2.1 to .9 and
2001:db8::/124, an L2Advertisement, and MetalLB 0.16.1 with native BGP.  No CRD is readable.  `running=` sets
other workloads, and `BGP` adds an IPv4 peer.  `service(name, *ips)` has these addresses in its status;
without EndpointSlices, it counts as running on all nodes.  `before` has MetalLB's nodes, and `after` Crier's,
the preferred one first.  The exit status is WRONG if there is an error, or if a Service would change its
addresses or be announced no longer.  Otherwise it is PARTIAL if a kind of object, but not a CRD, is unread.
"""

import io
from argparse import Namespace
from dataclasses import replace

import pytest

from crier.election import node_order
from crier.election.reasons import NotAnnounceable
from crier.inspect.surroundings import WEBHOOKS, Surroundings
from crier.kube.model.pod import Pod
from crier.kube.model.scheduling import Taint
from crier_cli.check.preflight import command
from crier_cli.common.command import Command
from crier_cli.common.exit_status import Exit
from crier_cli.common.output import Output
from tests.crier_cli.check.preflight_builders import (
    BGP,
    HELM,
    SYSTEM,
    metallb,
    node,
    owned_object,
    preflight,
    service,
    snapshot,
    workload,
)
from tests.speaker.controlplane.bgp.builders import ad
from tests.speaker.controlplane.builders import ad_object, endpoint, slice_of, with_labels

WEB = service("web", "192.0.2.1", labels={"app": "web"})


def test_the_comparison_computes_no_order_of_nodes(monkeypatch):
    monkeypatch.delattr(node_order, "sha256")  # it would take a hash for each Service and node
    shared = {"annotations": {"metallb.io/allow-shared-ip": "key"}}
    services = WEB, service("a", "192.0.2.2", **shared), service("b", "192.0.2.2", **shared)
    assert all(each.is_unchanged for each in preflight(*services, **BGP).announcements)
    nodes = node("n1"), node("n2", network_unavailable=True)
    *_, warning = preflight(*services, nodes=nodes, running=metallb(tag="v0.13.9")).findings
    assert warning.cause.startswith("would no longer answer for default/a, default/b, default/web: ")


LOCAL = replace(WEB, external_traffic_policy="Local")
SHARING = replace(WEB, annotations={"metallb.io/allow-shared-ip": "key"})
TERMINATING = endpoint("n1", ready=False, serving=True)
CORDON, EDGE = (Taint(key, None, "NoSchedule") for key in ("node.kubernetes.io/unschedulable", "edge"))
POD = Pod(namespace=SYSTEM, name="a", node_name="n1", labels={"app": "metallb", "component": "speaker"})
RUNNING = replace(POD, phase="Running")  # below: a pod not running yet, a terminating one, and no speaker
NO_SPEAKERS = {"pods": (POD, replace(RUNNING, terminating=True), replace(RUNNING, labels={}))}
SELECTS_WEB = {"l2_advertisements": (ad_object(serviceSelectors=with_labels(app="web")),)}


def with_pods(*endpoints):
    return {"slices": (slice_of("web", *endpoints),)}


def with_n1(**fields):
    return {"nodes": (node("n1", **fields), node("n2"))}


# MetalLB's version, the Service, the cluster, and the nodes that may reply to ARP.  The speakers' DaemonSet
# tolerates `CORDON`, but not `EDGE`.
ELECTIONS = {
    "0.14 counts a terminating pod": ("0.14.0", LOCAL, with_pods(TERMINATING, endpoint("n2")), "n1 n2"),
    "0.13 needs a ready pod": ("0.13.12", WEB, with_pods(TERMINATING), ""),
    "a ready pod need not serve": ("0.13.12", LOCAL, with_pods(endpoint("n2", serving=False)), "n2"),
    "0.14.9 excludes a cordoned node": ("0.14.9", WEB, with_n1(taints=(CORDON,)), "n2"),
    "0.15 uses a cordoned node again": ("0.15.0", WEB, with_n1(taints=(CORDON,)), "n1 n2"),
    "0.13.10 excludes a node without a network": ("0.13.10", WEB, with_n1(network_unavailable=True), "n2"),
    "a node that is not ready has no speaker": ("0.16.1", WEB, with_n1(ready=False), "n2"),
    "a tainted node needs a running speaker": ("0.16.1", WEB, with_n1(taints=(EDGE,)) | NO_SPEAKERS, "n2"),
    "0.16.2 refuses sharing with serviceSelectors": ("0.16.2", SHARING, SELECTS_WEB, ""),
    "0.16.1 allows sharing with serviceSelectors": ("0.16.1", SHARING, SELECTS_WEB, "n1 n2"),
    "0.16.2 allows sharing alone": ("0.16.2", SHARING, {}, "n1 n2"),
    "0.16.2 allows serviceSelectors alone": ("0.16.2", WEB, SELECTS_WEB, "n1 n2"),
}


@pytest.mark.parametrize(("version", "web", "cluster", "nodes"), ELECTIONS.values(), ids=ELECTIONS)
def test_the_present_nodes_follow_the_rules_of_metallbs_version(version, web, cluster, nodes):
    (compared,) = preflight(web, running=metallb(tag=f"v{version}"), **cluster).announcements
    assert sorted(compared.before.layer2) == nodes.split()


@pytest.mark.parametrize(("best", "other"), [("n1", "n2"), ("n2", "n1")])
def test_a_preference_counts_only_for_the_nodes_of_its_advertisement(best, other):
    def preferring(name, weight, **spec):
        preference = {"weight": weight, "preference": {"matchLabels": {"name": name}}}
        return ad_object(name, preferredNodeSelectors=[preference], **spec)

    nodes = tuple(node(name, {"name": name}) for name in ("n1", "n2"))
    ads = preferring(best, weight=1), preferring(other, weight=9, nodeSelectors=with_labels(name=best))
    for some in (ads[:1], ads):
        (web,) = preflight(WEB, nodes=nodes, l2_advertisements=some).announcements
        assert tuple(web.before.layer2) == tuple(web.after.layer2) == (best, other)


def test_a_route_needs_an_advertisement_for_the_pool_and_the_service():
    ads = ad("pool", ipAddressPools=["other"]), ad("service", serviceSelectors=with_labels(app="other"))
    (web,) = preflight(WEB, **BGP | {"bgp_advertisements": ads}).announcements
    assert web.before.bgp == web.after.bgp == ()


@pytest.mark.parametrize("cluster", [{}, BGP | {"l2_advertisements": ()}], ids=["layer 2", "BGP"])
def test_a_service_of_a_class_that_only_metallbs_speakers_have_is_no_longer_announced(cluster):
    """`metallb(flag)` gives the flag only to the speakers.  Crier takes the class of the controller."""
    web = replace(WEB, load_balancer_class="lan")
    (change,) = preflight(web, running=metallb("--lb-class=lan"), **cluster).changes
    assert NotAnnounceable.OTHER_CLASS.text in change.why


DUAL = replace(WEB, cluster_ips=("10.96.0.9", "fd00::9"), ip_family_policy="PreferDualStack")
IPV6 = [service(f"s{number}", f"2001:db8::{number:x}", cluster_ips=("fd00::9",)) for number in range(1, 13)]
NOT_LINUX = {"nodes": (replace(node("n1"), labels={}),)}  # without kubernetes.io/os, no speaker of Crier runs
# The Helm release that installed MetalLB also contains a Secret of the user.
USERS_CHART = {"running": metallb(annotations=HELM), "members": [owned_object("Secret", "mine")]}
UNREAD = {"surroundings": Surroundings(unread={WEBHOOKS: "forbidden"})}
ONLY_CONTROLLER = {"running": {"controller": workload(component="controller")}}
# The Services, the cluster, the exit status, and a part of the output.  `z` would gain an address, and `DUAL`
# a second one.  An address "" is a host name.  Only FRR mode before 0.15 sent IPv6 routes to an IPv4 peer.
OUTPUTS = {
    "only LoadBalancers count": ([WEB, service("db", type="ClusterIP")], {}, Exit.OK, "change (1 checked)"),
    "no pods": ([WEB], {}, Exit.OK, "default/web (once it has pods) 192.0.2.1 layer 2 by n"),
    "the same nodes": ([LOCAL], with_pods(endpoint("n2")), Exit.OK, "web 192.0.2.1 layer 2 by n2 the same"),
    "no address": ([service("web")], {"pools": ()}, Exit.OK, "pods) - not announced the same"),
    "a host name": ([service("web", "192.0.2.1", "")], {}, Exit.WRONG, "would lose a host name:"),
    "a foreign address": ([service("web", "203.0.113.1")], {}, Exit.WRONG, "change from 203.0.113.1 to"),
    "an outage outweighs a gain": ([DUAL], NOT_LINUX, Exit.WRONG, "would keep 192.0.2.1, but not be"),
    "no speaker for BGP": ([WEB], NOT_LINUX | BGP | {"l2_advertisements": ()}, Exit.WRONG, "n1: no speaker"),
    "changes come first": ([WEB, service("z")], {}, Exit.WRONG, "AFTER THE STEPS default/z"),
    "changes are counted": ([WEB, service("z")], {}, Exit.WRONG, "1 of 2 Services would change"),
    "a long table is cut": (IPV6, {}, Exit.OK, "-o wide shows the other 2 Services"),  # 10 of 12 rows
    "native BGP had no IPv6": (IPV6[:1], BGP | {"running": metallb(tag="v0.14.9")}, Exit.OK, "No Service"),
    "an error": ([], USERS_CHART, Exit.WRONG, "The migration is not safe"),
    "a deletion": ([], USERS_CHART, Exit.WRONG, f"these objects of yours: Secret {SYSTEM}/mine"),
    "a chart": ([], USERS_CHART, Exit.WRONG, "Not checked: your Helm values"),
    "an unread CRD": ([], {}, Exit.OK, "Not checked: whether the CRDs need"),
    "an unread kind": ([], UNREAD, Exit.PARTIAL, f"Could not read {WEBHOOKS}"),
    "no workloads": ([WEB], {"running": {}}, Exit.OK, f"DaemonSet are not in {SYSTEM}"),
    "only a controller": ([WEB], ONLY_CONTROLLER, Exit.OK, "MetalLB's speaker is not there"),
    "only speakers": ([WEB], {"running": {"speaker": workload()}}, Exit.OK, "was installed with kubectl"),
}


@pytest.mark.parametrize(("services", "cluster", "status", "words"), OUTPUTS.values(), ids=OUTPUTS)
def test_the_output_and_the_exit_status_tell_the_result(services, cluster, status, words):
    options, stream = Namespace(namespace=SYSTEM, lb_class=None, json=False), io.StringIO()
    running = Command(options, api=None, pods=None, out=Output(stream))
    assert command.show_preflight(running, snapshot(*services, **cluster)) is status
    assert words in " ".join(stream.getvalue().split())
