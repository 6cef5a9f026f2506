"""Tests which routes `announce` sends while services fail, recover and are disabled by a file.

A `Service` is a health check, a disable file, or both, with the routes that depend on it.  Those are
announced only once it is known to work.  `service.checked("")` reports a success, and any other text a
failure.  `set_disabled(exists, now, graceful)` reports the file; routes then carry GRACEFUL_SHUTDOWN for
`graceful` seconds before they are withdrawn.  `table.update` applies this to `rib.wanted`, the routes to
announce.  `BASE` has the path attributes of every route.  The command's input line "+ PREFIX" announces, and
"- PREFIX" withdraws; `read_options` announces the values of `--prefix`.
"""

from __future__ import annotations

import argparse
import errno
import gc
import json
import random
import socket
import subprocess
import sys
import threading
from collections.abc import AsyncIterator
from contextlib import ExitStack
from pathlib import Path as FilePath

import pytest
import trio
from trio.testing import MockClock

from bgp_lite import Path, PeerConfig, UsageError, parse_community, parse_prefix
from bgp_lite.adj_rib_out import AdjRibOut
from bgp_lite.bfd.driver import Driver as BfdDriver
from bgp_lite.bfd.session import Profile
from bgp_lite.cli import announce, health
from bgp_lite.cli.report import Report
from bgp_lite.cli.routes import Routes, Service
from bgp_lite.cli.text import read_password
from bgp_lite.wire.attributes import graceful_shutdown_path
from bgp_lite.wire.codec import Framer, decode_update, encode
from bgp_lite.wire.messages import Keepalive, Type
from tests.bgp_lite.simulated_router import ROUTER_OPEN

WEB, DNS = parse_prefix("192.0.2.80"), parse_prefix("192.0.2.53")
BASE = Path((parse_community("no-export"),))  # type: ignore[arg-type]


class Table:
    def __init__(self, check: str = "", disable_file: str = "") -> None:
        """Collect each new service.  `check` and `disable_file` apply to routes that name none."""
        self.rib = AdjRibOut()
        self.services: list[Service] = []
        self.routes = Routes([self.rib], BASE, check, disable_file, self.services.append)

    def update(self, service: Service, now: float = 0) -> None:
        service.update(now)
        self.routes.export(service)


def test_each_route_follows_its_own_check() -> None:
    table = Table(check="tcp://127.0.0.1:80")
    table.routes.read_options(["192.0.2.80", "192.0.2.81"])
    table.routes.read_line("+ 192.0.2.53 'check=/usr/bin/check-dns -q' community=64500:53")
    web, dns = table.services
    assert not table.rib.wanted
    dns.checked("")
    table.update(dns)
    path = Path((*BASE.communities, 64500 << 16 | 53))
    assert table.rib.wanted == {DNS: path}
    web.checked("")
    table.update(web)
    dns.checked("exit status 1")
    table.update(dns)
    assert table.rib.wanted == dict.fromkeys((WEB, parse_prefix("192.0.2.81")), BASE)
    assert (dns.state, dns.why) == ("DOWN", "exit status 1")


def test_a_route_can_change_its_service() -> None:
    table = Table()
    table.routes.read_line("+ 192.0.2.80 check=tcp://127.0.0.1:80")
    table.routes.read_line("+ 192.0.2.80")
    (web,) = table.services
    assert table.rib.wanted == {WEB: BASE}
    table.update(web)
    assert not web.routes, "its task ends"  # the second line removed the check, which then stops running
    assert table.rib.wanted == {WEB: BASE}
    table.routes.read_line("+ 192.0.2.80 check=tcp://127.0.0.1:80")
    table.routes.read_line("- 192.0.2.80")
    web.checked("")
    table.update(web)
    assert not table.rib.wanted


def test_a_file_withdraws_a_route_gracefully() -> None:
    table = Table(disable_file="/run/maintenance")
    table.routes.read_line("+ 192.0.2.80")
    (web,) = table.services
    table.update(web)
    assert table.rib.wanted == {WEB: BASE}
    web.set_disabled(True, 10, 5)
    table.update(web, 14.9)
    assert table.rib.wanted == {WEB: graceful_shutdown_path(BASE)}
    table.update(web, 15)
    assert not table.rib.wanted
    assert (web.state, web.why) == ("DISABLED", "/run/maintenance exists")
    web.set_disabled(False, 20, 5)
    table.update(web, 20)
    assert table.rib.wanted == {WEB: BASE}


def test_a_failed_or_new_service_is_disabled_at_once() -> None:
    table = Table("tcp://127.0.0.1:80", "/run/maintenance")
    table.routes.read_line("+ 192.0.2.80")
    (web,) = table.services
    # The routes were never announced, so there is no graceful shutdown.
    web.set_disabled(True, 0, 5)
    web.checked("")
    table.update(web, 1)
    assert not table.rib.wanted
    web.set_disabled(False, 10, 5)
    table.update(web, 10)
    # The check fails during the graceful shutdown, which ends it early.
    web.set_disabled(True, 20, 5)
    web.checked("refused")
    table.update(web, 21)
    assert not table.rib.wanted


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("+ 192.0.2.80 check=/usr/bin/check -q", "'-q': expected community, .* quote an option"),
        ("+ 192.0.2.80 check=check-web", "check: 'check-web' is no URL"),
        ("+ 192.0.2.80 'check=/bin/true", "No closing quotation"),
        ("* 192.0.2.80", "a line is"),
    ],
)
def test_an_invalid_line_is_refused(line: str, error: str) -> None:
    with pytest.raises(UsageError, match=error):
        Table().routes.read_line(line)


def test_the_command_follows_a_port_and_a_file(tmp_path: FilePath) -> None:
    """The test plays the router and the service."""
    file = tmp_path / "maintenance"
    with ExitStack() as ended:
        router = ended.enter_context(socket.create_server(("127.0.0.1", 0)))
        service = ended.enter_context(socket.create_server(("127.0.0.1", 0)))
        port = service.getsockname()[1]
        words = ["--peer", "127.0.0.1", "--port", str(router.getsockname()[1]), "--peer-as", "65000"]
        words += [
            "--local-as",
            "65001",
            "--hold",
            "0",
            "--graceful-shutdown",
            "0",
            "--disable-file",
            str(file),
        ]
        words += ["--prefix", "192.0.2.80", "--check", f"tcp://127.0.0.1:{port}", "--check-interval", "0.1"]
        command = [sys.executable, "-m", "bgp_lite", "announce", "--json", *words]
        announcer = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        ended.enter_context(announcer)
        ended.callback(announcer.kill)
        timer = threading.Timer(60, announcer.kill)  # ends the test if the process hangs
        timer.start()
        ended.callback(timer.cancel)
        peer = ended.enter_context(router.accept()[0])
        peer.sendall(encode(ROUTER_OPEN) + encode(Keepalive()))
        framer = Framer()

        def next_route() -> str:
            """Return the next announced or withdrawn prefix, with a sign before it."""
            while True:
                while (frame := framer.next_frame()) is not None:
                    if frame[0] is Type.UPDATE:
                        update = decode_update(frame[1])
                        for sign, prefixes in (("+", update.announced), ("-", update.withdrawn)):
                            if prefixes:
                                return sign + str(prefixes[0])
                framer.feed(peer.recv(4096) or pytest.fail("the announcer has ended"))

        assert next_route() == "+192.0.2.80/32"
        file.touch()
        assert next_route() == "-192.0.2.80/32"
        file.unlink()
        assert next_route() == "+192.0.2.80/32"
        service.close()
        assert next_route() == "-192.0.2.80/32"
        announcer.terminate()
        events = map(json.loads, announcer.communicate()[0].splitlines())
        states = [event["new"] for event in events if event["event"] == "health"]
        assert states == ["UP", "DISABLED", "UP", "DOWN"]
        assert announcer.returncode == 0


async def test_routes_are_hidden_from_the_garbage_collector_before_bfd_has_found_its_router(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A long collection delays BFD, which `Profile()` enables.  With `interface`, no router is known yet."""

    async def stdin() -> AsyncIterator[str]:
        yield "\n"

    frozen: list[bool] = []
    monkeypatch.setattr(announce, "_read_stdin", stdin)
    monkeypatch.setattr(gc, "freeze", lambda: frozen.append(True))
    config = PeerConfig(interface="lo", local_as=65001, peer_as=65000, router_id="192.0.2.1")
    report = Report(as_json=True)
    peer = announce._Peer(config, report, BfdDriver(rng=random.Random(0)), Profile())
    await announce._read_lines([peer], report, Routes([peer.session.rib], Path(), "", "", lambda _: None))
    assert frozen


def test_comments_are_ignored_and_a_route_needs_no_plus_sign() -> None:
    table = Table()
    for line in (
        "# Ada's servers",
        "192.0.2.53  # it's DNS",
        "+ 192.0.2.80 'check=/bin/a #1' disable-file=/b#c # d",
    ):
        table.routes.read_line(line)
    assert table.rib.wanted.keys() == {DNS}  # the other route waits for its check
    assert [(each.name, each.disable_file) for each in table.services] == [("/bin/a #1", "/b#c")]


def test_the_name_of_a_service_has_no_password() -> None:
    table = Table(check="http://me:secret@db:80/")
    table.routes.read_line("+ 192.0.2.80")
    assert table.services[0].name == "http://***@db:80/"


def test_a_password_in_utf_16_is_refused_instead_of_misread(tmp_path: FilePath) -> None:
    (tmp_path / "file").write_text("secret", encoding="utf-16")
    with pytest.raises(UsageError, match="save it as UTF-8"):
        read_password(tmp_path / "file")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
async def test_passwords_and_routes_are_read_with_a_byte_order_mark_and_with_any_line_ends(
    encoding: str, end: str, tmp_path: FilePath, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "file"
    # A file's only line is the password, even if it begins with "#".
    for text, password in ((f"# router{end}pass word{end}{end}", b"pass word"), (f"#1{end}", b"#1")):
        file.write_bytes(text.encode(encoding))
        assert read_password(file) == password
    file.write_bytes(f"+ 192.0.2.80{end}+ 192.0.2.53".encode(encoding))
    with pytest.raises(UsageError, match="2 lines with a password"):
        read_password(file)
    table, chunks = Table(), [b"", file.read_bytes()]
    monkeypatch.setattr(announce, "os", argparse.Namespace(read=lambda *_: chunks.pop()))
    monkeypatch.setattr(announce.anyio, "wait_readable", trio.sleep)  # stdin is 0, so this sleeps 0 s
    await announce._read_lines([], Report(as_json=True), table.routes)
    assert table.rib.wanted.keys() == {WEB, DNS}


@pytest.mark.parametrize(
    ("line", "stays_open", "complete_at"),
    [
        ("+ 192.0.2.80", 0, 10),
        ("+ 192.0.2.80", 999, 15),
        ("+ 192.0.2.80 check=/bin/a", 0, 12),
        ("#", 999, 120),
    ],
)
async def test_the_end_of_rib_waits_for_the_input_and_its_checks(
    line: str, stays_open: int, complete_at: int, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The line comes at 10 s; a check takes 2 s.  An open stdin gets 5 s more, or 120 s without routes."""

    async def stdin() -> AsyncIterator[str]:
        await trio.sleep(10)
        yield f"{line}\n"
        await trio.sleep(stays_open)

    async def slow_check(*_: object) -> str:
        await trio.sleep(2)
        return ""

    monkeypatch.setattr(announce, "_read_stdin", stdin)
    monkeypatch.setattr(health, "run_once", slow_check)
    parser = argparse.ArgumentParser()
    announce.add_parser(parser.add_subparsers())
    arguments = parser.parse_args(["announce", "--peer-as=1", "--local-as=2", "--graceful-restart"])
    config = PeerConfig(peer="127.0.0.1", passive=True, local_as=2, peer_as=1, router_id="192.0.2.1")
    report = Report(as_json=True)
    peer = announce._Peer(config, report, BfdDriver(rng=random.Random(0)), None)
    async with trio.open_nursery() as tasks:
        tasks.start_soon(announce._run_sessions, [peer], report, Path(), arguments)
        await trio.sleep(complete_at - 0.1)
        assert not peer.session.rib.is_complete  # so the end-of-RIB is held back
        await trio.sleep(0.2)
        assert peer.session.rib.is_complete
        tasks.cancel_scope.cancel()


def test_the_command_waits_for_the_network_but_not_for_each_router(monkeypatch: pytest.MonkeyPatch) -> None:
    """A session's router ID is its source address.  192.0.2.1 stays unreachable, and gets the other's ID."""
    pauses: list[float] = []

    def source_address(peer: str, *_: object) -> str:
        if len(pauses) < 3 or peer == "192.0.2.1":
            raise OSError("Network is unreachable")
        return "192.0.2.9"

    monkeypatch.setattr(announce, "time", argparse.Namespace(sleep=pauses.append))
    monkeypatch.setattr(announce.addresses, "source_address", source_address)
    configs = [PeerConfig(peer=f"192.0.2.{n}", local_as=2, peer_as=1, router_id="0.0.0.1") for n in (1, 2)]
    found = announce._wait_for_router_ids(configs, Report(as_json=True))
    assert [config.router_id for config in found] == ["192.0.2.9"] * 2


async def test_bfd_waits_for_the_network_but_not_for_its_port(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The attempts fail with ENODEV, with ENETUNREACH and with EADDRINUSE.  Only the last error is raised."""
    errors = [errno.EADDRINUSE, errno.ENETUNREACH, errno.ENODEV]

    def add(*_: object) -> None:
        raise OSError(errors.pop(), "refused")

    bfd = BfdDriver(rng=random.Random(0))
    monkeypatch.setattr(bfd, "add", add)
    config = PeerConfig(peer="192.0.2.1", local_as=2, peer_as=1, router_id="192.0.2.9")
    with pytest.raises(OSError, match=f"Errno {errno.EADDRINUSE}"):
        await announce._Peer(config, Report(as_json=True), bfd, Profile()).start_bfd_when_possible()
