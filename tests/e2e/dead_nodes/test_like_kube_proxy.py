"""Compares the detour around a dead node with what a real kube-proxy does once Kubernetes has noticed.

Each random Service has a twin whose EndpointSlices already call the dead node's pods unready, so that only
kube-proxy serves it.  New flows to both must reach the same pods and ports, from the same source addresses.
An address that is left to kube-proxy is compared with a twin that still has these pods.  With session
affinity, each client must keep its own pod instead.

The node is dead only for gossip and pings.  So a flow that reaches one of its pods gets a reply that says so.
"""

from typing import NamedTuple

import pytest

from tests.e2e.dead_nodes.clients import Target
from tests.e2e.dead_nodes.generator import VICTIM, ZONES, draw_services
from tests.e2e.dead_nodes.services import FAMILIES, Service
from tests.e2e.dead_nodes.site import CLUSTER_CIDR, OBSERVER, open_site
from tests.tools.waiting import eventually

pytestmark = pytest.mark.system

CLIENTS = ("caller", "app-1", OBSERVER, "lan")
"""A pod that is in no Service, a pod that is in many, their node, and a host on the LAN."""
NFTABLES, IPTABLES = "--proxy-mode=nftables", "--proxy-mode=iptables"
DETECTIONS = {
    "cluster-cidr": (CLUSTER_CIDR,),
    "no-cluster-cidr": (),
    "masquerade-all": (CLUSTER_CIDR, "--masquerade-all"),
    "node-cidr": ("--detect-local-mode=NodeCIDR",),
    # kube-proxy only compares the name, so one pod's veth can stand for the bridge.
    "bridge": ("--detect-local-mode=BridgeInterface", "--pod-bridge-interface=veth2"),
    "prefix": ("--detect-local-mode=InterfaceNamePrefix", "--pod-interface-name-prefix=veth"),
}
CONFIGURATIONS = {
    **{f"nftables-{name}": (NFTABLES, *flags) for name, flags in DETECTIONS.items()},
    **{f"iptables-{name}": (IPTABLES, *flags) for name, flags in DETECTIONS.items()},
    "iptables-other-mark": (IPTABLES, CLUSTER_CIDR, "--iptables-masquerade-bit=12"),
}
IN_CI = ("nftables-cluster-cidr", "iptables-masquerade-all")
RUNS = [
    pytest.param(name, number, marks=() if number == 0 and name in IN_CI else pytest.mark.long)
    for number in range(4)
    for name in CONFIGURATIONS
]
SERVICES_PER_RUN = 8
FLOWS_PER_ROUND = 12
MAX_ROUNDS = 25
"""With these, the chance to miss one of six pods is below 1e-20."""


class Case(NamedTuple):
    """One port at one address of a Service, and the same of its twin."""

    service: Service
    target: Target
    twin: Target


@pytest.fixture(scope="module")
def site(kube_programs):
    # Without persistence, a packet stays on the node to which the client has sent it.
    with open_site(kube_programs, len(ZONES), {"CRIER_KEEP_CONNECTIONS": "false"}) as made:
        for node, zone in ZONES.items():
            labels = {"topology.kubernetes.io/zone": zone}
            made.kubelet.api.merge(f"/api/v1/nodes/{node}", {"metadata": {"labels": labels}})
        yield made


@pytest.fixture(scope="module")
def pods(site):
    made = [site.start_pod(node.replace("node", "app"), node) for node in ZONES]
    made += [site.start_host_network_pod(node.replace("node", "host"), node) for node in ZONES]
    site.start_pod("caller", OBSERVER)
    return made


@pytest.fixture
def cases(site, pods, configuration, number):
    """Creates the Services of a run with their twins, and starts kube-proxy with its configuration."""
    services = draw_services(f"{configuration} {number}", pods, SERVICES_PER_RUN)
    frontends = [
        (service, choose_twin(service, kind, family), kind, index)
        for service in services
        for kind in ("cluster_ips", "vips")[: 1 + service.has_vips]
        for index, family in enumerate(service.families)
    ]
    twins = {twin.name: twin for _, twin, _, _ in frontends}.values()
    addresses = site.create(*twins, *services)
    site.route_through_observer([vip for each in addresses.values() for vip in each.vips])
    site.restart_proxy(CONFIGURATIONS[configuration])
    site.wait_until_whole()

    def list_targets(service, kind, index):
        address = getattr(addresses[service.name], kind)[index]
        return [Target(address, port.number, port.protocol) for port in service.ports]

    yield [
        Case(service, *pair)
        for service, twin, *address in frontends
        for pair in zip(list_targets(service, *address), list_targets(twin, *address), strict=True)
    ]
    site.delete(*services, *twins)


def choose_twin(service, kind, family):
    """Return a Service that kube-proxy alone serves as this address must be served during the detour."""
    if kind == "cluster_ips":
        is_left = service.spec.get("internalTrafficPolicy") == "Local"
    else:  # kube-proxy admits all clients if no source range has the VIP's family, but Crier admits none
        ranges = service.spec.get("loadBalancerSourceRanges")
        is_left = ranges and family not in {FAMILIES[":" in each] for each in ranges}
    return service.copy_before_death(VICTIM) if is_left else service.copy_after_death(VICTIM)


def has_affinity(case):
    return "sessionAffinity" in case.service.spec


def wait_until_victim_serves(site, cases):
    """Wait for kube-proxy's first rules.  They show that each client needs the detour, in both families."""
    targets = [case.target for case in cases if case.service.name == "plain-1"]
    for client in CLIENTS:
        for target in targets[2:] if client == "lan" else targets:  # the LAN may get no reply from ClusterIPs
            for attempt in eventually():
                with attempt:
                    replies = site.clients[client].sample([target], FLOWS_PER_ROUND)[target]
                    assert any(reply.pod.endswith("-3") for reply in replies), (client, target)


def find_sticky_pods(client, cases):
    """Return the replies of the Services with affinity, for each target that has replied."""
    targets = [case.target for case in cases if has_affinity(case)]
    client.sample(
        targets, 1
    )  # a Service's addresses share the affinity, so it settles only after all were used
    return {target: replies for target, replies in client.sample(targets, 1).items() if replies}


def find_differences(client, cases, sticky):
    """Open flows until each case has had the expected replies.  Describe those that never do."""
    cases = [case for case in cases if case.target in sticky or not has_affinity(case)]
    seen = {target: set() for case in cases for target in (case.target, case.twin)}

    def expect(case):
        return sticky.get(case.target, seen[case.twin])

    for _ in range(MAX_ROUNDS):
        targets = [target for case in cases for target in (case.target, case.twin)]
        for target, replies in client.sample(targets, FLOWS_PER_ROUND).items():
            seen[target] |= replies
        cases = [case for case in cases if seen[case.target] != expect(case)]
    return [
        f"{case.target}\n  only with Crier: {sorted(seen[case.target] - expect(case))}"
        f"\n  only with kube-proxy: {sorted(expect(case) - seen[case.target])}\n  {case.service}"
        for case in cases
    ]


@pytest.mark.parametrize(("configuration", "number"), RUNS)
def test_new_flows_reach_the_same_pods_from_the_same_source(site, cases):
    wait_until_victim_serves(site, cases)
    sticky = {name: find_sticky_pods(site.clients[name], cases) for name in CLIENTS}
    with site.without_gossip_and_pings(VICTIM):
        site.wait_until_avoided(VICTIM)
        differences = [
            f"from {name} to {text}"
            for name in CLIENTS
            for text in find_differences(site.clients[name], cases, sticky[name])
        ]
        assert not differences, "\n".join(differences)
        # The twins show kube-proxy's own choice only if the speaker has no rules for them.
        (table,) = (line for line in site.run_nft("list", "tables").splitlines() if "dead-nodes" in line)
        words = site.run_nft("list", *table.split()).replace(",", " ").split()
        assert {case.twin.address for case in cases}.isdisjoint(words)
        assert cases[0].target.address in words
