"""Tests that remedies fit the cluster's distribution of Kubernetes, such as K3s or Talos.

`cluster()` is a healthy cluster with the nodes iris1 to iris3 and the Service default/web with 10.20.30.1.
`with_host` changes what a speaker reports about its node.  `change_documents` changes the `/status` of all
speakers; a function gets the node's name.  `problems` returns the errors and warnings, except those that
another one explains.  `EXCLUDE_LABEL` is Kubernetes' label that excludes a node from load balancers.
`restores_exclude_label` means that the distribution has set it on a node, and would set it again.
"""

import json
import re
import shlex
from dataclasses import replace
from pathlib import Path

import msgspec
import pytest

from crier import diagnosis
from crier.diagnosis.checks.vip.unannounced import explain_obstacle
from crier.diagnosis.finding import Finding
from crier.diagnosis.node_commands import adapt_commands
from crier.documents.lan_document import LanConnection
from crier.documents.obstacles import explain_no_candidate
from crier.documents.speaker_documents import KubeProxyStatus, SpeakerInterface
from crier.election.candidates import L2Objection, NodeExclusion, ServiceDecision
from crier.inspect.cluster import Controller, Speaker
from crier.inspect.objects import ProgramPod
from crier.kube.model.distributions import DISTRIBUTIONS
from crier.kube.model.node import EXCLUDE_LABEL
from crier.ops.remedies import node_remedy
from crier_cli.why.command import explain
from tests.crier.diagnosis.builders import WEB, with_host, with_packet_loss
from tests.crier.diagnosis.findings import problems
from tests.crier_cli.builders import AT, change_documents, cluster


def cluster_of(name, **fields):
    (distribution,) = (each for each in DISTRIBUTIONS if each.name == name)
    state = cluster()
    nodes = {key: replace(each, distribution=distribution, **fields) for key, each in state.nodes.items()}
    return replace(state, nodes=nodes)


def owned_pod(kind, owner):
    metadata = {"name": "pod", "namespace": "lb", "ownerReferences": [{"kind": kind, "name": owner}]}
    return ProgramPod.decode(json.dumps({"metadata": metadata}).encode())


def advise_on_excluded_nodes(state, **changed_fields):
    """Return the remedy if all nodes have that label.  `changed_fields` alter the speaker's report."""
    excluded = dict.fromkeys(state.nodes, NodeExclusion.EXCLUDED)
    decision = ServiceDecision("default/web", objection=L2Objection.NO_CANDIDATE, excluded=excluded)
    report = msgspec.structs.replace(explain_no_candidate(decision), **changed_fields)
    # For this Service and pool, without EndpointSlices.
    return explain_obstacle(state, report, "default/web", "default", None).remedy


def test_a_label_that_the_distribution_restores_is_ignored_instead_of_removed():
    state = replace(
        cluster_of("Talos", restores_exclude_label=True),
        speakers=(Speaker(owned_pod("DaemonSet", "lb-speaker")),),
        controllers=(Controller(owned_pod("ReplicaSet", "lb-controller-5d4f")),),
    )
    remedy = advise_on_excluded_nodes(state)
    *words, patch = shlex.split(remedy.command)
    assert remedy.words.startswith("Talos restores the label")
    assert words[3:6] == ["patch", "daemonset/lb-speaker", "deployment/lb-controller"]
    assert [each["value"] for each in json.loads(patch)] == ["--ignore-exclude-lb"]


def test_the_labeled_node_is_known_from_the_report():
    remedy = advise_on_excluded_nodes(
        cluster_of("Talos", restores_exclude_label=True), remedy="other words", command=""
    )
    assert remedy.words.startswith("Talos restores the label")


@pytest.mark.parametrize("name", ["kubeadm", "Talos"])
def test_a_label_that_a_user_has_set_is_removed(name):
    assert advise_on_excluded_nodes(cluster_of(name)).command == f"kubectl label node iris1 {EXCLUDE_LABEL}-"


@pytest.mark.parametrize(
    ("name", "command"),
    [
        ("K3s", "systemctl try-restart 'k3s*.service'"),
        ("RKE2", "pkill -KILL -x kube-proxy"),
        ("MicroK8s", "snap restart microk8s.daemon-kubelite"),
        ("k0s", "kubectl -n kube-system delete pod -l k8s-app=kube-proxy"),
    ],
)
def test_kube_proxy_is_restarted_as_it_runs(name, command):
    # kube-proxy has worked, and now (`AT`) says on its health port that it does not.
    state = change_documents(cluster_of(name), kube_proxy=KubeProxyStatus("unhealthy", AT, has_worked=True))
    findings = problems(with_host(state, "iris1", kube_proxy="nftables"))
    assert {each.remedy.command[: len(command)] for each in findings} == {command}


@pytest.mark.parametrize(
    ("name", "words"), [("K3s", "kube-proxy-arg"), ("kubeadm", "get configmap kube-proxy")]
)
def test_strict_arp_is_set_where_kube_proxy_is_configured(name, words):
    state = with_host(
        cluster_of(name), "iris1", kube_proxy="ipvs", interfaces=(SpeakerInterface("kube-ipvs0"),)
    )
    (finding,) = problems(state, "kube-proxy")  # of that check; by default, no node has strict ARP
    assert words in str(finding.remedy)


@pytest.mark.parametrize(
    ("command", "on_talos"),
    [
        ("cat /proc/pressure/cpu", "talosctl -n 192.0.2.7 read /proc/pressure/cpu"),
        ("sysctl a.b=1", """patch machineconfig -p '{"machine": {"sysctls": {"a.b": "1"}}}'"""),
        ("timedatectl set-ntp true", "talosctl -n 192.0.2.7 time"),
        ("ip link", "--image=alpine -- sh -c 'apk add -q iproute2 && ip link'"),
    ],
)
def test_a_command_is_replaced_only_for_a_node_without_a_shell(command, on_talos):
    finding = Finding("error", "a fault", node_remedy("do it", "iris2", *command.split()), grade="seen")
    assert adapt_commands(finding, cluster_of("K3s")) == finding
    adapted = adapt_commands(finding, cluster_of("Talos", internal_ips=("192.0.2.7",)))
    assert adapted.remedy.command.endswith(on_talos)


def test_checks_and_test_connections_give_commands_that_talos_has():
    state, debug = cluster_of("Talos"), "kubectl -n kube-system debug node/iris2 "
    (loss,) = problems(with_packet_loss(state, "iris2"))
    assert loss.remedy.command.startswith(debug)
    lost = {"iris1": [LanConnection("iris2", WEB, 80, sent=3)]}
    assert explain(state, state.services["default/web"], lost).command.startswith(debug)


def test_no_check_builds_a_command_for_a_node_without_naming_the_node():
    """`node_remedy` does that.  The programs here run on the user's machine."""
    source = "".join(path.read_text() for path in Path(diagnosis.__file__).parent.rglob("*.py"))
    assert set(re.findall(r'format_command\(\s*"(\w+)"', source)) <= {"crier", "kubectl", "echo", "cat"}


@pytest.mark.parametrize(("name", "command"), [("K3s", "k3s crictl rmi --prune"), ("Talos", ""), ("k0s", "")])
def test_images_are_pruned_only_with_a_program_that_the_node_has(name, command):
    assert {each.remedy.command for each in problems(cluster_of(name, pressures=("DiskPressure",)))} == {
        command
    }
