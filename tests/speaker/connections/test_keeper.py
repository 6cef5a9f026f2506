"""Runs the control plane's driver of the rules on node a, with a virtual clock and the real kernel."""

from __future__ import annotations

import errno
import functools
import os
from contextlib import asynccontextmanager

import pytest
import trio
import trio.testing

from crier.net import nftables
from lab.host import netns
from speaker import settings
from speaker.connections import conntrack
from speaker.controlplane.connections import keeper, vips
from speaker.controlplane.connections.keeper import NEEDED_TIME, RENEW_INTERVAL, Keeper
from speaker.controlplane.connections.report import Report
from speaker.controlplane.kube_proxy import KubeProxyWatch
from speaker.controlplane.l2.plan import L2Plan
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import ConnectionRules, Hello, LanLink, Members, MemberStatus, NodeAddresses
from tests.waiting import until

pytestmark = pytest.mark.netns
READY = ConnectionRules(ready=True, keeps=True, spreads=False)


class Speaker:
    def __init__(self, cluster, flags):
        self.cluster, self.told, self.events = cluster, [], []
        environ = {"METALLB_NODE_NAME": "a", "METALLB_POD_NAME": "speaker-a", "METALLB_NAMESPACE": "crier"}
        chosen, watch = settings.parse(flags, environ), KubeProxyWatch("a")
        self.state = DataPlaneState(Hello(1, "a", 0, True, 1))
        self.keeper = Keeper(
            chosen, self.state, watch, send=self.told.append, record=self.events.append, on_ready=list
        )
        self.report = Report(chosen, self.state, watch, self.keeper)

    def hear(self, message):
        self.state.record(message)
        self.keeper.update()

    def join(self):
        members = tuple(MemberStatus(name, "", 0, "alive", True, keeps=True) for name in self.cluster.nodes)
        self.hear(
            Members(members, False, True, {name: (node.mac,) for name, node in self.cluster.nodes.items()})
        )

    @property
    def problem(self):
        return self.report.describe_keeping().problem

    def metric(self, name):
        return dict(next(each for each in self.report.metrics() if each.name == name).samples())


@asynccontextmanager
async def running(cluster, *flags, link=None):
    speaker = Speaker(cluster, flags)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(speaker.keeper.run)
        speaker.hear(NodeAddresses((), links=(link or cluster["a"].link,)))
        speaker.keeper.set_plan(L2Plan())
        yield speaker
        nursery.cancel_scope.cancel()


def on_node_a(test):
    """Run a coroutine in the namespace of the node, which has no rules yet."""

    @functools.wraps(test)
    def run(cluster, monkeypatch):
        async def call(function, *arguments):
            return function(*arguments)

        monkeypatch.setattr(trio.to_thread, "run_sync", call)  # a worker thread would stay in the namespace
        cluster["a"].table.delete()
        clock = trio.testing.MockClock(autojump_threshold=0)
        cluster["a"].inside(lambda: trio.run(test, cluster, monkeypatch, clock=clock))

    del run.__wrapped__
    return run


@on_node_a
async def test_a_node_attracts_packets_only_when_it_can_ask_the_others(cluster, monkeypatch):
    async with running(cluster) as speaker:
        await trio.sleep(2.0)
        assert speaker.told == [ConnectionRules(False, False, False), ConnectionRules(False, True, False)]
        speaker.join()
        await until(lambda: speaker.told[-1] == READY)
        assert len(cluster["a"].table.read("answers")) == 2
        assert (speaker.problem, speaker.metric("crier_keep_paths")) == (
            "",
            {("answers",): 2, ("silent",): 0},
        )
        assert (
            speaker.metric("crier_keep_set_full_total").keys()
            == speaker.metric("crier_keep_set_limit").keys()
        )
    before = cluster["a"].table.read("next")
    netns.nft(
        cluster["a"].station.namespace, "add table netdev crier-balance"
    )  # an older speaker ran meanwhile
    async with running(cluster) as speaker:
        await trio.sleep(2.0)
        assert speaker.told == [READY], "the next speaker finds the rules"
        assert cluster["a"].table.read("next") == before
        assert "crier-balance" not in cluster["a"].station.run("nft", "list", "tables")


@on_node_a
async def test_a_node_without_a_path_waits_only_for_a_moment_and_says_so(cluster, monkeypatch):
    with cluster.silence("b"):
        async with running(cluster) as speaker:
            speaker.join()
            await trio.sleep(keeper.PATH_TIME + 0.1)
            assert speaker.told[-1] == READY
            await until(lambda: "no test frame returns from b:" in speaker.problem)
            assert speaker.report.describe_keeping().silent == ("b",)


@on_node_a
async def test_at_rest_only_the_lease_is_committed(cluster, monkeypatch):
    async with running(cluster) as speaker:
        speaker.join()
        await until(lambda: speaker.told[-1] == READY)
        await trio.sleep(5.0)
        commits, commit = [], nftables.Kernel.commit
        monkeypatch.setattr(nftables.Kernel, "commit", lambda *given: commits.append(commit(*given)))
        for _ in range(2 * RENEW_INTERVAL):
            speaker.join()
            await trio.sleep(1.0)
        assert len(commits) == 2


@on_node_a
async def test_rules_that_another_program_deletes_are_restored(cluster, monkeypatch):
    async with running(cluster) as speaker:
        speaker.join()
        await until(lambda: speaker.told[-1] == READY)
        netns.nft(cluster["a"].station.namespace, "flush ruleset")
        await trio.sleep(keeper.CHECK_INTERVAL + 0.1)
        assert len(cluster["a"].table.read("peers")) == 2
        assert [event.reason for event in speaker.events] == ["BalancingRulesDeleted"]


@on_node_a
async def test_the_table_of_another_version_is_replaced(cluster, monkeypatch):
    lease = 'set lease { type iface_index; elements = { "eth0" }; }'
    other = f"table netdev crier {{ {lease}; set own {{ type mark; }}; }}"
    netns.nft(cluster["a"].station.namespace, other)
    async with running(cluster) as speaker:
        speaker.join()
        await until(lambda: len(cluster["a"].table.read("answers")) == 2 and not speaker.problem)


@on_node_a
async def test_rules_that_are_turned_off_stay_while_connections_need_them(cluster, monkeypatch):
    monkeypatch.setattr(vips, "list_vips", lambda _: {})  # those of `start` stay
    cluster.start()
    opened = cluster.connect()
    cluster.move("b")
    async with running(cluster, "--keep-connections=false") as speaker:
        speaker.join()
        await trio.sleep(1.0)
        assert [each.ask() for each in opened] == ["a", "a"]
        await trio.sleep(NEEDED_TIME + 10.0)
        assert [each.ask() for each in opened] == ["a", "a"]
        netns.nft(
            cluster["a"].station.namespace, "flush set netdev crier needed"
        )  # as the kernel does in time
        await trio.sleep(keeper.CHECK_INTERVAL + 0.1)
        assert cluster["a"].station.run("nft", "list", "ruleset") == ""
        assert speaker.told[-1] == ConnectionRules(ready=True, keeps=False, spreads=False)


def refuse(number):
    def fail(*_):
        raise OSError(number, os.strerror(number))

    return fail


@on_node_a
async def test_without_the_capability_nothing_waits(cluster, monkeypatch):
    monkeypatch.setattr(keeper, "Table", refuse(errno.EPERM))
    async with running(cluster) as speaker:
        assert (speaker.keeper.is_ready, speaker.told) == (True, [])
        assert speaker.problem == "the speaker lacks the capability NET_ADMIN"


@on_node_a
async def test_with_an_old_kernel_nothing_waits(cluster, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(nftables.Kernel, "commit", refuse(errno.EOPNOTSUPP))
        async with running(cluster) as speaker:
            await trio.sleep(0.1)
            assert speaker.told[-1] == ConnectionRules(ready=True, keeps=False, spreads=False)
            assert speaker.problem.endswith("refuses the nftables rules: Operation not supported")


@on_node_a
async def test_a_bridge_that_filters_gets_no_rules(cluster, monkeypatch):
    monkeypatch.setattr(conntrack, "comes_first", lambda is_bridge: is_bridge)
    async with running(cluster, link=LanLink(9, "br0", cluster["a"].mac, is_bridge=True)) as speaker:
        await trio.sleep(1.0)
        assert (speaker.keeper.is_ready, cluster["a"].table.works()) == (True, False)
        assert speaker.problem.startswith("the bridge br0 gives packets to kube-proxy before")
