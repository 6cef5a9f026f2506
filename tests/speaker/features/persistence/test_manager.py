"""Tests how the control plane attaches, replaces and removes the BPF program, in the real kernel.

The program *keeps* connections when a VIP moves: the new owner asks the other nodes which one has a
connection, and forwards its packets there.  With `--balance`, a node also serves new connections for other
nodes (`spreads`).  A *path* to a peer counts once a test frame has returned; `silence` drops the frames for a
node.  A *spare* is the copy of a datagram that the speaker resends if a peer loses the original.

The fixture `cluster` has a client and the nodes a, b and c in network namespaces, with the real program.
`move` lets the client send to another node, at first a.  `connect(n)` opens n connections to both `VIPS`.
`serving_nodes` sends a byte on each, and returns the node that gets it or "reset".  The speakers run on node
a, on a virtual clock.  `speaker.sent` has their messages to the data plane, which takes no VIP while
`WAITING`.  `node.speaker` loads a new program, and `node.control_plane` goes on with the loaded one.  A new
program stands by until gossip has listed the members (`join`); then it *takes over* from its predecessor.
The fixture's own program on a is detached, and plays a network plugin's in some tests.
"""

from __future__ import annotations

import errno
import functools
import json
import os
import re
import socket
from contextlib import asynccontextmanager
from copy import replace
from socket import AF_INET, IPPROTO_UDP, inet_ntoa

import pytest
import trio
import trio.testing
from pyroute2 import Conntrack
from pyroute2.netlink.nfnetlink.nfctsocket import NFCTAttrTuple

from crier.election.candidates import ServiceOptions
from crier.kube.model.service import ServicePort
from crier.net.conntrack import FlowTuple
from crier.net.ebpf import libbpf
from crier.net.ebpf.calls import Map
from crier.net.ebpf.hooks import ClassicTc, Direction, Tcx, has_tcx
from crier.net.packets import ip_to_bytes
from lab.host import netns
from speaker import settings
from speaker.controlplane.l2.plan import plan
from speaker.features.persistence import hook_watch, lifecycle
from speaker.features.persistence.kernel import leftovers, loader, memory
from speaker.features.persistence.kernel.attachments import Attachments
from speaker.features.persistence.kernel.keys import address_key
from speaker.features.persistence.kernel.layout import Mode, Vip, VipFlag
from speaker.features.persistence.kernel.program import PersistenceProgram
from speaker.features.persistence.manager import ProgramManager
from speaker.features.persistence.report import Report
from speaker.features.persistence.scope import TrafficScope
from speaker.installation import Installation
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import (
    ConnectionRules,
    LanLink,
    Members,
    MemberStatus,
    NodeAddresses,
    PeersWithoutPath,
)
from tests.e2e.image.image import CHECKOUT
from tests.speaker.controlplane.builders import (
    ad_object,
    configuration,
    endpoint,
    nodes,
    service,
    slice_of,
    view,
)
from tests.speaker.controlplane.dataplane_states import hello_of
from tests.speaker.features.persistence.bpffs import open_bpffs
from tests.speaker.features.persistence.nodes import TRACKING, serving_nodes
from tests.speaker.features.persistence.programs import PORT, SMALL, VIPS
from tests.tools.extended import extended
from tests.tools.kernel_locks import record_waits
from tests.tools.waiting import until
from tests.tools.wakeups import record_steps

pytestmark = pytest.mark.root
WAITING = ConnectionRules(ready=False, keeps=False, spreads=False)
READY = ConnectionRules(ready=True, keeps=True, spreads=False)
WITHOUT_KEEPING = ConnectionRules(ready=True, keeps=False, spreads=False)


def make_plan(protocol="TCP"):
    """Return a plan with one Service, which has the addresses of the nodes' servers.

    `type(planned)` is a `PlannedService`, whose last argument replaces the addresses.
    """
    web = replace(service("web", "10.20.30.1"), ports=(ServicePort(protocol, PORT),))
    seen = view([web], [slice_of("web", endpoint("a"))], nodes("a"), configuration(ad_object()))
    made = plan(seen, "a", ServiceOptions())
    (planned,) = made.services.values()
    return replace(made, services={"default/web": type(planned)(web, planned.slices, "", VIPS)})


class Speaker:
    def __init__(self, cluster, chosen):
        self.cluster, self.sent, self.events = cluster, [], []
        self.path_reports = []
        self.state = DataPlaneState(hello_of("a"))
        self.manager = ProgramManager(
            chosen,
            self.state,
            list_bgp_vips=tuple,
            send=lambda each: (self.sent if isinstance(each, ConnectionRules) else self.path_reports).append(
                each
            ),
            record=self.events.append,
            on_ready=list,
        )
        self.report = Report(chosen, self.state, self.manager)

    def receive(self, message):
        self.state.store_report(message)
        self.manager.update()

    def join(self, names="abc", **own):
        members = tuple(
            MemberStatus(name, "", 0, "alive", reachable=True, keeps=True, **(own if name == "a" else {}))
            for name in names
        )
        self.receive(
            Members(  # gossip knows all members (`complete`), but the data plane still waits for `READY`
                members, joined=False, complete=True, macs={name: (self.cluster[name].mac,) for name in names}
            )
        )

    async def take_over(self, names="abc"):
        self.join(names)
        await until(lambda: self.manager.program.read_settings().mode == Mode.ACTIVE)
        assert self.sent[-1] == READY

    @property
    def problem(self):
        return self.report.describe_persistence().problem

    def metric(self, name):
        return dict(next(each for each in self.report.metrics() if each.name == name).samples())


class Node:
    """Node a.  By default it has no bpffs, in which BPF maps would outlive a speaker."""

    def __init__(self, cluster, directory, bpffs, monkeypatch):
        self.cluster, self.monkeypatch = cluster, monkeypatch
        self.station, self.link = cluster["a"].station, cluster["a"].link
        self.directory, self.bpffs = directory, bpffs
        self.environ = {
            "METALLB_NODE_NAME": "a",
            "METALLB_POD_NAME": "speaker-a",
            "METALLB_NAMESPACE": "crier",
            "METALLB_ML_BIND_ADDR": self.station.ipv4,
            "METALLB_ML_LABELS": "component=speaker",
            "CRIER_STATE_DIR": str(directory),
            "CRIER_BPFFS_DIR": str(directory / "no-bpffs"),
        }

    def parse(self, *flags):
        return settings.parse(flags, self.environ)

    @asynccontextmanager
    async def speaker(self, *flags, link=None):
        loader.load_for_children(self.parse(*flags))
        descriptors = loader.list_inherited(os.environ)
        try:
            async with self.control_plane(*flags, link=link) as speaker:
                yield speaker
        finally:
            for fd in descriptors:
                os.close(fd)

    @asynccontextmanager
    async def control_plane(self, *flags, link=None, has_plan=True):
        speaker = Speaker(self.cluster, self.parse(*flags))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(speaker.manager.run)
            speaker.receive(NodeAddresses((), links=(link or self.link,)))
            if has_plan:
                speaker.manager.set_plan(make_plan())
            yield speaker
            nursery.cancel_scope.cancel()

    def list_programs(self, direction=Direction.INGRESS, interface=None):
        hooks = [Tcx, ClassicTc] if has_tcx() else [ClassicTc]
        return [
            each.id
            for hook in hooks
            for each in hook(interface or self.link.index, direction).list_programs()
        ]


def flush_conntrack():
    with Conntrack() as kernel:
        kernel.flush()


def on_node_a(test):
    """Run a coroutine in the namespace of the node, which has no program yet."""

    @functools.wraps(test)
    def run(cluster, monkeypatch, tmp_path, request):
        async def call(function, *arguments):
            return netns.inside(cluster["a"].station.namespace, lambda: function(*arguments))

        monkeypatch.setattr(trio.to_thread, "run_sync", call)  # a worker thread would stay in the namespace
        monkeypatch.setattr(memory, "choose_sizes", lambda _: SMALL)
        monkeypatch.setenv(loader.VARIABLE, '""')  # JSON: the program's descriptors, or why there are none
        cluster["a"].detach()
        with open_bpffs() as bpffs:
            node = Node(cluster, tmp_path, bpffs, monkeypatch)
            node.environ["CRIER_BPF_HOOK"] = request.getfixturevalue("hook")
            clock = trio.testing.MockClock(autojump_threshold=0)
            try:
                cluster["a"].inside(lambda: trio.run(test, node, cluster, clock=clock))
            finally:
                cluster["a"].inside(lambda: leftovers.remove_all(Installation.of(node.parse())))
                netns.nft(node.station.namespace, "flush ruleset")
                cluster["a"].inside(flush_conntrack)

    del run.__wrapped__  # so that pytest finds the fixtures in the signature of `run`
    return pytest.mark.usefixtures("hook")(run)


@pytest.fixture(params=["auto", extended("tc")])  # "auto" prefers tcx; "tc" runs only in the extended suite
def hook(request):
    return request.param


@on_node_a
async def test_a_node_attracts_packets_only_when_it_can_ask_the_others(node, cluster):
    async with node.speaker() as speaker:
        await trio.sleep(2.0)
        assert speaker.sent == [WAITING]
        await speaker.take_over()
        assert (speaker.problem, speaker.metric("crier_keep_working")) == ("", {(): 1})
        assert speaker.metric("crier_keep_paths") == {("answers",): 2, ("silent",): 0}  # to b and c
        assert (
            speaker.metric("crier_keep_set_full_total").keys()
            == speaker.metric("crier_keep_set_limit").keys()
        )
        assert node.station.run("nft", "list", "ruleset") == ""


@on_node_a
async def test_a_node_without_a_path_waits_only_for_a_moment_and_says_so(node, cluster):
    with cluster.silence("b"):
        async with node.speaker() as speaker:
            speaker.join()
            await trio.sleep(lifecycle.PATH_TEST_TIMEOUT - 0.1)
            assert speaker.sent == [WAITING]
            await trio.sleep(0.3)
            assert speaker.sent[-1] == READY
            await until(lambda: "no test frame returns from b:" in speaker.problem)
            assert speaker.report.describe_persistence().silent == ("b",)
            assert speaker.path_reports[-1] == PeersWithoutPath(frozenset("b"))


@on_node_a
async def test_a_node_serves_for_other_nodes_only_while_its_kube_proxy_works(node, cluster):
    async with node.speaker("--balance") as speaker:
        for own, spreads in (({}, True), ({"lacks_kube_proxy": True, "kube_proxy_failed": True}, False)):
            speaker.join(**own)
            await trio.sleep(2.0)
            assert speaker.sent[-1] == ConnectionRules(ready=True, keeps=True, spreads=spreads)
        assert "kube-proxy does not work" in speaker.report.describe_balancing().problem


async def check_upgrade(node, cluster):
    """Check that connections to a and to c survive a new speaker on a, although its gossip lacks c."""
    async with node.speaker() as first:
        await first.take_over()
        opened = cluster.connect(2)
        before = node.list_programs()
    cluster.move("c")
    opened += cluster.connect(2)
    async with node.speaker() as second:
        await second.take_over("ab")
        assert len(node.list_programs()) == len(node.list_programs(Direction.EGRESS)) == 1
        assert node.list_programs() != before
        assert await second.manager.count_connections() == dict.fromkeys(VIPS, 2)  # only a's own
        for name in "ba":
            cluster.move(name)
            assert serving_nodes(opened) == ["a"] * 4 + ["c"] * 4


@on_node_a
async def test_the_next_speaker_finds_the_flows_in_a_bpffs_without_conntrack(node, cluster):
    node.environ["CRIER_BPFFS_DIR"] = str(node.bpffs)
    node.monkeypatch.setattr("speaker.features.persistence.kernel.conntrack.find_flows", lambda _: ())
    await check_upgrade(node, cluster)


@on_node_a
async def test_the_next_speaker_finds_the_flows_in_conntrack_without_a_bpffs(node, cluster):
    netns.nft(node.station.namespace, TRACKING)  # a rule that turns conntrack on
    await check_upgrade(node, cluster)


@on_node_a
async def test_beside_the_maps_of_its_predecessor_a_speaker_adopts_only_the_flows_that_fit(node, cluster):
    """The old BPF maps count against the pod's memory limit, so the other flows wait until those are gone."""
    netns.nft(node.station.namespace, TRACKING)
    async with node.speaker() as first:
        await first.take_over()
        opened = cluster.connect(5)
    node.monkeypatch.setattr(memory, "count_flows_beside_predecessor", lambda _: 3)
    remove_programs, beside_predecessor = leftovers.remove_programs, []  # detaches the predecessor

    def count_and_remove(*arguments, **options):
        beside_predecessor.append(second.manager.tables.count_connections_by_vip().total())
        remove_programs(*arguments, **options)

    node.monkeypatch.setattr(leftovers, "remove_programs", count_and_remove)
    async with node.speaker() as second:
        await second.take_over()
        await trio.sleep(1.0)
        assert beside_predecessor[0] == 3
        assert await second.manager.count_connections() == dict.fromkeys(VIPS, 5)
        cluster.move("b")
        assert serving_nodes(opened) == ["a"] * 10
    node.monkeypatch.setattr(leftovers, "remove_programs", remove_programs)


@on_node_a
async def test_a_new_control_plane_goes_on_with_the_program_also_without_the_api(node, cluster):
    loader.load_for_children(node.parse())
    async with node.control_plane() as first:
        await first.take_over()
        opened, before = cluster.connect(), node.list_programs()
    async with node.control_plane(has_plan=False) as second:
        second.join()
        await until(lambda: second.sent[-1] == READY)
        assert node.list_programs() == before
        cluster.move("b")
        assert serving_nodes(opened) == ["a", "a"]
    for fd in loader.list_inherited(os.environ):
        os.close(fd)


@on_node_a
async def test_at_rest_only_three_maps_are_written(node, cluster):
    """The program stops working if its `lease` is not renewed.  `tests` has the numbers of test frames."""
    async with node.speaker() as speaker:
        await speaker.take_over()
        await trio.sleep(5.0)
        names = {each.id: name for name, each in speaker.manager.program.maps.items()}
        written, put = set(), Map.put
        node.monkeypatch.setattr(
            Map, "put", lambda self, *entry: (written.add(names[self.id]), put(self, *entry))
        )
        for _ in range(40):
            speaker.join()
            await trio.sleep(1.0)
        assert written == {"lease", "settings", "tests"}


@on_node_a
async def test_a_program_that_is_removed_is_attached_again(node, cluster):
    async with node.speaker() as speaker:
        await speaker.take_over()
        before = node.list_programs()
        installation = Installation.of(node.parse())
        leftovers.remove_programs(installation, [node.link.index], keep=frozenset())
        assert node.list_programs() == []
        await trio.sleep(hook_watch.CHECK_INTERVAL + 0.2)
        assert node.list_programs() == before
        assert [event.reason for event in speaker.events] == ["BalancingRulesDeleted"]  # about the program


@on_node_a
async def test_at_rest_the_tasks_wake_together_and_only_threads_wait_for_kernel_locks(node, cluster):
    on_loop, _ = record_waits(node.monkeypatch)
    await trio.sleep(0.3)
    async with node.speaker() as speaker:
        await speaker.take_over()
        await trio.sleep(lifecycle.START_TIMEOUT + 0.3)
        steps = await record_steps(2 * hook_watch.TEST_INTERVAL)
    # The path tests have their own schedule, and wait for replies.
    times = {time for name, found in steps.items() if not name.endswith("PathTests.run") for time in found}
    assert len(times) == 2 * hook_watch.TEST_INTERVAL
    assert not on_loop


@on_node_a
async def test_the_program_gets_ahead_of_a_new_one_within_a_second_each_time(node, cluster):
    async with node.speaker() as speaker:
        await speaker.take_over()
        is_tcx = node.environ["CRIER_BPF_HOOK"] == "auto" and has_tcx()
        hook = (Tcx if is_tcx else ClassicTc)(node.link.index, Direction.INGRESS)
        plugin = cluster["a"].program.copies[0].ingress
        for _ in range(3):
            await trio.sleep(2.5)
            hook.attach(plugin, "plugin")
            await trio.sleep(hook_watch.CHECK_INTERVAL)
            assert node.list_programs()[1:] == [plugin.id]
            hook.detach(hook.list_programs()[1])


@on_node_a
async def test_the_program_gets_ahead_of_a_new_tc_filter_at_once(node, cluster):
    async with node.speaker("--bpf-hook=tc") as speaker:
        await speaker.take_over()
        await trio.sleep(0.5)
        plugin = cluster["a"].program.copies[0].ingress  # the fixture's program
        hook, began = ClassicTc(node.link.index, Direction.INGRESS), trio.current_time()
        await trio.to_thread.run_sync(hook.attach, plugin, "plugin")
        await trio.testing.wait_all_tasks_blocked()
        assert (node.list_programs()[1:], trio.current_time()) == ([plugin.id], began)
        await trio.to_thread.run_sync(hook.detach, hook.list_programs()[1])


@on_node_a
async def test_the_commands_of_the_manual_limit_incoming_traffic_beside_the_program(node, cluster):
    manual = (CHECKOUT / "docs/internals/persistence.md").read_text("utf-8")
    commands = re.findall(r"^tc .*", manual, re.MULTILINE)
    assert len(commands) == 3
    async with node.speaker("--bpf-hook=tc") as speaker:
        await speaker.take_over()
        for command in commands:
            node.station.run("sh", "-ec", command)
            await trio.sleep(2 * hook_watch.TEST_INTERVAL)
            assert (speaker.problem, speaker.events) == ("", [])


@on_node_a
async def test_a_drain_ends_no_udp_flow_beside_a_plugin_that_may_hide_the_replies(node, cluster):
    """`DRAINED` lets a UDP flow without replies leave the node.  Beside a plugin, the speaker clears it."""
    async with node.speaker() as speaker:

        def is_drained():
            vip = Vip.unpack(speaker.manager.program.maps["vips"].get(address_key(VIPS[0])))
            return bool(vip.flags & VipFlag.DRAINED.value)

        speaker.manager.set_scope(TrafficScope(drained=frozenset("*")))  # all VIPs
        await speaker.take_over()
        await until(is_drained)
        is_tcx = node.environ["CRIER_BPF_HOOK"] == "auto" and has_tcx()
        hook = (Tcx if is_tcx else ClassicTc)(node.link.index, Direction.EGRESS)
        await trio.to_thread.run_sync(hook.attach, cluster["a"].program.copies[0].egress, "plugin")
        try:
            await until(lambda: not is_drained())
        finally:
            (plugin,) = (each for each in hook.list_programs() if each.id in cluster["a"].attachments.ids)
            await trio.to_thread.run_sync(hook.detach, plugin)


@on_node_a
async def test_a_node_says_that_an_ingress_qdisc_has_no_egress_hook(node, cluster):
    node.station.run("sh", "-c", "tc qdisc del dev eth0 clsact; tc qdisc add dev eth0 ingress")
    try:
        async with node.speaker("--bpf-hook=tc") as speaker:
            await speaker.take_over()
            await until(lambda: speaker.problem == "the BPF program does not see the frames that leave eth0")
    finally:
        node.station.run("tc", "qdisc", "del", "dev", "eth0", "ingress")


@on_node_a
async def test_the_speaker_returns_the_spare_of_a_datagram_that_another_node_has_lost(node, cluster):
    async with node.speaker() as speaker:
        speaker.manager.set_plan(make_plan("UDP"))
        await speaker.take_over()
        await trio.sleep(1.0)
        with cluster.silence("bc"):
            cluster.udp_socket(VIPS[0]).send(b"?")
            await until(cluster.has_datagram)
        assert cluster.receive(1) == "a"
        assert speaker.metric("crier_keep_spares_used_total") == {(): 2}  # one for each silent node


@on_node_a
async def test_a_program_that_is_turned_off_stays_while_connections_need_it(node, cluster):
    node.environ["CRIER_BPFFS_DIR"] = str(node.bpffs)
    node.monkeypatch.setattr(lifecycle, "IDLE_TIMEOUT", 20.0)  # it is removed after so long without use
    async with node.speaker() as first:
        await first.take_over()
        opened = cluster.connect()
    cluster.move("b")
    async with node.speaker("--keep-connections=false") as speaker:
        await speaker.take_over()  # `READY` with `keeps`, despite the flag: b still forwards to a
        for _ in range(3):
            await trio.sleep(15.0)
            assert serving_nodes(opened) == ["a", "a"]
        await trio.sleep(25.0)
        assert speaker.sent[-1] == WITHOUT_KEEPING
        assert node.list_programs() == node.list_programs(Direction.EGRESS) == []
        assert "clsact" not in node.station.run("tc", "qdisc")
        assert [*node.directory.iterdir(), *node.bpffs.glob("crier*")] == []
    async with node.speaker("--keep-connections=false") as speaker:
        assert speaker.manager.program is None


@on_node_a
async def test_without_a_program_nothing_waits(node, cluster):
    node.monkeypatch.setenv(loader.VARIABLE, json.dumps("libbpf.so.1 is missing"))
    async with node.control_plane() as speaker:
        await trio.sleep(0.1)
        assert (speaker.manager.is_ready, speaker.sent, speaker.problem) == (
            True,
            [],
            "libbpf.so.1 is missing",
        )


@on_node_a
async def test_a_refusal_of_the_verifier_is_loud_and_no_control_plane_tries_again(node, cluster):
    verified = []
    libbpf.load(loader.OBJECT, on_verified=verified.append).close()
    shortest = min((each.instructions for each in verified), key=len)
    reads_r9 = bytes([0xBF, 0x90]).ljust(8, b"\0") + shortest[8:]  # r0 = r9, which has no value yet
    faulty = node.directory / "faulty.bpf.o"
    faulty.write_bytes(loader.OBJECT.read_bytes().replace(shortest, reads_r9))
    with node.monkeypatch.context() as patch:
        patch.setattr(loader, "OBJECT", faulty)
        loader.load_for_children(node.parse())
    why = f"Linux {os.uname().release} refuses the BPF program: Permission denied (verifier: R9 !read_ok)"
    for _ in range(2):  # another try would find the good file
        async with node.control_plane() as speaker:
            await trio.sleep(600)
            assert (speaker.problem, speaker.manager.is_ready) == (why, True)
            assert speaker.metric("crier_keep_enabled") == {(): 1}
            assert speaker.metric("crier_keep_working") == {(): 0}
            (event,) = speaker.events
            assert (event.type, event.reason, event.about.name) == ("Warning", "ConnectionsNotKept", "a")
            assert event.message.endswith(why)


@on_node_a
async def test_a_program_that_cannot_be_attached_delays_nothing(node, cluster):
    def refuse(*_):
        raise OSError(errno.EOPNOTSUPP, os.strerror(errno.EOPNOTSUPP))

    node.monkeypatch.setattr(Attachments, "put_first", refuse)
    async with node.speaker() as speaker:
        speaker.join()
        await trio.sleep(0.2)
        assert speaker.sent[-1] == WITHOUT_KEEPING
        assert speaker.problem == "the BPF program cannot be attached to eth0: Operation not supported"


@on_node_a
async def test_a_node_says_that_it_keeps_connections_only_after_a_test(node, cluster):
    node.monkeypatch.setattr(PersistenceProgram, "inject", lambda *_: None)  # sends no test frame
    async with node.speaker() as speaker:
        speaker.join()
        await trio.sleep(lifecycle.START_TIMEOUT + 1.0)
        assert speaker.sent == [WAITING, WITHOUT_KEEPING]
        assert speaker.problem == "a test frame does not reach the BPF program on eth0"


@on_node_a
async def test_a_bridge_gets_the_program_at_its_ports(node, cluster):
    node.station.ip("link", "add", "br9", "address", node.link.mac.hex(":"), "up", "type", "bridge")
    node.station.ip("link", "set", "eth0", "master", "br9")
    bridge = LanLink(socket.if_nametoindex("br9"), "br9", node.link.mac, (node.link.index,))
    try:
        async with node.speaker(link=bridge) as speaker:
            await speaker.take_over()
            await until(lambda: speaker.metric("crier_keep_paths")["answers",] == 2)
            assert (len(node.list_programs()), node.list_programs(interface=bridge.index)) == (1, [])
    finally:
        node.station.ip("link", "delete", "br9")


@on_node_a
async def test_the_table_of_connections_grows_before_it_is_full(node, cluster):
    node.monkeypatch.setattr(memory, "choose_sizes", lambda _: SMALL._replace(connections=8))
    node.environ["CRIER_BPFFS_DIR"] = str(node.bpffs)
    opened = []
    async with node.speaker() as speaker:
        await speaker.take_over()
        for _ in range(10):  # 20 connections for a table of at first 8
            opened += cluster.connect()
            await trio.sleep(1.1)
        assert not any(speaker.metric("crier_keep_set_full_total").values())
    async with node.speaker() as speaker:
        await speaker.take_over()
        assert await speaker.manager.count_connections() == dict.fromkeys(VIPS, 10)


@on_node_a
async def test_only_an_idle_udp_flow_from_conntrack_may_belong_to_another_node(node, cluster):
    netns.nft(node.station.namespace, TRACKING)
    async with node.speaker() as first:
        await first.take_over()
    flows = [
        FlowTuple(bytes([198, 51, 100, 7]), ip_to_bytes(VIPS[0]), IPPROTO_UDP, port, 53) for port in (1, 2)
    ]
    with Conntrack() as kernel:
        for flow, seconds_left in zip(flows, (3000, 20), strict=True):  # a new entry has 30 s
            ends = map(inet_ntoa, flow[:2])
            original = NFCTAttrTuple(AF_INET, *ends, proto=IPPROTO_UDP, sport=flow.source_port, dport=53)
            kernel.entry("add", timeout=seconds_left, tuple_orig=original, tuple_reply=original.reverse())
    async with node.speaker() as second:
        await second.take_over()
        assert [second.manager.program.is_provisional(each) for each in flows] == [False, True]
