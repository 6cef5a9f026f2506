"""Tests that the BPF program of connection persistence is first at an interface, and leaves others alone.

A network plugin's program would reset connections that it does not know.  `LoadedProgram` loads two *copies*
of ours, so that one can go to the front before the other is detached.  Each test gets eth0 of a new network
namespace, with tcx and with classic tc.  `put_first` attaches the program, and returns where it was before:
after `FIRST`, `MISSING` and `OVERTAKEN` it is first, and `BEHIND` means that it cannot be.  A state file
lists the programs of an installation (one deployment of Crier), so that `leftovers` removes only these.
"""

from __future__ import annotations

import socket
from contextlib import ExitStack, closing

import pytest
from msgspec.structs import replace

from crier.net.ebpf.hooks import ClassicTc, Direction, Tcx, has_tcx
from lab.host import netns
from speaker.features.persistence.kernel import leftovers
from speaker.features.persistence.kernel.attachments import Attachments, Position
from speaker.features.persistence.kernel.state_file import State, StateFile, read
from speaker.installation import Installation
from speaker.ipc.messages import LanLink
from tests.speaker.features.persistence.programs import LoadedProgram
from tests.speaker.lan import lan

pytestmark = pytest.mark.root
HOOKS = [Tcx, ClassicTc] if has_tcx() else [ClassicTc]
"""Linux before 6.6 has no tcx."""


@pytest.fixture(scope="module")
def copies():
    """The programs of three loads: for a speaker, for another one, and to play a network plugin."""
    with ExitStack() as stack:
        made = [
            stack.enter_context(closing(LoadedProgram("a", LanLink(1, "lo", bytes(6)), can_overtake=True)))
            for _ in range(3)
        ]
        yield [each.program.copies for each in made]


class Interface:
    def __init__(self, station, kind, copies, directory):
        self.station, self.kind, self._copies = station, kind, copies
        self.index = self.run(socket.if_nametoindex, "eth0")
        self.hook = kind(self.index, Direction.INGRESS)
        self.installation = Installation("crier-one", "node", directory, directory)
        self.plugin = copies[2][0].ingress  # the third load, its first copy

    def run(self, function, *arguments, **more):
        return netns.inside(self.station.namespace, lambda: function(*arguments, **more))

    def start_speaker(self, number=0, installation=None):
        """Record the programs of load `number` in the state file.  Only `put_first` attaches them."""
        installation = installation or self.installation
        made = Attachments(installation, self._copies[number], use_tcx=self.kind is Tcx)
        file = StateFile(installation.state_file)
        file.update(programs=file.state.programs | made.ids, interfaces=frozenset([self.index]))
        return made

    def put_first(self, attachments):
        return self.run(attachments.put_first, self.index)

    def add_plugin(self):
        self.run(self.hook.attach, self.plugin, "plugin")  # in front, as a plugin would

    def list_ids(self):
        return [each.id for each in self.run(self.hook.list_programs)]


@pytest.fixture(params=HOOKS)
def interface(request, copies, tmp_path):
    with lan(["a"]) as (station,):
        yield Interface(station, request.param, copies, tmp_path)


def test_the_program_goes_before_a_plugin_and_stays_there(interface):
    interface.add_plugin()
    ours = interface.start_speaker()
    assert [interface.put_first(ours) for _ in range(2)] == [Position.MISSING, Position.FIRST]
    first, second = interface.list_ids()
    assert (first in ours.ids, second) == (True, interface.plugin.id)


def test_the_program_overtakes_a_later_one_without_a_gap(interface, monkeypatch):
    ours, seen, detach = interface.start_speaker(), [], interface.kind.detach
    interface.put_first(ours)
    interface.add_plugin()
    # After each detach, `seen` gets the program that is first at that moment.
    monkeypatch.setattr(
        interface.kind,
        "detach",
        lambda hook, each: (detach(hook, each), seen.extend(hook.list_programs()[:1])),
    )
    assert [interface.put_first(ours) for _ in range(2)] == [Position.OVERTAKEN, Position.FIRST]
    assert [each.id in ours.ids for each in seen] == [True]
    assert interface.list_ids()[1:] == [interface.plugin.id]


def test_a_speaker_removes_its_predecessor_and_nothing_else(interface):
    interface.put_first(interface.start_speaker(0))
    interface.add_plugin()
    ours = interface.start_speaker(1)
    interface.put_first(ours)
    interface.run(leftovers.remove_programs, interface.installation, [interface.index], keep=ours.ids)
    first, *others = interface.list_ids()
    assert (first in ours.ids, others) == (True, [interface.plugin.id])
    interface.run(leftovers.remove_all, interface.installation)
    assert interface.list_ids() == [interface.plugin.id]


def test_two_installations_neither_overtake_nor_remove_each_other(interface):
    one, two = (
        interface.start_speaker(0),
        interface.start_speaker(1, replace(interface.installation, name="crier-two")),
    )
    for position in (Position.MISSING, Position.FIRST):
        assert [interface.put_first(each) for each in (one, two)] == [position] * 2
    interface.run(leftovers.remove_all, interface.installation)
    assert [each in two.ids for each in interface.list_ids()] == [True]


@pytest.mark.parametrize("interface", [ClassicTc], indirect=True)
def test_a_filter_of_another_kind_with_the_first_priority_is_reported(interface):
    interface.station.run("tc", "qdisc", "add", "dev", "eth0", "clsact")
    u32 = "filter add dev eth0 ingress prio 1 protocol ip u32 match u32 0 0"
    interface.station.run("tc", *u32.split())  # a priority has only one kind of filter, so ours goes behind
    ours = interface.start_speaker()
    assert [interface.put_first(ours) for _ in range(2)] == [Position.BEHIND] * 2
    assert sum(each in ours.ids for each in interface.list_ids()) == 1


@pytest.mark.parametrize("interface", [ClassicTc], indirect=True)
def test_the_older_qdisc_gets_only_the_program_for_the_ingress(interface, copies):
    interface.station.run("tc", "qdisc", "add", "dev", "eth0", "ingress")  # unlike clsact, no egress hook
    assert interface.put_first(interface.start_speaker()) == Position.MISSING
    assert interface.list_ids() == [copies[0][0].ingress.id]


# The entry of `paths` is invalid because its node hash and its MAC address are empty.
@pytest.mark.parametrize(
    "text", [b"", b"[]", b'{"programs": [-1]}', b'{"paths": [[1, "", "", true]]}', b"\xff"]
)
def test_an_invalid_state_file_counts_as_none(tmp_path, text):
    (tmp_path / "file").write_bytes(text)
    assert read(tmp_path / "file") == State()
