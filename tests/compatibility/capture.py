"""Runs a build in the lab, and saves what it has stored in each scene as `stored/SCENE/COMMIT.jsonl`.

    python -m tests.compatibility.capture COMMIT [SCENE...]

Each line is an API object, or a speaker's state file as `{"kind": "StateFile", "content": ...}`.
"""

from __future__ import annotations

import json
import sys
import tempfile
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path

import trio

from lab.cluster import Cluster, ClusterSettings, Programs
from lab.faults.stage import Stage
from lab.host import netns
from lab.services import CATALOGUE, NAMESPACE
from tests.e2e.dynamic_pools.dhcp_servers import DhcpServer
from tests.e2e.dynamic_pools.home import open_home
from tests.e2e.dynamic_pools.radvd import start_radvd
from tests.e2e.migration import releases
from tests.e2e.migration.stage import open_stage
from tests.e2e.senders import MAIL, open_senders
from tests.tools.waiting import eventually, until, wait_until

SERVICES = f"/api/v1/namespaces/{NAMESPACE}/services?fieldSelector=metadata.name!=kubernetes"
LEASES = "/apis/coordination.k8s.io/v1/leases"
L2_STATUSES = "/apis/metallb.io/v1beta1/servicel2statuses"
BGP_STATUSES = "/apis/metallb.io/v1beta1/servicebgpstatuses"
POOLS = "/apis/metallb.io/v1beta1/ipaddresspools"
CONFIGURATION_STATES = "/apis/metallb.io/v1beta1/configurationstates"


def list_objects(cluster: Cluster, *paths: str) -> list[dict]:
    objects = [each for path in paths for each in cluster.kubelet.api.request("GET", path)["items"]]
    for each in objects:
        if each["kind"] != "Service":  # its managed fields say who has chosen its node
            each["metadata"].pop("managedFields", None)
    return objects


def list_values(cluster: Cluster, annotation: str, path: str = LEASES) -> list[str]:
    """Return the values of an annotation that are not empty."""
    values = (each["metadata"].get("annotations", {}).get(annotation) for each in list_objects(cluster, path))
    return list(filter(None, values))


async def fail_over(programs: Programs) -> list[dict]:
    """Let the node fail that has the addresses of default/dual."""
    async with open_stage(ClusterSettings(3, (CATALOGUE["dual"],), programs=programs)) as stage:
        cluster = stage.cluster

        async def wait_for_annotation(nodes: frozenset[str]) -> str:
            (owner,) = {*(await stage.owners(nodes)).values()}
            async for attempt in eventually(KeyError):
                with attempt:
                    assert list_values(cluster, "crier.dev/node", SERVICES) == [owner]
                    assert owner in [each["status"]["node"] for each in list_objects(cluster, L2_STATUSES)]
            return owner

        nodes = frozenset(cluster.lan.nodes)
        cluster.power_off(failed := await wait_for_annotation(nodes))
        owner = await wait_for_annotation(nodes - {failed})
        paths = "/api/v1/events", LEASES, POOLS, L2_STATUSES, CONFIGURATION_STATES, SERVICES
        files = cluster.host_files(owner).state.glob("*.json")
        states = [{"kind": "StateFile", "content": file.read_text("utf-8")} for file in files]
        return list_objects(cluster, *paths) + states


async def break_bgp_peer(programs: Programs) -> list[dict]:
    """Announce default/web with gossip failover, then give the BGPPeer a wrong AS number."""
    settings = ClusterSettings(
        3, (CATALOGUE["web"],), programs=programs, router="bird", bgp_failover="gossip"
    )
    async with open_stage(settings) as stage:
        cluster, api = stage.cluster, stage.cluster.kubelet.api
        await until(lambda: [len(hops) for hops in cluster.router.fib().values()].count(3))
        await until(lambda: len(list_objects(cluster, BGP_STATUSES)) == 3)
        statuses = list_objects(cluster, BGP_STATUSES, CONFIGURATION_STATES)
        (peer,) = list_objects(cluster, "/apis/metallb.io/v1beta2/bgppeers")
        api.merge(Stage(cluster).path(f"bgppeer/{peer['metadata']['name']}"), {"spec": {"peerASN": 64999}})
        await until(
            partial(list_values, cluster, "crier.dev/bgp-sessions"), lambda found: "router=failed" in found
        )
        return statuses + list_objects(cluster, LEASES)


async def lease_addresses(programs: Programs) -> list[dict]:
    """Give default/shop an address from DHCP, and default/six one in the LAN's IPv6 prefix."""
    async with open_home(2, programs) as home:
        for name in ("client", *home.lan.nodes):
            netns.set_sysctls(home.lan.host(name).netns, {"ipv6/conf/eth0/accept_ra": 2})
        start_radvd(home, "2001:db8:1::")
        await DhcpServer(home, "dnsmasq").start()
        home.create_pool("0.0.0.0/32", "::200-::250")
        for name, family in (("shop", "IPv4"), ("six", "IPv6")):
            home.create_service(name, family)
            await home.wait_until_served(name, await home.wait_for_address(name))
        # The MAC addresses of the DHCP clients depend on a Namespace's UID.
        return list_objects(home.cluster, LEASES, SERVICES, "/api/v1/namespaces")


def claim_ports(programs: Programs) -> list[dict]:
    """Let a pod of default/mail on each node send from the Service's addresses."""
    with open_senders(MAIL, programs=programs) as lab:
        lab.settle()
        lab.check(lab.open_calls(lab.start_pods()))
        wait_until(lambda: len(list_values(lab.cluster, "crier.dev/egress-ports")) == 3)
        return list_objects(lab.cluster, LEASES)


async def lose_addresses(programs: Programs) -> list[dict]:
    """Delete default/gone, take 172.30.0.200 out of the pool of default/web, and 172.30.0.240 from node-1."""
    services = CATALOGUE["web"], replace(CATALOGUE["web6"], name="gone")
    async with open_stage(ClusterSettings(1, services, programs=programs)) as opened:
        cluster, stage = opened.cluster, Stage(opened.cluster)
        for verb, annotation in (("add", "node-addresses"), ("delete", "former-node-addresses")):
            stage.run("node-1", f"ip address {verb} 172.30.0.240/24 dev eth0")
            await until(partial(list_values, cluster, f"crier.dev/{annotation}"))
        stage.api.delete(stage.path("service/gone"))
        await until(lambda: list_values(cluster, "crier.dev/former-addresses"))
        stage.api.merge(stage.path("pool/lan"), {"spec": {"addresses": ["172.30.0.210-172.30.0.250"]}})
        await until(lambda: stage.addresses("web") == ["172.30.0.210"])
        await until(lambda: list_values(cluster, "crier.dev/former-addresses", SERVICES))
        return list_objects(cluster, LEASES, SERVICES)


SCENES: dict[str, Callable[[Programs], list[dict]]] = {
    "failover": partial(trio.run, fail_over),
    "bgp": partial(trio.run, break_bgp_peer),
    "dynamic-pools": partial(trio.run, lease_addresses),
    "egress": claim_ports,
    "former-addresses": partial(trio.run, lose_addresses),
}


def main(version: str, *scenes: str) -> None:
    with tempfile.TemporaryDirectory() as source:
        programs = releases.programs(version, Path(source))
        for scene in scenes or SCENES:
            lines = [json.dumps(each, separators=(",", ":")) + "\n" for each in SCENES[scene](programs)]
            file = Path(__file__).parent / "stored" / scene / f"{version}.jsonl"
            file.parent.mkdir(exist_ok=True)
            file.write_text("".join(lines), "utf-8")


if __name__ == "__main__":
    main(*sys.argv[1:])
