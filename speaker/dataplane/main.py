"""Runs the tasks of the data plane, which is the first process in the speaker's Pod.

The data plane replies to ARP and NDP, and runs gossip and BFD.  It supervises a child process, the control
plane, which watches the Kubernetes API and runs BGP.
"""

from __future__ import annotations

import os
import random
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

import trio

from crier.ops import gc_tuning, heap, logs
from crier.ops.lifecycle import watch_stop_signals
from crier.ops.settings.flags import USAGE_STATUS, SettingsError
from memberlist import Config, Keyring
from speaker.dataplane import realtime
from speaker.dataplane.child_process import ChildProcess
from speaker.dataplane.dataplane import DataPlane
from speaker.dataplane.feature import GuardedFeature
from speaker.dataplane.gossip_pings import GossipPings
from speaker.dataplane.l2.links import Excluded
from speaker.dataplane.peers import gossip_config, kernel_pings, key_rotation
from speaker.dataplane.peers.gossip import Gossip
from speaker.dataplane.settings import DataPlaneSettings
from speaker.dataplane.supervisor import Supervisor
from speaker.excluded_interfaces import read_patterns_in_child
from speaker.ipc.messages import LazyControlPlaneMessage, PingMember, SendToPeer
from speaker.node_shutdown import RebootCheck
from speaker.settings import PROGRAM, Settings

log = logs.get(__name__)

COLLECT_INTERVAL: Final = 30.0
"""Seconds between two garbage collections.  Each takes about a millisecond."""

_LAST_EVENTS: Final = 1000
"""Largest number of events that are logged when the speaker stops.  More would delay the stop."""


async def serve(
    settings: Settings,
    features: Sequence[GuardedFeature],
    start_controlplane: Callable[[], ChildProcess],
    first: ChildProcess | None,
) -> None:
    """Run until a stop signal.  Raises SettingsError, and OSError if layer 2 is not available.

    `first`: the control plane that was forked at the start, to save time and memory; None if that failed.
    """
    config = _configure_gossip(settings)
    dataplane = DataPlane(
        DataPlaneSettings.from_flags(settings),
        config,
        read_excluded(settings.exclude_l2_file),
        features=features,
    )
    reports = dataplane.reports
    pings = GossipPings(settings, reports.outbox.add_event)

    async def handle(message: LazyControlPlaneMessage) -> None:
        # A diagnostic request to test another speaker's gossip port.
        if isinstance(message, PingMember):
            pings.add(message)
        elif isinstance(message, SendToPeer) and dataplane.relay is not None:
            dataplane.relay.send(message)
        else:
            await dataplane.handle(message)

    controlplane = Supervisor(
        start_controlplane, reports.outbox, hello=reports.hello, handle=handle, first=first
    )
    async with trio.open_nursery() as program:
        asked_to_stop = await watch_stop_signals(program)  # the second signal stops it without handovers
        await start_tasks(program, dataplane)
        if dataplane.gossip is not None:
            assert config is not None
            program.start_soon(_run_gossip, dataplane.gossip, config.keyring, settings.gossip_key_file)
        program.start_soon(controlplane.run)
        program.start_soon(pings.run)
        program.start_soon(dataplane.bfd.run)
        if settings.gratuitous_interval:
            program.start_soon(dataplane.repeat_announcements, settings.gratuitous_interval, random.Random())
        # An automatic garbage collection could delay a failover, so collect only on a timer.
        gc_tuning.disable_collector()
        heap.release_free_pages()
        gc_tuning.freeze_after_slow_collections()  # later collections skip the surviving objects
        program.start_soon(gc_tuning.collect_regularly, COLLECT_INTERVAL)
        log.info("started", node=settings.node_name, pid=os.getpid())
        reboot_check = RebootCheck()
        program.start_soon(reboot_check.find_kubelet)
        await asked_to_stop.wait()
        await _leave(dataplane, controlplane, reboot_check)
        log.info("stopped")
        program.cancel_scope.cancel()


async def start_tasks(program: trio.Nursery, dataplane: DataPlane) -> None:
    """Start ARP and NDP (layer 2), timers and reports.  Raises OSError if layer 2 is not available."""
    kernel_pings.raise_descriptor_limit()
    await program.start(dataplane.l2.run)
    program.start_soon(dataplane.run_timers)
    program.start_soon(dataplane.reports.run)
    program.start_soon(dataplane.reports.events.run)
    trio.lowlevel.add_instrument(dataplane.reports.latency)  # measures how late the event loop runs


async def _run_gossip(gossip: Gossip, keyring: Keyring | None, file: Path | None) -> None:
    """Take part in gossip as soon as the key exists, and follow changes of the key.  Never returns."""
    async with trio.open_nursery() as nursery:
        # None: gossip has no key.  An empty keyring: the key file does not exist yet.  The keyring stays
        # empty if the file turns out to be empty.
        if keyring is not None and file is not None:
            if not keyring:
                await key_rotation.wait_for_key(keyring, file)
            if keyring:
                nursery.start_soon(key_rotation.follow_key_file, keyring, file)
        if not keyring:
            log.warning("gossip_not_encrypted", why="no --ml-secret-key-path, or an empty key")
        nursery.start_soon(gossip.run)


async def _leave(dataplane: DataPlane, controlplane: Supervisor, reboot_check: RebootCheck) -> None:
    """Hand the VIPs over, withdraw the routes, and then end the BFD sessions."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(controlplane.stop)
        has_kube_proxy = dataplane.core.own.kube_proxy.works
        await dataplane.leave()
        # A port that has closed before the peers' first check looks to them as if it had never been open.
        if dataplane.core.own.stopping and await reboot_check.is_reboot(has_kube_proxy=has_kube_proxy):
            log.info("node_shuts_down", why="the kubelet or kube-proxy has stopped, too")
            await dataplane.report_own_reboot()
    dataplane.bfd.leave()
    dataplane.reports.events.forward(_LAST_EVENTS)


def _configure_gossip(settings: Settings) -> Config | None:
    config = gossip_config.make_config(settings) if settings.membership else None
    if config is None:
        log.warning(
            "gossip_disabled", why="--ml-bindaddr or --ml-labels is empty: every candidate counts as alive"
        )
    return config


def read_excluded(file: Path) -> Excluded:
    """Read the list of interfaces that never announce VIPs.  Raises SettingsError if the file is invalid."""
    patterns = read_patterns_in_child(file)  # a child process, so that PyYAML takes no memory here
    # The empty regular expression matches every name.
    if "" in patterns:
        log.warning("every_interface_excluded", file=str(file), why="the list has an empty element")
    return Excluded(patterns)


def run(
    settings: Settings,
    features: Sequence[GuardedFeature],
    start_controlplane: Callable[[], ChildProcess],
    first: ChildProcess | None,
) -> None:
    """Run `serve` in a new event loop.  Exceptions end the process."""
    try:
        logs.configure(settings.log_level)
        if settings.realtime:
            realtime.use_realtime_priority()
        trio.run(serve, settings, features, start_controlplane, first)
    except SettingsError as problem:
        sys.stderr.write(f"{PROGRAM}: {problem}\n")
        raise SystemExit(USAGE_STATUS) from None
    except Exception as problem:
        log.error("ended", error=problem)
        raise SystemExit(1) from problem
