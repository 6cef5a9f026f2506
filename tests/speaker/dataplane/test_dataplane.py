"""Tests the data plane on a LAN of network namespaces, with arping, ndisc6, ping and the kernel.

`lan` makes network namespaces on a bridge, and `dataplane` runs the real program in one of them.
`set_vips(*vips("a"))` gives it the VIPs `V4` and `V6` with the candidate a.  `vip` and `events` return its
reports.  `arping` asks once and `wait_for_arp` until a host replies; both return the MAC addresses.  A
`Prober` sends ARP `requests`, each from a new IP address; its `replies` are (that address, replying MAC), and
`last_replies_from` checks the last 20.  The control plane is a fake child process, and `controlplane()` waits
for its PID.  A new VIP is announced in several rounds, each with an ARP request and an ARP reply for IPv4,
or one advertisement for IPv6.  `wait_for_gratuitous` returns `ALL_GRATUITOUS` if it has seen all three.
"""

from __future__ import annotations

import itertools
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
from scapy.layers.l2 import ARP, Dot1Q, Ether

from speaker.ipc.messages import PROTOCOL, DataPlaneEvent, DataPlaneHealth, Hello, VipChanges, VipStatuses
from tests.speaker.dataplane.on_lan import (
    ALL_GRATUITOUS,
    BROADCAST,
    V4,
    V6,
    Prober,
    arping,
    frames,
    reachable_members,
    three_nodes,
    vips,
    wait_for_arp,
    wait_for_gratuitous,
    wait_for_ndp,
)
from tests.speaker.lan import Station, lan
from tests.speaker.running import DataPlane, dataplane
from tests.tools.waiting import PATIENCE, wait_until

pytestmark = [pytest.mark.netns, pytest.mark.system]

PING_PATIENCE = "15"


@pytest.fixture
def pair(tmp_path: Path) -> Iterator[tuple[Station, Station, DataPlane]]:
    """Yield a client and a node that responds for both VIPs."""
    with lan(["client", "a"]) as (client, a), dataplane(a, tmp_path / "a") as running:
        running.set_vips(*vips("a"))
        running.until_responding(V4, V6)
        yield client, a, running


def test_tools_and_kernels_find_the_vips(pair: tuple[Station, Station, DataPlane]) -> None:
    client, a, running = pair
    assert wait_for_arp(client) == {a.mac()}
    assert wait_for_ndp(client) == a.mac()
    # As with kube-proxy, the kernel accepts the packets for the VIP, but only the speaker replies to ARP.
    a.run("sysctl", "-qw", "net.ipv4.conf.all.arp_ignore=1", "net.ipv4.conf.all.arp_announce=2")
    a.ip("address", "add", f"{V4}/32", "dev", "lo")
    a.ip("address", "add", f"{V6}/128", "dev", "lo")
    assert "1 received" in client.run("ping", "-c", "1", "-w", PING_PATIENCE, V4)
    assert "1 received" in client.run("ping", "-6", "-c", "1", "-w", PING_PATIENCE, V6)
    for address in (V4, V6):
        assert f"lladdr {a.mac()}" in client.ip("neigh", "show", address)
    wait_until(lambda: min(running.vip(each)["responses_sent"] for each in (V4, V6)) >= 2)  # tool and ping
    counted = running.vip(V4)
    assert counted["requests_received"] == counted["responses_sent"]
    assert running.vip(V4)["interfaces"] == ["eth0"]


def test_a_request_causes_a_report_about_its_vip_alone(pair: tuple[Station, Station, DataPlane]) -> None:
    client, _, running = pair

    def announced() -> bool:
        vips = [running.vip(vip) for vip in (V4, V6)]
        return all(
            # Set by the first self-check, in which the speaker itself asks the LAN for the VIP.
            vip["answered_by"]
            for vip in vips
        )

    def answered() -> list[list[str]]:
        reports = [report["vips"] for report in running.reports(VipChanges)]
        return [
            [vip["address"] for vip in vips] for vips in reports if any(v["responses_sent"] for v in vips)
        ]

    wait_until(announced)
    # A round of gratuitous ARP causes a report about both VIPs, so one request may not be enough.
    wait_until(lambda: wait_for_arp(client) and [V4] in answered())


def reachable(client: Station, address: str) -> bool:
    return "REACHABLE" in client.ip("neigh", "show", address)


def test_a_neighbor_stays_reachable_by_unicast(pair: tuple[Station, Station, DataPlane]) -> None:
    """The kernel checks its neighbors with unicast requests."""
    client, a, _ = pair
    for address in (V4, V6):
        client.ip("neigh", "replace", address, "lladdr", a.mac(), "dev", "eth0", "nud", "probe")
        wait_until(partial(reachable, client, address))


def test_a_new_vip_is_announced_repeatedly_by_a_request_and_a_reply(tmp_path: Path) -> None:
    with (
        lan(["client", "a"]) as (client, a),
        client.packet_socket() as sock,
        dataplane(a, tmp_path / "a") as running,
    ):
        running.set_vips(*vips("a"))
        running.until_responding(V4)
        running.set_vips(*vips("a", "b"))  # a second candidate changes nothing for a
        ours = (frame for frame in frames(sock) if ARP in frame and frame[ARP].psrc == V4)
        rounds = list(itertools.islice(ours, 6))
        assert [frame[ARP].op for frame in rounds] == [1, 2] * 3
        assert {frame[ARP].hwsrc for frame in rounds} == {a.mac()}
        wait_until(
            lambda: running.vip(V4)["gratuitous_sent"] >= 6 and running.vip(V6)["gratuitous_sent"] >= 3
        )


def test_an_interface_added_later_responds_and_announces(pair: tuple[Station, Station, DataPlane]) -> None:
    client, a, running = pair
    for address in (f"{a.ipv4}/24", f"{a.ipv6}/64"):  # otherwise only eth0, in the VIPs' subnets, replies
        a.ip("address", "delete", address, "dev", "eth0")
    with client.packet_socket() as sock:
        a.attach("eth1", mac="02:00:00:00:0a:01")
        assert wait_for_gratuitous(sock, "02:00:00:00:0a:01") == ALL_GRATUITOUS
    assert wait_for_arp(client, answers=2) == {a.mac(), "02:00:00:00:0a:01"}
    assert "ff02::1:ff00:100" in a.ip("maddr", "show", "dev", "eth1")  # the solicited-node group of V6
    a.ip("link", "del", "eth1")
    wait_until(lambda: running.vip(V4)["interfaces"] == ["eth0"])
    assert wait_for_arp(client) == {a.mac()}
    assert wait_until(lambda: running.events("interface_removed"))[-1]["subject"] == "eth1"
    # A conflict is another host's claim of the VIP.
    assert not running.events("conflict"), "our own announcements, heard on our other interface, are none"


def test_a_new_mac_address_is_announced(pair: tuple[Station, Station, DataPlane]) -> None:
    client, a, _ = pair
    with client.packet_socket() as sock:
        a.ip("link", "set", "eth0", "address", "02:00:00:00:0a:02")
        assert wait_for_gratuitous(sock, "02:00:00:00:0a:02") == ALL_GRATUITOUS
    assert wait_for_arp(client) == {"02:00:00:00:0a:02"}
    assert wait_for_ndp(client) == "02:00:00:00:0a:02"


def test_an_interface_that_comes_back_up_announces_and_responds_again(
    pair: tuple[Station, Station, DataPlane],
) -> None:
    client, a, _ = pair
    a.ip("link", "set", "eth0", "down")
    assert arping(client) == set()
    with client.packet_socket() as sock:
        a.ip("link", "set", "eth0", "up")
        assert wait_for_gratuitous(sock, a.mac()) == ALL_GRATUITOUS
    assert wait_for_arp(client) == {a.mac()}
    assert wait_for_ndp(client) == a.mac()


@pytest.mark.parametrize("vlan", [0, 5])
def test_frames_of_a_vlan_are_ignored(pair: tuple[Station, Station, DataPlane], vlan: int) -> None:
    """VLAN 0 only carries a priority, so its frames count."""
    client, _, _ = pair
    mac = client.mac()
    with client.packet_socket() as sock:

        def answered() -> bool:
            sock.send(
                bytes(
                    Ether(dst=BROADCAST, src=mac)
                    / Dot1Q(vlan=vlan)
                    / ARP(op=1, hwsrc=mac, psrc="10.77.0.1", pdst=V4)
                )
            )
            replies = (frame for frame in frames(sock, 0.5) if ARP in frame and frame[ARP].op == 2)
            return any(frame.dst == mac and frame[ARP].psrc == V4 for frame in replies)

        if vlan == 0:
            wait_until(answered)
        else:
            assert not answered()


def test_replies_go_on_without_a_control_plane(pair: tuple[Station, Station, DataPlane]) -> None:
    client, a, running = pair
    first = running.controlplane()
    wait_until(lambda: len(running.events("took_over")) == 2)  # it has the events of both VIPs
    os.kill(first, signal.SIGSTOP)
    assert wait_for_arp(client) == {a.mac()}
    os.kill(first, signal.SIGKILL)
    assert wait_for_arp(client) == {a.mac()}
    second = wait_until(lambda: running.controlplane() != first and running.controlplane())
    assert second != first
    wait_until(lambda: running.reports(Hello)[-1]["controlplane_starts"] == 2)
    hello = running.reports(Hello)[-1]
    # Generation 1: the VIPs of the first `set_vips` are still in use.
    assert (hello["node"], hello["generation"], hello["protocol"]) == ("a", 1, PROTOCOL)
    assert wait_for_arp(client) == {a.mac()}
    assert len(running.events("took_over")) == 2  # no VIP was announced anew


# The control plane sends an invalid message, sends without end, or stops reading.
@pytest.mark.parametrize("how", ["garbage", "flood", "deaf"])
def test_replies_go_on_with_a_faulty_control_plane(
    pair: tuple[Station, Station, DataPlane], how: str
) -> None:
    client, a, running = pair
    first = running.controlplane()
    running.set_vips(*vips("a"), misbehave=how)
    if how == "garbage":
        wait_until(lambda: running.controlplane() != first)  # it was replaced
        assert "sent an invalid message" in running.log.read_text()
    for _ in range(5):
        assert wait_for_arp(client) == {a.mac()}
        assert wait_for_ndp(client) == a.mac()


def test_a_killed_data_plane_leaves_no_process_address_or_group(
    pair: tuple[Station, Station, DataPlane],
) -> None:
    client, a, running = pair
    running.controlplane()
    running.process.kill()
    running.process.wait(PATIENCE)
    wait_until(lambda: not a.processes())  # the control plane went with it
    assert arping(client) == set()
    assert V4 not in a.ip("address")
    assert V6 not in a.ip("address")
    wait_until(lambda: "ff02::1:ff00:100" not in a.ip("maddr", "show", "dev", "eth0"))  # V6's NDP group


@pytest.mark.parametrize("how", [signal.SIGTERM, signal.SIGINT, signal.SIGQUIT])
def test_a_stop_signal_ends_the_speaker_with_status_0(
    pair: tuple[Station, Station, DataPlane], how: signal.Signals
) -> None:
    _, a, running = pair
    running.controlplane()
    running.stop(how)
    assert running.process.returncode == 0
    wait_until(lambda: not a.processes())  # the control plane went with it
    assert '"event":"stopped"' in running.log.read_text()


def answered(running: DataPlane) -> int:
    newest = running.reports(VipStatuses)[-1:]
    return sum(vip["answering"] for report in newest for vip in report["vips"])


def test_a_full_log_pipe_does_not_block_the_data_plane(tmp_path: Path) -> None:
    with lan(["client", "a"]) as (client, a), dataplane(a, tmp_path / "a", stdout=subprocess.PIPE) as running:
        many = [{"address": f"10.77.{n >> 8}.{n & 255}", "candidates": ("a",)} for n in range(256, 3256)]
        running.set_vips(*many, *vips("a"))  # one log line for each, and the pipe is not read
        wait_until(lambda: answered(running) == 3002)
        assert wait_for_arp(client) == {a.mac()}
        running.set_vips(*vips("a"))
        wait_until(lambda: answered(running) == 2)
        assert wait_for_arp(client) == {a.mac()}


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[tuple[Station, dict[str, DataPlane]]]:
    """Yield a client and joined nodes a, b, c.  The first that runs has the VIPs, and takes them back."""
    with three_nodes(tmp_path, stand_in_time=0) as nodes:  # the VIPs of a dead speaker move at once
        yield nodes


def test_a_leaving_node_responds_until_the_next_one_does(
    cluster: tuple[Station, dict[str, DataPlane]],
) -> None:
    client, nodes = cluster
    mac = {name: node.station.mac() for name, node in nodes.items()}
    prober = Prober(client)
    already = len(nodes["b"].reports(DataPlaneEvent))

    def event_names() -> list[str]:
        return [each["what"] for each in nodes["b"].reports(DataPlaneEvent)[already:]]

    with prober.sock:
        prober.probe_until(lambda: prober.last_replies_from(mac["a"]))
        nodes["a"].process.send_signal(signal.SIGTERM)
        prober.probe_until(lambda: prober.last_replies_from(mac["b"]))
        assert nodes["a"].process.wait(PATIENCE) == 0
        wait_until(prober.read)  # the last request has its reply
    unanswered = set(prober.requests) - {asker for asker, _ in prober.replies}
    assert not unanswered, "a answered until b did"
    assert {who for _, who in prober.replies} == {mac["a"], mac["b"]}
    assert "b answers" in nodes["a"].log.read_text()  # a's reason to stop responding
    wait_until(lambda: "took_over" in event_names())
    assert event_names().index("member_left") < event_names().index("took_over"), (
        "the duration of a take-over is measured between them"
    )
    assert not nodes["b"].events("conflict")


def test_the_next_node_takes_over_after_a_crash_and_hands_back_after_the_return(
    cluster: tuple[Station, dict[str, DataPlane]],
) -> None:
    client, nodes = cluster
    mac = {name: node.station.mac() for name, node in nodes.items()}
    before = nodes["c"].events("took_over")
    with client.packet_socket() as sock:
        killed_at = time.monotonic()
        nodes["a"].process.kill()
        nodes["a"].process.wait(PATIENCE)
        assert wait_for_gratuitous(sock, mac["b"]) == ALL_GRATUITOUS
        print(f"announced by the next {(time.monotonic() - killed_at) * 1000:.0f} ms after the kill")
    assert wait_for_arp(client) == {mac["b"]}
    assert nodes["c"].events("took_over") == before
    wait_until(lambda: ("a", True) in watched_by(nodes["b"]))  # b reports that it suspects a
    with client.packet_socket() as sock:
        nodes["a"].start()
        assert wait_for_gratuitous(sock, mac["a"]) == ALL_GRATUITOUS
    wait_until(lambda: not nodes["b"].vip(V4)["answering"])
    wait_until(lambda: not nodes["b"].vip(V6)["answering"])
    assert wait_for_arp(client) == {mac["a"]}
    assert wait_for_ndp(client) == mac["a"]


def watched_by(node: DataPlane) -> set[tuple[str, bool]]:
    """Return the members that the node has monitored, and whether it suspected them."""
    pulses = (each["gossip"] for each in node.reports(DataPlaneHealth))
    return {entry for gossip in pulses if gossip for entry in gossip["watched"].items()}


def test_the_vip_gets_replies_while_a_returning_node_cannot_join_yet(
    cluster: tuple[Station, dict[str, DataPlane]],
) -> None:
    """The returning node replies to gossip's UDP pings, but cannot get the list of members over TCP."""
    client, nodes = cluster
    mac = {name: node.station.mac() for name, node in nodes.items()}
    returning = nodes["a"]
    returning.process.kill()
    returning.process.wait(PATIENCE)
    prober = Prober(client)
    with prober.sock:
        prober.probe_until(lambda: prober.last_replies_from(mac["b"]))
        nft = "add table ip deaf; add chain ip deaf input { type filter hook input priority 0; }; "
        returning.station.run("nft", nft + "add rule ip deaf input meta l4proto tcp drop")
        begun = len(prober.requests)
        returning.start()
        # After a timeout, node a responds although it has not joined.
        prober.probe_until(lambda: mac["a"] in {who for _, who in prober.replies[begun:]})
        returning.station.run("nft", "delete table ip deaf")
        prober.probe_until(lambda: prober.last_replies_from(mac["a"]))
        wait_until(prober.read)  # the last request has its reply
        assert set(prober.requests[begun:]) <= {asker for asker, _ in prober.replies}


def test_a_healed_partition_ends_with_one_owner(cluster: tuple[Station, dict[str, DataPlane]]) -> None:
    client, nodes = cluster
    mac = {name: node.station.mac() for name, node in nodes.items()}
    bridge = client.lan.bridge
    cut = subprocess.run(["ip", "-n", bridge, "link", "set", "a-eth0", "nomaster"], check=False)
    assert cut.returncode == 0
    nodes["b"].until_responding(V4, V6)
    assert wait_for_arp(client) == {mac["b"]}
    with client.packet_socket() as sock:
        subprocess.run(["ip", "-n", bridge, "link", "set", "a-eth0", "master", "br0"], check=True)
        assert wait_for_gratuitous(sock, mac["a"]) == ALL_GRATUITOUS
    wait_until(lambda: arping(client) == {mac["a"]})  # only the first candidate responds


def test_a_flood_of_requests_makes_no_member_look_dead(
    cluster: tuple[Station, dict[str, DataPlane]],
) -> None:
    client, nodes = cluster
    mac = client.mac()
    request = bytes(Ether(dst=BROADCAST, src=mac) / ARP(op=1, hwsrc=mac, psrc=client.ipv4, pdst=V4))
    sent = 0
    with client.packet_socket() as sock:
        end = time.monotonic() + 3.0
        while time.monotonic() < end:
            for _ in range(100):
                sock.send(request)
            sent += 100
    assert sent > 1000
    for node in nodes.values():
        assert reachable_members(node) == {"a", "b", "c"}
        assert not node.events("member_died")
    # If node a gets too little CPU, another node may have the VIP for a moment.
    wait_until(lambda: arping(client) == {nodes["a"].station.mac()})


@pytest.mark.parametrize(
    ("environ", "error"),
    [
        ({"METALLB_NODE_NAME": ""}, "--node-name (or METALLB_NODE_NAME): required, and not given"),
        ({"METALLB_ML_BIND_PORT": "0"}, "METALLB_ML_BIND_PORT: 0 is not in 1..65535"),
        (
            {
                "METALLB_ML_BIND_ADDR": "127.0.0.1",
                "METALLB_ML_LABELS": "x",
                "METALLB_ML_SECRET_KEY_PATH": "/nonexistent",
            },
            "--ml-secret-key-path: /nonexistent: No such file or directory",
        ),
    ],
)
def test_invalid_settings_end_the_speaker_with_one_line_and_status_2(
    tmp_path: Path, environ: dict[str, str], error: str
) -> None:
    with lan(["a"]) as (a,), dataplane(a, tmp_path / "a", environ=environ) as running:
        assert running.process.wait(PATIENCE) == 2
        last = running.log.read_text().splitlines()[-1]
        assert last == f"crier-speaker: {error}"


HOLD = """
import socket, time
held = socket.create_server(("{address}", 7946))
print("held", flush=True)
time.sleep(60)
"""


def test_the_speaker_waits_for_a_taken_gossip_port_before_it_responds(tmp_path: Path) -> None:
    """During an update, the new speaker may start before the old one has ended."""
    with lan(["client", "a"]) as (client, a):
        command = a.command(sys.executable, "-c", HOLD.format(address=a.ipv4))
        with subprocess.Popen(command, stdout=subprocess.PIPE) as holder:
            try:
                assert holder.stdout is not None
                assert holder.stdout.readline()
                with dataplane(a, tmp_path / "a", gossip=True) as running:
                    running.set_vips(*vips("a"))
                    wait_until(lambda: "gossip_not_open" in running.log.read_text())
                    assert arping(client) == set()
                    holder.kill()
                    running.until_responding(V4)
                    assert wait_for_arp(client) == {a.mac()}
            finally:
                holder.kill()
