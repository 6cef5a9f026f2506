"""Tests FrrBackend with simulated daemons, on a simulated clock.

`frr.apply` gives the backend peers, by default all with the route `WEB`.  `peer()` is `tor` at 10.9.0.1, and
so is `peer("twin")`.  A daemon refuses each command that contains `frr.refused`, and replies to a `show`
command with the JSON or the text in `frr.shown`.  `frr.extras` has an operator's own lines (`bgpextras`).
`session` returns the backend's view of the session with `tor`.  `frr.changes` counts calls of the listener.
"""

from __future__ import annotations

import json
from types import SimpleNamespace

import pytest
import trio

from crier.kube.model.bfdprofile import BfdProfile
from speaker.controlplane.bgp.frr import open_frr, state
from speaker.controlplane.bgp.frr.backend import POLL_INTERVAL, RETRY_INTERVAL, FrrBackend, FrrPaths
from speaker.controlplane.bgp.frr.changes import BFDD, BGPD, ZEBRA, Block
from speaker.controlplane.bgp.frr.render import NEXT_HOP_TRACKING
from speaker.controlplane.bgp.frr.vty import Response, Vty, VtyError
from tests.speaker.controlplane.bgp.frr.fake import FakeBgpd
from tests.speaker.controlplane.bgp.frr.rig import apply, paths, peer, session
from tests.speaker.controlplane.lab import settings

WEB = "203.0.113.9/32"
ROUTES, SPINE, FAST = paths(WEB), peer("spine", "10.9.0.3"), BfdProfile(name="fast")
UP_SINCE = 1_800_000_000
UP = {"bgpState": "Established", "bgpTimerUpEstablishedEpoch": UP_SINCE}
MOMENT = POLL_INTERVAL / 10


class Frr:
    """The daemons, and a backend that uses them."""

    def __init__(self, run_dir):
        self.paths = FrrPaths(run_dir, run_dir / "frr.conf", run_dir / "reloader.pid")
        self.bgpd, self.received, self.shown = FakeBgpd(), [], {}
        self.refused, self.extras, self.changes = "nothing", "", []
        self.backend = FrrBackend(
            self.paths, changed=lambda: self.changes.append(1), extra_lines=lambda: self.extras
        )
        self._section = ()

    async def connect(self, socket):
        async def execute_many(commands):
            await trio.lowlevel.checkpoint()
            if self.bgpd is None:
                raise VtyError("it has ended")
            return [self._execute(socket.stem, command) for command in commands]

        return SimpleNamespace(name=socket.stem, execute_many=execute_many, aclose=trio.lowlevel.checkpoint)

    def _execute(self, daemon, command):
        if command == "show running-config":
            return Response(self.bgpd.running_config() if daemon == BGPD else "", 0)
        if command.startswith("show"):
            shown = self.shown.get(command, {})
            return Response(shown if isinstance(shown, str) else json.dumps(shown), 0)
        if command in ("end", "configure terminal"):
            self._section = ()
            return Response("", 0)
        self.received.append(command)
        if self.refused in command:
            return Response("% no", 1)
        opens = command.startswith(("router bgp", "route-map", "address-family"))
        if opens:  # only an address-family is nested, in the first section
            self._section = (*self._section[: command.startswith("address-family")], command)
        if daemon == BGPD:
            self.bgpd.apply(Block(BGPD, self._section, () if opens else (command,)))
        return Response("", 0)

    async def apply(self, *peers, routes=ROUTES):
        """Return the commands that the daemons get at once."""
        self.received = []
        apply(self.backend, peers, routes)
        await trio.sleep(MOMENT)
        return self.received

    async def report(self, neighbor, bfd="down"):
        """Let the daemons show this state of the sessions with `tor`, and return the backend's view."""
        self.shown[state.SHOW_NEIGHBORS] = {"default": {"10.9.0.1": neighbor}}
        self.shown[state.SHOW_BFD.format("default")] = [{"peer": "10.9.0.1", "status": bfd}]
        await trio.sleep(POLL_INTERVAL)
        return session(self.backend)

    def list_routes(self):
        return {address: list(routes) for (_, address), routes in self.bgpd.announced_routes().items()}


@pytest.fixture
async def frr(tmp_path, monkeypatch, virtual_clock, nursery):
    frr = Frr(tmp_path)
    for daemon in (BGPD, BFDD, ZEBRA):
        frr.paths.socket(daemon).touch()
    monkeypatch.setattr(Vty, "open", frr.connect)
    monkeypatch.setenv("PATH", str(tmp_path))  # without vtysh
    nursery.start_soon(frr.backend.run)
    await trio.sleep(MOMENT)
    return frr


async def test_each_change_is_sent_at_once_and_only_once(frr):
    await frr.apply(peer())
    assert frr.list_routes() == {"10.9.0.1": [WEB]}
    frr.changes.clear()
    assert await frr.apply(peer()) == frr.changes == []
    await frr.apply(peer(), SPINE, routes={"spine": ROUTES})  # no routes for `tor`
    assert frr.list_routes() == {"10.9.0.1": [], "10.9.0.3": [WEB]}
    assert frr.changes
    await frr.apply(peer())
    frr.extras = "ip forwarding"
    assert set(await frr.apply(peer())) == {"ip forwarding"}
    frr.backend.set_meds({"tor": 7})  # the MED of the routes to `tor`; "soft out" sends them again
    await trio.sleep(MOMENT)
    assert frr.received[-2:] == ["set metric 7", "clear bgp vrf default ipv4 unicast 10.9.0.1 soft out"]


async def test_only_peers_with_graceful_restart_outlive_the_speaker(frr):
    await frr.apply(peer(graceful_restart=True), SPINE)
    await frr.backend.close()
    await frr.apply(SPINE)  # a closed backend ignores this
    assert frr.list_routes() == {"10.9.0.1": [WEB]}


async def test_a_refused_peer_is_removed_and_does_not_affect_others(frr):
    frr.refused = "password"
    await frr.apply(peer(password=b"secret"), SPINE, peer("twin"))
    assert await frr.apply(peer(password=b"secret"), SPINE, peer("twin")) == []  # no retry yet
    assert frr.list_routes() == {"10.9.0.3": [WEB]}
    view = await frr.report(UP)  # a refused peer is Idle, whatever bgpd shows
    assert (view.state, view.last_error) == ("Idle", "FRR refuses 'neighbor 10.9.0.1 password ***': no")
    assert session(frr.backend, "spine").last_error == ""
    assert "already exists (tor)" in session(frr.backend, "twin").last_error


async def test_a_refused_peer_works_as_soon_as_it_is_corrected(frr):
    frr.refused = "password"
    await frr.apply(peer(password=b"secret"))
    await frr.apply(peer())
    view = await frr.report(UP)
    assert (view.state, view.last_error) == ("Established", "")


@pytest.mark.parametrize(
    "refused", ["timers", "log-neighbor-changes", "ip forwarding"], ids=["peer", "router", "bgpextras"]
)
async def test_a_refused_command_is_tried_again_although_the_routes_keep_changing(frr, refused):
    frr.refused, frr.extras = refused, "ip forwarding"
    await frr.apply(peer())
    await trio.sleep(RETRY_INTERVAL / 2)
    await frr.apply(peer(), routes={})
    assert refused in session(frr.backend).last_error
    frr.refused = "nothing"
    await trio.sleep(RETRY_INTERVAL / 2 + POLL_INTERVAL)
    assert (frr.list_routes(), session(frr.backend).last_error) == ({"10.9.0.1": []}, "")


@pytest.mark.parametrize(
    ("neighbor", "bfd", "error"),
    [
        pytest.param(UP, "down", "", id="established before BFD"),
        pytest.param({"bgpState": "Active"}, "up", "", id="connecting"),
        pytest.param({"bgpState": "Active"}, "down", "BFD", id="waiting for BFD"),
        pytest.param({"bgpState": "Active", "lastResetDueTo": "No route"}, "down", "No route", id="failed"),
        pytest.param(
            UP | {"neighborCapabilities": {"multiprotocolExtensions": {"ipv6Unicast": {}}}},
            "up",
            "IPv4",
            id="the router takes no IPv4 routes",
        ),
    ],
)
async def test_a_session_shows_its_state_and_the_most_relevant_error(frr, neighbor, bfd, error):
    await frr.apply(peer(bfd=FAST))
    view = await frr.report(neighbor, bfd)
    assert (view.state, view.bfd) == (neighbor["bgpState"], bfd.title())
    assert error in view.last_error if error else not view.last_error


async def test_a_session_keeps_its_start_time_until_it_is_a_new_one(frr):
    await frr.apply(peer())
    for shown, wanted in ((0, 0), (1, 0), (9, 9)):  # FRR rounds, so a second later is the same session
        view = await frr.report(UP | {"bgpTimerUpEstablishedEpoch": UP_SINCE + shown})
        assert view.since == UP_SINCE + wanted
    down = await frr.report({"bgpState": "Active"})
    assert (down.since not in (view.since, None), down.last_error) == (True, "")
    assert await frr.report({"bgpState": "Active"}) == down


async def test_the_listener_hears_of_a_new_state_but_not_of_new_counters(frr):
    await frr.apply(peer())
    frr.changes.clear()
    for updates in (1, 2, 3):
        view = await frr.report(UP | {"messageStats": {"updatesSent": updates}})
        assert (view.counters["updates_total"], len(frr.changes)) == (updates, 1)


@pytest.mark.parametrize(
    ("flag", "level"),
    [
        pytest.param("--log-level=warn", "warnings", id="that of the speaker"),
        pytest.param("--frr-logging-level=errors", "errors", id="its own"),
    ],
)
async def test_frr_gets_a_log_level(frr, nursery, flag, level):
    flags = ("--bgp-type=frr", f"--frr-run-dir={frr.paths.run_dir}", flag)
    # A second backend, made from flags, without API client, listener or extra lines.
    nursery.start_soon(open_frr(settings("iris1", *flags), None, lambda: None, lambda: "").run)
    await trio.sleep(MOMENT)
    assert f"log stdout {level}" in frr.received


async def test_without_bgpd_the_state_is_unknown_and_a_new_bgpd_gets_everything(frr, caplog):
    await frr.apply(peer())
    await frr.report(UP)
    frr.bgpd = None
    await trio.sleep(10 * POLL_INTERVAL)
    assert (session(frr.backend).state, session(frr.backend).last_error) == ("Idle", "it has ended")
    assert caplog.messages.count("frr_unreachable") == 1
    frr.bgpd = FakeBgpd()
    await trio.sleep(10 * POLL_INTERVAL)
    assert frr.list_routes() == {"10.9.0.1": [WEB]}


async def test_invalid_json_is_logged_once_and_the_reconnects_back_off(frr, caplog):
    await frr.apply(peer())
    frr.shown[state.SHOW_NEIGHBORS] = "{"
    await trio.sleep(10 * POLL_INTERVAL)
    frr.received.clear()
    await trio.sleep(POLL_INTERVAL)
    assert frr.received.count(NEXT_HOP_TRACKING[0]) <= 1, "each connection begins with this command"
    assert "not understood" in session(frr.backend).last_error
    assert caplog.messages.count("frr_unreachable") == 1
    frr.shown.clear()
    await trio.sleep(10 * POLL_INTERVAL)
    assert session(frr.backend).last_error == ""
    frr.received.clear()
    frr.shown[state.SHOW_NEIGHBORS] = "{"
    await trio.sleep(2 * POLL_INTERVAL)
    assert frr.received.count(NEXT_HOP_TRACKING[0]) > 1, "a new series of failures begins with short pauses"


@pytest.mark.parametrize("has_socket", [False, True])
@pytest.mark.parametrize("has_reloader", [False, True])
def test_only_the_reloader_is_too_slow_for_a_med(tmp_path, has_socket, has_reloader):
    """Without bgpd's socket, the backend writes frr.conf, which MetalLB's reloader needs seconds to apply."""
    frr = Frr(tmp_path)
    for file, exists in ((frr.paths.socket(BGPD), has_socket), (frr.paths.reloader_pid_file, has_reloader)):
        if exists:
            file.touch()
    assert bool(frr.backend.explain_no_med()) == (has_reloader and not has_socket)  # "": fit for a failover
