"""Tests the texts that explain why a session has ended.  Each must have a likely cause and a remedy."""

from __future__ import annotations

import errno
import os

import pytest

from bgp_lite import diagnosis
from bgp_lite.config import PeerConfig
from bgp_lite.wire.messages import Notification

CONFIG = PeerConfig(peer="10.0.0.1", local_as=65001, peer_as=65000, router_id="10.0.0.2", source="10.0.0.9")
KEYED = PeerConfig(peer="10.0.0.1", local_as=65001, peer_as=65000, router_id="10.0.0.2", password=b"s3cret")
NEWLINE = PeerConfig(
    peer="10.0.0.1", local_as=65001, peer_as=65000, router_id="10.0.0.2", password=b"s3cret\n"
)


@pytest.mark.parametrize(
    ("code", "subcode", "data", "text"),
    [
        (
            2,
            7,
            "01 04 0001 00 01",
            "OPEN Message Error/Unsupported Capability (2/7): address family IPv4 unicast",
        ),
        (2, 7, "01 04 0019 00 46", "address family AFI 25 SAFI 70"),
        (2, 7, "43 00", "(2/7): capability 67"),
        (2, 7, "01", "(2/7): multiprotocol"),
        (3, 7, "", "UPDATE Message Error (3/7)"),
        (4, 0, "", "Hold Timer Expired (4/0)"),
        (5, 3, "", "Finite State Machine Error/Unexpected Message in Established (5/3)"),
        (6, 1, "0001 01 00000064", "Cease/Maximum Number of Prefixes Reached (6/1): at most 100"),
        (6, 2, "07 6279651b5b306d", "Administrative Shutdown (6/2): bye[0m"),  # the escape byte is removed
        (6, 200, "", "Cease (6/200)"),
        (99, 1, "", "Unknown Error (99/1)"),
    ],
)
def test_a_notification_is_named_in_the_words_of_its_rfc(
    code: int, subcode: int, data: str, text: str
) -> None:
    assert text in diagnosis.describe(Notification(code, subcode, bytes.fromhex(data)))


def test_every_known_notification_has_its_cause_and_remedy() -> None:
    for code, subcode in diagnosis.NOTIFICATIONS:
        text = str(diagnosis.notification_received(Notification(code, subcode), asn=65001, local="10.0.0.2"))
        assert ". Likely cause: " in text
        assert ". Remedy: " in text
        assert "{" not in text


@pytest.mark.parametrize(
    ("config", "number", "cause"),
    [
        (CONFIG, errno.ECONNREFUSED, "BGP does not run on the router"),
        (CONFIG, errno.EHOSTUNREACH, "no host answers"),
        (CONFIG, errno.ENETUNREACH, "no route"),
        (CONFIG, errno.EADDRNOTAVAIL, "does not have the source address 10.0.0.9"),
        (CONFIG, errno.EPERM, "a firewall on this host"),
        (CONFIG, errno.ENODEV, "there is no interface"),
        # None is a timeout.  A router drops packets with a wrong TCP MD5 signature silently.
        (CONFIG, None, "the router expects a password"),
        (KEYED, errno.ENOPROTOOPT, "the kernel has no TCP MD5 signatures"),
        (KEYED, None, "the router has another password for this neighbor, or none"),
        (NEWLINE, None, "the password here begins or ends with a blank or a newline"),
    ],
)
def test_a_failed_connection_has_its_cause_and_remedy(
    config: PeerConfig, number: int | None, cause: str
) -> None:
    problem = None if number is None else OSError(number, os.strerror(number))
    text = str(diagnosis.connect_failed(config, "10.0.0.1", problem))
    assert "10.0.0.1 port 179" in text
    assert cause in text.partition(". Likely cause: ")[2]
    assert ". Remedy: " in text
    assert "s3cret" not in text


@pytest.mark.parametrize(("hold_time", "cause"), [(90, "full-sized packets are lost"), (0, "is down")])
def test_missing_tcp_acks_point_to_the_mtu_unless_the_hold_timer_is_off(hold_time: int, cause: str) -> None:
    """The hold timer would have noticed a dead router first, so its small KEEPALIVEs must still arrive."""
    problem = OSError(errno.ETIMEDOUT, os.strerror(errno.ETIMEDOUT))
    assert cause in str(diagnosis.connection_lost(problem, hold_time=hold_time))
