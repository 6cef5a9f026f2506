"""Tests the routes when a control plane, a speaker or a node ends, with and without graceful restart.

`stage` has speakers on node-1 to node-3, and the routers FRR (eBGP, 172.30.0.120) and BIRD (iBGP).  `hops`
waits until a router's kernel has exactly these next hops: `stage.addresses` (all nodes) or `stage.at(...)`.
`make(kind, name, **spec)` creates an object, and `peers(**spec)` a BGPPeer for each router.  `session` and
`document` read a speaker's `/status`, and `metric(node, name, label)` its `/metrics`.  `watch_fib` logs each
change of a router's kernel routes.  A speaker has two processes: the control plane runs BGP, and the data
plane runs BFD and restarts the control plane.  The end of a process is an error unless it is `expected`.
"""

from __future__ import annotations

import signal
import time
from functools import partial
from typing import Any

import pytest

from lab.router import FibLog, Router
from tests.e2e.routed.stage import Stage
from tests.tools.waiting import wait_until

pytestmark = [pytest.mark.system, pytest.mark.netns]

WEB, API = "198.51.100.1", "198.51.100.2"
NODE = "node-1"
PATIENT = (350, 3)
"""Interval in ms and multiplier of a BFD profile that tolerates a busy machine, which may stop for 150 ms."""
ATTEMPTS = 5


def announce_web_service(stage: Stage, *, bfd: tuple[int, int] = (50, 3), **more: Any) -> None:
    interval, multiplier = bfd
    stage.make(
        "BFDProfile", "fast", receiveInterval=interval, transmitInterval=interval, detectMultiplier=multiplier
    )
    stage.peers(bfdProfile="fast", **more)
    stage.make("BGPAdvertisement", "ad")
    stage.service("web", WEB, local=True)  # with a pod on each node
    for router in stage.routers:
        stage.hops(router, WEB, stage.addresses)


def bfd_up(stage: Stage) -> None:
    for node in stage.lan.nodes:
        wait_until(partial(session_fields, stage, node, "bfd"), lambda found: found == ["Up", "Up"])


def session_fields(stage: Stage, node: str, field: str) -> list[Any]:
    return [stage.session(node, peer).get(field) for peer in ("frr", "bird")]


def restarted(stage: Stage, before: int) -> None:
    """Wait until a control plane with another process id than `before` has established the sessions."""
    wait_until(
        lambda: (stage.document(NODE).get("controlplane") or {}).get("pid", before), lambda pid: pid != before
    )
    wait_until(partial(session_fields, stage, NODE, "state"), lambda found: found == ["Established"] * 2)


def bfd_downs(stage: Stage) -> float:
    """Return how often BFD sessions went down, as counted by the data planes."""
    return sum(
        wait_until(
            partial(stage.metric, node, "metallb_bfd_session_down_events", str(router.host.ipv4)),
            lambda found: found is not None,
        )
        or 0
        for node in stage.lan.nodes
        for router in stage.routers
    )


def watched(stage: Stage, name: str) -> dict[Router, FibLog]:
    return {router: router.watch_fib(f"{name}-{router.host.name}") for router in stage.routers}


def test_with_graceful_restart_a_killed_controlplane_changes_no_route(stage: Stage) -> None:
    """An attempt with a BFD failure is repeated: a busy machine may stop for the 3 x 50 ms of BFD."""
    announce_web_service(stage, enableGracefulRestart=True)
    for attempt in range(1, ATTEMPTS + 1):
        bfd_up(stage)
        for router in stage.routers:
            stage.hops(router, WEB, stage.addresses)
        downs = bfd_downs(stage)
        logs = watched(stage, f"graceful{attempt}")
        before = stage.controlplane(NODE)
        stage.kill_controlplane(NODE)
        restarted(stage, before)
        time.sleep(1.0)  # later changes would be errors
        for log in logs.values():
            log.stop()
        if bfd_downs(stage) == downs:
            break
    else:
        pytest.fail(f"BFD went down in each of {ATTEMPTS} attempts")
    for router, log in logs.items():
        assert log.events(WEB) == [], router.host.name
        assert router.fib()[WEB] == stage.addresses
    assert stage.session(NODE, "frr")["bfd"] == "Up"
    assert stage.document(NODE)["dataplane"]["controlplane_starts"] >= 2  # the first start counts, too


def test_without_graceful_restart_a_killed_controlplane_loses_its_routes_briefly(stage: Stage) -> None:
    announce_web_service(stage, bfd=PATIENT)
    log = stage.frr.watch_fib("plain")
    before = stage.controlplane(NODE)
    stage.kill_controlplane(NODE)
    restarted(stage, before)
    stage.hops(stage.frr, WEB, stage.addresses)
    assert log.events(WEB) != []
    log.stop()


def test_a_node_without_power_is_gone_by_bfd(stage: Stage) -> None:
    announce_web_service(stage, enableGracefulRestart=True)
    bfd_up(stage)
    others = stage.at("node-1", "node-2")
    victim = "node-3"
    try:
        for name, process in stage.processes.all.items():
            process.expected = process.expected or name.endswith(victim)
        stage.lan.power_off(victim)
        for router in stage.routers:
            stage.hops(router, WEB, others)  # long before the hold time of 90 s is over: it was BFD
        assert "" not in stage.served_by(WEB, 12)  # each of 12 requests gets a reply
    finally:
        stage.lan.power_on(victim)
        stage.start_node(victim)
    for router in stage.routers:
        stage.hops(router, WEB, stage.addresses)


def test_a_booted_node_gets_its_route_only_with_kube_proxy(stage: Stage) -> None:
    announce_web_service(stage, bfd=PATIENT, enableGracefulRestart=True)
    stage.service("api", API)  # with the policy Cluster
    bfd_up(stage)
    others = stage.addresses - stage.at(NODE)
    stage.power_off(NODE)
    try:
        for router in stage.routers:
            stage.hops(router, API, others)
        log = stage.bird.watch_fib("boot")
    finally:
        stage.lan.power_on(NODE)
        stage.start_node(NODE, with_kube_proxy=False)
    try:
        wait_until(lambda: stage.session(NODE, "bird").get("bfd") == "Up")
        stage.up()
        assert session_fields(stage, NODE, "sent") == [0, 0]
        assert log.events(API) == []
        log.stop()
    finally:
        stage.start_kube_proxy(NODE)
    for router in stage.routers:
        stage.hops(router, API, stage.addresses)


def test_a_flapping_link_affects_only_its_own_node(stage: Stage) -> None:
    # BFD has a detection time of a second.  A session that comes back between two failures of the link,
    # before its BFD is up, ends by the hold time.
    announce_web_service(stage, bfd=(100, 10), holdTime="6s", keepaliveTime="2s")
    bfd_up(stage)
    flapping, others = "node-3", ("node-1", "node-2")
    routes = f'peer="{stage.frr.address}:179"'  # the metric's label for the session with FRR
    # `since` is the time of a session's last change of state, so it shows each reconnect.
    since = {(node, peer): stage.session(node, peer)["since"] for node in others for peer in ("frr", "bird")}
    opens = stage.metric(flapping, "metallb_bgp_opens_sent", routes) or 0
    for _ in range(3):
        stage.lan.cut(flapping)
        try:
            stage.hops(stage.frr, WEB, stage.at(*others))
        finally:
            stage.lan.heal(flapping)
        time.sleep(0.5)  # the speaker reconnects, and the next cut may interrupt that
    for router in stage.routers:
        stage.hops(router, WEB, stage.addresses)
    assert since == {key: stage.session(*key)["since"] for key in since}
    # At most ten OPENs for each of the three cuts: the speaker must not reconnect in a tight loop.
    assert (stage.metric(flapping, "metallb_bgp_opens_sent", routes) or 0) - opens <= 30, (
        "it retries in bounds"
    )


def test_a_path_that_drops_all_packets_ends_the_session(stage: Stage) -> None:
    announce_web_service(stage, bfd=PATIENT)
    bfd_up(stage)
    stage.lan.cut("frr", silent=True)  # the carrier stays
    try:
        wait_until(lambda: stage.session(NODE, "frr"), lambda found: found.get("bfd") == "Down")
        wait_until(lambda: stage.session(NODE, "frr"), lambda found: found["state"] != "Established")
        assert stage.session(NODE, "bird")["state"] == "Established"
        assert stage.metric(NODE, "metallb_bfd_session_up", "172.30.0.120") == 0
    finally:
        stage.lan.heal("frr")
    stage.hops(stage.frr, WEB, stage.addresses)
    wait_until(lambda: stage.session(NODE, "frr"), lambda found: found.get("bfd") == "Up")
    assert stage.metric(NODE, "metallb_bfd_session_up", "172.30.0.120") == 1
    assert (stage.metric(NODE, "metallb_bfd_session_down_events", "172.30.0.120") or 0) >= 1
    received = "metallb_bfd_control_packet_input"
    wait_until(lambda: (stage.metric(NODE, received, "172.30.0.120") or 0) > 10)


def test_a_router_that_ends_bfd_on_purpose_keeps_its_session(stage: Stage) -> None:
    announce_web_service(stage, bfd=PATIENT)
    bfd_up(stage)
    address = str(stage.lan.nodes[NODE].ipv4)
    since = stage.session(NODE, "frr")["since"]
    stage.frr.do("bfd", f"peer {address} local-address {stage.frr.address} interface eth0", "shutdown")
    try:
        wait_until(lambda: stage.session(NODE, "frr"), lambda found: found.get("bfd") == "Down")
        time.sleep(0.5)  # FRR's `shutdown` sends AdminDown, which is no failure of the path (RFC 5882)
        assert stage.session(NODE, "frr")["state"] == "Established"
        assert stage.session(NODE, "frr")["since"] == since
    finally:
        stage.frr.do("bfd", f"peer {address} local-address {stage.frr.address} interface eth0", "no shutdown")
    wait_until(lambda: stage.session(NODE, "frr"), lambda found: found.get("bfd") == "Up")


def test_the_profile_reaches_the_router_and_echo_is_warned_of(stage: Stage) -> None:
    # Echo mode beside a pool with IPv6 addresses is a configuration error, so the pool gets only IPv4.
    stage.delete("IPAddressPool", "pool")
    stage.make("IPAddressPool", "pool", addresses=["198.51.100.0/24"])
    try:
        stage.make(
            "BFDProfile", "full", receiveInterval=80, transmitInterval=90, detectMultiplier=7, echoMode=True,
            echoInterval=95,  # Crier has no echo mode, and reports that in an Event
        )  # fmt: skip
        stage.make("BGPPeer", "frr", **stage.towards(stage.frr, bfdProfile="full"))
        wait_until(lambda: stage.session(NODE, "frr"), lambda found: found.get("bfd") == "Up")
        address = str(stage.lan.nodes[NODE].ipv4)

        def seen() -> dict[str, Any]:
            return next(each for each in stage.frr.ask("show bfd peers") if each["peer"] == address)

        found = wait_until(seen, lambda peer: peer["remote-transmit-interval"] == 90)
        assert (found["remote-receive-interval"], found["remote-detect-multiplier"]) == (80, 7)
        assert found["remote-echo-receive-interval"] == 0, "the router must send no echo packets"
        wait_until(
            lambda: stage.events("BFDProfile", "full", "metallb-system"),
            lambda events: "notSupported" in [reason for reason, _ in events],
        )
    finally:
        stage.delete("BGPPeer", "frr")
        stage.delete("IPAddressPool", "pool")
        stage.make("IPAddressPool", "pool", addresses=["198.51.100.0/24", "fd00:c71e:8::/64"])


def test_a_stopped_speaker_drains_then_withdraws_then_ends_the_session(stage: Stage) -> None:
    """To drain, it marks its routes as a last resort with the community GRACEFUL_SHUTDOWN."""
    announce_web_service(stage, bfd=PATIENT)
    capture = stage.run.directory / "goodbye.pcap"
    command = ["tcpdump", "-Z", "root", "--immediate-mode", "-U", "-n", "-i", "eth0", "-w", str(capture)]
    host = stage.lan.nodes[NODE]
    tcpdump = stage.processes.start("tcpdump-goodbye", [*command, "tcp", "port", "179"], namespace=host.netns)
    tcpdump.expected = True
    wait_until(lambda: "listening" in tcpdump.tail())
    stage.stop_speaker(NODE)
    try:
        others = stage.at("node-2", "node-3")
        for router in stage.routers:
            stage.hops(router, WEB, others)
        tcpdump.send(signal.SIGINT)
        tcpdump.popen.wait(10)
        messages = updates(capture, str(host.ipv4), stage.bird.address)
        assert messages == ["last resort", "withdrawn", "notification 6/2"]  # Administrative Shutdown
    finally:
        stage.start_speaker(NODE)
    for router in stage.routers:
        stage.hops(router, WEB, stage.addresses)


def test_a_speaker_that_is_restarted_keeps_its_routes_with_graceful_restart(stage: Stage) -> None:
    """A stopping speaker ends BFD on purpose (AdminDown).  FRR keeps the routes then, but BIRD does not."""
    announce_web_service(stage, bfd=PATIENT, enableGracefulRestart=True)
    log = stage.frr.watch_fib("pod")
    stage.stop_speaker(NODE)
    stage.start_speaker(NODE)
    wait_until(partial(session_fields, stage, NODE, "state"), lambda found: found == ["Established"] * 2)
    time.sleep(1.0)  # nothing may follow
    assert log.events(WEB) == []
    log.stop()
    for router in stage.routers:
        stage.hops(router, WEB, stage.addresses)


def test_a_reboot_withdraws_the_routes_in_spite_of_graceful_restart(stage: Stage) -> None:
    announce_web_service(stage, bfd=PATIENT, enableGracefulRestart=True)
    kube_proxy = stage.processes.all[f"datapath-{NODE}"]
    try:
        kube_proxy.expected = True
        kube_proxy.kill_tree()
        stage.stop_speaker(NODE)
        stage.hops(stage.frr, WEB, stage.addresses - stage.at(NODE))
    finally:
        for name, process in stage.processes.all.items():
            process.expected = process.expected or name.endswith(NODE)
        stage.lan.power_off(NODE)
        stage.lan.power_on(NODE)
        stage.start_node(NODE)
    for router in stage.routers:
        stage.hops(router, WEB, stage.addresses)


def updates(capture: Any, source: str, to: str) -> list[str]:
    """Return the messages of one end of a session in order, without KEEPALIVEs."""
    from scapy.layers.inet import IP, TCP
    from scapy.utils import rdpcap

    octets: dict[int, bytes] = {}
    for packet in rdpcap(str(capture)):
        if packet.haslayer(TCP) and (packet[IP].src, packet[IP].dst) == (source, to):
            octets[packet[TCP].seq] = bytes(packet[TCP].payload)
    data = b"".join(octets[seq] for seq in sorted(octets))
    messages: list[str] = []
    at = data.find(b"\xff" * 16)  # a BGP header: this marker, length (2 bytes), type (1 byte)
    while 0 <= at < len(data) - 18:
        length, kind = int.from_bytes(data[at + 16 : at + 18], "big"), data[at + 18]
        body = data[at + 19 : at + length]
        at += length
        if kind == 2 and body[:2] != b"\0\0":  # an UPDATE with withdrawn routes
            messages.append("withdrawn")
        elif kind == 2:  # 65535:0 is the community GRACEFUL_SHUTDOWN
            messages.append("last resort" if b"\xff\xff\0\0" in body else "announced")
        elif kind == 3:
            messages.append(f"notification {body[0]}/{body[1]}")
    return messages
