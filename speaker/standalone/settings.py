"""Settings of the speaker for machines without Kubernetes.

A *check* is a health check of the service behind a VIP.  The *peers* are all machines that share the VIPs.
In a setting, `adds_up` means that a repeated flag adds to the list, and `needs` names the flag without which
it has no effect.
"""

from __future__ import annotations

import io
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from ipaddress import IPv6Address, ip_address
from pathlib import Path
from typing import Any, Final

from bgp_lite.host.health_checks import Check, CommandCheck, parse_check
from crier.ops import logs
from crier.ops.settings import flags
from crier.ops.settings.flags import SettingsError
from crier.ops.settings.without_effect import find_mistakes
from speaker.settings import DEFAULT_HICCUP_TIME, PROGRAM
from speaker.standalone.kernel import Address

GOSSIP_PORT: Final = 7947
"""The DaemonSet's speaker on the same machine uses 7946."""
KEY_FILE: Final = "/etc/crier/key"
MAX_VIPS: Final = 16
MAX_PEERS: Final = 64
SMALLEST_QUORUM_CLUSTER: Final = 3
"""Number of peers from which on a VIP needs a majority by default."""
_MAX_FILE: Final = 65536
_MAX_INTERFACE: Final = 15
_ADDRESS_ADVICE: Final = "choose an address of the LAN's subnet"


@dataclass(frozen=True, slots=True)
class VipSettings:
    """A VIP and the check that a machine must pass to get it."""

    address: Address
    check: Check | None
    has_empty_check: bool = False
    """True if its entry in `--vips-file` has an empty `check`, unless `--check` has filled it in."""


def _addresses(text: str) -> tuple[Address, ...]:
    return tuple(dict.fromkeys(_host_address(part) for part in re.split(r"[,\s]+", text) if part))


def _host_address(text: str) -> Address:
    """Parse an address that a host on the LAN can have.  Raises ValueError, whose text is the reason."""
    try:
        address = ip_address(text)
    except ValueError:
        advice = "write it without the prefix length" if "/" in text else "names are not resolved here"
        raise ValueError(f"{text[:80]!r} is not an IP address; {advice}") from None
    if address.is_loopback or address.is_multicast or address.is_unspecified:
        raise ValueError(f"{address} cannot be the address of a host on the LAN")
    if isinstance(address, IPv6Address) and address.ipv4_mapped is not None:
        raise ValueError(f"{address} is an IPv4 address in IPv6 form; write {address.ipv4_mapped}")
    if address.version == 6 and address.is_link_local:
        raise ValueError(
            f"{address} is a link-local address, which needs a name of an interface; {_ADDRESS_ADVICE}"
        )
    if address.is_reserved:
        raise ValueError(f"{address} cannot be the address of a host on the LAN")
    return address


def _optional(parse: Callable[[str], Any]) -> Callable[[str], Any]:
    """Return a function that parses a text, and returns None for the empty text."""
    return lambda text: parse(text) if text else None


def _interface(text: str) -> str:
    text = re.split("[@:]", text, maxsplit=1)[0]  # `ip address` prints `eth0@if5:`
    if len(text) > _MAX_INTERFACE or not re.fullmatch(r"[^\s/]*", text):
        raise ValueError(f"{text[:80]!r} is not the name of an interface")
    return text


@dataclass(frozen=True, kw_only=True)
class Settings:
    """Gives virtual IP addresses (VIPs) to one of several machines, without Kubernetes."""

    vip: tuple[Address, ...] = flags.setting(
        "--vip",
        _addresses,
        adds_up=True,
        metavar="ADDRESS,...",
        help="the VIPs that share the check in --check; can be repeated",
    )
    vips_file: Path | None = flags.setting(
        "--vips-file",
        _optional(Path),
        metavar="PATH",
        help="YAML list of further VIPs, each with `address` and `check`",
    )
    peers: tuple[Address, ...] = flags.setting(
        "--peers",
        _addresses,
        adds_up=True,
        required=True,
        metavar="ADDRESS,...",
        help="addresses of all machines that share the VIPs, this one included; can be repeated",
    )
    check: Check | None = flags.setting(
        "--check",
        _optional(parse_check),
        metavar="CHECK",
        help="a machine gets the VIP only while this succeeds: a URL, tcp://HOST:PORT, or a command with its"
        " absolute path; without --vip, for the entries of --vips-file that have no check; empty: always",
    )
    check_interval: int = flags.integer(
        "--check-interval",
        default=1000,
        minimum=100,
        maximum=60_000,
        needs="--check",
        help="milliseconds between two checks; a check may take three times as long",
    )
    failover_time: float = flags.duration(
        "--failover-time",
        default="100ms",
        minimum="10ms",
        maximum="10s",
        help="target time for detecting a machine's failure; the takeover also waits for --hiccup-time; a"
        " shorter time than the default has no effect, because each move ends the open connections",
    )
    hiccup_time: float = flags.duration(
        "--hiccup-time",
        default=DEFAULT_HICCUP_TIME,
        minimum="0s",
        maximum="10s",
        help="for how long a silent machine keeps its VIPs; 0s: no wait",
    )
    quorum: bool | None = flags.setting(
        "--quorum",
        _optional(flags.boolean),
        metavar="BOOL",
        help="give the VIPs up while no majority of the peers is reachable; empty: true from three peers on",
    )
    interface: str = flags.setting(
        "--interface",
        _interface,
        metavar="NAME",
        help="interface that announces the VIPs, except those in another interface's subnet; empty: the one"
        " with this machine's address in --peers",
    )
    key_file: Path | None = flags.setting(
        "--key-file",
        _optional(Path),
        default=KEY_FILE,
        metavar="PATH",
        help="file with the secret that all peers share; empty: no key, so any host can take the VIPs",
    )
    gossip_port: int = flags.port("--gossip-port", default=GOSSIP_PORT, help="TCP and UDP port of gossip")
    state_dir: Path = flags.path(
        "--state-dir",
        default="/var/lib/crier",
        help="directory in which the speaker remembers that there was a majority",
    )
    status_address: Address = flags.setting(
        "--status-address",
        ip_address,
        default="127.0.0.1",
        metavar="ADDRESS",
        help="address of /healthz, /status and /metrics, over plain HTTP",
    )
    status_port: int = flags.port(
        "--status-port", default=17473, help="TCP port of /healthz, /status, /metrics"
    )
    realtime: bool = flags.switch(
        "--realtime", default=True, help="run with real-time priority (SCHED_FIFO), if CAP_SYS_NICE allows it"
    )
    log_level: str = flags.choice(
        "--log-level", tuple(logs.LEVELS), default="info", help="least severe level that is logged"
    )

    def __post_init__(self) -> None:
        if len(self.peers) > MAX_PEERS:
            raise SettingsError(f"--peers: {len(self.peers)} machines, at most {MAX_PEERS} allowed")

    @property
    def needs_majority(self) -> bool:
        return len(self.peers) >= SMALLEST_QUORUM_CLUSTER if self.quorum is None else self.quorum


def parse(argv: Sequence[str]) -> tuple[Settings, tuple[VipSettings, ...]]:
    """Read the settings and all VIPs.  Raises SettingsError, which names the flag or the file."""
    # {}: no environment variables.  Unless a flag `adds_up`, repeating it with another value is an error.
    settings = flags.parse(Settings, PROGRAM, argv, {}, repeated=False)
    vips = [VipSettings(address, settings.check) for address in settings.vip]
    if settings.vips_file is not None:
        vips += _apply_check_flag(_read_vips(settings.vips_file), settings)
    if not vips:
        raise SettingsError("--vip: required, unless --vips-file names VIPs")
    if len(vips) > MAX_VIPS:
        raise SettingsError(f"--vip: {len(vips)} VIPs, at most {MAX_VIPS} allowed")
    if len({vip.address for vip in vips}) < len(vips):
        raise SettingsError(f"{settings.vips_file}: an address is there twice, or also in --vip")
    for vip in vips:
        _check_vip(vip, settings)
    return settings, tuple(vips)


def _apply_check_flag(listed: list[VipSettings], settings: Settings) -> list[VipSettings]:
    """Give `--check` to the entries of `--vips-file` that have no check, unless it belongs to `--vip`."""
    if not settings.check or settings.vip:
        return listed
    if all(vip.check for vip in listed):
        raise SettingsError("--check: has no effect, because each VIP has its own check; remove it")
    return [VipSettings(vip.address, vip.check or settings.check) for vip in listed]


def _check_vip(vip: VipSettings, settings: Settings) -> None:
    """Raise SettingsError if the address cannot be a VIP, or if its check can never succeed."""
    where = "--vip" if vip.address in settings.vip else f"--vips-file: {settings.vips_file}"
    if vip.address in settings.peers:
        raise SettingsError(f"{where}: {vip.address} is also in --peers; a VIP must be a free address")
    if vip.address.is_link_local:
        raise SettingsError(
            f"{where}: {vip.address} is a link-local address, which no router forwards; {_ADDRESS_ADVICE}"
        )
    if _checks_the_vip_itself(vip):
        raise SettingsError(
            f"{where}: the check asks {vip.address} itself, which no machine has before its check"
            " succeeds; ask 127.0.0.1 or ::1"
        )


def explain_empty_check(vips: Sequence[VipSettings]) -> str:
    """Return a warning if a check is empty, as after a variable that was not set; otherwise ""."""
    if addresses := ", ".join(str(vip.address) for vip in vips if vip.has_empty_check):
        return f"--vips-file: the check of {addresses} is empty; write one, or remove the key"
    return ""


def find_without_effect(settings: Settings, vips: Sequence[VipSettings]) -> Iterator[str]:
    """Yield a warning for each setting that does not do what its user wants."""
    if why := explain_empty_check(vips):
        yield why
    any_check = next((vip.check for vip in vips if vip.check), None)  # --vips-file can have the checks
    # This finds flags whose `needs` is not met, and unexpanded variables.  {}: no environment variables.
    yield from find_mistakes(replace(settings, check=any_check), {})


def _checks_the_vip_itself(vip: VipSettings) -> bool:
    """Return whether a check connects to the VIP.  A host name is not resolved, and never matches."""
    if vip.check is not None and not isinstance(vip.check, CommandCheck):
        with suppress(ValueError):
            return ip_address(vip.check.host) == vip.address
    return False


def _read_vips(file: Path) -> list[VipSettings]:
    import yaml  # 2 MiB of memory, only if there is a file

    try:
        with file.open("rb") as opened:
            content = opened.read(_MAX_FILE + 1)
        if len(content) > _MAX_FILE:
            raise SettingsError(f"--vips-file: {file}: more than {_MAX_FILE} bytes")
        document = yaml.safe_load(io.BytesIO(content))  # with a stream, errors quote no line or password
    except OSError as problem:
        raise SettingsError(f"--vips-file: {file}: {problem.strerror}") from None
    except yaml.YAMLError as problem:
        raise SettingsError(f"--vips-file: {file}: {problem}") from None
    if not isinstance(document, list):
        raise SettingsError(f"--vips-file: {file}: a list of entries with `address` and `check` is required")
    return [_read_vip(f"--vips-file: {file}: entry {n}", entry) for n, entry in enumerate(document, 1)]


def _read_vip(where: str, entry: object) -> VipSettings:
    if not isinstance(entry, dict) or not {"address"} <= entry.keys() <= {"address", "check"}:
        raise SettingsError(f"{where}: needs `address`, may have `check`, and nothing else")
    check = entry.get("check")
    try:
        address = _host_address(str(entry["address"]))
        return VipSettings(
            address, parse_check(str(check)) if check else None, "check" in entry and not check
        )
    except ValueError as problem:
        raise SettingsError(f"{where}: {problem}") from None
