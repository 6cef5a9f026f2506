"""Tests the annotation in which a speaker reports its node's listening ports and gateways.

The controller needs these facts before it gives a node's own address to a Service.  The text is a list of
words, such as `gossip=7946,ipvs,tcp=22 53`.  The first argument of `SpeakerReport` is the gossip port.
`dropping_cilium` is the version of a Cilium that would drop the node's other ports.
"""

from __future__ import annotations

from ipaddress import ip_address

from crier.kube.model.node_entry_report import MAX_GATEWAYS, MAX_LISTENING_PORTS, SpeakerReport
from crier.kube.model.service import ServicePort

OWN, OWN6 = "192.0.2.11", "2001:db8::11"


def test_a_report_is_read_back_and_needs_a_gossip_port():
    report = SpeakerReport(7000, has_ipvs=True, default_gateways=(ip_address(OWN), ip_address(OWN6)))
    assert SpeakerReport.parse(str(report)) == report
    assert not any(map(SpeakerReport.parse, ["", "ipvs", "gossip=", "gossip=-1", "gossip=²"]))


def test_the_largest_annotation_is_read_whole_and_begins_as_in_earlier_versions():
    gateways = (ip_address("2001:db8:aaaa:bbbb:cccc:dddd:eeee:ffff"),) * MAX_GATEWAYS
    ports = frozenset(ServicePort(("TCP", "UDP")[n % 2], 60000 + n) for n in range(MAX_LISTENING_PORTS))
    earlier = SpeakerReport(65535, has_ipvs=True, default_gateways=gateways)
    report = earlier._replace(listening_ports=ports, dropping_cilium="1.19.0")
    assert SpeakerReport.parse(str(report)) == report
    # Earlier versions read only 400 characters, and must still find all their words.
    assert str(report)[:400].startswith(f"{earlier},")


def test_invalid_words_of_the_annotation_are_ignored():
    report = SpeakerReport.parse("gossip=1,dropping-cilium=$(x),tcp=22 -1 ² x 1234567,udp")
    assert report == SpeakerReport(1, listening_ports=frozenset({ServicePort("TCP", 22)}))


def test_a_cut_report_frees_no_other_port():
    port = ServicePort("TCP", 2222)
    free = frozenset({(ip_address(OWN6), port)})
    text = str(SpeakerReport(listening_ports=frozenset({port}), free_ports=free))
    assert SpeakerReport.parse(text).free_ports == free
    assert not any(SpeakerReport.parse(text[:-cut]).free_ports for cut in range(1, 20))
