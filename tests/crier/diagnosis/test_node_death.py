"""Tests what `crier doctor` says about a node's death, and `crier status` while its pods are avoided.

`current` is the healthy cluster with speakers that report all facts.  `cluster` has those of older speakers.
"""

from dataclasses import replace

import pytest

from crier.diagnosis.checks.node_death import describe_node_death, recommend_graceful_shutdown
from crier.documents.speaker_documents import (
    AvoidedPods,
    ControllerDocument,
    DataPlaneStatus,
    DetourSettings,
    NetfilterUse,
    SpeakerInterface,
)
from crier.inspect.cluster import Controller
from crier.kube.model.distributions import recognize_distribution
from crier_cli.why.command import explain
from crier_cli.why.explanation import choose_steps
from tests.crier.diagnosis.builders import ESTABLISHED, with_host
from tests.crier.diagnosis.findings import problems
from tests.crier_cli.builders import NODES, change_documents, cluster, pod
from tests.speaker.controlplane.builders import node

KEY = "default/web"
HEALTHY = {"kube_proxy": "iptables", "has_proxy_config": True, "netfilter_use": NetfilterUse.FIRST}
NO_KUBE_PROXY = {"kube_proxy": "", "has_proxy_config": False}
HIDDEN = {"netfilter_use": NetfilterUse.NOT_SEEN}


def current(state=None, hosts=None, **flags):
    state = change_documents(
        state or cluster(),
        detour=DetourSettings(connection_wait=5, **{"early_resets": False, **flags}),
        dataplane=DataPlaneStatus(failover_time_in_use=0.1, hiccup_time=2),
    )
    for name in NODES:
        state = with_host(state, name, **HEALTHY | (hosts or {}))
    return state


def with_web(state, **fields):
    return replace(state, services={KEY: replace(state.services[KEY], **fields)})


def with_interface(name):
    return {"interfaces": (SpeakerInterface(name, up=True),)}


def describe(state):
    return [(each.severity, f"{each} {each.remedy}") for each in describe_node_death(state)]


def test_a_healthy_cluster_gets_one_line_with_the_times():
    ((severity, text),) = describe(current())
    assert severity == "ok"
    assert "VIPs and ClusterIPs would avoid a dead node's pods after about 0.1 s" in text
    assert (
        "end after 5 s for VIPs and the backends of proxies, and once Kubernetes drops the pod for ClusterIPs"
        in text
    )
    assert (
        "after 5 s for VIPs, the backends of proxies, ClusterIPs and"
        in describe(current(early_resets=True))[0][1]
    )
    assert "bgp-failover" in describe(change_documents(current(), bgp=(ESTABLISHED,)))[0][1]


@pytest.mark.parametrize(
    ("size", "has_gateway", "is_slower"), [(2, False, True), (2, True, False), (3, False, False)]
)
def test_that_line_says_that_two_nodes_need_a_gateway(size, has_gateway, is_slower):
    state = current(hosts={"has_gateway": {"IPv4": has_gateway, "IPv6": False}})
    speakers = [each for each in state.speakers if each.node in NODES[:size]]
    assert ("40 s more" in describe(replace(state, speakers=tuple(speakers)))[0][1]) == is_slower


def test_that_line_names_the_proxies_or_says_that_there_is_none():
    assert "; no Service counts as a proxy" in describe(current())[0][1]
    proxy = with_web(current(), labels={"app.kubernetes.io/name": "rke2-traefik"})
    assert f"; proxies: {KEY}" in describe(proxy)[0][1]


@pytest.mark.parametrize(("system", "count", "notes"), [("+k3s", 2, 1), ("+k3s", 1, 0), ("Talos (", 2, 0)])
def test_graceful_shutdown_is_recommended_where_it_may_be_missing(system, count, notes):
    distribution = recognize_distribution(system, ())
    nodes = {name: replace(node(name), distribution=distribution) for name in NODES[:count]}
    findings = recommend_graceful_shutdown(replace(current(), nodes=nodes))
    assert [(each.severity, "shutdownGracePeriod" in str(each)) for each in findings] == [
        ("note", True)
    ] * notes


def test_nothing_is_promised_for_unread_nodes():
    state = current()
    assert describe(replace(state, speakers=tuple(replace(each, host=None) for each in state.speakers))) == []


@pytest.mark.parametrize(
    ("state", "why"),
    [
        (current(for_vips=False), "--avoid-dead-nodes is off"),
        (current(hosts={"lacks_net_admin": True}), "NET_ADMIN"),
        (current(hosts=NO_KUBE_PROXY), "no kube-proxy responds on port 10249"),
        (current(hosts={"has_proxy_config": False}), "/configz"),
        (current(hosts=NO_KUBE_PROXY | HIDDEN), "an eBPF plugin translates"),
        (current(hosts=HIDDEN | with_interface("bpfin.cali")), "an eBPF plugin translates"),
        (current(hosts=HIDDEN), "an eBPF plugin seems to translate"),
    ],
    ids=[
        "off",
        "capability",
        "no port",
        "unknown configuration",
        "replacement",
        "Calico",
        "beside kube-proxy",
    ],
)
def test_a_detour_without_effect_gets_a_hint_instead_of_the_times(state, why):
    ((severity, text),) = describe(state)
    assert severity == "hint"
    assert all(each in text for each in (why, "about a minute", "pod failover"))


@pytest.mark.parametrize(
    ("inactive", "expected"), [("", ("note", "a few seconds")), ("old", ("hint", "minute"))]
)
def test_pod_failover_closes_the_gap_if_it_is_active(inactive, expected):
    document = ControllerDocument(pod_failover_inactive=inactive)
    controller = Controller(pod("c", "controller", arguments=["--pod-failover"]), document)
    ((severity, text),) = describe(
        replace(current(hosts=HIDDEN, pod_failover=True), controllers=(controller,))
    )
    assert severity == expected[0]
    assert expected[1] in text


def test_one_node_with_traffic_shows_that_a_tc_program_only_observes():
    state = with_host(current(hosts=HIDDEN), "iris2", **HEALTHY | {"netfilter_use": NetfilterUse.SEEN})
    assert describe(state) == describe(current())


def test_a_gap_on_one_node_names_it():
    ((_, text),) = describe(with_host(current(), "iris2", **HEALTHY | NO_KUBE_PROXY))
    assert text.startswith("iris2: ")


@pytest.mark.parametrize(
    ("state", "why"),
    [
        (current(in_cluster=False), "--avoid-dead-nodes-in-cluster is off"),
        (current(hosts=with_interface("cilium_host")), "Cilium"),
    ],
    ids=["narrowed", "Cilium"],
)
def test_a_detour_for_vips_alone_promises_nothing_for_cluster_ips(state, why):
    (_, times), gap = describe(state)
    assert "connections to VIPs would avoid" in times
    assert "proxies" not in times
    assert gap[0] == "note"
    assert why in gap[1]


def in_host_network(state):
    nodes = {**state.nodes, "iris1": replace(state.nodes["iris1"], internal_ips=("10.1.0.1",))}
    return replace(state, nodes=nodes)


@pytest.mark.parametrize(
    ("build", "subject", "why"),
    [
        (lambda: current(cluster(local={"web": "iris1"})), KEY, "on one node"),
        (lambda: with_web(current(), session_affinity="ClientIP"), KEY, "ClientIP affinity"),
        (
            lambda: in_host_network(with_web(current(), annotations={"crier.dev/proxy": "true"})),
            KEY,
            "host's network",
        ),
        (lambda: replace(current(), nodes={**cluster().nodes, "new": node("new")}), "new", "has no speaker"),
    ],
    ids=["one node", "affinity", "host's network", "no speaker"],
)
def test_what_the_detour_cannot_help_gets_a_note(build, subject, why):
    _, (severity, text) = describe(build())
    assert severity == "note"
    assert text.startswith(f"{subject}: ")
    assert why in text


def test_only_a_proxy_needs_a_network_of_its_own():
    assert describe(in_host_network(current())) == describe(current())


def test_status_describes_only_the_timeline_that_all_speakers_have():
    def read(state):
        (finding,) = problems(change_documents(state, avoided_pods=AvoidedPods(("gone",))), "dead-nodes")
        return ("ClusterIPs" in finding.evidence, "open flows end after 5 s" in finding.evidence)

    assert read(current()) == (True, True)
    assert read(current(in_cluster=False)) == (False, True)


@pytest.mark.parametrize(
    ("name", "annotation", "verdict", "why"),
    [
        ("traefik", "", "counts as a proxy", "the label of Traefik"),
        ("traefik", "false", "no proxy", "the annotation crier.dev/proxy"),
        ("shop", "true", "counts as a proxy", "the annotation crier.dev/proxy"),
        ("shop", "", "no proxy", "no label"),
    ],
)
def test_why_says_whether_a_service_is_a_proxy(name, annotation, verdict, why):
    def list_steps(state):
        labels, annotations = {"app.kubernetes.io/name": name}, {"crier.dev/proxy": annotation}
        state = with_web(state, labels=labels, annotations=annotations)
        explanation = explain(state, state.services[KEY], {}, [])
        short_form = choose_steps(explanation)
        return [(str(each.text), each in short_form) for each in explanation.steps if each.step == "proxy"]

    ((text, is_in_short_form),) = list_steps(current())
    assert text.startswith(verdict)
    assert why in text
    assert is_in_short_form == (why != "no label")
    assert list_steps(current(in_cluster=False)) == []
