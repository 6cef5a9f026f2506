"""No event loop of the speaker waits for the kernel's RTNL lock, which a NIC's reset can hold for seconds."""

import socket
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import trio

from crier.net import ndp
from crier.net.packets import ip_to_bytes
from memberlist import Config
from speaker.controlplane.pages import host
from speaker.dataplane.dataplane import DataPlane
from speaker.dataplane.l2.links import Excluded
from speaker.dataplane.settings import DataPlaneSettings
from speaker.features.lan_prefix.feature import LanPrefix
from speaker.ipc.messages import LanLink
from speaker.metrics import Metrics
from tests.speaker.controlplane.dataplane_states import dataplane_state
from tests.speaker.controlplane.lab import settings
from tests.speaker.lan import lan
from tests.tools.kernel_locks import record_waits, run_inside
from tests.tools.waiting import until


async def follow_links_groups_and_neighbors(node, peer):
    plane = DataPlane(DataPlaneSettings("a"), Config.local(name="a"), Excluded(()))
    plane.core.handle_unresolved_peer = refresh = Mock(return_value=())
    vip = ip_to_bytes("2001:db8::77")

    def is_member():
        return ndp.solicited_node(vip).hex() in Path("/proc/thread-self/net/igmp6").read_text()

    async with trio.open_nursery() as nursery:
        await nursery.start(plane.l2.run)
        nursery.start_soon(plane.run_timers)
        node.ip("route", "add", "198.51.100.0/24", "via", peer.ipv4)
        await until(lambda: peer.ipv4 in {each.address for each in plane.l2.gateways})
        await until(lambda: any(link.ndp for link in plane.l2.lan_links))
        plane.l2.start_responding(vip, None)
        await until(is_member)
        plane.l2.stop_responding(vip)
        await until(lambda: not is_member())
        node.ip("neigh", "replace", peer.ipv4, "dev", "eth0", "nud", "incomplete")
        plane.reconnecting(peer.ipv4)
        await until(lambda: refresh.called)
        nursery.cancel_scope.cancel()


async def scrape_metrics(*_):
    page = await Metrics("a", dataplane_state("a")).scrape()
    assert b'crier_speaker_default_gateway_up{family="IPv4"} 0' in page.body


async def read_host_page(*_):
    assert "eth0" in {each.name for each in (await host.document(settings(), (), ping=Mock())).interfaces}


async def poll_lan_prefixes(*_):
    link = LanLink(socket.if_nametoindex("eth0"), "eth0", bytes(6))
    pools = Mock(pools={"lan": (SimpleNamespace(suffixes=True), link)})
    async with trio.open_nursery() as nursery:
        await LanPrefix(Mock(), pools).start(nursery)
        await until(lambda: pools.report_prefixes.called)
        nursery.cancel_scope.cancel()


@pytest.mark.netns
@pytest.mark.parametrize(
    "task",
    [
        follow_links_groups_and_neighbors,
        scrape_metrics,
        read_host_page,
        poll_lan_prefixes,
    ],
)
def test_only_threads_wait_for_the_lock(task, monkeypatch):
    with lan(["a", "b"]) as (node, peer):
        on_loop, in_threads = record_waits(monkeypatch)
        run_inside(node.namespace, task, node, peer)
    assert (on_loop, bool(in_threads)) == ([], True)
