"""Checks what follows from the counted replies of real clients: the alert, and the undo of a UDP move.

The lab is that of `dead_nodes/site.py`.  All VIPs begin on node-1.  `Traffic` opens flows in the background.
"""

from __future__ import annotations

import json
import re
import threading
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace

import pytest
import trio

from crier.kube.model.annotations import AVOIDED_NODES_ANNOTATION, NODE_ANNOTATION
from crier.kube.model.states import UNANSWERED_ANNOTATION
from lab.host import netns
from tests.e2e.dead_nodes.clients import Client, Target
from tests.e2e.dead_nodes.services import Endpoint, Port, Service
from tests.e2e.dead_nodes.site import ADVERTISEMENT, SERVICES, SLICES, Site, open_site
from tests.e2e.plain_cluster import STATUSES
from tests.e2e.prometheus import METRICS_PORT, Prometheus
from tests.manifests.metrics import RULES
from tests.tools.waiting import eventually, wait_until

pytestmark = pytest.mark.system

SPEED = 10
"""So many times faster than the real clock run the rules."""
FIRING = 'ALERTS{alertname="CrierClientsFail"}'
WARNING, CRITICAL = (FIRING.replace("}", f',severity="{each}"}}') for each in ("warning", "critical"))
TCP, UDP = Port(80), Port(80, "UDP")
CLOSED_PORT = 8009


def speed_up_rules() -> object:
    (group,) = (each for each in RULES["groups"] if each["name"] == "crier.clients")
    milliseconds = {"s": 1000 // SPEED, "m": 60_000 // SPEED, "h": 3_600_000 // SPEED}
    durations = r"\b(\d+)([smh])\b"
    text = re.sub(durations, lambda found: f"{int(found[1]) * milliseconds[found[2]]}ms", json.dumps(group))
    text = re.sub(r"(?<=_seconds >= )\d+", lambda found: str(int(found[0]) / SPEED), text)
    return {"groups": [json.loads(text)]}


class Traffic:
    """A host that opens a few flows to each of its `targets`, five times a second."""

    def __init__(self, namespace: str, *targets: Target) -> None:
        self.targets, self._client, self._is_closed = targets, Client(namespace), threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def _run(self) -> None:
        while not self._is_closed.wait(0.2):
            self._client.sample(self.targets, 3)

    def close(self) -> None:
        self._is_closed.set()
        self._thread.join()


@pytest.fixture
def site(kube_programs) -> Iterator[Site]:
    with open_site(kube_programs, 2, {"CRIER_PLAIN_METRICS_PORT": str(METRICS_PORT)}) as opened:
        yield opened


def make_service(name: str, pods, *ports: Port, **spec: object) -> Service:
    return Service(name, tuple(map(Endpoint, pods)), ports, ("IPv4",), {"type": "LoadBalancer", **spec})


def create(site: Site, *services: Service) -> dict[str, list[Target]]:
    """Create the Services, and return the ports of each."""
    addresses = site.create(*services)
    return {
        each.name: [Target(addresses[each.name].vips[0], port.number, port.protocol) for port in each.ports]
        for each in services
    }


def set_target_port(site: Site, service: Service, number: int) -> None:
    changed = replace(service, ports=tuple(port._replace(target=number) for port in service.ports))
    for each in changed.render_slices():
        site.kubelet.api.merge(f"{SLICES}/{each['metadata']['name']}", {"ports": each["ports"]})


def drop(site: Site, table: str, target: Target, *nodes: str, match: str = "") -> None:
    """Let the nodes forward nothing for a VIP, or nothing that matches an expression of nftables."""
    chain = f"type filter hook forward priority -10; ct original ip daddr {target.address} {match} drop;"
    for node in nodes:
        netns.nft(site.lan.nodes[node].netns, f"table inet {table} {{ chain forward {{ {chain} }}; }}")


def wait_for_counts(prometheus: Prometheus, counter: str, targets: list[Target], pod: str = ".*") -> None:
    """Wait until each port has had such attempts for more than a minute of the rules."""
    series = f'crier_speaker_client_{counter}_total{{pod=~"{pod}"}}'
    for attempt in eventually(OSError):
        with attempt:
            assert list_ports(
                prometheus, f"{series} > {series} offset 8s > 0 and {series} offset 8s > 0"
            ) >= {*targets}


def list_ports(prometheus: Prometheus, expression: str) -> set[Target]:
    return {Target(each["ip"], int(each["port"]), each["protocol"]) for each in prometheus.query(expression)}


@pytest.mark.parametrize("restarts", [False, pytest.param(True, marks=pytest.mark.long)])
def test_the_alert_is_critical_only_for_ports_that_fail_their_known_clients(site: Site, restarts) -> None:
    pods, lan = [site.start_pod("app", "node-2")], site.lan
    ports = create(
        site,
        dead := make_service("dead", pods, TCP, UDP),
        make_service("dropped", pods, TCP, UDP),
        make_service("office", pods, TCP, loadBalancerSourceRanges=[f"{lan.control_plane.ipv4}/32"]),
        make_service("policy", pods, TCP),
        make_service("game", pods, UDP),
        make_service("syslog", pods, UDP),
    )
    certain = ports["dead"] + ports["dropped"][:1]  # a UDP server need not reply
    broken, staying = ports["dead"] + ports["dropped"], ports["office"] + ports["policy"] + ports["syslog"]
    leaving = ports["office"] + ports["policy"] + ports["game"]
    drop(site, "denied", *ports["policy"], *lan.nodes, match=f"ct original ip saddr {lan.client.ipv4}")
    drop(site, "syslog", *ports["syslog"], *lan.nodes)  # to a node, one-way UDP looks like that
    prometheus = Prometheus(site, speed_up_rules())
    with closing(Traffic(lan.client.netns, *broken, *staying)):
        with closing(Traffic(lan.control_plane.netns, *leaving)):
            wait_for_counts(prometheus, "replies", broken + leaving)
        scanned = (ports[name][0].address for name in ("office", "game"))
        scan = [
            Target(vip, port, kind) for vip in scanned for port in range(70, 90) for kind in ("TCP", "UDP")
        ]
        site.clients["lan"].sample(scan, 1)
        set_target_port(site, dead, CLOSED_PORT)
        drop(site, "broken", ports["dropped"][0], *lan.nodes)
        doubtful = {*broken, *ports["policy"]}
        wait_until(lambda: list_ports(prometheus, CRITICAL), lambda firing: firing == {*certain})
        wait_until(lambda: list_ports(prometheus, WARNING), lambda firing: firing == doubtful)

        if restarts:
            trio.run(site.stop_speaker, "node-1")
            pod = f"speaker-node-1-{site.start_speaker('node-1').pid}"
            prometheus.discover(*lan.nodes)
            wait_for_counts(prometheus, "attempts", broken, pod)
            site.kubelet.api.merge(ADVERTISEMENT, {"spec": {"nodeSelectors": None}})
            wait_until(lambda: trio.run(site.status, "node-2")["vips"][0]["candidates"][1:])
            site.power_off("node-1")
            wait_for_counts(prometheus, "attempts", broken, "speaker-node-2.*")
            wait_until(lambda: list_ports(prometheus, WARNING), lambda firing: firing == doubtful)

            set_target_port(site, dead, TCP.target)
            netns.nft(lan.nodes["node-2"].netns, "delete table inet broken")
            wait_until(lambda: not list_ports(prometheus, FIRING) & {*broken})
    assert list_ports(prometheus, f"count_over_time({CRITICAL}[1h])") == {*certain}
    assert list_ports(prometheus, f"count_over_time({WARNING}[1h])") == doubtful


def test_a_udp_move_is_undone_if_the_replies_end_but_not_if_there_were_none(site: Site) -> None:
    pods, api = [site.start_pod("app", "node-2")], site.kubelet.api
    ports = create(site, make_service("dns", pods, UDP), make_service("syslog", pods, UDP))
    drop(site, "syslog", *ports["syslog"], *site.lan.nodes)
    drop(site, "broken", *ports["dns"], "node-2")

    def read_placement(name: str) -> tuple[str, str]:
        annotations = api.get(f"{SERVICES}/{name}")["metadata"]["annotations"]
        return annotations[NODE_ANNOTATION], annotations.get(AVOIDED_NODES_ANNOTATION, "").partition("=")[0]

    def has_report() -> bool:
        statuses = (each["metadata"] for each in api.get(STATUSES)["items"])
        of_syslog = (each for each in statuses if "syslog" in each["labels"].values())
        return any(UNANSWERED_ANNOTATION in each.get("annotations", {}) for each in of_syslog)

    wait_until(lambda: site.clients["lan"].sample(ports["dns"], 1)[ports["dns"][0]])
    with closing(Traffic(site.lan.client.netns, *ports["dns"], *ports["syslog"])):
        api.merge(ADVERTISEMENT, {"spec": {"nodeSelectors": None}})
        site.kubelet.cordon("node-1", True)
        wait_until(has_report)
        wait_until(lambda: read_placement("dns") == ("node-1", "node-2"))
    assert read_placement("syslog") == ("node-2", "")
