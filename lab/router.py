"""Runs a BGP router on the lab's LAN, for tests and the demo: FRR or BIRD in a network namespace.

The router distributes packets over all nodes that announce a VIP (ECMP).  It never opens BGP sessions itself,
because the tests are for sessions that the speakers open.  Its files are in the directory of the lab's run.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import socket
import time
from abc import ABC, abstractmethod
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any, Final

from lab.errors import LabError, NotPossible
from lab.host import netns
from lab.host.process import LabProcess, Processes
from lab.host.realtime import PRIORITY
from lab.lan import Host, Lan

TIMEOUT: Final = 15.0
"""Seconds within which a daemon must start, stop or respond."""
DAEMONS: Final = Path(os.environ.get("FRR_DIR", "/usr/lib/frr"))
"""FRR_DIR has the programs of another version of FRR, vtysh included."""
USER: Final = "frr"
REALTIME_PREFIX: Final = ("chrt", "--rr", str(PRIORITY))
"""Command prefix that gives the router real-time priority.

A router on a separate machine would not have to wait for a processor, and a long wait would end the BFD
sessions.  With `--fifo`, FRR's threads can starve each other after a connection is reset.
"""
NUMBER: Final = 120
"""Last part of the router's addresses.  The client's ARP requests use 128 to 191 (see `frames.py`)."""
NODES_ASN: Final = 64500
"""AS number of the lab's nodes."""
MARK: Final = "198.18.255.254"
"""An unused address.  `watch_fib` adds and removes a route to it, to check that the monitor has started."""
PATHS: Final = 16
"""Largest number of paths to one prefix.  It is higher than the number of nodes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Neighbour:
    """The settings of the router's BGP session with a node."""

    address: str
    asn: int
    password: str = field(default="", repr=False)
    bfd: tuple[int, int] | None = None
    """BFD interval in milliseconds, and multiplier.  If None, there is no BFD."""


@dataclass(frozen=True, slots=True)
class LearnedRoute:
    """A path to a prefix that the router has received."""

    next_hop: str
    local_pref: int | None
    communities: frozenset[str]
    """BGP communities such as `65000:1` or `65000:1:2`."""


def check(*programs: str) -> None:
    """Check that programs are installed.  Raises NotPossible with the name of a missing one."""
    for program in programs:
        if shutil.which(program, path=f"/usr/bin:/usr/sbin:/bin:/sbin:{DAEMONS}") is None:
            raise NotPossible(f"{program} is not installed (Debian packages frr and bird2)")


class Router(ABC):
    """A BGP router on the LAN.  All methods block for a short time."""

    is_realtime = True

    def __init__(
        self, lan: Lan, processes: Processes, directory: Path, name: str, number: int, asn: int
    ) -> None:
        """Connect the router to the LAN.  `number`: the last part of its addresses."""
        self.asn = asn
        self.host: Host = lan.plug_in(name, number)
        self._processes = processes
        self._home = directory / name
        self._home.mkdir(parents=True)
        # Like routers in a data centre, send all packets of a connection to the same node (layer 4 hash).
        netns.set_sysctls(
            self.host.netns, {"ipv4/fib_multipath_hash_policy": 1, "ipv6/fib_multipath_hash_policy": 1}
        )

    @property
    def address(self) -> str:
        return str(self.host.ipv4)

    def _with_priority(self, command: Sequence[str]) -> list[str]:
        return [*(REALTIME_PREFIX if self.is_realtime else ()), *command]

    @abstractmethod
    def start(self, neighbours: Sequence[Neighbour]) -> None:
        """Start the router with these neighbors, and wait until it accepts commands."""

    @abstractmethod
    def configure(self, neighbours: Sequence[Neighbour]) -> None:
        """Replace the neighbors.  Sessions with unchanged neighbors stay up."""

    @abstractmethod
    def known(self, prefix: str) -> list[LearnedRoute]:
        """Return the paths that the router has received for a prefix."""

    @abstractmethod
    def established(self) -> set[str]:
        """Return the addresses of all neighbors with an established session."""

    @abstractmethod
    def _all(self) -> list[LabProcess]: ...

    def signal(self, number: signal.Signals) -> None:
        """Send a signal to all daemons of the router."""
        for process in self._all():
            process.expected = True
            process.send(number)

    def stop(self) -> None:
        """Stop the router with SIGTERM, so that it removes its routes from the kernel."""
        self.signal(signal.SIGTERM)
        for process in self._all():
            process.popen.wait(TIMEOUT)

    def crash(self) -> None:
        self.signal(signal.SIGKILL)
        for process in self._all():
            process.popen.wait(TIMEOUT)

    def freeze(self) -> None:
        self.signal(signal.SIGSTOP)

    def thaw(self) -> None:
        self.signal(signal.SIGCONT)

    def fib(self) -> dict[str, frozenset[str]]:
        """Return the next hops of each prefix in the kernel, for BGP routes.

        The prefix of a single address has no length, as in `192.0.2.1`.
        """
        found: dict[str, frozenset[str]] = {}
        for family in ("-4", "-6"):
            for route in json.loads(netns.run("ip", "-j", family, "-n", self.host.netns, "route")):
                if route.get("protocol") in ("bgp", "bird"):
                    paths = route.get("nexthops") or [route]
                    hops = frozenset(
                        path.get("gateway") or path.get("via", {}).get("host", "") for path in paths
                    )
                    found[route["dst"]] = found.get(route["dst"], frozenset()) | hops
        return found

    def watch_fib(self, name: str) -> FibLog:
        """Start to record all changes of the kernel's routes."""
        command = ["ip", "-o", "-t", "monitor", "route"]
        process = self._processes.start(f"monitor-{name}", command, namespace=self.host.netns)
        process.expected = True
        log = FibLog(process)

        def listens() -> bool:
            """Change a test route, and return True if `ip monitor` has reported such a change."""
            netns.ip(self.host.netns, *(f"route {what} blackhole {MARK}" for what in ("replace", "delete")))
            return bool(log.events(MARK))

        _wait_for(listens, f"{process.name} to listen")
        return log


@dataclass(frozen=True, slots=True)
class FibLog:
    """The output of `ip monitor route` on the router."""

    process: LabProcess

    def events(self, prefix: str) -> list[str]:
        """Return the recorded changes of a route, one line for each."""
        text = self.process.log.read_text(encoding="utf-8", errors="replace")
        # `ip -t` writes the time in a separate line before each event
        return [
            line for line in text.splitlines() if re.search(rf"(^|\s|\]){re.escape(prefix)}(\s|/|$)", line)
        ]

    def stop(self) -> None:
        self.process.popen.kill()
        self.process.popen.wait(TIMEOUT)


class Frr(Router):
    """A router with FRR's daemons zebra, bgpd and bfdd."""

    def start(self, neighbours: Sequence[Neighbour]) -> None:
        self._neighbours = tuple(neighbours)
        self._daemons: dict[str, LabProcess] = {}
        # Otherwise only root may use the run's directory.
        for above in (self._home.parent, self._home.parent.parent):
            shutil.chown(above, group=USER)
            above.chmod(0o710)
        (self._home / "vtysh.conf").write_text("no service integrated-vtysh-config\n", encoding="ascii")
        for daemon in ("zebra", "bfdd", "bgpd"):
            self._start(daemon)
        self.do(*self._base(), *_lines(self.asn, self._neighbours))

    def _start(self, daemon: str) -> None:
        home = self._home
        config = home / f"{daemon}.conf"
        config.write_text("", encoding="ascii")
        for path in (home, config):  # the daemons drop root privileges
            shutil.chown(path, USER, USER)
        (home / f"{daemon}.vty").unlink(missing_ok=True)
        command = [str(DAEMONS / daemon), "--vty_socket", str(home), "-z", str(home / "zserv.api")]
        command += ["-i", str(home / f"{daemon}.pid"), "-f", str(config)]
        if daemon == "bfdd" and "--bfdctl" in netns.run(command[0], "--help"):  # FRR 10 has no such socket
            command += ["--bfdctl", str(home / "bfdd.sock")]
        name = f"{daemon}-{self.host.name}"
        self._daemons[daemon] = self._processes.start(
            name, self._with_priority(command), namespace=self.host.netns
        )
        _wait_for((home / f"{daemon}.vty").exists, f"{name} to listen")

    def _all(self) -> list[LabProcess]:
        return list(self._daemons.values())

    def _base(self) -> list[str]:
        return [
            f"router bgp {self.asn}",
            f"bgp router-id {self.host.ipv4}",
            "no bgp ebgp-requires-policy",
            "no bgp default ipv4-unicast",
            "bgp bestpath as-path multipath-relax",
            "bgp route-map delay-timer 1",
            *(
                line
                for family in ("ipv4", "ipv6")
                for line in (
                    f"address-family {family} unicast",
                    f"maximum-paths {PATHS}",
                    "exit-address-family",
                )
            ),
            "exit",
        ]

    def configure(self, neighbours: Sequence[Neighbour]) -> None:
        old, new = (
            {neighbour.address: neighbour for neighbour in self._neighbours},
            {neighbour.address: neighbour for neighbour in neighbours},
        )
        for address in old:
            if old[address] != new.get(address):
                self.do(f"router bgp {self.asn}", f"no neighbor {address}")
        self._neighbours = tuple(neighbours)
        changed = [neighbour for neighbour in neighbours if old.get(neighbour.address) != neighbour]
        if changed:
            self.do(*_lines(self.asn, changed))

    def do(self, *commands: str) -> None:
        """Run commands in FRR's configuration mode."""
        words = [word for command in ("configure", *commands) for word in ("-c", command)]
        self._vtysh(*words)

    def ask(self, command: str) -> Any:
        """Run a `show` command, and return its output, which is JSON."""
        return json.loads(self._vtysh("-c", f"{command} json") or "null")

    def known(self, prefix: str) -> list[LearnedRoute]:
        family = "ipv6" if ":" in prefix else "ipv4"
        output = self.ask(f"show bgp {family} unicast {prefix}") or {}
        return [
            LearnedRoute(
                _global(path["nexthops"]),
                path.get("locPrf"),
                frozenset(path.get("community", {}).get("list", ()))
                | frozenset(path.get("largeCommunity", {}).get("list", ())),
            )
            for path in output.get("paths", ())
        ]

    def neighbour(self, address: str) -> dict[str, Any]:
        output = self.ask(f"show bgp neighbors {address}") or {}
        return dict(output.get(address, {}))

    def established(self) -> set[str]:
        output = self.ask("show bgp neighbors") or {}
        return {name for name, one in output.items() if dict(one).get("bgpState") == "Established"}

    def _vtysh(self, *words: str) -> str:
        program = shutil.which("vtysh", path=DAEMONS) or "vtysh"
        command = [program, "--vty_socket", str(self._home), "--config_dir", str(self._home), *words]
        return netns.run(*command)


def _lines(asn: int, neighbours: Iterable[Neighbour]) -> list[str]:
    """Return FRR's configuration commands for these neighbors."""
    lines = [f"router bgp {asn}"]
    for neighbour in neighbours:
        at = f"neighbor {neighbour.address}"
        lines += [f"{at} remote-as {neighbour.asn}", f"{at} passive"]
        if neighbour.password:
            lines.append(f"{at} password {neighbour.password}")
        if neighbour.bfd is not None:
            lines.append(f"{at} bfd {neighbour.bfd[1]} {neighbour.bfd[0]} {neighbour.bfd[0]}")
        for family in ("ipv4", "ipv6"):
            lines += [f"address-family {family} unicast", f"{at} activate", "exit-address-family"]
    return [*lines, "exit"]


def _global(hops: Iterable[dict[str, Any]]) -> str:
    return next((str(hop["ip"]) for hop in hops if hop.get("scope", "global") == "global"), "")


class Bird(Router):
    """A router with BIRD 2."""

    def start(self, neighbours: Sequence[Neighbour]) -> None:
        self._control = self._home / "bird.ctl"
        self._config = self._home / "bird.conf"
        self._config.write_text(self._render(neighbours), encoding="ascii")
        self._control.unlink(missing_ok=True)
        command = ["bird", "-f", "-c", str(self._config), "-s", str(self._control)]
        name = f"bird-{self.host.name}"
        self._process = self._processes.start(name, self._with_priority(command), namespace=self.host.netns)
        _wait_for(self._control.exists, f"{name} to listen")

    def _all(self) -> list[LabProcess]:
        return [self._process]

    def configure(self, neighbours: Sequence[Neighbour]) -> None:
        self._config.write_text(self._render(neighbours), encoding="ascii")
        output = self.ask("configure")
        if "Reconfig" not in output:
            raise LabError(f"BIRD refused: {output}")

    def _render(self, neighbours: Iterable[Neighbour]) -> str:
        merge = f"merge paths yes limit {PATHS};"
        sessions = "".join(
            f"""
protocol bgp {_protocol(neighbour.address)} {{
  local {self.host.ipv4} as {self.asn}; neighbor {neighbour.address} as {neighbour.asn}; passive yes; direct;
  {f'password "{neighbour.password}";' if neighbour.password else ""}
  {_bird_bfd(neighbour.bfd)}
  error wait time 1, 5;
  ipv4 {{ import all; export none; }};
  ipv6 {{ import all; export none; }};
}}"""
            for neighbour in neighbours
        )
        return f"""router id {self.host.ipv4};
log stderr {{ error, fatal, bug }};
protocol device {{ scan time 1; }}
protocol direct {{ ipv4; ipv6; }}
protocol bfd {{ accept direct; }}
protocol kernel {{ {merge} ipv4 {{ import none; export where source = RTS_BGP; }}; }}
protocol kernel {{ {merge} ipv6 {{ import none; export where source = RTS_BGP; }}; }}
{sessions}
"""

    def ask(self, command: str) -> str:
        """Run a command of `birdc`, and return its output."""
        with socket.socket(socket.AF_UNIX) as sock:
            sock.settimeout(TIMEOUT)
            sock.connect(str(self._control))
            with sock.makefile("rb") as stream:
                stream.readline()
                sock.sendall(f"{command}\n".encode())
                text = ""
                for line in stream:
                    text += line.decode(errors="replace")
                    if re.match(rb"\d{4} ", line) and line[:1] in b"089":
                        break
        return text

    def known(self, prefix: str) -> list[LearnedRoute]:
        routes: list[LearnedRoute] = []
        for block in re.split(r"BGP\.origin", self.ask(f"show route {prefix} all"))[1:]:
            hop = re.search(r"BGP\.next_hop: (\S+)", block)
            preference = re.search(r"BGP\.local_pref: (\d+)", block)
            standard = re.search(r"BGP\.community: (.*)", block)
            large = re.search(r"BGP\.large_community: (.*)", block)
            pairs = re.findall(r"\((\d+),(\d+)\)", standard[1]) if standard else []
            triples = re.findall(r"\((\d+), ?(\d+), ?(\d+)\)", large[1]) if large else []
            texts = frozenset(":".join(community) for community in [*pairs, *triples])
            routes.append(
                LearnedRoute(hop[1] if hop else "", int(preference[1]) if preference else None, texts)
            )
        return routes

    def established(self) -> set[str]:
        up = re.findall(
            r"^(?:1002-| )?(n_\S+)\s+BGP\s+\S+\s+up\s.*Established", self.ask("show protocols"), re.MULTILINE
        )
        return {name.removeprefix("n_").replace("_", ".") for name in up}


@dataclass(frozen=True, slots=True)
class RouterKind:
    """A type of router."""

    make: type[Router]
    programs: tuple[str, ...]
    asn: int
    """AS number.  FRR has another one than the nodes (eBGP), BIRD the same (iBGP)."""


KINDS: Final = {
    "frr": RouterKind(Frr, ("zebra", "bgpd", "bfdd", "vtysh"), 65000),
    "bird": RouterKind(Bird, ("bird",), NODES_ASN),
}


def _protocol(address: str) -> str:
    return f"n_{IPv4Address(address)}".replace(".", "_")


def _bird_bfd(bfd: tuple[int, int] | None) -> str:
    if bfd is None:
        return ""
    return f"bfd {{ interval {bfd[0]} ms; multiplier {bfd[1]}; }};"


def _wait_for(condition: Any, what: str) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        if time.monotonic() > deadline:
            raise LabError(f"waited {TIMEOUT:g} s for {what}")
        time.sleep(0.02)
