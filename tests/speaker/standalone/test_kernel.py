"""VIPs in the kernel of a machine without Kubernetes.

The owner of a VIP adds it to `lo` as an address with a short lifetime, and removes it again.
`silence_arp` sets sysctls, so that only the speaker replies to ARP, and returns the interfaces that it has
changed.  `lan` makes network namespaces in 10.77.0.0/24 and fd77::/64 for the scripts.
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

assert kernel.silence_arp() == ["eth0", "eth1"]
assert not kernel.silence_arp(), "it is set already"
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
        server.attach("eth1")
        server.ip("address", "add", "10.77.0.201/32", "dev", "lo")  # of another program
        for vip in vips:  # the speaker replies to ARP and NDP, but none runs here
            client.ip("neigh", "add", vip, "lladdr", mac, "dev", "eth0", "nud", "permanent")
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        with (
            subprocess.Popen(server.command(sys.executable, "-c", SERVER, *vips), **pipes) as serving,  # type: ignore[call-overload]
            subprocess.Popen(client.command(sys.executable, "-c", CLIENT, *vips), **pipes) as calling,  # type: ignore[call-overload]
        ):
            assert serving.stdout.readline() == "ready\n"
            assert calling.stdout.readline() == "connected\n"
            assert first_answer(client, vips[0], "10.77.0.201") == "10.77.0.201", (
                "on no interface for the VIP"
            )
            serving.stdin.write("\n")  # lets `SERVER` go on to `close_connections`
            serving.stdin.flush()
            assert calling.stdout.read() == "reset\nreset\n"
            assert serving.wait(PATIENCE) == 0
        assert "dynamic" not in server.ip("address", "show", "dev", "lo")  # no address with a lifetime


LOST_SETTINGS = """
import subprocess, trio
from ipaddress import ip_address
from pathlib import Path
from speaker.standalone.accepted_vips import AcceptedVips
from trio.testing import MockClock

async def check(command, interface, ignore):
    subprocess.run(command.split(), check=True)
    await trio.sleep(2)
    directory = Path("/proc/sys/net/ipv4/conf", interface)
    settings = [int((directory / name).read_text()) for name in ("arp_ignore", "arp_announce")]
    assert settings == [ignore, 2], (command, settings)

async def main():
    async with trio.open_nursery() as nursery:
        nursery.start_soon(AcceptedVips([ip_address("10.77.0.200")]).run)
        await check("sysctl -qw net.ipv4.conf.eth0.arp_ignore=2", "eth0", 2)
        await check("sysctl -qw net.ipv4.conf.eth0.arp_ignore=0", "eth0", 3)
        await check("ip link add eth1 type veth peer name eth2", "eth1", 3)
        await check("sysctl -qw net.ipv4.conf.all.arp_ignore=1", "eth0", 0)  # kube-proxy's strictARP
        nursery.cancel_scope.cancel()

trio.run(main, clock=MockClock(autojump_threshold=0))
"""


def test_the_arp_settings_reach_new_interfaces_and_weaken_no_stricter_one() -> None:
    with lan(["server"]) as (server,):
        server.run(sys.executable, "-c", LOST_SETTINGS)


BESIDE_OTHERS = """
import socket, subprocess, sys, trio
from ipaddress import ip_address
from speaker.standalone import kernel
from speaker.standalone.accepted_vips import AcceptedVips
from trio.testing import MockClock

vip = ip_address(sys.argv[1])
listener = socket.create_server(("::", 80), family=socket.AF_INET6, dualstack_ipv6=True)

def ip(words):
    return subprocess.check_output(["ip", *words.split()], text=True)

def connect():
    return socket.create_connection((str(vip), 80)), listener.accept()[0]

def is_open(sock):
    return sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1) == bytes([1])

async def own_for_a_moment():
    accepted = AcceptedVips([vip])
    accepted.accept(vip, "eth0")
    await accepted.remove_all()

async def start(accepted):
    await accepted.close_leftovers()

def run(*call):
    trio.run(*call, clock=MockClock(autojump_threshold=0))
"""
OF_ANOTHER_PROGRAM = """
for interface in ("lo", "eth0"):
    ip(f"address add {vip} dev {interface}" + " nodad" * (vip.version == 6))
    before, ends = ip("address").partition("eth0")[0], connect()
    run(start, AcceptedVips([vip]))
    run(own_for_a_moment)
    assert all(map(is_open, ends)) and ip("address").partition("eth0")[0] == before, interface
    ip(f"address del {vip}/{vip.max_prefixlen} dev {interface}")
"""
OF_A_CRASHED_SPEAKER = """
kernel.add_to_loopback(vip)
ends, accepted = connect(), AcceptedVips([vip])
kernel.add_to_loopback(vip)
run(start, accepted)
assert all(map(is_open, ends)), "a speaker still runs, and extends the address"
kernel.remove_from_loopback(vip)  # it expires
run(start, AcceptedVips([vip]))
assert all(map(is_open, ends)), "this process has not seen who had the address"
run(start, accepted)
assert not any(map(is_open, ends)) and not kernel.is_on_loopback(vip)
"""
TO_ANOTHER_MACHINE = """
client = socket.socket(socket.AF_INET if vip.version == 4 else socket.AF_INET6)
client.setblocking(False)
ip(f"neigh add {vip} lladdr 02:00:00:00:00:01 dev eth0")
client.connect_ex((str(vip), 80))
assert kernel.close_connections(vip) == 0
"""


@pytest.mark.parametrize("vip", ["10.77.0.200", "fd77::200"])
@pytest.mark.parametrize(
    "script", [OF_ANOTHER_PROGRAM, OF_A_CRASHED_SPEAKER, TO_ANOTHER_MACHINE], ids=["other", "crash", "client"]
)
def test_a_speaker_ends_only_its_own_addresses_and_their_connections(script: str, vip: str) -> None:
    with lan(["server"]) as (server,):
        server.run(sys.executable, "-c", BESIDE_OTHERS + script, vip)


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
