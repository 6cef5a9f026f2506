"""VIPs in the kernel of a machine without Kubernetes.

The owner of a VIP adds it to `lo` as an address with a short lifetime, and removes it again.
`enable_strict_arp` sets arp_ignore=1 and arp_announce=2, so that only the speaker replies to ARP, and returns
whether it has changed them.  `lan` makes network namespaces in 10.77.0.0/24 and fd77::/64 for the scripts.
Adding a VIP twice, or removing an absent one, is no error.  `close_connections` returns how many it resets.
A cluster's speakers (the DaemonSet) find such a VIP with `read_addresses`, so that no Service gets it.
"""

from __future__ import annotations

import socket
import subprocess
import sys

import pytest

from crier.net import arp
from crier.net.ethernet import ETH_P_ARP
from tests.speaker.lan import Station, lan
from tests.tools.waiting import PATIENCE

pytestmark = pytest.mark.netns

ARP_REPLY = b"\0\x02"

SERVER = """
import socket, sys
from ipaddress import ip_address
from speaker.dataplane.l2.link_watch import read_addresses
from speaker.standalone import kernel

assert kernel.enable_strict_arp("eth0")
assert not kernel.enable_strict_arp("eth0"), "it is set already"
vips = [ip_address(text) for text in sys.argv[1:]]
for vip in vips:
    kernel.remove_from_loopback(vip)
    kernel.add_to_loopback(vip)
    kernel.add_to_loopback(vip)
    assert read_addresses()[str(vip)] == "lo", "the DaemonSet finds it, and gives it to no Service"
server = socket.create_server(("::", 80), family=socket.AF_INET6, dualstack_ipv6=True)
print("ready", flush=True)
connections = [server.accept() for _ in vips]
sys.stdin.readline()
assert [kernel.close_connections(vip) for vip in vips] == [1, 1]
for vip in vips:
    kernel.remove_from_loopback(vip)
"""

CLIENT = """
import socket, sys
connections = [socket.create_connection((vip, 80)) for vip in sys.argv[1:]]
print("connected", flush=True)
for connection in connections:
    try:
        print(connection.recv(1), flush=True)
    except ConnectionResetError:
        print("reset", flush=True)
"""


def first_answer(client: Station, *addresses: str) -> str:
    """Send an ARP request for each address in this order, and return the address in the first reply."""
    mac = bytes.fromhex(client.mac().replace(":", ""))
    with client.packet_socket(protocol=ETH_P_ARP) as sock:
        sock.settimeout(PATIENCE)
        for address in addresses:
            sock.send(arp.probe(mac, socket.inet_aton(address)))
        while (frame := sock.recv(128))[20:22] != ARP_REPLY:
            pass
    return socket.inet_ntoa(frame[28:32])


def test_the_kernel_accepts_vips_and_resets_their_connections() -> None:
    """One IPv6 socket serves both VIPs, as in kube-apiserver.  The kernel must not reply to ARP for them."""
    with lan(["server", "client"]) as (server, client):
        vips = ("10.77.0.200", "fd77::200")
        mac = server.mac()
        for vip in vips:  # the speaker replies to ARP and NDP, but none runs here
            client.ip("neigh", "add", vip, "lladdr", mac, "dev", "eth0", "nud", "permanent")
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        with (
            subprocess.Popen(server.command(sys.executable, "-c", SERVER, *vips), **pipes) as serving,  # type: ignore[call-overload]
            subprocess.Popen(client.command(sys.executable, "-c", CLIENT, *vips), **pipes) as calling,  # type: ignore[call-overload]
        ):
            assert serving.stdout.readline() == "ready\n"
            assert calling.stdout.readline() == "connected\n"
            assert first_answer(client, vips[0], server.ipv4) == server.ipv4, "not for the VIP"
            serving.stdin.write("\n")  # lets `SERVER` go on to `close_connections`
            serving.stdin.flush()
            assert calling.stdout.read() == "reset\nreset\n"
            assert serving.wait(PATIENCE) == 0
        assert "dynamic" not in server.ip("address", "show", "dev", "lo")  # no address with a lifetime


LOST_SETTINGS = """
import subprocess, trio
from pathlib import Path
from speaker.standalone import kernel
from speaker.standalone.accepted_vips import AcceptedVips
from trio.testing import MockClock

def settings():
    directory = Path("/proc/sys/net/ipv4/conf/eth0")
    return [int((directory / name).read_text()) for name in ("arp_ignore", "arp_announce")]

async def run(*commands):
    for command in commands:
        subprocess.run(["ip", *command.split()], check=True)
    with trio.move_on_after(2):
        await AcceptedVips("eth0").run()

kernel.enable_strict_arp("eth0")
Path("/proc/sys/net/ipv4/conf/eth0/arp_ignore").write_text("0")  # another program sets all sysctls
trio.run(run, clock=MockClock(autojump_threshold=0))
assert settings() == [1, 2], settings()
trio.run(run, "link del eth0", clock=MockClock(autojump_threshold=0))
trio.run(run, "link add eth0 type veth peer name eth1", clock=MockClock(autojump_threshold=0))
assert settings() == [1, 2], settings()
"""


def test_the_arp_settings_are_set_again_when_they_are_lost() -> None:
    """`AcceptedVips.run` checks them once a second, and must survive while the interface is missing."""
    with lan(["server"]) as (server,):
        subprocess.run(server.command(sys.executable, "-c", LOST_SETTINGS), check=True, timeout=PATIENCE)


@pytest.mark.parametrize(("vip", "kind"), [("10.77.0.255", "broadcast"), ("10.77.0.0", "network")])
@pytest.mark.variants
def test_an_address_that_no_host_can_have_is_refused(vip: str, kind: str) -> None:
    with lan(["server"]) as (server,):
        code = "import sys; from speaker.standalone.main import main; main(sys.argv[1:])"
        flags = [f"--vip={vip}", f"--peers={server.ipv4}", "--state-dir=/nonexistent", "--realtime=false"]
        command = server.command(sys.executable, "-c", code, *flags, "--key-file=")
        ended = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=False)
    assert ended.returncode == 2
    assert f"crier-speaker: --vip: {vip} is the {kind} address" in ended.stderr


OUTSIDE = """
from ipaddress import ip_address
from crier.ops import logs
from speaker.standalone.main import _check_subnets
from speaker.standalone.settings import VipSettings

logs.configure("info")
_check_subnets([VipSettings(ip_address(vip), None) for vip in ("10.77.0.9", "fd77::9", "10.78.0.9")], "eth0")
"""


def test_a_vip_outside_the_lan_is_reported() -> None:
    with lan(["server"]) as (server,):
        lines = server.run(sys.executable, "-c", OUTSIDE).splitlines()  # the warnings of `_check_subnets`
    assert len(lines) == 1
    assert "10.78.0.9" in lines[0]
    assert "eth0 is in 10.77.0.0/24, fd77::/64" in lines[0]
