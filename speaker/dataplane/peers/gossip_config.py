"""Creates the gossip configuration from the settings, the key file and MetalLB's optional file of timings."""

from __future__ import annotations

import codecs
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import msgspec

from crier.ops import logs
from crier.ops.settings.duration import parse_duration
from crier.ops.settings.flags import SettingsError
from memberlist import Config, ConfigError, Keyring
from speaker.settings import Settings

log = logs.get(__name__)

MAX_FILE: Final = 65536
"""Largest number of bytes that are read from the key file or the file of timings."""

_DURATIONS: Final[Mapping[str, str | None]] = {
    "TCPTimeout": "tcp_timeout",
    "PushPullInterval": "push_pull_interval",
    "ProbeTimeout": "probe_timeout",
    "ProbeInterval": "probe_interval",
    "GossipInterval": "gossip_interval",
    "GossipToTheDeadTime": "gossip_to_the_dead_time",
    "QueueCheckInterval": None,
}
"""The memberlist setting for each of MetalLB's settings.  None: the setting has no effect in Crier."""

_NUMBERS: Final[Mapping[str, str | None]] = {
    "IndirectChecks": "indirect_checks",
    "RetransmitMult": "retransmit_mult",
    "SuspicionMult": "suspicion_mult",
    "SuspicionMaxTimeoutMult": "suspicion_max_timeout_mult",
    "AwarenessMaxMultiplier": "awareness_max",
    "GossipNodes": "gossip_nodes",
    "UDPBufferSize": "udp_buffer_size",
    "HandoffQueueDepth": None,
}
_SWITCHES: Final[Mapping[str, str]] = {
    "DisableTcpPings": "tcp_pings",
    "GossipVerifyIncoming": "verify_incoming",
    "GossipVerifyOutgoing": "verify_outgoing",
    "EnableCompression": "compress",
}
"""The same for MetalLB's boolean settings."""


def make_config(settings: Settings) -> Config:
    """Return the configuration of gossip, which must be enabled.

    Raises SettingsError if a value is invalid.  The text names the setting or the file.
    """
    assert settings.ml_bind_addr is not None
    from_flags: dict[str, Any] = {
        "name": settings.node_name,
        "bind": (str(settings.ml_bind_addr), settings.ml_bind_port),
        "keyring": _keyring(settings),
        # `watch` enables the fast failure detector, and `ping_hosts` its pings of the members' hosts.
        "watch": settings.ml_watch,
        "ping_hosts": settings.ml_watch,
        # Also without `watch`, a dead speaker may return on another port at once.  0 would mean never.
        "dead_node_reclaim_time": 0.001,
    }
    if settings.ml_bind_addr.is_unspecified:  # other members cannot send to 0.0.0.0; `host` is the node's IP
        from_flags["advertise"] = (settings.host, settings.ml_bind_port)
    timings = _timings(settings.ml_config_file)
    # If the file exists, its values apply on top of the LAN defaults, and --ml-wan-config is ignored.
    profile = Config.wan if settings.ml_wan_config and timings is None else Config.lan
    try:
        return profile(**{**(timings or {}), **from_flags})
    except ConfigError as problem:
        where = f"{settings.ml_config_file}: " if timings is not None else ""
        raise SettingsError(f"{where}{problem}") from None


def _keyring(settings: Settings) -> Keyring | None:
    """Return None if gossip is not encrypted, and an empty keyring if the key does not exist yet."""
    file = settings.gossip_key_file
    if file is None:
        return None
    try:
        secret = read_small_file(file)
    except FileNotFoundError as problem:
        # The volume is mounted, but the controller has not created the Secret yet.
        if file.parent.is_dir():
            return Keyring()
        raise SettingsError(f"--ml-secret-key-path: {file.parent}: {problem.strerror}") from None
    except OSError as problem:
        raise SettingsError(f"--ml-secret-key-path: {file}: {problem.strerror}") from None
    # Derive the key from the Secret as MetalLB does, so that both kinds of speakers can talk.
    return Keyring.metallb(secret)


def _timings(file: Path) -> dict[str, Any] | None:
    """Read MetalLB's file of timings, and return settings of memberlist; None if the file does not exist."""
    values = _read_timings(file)
    if values is None:
        return None
    # A missing number is zero, and a missing switch is false, as in MetalLB.
    durations = {field: _seconds(file, key, values.get(key)) for key, field in _DURATIONS.items()}
    numbers = {field: _number(file, key, values.get(key, 0)) for key, field in _NUMBERS.items()}
    switches = {field: _is_enabled(file, key, values.get(key, False)) for key, field in _SWITCHES.items()}
    settings = [*durations.items(), *numbers.items(), *switches.items()]
    return {field: value for field, value in settings if field is not None}


def _read_timings(file: Path) -> dict[str, object] | None:
    """Return the values in the file by MetalLB's names; None if the file does not exist.

    As in MetalLB, upper and lower case are the same in a key, null is a missing value, and unknown keys have
    no effect.
    """
    try:
        text = read_small_file(file)
    except FileNotFoundError:
        return None
    except OSError as problem:
        raise SettingsError(f"{file}: {problem.strerror}") from None
    try:
        decoded = msgspec.json.decode(text.removeprefix(codecs.BOM_UTF8), type=dict[str, Any])
    except msgspec.MsgspecError as problem:
        raise SettingsError(f"{file}: {problem}") from None
    names = {name.lower(): name for name in (*_DURATIONS, *_NUMBERS, *_SWITCHES)}
    unknown = sorted(key for key in decoded if key.lower() not in names)
    if unknown:
        log.warning("gossip_settings_unknown", file=str(file), settings=unknown[:10])
    return {names.get(key.lower(), key): value for key, value in decoded.items() if value is not None}


def _seconds(file: Path, key: str, value: object) -> float:
    if not isinstance(value, str):
        raise SettingsError(f'{file}: {key}: a duration such as "200ms" is required')
    try:
        return float(parse_duration(value))
    except ValueError as problem:
        raise SettingsError(f"{file}: {key}: {value!r}: {problem}") from None


def _number(file: Path, key: str, value: object) -> int:
    if not isinstance(value, int) or isinstance(value, bool):
        raise SettingsError(f"{file}: {key}: {value!r} is not a whole number")
    return value


def _is_enabled(file: Path, key: str, value: object) -> bool:
    """Return whether a switch turns its feature on.  A key that begins with `Disable` says the opposite."""
    if not isinstance(value, bool):
        raise SettingsError(f"{file}: {key}: {value!r} is neither true nor false")
    return not value if key.startswith("Disable") else value


def read_small_file(file: Path) -> bytes:
    """Read at most `MAX_FILE` bytes of a file.  Raises OSError if it cannot be read."""
    with file.open("rb") as opened:
        return opened.read(MAX_FILE)
