"""A cluster of three nodes with --egress, whose pods call a server outside."""

from __future__ import annotations

from collections import Counter
from contextlib import ExitStack, contextmanager

import trio

from crier.documents.speaker_documents import EGRESS_DOUBTS
from crier.kube.model.annotations import EGRESS_ANNOTATION, NODE_ANNOTATION, OF_EGRESS
from lab.cluster import Cluster, ClusterSettings
from lab.host import netns, run_directory
from lab.outside.calls import Call, ask
from lab.outside.network import SERVER
from lab.services import LabService, ServicePort
from tests.e2e.lab import remove_cluster
from tests.tools.waiting import PATIENCE, eventually

NODES = ("node-1", "node-2", "node-3")
FAMILIES = ("IPv4", "IPv6")
SIP_PORT = 5060
UDP_TIMEOUT = {"netfilter/nf_conntrack_udp_timeout": 120}
"""With Linux's 30 s, an idle UDP flow gets a new source port while a slow machine restarts a speaker."""
MAIL = LabService("mail", FAMILIES, (ServicePort("smtp", "TCP", 25, 8025),), "Cluster", "")
SIP = LabService("sip", FAMILIES, (ServicePort("sip", "UDP", SIP_PORT, 9060),), "Cluster", "")


class Senders:
    def __init__(self, cluster):
        self.cluster, self.pods, self.lan = cluster, cluster.pods, cluster.lan
        self.vips = trio.run(cluster.addresses)
        self.cleanup = ExitStack()

    def status(self, node):
        status = trio.run(self.cluster.status, node)
        assert status is not None
        return status

    def switch_on(self, service="mail"):
        self.cluster.kubelet.annotate(service, {EGRESS_ANNOTATION: "true"})

    def start_pods(self, nodes=NODES, service="mail"):
        """Start a pod on each of these nodes, and wait until it sends from the addresses."""
        self.switch_on(service)
        pods = [self.pods.start(f"{service}-{node}", node, service) for node in nodes]
        for pod in pods:
            self.wait_for(pod, "pods")
            netns.set_sysctls(self.lan.nodes[pod.node].netns, UDP_TIMEOUT)
        return pods

    def wait_for(self, pod, state):
        """Wait until the speaker lists a pod under `pods` or `waiting`, and has no problem."""
        for attempt in eventually():
            with attempt:
                services = self.status(pod.node)["egress"]["services"]
                found = [each["problems"] for each in services if pod.name in each[state]]
                assert len(found) == 1
                assert {each["kind"] for each in found[0]} <= EGRESS_DOUBTS

    def call(self, pod, server, protocol="TCP", **more):
        return self.cleanup.enter_context(Call(pod, server, protocol, **more))

    def open_calls(self, pods, count=1, protocols=("TCP", "UDP")):
        """Open so many flows for each pod, IP family and protocol."""
        return [
            self.call(pod, server, protocol)
            for pod in pods
            for server in SERVER
            for protocol in protocols
            for _ in range(count)
        ]

    def vip_for(self, call):
        return self.vips[call.pod.app][":" in call.server]

    def check(self, calls, **more):
        """Check that the server answers on all flows, and sees the Service's address.  Return its answers."""
        answers = ask(calls, PATIENCE, **more)
        wrong = (
            (repr(call), each.address or each.error)
            for call, each in answers.items()
            if each.address != self.vip_for(call)
        )
        assert Counter(wrong) == {}
        return answers

    def source(self, pod, server, protocol="TCP"):
        """Return the address that a server sees on a new flow."""
        (answer,) = ask([self.call(pod, server, protocol)], PATIENCE).values()
        return answer.address or answer.error

    def settle(self, is_expected=lambda owner: True, *, nodes=NODES, service="mail"):
        """Wait until these nodes ask each other, and the expected one has the addresses.  Return it."""
        for attempt in eventually():
            with attempt:
                owners = []
                for node in nodes:
                    status = self.status(node)
                    assert {each["name"] for each in status["members"] if each["keeps"]} >= set(nodes)
                    assert status["keeping"]["problem"] == ""
                    answered = {vip["address"] for vip in status["vips"] if vip["answering"]}
                    owners += [node for vip in self.vips[service] if vip in answered]
                if self.cluster.router is None:
                    assert owners == owners[:1] * 2 != []
                    assert is_expected(owners[0])
        return owners[0] if owners else ""

    def move(self, node, service="mail"):
        self.cluster.kubelet.annotate(service, {NODE_ANNOTATION: node})
        self.settle(lambda owner: owner == node, service=service)

    def stop_speaker(self, node):
        trio.run(self.cluster.stop_speaker, node)

    def restart_speaker(self, node, **environment):
        self.stop_speaker(node)
        self.cluster.start_speaker(node, environment)

    def run_on(self, namespace, *command):
        return netns.run("ip", "netns", "exec", namespace, *command)

    def has_rules(self, node):
        return "egress" in self.run_on(self.lan.nodes[node].netns, "nft", "list", "tables")

    def wait_for_no_rules(self, nodes=NODES):
        for attempt in eventually():
            with attempt:
                assert [node for node in nodes if self.has_rules(node)] == []

    def clear(self):
        """Undo what a test has done."""
        self.cleanup.close()
        for pod in list(self.pods.all.values()):
            self.pods.remove(pod)
        for service in self.vips:
            names = (*OF_EGRESS, NODE_ANNOTATION)
            self.cluster.kubelet.annotate(service, dict.fromkeys(names))
        self.wait_for_no_rules()


@contextmanager
def open_senders(*services, **more):
    cluster = Cluster(run_directory.create(), ClusterSettings(len(NODES), services, egress=True, **more))
    try:
        trio.run(cluster.start, lambda _: None)
        senders = Senders(cluster)
        with senders.cleanup:
            yield senders
    finally:
        remove_cluster(cluster)
