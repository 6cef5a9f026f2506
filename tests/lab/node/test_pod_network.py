"""Tests the lab's pods, which have network namespaces of their own, and its server outside, without Crier.

`sources` returns the addresses that servers see of a pod.  node-1 has 172.30.0.11 and fd00:c71e:7::11.  The
pods of node-N are numbered from 10.244.N.2 and fd00:244:N::2.
"""

from __future__ import annotations

import pytest
import trio

from lab.api.inprocess import open_api
from lab.node.kubelet import node_manifest
from lab.node.pod_network import PODS, PodNetwork
from lab.outside import network as outside
from lab.outside.calls import Call, ask
from lab.outside.server import SERVING
from lab.rest import Rest
from tests.lab.lans import open_lan
from tests.tools.waiting import PATIENCE, until

pytestmark = pytest.mark.netns


def sources(pod, servers):
    found = set()
    for server in servers:
        with Call(pod, server, "TCP") as tcp, Call(pod, server, "UDP") as udp:
            found |= {answer.address or answer.error for answer in ask([tcp, udp], PATIENCE).values()}
    return found


async def test_pods_see_each_other_and_leave_with_the_address_of_their_node(tmp_path):
    with open_lan(tmp_path) as (lan, run, processes):
        gateway = lan.plug_in("gateway", outside.GATEWAY_NUMBER)
        outside.add_outside_host(run.netns("outside"), gateway)
        async with open_api() as server:
            api = Rest(server.url)
            pods = PodNetwork(run, lan, api)

            def start_pods():
                for host in lan.nodes.values():
                    api.create("/api/v1/nodes", node_manifest(host))
                    outside.set_gateway(host, gateway)
                    pods.boot(host.name)
                return pods.start("one", "node-1", "web"), pods.start("two", "node-2", "web")

            one, two = await trio.to_thread.run_sync(start_pods)
            listed = await trio.to_thread.run_sync(api.get, f"{PODS}?fieldSelector=spec.nodeName%3Dnode-2")
        assert [item["status"]["podIP"] for item in listed["items"]] == ["10.244.2.2"]

        servers = [
            outside.start_server(processes, "outside", run.netns("outside"), outside.SERVER),
            outside.start_server(processes, "inside", two.netns, two.addresses),
        ]
        await until(lambda: all(each.has_logged(SERVING) for each in servers))
        assert sources(one, two.addresses) == {"10.244.1.2", "fd00:244:1::2"}
        assert sources(one, outside.SERVER) == {"172.30.0.11", "fd00:c71e:7::11"}
        assert sources(one, outside.NARROW_SERVER) == {"Connection refused"}  # no server runs there
