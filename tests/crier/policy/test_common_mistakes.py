"""Tests the warnings about probable mistakes in the configuration."""

from __future__ import annotations

from ipaddress import ip_address

import pytest

from crier.kube.model.service import Service
from crier.policy.common_mistakes import (
    MAX_UNKNOWN,
    explain_misaligned_cidr,
    explain_unknown_annotations,
    shared_across_namespaces,
)


@pytest.mark.parametrize(
    ("text", "start"),
    [
        ("172.30.1.200/28", "172.30.1.192-172.30.1.207"),
        ("2001:db8::8/120", "2001:db8::-2001:db8::ff"),
        ("172.30.1.192/28", ""),
        ("192.0.2.1/32", ""),
        ("192.0.2.7-192.0.2.9", ""),
        ("192.0.2.7", ""),
        ("nonsense/4", ""),
    ],
)
def test_misaligned_cidr(text: str, start: str) -> None:
    explanation = explain_misaligned_cidr(text)
    assert start in explanation
    assert bool(explanation) is bool(start)


@pytest.mark.parametrize(
    ("key", "suggestion"),
    [
        ("metallb.io/adress-pool", "metallb.io/address-pool"),
        ("metallb.io/loadbalancerips", "metallb.io/loadBalancerIPs"),
        ("metallb.universe.tf/allow-share-ip", "metallb.io/allow-shared-ip"),
        ("metalb.io/address-pool", "metallb.io/address-pool"),
        ("metallb.io.address-pool", "metallb.io/address-pool"),
        ("loadBalancerIPs", "metallb.io/loadBalancerIPs"),
        ("metallb.io/balance", "crier.dev/balance"),
        ("crier.io/node", "crier.dev/node"),
        ("crier.dev/address-pool", "metallb.io/address-pool"),
        ("crier.dev/balance", 'write "false"'),  # the name is right, but the value "x" is not
        ("kube-vip.io/loadbalancerIPs", 'write "metallb.io/loadBalancerIPs"'),
        ("lbipam.cilium.io/sharing-key", 'write "metallb.io/allow-shared-ip"'),
        ("metallb.io/colour", "no effect"),
    ],
)
def test_an_unknown_annotation_gets_a_suggestion(key: str, suggestion: str) -> None:
    (explanation,) = explain_unknown_annotations({key: "x"})
    assert key in explanation
    assert suggestion in explanation


def test_known_and_foreign_annotations_are_not_reported() -> None:
    annotations = (
        "metallb.io/address-pool",
        "metallb.universe.tf/address-pool",
        "metallb.io/ip-allocated-from-pool",
        "example.org/address-pool",
        "example.org/uses-metallb",
        "crier.dev/node",
        "purelb.io/service-group",  # another load balancer's, but Crier's address-pool is set, too
    )
    assert explain_unknown_annotations(dict.fromkeys(annotations, "x")) == ()


def test_only_some_of_many_unknown_annotations_are_explained() -> None:
    explanations = explain_unknown_annotations({f"metallb.io/{number:05}": "x" for number in range(9000)})
    assert len(explanations) == MAX_UNKNOWN + 1
    assert "metallb.io/00000" in explanations[0]
    assert explanations[-1].startswith("8995 more")  # `MAX_UNKNOWN` is 5


def test_vips_shared_across_namespaces() -> None:
    def service(namespace: str, name: str, *ips: str) -> Service:
        return Service(namespace=namespace, name=name, type="LoadBalancer", ingress_ips=ips)

    services = [
        service("a", "web", "192.0.2.1"),
        service("b", "dns", "192.0.2.1", "2001:db8::1"),
        service("b", "mail", "2001:db8::1", ""),
        service("c", "other", "192.0.2.2"),
    ]
    assert shared_across_namespaces(services) == {ip_address("192.0.2.1"): ("a/web", "b/dns")}
