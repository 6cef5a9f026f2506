"""Tests how flags, variables and MetalLB's file of timings become the configuration of gossip.

`watch` turns on Crier's fast failure detector.  The file of timings, config.json, is optional.  It
overrides the LAN profile, and disables `--ml-wan-config`.  `keyring` is None without encryption.
"""

from __future__ import annotations

import json
import random
from pathlib import Path

import pytest

from crier.ops.settings.flags import SettingsError
from memberlist import Keyring
from memberlist.swim.table import MemberTable
from memberlist.wire.messages import Alive, Dead
from speaker.dataplane.peers import gossip_config
from speaker.settings import Settings, parse

DURATIONS = {
    "TCPTimeout": "10s",
    "PushPullInterval": "1m0s",
    "ProbeTimeout": "500ms",
    "ProbeInterval": "1.5s",
    "GossipInterval": "200ms",
    "GossipToTheDeadTime": "30s",
    "QueueCheckInterval": "30s",
}
NUMBERS = {
    "IndirectChecks": 2,
    "RetransmitMult": 5,
    "SuspicionMult": 6,
    "SuspicionMaxTimeoutMult": 7,
    "AwarenessMaxMultiplier": 9,
    "GossipNodes": 4,
    "UDPBufferSize": 1300,
    "HandoffQueueDepth": 1024,
    "DisableTcpPings": True,
    "GossipVerifyIncoming": True,
    "GossipVerifyOutgoing": True,
}


def settings(directory: Path, *argv: str, **environ: str) -> Settings:
    return parse(
        argv,
        {
            "METALLB_NODE_NAME": "a",
            "METALLB_POD_NAME": "speaker-a",
            "METALLB_NAMESPACE": "metallb-system",
            "METALLB_ML_BIND_ADDR": "10.0.0.1",
            "METALLB_ML_LABELS": "app=metallb",
            "CRIER_ML_CONFIG_FILE": str(directory / "config.json"),
            **environ,
        },
    )


def test_the_default_is_metallbs_lan_profile_with_the_fast_failure_detector(tmp_path: Path) -> None:
    config = gossip_config.make_config(settings(tmp_path))
    assert (config.name, config.bind, config.watch) == ("a", ("10.0.0.1", 7946), True)
    assert (config.probe_interval, config.suspicion_mult, config.keyring) == (1.0, 4, None)
    assert gossip_config.make_config(settings(tmp_path, "--ml-wan-config")).probe_interval == 5.0
    assert gossip_config.make_config(settings(tmp_path, CRIER_ML_WATCH="false")).watch is False


def test_a_dead_speaker_returns_on_another_port_also_without_the_fast_failure_detector(
    tmp_path: Path,
) -> None:
    config = gossip_config.make_config(settings(tmp_path, CRIER_ML_WATCH="false"))
    table, address = MemberTable(config, port=7946, rng=random.Random(1)), bytes([10, 0, 0, 2])
    table.start(bytes([10, 0, 0, 1]), None, now=0)
    table.alive(Alive(1, "b", address, 7946), now=0)
    table.dead(Dead(1, "b", "a"), now=1)
    table.alive(Alive(2, "b", address, 7950), now=2)
    assert table.members["b"].port == 7950


def test_an_unspecified_bind_address_is_advertised_as_the_nodes(tmp_path: Path) -> None:
    environ = {"METALLB_ML_BIND_ADDR": "0.0.0.0", "METALLB_HOST": "10.0.0.7", "METALLB_ML_BIND_PORT": "7000"}
    config = gossip_config.make_config(settings(tmp_path, **environ))
    assert (config.bind, config.advertise) == (("0.0.0.0", 7000), ("10.0.0.7", 7000))


def test_the_key_is_derived_as_metallb_does(tmp_path: Path) -> None:
    (tmp_path / "secretkey").write_bytes(b"K6Yl0q5mWb2s1l9RkQ3u7A")
    config = gossip_config.make_config(settings(tmp_path, METALLB_ML_SECRET_KEY_PATH=str(tmp_path)))
    assert isinstance(config.keyring, Keyring)
    # The secret, followed by the SHA-256 of nothing, cut to 32 bytes.
    wanted = "4b36596c3071356d57623273316c39526b5133753741e3b0c44298fc1c149afb"
    assert config.keyring.keys == (bytes.fromhex(wanted),)


def test_a_missing_directory_is_named_and_a_missing_key_can_arrive_later(tmp_path: Path) -> None:
    directory = tmp_path / "absent"
    with pytest.raises(SettingsError, match=r"--ml-secret-key-path: .*/absent: No such file"):
        gossip_config.make_config(settings(tmp_path, METALLB_ML_SECRET_KEY_PATH=str(directory)))
    directory.mkdir()
    config = gossip_config.make_config(settings(tmp_path, METALLB_ML_SECRET_KEY_PATH=str(directory)))
    assert isinstance(config.keyring, Keyring)
    assert config.keyring.keys == ()


def test_each_field_of_metallbs_file_of_timings_is_used(tmp_path: Path) -> None:
    (tmp_path / "config.json").write_text(json.dumps({**DURATIONS, **NUMBERS}))
    config = gossip_config.make_config(settings(tmp_path, "--ml-wan-config"))
    assert (config.tcp_timeout, config.push_pull_interval, config.probe_interval) == (10.0, 60.0, 1.5)
    assert (config.probe_timeout, config.gossip_interval, config.gossip_to_the_dead_time) == (0.5, 0.2, 30.0)
    assert (config.indirect_checks, config.retransmit_mult, config.suspicion_mult) == (2, 5, 6)
    assert (config.suspicion_max_timeout_mult, config.awareness_max, config.gossip_nodes) == (7, 9, 4)
    assert (config.tcp_pings, config.verify_incoming, config.verify_outgoing) == (False, True, True)
    assert config.compress is False, "left out is false, as in MetalLB"  # the key EnableCompression
    assert (config.udp_buffer_size, config.name, config.watch) == (1300, "a", True)


def test_the_file_of_timings_is_read_as_go_reads_it(tmp_path: Path) -> None:
    """Like MetalLB, the speaker accepts keys in any case, null, unknown keys and a byte order mark."""
    usual = gossip_config.make_config(settings(tmp_path))
    text = {
        **{key.lower(): value for key, value in {**DURATIONS, **NUMBERS}.items()},
        "EnableCompression": None,
    }
    (tmp_path / "config.json").write_text(
        json.dumps({**text, "GossipNodez": 3, "comment": ["x"]}), "utf-8-sig"
    )
    config = gossip_config.make_config(settings(tmp_path))
    assert (config.probe_interval, config.gossip_nodes, config.compress) == (1.5, 4, False)
    assert config != usual


@pytest.mark.parametrize(
    ("change", "why"),
    [
        ({"ProbeInterval": None}, 'ProbeInterval: a duration such as "200ms" is required'),
        ({"ProbeInterval": 5}, "ProbeInterval: a duration"),
        ({"ProbeInterval": "5"}, "ProbeInterval: '5': a duration must be"),
        ({"ProbeInterval": "5s later"}, "ProbeInterval: '5s later': a duration must be"),
        ({"GossipNodes": "3"}, "GossipNodes: '3' is not a whole number"),
        ({"GossipNodes": True}, "GossipNodes: True is not a whole number"),
        ({"DisableTcpPings": 1}, "DisableTcpPings: 1 is neither true nor false"),
        ({"SuspicionMult": 0}, "suspicion_mult"),  # must be positive
        ({"ProbeTimeout": "10s"}, "probe_timeout"),  # longer than ProbeInterval
    ],
)
def test_a_bad_file_is_one_error_that_names_it(tmp_path, change, why):
    text = {key: value for key, value in {**DURATIONS, **NUMBERS, **change}.items() if value is not None}
    (tmp_path / "config.json").write_text(json.dumps(text))
    with pytest.raises(SettingsError) as caught:
        gossip_config.make_config(settings(tmp_path))
    assert str(caught.value).startswith(f"{tmp_path}/config.json: ")
    assert why in str(caught.value)


@pytest.mark.parametrize("text", ["", "[]", "{", '{"ProbeInterval": null}', "\xff"])
def test_an_invalid_file_of_timings_is_an_error(tmp_path: Path, text: str) -> None:
    (tmp_path / "config.json").write_text(text, encoding="latin-1")
    with pytest.raises(SettingsError, match=r"config\.json: "):
        gossip_config.make_config(settings(tmp_path))


def test_a_file_of_timings_replaces_the_wan_profile_entirely(tmp_path: Path) -> None:
    (tmp_path / "config.json").write_text(json.dumps({**DURATIONS, **NUMBERS}))
    with_flag = gossip_config.make_config(settings(tmp_path, "--ml-wan-config"))
    assert with_flag == gossip_config.make_config(settings(tmp_path))


@pytest.mark.parametrize(("extra", "warnings"), [({}, 0), ({"GossipNodez": 3}, 1)])
def test_a_misspelled_key_causes_a_warning(tmp_path, caplog, extra, warnings):
    (tmp_path / "config.json").write_text(json.dumps({**DURATIONS, **NUMBERS, **extra}))
    gossip_config.make_config(settings(tmp_path))
    assert caplog.messages.count("gossip_settings_unknown") == warnings
