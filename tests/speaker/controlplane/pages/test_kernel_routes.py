"""Tests the parser of the kernel's routing tables."""

from __future__ import annotations

from pathlib import Path

from crier.inspect.speaker_documents import KernelRoute
from speaker.controlplane.pages.kernel_routes import MAX_ROUTES, read_routes

IPV4 = """\
Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT
eth0\t00000000\t010200C0\t0003\t0\t0\t0\t00000000\t0\t0\t0
eth0\t000200C0\t00000000\t0001\t0\t0\t0\t00FFFFFF\t0\t0\t0
*\t0000000A\t00000000\t0201\t0\t0\t0\t000000FF\t0\t0\t0
"""
ARP = """\
IP address       HW type     Flags       HW address            Mask     Device
192.0.2.1        0x1         0x2         02:fc:00:00:00:05     *        eth0
"""
NONE, DEFAULT = "0" * 32, "0" * 31 + "1"
IPV6 = f"""\
20010db8{"0" * 24} 40 {NONE} 00 {NONE} 00000100 00000001 00000000 00000001     eth0
fe80{"0" * 28} 40 {NONE} 00 {NONE} 00000100 00000002 00000000 00000001     eth0
{NONE} 00 {NONE} 00 fd{"0" * 29}1 00000400 00000002 00000000 00000003     eth0
{DEFAULT} 80 {NONE} 00 {NONE} 00000000 00000004 00000000 80200001       lo
"""


def test_routes_of_both_families(tmp_path: Path) -> None:
    for name, text in (("route", IPV4), ("arp", ARP), ("ipv6_route", IPV6)):
        (tmp_path / name).write_text(text)
    assert read_routes(tmp_path) == (
        KernelRoute("0.0.0.0/0", "eth0", "192.0.2.1", "02:fc:00:00:00:05"),
        KernelRoute("192.0.2.0/24", "eth0"),
        KernelRoute("2001:db8::/64", "eth0"),
        KernelRoute("::/0", "eth0", "fd00::1"),
    )


def test_a_default_route_stands_for_the_routes_of_a_cni(tmp_path: Path) -> None:
    _, default, attached, *_ = IPV4.splitlines()
    pods = [f"eth0 00{number:02X}F40A 010200C0 0003 0 0 0 00FFFFFF 0 0 0" for number in range(200)]
    (tmp_path / "route").write_text("\n".join([default, attached, *pods]))
    assert [route.network for route in read_routes(tmp_path)] == ["0.0.0.0/0", "192.0.2.0/24"]
    (tmp_path / "route").write_text("\n".join([attached, *pods]))
    assert len(read_routes(tmp_path)) == 201


def test_half_a_table_is_none(tmp_path: Path) -> None:
    line = IPV4.splitlines()[2]
    (tmp_path / "route").write_text(f"{line}\n" * (MAX_ROUTES + 1))
    assert read_routes(tmp_path) == ()


def test_files_that_cannot_be_read(tmp_path: Path) -> None:
    assert read_routes(tmp_path) == ()
