"""Tests the LAN of network namespaces: its addresses, its faults, and its removal.

The fabric is an optional second network for nodes and control plane, with the addresses `internal4` and
`internal6`.  `pings` tries one ping, and `reaches` tries for 30 s.  `open_lan` builds a client, a control
plane and by default two nodes, and yields the LAN, its `Run` and its process starter.  A `Run` has an ID,
which names its namespaces and its directory.  `inside` runs a command on a host.  `heal` ends a `cut`.
"""

from __future__ import annotations

import select
import shutil
import signal
import socket
import subprocess
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

import lab.lan
from lab.errors import LabError
from lab.host import netns
from lab.host.run_directory import Run
from lab.lan import (
    FABRIC4,
    FABRIC6,
    MAX_NODES,
    MIN_NODES,
    NETWORK4,
    NETWORK6,
    Wiring,
    plan_hosts,
    render_faults,
)
from tests.lab.lans import inside, open_lan, pings, reaches
from tests.tools.waiting import PATIENCE, wait_until


def _links() -> set[str]:
    out = subprocess.run(["ip", "-br", "link"], capture_output=True, text=True, check=True).stdout
    return {line.split()[0] for line in out.splitlines()}


def _namespaces(run_id: str) -> list[str]:
    return Run(run_id).namespaces()


@given(st.integers(MIN_NODES, MAX_NODES))
def test_no_two_hosts_share_anything(nodes: int) -> None:
    hosts = plan_hosts(Run("abcdef"), nodes)
    assert len(hosts) == nodes + 2  # with client and control plane
    for values in zip(*((h.name, h.netns, h.mac, h.ipv4, h.ipv6) for h in hosts), strict=True):
        assert len(set(values)) == len(hosts)
    assert all(h.ipv4 in NETWORK4 and h.ipv6 in NETWORK6 for h in hosts)


def test_with_a_fabric_the_cluster_knows_its_hosts_by_other_addresses() -> None:
    plain, split = plan_hosts(Run("abcdef"), 3), plan_hosts(Run("abcdef"), 3, fabric=True)
    assert all((h.internal4, h.internal6) == (h.ipv4, h.ipv6) and not h.on_fabric for h in plain)
    assert [h.name for h in split if not h.on_fabric] == ["client"]
    inner = [h for h in split if h.on_fabric]
    assert all(h.internal4 in FABRIC4 and h.internal6 in FABRIC6 and h.ipv4 in NETWORK4 for h in inner)
    assert len({h.internal4 for h in inner}) == len({h.internal6 for h in inner}) == len(inner)


@pytest.mark.parametrize("nodes", [-1, 0, 11])
def test_a_number_of_nodes_that_does_not_fit_is_named(nodes: int) -> None:
    with pytest.raises(LabError, match=f"nodes: {nodes} is not between 1 and 10"):
        plan_hosts(Run("abcdef"), nodes)


def test_faults_drop_both_ways_and_nothing_else() -> None:
    ruleset = render_faults({"node-1"}, {"node-2": 0.25, "node-3": 0.0})  # silent ports, and loss by port
    rules = [line.strip() for line in ruleset.splitlines() if "drop" in line]
    assert rules == [
        'iifname "node-1" drop',
        'oifname "node-1" drop',
        'iifname "node-2" numgen random mod 10000 < 2500 drop',
        'oifname "node-2" numgen random mod 10000 < 2500 drop',
    ]


@pytest.mark.netns
@pytest.mark.parametrize("nodes", [2, 10])
def test_all_hosts_reach_each_other_and_nothing_is_left(tmp_path: Path, nodes: int) -> None:
    before = _links()
    with open_lan(tmp_path, nodes) as (lan, run, _):
        hosts = [lan.control_plane, *lan.nodes.values()]
        assert all(reaches(lan.client, h.ipv4) and reaches(lan.client, h.ipv6) for h in hosts)
        assert _links() == before, "the lab's interfaces belong to the lab"
        run_id = run.id
    assert _namespaces(run_id) == []
    assert list(tmp_path.glob(f"*{run_id}*")) == []


@pytest.mark.netns
def test_hosts_have_the_sysctls_of_a_typical_server(tmp_path: Path) -> None:
    with open_lan(tmp_path) as (lan, _, _):
        node = lan.nodes["node-1"]
        keys = (
            "ipv4/conf/eth0/rp_filter", "ipv4/conf/eth0/arp_ignore", "ipv6/conf/eth0/accept_dad",
            "ipv4/ip_forward", "ipv4/neigh/eth0/base_reachable_time_ms",
        )  # fmt: skip
        values = inside(node, "cat", *(f"/proc/sys/net/{key}" for key in keys)).stdout.split()
        assert values == ["0", "0", "0", "1", "30000"]
        assert inside(lan.client, "cat", "/proc/sys/net/ipv4/ip_forward").stdout == "0\n"
        addresses = inside(node, "ip", "-6", "-o", "addr", "show", "dev", "eth0").stdout
        assert "tentative" not in addresses
        assert "fe80::" in addresses


@pytest.mark.netns
def test_a_cut_port_takes_the_carrier_and_a_silent_one_does_not(tmp_path: Path) -> None:
    with open_lan(tmp_path) as (lan, _, _):
        node = lan.nodes["node-1"]

        def carrier() -> str:
            return inside(node, "ip", "-br", "link", "show", "dev", "eth0").stdout.split()[1]

        lan.cut("node-1")
        assert not pings(lan.client, node.ipv4)
        wait_until(lambda: carrier() in ("DOWN", "LOWERLAYERDOWN"))
        lan.heal("node-1")
        wait_until(lambda: pings(lan.client, node.ipv4))
        lan.cut("node-1", silent=True)
        assert not pings(lan.client, node.ipv4)
        assert carrier() == "UP"
        assert reaches(lan.client, lan.nodes["node-2"].ipv6), "others are not affected"
        lan.heal("node-1")
        assert reaches(lan.client, node.ipv6)


@pytest.mark.netns
@pytest.mark.parametrize("silent", [False, True])
def test_during_an_outage_no_host_reaches_another(tmp_path: Path, silent: bool) -> None:
    with open_lan(tmp_path) as (lan, _, _):
        node, other = lan.nodes.values()
        pairs = ((node, other), (lan.client, lan.control_plane))
        with lan.outage(silent=silent):
            assert not any(pings(sender, receiver.ipv4) for sender, receiver in pairs)
            assert ("LOWER_UP" in inside(node, "ip", "link", "show", "dev", "eth0").stdout) == silent
        for sender, receiver in pairs:
            wait_until(partial(pings, sender, receiver.ipv4))


@pytest.mark.netns
def test_during_a_split_each_host_reaches_only_its_side(tmp_path: Path) -> None:
    with open_lan(tmp_path, 3) as (lan, _, _):
        first, second, third = lan.nodes.values()
        for _ in range(2):
            with lan.split([first.name, third.name]):
                assert reaches(first, third.ipv4)
                assert reaches(second, lan.client.ipv4)
                assert not pings(first, second.ipv4)
            wait_until(lambda: pings(first, second.ipv4))


@pytest.mark.netns
def test_a_lossy_port_loses_some_and_not_all(tmp_path: Path) -> None:
    with open_lan(tmp_path) as (lan, _, _):
        node = lan.nodes["node-1"]
        assert reaches(lan.client, node.ipv4)  # now the MAC addresses are known, so only pings can be lost
        lan.lose("node-1", 0.5)  # the share of frames to drop
        out = inside(lan.client, "ping", "-q", "-c", "200", "-i", "0.005", "-W", "0.2", str(node.ipv4)).stdout
        received = int(out.split(" received")[0].split()[-1])
        # Each direction loses half, so about 50 return.  This fails with a probability below 1e-9.
        assert 15 < received < 95
        lan.lose("node-1", 1.0)
        assert not pings(lan.client, node.ipv4)
        with pytest.raises(LabError, match=r"share: 1\.5 is not between 0 and 1"):
            lan.lose("node-1", 1.5)


@pytest.mark.netns
def test_faults_and_the_frame_limit_need_no_bridge_family(tmp_path, monkeypatch) -> None:
    """An `nft` that misspells the family stands in for the kernel of WSL2."""
    nft = tmp_path / "nft"
    nft.write_text(f'#!/bin/sh\nsed "s/table bridge/table missing/" | {shutil.which("nft")} "$@"\n')
    nft.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    monkeypatch.setattr(lab.lan, "_can_filter_bridges", lab.lan._can_filter_bridges.__wrapped__)
    lab.lan.check_machine()
    with open_lan(tmp_path, 2, fabric=True) as (lan, _, _):
        node, other = lan.nodes.values()
        lan.limit_frames(1234)
        lan.power_off(node.name)
        lan.cut(node.name, silent=True)
        lan.power_on(node.name)  # with a new port
        assert reaches(other, node.internal4)
        for sender, receiver in ((lan.client, node), (node, lan.client)):
            assert not pings(sender, receiver.ipv4)
            assert sender.mac not in inside(receiver, "ip", "-4", "neigh").stdout
        lan.heal(node.name)
        assert reaches(lan.client, node.ipv6)
        rules = netns.run("nsenter", f"--net={netns.path(lan.switch)}", "nft", "list", "ruleset", stdin="")
        assert "limit rate over 1234/second" in rules


@pytest.mark.netns
def test_a_node_keeps_only_its_addresses_over_a_power_off(tmp_path: Path) -> None:
    with open_lan(tmp_path) as (lan, _, processes):
        node = lan.nodes["node-1"]
        sleeper = processes.start("sleeper", ["sleep", "60"], namespace=node.netns)
        netns.nft(node.netns, "table ip something {}\n")
        wait_until(lambda: sleeper.pid in set(netns.members(node.netns)))
        lan.power_off("node-1")
        assert sleeper.popen.wait(timeout=PATIENCE) == -signal.SIGKILL
        assert not lan.is_on("node-1")
        assert not pings(lan.client, node.ipv4)
        lan.power_on("node-1")
        wait_until(lambda: pings(lan.client, node.ipv4))
        assert node.mac in inside(node, "ip", "link", "show", "dev", "eth0").stdout
        assert inside(node, "nft", "list", "ruleset").stdout == ""


@pytest.mark.netns
def test_frozen_processes_stand_still_and_go_on(tmp_path: Path) -> None:
    with open_lan(tmp_path) as (lan, _, processes):
        node = lan.nodes["node-1"]
        process = processes.start("sleeper", ["sleep", "60"], namespace=node.netns)
        wait_until(lambda: process.pid in set(netns.members(node.netns)))

        def state() -> str:
            return Path(f"/proc/{process.pid}/stat").read_text(encoding="ascii").rpartition(")")[2].split()[0]

        assert lan.freeze("node-1") == 1  # the number of processes that got SIGSTOP
        wait_until(lambda: state() == "T")
        assert lan.thaw("node-1") == 1
        wait_until(lambda: state() == "S")


@pytest.mark.netns
@pytest.mark.system
@pytest.mark.long
def test_a_paused_host_answers_everything_afterwards(tmp_path: Path) -> None:
    """As in a live migration, the switch holds the host's frames during `pause`."""
    with open_lan(tmp_path, 2, fabric=True) as (lan, _, processes):
        node, other = lan.nodes.values()
        for address in (node.ipv4, node.internal4):
            command = ["ping", "-i", "0.02", "-c", "100", str(address)]
            ping = processes.start(f"ping-{address}", command, namespace=other.netns)
            while "icmp_seq" not in ping.tail():
                assert ping.running
            lan.pause(node.name, 0.5)
            assert ping.popen.wait(timeout=PATIENCE) == 0
            answers, times = ping.tail(2).splitlines()
            assert "100 received" in answers
            slowest = float(times.split("/")[-2])  # the max of ping's min/avg/max/mdev, in ms
            assert slowest > 100, "some pings had to wait"


@pytest.mark.netns
@pytest.mark.parametrize("mtu", [1450, 9000])
def test_a_paused_host_sends_and_gets_its_frames_only_afterwards(tmp_path: Path, mtu: int) -> None:
    """The pause does not stop this test, so its socket on the host stands for a timer of the kernel."""
    with open_lan(tmp_path, 2, fabric=True, wiring=Wiring(mtu)) as (lan, _, _), ExitStack() as stack:
        node, other = lan.nodes.values()
        sockets = []
        for addresses in ((node.ipv4, other.ipv4), (node.internal4, other.internal4)):
            assert reaches(node, addresses[1])
            for host, (own, peer) in ((node, addresses), (other, addresses[::-1])):
                sock = stack.enter_context(netns.open_socket(host.netns, socket.AF_INET, socket.SOCK_DGRAM))
                sock.bind((str(own), 7))
                sock.connect((str(peer), 7))
                sock.settimeout(PATIENCE)
                sockets.append(sock)
        datagram = bytes(mtu - 28)
        for _ in range(2):
            with lan.paused(node.name):
                for sock in sockets:
                    sock.send(datagram)
                assert reaches(lan.client, other.ipv4)  # meanwhile, the datagrams would have arrived
                assert select.select(sockets, [], [], 0)[0] == []
            assert [sock.recv(mtu) for sock in sockets] == [datagram] * 4


def test_an_unknown_host_is_named() -> None:
    from lab.lan import Lan

    with pytest.raises(LabError, match="no host 'node-7'"):
        Lan(Run("abcdef"), 3).host("node-7")


@pytest.mark.netns
def test_the_fabric_works_during_a_cut_but_not_during_a_power_off(tmp_path: Path) -> None:
    with open_lan(tmp_path, 2, fabric=True) as (lan, _, _):
        node, other = lan.nodes.values()
        assert reaches(lan.client, node.ipv4)
        assert not pings(lan.client, node.internal4)
        for cut in ({"silent": True}, {"silent": False}):
            lan.cut(node.name, **cut)
            assert not pings(lan.client, node.ipv4)
            assert reaches(other, node.internal4)
            assert reaches(lan.control_plane, node.internal6)
            lan.heal(node.name)
            wait_until(lambda: pings(lan.client, node.ipv4))
        lan.power_off(node.name)
        assert not pings(other, node.internal4)
        lan.power_on(node.name)
        wait_until(lambda: pings(other, node.internal4))
