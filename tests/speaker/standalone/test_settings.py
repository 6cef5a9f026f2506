"""Settings of the speaker for machines without Kubernetes.

`parse` returns the settings and the VIPs, each with its health check.  `--peers` lists all machines.
"""

from __future__ import annotations

from ipaddress import ip_address
from pathlib import Path

import pytest

from bgp_lite.host.health_checks import TcpCheck
from crier.ops.settings.flags import SettingsError
from speaker.standalone.settings import VipSettings, parse

PEERS = "--peers=192.0.2.11,192.0.2.12"


def test_vips_come_from_the_flag_and_from_the_file(tmp_path: Path) -> None:
    file = tmp_path / "vips.yaml"
    file.write_text("- address: 192.0.2.20\n  check: tcp://127.0.0.1:5432\n- address: 2001:db8::1\n")
    settings, vips = parse(["--vip", "192.0.2.10", PEERS, f"--vips-file={file}"])
    assert vips == (
        VipSettings(ip_address("192.0.2.10"), None),
        VipSettings(ip_address("192.0.2.20"), TcpCheck("127.0.0.1", 5432)),
        VipSettings(ip_address("2001:db8::1"), None),
    )
    assert not settings.needs_majority


@pytest.mark.parametrize("name", ["eth0", "eth0@if5", "eth0@if5:", "eth0:", " eth0 "])
def test_an_interface_may_be_copied_from_ip_address(name: str) -> None:
    assert parse(["--vip=192.0.2.10", PEERS, "--interface", name])[0].interface == "eth0"


def test_three_peers_need_a_majority() -> None:
    assert parse(["--vip=192.0.2.10", f"{PEERS},192.0.2.13"])[0].needs_majority
    assert not parse(["--vip=192.0.2.10", f"{PEERS},192.0.2.13", "--quorum=false"])[0].needs_majority
    assert parse(["--vip=192.0.2.10", PEERS, "--quorum=true"])[0].needs_majority


def test_several_equal_flags_add_up() -> None:
    """Otherwise only the last peer would count, and there would be no majority."""
    peers = ["--peers", "192.0.2.11", "--peers=192.0.2.12,192.0.2.13", "--peers", "192.0.2.14 192.0.2.15"]
    settings, vips = parse(["--vip=192.0.2.10", "--vip=2001:db8::1", *peers])
    assert [str(peer) for peer in settings.peers] == [f"192.0.2.{number}" for number in range(11, 16)]
    assert [str(vip.address) for vip in vips] == ["192.0.2.10", "2001:db8::1"]
    assert settings.needs_majority


@pytest.mark.parametrize(
    ("flags", "text"),
    [
        (["--vip=fe80::10", PEERS], "--vip: fe80::10 is a link-local address"),
        (["--vip=fe80::10%eth0", PEERS], "--vip: fe80::10%eth0 is a link-local address"),
        (["--vip=169.254.1.1", PEERS], "--vip: 169.254.1.1 is a link-local address"),
        (["--vip=::ffff:192.0.2.10", PEERS], "write 192.0.2.10"),
        (["--vip=255.255.255.255", PEERS], "--vip: 255.255.255.255 cannot be the address of a host"),
        (["--vip=192.0.2.10/24", PEERS], "without the prefix length"),
        (["--vip=192.0.2.10", "--peers=0.0.0.0"], "--peers: 0.0.0.0 cannot be the address of a host"),
        (["--vip=192.0.2.10", PEERS, "--check=tcp://a:1", "--check=tcp://a:2"], "--check: given 2 times"),
        (["--vip=192.0.2.10", PEERS, "--check=/bin/a && /bin/b"], "--check: '&&' needs a shell"),
        (["--vip=192.0.2.10", PEERS, "--check=https://192.0.2.10:6443/"], "asks 192.0.2.10 itself"),
        ([PEERS], "--vip: required"),
        (["--vip=192.0.2.10"], "--peers.*: required"),
        (["--vip=192.0.2.10", "--peers=cp1"], "--peers: 'cp1' is not an IP address"),
        (["--vip=192.0.2.11", PEERS], "--vip: 192.0.2.11 is also in --peers"),
        (["--vip=192.0.2.10", PEERS, "--check=x"], "--check: 'x' is no URL"),
        (["--vip=192.0.2.10", PEERS, "--quorum=2"], "--quorum: '2'"),
        (["--vip=192.0.2.10", PEERS, "--interface=a b"], "--interface: 'a b'"),
        ([f"--vip={','.join(f'192.0.2.{n}' for n in range(100, 117))}", PEERS], "17 VIPs, at most 16"),
        ([PEERS, "--vips-file=/absent"], "--vips-file: /absent: No such file"),
    ],
)
def test_a_mistake_names_the_flag(flags: list[str], text: str) -> None:
    with pytest.raises(SettingsError, match=text):
        parse(flags)


@pytest.mark.parametrize(
    ("content", "text"),
    [
        ("address: 192.0.2.20", "a list of entries"),
        ("- 192.0.2.20", "entry 1: needs `address`"),
        ("- address: 192.0.2.20\n- address: x", "entry 2: 'x' is not an IP address"),
        ("- address: 192.0.2.20\n  chek: x", "entry 1: needs `address`, may have `check`"),
        ("- address: 192.0.2.10", "an address is there twice"),
        ("- address: 192.0.2.11", r"vips.yaml: 192.0.2.11 is also in --peers"),
        ("- address: ::1", "::1 cannot be the address of a host"),
        ("- [", "while parsing"),
        ("- {address: 2001:db8::1, check: 'tcp://[2001:DB8:0::1]:80'}", "asks 2001:db8::1 itself"),
        pytest.param("- address: 192.0.2.20\n" + "#" * 70000, "more than 65536 bytes", id="long"),
    ],
)
def test_a_mistake_in_the_file_names_the_entry(tmp_path: Path, content: str, text: str) -> None:
    file = tmp_path / "vips.yaml"
    file.write_text(content)
    with pytest.raises(SettingsError, match=text):
        parse(["--vip=192.0.2.10", PEERS, f"--vips-file={file}"])


def test_the_check_is_for_the_entries_that_have_none(tmp_path: Path) -> None:
    file = tmp_path / "vips.yaml"
    flags = [PEERS, f"--vips-file={file}", "--check=tcp://db:1"]
    file.write_text("- {address: 192.0.2.20, check: 'tcp://db:2'}\n- address: 192.0.2.21")
    assert [vip.check for vip in parse(flags)[1]] == [TcpCheck("db", 2), TcpCheck("db", 1)]
    file.write_text("- {address: 192.0.2.20, check: 'tcp://db:2'}")
    with pytest.raises(SettingsError, match="--check: has no effect"):
        parse(flags)


def test_a_syntax_error_shows_no_password(tmp_path: Path) -> None:
    (tmp_path / "vips").write_text("- check: http://a:secret@db: x")
    with pytest.raises(SettingsError, match="line 1") as refused:
        parse([PEERS, f"--vips-file={tmp_path}/vips"])
    assert "secret" not in str(refused.value)
