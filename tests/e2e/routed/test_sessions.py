"""Tests failing BGP sessions, which must not affect the other sessions.

`stage` has speakers on node-1 to node-3, the pool 198.51.100.0/24, and the routers FRR (172.30.0.120,
AS 65000, eBGP) and BIRD (172.30.0.121, iBGP), whose `neighbours()` are the nodes.  `hops` waits until a
router's kernel has exactly these next hops; `stage.addresses` are those of all nodes.  `make` creates a
resource from its spec, and `towards` is the spec of a BGPPeer.  `stage.session` reads a speaker's `/status`,
where `sent` counts prefixes, and an unchanged `since` shows that the session has stayed up.
"""

from __future__ import annotations

import sys
from typing import Any

import pytest

from lab.host import netns
from lab.rest import RestError
from lab.router import Neighbour
from tests.e2e.routed.stage import NODES_AS, Stage
from tests.tools.waiting import wait_until

pytestmark = [pytest.mark.system, pytest.mark.netns]

WEB = "198.51.100.1"
NODE = "node-1"
ONE, TWO = "pass-one-7f3", "pass-two-9c1"


def session(stage: Stage, peer: str, state: str, *, why: str = "") -> dict[str, Any]:
    """Wait until a session of node-1 has this state, and its last error contains this text."""
    return wait_until(
        lambda: stage.session(NODE, peer),
        lambda found: found.get("state") == state and why in found["last_error"],
    )


def refused(stage: Stage, *texts: str) -> str:
    """Wait until node-1's ConfigurationState is invalid and contains these texts."""
    found = wait_until(
        lambda: stage.state(NODE),
        lambda state: (
            state.get("result") == "Invalid" and all(text in state["errorSummary"] for text in texts)
        ),
    )
    return str(found["errorSummary"])


def valid(stage: Stage) -> None:
    wait_until(lambda: stage.state(NODE), lambda state: state.get("result") == "Valid")


def announce_web_service(stage: Stage, **frr: Any) -> None:
    """Create both BGPPeers and a Service, and wait for BIRD's routes.  `frr` overrides FRR's spec."""
    stage.make("BGPPeer", "frr", **stage.towards(stage.frr, **frr))
    stage.make("BGPPeer", "bird", **stage.towards(stage.bird))
    stage.make("BGPAdvertisement", "ad")
    stage.service("web", WEB)
    stage.hops(stage.bird, WEB, stage.addresses)


def test_the_password_of_a_secret_and_its_change(stage: Stage) -> None:
    stage.frr.configure(stage.neighbours(password=ONE))
    stage.secret("tor", ONE)  # creates or replaces a Secret of the type basic-auth with this password
    announce_web_service(stage, passwordSecret={"name": "tor"})
    since = stage.session(NODE, "bird")["since"]
    stage.hops(stage.frr, WEB, stage.addresses)
    stage.secret("tor", TWO)
    session(stage, "frr", "Active", why="the router has another password for this neighbor, or none")
    stage.frr.configure(stage.neighbours(password=TWO))
    stage.hops(stage.frr, WEB, stage.addresses)
    assert stage.session(NODE, "bird")["since"] == since
    shown = stage.fetch(NODE, "/status") + stage.fetch(NODE, "/why") + stage.fetch(NODE, "/metrics")
    logs = "".join(file.read_text() for file in (stage.run.directory / "logs").glob("speaker-*.log"))
    assert not any(password in text for password in (ONE, TWO) for text in (shown, logs))


def test_a_secret_that_is_missing_or_of_the_wrong_type(stage: Stage) -> None:
    announce_web_service(stage, passwordSecret={"name": "tor"})
    assert refused(stage, "secret ref not found").startswith(
        "configuration error: parsing peer frr secret ref not found"
    )
    stage.secret("tor", "key", kind="Opaque")
    assert refused(stage, "secret type mismatch") == (
        'configuration error: parsing peer frr secret type mismatch on "metallb-system"/"tor", '
        'type "kubernetes.io/basic-auth" is expected \nfailed to parse peer frr password secret'
    )
    assert stage.session(NODE, "frr") == {}  # only the faulty peer has no session
    assert stage.session(NODE, "bird")["state"] == "Established"
    wait_until(lambda: [reason for reason, _ in stage.events("BGPPeer", "frr", "metallb-system")],
               lambda found: "configurationError" in found)  # fmt: skip
    stage.frr.configure(stage.neighbours(password="key"))
    stage.secret("tor", "key")
    stage.hops(stage.frr, WEB, stage.addresses)
    valid(stage)


def test_a_wrong_as_number_is_named(stage: Stage) -> None:
    announce_web_service(stage, peerASN=65123)
    session(stage, "frr", "Active", why="the router is AS 65000, expected 65123")
    assert stage.metric(NODE, "metallb_bgp_session_up", 'peer="172.30.0.120:179"') == 0
    stage.change("BGPPeer", "frr", peerASN=stage.frr.asn)
    stage.hops(stage.frr, WEB, stage.addresses)
    # The router refuses the session, and the speaker explains the NOTIFICATION.
    stage.change("BGPPeer", "frr", myASN=64777)
    session(stage, "frr", "Active", why="Bad Peer AS (2/2)")
    assert stage.session(NODE, "bird")["state"] == "Established"


@pytest.mark.parametrize(("mode", "up"), [("external", True), ("internal", False)])
def test_a_dynamic_as(stage: Stage, mode: str, up: bool) -> None:
    announce_web_service(stage, peerASN=None, dynamicASN=mode)  # the nodes' AS is not FRR's
    if up:
        stage.hops(stage.frr, WEB, stage.addresses)
    else:
        session(stage, "frr", "Active", why="the router is AS 65000, expected internal")


def test_a_local_as_for_one_session(stage: Stage) -> None:
    others = [Neighbour(address=each.address, asn=64888, bfd=each.bfd) for each in stage.neighbours()]
    stage.frr.configure(others)
    announce_web_service(stage, localASN=64888)
    stage.hops(stage.frr, WEB, stage.addresses)
    assert stage.frr.neighbour(str(stage.lan.nodes[NODE].ipv4))["remoteAs"] == 64888


def test_timers_router_id_and_source_reach_the_router(stage: Stage) -> None:
    here = stage.lan.nodes[NODE]
    only = [{"matchLabels": {"kubernetes.io/hostname": NODE}}]
    stage.make(
        "BGPPeer",
        "frr",
        **stage.towards(
            stage.frr,
            holdTime="30s",
            keepaliveTime="10s",
            routerID="10.10.10.10",
            sourceAddress=str(here.ipv4),
            nodeSelectors=only,
        ),
    )
    stage.up(stage.frr, nodes=[NODE])  # waits for the session
    seen = stage.frr.neighbour(str(here.ipv4))
    assert seen["remoteRouterId"] == "10.10.10.10"
    assert seen["bgpTimerHoldTimeMsecs"] == 30000
    assert stage.session(NODE, "frr")["vrf"] == ""
    stage.change("BGPPeer", "frr", sourceAddress="192.0.2.77")
    session(stage, "frr", "Active", why="Cannot assign requested address")


def test_duplicate_router_ids_are_reported(stage: Stage) -> None:
    """Router IDs must differ within an AS (RFC 6286)."""
    announce_web_service(stage)
    stage.change("BGPPeer", "bird", routerID=stage.bird.address)
    session(stage, "bird", "Active", why="the router has this end's router ID 172.30.0.121")
    stage.hops(stage.frr, WEB, stage.addresses)


# A fake router that answers the OPEN with noise, the first 20 of a message's 29 bytes, or nothing.
GARBAGE = """
import socket, sys, threading
server = socket.create_server(("", 1790))
def talk(sock):
    sock.recv(4096)
    if sys.argv[1] == "half":
        sock.sendall(b"\\xff" * 16 + b"\\x00\\x1d\\x01\\x04")
    elif sys.argv[1] != "nothing":
        sock.sendall(bytes(range(256)) * 20)
    while sock.recv(4096):
        pass
while True:
    threading.Thread(target=talk, args=(server.accept()[0],), daemon=True).start()
"""


@pytest.mark.parametrize(("what", "why"), [("noise", "marker"), ("half", ""), ("nothing", "")])
def test_a_peer_that_sends_noise_half_a_message_or_nothing(stage: Stage, what: str, why: str) -> None:
    noise = stage.processes.start(
        f"garbage-{what}",
        [sys.executable, "-c", GARBAGE, what],
        namespace=stage.lan.control_plane.netns,
    )
    noise.expected = True  # the lab shall not report its death
    try:
        stage.make("BGPPeer", "bird", **stage.towards(stage.bird))
        stage.make("BGPAdvertisement", "ad")
        stage.service("web", WEB)
        address = str(stage.lan.control_plane.ipv4)
        stage.make("BGPPeer", "mad", myASN=NODES_AS, peerASN=1, peerAddress=address, peerPort=1790)
        stage.hops(stage.bird, WEB, stage.addresses)
        if why:
            wait_until(lambda: stage.session(NODE, "mad"), lambda found: why in found.get("last_error", ""))
        else:
            session(stage, "mad", "OpenSent")  # it still waits for the peer's OPEN
        assert stage.session(NODE, "bird")["state"] == "Established"
    finally:
        noise.popen.kill()


# The kind and name of a resource, invalid fields for its spec, and a part of the speaker's error.
FIELDS: list[tuple[str, str, dict[str, Any], str]] = [
    ("BGPPeer", "frr", {"myASN": 0}, "frr: spec.myASN: missing local ASN"),
    ("BGPPeer", "frr", {"peerASN": 0}, "frr: spec.peerASN: missing peer ASN and dynamicASN"),
    ("BGPPeer", "frr", {"dynamicASN": "internal"}, "both peer ASN and dynamicASN specified"),
    ("BGPPeer", "frr", {"peerAddress": "nonsense"}, "invalid BGPPeer address 'nonsense'"),
    ("BGPPeer", "frr", {"interface": "eth9"}, "peer has both Address and Interface specified"),
    ("BGPPeer", "frr", {"sourceAddress": "x"}, "frr: spec.sourceAddress: invalid source IP 'x'"),
    ("BGPPeer", "frr", {"routerID": "x"}, "frr: spec.routerID: invalid router ID 'x'"),
    ("BGPPeer", "frr", {"holdTime": "1s"}, "frr: spec.holdTime: invalid hold time"),
    ("BGPPeer", "frr", {"holdTime": "9s", "keepaliveTime": "10s"}, "invalid keepaliveTime"),
    ("BGPPeer", "frr", {"ebgpMultiHop": True, "peerASN": NODES_AS}, "invalid ebgp-multihop parameter"),
    ("BGPPeer", "frr", {"bfdProfile": "none"}, "peer frr referencing non existing bfd profile none"),
    ("BGPPeer", "frr", {"password": "x" * 81}, "frr: spec.password: a password has at most 80 bytes"),
    ("BGPPeer", "frr", {"nodeSelectors": [{"matchExpressions": [{"key": "a", "operator": "?"}]}]},
     "invalid label selector operator"),
    ("BGPAdvertisement", "ad", {"aggregationLength": 20}, "ad: spec.aggregationLength: invalid aggregation"),
    ("BGPAdvertisement", "ad", {"communities": ["1:2", "1:2"]}, "duplicate definition of community"),
    ("BGPAdvertisement", "ad", {"communities": ["1:99999"]}, "ad: spec.communities[0]: invalid community"),
    ("BGPAdvertisement", "ad", {"communities": ["later"]}, 'invalid community "later" in BGP'),
    ("BGPAdvertisement", "ad", {"peers": ["a", "a"]}, "ad: spec.peers: duplicate definition of peers"),
    ("BFDProfile", "slow", {"minimumTtl": 999}, "slow: spec.minimumTtl: 999 is not in 1..254"),
    ("Community", "names", {"communities": [{"name": "n", "value": "?"}]},
     "names: spec.communities[0].value: invalid community"),
]  # fmt: skip


def test_each_bad_field_is_named_and_nothing_else_changes(stage: Stage) -> None:
    """The rules of the CRD may refuse a field before it reaches the speaker."""
    stage.make("BFDProfile", "slow")
    stage.make("Community", "names", communities=[])
    announce_web_service(stage)
    stage.hops(stage.frr, WEB, stage.addresses)
    since = {peer: stage.session(NODE, peer)["since"] for peer in ("frr", "bird")}
    asked = 0
    for kind, name, spec, text in FIELDS:
        before = {
            "spec": next(each for each in stage.listed(kind) if each["metadata"]["name"] == name)["spec"]
        }
        if not _accepted(stage, kind, name, spec):
            continue
        asked += 1
        refused(stage, text)
        restore = {key: before["spec"].get(key) for key in spec}
        stage.change(kind, name, **restore)
        valid(stage)
    assert asked >= 12  # at least so many of the bad fields pass the CRD and reach the speaker
    assert since == {peer: stage.session(NODE, peer)["since"] for peer in ("frr", "bird")}
    assert stage.frr.fib()[WEB] == stage.bird.fib()[WEB] == stage.addresses
    assert stage.metric(NODE, "metallb_k8s_client_config_stale_bool") == 0  # the newest configuration is used


def _accepted(stage: Stage, kind: str, name: str, spec: dict[str, Any]) -> bool:
    try:
        stage.change(kind, name, **spec)
    except RestError as problem:
        if problem.status != 422:
            raise
        return False
    return True


def test_a_frozen_router_affects_only_its_own_session(stage: Stage) -> None:
    announce_web_service(stage, holdTime="3s", keepaliveTime="1s")
    stage.hops(stage.frr, WEB, stage.addresses)
    stage.frr.freeze()  # stops its process; its kernel keeps the connection
    try:
        wait_until(
            lambda: stage.session(NODE, "frr"), lambda found: "hold timer expired" in found["last_error"]
        )
        assert stage.session(NODE, "bird")["state"] == "Established"
        stage.assign("web", "198.51.100.9")  # changes the address in the Service's status
        stage.hops(stage.bird, "198.51.100.9", stage.addresses)
    finally:
        stage.frr.thaw()
    stage.hops(stage.frr, "198.51.100.9", stage.addresses)


def test_a_restarted_router_gets_all_routes_again(stage: Stage) -> None:
    announce_web_service(stage)
    since = stage.session(NODE, "frr")["since"]
    stage.bird.crash()
    wait_until(lambda: stage.session(NODE, "bird")["state"], lambda state: state != "Established")
    stage.bird.start(stage.neighbours())
    stage.hops(stage.bird, WEB, stage.addresses)
    assert stage.session(NODE, "frr")["since"] == since


def test_routes_of_a_router_never_reach_a_nodes_kernel(stage: Stage) -> None:
    announce_web_service(stage)
    stage.frr.do(f"router bgp {stage.frr.asn}", "no bgp network import-check",
                 "address-family ipv4 unicast", "network 203.0.113.0/24")  # fmt: skip
    try:
        labels = 'peer="172.30.0.120:179"'
        wait_until(lambda: (stage.metric(NODE, "metallb_bgp_updates_total_received", labels) or 0) >= 1)
        wait_until(lambda: stage.frr.known("203.0.113.0/24"))  # it is in FRR's BGP table
        routes = netns.run("ip", "-n", stage.lan.nodes[NODE].netns, "route")
        assert "203.0.113" not in routes
        assert stage.session(NODE, "frr")["state"] == "Established"
    finally:
        stage.frr.do(
            f"router bgp {stage.frr.asn}", "address-family ipv4 unicast", "no network 203.0.113.0/24"
        )


def test_an_unnumbered_peer_with_bfd(stage: Stage) -> None:
    """The link has only link-local addresses, and carries IPv4 routes, too (RFC 8950)."""
    here, there = stage.lan.nodes[NODE].netns, stage.frr.host.netns
    netns.ip(here, f"link add up0 type veth peer name down0 netns {there}", "link set up0 up")
    netns.ip(there, "link set down0 up")
    stage.make("BFDProfile", "fast", receiveInterval=50, transmitInterval=50, detectMultiplier=3)
    try:
        at = "neighbor down0"
        stage.frr.do(
            f"router bgp {stage.frr.asn}", f"{at} interface remote-as {NODES_AS}", f"{at} bfd 3 50 50",
            "address-family ipv4 unicast", f"{at} activate", "exit-address-family",
            "address-family ipv6 unicast", f"{at} activate", "exit-address-family",
        )  # fmt: skip
        stage.make(
            "BGPPeer",
            "link",
            myASN=NODES_AS,
            peerASN=stage.frr.asn,
            interface="up0",
            bfdProfile="fast",
            connectTime="1s",
            nodeSelectors=[{"matchLabels": {"kubernetes.io/hostname": NODE}}],
        )
        stage.make("BGPAdvertisement", "ad")
        stage.service("web", WEB, "fd00:c71e:8::1")
        wait_until(stage.frr.established, lambda found: found == {"down0"})
        wait_until(
            lambda: stage.session(NODE, "link"),
            lambda found: (
                [found.get(each) for each in ("address", "state", "sent", "bfd")]
                == ["up0", "Established", 2, "Up"]  # a prefix for each of the Service's addresses
            ),
        )
        fib = wait_until(stage.frr.fib, lambda routes: WEB in routes and "fd00:c71e:8::1" in routes)
        assert all(hop.startswith("fe80::") for hop in fib["fd00:c71e:8::1"])
    finally:
        stage.frr.do(f"router bgp {stage.frr.asn}", "no neighbor down0 interface")
        netns.ip(here, "link delete up0")
