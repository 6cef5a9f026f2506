"""Runs the routers FRR, BIRD and GoBGP for tests, in network namespaces that a bridge connects.

At the end of the `with` block, all processes and network namespaces are removed.  They belong to a run of the
lab, so the next run removes them if this process is killed.
"""

from __future__ import annotations

import itertools
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import IO, Any

import pytest

from lab.host import run_directory
from tests.tools.waiting import wait_until

_numbers = itertools.count()
FRR_DAEMONS = Path(os.environ.get("FRR_DIR", "/usr/lib/frr"))
"""FRR_DIR has the programs of another version of FRR, vtysh included."""


def need(*programs: str) -> None:
    """Fail if one of these programs is not installed."""
    where = f"{os.environ['PATH']}:/usr/sbin:/sbin:{FRR_DAEMONS}"
    missing = [program for program in programs if shutil.which(program, path=where) is None]
    if missing or os.geteuid() != 0:
        pytest.fail(f"needs root and {', '.join(missing) or 'no more'}: `make setup` as root installs it")


def ip(*words: str) -> None:
    subprocess.run(["ip", *words], check=True, capture_output=True)


class Rig:
    """A network of hosts.  Host `n` has the addresses 10.9.0.n and fd09::n on eth0."""

    def __init__(self, stack: ExitStack, workdir: Path) -> None:
        self._stack, self.workdir = stack, workdir
        self._run = stack.enter_context(run_directory.create())
        self.switch = self._run.netns("sw")
        self._add(self.switch)
        ip("-n", self.switch, "link", "add", "br0", "type", "bridge")
        ip("-n", self.switch, "link", "set", "br0", "up")

    def _add(self, name: str) -> None:
        ip("netns", "add", name)
        for knob in ("net.ipv6.conf.all.accept_dad=0", "net.ipv6.conf.default.accept_dad=0"):
            subprocess.run(["ip", "netns", "exec", name, "sysctl", "-qw", knob], check=True)
        ip("-n", name, "link", "set", "lo", "up")

    def host(self, number: int) -> str:
        name = self._run.netns(f"h{number}")
        self._add(name)
        port = f"v{number}"
        ip("link", "add", port, "netns", self.switch, "type", "veth", "peer", "name", "eth0", "netns", name)
        ip("-n", self.switch, "link", "set", port, "master", "br0", "up")
        ip("-n", name, "addr", "add", f"10.9.0.{number}/24", "dev", "eth0")
        ip("-n", name, "addr", "add", f"fd09::{number}/64", "dev", "eth0", "nodad")
        ip("-n", name, "link", "set", "eth0", "up")
        return name

    def link(self, one: str, other: str, device: str = "eth1") -> None:
        """Connect two hosts with a cable that has only link-local addresses."""
        ip("link", "add", device, "netns", one, "type", "veth", "peer", "name", device, "netns", other)
        for name in (one, other):
            ip("-n", name, "link", "set", device, "up")

    def callback(self, clean_up: Callable[[], object]) -> None:
        self._stack.callback(clean_up)

    def spawn(self, host: str, command: Sequence[str], **how: Any) -> subprocess.Popen[bytes]:
        process = subprocess.Popen(["ip", "netns", "exec", host, *command], **how)
        self._stack.callback(_end, process)
        return process

    def routes(self, host: str, *, six: bool = False) -> str:
        family = "-6" if six else "-4"
        shown = subprocess.run(
            ["ip", family, "-n", host, "route"], check=True, capture_output=True, text=True
        )
        return shown.stdout


def _end(process: subprocess.Popen[bytes]) -> None:
    if process.poll() is None:
        with suppress(ProcessLookupError):
            process.send_signal(signal.SIGCONT)
            process.terminate()
        try:
            process.wait(2)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait(2)


@contextmanager
def rig(workdir: Path) -> Iterator[Rig]:
    need("ip", "sysctl")
    with ExitStack() as stack:
        yield Rig(stack, workdir)


class Bird:
    """The router BIRD 2 on host `number`, with AS 65000.  It waits for sessions from 10.9.0.2 and fd09::2."""

    def __init__(
        self,
        rig: Rig,
        number: int,
        *,
        peer: str = "10.9.0.2",
        extra: str = "",
        local_as: int = 65000,
        fib: bool = True,
        more: str = "",
    ) -> None:
        need("bird")
        self.host = rig.host(number)
        self.control = rig.workdir / f"bird{number}.ctl"
        config = rig.workdir / f"bird{number}.conf"
        local = f"fd09::{number}" if ":" in peer else f"10.9.0.{number}"
        kernel = "".join(
            f"protocol kernel {{ {family} {{ import none; export all; }}; }}\n"
            for family in ("ipv4", "ipv6")
            if fib
        )
        config.write_text(f"""
            log "{rig.workdir}/bird{number}.log" all; router id 10.9.0.{number};
            protocol device {{ scan time 1; }}
            protocol direct {{ ipv4; ipv6; }}
            {kernel}
            protocol bfd {{ accept direct; interface "eth0" {{
                min rx interval 50 ms; min tx interval 50 ms; multiplier 3; }}; }}
            protocol bgp peer {{ local {local} as {local_as}; neighbor {peer} as 65001;
                connect delay time 1; connect retry time 1; error wait time 1, 5; debug {{ events }}; {extra}
                ipv4 {{ import all; export none; }}; ipv6 {{ import all; export none; }}; }}
            {more}
        """)
        self.process = rig.spawn(
            self.host, ["bird", "-f", "-c", str(config), "-s", str(self.control)], stderr=subprocess.DEVNULL
        )
        self.log = rig.workdir / f"bird{number}.log"
        wait_until(self.control.exists)

    def ask(self, command: str) -> str:
        """Send a command to BIRD's control socket and return the answer."""
        with socket.socket(socket.AF_UNIX) as sock:
            sock.settimeout(5)
            sock.connect(str(self.control))
            stream = sock.makefile("rb")
            stream.readline()
            sock.sendall(f"{command}\n".encode())
            text = ""
            for line in stream:
                text += line.decode()
                if re.match(rb"\d{4} ", line) and line[:1] in b"089":
                    break
            return text

    def count(self, protocol: str = "peer") -> int:
        text = self.ask(f"show route protocol {protocol} count")
        found = re.search(r"Total: (\d+) of", text) or re.search(r"(\d+) of", text)
        return int(found[1]) if found else 0

    def routes(self, protocol: str = "peer") -> str:
        return self.ask(f"show route protocol {protocol} all")


class FrrDaemons:
    """zebra, bgpd and bfdd on host `number`, without configuration."""

    bgpd_options: tuple[str, ...] = ()

    def __init__(self, rig: Rig, number: int) -> None:
        need("bgpd", "bfdd", "zebra", "vtysh")
        self._rig = rig
        self.host = rig.host(number)
        self.run_dir, self.config_dir = Path("/var/run/frr") / self.host, Path("/etc/frr") / self.host
        for home in (self.run_dir, self.config_dir):
            home.mkdir(parents=True)
            shutil.chown(home, "frr", "frr")
            rig.callback(partial(shutil.rmtree, home, ignore_errors=True))
        (self.config_dir / "vtysh.conf").write_text("service integrated-vtysh-config\n")
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        manager = ("mgmtd",) if (FRR_DAEMONS / "mgmtd").exists() else ()  # since FRR 9
        for daemon in (*manager, "zebra", "bgpd", "bfdd"):
            self.start(daemon)

    def start(self, daemon: str) -> None:
        options = self.bgpd_options if daemon == "bgpd" else ()
        quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        command = [str(FRR_DAEMONS / daemon), "-N", self.host, *options]
        self.processes[daemon] = self._rig.spawn(self.host, command, **quiet)
        wait_until((self.run_dir / f"{daemon}.vty").exists)


class Frr(FrrDaemons):
    """The router FRR on host `number`."""

    def __init__(self, rig: Rig, number: int, *, peers: str, asn: int = 65000) -> None:
        super().__init__(rig, number)
        config = self.config_dir / "frr.conf"
        config.write_text(f"""
bfd
 profile fast
  receive-interval 50
  transmit-interval 50
  detect-multiplier 3
 exit
exit
router bgp {asn}
 bgp router-id 10.9.0.{number}
 bgp log-neighbor-changes
 no bgp ebgp-requires-policy
 no bgp default ipv4-unicast
{peers}
""")
        shutil.chown(config, "frr", "frr")
        load = ["vtysh", "-N", self.host, "-b"]
        loaded = subprocess.run(load, capture_output=True, text=True, check=False)
        assert loaded.returncode == 0, loaded.stdout + loaded.stderr

    def ask(self, command: str) -> Any:
        """Run a `show` command and return its JSON output."""
        shown = subprocess.run(
            ["vtysh", "-N", self.host, "-c", f"{command} json"], capture_output=True, text=True, check=True
        )
        return json.loads(shown.stdout or "null")

    def do(self, *commands: str) -> None:
        words = [word for command in commands for word in ("-c", command)]
        subprocess.run(["vtysh", "-N", self.host, *words], capture_output=True, check=True)

    def neighbor(self, address: str = "10.9.0.2") -> dict[str, Any]:
        found = self.ask(f"show bgp neighbors {address}")
        return dict((found or {}).get(address, {}))

    def prefixes(self, family: str = "ipv4") -> set[str]:
        return set((self.ask(f"show bgp {family} unicast") or {}).get("routes", {}))


class Gobgp:
    """The router GoBGP on host `number`, with AS 65000."""

    def __init__(
        self,
        rig: Rig,
        number: int,
        *,
        families: Sequence[str] = ("ipv4", "ipv6"),
        neighbors: Mapping[str, str] | None = None,
    ) -> None:
        """Start gobgpd.  `neighbors` has lines of [neighbors.config] by the neighbor's address."""
        need("gobgpd", "gobgp")
        self.host = rig.host(number)
        config = rig.workdir / f"gobgp{number}.toml"
        safis = "".join(
            f'[[neighbors.afi-safis]]\n[neighbors.afi-safis.config]\nafi-safi-name = "{each}-unicast"\n'
            for each in families
        )
        described = "".join(
            f'[[neighbors]]\n[neighbors.config]\nneighbor-address = "{address}"\n{more}\n'
            "[neighbors.transport.config]\npassive-mode = true\n"
            "[neighbors.timers.config]\nhold-time = 9\nidle-hold-time-after-reset = 1\n"
            "[neighbors.graceful-restart.config]\nenabled = true\nrestart-time = 60\n" + safis
            for address, more in (neighbors or {"10.9.0.2": "peer-as = 65001"}).items()
        )
        config.write_text(f'[global.config]\nas = 65000\nrouter-id = "10.9.0.{number}"\n{described}')
        command = ["gobgpd", "-f", str(config), "--pprof-disable", "--api-hosts=127.0.0.1:50051"]
        self.process = rig.spawn(self.host, command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    def ask(self, *words: str) -> Any:
        command = ["ip", "netns", "exec", self.host, "gobgp", *words, "-j"]
        shown = subprocess.run(command, capture_output=True, text=True, check=False)
        try:
            return json.loads(shown.stdout)
        except ValueError:
            return None

    def prefixes(self, family: str = "ipv4") -> set[str]:
        return set(self.ask("global", "rib", "-a", family) or {})


class Announcer:
    """A process that runs `python -m bgp_lite announce`, with its input and output."""

    def __init__(
        self, rig: Rig, host: str, *arguments: str, peer_as: str = "65000", local_as: str = "65001"
    ) -> None:
        self.output = rig.workdir / f"announcer{next(_numbers)}.json"
        command = [sys.executable, "-m", "bgp_lite", "announce", "--json", "--local-as", local_as]
        command += ["--peer-as", peer_as, *arguments]
        with self.output.open("wb") as file:
            self.process = rig.spawn(host, command, stdin=subprocess.PIPE, stdout=file)
        rig.callback(self.stdin.close)

    @property
    def stdin(self) -> IO[bytes]:
        assert self.process.stdin is not None
        return self.process.stdin

    def say(self, *lines: str) -> None:
        self.stdin.write("".join(f"{line}\n" for line in lines).encode())
        self.stdin.flush()

    @property
    def events(self) -> list[dict[str, Any]]:
        return [json.loads(line) for line in self.output.read_text().splitlines() if line.endswith("}")]

    def states(self, peer: str = "") -> list[str]:
        return [e["new"] for e in self.events if e["event"] == "state" and e["peer"].startswith(peer)]

    def wait_up(self, count: int = 1) -> None:
        wait_until(lambda: self.states().count("ESTABLISHED") >= count)

    def whys(self) -> str:
        """Return the reasons in all events so far, one on each line."""
        return "\n".join(str(e["why"]) for e in self.events if "why" in e)

    def stop(self, sig: int = signal.SIGTERM) -> None:
        self.process.send_signal(sig)
        self.process.wait(15)


class FibMonitor:
    """Records all changes of the routes in a router's kernel."""

    MARK = "198.18.255.254"

    def __init__(self, rig: Rig, host: str) -> None:
        self._host = host
        self._output = rig.workdir / f"monitor-{host}-{next(_numbers)}.txt"
        with self._output.open("wb") as file:
            self.process = rig.spawn(host, ["ip", "monitor", "route"], stdout=file)
        # The monitor is ready when it has seen this change.
        wait_until(self._sees)

    def _sees(self) -> bool:
        for what in ("replace", "del"):
            ip("-n", self._host, "route", what, "blackhole", self.MARK)
        return self.MARK in self._output.read_text()

    def changes(self, net: str) -> list[str]:
        return [line for line in self._output.read_text().splitlines() if net in line]
