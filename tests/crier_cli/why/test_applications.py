"""Tests that `crier why` spares the application, and what it concludes without reaching it.

iris1 has the address `WEB`, and iris2 has had it before.  All nodes keep their connections after a move.
"""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from crier.documents.lan_document import LanConnection
from crier.documents.speaker_documents import CONNECTION_REFUSED, Connection, KeepingStatus, KernelRoute
from crier.inspect.local_probe import ClientLocation, LocalProbe
from crier.kube.model.service import ServicePort
from crier.net import tcp_check
from crier_cli.common.command import Command
from crier_cli.why import local_probes, speaker_probes
from tests.crier.diagnosis.builders import WEB, with_host, with_service_ports
from tests.crier_cli.builders import change_documents, cluster, with_why
from tests.crier_cli.why.clients import explain, served, stalled

KEY, ON_LAN = "default/web", ClientLocation("10.20.30.9", "eth0")
RANGE = range(5000, 5005)
REPLIED, STALLED = served(WEB, "TCP", 21), stalled(WEB, 21)
UDP_REPLIED = served(WEB, "UDP", 3478)
HANDSHAKE_ONLY = "Not tested without --reach-application: packets after the handshake"


def serving(*numbers, protocol="TCP"):
    ports = (ServicePort(protocol, port, f"port-{port}") for port in numbers)
    state = with_service_ports(cluster(placed={"web": "iris1"}), *ports)
    state = with_host(state, "iris1", kube_proxy="iptables")
    return change_documents(state, keeping=KeepingStatus(enabled=True))


def why(state, *, refused=(), silent=(), location=ON_LAN, **flows):
    """Explain `web`.  Its other TCP ports accept the SYNs of iris2, and of this machine at `location`."""
    syns = tuple(
        LanConnection(
            "iris1", WEB, each.port, 3, 3 * (each.port not in (*refused, *silent)), 3 * (each.port in refused)
        )
        for each in state.services[KEY].ports
        if each.protocol == "TCP"
    )
    local = [LocalProbe(WEB, location, connections=syns)] if location else []
    return explain(state, state.services[KEY], {"iris2": syns}, local, flows)


@pytest.mark.parametrize("is_linux", [True, False])
@pytest.mark.parametrize("has_flag", [True, False])
async def test_only_the_flag_completes_a_connection_and_only_one_to_a_main_port(
    monkeypatch, is_linux, has_flag
):
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    monkeypatch.setattr(tcp_check, "HAS_LINUX_TCP", is_linux)
    monkeypatch.setattr(tcp_check, "find_connect_error", connect := AsyncMock(return_value=None))
    monkeypatch.setattr(tcp_check, "is_fin_acknowledged", close := AsyncMock(return_value=True))
    monkeypatch.setattr(local_probes, "find_location", lambda *_: ClientLocation("192.0.2.2"))
    options = SimpleNamespace(lan=None, no_client_test=False, reach_application=has_flag)
    command = Command(options, SimpleNamespace(transport=SimpleNamespace(host="")), None, None)
    state = serving(*RANGE, 21)
    (probe,) = await local_probes.probe_from_this_machine(command, state, state.services[KEY])
    full = [call for call in connect.await_args_list if not (is_linux and call.kwargs["half_open"])]
    assert [call.args[1] for call in (*full, *close.await_args_list)] == [21] * has_flag
    assert (21 in probe.open_ports) == (is_linux or has_flag)
    assert ("--reach-application" in explain(state, state.services[KEY], {}, [probe]).conclusion) or has_flag


@pytest.mark.parametrize("has_flag", [True, False])
async def test_speakers_send_datagrams_only_with_the_flag(monkeypatch, has_flag):
    state = serving(21)
    monkeypatch.setattr(speaker_probes, "fetch_from_speakers", fetch := AsyncMock(return_value=({}, {})))
    web = state.services[KEY]
    await speaker_probes.check_service(
        None, state, web, speaker_probes.find_vips(state, web), reaches_application=has_flag
    )
    _, asked, path, _ = fetch.await_args.args
    assert "iris1" in [each.node for each in asked]
    assert ("datagrams" in path) == has_flag


def test_any_client_shows_that_packets_pass_after_the_handshake():
    state, clients = serving(21, 443), {"iris1": [REPLIED]}
    assert HANDSHAKE_ONLY in why(state).conclusion
    assert str(why(state, **clients).conclusion).startswith("It works from this machine, and clients")
    assert "Not tested" not in why(state, **clients).conclusion
    assert why(state, refused=[21, 443], **clients).verdict == "broken"
    assert why(serving(21), location=None, **clients).verdict == "works"


def test_the_flows_of_clients_show_a_firewall_that_passes_only_handshakes():
    state = with_host(serving(21), "iris1", routes=(KernelRoute("10.20.30.0/24", "eth0"),))
    result = why(state, iris1=[STALLED], iris2=[REPLIED])
    assert (result.verdict, "sees only one direction" in result.conclusion) == ("unconfirmed", True)
    assert "direction" not in why(state, iris1=[STALLED, REPLIED]).conclusion
    routed = served(WEB, "TCP", 21, "routed")
    assert "Other clients may fail: clients on the LAN" in why(state, iris1=[STALLED, routed]).conclusion
    assert (
        HANDSHAKE_ONLY
        in why(state, location=replace(ON_LAN, gateway="10.20.30.254"), iris1=[routed]).conclusion
    )


def test_clients_on_the_lan_do_not_vouch_for_an_asymmetric_path_through_a_router():
    routes = KernelRoute("10.20.30.0/24", "eth1"), KernelRoute("0.0.0.0/0", "eth0", "10.20.31.1")
    state, far = (
        with_host(serving(21), "iris1", routes=routes),
        ClientLocation("192.0.2.2", gateway="192.0.2.1"),
    )
    replied, stalls = served(WEB, "TCP", 21, "routed"), stalled(WEB, 21, "routed")
    assert HANDSHAKE_ONLY in why(state, location=far, iris1=[REPLIED]).conclusion
    assert why(state, location=far, iris1=[REPLIED, stalls]).verdict == "unconfirmed"
    assert HANDSHAKE_ONLY in why(state, location=far, iris1=[replied]).conclusion


ROUTED = {
    "gateway": ClientLocation("192.0.2.2", gateway="192.0.2.1"),
    "default route into a tunnel": ClientLocation("192.0.2.2"),
    "subnet route into a tunnel": ClientLocation("192.0.2.2", "wg0", doubt="it may be another LAN"),
}


@pytest.mark.parametrize("route", ROUTED)
@pytest.mark.parametrize("flows", [REPLIED, served(WEB, "TCP", 21, "routed")])
def test_no_client_vouches_for_a_machine_behind_a_router(route, flows):
    conclusion = str(why(serving(21), location=ROUTED[route], iris1=[flows]).conclusion)
    assert conclusion == f"It works from this machine, as far as a handshake shows. {HANDSHAKE_ONLY}."


@pytest.mark.parametrize("tcp_ports", [(), (ServicePort("TCP", 21, "ftp"),)])
def test_udp_clients_do_not_vouch_for_a_machine_behind_a_router(tcp_ports):
    state = with_service_ports(serving(), ServicePort("UDP", 3478, "turn"), *tcp_ports)
    result = why(state, location=ROUTED["gateway"], iris1=[UDP_REPLIED])
    assert result.verdict == "works"
    assert "Not tested: UDP on this machine's route." in result.conclusion
    assert "route" not in why(state, iris1=[UDP_REPLIED]).conclusion


def test_an_address_on_the_lan_does_not_vouch_for_a_routed_one():
    state, web6 = serving(21), "2001:db8::1"
    locations = {WEB: ON_LAN, web6: ClientLocation("2001:db8:1::2", gateway="fe80::1")}
    local = [
        LocalProbe(address, location, connections=(LanConnection("iris1", address, 21, 3, 3),))
        for address, location in locations.items()
    ]
    flows = {"iris1": [served(address, "TCP", 21) for address in locations]}
    assert "as far as a handshake shows" in explain(state, state.services[KEY], {}, local, flows).conclusion


def test_udp_clients_on_a_former_owner_say_nothing_about_new_ones():
    assert why(serving(3478, protocol="UDP"), iris2=[UDP_REPLIED]).verdict == "unconfirmed"


@pytest.mark.parametrize(
    ("ports", "results", "verdict", "words"),
    [
        ((21, *RANGE), {"refused": RANGE}, "works", "on demand: TCP port 5000-5004."),
        ((21, *RANGE), {"refused": RANGE[1:]}, "works", "on demand: TCP port 5001-5004."),
        ((21, *RANGE), {"refused": [5002]}, "unconfirmed", f"TCP port 5002 of {WEB} is closed"),
        ((21, *RANGE), {"silent": RANGE}, "partial", "port 5000-5004"),
        ((*RANGE, 21), {"refused": [21, *RANGE]}, "broken", "port 21:"),
        (RANGE, {"refused": RANGE}, "broken", "port 5000:"),
        ((21, 30000), {"refused": [30000]}, "works", "on demand: TCP port 30000."),
        ((21, 22), {"refused": [22]}, "partial", "port 22"),
        ((80, 8080, 8081), {"refused": [8080, 8081]}, "partial", "port 8080"),
    ],
)
def test_the_refused_ports_of_a_range_are_no_fault(ports, results, verdict, words):
    result = why(serving(*ports), **results, iris1=[served(WEB, "TCP", ports[-1])])
    assert result.verdict == verdict
    assert words in result.conclusion


@pytest.mark.parametrize(("refused", "verdict"), [((), "works"), (RANGE[:2], "works"), ((3478,), "broken")])
def test_a_udp_range_needs_no_clients(refused, verdict):
    tests = tuple(Connection(WEB, port, error=CONNECTION_REFUSED, protocol="UDP") for port in refused)
    state = with_why(serving(3478, *RANGE, protocol="UDP"), "iris1", connections=tests)
    assert why(state, iris1=[UDP_REPLIED]).verdict == verdict
    assert why(state).verdict != "works"
