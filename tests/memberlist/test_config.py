"""Tests that `Config` refuses each invalid setting by name, and has the defaults of hashicorp/memberlist."""

import dataclasses
import ipaddress
from typing import Any

import pytest

from memberlist import Config, ConfigError

WRONG: list[tuple[str, Any]] = [
    ("name", ""),
    ("name", "x" * 256),
    ("bind", ("nowhere", 1)),
    ("bind", ("10.0.0.1", 65536)),
    ("bind", "10.0.0.1:7946"),
    ("advertise", ("10.0.0.300", 1)),
    ("label", "x" * 256),
    ("label", b"blue"),
    ("compress", 1),  # a switch must be True or False
    ("verify_incoming", None),
    ("verify_outgoing", "yes"),
    ("skip_inbound_label_check", 0),
    ("protocol_version", 0),
    ("protocol_version", 6),
    ("delegate_version", (0, 0)),
    ("delegate_version", (2, 5, 1)),  # lowest, highest, current
    ("delegate_version", (0, 256, 0)),
    ("udp_buffer_size", 100),  # at least 512
    ("probe_interval", -1.0),
    ("probe_interval", float("nan")),
    ("probe_timeout", 0.0),
    ("probe_timeout", 1.5),  # longer than the probe interval
    ("indirect_checks", -1),
    ("tcp_pings", 1),
    ("suspicion_mult", 0),
    ("suspicion_max_timeout_mult", 0),
    ("awareness_max", 0),
    ("gossip_interval", float("inf")),
    ("gossip_nodes", -1),
    ("gossip_to_the_dead_time", -1),
    ("retransmit_mult", 0),
    ("push_pull_interval", "30s"),
    ("tcp_timeout", 0),
    ("dead_node_reclaim_time", -0.1),
    ("require_node_names", 1),
    ("cidrs_allowed", ("10.0.0.1/8",)),  # host bits are set
    ("watch", 1),  # this and the next two are switches
    ("observe", 0),
    ("ping_hosts", 1),
    ("watchers", 0),
    ("watch_interval", 0.001),  # at least 0.01 s, like the next one
    ("failover_time", 0.001),
]


@pytest.mark.parametrize(("field", "value"), WRONG, ids=lambda value: str(value)[:20])
def test_a_wrong_setting_is_named(field: str, value: object) -> None:
    with pytest.raises(ConfigError, match=f"^{field}: "):
        Config.lan(**{"watch": True, field: value})  # `ping_hosts` and `failover_time` need `watch`


def test_every_setting_is_checked() -> None:
    fields = {field.name for field in dataclasses.fields(Config)}
    assert fields - {field for field, _ in WRONG} == {"keyring"}  # a Keyring checks itself


def test_an_unknown_setting_is_named() -> None:
    with pytest.raises(ConfigError, match=r"^probe_intervall: there is no such setting$"):
        Config.lan(probe_intervall=1)


def test_the_profiles_are_those_of_hashicorp_memberlist() -> None:
    names = [
        "tcp_timeout",
        "indirect_checks",
        "retransmit_mult",
        "suspicion_mult",
        "suspicion_max_timeout_mult",
        "push_pull_interval",
        "probe_interval",
        "probe_timeout",
        "awareness_max",
        "gossip_nodes",
        "gossip_interval",
        "gossip_to_the_dead_time",
    ]

    def values(config: Config) -> list[object]:
        return [getattr(config, name) for name in names]

    assert values(Config.lan()) == [10, 3, 4, 4, 6, 30, 1, 0.5, 8, 3, 0.2, 30]
    assert values(Config.wan()) == [30, 3, 4, 6, 6, 60, 5, 3, 8, 4, 0.5, 60]
    assert values(Config.local()) == [1, 1, 2, 3, 6, 15, 1, 0.2, 8, 3, 0.1, 15]
    lan = Config.lan()
    assert (lan.protocol_version, lan.udp_buffer_size, lan.bind) == (2, 1400, ("0.0.0.0", 7946))
    # The lowest, highest and current version of the protocol, then the same of the application (delegate).
    assert lan.vsn == bytes((1, 5, 2, 0, 0, 0))


def test_valid_settings_are_accepted() -> None:
    config = Config.wan(
        name="a",
        cidrs_allowed=(ipaddress.ip_network("10.0.0.0/8"),),
        delegate_version=(2, 5, 4),
        bind=("::", 0),
    )
    assert config.vsn == bytes((1, 5, 2, 2, 5, 4))
    # 0 turns probes off, so the timeout may exceed it.
    assert Config.lan(probe_interval=0).probe_timeout == 0.5
