"""Tests how a member parses the addresses of `join`, and chooses the address that it advertises to peers.

`advertised(bind, advertise, port)` gets the two settings, and the port that was really bound.  A join address
is `[name/]host[:port]`; the name is that of the member, and is ignored.
"""

import ipaddress
import subprocess
import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from memberlist.driver.addresses import advertised, parse_join
from memberlist.errors import ConfigError, JoinError
from memberlist.swim.entry import address_text


@pytest.mark.parametrize(
    ("text", "host", "port"),
    [
        ("10.0.0.1", "10.0.0.1", 7946),
        ("10.0.0.1:80", "10.0.0.1", 80),
        ("host", "host", 7946),
        ("host.example:80", "host.example", 80),
        ("fd00::1", "fd00::1", 7946),
        ("[fd00::1]", "fd00::1", 7946),
        ("[fd00::1]:80", "fd00::1", 80),
        ("name/10.0.0.1:80", "10.0.0.1", 80),
        ("name/[fd00::1]:80", "fd00::1", 80),
    ],
)
def test_a_join_address_is_split_into_host_and_port(text: str, host: str, port: int) -> None:
    assert parse_join(text, 7946) == (host, port)


@pytest.mark.parametrize(
    "text", ["", ":80", "/1.2.3.4:8000", "h:80000", "h:0", "h:x", "h:-1", "[fd00::1", "[::1]80"]
)
def test_invalid_join_addresses_are_refused(text: str) -> None:
    with pytest.raises(JoinError):
        parse_join(text, 7946)


@given(st.text())
def test_any_text_is_a_join_address_or_an_error(text: str) -> None:
    try:
        host, port = parse_join(text, 7946)
    except JoinError:
        return
    assert host
    assert 0 < port < 65536


@given(st.ip_addresses())
def test_a_packed_address_is_converted_to_text(
    address: ipaddress.IPv4Address | ipaddress.IPv6Address,
) -> None:
    packed = address.packed
    if isinstance(address, ipaddress.IPv6Address) and address.ipv4_mapped is not None:
        assert address_text(packed) == str(address.ipv4_mapped)
    else:
        assert ipaddress.ip_address(address_text(packed)) == address


@given(st.ip_addresses(v=4))
def test_a_mapped_address_reads_as_ipv4(address: ipaddress.IPv4Address) -> None:
    assert address_text(bytes(10) + b"\xff\xff" + address.packed) == str(address)


@pytest.mark.parametrize("packed", [b"", b"abc", bytes(5), bytes(17)])
def test_bytes_of_another_length_are_no_address(packed: bytes) -> None:
    with pytest.raises(ValueError, match="an address of"):
        address_text(packed)


def test_the_bound_or_the_configured_address_is_advertised() -> None:
    assert advertised(("10.0.0.1", 0), None, 7000) == ("10.0.0.1", 7000)
    assert advertised(("10.0.0.1", 0), ("192.0.2.1", 80), 7000) == ("192.0.2.1", 80)
    assert advertised(("10.0.0.1", 0), ("192.0.2.1", 0), 7000) == ("192.0.2.1", 7000)
    assert advertised(("fd00:0:0::1", 0), None, 1) == ("fd00::1", 1)


INTERFACES = """
ip link set lo up
ip address add 10.1.1.1/32 dev lo
ip link add idle type bridge
ip address add 10.2.2.2/24 dev idle
ip address add fd00:2::2/64 dev idle
ip link add lan type bridge
ip link set lan up
ip address add 100.64.0.7/24 dev lan label lan:1
ip address add fd00:3::7/64 dev lan nodad
exec "$0" -c 'from memberlist.driver.addresses import host_addresses as of; print(*of(4), *of(6))'
"""


@pytest.mark.netns
def test_addresses_of_interfaces_that_are_down_or_loopback_are_left_out() -> None:
    command = ["unshare", "--net", "sh", "-ec", INTERFACES, sys.executable]
    addresses = subprocess.run(command, capture_output=True, text=True, check=True, timeout=60).stdout.split()
    assert [address for address in addresses if not address.startswith("fe80:")] == [
        "100.64.0.7",
        "fd00:3::7",
    ]


@pytest.mark.parametrize(
    ("addresses", "expected"),
    [
        (["127.0.0.1", "8.8.8.8", "192.168.7.1", "10.0.0.1"], "192.168.7.1"),
        (["8.8.8.8", "100.64.0.7", "10.0.0.1"], "100.64.0.7"),
        (["127.0.0.1", "169.254.1.1"], None),
    ],
)
def test_the_first_private_address_is_advertised_for_an_unspecified_one(
    addresses: list[str], expected: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("memberlist.driver.addresses.host_addresses", lambda _: iter(addresses))
    if expected is not None:
        assert advertised(("0.0.0.0", 7946), None, 7946) == (expected, 7946)
        return
    with pytest.raises(
        ConfigError, match=r"^advertise: 0\.0\.0\.0 is bound and no private address was found"
    ):
        advertised(("0.0.0.0", 7946), None, 7946)
